"""A consumer that stores its orders, commits them, and later sends them from that outbox.

It keeps the promise of at-least-once. A crash between a delivery and its mark doubles an invoice.
"""

import os
import signal
import sqlite3
import sys
import time

from confluent_kafka import Consumer, KafkaError, Producer

RELAY_SECONDS = 3
RETRY_SECONDS = 10
MARK_SECONDS = 0.3


def relay(producer: Producer, database: sqlite3.Connection) -> bool:
    """Returns whether all unsent rows were delivered."""
    errors: list[KafkaError | None] = []
    for key, value in database.execute("select key, value from outbox where not sent").fetchall():
        producer.produce("invoices", value, key, on_delivery=lambda error, _: errors.append(error))
    producer.flush()
    if any(errors):
        return False

    time.sleep(MARK_SECONDS)
    database.execute("update outbox set sent = 1")
    return True


def serve(database: sqlite3.Connection) -> None:
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    servers = {"bootstrap.servers": os.environ["BOOTSTRAP_SERVERS"]}
    producer = Producer({**servers, "enable.idempotence": True})
    consumer = Consumer({**servers, "group.id": "relay", "auto.offset.reset": "earliest", "enable.auto.commit": False})
    consumer.subscribe(["orders"])

    due = time.monotonic() + RELAY_SECONDS
    while True:
        if orders := [order for order in consumer.consume(100, 0.1) if not order.error()]:
            rows = [(order.key(), order.value()) for order in orders]
            database.executemany("insert or ignore into outbox values (?, ?, 0)", rows)
            consumer.commit(asynchronous=False)

        if time.monotonic() >= due:
            pause = RELAY_SECONDS if relay(producer, database) else RETRY_SECONDS
            due = time.monotonic() + pause


def main() -> None:
    database = sqlite3.connect("relay.db", isolation_level=None)
    database.execute("pragma synchronous = off")
    database.execute("create table if not exists outbox (key primary key, value, sent)")

    if sys.argv[1:] != ["check"]:
        serve(database)
    elif database.execute("select * from outbox where not sent").fetchall():
        sys.exit("some rows are not marked as sent")


if __name__ == "__main__":
    main()
