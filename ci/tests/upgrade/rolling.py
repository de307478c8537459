"""A cluster whose nodes get another binary one by one, while clients write and read."""

import threading
from collections.abc import Callable
from typing import Self

import clusters
import writers
from confluent_kafka import Consumer
from confluent_kafka.admin import AdminClient, NewTopic

from . import builds, stored

TOPIC = "load"
PARTITIONS = 3


class Member(threading.Thread):
    """A member of a group that reads and commits all the time."""

    def __init__(self, address: str) -> None:
        super().__init__(daemon=True)
        options = {"group.id": "load", "auto.offset.reset": "earliest", "auto.commit.interval.ms": 100}
        self.consumer = Consumer({**stored.client(address), **options})
        self.consumer.subscribe([TOPIC])
        self.seen: set[bytes | None] = set()
        self.stopping = threading.Event()

    def run(self) -> None:
        while not self.stopping.is_set():
            self.seen.update(message.value() for message in self.consumer.consume(500, 0.1) if not message.error())
        self.consumer.close()


class BusyCluster:
    """Within `with`, the cluster has stored data of every kind, idempotent producers and a group."""

    def __init__(self, cluster: clusters.Cluster) -> None:
        self.cluster = cluster
        self.data = stored.Stored(cluster.address, replicas=3)

        admin = AdminClient(stored.client(cluster.address))
        stored.wait_for(admin.create_topics([NewTopic(TOPIC, PARTITIONS, 3)]).values())
        self.new_topics = [TOPIC]

        self.writers = [
            writers.Writer(cluster, TOPIC, f"writer-{partition}", partition, pause=0.004)
            for partition in range(PARTITIONS)
        ]
        self.member = Member(cluster.address)

    def __enter__(self) -> Self:
        for thread in [*self.writers, self.member]:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        for stopping in [self.member.stopping, *(writer.stopping for writer in self.writers)]:
            stopping.set()
        self.member.join(builds.SECONDS_MAX)

    def replace(self, node: clusters.OttlaNode, binary: str, end: Callable[[], object]) -> None:
        """Ends the node by `end`, and returns when it leads and follows with `binary`."""
        self.wait_until_in_sync()
        writers.wait_until_all_advance(self.writers)
        end()

        # The node gets records to catch up with.
        writers.wait_until_all_advance(self.writers)
        node.binary = binary
        node.start()
        self.wait_until_in_sync()
        self.create_through_each_node()

        # Each version leads, and follows the other.
        clusters.elect_preferred(node, TOPIC)
        writers.wait_until_all_advance(self.writers)

    def check(self) -> None:
        """Ends the load. Each record is stored once, the group has read it, and the other data is unchanged."""
        for writer in self.writers:
            writer.finish()

        sent = {writer.value(number) for writer in self.writers for number in range(writer.sent)}
        clusters.wait_until(lambda: len(self.member.seen) >= len(sent), builds.SECONDS_MAX)
        assert self.member.seen == sent
        writers.check(self.cluster, TOPIC, self.writers)

        self.data.before["topics"] = sorted([*self.data.before["topics"], *self.new_topics])
        self.data.check()
        assert self.cluster.runs()

    def wait_until_in_sync(self) -> None:
        for topic in [TOPIC, *stored.TOPICS, "__consumer_offsets", "__transaction_state"]:
            self.cluster.wait_until_in_sync(topic)

    def create_through_each_node(self) -> None:
        """Some of the nodes forward the request to a controller of the other version."""
        for node in self.cluster.nodes.values():
            name = f"created-{len(self.new_topics)}"
            topic = {"name": name, "num_partitions": 1, "replication_factor": 3}
            [result] = clusters.ask(node, "CreateTopics", 5, {"topics": [topic], "timeout_ms": 60_000})["topics"]
            assert result["error_code"] == 0, result

            self.cluster.wait_until_in_sync(name)
            self.new_topics.append(name)
