"""Latency and throughput of keyed records against the offered load, up to twice what the limited disk can sustain."""

from typing import Any

import keyed_producers
import production
from keyed import RECORD_BYTES, DeviceWrites
from keyed_clients import PARTITIONS, with_topic
from keyed_producers import BATCH_RECORDS_MAX, LINGER_SECONDS, PRODUCERS, Load, Outcome
from latency import Figures, percentiles
from production import named, unlimited
from scenarios import MB

# Ottla writes a small batch twice, so the limited disk sustains about 53 MB/s of them.
OFFERED_MEGABYTES = (12, 25, 45, 60, 80, 105)
SECONDS = 7
# This load takes Ottla's journal to its full size.
WARM_UP_MEGABYTES = 45


def offer(broker: Any, megabytes: int, scale: float) -> Outcome:
    load = Load("load", PARTITIONS, megabytes * MB / RECORD_BYTES, SECONDS * scale)
    return keyed_producers.offer(broker.address, load)


def with_serving_topic(broker: Any, scale: float) -> None:
    """Kafka names a leader before that leader serves. franz-go retries until each partition has taken a record."""
    with_topic(broker, scale)
    with unlimited(broker), production.go_load(broker, "steady-records", "load", PARTITIONS, 1):
        pass


def warm_up(broker: Any, scale: float) -> None:
    with unlimited(broker):
        offer(broker, WARM_UP_MEGABYTES, scale)


def rising_load(broker: Any, scale: float) -> Figures:
    before = DeviceWrites.after_sync(broker)
    figures: Figures = {}
    total_bytes = 0

    # No sync lies between the rates. After one, an empty journal would hide the first seconds of an overload.
    for megabytes in OFFERED_MEGABYTES:
        outcome = offer(broker, megabytes, scale)
        taken_bytes = len(outcome.latencies_ms) * RECORD_BYTES
        total_bytes += taken_bytes

        times = percentiles(outcome.latencies_ms)
        point = {"taken MB/s": taken_bytes / outcome.seconds / MB, "p50 ms": times["p50 ms"], "p99 ms": times["p99 ms"]}
        figures |= named(f"{megabytes} MB/s", point)

    with unlimited(broker):
        after = DeviceWrites.after_sync(broker)
    return figures | {"device bytes/byte": (after.size_bytes - before.size_bytes) / total_bytes}


NOTE = (
    "Each row but the last begins with the offered load. "
    f"In a run, {PRODUCERS} producers offer each load for {SECONDS} s, and then wait for the last acknowledgement. "
    f"Like Java's, they linger for {LINGER_SECONDS * 1000:g} ms, and a batch has at most {BATCH_RECORDS_MAX} records. "
    "The device's bytes are those of all loads of a run, and of a sync after them.\n\n"
    "Ottla writes such batches [twice](limits.md#size-a-volume), so this disk sustains about 53 MB/s of them. "
    "Above that ceiling, the latency is that of a queue, which grows for as long as the load lasts. "
    "**Kafka's writes stay in the page cache** in loads this short, so its figures do not show what the disk sustains."
)

SCENARIOS = [
    production.scenario(
        "32",
        "Keyed records into 1,000 partitions: latency against the offered load",
        production.separate_loads(rising_load),
        prepare=with_serving_topic,
        warm_up=warm_up,
        note=NOTE,
    )
]
