"""Producers that count, and what must be read back of them: everything, once, in order."""

import json
import subprocess
import threading
import time
from collections import defaultdict

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

import kafka_jars


class Writer(threading.Thread):
    """An idempotent producer that counts upwards into one partition and notes what was acknowledged where.

    It sends as fast as it can, or with a `pause` of so many seconds after each record.
    """

    def __init__(self, broker, topic, name, partition, pause=0, **config):
        super().__init__(daemon=True)
        self.pause = pause
        self.topic, self.name, self.partition = topic, name, partition
        self.producer = Producer(
            {
                "bootstrap.servers": broker.address,
                "enable.idempotence": True,
                "acks": "all",
                "linger.ms": 1,
                "batch.num.messages": 50,
                "reconnect.backoff.max.ms": 100,
                "message.timeout.ms": 600_000,
                "log_level": 0,
                **{key.replace("_", "."): value for key, value in config.items()},
            }
        )
        self.sent = 0
        self.acknowledged = {}
        self.acknowledged_without_offset = 0
        self.failures = []
        self.stopping = threading.Event()

    def value(self, number):
        return b"%s %d" % (self.name.encode(), number)

    def run(self):
        while not self.stopping.is_set():
            if len(self.producer) < 500:
                value = self.value(self.sent)
                self.producer.produce(self.topic, value, partition=self.partition, on_delivery=self.delivered)
                self.sent += 1
                self.producer.poll(0)
                time.sleep(self.pause)
            else:
                self.producer.poll(0.01)

    def delivered(self, error, message):
        if error:
            self.failures.append(error)
        elif message.offset() is None:
            # librdkafka takes the success of a batch for that of earlier ones whose outcome it did not learn.
            self.acknowledged_without_offset += 1
        else:
            self.acknowledged[message.offset()] = message.value()

    def finish(self):
        self.stopping.set()
        self.join()
        assert self.producer.flush(120) == 0
        assert self.failures == []
        assert len(self.acknowledged) + self.acknowledged_without_offset == self.sent
        assert not self.sent or self.acknowledged[max(self.acknowledged)] == self.value(self.sent - 1), "no later batch speaks for the last"


def wait_until_all_advance(writers):
    """A writer that starves through several lives of the broker proves nothing, and may run into its timeout."""
    wanted = [(writer, len(writer.acknowledged) + 50) for writer in writers]
    deadline = time.monotonic() + 120
    while any(len(writer.acknowledged) < count for writer, count in wanted):
        assert time.monotonic() < deadline, [(writer.name, len(writer.acknowledged), count) for writer, count in wanted]
        time.sleep(0.01)


def read_all(broker, topic, partition, **config):
    consumer = Consumer(
        {
            "bootstrap.servers": broker.address,
            "group.id": "unused",
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            **config,
        }
    )
    consumer.assign([TopicPartition(topic, partition, 0)])
    records = {}
    while True:
        message = consumer.poll(30)
        assert message is not None, f"{topic}-{partition} stalls after {len(records)} records"
        if message.error():
            assert message.error().code() == KafkaError._PARTITION_EOF
            consumer.close()
            return records
        records[message.offset()] = message.value()


def check(broker, topic, writers, **config):
    """What was acknowledged is where it was acknowledged, and everything that was sent is there once, in order."""
    for partition in {writer.partition for writer in writers}:
        records = read_all(broker, topic, partition, **config)
        numbers = defaultdict(list)
        for offset in sorted(records):
            name, number = records[offset].split()
            numbers[name.decode()].append(int(number))
        for writer in writers:
            if writer.partition == partition:
                lost = {o: v for o, v in writer.acknowledged.items() if records.get(o) != v}
                assert not lost, f"acknowledged, and not there: {sorted(lost.items())[:5]} of {len(lost)}"
                assert numbers[writer.name] == list(range(writer.sent))


class JavaWriter:
    """Kafka's verifiable producer: it counts, too, and prints what was acknowledged where."""

    RECORDS_MIN = 500

    def __init__(self, broker, topic, directory, records_per_second=500):
        self.topic, self.printed = topic, directory / "verifiable-producer"
        options = directory / "producer.properties"
        # The tool itself asks for no retries.
        options.write_text("enable.idempotence=true\nretries=2147483647\ndelivery.timeout.ms=600000\n")
        where = ["--bootstrap-server", broker.address, "--topic", topic, "--command-config", options]
        command = kafka_jars.java("tools", "org.apache.kafka.tools.VerifiableProducer", *where, "--throughput", records_per_second)
        with open(self.printed, "wb") as printed:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=printed)

    def acknowledged(self):
        """Numbers by partition and offset."""
        lines = [json.loads(line) for line in self.printed.read_text().splitlines()]
        failures = [line for line in lines if line["name"] == "producer_send_error" and "closed" not in line["message"]]
        assert failures == []
        sent = [line for line in lines if line["name"] == "producer_send_success"]
        return {(line["partition"], line["offset"]): int(line["value"]) for line in sent}

    def finish(self):
        self.process.terminate()
        self.process.wait(60)

    def check(self, broker, partitions):
        acknowledged = self.acknowledged()
        assert len(acknowledged) > self.RECORDS_MIN
        for partition in range(partitions):
            records = read_all(broker, self.topic, partition)
            records = {(partition, offset): int(value) for offset, value in records.items()}
            numbers = [records[at] for at in sorted(records)]
            places = sorted(records)
            falls = [(at, before, number) for at, before, number in zip(places[1:], numbers, numbers[1:]) if number <= before]
            assert not falls, f"doubled or out of order (partition and offset, number before, number): {falls[:5]}"
            lost = {at: n for at, n in acknowledged.items() if at[0] == partition and records.get(at) != n}
            assert not lost, f"acknowledged, and not there: {sorted(lost.items())[:5]} of {len(lost)}"
