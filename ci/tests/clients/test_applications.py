"""One application in each client library, on one node and on three. All go through each step together."""

import signal
import struct

import pytest

from applications import BROKER_OPTIONS, Application, Copier
from clusters import ask, leaders, wait_for_each
from .conftest import create_topic
from .test_groups import produce
from writers import Writer

PARTITIONS = 4
MEMBERS = [
    *((client, assignor) for client in ("java", "librdkafka", "franz-go") for assignor in ("eager", "cooperative", "broker")),
    *((client, "eager") for client in ("kafka-python", "sarama", "kafkajs")),
]


@pytest.fixture(params=[1, 3], ids=["one node", "three nodes"])
def cluster(request, new_cluster, java):
    nodes = request.param
    options = {f"{of}.replication.factor": nodes for of in ("default", "offsets.topic", "transaction.state.log")}
    options |= {"offsets.topic.num.partitions": 1, "transaction.state.log.num.partitions": 3}
    options |= {"transaction.state.log.min.isr": min(nodes, 2)}
    cluster = new_cluster([request.config.getoption("--broker")] * nodes, options=options | BROKER_OPTIONS).start()
    yield cluster
    cluster.discard()


@pytest.fixture
def started():
    """Starts applications, and kills them at the end."""
    everyone = []

    def start(applications):
        everyone.extend(applications)
        return [application.start() for application in applications]

    yield start
    for application in everyone:
        application.kill()


def stable_shares(node, name, topic):
    """The partitions of each member, if the group is stable."""
    [group] = ask(node, "ConsumerGroupDescribe", 1, {"group_ids": [name]})["groups"]
    if group["group_state"] == "Stable":
        return [[p for of in member["assignment"]["topic_partitions"] for p in of["partitions"]] for member in group["members"]]
    [group] = ask(node, "DescribeGroups", 5, {"groups": [name]})["groups"]
    # In an assignment the array of partitions follows the name of the topic.
    arrays = [member["member_assignment"].partition(topic.encode())[2] or bytes(4) for member in group["members"]]
    shares = [list(struct.unpack_from(f">{int.from_bytes(array[:4], 'big')}i", array, 4)) for array in arrays]
    return shares if group["group_state"] == "Stable" else []


def test_members_come_hang_restart_and_go(cluster, started):
    topic, written = create_topic(cluster, PARTITIONS, replicas=-1), []

    def coordinator():
        return cluster.nodes.get(leaders(cluster.nodes[1], "__consumer_offsets").get(0), cluster.nodes[1])

    def has_members(application, count):
        shares = stable_shares(coordinator(), application.group, topic)
        return len(shares) == count and all(shares) and sorted(sum(shares, [])) == list(range(PARTITIONS))

    def has_committed_all(application):
        topics = ask(coordinator(), "OffsetFetch", 5, {"group_id": application.group, "topics": None})["topics"]
        return sum(each["committed_offset"] for of in topics for each in of["partitions"]) == len(written)

    def work(applications, members):
        wait_for_each(applications, lambda application: has_members(application, members))
        produce(cluster, topic, 20, PARTITIONS, start=len(written))
        written.extend(range(len(written), len(written) + 20))
        wait_for_each(applications, has_committed_all)

    def members(instance=""):
        return started([Application(cluster, topic, *kind, instance) for kind in MEMBERS])

    static = members("static")
    work(static, 1)
    second = members()
    work(second, 2)

    coordinator().kill()
    cluster.start()
    work(static, 2)

    for what, remaining in ((signal.SIGSTOP, 1), (signal.SIGCONT, 2), (signal.SIGTERM, 1)):
        for application in second:
            application.process.send_signal(what)
        work(second, remaining)

    for first, other in zip(static, second):
        first.stop()
        assert sorted({*first.numbers(), *other.numbers()}) == written and other.numbers(), first
    restarted = members("static")
    work(restarted, 1)
    wait_for_each(restarted, lambda application: sorted(set(application.numbers())) == written[-20:])


def test_each_record_is_copied_once_while_nodes_die(cluster, started):
    topic = create_topic(cluster, replicas=-1)
    copiers = started([Copier(cluster, topic, *kind, create_topic(cluster, replicas=-1)) for kind in Copier.KINDS])
    writer = Writer(cluster, topic, "writer", 0, pause=0.01)
    writer.start()
    for node in (list(cluster.nodes.values()) * 3)[:3]:
        wanted = writer.sent + 20
        wait_for_each(copiers, lambda copier: len(copier.copied()) >= wanted)
        node.kill()
        node.start()
    writer.finish()
    expected = [writer.value(number) for number in range(writer.sent)]
    wait_for_each(copiers, lambda copier: copier.copied()[-1] == expected[-1])
    for copier in copiers:
        assert copier.copied() == expected, copier
