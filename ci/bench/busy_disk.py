"""What a live producer waits for while bulk work keeps the limited disk busy, and what that work gets."""

import contextlib
import time
from typing import Any

import keyed
import production
from clusters import ask, elect_preferred, is_in_sync, partitions, wait_until
from latency import Figures
from limited_disk import BYTES_PER_SECOND, Counts
from production import Load, go_load, impairments, latencies, live_producer, named, separate_loads, unlimited
from scenarios import MB, nodes_of, reset_peak_memory

ALONE_SECONDS = 3
BESIDE_SECONDS = 6
# The queues of bulk work need this time to fill.
BULK_LEAD_IN_SECONDS = 2
# A backlog also lasts for the time in which a client or a node starts.
SPARE_SECONDS = 2
BULK_PARTITIONS = 48
READERS = 12
BULK_PRODUCERS = 4
BULK_MEGABYTES = 140
OVERLOAD_PRODUCERS = 16
OVERLOAD_MEGABYTES = 200


def with_bulk_topic(broker: Any, scale: float) -> None:
    with unlimited(broker):
        production.create(broker, "live", production.LIVE_PARTITIONS)
        production.create(broker, "bulk", BULK_PARTITIONS)


def fill_backlog(broker: Any, seconds: float) -> None:
    """The limited disk cannot move the backlog within that time."""
    production.fill(broker, "bulk", BYTES_PER_SECOND / MB * (seconds + SPARE_SECONDS))


def with_backlog(broker: Any, scale: float) -> None:
    with_bulk_topic(broker, scale)
    with unlimited(broker):
        fill_backlog(broker, (BULK_LEAD_IN_SECONDS + BESIDE_SECONDS) * scale)


def growth(before: Figures, after: Figures) -> Figures:
    return {name: count - before[name] for name, count in after.items()}


def alone(live: Load, scale: float) -> Figures:
    keyed.window(live, production.LEAD_IN_SECONDS * scale)
    return named("alone", latencies(live, ALONE_SECONDS * scale))


def beside(name: str, live: Load, bulk: Load, scale: float) -> Figures:
    keyed.window(live, BULK_LEAD_IN_SECONDS * scale)
    keyed.window(bulk, 0)

    figures = named(f"beside {name}", latencies(live, BESIDE_SECONDS * scale))
    return figures | {f"{name}: MB/s": keyed.window(bulk, 0)["rate"] / MB}


def cold_readers(broker: Any, scale: float) -> Figures:
    before = impairments(broker)
    with live_producer(broker) as live:
        # The broker may still be reading for the consumers of the last repetition.
        with unlimited(broker):
            keyed.window(live, production.LEAD_IN_SECONDS * scale)
        production.drop_from_cache(broker, "bulk")

        figures = alone(live, scale)
        with go_load(broker, "readers", "bulk", READERS, 1) as readers:
            figures |= beside("cold readers", live, readers, scale)
    return figures | growth(before, impairments(broker))


def bulk_load(broker: Any, scale: float) -> Figures:
    before = impairments(broker)
    with live_producer(broker) as live, go_load(broker, "bulk-records", "bulk", BULK_PRODUCERS, BULK_MEGABYTES) as bulk:
        figures = beside("a bulk load", live, bulk, scale)

    settle(broker)
    return figures | growth(before, impairments(broker))


def settle(broker: Any) -> None:
    """The next repetition must not inherit records that the nodes have yet to copy or write."""
    with unlimited(broker):
        production.wait_until_in_sync(broker, "bulk")


def segment_bytes(node: Any, topic: str) -> int:
    return sum(path.stat().st_size for path in node.data.glob(f"{topic}-*/*.log"))


def rolling_restart(cluster: Any, scale: float) -> Figures:
    before = impairments(cluster)
    with live_producer(cluster) as live:
        figures = alone(live, scale)

    follower = cluster.nodes[3]
    with unlimited(cluster):
        follower.stop()
        fill_backlog(cluster, BESIDE_SECONDS * scale)
    production.drop_from_cache(cluster, "bulk")
    end_bytes = segment_bytes(cluster.nodes[1], "bulk")

    with live_producer(cluster) as live:
        follower.start()
        # Only from then on do the acknowledgements wait for the follower's disk.
        wait_until(lambda: is_in_sync(partitions(cluster.nodes[1], "live").values()))
        keyed.window(live, 0)
        figures |= catch_up_window(live, follower, end_bytes, BESIDE_SECONDS * scale)

    settle(cluster)
    # The next repetition begins with the same leaders as this one.
    with unlimited(cluster):
        for topic in ("live", "bulk"):
            elect_preferred(cluster.nodes[1], topic)
    return figures | growth(before, impairments(cluster))


def catch_up_window(live: Load, follower: Any, end_bytes: int, seconds: float) -> Figures:
    began = time.monotonic()
    copied = segment_bytes(follower, "bulk")
    written = Counts.of(follower.data).written_bytes
    assert copied < end_bytes, "the follower had caught up before it was in sync for the live topic"

    # The time after the end of the catch-up would flatter the latency.
    while time.monotonic() < began + seconds and segment_bytes(follower, "bulk") < end_bytes:
        time.sleep(seconds / 24)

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


def incidents(cluster: Any) -> Figures:
    return {
        "leaders that moved": leader_epochs(cluster),
        "ISRs that shrank": production.Metrics(cluster).total("kafka_server_replicamanager_isrshrinks_total"),
    } | impairments(cluster)


def overload(cluster: Any, scale: float) -> Figures:
    before = incidents(cluster)
    reset_peak_memory(cluster)
    with live_producer(cluster) as live:
        figures = alone(live, scale)
        with overloading(cluster) as bulk:
            figures |= beside("the overload", live, bulk, scale)

    figures["peak MiB of the largest node"] = max(node.memory_mib("VmHWM") for node in nodes_of(cluster))
    settle(cluster)
    return figures | growth(before, incidents(cluster))


DURATION = f"A run measures {ALONE_SECONDS} s alone, and {BESIDE_SECONDS} s beside that work."

SCENARIOS = [
    production.scenario(
        "40",
        "A live producer, alone and beside cold readers",
        separate_loads(cold_readers),
        prepare=with_backlog,
        note=f"{READERS} consumers read {BULK_PARTITIONS} partitions that are not in the page cache. {DURATION}",
    ),
    production.scenario(
        "41",
        "A live producer beside a bulk load",
        separate_loads(bulk_load),
        prepare=with_bulk_topic,
        note=f"{BULK_PRODUCERS} producers offer {BULK_MEGABYTES} MB/s. What Kafka takes stays in the page cache.",
    ),
    production.scenario_of_cluster(
        "42",
        "Three nodes: a live producer, alone and in a rolling restart",
        separate_loads(rolling_restart),
        "A restarted follower is in sync for the live topic, and copies another one that is not in the page cache. "
        + DURATION,
        prepare=with_bulk_topic,
    ),
    production.scenario_of_cluster(
        "43",
        "Three nodes: a live producer, alone and beside a busy neighbour",
        separate_loads(overload),
        f"{OVERLOAD_PRODUCERS} producers offer {OVERLOAD_MEGABYTES} MB/s to another topic, which is more than the "
        f"disks can take. {DURATION}",
        prepare=with_bulk_topic,
    ),
]
