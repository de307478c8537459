"""Backups of real clusters, and what `ottla restore` makes of them."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import brokers
import pytest
import writers
from clusters import wait_for_copies, wait_until
from commands import BINARY, flags, metric, ottla, ottla_json, rows
from confluent_kafka import Consumer, Producer

from .conftest import (
    BACKUP,
    EARLIEST_LOCAL,
    TIERED,
    URL,
    consumed,
    create,
    last_complete,
    lines,
    listed,
    next_point,
    source,
    wait_until_offloaded,
)

RECORDS = 3000


def copy_loop(cluster):
    """Copies `in` to `out` exactly once. Within each transaction it yields how many records are copied after it."""
    servers = {"bootstrap.servers": cluster.address, "log_level": 0}
    producer = Producer(servers | {"transactional.id": "copier"})
    producer.init_transactions(60)
    member = {"group.id": "copy", "group.instance.id": "only", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    consumer = Consumer(servers | member)
    consumer.subscribe(["in"])
    while True:
        messages = consumer.consume(50, 60)
        assert messages and not any(it.error() for it in messages)
        producer.begin_transaction()
        for message in messages:
            producer.produce("out", message.value(), partition=message.offset() % 3)
        producer.send_offsets_to_transaction(consumer.position(consumer.assignment()), consumer.consumer_group_metadata(), 60)
        producer.flush(60)
        yield messages[-1].offset() + 1
        producer.commit_transaction(60)
        if messages[-1].offset() + 1 == RECORDS:
            return


def settings(cluster):
    return [rows(cluster, kind, "list") for kind in ("user", "acl", "quota")]


@pytest.mark.parametrize(("nodes", "ends_open"), [(3, False), (1, True)])
def test_an_exactly_once_loop_survives_the_loss_of_all_disks(new, store, nodes, ends_open):
    acls = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users": "User:ANONYMOUS"}
    old = new(store | BACKUP | acls, 3).start()
    ottla(old, "cluster", "health", "--wait", "60s")
    create(old, "in", TIERED, "-r", 3)
    create(old, "out", {"max.message.bytes": 54321}, "-p", 3, "-r", 3)
    ottla(old, "user", "add", "shop", "--password-stdin", stdin="a long password\n")
    ottla(old, "acl", "allow", "--user", "shop", "--producer", "--topic", "out")
    ottla(old, "quota", "set", "--user", "shop", "producer_byte_rate=10MiB")
    ottla(old, "produce", "in", stdin=lines(0, RECORDS))
    loop, before = copy_loop(old), settings(old)
    while (copied := next(loop)) < 2000:
        if copied == 200:
            next_point(store)
    if ends_open:
        next_point(store)
    for node in old.nodes.values():
        node.kill()
    old.discard()

    point = last_complete(store)
    assert ottla_json(None, "backup", "verify", *source(store), *point)["ok"]
    restored = new(store | BACKUP | acls | {URL: store[URL] + "-new"}, nodes)
    for node in restored.nodes.values():
        ottla(None, "restore", "--from", store[URL], *point, "--config", node.directory / "server.properties")
    ottla(restored.start(), "cluster", "health", "--wait", "60s")
    assert all(before) and settings(restored) == before
    assert "54321" in ottla(restored, "config", "get", "--topic", "out").stdout
    resumed, *_ = copy_loop(restored)
    assert (2000 if ends_open else 200) <= resumed <= 2000
    expected = [[b"%d" % it for it in range(first, RECORDS, 3)] for first in range(3)]
    wait_until(lambda: [list(writers.read_all(restored, "out", it).values()) for it in range(3)] == expected)


def test_one_node_comes_back_as_three_at_an_earlier_time(new, store):
    node = new(store | BACKUP).start()
    ottla(node, "produce", "t", stdin="early\n")
    point = next_point(store)
    ottla(node, "produce", "t", stdin="late\n")
    next_point(store)
    wait_until(lambda: "backup_age_ms" in ottla_json(node, "cluster", "health"))
    wait_until(lambda: metric(node, "ottla_backup_age_seconds") < 5)
    cluster = new({}, 3)
    for it in cluster.nodes.values():
        ottla(None, "restore", *source(store), "--at", point["time_ms"], "--config", it.directory / "server.properties")
    assert consumed(cluster.start(), "t") == "early\n"
    wait_for_copies(cluster.nodes[1], "t", 3, 2)

    ottla(cluster, "restore", *source(store), "--topic", "t", "--as", "again")
    wait_for_copies(cluster.nodes[1], "again", 3, 2)


def test_a_restored_node_serves_from_the_old_store_until_it_has_copied_it(new, folder, tmp_path):
    old = new(folder | BACKUP).start()
    create(old, "t", TIERED)
    ottla(old, "produce", "t", stdin=lines(0, 50_000))
    wait_until_offloaded(old, "t")
    next_point(folder)
    old.kill()
    own = {URL: folder[URL] + "-new"}
    node, third = new(own | BACKUP), new({})
    done = ottla_json(None, "restore", *source(folder), "--data-dir", node.data, *flags("-D", own))
    assert (done["bytes"], done["tiered_topics"]) == (0, 1)
    assert consumed(node.start(), "t") == lines(0, 50_000)
    wait_until(lambda: metric(node, "ottla_restore_uncopied_bytes") == 0)
    shutil.rmtree(tmp_path / "store")
    node.stop()
    assert consumed(node.start(), "t") == lines(0, 50_000)
    next_point(own)
    ottla(None, "restore", *source(own), "--data-dir", third.data)
    assert consumed(third.start(), "t") == lines(0, 50_000) and listed(third, "t", EARLIEST_LOCAL) == 0


def test_a_deleted_topic_comes_back_with_its_committed_records(new, store):
    node = new(store | BACKUP).start()
    create(node, "t", {})
    create(node, "other", {})
    producer = Producer({"bootstrap.servers": node.address, "transactional.id": "writer"})
    producer.init_transactions()
    for value, end in [("aborted", producer.abort_transaction), ("kept", producer.commit_transaction), ("open", producer.flush)]:
        producer.begin_transaction()
        producer.produce("t", value, "key", headers={"h": "v"})
        producer.flush()
        end()
    [kept] = [it for it in rows(node, "consume", "t", "-e", code=7) if it["value"] == "kept"]
    next_point(store)
    ottla(node, "restore", *source(store), "--topic", "t", code=4)
    ottla(node, "topic", "delete", "t", "--yes")
    next_point(store)
    ottla(node, "restore", *source(store), "--topic", "t")
    assert rows(node, "consume", "t", "-e") == [kept | {"offset": 0}]
    alone = new({})
    ottla(None, "restore", *source(store), "--topic", "other", "--as", "renamed", "--data-dir", alone.data)
    assert "renamed" in (topics := ottla(alone.start(), "topic", "list").stdout) and "other" not in topics


def test_a_topic_that_was_created_again_comes_back_only_from_a_named_point(new, folder):
    node = new(folder | BACKUP).start()
    ottla(node, "produce", "t", stdin="deleted\n")
    next_point(folder)
    ottla(node, "topic", "delete", "t", "--yes")
    ottla(node, "produce", "t", stdin="later\n")
    next_point(folder)

    restore = ["restore", *source(folder), "--topic", "t", "--as"]
    points = re.findall(r"--point (\d+)", ottla(node, *restore, "copy", code=4).stderr)
    assert [row["topic"] for row in rows(node, "topic", "list")] == ["t"]
    for point, value in zip(points, ("deleted", "later"), strict=True):
        ottla(node, *restore, value, "--point", point)
        assert ottla(node, "consume", value, "-e").stdout == f"{value}\n"


def test_a_restored_topic_inherits_no_limit_of_its_size(new, folder):
    old = new(folder | BACKUP).start()
    ottla(old, "produce", "t", stdin="kept\n")
    next_point(folder)

    small = new({"log.retention.bytes": 0, "log.retention.check.interval.ms": 200}).start()
    ottla(small, "restore", *source(folder), "--topic", "t")
    ottla(small, "produce", "control", stdin="deleted\n")
    wait_until(lambda: ottla_json(small, "topic", "offsets", "control")["start_offset"] == 1)
    assert ottla(small, "consume", "t", "-e").stdout == "kept\n"


@pytest.mark.parametrize(("page", "expected"), [("tiers", "\nfirst click\n"), ("backup", "\nfirst order\n")])
def test_the_commands_of_the_manual(page, expected, tmp_path):
    blocks = re.findall(r"```sh\n(.*?)```", (brokers.ROOT / f"docs/{page}.md").read_text(), re.DOTALL)
    (tmp_path / "ottla").symlink_to(Path(BINARY).resolve())
    address = f"127.0.0.1:{brokers.free_port()}"
    variables = os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}", "OTTLA_BROKERS": address, "OTTLA_LISTENERS": f"PLAINTEXT://{address}"}
    script = "\n".join(["set -e; trap 'kill $(jobs -pr); wait' EXIT", *blocks])
    done = subprocess.run(["timeout", "150", "bash", "-c", script], check=False, cwd=tmp_path, env=variables, capture_output=True, text=True)
    assert done.returncode == 0 and done.stdout.endswith(expected), done.stdout + done.stderr


def test_a_cluster_that_has_stopped_cleanly_is_restored_without_a_choice_of_points(new, folder):
    """Node 2 asks for its last point when node 3 has left with its partition."""
    cluster = new(folder | BACKUP | {"backup.interval.ms": 600_000}, nodes=3).start()
    ottla(cluster, "cluster", "health", "--wait", "2min")
    create(cluster, "orders", {}, "-p", 3, "-r", 1)
    ottla(cluster, "produce", "orders", stdin="kept\n")
    wait_until(lambda: ottla(cluster, "backup", "now", code=None).returncode == 0)
    for number in (3, 2, 1):
        cluster.nodes[number].stop()

    restored = new({})
    ottla(None, "restore", *source(folder), "--data-dir", restored.data)
    assert consumed(restored.start(), "orders") == "kept\n"
