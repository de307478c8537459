"""The fault matrix: one fault in one place of one kind of cluster, under real clients.

A cell is named FAULT.PLACE.ROLES.REPLICAS, with .SWITCH after it if an option is 0.

The run fails if Ottla loses a record that it acknowledged, with acks=all or with acks=1,
panics, does not recover, does not serve during the fault, or passes its health check while something is wrong.
"""

import argparse
import dataclasses
import fnmatch
import gc
import json
import os
import random
import shutil
import subprocess
import sys
import tempfile
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import binaries
import cells
import findings
import testbed
from cells import Cell
from trial import Outcome, Trial
from verdicts import Timing

# Kafka takes long to start, so one of its clusters serves up to so many cells.
KAFKA_CELLS_MAX = 9


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("ci/faults/soak/matrix", description=__doc__)
    parser.add_argument("cells", nargs="*", default=["*"], help="names, or patterns for the usual cells: 'full.*'")
    parser.add_argument("--off", choices=[switch.name for switch in cells.SWITCHES], help="sets its option to 0 in all cells")
    parser.add_argument("--broker", choices=["ottla", "kafka"], default="ottla")
    parser.add_argument("--results", type=Path, help="keeps outcomes and logs; a cell that has an outcome is not run")
    parser.add_argument("--jobs", type=int, default=3, help="clusters at once")
    parser.add_argument("--sample", type=int, help="only so many of the cells")
    parser.add_argument("--seed", type=int, default=0, help="picks the sample")
    parser.add_argument("--seconds", type=int, default=50, help="how long a fault lasts while a client stands still")
    parser.add_argument("--forgive-timing", action="store_true", help="only print what a longer wait might change")
    parser.add_argument("--table", action="store_true", help="run nothing, and print the results of both brokers")
    parser.add_argument("--in-namespaces", action="store_true", help=argparse.SUPPRESS)

    args = parser.parse_args()
    if min(args.jobs, args.seconds, 1 if args.sample is None else args.sample) < 1:
        parser.error("--jobs, --sample and --seconds must be at least 1")
    if args.table and not args.results:
        parser.error("--table needs --results")
    return args


def select(patterns: list[str], off: str | None) -> list[Cell]:
    selected = []
    for pattern in patterns:
        named = [cell for cell in cells.with_each_switch(cells.every()) if cell.name == pattern]
        matching = named or [cell for cell in cells.usual() if fnmatch.fnmatch(cell.name, pattern)]
        if not matching:
            sys.exit(f"no cell matches {pattern}; a name looks like {cells.pairwise()[0].name}")
        selected += matching

    if off:
        [switch] = [switch for switch in cells.SWITCHES if switch.name == off]
        selected = [dataclasses.replace(cell, off=switch) for cell in selected]
    return list(dict.fromkeys(selected))


def load(folder: Path, cell: Cell) -> Outcome | None:
    file = folder / f"{cell.name}.json"
    return Outcome(**json.loads(file.read_text())) if file.exists() else None


def run_batch(batch: list[Cell], args: argparse.Namespace) -> None:
    """The cells have one shape, and share a cluster for as long as they leave it healthy."""
    folder = args.results / args.broker
    testbed.make_network()

    bed = None
    for cell in batch:
        bed = bed or testbed.Testbed(args.broker, cell.shape, folder / cell.name)
        try:
            outcome = Trial(bed, cell).run(args.seconds)
            for log in bed.logs.glob("*.log"):
                assert b"panicked" not in log.read_bytes(), f"{log} has a panic"
        except (AssertionError, *testbed.NO_RESPONSE):
            print(f"{cell.name}: the logs are in {bed.logs}\n{traceback.format_exc()}", flush=True)
            bed.discard()
            bed = None
        else:
            (folder / f"{cell.name}.json").write_text(json.dumps(dataclasses.asdict(outcome)))
            print(f"{cell.name}: {outcome}", flush=True)
        # A producer keeps its connections until it is collected.
        gc.collect()

    if bed:
        bed.discard()


def run_all(due: list[Cell], args: argparse.Namespace) -> None:
    unshare = ["unshare", "--net", "--mount", *(["--map-root-user"] if os.geteuid() else [])]
    if subprocess.call([*unshare, "true"]) != 0:
        sys.exit("the fault matrix needs network and mount namespaces: run it as root, or allow user namespaces")

    binaries.provide_ottla()
    if args.broker == "kafka":
        testbed.kafka_template()

    size = KAFKA_CELLS_MAX if args.broker == "kafka" else 1
    batches = []
    for shape in dict.fromkeys(cell.shape for cell in due):
        names = [cell.name for cell in due if cell.shape == shape]
        batches += [names[start : start + size] for start in range(0, len(names), size)]

    options = [f"--broker={args.broker}", f"--results={args.results}", f"--seconds={args.seconds}", "--in-namespaces"]
    command = [*unshare, *testbed.DIES_WITH_US, sys.executable, __file__, *options]
    with ThreadPoolExecutor(args.jobs) as pool:
        list(pool.map(lambda batch: subprocess.call([*command, *batch]), batches))


def possible(selected: list[Cell]) -> list[Cell]:
    remaining = [cell for cell in selected if testbed.has_loop_devices() or not cell.fault.needs_loop_device]
    if remaining != selected:
        print(f"{len(selected) - len(remaining)} cells are left out: frozen and read-only disks need root and loop devices")
    if not remaining:
        sys.exit("no cell can run")
    return remaining


def run_and_judge(selected: list[Cell], args: argparse.Namespace) -> None:
    if args.sample:
        selected = random.Random(args.seed).sample(selected, min(args.sample, len(selected)))
    keeps_results = args.results is not None
    args.results = Path(args.results or tempfile.mkdtemp(prefix="matrix-")).resolve()
    folder = args.results / args.broker

    run_all([cell for cell in selected if not load(folder, cell)], args)

    failures = []
    timing = Timing()
    for cell in selected:
        outcome = load(folder, cell)
        if outcome is None:
            failures.append(f"{cell.name}: it did not finish")
        elif args.broker == "ottla":
            failures += findings.losses(cell, outcome)
            timing.late += findings.delays(cell, outcome)

    if timing.report(forgive=args.forgive_timing) or failures:
        sys.exit("\n".join([*(f"FAILED {failure}" for failure in failures), f"the logs are in {folder}"]))
    print(f"{len(selected)} cells {'passed' if args.broker == 'ottla' else 'ran'}")
    if not keeps_results:
        shutil.rmtree(args.results)


def main() -> None:
    args = parse_arguments()
    selected = select(args.cells, args.off)
    if args.in_namespaces:
        run_batch(selected, args)
    elif args.table:
        print(findings.TABLE_HEAD)
        for cell in selected:
            print(findings.table_row(cell, load(args.results / "ottla", cell), load(args.results / "kafka", cell)))
    else:
        run_and_judge(possible(selected), args)


if __name__ == "__main__":
    main()
