"""A client of the console's API that checks each response against docs/openapi.yaml."""

import functools
import http.client
import json
import ssl
import urllib.parse
from collections.abc import Iterator
from typing import Any

import brokers
import jsonschema
import yaml

SPEC = yaml.safe_load((brokers.ROOT / "docs/openapi.yaml").read_text())
HTTP = {"http.listener": "127.0.0.1:0"}
# The operations that have succeeded in this run.
SEEN: set[tuple[str, str]] = set()


def url_of(node: Any) -> str:
    return str(json.loads(node.ports_file.read_text())["http_url"])


@functools.cache
def validator(method: str, path: str, is_ok: bool) -> Any:
    """It also refuses a field that the file does not have."""

    def closed(schema: Any) -> Any:
        if not isinstance(schema, dict):
            return [closed(it) for it in schema] if isinstance(schema, list) else schema
        is_object = "required" in schema and schema is not SPEC["components"]["schemas"]["Page"]
        return {**{key: closed(it) for key, it in schema.items()}, **({"unevaluatedProperties": False} if is_object else {})}

    named = SPEC["paths"][f"/{path}"][method.lower()]["responses"]["200" if is_ok else "default"]["$ref"]
    response = SPEC["components"]["responses"][named.rpartition("/")[2]]
    schemas = {"components": {"schemas": SPEC["components"]["schemas"]}}
    return jsonschema.Draft202012Validator(closed({**response["content"]["application/json"]["schema"], **schemas}))


class Api:
    def __init__(self, node: Any, tls: ssl.SSLContext | None = None, host: str | None = None) -> None:
        self.url, self.tls = urllib.parse.urlsplit(url_of(node)), tls
        self.host = host or str(self.url.hostname)
        self.headers = {"Content-Type": "application/json"}
        self.timeout = 60

    def open(self, method: str, target: str, body: Any = None, **headers: str) -> http.client.HTTPResponse:
        """A response whose body is not read yet."""
        connection = http.client.HTTPConnection(self.host, self.url.port, timeout=self.timeout)
        if self.tls:
            connection = http.client.HTTPSConnection(self.host, self.url.port, timeout=self.timeout, context=self.tls)
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        connection.request(method, target, None if body is None else json.dumps(body), {**self.headers, **named})
        return connection.getresponse()

    def call(self, method: str, path: str, body: Any = None, status: int | None = 200, **query: Any) -> Any:
        """`status=None` accepts any."""
        text = urllib.parse.urlencode({name: str(it).lower() if isinstance(it, bool) else it for name, it in query.items()})
        response = self.open(method, f"/api/{path}?{text}".replace("start_at=", "from="), body)
        content = response.read()
        assert status in (None, response.status), f"{method} {path} {query}: {response.status} {content[:500]!r}"
        if cookie := response.getheader("Set-Cookie"):
            self.cookie, self.headers["Cookie"] = cookie, cookie.partition(";")[0]
        if response.status == 200:
            SEEN.add((method.lower(), f"/{path}"))
        if path == "export" and response.status == 200:
            return content
        answer = json.loads(content)
        validator(method, path, response.status == 200).validate(answer)
        return answer

    def get(self, path: str, **query: Any) -> Any:
        return self.call("GET", path, **query)

    def log_in(self, user: str, password: str | None = None, status: int = 200) -> Api:
        self.call("POST", "session", {"user": user, "password": password or f"{user}-secret"}, status)
        return self

    def steps(self, cursor: Any = None, **query: Any) -> Iterator[Any]:
        """The steps of a search. `start_at` stands for `from`."""
        step = {"cursor": cursor}
        while True:
            yield (step := self.call("POST", "search", {"cursor": step["cursor"]}, **query))
            if step["cursor"] is None:
                return

    def search(self, **query: Any) -> list[Any]:
        return [record for step in self.steps(**query) for record in step["records"]]
