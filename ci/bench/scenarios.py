"""What is measured. Each scenario drives one started broker and returns its figures by name, which end in their unit."""

import json
import random
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Callable

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec

import lz4.frame
import zstandard

import batches
import generator
import wire

MB, GB = 1e6, 1e9


@dataclass
class Scenario:
    number: str
    title: str
    run: Callable
    repetitions: int = 3
    settings: dict = field(default_factory=dict)
    nodes: int = 1
    # With it, one process serves all repetitions, and this is called before them. Without it each has a new process.
    prepare: Callable | None = None
    # For how long Kafka then runs the scenario unmeasured. Every broker does so at least once.
    warm_up_seconds: int = 0
    # A shorter run for that purpose.
    warm_up: Callable | None = None
    # What the disk does without a broker. It gets a directory and the scale, and returns some of the figures.
    bare: Callable | None = None
    # Contestants that cannot keep up with a fixed rate: their figures would be those of a growing queue.
    without: tuple = ()
    # For the page: what the title does not say about the load.
    note: str = ""
    # `run` also gets the number of repetitions, and returns the figures of each.
    is_series: bool = False
    # Each node has a disk of its own, with the limits of a cloud's volume.
    has_limited_disk: bool = False
    # So many of its first nodes keep the machine's disk all the same.
    nodes_on_plain_disk: int = 0
    # Each node has a cgroup of its own with this limit.
    memory_limit_mib: int | None = None
    # Its nodes are as far apart as the zones of a cloud.
    has_zones: bool = False
    # Its node also has a listener with TLS.
    has_tls: bool = False
    # It runs under production's conditions, and needs no generator of librdkafka.
    is_production: bool = False


class FellBehindError(Exception):
    """A contestant did not keep up with a fixed rate, so its latencies are those of a growing queue."""


def nodes_of(broker: Any) -> list[Any]:
    return list(getattr(broker, "nodes", {1: broker}).values())


def reset_peak_memory(broker: Any) -> None:
    """Without this, the peak of a repetition would include those of all earlier ones. See proc_pid_clear_refs(5)."""
    for node in nodes_of(broker):
        Path(f"/proc/{node.process.pid}/clear_refs").write_text("5")


class Measured:
    """Broker CPU and wall time of a `with` block."""

    def __init__(self, broker):
        self.broker = broker

    def __enter__(self):
        self.cpu, self.at = self.broker.cpu_seconds(), time.monotonic()
        return self

    def __exit__(self, *_):
        self.cpu, self.seconds = self.broker.cpu_seconds() - self.cpu, time.monotonic() - self.at


def create(broker, topic, partitions):
    admin = AdminClient({"bootstrap.servers": broker.address})
    admin.create_topics([NewTopic(topic, partitions, 1)], operation_timeout=60, request_timeout=90)[topic].result()


def single_records(broker, topic, partitions, each):
    """16 producers send one record a request. Returns the milliseconds of the slowest."""
    options = ["-s", 100, "-c", each, "-a", -1, "-X", "linger.ms=0", "-X", "batch.num.messages=1"]
    running = [generator.start(broker, "-P", topic, "-p", i % partitions, *options) for i in range(16)]
    return max(generator.finish(process)[1] for process in running)


def warm_up(broker, scale):
    """A JVM compiles what it runs often, for each request and for each record; the others get the same."""
    create(broker, "warm-up", 1)
    generator.produce(broker, "warm-up", int(400_000 * scale), 100, "-p", 0, "-a", -1)
    generator.consume(broker, "warm-up", int(400_000 * scale), "-p", 0)
    single_records(broker, "warm-up", 1, int(5000 * scale))


def no_warm_up(broker, scale):
    pass


def one_partition(broker, scale):
    warm_up(broker, scale)
    create(broker, "load", 1)


def four_partitions(broker, scale):
    create(broker, "load", 4)


def produce(size, count, acks):
    def run(broker, scale):
        reset_peak_memory(broker)
        with Measured(broker) as used:
            messages, ms = generator.produce(
                broker, "load", int(count * scale), size, "-p", 0, "-a", acks, "-X", "linger.ms=5"
            )
        volume = messages * size
        return {
            "MB/s": volume / ms / 1e3,
            "M msg/s": messages / ms / 1e3,
            "CPU-s/GB": used.cpu / volume * GB,
            "CPU-s/M msg": used.cpu / messages * MB,
            "peak MiB": broker.memory_mib("VmHWM"),
        }

    return run


def tiny_requests(broker, scale):
    each = int(8000 * scale)
    with Measured(broker) as used:
        slowest = single_records(broker, "load", 4, each)
    return {"requests/s": 16 * each / slowest * 1e3, "CPU us/request": used.cpu / (16 * each) * 1e6}


def long_log(broker, scale):
    one_partition(broker, scale)
    generator.produce(broker, "load", int(2_000_000 * scale), 1024, "-p", 0, "-a", -1)


def catch_up(broker, scale):
    with Measured(broker) as used:
        messages, ms = generator.consume(broker, "load", int(2_000_000 * scale), "-p", 0)
    return {"MB/s": messages * 1024 / ms / 1e3, "CPU-s/GB": used.cpu / (messages * 1024) * GB}


def many_partitions(records, *arguments, producers=1):
    def run(broker, scale):
        warm_up(broker, scale)
        partitions = 1000 if scale >= 1 else 200
        create(broker, "wide", partitions)
        wait_for_leaders(broker, "wide", partitions)
        producer = Producer({"bootstrap.servers": broker.address, "linger.ms": 5, "acks": "all"})
        with Measured(broker) as first:
            for partition in range(partitions):
                producer.produce("wide", b"x" * 100, partition=partition)
            assert producer.flush(300) == 0
        count = int(records * scale) // producers
        with Measured(broker) as used:
            load = ["-P", "wide", "-s", 1024, "-c", count, "-a", -1, *arguments]
            done = [generator.finish(each) for each in [generator.start(broker, *load) for _ in range(producers)]]
        messages, ms = sum(messages for messages, _ in done), max(ms for _, ms in done)
        return {
            "first records s": first.seconds,
            "MB/s": messages * 1024 / ms / 1e3,
            "CPU-s/GB": used.cpu / (messages * 1024) * GB,
            "peak MiB": broker.memory_mib("VmHWM"),
        }

    return run


def wait_for_leaders(broker, topic, partitions):
    admin = AdminClient({"bootstrap.servers": broker.address})
    while True:
        known = admin.list_topics(topic, timeout=60).topics[topic].partitions
        if len(known) == partitions and all(p.leader >= 0 for p in known.values()):
            return
        time.sleep(0.05)


def at_rest(broker, scale):
    time.sleep(5 * scale)
    return {"start ms": broker.start_seconds * 1000, "at rest MiB": broker.memory_mib()}


def empty_partitions(broker, scale):
    figures, made = {}, 0
    for partitions in (1000, 10_000) if scale >= 1 else (100, 1000):
        began = time.monotonic()
        while made < partitions:
            create(broker, f"wide-{made}", min(1000, partitions))
            made += min(1000, partitions)
        wait_for_leaders(broker, f"wide-{made - min(1000, partitions)}", min(1000, partitions))
        figures[f"create {partitions} s"] = time.monotonic() - began
        time.sleep(5 * min(scale, 1))
        figures[f"with {partitions} MiB"] = broker.memory_mib()
    broker.stop()
    broker.start()
    figures[f"restart with {partitions} ms"] = broker.start_seconds * 1000
    broker.kill()
    broker.start()
    figures[f"restart with {partitions} after kill -9 ms"] = broker.start_seconds * 1000
    return figures


def restart(broker, scale):
    """kill -9 while records come in; until Metadata answers, and until a record can be read."""
    create(broker, "big", 100)
    wait_for_leaders(broker, "big", 100)
    count = int(10_000_000 * scale)
    acknowledged, _ = generator.produce(broker, "big", count, 1024, "-a", -1)
    load = generator.start(broker, "-P", "big", "-s", 1024, "-c", count, "-a", -1)
    time.sleep(3)
    broker.kill()
    load.kill()
    load.wait()
    broker.start()
    first = broker.start_seconds
    began = time.monotonic()
    consumer = Consumer({"bootstrap.servers": broker.address, "group.id": "unused", "enable.auto.commit": False})
    consumer.assign([TopicPartition("big", 0, 0)])
    message = consumer.poll(120)
    assert message is not None and message.error() is None
    read = first + time.monotonic() - began
    consumer.close()
    there = sum(end_of(broker, "big", partition) for partition in range(100))
    return {
        "to first answer ms": first * 1000,
        "to first record ms": read * 1000,
        "lost acknowledged records": max(0, acknowledged - there),
    }


def end_of(broker, topic, partition):
    """A Kafka that has just started may name a leader before that leader serves."""
    admin = AdminClient({"bootstrap.servers": broker.address})
    at = TopicPartition(topic, partition)
    for _ in range(600):
        try:
            return admin.list_offsets({at: OffsetSpec.latest()})[at].result().offset
        except KafkaException:
            time.sleep(0.1)
    raise TimeoutError(f"{topic}-{partition} does not serve")


def compressed(codec, compress):
    """Batches compressed once, sent again and again over raw connections: the generator costs nothing, and what the
    broker stores can be compared with what was sent. (librdkafka sends lz4 only to brokers that have groups.)"""

    def run(broker, scale):
        warm_up(broker, scale)
        create(broker, "packed", 1)
        documents = documents_like_logs(2000)
        body = compress(b"".join(batches.record(i, document) for i, document in enumerate(documents)))
        packed = batches.batch([b""] * len(documents), body=body, attributes=codec)
        body = {
            "acks": -1,
            "timeout_ms": 30_000,
            "topic_data": [{"name": "packed", "partition_data": [{"index": 0, "records": packed}]}],
        }
        count = max(10, int(1e9 * scale / len(packed)))
        with Measured(broker) as used:
            pipeline(broker, "Produce", 9, body, count)
        first = sorted((broker.data / "packed-0").glob("*.log"))[0].read_bytes()[: len(packed)]
        assert first[61:] == packed[61:], "what was stored is not what was sent"
        volume = count * len(packed)
        return {"MB/s": volume / used.seconds / MB, "CPU-s/stored GB": used.cpu / volume * GB}

    return run


def lz4_blocks(records):
    """Kafka reads no blocks that refer to each other."""
    return lz4.frame.compress(records, block_linked=False)


def documents_like_logs(count):
    chance = random.Random(7)
    return [
        json.dumps(
            {
                "id": chance.getrandbits(64),
                "user": f"user-{chance.randrange(5000)}",
                "amount": chance.random(),
                "tags": chance.sample(["red", "green", "blue", "new", "old", "hot"], 3),
                "note": "the same words " * 8,
            }
        ).encode()
        for _ in range(count)
    ]


def pipeline(broker, api, version, body, count, in_flight=5):
    connection = wire.Connection(broker.address, timeout=120)
    for i in range(count + in_flight):
        if i < count:
            connection.send(api, version, body)
        if i >= in_flight:
            _, answer = connection.receive(api, version)
            assert answer["responses"][0]["partition_responses"][0]["error_code"] == 0
    connection.close()


WARMED = "Before that, 80,000 small requests warm the broker up."

SCENARIOS = [
    Scenario(
        "1",
        "Produce 1 KB, acks=all",
        produce(1024, 1_000_000, -1),
        prepare=one_partition,
        note="One client writes 1,000,000 records into one partition, in large batches.",
    ),
    Scenario("1a", "Produce 1 KB, acks=1", produce(1024, 1_000_000, 1), prepare=one_partition, note=WARMED),
    Scenario("2", "Produce 100 B, acks=all", produce(100, 5_000_000, -1), prepare=one_partition, note=WARMED),
    Scenario(
        "3", "One record a request, 16 producers, acks=all", tiny_requests, prepare=four_partitions, warm_up_seconds=25
    ),
    Scenario("4", "Catch-up read, 1 KB, from the page cache", catch_up, prepare=long_log, warm_up_seconds=8, note=WARMED),
    Scenario(
        "6",
        "1000 partitions, 1 KB, two producers, each record into any of them",
        # One alone waits for itself more than for a quick broker.
        many_partitions(1_200_000, "-X", "sticky.partitioning.linger.ms=0", producers=2),
        note=WARMED,
    ),
    # Without keys librdkafka fills the batches of one partition for 10 ms, then those of another one.
    Scenario("6a", "1000 partitions, 1 KB, one after another", many_partitions(1_000_000), note=WARMED),
    Scenario("7", "Start to the first answer, and memory at rest", at_rest, note="Memory is read 5 s after the start."),
    Scenario("8", "10,000 partitions: creation, memory, restart", empty_partitions),
    Scenario("9", "Restart after kill -9, 10 GB in 100 partitions", restart),
    Scenario("10", "Produce JSON with lz4", compressed(3, lz4_blocks), note=WARMED),
    Scenario("10z", "Produce JSON with zstd", compressed(4, zstandard.compress), note=WARMED),
]
