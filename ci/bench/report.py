"""Medians, spreads and ratios as Markdown."""

from statistics import median

RATIOS = [
    ("Ottla", "Kafka"),
    ("Ottla", "Kafka flush=1"),
    ("Ottla relaxed", "Kafka"),
]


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


def facts_table(facts):
    return "\n".join(["| | |", "|---|---|", *(f"| {name} | {value} |" for name, value in facts.items())])
