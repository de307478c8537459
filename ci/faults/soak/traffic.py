"""The clients of a cell. Each works in a thread, and notes when it gets ahead."""

import contextlib
import itertools
import threading
import time
from abc import ABC, abstractmethod
from typing import Any

import batches
from clusters import leaders
from confluent_kafka import Consumer, Producer, TopicPartition
from testbed import NO_RESPONSE, Node, Testbed

PARTITIONS = (0, 1)
# A few records need a new block, so that a full disk shows.
RECORD_BYTES = 1000
# A client goes on if it has got ahead in each second of so many.
STEADY_SECONDS = 3


class Client(ABC):
    step_seconds = 0.25

    def __init__(self, partitions: tuple[int, ...] = PARTITIONS) -> None:
        self.progress: dict[int, list[float]] = {partition: [] for partition in partitions}
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)

    @abstractmethod
    def step(self, number: int) -> None: ...

    def run(self) -> None:
        for number in itertools.count():
            began = time.monotonic()
            self.step(number)
            if self.stopping.wait(began + self.step_seconds - time.monotonic()):
                return

    def stop(self) -> None:
        assert self.thread.is_alive() or self.stopping.is_set(), "a client has failed"
        self.stopping.set()
        self.thread.join()

    def longest_pause(self, since: float) -> float:
        """In any one partition, until now."""
        series = [[since, *(at for at in times if at > since), time.monotonic()] for times in self.progress.values()]
        return max(later - earlier for times in series for earlier, later in itertools.pairwise(times))

    def has_progressed(self, since: float) -> bool:
        return all(times and times[-1] > since for times in self.progress.values())

    def goes_on(self) -> bool:
        return self.longest_pause(time.monotonic() - STEADY_SECONDS) < 1 + self.step_seconds


class Writer(Client):
    """librdkafka with its default settings."""

    def __init__(self, bed: Testbed, topic: str, acks: str) -> None:
        super().__init__()
        self.topic = topic
        self.acknowledged: set[bytes] = set()
        self.producer = Producer({"bootstrap.servers": bed.address, "acks": acks, "log_level": 0})

    def step(self, number: int) -> None:
        for partition in PARTITIONS:
            value = f"{partition}-{number}".encode().ljust(RECORD_BYTES)
            self.producer.produce(self.topic, value, partition=partition, on_delivery=self.on_delivery)
        self.producer.flush(self.step_seconds)

    def on_delivery(self, error: Any, record: Any) -> None:
        if error is None:
            self.acknowledged.add(record.value())
            self.progress[record.partition()].append(time.monotonic())


class Member(Client):
    """librdkafka in a group, which commits its offsets."""

    def __init__(self, bed: Testbed, topic: str) -> None:
        super().__init__()
        self.received: set[bytes | None] = set()
        self.consumer = consumer(bed, topic)
        self.consumer.subscribe([topic])

    def step(self, _number: int) -> None:
        records: list[Any] = self.consumer.consume(1000, self.step_seconds)
        for record in records:
            if record.error() is None:
                self.received.add(record.value())
                self.progress[record.partition()].append(time.monotonic())


class Probe(Client):
    """Shows when the cluster could serve: it looks the leader up and connects for each write."""

    step_seconds = 0.5
    timeout_seconds = 30

    def __init__(self, bed: Testbed, witness: Node, topic: str) -> None:
        super().__init__()
        self.bed = bed
        self.witness = witness
        self.topic = topic

    def step(self, _number: int) -> None:
        with contextlib.suppress(*NO_RESPONSE):
            led_by = leaders(self.witness, self.topic)
            for leader in set(led_by.values()) - {-1}:
                self.write(self.bed.nodes[leader], [index for index in led_by if led_by[index] == leader])

    def write(self, leader: Node, partitions: list[int]) -> None:
        data = [{"index": index, "records": batches.batch([bytes(RECORD_BYTES)])} for index in partitions]
        topics = [{"name": self.topic, "partition_data": data}]
        body = {"acks": -1, "timeout_ms": 1000 * self.timeout_seconds, "topic_data": topics}

        [response] = leader.ask("Produce", 9, body, self.timeout_seconds)["responses"]
        for partition in response["partition_responses"]:
            if partition["error_code"] == 0:
                self.progress[partition["index"]].append(time.monotonic())


class Administrator(Client):
    """Changes the quota of a client that does not exist, so that the metadata log is written."""

    step_seconds = 1

    def __init__(self, witness: Node) -> None:
        super().__init__(partitions=(0,))
        self.witness = witness

    def step(self, number: int) -> None:
        entity = [{"entity_type": "client-id", "entity_name": "x" * RECORD_BYTES}]
        change = {"entity": entity, "ops": [{"key": "producer_byte_rate", "value": 1e6 + number}]}

        with contextlib.suppress(*NO_RESPONSE):
            [entry] = self.witness.ask("AlterClientQuotas", 0, {"entries": [change]}, seconds=3)["entries"]
            if entry["error_code"] == 0:
                self.progress[0].append(time.monotonic())


def consumer(bed: Testbed, group: str, options: dict[str, Any] | None = None) -> Consumer:
    common = {"bootstrap.servers": bed.address, "group.id": group, "auto.offset.reset": "earliest", "log_level": 0}
    return Consumer(common | (options or {}))


def read_all(bed: Testbed, topic: str) -> set[bytes]:
    values = set()
    unfinished = set(PARTITIONS)
    options = {"enable.partition.eof": True, "enable.auto.commit": False, "fetch.wait.max.ms": 10}

    with contextlib.closing(consumer(bed, "last-reader", options)) as reader:
        reader.assign([TopicPartition(topic, partition, 0) for partition in PARTITIONS])
        while unfinished:
            record: Any = reader.poll(60)
            assert record is not None, f"{topic} cannot be read to its end"
            if record.error() is None:
                values.add(record.value())
            else:
                assert record.error().name() == "_PARTITION_EOF", f"{topic} cannot be read: {record.error()}"
                unfinished.discard(record.partition())
    return values
