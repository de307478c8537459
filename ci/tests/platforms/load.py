"""Writes numbers to `orders` until standard input ends, and prints each one that is acknowledged.

The argument is librdkafka's configuration as JSON. A delivery that fails ends the program with an error.
"""

import json
import select
import sys

from confluent_kafka import KafkaError, KafkaException, Message, Producer

PAUSE_SECONDS = 0.2


def on_delivery(error: KafkaError | None, message: Message) -> None:
    if error:
        raise KafkaException(error)
    print(int(message.value() or b""), flush=True)


def main() -> None:
    producer = Producer(json.loads(sys.argv[1]) | {"enable.idempotence": True})

    number = 0
    while not select.select([sys.stdin], [], [], PAUSE_SECONDS)[0]:
        producer.produce("orders", key=str(number), value=str(number), on_delivery=on_delivery)
        producer.poll(0)
        number += 1
    producer.flush()


if __name__ == "__main__":
    main()
