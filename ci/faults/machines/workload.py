"""The checked load. Its producer runs on the host, so a power cut of the guest cannot change what it was told."""

import contextlib
import random
import time
from collections import deque
from functools import partial
from typing import Any, NamedTuple

import histories
from guest import Failure
from histories import History, Record, WrongRecords
from nodes import FOLLOWER, LEADER, WAIT_MS_MAX, Node, Nodes

PRODUCE_VERSION = 8
# From this version on, a follower also serves consumers.
FETCH_VERSION = 11
FETCH_BYTES_MAX = 1 << 20
REQUESTS_UNDER_WAY = 5
# So many rounds give the large and the compacted topic more than one segment.
ROUNDS = 24
# UNKNOWN_TOPIC_OR_PARTITION, LEADER_NOT_AVAILABLE and NOT_LEADER_OR_FOLLOWER: the node has not opened the replica yet.
NOT_YET_ERRORS = {3, 5, 6}


class Shape(NamedTuple):
    """The batches of a topic. Each has the same keys."""

    records: int
    value_bytes: int


# A large batch is synced in its segment, and the others through the journal.
SHAPES = {"large": Shape(10, 10_000), "compacted": Shape(16, 3_000), "small": Shape(3, 300)}
BULK_SHAPE = Shape(10, 50_000)


class Request(NamedTuple):
    history: History
    offsets: range


class Workload:
    """It outlives the boots of its cell."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.large = History("large", 0)
        self.compacted = History("compacted", 0, is_compacted=True)
        self.histories = [self.large, self.compacted, *(History("small", index) for index in range(3))]
        self.replicas = [LEADER]
        self.under_way: deque[Request] = deque()

    def acknowledged_count(self) -> int:
        return sum(history.acknowledged_end for history in self.histories)

    def create_topics(self, nodes: Nodes) -> None:
        leader = nodes.running[LEADER]
        nodes.wait_for("the broker to join", lambda: self.metadata(leader)["brokers"] != [])

        topics = [
            {
                "name": topic,
                "num_partitions": sum(history.topic == topic for history in self.histories),
                "replication_factor": 1,
                "configs": [{"name": "cleanup.policy", "value": "compact"}] if topic == self.compacted.topic else [],
            }
            for topic in SHAPES
        ]
        response = leader.ask("CreateTopics", 4, {"topics": topics, "timeout_ms": WAIT_MS_MAX})
        if any(topic["error_code"] for topic in response["topics"]):
            raise Failure(f"the topics are not created: {response}")
        self.wait_until_served(nodes)

    def add_follower(self, nodes: Nodes) -> None:
        leader = nodes.running[LEADER]
        self.replicas = [LEADER, FOLLOWER]
        nodes.wait_for("the follower to join", lambda: len(self.metadata(leader)["brokers"]) == len(self.replicas))

        for history in self.histories:
            partitions = [{"partition_index": history.index, "replicas": self.replicas}]
            request = {"timeout_ms": WAIT_MS_MAX, "topics": [{"name": history.topic, "partitions": partitions}]}
            response = leader.ask("AlterPartitionReassignments", 0, request)
            if response["error_code"] or response["responses"][0]["partitions"][0]["error_code"]:
                raise Failure(f"{history} gets no follower: {response}")
        self.wait_until_served(nodes)

    def metadata(self, node: Node) -> dict[str, Any]:
        topics = [{"name": topic} for topic in SHAPES]
        return node.ask("Metadata", 4, {"topics": topics, "allow_auto_topic_creation": False})

    def leader_of(self, history: History, nodes: Nodes) -> Node | None:
        """`None` unless all replicas are in sync, and the leader knows that it leads."""
        leader_ids = set()
        for node in nodes.running.values():
            [topic] = [topic for topic in self.metadata(node)["topics"] if topic["name"] == history.topic]
            found = [partition for partition in topic["partitions"] if partition["partition_index"] == history.index]
            if not found or sorted(found[0]["isr_nodes"]) != self.replicas:
                return None
            leader_ids.add(found[0]["leader_id"])
        return nodes.running.get(leader_ids.pop()) if len(leader_ids) == 1 else None

    def wait_until_served(self, nodes: Nodes) -> None:
        def is_served(history: History) -> bool:
            leader = self.leader_of(history, nodes)
            return leader is not None and self.fetch(leader, history, 0, bytes_max=1) is not None

        for history in self.histories:
            nodes.wait_for(f"{history} to be served by {self.replicas}", partial(is_served, history))

    def new_records(self, shape: Shape) -> list[Record]:
        return [Record(b"key %d" % key, self.random.randbytes(shape.value_bytes)) for key in range(shape.records)]

    def send_batch(self, node: Node, history: History, records: list[Record]) -> None:
        partition = {"index": history.index, "records": histories.encode(records, int(1000 * time.time()))}
        topic = {"name": history.topic, "partition_data": [partition]}
        node.connection.send("Produce", PRODUCE_VERSION, {"acks": -1, "timeout_ms": WAIT_MS_MAX, "topic_data": [topic]})

    def receive_base_offset(self, node: Node, history: History) -> int:
        _, response = node.connection.receive("Produce", PRODUCE_VERSION)
        [partition] = response["responses"][0]["partition_responses"]
        if partition["error_code"]:
            raise Failure(f"{history} refuses a batch: {partition}")
        return int(partition["base_offset"])

    def write(self, node: Node, history: History, shape: Shape) -> None:
        """Sends a batch, and waits only if too many are under way."""
        if len(self.under_way) == REQUESTS_UNDER_WAY:
            self.receive_acknowledgement(node)

        records = self.new_records(shape)
        self.under_way.append(Request(history, range(len(history.sent), len(history.sent) + len(records))))
        history.sent += records
        self.send_batch(node, history, records)

    def receive_acknowledgement(self, node: Node) -> None:
        history, offsets = self.under_way.popleft()
        history.on_acknowledged(self.receive_base_offset(node, history), offsets)

    def write_rounds(self, node: Node) -> None:
        for history in self.histories * ROUNDS:
            self.write(node, history, SHAPES[history.topic])

    def write_bulk(self, node: Node, mib: int) -> None:
        for _ in range((mib << 20) // (BULK_SHAPE.records * BULK_SHAPE.value_bytes)):
            self.write(node, self.large, BULK_SHAPE)

    def finish_writes(self, node: Node) -> None:
        while self.under_way:
            self.receive_acknowledgement(node)

    def write_until_power_cut(self, nodes: Nodes) -> int:
        """The seed picks the request that the cut follows. Returns how many requests got no answer."""
        leader = nodes.running[LEADER]
        self.write_rounds(leader)
        for history in self.histories[: self.random.randrange(len(self.histories))]:
            self.write(leader, history, SHAPES[history.topic])
        nodes.guest.cut_power()

        # An answer that has left the guest is a promise, also if the producer reads it only now.
        unanswered = len(self.under_way)
        with contextlib.suppress(EOFError):
            while self.under_way:
                self.receive_acknowledgement(leader)
                unanswered -= 1
        self.under_way.clear()

        nodes.check_logs()
        return unanswered

    def find_log_ends(self, nodes: Nodes) -> None:
        """The offset of a new record shows where a recovered log ends. Its high watermark may still be lower."""
        self.wait_until_served(nodes)
        for history in self.histories:
            leader = self.leader_of(history, nodes)
            if not leader:
                raise Failure(f"{history} has lost its leader or a replica")

            records = self.new_records(Shape(records=1, value_bytes=10))
            self.send_batch(leader, history, records)
            history.on_recovered(self.receive_base_offset(leader, history))
            history.sent += records
            history.acknowledged_end += len(records)

    def fetch(self, node: Node, history: History, offset: int, bytes_max: int = FETCH_BYTES_MAX) -> bytes | None:
        """`None` if the node does not serve the replica yet."""
        wanted = {"partition": history.index, "fetch_offset": offset, "partition_max_bytes": bytes_max}
        response = node.ask("Fetch", FETCH_VERSION, {"topics": [{"topic": history.topic, "partitions": [wanted]}]})
        [partition] = response["responses"][0]["partitions"]
        if partition["error_code"] in NOT_YET_ERRORS:
            return None
        if partition["error_code"]:
            raise Failure(f"node {node.id} refuses a fetch of {history} at {offset}: error {partition['error_code']}")
        return bytes(partition["records"] or b"")

    def read_checked(self, nodes: Nodes, node_id: int, history: History) -> dict[int, Record]:
        """Reads a whole replica, and fails unless it agrees with the history."""
        read: dict[int, Record] = {}
        offset = 0

        def read_on() -> bool:
            nonlocal offset
            while content := self.fetch(nodes.running[node_id], history, offset):
                decoded = histories.decode(content)
                if decoded.offset_end <= offset:
                    raise WrongRecords(f"{history}: a fetch at offset {offset} gives nothing from there on")
                read.update(decoded.records)
                offset = decoded.offset_end
            return offset >= history.acknowledged_end

        # A follower learns of the high watermark a moment after the producer.
        nodes.wait_for(f"node {node_id} to serve {history} up to offset {history.acknowledged_end}", read_on)
        history.check(read)
        return read

    def check_replicas(self, nodes: Nodes, node_id: int) -> None:
        for history in self.histories:
            self.read_checked(nodes, node_id, history)
