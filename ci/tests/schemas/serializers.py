"""The registry clients of four languages behind the same two methods. Each call has a new client, with an empty cache.

Go, Node.js and Java are programs that respond to a line of JSON with another. A request has the registry's `urls`, the
`topic`, and the schema. With a `value`, the program registers the schema and responds with `bytes` in base64; with
`bytes`, it responds with the `value`. `headers` go with
`bytes`, and `options` have the names of Java's. If the registry fails, it responds with its `status` and an `error`.
"""

import base64
import json
import os
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from brokers import TARGET
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient, SchemaRegistryError
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory

from .samples import Sample

HERE = Path(__file__).parent
# Confluent's client needs a newer Go than many machines have. `go` fetches this one as a module.
GO_TOOLCHAIN = "go1.27.3"


@dataclass(frozen=True)
class Topic:
    name: str
    sample: Sample
    registry_urls: list[str]


@dataclass(frozen=True)
class Record:
    value: bytes
    headers: list[tuple[str, Any]] = field(default_factory=list)


class Refused(Exception):
    """`status` is None if no registry has responded."""

    def __init__(self, status: int | None, message: str) -> None:
        super().__init__(f"{status}: {message}")
        self.status = status


class Program:
    def __init__(self, command: list[str]) -> None:
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8")

    def serialize(self, topic: Topic, value: Any, options: dict[str, Any] | None = None) -> Record:
        response = self.ask(topic, value=value, options=options or {})
        headers = [(name, base64.b64decode(header)) for name, header in response.get("headers", [])]
        return Record(base64.b64decode(response["bytes"]), headers)

    def deserialize(self, topic: Topic, record: Record) -> Any:
        headers = [(name, base64.b64encode(header).decode()) for name, header in record.headers]
        return self.ask(topic, bytes=base64.b64encode(record.value).decode(), headers=headers)["value"]

    def ask(self, topic: Topic, **content: Any) -> Any:
        request = {
            "urls": topic.registry_urls,
            "topic": topic.name,
            "schemaType": topic.sample.format,
            "schema": topic.sample.text,
            "references": topic.sample.references(),
            "imports": list(topic.sample.imports.values()),
            "message_index": topic.sample.message_index,
        }
        assert self.process.stdin and self.process.stdout
        print(json.dumps(request | content), file=self.process.stdin, flush=True)
        line = self.process.stdout.readline()
        assert line, f"{self.process.args!r} has ended at {request | content}"

        response = json.loads(line)
        if "error" in response:
            raise Refused(response["status"], response["error"])
        return response

    def close(self) -> None:
        self.process.kill()
        self.process.communicate()


def go_command(folder: str = "go") -> list[str]:
    """Unoptimized, because the first build compiles Go's own library, too."""
    program = TARGET / f"ci/schema-serializer-{folder}"
    command = ["go", "build", "-gcflags=all=-N -l -dwarf=false", "-o", str(program), "."]
    subprocess.run(command, cwd=HERE / folder, env=os.environ | {"GOTOOLCHAIN": GO_TOOLCHAIN}, check=True)
    return [str(program)]


def node_command(folder: str = "node") -> list[str]:
    subprocess.run(["npm", "install", "--silent", "--no-package-lock", "--no-audit"], cwd=HERE / folder, check=True)
    return ["node", str(HERE / folder / "serializer.js")]


class Python:
    """confluent-kafka. `options` go to its serializers."""

    def __init__(self, options: dict[str, Any] | None = None) -> None:
        self.options = options or {}

    def serialize(self, topic: Topic, value: Any) -> Record:
        sample = topic.sample
        references = [SchemaReference(**reference) for reference in sample.references()]
        schema = Schema(sample.text, sample.format, references)
        headers: list[tuple[str, Any]] = []
        context = SerializationContext(topic.name, MessageField.VALUE, headers)

        with python_client(topic) as client:
            if sample.format == "AVRO":
                serialized = AvroSerializer(client, schema, conf=self.options)(value, context)
            elif sample.format == "JSON":
                serialized = JSONSerializer(schema, client, conf=self.options)(value, context)
            else:
                message = json_format.ParseDict(value, order_class(sample)())
                serialized = ProtobufSerializer(type(message), client, self.options)(message, context)
        return Record(serialized, headers)

    def deserialize(self, topic: Topic, record: Record) -> Any:
        context = SerializationContext(topic.name, MessageField.VALUE, record.headers)
        with python_client(topic) as client:
            if topic.sample.format == "AVRO":
                return AvroDeserializer(client)(record.value, context)
            if topic.sample.format == "JSON":
                return JSONDeserializer(None, schema_registry_client=client)(record.value, context)
            deserializer = ProtobufDeserializer(order_class(topic.sample), schema_registry_client=client)
            return json_format.MessageToDict(deserializer(record.value, context))


@contextmanager
def python_client(topic: Topic) -> Iterator[Any]:
    # By default each new client would retry a dead node for seconds.
    options = {"url": ",".join(topic.registry_urls), "retries.wait.ms": 10}
    try:
        with SchemaRegistryClient(options) as client:
            yield client
    except SchemaRegistryError as error:
        raise Refused(error.http_status_code, error.error_message) from error


def order_class(sample: Sample) -> Any:
    """The class that protoc's generated code would have."""
    with tempfile.TemporaryDirectory() as folder:
        for name, text in {**sample.imports, "order.proto": sample.text}.items():
            Path(folder, name).write_text(text)
        command = ["protoc", "--include_imports", "--descriptor_set_out=descriptors", "order.proto"]
        subprocess.run(command, cwd=folder, check=True)
        descriptors = descriptor_pb2.FileDescriptorSet.FromString(Path(folder, "descriptors").read_bytes())

    pool = descriptor_pool.DescriptorPool()
    for file in descriptors.file:
        pool.AddSerializedFile(file.SerializeToString())
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Order"))
