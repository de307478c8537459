"""Transactions with every client: what is committed is read once, and what is aborted never."""

import re
import time
import uuid

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from kafka import KafkaProducer

from clusters import ask
from .conftest import create_topic, run_tool


@pytest.fixture
def name():
    return f"id-{uuid.uuid4().hex[:10]}"


def transactional(broker, name, **config):
    config = {key.replace("_", "."): value for key, value in config.items()}
    producer = Producer({"bootstrap.servers": broker.address, "transactional.id": name, **config})
    producer.init_transactions(30)
    return producer


def read(broker, topic, count, isolation="read_committed", seconds=30):
    """The values of the first `count` messages of partition 0."""
    config = {"bootstrap.servers": broker.address, "group.id": "reader", "isolation.level": isolation}
    consumer = Consumer({**config, "enable.partition.eof": True, "enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, 0, 0)])
    values, deadline = [], time.monotonic() + seconds
    while len(values) < count:
        assert time.monotonic() < deadline, values
        message = consumer.poll(0.1)
        if message is not None and not message.error():
            values.append(message.value().decode())
    assert (message := consumer.poll(1)) is None or message.error(), f"more than {count}"
    consumer.close()
    return values


def test_librdkafka_commits_and_aborts(broker, topic, name):
    producer = transactional(broker, name)
    for i in range(6):
        producer.begin_transaction()
        for _ in range(3):
            producer.produce(topic, b"%d" % i, partition=0)
        producer.commit_transaction(30) if i % 2 else producer.abort_transaction(30)
    assert read(broker, topic, 9) == ["1"] * 3 + ["3"] * 3 + ["5"] * 3


def test_librdkafka_is_fenced_by_its_successor(broker, topic, name):
    old = transactional(broker, name)
    old.begin_transaction()
    old.produce(topic, b"old", partition=0)
    old.flush(10)
    new = transactional(broker, name)
    new.begin_transaction()
    new.produce(topic, b"new", partition=0)
    new.commit_transaction(30)
    with pytest.raises(KafkaException) as fenced:
        old.commit_transaction(30)
    assert fenced.value.args[0].fatal()
    assert read(broker, topic, 1) == ["new"]


def test_kafka_python_commits_and_aborts(broker, topic, name):
    producer = KafkaProducer(bootstrap_servers=broker.address, transactional_id=name)
    producer.init_transactions()
    for i in range(4):
        producer.begin_transaction()
        producer.send(topic, b"%d" % i, partition=0)
        producer.commit_transaction() if i % 2 else producer.abort_transaction()
    producer.close()
    assert read(broker, topic, 2) == ["1", "3"]


def test_java_and_the_tool_for_transactions(broker, topic, tool, name):
    timing = ["--record-size", "50", "--throughput", "-1", "--transaction-duration-ms", "50"]
    tool("producer-perf-test", "--topic", topic, "--num-records", "2000", "--transactional-id", name, *timing)
    assert len(read(broker, topic, 2000)) == 2000

    producer = transactional(broker, f"{name}-open")
    producer.begin_transaction()
    producer.produce(topic, b"open", partition=0)
    producer.flush(10)
    listed = tool("transactions", "list")
    assert re.search(rf"^{name}\s+\d+\s+\d+\s+CompleteCommit", listed, re.MULTILINE), listed
    assert re.search(rf"^{name}-open\s+\d+\s+\d+\s+Ongoing", listed, re.MULTILINE), listed
    described = tool("transactions", "describe", "--transactional-id", f"{name}-open")
    assert re.search(rf"Ongoing\s+60000\s.*{topic}-0", described), described
    producers = tool("transactions", "describe-producers", "--topic", topic, "--partition", "0")
    [start] = re.findall(r"^\d+\s+\d+\s+-?\d+\s+\d+\s+-?\d+\s+(\d+)\s*$", producers, re.MULTILINE)
    node = ask(broker, "Metadata", 4, {"topics": []})["brokers"][0]["node_id"]
    hanging = tool("transactions", "find-hanging", "--broker-id", node, "--topic", topic, "--max-transaction-timeout", 0)
    assert "ProducerId" in hanging and topic not in hanging, "its coordinator knows it"
    tool("transactions", "abort", "--topic", topic, "--partition", "0", "--start-offset", start)
    producers = tool("transactions", "describe-producers", "--topic", topic, "--partition", "0")
    assert "None" in producers.splitlines()[-1], producers
    tool("transactions", "forceTerminateTransaction", "--transactionalId", f"{name}-open")
    with pytest.raises(KafkaException):
        producer.commit_transaction(30)


def test_a_hanging_transaction_is_found_and_aborted(new_broker, java, name):
    """It hangs because the log of its coordinator was deleted."""
    broker = new_broker().start()
    topic, producer = create_topic(broker), transactional(broker, name)
    producer.begin_transaction()
    producer.produce(topic, b"hangs")
    producer.flush(10)
    ask(broker, "DeleteTopics", 1, {"topic_names": ["__transaction_state"], "timeout_ms": 10_000})
    later = transactional(broker, f"{name}-later")
    later.begin_transaction()
    later.produce(topic, b"later")
    later.commit_transaction(30)
    assert read(broker, topic, 0) == []
    hanging = run_tool(broker, "transactions", "find-hanging", "--topic", topic, "--max-transaction-timeout", 0)
    assert len(re.findall(rf"^{topic}\s+0\s", hanging, re.MULTILINE)) == 1, hanging
    run_tool(broker, "transactions", "abort", "--topic", topic, "--partition", 0, "--start-offset", 0)
    assert read(broker, topic, 1) == ["later"]
