"""Tiered topics as clients and operators see them."""

import subprocess
import time

import kafka_jars
import writers
from clusters import ask, partitions, reassign, wait_until
from commands import flags, metric, ottla
from confluent_kafka import Producer
from console_api import Api

from .conftest import (
    EARLIEST,
    EARLIEST_LOCAL,
    LATEST_TIERED,
    MAX_TIMESTAMP,
    PENDING_UPLOAD,
    REMOTE,
    TIERED,
    consumed,
    create,
    leader,
    lines,
    listed,
    wait_until_offloaded,
)


def test_consumers_do_not_notice_the_tiers(new, store):
    node = new(store).start()
    create(node, "plain", {"retention.ms": -1})
    create(node, "tiered", TIERED)
    producer = Producer({"bootstrap.servers": node.address, "transactional.id": "writer"})
    producer.init_transactions()
    for turn, time_ms in enumerate([5000, 1000, 9000, 3000, 7000, 2000]):
        producer.begin_transaction()
        for number in range(500):
            for topic in ("plain", "tiered"):
                producer.produce(topic, f"{turn} {number:5000}", timestamp=time_ms + number)
        producer.flush()
        producer.abort_transaction() if turn % 3 == 1 else producer.commit_transaction()
    wait_until(lambda: listed(node, "tiered", EARLIEST_LOCAL) == 6 * 501)
    for _ in range(2):
        committed = writers.read_all(node, "tiered", 0)
        assert len(committed) == 2000 and committed == writers.read_all(node, "plain", 0)
        for asked in (EARLIEST, 0, 5250, 5600, 9499, 1 << 60):
            assert listed(node, "tiered", asked) == listed(node, "plain", asked) is not None
        assert metric(node, REMOTE + "fetchbytes_total") > 15e6
        node.kill()
        node.start()


def test_java_the_console_and_share_groups_read_the_store(new, bucket):
    node = new(bucket).start()
    create(node, "t", TIERED)
    ottla(node, "produce", "t", stdin=lines(0, 300))
    wait_until_offloaded(node, "t")
    assert len(Api(node).search(topic="t", start_at="start")) == 300
    ottla(node, "config", "set", "--group", "g", "share.auto.offset.reset=earliest")
    assert ottla(node, "consume", "t", "-g", "g", "--share", "-n", 300).stdout == lines(0, 300)
    wanted = ["--bootstrap-server", node.address, "--topic", "t", "--from-beginning", "--max-messages", 300]
    java = kafka_jars.java("tools", "org.apache.kafka.tools.consumer.ConsoleConsumer", *wanted)
    assert subprocess.check_output(java, text=True, timeout=120).endswith(lines(0, 300))


def test_a_queue_downloads_its_backlog_once(new, store):
    node = new(store).start()
    create(node, "t", TIERED)
    jobs = "".join(f"{number:1000}\n" for number in range(6000))
    ottla(node, "produce", "t", stdin=jobs)
    wait_until_offloaded(node, "t")

    ottla(node, "config", "set", "--group", "g", "share.auto.offset.reset=earliest", "share.partition.max.record.locks=100")
    assert ottla(node, "consume", "t", "-g", "g", "--share", "-e").stdout == jobs
    assert metric(node, REMOTE + "fetchbytes_total") < 1.05 * len(jobs)


def test_list_offsets_delete_records_and_turning_tiers_off(new, store):
    node = new(store).start()
    create(node, "t", TIERED)

    def offsets():
        return [listed(node, "t", it) for it in (EARLIEST, EARLIEST_LOCAL, LATEST_TIERED, PENDING_UPLOAD, MAX_TIMESTAMP)]

    def produce(times):
        producer = Producer({"bootstrap.servers": node.address})
        for time_ms in times:
            producer.produce("t", "x", timestamp=time_ms)
        assert producer.flush(60) == 0

    assert offsets() == [0, 0, -1, -1, -1]
    produce(range(20, 10, -1))
    wait_until_offloaded(node, "t")
    ottla(node, "config", "set", "--topic", "t", "local.retention.ms=-2")
    produce([2, 1])
    assert offsets() == [0, 10, 9, 10, 0]
    ottla(node, "topic", "trim", "t:0", "--before", 4, "--yes")
    assert listed(node, "t", EARLIEST) == 4 and consumed(node, "t") == "x\n" * 8
    off = ["config", "set", "--topic", "t", "remote.storage.enable=false"]
    assert "remote.log.delete.on.disable" in ottla(node, *off, code=None).stderr
    ottla(node, *off, "remote.log.delete.on.disable=true")
    assert offsets() == [10, 10, -1, -1, 10]


def test_a_new_replica_copies_only_what_the_store_lacks(new, bucket):
    cluster = new(bucket, 3).start()
    create(cluster, "t", TIERED, "-r", 1)
    ottla(cluster, "produce", "t", stdin=lines(0, 100_000))
    old = leader(cluster, "t")
    wait_until_offloaded(cluster.nodes[old], "t")
    reassign(cluster.nodes[old], "t", {0: [old % 3 + 1]})
    node = cluster.nodes[old % 3 + 1]
    wait_until(lambda: partitions(node, "t")[0]["replica_nodes"] == [old % 3 + 1])
    assert sum(it.stat().st_size for it in node.data.glob("t-0/*.log")) == 0
    assert consumed(cluster, "t") == lines(0, 100_000)


def test_a_follower_below_the_local_start_gets_error_109(new, bucket):
    cluster = new(bucket, 3).start()
    ottla(cluster, "cluster", "health", "--wait", "60s")
    create(cluster, "t", TIERED, "-r", 3)
    ottla(cluster, "produce", "t", stdin="a\n")
    node = cluster.nodes[leader(cluster, "t")]
    wait_until_offloaded(node, "t")
    [topic] = ask(node, "Metadata", 12, {"topics": [{"name": "t"}]})["topics"]
    wanted = [{"topic_id": topic["topic_id"], "partitions": [{"partition": 0, "partition_max_bytes": 1000}]}]
    fetched = ask(node, "Fetch", 14, {"replica_id": leader(cluster, "t") % 3 + 1, "topics": wanted})
    assert fetched["responses"][0]["partitions"][0]["error_code"] == 109


def test_leaders_are_killed_during_uploads(new, store):
    cluster = new(store, 3).start()
    ottla(cluster, "cluster", "health", "--wait", "60s")
    create(cluster, "t", TIERED | {"segment.ms": 200}, "-r", 3)
    writer = writers.Writer(cluster, "t", "w", 0, pause=0.001)
    writer.start()
    for _ in range(4):
        writers.wait_until_all_advance([writer])
        node, end = cluster.nodes[leader(cluster, "t")], len(writer.acknowledged)
        wait_until(lambda end=end: (listed(cluster.nodes[leader(cluster, "t")], "t", EARLIEST_LOCAL) or 0) >= end)
        node.kill()
        writers.wait_until_all_advance([writer])
        cluster.start().wait_until_in_sync("t")
    writer.finish()
    writers.check(cluster, "t", [writer])


def test_retention_and_the_deletion_of_a_topic_free_the_store(new, folder, tmp_path):
    node = new(folder).start()
    create(node, "t", TIERED)
    ottla(node, "produce", "t", stdin=lines(0, 10))
    wait_until_offloaded(node, "t")
    [records] = tmp_path.glob("store/topics/*/0/0*")
    ottla(node, "config", "set", "--topic", "t", "retention.ms=1")
    wait_until(lambda: listed(node, "t", EARLIEST) == 10 and not records.exists())
    ottla(node, "topic", "delete", "t", "--yes")
    wait_until(lambda: not (tmp_path / "store/topics").exists())


def test_a_compacted_topic_is_uploaded_and_still_compacted(new, folder):
    node = new(folder | {"log.cleaner.backoff.ms": 100}).start()
    create(node, "t", TIERED | {"cleanup.policy": "compact", "segment.ms": 1, "min.cleanable.dirty.ratio": 0})
    for number in range(5):
        ottla(node, "produce", "t", "-k", "key", stdin=f"{number}\n")
        time.sleep(0.01)
    wait_until(lambda: consumed(node, "t") == "3\n4\n" and listed(node, "t", LATEST_TIERED) >= 3)


def test_quotas_hold_uploads_and_reads_back_until_they_are_raised(new, folder):
    node = new(folder).start()
    copy, fetch = (f"remote.log.manager.{it}.max.bytes.per.second" for it in ("copy", "fetch"))
    ottla(node, "config", "set", "--all-brokers", f"{copy}=1000", f"{fetch}=1000000")
    create(node, "t", TIERED | {"segment.bytes": 1 << 20})
    records = ("x" * 999 + "\n") * 8000
    ottla(node, "produce", "t", stdin=records)
    wait_until(lambda: listed(node, "t", LATEST_TIERED) >= 0)
    time.sleep(2)
    assert metric(node, REMOTE + "copylagbytes") > 4e6
    ottla(node, "config", "unset", "--all-brokers", copy)
    wait_until_offloaded(node, "t")
    began = time.monotonic()
    assert consumed(node, "t") == records and time.monotonic() - began > 3


def test_nothing_waits_for_an_upload_once_tiers_are_off(new, folder):
    node = new(folder).start()
    ottla(node, "config", "set", "--all-brokers", "remote.log.manager.copy.max.bytes.per.second=1000")
    create(node, "t", TIERED | {"segment.bytes": 1 << 20})
    ottla(node, "produce", "t", stdin=("x" * 999 + "\n") * 8000)
    wait_until(lambda: listed(node, "t", LATEST_TIERED) >= 0 and metric(node, REMOTE + "copylagbytes") > 4e6)

    ottla(node, "config", "set", "--topic", "t", "remote.storage.enable=false", "remote.log.delete.on.disable=true")

    wait_until(lambda: metric(node, REMOTE + "copylagbytes") == metric(node, REMOTE + "copylagsegments") == 0)


def test_tiers_need_a_store_on_all_brokers(new):
    refused = ottla(new({}).start(), "topic", "create", "t", *flags("-c", TIERED), code=None)
    assert refused.returncode and "needs object.store.url on all brokers" in refused.stderr
