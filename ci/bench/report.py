"""Medians, spreads and ratios as Markdown."""

import re
from statistics import median

RATIOS = [
    ("Ottla", "Kafka"),
    ("Ottla", "Kafka flush=1"),
    ("Ottla relaxed", "Kafka"),
    ("Ottla", "limit durable"),
    ("Ottla relaxed", "limit relaxed"),
]
END = "<!-- end of benchmark -->"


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
    if not figure.endswith(("/s", "/CPU-s")):
        first, second = second, first
    return f"{number(first / second)}x" if second else "-"


def table(results):
    """`results`: contestant -> figure -> values of the repetitions."""
    labels = list(results)
    pairs = [(ours, theirs) for ours, theirs in RATIOS if ours in results and theirs in results]
    head = ["", *labels, *(f"{ours} / {theirs}" for ours, theirs in pairs)]
    lines = ["| " + " | ".join(head) + " |", "|---" * len(head) + "|"]
    for figure in results[labels[0]]:
        cells = [figure, *(spread(results[label][figure]) for label in labels)]
        for ours, theirs in pairs:
            cells.append(ratio(figure, results[ours][figure], results[theirs][figure]))
        lines.append("| " + " | ".join(cells) + " |")
    return "\n".join(lines)


def sections(page):
    """By the numbers of their scenarios."""
    return {part[3:].partition(".")[0]: part for part in re.split(r"\n(?=## )", page)[1:]}


def document(facts, sections):
    parts = [
        "# Benchmark\n",
        f"By `ci/bench/run`: {', '.join(f'{name} {value}' for name, value in facts.items())}; Apache Kafka 4.4.0 with a "
        "1 GB heap, as it ships and with `log.flush.interval.messages=1`; Ottla durable (its default) and relaxed.\n",
        "Both brokers in turn on the same machine, driven by the same client: franz-go for coordinators, else librdkafka. "
        "Median [least-most] of the repetitions after the first; a number alone is a single measurement. "
        "A ratio above 1x is better for Ottla.\n",
    ]
    return "\n".join(parts + sections)


SHORT = [
    ("1", "CPU-s/GB", "Produce 1 KB: broker CPU, s/GB"),
    ("1", "MB/s", "Produce 1 KB: MB/s"),
    ("2", "CPU-s/M msg", "Produce 100 B: broker CPU, s per M"),
    ("3", "requests/s", "One record a request, 16 producers: requests/s"),
    ("3", "CPU us/request", "the same: broker CPU, us a request"),
    ("4", "CPU-s/GB", "Catch-up read: broker CPU, s/GB"),
    ("5", "p50 ms", "End to end: p50, ms"),
    ("5", "p99 ms", "End to end: p99, ms"),
    ("6", "first records s", "First records into 1000 new partitions, s"),
    ("8", "at rest MiB", "Memory at rest, MiB"),
    ("8", "start ms", "Start to first answer, ms"),
    ("9", "to first answer ms", "Restart after kill -9 with 10 GB, ms"),
    ("11", "commits/s", "Offset commits of 64 clients, per second"),
    ("15", "10 at once: transactions/s", "Transactions of 10 producers, per second"),
    ("20", "CPU-s/GB", "Three replicas: CPU of all brokers, s/GB"),
    ("21", "kill -9: median pause s", "Pause of a producer after kill -9 of its leader, s"),
]
SHORT_LABELS = ["Ottla", "Kafka", "Kafka flush=1"]


def cell(result, label, figure):
    return number(median(result[label][figure])) if label in result else "-"


def with_rows(readme, scenario, results):
    """The README with what one scenario has measured."""
    for _, figure, title in (row for row in SHORT if row[0] == scenario):
        row = "| " + " | ".join([title, *(cell(results, label, figure) for label in SHORT_LABELS)]) + " |"
        readme, replaced = re.subn(rf"^\| {re.escape(title)} \|.*$", row, readme, flags=re.M)
        if not replaced:
            readme = readme.replace(END, f"{row}\n{END}")
    return readme
