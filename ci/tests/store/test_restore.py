"""A restore on a bad day: clients run on, objects are lost, partitions have no leader, and nodes get different points."""

import shutil

import brokers
import pytest
from clusters import partitions, wait_until
from commands import flags, metric, ottla, ottla_json, rows
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from .conftest import (
    BACKUP,
    TIERED,
    URL,
    consumed,
    create,
    leader,
    lines,
    next_point,
    source,
    wait_until_healthy,
    wait_until_offloaded,
)
from .test_deployments import configure


@pytest.mark.parametrize("begun", ["before", "after"])
def test_a_producer_that_outlives_a_restore_is_fenced(new, folder, begun):
    node = new(folder | BACKUP).start()
    create(node, "t", {}, "-p", 2)
    options = {"bootstrap.servers": node.address, "transactional.id": "pay", "transaction.timeout.ms": 600_000, "log_level": 0}
    producer = Producer(options)
    producer.init_transactions(60)
    producer.begin_transaction()
    if begun == "before":
        producer.produce("t", "in the point", partition=0)
        assert producer.flush(60) == 0
    point = next_point(folder)
    producer.produce("t", "lost", partition=0)
    assert producer.flush(60) == 0

    node.kill()
    shutil.rmtree(node.data)
    node.settings[URL] += "-new"
    ottla(None, "restore", *source(folder), "--point", point["point"], "--data-dir", node.data)
    node.start()
    wait_until(lambda: "Ongoing" not in ottla(node, "txn", "list").stdout)
    producer.produce("t", "after the restore", partition=1)
    with pytest.raises(KafkaException, match="FENCED"):
        producer.commit_transaction(60)

    successor = Producer(options)
    successor.init_transactions(60)
    successor.begin_transaction()
    successor.produce("t", "whole", partition=0)
    successor.commit_transaction(60)
    wait_until(lambda: consumed(node, "t") == "whole\n")


def test_a_restore_leaves_out_exactly_what_is_damaged_or_unwanted(new, folder, tmp_path):
    old = new(folder | BACKUP).start()
    create(old, "t", TIERED)
    for text in ("a\n", "b\nc\n", "d\n"):
        ottla(old, "produce", "t", stdin=text)
        wait_until_offloaded(old, "t")
    ottla(old, "produce", "unwanted", stdin="x\n")
    next_point(folder)
    old.kill()
    sorted(tmp_path.glob("store/topics/*/0/0*"))[1].unlink()

    own = {URL: folder[URL] + "-new"}
    node = new(own | BACKUP)
    restore = ["restore", *source(folder), "--data-dir", node.data, *flags("-D", own)]
    assert "--skip-damaged" in ottla(None, *restore, code=65).stderr
    missing = ottla_json(None, *restore, "--skip-damaged", "--exclude", "unwanted", code=7)["missing"]
    assert [(gap["topic"], gap["start"], gap["end"]) for gap in missing] == [("unwanted", 0, 1), ("t", 1, 3)]
    assert consumed(node.start(), "t") == "a\nd\n" and not consumed(node, "unwanted")

    ottla(node, "restore", *source(folder), "--topic", "t", "--as", "copy", "--skip-damaged", code=7)
    assert consumed(node, "copy") == "a\nd\n"
    next_point(own)


def test_a_clean_stop_makes_a_point_without_the_excluded_topics(new, folder):
    old = new(folder | BACKUP | {"backup.interval.ms": 3_600_000}).start()
    ottla(old, "config", "set", "--all-brokers", "backup.exclude.topics=scr*")
    for topic in ("scratch", "t"):
        ottla(old, "produce", topic, stdin="a\n")
    old.stop()

    node = new({})
    assert "scratch:0 lacks offsets 0 to 0" in ottla(None, "restore", *source(folder), "--data-dir", node.data, code=7).stderr
    assert consumed(node.start(), "t") == "a\n" and not consumed(node, "scratch")


def test_a_restored_node_names_the_old_store_and_takes_no_empty_one_for_its_own(new, folder, tmp_path):
    old = new(folder | BACKUP).start()
    create(old, "t", TIERED)
    ottla(old, "produce", "t", stdin="a\n")
    wait_until_offloaded(old, "t")
    old.stop()
    own = {URL: folder[URL] + "-new"}
    node = new(own)
    ottla(None, "restore", *source(folder), "--data-dir", node.data, *flags("-D", own))
    assert ottla_json(None, "backup", "verify", *source(own))["needed_stores"] == [folder[URL]]

    (tmp_path / "store-new").rename(tmp_path / "unmounted")
    assert ottla_json(node.start(), "cluster", "health", code=10)["needed_stores"] == [folder[URL]]
    assert metric(node, "ottla_restore_uncopied_bytes") > 0

    shutil.rmtree(tmp_path / "store-new", ignore_errors=True)
    (tmp_path / "unmounted").rename(tmp_path / "store-new")
    wait_until(lambda: metric(node, "ottla_restore_uncopied_bytes") == 0)
    shutil.rmtree(tmp_path / "store")
    assert consumed(node, "t") == "a\n" and "needed_stores" not in ottla_json(node, "cluster", "health")


def test_a_topic_comes_back_with_its_replicas_while_another_has_no_leader(new, folder):
    cluster = new(folder | BACKUP, 3).start()
    ottla(cluster, "cluster", "health", "--wait", "60s")
    create(cluster, "scratch", {}, "-r", 1)
    next_point(folder)
    cluster.nodes[leader(cluster, "scratch")].stop()
    create(cluster, "t", {}, "-r", 2)
    ottla(cluster, "produce", "t", stdin="a\n")
    wait_until(lambda: rows(None, "backup", "list", "-n", 1, *source(folder))[0]["offsets"] == 1)

    ottla(cluster, "restore", *source(folder), "--topic", "t", "--as", "back")
    assert consumed(cluster, "back") == "a\n"
    running = next(node for node in cluster.nodes.values() if node.runs())
    assert len(partitions(running, "back")[0]["replica_nodes"]) == 2

    ottla(cluster, "config", "set", "--all-brokers", "backup.exclude.topics=scratch")
    next_point(folder)


def test_a_node_of_another_point_does_not_start_in_the_cluster(new, folder):
    new(folder | BACKUP).start()
    first, second = next_point(folder), next_point(folder)
    cluster = new({}, 3)
    for node, point in zip(cluster.nodes.values(), [first, first, second], strict=True):
        config = ["--config", node.directory / "server.properties"]
        ottla(None, "restore", *source(folder), *config, "--point", point["point"], "--cluster-id", "one-id")

    del cluster.nodes[3]
    cluster.start()
    assert "restored from another point" in ottla(None, "serve", *config, code=65).stderr

    shutil.rmtree(node.data)
    ottla(None, "restore", *source(folder), *config, "--point", first["point"], "--cluster-id", "one-id")
    cluster.nodes[3] = node
    ottla(cluster.start(), "cluster", "health", "--wait", "60s")


def test_a_complete_point_that_is_asked_for_after_a_failed_last_one_has_all_records(new, folder, tmp_path):
    old = new(folder | BACKUP).start()
    next_point(folder)
    (tmp_path / "store").rename(tmp_path / "away")
    ottla(old, "produce", "t", stdin="a\n")
    old.stop()
    assert "stopping without a last complete restore point" in old.log.read_text()

    shutil.rmtree(tmp_path / "store", ignore_errors=True)
    (tmp_path / "away").rename(tmp_path / "store")
    wait_until_healthy(old.start())
    ottla(old, "backup", "now")
    old.kill()
    node = new({})
    ottla(None, "restore", *source(folder), "--data-dir", node.data)
    assert consumed(node.start(), "t") == "a\n"


def place(cluster, topic, replicas, options=None):
    """Creates a topic with these brokers for each partition."""
    admin = AdminClient({"bootstrap.servers": cluster.address, "log_level": 0})
    admin.create_topics([NewTopic(topic, len(replicas), replica_assignment=replicas, config=options or {})])[topic].result(60)


def point_now(target):
    """The number of a complete point that begins after this call."""
    made = []
    wait_until(lambda: made.extend(rows(target, "backup", "now", code=None)) or made)
    return made[0]["point"]


def test_a_restored_topic_ends_each_transaction_as_its_coordinator_did(new, folder):
    cluster = new(folder | BACKUP | {"offsets.topic.num.partitions": 1, "transaction.state.log.num.partitions": 1}, 3).start()
    ottla(cluster, "cluster", "health", "--wait", "60s")
    place(cluster, "ledger", [[1, 2], [1, 3]], {"min.insync.replicas": "2"})
    first = cluster.nodes[1]

    producers = {}
    for name in ("paid", "open"):
        options = {"bootstrap.servers": first.address, "transactional.id": name, "transaction.timeout.ms": 600_000, "log_level": 0}
        producers[name] = Producer(options)
        producers[name].init_transactions(60)
        producers[name].begin_transaction()
        producers[name].produce("ledger", f"debit-{name}", partition=0)
        producers[name].produce("ledger", f"credit-{name}", partition=1)
        assert producers[name].flush(60) == 0
    ottla(first, "produce", "ledger", "-p", 1, stdin="later\n")

    # Without its follower, partition 1 cannot commit the marker.
    cluster.nodes[3].stop()
    producers["paid"].commit_transaction(60)
    wait_until(lambda: ottla(first, "consume", "ledger", "-e", code=7).stdout == "debit-paid\n")
    restore = ["restore", *source(folder), "--point", point_now(first), "--topic", "ledger", "--as", "copy"]

    expected = ["credit-paid", "debit-paid", "later"]
    running = new({}).start()
    ottla(running, *restore)
    assert sorted(consumed(running, "copy").split()) == expected

    alone = new({})
    ottla(None, *restore, "--data-dir", alone.data)
    assert sorted(consumed(alone.start(), "copy").split()) == expected


def restore_node(node, folder, point, code=0):
    """With the cluster id that the node also gets if it starts empty."""
    config = ["--config", node.directory / "server.properties"]
    return ottla(None, "restore", *source(folder), *config, "--point", point, "--cluster-id", brokers.CLUSTER_ID, code=code)


@pytest.fixture
def spread(new, folder):
    """A point with a record in each partition of `single`, which has one replica, and in `triple`."""
    old = new(folder | BACKUP, 3).start()
    ottla(old, "cluster", "health", "--wait", "60s")
    place(old, "single", [[1], [2], [3]])
    place(old, "triple", [[3, 1, 2]])
    for topic, partition in [("single", 0), ("single", 1), ("single", 2), ("triple", 0)]:
        ottla(old, "produce", topic, "-p", partition, stdin="a\n")

    point = point_now(old)
    old.discard()
    return point


@pytest.mark.parametrize("lacks", ["all", "a directory"])
def test_a_broker_without_its_restored_logs_is_a_replaced_disk(new, folder, spread, lacks):
    cluster = new({}, 3)
    third = cluster.nodes[3]
    for node in (1, 2):
        restore_node(cluster.nodes[node], folder, spread)
    if lacks == "a directory":
        configure(third, {"log.dirs": f"{third.data},{third.data}2"})
        restore_node(third, folder, spread)
        configure(third, {"log.dirs": third.data})

    cluster.start().wait_until_in_sync("triple")
    assert consumed(cluster, "triple") == "a\n"
    wait_until(lambda: [partitions(third, "single")[index]["leader_id"] for index in range(3)] == [1, 2, -1])
    assert "lacks the logs of its cluster's restore" in third.log.read_text()
    ottla(cluster, "cluster", "health", code=10)


def test_an_empty_voter_that_runs_first_does_not_begin_the_cluster_of_a_restored_one(new, folder, spread):
    cluster = new({}, 3)
    first, second, empty = (cluster.nodes[node] for node in (1, 2, 3))
    for node in (first, second):
        restore_node(node, folder, spread)

    cluster.nodes = {3: empty, 1: first}
    cluster.start()
    cluster.nodes[2] = second.start()
    cluster.wait_until_in_sync("triple")
    assert consumed(cluster, "triple") == "a\n"


def test_a_node_is_restored_after_the_others_have_started_but_not_after_it_has_run(new, folder, spread, tmp_path):
    cluster = new({URL: folder[URL] + "-new"}, 3)
    third = cluster.nodes.pop(3)
    for node in cluster.nodes.values():
        restore_node(node, folder, spread)
    cluster.start()
    wait_until((tmp_path / "store-new/brokers/1").exists)

    restore_node(third, folder, spread)
    cluster.nodes[3] = third
    ottla(cluster.start(), "cluster", "health", "--wait", "60s")
    assert consumed(cluster, "single") == "a\n" * 3

    wait_until((tmp_path / "store-new/brokers/3").exists)
    third.kill()
    shutil.rmtree(third.data)
    assert "is in use" in restore_node(third, folder, spread, code=4).stderr


def test_a_restored_node_does_not_join_a_cluster_that_empty_nodes_have_begun(new, folder, spread):
    cluster = new({}, 3)
    third = cluster.nodes.pop(3)
    restore_node(third, folder, spread)
    cluster.start()

    refused = ottla(None, "serve", "--config", third.directory / "server.properties", code=65)
    assert "was restored, and its cluster was not" in refused.stderr
    assert (third.data / "single-2").exists()


@pytest.mark.parametrize("point_is", ["complete", "partial"])
def test_no_group_is_ahead_of_a_partition_whose_end_the_point_does_not_know(new, folder, point_is):
    old = new(folder | BACKUP | {"backup.interval.ms": 3_600_000, "offsets.topic.num.partitions": 1}, 3).start()
    first = old.nodes[1]
    ottla(old, "cluster", "health", "--wait", "60s")
    if point_is == "complete":
        ottla(old, "config", "set", "--all-brokers", "backup.exclude.topics=known,unreported")

    def write_and_read(topic):
        ottla(first, "produce", topic, stdin=lines(0, 10))
        assert ottla(first, "consume", topic, "-g", topic, "-e").stdout == lines(0, 10)

    place(old, "known", [[3]])
    write_and_read("known")
    point_now(first)
    place(old, "unreported", [[3]])
    for topic in ("known", "unreported"):
        write_and_read(topic)

    old.nodes[3].kill()
    wait_until(lambda: partitions(first, "known")[0]["leader_id"] == -1)
    if point_is == "complete":
        point = point_now(first)
    else:
        # Only a scheduled point can be the first partial one, and a start schedules one at once.
        first.stop()
        first.start()
        wait_until(lambda: rows(None, "backup", "list", "-n", 1, *source(folder))[0]["state"] == "partial")

        # The requested point must have the offsets of the groups.
        wait_until(lambda: sorted(partitions(first, "__consumer_offsets")[0]["isr_nodes"]) == [1, 2])
        ottla(first, "backup", "now", code=10)
        point = rows(None, "backup", "list", "-n", 1, *source(folder))[0]["point"]

    node = new({})
    done = ottla_json(None, "restore", *source(folder), "--point", point, "--data-dir", node.data, code=7 if point_is == "complete" else 0)
    if point_is == "complete":
        assert [(gap["topic"], gap["start"], gap["end"] >= 20) for gap in done["missing"]] == [("known", 0, True), ("unreported", 0, True)]

    node.start()
    for topic in ("known", "unreported"):
        ottla(node, "produce", topic, stdin=lines(100, 130))
        consumer = Consumer({"bootstrap.servers": node.address, "group.id": topic, "auto.offset.reset": "error", "log_level": 0})
        consumer.assign([TopicPartition(topic, 0)])
        assert [message.value() for message in consumer.consume(30, 60)] == [b"%d" % number for number in range(100, 130)]
        consumer.close()
