"""Three nodes: clients go on while one of them is killed, paused or restarted, and Kafka's tools say what is true."""

import json
import re
import signal
import uuid
from collections import defaultdict

import pytest
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

import kafka_jars
from clusters import Cluster, ask, leaders, partitions, reassign, wait_until
from .conftest import create_topic
from writers import JavaWriter, Writer, check, read_all, wait_until_all_advance

PARTITIONS = 3
OPTIONS = {
    "offsets.topic.num.partitions": 3,
    "group.initial.rebalance.delay.ms": 0,
    # A node that is silent is given up sooner than by default: that is waited for here.
    "broker.session.timeout.ms": 2000,
    "broker.heartbeat.interval.ms": 500,
    "replica.selector.class": "org.apache.kafka.common.replica.RackAwareReplicaSelector",
}


@pytest.fixture(scope="module")
def three_nodes(broker_kind, keep_for_file, tmp_path_factory):
    return keep_for_file(Cluster(tmp_path_factory.mktemp("cluster"), [broker_kind] * 3, options=OPTIONS))


@pytest.fixture
def cluster(three_nodes):
    """All three run, whatever the test before did to them."""
    return three_nodes.start()


@pytest.fixture
def topic(cluster):
    return create_topic(cluster, PARTITIONS, replicas=3, min_insync_replicas=2)


@pytest.fixture
def writers(cluster, topic):
    """One for each partition. A record that is not acknowledged in 30 seconds is an error."""
    config = {"pause": 0.001, "message_timeout_ms": 30_000}
    started = [Writer(cluster, topic, f"writer-{n}", n, **config) for n in range(PARTITIONS)]
    for writer in started:
        writer.start()
    wait_until_all_advance(started)
    yield started
    for writer in started:
        writer.stopping.set()


def finish_and_check(cluster, topic, writers):
    for writer in writers:
        writer.finish()
    check(cluster, topic, writers)


def test_each_node_is_killed_in_turn_and_nothing_is_lost(cluster, java, topic, writers, tmp_path):
    in_java = JavaWriter(cluster, create_topic(cluster, PARTITIONS, replicas=3), tmp_path)
    wait_until(lambda: in_java.acknowledged())
    for node in cluster.nodes.values():
        node.kill()
        before = len(in_java.acknowledged())
        wait_until_all_advance(writers)
        wait_until(lambda: len(in_java.acknowledged()) > before + 50)
        node.start()
    in_java.finish()
    in_java.check(cluster, PARTITIONS)
    finish_and_check(cluster, topic, writers)


def test_a_node_that_was_paused_comes_back_and_does_no_harm(cluster, topic, writers):
    described = {"topics": [{"topic_name": "__cluster_metadata", "partitions": [{"partition_index": 0}]}]}
    [quorum] = ask(cluster.nodes[1], "DescribeQuorum", 0, described)["topics"][0]["partitions"]
    controller = quorum["leader_id"]
    assert controller in leaders(cluster.nodes[1], topic).values()
    other = cluster.nodes[controller % 3 + 1]
    cluster.nodes[controller].process.send_signal(signal.SIGSTOP)
    wait_until(lambda: controller not in leaders(other, topic).values())
    cluster.nodes[controller].process.send_signal(signal.SIGCONT)
    wait_until_all_advance(writers)
    finish_and_check(cluster, topic, writers)


def consume(consumer, count):
    """The next records, each as partition and offset."""
    records = []
    while len(records) < count:
        message = consumer.poll(60)
        assert message is not None, f"it stalls after {len(records)} records"
        assert not message.error(), message.error()
        records.append((message.partition(), message.offset()))
    return records


def test_a_rolling_restart_reaches_no_client(cluster, topic, writers):
    group = {"group.id": uuid.uuid4().hex, "auto.offset.reset": "earliest"}
    consumer, records = Consumer({"bootstrap.servers": cluster.address, **group}), []
    consumer.subscribe([topic])
    for node in cluster.nodes.values():
        records += consume(consumer, 100)
        node.stop()
        wait_until_all_advance(writers)
        records += consume(consumer, 100)
        node.start()
    finish_and_check(cluster, topic, writers)
    records += consume(consumer, sum(writer.sent for writer in writers) - len(records))
    consumer.close()
    read = defaultdict(list)
    for partition, offset in records:
        read[partition].append(offset)
    assert read == {writer.partition: list(range(writer.sent)) for writer in writers}


def test_a_group_outlives_its_coordinator(cluster, topic, writers):
    group = {"group.id": uuid.uuid4().hex, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    consumer, assigned = Consumer({"bootstrap.servers": cluster.address, **group}), []
    consumer.subscribe([topic], on_assign=lambda _, partitions: assigned.append(partitions))
    read = consume(consumer, 100)
    consumer.commit(asynchronous=False)
    coordinator = ask(cluster.nodes[1], "FindCoordinator", 1, {"key": group["group.id"]})["node_id"]
    cluster.nodes[coordinator].kill()
    read += consume(consumer, 100)
    consumer.commit(asynchronous=False)
    consumer.close()
    assert len(assigned) == 1, "the member keeps its partitions"
    successor = Consumer({"bootstrap.servers": cluster.address, **group})
    successor.subscribe([topic])
    assert not set(read) & set(consume(successor, 100))
    successor.close()


@pytest.fixture
def tool(cluster, java):
    """Runs one of Kafka's tools against the brokers, or, with `at`, the controllers; it must succeed."""

    def run(name, *arguments, at="--bootstrap-server"):
        controllers = ",".join(cluster.controllers().values())
        address = cluster.address if at == "--bootstrap-server" else controllers
        subcommand = arguments[:1] if name == "cluster" else ()
        done = kafka_jars.tool(name, *subcommand, at, address, *arguments[len(subcommand) :])
        print(name, *arguments, done.stdout, done.stderr)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    return run


@pytest.fixture
def placed(cluster):
    """A topic whose partitions are where the test says."""

    def create(*replicas):
        name, admin = f"placed-{uuid.uuid4().hex[:10]}", AdminClient({"bootstrap.servers": cluster.address})
        topic = NewTopic(name, len(replicas), replica_assignment=[list(nodes) for nodes in replicas])
        admin.create_topics([topic])[name].result()
        cluster.wait_until_in_sync(name)
        return name

    return create


def listed(printed):
    """What `topics --describe` says: partition, leader, replicas, in-sync replicas."""
    return re.findall(r"Partition: (\d+)\tLeader: (\w+)\tReplicas: ([\d,]*)\tIsr: ([\d,]*)", printed)


def test_tools_say_what_a_stopped_node_costs_and_give_it_back_its_partitions(cluster, tool, placed):
    topic, alone = placed([1, 2], [2, 3], [3, 1]), placed([2])
    cluster.nodes[2].stop()
    described = tool("topics", "--describe", "--topic", topic, "--under-replicated-partitions")
    assert listed(described) == [("0", "1", "1,2", "1"), ("1", "3", "2,3", "3")]
    described = tool("topics", "--describe", "--unavailable-partitions")
    assert f"Topic: {alone}" in described and [found[:3] for found in listed(described)] == [("0", "none", "2")]
    cluster.nodes[2].start()
    cluster.wait_until_in_sync(topic)
    elected = tool("leader-election", "--election-type", "preferred", "--topic", topic, "--partition", 1)
    assert f"Successfully completed leader election (PREFERRED) for partitions {topic}-1" in elected
    assert leaders(cluster.nodes[1], topic) == {0: 1, 1: 2, 2: 3}


def test_partitions_are_moved_and_a_move_is_taken_back(cluster, tool, placed, tmp_path):
    topic = placed([1, 2], [3, 1])
    moves = tmp_path / "moves.json"

    def wanted(partition, replicas):
        move = {"topic": topic, "partition": partition, "replicas": replicas}
        moves.write_text(json.dumps({"version": 1, "partitions": [move]}))
        return ["--reassignment-json-file", moves]

    moving = wanted(0, [3, 2])
    assert f"Successfully started partition reassignment for {topic}-0" in (
        tool("reassign-partitions", *moving, "--execute")
    )
    wait_until(lambda: partitions(cluster.nodes[1], topic)[0]["replica_nodes"] == [3, 2])
    assert f"Reassignment of partition {topic}-0 is completed." in tool("reassign-partitions", *moving, "--verify")

    cluster.nodes[2].stop()
    reassign(cluster.nodes[1], topic, {1: [2, 1]})
    moving = wanted(1, [2, 1])
    assert f"Reassignment of partition {topic}-1 is still in progress." in (
        tool("reassign-partitions", *moving, "--verify")
    )
    # The limits of a broker that is away cannot be lifted.
    assert f"Successfully cancelled partition reassignment for: {topic}-1" in (
        tool("reassign-partitions", *moving, "--cancel", "--preserve-throttles")
    )
    assert sorted(partitions(cluster.nodes[1], topic)[1]["replica_nodes"]) == [1, 3]


def test_a_move_is_throttled_until_it_is_verified(cluster, tool, placed, tmp_path):
    topic, moves = placed([1, 2]), tmp_path / "moves.json"
    moves.write_text(json.dumps({"version": 1, "partitions": [{"topic": topic, "partition": 0, "replicas": [3, 2]}]}))
    moving = ["--reassignment-json-file", moves]
    tool("reassign-partitions", *moving, "--execute", "--throttle", 1_000_000)
    described = tool("configs", "--entity-type", "topics", "--entity-name", topic, "--describe")
    assert "leader.replication.throttled.replicas=0:1,0:2" in described
    broker = ["configs", "--entity-type", "brokers", "--entity-name", 3, "--describe"]
    assert "follower.replication.throttled.rate=1000000" in tool(*broker)
    wait_until(lambda: partitions(cluster.nodes[1], topic)[0]["replica_nodes"] == [3, 2])
    assert f"Clearing topic-level throttles on topic {topic}" in tool("reassign-partitions", *moving, "--verify")
    assert "throttled" not in tool(*broker)


def test_a_consumer_is_served_in_its_own_rack(cluster, placed):
    topic, sources = placed([1, 2, 3]), set()
    writer = Writer(cluster, topic, "writer", 0, pause=0.001)
    writer.start()

    def note(statistics):
        known = json.loads(statistics)["topics"].get(topic, {"partitions": {}})["partitions"]
        sources.update(partition["broker"] for number, partition in known.items() if number == "0")

    config = {"group.id": uuid.uuid4().hex, "auto.offset.reset": "earliest", "client.rack": "rack-3"}
    consumer = Consumer(
        {"bootstrap.servers": cluster.address, **config, "statistics.interval.ms": 100, "stats_cb": note}
    )
    consumer.assign([TopicPartition(topic, 0, 0)])
    read = consume(consumer, 500)
    wait_until(lambda: consumer.poll(0.1) and 3 in sources)
    consumer.close()
    writer.finish()
    assert read == [(0, offset) for offset in range(500)]


def test_tools_know_the_quorum_and_where_everybody_listens(cluster, tool):
    status = tool("metadata-quorum", "describe", "--status")
    [leader] = re.findall(r"LeaderId: +(\d)\n", status)
    [voters] = re.findall(r"CurrentVoters: +(.*)\n", status)
    assert [voter["id"] for voter in json.loads(voters)] == [1, 2, 3]
    rows = [row.split() for row in tool("metadata-quorum", "describe", "--replication").splitlines()[1:]]
    assert {row[0]: row[-1] for row in rows} == {id: "Leader" if id == leader else "Follower" for id in "123"}

    def endpoints(at):
        rows = [row.split() for row in tool("cluster", "list-endpoints", at=at).splitlines()[1:]]
        return {int(row[0]): f"{row[1]}:{row[2]}" for row in rows}

    assert endpoints("--bootstrap-server") == {id: node.address for id, node in cluster.nodes.items()}
    assert endpoints("--bootstrap-controller") == cluster.controllers()


def test_tools_reach_each_broker_for_itself(cluster, tool, placed):
    second = ["configs", "--entity-type", "brokers", "--entity-name", 2]
    tool(*second, "--alter", "--add-config", "message.max.bytes=2000000", at="--bootstrap-controller")
    assert "message.max.bytes=2000000" in tool(*second, "--describe")

    topic = placed([1], [3])
    *_, found = tool("log-dirs", "--describe", "--topic-list", topic, "--broker-list", "1,2,3").splitlines()
    logs = {
        broker["broker"]: [log["partition"] for directory in broker["logDirs"] for log in directory["partitions"]]
        for broker in json.loads(found)["brokers"]
    }
    assert logs == {1: [f"{topic}-0"], 2: [], 3: [f"{topic}-1"]}


def test_consumer_groups_says_how_far_a_group_is(cluster, tool, topic, writers):
    for writer in writers:
        writer.finish()
    group = uuid.uuid4().hex
    consumer = Consumer({"bootstrap.servers": cluster.address, "group.id": group})
    consumer.commit(offsets=[TopicPartition(topic, n, 7) for n in range(PARTITIONS)], asynchronous=False)
    consumer.close()
    rows = [row.split() for row in tool("consumer-groups", "--describe", "--group", group).splitlines() if topic in row]
    ends = {str(writer.partition): len(read_all(cluster, topic, writer.partition)) for writer in writers}
    assert {row[2]: row[3:6] for row in rows} == {n: ["7", str(end), str(end - 7)] for n, end in ends.items()}
