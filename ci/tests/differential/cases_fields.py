"""Good requests in which one field is odd: each field of an API in turn, with each of the values that its type has.

Produce, Fetch, DeleteRecords and what describes configurations and directories have cases of their own for that.
"""

import copy
import time
import uuid

import wire
from batches import batch

ODD = {
    "bool": [True],
    "i8": [-128, -1, 1, 127],
    "i16": [-32768, -1, 0, 1, 32767],
    "i32": [-(2**31), -1, 0, 1, 2**31 - 1],
    "i64": [-(2**63), -1, 0, 1, 2**63 - 1],
    "string": [None, "", "nobody knows", "a" * 300],
    "bytes": [None, b"", b"\xff"],
    "uuid": [uuid.UUID(int=0), uuid.UUID(int=99)],
}
# How long they wait is another question, and who follows a leader is not a client.
PASSED_OVER = {"timeout_ms", "replica_id", "isolation_level"}


def _odd(fields, body, version):
    """What is odd, and the body with it, for each field that the version has."""
    for f in fields:
        if not f.versions[0] <= version <= f.versions[1] or f.tag is not None or f.name in PASSED_OVER:
            continue
        has_null = f.nullable[0] <= version <= f.nullable[1]
        if f.array:
            elements = body.get(f.name) or []
            values = [[], elements * 2] + ([None] if has_null else [])
            for i, element in enumerate(elements[:1]):
                if f.fields:
                    for note, changed in _odd(f.fields, element, version):
                        yield f"{f.name}.{note}", {**body, f.name: [changed, *elements[i + 1 :]]}
                else:
                    for value in ODD[f.type][1 if f.type == "string" else 0 :]:
                        yield f"{f.name}=[{str(value)[:20]}]", {**body, f.name: [value]}
        else:
            values = ODD.get(f.type, [])
            if not has_null:
                values = [value for value in values if value is not None]
        for value in values:
            if value != body.get(f.name):
                short = f"{len(value)} elements" if isinstance(value, list) else str(value)[:20]
                yield f"{f.name}={short}", {**body, f.name: value}


def _ask_all(peer, api, body, versions=None, but=()):
    for version in versions or (wire.APIS[api].versions[1],):
        for note, odd in _odd(wire.APIS[api].halves["request"], body, version):
            if note not in but:
                peer.ask(api, version, note, **copy.deepcopy(odd))


def odd_fields_of_offsets(peer):
    topic = peer.create()
    peer.produce(9, topic, batch())
    wanted = [{"partition_index": 0, "timestamp": -1, "current_leader_epoch": -1}]
    body = {"replica_id": -1, "topics": [{"name": topic, "partitions": wanted}]}
    _ask_all(peer, "ListOffsets", body, (1, 7, 11))
    wanted = [{"partition": 0, "leader_epoch": 0, "current_leader_epoch": -1}]
    _ask_all(peer, "OffsetForLeaderEpoch", {"replica_id": -1, "topics": [{"topic": topic, "partitions": wanted}]}, (2, 4))


def odd_fields_of_what_describes(peer):
    topic = peer.create()
    _ask_all(peer, "Metadata", {"topics": [{"name": topic}], "allow_auto_topic_creation": False}, (1, 9, 13))
    _ask_all(peer, "DescribeTopicPartitions", {"topics": [{"name": topic}], "response_partition_limit": 10})
    _ask_all(peer, "DescribeCluster", {"endpoint_type": 1})
    partitions = [{"partition_index": 0}]
    _ask_all(peer, "DescribeQuorum", {"topics": [{"topic_name": "__cluster_metadata", "partitions": partitions}]})


def odd_fields_of_what_changes_topics(peer):
    topic = peer.create()
    configs = [{"name": "retention.ms", "value": "5"}]
    new = {"name": peer.name("new"), "num_partitions": 1, "replication_factor": 1, "configs": configs}
    _ask_all(peer, "CreateTopics", {"topics": [new], "timeout_ms": 9000, "validate_only": True}, (2, 7))
    new = {"name": peer.name("new"), "num_partitions": -1, "replication_factor": -1}
    by_hand = {**new, "assignments": [{"partition_index": 0, "broker_ids": [1]}]}
    _ask_all(peer, "CreateTopics", {"topics": [by_hand], "timeout_ms": 9000, "validate_only": True})
    more = {"name": topic, "count": 2, "assignments": [{"broker_ids": [1]}]}
    _ask_all(peer, "CreatePartitions", {"topics": [more], "timeout_ms": 9000, "validate_only": True}, (0, 3))
    _ask_all(peer, "DeleteTopics", {"topics": [{"name": "missing"}], "timeout_ms": 9000})
    _ask_all(peer, "DeleteTopics", {"topic_names": ["missing"], "timeout_ms": 9000}, (1, 5))


def odd_fields_of_what_changes_configs(peer):
    topic = peer.create()
    resource = {"resource_type": 2, "resource_name": topic}
    configs = [{"name": "retention.ms", "config_operation": 0, "value": "5"}]
    body = {"resources": [{**resource, "configs": configs}], "validate_only": True}
    _ask_all(peer, "IncrementalAlterConfigs", body, (0, 1))
    configs = [{"name": "retention.ms", "value": "5"}]
    # A Kafka never answers to a resource that is named twice.
    body = {"resources": [{**resource, "configs": configs}], "validate_only": True}
    _ask_all(peer, "AlterConfigs", body, (0, 2), but=["resources=2 elements"])


def odd_fields_of_init_producer_id(peer):
    for _ in range(200):  # Kafka gets its first ids when it is asked for one.
        if peer.quietly("InitProducerId", 4, transactional_id=None, transaction_timeout_ms=1000)["error_code"] == 0:
            break
        time.sleep(0.05)
    body = {"transactional_id": None, "transaction_timeout_ms": 1000, "producer_id": -1, "producer_epoch": -1}
    _ask_all(peer, "InitProducerId", body, (0, 3, 5))
