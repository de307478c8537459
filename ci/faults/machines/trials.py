"""The courses of the cells. In each, one disk goes through several boots, and each boot ends in a power cut."""

import contextlib
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import chores
import guest
import kernels
import software
from guest import Failure, Machine
from histories import LostRecords
from nodes import LEADER, Nodes
from workload import Workload

DISK_BYTES = 2 << 30
# Newer tools turn this feature on by default, and Linux 5.10 lacks it.
MKFS_OPTIONS = {"xfs": ["-i", "nrext64=0"]}
NO_FSYNC = {"log.flush.interval.messages": 2**63 - 1}


class Trial:
    """The disk and the load of one cell. `shared` has the files that all cells of a run use."""

    def __init__(self, folder: Path, shared: Path, file_system: str, seed: int) -> None:
        self.folder = folder
        self.shared = shared
        self.workload = Workload(seed)
        self.began = time.monotonic()
        self.boots = 0

        self.disk = folder / "disk"
        with self.disk.open("wb") as image:
            image.truncate(DISK_BYTES)
        kernels.output(f"mkfs.{file_system}", "-q", *MKFS_OPTIONS.get(file_system, []), self.disk)

    def report(self, news: str) -> None:
        print(f"{time.monotonic() - self.began:6.0f} s  {news}")

    @contextlib.contextmanager
    def boot(
        self, machine: Machine, programs: Path | None = None, options: dict[str, Any] | None = None
    ) -> Iterator[Nodes]:
        """No node runs yet. `programs` is the disk with the programs, and `options` are for each node."""
        programs = programs or software.current(machine.kernel.architecture, self.shared)
        files = kernels.boot_files(machine.kernel, self.shared)
        self.boots += 1

        with guest.booted(machine, files, programs, self.disk, self.folder / f"boot-{self.boots}") as booted:
            self.report(f"booted {machine.kernel}, {machine.file_system}, {machine.memory_mib} MiB")
            nodes = Nodes(booted, options or {})
            yield nodes
            nodes.check_logs()

    def begin(self, nodes: Nodes) -> None:
        nodes.start(LEADER)
        self.workload.create_topics(nodes)

    def crash(self, nodes: Nodes) -> None:
        unanswered = self.workload.write_until_power_cut(nodes)
        acknowledged = self.workload.acknowledged_count()
        self.report(f"cut the power with {acknowledged} records acknowledged, and {unanswered} requests under way")

    def recover(self, nodes: Nodes) -> None:
        acknowledged = self.workload.acknowledged_count()
        for node_id in self.workload.replicas:
            nodes.start(node_id)

        self.workload.find_log_ends(nodes)
        for node_id in self.workload.replicas:
            self.workload.check_replicas(nodes, node_id)
        self.report(f"the {acknowledged} records are right on the nodes {self.workload.replicas}")

    def do_chores(self, nodes: Nodes) -> None:
        self.report(f"{chores.check_conformance(nodes.guest)} tests of the disk's contract pass")

        chores.roll_and_compact(nodes, self.workload)
        self.report("a log has rolled, and one is compacted")

        chores.copy_to_follower(nodes, self.workload)
        self.report("a new follower has all records")

        chores.scrub(nodes, self.workload)
        self.report("the scrubber has found a damaged batch, which is repaired")


def keeps_records(trial: Trial, machine: Machine, other: Machine | None = None, bulk_mib: int = 0) -> None:
    """`machine` opens what `other` has written and crashed, works, and crashes. Then `other` opens that."""
    with trial.boot(other or machine) as nodes:
        trial.begin(nodes)
        trial.workload.write_bulk(nodes.running[LEADER], bulk_mib)
        trial.crash(nodes)

    with trial.boot(machine) as nodes:
        trial.recover(nodes)
        trial.do_chores(nodes)
        if bulk_mib:
            cold_bytes = chores.check_reads_are_cold(nodes, trial.workload)
            trial.report(f"a repeated read took {cold_bytes >> 20} MiB from the device")
        trial.crash(nodes)

    with trial.boot(other or machine) as nodes:
        trial.recover(nodes)


def loses_records_without_fsync(trial: Trial, machine: Machine) -> None:
    """The control: if this loses nothing, then the power cuts of the other cells prove nothing."""
    with trial.boot(machine, options=NO_FSYNC) as nodes:
        trial.begin(nodes)
        trial.crash(nodes)

    with trial.boot(machine, options=NO_FSYNC) as nodes:
        try:
            trial.recover(nodes)
        except LostRecords as loss:
            trial.report(f"as it must be without the fsync: {loss}")
        else:
            raise Failure("no record is lost although the fsync is off, so the power cut is none")
