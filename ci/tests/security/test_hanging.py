"""What its operator cannot see is not taken for absent: a running transaction, or a topic."""

import pytest
from confluent_kafka import Producer
from secure import ALL, ALTER, CLUSTER, DESCRIBE, DESCRIBE_CONFIGS, PLAIN, SCRAM, TOPIC, TRANSACTION, acl

from .conftest import ottla, unique

DENIED_PREFIX = {"resource_pattern_type": 4, "permission_type": 2}


@pytest.mark.parametrize("hidden_by", ["default", "prefix"])
def test_a_hidden_transaction_is_not_torn(one, hidden_by):
    user = unique("operator")
    topic = unique("orders")
    one.add_user(user, "secret")
    one.create_topics(topic, partitions=2)
    one.allow(acl(user, ALL, TOPIC, "*"), acl(user, ALTER, CLUSTER))
    if hidden_by == "prefix":
        one.allow(acl(user, DESCRIBE, TRANSACTION, "*"), acl(user, DESCRIBE, TRANSACTION, "pay", **DENIED_PREFIX))

    login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": "admin", "sasl.password": "admin-secret"}
    producer = Producer({"bootstrap.servers": one.at("SASL"), "transactional.id": unique("payments"), "transaction.timeout.ms": 600_000, **login})
    producer.init_transactions(60)
    producer.begin_transaction()
    for partition in (0, 1):
        producer.produce(topic, b"half", partition=partition)
    assert producer.flush(60) == 0

    connection = ["-b", one.at("BOTH"), "--command-config"]
    operator = [*connection, one.java_properties("SCRAM-SHA-512", f"{SCRAM} username={user} password=secret")]
    admin = [*connection, one.java_properties("PLAIN", f"{PLAIN} username=admin password=admin-secret")]
    abort = ["txn", "abort", "--hanging", f"{topic}:0", "--offset", 0, "--yes"]
    assert "Describe on all transactional ids" in ottla(*abort, *operator, code=6).stderr
    ottla("txn", "find-hanging", topic, "--older-than", "1ms", *operator, code=6)
    ottla(*abort, *admin, code=4)

    producer.commit_transaction(60)
    assert ottla("consume", topic, "--count", 2, *admin).stdout == "half\nhalf\n"
    one.remove_acls(user)


def test_no_check_passes_in_silence_over_hidden_topics(one):
    user = unique("operator")
    one.add_user(user, "secret")
    one.create_topics(unique("hidden"))
    one.allow(acl(user, DESCRIBE, CLUSTER))

    operator = ["-b", one.at("BOTH"), "--command-config", one.java_properties("SCRAM-SHA-512", f"{SCRAM} username={user} password=secret")]
    ottla("cluster", "can-stop", 1, "--ignore-unreplicated", *operator)
    refusal = ottla("cluster", "can-stop", 1, *operator, code=10).stdout
    assert "with no other replica" in refusal and "may not describe" in refusal and "hidden" not in refusal
    assert "not checked" not in ottla("cluster", "health", *operator).stdout
    one.remove_acls(user)


def test_a_warning_of_durability_names_no_hidden_topic(one):
    user, topic = unique("operator"), unique("hidden")
    one.add_user(user, "secret")
    one.allow(acl(user, DESCRIBE, CLUSTER), acl(user, DESCRIBE_CONFIGS, TOPIC, "*"))
    connection = ["-b", one.at("BOTH"), "--command-config"]
    operator = [*connection, one.java_properties("SCRAM-SHA-512", f"{SCRAM} username={user} password=secret")]
    admin = [*connection, one.java_properties("PLAIN", f"{PLAIN} username=admin password=admin-secret")]

    ottla("topic", "create", topic, "-c", "flush.messages=2", *admin)
    assert f"(set for topic {topic}) weakens durability" in ottla("cluster", "health", "--wait", *admin).stdout
    warned = ottla("cluster", "health", "--wait", *operator).stdout
    assert "(set for 1 that the user may not describe) weakens durability" in warned and topic not in warned

    ottla("topic", "delete", topic, "--yes", *admin)
    one.remove_acls(user)
