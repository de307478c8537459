"""What `ottla chaos` finds and costs, and how soon the fixture for pytest has a node.

OTTLA=BINARY ci/python ci/bench/programs.py [fixture] [seeds] [bugs] [--jobs N]
"""

import argparse
import importlib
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
REPLAYS = 10
# It starts at once and has short timers, so a seed's time is mostly that of `ottla chaos`.
QUICK_TWIN = "go-ordered"


def search(twin: str, *flags: str, bug: str | None = None) -> Any:
    with tempfile.TemporaryDirectory() as folder:
        cases.write_inputs(Path(folder))
        return cases.search(Path(folder), twin, *flags, bug=bug, code=None)


def fixture(_jobs: int) -> None:
    for nodes in (1, 3):
        times_ms = []
        for _ in range(STARTS):
            with mock.patch.object(cluster, "binary", lambda: BINARY):
                began = time.perf_counter()
                with cluster.Cluster(nodes):
                    times_ms.append(1000 * (time.perf_counter() - began))
        print(f"{nodes} nodes: median {statistics.median(times_ms):.0f} ms, slowest {max(times_ms):.0f} ms")


def seeds(_jobs: int) -> None:
    runs = search(QUICK_TWIN)["runs"]
    for run in runs:
        print(f"{run['seconds']:5.2f} s  {run['result']}: {run['faults'][0]['text']}")
    print(f"median {statistics.median(run['seconds'] for run in runs):.2f} s, with the program's own time")


def bugs(jobs: int) -> None:
    def measure(bug: Any) -> None:
        report = search(bug.twin, f"--replays={REPLAYS}", bug=bug.name)
        found = report["violation"]
        result = f"seed {found['seed']}, {found['replays_failed']} of {REPLAYS}" if found else report["summary"]
        print(f"{bug.twin} {bug.name}: {result}", flush=True)

    # Each program is built once, before the threads.
    for twin in cases.TWINS.values():
        twin.command()
    with ThreadPoolExecutor(jobs) as threads:
        list(threads.map(measure, cases.BUGS))


def main() -> None:
    parts: dict[str, Callable[[int], None]] = {"fixture": fixture, "seeds": seeds, "bugs": bugs}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=", ".join(parts))
    parser.add_argument("--jobs", type=int, default=1, help="bugs that are searched at the same time")
    arguments = parser.parse_args()

    for name in arguments.parts or parts:
        parts[name](arguments.jobs)


if __name__ == "__main__":
    main()
