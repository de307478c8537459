"""Boots other kernels under QEMU, cuts their power under a checked load, and reads each acknowledged record again.

ci/README.md describes the cells, and the variables that name programs which are already built.
"""

import argparse
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import plan
import software
from brokers import ROOT
from guest import EMULATORS, Failure
from histories import LostRecords, WrongRecords
from trials import Trial

PACKAGES = ["btrfs-progs", "cpio", "debian-archive-keyring", "e2fsprogs", "xfsprogs"]
LAST_LINES = 8


def install_packages(names: list[str]) -> None:
    # Each cell boots x86-64 at least once.
    architectures = {"x86_64", *(plan.CELLS[name].machine.kernel.architecture for name in names)}
    emulators = [EMULATORS[architecture].package for architecture in architectures]
    subprocess.run([ROOT / "ci/install", *PACKAGES, *emulators], check=True)


def print_last_logs(trial: Trial) -> None:
    for log in sorted(trial.folder.glob(f"boot-{trial.boots}/*.log")):
        if lines := log.read_text(errors="replace").splitlines():
            print(f"---- {log}", *lines[-LAST_LINES:], sep="\n")


def passes(name: str, seed: int, shared: Path) -> bool:
    """A cell that fails keeps its disk and its logs."""
    print(f"==== {name}")
    cell = plan.CELLS[name]
    trial = Trial(Path(tempfile.mkdtemp(prefix=f"machines-{name}-")), shared, cell.machine.file_system, seed)

    try:
        cell.course(trial, cell.machine)
    except (Failure, LostRecords, WrongRecords, EOFError, ConnectionError) as failure:
        print_last_logs(trial)
        trial.report(f"FAILED: {failure}")
        print(f"the disk and the logs are in {trial.folder}")
        return False

    shutil.rmtree(trial.folder)
    return True


def run(names: list[str], seed: int) -> int:
    """Returns the exit code."""
    began = time.monotonic()
    install_packages(names)
    with tempfile.TemporaryDirectory(prefix="machines-shared-") as shared:
        failed = [name for name in names if not passes(name, seed, Path(shared))]

    if failed:
        again = shlex.join([*software.given_variables(), "ci/faults/machines/run", f"--seed={seed}", *failed])
        print(f"{len(failed)} of {len(names)} cells failed; to run them again: {again}")
        return 1

    print(f"{len(names)} cells passed in {time.monotonic() - began:.0f} s")
    return 0


def main() -> None:
    parser = argparse.ArgumentParser(prog="ci/faults/machines/run", description=__doc__)
    parser.add_argument("cells", nargs="*", metavar="CELL", help=f"all by default: {', '.join(plan.CELLS)}")
    parser.add_argument("--seed", type=int, help="picks the records and the place of each cut; by default ci/scripts/seed")
    parser.add_argument("--landing", action="store_true", help="one cell, unless nothing has changed since CI_BASE")
    arguments = parser.parse_args()

    if unknown := [name for name in arguments.cells if name not in plan.CELLS]:
        parser.error(f"no cell is named {unknown[0]}; --help lists them")
    if arguments.landing and arguments.cells:
        parser.error("--landing picks its own cell")
    seed = int(subprocess.check_output([ROOT / "ci/scripts/seed"])) if arguments.seed is None else arguments.seed

    if not arguments.landing:
        sys.exit(run(arguments.cells or list(plan.CELLS), seed))
    elif plan.is_unchanged(ROOT, os.environ.get("CI_BASE")):
        print(f"no cell is needed: {', '.join(plan.WATCHED_PATHS)} are the same as in CI_BASE")
    else:
        sys.exit(run([plan.landing_cell(seed)], seed))


if __name__ == "__main__":
    main()
