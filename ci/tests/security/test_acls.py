"""Every API, allowed and denied, beside Kafka; and ACLs between nodes."""

import contextlib
import struct
import uuid
from concurrent.futures import ThreadPoolExecutor

import batches
import brokers
import pytest
import secure
import wire
from clusters import wait_until
from secure import ALL, ALTER, CLUSTER, CLUSTER_ACTION, CREATE, DESCRIBE, GROUP, READ, TOPIC, TRANSACTION, WRITE, acl

from .conftest import fetch_request, produce, unique

REFUSALS = {29, 30, 31, 53, 55, 65}
# Each user of the walk has one of these sets of rights.
GRANTS = [
    [],
    *([(operation, TOPIC)] for operation in (*range(READ, DESCRIBE + 1), secure.DESCRIBE_CONFIGS, secure.ALTER_CONFIGS)),
    *([(operation, GROUP)] for operation in (READ, secure.DELETE, DESCRIBE, secure.DESCRIBE_CONFIGS, secure.ALTER_CONFIGS)),
    *([(operation, CLUSTER)] for operation in range(CREATE, secure.IDEMPOTENT_WRITE + 1)),
    *([(operation, TRANSACTION)] for operation in (WRITE, DESCRIBE)),
    *([(ALL, one), (ALL, other)] for one, other in ((TOPIC, GROUP), (TOPIC, TRANSACTION), (GROUP, TRANSACTION))),
    [(ALL, GROUP), (DESCRIBE, TOPIC)],
    [(CREATE, TOPIC), (DESCRIBE, TOPIC)],
    [(ALL, kind) for kind in (TOPIC, GROUP, TRANSACTION, CLUSTER)],
]


def requests(name, topic_id):
    """For each API, bodies that fit all of its versions. Topic, group and transactional id are all `name`."""
    by_name, both = {"name": name}, {"name": name, "topic_id": topic_id}
    group, producer = {"group_id": name}, {"transactional_id": name, "producer_id": 77, "producer_epoch": 0}
    first, missing = [{"partition_index": 0}], f"{name}-missing"
    described = [{"resource_type": kind, "resource_name": it} for kind, it in ((2, name), (2, missing), (4, "1"), (32, name), (16, "m"))]
    fetched = {**fetch_request(name), "min_bytes": 0}
    fetched["topics"][0]["topic_id"] = topic_id
    added = [{"name": name, "partitions": [0]}]
    quorum = [{"topic_name": "__cluster_metadata", "partitions": first}]
    any_acl = {**secure.ANY_ACL, **secure.ANY_ACL_CODES, "principal_filter": "User:nobody"}

    def produced(transactional_id=None, **fields):
        data = [{**both, "partition_data": [{"index": 0, "records": batches.batch([b"x"], **fields)}]}]
        return {"transactional_id": transactional_id, "acks": 1, "timeout_ms": 5000, "topic_data": data}

    share = {**group, "member_id": "m", "topics": [{"topic_id": topic_id, "partitions": first}]}
    accepted = [{"partition_index": 0, "acknowledgement_batches": [{"acknowledge_types": [1]}]}]
    accepts = {**share, "share_session_epoch": 1, "topics": [{"topic_id": topic_id, "partitions": accepted}]}
    share_state = [{"group_id": missing, "topics": [{"topic_id": topic_id, "partitions": [{"partition": 0}]}]}]
    in_transaction = {"producer_id": 77, "epoch": 0, "sequence": 0, "attributes": 16}
    return {
        "Produce": [produced(), produced(name, **in_transaction), produced(**in_transaction)],
        "Fetch": [fetched, {**fetched, "replica_id": 7, "replica_state": {"replica_id": 7, "replica_epoch": 1}}],
        "ListOffsets": [{"replica_id": -1, "timeout_ms": 5000, "topics": [{"name": it, "partitions": first} for it in (name, missing)]}],
        "Metadata": [
            {"topics": [by_name], "include_topic_authorized_operations": True, "include_cluster_authorized_operations": True},
            {"topics": [{"name": f"{name}-in/valid"}], "allow_auto_topic_creation": True},
        ],
        "OffsetCommit": [{**group, "topics": [{**both, "partitions": first}]}],
        "OffsetFetch": [{**group, "topics": [{**by_name, "partition_indexes": [0]}], "groups": [{**group, "topics": [{**both, "partition_indexes": [0]}]}]}],
        "FindCoordinator": [{"key": name, "coordinator_keys": [name], "key_type": kind} for kind in (0, 1, 2)],
        "JoinGroup": [group],
        "Heartbeat": [group],
        "LeaveGroup": [{**group, "members": [{"member_id": "m"}]}],
        "SyncGroup": [{**group, "protocol_type": "p", "protocol_name": "n"}],
        "DescribeGroups": [{"groups": [name], "include_authorized_operations": True}],
        "ListGroups": [{}],
        "ConsumerGroupHeartbeat": [{**group, "member_id": "m", "member_epoch": 5, "subscribed_topic_names": [name]}],
        "ConsumerGroupDescribe": [{"group_ids": [name]}],
        "ShareFetch": [share, accepts, share],
        "ShareAcknowledge": [accepts],
        **{f"{verb}ShareGroupState": share_state for verb in ("Initialize", "Read", "Write", "Delete")},
        "ReadShareGroupStateSummary": share_state,
        "OffsetDelete": [{**group, "topics": [{**by_name, "partitions": first}]}],
        "InitProducerId": [{"transactional_id": it, "transaction_timeout_ms": 1000} for it in (None, name)],
        "OffsetForLeaderEpoch": [{"topics": [{"topic": name, "partitions": [{"partition": 0}]}]}],
        "AddPartitionsToTxn": [
            {
                **{f"v3_and_below_{key}": value for key, value in {**producer, "topics": added}.items()},
                "transactions": [{**producer, "verify_only": True, "topics": added}],
            }
        ],
        "AddOffsetsToTxn": [{**producer, **group}],
        "EndTxn": [producer],
        "WriteTxnMarkers": [{"markers": [{"producer_id": 77, "topics": [{"name": missing, "partition_indexes": [0]}]}]}],
        "TxnOffsetCommit": [{**producer, **group, "topics": [{**both, "partitions": first}]}],
        "DescribeTransactions": [{"transactional_ids": [name]}],
        "ListTransactions": [{}],
        "DescribeProducers": [{"topics": [{"name": it, "partition_indexes": [0]} for it in (name, missing)]}],
        "DescribeTopicPartitions": [{"topics": [by_name, {"name": missing}]}, {"topics": []}],
        "DescribeCluster": [{"include_cluster_authorized_operations": True}],
        "DeleteRecords": [{"topics": [{**by_name, "partitions": first}], "timeout_ms": 5000}],
        "DescribeConfigs": [{"resources": [{**it, "configuration_keys": ["x"]} for it in described]}],
        "AlterConfigs": [{"resources": [it], "validate_only": True} for it in described],
        "IncrementalAlterConfigs": [{"resources": [it], "validate_only": True} for it in (*described, {"resource_type": 8, "resource_name": "1"})],
        "ListConfigResources": [{}],
        "AlterReplicaLogDirs": [{"dirs": [{"path": "/nowhere", "topics": added}]}],
        "DescribeLogDirs": [{"topics": []}],
        "CreateTopics": [{"topics": [{"name": it, "num_partitions": 1, "replication_factor": 1} for it in (name, missing)], "validate_only": True}],
        "CreatePartitions": [{"topics": [{**by_name, "count": 2, "assignments": None}], "validate_only": True, "timeout_ms": 5000}],
        "ElectLeaders": [{"topic_partitions": [{"topic": name, "partitions": [0]}]}],
        "AlterPartitionReassignments": [{"topics": [{**by_name, "partitions": [{"partition_index": 0, "replicas": None}]}]}],
        "ListPartitionReassignments": [{"topics": None}],
        "DescribeAcls": [any_acl],
        "CreateAcls": [{"creations": [acl("nobody", READ, TOPIC, "")]}],
        "DeleteAcls": [{"filters": [any_acl]}],
        "DescribeClientQuotas": [{}],
        "AlterClientQuotas": [{"entries": [{"entity": [{"entity_type": "user", "entity_name": "nobody"}]}]}],
        "DescribeUserScramCredentials": [{"users": [{"name": "nobody"}]}],
        "AlterUserScramCredentials": [{"deletions": [{"name": "nobody", "mechanism": 1}]}],
        "CreateDelegationToken": [{"owner_principal_type": "User", "owner_principal_name": "nobody", "max_lifetime_ms": 1}],
        "RenewDelegationToken": [{}],
        "ExpireDelegationToken": [{}],
        "DescribeDelegationToken": [{"owners": []}],
        "DescribeQuorum": [{"topics": quorum}],
        "UpdateFeatures": [{"feature_updates": [{"feature": "nothing", "max_version_level": 1}]}],
        "UnregisterBroker": [{"broker_id": 99}],
        "UnregisterController": [{"controller_id": 99}],
        "AddRaftVoter": [{"cluster_id": "other", "timeout_ms": 100}],
        "RemoveRaftVoter": [{"cluster_id": "other"}],
        "ShareGroupHeartbeat": [{"group_id": name, "member_id": "m", "member_epoch": 5, "subscribed_topic_names": [name]}],
        "ShareGroupDescribe": [{"group_ids": [name]}],
        "DescribeShareGroupOffsets": [{"groups": [{"group_id": name, "topics": [{"topic_name": f"{name}-never", "partitions": [0]}]}]}],
        "AlterShareGroupOffsets": [{"group_id": f"{name}-share", "topics": [{"topic_name": f"{name}-never", "partitions": [{}]}]}],
        "DeleteShareGroupOffsets": [{"group_id": name, "topics": [{"topic_name": name}]}],
        "StreamsGroupHeartbeat": [{"group_id": name, "topology": {"subtopologies": [{"source_topics": [name]}]}}],
        "StreamsGroupDescribe": [{"group_ids": [name]}],
        "StreamsGroupTopologyDescriptionUpdate": [{"group_id": name, "topology_description": {}}],
        "DeleteGroups": [{"groups_names": [name]}],
        "DeleteTopics": [{"topics": [{"name": it}], "topic_names": [it], "timeout_ms": 5000} for it in (missing, name)],
    }


def verdicts(value, path=""):
    """The refusals and the authorized operations in a response, with their places."""
    if isinstance(value, list):
        return sorted(found for item in value for found in verdicts(item, path))
    if isinstance(value, dict):
        return [found for key, item in value.items() for found in verdicts(item, f"{path}.{key}")]
    is_refusal = path.endswith("error_code") and value in REFUSALS
    return [(path, value)] if is_refusal or (path.endswith("authorized_operations") and value >= 0) else []


def walk(cluster, versions):
    names = [f"walk-{number:02}" for number in range(len(GRANTS))]
    cluster.create_topics(*names)
    admin, seen = cluster.login(), {}
    for name in names:
        wait_for_coordinators(admin, name)
    rights = [(f"u{number}", operation, kind, names[number]) for number, it in enumerate(GRANTS) for operation, kind in it]
    cluster.allow(*(acl(*it[:3]) if it[2] == CLUSTER else acl(*it, resource_pattern_type=4) for it in rights))
    for number, name in enumerate(names):
        [topic] = admin.ask("Metadata", 12, {"topics": [{"name": name}]})["topics"]
        peer = cluster.login(f"u{number}")
        listed = peer.ask("Metadata", 12, {"topics": None})["topics"]
        seen[number, "the list of topics"] = [it["name"] for it in listed]
        groups = peer.ask("ListGroups", 5, {})["groups"]
        seen[number, "the list of groups"] = {it["group_id"] for it in groups} & {name, names[-1]}
        transactions = peer.ask("ListTransactions", 0, {})["transaction_states"]
        seen[number, "the list of transactions"] = [it["transactional_id"] for it in transactions]
        for api, bodies in requests(name, topic["topic_id"]).items():
            for nth, body in enumerate(bodies):
                # The topic can be deleted only once.
                for version in versions[api][-1:] if (api, nth) == ("DeleteTopics", 1) else versions[api]:
                    seen[number, f"{api} v{version} #{nth}"] = verdicts(peer.ask(api, version, body))
    for number in range(len(GRANTS)):
        admin.ask("DeleteAcls", 3, {"filters": [{**secure.ANY_ACL, **secure.ANY_ACL_CODES, "principal_filter": f"User:u{number}"}]})
    cluster.remove_acls("nobody")
    return seen


def wait_for_coordinators(admin, name):
    """Gives the group an offset, and the transactional id a producer."""
    commit = {"group_id": name, "topics": [{"name": name, "partitions": [{"partition_index": 0}]}]}
    for kind in (0, 1):
        wait_until(lambda kind=kind: admin.ask("FindCoordinator", 3, {"key": name, "key_type": kind})["error_code"] == 0)
    wait_until(lambda: admin.ask("OffsetCommit", 8, commit)["topics"][0]["partitions"][0]["error_code"] == 0)
    wait_until(lambda: admin.ask("InitProducerId", 4, {"transactional_id": name, "transaction_timeout_ms": 1000})["error_code"] == 0)


def served(peer):
    by_key = {api.key: api for api in wire.APIS.values()}
    rows = [(by_key[row["api_key"]], row) for row in peer.ask("ApiVersions", 0, {})["api_keys"]]
    return {api.name: range(max(row["min_version"], api.versions[0]), row["max_version"] + 1) for api, row in rows}


def test_every_api_refuses_and_hides_what_kafka_does(one, kafka):
    versions = served(one.login())
    needs_no_right = {"ApiVersions", "SaslHandshake", "SaslAuthenticate", "GetTelemetrySubscriptions", "PushTelemetry"}
    assert set(versions) - needs_no_right == set(requests("", uuid.UUID(int=0))), "a new API needs a request here"
    with ThreadPoolExecutor() as pool:
        ours, kafkas = pool.map(lambda cluster: walk(cluster, versions), (one, kafka))
    different = [f"{GRANTS[key[0]]} {key[1]}: {ours[key]}, Kafka {kafkas[key]}" for key in ours if ours[key] != kafkas[key]]
    assert not different, f"{len(different)} differ:\n" + "\n".join(different[:400])
    refused = {key[1].split()[0] for key, found in ours.items() if key[0] == 0 and found}
    assert len(refused) > 50 and not any(value in REFUSALS for key, found in ours.items() if key[0] == len(GRANTS) - 1 and " v" in key[1] and "Produce" not in key[1] and "Delegation" not in key[1] for _, value in found)


def between_nodes(items):
    """The requests of a controller's listener, with the same item so many times in each array."""
    def partitions(name):
        return {"topics": [{name: "__cluster_metadata", "partitions": [{}] * items}] * items}

    quorum = {"cluster_id": brokers.CLUSTER_ID, **partitions("topic_name")}
    stale = {"broker_id": 77, "broker_epoch": 5}
    return {
        "Vote": quorum,
        "BeginQuorumEpoch": quorum,
        "EndQuorumEpoch": quorum,
        "DescribeQuorum": partitions("topic_name"),
        "Fetch": partitions("topic"),
        "FetchSnapshot": partitions("name"),
        "AlterPartition": {**stale, "topics": [{"partitions": [{}] * items}] * items},
        "BrokerRegistration": {"broker_id": 77, "listeners": [{}] * items, "features": [{}] * items},
        "BrokerHeartbeat": stale,
        "AllocateProducerIds": stale,
        "AssignReplicasToDirs": {**stale, "directories": [{"topics": [{"partitions": [{}] * items}] * items}] * items},
        "ControllerRegistration": {"controller_id": 77, "listeners": [{}] * items},
        "UpdateRaftVoter": {"voter_id": 77, "listeners": [{}] * items},
        "Envelope": {"request_principal": None},
        "DescribeCluster": {"endpoint_type": 2},
    }


def test_a_certificate_without_rights_gets_nothing_from_a_controller(both):
    peer = both.connect("CONTROLLER", own=both.authority.issue("CN=stranger"))
    versions = served(peer)
    for api, body in between_nodes(1).items():
        assert peer.ask(api, versions[api][-1], body)["error_code"] == 31, api


def test_empty_and_doubled_arrays_do_not_end_a_controller(new_cluster):
    cluster = new_cluster().start()
    versions = served(cluster.connect("CONTROLLER", own=cluster.node_identity))
    for items in (0, 2):
        for api, body in between_nodes(items).items():
            for version in versions[api]:
                with contextlib.suppress(wire.Closed):
                    cluster.connect("CONTROLLER", own=cluster.node_identity).ask(api, version, body)
    cluster.create_topics("still-serves")


def test_the_order_of_the_rules_and_the_addresses(both):
    user, name = "bob", unique("rules")

    def may_describe(*acls):
        both.remove_acls(user)
        both.allow(*acls)
        asked = {"topics": [{"name": name}], "allow_auto_topic_creation": False}
        return both.login(user).ask("Metadata", 12, asked)["topics"][0]["error_code"] != 29

    allowed, denial = acl(user, READ, TOPIC, name), {"permission_type": 2}
    assert may_describe(allowed, acl(user, READ, TOPIC, name, **denial)), "a denial implies nothing"
    assert not may_describe(allowed, acl(user, ALL, TOPIC, "rul", resource_pattern_type=4, **denial))
    assert not may_describe(acl(user, READ, TOPIC, "rul*"), acl(user, READ, TOPIC, "*", resource_pattern_type=4))
    assert may_describe({**allowed, "host": "127.0.0.1"}) and not may_describe({**allowed, "host": "localhost"})
    assert may_describe({**allowed, "host": "127.0.0.0/8"}) and not may_describe({**allowed, "host": "10.0.0.0/8"})
    assert not may_describe(allowed, acl(user, ALL, TOPIC, "*", host="127.0.0.0/31", **denial))
    both.remove_acls(user)
    bad = [{"principal": "bob"}, {"resource_name": ""}, {"host": ""}, {"host": "10.0.0.0/33"}, {"resource_type": CLUSTER}]
    results = both.login().ask("CreateAcls", 3, {"creations": [{**allowed, **change} for change in bad]})["results"]
    assert [result["error_code"] for result in results] == [42] * len(bad)


def test_a_forwarded_request_is_judged_as_its_client(three):
    three.allow(acl("alice", CREATE, TOPIC, "alice-", resource_pattern_type=4, host="127.0.0.1"))
    for node in three.nodes:
        topics = [{"name": unique(it), "num_partitions": 1, "replication_factor": 1} for it in ("alice", "other")]
        alice = three.login("alice", node)
        created = alice.ask("CreateTopics", 7, {"topics": topics, "timeout_ms": 20_000})["topics"]
        assert [topic["error_code"] for topic in created] == [0, 29]
        assert alice.ask("CreateAcls", 3, {"creations": [acl("alice", ALTER, CLUSTER)]})["results"][0]["error_code"] == 31
        assert alice.principal() == "alice"
    three.remove_acls("alice")


def test_an_envelope_needs_a_node_as_its_sender_and_may_hold_only_what_brokers_forward(both):
    def send(own, api, version, body):
        inner = wire.request_header(wire.APIS[api].key, version, 1, "c", True) + wire.encode(api, version, body)
        principal = struct.pack(">h", 0) + b"\5User\6admin\0\0"
        envelope = {"request_data": inner, "request_principal": principal, "client_host_address": bytes(4)}
        return both.connect("CONTROLLER", own=own).ask("Envelope", 0, envelope)["error_code"]

    create = ("CreateTopics", 7, {"validate_only": True})
    assert [send(both.node_identity, *create), send(both.authority.issue("CN=stranger"), *create)] == [0, 31]
    assert send(both.node_identity, "BrokerHeartbeat", 1, {}) == 42


def test_a_removed_acl_ends_a_fetch_that_waits_and_a_session_is_its_owners(one):
    topic = unique("topic")
    one.create_topics(topic)
    one.allow(acl("alice", READ, TOPIC, topic), acl("bob", CLUSTER_ACTION, CLUSTER))
    alice = one.login("alice")
    session = alice.ask("Fetch", 12, fetch_request(topic, session_epoch=0, min_bytes=0))["session_id"]
    next_fetch = {"session_id": session, "session_epoch": 1, "min_bytes": 1, "max_wait_ms": 20_000}
    assert session and one.login("bob").ask("Fetch", 12, next_fetch)["error_code"] == 70
    alice.send("Fetch", 12, next_fetch)
    one.remove_acls("alice")
    one.remove_acls("bob")
    produce(one.login(), topic, b"after the removal")
    [partition] = alice.receive("Fetch", 12)[1]["responses"][0]["partitions"]
    assert (partition["error_code"], partition["records"] or b"") == (29, b"")


def test_a_regular_expression_gives_a_member_only_the_topics_that_it_may_see(both):
    group = unique("regex")
    both.create_topics(f"{group}-seen", f"{group}-hidden")
    both.allow(acl("alice", READ, GROUP, group), acl("alice", DESCRIBE, TOPIC, f"{group}-seen"))
    alice, beat, assigned = both.login("alice"), {"group_id": group, "member_id": "m", "member_epoch": 0}, []
    wait_until(lambda: alice.ask("FindCoordinator", 3, {"key": group})["error_code"] == 0)

    def is_assigned():
        joining = {"subscribed_topic_regex": f"{group}-.*", "rebalance_timeout_ms": 9000, "topic_partitions": []}
        answer = alice.ask("ConsumerGroupHeartbeat", 1, {**beat, **(joining if beat["member_epoch"] == 0 else {})})
        beat["member_epoch"] = answer["member_epoch"]
        assigned.extend((answer["assignment"] or {}).get("topic_partitions", []))
        return assigned

    wait_until(is_assigned)
    [seen] = alice.ask("Metadata", 12, {"topics": [{"name": f"{group}-seen"}]})["topics"]
    assert [it["topic_id"] for it in assigned] == [seen["topic_id"]]
    both.remove_acls("alice")


def test_a_denied_batch_is_not_decompressed(one):
    topic = unique("topic")
    one.create_topics(topic)
    data = [{"name": topic, "partition_data": [{"index": 0, "records": batches.batch([b"x"], attributes=1, body=b"no gzip")}]}]
    answers = [one.login(user).ask("Produce", 9, {"acks": 1, "topic_data": data}) for user in ("alice", "admin")]
    denied, broken = (answer["responses"][0]["partition_responses"][0]["error_code"] for answer in answers)
    assert denied == 29 and broken not in (0, 29)


@pytest.mark.parametrize("has_snapshot", [False, True])
def test_the_first_response_after_a_restart_is_the_denial(new_cluster, has_snapshot):
    options = {"allow.everyone.if.no.acl.found": "true"}
    cluster = new_cluster(options | ({"metadata.log.max.record.bytes.between.snapshots": 1000} if has_snapshot else {})).start()
    cluster.create_topics("open", "closed")
    cluster.allow(*(acl(f"user{number}", READ, TOPIC, f"t{number}") for number in range(9999)), acl("bob", READ, TOPIC, "closed"))
    node, codes = cluster.nodes[1], []
    node.kill()

    def is_answered():
        with contextlib.suppress(OSError, wire.Closed):
            topics = cluster.connect("PLAINTEXT").ask("Metadata", 12, {"topics": [{"name": "open"}, {"name": "closed"}]})["topics"]
            codes.append({topic["name"]: topic["error_code"] for topic in topics})
        return codes

    with ThreadPoolExecutor() as pool:
        starting = pool.submit(node.start)
        while not is_answered() and not starting.done():
            pass
    is_answered()
    assert codes[0] == {"open": 0, "closed": 29}
