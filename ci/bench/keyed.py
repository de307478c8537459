"""Small records that keys spread over many partitions: the time to the acknowledgement, and what the device writes."""

import contextlib
import json
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import wire
from clusters import wait_until
from coordinators import command
from latency import Figures
from limited_disk import Counts
from scenarios import FellBehindError, Measured, Scenario, nodes_of

# It gets the broker, the scale and the number of repetitions.
Run = Callable[[Any, float, int], list[Figures]]
# It gets the broker, the partitions, the rate, the seconds of a repetition, and their number.
Repeat = Callable[[Any, int, int, float, int], list[Figures]]

RECORD_BYTES = 1000
PARTITIONS = (1, 100, 1000, 10_000)
FEWER_PARTITIONS = (1, 1000, 10_000)
PARTITIONS_OF_KAFKA_MAX = 1000
# Three windows span a writeback of Ottla's journal. The figures of the device include that of Kafka's pages.
WINDOW_SECONDS = 7
LEAD_IN_SECONDS = 4
# Separate loads follow each other at once, so theirs is shorter.
SHORT_LEAD_IN_SECONDS = 1
CATCH_UP_SECONDS_MAX = 24
BEHIND_SECONDS_MAX = 2
# Kafka creates a limited number of partitions by one request.
CREATED_AT_ONCE = 5000

# Ottla's journal grows with the partitions, once after each start. This load takes it to its full size.
BURST_PARTITIONS = 1000
BURST_RATE = 20_000
BURST_SECONDS = 10

MEGABYTES_TRIED = (12.5, 25, 37.5, 50, 75, 100)
P99_MS_MAX = 100


@dataclass(frozen=True)
class DeviceWrites:
    calls: int
    size_bytes: int

    @staticmethod
    def after_sync(broker: Any) -> DeviceWrites:
        directories = [node.data for node in nodes_of(broker)]
        subprocess.run(["sync", "--file-system", *directories], check=True)

        devices = {directory.stat().st_dev: Counts.of(directory) for directory in directories}.values()
        return DeviceWrites(sum(counts.writes for counts in devices), sum(counts.written_bytes for counts in devices))


def ask(node: Any, api: str, version: int, body: dict[str, Any]) -> Any:
    """A broker that creates thousands of logs may answer late."""
    with contextlib.closing(wire.Connection(node.address, timeout=300)) as connection:
        return connection.ask(api, version, body)


def grow_topic(broker: Any, partitions: int) -> None:
    first = nodes_of(broker)[0]
    for count in [*range(CREATED_AT_ONCE, partitions, CREATED_AT_ONCE), partitions]:
        asked = {"topics": [{"name": "load", "count": count, "assignments": None}], "timeout_ms": 60_000}
        [result] = ask(first, "CreatePartitions", 1, asked)["results"]
        assert result["error_code"] == 0, result

    # The producer refuses a partition that its broker does not know yet.
    def is_known(node: Any) -> bool:
        [topic] = ask(node, "Metadata", 4, {"topics": [{"name": "load"}]})["topics"]
        return len(topic["partitions"]) == partitions

    wait_until(lambda: all(map(is_known, nodes_of(broker))), seconds=300)


def create_topic(broker: Any, scale: float) -> None:
    nodes = nodes_of(broker)
    wait_until(lambda: len(ask(nodes[0], "Metadata", 4, {"topics": []})["brokers"]) == len(nodes))

    topics = [
        {"name": name, "num_partitions": count, "replication_factor": len(nodes)} for name, count in (("load", 1), ("warm-up", 20))
    ]
    created = ask(nodes[0], "CreateTopics", 4, {"topics": topics, "timeout_ms": 60_000})["topics"]
    assert not any(topic["error_code"] for topic in created), created


def start_load(broker: Any, topic: str, partitions: int, rate: int) -> subprocess.Popen[str]:
    words = command(nodes_of(broker)[0], "steady-records", partitions, rate, topic)
    load = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    assert load.stdout and load.stdout.readline(), "the producer has failed"
    return load


def window(load: subprocess.Popen[str], seconds: float) -> Figures:
    assert load.stdin and load.stdout
    time.sleep(seconds)
    print(file=load.stdin, flush=True)
    return dict(json.loads(load.stdout.readline()))


def warm_up(broker: Any, scale: float) -> None:
    with start_load(broker, "warm-up", 20, 5000) as load:
        window(load, 4 * scale)


def burst(broker: Any, scale: float) -> None:
    with start_load(broker, "load", BURST_PARTITIONS, BURST_RATE) as load:
        window(load, BURST_SECONDS * scale)


def lead_in(load: subprocess.Popen[str], seconds: float) -> float:
    """A broker may still be busy with its new logs, and gets some time to catch up. Returns the number of records."""
    records = 0.0
    for _ in range(int(CATCH_UP_SECONDS_MAX / seconds)):
        seen = window(load, seconds)
        records += seen["count"]
        if seen["behind"] < BEHIND_SECONDS_MAX / 4:
            break
    return records


def figures_of(seen: Figures, used: Measured) -> Figures:
    return {"p50 ms": seen["p50"] * 1e3, "p99 ms": seen["p99"] * 1e3, "CPU us/record": used.cpu / seen["count"] * 1e6}


def fell_behind(seen: Figures, partitions: int, rate: int) -> FellBehindError:
    return FellBehindError(f"{seen['behind']:.1f} s behind {rate:,} records a second into {partitions:,} partitions")


def measure(broker: Any, partitions: int, rate: int, seconds: float, windows: int) -> list[Figures]:
    """One load, whose windows are the repetitions. The figures of the device are those of the whole load."""
    series = []
    with start_load(broker, "load", partitions, rate) as load:
        before = DeviceWrites.after_sync(broker)
        window(load, 0)
        records = lead_in(load, min(seconds, LEAD_IN_SECONDS))
        was_behind = False

        for _ in range(windows):
            with Measured(broker) as used:
                seen = window(load, seconds)

            # One stall shows in the latencies. A queue is still there after the next window.
            is_behind = seen["behind"] > BEHIND_SECONDS_MAX
            if (is_behind and was_behind) or not seen["count"]:
                raise fell_behind(seen, partitions, rate)

            was_behind = is_behind
            records += seen["count"]
            series.append(figures_of(seen, used))

    after = DeviceWrites.after_sync(broker)
    copies = records * len(nodes_of(broker))
    series[0]["device writes/record"] = (after.calls - before.calls) / copies
    series[0]["device bytes/byte"] = (after.size_bytes - before.size_bytes) / (copies * RECORD_BYTES)
    return series


def measure_loads(broker: Any, partitions: int, rate: int, seconds: float, loads: int) -> list[Figures]:
    """Each repetition is a load of its own.

    The figures of the device would need a sync between the loads, which would take the writeback out of the latencies.
    """
    series = []
    for _ in range(loads):
        with start_load(broker, "load", partitions, rate) as load:
            lead_in(load, min(seconds, SHORT_LEAD_IN_SECONDS))
            with Measured(broker) as used:
                seen = window(load, seconds)

            # One stall shows in the latencies. A queue is still there after another window.
            is_behind = seen["behind"] > BEHIND_SECONDS_MAX
            if not seen["count"] or (is_behind and window(load, seconds)["behind"] > BEHIND_SECONDS_MAX):
                raise fell_behind(seen, partitions, rate)
        series.append(figures_of(seen, used))
    return series


def against_partitions(rate: int, counts: tuple[int, ...], repeat: Repeat = measure) -> Run:
    def run(broker: Any, scale: float, repetitions: int) -> list[Figures]:
        series: list[Figures] = [{} for _ in range(repetitions)]
        is_single = len(nodes_of(broker)) == 1
        is_kafka = nodes_of(broker)[0].kind == "kafka"

        for partitions in counts if scale >= 1 else PARTITIONS[:2]:
            if is_kafka and partitions > PARTITIONS_OF_KAFKA_MAX:
                break
            if partitions > 1:
                grow_topic(broker, partitions)
            if partitions == BURST_PARTITIONS and is_single:
                burst(broker, scale)

            repeated = repeat(broker, partitions, rate, WINDOW_SECONDS * scale, repetitions)
            for figures, measured in zip(series, repeated, strict=True):
                figures |= {f"{partitions:,}: {name}": value for name, value in measured.items()}
        return series

    return run


def most_bandwidth(broker: Any, scale: float, repetitions: int) -> list[Figures]:
    """Raises the rate until a window is too slow."""
    grow_topic(broker, 1000)
    burst(broker, scale)

    reached = 0.0
    for megabytes in MEGABYTES_TRIED:
        try:
            windows = measure(broker, 1000, int(megabytes * 1e6 / RECORD_BYTES), WINDOW_SECONDS * scale, repetitions)
        except FellBehindError:
            break
        if any(figures["p99 ms"] >= P99_MS_MAX for figures in windows):
            break
        reached = megabytes
    return [{"MB/s": reached}]


def scenario(number: str, title: str, run: Run, **more: Any) -> Scenario:
    usual: dict[str, Any] = {"prepare": create_topic, "warm_up": warm_up, "warm_up_seconds": 20, "note": SINGLE, "without": ("Kafka flush=1",)}
    return Scenario(number, title, run, is_series=True, **usual | more)


NOTE = "Each row begins with the number of partitions."
SINGLE = f"{NOTE} Kafka stops at 1,000: on two cores, it fell behind with 10,000 partitions on the limited disk."
BURST = "Before the runs with 1,000 partitions, 200 MB that are not measured take Ottla's journal to its full size."
STEPS = f"The rate rises through {', '.join(map(str, MEGABYTES_TRIED))} MB/s, and counts if each window stays below that p99."
IN_CLUSTER = against_partitions(500, FEWER_PARTITIONS)
CLUSTER: dict[str, Any] = {
    "nodes": 3,
    "settings": {"min.insync.replicas": 2},
    "without": ("Kafka", "Kafka flush=1"),
    "warm_up_seconds": 0,
    "note": f"{NOTE} Kafka is left out: on two cores, three of its nodes fell behind with 1,000 partitions on limited disks.",
}

SCENARIOS = [
    scenario(
        "30",
        "Keyed records, 5,000/s, on the limited disk",
        against_partitions(5000, FEWER_PARTITIONS, measure_loads),
        has_limited_disk=True,
        note=f"{SINGLE} A run measures {WINDOW_SECONDS} s. {BURST}",
    ),
    scenario("30a", "Keyed records, 2,000/s, on the plain disk", against_partitions(2000, PARTITIONS)),
    scenario("30b", "Three nodes: keyed records, 500/s, on limited disks", IN_CLUSTER, has_limited_disk=True, **CLUSTER),
    scenario("30c", "Three nodes: keyed records, 500/s, on the plain disk", IN_CLUSTER, **CLUSTER),
    scenario("31", "Keyed records below a p99 of 100 ms, 1,000 partitions, limited disk", most_bandwidth, has_limited_disk=True, note=STEPS),
]
