"""`ottla consume --share` and `ottla queue`, on a topic with three leaders."""

import os
import subprocess
import time

import pytest
import shares
from clusters import leaders, wait_until
from commands import BINARY, ottla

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
