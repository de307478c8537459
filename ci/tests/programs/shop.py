"""Services with several topics, state, a login or schemas, with librdkafka: shop.py STYLE [BUG].

Without a bug each one is correct. ci/tests/clients/go/shop has the same styles and bugs.
"""

import json
import os
import sqlite3
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition

STYLE = sys.argv[1]
BUG = sys.argv[2] if len(sys.argv) > 2 else ""
INSTANCE = int(os.environ["INSTANCE"])
CLUSTER: dict[str, Any] = {
    "bootstrap.servers": os.environ["BOOTSTRAP_SERVERS"],
    "security.protocol": "SASL_PLAINTEXT",
    "sasl.mechanism": "PLAIN",
    "sasl.username": "shop",
    "sasl.password": "secret",
}
RARE_ROUTES = {"o15": "dead", "o25": "review", "o35": "retries"}
OUTBOX_ROWS = 20


def subscribe(*topics: str) -> Consumer:
    group = {"group.id": "shop", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    consumer = Consumer(CLUSTER | group | {"heartbeat.interval.ms": 200, "fetch.wait.max.ms": 250})
    consumer.subscribe(list(topics))
    return consumer


def batches(consumer: Consumer) -> Iterator[list[Message]]:
    while True:
        if orders := [order for order in consumer.consume(20, 0.02) if not order.error()]:
            yield orders


def is_delivered(producer: Producer, topic: str, value: bytes | str | None, key: bytes | None = None) -> bool:
    errors: list[KafkaError | None] = []
    producer.produce(topic, value, key, on_delivery=lambda error, _message: errors.append(error))
    producer.flush()
    return errors[0] is None


def routes() -> None:
    """Sends a few orders to other topics, and one that cannot be delivered to the dead letters."""
    producer = Producer(CLUSTER | {"enable.idempotence": True})
    consumer = subscribe("orders", "retries")
    previous = None

    for orders in batches(consumer):
        for order in orders:
            fields = json.loads(order.value() or b"")
            topic = RARE_ROUTES.get(fields["id"], "invoices") if order.topic() == "orders" else "invoices"

            if not is_delivered(producer, topic, order.value(), order.key()) and f"unchecked-{topic}" != BUG:
                letter = json.dumps({"failed": previous if BUG == "wrong-letter" else fields})
                if topic == "dead" or not is_delivered(producer, "dead", letter):
                    sys.exit("a dead letter is not written")
            previous = fields
        consumer.commit(asynchronous=False)


def stored_total(order: Message, amount: int) -> int:
    """Each order leaves an empty file, so an order that comes again changes nothing."""
    ledger = Path("state", (order.key() or b"").decode())
    ledger.mkdir(parents=True, exist_ok=True)
    (ledger / f"{order.offset()}-{amount}").touch()

    entries = (map(int, entry.name.split("-")) for entry in ledger.iterdir())
    return sum(booked for offset, booked in entries if offset <= (order.offset() or 0))


def totals() -> None:
    """Writes the running total of each customer, in transactions of up to two orders."""
    producer = Producer(CLUSTER | {"transactional.id": f"shop-{INSTANCE}"})
    producer.init_transactions()
    consumer = subscribe("orders")
    in_memory: dict[bytes | None, int] = {}

    def book(orders: list[Message]) -> None:
        producer.begin_transaction()
        for order in orders:
            fields = json.loads(order.value() or b"")
            in_memory[order.key()] = in_memory.get(order.key(), 0) + fields["amount"]
            total = in_memory[order.key()] if BUG == "forgets" else stored_total(order, fields["amount"])
            invoice = {"id": fields["id"], "total": total, "worker": INSTANCE, "at": time.time()}
            producer.produce("invoices", json.dumps(invoice), order.key())

        ends = {order.partition() or 0: (order.offset() or 0) + 1 for order in orders}
        offsets = [TopicPartition("orders", partition, end) for partition, end in ends.items()]
        if BUG == "offsets-ahead":
            offsets = consumer.position(consumer.assignment())
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata())
        producer.commit_transaction()

    for orders in batches(consumer):
        for start in range(0, len(orders), 2):
            try:
                book(orders[start : start + 2])
            except KafkaException as error:
                if BUG != "never-aborts":
                    raise
                print(error)


def outbox() -> None:
    """Relays the rows of a table, and never exits."""
    producer = Producer(CLUSTER | {"enable.idempotence": True})
    Path("state").mkdir(exist_ok=True)
    shop = sqlite3.connect(f"state/{INSTANCE}.db", isolation_level=None)
    shop.execute("pragma synchronous = off")
    shop.execute("create table if not exists outbox (id text primary key, sent)")
    rows = [(f"e{INSTANCE}-{number}",) for number in range(OUTBOX_ROWS)]
    shop.executemany("insert or ignore into outbox values (?, 0)", rows)

    while True:
        for (event,) in shop.execute("select id from outbox where not sent").fetchall():
            if BUG == "marks-first":
                shop.execute("update outbox set sent = 1 where id = ?", [event])
            if not is_delivered(producer, "invoices", event):
                sys.exit("an event is not written")
            shop.execute("update outbox set sent = 1 where id = ?", [event])
        time.sleep(0.1)


def schemas() -> None:
    """Reads and writes Avro, and registers the schema of its output."""
    # These modules take a second to load, which the other styles should not pay.
    from confluent_kafka.schema_registry import SchemaRegistryClient, avro
    from confluent_kafka.serialization import MessageField, SerializationContext

    registry = SchemaRegistryClient({"url": os.environ["SCHEMA_REGISTRY_URL"]})
    schema = {"type": "record", "name": "Invoice", "fields": [{"name": "order", "type": "string"}]}
    decode = avro.AvroDeserializer(registry)
    encode = avro.AvroSerializer(registry, json.dumps(schema))
    producer = Producer(CLUSTER | {"enable.idempotence": True})
    consumer = subscribe("orders")

    for orders in batches(consumer):
        for order in orders:
            fields: Any = decode(order.value(), SerializationContext("orders", MessageField.VALUE))
            invoice = encode({"order": fields["id"]}, SerializationContext("invoices", MessageField.VALUE))
            if not is_delivered(producer, "invoices", invoice, order.key()) and BUG != "ignores-failure":
                sys.exit("an invoice is not written")
        consumer.commit(asynchronous=False)


STYLES: dict[str, Callable[[], None]] = {"routes": routes, "totals": totals, "outbox": outbox, "schemas": schemas}
STYLES[STYLE]()
