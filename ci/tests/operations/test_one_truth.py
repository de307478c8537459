"""The commands, the console and the metrics give the same health and the same lag."""

import contextlib
import os
import pty
import subprocess

import pytest
from clusters import wait_until
from commands import BINARY, metric, ottla, ottla_json, rows
from confluent_kafka import Consumer, Producer, TopicPartition
from console_api import HTTP, Api

from .conftest import unique
from .test_metrics import scrape


def own_lag(cluster, name, group):
    """The series of the group, by partition."""
    series = {key: value for node in cluster.nodes.values() for key, value in scrape(node).items()}
    return [value for key, value in sorted(series.items()) if key.startswith(f'{name}{{consumergroup="{group}"')]


@contextlib.contextmanager
def member(cluster, group, protocol, reset):
    """It has the three partitions of `orders`, and commits nothing by itself."""
    settings = {"group.id": group, "client.id": group, "group.protocol": protocol, "auto.offset.reset": reset, "enable.auto.commit": False}
    with contextlib.closing(Consumer({"bootstrap.servers": cluster.address, **settings})) as consumer:
        consumer.subscribe(["orders"])
        wait_until(lambda: consumer.poll(0.1) is None and len(consumer.assignment()) == 3)
        yield consumer


def test_a_full_disk_is_the_same_trouble_everywhere_until_there_is_room(new_broker):
    """The disk is a tmpfs that only the node sees."""
    node = new_broker(HTTP)
    node.data.mkdir()
    mount = 'mount -t tmpfs -o size=8m,mode=770 tmpfs "$0" && exec "$@"'
    node.launcher = ("unshare", "--map-root-user", "--mount", "sh", "-c", mount, str(node.data))
    assert "warnings" not in ottla_json(node.start(), "cluster", "health")

    records = ("x" * 100_000 + "\n") * 100
    assert ottla(node, "produce", "large", "--timeout", "3s", stdin=records, code=None).returncode
    wait_until(lambda: ottla(node, "produce", "large", "--timeout", "1s", stdin=records[:100_001], code=None).returncode)

    [trouble] = ottla_json(node, "cluster", "health", code=10)["problems"]
    assert (trouble["problem"], trouble["broker"]) == ("disk_full", 1) and str(node.data) in trouble["detail"]
    assert trouble["remedy"] in ottla(node, "cluster", "health", code=10).stdout
    assert Api(node).get("overview")["troubles"] == [trouble]
    assert ottla_json(node, "top", "-c", 1, "-i", "1ms")["problems"] == [trouble["detail"]]
    assert ottla_json(node, "cluster", "disks")["state"] == "full"
    assert scrape(node)['ottla_trouble{kind="disk_full"}'] == metric(node, "ottla_trouble") == 1

    ottla(node, "topic", "delete", "large", "--yes")
    ottla(node, "cluster", "health", "--wait", "120s")


def test_a_planned_move_is_no_trouble(new_cluster):
    cluster = new_cluster(options=HTTP).start()
    ottla(cluster, "topic", "create", "orders", "-p", 1, "-r", 1)
    ottla(cluster, "produce", "orders", stdin=("x" * 99_999 + "\n") * 50)
    target = ottla_json(cluster, "topic", "describe", "orders")["leader"] % 3 + 1
    ottla(cluster, "cluster", "reassign", "orders", "--replicas", target, "--throttle", "1KiB", "--no-wait")

    ottla(cluster, "cluster", "health", "--wait", "60s")
    ottla(cluster, "topic", "describe", "--under-replicated", "--exit-code")
    assert ottla_json(cluster, "topic", "list")["under_replicated"] == Api(cluster.nodes[1]).get("overview")["under_replicated"] == 0

    moving = ottla_json(cluster, "topic", "describe", "orders")
    assert target in moving["replicas"] and target not in moving["isr"]


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_lag_counts_partitions_without_a_commit_and_no_time_for_markers(new_cluster, protocol):
    """Each broker leads one partition, so the coordinator must ask the other two."""
    small = {"offsets.topic.num.partitions": 1, "transaction.state.log.num.partitions": 1, "group.initial.rebalance.delay.ms": 0}
    cluster = new_cluster(options={**HTTP, **small}).start()
    api = Api(cluster.nodes[1])
    ottla(cluster, "topic", "create", "orders", "-p", 3, "-r", 1)

    # Each partition: ten records, a marker, ten aborted records, a marker.
    producer = Producer({"bootstrap.servers": cluster.address, "transactional.id": "job"})
    producer.init_transactions(60)
    for end in (producer.commit_transaction, producer.abort_transaction):
        producer.begin_transaction()
        for number in range(30):
            producer.produce("orders", b"x", partition=number % 3)
        assert producer.flush(60) == 0
        end(60)
    ottla(cluster, "topic", "trim", "orders", "--before", 2, "--yes")

    def expect_lag(lags):
        wait_until(lambda: own_lag(cluster, "ottla_consumergroup_lag", "g") == lags)
        assert [row["lag"] for row in rows(cluster, "group", "lag")] == lags
        assert api.get("groups")["items"][0]["lag"] == api.get("group", name="g")["lag"] == api.get("overview/lag")["lag"] == sum(lags)

    with member(cluster, "g", protocol, "earliest") as consumer:
        expect_lag([20, 20, 20])
        assert own_lag(cluster, "kafka_consumergroup_lag", "g") == []
        assert min(own_lag(cluster, "ottla_consumergroup_lag_seconds", "g")) > 0

        consumer.commit(offsets=[TopicPartition("orders", index, 10) for index in range(3)], asynchronous=False)
        expect_lag([12, 12, 12])
        wait_until(lambda: own_lag(cluster, "ottla_consumergroup_lag_seconds", "g") == [0, 0, 0])
        assert [row["lag_ms"] for row in api.get("group", name="g")["partitions"]["items"]] == [0, 0, 0]

        ottla(cluster, "produce", "orders", "-p", 1, stdin="new\n")
        wait_until(lambda: [seconds > 0 for seconds in own_lag(cluster, "ottla_consumergroup_lag_seconds", "g")] == [False, True, False])


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_records_that_a_member_has_skipped_at_its_beginning_are_no_delay(new_cluster, protocol):
    cluster = new_cluster(options={**HTTP, "offsets.topic.num.partitions": 1, "group.initial.rebalance.delay.ms": 0}).start()
    ottla(cluster, "topic", "create", "orders", "-p", 3, "-r", 1)
    for partition in range(3):
        ottla(cluster, "produce", "orders", "-p", partition, stdin="old\n")

    def is_delayed(group):
        return [seconds > 0 for seconds in own_lag(cluster, "ottla_consumergroup_lag_seconds", group)]

    with member(cluster, "stuck", protocol, "earliest"), member(cluster, "idle", protocol, "latest"):
        wait_until(lambda: is_delayed("stuck") == [True, True, True])
        wait_until(lambda: is_delayed("idle") == [False, False, False])

        ottla(cluster, "produce", "orders", "-p", 1, stdin="new\n")
        wait_until(lambda: is_delayed("idle") == [False, True, False])


def test_a_terminal_is_asked_before_an_option_deletes_records(broker):
    topic = unique("kept")
    ottla(broker, "topic", "create", topic, "-c", "retention.ms=30d")

    def is_done_despite_no(*command):
        keyboard, terminal = pty.openpty()
        os.write(keyboard, b"n\n")
        done = subprocess.run([BINARY, *command, "-b", broker.address], stdin=terminal, stderr=terminal, timeout=60, check=False)
        os.close(keyboard)
        os.close(terminal)
        return done.returncode == 0

    assert is_done_despite_no("config", "set", "--topic", topic, "retention.ms=-1")
    assert not is_done_despite_no("config", "set", "--topic", topic, "retention.ms=7")
    assert not is_done_despite_no("config", "unset", "--topic", topic, "retention.ms")
    assert not is_done_despite_no("config", "set", "--all-brokers", "log.retention.ms=6d")
    assert not is_done_despite_no("topic", "alter", topic, "-c", "cleanup.policy=compact")
    assert [(row["name"], row["value"]) for row in rows(broker, "config", "get", "--topic", topic)] == [("retention.ms", "-1")]
    assert is_done_despite_no("config", "set", "--topic", topic, "retention.ms=7", "--yes")
