"""The courses that begin with release 0.4.0 on Linux 5.10, where its start after a crash misreads the files.

It then refuses its journal or a log, or cuts records off, as the read-ahead decides. What it has left must be served.
"""

import io
import re
import tarfile

import software
from guest import Failure, Guest, Machine
from nodes import LEADER, Node, Nodes, log_directory
from trials import Trial

DIRECTORY = log_directory(LEADER)
COMPLAINT = re.compile(r"^error: | ERROR ", re.MULTILINE)
# The next start may be the first to notice that the release has dropped records of its journal.
LOSS_LINE = "committed records at the end of a log are missing"


def crash(trial: Trial, machine: Machine) -> None:
    """The checkpoint of the high watermarks has the first half of the load, so a start notices a loss there."""
    workload = trial.workload
    with trial.boot(machine, software.faulty_release(trial.shared)) as nodes:
        trial.begin(nodes)
        workload.write_rounds(nodes.running[LEADER])
        workload.finish_writes(nodes.running[LEADER])

        read = f"cat {DIRECTORY}/replication-offset-checkpoint || true"
        line = f"{workload.large.topic} {workload.large.index} {workload.large.acknowledged_end}"
        nodes.wait_for("a checkpoint of the high watermarks", lambda: line in nodes.guest.run(read).splitlines())
        trial.crash(nodes)


def segments_and_journal(guest: Guest) -> list[bytes]:
    names = "find . ! -path '*-stray/*' -name '*.log' -o -name 'journal-*'"
    archive = guest.run_for_bytes(f"cd {DIRECTORY}; tar -c $({names})")
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        return [file.read() for member in files if (file := files.extractfile(member))]


def stray_checksums(guest: Guest) -> str:
    """The release moves the records that follow a gap to these directories. No log can serve them."""
    return guest.run(f"find {DIRECTORY} -path '*-stray/*' -type f -exec md5sum {{}} + | sort")


def try_start(nodes: Nodes) -> Node:
    node = nodes.start(LEADER)
    node.may_fail = True
    nodes.wait_for("the end of the start", lambda: "serve: ready" in node.log() or node.exit_code() is not None)
    return node


def start_and_stop(nodes: Nodes) -> None:
    node = try_start(nodes)

    # A start that takes its journal for corrupt changes nothing. It does harm when the operator follows its advice.
    marker = f"{DIRECTORY}/unsynced-segments"
    if f"remove {marker}" in node.log():
        nodes.guest.run(f"rm {marker}; sync; echo 3 >/proc/sys/vm/drop_caches")
        node = try_start(nodes)

    if node.exit_code() is None:
        nodes.stop(LEADER)
    nodes.guest.run("sync")


def opens_its_crash(trial: Trial, machine: Machine) -> None:
    crash(trial, machine)
    with trial.boot(machine) as nodes:
        trial.recover(nodes)


def opens_what_its_start_has_left(trial: Trial, machine: Machine) -> None:
    crash(trial, machine)

    with trial.boot(machine, software.faulty_release(trial.shared)) as nodes:
        start_and_stop(nodes)
        complaints = sum(len(COMPLAINT.findall(node.log())) for node in nodes.starts)
        files = segments_and_journal(nodes.guest)
        strays = stray_checksums(nodes.guest)

    destroyed = sum(history.forget_destroyed(files) for history in trial.workload.histories)
    trial.report(f"release 0.4.0 has reported {complaints} errors, and cut off {destroyed} records")
    if not complaints and not destroyed:
        raise Failure("release 0.4.0 has misread nothing, so the cell shows nothing")

    with trial.boot(machine) as nodes:
        nodes.excused_error = LOSS_LINE
        trial.recover(nodes)
        if stray_checksums(nodes.guest) != strays:
            raise Failure("the start has changed the stray directories")
