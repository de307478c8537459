"""What `ottla mirror` gets under a quota, and what `verify` fetches. Exits with 1 if a target is missed.

Under the quota, the mirror and librdkafka read the same topic of a real Kafka side by side, each with a quota of its own.
"""

import argparse
import os
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path

import brokers
import machine
from clusters import wait_until
from commands import flags, get, http_url, ottla, rows
from confluent_kafka import Consumer, Producer, TopicPartition
from mirrors import Mirror

MIB = 1 << 20
QUOTA = MIB
RECORD_BYTES = 8000
SECONDS_MAX = 1200
# The series without a topic has the sum of all.
BYTES_OUT = "kafka_server_brokertopicmetrics_bytesout_total "

QUOTA_RATIO_MIN = 0.9
VERIFY_RATIO_MAX = 1.2


def create(node: brokers.Broker, topic: str, partitions: int, options: dict[str, str]) -> Producer:
    ottla(node, "topic", "create", topic, "--partitions", partitions, *flags("-c", options))
    settings = {"enable.idempotence": True, "linger.ms": 200, "queue.buffering.max.messages": 0, "log_level": 0}
    return Producer({"bootstrap.servers": node.address, "batch.size": 400_000, **settings})


def copied(copy: brokers.Broker, topic: str) -> int:
    return sum(row["end_offset"] for row in rows(copy, "topic", "offsets", topic, code=None))


def seconds_until(is_done: Callable[[], bool], pause: float) -> float:
    began = time.monotonic()
    while not is_done():
        assert time.monotonic() - began < SECONDS_MAX, "the topic was not read"
        time.sleep(pause)
    return time.monotonic() - began


def librdkafka_seconds(kafka: brokers.Broker, topic: str, partitions: int, records: int) -> float:
    consumer = Consumer({"bootstrap.servers": kafka.address, "group.id": "unused", "client.id": topic})
    consumer.assign([TopicPartition(topic, index, 0) for index in range(partitions)])
    read = 0

    def has_all() -> bool:
        nonlocal read
        read += len(consumer.consume(1000, 0.1))
        return read >= records

    seconds = seconds_until(has_all, 0)
    consumer.close()
    return seconds


def under_quota(kafka: brokers.Broker, copy: brokers.Broker, partitions: int, mebibytes: int) -> float:
    """Prints both rates, and returns their ratio."""
    topic = f"limited-{partitions}"
    records = mebibytes * MIB // RECORD_BYTES
    producer = create(kafka, topic, partitions, {})
    for number in range(records):
        producer.produce(topic, os.urandom(RECORD_BYTES), partition=number * partitions // records)
    assert producer.flush(SECONDS_MAX) == 0

    theirs: list[float] = []
    reader = threading.Thread(target=lambda: theirs.append(librdkafka_seconds(kafka, topic, partitions, records)))
    with tempfile.TemporaryDirectory() as directory:
        mirror = Mirror(Path(directory), kafka.address, copy.address, {"client.id": f"mirror-{topic}"}).start(topic)
        try:
            reader.start()
            ours = seconds_until(lambda: copied(copy, topic) == records, 0.5)
        finally:
            mirror.discard()
    reader.join()

    print(f"| {partitions} | {mebibytes / ours:.2f} | {mebibytes / theirs[0]:.2f} | {theirs[0] / ours:.2f} |", flush=True)
    return theirs[0] / ours


def bytes_out(node: brokers.Ottla) -> float:
    [line] = [line for line in get(f"{http_url(node)}/metrics")[1].splitlines() if line.startswith(BYTES_OUT)]
    return float(line.split()[-1])


def verify_ratio(source: brokers.Ottla, copy: brokers.Ottla, keys: int) -> float:
    """The bytes that both clusters send to `verify`, over those of their logs. Each record has a key of its own."""
    producer = create(source, "keyed", 1, {"cleanup.policy": "compact"})
    for number in range(keys):
        producer.produce("keyed", b"v", b"%036d" % number)
    assert producer.flush(SECONDS_MAX) == 0

    with tempfile.TemporaryDirectory() as directory:
        mirror = Mirror(Path(directory), source.address, copy.address).start("keyed")
        try:
            wait_until(lambda: copied(copy, "keyed") == keys, SECONDS_MAX)
        finally:
            mirror.discard()

        before = bytes_out(source) + bytes_out(copy)
        assert mirror.begin("verify", "keyed").wait(SECONDS_MAX) == 0
        fetched = bytes_out(source) + bytes_out(copy) - before

    stored = sum(file.stat().st_size for node in (source, copy) for file in node.data.glob("keyed-0/*.log"))
    print(f"`verify` fetched {fetched / MIB:.0f} MiB for {stored / MIB:.0f} MiB: {fetched / stored:.2f} times", flush=True)
    return fetched / stored


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mebibytes", type=int, default=64, help="read under the quota of 1 MiB/s; default 64")
    parser.add_argument("--keys", type=int, default=2_100_000, help="verified in one partition; default 2100000")
    arguments = parser.parse_args()
    print(machine.binary_version())

    kafka = brokers.Kafka(tempfile.mkdtemp(prefix="bench-kafka-"))
    served = {"http.listener": "127.0.0.1:0"}
    source, copy = (brokers.Ottla(tempfile.mkdtemp(prefix="bench-mirror-"), served) for _ in range(2))
    try:
        copy.start()
        ottla(kafka.start(), "quota", "set", "--default-client-id", f"consumer_byte_rate={QUOTA}")
        print("| Partitions | `ottla mirror`, MiB/s | librdkafka, MiB/s | Ratio |\n|---|---|---|---|")
        shares = [under_quota(kafka, copy, partitions, arguments.mebibytes) for partitions in (1, 40)]
        kafka.kill()
        fetched = verify_ratio(source.start(), copy, arguments.keys)
    finally:
        for node in (kafka, source, copy):
            node.discard()

    targets = {"quota": min(shares) >= QUOTA_RATIO_MIN, "verify": fetched <= VERIFY_RATIO_MAX}
    if missed := [name for name, is_met in targets.items() if not is_met]:
        sys.exit(f"missed: {', '.join(missed)}")


if __name__ == "__main__":
    main()
