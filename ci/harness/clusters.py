"""Clusters of several nodes, Ottla's and Kafka's: a node of either kind starts with the same file of options."""

import base64
import shutil
import subprocess
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import brokers
import wire


class OttlaNode(brokers.Ottla):
    format_options = ()

    def prepare(self):
        super().prepare()
        if self.format_options and not self.data.exists():
            config = ["--config", self.directory / "server.properties"]
            command = [self.binary, "storage", "format", "-t", brokers.CLUSTER_ID, *config, *self.format_options]
            subprocess.run(command, check=True, capture_output=True)

    def command(self):
        new = [] if (self.data / "meta.properties").exists() else ["--cluster-id", brokers.CLUSTER_ID]
        return [self.binary, "--config", self.directory / "server.properties", "--ports-file", self.ports_file, *new]


class KafkaNode(brokers.Kafka):
    """Its cluster formats the directory."""

    def __init__(self, directory):
        super().__init__(directory, heap="-Xms256m -Xmx512m -XX:TieredStopAtLevel=1")

    def prepare(self):
        pass


class Kafka39Node(KafkaNode):
    jars = "server-3.9"


class Kafka35Node(KafkaNode):
    jars = "server-3.5"


KINDS = {"ottla": OttlaNode, "kafka": KafkaNode, "kafka-3.9": Kafka39Node, "kafka-3.5": Kafka35Node}


class Cluster:
    """`nodes` by their ids, which begin with 1: each is broker and controller.

    The voters stand in the options, or, when they are `dynamic`, in the metadata log, where Kafka's tool puts them.
    """

    def __init__(self, directory, kinds, dynamic=False, options=None, hosts=None):
        self.directory = Path(directory)
        ids = range(1, len(kinds) + 1)
        self.hosts = hosts or dict.fromkeys(ids, "127.0.0.1")
        ports = brokers.free_ports(2 * len(ids))
        self.ports, self.controller_ports = dict(zip(ids, ports)), dict(zip(ids, ports[len(ids) :]))
        self.directory_ids = {id: random_id() for id in ids}
        self.format_options, self.voters = [], {}
        if dynamic:
            self.voters["controller.quorum.bootstrap.servers"] = ",".join(self.controllers().values())
            voters = [f"{id}@{at}:{self.directory_ids[id]}" for id, at in self.controllers().items()]
            self.format_options = ["--initial-controllers", ",".join(voters)]
        else:
            voters = [f"{id}@{at}" for id, at in self.controllers().items()]
            self.voters["controller.quorum.voters"] = ",".join(voters)
        self.options = options or {}
        self.nodes = {}
        for node, kind in zip(ids, kinds):
            home = self.directory / f"node{node}"
            home.mkdir()
            lines = [f"{key}={value}\n" for key, value in self.options_of(node, home).items()]
            (home / "server.properties").write_text("".join(lines))
            self.replace(node, kind)

    def options_of(self, node, home):
        client, controller = self.ports[node], self.controller_ports[node]
        return {
            "process.roles": "broker,controller",
            "node.id": node,
            "listeners": f"PLAINTEXT://{self.hosts[node]}:{client},CONTROLLER://{self.hosts[node]}:{controller}",
            "controller.listener.names": "CONTROLLER",
            "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT",
            **self.voters,
            "log.dirs": home / "data",
            "broker.rack": f"rack-{node}",
            **self.options,
        }

    def replace(self, node, kind):
        """Another kind of broker takes the place of a node that does not run: its options, its directory."""
        made = KINDS[kind](self.directory / f"node{node}")
        made.host, made.port = self.hosts[node], self.ports[node]
        made.format_options = self.format_options
        self.nodes[node] = made
        return made

    def controllers(self):
        return {node: f"{self.hosts[node]}:{port}" for node, port in self.controller_ports.items()}

    @property
    def address(self):
        return ",".join(node.address for node in self.nodes.values())

    def start(self):
        """Starts the nodes that do not run."""
        self.format()
        started = [node for node in self.nodes.values() if not node.runs()]
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda node: node.start(), started))
        return self

    def format(self):
        """Kafka's tool takes seconds for a directory, and they differ in two ids only."""
        new = {id: node for id, node in self.nodes.items() if node.kind == "kafka" and not any(node.data.glob("*"))}
        for id, node in new.items():
            if node is self.nodes[min(new)]:
                node.format_options = self.format_options
                node.format()
                continue
            shutil.copytree(self.nodes[min(new)].data, node.data, dirs_exist_ok=True)
            whose = f"version=1\ncluster.id={brokers.CLUSTER_ID}\nnode.id={id}\ndirectory.id={self.directory_ids[id]}\n"
            (node.data / "meta.properties").write_text(whose)

    def runs(self):
        return all(node.runs() for node in self.nodes.values())

    def log_tail(self):
        return "\n".join(f"node {id}:\n{node.log_tail()}" for id, node in self.nodes.items())

    @property
    def start_seconds(self):
        return max(node.start_seconds for node in self.nodes.values())

    def cpu_seconds(self):
        return sum(node.cpu_seconds() for node in self.nodes.values())

    def memory_mib(self, field="VmRSS"):
        return sum(node.memory_mib(field) for node in self.nodes.values())

    def discard(self):
        for node in self.nodes.values():
            node.discard()
        shutil.rmtree(self.directory, ignore_errors=True)

    def wait_until_in_sync(self, topic):
        """As an operator waits before stopping the next node."""
        for node in self.nodes.values():
            wait_until(lambda: is_in_sync(partitions(node, topic).values()))


def random_id():
    """A UUID as Kafka writes it."""
    return base64.urlsafe_b64encode(uuid.uuid4().bytes).decode().rstrip("=")


def is_in_sync(partitions):
    """Not when there are none: the node has not heard of the topic yet."""
    missing = [set(each["replica_nodes"]) - set(each["isr_nodes"]) or each["leader_id"] < 0 for each in partitions]
    return missing != [] and not any(missing)


def ask(node, api, version, body):
    connection = wire.Connection(node.address)
    try:
        return connection.ask(api, version, body)
    finally:
        connection.close()


def partitions(node, topic):
    """The partitions by their numbers, as `node` knows them."""
    body = {"topics": [{"name": topic}], "allow_auto_topic_creation": False}
    [answer] = ask(node, "Metadata", 4, body)["topics"]
    return {partition["partition_index"]: partition for partition in answer["partitions"]}


def leaders(node, topic):
    return {index: partition["leader_id"] for index, partition in partitions(node, topic).items()}


def described_option(node, kind, name, option):
    """The entry of DescribeConfigs. The `kind` of a topic is 2, and that of a broker 4."""
    resource = {"resource_type": kind, "resource_name": name, "configuration_keys": [option]}
    [result] = ask(node, "DescribeConfigs", 4, {"resources": [resource]})["results"]
    return result["configs"][0] if result["configs"] else {"value": None}


def copies(node, topic):
    """The replicas of each partition, and how many of them a write needs."""
    replicas = {len(each["replica_nodes"]) for each in partitions(node, topic).values()}
    return replicas, described_option(node, 2, topic, "min.insync.replicas")["value"]


def wait_for_copies(node, topic, replicas, needed):
    wait_until(lambda: copies(node, topic) == ({replicas}, str(needed)))


def reassign(node, topic, replicas):
    """Asks for these replicas of each partition; None takes a move back."""
    moves = [{"partition_index": index, "replicas": nodes} for index, nodes in replicas.items()]
    answer = ask(node, "AlterPartitionReassignments", 0, {"topics": [{"name": topic, "partitions": moves}]})
    assert answer["error_code"] == 0, answer
    assert [each["error_code"] for each in answer["responses"][0]["partitions"]] == [0] * len(moves), answer


def elect_preferred(node, topic):
    """The first replica of each partition leads it, as soon as it can."""
    body = {"topic_partitions": [{"topic": topic, "partitions": sorted(partitions(node, topic))}]}

    def elected():
        ask(node, "ElectLeaders", 1, body)
        return all(each["leader_id"] == each["replica_nodes"][0] for each in partitions(node, topic).values())

    wait_until(elected)


def wait_until(condition, seconds=60):
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, "it does not happen"
        time.sleep(0.02)


def wait_for_each(things, condition, seconds=150):
    """A failure names the first of them for which it does not happen."""
    deadline = time.monotonic() + seconds
    while things := [thing for thing in things if not condition(thing)]:
        assert time.monotonic() < deadline, f"it does not happen for {things[0]}"
        time.sleep(0.1)
