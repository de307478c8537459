"""What a running mirror follows and shows, and how the rest of Ottla treats its topics."""

import json
import os
import re
import socket
import time

import batches
import brokers
import pytest
from clusters import ask, wait_until
from commands import get, ottla, ottla_json
from mirrors import SECONDS_MAX
from secure import PLAIN

from . import topics
from .sources import allow, password_login, trust

KB = 1000
MIB = 1 << 20
NOT_ENOUGH_REPLICAS = 19


def fill(source, prefix, count):
    """A topic with so many batches of 100 KB."""
    topic = topics.create(source, topics.unique(prefix))
    topics.send(topics.producer(source, batch_num_messages=1), topic, [os.urandom(100 * KB)] * count)
    return topic


def test_new_topics_partitions_options_and_starts_are_followed(source, copy, mirror):
    prefix = topics.unique("shop")
    first = topics.create(source, f"{prefix}-first", 1, {"max.message.bytes": 12345, "segment.bytes": "2MiB"})
    unselected = topics.create(source, topics.unique("other"))
    topics.write(source, first, range(10))
    topics.wait_until_copied(mirror.start(f"{prefix}-*"), source, copy, first)

    # The source keeps its records by a default of its broker.
    options = ottla(copy, "topic", "describe", first).stdout
    assert {"retention.ms=-1", "max.message.bytes=12345", f"segment.bytes={2 * MIB}"} <= set(options.split())

    second = topics.create(source, f"{prefix}-second", 2)
    ottla(source, "topic", "alter", first, "--partitions", 3)
    wait_until(lambda: len(topics.offsets(source, first)) == 3)
    topics.write(source, first, range(10, 20), partition=2)
    topics.write(source, second, range(20, 30), partition=1)
    topics.wait_until_copied(mirror, source, copy, first, second)
    mirror.wait_for_line(f"{first} is mirrored, with 3 partitions")

    # No record comes meanwhile.
    ottla(source, "topic", "trim", f"{first}:0", "--before", 4, "--yes")
    ottla(source, "topic", "trim", f"{first}:2", "--before", "end", "--yes")
    topics.wait_until_copied(mirror, source, copy, first)
    assert topics.bounds(copy, first) == ([4, 0, 10], [10, 0, 10])

    for topic in (first, second):
        assert topics.records(copy, topic) == topics.records(source, topic)
    assert topics.offsets(copy, unselected) == []


def test_the_offsets_of_groups_wait_for_an_open_transaction_and_keep_their_metadata(source, copy, mirror):
    prefix = topics.unique("pipeline")
    read = topics.create(source, f"{prefix}-in")
    written = topics.create(source, f"{prefix}-out")
    topics.write(source, read, range(10))
    payer = topics.transactional(source, prefix)
    payer.begin_transaction()
    topics.send(payer, written, [0])
    for group in (prefix, f"not-{prefix}"):
        topics.commit(source, group, read, 7, "the seventh")

    mirror.start(f"{prefix}-*", "--groups", f"{prefix}*", "--json")
    topics.wait_until_copied(mirror, source, copy, read, written)
    # The first report comes after the time of two rounds.
    assert json.loads(mirror.wait_for_line('"copied_bytes"'))["round_age_ms"] is None
    assert topics.commits(copy, prefix, read)[0][0] < 0

    payer.commit_transaction(SECONDS_MAX)
    mirror.wait_until("the offset", lambda: topics.commits(copy, prefix, read) == [(7, "the seventh")])
    assert topics.commits(copy, f"not-{prefix}", read)[0][0] < 0


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "OAUTHBEARER", "certificate"])
def test_the_source_is_read_with_each_login(source, copy, new_mirror, tmp_path, mechanism):
    """The cut-overs use SCRAM-SHA-512."""
    topic = topics.create(source, topics.unique("login"))
    topics.write(source, topic, range(10))
    source.add_user("alice", "alice-secret", "SCRAM-SHA-256")

    address = source.at("BOTH")
    user = "alice"
    login = password_login("SASL_SSL", mechanism, user, "alice-secret")
    if mechanism == "PLAIN":
        module = f'{PLAIN} username="alice" password="alice-secret";'
        login = {"security.protocol": "SASL_SSL", "sasl.mechanism": mechanism, "sasl.jaas.config": module}
    elif mechanism == "OAUTHBEARER":
        (tmp_path / "token").write_text(source.issuer.token(user))
        endpoint = {"sasl.oauthbearer.token.endpoint.url": f"file:{tmp_path}/token"}
        login = {"security.protocol": "SASL_SSL", "sasl.mechanism": mechanism, **endpoint}
    elif mechanism == "certificate":
        address = source.at("SSL")
        user = "CN=alice"
        keystore = source.authority.issue(user).pem
        login = {"security.protocol": "SSL", "ssl.keystore.type": "PEM", "ssl.keystore.location": keystore}

    allow(source, user, "read", "--topic", topic)
    mirror = new_mirror(address, copy.address, login | trust(source)).start(topic)
    topics.wait_until_copied(mirror, source, copy, topic)


def test_a_batch_of_12_mib_passes_the_limit_of_the_copy(source, copy, new_mirror):
    topic = topics.create(source, topics.unique("large"), 1, {"max.message.bytes": "16MiB"})
    sender = topics.producer(source, message_max_bytes=16 * MIB)
    topics.send(sender, topic, [os.urandom(12 * MIB)])

    # Without DescribeConfigs, the copy gets the default limit.
    allow(source, "bob", "read", "--topic", topic)
    login = password_login("SASL_PLAINTEXT", "PLAIN", "bob", "bob-secret")
    mirror = new_mirror(source.at("SASL"), copy.address, login).start(topic)
    topics.wait_until_copied(mirror, source, copy, topic)
    assert "max.message.bytes" not in ottla(copy, "topic", "describe", topic).stdout

    # The next process compares that batch before it goes on.
    mirror.kill()
    topics.send(sender, topic, [b"behind it"])
    topics.wait_until_copied(mirror.start(topic), source, copy, topic)
    assert topics.records(copy, topic) == topics.records(source, topic)
    assert [row["records"] for row in mirror.rows("verify", topic)] == [2]


def test_the_rate_is_limited_and_the_time_that_is_left_is_shown(source, copy, mirror):
    topic = fill(source, "slow", 100)
    began = time.monotonic()
    line = mirror.start(topic, "--rate-max", 100 * KB).wait_for_line("to go")
    assert re.search(r"1 partition, \d+ offsets behind, .* copied, .*/s, .* to go", line), line

    # A batch may be on its way before its time has passed.
    [copied] = topics.offsets(copy, topic)
    assert 0 < copied <= time.monotonic() - began + 2


def test_a_quota_for_producers_limits_the_mirror(source, copy, new_mirror):
    topic = fill(source, "metered", 70)
    rate = 300 * KB
    copy.set_quota({"client-id": topic}, "producer_byte_rate", rate)

    began = time.monotonic()
    mirror = new_mirror(source.address, copy.address, copy_login={"client.id": topic}).start(topic)
    topics.wait_until_copied(mirror, source, copy, topic)
    # A quota allows the bytes of eleven seconds at once, and the last append is there before its pause.
    assert time.monotonic() - began >= (7000 * KB - 11 * rate - MIB) / rate
    assert "warning" not in mirror.printed()


def test_the_metrics_show_bytes_rounds_and_a_stopped_topic(source, copy, mirror):
    topic = fill(source, "watched", 3)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        assert address in mirror.ask("run", "--topics", topic, "--metrics", address, code=2).stderr
    assert topics.offsets(copy, topic) == []

    address = f"127.0.0.1:{brokers.free_port()}"
    mirror.start(topic, "--metrics", address)

    def series():
        found = re.findall(r"^ottla_mirror_(\S+) (\S+)$", get(f"http://{address}/metrics")[1], re.MULTILINE)
        return {name: float(value) for name, value in found}

    mirror.wait_until("no lag", lambda: series().get("lag_offsets") == 0)
    values = series()
    assert (values["partitions"], values["stopped"]) == (1, 0)
    assert 300 * KB < values["copied_bytes_total"] < 301 * KB

    ages = [values["round_age_seconds"]]
    mirror.wait_until("a round", lambda: ages.append(series()["round_age_seconds"]) or ages[-1] < ages[-2])
    ottla(source, "topic", "delete", topic, "--yes")
    mirror.wait_until("the stop", lambda: series()["stopped"] == 1)


def test_a_mirror_takes_nothing_of_producers_and_tools_leave_it_a_mirror(source, copy, mirror, tmp_path):
    topic = topics.create(source, topics.unique("guarded"))
    payer = topics.transactional(source, topic)
    payer.begin_transaction()
    topics.send(payer, topic, [0], timestamp=int(time.time() - 3600) * 1000)
    topics.wait_until_copied(mirror.start(topic), source, copy, topic)
    assert "a mirror, which takes no records of producers" in ottla(copy, "topic", "describe", topic).stdout

    data = [{"name": topic, "partition_data": [{"index": 0, "records": batches.batch()}]}]
    response = ask(copy.nodes[1], "Produce", 9, {"acks": -1, "timeout_ms": 30_000, "topic_data": data})
    [refusal] = response["responses"][0]["partition_responses"]
    assert refusal["error_code"] == NOT_ENOUGH_REPLICAS and "ottla mirror promote" in refusal["error_message"]

    # The marker of a transaction that has added the partition would take an offset of the source.
    waiting = topics.transactional(copy, topic)
    waiting.begin_transaction()
    waiting.produce(topic, b"early", partition=0)
    wait_until(lambda: ottla_json(copy, "txn", "describe", topic)["partitions"])
    topics.transactional(copy, topic)

    # The open transaction is old, and no coordinator here knows it.
    ottla(copy, "txn", "find-hanging", topic)

    file = tmp_path / "topics.toml"
    file.write_text(f'[topics.{topic}]\npartitions = 1\nconfig = {{ min.insync.replicas = 1 }}\n')
    ottla(copy, "apply", "-f", file, "--yes")
    ottla(copy, "apply", "-f", file, "--exit-code")
    other_source = "mirror.source=other/AAAAAAAAAAAAAAAAAAAAAg"
    assert "never changed" in ottla(copy, "config", "set", "--topic", topic, other_source, code=1).stderr

    payer.commit_transaction(SECONDS_MAX)
    mirror.wait_until("the marker", lambda: topics.offsets(copy, topic, is_committed=True) == [2])
    assert topics.numbers(topics.records(copy, topic)) == [0]
