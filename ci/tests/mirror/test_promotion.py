"""`promote` and `failover`: what they refuse, what they abort, and that each command can be interrupted."""

import json
import signal

import brokers
from clusters import wait_until
from commands import get, http_url, ottla, rows
from mirrors import SECONDS_MAX, finish
from writers import Writer

from . import sources, topics
from .sources import allow, password_login

FIRST_MIRRORED_ID = 1 << 56


def is_mirror(copy, topic):
    return "mirror.source" in ottla(copy, "topic", "describe", topic).stdout


def test_a_promotion_refuses_a_copy_that_is_not_whole(request, source, copy, mirror, new_mirror):
    prefix = topics.unique("early")
    names = ("written", "read", "open", "behind", "reset")
    written, read, unfinished, behind, reset = (topics.create(source, f"{prefix}-{name}") for name in names)
    for topic in (read, behind, reset):
        topics.write(source, topic, range(10))

    stopped = new_mirror(source.address, copy.address).start(behind)
    topics.wait_until_copied(stopped, source, copy, behind)
    stopped.stop()
    topics.write(source, behind, [10])

    writer = Writer(source, written, "writer", 0, pause=0.05)
    request.addfinalizer(writer.stopping.set)
    writer.start()
    payer = topics.transactional(source, prefix)
    payer.begin_transaction()
    topics.send(payer, unfinished, [0])

    topics.commit(source, read, read, 5)
    member = topics.consumer(source, read, max_poll_interval_ms=900_000)
    request.addfinalizer(member.close)
    member.subscribe([read])
    assert member.poll(SECONDS_MAX).offset() == 5

    mirror.start(f"{written},{read},{unfinished},{reset}")
    topics.wait_until_copied(mirror, source, copy, read, unfinished, reset)
    topics.commit(source, reset, reset, 2)
    topics.commit(copy, reset, reset, 8)

    refusals = {
        written: (4, f"the source still gets records, in {written}-0"),
        read: (4, f"these groups have members at the source: {read}"),
        unfinished: (4, f"{unfinished}-0 has an open transaction"),
        behind: (4, f"{behind}-0 ends at 10 here, and at 11 at the source"),
        reset: (2, f"where they may have been reset: {reset}"),
    }
    commands = {topic: mirror.begin("promote", topic, "--timeout", "10s") for topic in refusals}
    for topic, (code, text) in refusals.items():
        assert text in finish(commands[topic], code).stderr
        assert is_mirror(copy, topic)

    # The group with members is left out, as the refusal advises.
    outcomes = [row["outcome"] for row in mirror.rows("promote", read, reset, "--groups", reset, "--yes")]
    assert outcomes == ["promoted", "promoted", "keeps its later offsets"]
    assert topics.commits(copy, reset, reset) == [(8, "")]


def test_a_failover_aborts_and_lists_open_transactions_also_when_it_is_repeated(source, copy, new_mirror):
    topic = topics.create(source, topics.unique("torn"), 2)
    topics.write(source, topic, [0])
    payer = topics.transactional(source, topic)
    payer.begin_transaction()
    for partition in (0, 1):
        topics.send(payer, topic, [1], partition)

    user = topics.unique("operator")
    copy.add_user(user, "secret")
    allow(copy, user, "create,alter,read,write,delete,alter-configs", "--topic", topic)
    allow(copy, user, "read", "--group", "*")
    login = password_login("SASL_PLAINTEXT", "SCRAM-SHA-512", user, "secret")
    mirror = new_mirror(source.address, copy.at("SASL"), copy_login=login).start(topic)
    topics.wait_until_copied(mirror, source, copy, topic)

    assert "--yes" in mirror.ask("failover", topic, code=2).stderr
    assert is_mirror(copy, topic)

    # The missing right interrupts the command between its two steps.
    assert "The user needs Alter on the cluster" in mirror.ask("failover", topic, "--yes", code=6).stderr
    assert not is_mirror(copy, topic)
    assert topics.offsets(copy, topic, is_committed=True) == [1, 0]

    allow(copy, user, "alter", "--cluster")
    *aborted, done = mirror.rows("failover", topic, "--yes")
    assert [(row["partition"], row["offset"]) for row in aborted] == [(0, 1), (1, 0)]
    assert aborted[0]["producer_id"] >= FIRST_MIRRORED_ID
    assert done == {"kind": "topic", "name": topic, "outcome": "was promoted before"}
    assert mirror.rows("failover", topic, "--yes") == [done]

    # The mirror still runs, and must not append this marker.
    payer.commit_transaction(SECONDS_MAX)
    mirror.wait_for_line(f"{topic} is not copied: it exists here, and is no mirror")
    topics.write(copy, topic, [2])
    assert [(record.offset, record.value) for record in topics.records(copy, topic)] == [(0, b"0"), (3, b"2")]
    ottla(copy, "txn", "find-hanging", topic)

    differences = [row["difference"] for row in mirror.rows("verify", topic, code=10)]
    assert differences == ["only the source has offset 1", "only the source has offset 0"]


def test_a_failover_needs_no_source(keep, tmp_path, copy, new_mirror):
    source = keep(brokers.Ottla(tmp_path / "source", sources.OPTIONS)).start()
    topic = topics.create(source, topics.unique("standby"))
    topics.write(source, topic, range(10))
    topics.commit(source, topic, topic, 6)
    mirror = new_mirror(source.address, copy.address).start(topic)
    mirror.wait_for_round(topic)
    assert topics.commits(copy, topic, topic) == [(6, "")]

    source.kill()
    [status] = rows(copy, "mirror", "status", topic)
    assert (status["partitions"], status["lag"]) == (1, None)
    assert mirror.rows("failover", topic, "--yes") == [{"kind": "topic", "name": topic, "outcome": "promoted"}]

    topics.write(copy, topic, [10])
    assert ottla(copy, "consume", topic, "-g", topic, "-e").stdout.split() == ["6", "7", "8", "9", "10"]
    mirror.stop()


def test_each_command_can_be_interrupted_and_repeated_and_none_writes_to_the_source(keep, tmp_path, copy, new_mirror):
    """The source has no ACLs, and would create the missing topic."""
    source = keep(brokers.Ottla(tmp_path / "source", sources.OPTIONS | {"auto.create.topics.enable": "true"})).start()
    topic = topics.create(source, topics.unique("quiet"), 2)
    topics.write(source, topic, range(10))
    topics.commit(source, topic, topic, 6)

    def state():
        logs = [file for file in source.data.glob("*/*.log") if "__cluster_metadata" not in str(file)]
        described = [ottla(source, *command).stdout for command in (("topic", "describe", topic), ("group", "list"))]
        return {file: file.read_bytes() for file in logs}, described

    before = state()
    mirror = new_mirror(source.address, copy.address)
    for how in (signal.SIGINT, signal.SIGTERM, signal.SIGKILL):
        lines = mirror.printed().count("no topic of the source matches 'missing'")
        mirror.start(f"{topic},missing")
        mirror.wait_until("its start", lambda lines=lines: mirror.printed().count("matches 'missing'") > lines)
        mirror.stop(how)
    topics.wait_until_copied(mirror.start(f"{topic},missing"), source, copy, topic)

    # The source does not answer meanwhile, so no command can end before its signal.
    source.process.send_signal(signal.SIGSTOP)
    for verb in ("status", "verify"):
        command = mirror.begin(verb, topic)
        command.send_signal(signal.SIGINT)
        assert finish(command, None).returncode != 0
    source.process.send_signal(signal.SIGCONT)

    command = mirror.begin("promote", topic)
    assert "checking that the source gets no record" in command.stderr.readline()
    command.send_signal(signal.SIGINT)
    finish(command, None)

    assert [row["lag"] for row in mirror.rows("verify", topic)] == [0, 0]
    mirror.wait_for_round(topic)
    assert json.loads(mirror.ask("status", topic, "--json").stdout)["lag"] == 0
    assert [row["outcome"] for row in mirror.rows("promote", topic)] == ["promoted", "offsets copied"]
    assert [row["outcome"] for row in mirror.rows("promote", topic)] == ["was promoted before"]
    assert [row["outcome"] for row in mirror.rows("failover", topic, "--yes")] == ["was promoted before"]
    mirror.stop()
    assert state() == before

    # A producer was overlooked.
    topics.write(source, topic, [10], partition=1)
    wait_until(lambda: topics.offsets(source, topic) == [10, 1])
    assert f"other ends than at the last round, in 1 partition: {topic}-1" in mirror.ask("promote", topic, code=10).stderr


def test_the_notes_of_the_mirror_show_no_lag(keep, tmp_path, source, new_mirror):
    copy = keep(brokers.Ottla(tmp_path / "copy", sources.OPTIONS | {"http.listener": "127.0.0.1:0"})).start()
    topic = topics.create(source, topics.unique("noted"))
    mirror = new_mirror(source.address, copy.address).start(topic)
    mirror.wait_for_round(topic)
    mirror.ask("failover", topic, "--yes")

    topics.write(copy, topic, range(10))
    topics.commit(copy, "billing", topic, 4)
    assert [(row["group"], row["lag"]) for row in rows(copy, "group", "lag")] == [("billing", 6)]

    def lags():
        return [line for line in get(f"{http_url(copy)}/metrics")[1].splitlines() if "consumergroup_lag_sum{" in line]

    wait_until(lags)
    assert lags() == [f'kafka_consumergroup_lag_sum{{consumergroup="billing",topic="{topic}"}} 6']
