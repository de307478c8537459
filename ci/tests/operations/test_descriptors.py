"""Busy partitions and connections share the descriptors of a node."""

import contextlib
import re
import time
from collections import Counter
from pathlib import Path

import batches
import brokers
import wire
from clusters import ask, wait_until

# Files and connections have a share of 224 each.
LIMIT = 512
PARTITIONS = 280
CONNECTIONS = 215
RECORDS = 3
WARNING = "more files are written than can stay open"
# Ottla does not trust syncfs on a ramfs, and any user can mount one.
WITHOUT_SYNCFS = f'mkdir -p "$0"; mount -t ramfs none "$0"; exec prlimit --nofile={LIMIT} "$@"'


def written_partitions(connection, indexes):
    """Sends a record to each of these partitions, and returns those that have acknowledged it."""
    records = batches.batch([b"x"], timestamp=int(time.time() * 1000))
    data = [{"index": index, "records": records} for index in indexes]
    body = {"acks": -1, "timeout_ms": 10_000, "topic_data": [{"name": "busy", "partition_data": data}]}
    [topic] = connection.ask("Produce", 9, body)["responses"]
    return [partition["index"] for partition in topic["partition_responses"] if not partition["error_code"]]


def writes_to_all(connection):
    return len(written_partitions(connection, range(PARTITIONS))) == PARTITIONS


def open_segments(node):
    return sum(link.resolve().match("busy-*/*.log") for link in Path(f"/proc/{node.process.pid}/fd").iterdir())


def test_unsynced_segments_borrow_descriptors_until_connections_need_them(tmp_path):
    with contextlib.ExitStack() as cleanup:
        node = brokers.make("ottla", tmp_path, {"log.flush.offset.checkpoint.interval.ms": 3_600_000})
        cleanup.callback(node.discard)
        node.launcher = ("prlimit", f"--nofile={LIMIT}")
        node.start()

        def connect():
            return cleanup.enter_context(contextlib.closing(wire.Connection(node.address)))

        topic = {"name": "busy", "num_partitions": PARTITIONS, "replication_factor": 1}
        ask(node, "CreateTopics", 4, {"topics": [topic], "timeout_ms": 30_000})
        producer = connect()
        wait_until(lambda: writes_to_all(producer) and open_segments(node) == PARTITIONS)

        for _ in range(CONNECTIONS):
            assert connect().ask("Metadata", 4, {"topics": []})["brokers"]
        assert open_segments(node) <= 224

        # The next writeback of the journal meets a segment that was closed.
        wait_until(lambda: writes_to_all(producer) and WARNING in node.log.read_text(), seconds=60)


def test_without_syncfs_a_lack_of_descriptors_only_slows_the_writes(tmp_path):
    with contextlib.ExitStack() as cleanup:
        node = brokers.make("ottla", tmp_path, {"log.flush.offset.checkpoint.interval.ms": 2000})
        cleanup.callback(node.discard)
        node.launcher = ("unshare", "--map-root-user", "--mount", "sh", "-ec", WITHOUT_SYNCFS, str(node.data))
        node.start()

        # Each write begins a segment, whose files stay open until they are synced.
        rolls = [{"name": "segment.ms", "value": "1"}]
        topic = {"name": "busy", "num_partitions": PARTITIONS, "replication_factor": 1, "configs": rolls}
        ask(node, "CreateTopics", 4, {"topics": [topic], "timeout_ms": 30_000})
        producer = cleanup.enter_context(contextlib.closing(wire.Connection(node.address, timeout=120)))

        acknowledged = Counter()

        def has_written_to_each():
            waiting = [index for index in range(PARTITIONS) if acknowledged[index] < RECORDS]
            acknowledged.update(written_partitions(producer, waiting))
            return acknowledged.total() == RECORDS * PARTITIONS

        wait_until(has_written_to_each, seconds=120)

        log = node.log.read_text()
        assert WARNING in log and "ERROR" not in log


def test_deleted_segments_keep_no_descriptor_until_the_next_checkpoint(tmp_path):
    with contextlib.ExitStack() as cleanup:
        options = {"log.flush.offset.checkpoint.interval.ms": 3_600_000, "log.retention.check.interval.ms": 100}
        node = brokers.make("ottla", tmp_path, options)
        cleanup.callback(node.discard)
        node.start()

        short_life = {"segment.ms": "1", "retention.ms": "1", "file.delete.delay.ms": "0"}
        configs = [{"name": name, "value": value} for name, value in short_life.items()]
        topic = {"name": "busy", "num_partitions": 1, "replication_factor": 1, "configs": configs}
        ask(node, "CreateTopics", 4, {"topics": [topic], "timeout_ms": 30_000})
        producer = cleanup.enter_context(contextlib.closing(wire.Connection(node.address)))

        for end in range(1, 11):
            wait_until(lambda: written_partitions(producer, [0]))
            wait_until(lambda end=end: [int(log.stem) for log in node.data.glob("busy-0/*.log")] == [end])

        def removed_and_open():
            paths = [str(link.resolve()) for link in Path(f"/proc/{node.process.pid}/fd").iterdir()]
            return [path for path in paths if re.search(r"busy-0/.*(index|snapshot).* \(deleted\)", path)]

        wait_until(lambda: not list(node.data.glob("busy-0/*.deleted")))
        wait_until(lambda: not removed_and_open(), seconds=20)
