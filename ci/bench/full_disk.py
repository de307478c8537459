"""How long after each remedy a full disk takes records again, with the default options: ci/python ci/bench/full_disk.py"""

import argparse
import statistics
import tempfile
import time

from clusters import Cluster
from commands import ottla

REMEDIES = {
    "retention.ms": ["config", "set", "--topic", "large", "retention.ms=1s"],
    "trim": ["topic", "trim", "large", "--before", "end"],
    "delete": ["topic", "delete", "large"],
}
RECORD = "x" * 700_000 + "\n"
# Each node has a tmpfs that only it sees.
MOUNT = 'mount -t tmpfs -o size=64m tmpfs "$0" && exec "$@"'
PATIENCE_SECONDS = 120


def takes_record(cluster: Cluster, topic: str) -> bool:
    return ottla(cluster, "produce", topic, "--timeout", "500ms", stdin=RECORD, code=None).returncode == 0


def seconds_until_writable(size: int, remedy: list[str]) -> float:
    cluster = Cluster(tempfile.mkdtemp(prefix="full-disk-"), ["ottla"] * size)
    try:
        for node in cluster.nodes.values():
            node.data.mkdir()
            node.launcher = ("unshare", "--map-root-user", "--mount", "sh", "-c", MOUNT, str(node.data))
        ottla(cluster.start(), "topic", "create", "large", "other", "-p", 1, "-r", size)

        ottla(cluster, "produce", "large", "--timeout", "5s", stdin=RECORD * 100, code=None)
        assert not takes_record(cluster, "other"), "the disk is not full"

        began = time.monotonic()
        ottla(cluster, *remedy, "--yes")
        while not takes_record(cluster, "other"):
            assert time.monotonic() - began < PATIENCE_SECONDS, "the disk stays full"
        return time.monotonic() - began
    finally:
        cluster.discard()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=3)
    runs = parser.parse_args().runs

    for size in (1, 3):
        for name, remedy in REMEDIES.items():
            seconds = [seconds_until_writable(size, remedy) for _ in range(runs)]
            print(f"{size} nodes, {name}: {statistics.median(seconds):.1f} s [{min(seconds):.1f}-{max(seconds):.1f}]", flush=True)


if __name__ == "__main__":
    main()
