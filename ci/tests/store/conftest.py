"""One server of each cloud for the whole suite, and nodes whose background work is frequent."""

import contextlib
import os
import tempfile
import time
import uuid

import azure_server
import brokers
import google_server
import pytest
import s3_server
import seaweed_server
from clusters import Cluster, ask, partitions, wait_until
from commands import flags, ottla, rows

FREQUENT = {
    "http.listener": "127.0.0.1:0",
    "backup.interval.ms": 500,
    "log.retention.check.interval.ms": 200,
    "remote.log.manager.task.interval.ms": 200,
    "object.store.sweep.interval.ms": 1000,
    "group.initial.rebalance.delay.ms": 0,
    "offsets.topic.num.partitions": 3,
    "transaction.state.log.num.partitions": 3,
}
TIERED = {"remote.storage.enable": "true", "local.retention.ms": 1, "retention.ms": -1}
BACKUP = {"backup.enable": "true"}
URL = "object.store.url"
LATEST, EARLIEST, MAX_TIMESTAMP, EARLIEST_LOCAL, LATEST_TIERED, PENDING_UPLOAD = range(-1, -7, -1)
REMOTE = "kafka_server_brokertopicmetrics_remote"


@pytest.fixture(scope="package")
def s3():
    with s3_server.started() as server:
        yield server


@pytest.fixture
def bucket(s3):
    """The options of a node for an unused prefix."""
    return {URL: f"s3://bucket/{uuid.uuid4()}", **s3_server.options(s3.port)}


@pytest.fixture
def seaweed():
    with seaweed_server.started() as server:
        yield {URL: "s3://bucket/prefix", **s3_server.options(server.port)}


@pytest.fixture(scope="package")
def azurite():
    with azure_server.started() as port:
        yield port


@pytest.fixture
def azure(azurite):
    return {URL: f"az://bucket/{uuid.uuid4()}", **azure_server.options(azurite)}


@pytest.fixture
def google():
    with google_server.started() as server:
        yield {URL: "gs://bucket/prefix", **google_server.options(server.server_port)}


@pytest.fixture(autouse=True)
def without_cloud_variables(monkeypatch):
    for name in list(os.environ):
        if name.startswith(("AWS_", "AZURE_", "GOOGLE_", "OTTLA_OBJECT_STORE_", "OTTLA_RESTORE_SOURCE_")):
            monkeypatch.delenv(name)


def on_loopback(options):
    """Refuses options that would lead to a cloud's own endpoint, or to its metadata service."""
    assert "role" not in options.values()
    if not options.get(URL, "file:").startswith("file:"):
        assert options["object.store.endpoint"].startswith(("http://127.0.0.1:", "https://127.0.0.1:"))
    return options


@pytest.fixture
def folder(tmp_path):
    return {URL: f"file://{tmp_path}/store"}


@pytest.fixture(params=["bucket", "folder"])
def store(request):
    return request.getfixturevalue(request.param)


@pytest.fixture
def new():
    """Makes a node, or with `nodes` a cluster. It is not started."""

    def make(options, nodes=None):
        home, options = tempfile.mkdtemp(prefix="store-"), FREQUENT | on_loopback(options)
        made = Cluster(home, ["ottla"] * nodes, options=options) if nodes else brokers.Ottla(home, options)
        stack.callback(made.discard)
        stack.callback(lambda: [print(it, it.read_text()[-3000:]) for it in made.directory.rglob("log")])
        return made

    with contextlib.ExitStack() as stack:
        yield make


def create(target, topic, options, *more):
    ottla(target, "topic", "create", topic, *flags("-c", options), *more)


def lines(first, end):
    return "".join(f"{number}\n" for number in range(first, end))


def consumed(target, topic):
    return ottla(target, "consume", topic, "-e").stdout


def listed(node, topic, timestamp):
    """`None` after an error."""
    wanted = [{"name": topic, "partitions": [{"partition_index": 0, "timestamp": timestamp}]}]
    [found] = ask(node, "ListOffsets", 11, {"replica_id": -1, "topics": wanted})["topics"][0]["partitions"]
    return None if found["error_code"] else found["offset"]


def wait_until_offloaded(node, topic):
    wait_until(lambda: (end := listed(node, topic, LATEST)) and listed(node, topic, EARLIEST_LOCAL) == end)


def wait_until_healthy(target):
    """Unlike `health --wait`, this also waits for the end of trouble with the store."""
    wait_until(lambda: ottla(target, "cluster", "health", code=None).returncode == 0)


def leader(cluster, topic):
    return partitions(next(it for it in cluster.nodes.values() if it.runs()), topic)[0]["leader_id"]


def source(store):
    """The flags of a command that reads this backup."""
    return ["--from", store[URL], *flags("-D", {key: value for key, value in on_loopback(store).items() if key != URL})]


def next_point(store):
    """Waits for a complete restore point with all that is committed now."""
    since_ms, found = time.time() * 1000, []

    def has_one():
        points = rows(None, "backup", "list", "-n", 3, *source(store), code=None)
        found.extend(it for it in points if it["state"] == "complete" and it["time_ms"] > since_ms)
        return found

    wait_until(has_one)
    return found[0]


def last_complete(store):
    """The flag for the last complete point. Brokers that are killed one by one may leave partial ones after it."""
    points = rows(None, "backup", "list", "-n", 100, *source(store))
    return ["--point", next(point["point"] for point in points if point["state"] == "complete")]


def files(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}
