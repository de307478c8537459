"""End-to-end latency: from a producer's call until a tailing consumer has the record."""

import contextlib
import multiprocessing
import os
import struct
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import generator
import three_nodes
from brokers import TICKS_PER_SECOND
from confluent_kafka import Consumer, Producer, TopicPartition
from scenarios import WARMED, FellBehindError, Measured, Scenario, create, one_partition

Figures = dict[str, float]

RATE = 2000
SECONDS = 5
# A median above this is the length of a queue.
P50_MS_MAX = 200
LOADS = (500, 2000, 10_000, 40_000)
SECONDS_PER_LOAD = 6
# One record of 100 B in its batch.
APPEND_BYTES = 170
BACKLOG_RECORDS = 600_000
# A value of 100 B.
SENT_AT = struct.Struct("d92x")
STOLEN = "held back by the host, % of a core"


@dataclass(frozen=True)
class Span:
    """Seconds of the monotonic clock."""

    start: float
    end: float

    @property
    def ms(self) -> float:
        return 1000 * (self.end - self.start)


def percentiles(milliseconds: list[float]) -> Figures:
    ordered = sorted(milliseconds)
    return {f"p{share:g} ms": ordered[int(len(ordered) * share / 100)] for share in (50, 99, 99.9)}


def stolen_seconds() -> float:
    """The time for which the host of a virtual machine has held its cores back."""
    return int(Path("/proc/stat").read_text().split()[8]) / TICKS_PER_SECOND


def produce(address: str, rate: int, count: int) -> None:
    """It sleeps between its records. librdkafka's own generator spins, and so takes a core from what it measures."""
    producer = Producer({"bootstrap.servers": address, "linger.ms": 0, "log_level": 0})
    began = time.monotonic()
    for number in range(count):
        if (early := began + number / rate - time.monotonic()) > 0:
            producer.poll(0)
            time.sleep(early)
        producer.produce("load", SENT_AT.pack(time.monotonic()), partition=0)
    assert producer.flush(60) == 0


def deliver(broker: Any, rate: int, seconds: int) -> list[Span]:
    """Records of 100 B without a linger. Those of the first second do not count."""
    count = rate * (seconds + 1)
    consumer = Consumer({"bootstrap.servers": broker.address, "group.id": "unused", "enable.auto.commit": False})
    _, end = consumer.get_watermark_offsets(TopicPartition("load", 0), timeout=60)
    consumer.assign([TopicPartition("load", 0, end)])
    producer = multiprocessing.get_context("spawn").Process(target=produce, args=(broker.address, rate, count))

    # Objects would start Python's garbage collector, whose pauses would count as latency.
    sent: list[float] = []
    received: list[float] = []
    producer.start()
    with contextlib.closing(consumer):
        while len(received) < count:
            record = consumer.poll(60)
            assert record is not None and not record.error(), f"only {len(received)} of {count} records came"
            received.append(time.monotonic())
            sent += SENT_AT.unpack(record.value() or b"")
    producer.join()

    return list(map(Span, sent, received))[rate:]


def measure(broker: Any, rate: int, seconds: int) -> Figures:
    stolen = stolen_seconds()
    with Measured(broker) as used:
        records = deliver(broker, rate, seconds)

    return percentiles([record.ms for record in records]) | {
        "CPU us/message": used.cpu / (rate + len(records)) * 1e6,
        STOLEN: 100 * (stolen_seconds() - stolen) / used.seconds,
    }


def kept_up(figures: Figures) -> Figures:
    if figures["p50 ms"] > P50_MS_MAX:
        raise FellBehindError(f"the median latency is {figures['p50 ms']:.0f} ms")
    return figures


def steady(broker: Any, scale: float) -> Figures:
    return kept_up(measure(broker, RATE, max(2, int(SECONDS * scale))))


def briefly(broker: Any, scale: float) -> Figures:
    return measure(broker, RATE, 2)


def bare_syncs(directory: Path, scale: float) -> Figures:
    """Records arrive at the same rate, and each waits for the next append and fdatasync. So a stall of the disk counts
    for all that arrive meanwhile, as it does in a broker."""
    milliseconds: list[float] = []
    with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
        began = time.monotonic()
        stolen = stolen_seconds()
        while (done := len(milliseconds)) < RATE * SECONDS * scale:
            time.sleep(max(0, began + done / RATE - time.monotonic()))
            arrived = max(done + 1, int((time.monotonic() - began) * RATE) + 1)
            file.write(bytes(APPEND_BYTES * (arrived - done)))
            os.fdatasync(file.fileno())

            synced = time.monotonic() - began
            milliseconds += [1000 * (synced - number / RATE) for number in range(done, arrived)]
    return percentiles(milliseconds) | {STOLEN: 100 * (stolen_seconds() - stolen) / (SECONDS * scale)}


def with_backlog(broker: Any, scale: float) -> None:
    one_partition(broker, scale)
    create(broker, "backlog", 1)
    generator.produce(broker, "backlog", int(BACKLOG_RECORDS * scale), 1024, "-p", 0, "-a", -1)
    os.sync()


@contextlib.contextmanager
def reading_backlog(broker: Any, scale: float) -> Iterator[list[int]]:
    """Reads it again and again, each time from the disk. Gives the records of each pass."""
    passes: list[int] = []
    stops = threading.Event()

    def read() -> None:
        while not stops.is_set():
            for segment in (broker.data / "backlog-0").glob("*.log"):
                with segment.open("rb") as file:
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            passes.append(generator.consume(broker, "backlog", int(BACKLOG_RECORDS * scale), "-p", 0)[0])

    reader = threading.Thread(target=read)
    reader.start()
    try:
        yield passes
        assert reader.is_alive(), "the reader of the backlog has failed"
    finally:
        stops.set()
        reader.join()


def beside_backlog(broker: Any, scale: float) -> Figures:
    with Measured(broker) as used, reading_backlog(broker, scale) as passes:
        figures = steady(broker, scale)
    del figures["CPU us/message"]
    return figures | {"backlog MB/s": sum(passes) * 1024 / used.seconds / 1e6}


def against_load(broker: Any, scale: float) -> Figures:
    figures: Figures = {}
    for rate in LOADS:
        measured = kept_up(measure(broker, rate, max(1, int(SECONDS_PER_LOAD * scale))))
        figures |= {f"{rate:,}/s: {name}": measured[name] for name in ("p50 ms", "p99 ms")}
    return figures


def scenario(number: str, title: str, run: Callable[[Any, float], Figures], **more: Any) -> Scenario:
    usual: dict[str, Any] = {"prepare": one_partition, "note": WARMED, "without": ("Kafka flush=1",)}
    return Scenario(number, title, run, warm_up=briefly, warm_up_seconds=12, **usual | more)


BARE = (
    "A latency runs from the producer's call until a consumer has the record. "
    "The bare loop appends what has arrived at the same rate, and calls fdatasync."
)

SCENARIOS = [
    scenario("5", f"End-to-end latency, 100 B, {RATE}/s for {SECONDS} s", steady, bare=bare_syncs, note=BARE),
    scenario("5a", "The same, while a consumer reads a backlog from the disk", beside_backlog, prepare=with_backlog),
    scenario(
        "5b",
        "The same without a backlog, on three nodes with three replicas",
        steady,
        nodes=3,
        settings={"min.insync.replicas": 2},
        prepare=three_nodes.warm_up,
        note=three_nodes.WARMED,
    ),
    scenario("5c", "Latency against load, one node, 6 s for each", against_load),
]
