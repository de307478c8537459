"""An application of librdkafka or kafka-python, as ci/harness/applications.py describes it."""

import os
import signal
import sys
import threading

client, assignor, brokers, topic, group, instance, *target = sys.argv[1:]
stopping = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stopping.set())

CONFIG = {
    "bootstrap.servers": brokers,
    "group.id": group,
    "auto.offset.reset": "earliest",
    "isolation.level": "read_committed",
    "enable.auto.commit": not target,
    "auto.commit.interval.ms": 500,
    "reconnect.backoff.max.ms": 500,
    **({"group.instance.id": instance} if instance else {}),
    **({"group.protocol": "consumer"} if assignor == "broker" else {"session.timeout.ms": 6000, "heartbeat.interval.ms": 500}),
}


def librdkafka():
    from confluent_kafka import Consumer, Producer, TopicPartition

    if target:
        producer = Producer({"bootstrap.servers": brokers, "transactional.id": group, "reconnect.backoff.max.ms": 500})
        producer.init_transactions()
    consumer = Consumer(CONFIG | ({"partition.assignment.strategy": "cooperative-sticky"} if assignor == "cooperative" else {}))
    # A copier may hold records from before a rebalance, so it starts anew.
    consumer.subscribe([topic], on_revoke=lambda *_: target and sys.exit("its partitions were revoked"))
    while not stopping.is_set():
        messages = [message for message in consumer.consume(200, 0.1) if not message.error()]
        if target and messages:
            producer.begin_transaction()
            for message in messages:
                producer.produce(target[0], message.value())
            ends = {message.partition(): message.offset() + 1 for message in messages}
            offsets = [TopicPartition(topic, partition, end) for partition, end in ends.items()]
            producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata())
            producer.commit_transaction()
        yield from (message.value() for message in messages)
    consumer.close()


def kafka_python():
    from kafka import KafkaConsumer, KafkaProducer
    from kafka.structs import OffsetAndMetadata

    if target:
        producer = KafkaProducer(bootstrap_servers=brokers.split(","), transactional_id=group, reconnect_backoff_max_ms=500)
        producer.init_transactions()
    config = {key.replace(".", "_"): value for key, value in CONFIG.items()}
    consumer = KafkaConsumer(topic, **config | {"bootstrap_servers": brokers.split(",")})
    # If it joins before it knows the partitions, it joins again, and loses that assignment when a poll times out meanwhile.
    while not consumer.partitions_for_topic(topic):
        stopping.wait(0.1)
    while not stopping.is_set():
        for partition, records in consumer.poll(100).items():
            if target:
                producer.begin_transaction()
                for record in records:
                    producer.send(target[0], record.value)
                producer.send_offsets_to_transaction({partition: OffsetAndMetadata(records[-1].offset + 1, "", -1)}, group)
                producer.commit_transaction()
            yield from (record.value for record in records)
    consumer.close()


# A copier that has lost all brokers may wait for ever with no request under way, whatever the timeouts of its calls
# (librdkafka does so with Kafka as well). So one that copies nothing is ended by a signal, and started anew.
IDLE_SECONDS_MAX = 20 if target else 0
signal.alarm(IDLE_SECONDS_MAX)
for value in {"librdkafka": librdkafka, "kafka-python": kafka_python}[client]():
    signal.alarm(IDLE_SECONDS_MAX)
    # librdkafka's threads log to the same file. An unbuffered `print` writes the end of a line by itself, so a log
    # line could come between, and hide the value from the test.
    os.write(sys.stdout.fileno(), value + b"\n")
