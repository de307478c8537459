"""The scenario of share groups. Its consumers are those of franz-go, from ci/tests/clients/go/queue."""

import statistics
import subprocess
import time
import uuid

import go_programs
import shares
from brokers import Broker
from confluent_kafka import Producer
from scenarios import Measured, Scenario

PARTITIONS = 4
RECORDS = 1_000_000
RELEASES = 50
# The default of clients. Kafka may let a fetch wait to its end although a record was released.
WAIT_MS = 500


def fill(broker: Broker, scale: float) -> None:
    shares.create_topic(broker, "jobs", PARTITIONS)
    producer, value = Producer({"bootstrap.servers": broker.address, "batch.num.messages": 125, "linger.ms": 1000}), bytes(100)
    for number in range(int(RECORDS * scale)):
        producer.produce("jobs", value, partition=number % PARTITIONS)
        if number % 50_000 == 49_999:
            producer.flush()
    producer.flush()


def release_ms(broker: Broker, count: int) -> list[float]:
    """From the request that releases a record until another member, which waits, has it."""
    name = f"released-{uuid.uuid4()}"
    topic_id = shares.create_topic(broker, name, configs={"retention.ms": "-1"})
    shares.reset(broker, name, name)
    first, second = (shares.Member(broker, name, topic_id, it) for it in "ab")
    times = []
    for offset in range(count):
        shares.produce(broker, name, 1)
        first.fetch()
        second.send_fetch(max_wait_ms=WAIT_MS)
        time.sleep(0.01)
        began = time.perf_counter()
        first.connection.send("ShareAcknowledge", 2, first.body([(offset, offset, shares.RELEASE)]))
        response = second.receive()
        while not shares.acquired(response):
            response = second.fetch(max_wait_ms=WAIT_MS)
        times.append((time.perf_counter() - began) * 1e3)
        assert shares.acquired(response) == [(offset, offset, 2)]
        first.receive("ShareAcknowledge")
        second.acknowledge((offset, offset, shares.ACCEPT))
    return times


def consume(broker: Broker, scale: float) -> dict[str, float]:
    figures, records, program = {}, int(RECORDS * scale), go_programs.built("queue")
    for members in (1, 20):
        group = f"workers-{uuid.uuid4()}"
        shares.reset(broker, group, "jobs", partitions=PARTITIONS)
        with Measured(broker) as used:
            seconds = float(subprocess.check_output([program, broker.address, "jobs", group, str(members), str(records)], timeout=300))
        figures[f"{members} at once: records/s"] = records / seconds
        figures[f"{members} at once: CPU us/record"] = used.cpu / records * 1e6
    times = release_ms(broker, int(RELEASES * scale))
    return figures | {"redelivery p50 ms": statistics.median(times), "redelivery max ms": max(times)}


SETTINGS = {"group.share.assignment.interval.ms": 0, "group.share.min.heartbeat.interval.ms": 500, "group.share.heartbeat.interval.ms": 500}
NOTE = "Four partitions, batches of 125 records, 500 records a fetch. A redelivery lasts from a release until a waiting member has the record."
SCENARIOS = [Scenario("18", "Share consumers, records of 100 B", consume, settings=SETTINGS, prepare=fill, warm_up_seconds=30, note=NOTE)]
