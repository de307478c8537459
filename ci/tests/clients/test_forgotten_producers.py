"""Idempotent producers go on, in order, after a partition has forgotten them (decision 0035)."""

import subprocess

import pytest
from confluent_kafka import Producer
from kafka import KafkaProducer

import kafka_jars
import wire
from .conftest import create_topic
from .test_confluent import read

# Each of these writes its first values, pauses at `yield`, and writes the others in many small batches.


def librdkafka(address, topic, *parts):
    producer = Producer({"bootstrap.servers": address, "enable.idempotence": True, "batch.num.messages": 3})
    for values in parts:
        for value in values:
            producer.produce(topic, value)
        assert producer.flush(60) == 0
        yield


def kafka_python(address, topic, *parts):
    producer = KafkaProducer(bootstrap_servers=address, enable_idempotence=True, batch_size=100)
    for values in parts:
        for sent in [producer.send(topic, value) for value in values]:
            sent.get(60)
        yield
    producer.close()


def console_producer(address, topic, *parts):
    options = f"--bootstrap-server {address} --topic {topic} --batch-size 100 --timeout 1 --message-send-max-retries 1000"
    with subprocess.Popen(kafka_jars.tool_command("console-producer", *options.split()), stdin=subprocess.PIPE) as tool:
        for values in parts:
            tool.stdin.write(b"".join(value + b"\n" for value in values))
            tool.stdin.flush()
            yield


def last_sequences(broker, topic):
    request = {"topics": [{"name": topic, "partition_indexes": [0]}]}
    [described] = wire.Connection(broker.address).ask("DescribeProducers", 0, request)["topics"]
    return [producer["last_sequence"] for producer in described["partitions"][0]["active_producers"]]


@pytest.mark.parametrize("client", [librdkafka, kafka_python, console_producer])
def test_a_forgotten_producer_keeps_its_order_and_its_sequences(new_broker, java, client):
    broker = new_broker({"producer.id.expiration.ms": 1}).start()
    topic, values = create_topic(broker), [b"%d" % number for number in range(200)]
    writing = client(broker.address, topic, values[:1], values[1:])
    next(writing)
    assert len(read(broker, topic, 1)) == 1
    broker.stop()
    assert last_sequences(broker.start(), topic) == []
    list(writing)
    assert [message.value() for message in read(broker, topic, len(values))] == values
    assert last_sequences(broker, topic) == [len(values) - 1]
    broker.stop()
