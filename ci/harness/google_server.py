"""A model of the XML API of Google Cloud Storage, in memory and on the loopback address. It counts what it serves.

The emulator fake-gcs-server ignores x-goog-if-generation-match, on which fencing rests.
"""

import base64
import contextlib
import http.server
import json
import threading
import time
import urllib.parse
from collections.abc import Iterator
from dataclasses import dataclass, field

import crc32c

# With `disable_oauth` the client signs nothing, and asks nobody for a token.
KEY = json.dumps({"private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": True})


def options(port: int) -> dict[str, str]:
    return {"object.store.endpoint": f"http://127.0.0.1:{port}", "object.store.secret.access.key": KEY}


@dataclass
class Response:
    status: int
    body: bytes = b""
    headers: dict[str, str] = field(default_factory=dict)


@dataclass
class Blob:
    body: bytes
    generation: int

    def headers(self) -> dict[str, str]:
        return {"ETag": '"no-generation"', "Last-Modified": "Thu, 01 Jan 2026 00:00:00 GMT", "x-goog-generation": str(self.generation)}


class GoogleServer(http.server.ThreadingHTTPServer):
    request_queue_size = 256

    def __init__(self, handler: type[Handler], write_seconds: float) -> None:
        super().__init__(("127.0.0.1", 0), handler)
        # Google allows one write a second to a name. Refused writes do not count.
        self.write_seconds = write_seconds
        self.next_write: dict[str, float] = {}
        self.throttled = 0
        self.lock = threading.Lock()
        self.blobs: dict[str, Blob] = {}
        self.requests = 0
        self.bytes = 0


class Handler(http.server.BaseHTTPRequestHandler):
    server: GoogleServer
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):
            super().handle()

    def serve(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        with self.server.lock:
            response = self.respond(body)
            self.server.requests += 1
            self.server.bytes += len(body) + len(response.body)

        self.send_response_only(response.status)
        for name, value in (response.headers | {"Content-Length": str(len(response.body))}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(response.body)

    do_GET = do_PUT = do_DELETE = serve

    def respond(self, body: bytes) -> Response:
        url = urllib.parse.urlsplit(self.path)
        key = urllib.parse.unquote(url.path).removeprefix("/bucket/")
        if url.query:
            return self.listing(dict(urllib.parse.parse_qsl(url.query)))
        if self.command == "PUT":
            return self.put(key, body)
        if key not in self.server.blobs:
            return Response(404, b"<Error><Code>NoSuchKey</Code></Error>")
        if self.command == "DELETE":
            del self.server.blobs[key]
            return Response(204)
        return self.get(self.server.blobs[key])

    def put(self, key: str, body: bytes) -> Response:
        checksum = base64.b64encode(crc32c.crc32c(body).to_bytes(4)).decode()
        current = str(self.server.blobs[key].generation) if key in self.server.blobs else "0"
        wanted = self.headers.get("x-goog-if-generation-match", current)
        if self.headers["x-goog-hash"] != f"crc32c={checksum}" or not wanted.isdigit():
            return Response(400)
        if wanted != current:
            return Response(412)
        if time.monotonic() < self.server.next_write.get(key, 0):
            self.server.throttled += 1
            return Response(429)
        self.server.next_write[key] = time.monotonic() + self.server.write_seconds

        # Real ones are times in microseconds.
        self.server.blobs[key] = Blob(body, 10**15 + self.server.requests)
        return Response(200, headers=self.server.blobs[key].headers())

    def get(self, blob: Blob) -> Response:
        if "Range" not in self.headers:
            return Response(200, blob.body, blob.headers())

        first, last = map(int, self.headers["Range"].removeprefix("bytes=").split("-"))
        if first >= len(blob.body):
            return Response(416)

        part = blob.body[first : last + 1]
        return Response(206, part, blob.headers() | {"Content-Range": f"bytes {first}-{first + len(part) - 1}/{len(blob.body)}"})

    def listing(self, query: dict[str, str]) -> Response:
        prefix = query["prefix"]
        below = {prefix + "".join(key.removeprefix(prefix).partition("/")[:2]) for key in self.server.blobs if key.startswith(prefix)}
        names = sorted(name for name in below if name > query.get("continuation-token", ""))
        page = names[: int(query["max-keys"])]

        details = "<Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>"
        parts = [f"<Contents><Key>{name}</Key>{details}</Contents>" for name in page if not name.endswith("/")]
        parts += [f"<CommonPrefixes><Prefix>{name}</Prefix></CommonPrefixes>" for name in page if name.endswith("/")]
        if page != names:
            parts.append(f"<NextContinuationToken>{page[-1]}</NextContinuationToken>")
        return Response(200, f"<ListBucketResult>{''.join(parts)}</ListBucketResult>".encode())


@contextlib.contextmanager
def started(handler: type[Handler] = Handler, write_seconds: float = 0) -> Iterator[GoogleServer]:
    with GoogleServer(handler, write_seconds) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
