"""What a user can make a node spend. ci/faults/hostile/peers.py measures time and memory."""

from concurrent.futures import ThreadPoolExecutor, as_completed

import batches
import pytest
from clusters import wait_until
from console_api import HTTP, Api
from secure import SecureCluster

from .conftest import produce, unique


@pytest.fixture(scope="module")
def node(keep_for_file):
    """It has no authorizer."""
    return keep_for_file(SecureCluster(["ottla"], {**HTTP, "authorizer.class.name": None, "super.users": None})).start()


def test_a_pattern_that_is_slow_to_compile_is_refused(node):
    for pattern, code in (("(?i)" + r"\p{Any}" * 4600, 128), (r"(?i)shop-\w+", 0)):
        assert node.login("alice").ask("ListTransactions", 2, {"transactional_id_pattern": pattern})["error_code"] == code


def test_peers_that_have_not_logged_in_keep_no_large_frames(node):
    before = node.memory_mib("RssAnon")
    peers = []
    for _ in range(150):
        peers.append(peer := node.connect())
        peer.send("ApiVersions", 3, {"client_software_name": "a", "client_software_version": "1"}, after=bytes(500_000))
        peer.receive_frame()
        peer.send("SaslHandshake", 1, {"mechanism": "PLAIN"}, after=bytes(500_000))
        peer.receive_frame()
    assert node.memory_mib("RssAnon") - before < 40


def test_failed_logins_leave_room_for_health_checks(new_cluster):
    cluster = new_cluster({**HTTP, "connection.failed.authentication.delay.ms": 600_000}).start()
    api = Api(cluster.nodes[1])
    with ThreadPoolExecutor(20) as pool:
        answers = as_completed([pool.submit(api.open, "POST", "/api/session", {"user": "a", "password": "b"}) for _ in range(160)])
        try:
            assert {next(answers).result().status for _ in range(148)} == {429}
            assert api.open("GET", "/livez").status == 200
        finally:
            cluster.nodes[1].kill()


def test_a_record_with_too_many_headers_is_shown_and_not_downloaded(node):
    topic, admin = unique("topic"), node.login()
    node.create_topics(topic)
    produce(admin, topic, b"first")
    batch = batches.batch(body=batches.record(0, b"v", headers=[(b"", b"")] * 140_000))
    data = [{"name": topic, "partition_data": [{"index": 0, "records": batch}]}]
    admin.ask("Produce", 9, {"acks": -1, "timeout_ms": 20_000, "topic_data": data})

    api = Api(node.nodes[1]).log_in("admin")
    assert api.search(topic=topic, start_at=1)[0]["header_count"] == 140_000
    assert "offset 1 of partition 0" in api.get("export", topic=topic, format="jsonl", start_at=1, status=400)["error"]


def test_the_console_refuses_the_writes_of_a_user_above_its_quota(node):
    topic = unique("topic")
    node.create_topics(topic)
    node.set_quota({"user": "u1"}, "producer_byte_rate", 1000)
    assert produce(node.login("u1"), topic, bytes(900_000))["throttle_time_ms"] > 600_000
    for user, status in (("u1", 429), ("u2", 200)):
        Api(node.nodes[1]).log_in(user).call("POST", "records", {"topic": topic, "value": "x"}, status)


def test_topics_on_demand_are_charged_without_an_authorizer(node):
    def created():
        return sum(topic["name"].startswith("demand") for topic in peer.ask("Metadata", 4, {"topics": None})["topics"])

    node.set_quota({"user": "u3"}, "controller_mutation_rate", 1)
    peer = node.login("u3")
    peer.ask("Metadata", 4, {"topics": [{"name": unique("demand")} for _ in range(60)], "allow_auto_topic_creation": True})
    wait_until(created)
    assert created() < 20
