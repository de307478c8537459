"""What the schema registry costs: a look-up by id, a start, validation, and a search of Avro.

Figures that are compared take short turns, and are medians of the node's CPU time. OTTLA=BINARY ci/python ci/bench/schemas.py
With the argument `batches` it only validates batches of 1 MB, and exits with 1 if one costs more than its target.
With `registry` it measures all the rest, which the last release can run, too.
"""

import http.client
import json
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from brokers import Ottla, free_ports
from confluent_kafka import KafkaError, Producer

PAIRS = 40
LOOK_UPS = 1_000
STORED_SCHEMAS = 100_000
PRODUCED_RECORDS = 20_000
SEARCHED_RECORDS = 100_000
TEXT_FIELDS = ["customer", "country", "item", "note"]
BATCH_BYTES = 1_000_000
BATCH_PAIRS = 7
ORDINARY_BATCH_MS_MAX = 50
# The whole budget of such a batch has 74 million steps, of about 10 ns each.
COSTLY_BATCH_MS_MAX = 1_100
# Of a record in a batch, beside its payload: the id of its schema, and the record's own fields.
RECORD_OVERHEAD_BYTES = 16


@dataclass(frozen=True)
class Load:
    """A batch that is filled with one valid payload."""

    name: str
    format: str
    schema: Any
    payload: bytes


class Node:
    def __init__(self, directory: Path) -> None:
        self.console_port, self.registry_port = free_ports(2)
        listeners = {"http.listener": self.console_port, "schema.registry.listener": self.registry_port}
        self.broker = Ottla(directory, {name: f"127.0.0.1:{port}" for name, port in listeners.items()})
        self.broker.start()

    def run(self, *words: str, given: bytes = b"") -> None:
        command = [str(self.broker.binary), *words, "-b", f"127.0.0.1:{self.broker.port}"]
        subprocess.run(command, input=given, check=True, stdout=subprocess.DEVNULL)

    def compare(self, what: str, base: Callable[[], object], other: Callable[[], object], count: int) -> None:
        seconds: dict[Callable[[], object], list[float]] = {base: [], other: []}
        for work in [base, other, other, base] * (PAIRS // 2):
            before = self.broker.cpu_seconds()
            work()
            seconds[work].append(self.broker.cpu_seconds() - before)

        first, second = (statistics.median(taken) / count * 1e6 for taken in seconds.values())
        low, ratio, high = statistics.quantiles(b / a for a, b in zip(seconds[base], seconds[other], strict=True))
        print(f"{what}: {second:.2f} µs beside {first:.2f} µs, {ratio:.2f}x, quartiles {low:.2f} and {high:.2f}", flush=True)


def get(port: int, path: str, count: int = 1) -> bytes:
    connection = http.client.HTTPConnection("127.0.0.1", port)
    body = b""
    for _ in range(count):
        connection.request("GET", path)
        response = connection.getresponse()
        body = response.read()
        assert response.status == 200, body
    return body


def order_schema(name: str) -> str:
    fields = [{"name": field, "type": "string"} for field in TEXT_FIELDS]
    return json.dumps({"type": "record", "name": name, "fields": [*fields, {"name": "total", "type": "long"}]})


def measure_look_up(node: Node) -> None:
    node.compare(
        "a look-up by id beside /livez",
        lambda: get(node.console_port, "/livez", LOOK_UPS),
        lambda: get(node.registry_port, "/schemas/ids/1", LOOK_UPS),
        LOOK_UPS,
    )


def measure_validation(node: Node) -> None:
    node.run("topic", "create", "plain", "-p", "1")
    node.run("topic", "create", "orders", "-p", "1", "-c", "confluent.value.schema.validation=true")
    records = (b"\0\0\0\0\1" + b"x" * 1019 + b"\n") * PRODUCED_RECORDS
    node.compare(
        "a record of 1 KB with validation beside one without",
        lambda: node.run("produce", "plain", "--raw", given=records),
        lambda: node.run("produce", "orders", "--raw", given=records),
        PRODUCED_RECORDS,
    )


def measure_search(node: Node) -> None:
    orders = ({**{name: f"{name}-{number}" for name in TEXT_FIELDS}, "total": number} for number in range(SEARCHED_RECORDS))
    lines = "\n".join(map(json.dumps, orders)).encode()
    node.run("produce", "json", given=lines)
    node.run("produce", "avro", "--schema", "orders-value", given=lines)

    def search(topic: str) -> None:
        path = f"/api/export?topic={topic}&format=jsonl&decode=true&filter=value.total%3D%3D7"
        assert json.loads(get(node.console_port, path))["offset"] == 7

    node.compare("a searched record of Avro beside JSON", lambda: search("json"), lambda: search("avro"), SEARCHED_RECORDS)


def measure_start(node: Node) -> None:
    def line(number: int) -> str:
        place = {"subject": f"subject-{number}", "version": 1}
        key = json.dumps({"keytype": "SCHEMA", **place, "magic": 1}, separators=(",", ":"))
        return f"{key}|{json.dumps({**place, 'id': number, 'schema': order_schema(f'Order{number}')})}\n"

    node.run("topic", "create", "_schemas", "-p", "1", "-c", "cleanup.policy=compact")
    node.run("produce", "_schemas", "-K", "|", given="".join(map(line, range(1, STORED_SCHEMAS + 1))).encode())
    node.run("schema", "adopt")
    node.broker.stop()

    begun = time.monotonic()
    node.broker.start()
    get(node.registry_port, f"/schemas/ids/{STORED_SCHEMAS}")
    seconds = time.monotonic() - begun
    print(f"a start with {STORED_SCHEMAS} schemas: {seconds:.2f} s, {node.broker.memory_mib():.0f} MiB")


def json_load(name: str, schema: Any, value: Any) -> Load:
    return Load(name, "json", schema, json.dumps(value, separators=(",", ":")).encode())


def ordinary_loads() -> list[Load]:
    """These should be checked in full."""
    properties = {
        "id": {"type": "string", "format": "uuid"},
        "at": {"type": "string", "format": "date-time"},
        "email": {"type": "string", "pattern": "^[a-z0-9.]{1,64}@[a-z0-9.]{1,255}$"},
        "state": {"enum": ["new", "paid", "cancelled"]},
        "total": {"type": "integer", "minimum": 0},
        "note": {"type": "string", "maxLength": 200},
    }
    order = {
        "id": "5f0c1a52-7d0e-4b0a-9a44-0c6f3f1d2e7b",
        "at": "2030-01-31T12:00:00Z",
        "email": "customer.17@shop.example",
        "state": "paid",
        "total": 120,
        "note": "Please leave the parcel with a neighbour.",
    }
    closed = {"type": "object", "properties": properties, "required": list(properties), "additionalProperties": False}
    proto = 'syntax = "proto3"; message Order { string item = 1; string note = 2; int64 total = 3; }'
    return [
        json_load("orders in JSON", closed, order),
        Load("orders in Avro", "avro", json.loads(order_schema("Order")), b"\x14customer-1" * 4 + b"\x0e"),
        Load("orders in Protobuf", "protobuf", proto, b"\0\x0a\x06kettle\x12\x0bby the door\x18\x07"),
    ]


def costly_loads() -> list[Load]:
    """Each spends its budget on another kind of step."""
    levels = {f"d{level}": {"allOf": [{"$ref": f"#/definitions/d{level + 1}"}] * 2} for level in range(13)}
    doubling = {"$ref": "#/definitions/d0", "definitions": levels | {"d13": {"type": "integer"}}}
    letters = "".join(random.Random(1).choices("ab", k=50_000))
    names = {f"p{number}": 1 for number in range(2_000)}
    nulls = {"type": "array", "items": "null"}
    nested = 'syntax = "proto2"; message M { repeated M m = 1; repeated group G = 2 { optional M m = 3; } }'

    def repeated(schema: Any) -> Any:
        return {"allOf": [schema] * 100}

    return [
        json_load("the smallest records", {}, 1),
        json_load("small objects", {}, [{"a": 1}] * 1_000),
        json_load("fractions", {}, [0.5] * 1_000),
        json_load("doubling references", doubling, 1),
        json_load("a union of constants", {"items": {"oneOf": [{"const": f"C{n}"} for n in range(250)]}}, ["C7"] * 300),
        json_load("a long enum", repeated({"items": {"enum": list(range(1_000))}}), [7] * 1_000),
        json_load("a pattern with many states", {"not": {"pattern": "[ab]*a[ab]{20}c"}}, letters),
        json_load("a pattern with large states", {"not": {"pattern": "[ab]*a[ab]{2000}c"}}, letters),
        json_load("many patterns", {"allOf": [{"pattern": f"^[ab]*$|{n}"} for n in range(1_000)]}, letters[:100]),
        json_load("formats", repeated({"format": "uri"}), "https://shop.example/a?b"),
        json_load("decimal steps", repeated({"items": {"multipleOf": 0.01}}), [19.99] * 1_000),
        json_load("long decimal steps", repeated({"items": {"multipleOf": 1e-12}}), [19.123456789012] * 1_000),
        json_load("unique items", repeated({"uniqueItems": True}), list(range(10_000))),
        json_load("many properties", {"allOf": [{"properties": dict.fromkeys(names, True)}] * 20}, names),
        json_load("a metaschema", {"$ref": "http://json-schema.org/draft-07/schema#"}, {"items": {"type": "string"}}),
        Load("nulls in Avro", "avro", nulls, b"\xa0\x9c\x01\0"),
        Load("empty messages in Protobuf", "protobuf", nested, b"\0" + b"\x0a\0\x13\x14" * 1_000),
    ]


def unchecked_records(node: Node) -> int:
    lines = get(node.console_port, "/metrics").decode().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("ottla_schema_unchecked_records_total "))


def measure_batch(node: Node, producer: Producer, topic: str, load: Load, mode: str) -> float:
    """The milliseconds that validation adds to a batch."""
    text = load.schema if isinstance(load.schema, str) else json.dumps(load.schema)
    node.run("topic", "create", topic, "-p", "1", "-c", "confluent.value.schema.validation=true", "-c", f"schema.validation.mode={mode}")
    node.run("schema", "register", f"{topic}-value", "-", "--format", load.format, given=text.encode())
    schema_id: int = json.loads(get(node.registry_port, f"/subjects/{topic}-value/versions/1"))["id"]
    value = b"\0" + schema_id.to_bytes(4) + load.payload
    count = BATCH_BYTES // (len(load.payload) + RECORD_OVERHEAD_BYTES)

    def send(destination: str) -> float:
        errors: list[KafkaError | None] = []
        producer.list_topics(destination)
        before = node.broker.cpu_seconds()
        for _ in range(count):
            producer.produce(destination, value, partition=0, timestamp=1, on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(120) == 0 and not errors, errors[:1]
        return float(node.broker.cpu_seconds() - before) * 1e3

    # The first batch also parses the schema.
    send(topic)
    unchecked_before = unchecked_records(node)
    added = statistics.median(send(topic) - send("unvalidated") for _ in range(BATCH_PAIRS))
    unchecked = (unchecked_records(node) - unchecked_before) / (count * BATCH_PAIRS)
    print(f"a batch of 1 MB, {load.name}: {added:.1f} ms, {unchecked:.0%} of {count} records not checked", flush=True)
    return added


def measure_batches(node: Node) -> None:
    node.run("topic", "create", "unvalidated", "-p", "1")
    one_batch = {"linger.ms": 60_000, "batch.size": 1_040_000, "message.max.bytes": 1_040_000, "batch.num.messages": 1_000_000}
    producer = Producer({"bootstrap.servers": node.broker.address, "delivery.report.only.error": True, **one_batch})

    # The mode `payload` would refuse a batch that spends its budget, after the same work.
    for mode, loads, target_ms in [("payload", ordinary_loads(), ORDINARY_BATCH_MS_MAX), ("report", costly_loads(), COSTLY_BATCH_MS_MAX)]:
        highest = max(measure_batch(node, producer, f"{mode}-{number}", load, mode) for number, load in enumerate(loads))
        if highest > target_ms:
            sys.exit(f"a batch costs {highest:.1f} ms, and the target is {target_ms} ms")


def main() -> None:
    groups: list[list[Callable[[Node], None]]] = [[measure_look_up, measure_validation, measure_search], [measure_start], [measure_batches]]
    chosen = {"": groups, "registry": groups[:-1], "batches": groups[-1:]}.get(" ".join(sys.argv[1:]))
    if chosen is None:
        sys.exit(__doc__)

    for measures in chosen:
        with tempfile.TemporaryDirectory() as directory:
            node = Node(Path(directory))
            try:
                if measure_look_up in measures:
                    node.run("schema", "register", "orders-value", "-", given=order_schema("Order").encode())
                for measure in measures:
                    measure(node)
            finally:
                node.broker.kill()


if __name__ == "__main__":
    main()
