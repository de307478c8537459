"""What the scenarios under production's conditions share: their topics, their loads, and what they read from a node."""

import contextlib
import json
import os
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator
from typing import Any

import keyed
from clusters import is_in_sync, partitions, wait_until
from coordinators import command
from latency import Figures
from scenarios import Scenario, nodes_of

Load = subprocess.Popen[str]
Run = keyed.Run

# Repetitions that are windows of one load divide this time among them.
SECONDS = 12
LEAD_IN_SECONDS = 1
LIVE_PARTITIONS = 30
LIVE_RATE = 1000
FILLERS = 2

HAS_METRICS = {"http.listener": "127.0.0.1:0"}
THREE_NODES: dict[str, Any] = {"nodes": 3, "has_zones": True, "settings": HAS_METRICS | {"min.insync.replicas": 2}}
WITHOUT_KAFKA = ("Ottla relaxed", "Kafka", "Kafka flush=1")
KAFKA_LACKS_CPU = "Kafka is left out: on two cores, three of its nodes lack the CPU for this."


@contextlib.contextmanager
def unlimited(broker: Any) -> Iterator[None]:
    """For preparations. Afterwards the disks have nothing left to write."""
    for volume in broker.volumes:
        volume.lift_limits()

    yield

    subprocess.run(["sync", "--file-system", *(node.data for node in nodes_of(broker))], check=True)
    for volume in broker.volumes:
        volume.limit()


def wait_for_brokers(broker: Any) -> None:
    nodes = nodes_of(broker)
    wait_until(lambda: len(keyed.ask(nodes[0], "Metadata", 4, {"topics": []})["brokers"]) == len(nodes))


def create(broker: Any, topic: str, count: int) -> None:
    """Each node has a replica of each partition."""
    wait_for_brokers(broker)
    request_topic(broker, {"name": topic, "num_partitions": count, "replication_factor": len(nodes_of(broker))})
    wait_until_in_sync(broker, topic)


def request_topic(broker: Any, topic: dict[str, Any]) -> None:
    [created] = keyed.ask(nodes_of(broker)[0], "CreateTopics", 4, {"topics": [topic], "timeout_ms": 60_000})["topics"]
    assert created["error_code"] == 0, created


def wait_until_in_sync(broker: Any, topic: str, seconds: float = 120) -> None:
    def holds() -> bool:
        if all(is_in_sync(partitions(node, topic).values()) for node in nodes_of(broker)):
            return True
        # The answers for thousands of partitions take CPU time from the nodes.
        time.sleep(0.2)
        return False

    wait_until(holds, seconds)


def fill(broker: Any, topic: str, megabytes: float) -> float:
    """Returns the bytes that were written."""
    words = command(nodes_of(broker)[0], "fill", FILLERS, megabytes, topic)
    return float(json.loads(subprocess.check_output(words, timeout=1800))["bytes"])


def drop_from_cache(broker: Any, topic: str) -> None:
    for node in nodes_of(broker):
        for path in node.data.glob(f"{topic}-*/*.log"):
            with path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


@contextlib.contextmanager
def running(words: list[Any]) -> Iterator[Load]:
    """A load prints a line when it has begun, and the figures of a window for each line of its input."""
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as load:
        try:
            assert load.stdout and load.stdout.readline(), f"the load has failed: {words}"
            yield load
        finally:
            load.kill()


def go_load(broker: Any, kind: str, topic: str, clients: int, amount: float) -> contextlib.AbstractContextManager[Load]:
    return running(command(nodes_of(broker)[0], kind, clients, amount, topic))


def live_producer(broker: Any) -> contextlib.AbstractContextManager[Load]:
    return go_load(broker, "steady-records", "live", LIVE_PARTITIONS, LIVE_RATE)


def latencies(load: Load, seconds: float) -> Figures:
    """Those of the records that were acknowledged since the last window. It lasts until there is one."""
    deadline = time.monotonic() + 60
    while not (seen := keyed.window(load, seconds))["count"]:
        assert time.monotonic() < deadline, "the producer gets no acknowledgement"
    return {"p50 ms": seen["p50"] * 1e3, "p99 ms": seen["p99"] * 1e3}


def window_seconds(scale: float, repetitions: int) -> float:
    return SECONDS * scale / repetitions


def named(prefix: str, figures: Figures) -> Figures:
    return {f"{prefix}: {name}": value for name, value in figures.items()}


def joined(*parts: list[Figures]) -> list[Figures]:
    """The first windows of all parts become the first repetition, and so on. A part may have fewer windows."""
    series: list[Figures] = [{} for _ in range(max(map(len, parts)))]
    for part in parts:
        for figures, window in zip(series, part, strict=False):
            figures |= window
    return series


def separate_loads(run_load: Callable[[Any, float], Figures]) -> Run:
    """Each repetition is a load of its own, and not a window of one load."""
    return lambda broker, scale, repetitions: [run_load(broker, scale) for _ in range(repetitions)]


def is_ottla(broker: Any) -> bool:
    return bool(nodes_of(broker)[0].kind == "ottla")


class Metrics:
    """One scrape of all of Ottla's nodes."""

    def __init__(self, broker: Any) -> None:
        self.lines: list[str] = []
        for node in nodes_of(broker):
            url = json.loads(node.ports_file.read_text())["http_url"]
            with urllib.request.urlopen(f"{url}/metrics", timeout=60) as page:
                self.lines += page.read().decode().splitlines()

    def total(self, prefix: str) -> float:
        """The sum of all series whose name and labels begin this way."""
        values = [float(line.rpartition(" ")[2]) for line in self.lines if line.startswith(prefix)]
        assert values, f"no node has the metric {prefix}"
        return sum(values)

    def requests(self, api: str = "") -> float:
        return self.total("kafka_network_requestmetrics_requests_total" + (f'{{request="{api}"' if api else ""))


def impairments(broker: Any) -> Figures:
    """Kafka has no such state."""
    count = sum(node.log.read_text().count("log directory impaired") for node in nodes_of(broker))
    return {"times that a disk counted as impaired": count} if is_ottla(broker) else {}


def with_live_topic(broker: Any, scale: float) -> None:
    with unlimited(broker):
        create(broker, "live", LIVE_PARTITIONS)


def warm_up(broker: Any, scale: float) -> None:
    rate = LIVE_RATE * (5 if len(nodes_of(broker)) == 1 else 1)
    with unlimited(broker), go_load(broker, "steady-records", "live", LIVE_PARTITIONS, rate) as load:
        keyed.window(load, 2 * scale)


def scenario(number: str, title: str, run: Run, **more: Any) -> Scenario:
    usual: dict[str, Any] = {
        "prepare": with_live_topic,
        "warm_up": warm_up,
        "warm_up_seconds": 20,
        "settings": HAS_METRICS,
        "without": ("Ottla relaxed", "Kafka flush=1"),
        "has_limited_disk": True,
    }
    return Scenario(number, title, run, is_series=True, is_production=True, **usual | more)


def scenario_of_cluster(number: str, title: str, run: Run, note: str, **more: Any) -> Scenario:
    usual = THREE_NODES | {"without": WITHOUT_KAFKA, "warm_up_seconds": 0, "note": f"{note} {KAFKA_LACKS_CPU}"}
    return scenario(number, title, run, **usual | more)
