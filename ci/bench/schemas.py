"""What the schema registry costs: a look-up by id, a start, validation, and a search of Avro.

Figures that are compared take short turns, and are medians of the node's CPU time. OTTLA=BINARY ci/python ci/bench/schemas.py
"""

import http.client
import json
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from brokers import Ottla, free_ports

PAIRS = 40
LOOK_UPS = 1_000
STORED_SCHEMAS = 100_000
PRODUCED_RECORDS = 20_000
SEARCHED_RECORDS = 100_000
TEXT_FIELDS = ["customer", "country", "item", "note"]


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


def main() -> None:
    for measures in [(measure_look_up, measure_validation, measure_search), (measure_start,)]:
        with tempfile.TemporaryDirectory() as directory:
            node = Node(Path(directory))
            try:
                if measure_start not in measures:
                    node.run("schema", "register", "orders-value", "-", given=order_schema("Order").encode())
                for measure in measures:
                    measure(node)
            finally:
                node.broker.kill()


if __name__ == "__main__":
    main()
