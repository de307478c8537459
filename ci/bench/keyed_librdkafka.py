"""librdkafka as a load of keyed records, which reports as `steady-records` of ci/tests/clients/go/load does.

    keyed_librdkafka.py HOST:PORT TOPIC PARTITIONS RATE PRODUCERS [NAME=VALUE...]

Several producers divide the partitions among them.
"""

import functools
import itertools
import json
import sys
import threading
import time

from confluent_kafka import KafkaError, KafkaException, Message, Producer

VALUE = bytes(1000)
# A prime, so consecutive records visit all partitions.
STRIDE = 7919
RECORDS_PER_POLL = 20


def produce(producers: list[Producer], topic: str, partitions: int, rate: int, took: list[float]) -> None:
    def on_delivery(late_seconds: float, error: KafkaError | None, message: Message) -> None:
        if error:
            raise KafkaException(error)
        took.append(late_seconds + (message.latency() or 0))

    began = time.monotonic()
    for number in itertools.count():
        due = began + number / rate
        if (early := due - time.monotonic()) > 0:
            time.sleep(early)

        # A record counts from when it is due, so a producer that is held up hides no wait.
        delivered = functools.partial(on_delivery, time.monotonic() - due)
        partition = number * STRIDE % partitions
        producers[partition % len(producers)].produce(topic, VALUE, partition=partition, on_delivery=delivered)

        if number % RECORDS_PER_POLL == 0:
            for producer in producers:
                producer.poll(0)


def main() -> None:
    address, topic = sys.argv[1:3]
    partitions, rate, count = map(int, sys.argv[3:6])
    settings = {"bootstrap.servers": address, "enable.idempotence": "true", "log_level": "4"}
    settings |= dict(setting.split("=") for setting in sys.argv[6:])

    producers = [Producer(settings) for _ in range(count)]
    for partition in range(partitions):
        producers[partition % count].produce(topic, VALUE, partition=partition)
    assert not any(producer.flush(120) for producer in producers), "the first records were not acknowledged"

    took: list[float] = []
    sender = threading.Thread(target=produce, args=(producers, topic, partitions, rate, took), daemon=True)
    sender.start()
    print("{}", flush=True)

    reported = 0
    for _ in sys.stdin:
        assert sender.is_alive(), "the producer has failed"
        window = sorted(took[reported:])
        reported += len(window)
        shares = {f"p{share}": window[len(window) * share // 100] for share in (50, 99) if window}
        print(json.dumps({"count": len(window), **shares}), flush=True)


if __name__ == "__main__":
    main()
