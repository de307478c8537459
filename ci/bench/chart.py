"""Latency and throughput against the offered load, as an SVG file with one panel for each."""

import math
from collections.abc import Callable
from dataclasses import dataclass
from statistics import median

# By contestant and figure, as `load_curve.rising_load` names it: the values of the repetitions.
Results = dict[str, dict[str, list[float]]]
# By the offered MB/s: the values of the repetitions.
Line = dict[int, list[float]]

COLORS = {"Ottla": "#0b6bcb", "Kafka": "#c2570c"}
DASHED = "p50 ms"
WIDTH, HEIGHT = 700, 520
LEFT, RIGHT = 80, 540
TAKEN_STEP = 25


@dataclass(frozen=True)
class Panel:
    figures: tuple[str, ...]
    unit: str
    # The values of the grid's lines, from the bottom to the top.
    ticks: list[float]
    # The axis is linear in the result of this function.
    scale: Callable[[float], float]
    top: int
    bottom: int

    def y(self, value: float) -> int:
        least = self.scale(self.ticks[0])
        share = (self.scale(value) - least) / (self.scale(self.ticks[-1]) - least)
        return round(self.bottom - (self.bottom - self.top) * share)


def lines_of(results: Results, figures: tuple[str, ...]) -> dict[tuple[str, str], Line]:
    """The lines by contestant and figure."""
    lines: dict[tuple[str, str], Line] = {}
    for label in filter(results.__contains__, COLORS):
        for name, values in results[label].items():
            offered, _, figure = name.partition(" MB/s: ")
            if figure in figures:
                lines.setdefault((label, figure), {})[int(offered)] = values
    return lines


def values_of(results: Results, figures: tuple[str, ...]) -> list[float]:
    return [value for line in lines_of(results, figures).values() for values in line.values() for value in values]


def text(x: int, y: int, words: str, anchor: str) -> str:
    return f'<text x="{x}" y="{y}" text-anchor="{anchor}" fill="#333">{words}</text>'


def draw(panel: Panel, results: Results) -> list[str]:
    lines = lines_of(results, panel.figures)
    loads = sorted({offered for line in lines.values() for offered in line})
    x = {offered: round(LEFT + (RIGHT - LEFT) * offered / loads[-1]) for offered in loads}

    parts = [text(x[offered], panel.bottom + 18, str(offered), "middle") for offered in loads]
    for tick in panel.ticks:
        parts.append(f'<path d="M{LEFT} {panel.y(tick)}H{RIGHT}" stroke="#ddd"/>')
        parts.append(text(LEFT - 6, panel.y(tick) + 4, f"{tick:,g} {panel.unit}", "end"))

    for row, ((label, figure), line) in enumerate(lines.items(), 1):
        dashes = "5 4" if figure == DASHED else "none"
        stroke = f'fill="none" stroke="{COLORS[label]}" stroke-width="2" stroke-dasharray="{dashes}"'
        points = " ".join(f"{x[offered]},{panel.y(median(values))}" for offered, values in line.items())
        spreads = "".join(f"M{x[at]} {panel.y(min(values))}V{panel.y(max(values))}" for at, values in line.items())
        parts.append(f'<polyline points="{points}" {stroke}/>')
        parts.append(f'<path d="{spreads}" stroke="{COLORS[label]}"/>')

        legend_y = panel.top + 20 * row
        parts.append(f'<path d="M{RIGHT + 25} {legend_y}h28" {stroke}/>')
        parts.append(text(RIGHT + 60, legend_y + 4, f"{label}, {figure.split()[0]}", "start"))
    return parts


def against_offered_load(results: Results) -> str:
    latencies = ("p50 ms", "p99 ms")
    times = values_of(results, latencies)
    powers = range(math.floor(math.log10(min(times))), math.floor(math.log10(max(times))) + 2)
    latency = Panel(latencies, "ms", [10.0**power for power in powers], math.log10, top=20, bottom=280)

    rates = ("taken MB/s",)
    steps = range(int(max(values_of(results, rates)) / TAKEN_STEP) + 2)
    taken = Panel(rates, "MB/s", [TAKEN_STEP * step for step in steps], float, top=330, bottom=470)

    frame = f'viewBox="0 0 {WIDTH} {HEIGHT}" font-family="sans-serif" font-size="12"'
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {frame}>',
        f'<rect width="{WIDTH}" height="{HEIGHT}" fill="#fff"/>',
        *draw(latency, results),
        *draw(taken, results),
        text((LEFT + RIGHT) // 2, taken.bottom + 40, "Offered load, MB/s", "middle"),
    ]
    return "\n".join([*parts, "</svg>\n"])
