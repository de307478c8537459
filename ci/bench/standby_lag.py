"""How much later a standby shows a committed transaction than with the mirror of the last release.

Producers write each transaction to two topics of one node. Both mirrors copy them at the same time, each to a node of its
own, where a consumer with `read_committed` notes when each record arrives. Exits with 1 if the target is missed.
"""

import argparse
import contextlib
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import binaries
import brokers
import machine
from commands import ottla
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from mirrors import SECONDS_MAX, Mirror

TOPICS = ("debits", "credits")
PARTITIONS = 8
PRODUCERS = 4
OPTIONS = {"offsets.topic.num.partitions": 1, "transaction.state.log.num.partitions": 1}
EXTRA_SECONDS_MAX = 1


def write(source: brokers.Broker, name: str, count: int, pause_seconds: float) -> None:
    """The value of a record is the time at which its transaction began."""
    producer = Producer({"bootstrap.servers": source.address, "transactional.id": name, "linger.ms": 0, "log_level": 0})
    producer.init_transactions(SECONDS_MAX)
    for number in range(count):
        producer.begin_transaction()
        for topic in TOPICS:
            producer.produce(topic, str(time.monotonic()), partition=number % PARTITIONS)
        producer.commit_transaction(SECONDS_MAX)
        time.sleep(pause_seconds)


def read_lags(standby: brokers.Broker, count: int) -> list[float]:
    consumer = Consumer({"bootstrap.servers": standby.address, "group.id": "unused", "fetch.wait.max.ms": 10})
    consumer.assign([TopicPartition(topic, index, OFFSET_BEGINNING) for topic in TOPICS for index in range(PARTITIONS)])

    lags: list[float] = []
    while len(lags) < count:
        record = consumer.poll(SECONDS_MAX)
        assert record is not None and not record.error(), "the standby stalls"
        lags.append(time.monotonic() - float(record.value() or b""))
    consumer.close()
    return lags


def start_standby(stack: contextlib.ExitStack, source: brokers.Broker, binary: Path) -> brokers.Broker:
    home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-standby-")))
    standby = brokers.Ottla(home / "node", OPTIONS)
    stack.callback(standby.discard)

    mirror = Mirror(home, source.address, standby.start().address)
    command = [str(binary), *mirror.command("run", "--topics", "*")[1:]]
    mirror.process = subprocess.Popen(command, env=mirror.environment, stderr=subprocess.DEVNULL)
    stack.callback(mirror.discard)
    mirror.wait_for_round("*")
    return standby


def extra_seconds(transactions: int, pause_seconds: float) -> float:
    """Prints the lags of both standbys, and returns the difference of their 99th percentiles."""
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(PRODUCERS + 2) as pool:
        source = brokers.Ottla(tempfile.mkdtemp(prefix="bench-source-"), OPTIONS)
        stack.callback(source.discard)
        ottla(source.start(), "topic", "create", *TOPICS, "--partitions", PARTITIONS)
        standbys = [start_standby(stack, source, Path(binary)) for binary in (binaries.RELEASED, binaries.OTTLA)]

        readers = [pool.submit(read_lags, standby, transactions * PRODUCERS * len(TOPICS)) for standby in standbys]
        for writer in [pool.submit(write, source, f"teller{n}", transactions, pause_seconds) for n in range(PRODUCERS)]:
            writer.result()
        released, today = (statistics.quantiles(reader.result(), n=100) for reader in readers)

    figures = (released[49], today[49], released[98], today[98])
    print(f"| {pause_seconds} s | " + " | ".join(f"{seconds:.2f}" for seconds in figures) + " |", flush=True)
    return today[98] - released[98]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--transactions", type=int, default=200, help="of each producer; default 200")
    arguments = parser.parse_args()

    print(machine.binary_version())
    print("| Pause after a commit | Median of the release, s | Today | p99 of the release, s | Today |\n|---|---|---|---|---|")
    if max(extra_seconds(arguments.transactions, pause) for pause in (0, 0.1)) > EXTRA_SECONDS_MAX:
        sys.exit("missed: the lag")


if __name__ == "__main__":
    main()
