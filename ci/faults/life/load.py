"""The clients that work all through a life. No ordinary step may give one of them a fatal error."""

import random
import threading
import time
from collections.abc import Callable
from typing import Any

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaException,
    Producer,
    TopicPartition,
)
from ledger import Partition, Record, Sent

# No wait is expected to come near this limit. It only ends a run that would hang.
SECONDS_MAX = 240

TOPICS: dict[str, dict[str, object]] = {
    "kept": {},
    "trimmed": {},
    "expiring": {"retention.bytes": 5000},
    "table": {"cleanup.policy": "compact"},
    "switching": {"cleanup.policy": "compact"},
    "tiered": {"remote.storage.enable": "true", "local.retention.ms": 5000},
}
PARTITIONS_PER_TOPIC = 2
PARTITIONS = [Partition(topic, number) for topic in TOPICS for number in range(PARTITIONS_PER_TOPIC)]
LAST_KEY = b"last"


def client_options(address: str) -> dict[str, Any]:
    return {"bootstrap.servers": address, "reconnect.backoff.max.ms": 500, "topic.metadata.refresh.interval.ms": 5000, "log_level": 2}


def record_of(message: Any) -> Record:
    [(writer, serial)] = message.headers()
    return Record(writer, int(serial), message.key(), message.value())


class Client(threading.Thread):
    """Repeats `work` until it is stopped. An exception ends the thread, which `check_runs` notices."""

    def __init__(self, name: str) -> None:
        super().__init__(name=name, daemon=True)
        self.stopping = threading.Event()
        self.has_finished = False
        self.progress = 0

    def work(self) -> None:
        raise NotImplementedError

    def run(self) -> None:
        while not self.stopping.wait(0.2):
            self.work()
        self.has_finished = True

    def check_runs(self) -> None:
        assert self.is_alive() or self.has_finished, f"the client '{self.name}' has failed, as printed above"

    def finish(self) -> None:
        self.stopping.set()
        self.join(SECONDS_MAX)
        assert self.has_finished, f"the client '{self.name}' has failed, or hangs"


class Writer(Client):
    """An idempotent producer."""

    def __init__(self, name: str, address: str, seed: int, options: dict[str, Any] | None = None) -> None:
        super().__init__(name)
        self.random = random.Random(f"{name} {seed}")
        self.sent: list[Sent] = []
        self.errors: list[str] = []

        codec = self.random.choice(["none", "lz4", "zstd"])
        self.producer = Producer(client_options(address) | {"enable.idempotence": True, "compression.type": codec} | (options or {}))

    def send(self, partition: Partition, key: bytes) -> None:
        is_tombstone = self.random.random() < 0.1
        value = None if is_tombstone else self.random.randbytes(self.random.randrange(1, 200))
        entry = Sent(partition, Record(self.name, len(self.sent), key, value))
        self.sent.append(entry)

        def on_delivery(error: Any, message: Any) -> None:
            if error:
                self.errors.append(f"{partition}: {error}")
            else:
                entry.offset = message.offset()

        headers: Any = {self.name: str(entry.record.serial)}
        self.producer.produce(partition.topic, value, key, partition.number, on_delivery=on_delivery, headers=headers)

    def send_some(self) -> None:
        for partition in self.random.sample(PARTITIONS, 3):
            for _ in range(self.random.randint(1, 6)):
                self.send(partition, f"{self.name} {self.random.randrange(30)}".encode())

    def flush(self) -> None:
        assert self.producer.flush(SECONDS_MAX) == 0, "records are not acknowledged"
        assert not self.errors, self.errors

    def mark_committed(self, first: int) -> None:
        for entry in self.sent[first:]:
            entry.is_committed = True
        self.progress += 1

    def work(self) -> None:
        first = len(self.sent)
        self.send_some()
        self.flush()
        self.mark_committed(first)

    def send_last_records(self) -> None:
        """A reader that has reached these records has passed every transaction."""
        first = len(self.sent)
        for partition in PARTITIONS:
            self.send(partition, LAST_KEY)

        self.flush()
        self.mark_committed(first)


class TransactionalWriter(Writer):
    """Commits most of its transactions, and aborts the others.

    The transactions have no offsets of a group: librdkafka can wait for a group's former
    coordinator for as long as that node is down.
    """

    def __init__(self, name: str, address: str, seed: int) -> None:
        super().__init__(name, address, seed, {"transactional.id": name, "transaction.timeout.ms": 600_000})
        with_retries(lambda: self.producer.init_transactions(SECONDS_MAX))

    def work(self) -> None:
        first = len(self.sent)
        self.producer.begin_transaction()
        self.send_some()
        self.flush()

        if self.random.random() < 0.3:
            with_retries(lambda: self.producer.abort_transaction(SECONDS_MAX))
        else:
            with_retries(lambda: self.producer.commit_transaction(SECONDS_MAX))
            self.mark_committed(first)


def with_retries(call: Callable[[], object]) -> None:
    deadline = time.monotonic() + SECONDS_MAX
    while True:
        try:
            call()
            return
        except KafkaException as error:
            if not error.args[0].retriable() or time.monotonic() > deadline:
                raise
            time.sleep(0.1)


class Reader(Client):
    """A consumer of committed records. It may get an offset again, but then with the same record."""

    def __init__(self, name: str, address: str, partitions: list[Partition]) -> None:
        super().__init__(name)
        self.consumer = Consumer(client_options(address) | {"group.id": name, "auto.offset.reset": "earliest", "check.crcs": True})
        self.read: dict[Partition, dict[int, Record]] = {partition: {} for partition in partitions}
        self.unfinished = set(partitions)

    def subscribe(self) -> None:
        self.consumer.subscribe(sorted({partition.topic for partition in self.read}))

    def assign(self) -> None:
        self.consumer.assign([TopicPartition(*partition, OFFSET_BEGINNING) for partition in self.read])

    def work(self) -> None:
        messages: list[Any] = self.consumer.consume(10_000, 0.1)
        for message in messages:
            if message.error():
                # librdkafka retries by itself. If it skips a record or stays stuck, the checks fail.
                print(f"{self.name}: {message.error()}")
                continue

            partition = Partition(message.topic(), message.partition())
            record = record_of(message)
            earlier = self.read[partition].setdefault(message.offset(), record)
            assert earlier == record, f"{partition}: offset {message.offset()} was {earlier}, and is {record}"

            self.progress += 1
            if record.key == LAST_KEY:
                self.unfinished.discard(partition)

    def read_to_end(self) -> None:
        deadline = time.monotonic() + SECONDS_MAX
        while self.unfinished:
            assert time.monotonic() < deadline, f"{self.name} does not reach the end of {self.unfinished}"
            self.work()

        self.consumer.close()
