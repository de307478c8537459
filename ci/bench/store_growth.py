"""How requests, bytes and memory grow with ten times the segments, partitions or restore points.

The store is in memory, and counts. Each history is written by a node, and then verified and restored.
"""

import argparse
import subprocess
import tempfile
import time
from collections.abc import Callable
from dataclasses import astuple, dataclass

import brokers
import google_server
from commands import BINARY, flags, ottla
from confluent_kafka import Producer
from google_server import GoogleServer
from object_store import BACKUP, URL, new_node

RECORD = b"x" * 700
STORE = "gs://bucket/growth"
# A sweep comes for each 90 points, as by default.
FREQUENT_POINTS = {"backup.interval.ms": "100", "object.store.sweep.interval.ms": "9000"}
OPTIONS = BACKUP | {
    URL: STORE,
    "backup.interval.ms": "1000000",
    "log.retention.check.interval.ms": "20",
    "remote.log.manager.task.interval.ms": "20",
}


@dataclass
class Cost:
    requests: int
    kilobytes: int
    memory_mib: int


def write(producer: Producer, partitions: int = 1) -> None:
    for partition in range(partitions):
        producer.produce("t", RECORD, partition=partition)
    assert producer.flush(120) == 0


def segments(node: brokers.Ottla, producer: Producer, count: int) -> None:
    ottla(node, "topic", "create", "t", *flags("-c", {"remote.storage.enable": "true", "local.retention.ms": 1, "retention.ms": -1}))
    for offset in range(count):
        write(producer)
        while (node.data / f"t-0/{offset:020}.log").exists():
            time.sleep(0.01)


def partitions(node: brokers.Ottla, producer: Producer, count: int) -> None:
    ottla(node, "topic", "create", "t", "-p", count)
    write(producer, count)


def points(node: brokers.Ottla, producer: Producer, count: int) -> None:
    ottla(node, "topic", "create", "t")
    for _ in range(count):
        write(producer)
        time.sleep(0.1)


def peak_mib(*arguments: str) -> int:
    done = subprocess.run(["time", "-f", "%M", BINARY, *arguments], check=True, capture_output=True, text=True)
    return int(done.stderr.split()[-1]) // 1024


def measure(history: Callable[[brokers.Ottla, Producer, int], None], count: int, server: GoogleServer) -> dict[str, Cost]:
    access = google_server.options(server.server_port)
    with new_node(OPTIONS | access | (FREQUENT_POINTS if history is points else {})) as node:
        history(node.start(), Producer({"bootstrap.servers": node.address, "linger.ms": 0, "log_level": 0}), count)
        ottla(node, "backup", "now")
        memory = int(node.memory_mib("VmHWM"))
        node.kill()
    written = Cost(server.requests, server.bytes // 1000, memory)

    source = ["--from", STORE, *flags("-D", access)]
    with tempfile.TemporaryDirectory() as data:
        memory = max(peak_mib("backup", "verify", *source), peak_mib("restore", *source, "--data-dir", data))
    return {"write": written, "verify and restore": Cost(server.requests - written.requests, server.bytes // 1000 - written.kilobytes, memory)}


def main() -> None:
    histories = {history.__name__: history for history in (segments, partitions, points)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("histories", nargs="*", help=f"{', '.join(histories)}; default all")
    parser.add_argument("--count", type=int, default=100, help="of the smaller history")
    arguments = parser.parse_args()

    print("| Ten times the | Work | Requests | KB | MiB of memory |")
    for name in arguments.histories or histories:
        with google_server.started() as first, google_server.started() as second:
            small = measure(histories[name], arguments.count, first)
            large = measure(histories[name], 10 * arguments.count, second)
        for work in small:
            pairs = zip(astuple(small[work]), astuple(large[work]), strict=True)
            print(f"| {name} | {work} |", " | ".join(f"{low:,} to {high:,}: {high / low:.1f}x" for low, high in pairs), "|", flush=True)


if __name__ == "__main__":
    main()
