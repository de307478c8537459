"""Moves between a node of the release and one of today free their disk space on both."""

from clusters import Cluster, reassign, wait_until
from commands import ottla

from . import builds


def test_a_moved_replica_is_deleted_whichever_build_stays(tmp_path):
    options = {**builds.OPTIONS, "log.segment.delete.delay.ms": 0}
    cluster = Cluster(tmp_path, ["ottla"] * 3, options=options)
    first, second, released = cluster.nodes.values()
    first.binary = second.binary = builds.TODAY
    released.binary = builds.RELEASED

    def holders(topic):
        return [log.parent.parent.name for log in tmp_path.glob(f"node*/*/{topic}-0*")]

    try:
        cluster.start()
        for topic, staying in (("forward", 1), ("back", 3)):
            ottla(cluster, "topic", "create", topic, "-p", 1, "-r", 3)
            ottla(cluster, "produce", topic, stdin="record")
            cluster.wait_until_in_sync(topic)
            reassign(first, topic, {0: [staying]})

        wait_until(lambda: holders("forward") == ["node1"])
        wait_until(lambda: holders("back") == ["node3"])
    finally:
        cluster.discard()
