"""Java programs as their users run them, and what they read from topics and write to them."""

import subprocess
import time
from collections import defaultdict
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

import kafka_jars

HERE = Path(__file__).parent


class Program:
    """One Java program: the jars and the sources of an engine's folder, a main class and its arguments."""

    def __init__(self, directory, engine, main, options=(), log_level="info"):
        self.directory = directory
        self.log = directory / f"{main}.log"
        self.process = None
        classpath = kafka_jars.jars(engine, HERE / engine / "pom.xml")
        if sources := list((HERE / engine).glob("*.java")):
            classes = directory / "classes"
            subprocess.run(["javac", "-cp", classpath, "-d", classes, *sources], check=True)
            classpath = f"{classes}:{classpath}"
        log_settings = [
            f"-Dlog.level={log_level}",
            f"-Dlog4j2.configurationFile={kafka_jars.RECIPE}/log4j2.properties",
            # It logs the end, too.
            "-Dlog4j.shutdownHookEnabled=false",
        ]
        machine = ["-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", *log_settings, *options]
        self.command = ["java", *machine, "-cp", classpath, main]

    def start(self, *arguments):
        with open(self.log, "ab") as log:
            command = [*self.command, *map(str, arguments)]
            self.process = subprocess.Popen(
                command, cwd=self.directory, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def runs(self):
        return self.process is not None and self.process.poll() is None

    def kill(self):
        """What a crash does."""
        if self.runs():
            self.process.kill()
            self.process.wait()

    def stop(self):
        """A clean stop, as an operator does it."""
        self.process.terminate()
        code = self.process.wait(60)
        assert code in (0, 143), f"ended with {code} on SIGTERM:\n{self.log_tail()}"

    def wait_for(self, what, condition, seconds=240):
        """Until `condition()` holds; its last value is returned."""
        deadline = time.monotonic() + seconds
        while not (value := condition()):
            assert self.runs(), f"ended before {what}:\n{self.log_tail()}"
            assert time.monotonic() < deadline, f"no {what} after {seconds} s:\n{self.log_tail()}"
            time.sleep(0.05)
        return value

    def log_tail(self):
        return self.log.read_text(errors="replace")[-4000:]


def create_topics(broker, **partitions):
    """Creates a topic for each keyword, with so many partitions."""
    admin = AdminClient({"bootstrap.servers": broker.address})
    for created in admin.create_topics([NewTopic(name, count) for name, count in partitions.items()]).values():
        created.result()


def produce(broker, topic, values):
    producer = Producer({"bootstrap.servers": broker.address, "enable.idempotence": True, "linger.ms": 5})
    failures = []
    for value in values:
        producer.produce(topic, value, on_delivery=lambda error, _: error and failures.append(error))
        producer.poll(0)
        while len(producer) > 50_000:
            producer.poll(0.1)
    assert producer.flush(60) == 0 and not failures, failures[:3]


class Reader:
    """Reads committed records of a topic. `records` has those read so far: (key, value) in partition order."""

    def __init__(self, broker, topic):
        self.consumer = Consumer(
            {
                "bootstrap.servers": broker.address,
                "group.id": "reader",
                "enable.auto.commit": False,
                "enable.partition.eof": True,
                "isolation.level": "read_committed",
                # The broker may be killed on purpose.
                "log_level": 0,
            }
        )
        partitions = self.consumer.list_topics(topic, timeout=30).topics[topic].partitions
        self.partitions = len(partitions)
        self.consumer.assign([TopicPartition(topic, partition, 0) for partition in partitions])
        self.records = []

    def more(self, seconds=0.2):
        """Takes what has come, and returns how many records there are now."""
        self.take(self.consumer.consume(10_000, seconds))
        return len(self.records)

    def take(self, messages):
        """Returns the partitions whose end was reached."""
        ends = set()
        for message in messages:
            if message.error() is None:
                self.records.append((message.key(), message.value()))
            elif message.error().code() == KafkaError._PARTITION_EOF:
                ends.add(message.partition())
            else:
                raise AssertionError(message.error())
        return ends

    def close(self):
        self.consumer.close()


def read_all(broker, topic):
    """Every committed record that the topic has now."""
    reader = Reader(broker, topic)
    ends, deadline = set(), time.monotonic() + 60
    while len(ends) < reader.partitions:
        assert time.monotonic() < deadline, f"no end of {topic}: an open transaction holds its readers"
        ends |= reader.take(reader.consumer.consume(10_000, 0.2))
    reader.close()
    return reader.records


def by_key(records):
    """The values of each key, as text, in their order."""
    values = defaultdict(list)
    for key, value in records:
        values[key.decode()].append(value.decode())
    return values
