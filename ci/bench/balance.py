"""How long a plan takes after 6 brokers have joined 24 with 10,000 partitions."""

import random
import statistics
import tempfile
import time
from pathlib import Path
from typing import Any

from clusters import Cluster
from commands import ottla
from confluent_kafka import Producer

BROKERS = 30
ADDED = range(25, BROKERS + 1)
RACKS = 3
TOPICS = [f"topic-{number}" for number in range(200)]
PARTITIONS = 50
RUNS = 3
# All nodes share one disk and few cores, which must not look like a failure.
OPTIONS = {
    "http.listener": "off",
    "log.dir.impaired.ms": 0,
    "broker.silence.timeout.ms": 0,
    "broker.session.timeout.ms": 120_000,
    "replica.lag.time.max.ms": 300_000,
    "replica.fetch.wait.max.ms": 5000,
}


class LargeCluster(Cluster):
    """Node 1 is its only controller."""

    def options_of(self, node: int, home: Path) -> dict[str, Any]:
        options: dict[str, Any] = super().options_of(node, home)
        options["controller.quorum.voters"] = f"1@{self.controllers()[1]}"
        options["broker.rack"] = f"rack-{node % RACKS}"
        if node > 1:
            options["process.roles"] = "broker"
            options["listeners"] = options["listeners"].split(",")[0]
        return options


def fill(cluster: Cluster) -> None:
    """A tenth of the topics has data, in partitions whose sizes differ by a factor of up to 1,000."""
    ottla(cluster, "cluster", "drain", *ADDED)
    for first in range(0, len(TOPICS), 20):
        ottla(cluster, "topic", "create", *TOPICS[first : first + 20], "-p", PARTITIONS, "-r", 3, "--timeout", "150s")
    for node in ADDED:
        ottla(cluster, "config", "unset", "--broker", node, "cordoned.log.dirs")

    sizes = random.Random(1)
    producer = Producer({"bootstrap.servers": cluster.address})
    for topic in TOPICS[::10]:
        for partition in range(PARTITIONS):
            producer.produce(topic, bytes(int(300 * 1000 ** sizes.random())), partition=partition)
    assert producer.flush(240) == 0


def measure(cluster: Cluster, *command: object) -> None:
    seconds = []
    for _ in range(RUNS):
        began = time.monotonic()
        plan = ottla(cluster, "cluster", *command, "--dry-run").stdout
        seconds.append(time.monotonic() - began)

    print(*command, f"takes {statistics.median(seconds):.2f} s, at most {max(seconds):.2f} s")
    print(plan.split("\n\n", 1)[1], flush=True)


def main() -> None:
    cluster = LargeCluster(tempfile.mkdtemp(prefix="balance-"), ["ottla"] * BROKERS, options=OPTIONS)
    try:
        fill(cluster.start())
        measure(cluster, "balance")
        measure(cluster, "drain", 2)
    finally:
        cluster.discard()


if __name__ == "__main__":
    main()
