"""One node, three nodes and a Kafka for the whole run. Each starts when a test first asks for it."""

import os
import signal
import tempfile
import uuid

import brokers
import kafka_jars
import pytest
from clusters import Cluster, ask, is_in_sync, wait_until


def pytest_sessionfinish(session, exitstatus):
    reporter = session.config.pluginmanager.get_plugin("terminalreporter")
    if os.environ.get("CI") == "true" and reporter.stats.get("skipped") and exitstatus == 0:
        session.exitstatus = pytest.ExitCode.TESTS_FAILED


def unique(prefix):
    """A name that no other test uses on the shared nodes."""
    return f"{prefix}-{uuid.uuid4().hex[:8]}"


@pytest.fixture(scope="session")
def new_broker():
    """Makes single nodes, not yet started."""
    made = []

    def make(settings=None, kind="ottla"):
        made.append(brokers.make(kind, tempfile.mkdtemp(prefix=f"{kind}-"), settings))
        return made[-1]

    yield make
    for broker in made:
        broker.discard()


@pytest.fixture(scope="session")
def broker(new_broker):
    """The shared single node."""
    broker = new_broker().start()
    yield broker
    assert broker.runs(), f"the broker died:\n{broker.log_tail()}"


@pytest.fixture(scope="session")
def java():
    if reason := kafka_jars.missing():
        pytest.skip(reason)


@pytest.fixture(scope="session")
def kafka(new_broker, java):
    """The shared single node of Apache Kafka."""
    return new_broker({"group.initial.rebalance.delay.ms": 0, "offsets.topic.num.partitions": 3}, "kafka").start()


@pytest.fixture(params=["broker", "kafka"])
def either(request):
    """The shared node of Ottla, and then that of Kafka."""
    return request.getfixturevalue(request.param)


@pytest.fixture
def new_cluster():
    """Makes clusters for one test, not yet started: `new_cluster(["ottla"] * 4, dynamic=True, options={...})`."""
    made = []

    def make(kinds=("ottla",) * 3, **options):
        made.append(Cluster(tempfile.mkdtemp(prefix="cluster-"), kinds, **options))
        return made[-1]

    yield make
    for cluster in made:
        cluster.discard()


@pytest.fixture(scope="session")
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
