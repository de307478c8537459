"""Writes docs/benchmark.md, its chart and the table in README.md from results.json.

That file keeps the values of each scenario on the page, so a run can replace one scenario and leave the others.
`ci/python ci/bench/page.py` writes the three again without measuring, after a change of the texts in this file.
"""

import json
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import median

import chart
import report
from brokers import ROOT
from chart import Results
from publishing import REPETITIONS_MIN

# The scenarios of the page, in its order.
SCENARIOS = ["1", "5", "7", "19", "20", "30", "32", "40", "42", "43"]
WITH_RELAXED = ["5"]
CHARTED = "32"

RESULTS = "ci/bench/results.json"
PAGE = "docs/benchmark.md"
CHART = "docs/latency.svg"
README = "README.md"
WRITTEN = [RESULTS, PAGE, CHART, README]

BEGIN = "<!-- benchmark: written by ci/bench/run -->"
END = "<!-- end of benchmark -->"
# These facts differ between two runs of one binary on one machine. That of the disk has a measured time.
FACTS_OF_RUN = ("Command", "Commit", "Disk")

METHOD = """\
- **Contestants.** Ottla with its defaults acknowledges after the fsync, and "Ottla relaxed" before it. Kafka is Apache Kafka 4.4.0 as it ships, with a 1 GB heap,
  and acknowledges before the fsync. The brokers run in turn. The clients and all nodes share the machine's cores, so the broker's CPU time says more than the throughput.
- **Runs.** Each figure is the median [least-most] of at least three runs. A run is a load of its own with new clients, and not a window of a longer load.
  The runs of a scenario share their broker processes, which unmeasured loads have warmed up. Only scenario 7 starts a new process for each run.
- **Clients.** Producers use acks=all. Scenarios 1 to 20 use librdkafka, 32 has producers of its own, and the others use franz-go.
  Except in scenario 5, a latency runs from when a record is due until its acknowledgement.
- **Records.** Keyed records have 1 KB, and spread over all partitions. The live producer sends 1,000 of them a second into 30 partitions.
  Bulk work has blank records of 245 KB, so its clients leave the cores to the brokers.
- **Disks.** Scenarios 1 to 20 use the machine's disk. From 30 on, each node has the limited disk, an emulation with the rates of the base of AWS's gp3.
  An operation has at most 256 KiB, up to 64 are under way, and they end in the order of their arrival. A rate that was not used can be made up for within 0.1 s,
  and there is no write cache. The emulation shares the cores, too, and was not compared with a real volume.
- **Network.** In scenarios 42 and 43, the nodes reach each other through a relay that adds the round trip between zones. Nothing else has a delay.
- **Units.** A ratio above 1x is better for Ottla. CPU-s/GB is the broker's CPU seconds for a gigabyte of records, MiB its resident memory, and us microseconds.
"""


@dataclass(frozen=True)
class Headline:
    scenario: str
    figure: str
    title: str


KEYED = "Keyed records into 1,000 partitions on a disk with a cloud's limits"
HEADLINES = [
    Headline("1", "MB/s", "Produce 1 KB records: MB/s"),
    Headline("1", "CPU-s/GB", "The same: broker CPU seconds per GB"),
    Headline("20", "MB/s", "Three replicas: MB/s"),
    Headline("20", "CPU-s/GB", "The same: CPU seconds of all brokers per GB"),
    Headline("5", "p50 ms", "One partition: median latency from producer to consumer, ms"),
    Headline("5", "p99 ms", "The same: p99, ms"),
    Headline("30", "1,000: p50 ms", f"{KEYED}: median latency, ms"),
    Headline("30", "1,000: p99 ms", "The same: p99, ms"),
    Headline("32", "device bytes/byte", "The same under heavy loads: bytes written for each byte of records"),
    Headline("7", "at rest MiB", "Memory at rest, MiB"),
    Headline("7", "start ms", "Start to the first answer, ms"),
]


@dataclass(frozen=True)
class Measurement:
    title: str
    note: str
    # The run, the binary and the machine.
    facts: dict[str, str]
    results: Results


def load(root: Path) -> dict[str, Measurement]:
    """The measurements by the numbers of their scenarios."""
    path = root / RESULTS
    stored = json.loads(path.read_text()) if path.exists() else {}
    return {number: Measurement(**fields) for number, fields in stored.items()}


def publish(number: str, measurement: Measurement, root: Path = ROOT) -> None:
    """Replaces one scenario, and keeps the others."""
    assert number in SCENARIOS, f"scenario {number} is not on the page"
    known = load(root) | {number: measurement}
    stored = {each: asdict(known[each]) for each in SCENARIOS if each in known}
    (root / RESULTS).write_text(json.dumps(stored, indent=1) + "\n")
    write(root)


def write(root: Path) -> None:
    measurements = load(root)
    replace_generated(root / PAGE, document(measurements))
    replace_generated(root / README, headlines(measurements))
    if CHARTED in measurements:
        (root / CHART).write_text(chart.against_offered_load(measurements[CHARTED].results))


def replace_generated(path: Path, text: str) -> None:
    old = path.read_text()
    path.write_text("\n".join([old[: old.index(BEGIN)] + BEGIN, text, old[old.index(END) :]]))


def document(measurements: dict[str, Measurement]) -> str:
    """The statement of the method has the facts of the run that measured the most scenarios."""
    runs = [measurement.facts for measurement in measurements.values()]
    facts = max(runs, key=runs.count)
    sections = [section(number, measurement, facts) for number, measurement in measurements.items()]
    return "\n".join(["## Method and hardware\n", f"{report.facts_table(facts)}\n", METHOD, *sections])


def section(number: str, measurement: Measurement, facts_of_page: dict[str, str]) -> str:
    paragraphs = [f"## {number}. {measurement.title}", measurement.note, report.table(repeated(measurement.results))]
    if number == CHARTED:
        paragraphs.append(f"![The medians of the table as lines, and their spreads as bars]({Path(CHART).name})")

    differing = {name: value for name, value in measurement.facts.items() if value != facts_of_page.get(name)}
    if differing.keys() - FACTS_OF_RUN:
        origin = " ".join(f"{name}: {value}." for name, value in differing.items())
        paragraphs.append(f"This scenario is from another run. {origin}")
    return "\n\n".join(filter(None, paragraphs)) + "\n"


def repeated(results: Results) -> Results:
    """Leaves out the figures that have too few values for a median and a spread."""
    return {
        label: {figure: values for figure, values in figures.items() if len(values) >= REPETITIONS_MIN}
        for label, figures in results.items()
    }


def headlines(measurements: dict[str, Measurement]) -> str:
    lines = ["| | Ottla, with fsync | Kafka as it ships, without |", "|---|---|---|"]
    for headline in HEADLINES:
        if measurement := measurements.get(headline.scenario):
            medians = [median(measurement.results[label][headline.figure]) for label in ("Ottla", "Kafka")]
            lines.append("| " + " | ".join([headline.title, *map(report.number, medians)]) + " |")
    return "\n".join(lines)


if __name__ == "__main__":
    write(ROOT)
