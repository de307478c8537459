"""Ten corrupt batches on each of three replicas, under load."""

import contextlib
import itertools
import random
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from clusters import Cluster, wait_for_each
from commands import ottla
from confluent_kafka import KafkaError, Message, Producer
from corrupt_segments import FIELDS, StoredBatch, fetched_bytes, stored_batches

OLD_BATCHES = 1000
BATCH_BYTES = 100_000
CORRUPT_PER_REPLICA = 10
LOAD_BYTES = 10_000
LOAD_PAUSE_SECONDS = 0.005

WRITE_PAUSE_SECONDS_MAX = 5
REPAIR_SECONDS_MAX = 60

# The scrubber finds the damage within seconds, and that time counts as a part of the repair.
OPTIONS = {"log.scrub.interval.ms": 2000, "log.scrub.io.max.bytes.per.second": 100 << 20, "min.insync.replicas": 2}


def write_until(producer: Producer, stop: threading.Event) -> float:
    """Returns the longest time without an acknowledgement."""
    acknowledged = [time.monotonic()]

    def on_delivery(error: KafkaError | None, _: Message) -> None:
        assert error is None, error
        acknowledged.append(time.monotonic())

    while not stop.wait(LOAD_PAUSE_SECONDS):
        producer.produce("damaged", b"n" * LOAD_BYTES, on_delivery=on_delivery)
        producer.poll(0)
    assert producer.flush(30) == 0, "all writes are acknowledged"
    return max(later - earlier for earlier, later in itertools.pairwise(acknowledged))


def choose_batches(cluster: Cluster) -> list[StoredBatch]:
    """Other ones on each replica."""
    numbers = iter(random.Random(1).sample(range(OLD_BATCHES), 3 * CORRUPT_PER_REPLICA))
    chosen = []
    for node in cluster.nodes.values():
        batches = stored_batches(node, "damaged-0")
        chosen += [batches[number] for number in itertools.islice(numbers, CORRUPT_PER_REPLICA)]
    return chosen


def measure(cluster: Cluster) -> bool:
    """Returns whether the targets are met."""
    ottla(cluster.nodes[1], "topic", "create", "damaged", "-p", "1", "-r", "3", "-c", "segment.bytes=16MiB")
    cluster.wait_until_in_sync("damaged")
    producer = Producer({"bootstrap.servers": cluster.address, "enable.idempotence": True, "batch.size": BATCH_BYTES})
    for _ in range(OLD_BATCHES):
        producer.produce("damaged", b"o" * BATCH_BYTES)
    assert producer.flush(60) == 0

    chosen = choose_batches(cluster)
    segments = {batch.segment for batch in chosen}
    segment_bytes = sum(segment.stat().st_size for segment in segments)

    stop = threading.Event()
    with ThreadPoolExecutor(1) as pool, contextlib.ExitStack() as cleanup:
        cleanup.callback(stop.set)
        writing = pool.submit(write_until, producer, stop)
        time.sleep(1)

        began = time.monotonic()
        for batch, field in zip(chosen, itertools.cycle(FIELDS)):
            batch.corrupt(field)
        wait_for_each(
            list(segments), lambda segment: all(batch.is_intact() for batch in chosen if batch.segment == segment), 90
        )
        repair_seconds = time.monotonic() - began
        time.sleep(1)

    fetched = sum(map(fetched_bytes, cluster.nodes.values()))
    print(f"longest time without an acknowledged write: {writing.result():.2f} s")
    print(f"from the damage until all replicas are whole: {repair_seconds:.1f} s")
    print(
        f"fetched {fetched / 1e6:.1f} MB for {len(chosen)} batches in {len(segments)} segments of {segment_bytes / 1e6:.0f} MB"
    )
    return (
        writing.result() <= WRITE_PAUSE_SECONDS_MAX
        and repair_seconds <= REPAIR_SECONDS_MAX
        and 0 < fetched <= segment_bytes
    )


def main() -> None:
    cluster = Cluster(tempfile.mkdtemp(prefix="repair-"), ["ottla"] * 3, options=OPTIONS)
    try:
        if not measure(cluster.start()):
            sys.exit("a target is missed")
    finally:
        cluster.discard()


if __name__ == "__main__":
    main()
