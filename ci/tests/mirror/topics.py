"""Writes and reads the topics of both clusters with other clients than that of the mirror."""

import uuid
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from brokers import Broker
from clusters import Cluster, ask, leaders, wait_until
from commands import flags, ottla
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from mirrors import SECONDS_MAX, Mirror

Target = Broker | Cluster
LATEST = -1
EARLIEST = -2


@dataclass(frozen=True, order=True)
class Record:
    partition: int
    offset: int
    timestamp: tuple[int, int]
    key: bytes | None
    value: bytes | None
    headers: Any


def unique(prefix: str) -> str:
    return f"{prefix}-{uuid.uuid4().hex[:8]}"


def nodes(target: Target) -> dict[int, Broker]:
    return target.nodes if isinstance(target, Cluster) else {1: target}


def create(target: Target, name: str, partitions: int = 1, options: dict[str, object] | None = None) -> str:
    ottla(target, "topic", "create", name, "-p", partitions, *flags("-c", options or {}))
    wait_until(lambda: len(offsets(target, name)) == partitions)
    return name


def offsets(target: Target, topic: str, timestamp: int = LATEST, is_committed: bool = False) -> list[int]:
    """By partition. Empty while the topic is unknown, or a leader does not answer."""
    all_nodes = nodes(target)
    found = []
    for index, leader in sorted(leaders(all_nodes[1], topic).items()):
        wanted = [{"name": topic, "partitions": [{"partition_index": index, "timestamp": timestamp}]}]
        body = {"replica_id": -1, "isolation_level": int(is_committed), "topics": wanted}
        [answer] = ask(all_nodes.get(leader, all_nodes[1]), "ListOffsets", 2, body)["topics"][0]["partitions"]
        if answer["error_code"]:
            return []
        found.append(answer["offset"])
    return found


def bounds(target: Target, topic: str) -> tuple[list[int], list[int]]:
    return offsets(target, topic, EARLIEST), offsets(target, topic)


def wait_until_copied(mirror: Mirror, source: Target, copy: Target, *topics: str) -> None:
    """Until the copies start and end where their sources do."""

    def is_copied(topic: str) -> bool:
        original = bounds(source, topic)
        return all(original) and bounds(copy, topic) == original

    mirror.wait_until(f"a whole copy of {topics}", lambda: all(map(is_copied, topics)))


def producer(target: Target, **options: Any) -> Producer:
    config = {"bootstrap.servers": target.address, "enable.idempotence": True, "log_level": 0}
    return Producer(config | {key.replace("_", "."): value for key, value in options.items()})


def transactional(target: Target, name: str, **options: Any) -> Producer:
    """Its transactions outlast any test."""
    made = producer(target, transactional_id=name, transaction_timeout_ms=900_000, **options)
    made.init_transactions(SECONDS_MAX)
    return made


def send(sender: Producer, topic: str, values: Iterable[object], partition: int = 0, **fields: Any) -> None:
    failures = []

    def on_delivery(error: KafkaError | None, _: object) -> None:
        if error:
            failures.append(error)

    for value in values:
        content = value if isinstance(value, bytes) else str(value).encode()
        sender.produce(topic, content, partition=partition, on_delivery=on_delivery, **fields)
    assert sender.flush(SECONDS_MAX) == 0
    assert not failures, failures[0]


def write(target: Target, topic: str, values: Iterable[object], partition: int = 0) -> None:
    send(producer(target), topic, values, partition)


def consumer(target: Target, group: str = "unused", **options: Any) -> Consumer:
    config = {"bootstrap.servers": target.address, "group.id": group, "enable.auto.commit": False, "log_level": 0}
    return Consumer(config | {key.replace("_", "."): value for key, value in options.items()})


def records(target: Target, topic: str, isolation: str = "read_committed") -> list[Record]:
    """All that the topic has, by partition and offset."""
    wait_until(lambda: offsets(target, topic))
    unfinished = set(leaders(nodes(target)[1], topic))
    reader = consumer(
        target, isolation_level=isolation, enable_partition_eof=True, fetch_wait_max_ms=10, check_crcs=True
    )
    reader.assign([TopicPartition(topic, index, OFFSET_BEGINNING) for index in unfinished])

    found: list[Record] = []
    while unfinished:
        message: Any = reader.poll(SECONDS_MAX)
        assert message is not None, f"{topic} stalls after {len(found)} records"
        if message.error():
            assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
            unfinished.discard(message.partition())
            continue
        place = (message.partition(), message.offset())
        found.append(Record(*place, message.timestamp(), message.key(), message.value(), message.headers()))
    reader.close()
    return sorted(found, key=lambda record: (record.partition, record.offset))


def numbers(found: Iterable[Record]) -> list[int]:
    return [int(record.value or b"") for record in found]


def ask_coordinator(target: Target, api: str, body: dict[str, Any]) -> list[Any]:
    """The partitions of the first response without an error."""
    all_nodes = nodes(target)
    found: list[Any] = []

    def is_answered() -> bool:
        coordinator = ask(all_nodes[1], "FindCoordinator", 2, {"key": body["group_id"]})["node_id"]
        response = ask(all_nodes.get(coordinator, all_nodes[1]), api, 5, body)
        found[:] = [each for topic in response["topics"] for each in topic["partitions"]]
        return not any(each.get("error_code") for each in (response, *found))

    wait_until(is_answered)
    return sorted(found, key=lambda each: each["partition_index"])


def commit(target: Target, group: str, topic: str, offset: int, metadata: str = "") -> None:
    """In partition 0. Python's librdkafka would add a NUL byte to the metadata."""
    partitions = [{"partition_index": 0, "committed_offset": offset, "committed_metadata": metadata}]
    ask_coordinator(target, "OffsetCommit", {"group_id": group, "topics": [{"name": topic, "partitions": partitions}]})


def commits(target: Target, group: str, topic: str, partitions: int = 1) -> list[tuple[int, str]]:
    """The offsets with their metadata, by partition. A missing offset is negative."""
    body = {"group_id": group, "topics": [{"name": topic, "partition_indexes": list(range(partitions))}]}
    return [(each["committed_offset"], each["metadata"] or "") for each in ask_coordinator(target, "OffsetFetch", body)]
