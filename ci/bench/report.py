"""Medians, spreads and ratios as Markdown."""

import re
from statistics import median

RATIOS = [
    ("Ottla", "Kafka"),
    ("Ottla", "Kafka flush=1"),
    ("Ottla relaxed", "Kafka"),
]
BEGIN = "<!-- benchmark: written by ci/bench/run -->"
END = "<!-- end of benchmark -->"
PRODUCTION_BEGIN = "<!-- production: written by ci/bench/run -->"
PRODUCTION_END = "<!-- end of production -->"
# The sections under production's conditions may be from several runs, so each has these facts of its own.
FACTS_OF_RUN = ("Command", "Commit", "Binary", "Limited disk")


def number(value):
    if value == 0:
        return "0"
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"


def spread(values):
    if len(values) == 1:
        return number(values[0])
    return f"{number(median(values))} [{number(min(values))}-{number(max(values))}]"


def ratio(figure, ours, theirs):
    """How many times better ours is."""
    first, second = median(ours), median(theirs)
    # Of a rate more is better, of everything else less.
    if not figure.endswith(("/s", "/CPU-s", "/flush")):
        first, second = second, first
    return f"{number(first / second)}x" if second else "-"


def by_figure(repetitions: list[dict[str, float]]) -> dict[str, list[float]]:
    return {figure: [figures[figure] for figures in repetitions] for figure in repetitions[0]}


def table(results):
    """`results`: contestant -> figure -> values of the repetitions."""
    labels = list(results)
    pairs = [(ours, theirs) for ours, theirs in RATIOS if ours in results and theirs in results]
    head = ["", *labels, *(f"{ours} / {theirs}" for ours, theirs in pairs)]
    lines = ["| " + " | ".join(head) + " |", "|---" * len(head) + "|"]
    for figure in results[labels[0]]:
        cells = [figure, *(spread(results[label][figure]) if figure in results[label] else "" for label in labels)]
        for ours, theirs in pairs:
            cells.append(ratio(figure, results[ours][figure], results[theirs][figure]) if figure in results[theirs] else "")
        lines.append("| " + " | ".join(cells) + " |")
    return "\n".join(lines)


LIMITED_DISK = """\
- **The limited disk** has the rates of the base of AWS's gp3. An operation has at most 256 KiB, up to 64 are under way, and they end in the order of their arrival.
  A rate that was not used can be made up for within 0.1 s, and there is no write cache. The emulation shares the cores, too, and was not compared with a real volume."""

METHOD = f"""\
- **Contestants.** Ottla with its defaults acknowledges after the fsync. Kafka is Apache Kafka 4.4.0 as it ships, with a 1 GB heap: it
  acknowledges before the fsync. Where they take part, "Ottla relaxed" does not wait for the fsync, and "Kafka flush=1" does.
- **Load.** The brokers run in turn, with the same client: franz-go for keyed records, groups, transactions and compaction, librdkafka for the rest.
  The client and all nodes share the machine's cores, so the broker's CPU time says more than the throughput.
{LIMITED_DISK}
- **Keyed records** have 1 KB and acks=all. Their repetitions are windows of 7 s in one load. A latency runs from when a record is due until its
  acknowledgement. The figures of the device are for one copy, over the whole load and a sync after it. Before the load of 1,000 partitions,
  a single node gets 200 MB that are not measured, so Ottla's journal has its full size. It writes more while it grows.
- **Warm-up.** Each table says what ran in the same process before the measurement.
- **Figures.** Median [least-most] of the repetitions; a number alone is a single measurement. A ratio above 1x is better for Ottla.
  CPU-s/GB is the broker's CPU seconds for a gigabyte of records, MiB its resident memory, us microseconds.

A scenario's number is its name on the command line: `ci/bench/run 1 4`. [ci/README.md](../ci/README.md#benchmark) has the options.
"""


def facts_table(facts):
    return "\n".join(["| | |", "|---|---|", *(f"| {name} | {value} |" for name, value in facts.items())])


def document(facts, sections):
    return "\n".join([facts_table(facts), "", METHOD, *sections])


PRODUCTION_METHOD = f"""\
{LIMITED_DISK}
- **Conditions.** Each node has the limited disk, whose limits are lifted while a scenario is prepared and warmed up. Brokers and controllers reach
  each other through a relay that adds the round trip between zones. Clients have no delay.
- **The live producer** is franz-go. It sends 1,000 records of 1 KB a second into 30 partitions, with acks=all.
- **Bulk work** has blank records of 245 KB, so the clients leave the cores to the brokers.
- **Repetitions** are consecutive windows of one load, which lasts 6 to 21 s. The p99 of the whole load is at most the largest in the brackets.
"""


def with_production(page: str, facts: dict[str, str], new: dict[str, str], order: list[str]) -> str:
    """The page with these sections, by the numbers of their scenarios. It keeps the others."""
    if PRODUCTION_BEGIN not in page:
        page = page.replace(END, f"{END}\n\n{PRODUCTION_BEGIN}\n{PRODUCTION_END}")
    before, _, rest = page.partition(PRODUCTION_BEGIN)
    old, _, after = rest.partition(PRODUCTION_END)

    sections = {text.partition(".")[0]: f"### {text.strip()}\n" for text in re.split(r"(?m)^### ", old)[1:]}
    origin = " ".join(f"{name}: {facts[name]}." for name in FACTS_OF_RUN)
    sections |= {number: f"#{section}\n{origin}\n" for number, section in new.items()}

    machine = facts_table({name: value for name, value in facts.items() if name not in FACTS_OF_RUN})
    parts = [PRODUCTION_BEGIN, "## Production's conditions\n", f"{machine}\n", PRODUCTION_METHOD]
    parts += [sections[number] for number in order if number in sections]
    return before + "\n".join([*parts, PRODUCTION_END]) + after


HEADLINES = [
    ("1", "MB/s", "Produce 1 KB records: MB/s"),
    ("1", "CPU-s/GB", "The same: broker CPU seconds per GB"),
    ("3", "requests/s", "One record per request, 16 producers: requests per second"),
    ("15", "10 at once: transactions/s", "Transactions per second, 10 producers"),
    ("20", "MB/s", "Three replicas: MB/s"),
    ("20", "CPU-s/GB", "The same: CPU seconds of all brokers per GB"),
    ("5", "p50 ms", "One partition: median latency from producer to consumer, ms"),
    ("5", "p99 ms", "The same: p99, ms"),
    ("30", "1,000: p50 ms", "Keyed records into 1,000 partitions on a disk with a cloud's limits: median latency, ms"),
    ("30", "1,000: p99 ms", "The same: p99, ms"),
    ("30", "1,000: device bytes/byte", "The same: bytes written for each byte of records"),
    ("7", "at rest MiB", "Memory at rest, MiB"),
    ("7", "start ms", "Start to the first answer, ms"),
]


def with_headlines(readme, measured):
    """The README with the rows of this run alone. `measured`: the results by the numbers of their scenarios."""
    lines = ["| | Ottla, with fsync | Kafka as it ships, without |", "|---|---|---|"]
    for scenario, figure, title in HEADLINES:
        results = measured.get(scenario, {})
        if "Ottla" in results and "Kafka" in results:
            cells = [number(median(results[label][figure])) for label in ("Ottla", "Kafka")]
            lines.append("| " + " | ".join([title, *cells]) + " |")
    return with_generated(readme, "\n".join(lines))


def with_generated(page: str, text: str) -> str:
    """The page with `text` between its two markers."""
    return "\n".join([page[: page.index(BEGIN)] + BEGIN, text, page[page.index(END) :]])
