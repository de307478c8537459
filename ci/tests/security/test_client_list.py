"""`ottla client list`: real clients with logins on three nodes, and brokers that cannot tell."""

import json
import subprocess

import confluent_kafka
import go_programs
import kafka_jars
import pytest
from clusters import wait_until
from secure import CLUSTER, DESCRIBE, GROUP, PLAIN, READ, TOPIC, WRITE, acl

from .conftest import fetch_request, ottla, produce, unique

HOSTILE = '<b>"x"\n\x1b[2J\u202e\0'


def as_user(cluster, user, *arguments, code=0, stdin=""):
    login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": user, "sasl.password": f"{user}-secret"}
    properties = [part for key, value in login.items() for part in ("-X", f"{key}={value}")]
    return ottla(*arguments, "-b", cluster.at("SASL"), *properties, code=code, stdin=stdin)


def clients(cluster, *flags, user="admin", code=0):
    return [json.loads(line) for line in as_user(cluster, user, "client", "list", "--json", *flags, code=code).stdout.splitlines()]


@pytest.fixture
def topic(three):
    name = unique("orders")
    three.create_topics(name, partitions=3)
    return name


def test_java_librdkafka_and_franz_go_are_listed_with_their_users_topics_and_groups(three, topic, java):
    rights = [(READ, TOPIC), (WRITE, TOPIC), (READ, GROUP)]
    three.allow(*(acl(user, *right, topic) for user in ("u30", "u31", "u32") for right in rights))

    # franz-go writes a record and reads it in a group, as a nightly job that has ended.
    franz = [go_programs.built("login"), "franz-go", three.at("BOTH"), topic, three.authority.certificate_file, "PLAIN", "u30", "u30-secret"]
    subprocess.run(franz, check=True, capture_output=True, timeout=90)

    login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": "u31", "sasl.password": "u31-secret"}
    producer = confluent_kafka.Producer({"bootstrap.servers": three.at("SASL"), "client.id": "checkout", **login})
    for partition in range(3):
        producer.produce(topic, b"x" * 10_000, partition=partition)
    assert producer.flush(60) == 0

    properties = three.java_properties("PLAIN", f'{PLAIN} username="u32" password="u32-secret"', **{"client.id": "billing"})
    flags = ["--bootstrap-server", three.at("BOTH"), "--command-config", properties, "--topic", topic, "--group", topic]
    with subprocess.Popen(kafka_jars.tool_command("console-consumer", *flags), stdout=subprocess.DEVNULL) as consumer:
        try:
            wait_until(lambda: any(row["reads"] for row in clients(three, "--user", "u32")), 120)
            rows = {row["user"]: row for row in clients(three, "--topic", topic)}
            members = clients(three, "--group", topic)
        finally:
            consumer.kill()

    facts = {user: (row["client_id"], row["writes"], row["reads"], row["connections"] > 0) for user, row in rows.items()}
    assert facts == {"u30": ("kgo", [topic], [topic], False), "u31": ("checkout", [topic], [], True), "u32": ("billing", [], [topic], True)}
    for user, name in (("u30", "franz-go "), ("u31", "rdkafka"), ("u32", "Java 4.")):
        assert name in rows[user]["software"][0] and rows[user]["address"] == "127.0.0.1"
    assert rows["u31"]["in_bytes"] > 30_000
    assert {row["user"] for row in members} == {"u30", "u32"}

    connections = clients(three, "--user", "u31", "--connections")
    assert {row["broker"] for row in connections if row["writes"]} == {1, 2, 3}
    assert all(row["listener"] == "SASL" and row["port"] > 0 for row in connections)
    assert [row["user"] for row in clients(three, "--topic", topic, "--listener", "SASL")] == ["u31"]

    table = as_user(three, "admin", "client", "list").stdout
    assert table.split()[:9] == ["CLIENT", "USER", "ADDRESS", "SOFTWARE", "CONNECTIONS", "WRITES", "READS", "IN/S", "OUT/S"]
    assert "all clients since the start" in table and "node-" not in table
    assert any(row["is_node"] for row in clients(three, "--listener", "BOTH"))

    question = as_user(three, "admin", "topic", "delete", topic, code=2).stderr
    assert question.index("'checkout' of user 'u31' at 127.0.0.1") < question.index("Confirm with --yes")
    three.add_user("u31", "another")
    question = as_user(three, "admin", "user", "delete", "u31", code=2).stderr
    assert "'checkout'" in question and "billing" not in question


def test_a_refusal_and_a_quota_are_shown_and_hidden_topics_and_hostile_ids_do_no_harm(one):
    allowed, denied = unique("allowed"), unique("denied")
    one.create_topics(allowed, denied)
    one.allow(acl("u33", WRITE, TOPIC, allowed), acl("u34", DESCRIBE, CLUSTER))
    one.set_quota({"user": "u33"}, "producer_byte_rate", 1000)

    peer = one.login("u33")
    peer.ask("Fetch", 11, fetch_request(denied), HOSTILE)
    assert produce(peer, allowed, b"x" * 100_000, client_id=HOSTILE)["throttle_time_ms"] > 0

    [row] = clients(one, "--topic", denied)
    refusal = row["last_refusal"]
    assert (row["client_id"], row["writes"], row["reads"], row["is_throttled"]) == (HOSTILE, [allowed], [], True)
    assert (refusal["request"], refusal["error"], refusal["resource"]) == ("Fetch", "TOPIC_AUTHORIZATION_FAILED", denied)

    table = as_user(one, "admin", "client", "list", "--user", "u33").stdout
    assert f"a quota slows it; Fetch on Topic {denied}: TOPIC_AUTHORIZATION_FAILED: it needs Read" in table
    question = as_user(one, "admin", "topic", "delete", allowed, code=2).stderr
    for text in (table, question):
        assert "<b>" in text and all(line.isprintable() for line in text.split("\n")) and "\n\\" not in text

    for flags in ([], ["--json"]):
        seen = as_user(one, "u34", "client", "list", *flags).stdout
        assert "u33" in seen and allowed not in seen and denied not in seen
    as_user(one, "u34", "client", "list", "--topic", allowed, code=6)
    as_user(one, "u33", "client", "list", code=6)


def test_nobody_is_not_printed_for_a_mistyped_name_or_a_broker_that_is_down(new_cluster):
    cluster = new_cluster(kinds=["ottla"] * 3).start()
    cluster.create_topics("unused", "written")
    assert "No client matches" in as_user(cluster, "admin", "client", "list", "--topic", "unused").stdout
    for _ in range(2):
        as_user(cluster, "admin", "client", "list", "--topic", "unsued", code=3)
    as_user(cluster, "admin", "client", "list", "--listener", "SALS", code=3)

    # The command's own connections are not those of an earlier command.
    as_user(cluster, "admin", "produce", "written", stdin="a\n")
    wait_until(lambda: [row["connections"] for row in clients(cluster, "--topic", "written")] == [0])

    cluster.nodes[3].kill()
    done = as_user(cluster, "admin", "client", "list", "--topic", "unused", code=7)
    assert "not all are known" in done.stdout and "the clients of broker 3 are unknown" in done.stderr
    assert "cannot tell" not in done.stderr


def test_kafka_cannot_tell(kafka):
    done = as_user(kafka, "admin", "client", "list", code=1)
    assert done.stdout == "" and "this broker cannot tell" in done.stderr
