"""A log that moves between directories still recognizes the retries of batches that it has removed."""

import time

import brokers
import pytest
from batches import batch
from clusters import ask, leaders, wait_until

from .test_damaged_files import checked, flip

MAGIC_AT = 16


@pytest.fixture
def node(keep, tmp_path):
    node = keep(brokers.Ottla(tmp_path / "node", {"log.cleaner.backoff.ms": 20}))
    node.data = f"{node.directory}/a,{node.directory}/b"
    node.start()

    options = {"segment.bytes": str(1 << 20), "min.cleanable.dirty.ratio": "0", "cleanup.policy": "compact,delete"}
    configs = [{"name": key, "value": value} for key, value in options.items()]
    topic = {"name": "t", "num_partitions": 1, "replication_factor": 1, "configs": configs}
    checked(ask(node, "CreateTopics", 4, {"topics": [topic], "timeout_ms": 30_000})["topics"][0])
    wait_until(lambda: leaders(node, "t"))
    return node


def log_dir(node):
    return next(node.directory.glob("*/t-0"))


def write(node, size, **producer):
    records = batch([bytes(size)], key=b"k", timestamp=int(time.time() * 1000), **producer)
    topics = [{"name": "t", "partition_data": [{"index": 0, "records": records}]}]
    response = ask(node, "Produce", 7, {"acks": -1, "timeout_ms": 30_000, "topic_data": topics})
    [written] = response["responses"][0]["partition_responses"]
    checked(written)
    return written["base_offset"]


def write_first(node):
    return write(node, 10, producer_id=7, epoch=0, sequence=0)


def trim(node, offset):
    topics = [{"name": "t", "partitions": [{"partition_index": 0, "offset": offset}]}]
    checked(ask(node, "DeleteRecords", 1, {"topics": topics, "timeout_ms": 30_000})["topics"][0]["partitions"][0])


def move(node):
    old = log_dir(node)
    to = node.directory / ("b" if old.parent.name == "a" else "a")
    ask(node, "AlterReplicaLogDirs", 1, {"dirs": [{"path": str(to), "topics": [{"name": "t", "partitions": [0]}]}]})
    wait_until(lambda: not old.exists())


def compact_and_trim(node):
    """Removes the batch at offset 0."""
    write_first(node)
    for _ in range(6):
        write(node, 200_000)

    cleaned = log_dir(node).parent / "cleaner-offset-checkpoint"
    wait_until(lambda: cleaned.exists() and "t 0 6\n" in cleaned.read_text())
    trim(node, 2)


def test_a_second_move_keeps_the_producers(node):
    compact_and_trim(node)
    move(node)
    move(node)

    assert write_first(node) == 0


def test_a_moved_log_has_its_producers_also_after_a_crash(node):
    compact_and_trim(node)
    move(node)
    node.kill()

    node.start()
    wait_until(lambda: leaders(node, "t"))
    assert write_first(node) == 0


def test_damage_in_trimmed_records_does_not_tie_a_log_to_its_disk(node):
    for _ in range(20):
        write(node, 10_000)
    trim(node, 15)

    [segment] = log_dir(node).glob("*.log")
    flip(segment, 3 * segment.stat().st_size // 20 + MAGIC_AT, 4)
    move(node)

    assert write(node, 10) == 20
    wait_until(lambda: "moves without the producers" in node.log.read_text())
