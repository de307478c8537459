"""What a single record costs: round trips, system calls, and its latency beside many idle consumers."""

import contextlib
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import batches
import keyed
import latency
import production
import wire
from clusters import leaders
from latency import Figures
from production import Metrics, joined, named, unlimited, window_seconds
from scenarios import Measured, nodes_of

PRODUCE = 9
# The correlation id, and the empty tags.
RESPONSE_HEADER_BYTES = 5
# All threads are asleep again before the next record, also under strace.
PAUSE_SECONDS = 0.02
IDLE_CONSUMERS = (600, 1200)
IDLE_PARTITIONS = 100
# The default of librdkafka and Java.
FETCH_WAIT_MS = 500
RATE_BESIDE_IDLE = 200


def with_one_partition(broker: Any, scale: float) -> None:
    with unlimited(broker):
        production.create(broker, "load", 1)


@contextlib.contextmanager
def sender(broker: Any) -> Iterator[Callable[[], float]]:
    """A function that writes one record of 1 KB with acks=all, and returns the milliseconds until its answer."""
    nodes = nodes_of(broker)
    leader = nodes[leaders(nodes[0], "load")[0] - 1] if len(nodes) > 1 else nodes[0]

    records = batches.batch([bytes(keyed.RECORD_BYTES)], timestamp=int(time.time() * 1000))
    topics = [{"name": "load", "partition_data": [{"index": 0, "records": records}]}]
    body = wire.encode("Produce", PRODUCE, {"acks": -1, "timeout_ms": 30_000, "topic_data": topics})
    request = wire.request_header(wire.APIS["Produce"].key, PRODUCE, 0, "bench", True) + body

    def send() -> float:
        began = time.monotonic()
        connection.send_frame(request)
        response = connection.receive_frame()
        took = time.monotonic() - began

        [topic] = wire.decode("Produce", PRODUCE, response[RESPONSE_HEADER_BYTES:])["responses"]
        assert topic["partition_responses"][0]["error_code"] == 0, topic
        return took * 1000

    with contextlib.closing(wire.Connection(leader.address, timeout=60)) as connection:
        yield send


def send_for(send: Callable[[], float], seconds: float, pause_seconds: float = 0) -> list[float]:
    milliseconds = [send()]
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        if pause_seconds:
            time.sleep(pause_seconds)
        milliseconds.append(send())
    return milliseconds


def warm_up(broker: Any, scale: float) -> None:
    with unlimited(broker), sender(broker) as send:
        send_for(send, 2 * scale)


def one_after_another(cluster: Any, scale: float, repetitions: int) -> list[Figures]:
    before = Metrics(cluster) if production.is_ottla(cluster) else None
    with sender(cluster) as send:
        windows = [send_for(send, window_seconds(scale, repetitions)) for _ in range(repetitions)]

    series = [{name: latency.percentiles(window)[name] for name in ("p50 ms", "p99 ms")} for window in windows]
    if not before:
        return series

    after = Metrics(cluster)
    records = sum(map(len, windows))
    fetches = after.requests("Fetch") - before.requests("Fetch")
    others = after.requests() - before.requests() - fetches - records
    return joined(series, [{"fetches/record": fetches / records, "other requests/record": others / records}])


@contextlib.contextmanager
def traced(node: Any, summary: Path) -> Iterator[None]:
    command = ["strace", "--follow-forks", "--summary-only", "--summary-columns=calls", f"--output={summary}"]
    with subprocess.Popen([*command, f"--attach={node.process.pid}"], stderr=subprocess.PIPE, text=True) as strace:
        try:
            first_line = strace.stderr.readline() if strace.stderr else ""
            assert "attached" in first_line, first_line
            yield
        finally:
            strace.send_signal(signal.SIGINT)
            strace.communicate()


def total_calls(summary: Path) -> int:
    count, name = summary.read_text().splitlines()[-1].split()
    assert name == "total", f"{summary} is no summary of strace"
    return int(count)


def system_calls(broker: Any, scale: float, repetitions: int) -> list[Figures]:
    summaries = [node.directory / "strace" for node in nodes_of(broker)]
    series = []
    for _ in range(repetitions):
        with sender(broker) as send, contextlib.ExitStack() as tracing:
            for node, summary in zip(nodes_of(broker), summaries, strict=True):
                tracing.enter_context(traced(node, summary))
            records = len(send_for(send, window_seconds(scale, repetitions) / 2, PAUSE_SECONDS))

        calls = [total_calls(summary) / records for summary in summaries]
        busiest = {"of those on the busiest node": max(calls)} if len(calls) > 1 else {}
        series.append({"system calls/record": sum(calls), **busiest})
    return series


def with_idle_topic(broker: Any, scale: float) -> None:
    with unlimited(broker):
        production.create(broker, "load", 1)
        production.create(broker, "idle", IDLE_PARTITIONS)


def warm_up_fetches(broker: Any, scale: float) -> None:
    with production.go_load(broker, "idle-consumers", "idle", 20, 10):
        warm_up(broker, scale)


def beside_idle_consumers(broker: Any, scale: float, repetitions: int) -> list[Figures]:
    seconds = max(1, round(production.SECONDS * scale / 2))
    parts = []
    for count in IDLE_CONSUMERS:
        with production.go_load(broker, "idle-consumers", "idle", count, FETCH_WAIT_MS) as idle:
            keyed.window(idle, 2 * FETCH_WAIT_MS / 1000)
            with Measured(broker) as used:
                milliseconds = [record.ms for record in latency.deliver(broker, RATE_BESIDE_IDLE, seconds)]
            whole = {"idle fetches/s": keyed.window(idle, 0)["rate"], "% of a core": 100 * used.cpu / used.seconds}

        length = len(milliseconds) // repetitions
        windows = [latency.percentiles(milliseconds[at * length :][:length]) for at in range(repetitions)]
        series = joined([{name: window[name] for name in ("p50 ms", "p99 ms")} for window in windows], [whole])
        parts.append([named(f"{count:,}", figures) for figures in series])
    return joined(*parts)


ONE_PARTITION: dict[str, Any] = {"prepare": with_one_partition, "warm_up": warm_up}
TRACED: dict[str, Any] = {
    "without": production.WITHOUT_KAFKA,
    "warm_up_seconds": 0,
    "note": "A record follows 20 ms after the last answer. strace counts all calls of all nodes, also those of timers.",
}

SCENARIOS = [
    production.scenario(
        "48",
        "Three nodes: one record after another",
        one_after_another,
        note="The requests are Ottla's own count for all nodes. It leaves out the followers' one-way acknowledgements.",
        **ONE_PARTITION | production.THREE_NODES,
    ),
    production.scenario("49", "System calls for a lone record", system_calls, **ONE_PARTITION | TRACED),
    production.scenario(
        "49a",
        "Three nodes: system calls for a lone record",
        system_calls,
        **ONE_PARTITION | TRACED | production.THREE_NODES,
    ),
    production.scenario(
        "50",
        "From a producer to a consumer, beside many idle consumers",
        beside_idle_consumers,
        prepare=with_idle_topic,
        warm_up=warm_up_fetches,
        note=f"Each row begins with their number. Each waits on {IDLE_PARTITIONS} partitions, without a fetch session.",
    ),
]
