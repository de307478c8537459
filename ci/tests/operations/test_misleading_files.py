"""A damaged or outdated file does not make a broker withhold, delete or overwrite what is intact."""

import struct
import time

import brokers
import pytest
from clusters import ask, leaders, wait_until
from commands import ottla_json
from confluent_kafka import Producer

from .test_damaged_files import DAMAGES, checked, committed_records, flip

# Five of these records fill a segment. Compaction leaves gaps at the offsets 1 and 3.
KEYS, VALUE, SEGMENT_BYTES = "axbxcxdefgh", bytes(200_000), 1 << 20
COMPACTED = [0, 2, 4, 5, 6, 7, 8, 9, 10]
SCRUBBING = {"log.scrub.interval.ms": 200}


@pytest.fixture
def node(keep, tmp_path):
    node = keep(brokers.Ottla(tmp_path / "node", {"log.cleaner.backoff.ms": 20})).start()
    options = {"segment.bytes": str(SEGMENT_BYTES), "min.cleanable.dirty.ratio": "0"}
    configs = [{"name": key, "value": value} for key, value in options.items()]
    topic = {"name": "t", "num_partitions": 1, "replication_factor": 1, "configs": configs}
    checked(ask(node, "CreateTopics", 4, {"topics": [topic], "timeout_ms": 30_000})["topics"][0])
    wait_until(lambda: leaders(node, "t"))

    producer = Producer({"bootstrap.servers": node.address, "log_level": 0})
    first_ms = int(time.time() * 1000) - 1000
    for nth, key in enumerate(KEYS):
        producer.produce("t", VALUE, key, 0, timestamp=first_ms + nth)
        assert producer.flush(60) == 0
    return node


def set_policy(node, policy):
    configs = [{"name": "cleanup.policy", "config_operation": 0, "value": policy}]
    resources = [{"resource_type": 2, "resource_name": "t", "configs": configs}]
    checked(ask(node, "IncrementalAlterConfigs", 0, {"resources": resources})["responses"][0])


def compact(node):
    set_policy(node, "compact")
    cleaned = node.data / "cleaner-offset-checkpoint"
    wait_until(lambda: cleaned.exists() and "t 0 10\n" in cleaned.read_text())
    assert committed_records(node) == COMPACTED


def start_and_scrub(node, segment):
    """Returns when the scrubber has named a file of that damaged segment."""
    node.log.write_text("")
    node.settings.update(SCRUBBING)
    node.start()
    wait_until(lambda: f"t-0/{segment.stem}." in node.log.read_text())


@pytest.mark.parametrize("damage", DAMAGES)
def test_old_gaps_do_not_pass_for_damage_without_the_cleaner_checkpoint(node, damage):
    compact(node)
    set_policy(node, "delete")
    node.stop()

    DAMAGES[damage](node.data / "cleaner-offset-checkpoint")
    # The scrubber says nothing about an intact segment. A wrong index shows when it has been there.
    segment = min(node.data.glob("t-0/*.log"))
    flip(segment.with_suffix(".index"), -1)

    start_and_scrub(node, segment)
    assert committed_records(node) == COMPACTED


def test_retired_files_are_removed_unread(node):
    node.kill()
    names = ["log-start-offset-checkpoint.copy", "cleaner-offset-checkpoint.copy", "gap-end-offset-checkpoint"]
    retired = [node.data / name for name in (*names, "t-0/partition.producers")]
    for file in retired:
        file.write_text("0\n1\nt 0 5\n")

    node.start()
    wait_until(lambda: leaders(node, "t"))
    assert committed_records(node) == list(range(len(KEYS)))
    assert not any(file.exists() for file in retired)


def test_indexes_are_kept_when_a_flipped_bit_moves_a_batch_into_a_gap(node):
    compact(node)
    node.stop()

    segment = min(node.data.glob("t-0/*.log"))
    intact = {file: file.read_bytes() for file in map(segment.with_suffix, (".index", ".timeindex"))}
    offset, position = struct.unpack_from(">ii", intact[segment.with_suffix(".index")])
    assert offset == 2
    flip(segment, position + 7, 1)

    start_and_scrub(node, segment)
    assert {file: file.read_bytes() for file in intact} == intact
    assert "both indexes contradict a batch" in node.log.read_text()


def test_the_checkpoints_of_an_idle_directory_get_their_checksums(node):
    node.stop()
    files = [node.data / f"{kind}-offset-checkpoint" for kind in ("replication", "recovery-point")]
    for file in files:
        file.write_text(f"0\n1\nt 0 {len(KEYS)}\n")

    node.start()
    node.stop()
    assert all("#crc32c" in file.read_text() for file in files)


def test_stray_directories_are_counted_until_they_are_removed(node):
    stray = node.data / f"gone-0.{0:032}-stray"
    stray.mkdir()
    assert ottla_json(node, "cluster", "disks")["strays"] == 1

    stray.rmdir()
    assert ottla_json(node, "cluster", "disks")["strays"] == 0
