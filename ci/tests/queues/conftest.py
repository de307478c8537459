import brokers
import pytest
from lifetimes import running

# Few logs and short times, so that tests need not wait.
SETTINGS = {
    "offsets.topic.num.partitions": 3,
    "transaction.state.log.num.partitions": 3,
    "share.coordinator.state.topic.num.partitions": 3,
    "group.share.min.heartbeat.interval.ms": 500,
    "group.share.heartbeat.interval.ms": 500,
    "group.share.min.record.lock.duration.ms": 1000,
}


@pytest.fixture(scope="package")
def node(tmp_path_factory):
    """One Ottla for all tests. Who kills it starts it again."""
    yield from running(brokers.Ottla(tmp_path_factory.mktemp("node"), SETTINGS | {"http.listener": "127.0.0.1:0"}))


@pytest.fixture
def cluster(new_cluster):
    options = SETTINGS | {"default.replication.factor": 3, "min.insync.replicas": 2}
    return new_cluster(options=options).start()
