"""Latency against partitions as an SVG file, with both axes logarithmic."""

import math
from statistics import median

# By contestant and figure, as `keyed.against_partitions` names it: the values of the repetitions.
Results = dict[str, dict[str, list[float]]]

COLORS = {"Ottla": "#0b6bcb", "Ottla relaxed": "#2e9e6b", "Kafka": "#c2570c"}
DASHES = {"p99 ms": "none", "p50 ms": "5 4"}
LEFT, RIGHT, TOP, BOTTOM = 60, 500, 20, 280


def position(value: float, least: float, most: float, first: int, last: int) -> int:
    return round(first + (last - first) * math.log(value / least) / math.log(most / least))


def text(x: int, y: int, words: str, anchor: str, color: str = "#333") -> str:
    return f'<text x="{x}" y="{y}" text-anchor="{anchor}" fill="{color}">{words}</text>'


def latency_against_partitions(results: Results) -> str:
    lines: dict[tuple[str, str], dict[int, float]] = {}
    for label in filter(results.__contains__, COLORS):
        for figure, values in results[label].items():
            count, name = figure.split(": ")
            if name in DASHES:
                lines.setdefault((label, name), {})[int(count.replace(",", ""))] = median(values)

    counts = sorted({count for line in lines.values() for count in line})
    times = [ms for line in lines.values() for ms in line.values()]
    decades = [10.0**power for power in range(math.floor(math.log10(min(times))), int(math.log10(max(times))) + 2)]

    def x(count: int) -> int:
        return position(count, counts[0], counts[-1], LEFT, RIGHT)

    def y(ms: float) -> int:
        return position(ms, decades[0], decades[-1], BOTTOM, TOP)

    parts = ['<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 700 330" font-family="sans-serif" font-size="12">']
    parts.append('<rect width="700" height="330" fill="#fff"/>')
    for ms in decades:
        parts.append(f'<path d="M{LEFT} {y(ms)}H{RIGHT}" stroke="#ddd"/>')
        parts.append(text(LEFT - 6, y(ms) + 4, f"{ms:g} ms", "end"))
    parts += [text(x(count), BOTTOM + 18, f"{count:,}", "middle") for count in counts]
    parts.append(text((LEFT + RIGHT) // 2, BOTTOM + 40, "Partitions", "middle"))

    for row, ((label, name), line) in enumerate(lines.items()):
        stroke = f'fill="none" stroke="{COLORS[label]}" stroke-width="2" stroke-dasharray="{DASHES[name]}"'
        points = " ".join(f"{x(count)},{y(ms)}" for count, ms in line.items())
        legend_y = TOP + 20 * (row + 1)
        parts.append(f'<polyline points="{points}" {stroke}/>')
        parts.append(f'<path d="M{RIGHT + 25} {legend_y}h28" {stroke}/>')
        parts.append(text(RIGHT + 60, legend_y + 4, f"{label}, {name.removesuffix(' ms')}", "start"))
    return "\n".join([*parts, "</svg>\n"])
