"""`ottla cluster`, on clusters of Ottla and of Kafka."""

import collections
import os
import pty
import signal
import subprocess

import pytest
from clusters import ask, leaders, wait_until
from commands import BINARY, ottla, ottla_json, rows

from .conftest import unique

RECORDS = "".join(f"{number:01000}\n" for number in range(1200))


def problems(target, *command):
    return {it["problem"] for it in ottla_json(target, "cluster", *command, code=10)["problems"]}


def replicas(cluster, topic):
    return [it["replicas"] for it in rows(cluster, "topic", "describe", topic)]


def throttles(cluster, topic, node):
    options = rows(cluster, "config", "get", "--topic", topic) + rows(cluster, "config", "get", "--broker", node)
    return [it["name"] for it in options if "throttled" in it["name"]]


def test_health_and_can_stop_gate_a_rolling_restart_also_by_internal_topics(new_cluster):
    cluster = new_cluster(options={"min.insync.replicas": 2, "offsets.topic.num.partitions": 3}).start()
    ottla(cluster, "cluster", "health", "--wait", "60s")
    wait_until(lambda: ask(cluster.nodes[1], "FindCoordinator", 0, {"key": "g"})["error_code"] == 0)
    assert "healthy: 3 of 3 brokers up" in ottla(cluster, "cluster", "health", "--wait").stdout
    ottla(cluster, "cluster", "can-stop", 3)
    ottla(cluster, "cluster", "can-stop", 9, code=3)
    cluster.nodes[3].stop()
    assert problems(cluster, "health") == {"broker_down", "voter_down", "under_replicated"}
    assert problems(cluster, "can-stop", 2) == {"quorum", "under_min_isr"}
    ottla(cluster, "cluster", "can-stop", 2, "--wait", "1s", code=10)
    with subprocess.Popen([BINARY, "cluster", "can-stop", "2", "--wait", "-b", cluster.address], stdout=subprocess.DEVNULL) as gate:
        cluster.start()
        assert gate.wait(60) == 0
    ottla(cluster, "topic", "create", "lone", "-p", 3, "-r", 1)
    ottla(cluster, "cluster", "health", "--wait")
    assert problems(cluster, "can-stop", 1) == {"unreplicated"}
    ottla(cluster, "cluster", "can-stop", 1, "--ignore-unreplicated")


def test_a_silent_node_is_down_before_it_is_fenced(cluster):
    ottla(cluster, "cluster", "health", "--wait", "60s")
    victim = ottla_json(cluster, "cluster", "describe")["quorum_leader"] % 3 + 1
    cluster.nodes[victim].process.send_signal(signal.SIGSTOP)
    assert "broker_down" in problems(cluster.nodes[victim % 3 + 1], "health", "--timeout", "3s")


def test_no_command_presents_the_metadata_of_a_dead_cluster_as_current(new_cluster):
    cluster = new_cluster().start()
    ottla(cluster, "cluster", "health", "--wait", "60s")
    ottla(cluster, "topic", "create", "orders", "-r", 3)
    cluster.wait_until_in_sync("orders")
    for node in (2, 3):
        cluster.nodes[node].kill()
    survivor, quickly = cluster.nodes[1], ["--timeout", "2s"]
    described = ottla_json(survivor, "cluster", "describe", *quickly, code=5)
    assert [it["state"] == "active" for it in described["brokers"]] == [True, False, False]
    assert "quorum" in problems(survivor, "health", *quickly)
    wait_until(lambda: ottla(survivor, "topic", "list", *quickly, code=None).returncode == 5)
    for command in (["topic", "list"], ["topic", "describe", "--unavailable"], ["config", "get", "--topic", "orders"], ["quota", "list"], ["cluster", "balance"]):
        assert "out of date" in ottla(survivor, *command, *quickly, code=5).stderr


@pytest.mark.parametrize("kind", ["ottla", "kafka"])
def test_replicas_are_moved_balanced_drained_and_their_broker_is_removed(new_cluster, java, kind):
    cluster = new_cluster([kind] * 3, dynamic=True).start()
    ottla(cluster, "cluster", "health", "--wait", "120s")
    ottla(cluster, "topic", "create", "orders", "-p", 6, "-r", 1)
    cluster.wait_until_in_sync("orders")
    for partition in range(6):
        ottla(cluster, "produce", "orders", "-p", partition, stdin=RECORDS[: 200 * 1001])
    ottla(cluster, "cluster", "reassign", "orders", "--replicas", 1)
    wait_until(lambda: replicas(cluster, "orders") == [[1]] * 6)
    wait_until(lambda: [it["replicas"] for it in rows(cluster, "cluster", "disks")] == [6, 0, 0])
    assert len(rows(cluster, "cluster", "balance", "--dry-run")) == 4 and replicas(cluster, "orders") == [[1]] * 6
    ottla(cluster, "cluster", "balance", "--throttle", "50MiB")
    wait_until(lambda: sorted(replicas(cluster, "orders")) == [[1], [1], [2], [2], [3], [3]])
    wait_until(lambda: throttles(cluster, "orders", 1) == [])
    assert "nothing to move" in ottla(cluster, "cluster", "balance").stdout

    ottla(cluster, "cluster", "reassign", "orders", "--replication-factor", 3)
    assert "needs more than the 2 brokers" in ottla(cluster, "cluster", "drain", 3, code=4).stderr
    assert "--yes" in ottla(cluster, "cluster", "reassign", "orders", "-r", 2, code=2).stderr
    ottla(cluster, "cluster", "reassign", "orders", "-r", 2, "--yes")
    for wrong, code in ((["--replicas", "1,1"], 2), (["--replicas", "1,9"], 3), (["-r", 4], 4), (["-r", 1, "--throttle", 0], 2)):
        ottla(cluster, "cluster", "reassign", "orders", *wrong, code=code)

    assert "--yes" in ottla(cluster, "cluster", "decommission", 3, code=2).stderr
    assert "Stop it" in ottla(cluster, "cluster", "decommission", 3, "--yes", code=4).stderr
    wait_until(lambda: [sorted(it) for it in replicas(cluster, "orders")] == [[1, 2]] * 6)
    wait_until(lambda: rows(cluster, "cluster", "disks")[2]["state"] == "cordoned")
    ottla(cluster, "cluster", "voters", "remove", 3, "--yes")
    wait_until(lambda: ottla(cluster, "cluster", "voters", "add", 3, f"CONTROLLER://{cluster.controllers()[3]}", code=None).returncode == 0)
    ottla(cluster, "cluster", "voters", "add", 3, "CONTROLLER://a:1", code=4)
    ottla(cluster, "cluster", "voters", "add", 7, "CONTROLLER://a:1", code=3)
    ottla(cluster, "cluster", "voters", "remove", 3, "--yes")
    cluster.nodes.pop(3).stop()
    wait_until(lambda: ottla(cluster, "cluster", "decommission", 3, "--yes", code=None).returncode == 0)
    assert "2 of 2 brokers" in ottla(cluster, "cluster", "health", "--wait", "60s").stdout
    ottla(cluster, "cluster", "balance", "--leaders-only")
    wait_until(lambda: collections.Counter(leaders(cluster.nodes[1], "orders").values()) == {1: 3, 2: 3})
    assert len(ottla(cluster, "consume", "orders", "-e").stdout) == 6 * 200 * 1001


def test_a_throttled_move_is_shown_cancelled_and_followed_with_a_bar(cluster):
    topic = unique("large")
    ottla(cluster, "cluster", "health", "--wait", "60s")
    ottla(cluster, "topic", "create", topic, "-r", 1)
    ottla(cluster, "produce", topic, stdin=RECORDS * 10)
    [[first]] = replicas(cluster, topic)
    move = ["cluster", "reassign", topic, "--replicas", first % 3 + 1]
    ottla(cluster, *move, "--throttle", "100KiB", "--no-wait")
    [shown] = rows(cluster, "cluster", "moves")
    assert (shown["from"], shown["to"]) == ([first], [first % 3 + 1]) and shown["to_copy_bytes"] > 0
    wait_until(lambda: len(throttles(cluster, topic, first)) == 4)
    assert "under way" in ottla(cluster, "cluster", "balance", code=4).stderr
    ottla(cluster, "cluster", "moves", "--cancel")
    wait_until(lambda: replicas(cluster, topic) == [[first]] and throttles(cluster, topic, first) == [])

    terminal, its_end = pty.openpty()
    command = [BINARY, *map(str, move), "--throttle", "3MiB", "-b", cluster.address]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=its_end, env={**os.environ, "TERM": "xterm"}) as moving:
        assert moving.wait(120) == 0
    os.set_blocking(terminal, False)
    assert b"1 partition to go" in os.read(terminal, 100_000)
    wait_until(lambda: replicas(cluster, topic) == [[first % 3 + 1]])


def test_preferred_leaders_are_elected_after_a_restart(new_cluster):
    cluster = new_cluster(options={"auto.leader.rebalance.enable": "false"}).start()
    ottla(cluster, "cluster", "health", "--wait", "60s")
    ottla(cluster, "topic", "create", "orders", "-p", 3, "-r", 3)
    cluster.nodes[2].stop()
    cluster.start().wait_until_in_sync("orders")
    assert [it["to"] for it in rows(cluster, "cluster", "elect", "--dry-run")] == [2]
    assert 2 not in leaders(cluster.nodes[1], "orders").values()
    ottla(cluster, "cluster", "elect")
    wait_until(lambda: "no election is needed" in ottla(cluster, "cluster", "elect", "orders").stdout)

    assert rows(cluster, "cluster", "upgrade", "--dry-run") == [], "a new cluster has the newest levels"
    ottla(cluster, "cluster", "upgrade", "no.version=1", code=3)
    ottla(cluster, "cluster", "upgrade", "metadata.version=999", "--yes", code=1)
    # The leader of the quorum must have heard which versions the restarted node supports.
    wait_until(lambda: ottla(cluster, "cluster", "upgrade", "kraft.version=1", "--dry-run", code=None).returncode == 0)
    ottla(cluster, "cluster", "upgrade", "kraft.version=1", code=2)
    assert rows(cluster, "cluster", "upgrade", "kraft.version=1", "--dry-run") == [{"feature": "kraft.version", "from": 0, "to": 1}]
    ottla(cluster, "cluster", "upgrade", "kraft.version=1", "--yes")
    wait_until(lambda: rows(cluster, "cluster", "upgrade", "kraft.version=1", "--dry-run") == [])


def test_lowered_features_are_raised_again(either):
    lowered = {"feature": "transaction.version", "max_version_level": 1, "upgrade_type": 2}
    assert ask(either, "UpdateFeatures", 2, {"feature_updates": [lowered]})["error_code"] == 0
    change = {"feature": "transaction.version", "from": 1, "to": 2}
    wait_until(lambda: change in rows(either, "cluster", "upgrade", "--dry-run"))
    ottla(either, "cluster", "upgrade", "--yes")
    wait_until(lambda: rows(either, "cluster", "upgrade", "--dry-run") == [])
