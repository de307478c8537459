"""Producers of keyed records that batch as Java's does, and cost so little that two cores can offer 100 MB/s.

A client library spends more CPU time on a small record than the broker does. Here all records are alike, so each size
of a batch is encoded once, and a record is only the time at which it is due. The producers are not idempotent, and do
not retry.
"""

import asyncio
import random
import struct
import time
from collections import OrderedDict
from dataclasses import dataclass

import batches
import wire
from keyed import RECORD_BYTES

PRODUCERS = 2
# The defaults of Java's linger.ms, batch.size, max.request.size and max.in.flight.requests.per.connection.
LINGER_SECONDS = 0.005
BATCH_RECORDS_MAX = 16
REQUEST_RECORDS_MAX = 1000
IN_FLIGHT_MAX = 5

# In this version, the answer for each partition has the same size.
PRODUCE_VERSION = 7
ACKS_ALL = -1
TIMEOUT_SECONDS = 120
INT32 = struct.Struct(">i")
# The index, the error code, the base offset, the time of the append, and the log start offset.
PARTITION_ANSWER = struct.Struct(">4xh24x")


@dataclass(frozen=True)
class Load:
    topic: str
    partitions: int
    records_per_second: float
    seconds: float


@dataclass(frozen=True)
class Outcome:
    # From the start of the load until its last acknowledgement.
    seconds: float
    # For each record, from when it was due until its acknowledgement.
    latencies_ms: list[float]


@dataclass(frozen=True)
class Request:
    frame: bytes
    partitions: int
    # For each record, when it was due.
    due_times: list[float]


class Accumulator:
    """The records of one producer that are due and not yet sent. Times are seconds since the start of the load."""

    def __init__(self, load: Load, seed: int) -> None:
        self.partitions = range(load.partitions)
        self.rate = load.records_per_second / PRODUCERS
        self.total = int(self.rate * load.seconds)
        self.added = 0
        self.chance = random.Random(seed)
        # The due times by partition. The partition that has waited longest for its turn comes first.
        self.waiting: OrderedDict[int, list[float]] = OrderedDict()

        now_ms = int(time.time() * 1000)
        counts = range(1, BATCH_RECORDS_MAX + 1)
        encoded = {count: batches.batch([bytes(RECORD_BYTES)] * count, timestamp=now_ms) for count in counts}
        self.batches = {count: INT32.pack(len(batch)) + batch for count, batch in encoded.items()}

        # No transactional id, and one topic.
        name = load.topic.encode()
        self.head = wire.request_header(wire.APIS["Produce"].key, PRODUCE_VERSION, 0, "bench", False)
        self.head += struct.pack(">hhiih", -1, ACKS_ALL, TIMEOUT_SECONDS * 1000, 1, len(name)) + name

    def is_done(self) -> bool:
        return self.added == self.total and not self.waiting

    def add_due_records(self, now: float) -> None:
        due = min(self.total, int(now * self.rate))
        for number, partition in enumerate(self.chance.choices(self.partitions, k=due - self.added), self.added):
            self.waiting.setdefault(partition, []).append(number / self.rate)
        self.added = due

    def take_request(self) -> Request:
        """A request has one batch for each of its partitions. The rest of a partition waits for another turn."""
        parts: list[bytes] = []
        due_times: list[float] = []
        partitions = 0
        for _ in range(len(self.waiting)):
            if len(due_times) + BATCH_RECORDS_MAX > REQUEST_RECORDS_MAX:
                break

            partition, records = self.waiting.popitem(last=False)
            if len(records) > BATCH_RECORDS_MAX:
                self.waiting[partition] = records[BATCH_RECORDS_MAX:]
                records = records[:BATCH_RECORDS_MAX]

            parts += (INT32.pack(partition), self.batches[len(records)])
            due_times += records
            partitions += 1

        parts = [self.head, INT32.pack(partitions), *parts]
        return Request(b"".join([INT32.pack(sum(map(len, parts))), *parts]), partitions, due_times)


def check_answer(frame: bytes, partitions: int) -> None:
    # Only the throttle time follows the partitions.
    answers = frame[-INT32.size - partitions * PARTITION_ANSWER.size : -INT32.size]
    if codes := {code for (code,) in PARTITION_ANSWER.iter_unpack(answers) if code}:
        raise RuntimeError(f"the broker has refused records with the error codes {sorted(codes)}")


async def produce(address: str, accumulator: Accumulator, began: float) -> list[float]:
    """Returns the latencies in ms, once the broker has acknowledged every record."""
    host, port = address.rsplit(":", 1)
    reader, writer = await asyncio.open_connection(host, int(port))
    slots = asyncio.Semaphore(IN_FLIGHT_MAX)
    in_flight: asyncio.Queue[Request] = asyncio.Queue()
    latencies_ms: list[float] = []

    async def send() -> None:
        while not accumulator.is_done():
            if not accumulator.waiting:
                await asyncio.sleep(LINGER_SECONDS)

            await slots.acquire()
            accumulator.add_due_records(time.monotonic() - began)
            if not accumulator.waiting:
                slots.release()
                continue

            request = accumulator.take_request()
            writer.write(request.frame)
            in_flight.put_nowait(request)

    async def receive() -> None:
        while len(latencies_ms) < accumulator.total:
            request = await in_flight.get()
            async with asyncio.timeout(TIMEOUT_SECONDS):
                [size] = INT32.unpack(await reader.readexactly(INT32.size))
                check_answer(await reader.readexactly(size), request.partitions)

            now = time.monotonic() - began
            latencies_ms.extend([1000 * (now - due) for due in request.due_times])
            slots.release()

    try:
        await asyncio.gather(send(), receive())
    finally:
        writer.close()
    return latencies_ms


def offer(address: str, load: Load) -> Outcome:
    """Records become due at the rate of the load, whether the broker keeps up or not."""
    accumulators = [Accumulator(load, seed) for seed in range(PRODUCERS)]

    async def run() -> Outcome:
        began = time.monotonic()
        by_producer = await asyncio.gather(*(produce(address, each, began) for each in accumulators))
        seconds = time.monotonic() - began
        return Outcome(seconds, [ms for latencies in by_producer for ms in latencies])

    return asyncio.run(run())
