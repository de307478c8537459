"""A producer of aiokafka or kafka-python with its defaults, as test_defaults.py describes it.

counter.py CLIENT BROKERS TOPIC
"""

import asyncio
import functools
import itertools
import os
import sys
import time

PAUSE_SECONDS = 0.005


def report(event: str, number: int, detail: object = "") -> None:
    """Writes the line in one call, because kafka-python reports from a thread of its own."""
    os.write(sys.stdout.fileno(), f"{event} {number} {detail}\n".encode())


async def count_with_aiokafka(brokers: list[str], topic: str) -> None:
    from aiokafka import AIOKafkaProducer  # type: ignore[import-untyped]
    from aiokafka.errors import KafkaError  # type: ignore[import-untyped]

    def on_result(number: int, result: asyncio.Future[object]) -> None:
        if error := result.exception():
            report("failed", number, error)
        else:
            report("acknowledged", number)

    async with AIOKafkaProducer(bootstrap_servers=brokers) as producer:
        for number in itertools.count():
            report("sending", number)
            try:
                result = await producer.send(topic, b"%d" % number)
                result.add_done_callback(functools.partial(on_result, number))
            except KafkaError as error:
                report("failed", number, error)
            await asyncio.sleep(PAUSE_SECONDS)


def count_with_kafka_python(brokers: list[str], topic: str) -> None:
    from kafka.errors import KafkaError
    from kafka.producer import KafkaProducer

    producer = KafkaProducer(bootstrap_servers=brokers)
    for number in itertools.count():
        report("sending", number)
        try:
            result = producer.send(topic, b"%d" % number)
            result.add_callback(report, "acknowledged", number)
            result.add_errback(report, "failed", number)
        except KafkaError as error:
            report("failed", number, error)
        time.sleep(PAUSE_SECONDS)


if __name__ == "__main__":
    client, addresses, topic = sys.argv[1:]
    if client == "aiokafka":
        asyncio.run(count_with_aiokafka(addresses.split(","), topic))
    else:
        count_with_kafka_python(addresses.split(","), topic)
