"""What Kafka has secured stays secured when Ottla takes its place, and the other way round."""

import pytest
from clusters import is_in_sync, wait_until
from secure import ALL, READ, TOPIC, WRITE, acl

from .conftest import fetch_request, produce


def secure(cluster):
    cluster.create_topics("orders", "payroll")
    cluster.add_user("carol", "carol-secret")
    denied_range = acl("carol", ALL, TOPIC, "payroll", host="127.0.0.0/8", permission_type=2)
    cluster.allow(acl("carol", READ, TOPIC, "*"), acl("carol", WRITE, TOPIC, "orders"), denied_range)
    cluster.set_quota({"user": "carol", "client-id": "slow"}, "producer_byte_rate", 1000)
    carol = cluster.connect()
    carol.scram("carol", "carol-secret")
    token = carol.ask("CreateDelegationToken", 3, {})
    cluster.remove_acls("nobody")
    return token


def check_enforced(cluster, token, written):
    """Through every node; and the leader takes one more record."""
    for node in cluster.nodes:
        assert cluster.connect(node=node).scram("carol", "wrong")["error_code"] == 58
        for login in (lambda it: it.scram("carol", "carol-secret"), lambda it: it.by_token(token)):
            carol = cluster.connect("BOTH", node)
            assert login(carol)["error_code"] == 0
            topics = carol.ask("Metadata", 12, {"topics": [{"name": "orders"}, {"name": "payroll"}]})["topics"]
            assert {topic["name"]: topic["error_code"] for topic in topics} == {"orders": 0, "payroll": 29}
            new = {"topics": [{"name": "new", "num_partitions": 1, "replication_factor": 1}], "timeout_ms": 20_000}
            assert carol.ask("CreateTopics", 7, new)["topics"][0]["error_code"] == 29
    leader = cluster.login().ask("Metadata", 12, {"topics": [{"name": "orders"}]})["topics"][0]["partitions"][0]["leader_id"]
    carol, slow = cluster.connect(node=leader), cluster.connect(node=leader)
    for peer in (carol, slow):
        peer.scram("carol", "carol-secret")
    written.append(f"record {len(written)};".encode())
    answer = produce(slow, "orders", written[-1] + bytes(50_000), client_id="slow")
    assert answer["error_code"] == 0 and answer["throttle_time_ms"] > 0
    records = carol.ask("Fetch", 12, fetch_request("orders"))["responses"][0]["partitions"][0]["records"]
    assert all(value in records for value in written)


def replace(cluster, node, kind):
    cluster.nodes[node].stop()
    cluster.replace(node, kind).start()
    cluster.wait_for_all("Metadata", 12, {"topics": [{"name": "orders"}]}, lambda it: is_in_sync(it["topics"][0]["partitions"]))


@pytest.mark.parametrize("first, second", [("kafka", "ottla"), ("ottla", "kafka")])
def test_the_directory_of_one_is_enforced_by_the_other(new_cluster, kafka, first, second):
    cluster, written = new_cluster(kinds=[first]).start(), []
    token = secure(cluster)
    check_enforced(cluster, token, written)
    replace(cluster, 1, second)
    check_enforced(cluster, token, written)


def test_a_secured_kafka_cluster_is_migrated_node_by_node(new_cluster, kafka):
    options = {"min.insync.replicas": 2, "auto.leader.rebalance.enable": "false"}
    cluster, written = new_cluster(options, ["kafka"] * 3).start(), []
    wait_until(lambda: len(cluster.login().ask("Metadata", 12, {"topics": []})["brokers"]) == 3)
    token = secure(cluster)
    check_enforced(cluster, token, written)
    for node in cluster.nodes:
        replace(cluster, node, "ottla")
        check_enforced(cluster, token, written)
