"""Keyed records into 1,000 partitions on the limited disk: at a high rate, from other clients, and without a warm-up."""

import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import kafka_jars
import keyed
import production
from latency import Figures
from production import Load, impairments, joined, latencies, named, running, unlimited, window_seconds
from scenarios import Scenario, no_warm_up

HERE = Path(__file__).parent
PARTITIONS = 1000
RATE = 5000
HIGH_RATE = 40_000
# At the high rate, this takes Ottla's journal to its full size.
BURST_SECONDS = 5
# The device's bytes are right only over several writebacks of the journal.
HIGH_RATE_SECONDS = 21
# Java's client is slow until its code is compiled.
JAVA_LEAD_IN_SECONDS = 8
FIRST_MINUTE = {"the first 10 s": 10, "the next 20 s": 20, "the last 30 s": 30}


@dataclass(frozen=True)
class Variant:
    name: str
    settings: tuple[str, ...] = ()
    producers: int = 1


IDEMPOTENT = [Variant("idempotent")]
TUNED = [
    Variant("`linger.ms=0`", ("linger.ms=0",)),
    Variant("`linger.ms=100`", ("linger.ms=100",)),
    Variant("four producers that divide the partitions", producers=4),
    Variant("`enable.idempotence=false`", ("enable.idempotence=false",)),
]


def with_topic(broker: Any, scale: float) -> None:
    with unlimited(broker):
        production.create(broker, "load", PARTITIONS)


def burst(broker: Any, scale: float) -> None:
    with unlimited(broker), production.go_load(broker, "steady-records", "load", PARTITIONS, HIGH_RATE) as load:
        keyed.window(load, BURST_SECONDS * scale)


def high_rate(broker: Any, scale: float, repetitions: int) -> list[Figures]:
    series = keyed.measure(broker, PARTITIONS, HIGH_RATE, HIGH_RATE_SECONDS * scale / repetitions, repetitions)
    return joined(series, [impairments(broker)])


def with_flushes(broker: Any, load: Load, seconds: float, repetitions: int) -> list[Figures]:
    """A scrape of many partitions delays the node, so there is none between the windows."""
    if not production.is_ottla(broker):
        keyed.window(load, 0)
        return [latencies(load, seconds) for _ in range(repetitions)]

    before = production.Metrics(broker)
    keyed.window(load, seconds / 4)
    series = [latencies(load, seconds) for _ in range(repetitions)]
    after = production.Metrics(broker)

    flushes = after.total("ottla_fsync_seconds_count") - before.total("ottla_fsync_seconds_count")
    return joined(series, [{"requests/flush": (after.requests("Produce") - before.requests("Produce")) / flushes}])


def java(broker: Any, scale: float, repetitions: int) -> list[Figures]:
    with running(kafka_jars.java("server", str(HERE / "KeyedJava.java"), broker.address, "load", RATE)) as load:
        keyed.window(load, JAVA_LEAD_IN_SECONDS * scale)
        return with_flushes(broker, load, window_seconds(scale, repetitions), repetitions)


def librdkafka(variants: list[Variant], share_of_time: float) -> production.Run:
    def run(broker: Any, scale: float, repetitions: int) -> list[Figures]:
        parts = []
        for variant in variants:
            arguments = [broker.address, "load", PARTITIONS, RATE, variant.producers, *variant.settings]
            with running([sys.executable, HERE / "keyed_librdkafka.py", *map(str, arguments)]) as load:
                keyed.window(load, production.LEAD_IN_SECONDS * scale)
                series = with_flushes(broker, load, window_seconds(scale, repetitions) * share_of_time, repetitions)
            parts.append([named(variant.name, figures) for figures in series])
        return joined(*parts)

    return run


def first_minute(broker: Any, scale: float, repetitions: int) -> list[Figures]:
    figures: Figures = {}
    with production.go_load(broker, "steady-records", "load", PARTITIONS, RATE) as load:
        for name, seconds in FIRST_MINUTE.items():
            figures |= named(name, latencies(load, seconds * scale))
    return [figures | impairments(broker)]


def restarted(broker: Any, scale: float) -> None:
    with_topic(broker, scale)
    burst(broker, scale)
    with unlimited(broker):
        broker.stop()
    broker.start()


def scenario(number: str, title: str, run: production.Run, **more: Any) -> Scenario:
    usual: dict[str, Any] = {"prepare": with_topic, "warm_up": burst}
    return production.scenario(number, title, run, **usual | more)


COLD: dict[str, Any] = {
    "warm_up": no_warm_up,
    "warm_up_seconds": 0,
    "note": "Only one record for each partition precedes the minute.",
}
FLUSHES = "The requests for each flush are Ottla's own count."

SCENARIOS = [
    scenario("44", "Keyed records, 40 MB/s, 1,000 partitions", high_rate),
    scenario("45", "Keyed records from Java, 5,000/s, 1,000 partitions", java, note=FLUSHES),
    scenario("46", "The same from an idempotent librdkafka", librdkafka(IDEMPOTENT, 1), note=FLUSHES),
    scenario("46a", "An idempotent librdkafka with one change at a time", librdkafka(TUNED, 0.5), note=FLUSHES),
    scenario("47", "The first minute of keyed records, 5,000/s, in 1,000 new partitions", first_minute, **COLD),
    scenario("47a", "The first minute after a clean restart", first_minute, prepare=restarted, **COLD),
]
