"""Today's build opens what the release has stored, on one node and node by node in a running cluster."""

import threading
from collections.abc import Iterator
from pathlib import Path

import brokers
import clusters
import pytest
import writers
from confluent_kafka import Consumer
from confluent_kafka.admin import AdminClient, NewTopic

from . import builds, stored


@pytest.mark.parametrize("end", ["stop", "kill"])
def test_a_single_node_keeps_all_its_data(released: brokers.Ottla, end: str) -> None:
    data = stored.Stored(released.address, replicas=1)
    getattr(released, end)()
    released.binary = builds.TODAY
    released.start()
    data.check()
    released.stop()


@pytest.fixture(params=["static voters", "dynamic voters"])
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[clusters.Cluster]:
    options = {**builds.OPTIONS, "min.insync.replicas": 2}
    made = clusters.Cluster(tmp_path, ["ottla"] * 3, dynamic=request.param == "dynamic voters", options=options)
    for node in made.nodes.values():
        node.binary = builds.RELEASED
    try:
        yield made.start()
    finally:
        print(made.log_tail())
        made.discard()


class Member(threading.Thread):
    """A member of a group that reads and commits all the time."""

    def __init__(self, address: str, topic: str) -> None:
        super().__init__(daemon=True)
        options = {"group.id": "load", "auto.offset.reset": "earliest", "auto.commit.interval.ms": 100}
        self.consumer = Consumer({**stored.client(address), **options})
        self.consumer.subscribe([topic])
        self.seen: set[bytes | None] = set()
        self.stopping = threading.Event()

    def run(self) -> None:
        while not self.stopping.is_set():
            self.seen.update(message.value() for message in self.consumer.consume(500, 0.1) if not message.error())
        self.consumer.close()


def wait_until_in_sync(cluster: clusters.Cluster) -> None:
    for topic in ["load", *stored.TOPICS, "__consumer_offsets", "__transaction_state"]:
        cluster.wait_until_in_sync(topic)


def create_through_each_node(cluster: clusters.Cluster, prefix: str) -> None:
    """Some of the nodes forward the request to a controller of the other version."""
    for id, node in cluster.nodes.items():
        topic = {"name": f"{prefix}-{id}", "num_partitions": 1, "replication_factor": 3}
        [result] = clusters.ask(node, "CreateTopics", 5, {"topics": [topic], "timeout_ms": 60_000})["topics"]
        assert result["error_code"] == 0, result
        cluster.wait_until_in_sync(topic["name"])


def test_three_nodes_are_upgraded_one_by_one_under_load(cluster: clusters.Cluster) -> None:
    data = stored.Stored(cluster.address, replicas=3)
    admin = AdminClient(stored.client(cluster.address))
    stored.wait_for(admin.create_topics([NewTopic("load", 3, 3)]).values())
    load = [writers.Writer(cluster, "load", f"writer-{n}", n, pause=0.004) for n in range(3)]
    member = Member(cluster.address, "load")
    try:
        for thread in [*load, member]:
            thread.start()
        wait_until_in_sync(cluster)
        writers.wait_until_all_advance(load)
        for id, node in cluster.nodes.items():
            node.stop()
            # The node has records to catch up with.
            writers.wait_until_all_advance(load)
            node.binary = builds.TODAY
            node.start()
            wait_until_in_sync(cluster)
            create_through_each_node(cluster, f"after-{id}")
            # Each version leads, and follows the other.
            clusters.elect_preferred(node, "load")
            writers.wait_until_all_advance(load)
        for writer in load:
            writer.finish()
        sent = {writer.value(number) for writer in load for number in range(writer.sent)}
        clusters.wait_until(lambda: len(member.seen) >= len(sent), builds.SECONDS_MAX)
        assert member.seen == sent
    finally:
        for stopping in [member.stopping, *(writer.stopping for writer in load)]:
            stopping.set()
    member.join(builds.SECONDS_MAX)
    writers.check(cluster, "load", load)
    created = [f"after-{upgraded}-{through}" for upgraded in cluster.nodes for through in cluster.nodes]
    data.before["topics"] = sorted([*data.before["topics"], "load", *created])
    data.check()
    assert cluster.runs()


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
