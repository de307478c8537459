"""The release opens what today's build has stored, also after a crash."""

import brokers
import clusters

from . import builds, stored
from .rolling import BusyCluster


def test_the_release_starts_on_a_crashed_node(released: brokers.Ottla) -> None:
    released.stop()
    released.binary = builds.TODAY
    data = stored.Stored(released.start().address, replicas=1)
    released.kill()

    released.binary = builds.RELEASED
    released.start()
    data.check()


def test_three_nodes_are_rolled_back_one_by_one_under_load(three_nodes: clusters.Cluster) -> None:
    first, crashed, last = three_nodes.nodes.values()
    for node in three_nodes.nodes.values():
        node.binary = builds.TODAY

    with BusyCluster(three_nodes.start()) as busy:
        busy.replace(first, builds.RELEASED, end=first.stop)
        busy.replace(crashed, builds.RELEASED, end=crashed.kill)
        busy.replace(last, builds.RELEASED, end=last.stop)

        busy.check()
        builds.output(builds.RELEASED, "cluster", "health", "--wait", "60s", "-b", three_nodes.address)
