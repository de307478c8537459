"""A node of the release keeps no account of damage. A move relies on it only while it responds."""

import signal

from clusters import Cluster, reassign, wait_until
from commands import ottla

from . import builds

NEVER_FENCED = {"broker.session.timeout.ms": 600_000, "broker.silence.timeout.ms": 0}


def test_a_moved_replica_is_kept_if_the_released_node_that_stays_is_silent(tmp_path):
    options = {**builds.OPTIONS, **NEVER_FENCED, "log.segment.delete.delay.ms": 0}
    cluster = Cluster(tmp_path, ["ottla"] * 3, options=options)
    leaving, other, staying = cluster.nodes.values()
    leaving.binary = other.binary = builds.TODAY
    staying.binary = builds.RELEASED

    try:
        cluster.start()
        for topic in ("answered", "silent"):
            ottla(cluster, "topic", "create", topic, "-p", 1, "-r", 3)
            ottla(cluster, "produce", topic, stdin="record")

        # After this restart another node is the active controller.
        staying.stop()
        staying.start()
        cluster.wait_until_in_sync("answered")
        cluster.wait_until_in_sync("silent")

        reassign(leaving, "answered", {0: [3]})
        wait_until(lambda: not list(tmp_path.glob("node1/*/answered-0*")))

        staying.process.send_signal(signal.SIGSTOP)
        reassign(leaving, "silent", {0: [3]})
        wait_until(lambda: "a moved replica is kept" in leaving.log.read_text())
        assert list(tmp_path.glob("node1/*/silent-0*-stray/*.log"))
    finally:
        cluster.discard()
