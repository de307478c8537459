"""The fixtures that suites share. The conftest.py of a suite adds the nodes and programs that only it needs."""

import os
import tempfile

import pytest

pytest.register_assert_rewrite("upgrade.stored", "writers")

import brokers
import kafka_jars
from clusters import Cluster
from lifetimes import keeper
from verdicts import check_alive

# Nodes and commands would take these variables of the caller for options.
for name in [name for name in os.environ if name.startswith(("OTTLA_", "KAFKA_", "CLUSTER_ID"))]:
    del os.environ[name]


@pytest.fixture(scope="session")
def java():
    if reason := kafka_jars.missing():
        pytest.skip(reason)


@pytest.fixture(scope="session")
def broker_kind(request):
    """What `--broker` names."""
    kind = request.config.getoption("--broker")
    if kind == "kafka":
        request.getfixturevalue("java")
    return kind


@pytest.fixture
def keep():
    """Discards nodes and clusters after the test."""
    yield from keeper()


@pytest.fixture(scope="module")
def keep_for_file():
    """Discards nodes and clusters after the last test of the file."""
    yield from keeper()


@pytest.fixture(scope="module")
def new_broker(keep_for_file, broker_kind):
    """Makes single nodes, not yet started."""

    def make(settings=None, kind=broker_kind):
        return keep_for_file(brokers.make(kind, tempfile.mkdtemp(prefix=f"{kind}-"), settings))

    return make


@pytest.fixture(scope="module")
def broker(new_broker):
    """One node for the tests of a file. It must stop cleanly after them."""
    node = new_broker().start()
    yield node
    check_alive(node)
    node.stop()


@pytest.fixture
def new_cluster(keep):
    """Makes clusters for one test, not yet started: `new_cluster(["ottla"] * 4, dynamic=True, options={...})`."""

    def make(kinds=("ottla",) * 3, **options):
        return keep(Cluster(tempfile.mkdtemp(prefix="cluster-"), kinds, **options))

    return make
