"""Where `ottla consume --share` begins."""

import select
import subprocess
import uuid

import pytest
from commands import BINARY, ottla

QUICK = {
    "group.share.min.heartbeat.interval.ms": 100,
    "group.share.heartbeat.interval.ms": 100,
    "group.share.assignment.interval.ms": 0,
    "offsets.topic.num.partitions": 1,
    "share.coordinator.state.topic.num.partitions": 1,
}


@pytest.fixture(scope="module")
def single(new_broker):
    return new_broker(QUICK).start()


def jobs(node):
    """A topic with the jobs `a0` to `a2` in partition 0, and `b0` to `b2` in partition 1."""
    topic = f"jobs-{uuid.uuid4().hex[:8]}"
    ottla(node, "topic", "create", topic, "-p", 2)
    for partition, letter in enumerate("ab"):
        ottla(node, "produce", topic, "-p", partition, stdin="".join(f"{letter}{number}\n" for number in range(3)))
    return topic


def drain(node, topic, group=None, code=0):
    return " ".join(sorted(ottla(node, "consume", topic, "-g", group or topic, "--share", "-e", code=code).stdout.split()))


def test_a_new_group_gets_the_waiting_jobs_once(single):
    topic = jobs(single)
    assert [drain(single, topic), drain(single, topic)] == ["a0 a1 a2 b0 b1 b2", ""]


def test_a_group_keeps_its_position_and_begins_its_other_partitions_at_the_start(single):
    topic = jobs(single)
    ottla(single, "group", "seek", topic, "--share", "--topic", f"{topic}:0", "--to", 2)
    assert drain(single, topic) == "a2 b0 b1 b2"


def test_the_option_of_a_group_decides(single):
    topic = jobs(single)
    ottla(single, "config", "set", "--group", topic, "share.auto.offset.reset=latest")
    assert drain(single, topic) == ""


def test_a_group_with_members_is_refused_another_topic_until_it_has_the_option(single):
    first, second = jobs(single), jobs(single)
    with subprocess.Popen([BINARY, "consume", first, "-g", first, "--share", "-b", single.address], stdout=subprocess.PIPE) as member:
        try:
            assert select.select([member.stdout], [], [], 60)[0], "the member prints no job"
            refusal = ottla(single, "consume", second, "-g", first, "--share", "-e", code=4).stderr
            ottla(single, *refusal.split("`")[1].split()[1:])
            assert drain(single, second, first) == "a0 a1 a2 b0 b1 b2"
        finally:
            member.terminate()


def test_jobs_that_were_deleted_while_they_waited_fail_one_run(single):
    topic = jobs(single)
    ottla(single, "group", "seek", topic, "--share", "--topic", topic, "--to", "start")
    ottla(single, "topic", "trim", topic, "--before", 2, "--yes")
    assert [drain(single, topic, code=7), drain(single, topic)] == ["a2 b2", ""]
