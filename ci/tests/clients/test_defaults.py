"""Three nodes and four clients, all with their defaults, lose no acknowledged record in the faults of the manual.

Each client has a program that writes the numbers from 0 upwards to a topic that nobody has created, until it is
killed. The program prints `sending NUMBER` before each record, and later `acknowledged NUMBER` or `failed NUMBER WHY`.
aiokafka and Sarama ask for acks=1 by default, and kafka-python and Java for acks=all.
"""

import contextlib
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import go_programs
import kafka_jars
import pytest
from brokers import ROOT, TARGET
from clusters import Cluster, ask, leaders, partitions, wait_for_each, wait_until
from commands import ottla
from verdicts import check_alive
from writers import read_all

HERE = Path(__file__).parent
CLIENTS = ["aiokafka", "sarama", "kafka-python", "java"]
TOPIC_RESOURCE = 2
# A client has got over a fault when so many records that it sent afterwards are acknowledged.
RECORDS_PER_STEP = 50
# Far shorter than any timeout of the nodes, so that the followers stay in the ISR.
FOLLOWER_PAUSE_SECONDS = 0.5
WAIT = "--wait=150s"


class PlainCluster(Cluster):
    """Its nodes have only the options that join them."""

    def options_of(self, node, home):
        options = super().options_of(node, home)
        del options["broker.rack"]
        del options["listener.security.protocol.map"]
        return options


def built(client):
    """The command that runs the program of this client."""
    if client == "sarama":
        return [go_programs.built("counter")]
    if client == "java":
        jars = kafka_jars.jars("programs", ROOT / "ci/tests/programs/pom.xml")
        classes = TARGET / "ci/counter-classes"
        quick = ["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xmx256m"]
        compiler = ["javac", *(f"-J{option}" for option in quick)]
        subprocess.run([*compiler, "-cp", jars, "-d", classes, HERE / "Counter.java"], check=True)
        return ["java", *quick, "-cp", f"{classes}:{jars}", "Counter"]
    return [sys.executable, HERE / "counter.py", client]


class Counter:
    """The running program of one client. Its topic has the name of the client."""

    def __init__(self, cluster, client, program):
        self.topic = client
        self.printed = cluster.directory / f"{client}.out"
        self.log = cluster.directory / f"{client}.log"
        command = [*program, cluster.address, self.topic]
        with self.printed.open("wb") as printed, self.log.open("wb") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=printed, stderr=log)

    def numbers(self, event):
        return {int(number) for number in re.findall(rf"^{event} (\d+)\s", self.printed.read_text(), re.MULTILINE)}

    def kill(self):
        self.process.kill()
        self.process.wait()

    def __repr__(self):
        return f"{self.topic}, which printed last:\n{self.printed.read_text()[-500:]}{self.log.read_text()[-1500:]}"


@pytest.fixture
def cluster(keep, broker_kind):
    if broker_kind == "kafka":
        pytest.skip("Kafka's defaults keep one copy")
    return keep(PlainCluster(tempfile.mkdtemp(prefix="cluster-"), ["ottla"] * 3)).start()


@pytest.fixture
def counters(java, cluster):
    if not shutil.which("go"):
        pytest.skip("go is not installed")

    programs = {client: built(client) for client in CLIENTS}
    with contextlib.ExitStack() as stack:
        started = []
        for client, program in programs.items():
            started.append(Counter(cluster, client, program))
            stack.callback(started[-1].kill)
        yield started


def wait_until_all_advance(counters):
    """Only records that are sent from now on count: a late answer to an earlier one shows nothing."""
    sent_before = {counter: counter.numbers("sending") for counter in counters}

    def has_advanced(counter):
        assert counter.process.poll() is None, f"the program has ended: {counter}"
        return len(counter.numbers("acknowledged") - sent_before[counter]) >= RECORDS_PER_STEP

    wait_for_each(counters, has_advanced)


def check_copies(cluster, topic):
    node = cluster.nodes[1]
    # A node that does not lead a new topic may not have heard of it yet.
    wait_until(lambda: partitions(node, topic))
    replicas = [sorted(partition["replica_nodes"]) for partition in partitions(node, topic).values()]
    assert replicas == [[1, 2, 3]], f"the replicas of the topic {topic}"

    resource = {"resource_type": TOPIC_RESOURCE, "resource_name": topic, "configuration_keys": ["min.insync.replicas"]}
    [described] = ask(node, "DescribeConfigs", 4, {"resources": [resource]})["results"]
    assert [option["value"] for option in described["configs"]] == ["2"], described


def bring_back(cluster, node_id, counters):
    """The clients must write both without the node and after its return."""
    wait_until_all_advance(counters)
    cluster.nodes[node_id].start()
    ottla(cluster, "cluster", "health", WAIT)
    wait_until_all_advance(counters)


def leaders_in_turn(cluster):
    """Node ids for a fault, until it has hit the leader of each client. Each fault moves leaders, so this is lazy."""
    spared = CLIENTS
    while spared:
        leader_of = {topic: leaders(cluster.nodes[1], topic)[0] for topic in spared}
        victim = leader_of[spared[0]]
        spared = [topic for topic in spared if leader_of[topic] != victim]
        yield victim


def kill_ahead_of_followers(cluster, leader_id):
    """Followers on loopback lag so little that only luck would let a plain kill find a record that they lack."""
    followers = [node.process for node_id, node in cluster.nodes.items() if node_id != leader_id]
    for follower in followers:
        follower.send_signal(signal.SIGSTOP)
    time.sleep(FOLLOWER_PAUSE_SECONDS)

    cluster.nodes[leader_id].kill()
    for follower in followers:
        follower.send_signal(signal.SIGCONT)


def lost_numbers(cluster, counter):
    """A client without idempotence may double or reorder its records when it retries, so neither is judged."""
    stored = {int(value) for value in read_all(cluster, counter.topic, 0).values()}
    return sorted(counter.numbers("acknowledged") - stored)


def test_nothing_acknowledged_is_lost_in_a_rolling_restart_a_kill_or_with_a_disk(cluster, counters):
    wait_until_all_advance(counters)
    for topic in CLIENTS:
        check_copies(cluster, topic)

    for node_id, node in cluster.nodes.items():
        ottla(cluster, "cluster", "can-stop", node_id, WAIT)
        node.stop()
        bring_back(cluster, node_id, counters)

    for node_id in leaders_in_turn(cluster):
        kill_ahead_of_followers(cluster, node_id)
        bring_back(cluster, node_id, counters)

    for node_id in leaders_in_turn(cluster):
        cluster.nodes[node_id].kill()
        shutil.rmtree(cluster.nodes[node_id].data)
        bring_back(cluster, node_id, counters)

    for counter in counters:
        counter.kill()
    lost = {counter.topic: lost_numbers(cluster, counter) for counter in counters}
    summaries = [f"{client} lacks {len(numbers)}, first {numbers[:5]}" for client, numbers in lost.items() if numbers]
    assert not summaries, f"acknowledged, and not there: {'; '.join(summaries)}"

    for topic in CLIENTS:
        check_copies(cluster, topic)
    check_alive(cluster)
