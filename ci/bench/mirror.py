"""`ottla mirror` beside MirrorMaker 2, and the pause of producers in a cut-over. Exits with 1 if a target is missed.

Each contestant copies the same backlog from one Ottla node to a new one. Its rate and CPU time are those between a
third of the backlog and nearly all of it, so they have neither the start of a JVM nor the first work of its compiler.
"""

import argparse
import contextlib
import os
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import batches
import brokers
import kafka_jars
import machine
import wire
from clusters import ask, wait_until
from commands import ottla
from confluent_kafka import Producer
from mirrors import Mirror

MB = 1_000_000
TOPIC = "load"
RECORD_BYTES = 1000
# As in the default batch of a Java producer.
RECORDS_PER_BATCH = 16
# The part of the backlog that is measured.
WINDOW = (1 / 3, 0.95)
SECONDS_MAX = 600

RATE_RATIO_MIN = 2
CPU_RATIO_MIN = 5
MEMORY_MIB_MAX = 128
PAUSE_SECONDS_MAX = 15


@dataclass
class Sample:
    seconds: float
    cpu_seconds: float
    records: int


@dataclass
class Result:
    megabytes_per_second: float
    cpu_seconds_per_gigabyte: float
    memory_mib_max: float
    # From the start of the process to the last record.
    seconds: float
    cpu_seconds: float


class Ends:
    """Counts the records of a topic many times a second, so the request is encoded only once."""

    def __init__(self, node: brokers.Broker, topic: str, partitions: int) -> None:
        self.connection = wire.Connection(node.address, timeout=SECONDS_MAX)
        wanted = [{"partition_index": index, "timestamp": -1} for index in range(partitions)]
        body = wire.encode("ListOffsets", 1, {"replica_id": -1, "topics": [{"name": topic, "partitions": wanted}]})
        self.request = wire.request_header(wire.APIS["ListOffsets"].key, 1, 0, "bench", False) + body
        self.partitions = partitions

    def each(self) -> list[int]:
        """-1 for a partition that is unknown."""
        self.connection.send_frame(self.request)
        entry = struct.Struct(">ihqq")
        entries = self.connection.receive_frame()[-entry.size * self.partitions :]
        return [offset for *_, offset in entry.iter_unpack(entries)]

    def total(self) -> int:
        return sum(max(end, 0) for end in self.each())


@contextlib.contextmanager
def node() -> Iterator[brokers.Ottla]:
    made = brokers.Ottla(tempfile.mkdtemp(prefix="bench-mirror-"))
    try:
        yield made.start()
    finally:
        made.discard()


def create(target: brokers.Broker, topic: str, partitions: int) -> None:
    ottla(target, "topic", "create", topic, "--partitions", partitions)
    ends = Ends(target, topic, partitions)
    wait_until(lambda: min(ends.each()) == 0)


def fill(source: brokers.Broker, partitions: int, megabytes: int) -> None:
    create(source, TOPIC, partitions)
    values = [os.urandom(RECORD_BYTES) for _ in range(RECORDS_PER_BATCH)]
    batch = batches.batch(values, timestamp=int(time.time() * 1000))

    indexes = [number % partitions for number in range(megabytes * MB // (RECORDS_PER_BATCH * RECORD_BYTES))]
    step = min(partitions, 100)
    for first in range(0, len(indexes), step):
        data = [{"index": index, "records": batch} for index in indexes[first : first + step]]
        body = {"acks": -1, "timeout_ms": 60_000, "topic_data": [{"name": TOPIC, "partition_data": data}]}
        [response] = ask(source, "Produce", 9, body)["responses"]
        assert not any(partition["error_code"] for partition in response["partition_responses"]), response
    ottla(source, "group", "seek", "readers", "--topic", TOPIC, "--to", "start")


def watch(process: subprocess.Popen[bytes], copied: Ends, records: int) -> Result:
    """Until the process, which has just been started, has copied all records."""
    began = time.monotonic()
    samples = [Sample(0, 0, 0)]
    while samples[-1].records < records:
        assert process.poll() is None and samples[-1].seconds < SECONDS_MAX, "the backlog was not copied"
        time.sleep(0.05)
        total = copied.total()
        # This is how clock_getcpuclockid(3) computes the id of the CPU clock.
        samples.append(Sample(time.monotonic() - began, time.clock_gettime(~process.pid << 3 | 2), total))

    first, last = (next(sample for sample in samples if sample.records >= part * records) for part in WINDOW)
    assert first is not last, "the backlog is too small to be measured"
    megabytes = (last.records - first.records) * RECORD_BYTES / MB
    status = Path(f"/proc/{process.pid}/status").read_text()
    return Result(
        megabytes_per_second=megabytes / (last.seconds - first.seconds),
        cpu_seconds_per_gigabyte=(last.cpu_seconds - first.cpu_seconds) / megabytes * 1000,
        memory_mib_max=int(status.split("VmHWM:")[1].split()[0]) / 1024,
        seconds=samples[-1].seconds,
        cpu_seconds=samples[-1].cpu_seconds,
    )


def with_mirror_maker(source: brokers.Broker, partitions: int) -> Result:
    """With the heap and the options that Kafka ships, and a task for each core."""
    with node() as copy:
        topics = ("checkpoints.topic", "heartbeats.topic", "offset-syncs.topic")
        stores = ("offset.storage", "status.storage", "config.storage")
        settings = {
            "clusters": "old,new",
            "old.bootstrap.servers": source.address,
            "new.bootstrap.servers": copy.address,
            "old->new.enabled": "true",
            "old->new.topics": TOPIC,
            "emit.heartbeats.enabled": "false",
            "tasks.max": os.cpu_count(),
            "replication.factor": 1,
            **{f"{topic}.replication.factor": 1 for topic in topics + stores},
            "new.plugin.discovery": "service_load",
        }
        properties = copy.directory / "mirror.properties"
        properties.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        create(copy, f"old.{TOPIC}", partitions)

        jars = kafka_jars.jars("mirror", brokers.ROOT / "ci/tests/engines/mirror/pom.xml")
        logging = ["-Dlog.level=error", f"-Dlog4j2.configurationFile={kafka_jars.RECIPE}/log4j2.properties"]
        main = "org.apache.kafka.connect.mirror.MirrorMaker"
        records = Ends(source, TOPIC, partitions).total()
        command = ["java", "-Xms256M", "-Xmx2G", "-XX:+UseG1GC", *logging, "-cp", jars, main, str(properties)]
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=sys.stderr) as process:
            try:
                return watch(process, Ends(copy, f"old.{TOPIC}", partitions), records)
            finally:
                process.kill()


def write_to_each(producer: Producer, partitions: int) -> None:
    for index in range(partitions):
        producer.produce(TOPIC, bytes(RECORD_BYTES), partition=index)


def pause_seconds(mirror: Mirror, source: brokers.Broker, copy: brokers.Broker, partitions: int) -> float:
    """From the last acknowledgement of the source until each partition of the copy has acknowledged a record."""
    options = {"enable.idempotence": True, "log_level": 0}
    old = Producer({"bootstrap.servers": source.address, **options})
    for _ in range(5):
        time.sleep(1)
        write_to_each(old, partitions)
        assert old.flush(SECONDS_MAX) == 0

    began = time.monotonic()
    new = Producer({"bootstrap.servers": copy.address, **options})
    write_to_each(new, partitions)
    mirror.ask("promote", TOPIC)
    assert new.flush(SECONDS_MAX) == 0
    seconds = time.monotonic() - began

    assert Ends(copy, TOPIC, partitions).total() == Ends(source, TOPIC, partitions).total() + partitions
    return seconds


def with_ottla(source: brokers.Broker, partitions: int) -> tuple[Result, float]:
    """Also returns the pause of a cut-over."""
    with node() as copy:
        records = Ends(source, TOPIC, partitions).total()
        mirror = Mirror(copy.directory, source.address, copy.address).start(TOPIC)
        try:
            assert mirror.process is not None
            result = watch(mirror.process, Ends(copy, TOPIC, partitions), records)
            return result, pause_seconds(mirror, source, copy, partitions)
        finally:
            mirror.discard()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--partitions", type=int, default=1000, help="default 1000")
    parser.add_argument("--megabytes", type=int, default=600, help="the backlog; default 600")
    arguments = parser.parse_args()

    with node() as source:
        fill(source, arguments.partitions, arguments.megabytes)
        theirs = with_mirror_maker(source, arguments.partitions)
        ours, pause = with_ottla(source, arguments.partitions)

    print(machine.binary_version())
    print("| | `ottla mirror` | MirrorMaker 2 |\n|---|---|---|")
    for name, field, digits in (
        ("MB/s", "megabytes_per_second", 0),
        ("CPU seconds per GB", "cpu_seconds_per_gigabyte", 2),
        ("Peak memory, MiB", "memory_mib_max", 0),
        ("Seconds for all, with the start", "seconds", 1),
        ("CPU seconds for all, with the start", "cpu_seconds", 1),
    ):
        print(f"| {name} | {getattr(ours, field):.{digits}f} | {getattr(theirs, field):.{digits}f} |")
    print(f"| The pause of producers in a cut-over, s | {pause:.1f} | |")

    targets = {
        "MB/s": ours.megabytes_per_second >= RATE_RATIO_MIN * theirs.megabytes_per_second,
        "CPU": ours.cpu_seconds_per_gigabyte * CPU_RATIO_MIN <= theirs.cpu_seconds_per_gigabyte,
        "memory": ours.memory_mib_max <= MEMORY_MIB_MAX,
        "pause": pause <= PAUSE_SECONDS_MAX,
    }
    if missed := [name for name, is_met in targets.items() if not is_met]:
        sys.exit(f"missed: {', '.join(missed)}")


if __name__ == "__main__":
    main()
