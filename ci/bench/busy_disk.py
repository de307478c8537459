"""What a live producer waits for while bulk work keeps the limited disk busy, and what that work gets."""

import contextlib
import time
from typing import Any

import keyed
import production
from clusters import ask, is_in_sync, partitions, wait_until
from latency import Figures
from limited_disk import BYTES_PER_SECOND, Counts
from production import Load, go_load, impairments, joined, latencies, live_producer, named, unlimited, window_seconds
from scenarios import MB, nodes_of

BULK_PARTITIONS = 48
# The disk cannot move this much within the windows.
BACKLOG_MEGABYTES = BYTES_PER_SECOND / MB * (production.SECONDS + 2)
READERS = 12
BULK_PRODUCERS = 4
BULK_MEGABYTES = 140
OVERLOAD_PRODUCERS = 16
OVERLOAD_MEGABYTES = 200


def with_bulk_topic(broker: Any, scale: float) -> None:
    with unlimited(broker):
        production.create(broker, "live", production.LIVE_PARTITIONS)
        production.create(broker, "bulk", BULK_PARTITIONS)


def alone(live: Load, scale: float, repetitions: int) -> list[Figures]:
    keyed.window(live, production.LEAD_IN_SECONDS * scale)
    return [named("alone", latencies(live, window_seconds(scale, repetitions) / 2)) for _ in range(repetitions)]


def beside(name: str, live: Load, bulk: Load, scale: float, repetitions: int) -> list[Figures]:
    keyed.window(live, production.LEAD_IN_SECONDS * scale)
    keyed.window(bulk, 0)

    series = []
    for _ in range(repetitions):
        figures = latencies(live, window_seconds(scale, repetitions))
        series.append(named(f"beside {name}", figures) | {f"{name}: MB/s": keyed.window(bulk, 0)["rate"] / MB})
    return series


def cold_readers(broker: Any, scale: float, repetitions: int) -> list[Figures]:
    with unlimited(broker):
        production.fill(broker, "bulk", BACKLOG_MEGABYTES * scale)
    production.drop_from_cache(broker, "bulk")

    with live_producer(broker) as live:
        quiet = alone(live, scale, repetitions)
        with go_load(broker, "readers", "bulk", READERS, 1) as readers:
            return joined(quiet, beside("cold readers", live, readers, scale, repetitions), [impairments(broker)])


def bulk_load(broker: Any, scale: float, repetitions: int) -> list[Figures]:
    with live_producer(broker) as live, go_load(broker, "bulk-records", "bulk", BULK_PRODUCERS, BULK_MEGABYTES) as bulk:
        return joined(beside("a bulk load", live, bulk, scale, repetitions), [impairments(broker)])


def segment_bytes(node: Any, topic: str) -> int:
    return sum(path.stat().st_size for path in node.data.glob(f"{topic}-*/*.log"))


def rolling_restart(cluster: Any, scale: float, repetitions: int) -> list[Figures]:
    with live_producer(cluster) as live:
        quiet = alone(live, scale, repetitions)

    follower = cluster.nodes[3]
    with unlimited(cluster):
        follower.stop()
        production.fill(cluster, "bulk", BACKLOG_MEGABYTES * scale)
    production.drop_from_cache(cluster, "bulk")
    backlog_bytes = segment_bytes(cluster.nodes[1], "bulk")

    series: list[Figures] = []
    with live_producer(cluster) as live:
        follower.start()
        # Only from then on do the acknowledgements wait for the follower's disk.
        wait_until(lambda: is_in_sync(partitions(cluster.nodes[1], "live").values()))
        keyed.window(live, 0)

        # A window after the end of the catch-up would flatter the latency.
        while len(series) < repetitions and segment_bytes(follower, "bulk") < backlog_bytes:
            series.append(catch_up_window(live, follower, backlog_bytes, window_seconds(scale, repetitions)))

    assert series, "the follower had caught up before it was in sync for the live topic"
    return joined(quiet, series, [impairments(cluster)])


def catch_up_window(live: Load, follower: Any, backlog_bytes: int, seconds: float) -> Figures:
    began = time.monotonic()
    copied = segment_bytes(follower, "bulk")
    written = Counts.of(follower.data).written_bytes
    while time.monotonic() < began + seconds and segment_bytes(follower, "bulk") < backlog_bytes:
        time.sleep(seconds / 16)

    figures = named("beside the follower", latencies(live, 0))
    took = time.monotonic() - began
    return figures | {
        "the follower copies: MB/s": (segment_bytes(follower, "bulk") - copied) / took / MB,
        "its device writes: MB/s": (Counts.of(follower.data).written_bytes - written) / took / MB,
    }


def leader_epochs(cluster: Any) -> int:
    """Their sum grows with each move of a leader, also if it moves back."""
    topics = ask(cluster.nodes[1], "Metadata", 7, {"topics": None})["topics"]
    return sum(partition["leader_epoch"] for topic in topics for partition in topic["partitions"])


def overloading(cluster: Any) -> contextlib.AbstractContextManager[Load]:
    return go_load(cluster, "bulk-records", "bulk", OVERLOAD_PRODUCERS, OVERLOAD_MEGABYTES)


def overload(cluster: Any, scale: float, repetitions: int) -> list[Figures]:
    epochs = leader_epochs(cluster)
    with live_producer(cluster) as live, overloading(cluster) as bulk:
        series = beside("the overload", live, bulk, scale, repetitions)

    outcome = {
        "peak MiB of the largest node": max(node.memory_mib("VmHWM") for node in nodes_of(cluster)),
        "leaders that moved": leader_epochs(cluster) - epochs,
        "ISRs that shrank": production.Metrics(cluster).total("kafka_server_replicamanager_isrshrinks_total"),
    }
    return joined(series, [outcome | impairments(cluster)])


SCENARIOS = [
    production.scenario(
        "40",
        "A live producer, alone and beside cold readers",
        cold_readers,
        prepare=with_bulk_topic,
        note=f"{READERS} consumers read {BULK_PARTITIONS} partitions that are not in the page cache.",
    ),
    production.scenario(
        "41",
        "A live producer beside a bulk load",
        bulk_load,
        prepare=with_bulk_topic,
        note=f"{BULK_PRODUCERS} producers offer {BULK_MEGABYTES} MB/s. What Kafka takes stays in the page cache.",
    ),
    production.scenario_of_cluster(
        "42",
        "Three nodes: a live producer, alone and in a rolling restart",
        rolling_restart,
        "A restarted follower is in sync for the live topic, and copies another one that is not in the page cache.",
        prepare=with_bulk_topic,
    ),
    production.scenario_of_cluster(
        "43",
        "Three nodes: more records than the disks can take",
        overload,
        f"{OVERLOAD_PRODUCERS} producers offer {OVERLOAD_MEGABYTES} MB/s beside the live one.",
        prepare=with_bulk_topic,
    ),
]
