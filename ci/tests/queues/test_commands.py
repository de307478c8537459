"""`ottla consume --share` and `ottla queue`, on a topic with three leaders."""

import os
import subprocess
import time

import pytest
import shares
from clusters import ask, leaders, wait_until
from commands import BINARY, flags, ottla, rows
from shares import ACCEPT, REJECT, RELEASE

CONSUME = ["consume", "jobs", "-g", "workers", "--share"]


def fill(cluster, each, options=None, width=0):
    """Returns the topic's id and the jobs. Two attempts that they do not deserve would lose one."""
    node = cluster.nodes[1]
    shares.configure(node, "workers", {"share.delivery.count.limit": 2, **(options or {})})
    topic_id = shares.create_topic(node, "jobs", 3)
    wait_until(lambda: set(leaders(node, "jobs").values()) == {1, 2, 3})
    shares.reset(node, "workers", "jobs", partitions=3)

    jobs = []
    for partition in range(3):
        jobs += [f"job-{partition}-{number:03}".ljust(width, ".") for number in range(each)]
        ottla(cluster, "produce", "jobs", "-p", partition, stdin="\n".join(jobs[-each:]))
    return topic_id, jobs


def test_a_script_gets_each_job_once_also_after_its_output_was_closed(cluster):
    _, jobs = fill(cluster, 3)
    closed, output = os.pipe()
    os.close(closed)
    for _ in range(4):
        subprocess.run([BINARY, *CONSUME, "-b", cluster.address], stdout=output, check=True, timeout=90)
    os.close(output)

    assert sorted(ottla(cluster, *CONSUME, "-n", 1, "-e").stdout.strip() for _ in jobs) == jobs


@pytest.mark.parametrize(("may_renew", "repeats_max"), [("true", 0), ("false", 1)])
def test_a_reader_may_pause_for_longer_than_a_lock(cluster, may_renew, repeats_max):
    _, jobs = fill(cluster, 40, {"share.record.lock.duration.ms": 6000, "share.renew.acknowledge.enable": may_renew}, width=5000)
    with subprocess.Popen([BINARY, *CONSUME, "-e", "-b", cluster.address], stdout=subprocess.PIPE, text=True) as command:
        first = command.stdout.readline()
        time.sleep(8)
        printed = (first + command.stdout.read()).split()

    assert set(printed) == set(jobs)
    assert len(printed) <= len(jobs) + repeats_max


def test_a_job_pays_for_killing_the_reader_and_not_for_a_signal_while_the_output_is_blocked(cluster):
    fill(cluster, 1, width=200_000)

    def begin_job(end, code=0):
        with subprocess.Popen([BINARY, *CONSUME, "-e", "-b", cluster.address], stdout=subprocess.PIPE) as command:
            name = command.stdout.read(5)
            end(command)
            assert command.wait(60) == code
        return name

    begin_job(subprocess.Popen.terminate, code=143)
    names = [begin_job(lambda command: command.stdout.close()) for _ in range(7)]
    assert sorted(names) == sorted([b""] + [b"job-0", b"job-1", b"job-2"] * 2)


def counts(cluster, *command):
    return [[row[name] for name in ("waiting", "locked", "delayed", "dead")] for row in rows(cluster, "queue", *command)]


def work(cluster, topic_id, count, answers):
    """Takes so many jobs of each partition, and answers the first ones. The members hold the others."""
    shares.create_topic(cluster.nodes[1], "dlq.jobs", 2, {"errors.deadletterqueue.group.enable": "true"})
    members = []
    for partition, leader in leaders(cluster.nodes[1], "jobs").items():
        member = shares.Member(cluster.nodes[leader], "workers", topic_id)
        member.partition = partition
        assert shares.acquired(member.fetch(max_records=count, share_acquire_mode=1)) == [(0, count - 1, 1)]
        member.acknowledge((0, len(answers) - 1, *answers))
        members.append(member)
    ottla(cluster, "consume", "dlq.jobs", "-n", 3 * answers.count(REJECT))
    return members


@pytest.mark.parametrize("copies", ["true", "false"])
def test_a_queue_is_counted_and_its_letters_go_back_once(cluster, copies):
    options = {"errors.deadletterqueue.topic.name": "dlq.jobs", "errors.deadletterqueue.copy.record.enable": copies}
    topic_id, jobs = fill(cluster, 11, options | {"share.retry.backoff.ms": 600_000, "share.record.lock.duration.ms": 60_000})
    members = work(cluster, topic_id, 7, [REJECT, REJECT, ACCEPT, RELEASE])
    wait_until(lambda: counts(cluster, "describe", "workers") == [[4, 3, 1, 2]] * 3)
    assert counts(cluster) == [[12, 9, 3, 6]]
    assert 0 < rows(cluster, "queue", "list")[0]["oldest_ms"] < 3_600_000
    for member in members:
        member.acknowledge((4, 6, ACCEPT))

    def redrive(*more):
        return sum(row["sent"] for row in rows(cluster, "queue", "redrive", "workers", *more))

    some = ["--where", 'text.endsWith("001")']
    assert [redrive("--dry-run"), redrive(*some), redrive(*some), redrive(), redrive()] == [6, 3, 0, 3, 0]
    assert counts(cluster) == [[18, 0, 3, 0]]
    assert sorted(ottla(cluster, *CONSUME, "-n", 18).stdout.split()) == [job for job in jobs if int(job[-3:]) not in range(2, 7)]


def test_a_redrive_says_what_it_cannot_send(cluster):
    topic_id, _ = fill(cluster, 1)
    assert "GROUP_ID_NOT_FOUND" in ottla(cluster, "queue", "redrive", "nobody", code=3).stderr
    assert "has no errors.deadletterqueue.topic.name" in ottla(cluster, "queue", "redrive", "workers", code=3).stderr

    for node in cluster.nodes.values():
        shares.configure(node, "workers", {"errors.deadletterqueue.topic.name": "dlq.jobs"})
    work(cluster, topic_id, 1, [REJECT])
    deletion = {"topics": [{"name": "jobs", "partitions": [{"partition_index": 0, "offset": 1}]}], "timeout_ms": 10_000}
    ask(cluster.nodes[leaders(cluster.nodes[1], "jobs")[0]], "DeleteRecords", 2, deletion)
    foreign = {"group": "workers", "topic": "payments", "partition": 0, "offset": 0}
    ottla(cluster, "produce", "dlq.jobs", *flags("-H", {f"__dlq.errors.{name}": value for name, value in foreign.items()}), stdin="pay")

    said = ottla(cluster, "queue", "redrive", "workers", code=7).stderr
    assert "offset 0 of jobs-0 not sent back: its letter has no copy" in said
    assert "payments-0 not sent back: the group has no offsets" in said
    assert sorted(ottla(cluster, *CONSUME, "-e").stdout.split()) == ["job-1-000", "job-2-000"]


def test_a_redrive_takes_no_record_of_a_later_topic(cluster):
    topic_id, _ = fill(cluster, 1, {"errors.deadletterqueue.topic.name": "dlq.jobs"})
    work(cluster, topic_id, 1, [REJECT])
    ottla(cluster, "topic", "delete", "jobs", "--yes")
    fill(cluster, 1)

    assert [row["sent"] for row in rows(cluster, "queue", "redrive", "workers", code=3)] == [0, 0, 0]
    assert "saw only the headers" in ottla(cluster, "queue", "redrive", "workers", "--where", 'text == "job"', code=3).stderr


def test_a_redrive_refuses_a_compacted_topic_and_a_journal_that_has_lost_records(cluster):
    topic_id, _ = fill(cluster, 1, {"errors.deadletterqueue.topic.name": "dlq.jobs"})
    work(cluster, topic_id, 1, [REJECT])
    ottla(cluster, "queue", "redrive", "workers", "--where", 'text == "job-0-000"')

    ottla(cluster, "config", "set", "--topic", "jobs", "cleanup.policy=compact")
    assert "--overwrite allows that" in ottla(cluster, "queue", "redrive", "workers", code=4).stderr
    assert [row["sent"] for row in rows(cluster, "queue", "redrive", "workers", "--overwrite", "--dry-run")] == [1, 1]

    journal = "dlq.jobs.redriven"
    deletion = {"topics": [{"name": journal, "partitions": [{"partition_index": 0, "offset": 1}]}], "timeout_ms": 10_000}
    ask(cluster.nodes[leaders(cluster.nodes[1], journal)[0]], "DeleteRecords", 2, deletion)
    assert "has lost records" in ottla(cluster, "queue", "redrive", "workers", code=5).stderr
