"""Bills each order of the topic `orders`, with librdkafka: billing.py STYLE [BUG]. Without a bug it is correct."""

import json
import os
import sqlite3
import sys
from collections.abc import Callable, Iterator
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer

STYLE = sys.argv[1]
BUG = sys.argv[2] if len(sys.argv) > 2 else ""
CLUSTER: dict[str, Any] = {"bootstrap.servers": os.environ["BOOTSTRAP_SERVERS"]}

consumer = Consumer(
    CLUSTER
    | {
        "group.id": "billing",
        "auto.offset.reset": "earliest",
        "enable.auto.commit": BUG == "auto-commit",
        "auto.commit.interval.ms": 100,
        "heartbeat.interval.ms": 200,
        "fetch.wait.max.ms": 50,
        "isolation.level": "read_uncommitted" if BUG == "reads-aborted" else "read_committed",
    }
)


def batches() -> Iterator[list[Message]]:
    consumer.subscribe(["orders"])
    while True:
        if orders := [order for order in consumer.consume(20, 0.02) if not order.error()]:
            yield orders


def invoice(order: Message) -> dict[str, Any]:
    fields = json.loads(order.value() or b"")
    return {"order": fields["id"], "cents": 100 * fields["amount"]}


def at_least_once() -> None:
    producer = Producer(CLUSTER | {"enable.idempotence": True})
    failures: list[KafkaError] = []

    def on_delivery(error: KafkaError | None, _message: Message) -> None:
        if error and BUG != "ignores-failure":
            failures.append(error)

    for orders in batches():
        for order in orders:
            producer.produce("invoices", json.dumps(invoice(order)), order.key(), on_delivery=on_delivery)
        producer.flush()

        if failures:
            sys.exit(f"an invoice is not written: {failures[0]}")
        if BUG != "auto-commit":
            consumer.commit(asynchronous=False)


def exactly_once() -> None:
    identity = {"transactional.id": f"billing-{os.environ['INSTANCE']}"}
    producer = Producer(CLUSTER | identity)
    producer.init_transactions()

    for orders in batches():
        producer.begin_transaction()
        try:
            for order in orders:
                producer.produce("invoices", json.dumps(invoice(order)), order.key())
            if BUG != "offsets-outside":
                positions = consumer.position(consumer.assignment())
                producer.send_offsets_to_transaction(positions, consumer.consumer_group_metadata())
            producer.commit_transaction()
        except KafkaException:
            if BUG != "no-rewind":
                raise
            producer.abort_transaction()

        if BUG == "offsets-outside":
            consumer.commit(asynchronous=False)


def database() -> None:
    shop = sqlite3.connect("shop.db", timeout=30, isolation_level=None)
    shop.execute("pragma synchronous = off")
    shop.execute(f"create table if not exists invoices (id text {'' if BUG == 'no-key' else 'primary key'}, cents)")

    for orders in batches():
        if BUG == "commits-first":
            consumer.commit(asynchronous=False)
        shop.executemany("insert or ignore into invoices values (:order, :cents)", map(invoice, orders))
        if BUG != "commits-first":
            consumer.commit(asynchronous=False)


STYLES: dict[str, Callable[[], None]] = {
    "at-least-once": at_least_once,
    "exactly-once": exactly_once,
    "database": database,
}
STYLES[STYLE]()
