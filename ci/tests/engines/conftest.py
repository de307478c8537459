"""A broker or a cluster and a directory for each test, and programs that end with it."""

import tempfile

import pytest

import brokers
from clusters import Cluster, leaders, wait_until
from lifetimes import running
from .programs import Program

# Groups do not wait for more members at first, as in Kafka's own quick start.
OPTIONS = {"group.initial.rebalance.delay.ms": 0, "group.streams.initial.rebalance.delay.ms": 0}
# A streams group learns sooner that a killed application is gone.
OPTIONS |= {"group.streams.min.session.timeout.ms": 10_000, "group.streams.session.timeout.ms": 10_000}
CLUSTER_OPTIONS = {
    "default.replication.factor": 3,
    "offsets.topic.replication.factor": 3,
    "transaction.state.log.replication.factor": 3,
    "min.insync.replicas": 2,
    "transaction.state.log.min.isr": 2,
    # One node coordinates all groups: the one that is killed.
    "offsets.topic.num.partitions": 1,
}


class ThreeNodes(Cluster):
    """Three nodes with the methods of one."""

    def kill(self):
        """Kills the node that coordinates the groups, and waits until another one does."""
        asked = next(iter(self.nodes.values()))
        killed = leaders(asked, "__consumer_offsets")[0]
        self.nodes[killed].kill()
        others = [node for node in self.nodes.values() if node.runs()]
        wait_until(lambda: leaders(others[0], "__consumer_offsets")[0] not in (killed, -1))


@pytest.fixture
def broker(request):
    kind = request.config.getoption("--broker")
    directory = tempfile.mkdtemp(prefix=f"{kind}-")
    if request.config.getoption("--nodes") == 3:
        broker = ThreeNodes(directory, [kind] * 3, options=OPTIONS | CLUSTER_OPTIONS)
    else:
        broker = brokers.make(kind, directory, OPTIONS)
    yield from running(broker)


@pytest.fixture
def program(java, broker, tmp_path):
    """Makes Java programs, not yet started; those that still run at the end are killed."""
    made = []

    def make(engine, main, **options):
        made.append(Program(tmp_path, engine, main, **options))
        return made[-1]

    yield make
    for program in made:
        program.kill()
