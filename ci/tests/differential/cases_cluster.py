"""Three nodes: replicas, moves, elections and features at a broker, and wrong requests between nodes at a controller.

Unless a case says otherwise it asks broker 1.
"""

import time
import uuid

import batches
import wire
from brokers import CLUSTER_ID
from clusters import partitions, wait_until

METADATA = "__cluster_metadata"
SOME_ID = uuid.UUID(int=1 << 100)
LISTENERS = [{"name": "CONTROLLER", "host": "127.0.0.1", "port": 1}]


def _wait_for(peer, topic, **expected):
    """Until each broker knows this of partition 0."""
    for node in peer.cluster.nodes.values():
        wait_until(lambda: expected.items() <= partitions(node, topic).get(0, {}).items())


def _place(peer, *replicas):
    """A topic whose partitions have these replicas. Broker 1 leads the first."""
    assignments = [{"partition_index": index, "broker_ids": ids} for index, ids in enumerate(replicas)]
    topic = {"name": peer.name(), "num_partitions": -1, "replication_factor": -1, "assignments": assignments}
    [created] = peer.quietly("CreateTopics", 7, topics=[topic], timeout_ms=10_000)["topics"]
    assert created["error_code"] == 0, created
    peer.topic_ids[peer.name()] = created["topic_id"]
    _wait_for(peer, peer.name(), leader_id=1)
    peer.wait_until_serves(peer.name())
    return peer.name()


def _controller(peer, is_active=True):
    """Turns to a controller. Returns the id of the active one, and its epoch."""
    asked = [{"topic_name": METADATA, "partitions": [{"partition_index": 0}]}]
    [quorum] = peer.quietly("DescribeQuorum", 0, topics=asked)["topics"][0]["partitions"]
    leader = quorum["leader_id"]
    peer.turn_to(peer.cluster.controllers()[leader if is_active else leader % 3 + 1])
    return leader, quorum["leader_epoch"]


def _codes(peer, api, note, **body):
    """Records the error codes alone: leaders and epochs differ from cluster to cluster."""

    def codes(value):
        inner = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else []
        return [code for key, each in inner for code in ([each] if key == "error_code" else codes(each))]

    answer = peer.ask(api, wire.APIS[api].versions[1], note, **body)
    peer.transcript[-1] = (peer.transcript[-1][0], {"codes": codes(answer)})


def brokers_of_a_cluster(peer):
    for endpoint_type in (1, 2, 3):
        peer.ask("DescribeCluster", 2, f"type {endpoint_type}", endpoint_type=endpoint_type, include_fenced_brokers=True)
    topic = _place(peer, [1, 2], [2, 1], [3, 2])
    peer.every("Metadata", topics=[{"name": topic}])
    peer.ask("DescribeTopicPartitions", 0, topics=[{"name": topic}])
    _controller(peer)
    for endpoint_type in (1, 2, 3):
        _codes(peer, "DescribeCluster", f"type {endpoint_type} at a controller", endpoint_type=endpoint_type)


def a_leader_a_follower_and_a_broker_without_a_replica(peer):
    topic = _place(peer, [1, 2], [2, 1], [3, 2])
    # Kafka makes its followers after its leaders.
    time.sleep(1)
    for partition, note in enumerate(["leader", "follower", "no replica"]):
        for version in (9, 10, 13):
            peer.produce(version, topic, batches.batch(), partition, note=note)
        for version in (10, 11, 12, 16):
            for epoch in (-1, 0, 1):
                peer.fetch(version, topic, 0, partition, f"{note} in {epoch}", of_partition={"current_leader_epoch": epoch})
        for replica in (-1, -2):
            asked = [{"name": topic, "partitions": [{"partition_index": partition, "timestamp": -1}]}]
            peer.ask("ListOffsets", 7, f"{note} for {replica}", replica_id=replica, topics=asked)
        peer.ask("OffsetForLeaderEpoch", 4, note, topics=[{"topic": topic, "partitions": [{"partition": partition}]}])
        peer.ask("DescribeProducers", 0, note, topics=[{"name": topic, "partition_indexes": [partition]}])
        asked = [{"name": topic, "partitions": [{"partition_index": partition, "offset": 1}]}]
        peer.ask("DeleteRecords", 2, note, topics=asked, timeout_ms=10_000)
        asked = [{"path": "/nowhere", "topics": [{"name": topic, "partitions": [partition]}]}]
        peer.ask("AlterReplicaLogDirs", 2, note, dirs=asked)
    peer.fetch(12, topic, 3, note="by nobody's replica", replica_id=9)


def replicas_that_cannot_be_placed(peer):
    topic = _place(peer, [1, 2])
    for replicas in ([[1, 1]], [[1, 9]], [[]], [[1, 2], [3]], [[-1, 2]]):
        assignments = [{"partition_index": index, "broker_ids": ids} for index, ids in enumerate(replicas)]
        asked = {"name": peer.name("new"), "num_partitions": -1, "replication_factor": -1, "assignments": assignments}
        peer.ask("CreateTopics", 7, str(replicas), topics=[asked], timeout_ms=10_000)
        asked = {"name": topic, "count": 1 + len(replicas), "assignments": [{"broker_ids": ids} for ids in replicas]}
        peer.ask("CreatePartitions", 3, str(replicas), topics=[asked], timeout_ms=10_000)
    asked = {"name": peer.name("new"), "num_partitions": 1, "replication_factor": 4}
    peer.ask("CreateTopics", 7, "four replicas", topics=[asked], timeout_ms=10_000)


def moves_and_elections(peer):
    topic = _place(peer, [1, 2])

    def move(replicas, name=topic, partition=0, **more):
        asked = [{"name": name, "partitions": [{"partition_index": partition, "replicas": replicas}]}]
        peer.ask("AlterPartitionReassignments", 1, f"{name}-{partition} to {replicas}", topics=asked, **more)

    def elect(version, election_type, note):
        asked = [{"topic": topic, "partitions": [0, 7]}, {"topic": "unknown", "partitions": [0]}]
        peer.ask("ElectLeaders", version, f"{note} {election_type}", election_type=election_type, topic_partitions=asked)

    for replicas in (None, [], [1, 1], [9], [-1], [1, 2]):
        move(replicas)
    move([1], "unknown")
    move([1], partition=7)
    move([1, 2, 3], allow_replication_factor_change=False)
    for version, election_type in [(0, 0), (1, 0), (2, 0), (2, 1), (2, 7)]:
        elect(version, election_type, "not needed")
    move([3, 1])
    _wait_for(peer, topic, replica_nodes=[3, 1])
    peer.ask("ListPartitionReassignments", 0, topics=[{"name": name, "partition_indexes": [0, 7]} for name in (topic, "unknown")])
    elect(2, 0, "needed")
    _wait_for(peer, topic, leader_id=3)
    peer.ask("DescribeTopicPartitions", 0, topics=[{"name": topic}])
    peer.fetch(16, topic, note="of the old epoch", of_partition={"current_leader_epoch": 0})


def features_that_cannot_change(peer):
    for feature, level, upgrade_type in [
        ("unknown.version", 1, 1),
        ("", 1, 1),
        ("metadata.version", 999, 1),
        ("metadata.version", 0, 2),
        ("metadata.version", 7, 2),
        ("transaction.version", 1, 1),
        ("transaction.version", 1, 2),
        ("transaction.version", 3, 1),
        ("group.version", -1, 2),
        ("group.version", 1, 9),
    ]:
        update = {"feature": feature, "max_version_level": level, "upgrade_type": upgrade_type}
        for version in (1, 2):
            peer.ask("UpdateFeatures", version, f"{feature}={level} by {upgrade_type}", feature_updates=[update], validate_only=True)


def nodes_that_nobody_knows(peer):
    peer.ask("UnregisterBroker", 0, broker_id=9)
    for cluster_id in ("another", CLUSTER_ID):
        voter = {"cluster_id": cluster_id, "voter_id": 9, "voter_directory_id": SOME_ID}
        peer.ask("AddRaftVoter", 1, cluster_id, **voter, listeners=LISTENERS, timeout_ms=10_000)
        peer.ask("RemoveRaftVoter", 0, cluster_id, **voter)


def brokers_with_wrong_ids_and_epochs(peer):
    for is_active in (True, False):
        _controller(peer, is_active)
        # One of the three is in the process of the active controller.
        for broker_id in (1, 2, 3, 9):
            note = f"of {broker_id} at the {'active' if is_active else 'standby'} controller"
            for api in ("BrokerHeartbeat", "AllocateProducerIds", "AssignReplicasToDirs"):
                _codes(peer, api, note, broker_id=broker_id, broker_epoch=1 << 40)
            topics = [{"topic_id": SOME_ID, "partitions": [{"partition_index": 0}]}]
            _codes(peer, "AlterPartition", note, broker_id=broker_id, broker_epoch=1 << 40, topics=topics)
            for cluster_id in ("another", CLUSTER_ID):
                broker = {"broker_id": broker_id, "cluster_id": cluster_id, "incarnation_id": SOME_ID, "log_dirs": [SOME_ID]}
                features = [{"name": "metadata.version", "min_supported_version": 7, "max_supported_version": 7}]
                _codes(peer, "BrokerRegistration", f"{note} for {cluster_id}", **broker, features=features)


def requests_of_the_quorum_that_are_wrong(peer):
    leader, epoch = _controller(peer)
    other = leader % 3 + 1
    old = {"leader_id": other, "leader_epoch": 0}
    for api, partition in [("Vote", {"replica_id": other}), ("BeginQuorumEpoch", old), ("EndQuorumEpoch", old)]:
        topic = {"topic_name": METADATA, "partitions": [partition]}
        _codes(peer, api, "of another cluster", cluster_id="another", topics=[topic])
        for note, topics in [
            ("of an old epoch", [topic]),
            ("without a topic", []),
            ("with two topics", [topic, topic]),
            ("of another topic", [topic | {"topic_name": "other"}]),
            ("of another partition", [topic | {"partitions": [partition | {"partition_index": 1}]}]),
        ]:
            _codes(peer, api, note, cluster_id=CLUSTER_ID, topics=topics)
    for note, voter_id, wrong in [
        ("with a negative offset", leader, {"last_offset": -1}),
        ("with a log of a later epoch", leader, {"last_offset_epoch": epoch + 1}),
        ("for another voter", other, {}),
    ]:
        vote = {"replica_id": other, "replica_epoch": epoch, "pre_vote": True} | wrong
        _codes(peer, "Vote", note, cluster_id=CLUSTER_ID, voter_id=voter_id, topics=[{"topic_name": METADATA, "partitions": [vote]}])
    for note, cluster_id, name, sent in [
        ("that is not there", CLUSTER_ID, METADATA, epoch),
        ("of another cluster", "another", METADATA, epoch),
        ("of another topic", CLUSTER_ID, "other", epoch),
        ("in an old epoch", CLUSTER_ID, METADATA, epoch - 1),
        ("in a later epoch", CLUSTER_ID, METADATA, epoch + 1),
    ]:
        snapshot = {"replica_directory_id": SOME_ID, "current_leader_epoch": sent, "snapshot_id": {"end_offset": 1 << 40, "epoch": 1}}
        _codes(peer, "FetchSnapshot", note, cluster_id=cluster_id, replica_id=other, topics=[{"name": name, "partitions": [snapshot]}])
    assert _controller(peer) == (leader, epoch)


def requests_between_nodes_at_the_listener_for_clients(peer):
    for api in ("Vote", "BeginQuorumEpoch", "FetchSnapshot", "BrokerHeartbeat", "AlterPartition", "Envelope"):
        peer.ask(api, wire.APIS[api].versions[1])
