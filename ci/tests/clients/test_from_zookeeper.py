"""Brokers that use ZooKeeper: the commands work against them, and they can move to Ottla by way of KRaft."""

import re
import subprocess
import tempfile

import brokers
import kafka_jars
import pytest
from clusters import KINDS, Kafka39Node, KafkaNode, wait_until
from commands import ottla, rows

from . import old_topic
from .test_beside_kafka import consume

pytestmark = pytest.mark.usefixtures("java")


class ZooKeeper(Kafka39Node):
    def command(self):
        main = "org.apache.zookeeper.server.ZooKeeperServerMain"
        return kafka_jars.java(self.jars, main, self.properties, heap="-Xmx64m -XX:TieredStopAtLevel=1")


class Kafka28Node(KafkaNode):
    jars = "server-2.8"


def configure(node, options):
    (node.directory / "server.properties").write_text("".join(f"{key}={value}\n" for key, value in options.items()))
    return node


def launch(node):
    """Starts a process that answers no client. The broker waits for it."""
    with open(node.log, "ab") as log:
        node.process = subprocess.Popen(node.command(), stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def storage_info(node, code=0):
    return ottla(None, "storage", "info", "--config", node.directory / "server.properties", code=code)


@pytest.fixture
def zookeeper(keep):
    server = keep(ZooKeeper(tempfile.mkdtemp(prefix="zookeeper-")))
    server.port = brokers.free_port()
    where = {"dataDir": server.data, "clientPortAddress": server.host, "clientPort": server.port}
    launch(configure(server, where | {"admin.enableServer": "false"}))
    return server


def test_the_commands_work_against_kafka_2_8_whose_topics_have_no_ids(keep, zookeeper):
    broker = keep(Kafka28Node(tempfile.mkdtemp(prefix="broker-")))
    broker.port = brokers.free_port()
    options = {
        "broker.id": 1,
        "zookeeper.connect": zookeeper.address,
        "inter.broker.protocol.version": "2.7",
        "listeners": f"PLAINTEXT://{broker.address}",
        "log.dirs": broker.data,
        "group.initial.rebalance.delay.ms": 0,
        "offsets.topic.num.partitions": 1,
        "offsets.topic.replication.factor": 1,
        "authorizer.class.name": "kafka.security.authorizer.AclAuthorizer",
        "super.users": "User:ANONYMOUS",
    }
    configure(broker, options).start()

    ottla(broker, "topic", "create", "a", "b")
    for topic in "ab":
        ottla(broker, "produce", topic, stdin=f"{topic}1\n{topic}2\n")
    assert sorted(ottla(broker, "consume", "a", "b", "-e").stdout.split()) == ["a1", "a2", "b1", "b2"]

    assert ottla(broker, "consume", "a", "-g", "readers", "-e").stdout.split() == ["a1", "a2"]
    ottla(broker, "group", "seek", "readers", "--to", "start")
    assert "lag 2" in ottla(broker, "group", "lag", "readers").stdout

    ottla(broker, "config", "set", "--topic", "a", "retention.ms=123456789")
    ottla(broker, "user", "add", "alice")
    ottla(broker, "acl", "allow", "--user", "alice", "--producer", "--topic", "a")
    ottla(broker, "quota", "set", "--user", "alice", "producer_byte_rate=1MiB")
    for noun in ("user", "acl", "quota"):
        wait_until(lambda noun=noun: "alice" in ottla(broker, noun, "list").stdout)
    assert "123456789" in ottla(broker, "config", "get", "--topic", "a").stdout

    ottla(broker, "cluster", "health")
    ottla(broker, "topic", "delete", "b", "--yes")
    wait_until(lambda: [row["topic"] for row in rows(broker, "topic", "list")] == ["a"])


def test_a_broker_from_zookeeper_moves_with_its_disk_and_back(keep, zookeeper):
    broker = keep(Kafka39Node(tempfile.mkdtemp(prefix="broker-")))
    controller = keep(Kafka39Node(tempfile.mkdtemp(prefix="controller-")))
    broker.port, controller.port = brokers.free_ports(2)

    of_both = {
        "controller.quorum.voters": f"2@{controller.address}",
        "controller.listener.names": "CONTROLLER",
        "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT",
        "inter.broker.listener.name": "PLAINTEXT",
        "broker.session.timeout.ms": 3000,
        "broker.heartbeat.interval.ms": 500,
    }
    of_broker = of_both | old_topic.BROKER_OPTIONS | {
        "listeners": f"PLAINTEXT://{broker.address}",
        "log.dirs": broker.data,
        "initial.broker.registration.timeout.ms": 600_000,
        "group.initial.rebalance.delay.ms": 0,
        "offsets.topic.num.partitions": 1,
        "offsets.topic.replication.factor": 1,
        "transaction.state.log.num.partitions": 1,
        "transaction.state.log.replication.factor": 1,
        "transaction.state.log.min.isr": 1,
    }
    of_controller = of_both | {
        "process.roles": "controller",
        "node.id": 2,
        "listeners": f"CONTROLLER://{controller.address}",
        "log.dirs": controller.data,
    }
    migrating = {"zookeeper.connect": zookeeper.address, "zookeeper.metadata.migration.enable": "true"}

    configure(broker, of_broker | migrating | {"broker.id": 1, "inter.broker.protocol.version": "3.9"}).start()
    old = old_topic.OldTopic(broker, broker.address, is_kafka_3=True)
    read = consume(broker, "readers", old_topic.NAME, 20)

    configure(controller, of_controller | migrating)
    cluster_id = re.search("cluster.id=(.*)", (broker.data / "meta.properties").read_text())[1]
    arguments = ["format", f"--cluster-id={cluster_id}", "-c", controller.properties]
    subprocess.run(kafka_jars.java(controller.jars, "kafka.tools.StorageTool", *arguments), check=True)
    launch(controller)
    wait_until(lambda: "Completed migration of metadata" in controller.log.read_text(), 180)

    broker.stop()
    configure(broker, of_broker | {"process.roles": "broker", "node.id": 1}).start()
    assert "has not finished its migration" in storage_info(broker, code=None).stderr

    controller.stop()
    launch(configure(controller, of_controller))
    wait_until(lambda: storage_info(broker, code=None).returncode == 0, 180)
    storage_info(controller)
    zookeeper.kill()
    assert "version=0" in (broker.data / "meta.properties").read_text()

    def replace(node, kind):
        node.stop()
        successor = keep(KINDS[kind](node.directory))
        successor.port = node.port
        return successor

    broker = replace(broker, "ottla").start()
    old.check(broker)
    controller = replace(controller, "ottla")
    launch(controller)
    ottla(broker, "topic", "create", "new")
    read += consume(broker, "readers", old_topic.NAME, 20)
    old.commit_and_check(broker)

    controller = replace(controller, "kafka-3.9")
    launch(controller)
    broker = replace(broker, "kafka-3.9").start()
    read += consume(broker, "readers", old_topic.NAME, 20)
    assert read == [(0, offset) for offset in old.served["read_committed"]][:60]
    assert {"new", old_topic.NAME} <= {row["topic"] for row in rows(broker, "topic", "list")}
