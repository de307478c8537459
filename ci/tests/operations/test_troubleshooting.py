"""The procedures of docs/troubleshooting.md and docs/cluster-failures.md that need no failing disk."""

import json
import os
import re
import subprocess
import sys
import time
from pathlib import Path

import brokers
import pytest
from clusters import wait_until
from commands import BINARY, ottla
from confluent_kafka import Consumer

PAGE = (brokers.ROOT / "docs/troubleshooting.md").read_text()
QUICK = {"group.initial.rebalance.delay.ms": 0, "group.min.session.timeout.ms": 1000, "offsets.topic.num.partitions": 1}
LEFT = "it left, or an administrator removed it"
KILLED_MEMBER = """
import os, sys
from confluent_kafka import Consumer

member = Consumer({"bootstrap.servers": sys.argv[1], "group.id": "killed", "session.timeout.ms": 3000, "heartbeat.interval.ms": 300})
member.subscribe(["events"])
while not member.assignment():
    member.poll(0.1)
os._exit(0)
"""


def section(heading):
    return PAGE.partition(f"\n### {heading}\n")[2].partition("\n#")[0]


@pytest.fixture(scope="module")
def node(new_broker):
    started = new_broker(QUICK).start()
    ottla(started, "topic", "create", "events")
    return started


def joined(node, group, options):
    member = Consumer({"bootstrap.servers": node.address, "group.id": group, **options})
    member.subscribe(["events"])
    wait_until(lambda: member.poll(0.1) is None and member.assignment())
    return member


def reasons(node, group):
    lines = [json.loads(line) for line in node.log.read_text().splitlines() if line.endswith("}")]
    return [line["why"] for line in lines if line.get("group") == group and "why" in line]


def await_reason(node, group, reason):
    assert f"| `{reason}`" in section("A group keeps rebalancing")
    wait_until(lambda: reason in reasons(node, group))


def test_a_group_skips_one_record_which_can_be_sent_again(node, tmp_path):
    ottla(node, "topic", "create", "orders", "-p", 2)
    ottla(node, "produce", "orders", "-p", 1, stdin="first\nsecond\nbad\nlast\n")
    ottla(node, "consume", "orders", "-g", "billing", "-n", 2)
    (tmp_path / "ottla").symlink_to(Path(BINARY).resolve())
    variables = os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}", "OTTLA_BROKERS": node.address}

    def run(commands):
        return subprocess.check_output(["bash", "-ec", commands], cwd=tmp_path, env=variables, text=True, timeout=120)

    steps = section("Skip one bad record")
    for commands, expected in re.findall(r"```sh\n(.*?)```\n```text\n(.*?)```", steps, re.DOTALL):
        assert run(commands) == expected
    assert run("ottla consume orders -g billing -e") == "last\n"

    [send_again] = re.findall(r"`(ottla produce .*?)`", steps)
    run(send_again)
    assert run("ottla consume orders -g billing -e") == "bad\n"


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_the_log_says_that_a_member_which_polls_too_late_has_left(node, protocol):
    session = {"session.timeout.ms": 3000, "heartbeat.interval.ms": 300} if protocol == "classic" else {}
    member = joined(node, protocol, {"group.protocol": protocol, "max.poll.interval.ms": 3000, **session})

    await_reason(node, protocol, "a member joined")
    time.sleep(5)
    wait_until(lambda: member.poll(0.1) is None and LEFT in reasons(node, protocol))
    await_reason(node, protocol, LEFT)
    member.close()


def test_the_log_says_that_a_killed_member_sends_no_heartbeat(node):
    subprocess.run([sys.executable, "-c", KILLED_MEMBER, node.address], check=True, timeout=120)

    await_reason(node, "killed", "no heartbeat within the session timeout")


def test_a_static_member_restarts_without_a_rebalance(node):
    for _ in range(2):
        joined(node, "static", {"group.instance.id": "worker-1"}).close()

    assert reasons(node, "static") == ["a member joined"]


def test_a_single_node_goes_on_with_a_metadata_log_that_has_lost_its_end(new_broker):
    single = new_broker().start()
    ottla(single, "produce", "old", stdin="kept\n")
    segment = single.data / f"__cluster_metadata-0/{0:020}.log"
    size = segment.stat().st_size
    ottla(single, "produce", "new", stdin="stray\n")
    single.kill()

    os.truncate(segment, size)
    refusal = subprocess.run(single.command(), check=False, capture_output=True, text=True, timeout=120)
    assert "The metadata log is damaged, or older than the data" in refusal.stderr

    (single.data / "metadata-offset-checkpoint").unlink()
    assert ottla(single.start(), "consume", "old", "-e").stdout == "kept\n"
    wait_until(lambda: list(single.data.glob("new-0*-stray")))
