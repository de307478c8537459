"""Share and streams groups as operators see them: in Kafka's tools, `ottla group`, the metrics and the console."""

import json
import re
import subprocess
import tempfile

import batches
import kafka_jars
import pytest
from clusters import Cluster, ask, leaders, wait_until
from console_api import HTTP, Api
from group_members import StreamsMember, coordinator, settle, word_count

OPTIONS = HTTP | {
    # The records are years old.
    "log.retention.ms": -1,
    "offsets.topic.num.partitions": 1,
    "share.coordinator.state.topic.num.partitions": 2,
    "group.streams.initial.rebalance.delay.ms": 0,
    "group.streams.num.standby.replicas": 1,
    # The members send no heartbeats while a tool runs.
    "group.streams.session.timeout.ms": 600_000,
    "group.share.session.timeout.ms": 600_000,
}
FACTORS = ["default", "offsets.topic", "share.coordinator.state.topic"]


def ottla(node, *arguments):
    done = subprocess.run([node.binary, "group", *arguments, "--json", "-b", node.address], text=True, capture_output=True, check=False)
    assert done.returncode == 0, done.stderr
    return [json.loads(line) for line in done.stdout.splitlines()]


def tool(node, name, *arguments):
    done = kafka_jars.tool(name, "--bootstrap-server", node.address, *arguments)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(params=[1, 3])
def successor(request):
    """The coordinator of the share group `queue` and the streams group `count`, after the last one was killed."""
    factors = {f"{name}.replication.factor": request.param for name in FACTORS}
    cluster = Cluster(tempfile.mkdtemp(prefix="group-tools-"), ["ottla"] * request.param, options=OPTIONS | factors)
    try:
        node = coordinator(cluster.start().nodes, "queue")
        ask(node, "CreateTopics", 7, {"topics": [{"name": "jobs", "num_partitions": 1, "replication_factor": -1}], "timeout_ms": 30_000})
        records = {"acks": -1, "timeout_ms": 30_000, "topic_data": [{"name": "jobs", "partition_data": [{"records": batches.batch([b"x"] * 10)}]}]}
        leader = cluster.nodes[leaders(node, "jobs")[0]]
        wait_until(lambda: ask(leader, "Produce", 9, records)["responses"][0]["partition_responses"][0]["error_code"] == 0)
        ottla(node, "seek", "queue", "--share", "--topic", "jobs", "--to", "4")
        joined = ask(node, "ShareGroupHeartbeat", 1, {"group_id": "queue", "member_id": "worker", "subscribed_topic_names": ["jobs"]})
        assert joined["assignment"]["topic_partitions"]
        settle(node, [StreamsMember("count", name, word_count("jobs", "count")) for name in "ab"])
        node.kill()
        if request.param == 1:
            node.start()
        node = coordinator(cluster.nodes, "queue")
        wait_until(lambda: [(it["committed"], it["lag"]) for it in ottla(node, "lag", "queue")] == [(4, 6)])
        # A fenced broker stays in the list for two seconds, and Java's listGroups would wait for it.
        running = [it for it in cluster.nodes.values() if it.runs()]
        wait_until(lambda: all(len(ask(it, "Metadata", 4, {"topics": []})["brokers"]) == len(running) for it in running))
        yield node
    finally:
        cluster.discard()


def test_our_tools_know_both_kinds(successor):
    node, api = successor, Api(successor)
    assert [(it["type"], it["state"]) for it in ottla(node, "list")] == [("streams", "Stable"), ("share", "Stable")]
    count, queue = ottla(node, "describe", "count", "queue")
    assert [(it["active"], it["standby"], it["partitions"]) for it in count["members"]] == [(["1_0"], [], ["count-words:0"]), (["0_0"], ["1_0"], ["jobs:0"])]
    assert queue["members"][0]["partitions"] == ["jobs:0"]
    metrics = api.open("GET", "/metrics").read().decode()
    assert 'ottla_sharegroup_lag{consumergroup="queue",topic="jobs",partition="0"} 6' in metrics
    assert 'ottla_groups{type="streams"} 1' in metrics
    assert [(it["kind"], it["lag"]) for it in api.get("groups")["items"]] == [("streams", 10), ("share", 6)]
    assert [api.get("group", name=name)["lag"] for name in ("count", "queue")] == [10, 6]
    for group, member in [("queue", "worker"), ("count", "a"), ("count", "b")]:
        ottla(node, "remove-member", group, member, "--yes")
    api.call("POST", "group/reset", {"group": "queue", "to": "end"})
    assert ottla(node, "seek", "queue", "--to", "start") == [{"topic": "jobs", "partition": 0, "from": 10, "to": 0}]
    ottla(node, "delete", "queue", "count", "--yes")
    assert ottla(node, "list") == []


def test_kafkas_tools_know_both_kinds(successor):
    node = successor
    assert re.search(r"count +Streams +streams\s+queue +Share +share", "\n".join(sorted(tool(node, "groups", "--list").splitlines())))
    assert re.search(r"queue +jobs +0 +4 +6", tool(node, "share-groups", "--describe", "--group", "queue"))
    assert re.search(r"ACTIVE: 0:\[0\]; +STANDBY: 1:\[0\]", tool(node, "streams-groups", "--describe", "--members", "--group", "count"))
    ottla(node, "remove-member", "queue", "worker", "--yes")
    tool(node, "share-groups", "--reset-offsets", "--group", "queue", "--topic", "jobs", "--to-earliest", "--execute")
    assert ottla(node, "lag", "queue")[0]["lag"] == 10
    tool(node, "share-groups", "--delete-offsets", "--group", "queue", "--topic", "jobs")
    assert ottla(node, "lag", "queue") == []


def test_kafka_and_ottla_go_on_with_each_others_groups():
    options = {name: value for name, value in OPTIONS.items() if name not in HTTP and "session" not in name}
    options |= {f"{name}.replication.factor": 1 for name in FACTORS} | {"share.coordinator.state.topic.min.isr": 1}
    cluster, members, seen = Cluster(tempfile.mkdtemp(prefix="group-logs-"), ["ottla"], options=options), [], None

    def view(node):
        [count] = ask(node, "StreamsGroupDescribe", 0, {"group_ids": ["count"]})["groups"]
        [queue] = ask(node, "ShareGroupDescribe", 1, {"group_ids": ["queue"]})["groups"]
        return [(it["group_state"], it["group_epoch"], {member["member_id"]: member for member in it["members"]}) for it in (count, queue)]

    try:
        for name, kind in [("a", "ottla"), ("b", "kafka"), ("c", "ottla")]:
            cluster.replace(1, kind)
            node = coordinator(cluster.start().nodes, "queue")
            assert seen is None or view(node) == seen
            ask(node, "CreateTopics", 7, {"topics": [{"name": "jobs", "num_partitions": 1, "replication_factor": 1}], "timeout_ms": 30_000})
            join = {"group_id": "queue", "member_id": name, "subscribed_topic_names": ["jobs"]}
            wait_until(lambda node=node, join=join: ask(node, "ShareGroupHeartbeat", 1, join)["assignment"]["topic_partitions"])
            members.append(StreamsMember("count", name, word_count("jobs", "count")))
            settle(node, members)
            seen = view(node)
            node.stop()
    finally:
        cluster.discard()
