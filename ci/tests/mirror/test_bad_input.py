"""A source that does not continue its copy, missing rights, and wrong clusters."""

import itertools
import shutil
import time

import brokers
import pytest
from clusters import wait_until
from commands import ottla
from mirrors import SECONDS_MAX, finish

from . import sources, topics
from .sources import allow, password_login

WAYS_OUT = "Keep the copy with `ottla mirror failover`, or delete it"


def problem(mirror, topic):
    """What `status` says of a mirror that has stopped."""
    complaint = mirror.ask("status", topic, code=10).stderr
    assert WAYS_OUT in complaint
    return complaint


def plain_login(cluster):
    """A new user without rights, and the properties of its client."""
    user = topics.unique("user")
    cluster.add_user(user, "secret")
    return user, password_login("SASL_PLAINTEXT", "SCRAM-SHA-512", user, "secret")


def test_a_truncated_source_stops_its_partition_alone_until_the_copy_is_deleted(keep, tmp_path, copy, new_mirror):
    source = keep(brokers.Ottla(tmp_path / "source", sources.OPTIONS))
    source.port = brokers.free_port()
    topic = topics.create(source.start(), topics.unique("cut"), 2)
    topics.write(source, topic, range(10))
    source.stop()
    shutil.copytree(source.data, tmp_path / "earlier")

    topics.write(source.start(), topic, range(10, 20))
    mirror = new_mirror(source.address, copy.address).start(topic)
    topics.wait_until_copied(mirror, source, copy, topic)

    source.stop()
    shutil.rmtree(source.data)
    shutil.move(tmp_path / "earlier", source.data)
    source.start()
    assert f"{topic}-0: the source ends at 10, before the copy at 20" in problem(mirror, topic)

    topics.write(source, topic, range(100, 115))
    topics.write(source, topic, [200], partition=1)
    line = mirror.wait_for_line(f"{topic}-0: the source has other records at offset")
    assert "truncated, or created again" in line and WAYS_OUT in line
    assert "has other records" in problem(mirror, topic)

    mirror.wait_until("the other partition", lambda: topics.offsets(copy, topic) == [20, 1])
    assert topics.numbers(topics.records(copy, topic)) == [*range(20), 200]
    differences = [row["difference"] for row in mirror.rows("verify", topic, code=10)]
    assert differences == ["the records differ at offset 10", None]
    assert "has other records" in mirror.ask("promote", topic, code=4).stderr

    ottla(copy, "topic", "delete", topic, "--yes")
    topics.wait_until_copied(mirror, source, copy, topic)
    assert topics.records(copy, topic) == topics.records(source, topic)
    mirror.ask("verify", topic)


def test_a_topic_that_is_created_again_stops_until_its_copy_fails_over(source, copy, mirror):
    topic = topics.create(source, topics.unique("again"))
    topics.write(source, topic, range(10))
    topics.wait_until_copied(mirror.start(topic), source, copy, topic)

    ottla(source, "topic", "delete", topic, "--yes")
    assert "`failover` keep the copy" in mirror.wait_for_line(f"{topic}: the source has no such topic any more")
    topics.write(source, topics.create(source, topic), range(100, 120))
    assert WAYS_OUT in mirror.wait_for_line(f"{topic}: the topic was deleted and created again")

    assert "created again" in problem(mirror, topic)
    for verb in ("verify", "promote"):
        assert "created again" in mirror.ask(verb, topic, code=4).stderr

    mirror.ask("failover", topic, "--yes")
    topics.write(copy, topic, [10])
    mirror.wait_for_line(f"{topic} is not copied: it exists here, and is no mirror")
    assert topics.numbers(topics.records(copy, topic)) == list(range(11))


def test_a_topic_without_an_id_that_is_created_again_is_known_by_its_records(java, keep, copy, new_mirror):
    old = sources.with_zookeeper(keep, protocol_version="2.7")
    topic = topics.create(old.cluster, topics.unique("again"))
    topics.write(old.cluster, topic, range(10))
    mirror = new_mirror(old.address, copy.address, old.login).start(topic)
    topics.wait_until_copied(mirror, old.cluster, copy, topic)

    ottla(old.cluster, "topic", "delete", topic, "--yes")
    wait_until(lambda: ottla(old.cluster, "topic", "create", topic, code=None).returncode == 0)
    topics.write(old.cluster, topic, range(100, 120))
    assert WAYS_OUT in mirror.wait_for_line(f"{topic}-0: the source has other records")
    assert topics.numbers(topics.records(copy, topic)) == list(range(10))


def test_records_that_were_deleted_before_they_were_copied_are_passed_only_on_request(source, copy, mirror):
    topic = topics.create(source, topics.unique("lost"))
    topics.write(source, topic, range(5))
    payer = topics.transactional(source, topic)
    payer.begin_transaction()
    topics.send(payer, topic, [5])
    topics.wait_until_copied(mirror.start(topic), source, copy, topic)
    mirror.stop()

    payer.commit_transaction(SECONDS_MAX)
    wait_until(lambda: topics.offsets(source, topic) == [7])
    topics.write(source, topic, range(7, 20))
    topics.write(source, topic, range(20, 25))
    ottla(source, "topic", "trim", topic, "--before", 20, "--yes")

    stop = f"{topic}-0: the source has deleted the offsets from 6 to 20 before they were copied"
    assert "--accept-loss" in mirror.start(topic).wait_for_line(stop)
    assert stop in problem(mirror, topic)
    assert topics.bounds(copy, topic) == ([0], [6])
    mirror.stop()

    mirror.start(topic, "--accept-loss")
    mirror.wait_for_line(f"{topic}-0 lacks the offsets from 6 to 20")
    assert "aborting the transaction" in mirror.wait_for_line(f"from offset 5 of {topic}-0")
    topics.wait_until_copied(mirror, source, copy, topic)
    assert topics.offsets(copy, topic, is_committed=True) == [25]
    assert topics.records(copy, topic) == topics.records(source, topic)


def test_a_mirror_that_may_have_missed_a_tombstone_stops(source, copy, mirror):
    options = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0, "delete.retention.ms": 1}
    topic = topics.create(source, topics.unique("state"), 1, options | {"segment.ms": 60_000})
    sender = topics.producer(source)
    # Each record begins a segment.
    times_ms = itertools.count(int(time.time() * 1000) - 30 * 86_400_000, 61_000)
    topics.send(sender, topic, [0], key=b"deleted", timestamp=next(times_ms))
    topics.wait_until_copied(mirror.start(topic), source, copy, topic)
    mirror.stop()

    def has_lost_the_tombstone():
        """That takes two compactions, and each needs a new segment."""
        topics.send(sender, topic, [1], key=b"kept", timestamp=next(times_ms))
        return all(record.key == b"kept" for record in topics.records(source, topic))

    sender.produce(topic, None, b"deleted", 0, timestamp=next(times_ms))
    wait_until(has_lost_the_tombstone, SECONDS_MAX)

    assert WAYS_OUT in mirror.start(topic).wait_for_line("tombstones may have been missed")
    assert "tombstones" in problem(mirror, topic)
    mirror.stop()

    # A longer time comes too late, so the copy must not follow it.
    ottla(source, "config", "set", "--topic", topic, "delete.retention.ms=1d", "segment.jitter.ms=1")
    mirror.start(topic).wait_for_line(f"{topic} follows its source: segment.jitter.ms=1")
    assert "tombstones" in problem(mirror, topic)
    assert topics.offsets(copy, topic) == [1]


def test_a_missing_right_at_the_source_is_named_and_the_mirror_goes_on_when_it_is_given(source, copy, new_mirror):
    topic = topics.create(source, topics.unique("secret"), 1, {"cleanup.policy": "compact,delete"})
    topics.send(topics.producer(source), topic, [0], key=b"key")
    user, login = plain_login(source)
    mirror = new_mirror(source.at("SASL"), copy.address, login).start(topic)
    mirror.wait_for_line(f"no topic of the source matches '{topic}', or the user lacks Read on it")

    allow(source, user, "describe", "--topic", topic)
    assert f"{topic}-0" in mirror.wait_for_line("The user needs Read on the topic")
    assert "The user needs Read on the topic" in mirror.ask("status", topic, code=10).stderr

    allow(source, user, "read", "--topic", topic)
    topics.wait_until_copied(mirror, source, copy, topic)
    assert "retention.ms=-1 and without compaction" in mirror.wait_for_line(f"lacks DescribeConfigs on {topic}")
    assert {"retention.ms=-1", "cleanup.policy=delete"} <= set(ottla(copy, "topic", "describe", topic).stdout.split())


def test_each_missing_right_at_the_copy_is_named(source, copy, new_mirror):
    cases = [
        ("--topic", "create", "Create and Alter on the topic"),
        ("--topic", "write", "Write and AlterConfigs on the topic"),
        ("--topic", "alter-configs", "Write and AlterConfigs on the topic"),
        ("--topic", "describe-configs", "DescribeConfigs on the topic"),
        ("--topic", "read", "Read on the group and on its topics"),
        ("--topic", "delete", "Delete on the topic"),
        ("--group", "describe", "Describe on the group"),
        ("--group", "read", "Read on the group and on its topics"),
    ]
    mirrors = []
    for kind, operation, _ in cases:
        topic = topics.create(source, topics.unique(operation))
        topics.write(source, topic, range(10))
        ottla(source, "topic", "trim", topic, "--before", 5, "--yes")

        user, login = plain_login(copy)
        allow(copy, user, "all", "--topic", topic, "--group", "*")
        ottla(copy, "acl", "deny", "--user", user, "--operation", operation, kind, topic if kind == "--topic" else "*")
        mirrors.append(new_mirror(source.address, copy.at("SASL"), copy_login=login).start(topic))

    for mirror, (_, _, right) in zip(mirrors, cases, strict=True):
        mirror.wait_for_line(f"The user needs {right}")


def test_a_namesake_that_is_no_mirror_is_never_touched(source, copy, mirror):
    prefix = topics.unique("twin")
    namesake = topics.create(source, f"{prefix}-own", 2)
    other = topics.create(source, f"{prefix}-other")
    topics.write(source, namesake, range(10))
    topics.create(copy, namesake)

    mirror.start(f"{prefix}-*").wait_for_line(f"{namesake} is not copied: it exists here, and is no mirror")
    topics.wait_until_copied(mirror, source, copy, other)
    assert topics.bounds(copy, namesake) == ([0], [0])
    for verb in ("status", "verify", "promote", "failover"):
        assert f"no mirror matches '{namesake}'" in mirror.ask(verb, namesake, code=3).stderr


def test_the_copy_itself_is_refused_as_a_source(copy, new_mirror):
    refusal = new_mirror(copy.address, copy.address).ask("run", "--topics", "*", code=4).stderr
    assert "the source and the copy are the same cluster" in refusal


def test_another_cluster_does_not_continue_a_copy(keep, tmp_path, source, copy, mirror, new_mirror):
    topic = topics.create(source, topics.unique("moved"))
    topics.wait_until_copied(mirror.start(topic), source, copy, topic)

    third = keep(brokers.Ottla(tmp_path / "third", sources.OPTIONS)).start()
    topics.write(third, topics.create(third, topic), range(10))
    wrong = new_mirror(third.address, copy.address).start(topic)
    assert "Check --from" in wrong.wait_for_line(f"{topic}: it mirrors cluster {brokers.CLUSTER_ID}")
    assert "Check --from" in wrong.ask("promote", topic, code=4).stderr
    assert topics.offsets(copy, topic) == [0]


@pytest.mark.parametrize(
    ("listener", "password", "arguments", "code", "text"),
    [
        ("SASL", "wrong", [], 6, "the source of profile 'old'"),
        ("SASL", "admin-secret", ["--rate-max", "0"], 2, "above 0"),
        ("SASL", "admin-secret", ["--metrics", "9464"], 2, "write HOST:PORT"),
        (None, "admin-secret", ["--timeout", "5s"], 5, "does not answer"),
    ],
    ids=["password", "rate", "metrics", "address"],
)
def test_a_run_that_cannot_start_says_why(source, copy, new_mirror, listener, password, arguments, code, text):
    address = source.at(listener) if listener else f"127.0.0.1:{brokers.free_port()}"
    mirror = new_mirror(address, copy.address, password_login("SASL_PLAINTEXT", "PLAIN", "admin", password))
    assert text in finish(mirror.begin("run", "--topics", "none", *arguments), code).stderr
