"""Plans of moves: their balance, their files, their disks and their throttles."""

import collections
import json
import subprocess

from clusters import leaders, wait_until
from commands import BINARY, ottla, rows

from .conftest import unique
from .test_cluster_commands import RECORDS, replicas, throttles


def test_a_saved_balance_spreads_a_busy_topic_and_a_cordon_ends_with_its_broker(new_cluster, tmp_path):
    cluster = new_cluster().start()
    ottla(cluster, "cluster", "health", "--wait", "60s")
    ottla(cluster, "cluster", "drain", 3)
    ottla(cluster, "topic", "create", "busy", "idle", "-p", 6, "-r", 2)
    ottla(cluster, "produce", "busy", "-K", ":", stdin="".join(f"{key}:{key:01000}\n" for key in range(900)))
    assert "broker 3 is cordoned" in ottla(cluster, "cluster", "balance", "--dry-run").stderr

    cluster.nodes[3].stop()
    wait_until(lambda: ottla(cluster, "cluster", "decommission", 3, "--yes", code=None).returncode == 0)
    ottla(cluster.start(), "cluster", "health", "--wait", "60s")

    plan = tmp_path / "plan.json"
    shown = ottla(cluster, "cluster", "balance", "--save", plan).stdout.splitlines()
    assert "0 -> 8" in shown[-1] and "0 -> 4" in shown[-1]
    assert not any(3 in brokers for brokers in replicas(cluster, "busy"))

    plan.write_text(plan.read_text(), encoding="utf-16", newline="\r\n")
    ottla(cluster, "cluster", "reassign", "--file", plan, "--throttle", "50MiB")
    assert collections.Counter(leaders(cluster.nodes[1], "busy").values()) == {1: 2, 2: 2, 3: 2}
    assert throttles(cluster, "busy", 3) == []
    assert "nothing to move" in ottla(cluster, "cluster", "balance").stdout


def test_a_mistake_anywhere_in_a_plan_moves_nothing(cluster):
    topic = unique("planned")
    ottla(cluster, "topic", "create", topic, "-p", 2, "-r", 2)
    cluster.wait_until_in_sync(topic)
    before = replicas(cluster, topic)
    good = {"topic": topic, "partition": 0, "replicas": [1, 2, 3]}

    for mistake, code, cause in [
        ({"partition": 7}, 3, f"no partition {topic}-7"),
        ({"partition": 0}, 2, "twice"),
        ({"replicas": [1, 9]}, 3, "no broker 9"),
        ({"replicas": [1]}, 2, "--yes"),
        ({"log_dirs": ["any", "/nowhere", "any"]}, 3, "broker 2 has no log directory"),
    ]:
        plan = json.dumps({"partitions": [good, {**good, "partition": 1, **mistake}]})
        assert cause in ottla(cluster, "cluster", "reassign", "-f", "-", stdin=plan, code=code).stderr
    assert replicas(cluster, topic) == before


def test_the_throttle_of_a_running_move_is_changed(cluster):
    topic = unique("slow")
    ottla(cluster, "topic", "create", topic, "-r", 1)
    ottla(cluster, "produce", topic, stdin=RECORDS * 4)
    [[source]] = replicas(cluster, topic)
    target = source % 3 + 1

    def rates():
        return {row["value"] for row in rows(cluster, "config", "get", "--broker", target) if "throttled" in row["name"]}

    for rate in ("1000", "2000"):
        ottla(cluster, "cluster", "reassign", topic, "--replicas", target, "--throttle", rate, "--no-wait")
        assert rates() == {rate}
    ottla(cluster, "cluster", "moves", "--throttle", 3000)
    assert rates() == {"3000"}
    listed = ottla(None, "kafka-reassign-partitions", "--bootstrap-server", cluster.address, "--list").stdout
    assert f"{topic}-0: replicas: {target},{source}. adding: {target}. removing: {source}." in listed

    ottla(cluster, "cluster", "moves", "--throttle", "1GiB", "--wait")
    assert replicas(cluster, topic) == [[target]] and rates() == set()

    # A command without a throttle also removes one that was set for its moves.
    back = ["cluster", "reassign", topic, "--replicas", str(source)]
    ottla(cluster, *back, "--throttle", 1000, "--no-wait")
    with subprocess.Popen([BINARY, *back, "-b", cluster.address], stdout=subprocess.PIPE) as waiting:
        waiting.stdout.readline()
        for node in (source, target):
            ottla(cluster, "config", "set", "--broker", node, f"{'follower' if node == source else 'leader'}.replication.throttled.rate=1000000000")
        assert waiting.wait(120) == 0
    assert throttles(cluster, topic, target) == []


def test_a_move_between_disks_is_shown_cancelled_and_finished(new_cluster, tmp_path):
    node = new_cluster(["ottla"], options={"log.dirs": f"{tmp_path}/a,{tmp_path}/b"}).start()
    ottla(node, "produce", "orders", stdin=RECORDS * 4)

    def used():
        return [row["directory"] for row in rows(node, "cluster", "disks") if row["replicas"]]

    [source] = used()
    [target] = {f"{tmp_path}/a", f"{tmp_path}/b"} - {source}
    move = ["cluster", "reassign", "orders", "--log-dir", f"1:{target}/"]
    ottla(node, *move, "--throttle", 1000, "--no-wait")
    assert [row["log_dirs"] for row in rows(node, "cluster", "moves", "--cancel")] == [{"1": target}]
    wait_until(lambda: used() == [source])

    ottla(node, *move)
    assert used() == [target]
    assert ottla(node, "consume", "orders", "-e").stdout == RECORDS * 4


def test_a_drain_refuses_a_broker_with_topics_that_its_user_cannot_see(new_broker):
    authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
    node = new_broker({"authorizer.class.name": authorizer, "allow.everyone.if.no.acl.found": "true"}).start()
    ottla(node, "topic", "create", "secret")
    ottla(None, "kafka-acls", "--bootstrap-server", node.address, "--add", "--allow-principal", "User:other", "--topic", "secret")

    assert "cannot see" in ottla(node, "cluster", "drain", 1, code=6).stderr
    assert "leaves out 1 topic" in ottla(node, "cluster", "balance", "--dry-run").stderr
