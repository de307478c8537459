"""What a start makes of the journals after another program has used the directories of a crashed node."""

import os
import tempfile

import pytest
import sick_disks
from batches import batch
from clusters import ask, wait_until

BATCH = batch([b"x"])


def write(node, partition):
    data = [{"name": "pair", "partition_data": [{"index": partition, "records": BATCH}]}]
    [topic] = ask(node, "Produce", 9, {"acks": -1, "timeout_ms": 10_000, "topic_data": data})["responses"]
    return topic["partition_responses"][0]["error_code"] == 0


def write_into_journal(node, partition):
    """Returns the segment, whose last batch is in the journal."""
    wait_until(lambda: write(node, partition))
    [segment] = node.directory.glob(f"*/pair-{partition}/*.log")

    def is_journaled():
        return any(b"pair-" in file.read_bytes() for file in segment.parents[1].glob("journal-*"))

    wait_until(lambda: write(node, partition) and is_journaled())
    return segment


@pytest.mark.parametrize("has_rolled", [False, True])
def test_a_roll_in_one_directory_keeps_the_records_of_all_journals_out(request, has_rolled):
    cluster = sick_disks.TwoDisks(tempfile.mkdtemp(), ["ottla"], options={"replica.high.watermark.checkpoint.interval.ms": 3_600_000})
    request.addfinalizer(cluster.discard)
    node = cluster.start().nodes[1]
    topic = {"name": "pair", "num_partitions": 2, "replication_factor": 1}
    ask(node, "CreateTopics", 4, {"topics": [topic], "timeout_ms": 30_000})

    first, second = sorted(write_into_journal(node, partition) for partition in (0, 1))
    assert first.parents[1] != second.parents[1]
    node.kill()

    # A power loss takes the last batches, and the other program goes on without them.
    whole = first.stat().st_size
    for segment in (first, second):
        os.truncate(segment, segment.stat().st_size - len(BATCH))
    if has_rolled:
        second.with_name(f"{second.stat().st_size // len(BATCH):020}.log").touch()

    cluster.start()
    assert first.stat().st_size == (whole - len(BATCH) if has_rolled else whole)
    assert len(list(node.directory.glob("*/pair-*-stray"))) == (2 if has_rolled else 0)
