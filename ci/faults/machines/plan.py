"""The cells, and the one that a landing runs."""

import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import faulty_release
import trials
from guest import Machine
from kernels import FILE_SYSTEMS, Kernel

LINUX_5_10 = Kernel("5.10", "bullseye", "cloud-amd64", "x86_64")
LINUX_6_1 = Kernel("6.1", "bookworm", "cloud-amd64", "x86_64")
LINUX_6_12 = Kernel("6.12", "trixie", "cloud-amd64", "x86_64")
ARM_4K = Kernel("6.1", "bookworm", "cloud-arm64", "aarch64")
ARM_16K = Kernel("6.12", "trixie", "arm64-16k", "aarch64", page_kib=16)

# A landing that changes one of these runs a cell.
WATCHED_PATHS = ["src/os", "src/storage", "ci/faults/machines"]


@dataclass(frozen=True)
class Cell:
    machine: Machine
    course: Callable[[trials.Trial, Machine], None] = trials.keeps_records


CELLS = {
    **{
        f"{kernel.version}-{file_system}": Cell(Machine(kernel, file_system))
        for kernel in (LINUX_5_10, LINUX_6_1, LINUX_6_12)
        for file_system in FILE_SYSTEMS
    },
    "little-memory": Cell(Machine(LINUX_5_10, "ext4", memory_mib=192), partial(trials.keeps_records, bulk_mib=96)),
    "arm-4k": Cell(Machine(ARM_4K, "xfs"), partial(trials.keeps_records, other=Machine(LINUX_6_1, "xfs"))),
    "arm-16k": Cell(Machine(ARM_16K, "ext4"), partial(trials.keeps_records, other=Machine(LINUX_6_12, "ext4"))),
    "left-by-0.4.0": Cell(Machine(LINUX_5_10, "ext4"), faulty_release.opens_its_crash),
    "started-by-0.4.0": Cell(Machine(LINUX_5_10, "ext4"), faulty_release.opens_what_its_start_has_left),
    "no-fsync": Cell(Machine(LINUX_6_1, "ext4"), trials.loses_records_without_fsync),
}


def is_unchanged(root: Path, base: str | None) -> bool:
    """Without its base, nobody knows how many commits a landing has. It then counts as a change."""
    # An export may lie inside another repository, whose history says nothing about it.
    if not base or not (root / ".git").exists():
        return False

    command = ["git", "diff", "--quiet", "--end-of-options", base, "--", *WATCHED_PATHS]
    return subprocess.call(command, cwd=root, stderr=subprocess.DEVNULL) == 0


def landing_cell(seed: int) -> str:
    """All other tests run on a newer kernel, so the oldest one is the most likely to show something new."""
    return f"{LINUX_5_10.version}-{FILE_SYSTEMS[seed % len(FILE_SYSTEMS)]}"
