"""Controllers that come and go (KIP-853), by Kafka's own tools."""

import json
import re
import shutil
import subprocess

import pytest

import kafka_jars
from clusters import wait_until
from .conftest import create_topic
from writers import Writer, check, wait_until_all_advance

pytestmark = pytest.mark.usefixtures("java")

OPTIONS = {
    "broker.session.timeout.ms": 2000,
    "broker.heartbeat.interval.ms": 500,
    # How soon a controller tells the leader about itself depends on it.
    "controller.quorum.fetch.timeout.ms": 1000,
}


def run(cluster, name, *arguments, config=None):
    options = ["--command-config", config] if config else []
    return kafka_jars.tool(name, "--bootstrap-server", cluster.address, *options, *arguments)


def succeed(cluster, name, *arguments, config=None):
    """Kafka says by a timeout that the leader is still busy with the last change."""
    printed = []

    def done():
        ended = run(cluster, name, *arguments, config=config)
        printed.append(ended.stdout + ended.stderr)
        print(name, *arguments, printed[-1])
        return ended.returncode == 0

    wait_until(done, 20)
    return printed[-1]


def voters(cluster):
    """The directory of each voter, and where it listens."""
    status = succeed(cluster, "metadata-quorum", "describe", "--status")
    [found] = re.findall(r"CurrentVoters: +(.*)\n", status)
    return {voter["id"]: (voter.get("directoryId"), voter.get("endpoints")) for voter in json.loads(found)}


def directory_of(node):
    [id] = re.findall(r"directory.id=(.*)\n", (node.data / "meta.properties").read_text())
    return id


def expected(cluster, nodes):
    at = cluster.controllers()
    return {id: (directory_of(cluster.nodes[id]), [f"CONTROLLER://{at[id]}"]) for id in nodes}


def remove(cluster, id, directory):
    named = ["--controller-id", id, "--controller-directory-id", directory]
    succeed(cluster, "metadata-quorum", "remove-controller", *named)


def add(cluster, id):
    """Kafka's tool reads the meta.properties of the running node, which is locked."""
    succeed(cluster, "metadata-quorum", "add-controller", config=cluster.nodes[id].directory / "server.properties")


def add_by_ottlas_tool(cluster, id):
    node = cluster.nodes[id]
    options = ["--bootstrap-server", cluster.address, "--command-config", node.directory / "server.properties"]

    def is_added():
        ended = subprocess.run([node.binary, "kafka-metadata-quorum", *options, "add-controller"], capture_output=True, text=True)
        print(ended.stdout + ended.stderr)
        return ended.returncode == 0 and f"Added controller {id} with directory id {directory_of(node)}" in ended.stdout

    wait_until(is_added, 20)


def started_writer(cluster):
    writer = Writer(cluster, create_topic(cluster, replicas=3, min_insync_replicas=2), "writer", 0, pause=0.001)
    writer.start()
    wait_until_all_advance([writer])
    return writer


def test_configured_voters_move_into_the_log_and_can_be_replaced(request, new_cluster):
    kind = request.config.getoption("--broker")
    cluster = new_cluster([kind] * 3, options=OPTIONS).start()
    writer = started_writer(cluster)
    refused = run(cluster, "metadata-quorum", "remove-controller", "--controller-id", 3, "--controller-directory-id", directory_of(cluster.nodes[3]))
    assert refused.returncode != 0 and "UnsupportedVersion" in refused.stdout + refused.stderr

    succeed(cluster, "features", "upgrade", "--feature", "kraft.version=1")
    described = succeed(cluster, "features", "describe")
    assert re.search(r"Feature: kraft.version\s.*FinalizedVersionLevel: 1\s", described), described
    assert voters(cluster) == expected(cluster, [1, 2, 3])

    # The disk of a controller is lost: it comes back with another directory.
    lost = directory_of(cluster.nodes[3])
    cluster.nodes[3].kill()
    shutil.rmtree(cluster.nodes[3].data)
    remove(cluster, 3, lost)
    assert voters(cluster) == expected(cluster, [1, 2])
    cluster.start()
    if kind == "ottla":
        add_by_ottlas_tool(cluster, 3)
    else:
        add(cluster, 3)
    assert voters(cluster) == expected(cluster, [1, 2, 3]) and directory_of(cluster.nodes[3]) != lost

    for id in cluster.nodes:
        remove(cluster, id, directory_of(cluster.nodes[id]))
        wait_until_all_advance([writer])
        add(cluster, id)
    assert voters(cluster) == expected(cluster, [1, 2, 3])
    writer.finish()
    check(cluster, writer.topic, [writer])


def test_a_controller_with_a_new_disk_gets_its_vote_by_itself(request, new_cluster):
    kind = request.config.getoption("--broker")
    options = {**OPTIONS, "controller.quorum.auto.join.enable": "true"}
    cluster = new_cluster([kind] * 3, dynamic=True, options=options).start()
    assert voters(cluster) == expected(cluster, [1, 2, 3])
    writer = started_writer(cluster)
    lost = directory_of(cluster.nodes[2])
    cluster.nodes[2].kill()
    shutil.rmtree(cluster.nodes[2].data)
    cluster.format_options = cluster.nodes[2].format_options = ["--no-initial-controllers"]
    cluster.start()
    wait_until(lambda: voters(cluster) == expected(cluster, [1, 2, 3]))
    assert directory_of(cluster.nodes[2]) != lost
    writer.finish()
    check(cluster, writer.topic, [writer])
