"""The share consumers of Java, franz-go and the command line, also while nodes are killed."""

import contextlib
import itertools
import json
import os
import re
import subprocess
import time
from pathlib import Path

import brokers
import go_programs
import kafka_jars
import pytest
import shares
from clusters import wait_until
from confluent_kafka import Producer

KINDS = ["good"] * 16 + ["slow", "flaky", "bad", "poison"]
FAILING = ("bad", "poison")
PARTITIONS = 3


def ottla(node, *arguments):
    return subprocess.run([node.binary, *arguments, "-b", node.address], check=True, capture_output=True, text=True, timeout=90).stdout


class Queue:
    """A topic, a group of the same name, and its dead letters."""

    def __init__(self, node, address, name, directory):
        self.node, self.address, self.name, self.output = node, address, name, directory / "accepted"
        options = {"errors.deadletterqueue.topic.name": f"dlq.{name}", "errors.deadletterqueue.copy.record.enable": "true"}
        shares.configure(node, name, options | {"share.auto.offset.reset": "earliest", "share.delivery.count.limit": 10})
        shares.create_topic(node, f"dlq.{name}", 2, {"errors.deadletterqueue.group.enable": "true"})
        shares.create_topic(node, name, PARTITIONS)
        self.producer, self.jobs = Producer({"bootstrap.servers": address, "enable.idempotence": True}), []

    def add(self, count):
        for kind in itertools.islice(itertools.cycle(KINDS), count):
            self.jobs.append(f"{kind}-{len(self.jobs)}")
            self.producer.produce(self.name, self.jobs[-1], partition=len(self.jobs) % PARTITIONS, headers={"trace": "kept"})
        assert self.producer.flush(60) == 0

    @contextlib.contextmanager
    def worker(self, client):
        command = kafka_jars.java("tools", Path(__file__).parent / "Worker.java") if client == "java" else [go_programs.built("queue")]
        with self.output.open("a") as output, subprocess.Popen([*command, self.address, self.name, "work"], stdin=subprocess.PIPE, stdout=output) as process:
            yield
        assert process.returncode == 0

    def drain(self):
        wait_until(lambda: time.sleep(0.2) or shares.lags(self.node, self.name) == [0] * PARTITIONS, 120)

    def check(self, collect):
        assert collect(self.output.read_text().split()) == collect(it for it in self.jobs if not it.startswith(FAILING))
        letters = [json.loads(line) for line in ottla(self.node, "consume", f"dlq.{self.name}", "-e", "--json").splitlines()]
        assert collect(it["value"] for it in letters) == collect(it for it in self.jobs if it.startswith(FAILING))
        assert all(it["headers"][0] == ["trace", "kept"] for it in letters)


@pytest.mark.parametrize("client", ["java", "franz-go"])
def test_each_job_is_done_once_or_becomes_a_dead_letter(node, tmp_path, client):
    queue = Queue(node, node.address, client, tmp_path)
    with queue.worker(client):
        queue.add(200)
        queue.drain()
        node.kill()
        node.start()
        queue.add(200)
        queue.drain()
    queue.check(sorted)


def test_no_job_is_lost_while_each_node_is_killed(cluster, tmp_path):
    queue = Queue(cluster.nodes[1], cluster.address, "jobs", tmp_path)
    with queue.worker("java"), queue.worker("franz-go"):
        queue.add(100)
        queue.drain()
        for victim in cluster.nodes.values():
            queue.add(300)
            victim.kill()
            queue.add(100)
            wait_until(lambda: queue.jobs[-5] in queue.output.read_text().split(), 120)
            victim.start()
            for topic in ("jobs", "dlq.jobs", "__share_group_state", "__consumer_offsets"):
                cluster.wait_until_in_sync(topic)
        queue.drain()
    queue.check(set)


def test_the_console_consumers_share_a_queue(cluster, tmp_path):
    node = cluster.nodes[1]
    queue = Queue(node, cluster.address, "jobs", tmp_path)
    queue.add(60)
    ours = ["consume", "jobs", "-g", "jobs", "--share"]
    first = ottla(node, *ours, "-n", "7").split()
    tool = kafka_jars.tool("console-share-consumer", "--bootstrap-server", cluster.address, "--topic", "jobs", "--group", "jobs", "--max-messages", 5)
    assert (len(first), len(tool.stdout.split())) == (7, 5), tool.stderr
    cluster.nodes[3].kill()
    assert sorted(first + tool.stdout.split() + ottla(node, *ours, "-e").split()) == sorted(queue.jobs)


def test_the_examples_of_the_manual(node, tmp_path):
    blocks = re.findall(r"```(\w+)\n(.*?)```", (brokers.ROOT / "docs/queues.md").read_text(), re.DOTALL)
    environment = os.environ | {"PATH": f"{Path(node.binary).parent}:{os.environ['PATH']}", "OTTLA_BROKERS": node.address}
    assert {language for language, _ in blocks} == {"sh", "java", "text"}
    printed = ""
    for language, text in blocks:
        if language == "text":
            assert printed.endswith(text)
            continue
        file = tmp_path / f"Example.{language}"
        file.write_text(text.replace("localhost:9092", node.address))
        command = ["bash", "-e", file] if language == "sh" else kafka_jars.java("tools", file)
        printed = subprocess.check_output(command, env=environment, text=True, timeout=90)
