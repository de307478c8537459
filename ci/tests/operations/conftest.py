"""Three nodes and a Kafka for the whole suite. Each starts when a test first asks for it."""

import signal
import tempfile
import uuid

import brokers
import pytest
from clusters import Cluster, ask, is_in_sync, wait_until
from lifetimes import running


def unique(prefix):
    """A name that no other test uses on the shared nodes."""
    return f"{prefix}-{uuid.uuid4().hex[:8]}"


@pytest.fixture(scope="package")
def kafka(java):
    """The shared single node of Apache Kafka."""
    settings = {"group.initial.rebalance.delay.ms": 0, "offsets.topic.num.partitions": 3}
    yield from running(brokers.Kafka(tempfile.mkdtemp(prefix="kafka-"), settings))


@pytest.fixture(params=["broker", "kafka"])
def either(request):
    """The shared node of Ottla, and then that of Kafka."""
    return request.getfixturevalue(request.param)


@pytest.fixture(scope="package")
def shared_cluster():
    options = {"offsets.topic.num.partitions": 3, "transaction.state.log.num.partitions": 3}
    cluster = Cluster(tempfile.mkdtemp(prefix="cluster-"), ["ottla"] * 3, options=options)
    yield cluster
    cluster.discard()


@pytest.fixture
def cluster(shared_cluster):
    """The shared three nodes, all up and in sync. A test may leave nodes killed or stopped."""
    for node in filter(brokers.Broker.runs, shared_cluster.nodes.values()):
        node.process.send_signal(signal.SIGCONT)
    shared_cluster.start()
    for node in shared_cluster.nodes.values():
        wait_until(lambda node=node: is_whole(node))
    return shared_cluster


def is_whole(node):
    answer = ask(node, "Metadata", 4, {"topics": None, "allow_auto_topic_creation": False})
    partitions = [partition for topic in answer["topics"] for partition in topic["partitions"]]
    return len(answer["brokers"]) == 3 and (not partitions or is_in_sync(partitions))
