"""Data of every kind that users keep in a broker, written and read by librdkafka."""

import time
from collections.abc import Callable, Iterable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Any

import clusters
from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from . import builds
from .builds import SECONDS_MAX

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
PROTOCOLS = ["classic", "consumer"]
RECORDS = 200
DELETED = 30
CONSUMED = 70
TOPICS = {
    "records": {"retention.ms": "123456789", "max.message.bytes": "3000000"},
    "trimmed": {},
    "transactions": {},
    "compacted": {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0.01"},
}


def client(address: str) -> dict[str, Any]:
    return {"bootstrap.servers": address, "reconnect.backoff.max.ms": 100, "log_level": 0}


def wait_for(futures: Iterable[Future[Any]]) -> None:
    for future in futures:
        future.result(SECONDS_MAX)


def together(calls: Iterable[Callable[[], Any]]) -> list[Any]:
    """A new client spends most of its time in pauses."""
    with ThreadPoolExecutor(8) as pool:
        return list(pool.map(lambda call: call(), calls))


def send(producer: Producer, topic: str, records: Iterable[dict[str, Any]]) -> None:
    errors: list[KafkaError | None] = []
    for record in records:
        producer.produce(topic, partition=0, on_delivery=lambda error, _: errors.append(error), **record)
    assert producer.flush(SECONDS_MAX) == 0
    assert not any(errors), errors


def next_message(consumer: Consumer) -> Message | None:
    """None at the end of the partition."""
    deadline = time.monotonic() + SECONDS_MAX
    while time.monotonic() < deadline:
        message = consumer.poll(1)
        if message is None:
            continue
        error = message.error()
        if error is None:
            return message
        if error.code() == KafkaError._PARTITION_EOF:
            return None
        assert not error.fatal(), error
    raise AssertionError("the consumer gets nothing")


def read(address: str, topic: str, isolation: str = "read_committed") -> list[dict[str, Any]]:
    options = {"group.id": "unused", "enable.auto.commit": False, "enable.partition.eof": True, "fetch.wait.max.ms": 10}
    consumer = Consumer({**client(address), **options, "isolation.level": isolation, "check.crcs": True})
    try:
        consumer.assign([TopicPartition(topic, 0, -2)])
        return [
            {
                "offset": it.offset(),
                "time": it.timestamp(),
                "key": it.key(),
                "value": it.value(),
                "headers": it.headers(),
            }
            for it in iter(lambda: next_message(consumer), None)
        ]
    finally:
        consumer.close()


def values(address: str, topic: str) -> list[bytes]:
    return [record["value"] for record in read(address, topic)]


def consume(address: str, protocol: str, count: int) -> list[int | None]:
    """A member of the group that is named like its protocol reads so many records, commits, and returns their offsets."""
    options = {"group.id": protocol, "group.protocol": protocol, "auto.offset.reset": "earliest"}
    consumer = Consumer({**client(address), **options, "enable.auto.commit": False})
    try:
        consumer.subscribe(["records"])
        messages = [message for _ in range(count) if (message := next_message(consumer)) is not None]
        consumer.commit(message=messages[-1], asynchronous=False)
        return [message.offset() for message in messages]
    finally:
        consumer.close()


class Stored:
    """Writes the data. One transaction stays open."""

    def __init__(self, address: str, replicas: int) -> None:
        self.address = address
        admin = AdminClient(client(address))
        topics = [NewTopic(name, 1, replicas, config=options) for name, options in TOPICS.items()]
        wait_for(admin.create_topics([*topics, NewTopic("deleted", 1, replicas)]).values())
        wait_for(admin.delete_topics(["deleted"]).values())
        builds.output(builds.RELEASED, "config", "set", "-b", address, "--all-brokers", "message.max.bytes=2000000")
        self.open, *_ = together([self.write_transactions, self.write_records, self.write_compacted])
        wait_for(admin.delete_records([TopicPartition("trimmed", 0, DELETED)]).values())
        assert self.consume(CONSUMED) == {protocol: list(range(CONSUMED)) for protocol in PROTOCOLS}
        self.before = self.contents()
        assert len(self.before["records"]) == RECORDS * len(CODECS) + 1
        assert self.before["trimmed"][0]["offset"] == DELETED
        assert self.before["committed"] == [b"committed"]
        assert self.before["uncommitted"] == [b"committed", b"aborted", b"open"]
        assert self.before["compacted"] == {b"%d" % key: b"%d" % (RECORDS - 10 + key) for key in range(1, 10)}

    def producer(self, options: dict[str, Any] | None = None) -> Producer:
        usual = {"enable.idempotence": True, "message.max.bytes": 3_000_000}
        return Producer({**client(self.address), **usual, **(options or {})})

    def consume(self, count: int) -> dict[str, list[int | None]]:
        offsets = together(partial(consume, self.address, protocol, count) for protocol in PROTOCOLS)
        return dict(zip(PROTOCOLS, offsets, strict=True))

    def write_records(self) -> None:
        records = [
            {
                "key": b"%d" % n if n % 3 else None,
                "value": b"%d " % n * 20 if n % 7 else None,
                "headers": [("n", b"\xff")],
            }
            for n in range(RECORDS)
        ]
        together(partial(send, self.producer({"compression.type": codec}), "records", records) for codec in CODECS)
        producer = self.producer()
        send(producer, "records", [{"value": bytes(range(256)) * 8000}])
        send(producer, "trimmed", records)

    def write_compacted(self) -> None:
        producer = self.producer()
        records = [{"key": b"%d" % (n % 10), "value": b"%d" % n} for n in range(RECORDS)]
        send(producer, "compacted", records)

        def is_compacted() -> bool:
            # A later record closes the segment.
            time.sleep(0.15)
            send(producer, "compacted", [{"key": b"0", "value": None}])
            return bool(read(self.address, "compacted")[0]["offset"] > 0)

        clusters.wait_until(is_compacted, SECONDS_MAX)

    def write_transactions(self) -> Producer:
        producer = self.producer({"transactional.id": "kept", "transaction.timeout.ms": 900_000})
        producer.init_transactions(SECONDS_MAX)
        for outcome, end in [(b"committed", producer.commit_transaction), (b"aborted", producer.abort_transaction)]:
            producer.begin_transaction()
            send(producer, "transactions", [{"value": outcome}])
            end(SECONDS_MAX)
        producer.begin_transaction()
        send(producer, "transactions", [{"value": b"open"}])
        return producer

    def contents(self) -> dict[str, Any]:
        """What clients see. The command line of the release asks, so that only the broker changes."""

        def ask(*arguments: str) -> str:
            return builds.output(builds.RELEASED, *arguments, "-b", self.address, "--json")

        admin = AdminClient(client(self.address))
        metadata = admin.list_topics(timeout=SECONDS_MAX)
        reads = [partial(read, self.address, topic) for topic in ["records", "trimmed", "compacted"]]
        reads += [partial(read, self.address, "transactions", it) for it in ["read_committed", "read_uncommitted"]]
        records, trimmed, keyed, committed, uncommitted = together(reads)
        compacted = {record["key"]: record["value"] for record in keyed}
        return {
            "cluster": metadata.cluster_id,
            "topics": sorted(metadata.topics),
            "records": records,
            "trimmed": trimmed,
            "committed": [record["value"] for record in committed],
            "uncommitted": [record["value"] for record in uncommitted],
            "compacted": {key: value for key, value in compacted.items() if value is not None},
            "topic options": [ask("config", "get", "--topic", topic) for topic in TOPICS],
            "broker options": ask("config", "get", "--all-brokers"),
        }

    def check(self) -> None:
        """Everything is as it was, the groups go on where they were, and the open transaction can be committed."""
        after = self.contents()
        for kind, before in self.before.items():
            assert after[kind] == before, f"{kind} changed"
        assert self.consume(1) == {protocol: [CONSUMED] for protocol in PROTOCOLS}
        send(self.open, "transactions", [{"value": b"later"}])
        self.open.commit_transaction(SECONDS_MAX)
        # The markers are written after the response.
        clusters.wait_until(lambda: len(values(self.address, "transactions")) > 1, SECONDS_MAX)
        assert values(self.address, "transactions") == [b"committed", b"open", b"later"]
