"""What `ottla chaos` finds and costs, and how soon the fixture for pytest has a node.

OTTLA=BINARY ci/python ci/bench/programs.py [fixture] [seeds] [bugs] [twins] [--jobs N] [--replays N] [--only PATTERN]
"""

import argparse
import importlib
import re
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest import mock

from brokers import ROOT
from commands import BINARY

sys.path[:0] = [str(ROOT / "ci/programs"), str(ROOT / "deploy/python")]
cases = importlib.import_module("cases")
cluster = importlib.import_module("ottla.cluster")

STARTS = 30
TWIN_SEEDS = 200
# It starts at once and has short timers, so a seed's time is mostly that of `ottla chaos`.
QUICK_TWIN = "go-ordered"


def search(twin: str, *flags: str, bug: str | None = None) -> Any:
    with tempfile.TemporaryDirectory() as folder:
        cases.write_inputs(Path(folder))
        return cases.search(Path(folder), twin, *flags, bug=bug, code=None)


def fixture(_options: argparse.Namespace) -> None:
    for nodes in (1, 3):
        times_ms = []
        for _ in range(STARTS):
            with mock.patch.object(cluster, "binary", lambda: BINARY):
                began = time.perf_counter()
                with cluster.Cluster(nodes):
                    times_ms.append(1000 * (time.perf_counter() - began))
        print(f"{nodes} nodes: median {statistics.median(times_ms):.0f} ms, slowest {max(times_ms):.0f} ms")


def seeds(_options: argparse.Namespace) -> None:
    """A default run of a small program."""
    cases.TWINS[QUICK_TWIN].command()
    began = time.perf_counter()
    runs = search(QUICK_TWIN)["runs"]
    seconds = time.perf_counter() - began

    for run in runs:
        print(f"{run['seconds']:5.2f} s  {run['result']}: {run['faults'][0]['text']}")
    print(f"median {statistics.median(run['seconds'] for run in runs):.2f} s, with the program's own time")
    print(f"{seconds:.0f} s for the whole command")


def bugs(options: argparse.Namespace) -> None:
    def is_found(bug: Any) -> bool:
        flags = ["--seeds=20", f"--replays={options.replays}", "--shrink-time=0s"]
        report = search(bug.twin, *flags, bug=bug.name)
        result = report["summary"]
        if found := report["violation"]:
            result = f"seed {found['seed']}, {found['replays_failed']} of {found['replays']} replays"
            if found["kind"] != bug.kind or bug.advice not in found["mistake"]:
                result += f", but explained as {found['kind']}: {found['mistake']}"
        print(f"{bug.twin} {bug.name}: {result}", flush=True)
        return bool(found)

    chosen = [bug for bug in cases.BUGS if re.search(options.only, f"{bug.twin} {bug.name}")]
    build([bug.twin for bug in chosen])
    with ThreadPoolExecutor(options.jobs) as threads:
        print(f"{sum(threads.map(is_found, chosen))} of {len(chosen)} bugs are found")


def twins(options: argparse.Namespace) -> None:
    """With more jobs than cores, the twins keep the machine busy for each other."""

    def results(twin: str) -> list[str]:
        report = search(twin, f"--seeds={TWIN_SEEDS // len(cases.TWINS) + 1}")
        print(f"{twin}: {report['result']}: {report['summary']}", flush=True)
        return [run["result"] for run in report["runs"]]

    chosen = [twin for twin in cases.TWINS if re.search(options.only, twin)]
    build(chosen)
    with ThreadPoolExecutor(options.jobs) as threads:
        runs = [result for of_twin in threads.map(results, chosen) for result in of_twin]
    print(f"{runs.count('passed')} of {len(runs)} seeds have passed, and {runs.count('violated')} are violated")


def build(names: list[str]) -> None:
    """Each program is built once, before the threads."""
    for name in names:
        cases.TWINS[name].command()


def main() -> None:
    parts: dict[str, Callable[[argparse.Namespace], None]] = {
        "fixture": fixture,
        "seeds": seeds,
        "bugs": bugs,
        "twins": twins,
    }
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=", ".join(parts))
    parser.add_argument("--jobs", type=int, default=1, help="programs that run at the same time")
    parser.add_argument("--replays", type=int, default=1, help="how often the plan of each bug is replayed")
    parser.add_argument("--only", default="", metavar="PATTERN", help="the names of the twins and bugs to run")
    options = parser.parse_args()

    for name in options.parts or parts:
        parts[name](options)


if __name__ == "__main__":
    main()
