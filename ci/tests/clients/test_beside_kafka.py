"""Ottla and a real Kafka in one cluster, and the way from one to the other without a pause."""

import pytest
from confluent_kafka import Consumer, Producer

from clusters import ask, elect_preferred, leaders, partitions, reassign, wait_until
from commands import ottla
from . import old_topic
from .conftest import create_topic
from writers import Writer, check, read_all, wait_until_all_advance

PARTITIONS = 2
OPTIONS = {
    "offsets.topic.num.partitions": 3,
    "offsets.topic.replication.factor": 3,
    "transaction.state.log.num.partitions": 3,
    "group.initial.rebalance.delay.ms": 0,
    # Kafka's controller lets a broker in again only when the session of its last life is over.
    "broker.session.timeout.ms": 3000,
    "broker.heartbeat.interval.ms": 1000,
    **old_topic.BROKER_OPTIONS,
}
# Files of Kafka 3 often have these, and Kafka 4 has dropped them.
DROPPED_OPTIONS = {
    "log.message.format.version": "3.0",
    "log.message.timestamp.difference.max.ms": 86_400_000,
    "offsets.commit.required.acks": -1,
}

pytestmark = pytest.mark.usefixtures("java")


def knows_all_brokers(cluster):
    """Kafka 3.5 answers before it has learnt of the others."""
    answers = [ask(node, "Metadata", 4, {"topics": []}) for node in cluster.nodes.values()]
    return all(len(answer["brokers"]) == len(cluster.nodes) for answer in answers)


def started_writers(cluster, topic):
    writers = [Writer(cluster, topic, f"writer-{n}", n, pause=0.001) for n in range(PARTITIONS)]
    for writer in writers:
        writer.start()
    wait_until_all_advance(writers)
    return writers


def finish_and_check(cluster, topic, writers):
    for writer in writers:
        writer.finish()
    check(cluster, topic, writers)


def lead_in_turn(cluster, topic, writers, first, second):
    """Each of two nodes leads everything once, asked for by itself."""
    for leader in (first, second, first):
        others = [node for node in cluster.nodes if node != leader]
        reassign(cluster.nodes[leader], topic, {partition: [leader, *others] for partition in range(PARTITIONS)})
        elect_preferred(cluster.nodes[leader], topic)
        wait_until(lambda node=leader: set(leaders(cluster.nodes[node], topic).values()) == {node})
        try:
            wait_until_all_advance(writers)
        except AssertionError as stall:
            known = {id: partitions(node, topic) for id, node in cluster.nodes.items()}
            failures = [writer.failures[:1] for writer in writers]
            raise AssertionError(f"{leader} leads: {failures} {known}\n{cluster.log_tail()}") from stall


def lead_old_topic(cluster, old, leader):
    node = cluster.nodes[leader]
    reassign(node, old_topic.NAME, {0: [leader, *(other for other in cluster.nodes if other != leader)]})
    cluster.wait_until_in_sync(old_topic.NAME)
    elect_preferred(node, old_topic.NAME)
    wait_until(lambda: leaders(node, old_topic.NAME) == {0: leader})
    old.check(node)


def consume(cluster, group, topic, count):
    """The next records of the group, which it then has done with."""
    config = {"group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    consumer = Consumer({"bootstrap.servers": cluster.address, **config})
    consumer.subscribe([topic])
    messages = consumer.consume(count, 60)
    assert [message.error() for message in messages] == [None] * count
    consumer.commit(asynchronous=False)
    consumer.close()
    return [(message.partition(), message.offset()) for message in messages]


def pay(cluster, topic):
    """Ten records in one transaction."""
    producer = Producer({"bootstrap.servers": cluster.address, "transactional.id": topic})
    producer.init_transactions(60)
    producer.begin_transaction()
    for n in range(10):
        producer.produce(topic, b"%d" % n, partition=n % PARTITIONS)
    producer.commit_transaction(60)


def test_a_kafka_takes_a_place_in_a_cluster_of_ottla(new_cluster):
    cluster = new_cluster(["ottla"] * 3, options=OPTIONS).start()
    topic = create_topic(cluster, PARTITIONS, replicas=3, min_insync_replicas=2)
    writers = started_writers(cluster, topic)
    cluster.nodes[3].stop()
    cluster.replace(3, "kafka").start()
    lead_in_turn(cluster, topic, writers, 3, 1)
    finish_and_check(cluster, topic, writers)


@pytest.mark.parametrize("kafka", ["kafka", "kafka-3.9", "kafka-3.5"])
def test_kafka_is_left_without_a_pause(new_cluster, kafka):
    """As docs/migrate.md describes it: each node in turn goes on as Ottla, with its options and its directory."""
    is_kafka_3 = kafka != "kafka"
    options = OPTIONS | (DROPPED_OPTIONS if is_kafka_3 else {})
    cluster = new_cluster([kafka] * 3, dynamic=not is_kafka_3, options=options).start()
    wait_until(lambda: knows_all_brokers(cluster))
    old = old_topic.OldTopic(cluster.nodes[2], cluster.address, is_kafka_3)
    reassign(cluster.nodes[2], old_topic.NAME, {0: [2, 3]})
    wait_until(lambda: len(partitions(cluster.nodes[2], old_topic.NAME)[0]["isr_nodes"]) == 2)
    assert old_topic.has_old_index(cluster.nodes[3]) or kafka != "kafka-3.5"

    topic = create_topic(cluster, PARTITIONS, replicas=3, min_insync_replicas=2)
    writers = started_writers(cluster, topic)
    group = f"group-of-{topic}"
    read = consume(cluster, group, topic, 100)
    payments = create_topic(cluster, PARTITIONS, replicas=3)
    pay(cluster, payments)
    for node in list(cluster.nodes):
        ottla(None, "storage", "info", "--config", cluster.nodes[node].properties)
        cluster.nodes[node].stop()
        if node == 1:
            # Kafka begins this reassignment, and it cannot end before the node is back as Ottla.
            reassign(cluster.nodes[2], old_topic.NAME, {0: [2, 3, 1]})
        cluster.replace(node, "ottla").start()
        cluster.wait_until_in_sync(topic)
        lead_old_topic(cluster, old, node)
        if node == 1:
            lead_in_turn(cluster, topic, writers, 1, 2)
        wait_until_all_advance(writers)
        read += consume(cluster, group, topic, 100)
        pay(cluster, payments)

    # The way back. Kafka 4.4 has a test of its own for that.
    if is_kafka_3:
        cluster.nodes[3].stop()
        cluster.replace(3, kafka).start()
        lead_old_topic(cluster, old, 3)
        lead_in_turn(cluster, topic, writers, 3, 1)

    old.commit_and_check(cluster.nodes[1])
    assert len(set(read)) == 400
    assert sum(len(read_all(cluster, payments, partition)) for partition in range(PARTITIONS)) == 40
    finish_and_check(cluster, topic, writers)
