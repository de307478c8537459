"""What quotas do to clients. What takes `both` passes on Kafka, too. No check has an upper bound on a time."""

import contextlib
import time

import batches
import pytest
import wire
from secure import ALL, TOPIC, acl

from .conftest import fetch_request, produce, unique

LARGE = bytes(160_000)


@pytest.fixture
def quota():
    """Sets quotas, and removes them after the test."""
    made = []

    def set_quota(cluster, entity, key, value):
        made.append((cluster, entity, key))
        cluster.set_quota(entity, key, value)

    yield set_quota
    for cluster, entity, key in made:
        cluster.set_quota(entity, key, None)


def new_user(cluster, node=1):
    """A user with a topic of its own name, and a way to connect."""
    name = unique("user")
    cluster.add_user(name, "secret")
    cluster.allow(acl(name, ALL, TOPIC, name, resource_pattern_type=4))
    cluster.create_topics(name)

    def connect():
        peer = cluster.connect(node=node)
        peer.scram(name, "secret")
        return peer

    return name, connect


def test_a_produce_above_its_quota_is_accepted_and_mutes_its_connection(both, quota):
    name, connect = new_user(both)
    produce(both.login(), name, b"has a leader")
    quota(both, {"user": name}, "producer_byte_rate", 14_000)
    peer, began = connect(), time.monotonic()
    answer = produce(peer, name, LARGE)
    assert answer["error_code"] == 0 and 400 <= answer["throttle_time_ms"] <= 1500
    assert peer.is_served() and time.monotonic() - began >= answer["throttle_time_ms"] / 1000 - 0.05


def test_the_most_specific_quota_counts_even_if_it_is_larger(both, quota):
    name, connect = new_user(both)
    entities = [
        {"client-id": None},
        {"client-id": name},
        {"user": None},
        {"user": None, "client-id": None},
        {"user": None, "client-id": name},
        {"user": name},
        {"user": name, "client-id": None},
        {"user": name, "client-id": name},
    ]
    produce(both.login(), name, b"has a leader")
    for nth, entity in enumerate(entities):
        is_low = nth % 2 == 0
        quota(both, entity, "producer_byte_rate", 1000 + nth if is_low else 1e9)
        assert (produce(connect(), name, LARGE, client_id=name)["throttle_time_ms"] > 0) == is_low, entity


def test_a_consumer_gets_a_batch_that_is_larger_than_its_window_and_pays_for_it(one, quota):
    name, connect = new_user(one)
    for _ in range(2):
        produce(one.login(), name, LARGE)
    quota(one, {"user": name}, "consumer_byte_rate", 15_000)
    peer, offset, pauses = connect(), 0, []
    for _ in range(2):
        answer = peer.ask("Fetch", 12, fetch_request(name, offset))
        offset += len([it for it in batches.view(answer["responses"][0]["partitions"][0]["records"]) if isinstance(it, dict)])
        pauses.append(answer["throttle_time_ms"])
    assert offset == 2 and 0 < pauses[0] < pauses[1]
    assert connect().ask("Fetch", 12, fetch_request(name))["responses"] == [], "a new connection does not escape"


def test_request_time_pauses_for_a_second_at_most(both, quota):
    name, connect = new_user(both)
    quota(both, {"user": name}, "request_percentage", 0.001)
    peer = connect()
    pauses = (peer.ask("Metadata", 12, {"topics": None})["throttle_time_ms"] for _ in range(2000))
    assert 0 < next(filter(None, pauses)) <= 1000


@pytest.mark.parametrize("kind, node", [("kafka", 1), ("three", 1), ("three", 2), ("three", 3)])
def test_mutations_are_refused_for_new_clients_and_paused_for_old_ones(request, quota, kind, node):
    cluster = request.getfixturevalue(kind)
    name, connect = new_user(cluster, node)
    quota(cluster, {"user": name}, "controller_mutation_rate", 0.1)

    def create(version, suffix, partitions=1):
        topics = [{"name": f"{name}-{suffix}", "num_partitions": partitions, "replication_factor": 1}]
        answer = connect().ask("CreateTopics", version, {"topics": topics, "timeout_ms": 20_000})
        return answer["topics"][0]["error_code"], answer["throttle_time_ms"] > 0

    assert [create(7, "a", 12), create(7, "b"), create(5, "c")] == [(0, False), (89, True), (0, True)]
    for version, code in ((6, 89), (4, 0)):
        names = {"topics": [{"name": f"{name}-c"}], "topic_names": [f"{name}-c"], "timeout_ms": 20_000}
        answer = connect().ask("DeleteTopics", version, names)
        assert (answer["responses"][0]["error_code"], answer["throttle_time_ms"] > 0) == (code, True)


def test_an_address_above_its_rate_is_refused_and_gets_in_later(new_cluster):
    cluster = new_cluster().start()
    cluster.set_quota({"ip": "127.0.0.1"}, "connection_creation_rate", 2)

    def gets_in():
        with contextlib.suppress(wire.Closed, ConnectionError):
            return cluster.connect("PLAINTEXT").is_served()

    assert not all(gets_in() for _ in range(2000))
    assert any(gets_in() for _ in range(5))


def test_a_listener_above_its_rate_makes_connections_wait(new_cluster):
    cluster = new_cluster({"listener.name.plaintext.max.connection.creation.rate": 10, "quota.window.num": 2}).start()
    began = time.monotonic()
    assert all(cluster.connect("PLAINTEXT").is_served() for _ in range(25))
    assert time.monotonic() - began >= 1.4
