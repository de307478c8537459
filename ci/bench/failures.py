"""How long writes with acks=all pause when one disk or one machine of three fails. Prints the figures of docs/benchmark.md."""

import signal
import time
from statistics import median

import sick_disks
from clusters import ask, wait_until

REPETITIONS = 3
# A broker that has just started does not count as a replacement.
SETTLING_SECONDS = 3


def sick_disk(node: int, fault: str) -> float:
    with sick_disks.started() as cluster, cluster.fault(node, fault):
        return cluster.keep_writing("sick")


def silent_leader() -> tuple[bool, float]:
    """Also returns whether the leader was the active controller."""
    with sick_disks.started() as cluster:
        time.sleep(SETTLING_SECONDS)
        topics = [{"topic_name": "__cluster_metadata", "partitions": [{"partition_index": 0}]}]
        quorum = ask(cluster.nodes[2], "DescribeQuorum", 0, {"topics": topics})["topics"][0]["partitions"][0]
        cluster.nodes[1].process.send_signal(signal.SIGSTOP)
        began = time.monotonic()
        wait_until(lambda: cluster.state("sick")[0] != 1 and cluster.write("sick"))
        return quorum["leader_id"] == 1, time.monotonic() - began


def show(what: str, seconds: list[float]) -> None:
    if seconds:
        print(f"{what}: {median(seconds):.1f} s [{min(seconds):.1f}-{max(seconds):.1f}], {len(seconds)} runs", flush=True)


def main() -> None:
    for role, node in (("leader", 1), ("follower", 3)):
        for fault in ("full", "hangs", "slow"):
            show(f"disk of a {role}, {fault}", [sick_disk(node, fault) for _ in range(REPETITIONS)])
    runs = [silent_leader() for _ in range(3 * REPETITIONS)]
    show("silent leader", [seconds for controls, seconds in runs if not controls])
    show("silent leader and active controller", [seconds for controls, seconds in runs if controls])


if __name__ == "__main__":
    main()
