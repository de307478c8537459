"""The source lives on while it is mirrored: its options change, and its records and topics are deleted."""

import os

import brokers
import pytest
from clusters import wait_until
from commands import ottla

from . import sources, topics

MIB = 1 << 20


@pytest.fixture(scope="module")
def eager_copy(keep_for_file, tmp_path_factory):
    """It has small segments, and applies its retention at once."""
    often = {"log.retention.check.interval.ms": 100, "log.initial.task.delay.ms": 0, "log.segment.bytes": MIB}
    return keep_for_file(brokers.Ottla(tmp_path_factory.mktemp("eager"), sources.OPTIONS | often)).start()


def test_a_batch_above_the_segments_of_the_copy_is_copied(source, eager_copy, new_mirror):
    topic = topics.create(source, topics.unique("large"), 1, {"max.message.bytes": "4MiB"})
    topics.send(topics.producer(source, message_max_bytes=4 * MIB), topic, [b"0", os.urandom(2 * MIB), b"2"])

    mirror = new_mirror(source.address, eager_copy.address).start(topic)
    topics.wait_until_copied(mirror, source, eager_copy, topic)
    assert topics.records(eager_copy, topic) == topics.records(source, topic)


def test_a_mirror_keeps_what_its_source_keeps_whatever_its_own_retention(source, eager_copy, new_mirror):
    topic = topics.create(source, topics.unique("kept"))
    topics.send(topics.producer(source), topic, range(10), timestamp=1000)
    mirror = new_mirror(source.address, eager_copy.address).start(topic)
    topics.wait_until_copied(mirror, source, eager_copy, topic)
    mirror.stop()

    # The control shows that the retention has run since the change.
    ottla(eager_copy, "config", "set", "--topic", topic, "retention.ms=1h", "retention.bytes=1")
    control = topics.create(eager_copy, topics.unique("control"), 1, {"retention.ms": "1h"})
    for end in (1, 2):
        topics.send(topics.producer(eager_copy), control, [0], timestamp=1000)
        wait_until(lambda end=end: topics.offsets(eager_copy, control, topics.EARLIEST) == [end])
    assert topics.bounds(eager_copy, topic) == ([0], [10])

    mirror.ask("failover", topic, "--yes")
    wait_until(lambda: topics.offsets(eager_copy, topic, topics.EARLIEST) == [10])


def test_a_purge_of_a_compacted_topic_arrives(source, copy, mirror):
    topic = topics.create(source, topics.unique("purged"), 1, {"cleanup.policy": "compact"})
    topics.send(topics.producer(source), topic, range(10), key=b"user")
    topics.wait_until_copied(mirror.start(topic), source, copy, topic)
    mirror.stop()

    ottla(source, "config", "set", "--topic", topic, "cleanup.policy=compact,delete")
    wait_until(lambda: ottla(source, "topic", "trim", topic, "--before", 7, "--yes", code=None).returncode == 0)
    ottla(source, "config", "set", "--topic", topic, "cleanup.policy=compact")

    topics.wait_until_copied(mirror.start(topic), source, copy, topic)
    assert topics.bounds(copy, topic) == ([7], [10])


def options_of(cluster, topic):
    return set(ottla(cluster, "topic", "describe", topic).stdout.split())


def test_options_follow_the_source_and_those_that_are_not_copied_are_named(source, copy, mirror):
    risky = {"flush.messages": 1000, "unclean.leader.election.enable": "true"}
    first = {"segment.ms": 60_000, "compression.type": "lz4", "delete.retention.ms": 3_600_000}
    topic = topics.create(source, topics.unique("tuned"), 1, risky | first)
    mirror.start(topic).wait_for_round(topic)
    assert {f"{key}={value}" for key, value in first.items()} <= options_of(copy, topic)

    for key, value in risky.items():
        remark = f"{topic}: the source's {key}={value} is not copied. It would weaken durability"
        mirror.wait_for_line(remark)
        assert remark in mirror.ask("status", topic).stderr
        assert f"{key}={value}" not in options_of(copy, topic)

    ottla(source, "config", "set", "--topic", topic, "retention.ms=7200000", "delete.retention.ms=7200000")
    ottla(source, "config", "unset", "--topic", topic, "compression.type")
    mirror.wait_for_line(f"{topic} follows its source: no compression.type")
    # A longer time for tombstones waits for a round.
    mirror.wait_for_line(f"{topic} follows its source: delete.retention.ms=7200000")
    assert {"retention.ms=7200000", "delete.retention.ms=7200000"} <= options_of(copy, topic)
    assert "compression.type=lz4" not in options_of(copy, topic)


def test_values_that_ottla_refuses_keep_no_topic_from_being_copied(java, keep, copy, new_mirror):
    """Kafka 2.8 takes values that Kafka 4 and Ottla refuse."""
    old = sources.with_zookeeper(keep)
    sources.allow(old.cluster, sources.USER, "describe-configs", "--topic", "*")
    refused = {"segment.bytes": 100_000, "cleanup.policy": "compact,compact", "message.format.version": "2.8"}
    topic = topics.create(old.cluster, topics.unique("odd"), 1, refused)
    topics.send(topics.producer(old.cluster), topic, range(10), key=b"key")

    mirror = new_mirror(old.address, copy.address, old.login).start(topic)
    topics.wait_until_copied(mirror, old.cluster, copy, topic)
    mirror.wait_for_line("Ottla refuses the source's segment.bytes=100000. It stands for segment.bytes=1048576 here")
    assert "no effect in Ottla" in mirror.wait_for_line("message.format.version=2.8")


@pytest.mark.parametrize("suffix", ["counts-repartition", "KTABLE-FK-JOIN-SUBSCRIPTION-RESPONSE-0000000014-topic"])
def test_a_purge_of_kafka_streams_may_overtake_the_mirror(source, copy, mirror, suffix):
    topic = topics.create(source, f"{topics.unique('app')}-{suffix}")
    topics.write(source, topic, range(5))
    topics.wait_until_copied(mirror.start(topic), source, copy, topic)
    mirror.wait_for_round(topic)
    mirror.stop()

    for first in (5, 10):
        topics.write(source, topic, range(first, first + 5))
    ottla(source, "topic", "trim", topic, "--before", 10, "--yes")
    assert "has deleted the offsets" not in mirror.ask("status", topic, code=None).stderr

    topics.wait_until_copied(mirror.start(topic), source, copy, topic)
    assert topics.records(copy, topic) == topics.records(source, topic)
    assert "warning" not in mirror.printed()


def test_a_deleted_topic_holds_no_group_and_no_command_up(source, copy, mirror):
    prefix = topics.unique("routine")
    orders, kept, dropped = (topics.create(source, f"{prefix}-{name}") for name in ("orders", "kept", "dropped"))
    for topic in (orders, kept):
        topics.write(source, topic, range(10))
    topics.wait_until_copied(mirror.start(f"{prefix}-*"), source, copy, orders, kept, dropped)

    ottla(source, "topic", "delete", kept, dropped, "--yes")
    topics.commit(source, prefix, orders, 7)
    mirror.wait_until("the offset", lambda: topics.commits(copy, prefix, orders) == [(7, "")])
    mirror.wait_for_round(orders)
    assert "the source has no such topic any more" in mirror.ask("status", f"{prefix}-*").stderr

    mirror.ask("failover", dropped, "--yes")
    assert [row["topic"] for row in mirror.rows("verify", f"{prefix}-*")] == [orders]
    outcomes = {row["name"]: row["outcome"] for row in mirror.rows("promote", f"{prefix}-*")}
    assert (outcomes[orders], outcomes[kept]) == ("promoted", "promoted")
    assert topics.numbers(topics.records(copy, kept)) == list(range(10))


def test_topics_in_lasting_trouble_hold_no_group_up(source, copy, new_mirror):
    prefix = topics.unique("mixed")
    names = ("orders", "again", "hidden", "unreadable")
    orders, again, hidden, unreadable = (topics.create(source, f"{prefix}-{name}") for name in names)
    for topic in (orders, unreadable):
        topics.write(source, topic, range(10))
    source.add_user(prefix, "secret")
    sources.allow(source, prefix, "read,describe", "--topic", "*", "--group", "*")
    login = sources.password_login("SASL_PLAINTEXT", "SCRAM-SHA-512", prefix, "secret")
    mirror = new_mirror(source.at("SASL"), copy.address, login).start(f"{prefix}-*")
    mirror.wait_for_round(f"{prefix}-*")

    ottla(source, "topic", "delete", again, "--yes")
    topics.create(source, again)
    ottla(source, "acl", "deny", "--user", prefix, "--operation", "all", "--topic", hidden)
    ottla(source, "acl", "deny", "--user", prefix, "--operation", "read", "--topic", unreadable)
    mirror.wait_for_line("The user needs Read on the topic")

    topics.commit(source, prefix, orders, 7)
    mirror.wait_until("the offset", lambda: topics.commits(copy, prefix, orders) == [(7, "")])
    for topic in (again, hidden, unreadable):
        assert f"the offsets of groups are copied without waiting for {topic}" in mirror.printed()

    status = mirror.ask("status", f"{prefix}-*", code=10).stderr
    assert f"{again}: the topic was deleted and created again" in status
    assert f"{hidden}: the source has no such topic, or its user lacks Read on it" in status
    assert f"{unreadable}-0: reading the source" in status
    mirror.ask("promote", f"{prefix}-*", "--yes", code=4)
    assert f"rounds have gone on without {again}, {hidden}" in mirror.ask("failover", f"{prefix}-*", code=2).stderr


def test_the_loss_of_the_whole_source_moves_no_offset(keep, tmp_path, copy, new_mirror):
    source = keep(brokers.Ottla(tmp_path / "source", sources.OPTIONS)).start()
    prefix = topics.unique("pipeline")
    read, written = (topics.create(source, f"{prefix}-{name}") for name in ("in", "out"))
    topics.write(source, read, range(10))
    payer = topics.transactional(source, prefix)
    payer.begin_transaction()
    topics.send(payer, written, [0])
    topics.commit(source, prefix, read, 7)

    # The first round waits for the transaction when the source is lost. The first report comes after 10 s.
    mirror = new_mirror(source.address, copy.address).start(f"{prefix}-*", "--json")
    mirror.wait_for_line('"copied_bytes"')
    source.kill()
    mirror.wait_for_line("the offsets of groups are not copied")
    assert topics.commits(copy, prefix, read)[0][0] < 0
