"""Whether the uploads of one partition keep up with a producer, in a store that takes one write a second to a name.

The store is the model of Google's, which keeps all that is produced in memory. Exits with 1 if the uploads fall behind.
"""

import argparse
import os
import sys
import tempfile
import time
from dataclasses import dataclass

import brokers
import google_server
from commands import flags, get, http_url, ottla
from confluent_kafka import Producer

MB = 1_000_000
MIB = 1 << 20
RECORD_BYTES = 100_000
# The bytes of the segments that the manifest names.
STORED = "kafka_server_brokertopicmetrics_remotelogsizebytes"
# Uploads keep up if the store never lacks more than the open segment and the records of this time.
DELAY_SECONDS_MAX = 5


@dataclass
class Scenario:
    name: str
    segment_bytes: int
    has_backup: bool = False


@dataclass
class Result:
    megabytes_per_second: float
    backlog_bytes_max: float
    throttled_writes: int


SCENARIOS = [
    Scenario("a backup", 1024 * MIB, has_backup=True),
    Scenario("tiers, segments of 64 MiB", 64 * MIB),
    Scenario("tiers, segments of 8 MiB", 8 * MIB),
    Scenario("tiers, segments of 1 MiB", MIB),
]


def stored_bytes(node: brokers.Ottla) -> float:
    """The metric is absent until the partition has a manifest."""
    lines = get(f"{http_url(node)}/metrics")[1].splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith(f'{STORED}{{topic="load"'))


def produce(node: brokers.Ottla, bytes_per_second: float, seconds: int) -> tuple[float, float]:
    """Returns the time that it took, and the most acknowledged bytes that the store has lacked."""
    producer = Producer({"bootstrap.servers": node.address, "enable.idempotence": True, "log_level": 0})
    value = os.urandom(RECORD_BYTES)
    total = int(bytes_per_second * seconds / RECORD_BYTES)
    began = time.monotonic()

    sent = 0
    backlog_max = 0.0
    while sent < total:
        due = min(total, int((time.monotonic() - began) * bytes_per_second / RECORD_BYTES))
        for _ in range(due - sent):
            producer.produce("load", value, partition=0)
        sent = due
        assert producer.flush(60) == 0

        backlog_max = max(backlog_max, sent * RECORD_BYTES - stored_bytes(node))
        time.sleep(0.1)
    return time.monotonic() - began, backlog_max


def measure(scenario: Scenario, bytes_per_second: float, seconds: int) -> Result:
    with google_server.started(write_seconds=1) as server:
        options = {"object.store.url": "gs://bucket/prefix", **google_server.options(server.server_port), "http.listener": "127.0.0.1:0"}
        node = brokers.Ottla(tempfile.mkdtemp(), options | {"backup.enable": str(scenario.has_backup).lower()})
        try:
            ottla(node.start(), "cluster", "health", "--wait", "60s")
            topic = {"segment.bytes": scenario.segment_bytes, "remote.storage.enable": str(not scenario.has_backup).lower()}
            ottla(node, "topic", "create", "load", *flags("-c", topic))

            took, backlog_max = produce(node, bytes_per_second, seconds)
            return Result(bytes_per_second * seconds / took / MB, backlog_max, server.throttled)
        finally:
            node.discard()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rate", type=float, default=30, help="MB/s; default 30")
    parser.add_argument("--seconds", type=int, default=30, help="of each scenario; default 30")
    arguments = parser.parse_args()
    bytes_per_second = arguments.rate * MB

    print("| Scenario | Produced, MB/s | Largest backlog, MB | Throttled writes | Keeps up |\n|---|---|---|---|---|")
    all_keep_up = True
    for scenario in SCENARIOS:
        result = measure(scenario, bytes_per_second, arguments.seconds)
        # A backup does not wait for the end of a segment.
        open_bytes = 0 if scenario.has_backup else scenario.segment_bytes
        has_rate = result.megabytes_per_second >= 0.95 * arguments.rate
        keeps_up = has_rate and result.backlog_bytes_max <= open_bytes + DELAY_SECONDS_MAX * bytes_per_second
        all_keep_up &= keeps_up

        figures = f"{result.megabytes_per_second:.1f} | {result.backlog_bytes_max / MB:.0f} | {result.throttled_writes}"
        verdict = ("yes" if keeps_up else "no") if has_rate else "unknown: the producer missed its rate"
        print(f"| {scenario.name} | {figures} | {verdict} |", flush=True)
    sys.exit(0 if all_keep_up else 1)


if __name__ == "__main__":
    main()
