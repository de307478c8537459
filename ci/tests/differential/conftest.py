import tempfile

import pytest

import brokers
from clusters import Cluster
from .compare import Accepted

# Small limits, the same on both sides, so that cases can reach them.
SETTINGS = {
    "auto.create.topics.enable": "true",
    "num.partitions": "2",
    "group.initial.rebalance.delay.ms": "200",
    "group.consumer.assignment.interval.ms": "0",
    "group.share.assignment.interval.ms": "0",
    "group.streams.assignment.interval.ms": "0",
    "group.streams.initial.rebalance.delay.ms": "0",
    "max.incremental.fetch.session.cache.slots": "50",
    # Records of the cases are years old: none may expire while it is asked for.
    "log.retention.check.interval.ms": "86400000",
}
# Kafka looks for old records soon after it started, too, and computes assignments in the background.
MORE = {"ottla": {}, "kafka": {"log.initial.task.delay.ms": "86400000", "group.consumer.assignor.offload.enable": "false"}}
MORE["kafka"] |= {f"group.{kind}.assignor.offload.enable": "false" for kind in ("share", "streams")}


def side_by_side(request, make):
    request.getfixturevalue("java")
    kinds = (request.config.getoption("--broker"), "kafka")
    pair = [make(kind, tempfile.mkdtemp(prefix=f"differential-{kind}-"), SETTINGS | MORE[kind]) for kind in kinds]
    try:
        yield [broker.start() for broker in pair]
        for broker in pair:
            assert broker.runs(), f"a broker died:\n{broker.log_tail()}"
    finally:
        for broker in pair:
            broker.discard()


@pytest.fixture(scope="package")
def pair(request):
    """The broker under test and the Kafka beside it."""
    yield from side_by_side(request, lambda kind, at, settings: brokers.make(kind, at, settings | {"node.id": 1}))


@pytest.fixture(scope="package")
def clusters(request):
    """Three nodes of each."""
    yield from side_by_side(request, lambda kind, at, settings: Cluster(at, [kind] * 3, options=settings))


@pytest.fixture(params=["disabled", "upgrade", "downgrade"])
def pair_with_policy(request):
    """As `pair`, with a migration policy that is not the default."""
    more = {"node.id": 1, "group.consumer.migration.policy": request.param}
    yield from side_by_side(request, lambda kind, at, settings: brokers.make(kind, at, settings | more))


@pytest.fixture(scope="package")
def accepted():
    return Accepted()
