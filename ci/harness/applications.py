"""The same small application in each client library, as a process that can be killed or paused.

It is a member of a group, prints the value of each record, commits, and leaves on SIGTERM. With a target it copies
the records there in transactions, with its offsets, and may end at any error. In Java these are Kafka's own
VerifiableConsumer and TransactionalMessageCopier; the others are in ci/tests/clients.
"""

import functools
import re
import subprocess
import sys
import uuid

from confluent_kafka import Consumer, TopicPartition

import go_programs
import kafka_jars
from brokers import ROOT

CLIENTS = ROOT / "ci/tests/clients"

# A silent member is removed after six seconds in both protocols.
BROKER_OPTIONS = {
    "group.initial.rebalance.delay.ms": 0,
    "group.consumer.min.session.timeout.ms": 6000,
    "group.consumer.session.timeout.ms": 6000,
    "group.consumer.min.heartbeat.interval.ms": 500,
    "group.consumer.heartbeat.interval.ms": 500,
}


@functools.cache
def program(client):
    if client in ("franz-go", "sarama"):
        return [go_programs.built("application")]
    if client == "kafkajs":
        subprocess.run(["npm", "install", "--silent", "--no-package-lock", "--no-audit"], cwd=CLIENTS / "node", check=True)
        return ["node", CLIENTS / "node/application.js"]
    return [sys.executable, CLIENTS / "application.py"]


class Application:
    """`assignor` is eager, cooperative, or broker (KIP-848). Applications of one kind and topic are one group."""

    def __init__(self, broker, topic, client, assignor, instance="", target=None):
        self.group, self.client, self.process = f"{topic}-{client}-{assignor}", client, None
        self.printed = broker.directory / f"{self.group}-{uuid.uuid4().hex[:6]}"
        if client != "java":
            arguments = [client, assignor, broker.address, topic, self.group, instance, *filter(None, [target])]
            self.command = [*program(client), *arguments]
        elif target:
            self.command = self.java_copier(broker, topic, target)
        else:
            self.command = self.java_member(broker, topic, assignor, instance)

    def java_member(self, broker, topic, assignor, instance):
        options = ["--bootstrap-server", broker.address, "--topic", topic, "--group-id", self.group, "--verbose"]
        options += ["--group-instance-id", instance] if instance else []
        config = self.printed.with_suffix(".properties")
        config.write_text("auto.commit.interval.ms=500\n" + "heartbeat.interval.ms=500\n" * (assignor != "broker"))
        options += ["--enable-autocommit", "--command-config", config]
        if assignor == "broker":
            options += ["--group-protocol", "consumer"]
        else:
            strategy = "org.apache.kafka.clients.consumer." + ("Range" if assignor == "eager" else "CooperativeSticky")
            options += ["--session-timeout", 6000, "--assignment-strategy", f"{strategy}Assignor"]
        return kafka_jars.java("tools", "org.apache.kafka.tools.VerifiableConsumer", *options)

    def java_copier(self, broker, topic, target):
        options = ["--broker-list", broker.address, "--input-topic", topic, "--input-partition", -1]
        options += ["--output-topic", target, "--consumer-group", self.group, "--transactional-id", self.group]
        options += ["--group-mode", "--use-group-metadata", "--enable-random-aborts"]
        return kafka_jars.java("tools", "org.apache.kafka.tools.TransactionalMessageCopier", *options)

    def start(self):
        """Unless it runs."""
        if self.process is None or self.process.poll() is not None:
            with open(self.printed, "ab") as printed:
                self.process = subprocess.Popen(self.command, stdin=subprocess.DEVNULL, stdout=printed, stderr=printed)
        return self

    def stop(self):
        self.process.terminate()
        self.process.wait(60)

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def numbers(self):
        """The values that it has printed."""
        pattern = r'"value":"(\d+)"' if self.client == "java" else r"^(\d+)$"
        return [int(number) for number in re.findall(pattern, self.printed.read_text(), re.M)]

    def __repr__(self):
        return f"{self.group}, which printed last: {self.printed.read_text()[-1500:]}"


class Copier(Application):
    """Copies to `target`, a topic of one partition, and reads what is committed there."""

    KINDS = [("java", "eager"), ("librdkafka", "eager"), ("franz-go", "broker"), ("kafka-python", "eager")]

    def __init__(self, broker, topic, client, assignor, target):
        super().__init__(broker, topic, client, assignor, target=target)
        config = {"group.id": "unused", "enable.auto.commit": False, "reconnect.backoff.max.ms": 500, "log_level": 0}
        self.reader = Consumer({"bootstrap.servers": broker.address, "auto.offset.reset": "error", **config})
        self.reader.assign([TopicPartition(target, 0, 0)])
        self.values = []

    def copied(self):
        """Starts it again if it has ended, as a supervisor does."""
        self.start()
        self.values += [message.value() for message in self.reader.consume(100_000, 0) if not message.error()]
        return self.values
