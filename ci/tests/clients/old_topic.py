"""A topic with a history under Kafka, which each later leader must serve as Kafka did."""

import contextlib
import struct
import time
from typing import Any

from brokers import Broker
from clusters import ask, leaders, wait_until
from confluent_kafka import Producer
from writers import read_all

NAME = "old"
HALF = 200
OPTIONS = {
    "retention.ms": -1,
    "segment.ms": 60_000,
    "index.interval.bytes": 300,
    "min.cleanable.dirty.ratio": 0,
}
# Kafka 3 stores these for a topic, and Kafka 4 has dropped them.
DROPPED_OPTIONS = {
    "message.format.version": "2.8",
    "message.timestamp.difference.max.ms": 86_400_000,
    "message.downconversion.enable": "false",
}
# The brokers need this, or their cleaners sleep for 15 s.
BROKER_OPTIONS = {"log.cleaner.backoff.ms": 200}


class OldTopic:
    """One partition. It was compacted for a while, and has a committed, an aborted and an open transaction."""

    def __init__(self, leader: Broker, bootstrap: str, is_kafka_3: bool) -> None:
        """The topic has one replica, on `leader`."""
        self.begin_ms = int(time.time() * 1000) - 3_600_000
        self.create(leader, OPTIONS | (DROPPED_OPTIONS if is_kafka_3 else {}))

        producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "batch.num.messages": 5})
        self.write(producer, range(HALF))
        set_option(leader, "cleanup.policy", "compact")
        wait_until(lambda: len(read_all(leader, NAME, 0)) < HALF)
        set_option(leader, "cleanup.policy", "delete")

        options = {"transactional.id": NAME, "transaction.timeout.ms": 900_000, "batch.num.messages": 5}
        self.transactional = Producer({"bootstrap.servers": bootstrap, "log_level": 0, **options})
        self.transactional.init_transactions(60)
        for n, end in enumerate([self.transactional.commit_transaction, self.transactional.abort_transaction]):
            self.transactional.begin_transaction()
            self.write(self.transactional, range(HALF + 50 * n, HALF + 50 * n + 50))
            end(60)
        self.transactional.begin_transaction()
        self.write(self.transactional, range(HALF + 100, 2 * HALF))

        # A later replica then appends many batches at once to one segment, which gives Kafka 3.5 an old index.
        set_option(leader, "segment.ms", "86400000")

        self.served = self.view(leader)
        assert len(self.served["read_uncommitted"]) == len(self.served["read_committed"]) + 150

    def create(self, leader: Broker, options: dict[str, Any]) -> None:
        brokers = ask(leader, "Metadata", 4, {"topics": []})["brokers"]
        [node] = [broker["node_id"] for broker in brokers if broker["port"] == leader.port]
        topic = {
            "name": NAME,
            "num_partitions": -1,
            "replication_factor": -1,
            "assignments": [{"partition_index": 0, "broker_ids": [node]}],
            "configs": [{"name": name, "value": str(value)} for name, value in options.items()],
        }
        [answer] = ask(leader, "CreateTopics", 4, {"topics": [topic], "timeout_ms": 60_000})["topics"]
        assert answer["error_code"] == 0, answer
        wait_until(lambda: leaders(leader, NAME) == {0: node})

    def write(self, producer: Producer, numbers: range) -> None:
        """Two of three records have the same key. The largest timestamp of a batch is seldom its last one."""
        for n in numbers:
            key = b"same" if n % 3 else b"%d" % n
            producer.produce(NAME, b"%d" % n, key, 0, timestamp=self.begin_ms + 1000 * (n ^ 3))
        assert producer.flush(60) == 0

    def view(self, leader: Broker) -> dict[str, Any]:
        """The records, and the results of searches in each index."""
        view: dict[str, Any] = {}
        for isolation in ("read_uncommitted", "read_committed"):
            view[isolation] = read_all(leader, NAME, 0, **{"isolation.level": isolation, "fetch.wait.max.ms": 10})

        for n in range(0, 2 * HALF, 7):
            wanted = [{"fetch_offset": n, "partition_max_bytes": 1}]
            fetched = ask(leader, "Fetch", 4, {"topics": [{"topic": NAME, "partitions": wanted}]})
            [batch] = fetched["responses"][0]["partitions"]
            view[f"offset {n}"] = batch["error_code"], batch["records"]

            wanted = [{"timestamp": self.begin_ms + 1000 * n}]
            found = ask(leader, "ListOffsets", 1, {"replica_id": -1, "topics": [{"name": NAME, "partitions": wanted}]})
            view[f"second {n}"] = found["topics"][0]["partitions"]
        return view

    def check(self, leader: Broker) -> None:
        # A new leader may not know the high watermark yet.
        with contextlib.suppress(AssertionError):
            wait_until(lambda: self.view(leader) == self.served, 30)
            return
        assert self.view(leader) == self.served

    def commit_and_check(self, node: Broker) -> None:
        """The open transaction has outlived the migration."""
        self.transactional.commit_transaction(60)
        expected = [*self.served["read_committed"].values(), *(b"%d" % n for n in range(HALF + 100, 2 * HALF))]
        wait_until(lambda: list(read_all(node, NAME, 0).values()) == expected)


def has_old_index(node: Broker) -> bool:
    """Whether an entry names a later offset than the batch at its position has, as before the fix of KAFKA-806."""
    segment = node.data / f"{NAME}-0" / f"{0:020}.log"
    log = segment.read_bytes()
    with open(segment.with_suffix(".index"), "rb") as index:
        entries = struct.iter_unpack(">II", index.read(4096))

    for offset, position in entries:
        base_offset, last_offset_delta = struct.unpack_from(">q15xi", log, position)
        if offset > base_offset + last_offset_delta:
            return True
    return False


def set_option(node: Broker, name: str, value: str) -> None:
    """Returns when `node` has the new value."""
    resource = {"resource_type": 2, "resource_name": NAME}
    change = {**resource, "configs": [{"name": name, "config_operation": 0, "value": value}]}
    [answer] = ask(node, "IncrementalAlterConfigs", 0, {"resources": [change]})["responses"]
    assert answer["error_code"] == 0, answer

    asked = {"resources": [{**resource, "configuration_keys": [name]}]}
    wait_until(lambda: ask(node, "DescribeConfigs", 1, asked)["results"][0]["configs"][0]["value"] == value)
