"""Busy partitions and connections share the descriptors of a node."""

import contextlib
from pathlib import Path

import batches
import brokers
import wire
from clusters import ask, wait_until

# Files and connections have a share of 224 each.
LIMIT = 512
PARTITIONS = 280
CONNECTIONS = 215
WARNING = "more files are written than can stay open"


def writes_to_all(connection):
    data = [{"index": index, "records": batches.batch([b"x"])} for index in range(PARTITIONS)]
    body = {"acks": -1, "timeout_ms": 10_000, "topic_data": [{"name": "busy", "partition_data": data}]}
    [topic] = connection.ask("Produce", 9, body)["responses"]
    return not any(partition["error_code"] for partition in topic["partition_responses"])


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
