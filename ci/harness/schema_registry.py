"""The REST API of a node's schema registry, and the command line of the Java programs in ci/tests/schemas."""

import http.client
import json
import urllib.parse
from contextlib import closing
from typing import Any

import brokers
import kafka_jars

LISTENER = {"schema.registry.listener": "127.0.0.1:0"}
JAVA = brokers.ROOT / "ci/tests/schemas/java"


class Registry:
    def __init__(self, node: brokers.Ottla) -> None:
        self.url: str = json.loads(node.ports_file.read_text())["schema_registry_url"]

    def call(self, method: str, path: str, body: Any = None) -> tuple[int, Any]:
        """The status and the JSON of the response."""
        text = None if body is None else json.dumps(body)
        with closing(http.client.HTTPConnection(urllib.parse.urlsplit(self.url).netloc, timeout=60)) as connection:
            connection.request(method, path, text, {"Content-Type": "application/vnd.schemaregistry.v1+json"})
            response = connection.getresponse()
            return response.status, json.loads(response.read())


def java_command(source: str) -> list[str]:
    classpath = kafka_jars.jars("schemas", JAVA / "pom.xml")
    return ["java", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", classpath, str(JAVA / source)]
