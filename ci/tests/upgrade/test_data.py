"""Today's build opens what the release has stored, on one node and node by node in a running cluster."""

import brokers
import clusters
import pytest

from . import builds, stored
from .rolling import BusyCluster


@pytest.mark.parametrize("end", ["stop", "kill"])
def test_a_single_node_keeps_all_its_data(released: brokers.Ottla, end: str) -> None:
    data = stored.Stored(released.address, replicas=1)
    getattr(released, end)()
    released.binary = builds.TODAY
    released.start()
    data.check()
    released.stop()


def test_three_nodes_are_upgraded_one_by_one_under_load(three_nodes: clusters.Cluster) -> None:
    with BusyCluster(three_nodes.start()) as busy:
        for node in three_nodes.nodes.values():
            busy.replace(node, builds.TODAY, end=node.stop)

        busy.check()


def set_features(broker: brokers.Ottla, levels: dict[str, int], upgrade_type: int) -> None:
    updates = [{"feature": name, "max_version_level": to, "upgrade_type": upgrade_type} for name, to in levels.items()]
    answer = clusters.ask(broker, "UpdateFeatures", 1, {"timeout_ms": 60_000, "feature_updates": updates})
    assert answer["error_code"] == 0, answer


def test_a_node_says_once_that_features_can_be_raised(released: brokers.Ottla) -> None:
    set_features(released, {"group.version": 0, "share.version": 0, "streams.version": 0, "transaction.version": 0}, upgrade_type=2)
    released.stop()
    released.binary = builds.TODAY
    released.start()
    set_features(released, {"group.version": 1, "share.version": 2, "streams.version": 1, "transaction.version": 2}, upgrade_type=1)
    released.stop()
    released.start().stop()
    [advice] = [line for line in released.log.read_text().splitlines() if "to upgrade:" in line]
    assert f"ottla cluster upgrade -b {released.address} group.version=1 share.version=2 streams.version=1 transaction.version=2" in advice
