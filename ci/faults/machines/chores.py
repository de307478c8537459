"""What a guest must do beside keeping its records. Each function fails unless it sees the result of the work."""

import re

from guest import Failure, Guest
from nodes import FOLLOWER, LEADER, Nodes, log_directory
from workload import Workload

CONFORMANCE_TESTS = "disk::tests::it_does"
# Each segment of the large topic begins with a batch that has a value at this byte.
DAMAGED_POSITION = 5_000
SCRUB_OPTIONS = {"log.scrub.interval.ms": 3_000, "log.scrub.io.max.bytes.per.second": 1 << 30}
REPAIR_LINE = "corrupt batches replaced by intact copies"
SECTOR_BYTES = 512


def check_conformance(guest: Guest) -> int:
    """Returns the number of tests."""
    printed = guest.run(f"mkdir -p /data/tmp; TMPDIR=/data/tmp disk-tests {CONFORMANCE_TESTS}")
    passed = re.search(r"test result: ok\. ([1-9]\d*) passed", printed)
    if not passed:
        raise Failure(f"no test is named {CONFORMANCE_TESTS}:\n{printed}")
    return int(passed[1])


def large_segments(guest: Guest, node_id: int, workload: Workload) -> list[str]:
    return guest.run(f"ls {log_directory(node_id)}/{workload.large}/*.log").split()


def roll_and_compact(nodes: Nodes, workload: Workload) -> None:
    leader = nodes.running[LEADER]
    old_segments = large_segments(nodes.guest, LEADER, workload)
    old_end = workload.compacted.acknowledged_end

    workload.write_rounds(leader)
    workload.finish_writes(leader)
    if len(large_segments(nodes.guest, LEADER, workload)) <= len(old_segments):
        raise Failure(f"{workload.large} has no new segment")

    # Each key has a newer record in a closed segment now.
    nodes.wait_for(
        f"the compaction of {workload.compacted} below offset {old_end}",
        lambda: min(workload.read_checked(nodes, LEADER, workload.compacted)) >= old_end,
    )


def copy_to_follower(nodes: Nodes, workload: Workload) -> None:
    nodes.start(FOLLOWER)
    workload.add_follower(nodes)
    workload.check_replicas(nodes, FOLLOWER)


def scrub(nodes: Nodes, workload: Workload) -> None:
    """Damages a closed segment of the follower. Nobody else reads it, so only the scrubber can have it repaired."""
    guest = nodes.guest
    nodes.stop(FOLLOWER)
    segment = large_segments(guest, FOLLOWER, workload)[0]
    checksum = f"md5sum {segment}"

    intact = guest.run(checksum)
    guest.run(f"echo damage | dd of={segment} bs=1 seek={DAMAGED_POSITION} conv=notrunc,fsync")
    if guest.run(checksum) == intact:
        raise Failure(f"{segment} is not damaged")

    follower = nodes.start(FOLLOWER, SCRUB_OPTIONS)
    nodes.wait_for(f"the repair of {segment}", lambda: REPAIR_LINE in follower.log())
    if guest.run(checksum) != intact:
        raise Failure(f"the repair has left other bytes in {segment}")
    workload.wait_until_served(nodes)


def bytes_read_from_device(guest: Guest) -> int:
    return SECTOR_BYTES * int(guest.run("cat /sys/block/vdb/stat").split()[2])


def check_reads_are_cold(nodes: Nodes, workload: Workload) -> int:
    """Reads a log that has been read before. Returns how many of its bytes came from the device all the same."""
    before = bytes_read_from_device(nodes.guest)
    read = workload.read_checked(nodes, LEADER, workload.large)
    cold_bytes = bytes_read_from_device(nodes.guest) - before

    log_bytes = sum(len(record.value) for record in read.values())
    if cold_bytes < log_bytes // 4:
        raise Failure(f"the guest has too much memory: it read only {cold_bytes} of {log_bytes} bytes from the device")
    return cold_bytes
