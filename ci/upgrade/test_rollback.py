"""The release opens what today's build has stored, but stays out after a crash until the journal is replayed."""

import brokers
import clusters
import pytest

from . import builds, stored
from .rolling import BusyCluster


def test_the_release_changes_no_file_of_a_crashed_node_and_starts_after_a_replay(released: brokers.Ottla) -> None:
    def contents() -> dict[str, bytes]:
        return {str(file): file.read_bytes() for file in released.data.rglob("*") if file.is_file()}

    released.stop()
    released.binary = builds.TODAY
    data = stored.Stored(released.start().address, replicas=1)
    released.kill()
    before = contents()

    released.binary = builds.RELEASED
    with pytest.raises(RuntimeError, match="node.id=-1 is no node"):
        released.start()
    assert contents() == before

    builds.output(builds.TODAY, "storage", "replay", "--data-dir", released.data)
    released.start()
    data.check()


def test_three_nodes_are_rolled_back_one_by_one_under_load(three_nodes: clusters.Cluster) -> None:
    first, crashed, last = three_nodes.nodes.values()
    for node in three_nodes.nodes.values():
        node.binary = builds.TODAY

    def crash_and_replay() -> None:
        crashed.kill()
        builds.output(builds.TODAY, "storage", "replay", "--config", crashed.directory / "server.properties")

    with BusyCluster(three_nodes.start()) as busy:
        busy.replace(first, builds.RELEASED, end=first.stop)
        busy.replace(crashed, builds.RELEASED, end=crash_and_replay)
        busy.replace(last, builds.RELEASED, end=last.stop)

        busy.check()
        builds.output(builds.RELEASED, "cluster", "health", "--wait", "60s", "-b", three_nodes.address)
