"""Three nodes with two log directories each, whose disk calls strace can delay or fail."""

import contextlib
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import batches
from clusters import Cluster, ask, partitions, wait_until

SYNCS = "fdatasync,fsync,syncfs"
WRITES = "pwritev,pwrite64"
# The calls, and what strace does to them.
FAULTS = {
    "hangs": (SYNCS, "delay_enter=600s"),
    "slow": (SYNCS, "delay_enter=2s"),
    "full": (WRITES, "error=ENOSPC"),
    "blocks": (WRITES, "delay_enter=600s"),
}


class TwoDisks(Cluster):
    """Node 1 leads the topics `well` and `sick`. On each node, `well` shares its directory with the metadata."""

    def options_of(self, node: int, home: Path) -> dict[str, Any]:
        return {**super().options_of(node, home), "log.dirs": f"{home}/data,{home}/second", "min.insync.replicas": 2}

    def state(self, topic: str) -> tuple[int, set[int]]:
        """The leader and the ISR, by node 2."""
        partition = partitions(self.nodes[2], topic)[0]
        return partition["leader_id"], set(partition["isr_nodes"])

    def write(self, topic: str, timeout_ms: int = 500) -> bool:
        """Whether the leader has acknowledged a record with acks=all."""
        leader, _ = self.state(topic)
        data = [{"name": topic, "partition_data": [{"index": 0, "records": batches.batch([b"x"])}]}]
        body = {"acks": -1, "timeout_ms": timeout_ms, "topic_data": data}
        if leader < 0:
            return False
        [response] = ask(self.nodes[leader], "Produce", 9, body)["responses"]
        return bool(response["partition_responses"][0]["error_code"] == 0)

    def keep_writing(self, topic: str) -> float:
        """Returns the seconds until a write is quick."""
        began = time.monotonic()
        wait_until(lambda: self.write(topic))
        return time.monotonic() - began

    def fault(self, node: int, name: str, everywhere: bool = False) -> contextlib.AbstractContextManager[None]:
        """Strikes the segment of `sick` and its journal, or all files of the node."""
        [segment] = self.nodes[node].directory.glob("second/sick-0/*.log")
        return injected(self.nodes[node].process.pid, *FAULTS[name], None if everywhere else segment, *journal_of(segment))


def journal_of(segment: Path) -> list[Path]:
    """The files that make small appends to this segment durable. Each generation has another name, so the next ones are included."""
    directory = segment.parents[1]
    wait_until((directory / "unsynced-segments").exists)

    oldest = min(int(path.name.removeprefix("journal-")) for path in directory.glob("journal-*"))
    return [directory / f"journal-{generation:020}" for generation in range(oldest, oldest + 30)]


@contextlib.contextmanager
def injected(pid: int, calls: str, action: str, file: Path | None, *more: Path) -> Iterator[None]:
    """Strikes these calls of a process: those on the files, or all if `file` is None."""
    only = [f"--trace-path={path}" for path in (file, *more)] if file else []
    options = ["-e", f"trace={calls}", "-e", f"inject={calls}:{action}", *only]
    tracer = subprocess.Popen(["strace", "-f", "-qq", "-o", "/dev/null", "-p", str(pid), *options])
    try:
        wait_until(lambda: is_traced(pid))
        yield
    finally:
        tracer.kill()
        tracer.wait()


def is_traced(pid: int) -> bool:
    # A thread may end meanwhile.
    with contextlib.suppress(OSError):
        return all("TracerPid:\t0\n" not in status.read_text() for status in Path(f"/proc/{pid}/task").glob("*/status"))
    return False


@contextlib.contextmanager
def started() -> Iterator[TwoDisks]:
    cluster = TwoDisks(tempfile.mkdtemp(prefix="disks-"), ["ottla"] * 3)
    try:
        cluster.start()
        for name in ("well", "sick"):
            assignments = [{"partition_index": 0, "broker_ids": [1, 2, 3]}]
            topic = {"name": name, "num_partitions": -1, "replication_factor": -1, "assignments": assignments}
            ask(cluster.nodes[2], "CreateTopics", 5, {"topics": [topic]})
            cluster.wait_until_in_sync(name)
            cluster.keep_writing(name)
        yield cluster
    finally:
        cluster.discard()
