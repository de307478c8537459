"""A node of 38fd6aaf serves no repair. Today's build then only reports, and repairs after the upgrade.

This needs OTTLA_RELEASED=$(ci/tests/upgrade/build-release 38fd6aaf), so pytest runs this file only when it is named.
"""

from pathlib import Path

import clusters
from commands import ottla
from corrupt_segments import FIELDS, stored_batches

from . import builds


def test_a_corrupt_batch_waits_until_its_peers_are_upgraded(tmp_path: Path) -> None:
    cluster = clusters.Cluster(tmp_path, ["ottla"] * 3, options={**builds.OPTIONS, "log.scrub.interval.ms": 300})
    today, *released = cluster.nodes.values()
    today.binary = builds.TODAY
    for node in released:
        node.binary = builds.RELEASED

    try:
        cluster.start()
        ottla(cluster, "topic", "create", "t", "-r", 3)
        for value in "abc":
            ottla(cluster, "produce", "t", stdin=value)
        clusters.wait_until(lambda: len(stored_batches(today, "t-0")) == 3)

        first, corrupt, last = stored_batches(today, "t-0")
        corrupt.corrupt(FIELDS[-1])
        clusters.wait_until(lambda: "cannot be repaired yet" in today.log.read_text())

        ottla(cluster, "produce", "t", stdin="d")
        assert first.is_intact() and last.is_intact()
        assert not list(tmp_path.rglob("*-stray"))

        released[0].stop()
        released[0].binary = builds.TODAY
        released[0].start()
        clusters.wait_until(corrupt.is_intact)
        assert ottla(cluster, "consume", "t", "-e").stdout == "a\nb\nc\nd\n"
    finally:
        cluster.discard()
