"""Bits flip in the segments of running nodes, which repair them from each other or from the store."""

import itertools
import json
import signal
from pathlib import Path

from clusters import ask, wait_for_each, wait_until
from commands import ottla
from confluent_kafka import Producer
from corrupt_segments import FIELDS, fetched_bytes, stored_batches

from .conftest import BACKUP, consumed, create, lines

SCRUBBED = {"log.scrub.interval.ms": 300}


def log_bytes(node):
    [directory] = ask(node, "DescribeLogDirs", 2, {"topics": [{"topic": "t", "partitions": [0]}]})["results"]
    return directory["topics"][0]["partitions"][0]["partition_size"]


def kill_and_remove_journal(node):
    """A replay would repair the damage that follows. Large batches have no copy in the journal."""
    node.kill()
    for path in [node.data / "unsynced-segments", *node.data.glob("journal-*")]:
        path.unlink(missing_ok=True)


def has_checkpointed(node, high_watermark):
    checkpoint = node.data / "replication-offset-checkpoint"
    return checkpoint.exists() and f"\nt 0 {high_watermark}\n" in checkpoint.read_text()


def test_three_corrupt_replicas_become_whole_and_hide_aborted_records(new):
    cluster = new(SCRUBBED, nodes=3).start()
    create(cluster, "t", {"min.insync.replicas": 3}, "-r", 3)
    producer = Producer({"bootstrap.servers": cluster.address, "transactional.id": "writer"})
    producer.init_transactions(60)
    for number in range(4):
        producer.begin_transaction()
        producer.produce("t", str(number))
        assert producer.flush(60) == 0
        producer.abort_transaction(60) if number % 2 else producer.commit_transaction(60)
    wait_until(lambda: all(len(stored_batches(node, "t-0")) == 8 for node in cluster.nodes.values()))

    # Each batch and each marker stays intact on one replica.
    logs = [stored_batches(node, "t-0") for node in cluster.nodes.values()]
    corrupt = [batch for replica, log in enumerate(logs) for number, batch in enumerate(log) if number % 3 != replica]
    for batch, field in zip(corrupt, itertools.cycle(FIELDS)):
        batch.corrupt(field)
    wait_for_each(corrupt, lambda batch: batch.is_intact(), 60)

    ottla(cluster, "produce", "t", stdin="4\n")
    assert ottla(cluster, "consume", "t", "-e").stdout == "0\n2\n4\n"
    assert not list(cluster.directory.rglob("*-stray"))


def test_the_only_replica_is_repaired_from_its_backup(new, folder, tmp_path):
    node = new(folder | BACKUP | SCRUBBED | {"backup.retention.ms": 2000}).start()
    ottla(node, "produce", "t", stdin=lines(0, 100))
    wait_until(lambda: list(tmp_path.glob("store/topics/*/0/0*")))

    batch = stored_batches(node, "t-0")[0]
    batch.corrupt(FIELDS[-1])
    wait_until(lambda: fetched_bytes(node) == len(batch.content))

    node.kill()
    assert consumed(node.start(), "t") == lines(0, 100)


def test_a_batch_without_a_copy_is_reported_until_its_records_are_deleted(new):
    node = new(SCRUBBED | {"log.flush.offset.checkpoint.interval.ms": 200}).start()
    for value in ("lost", "kept"):
        ottla(node, "produce", "t", stdin=value)

    batch = stored_batches(node, "t-0")[0]
    batch.corrupt(FIELDS[-1])
    wait_until(lambda: "damaged replica" in ottla(node, "cluster", "health", code=None).stdout)
    wait_until(lambda: str(batch.segment) in node.log.read_text())
    ottla(node, "produce", "t", stdin="new")

    ottla(node, "topic", "trim", "t", "--before", 1, "--yes")
    wait_until(lambda: "damaged replica" not in ottla(node, "cluster", "health", code=None).stdout)
    node.kill()
    assert consumed(node.start(), "t") == "kept\nnew\n"


def test_the_retries_of_a_repair_do_not_read_the_segment_again(new):
    node = new({"log.scrub.interval.ms": 0}).start()
    ottla(node, "produce", "t", stdin=("x" * 500_000 + "\n") * 40)
    node.stop()
    batch = stored_batches(node, "t-0")[0]
    batch.corrupt(FIELDS[-1])

    # The error is logged after the third attempt.
    node.settings["log.scrub.interval.ms"] = 3000
    node.start()
    wait_until(lambda: "cannot be repaired" in node.log.read_text())

    read_bytes = int(Path(f"/proc/{node.process.pid}/io").read_text().split()[1])
    assert read_bytes < 3 * batch.segment.stat().st_size


def test_the_cleaner_has_a_batch_repaired_from_peers_that_have_compacted_it(new):
    cluster = new({"log.scrub.interval.ms": 0, "log.cleaner.backoff.ms": 100}, nodes=3).start()
    create(cluster, "t", {"segment.bytes": "1MiB", "min.insync.replicas": 3}, "-r", 3)
    for letter in "abcdef":
        ottla(cluster, "produce", "t", "-k", "key", stdin=letter * 400_000)

    node = cluster.nodes[2]
    node.stop()
    stored_batches(node, "t-0")[1].corrupt(FIELDS[-1])
    ottla(cluster.nodes[1], "config", "set", "--topic", "t", "cleanup.policy=compact", "--yes")
    wait_until(lambda: all(log_bytes(cluster.nodes[peer]) < 4 * 400_000 for peer in (1, 3)))

    node.start()
    wait_until(lambda: "corrupt batches replaced" in node.log.read_text())
    wait_until(lambda: log_bytes(node) < 4 * 400_000)
    assert consumed(cluster, "t").endswith("f\n")


def test_a_commit_without_a_copy_is_cut_out_as_the_manual_says(new):
    node = new(SCRUBBED | {"offsets.topic.num.partitions": 1}).start()
    ottla(node, "produce", "t", stdin="a\n")
    for group in ("lost", "kept"):
        ottla(node, "consume", "t", "-g", group, "--from-beginning", "-e")

    batch = stored_batches(node, "__consumer_offsets-0")[1]
    batch.corrupt(FIELDS[-1])
    wait_until(lambda: "cannot be repaired" in node.log.read_text())
    node.stop()

    hole = next(json.loads(line) for line in node.log.read_text().splitlines() if "cannot be repaired" in line)
    content = batch.segment.read_bytes()
    batch.segment.write_bytes(content[: hole["position"]] + content[hole["position_end"] :])
    for ending in (".index", ".timeindex"):
        batch.segment.with_suffix(ending).unlink()

    ottla(node.start(), "produce", "t", stdin="b\n")
    assert ottla(node, "consume", "t", "-g", "kept", "--from-beginning", "-e").stdout == "b\n"


def test_a_crash_of_three_replicas_with_new_corrupt_batches_costs_no_record(new):
    cluster = new({"replica.high.watermark.checkpoint.interval.ms": 100}, nodes=3).start()
    create(cluster, "t", {"min.insync.replicas": 3}, "-r", 3)
    for number in range(8):
        ottla(cluster, "produce", "t", stdin=str(number))

    wait_for_each(cluster.nodes.values(), lambda node: has_checkpointed(node, 8))
    for node in cluster.nodes.values():
        kill_and_remove_journal(node)

    corrupt = [stored_batches(node, "t-0")[2 * id - 1] for id, node in cluster.nodes.items()]
    for batch in corrupt:
        batch.corrupt(FIELDS[-1])

    cluster.start()
    wait_for_each(corrupt, lambda batch: batch.is_intact(), 60)
    cluster.wait_until_in_sync("t")
    assert ottla(cluster, "consume", "t", "-e").stdout == "".join(f"{number}\n" for number in range(8))


def test_a_start_names_committed_records_that_the_end_of_a_log_has_lost(new):
    node = new({"replica.high.watermark.checkpoint.interval.ms": 100}).start()
    for value in ("kept", "lost"):
        ottla(node, "produce", "t", stdin=value)
    wait_until(lambda: has_checkpointed(node, 2))
    kill_and_remove_journal(node)

    stored_batches(node, "t-0")[1].corrupt(FIELDS[-1])
    assert consumed(node.start(), "t") == "kept\n"
    assert "committed records at the end of a log are missing" in node.log.read_text()


def test_no_broker_can_stop_while_another_one_has_lasting_damage(new):
    cluster = new(SCRUBBED, nodes=3).start()
    create(cluster, "t", {"min.insync.replicas": 2}, "-r", 3)
    ottla(cluster, "produce", "t", stdin="a")
    wait_for_each(cluster.nodes.values(), lambda node: stored_batches(node, "t-0"))
    wait_until(lambda: ottla(cluster, "cluster", "can-stop", 1, code=None).returncode == 0)

    # No replica is repaired before all are corrupt.
    for node in cluster.nodes.values():
        node.process.send_signal(signal.SIGSTOP)
        stored_batches(node, "t-0")[0].corrupt(FIELDS[-1])
    for node in cluster.nodes.values():
        node.process.send_signal(signal.SIGCONT)

    wait_until(lambda: "damaged replica" in ottla(cluster, "cluster", "can-stop", 1, code=None).stdout)
