"""A crashed node locks other programs out until its journals are replayed."""

import json
import os
import shutil
import subprocess

import brokers
import pytest
import sick_disks
from batches import batch
from clusters import ask, wait_until

BATCH = batch([b"x"])


def create(node, partitions):
    topic = {"name": "keyed", "num_partitions": partitions, "replication_factor": 1}
    ask(node, "CreateTopics", 4, {"topics": [topic], "timeout_ms": 30_000})
    wait_until(lambda: write(node, [partitions - 1]))


def write(node, partitions):
    data = [{"name": "keyed", "partition_data": [{"index": index, "records": BATCH} for index in partitions]}]
    [topic] = ask(node, "Produce", 9, {"acks": -1, "timeout_ms": 60_000, "topic_data": data})["responses"]
    return not any(partition["error_code"] for partition in topic["partition_responses"])


def is_journaled(directory):
    return any(b"keyed-" in file.read_bytes() for file in directory.glob("journal-*"))


def storage(node, *arguments):
    command = [node.binary, "storage", *arguments, "--config", node.directory / "server.properties"]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


def locks(node):
    return ["node\\.id=-1" in file.read_text().split() for file in node.directory.glob("*/meta.properties")]


def sizes(node):
    return {segment: segment.stat().st_size for segment in node.directory.glob("*/keyed-*/*.log")}


@pytest.fixture
def node(tmp_path):
    """A running node with two log directories, whose last batches are in the journals."""
    options = {"log.flush.offset.checkpoint.interval.ms": 3_600_000}
    cluster = sick_disks.TwoDisks(tmp_path, ["ottla"], options=options)
    try:
        node = cluster.start().nodes[1]
        create(node, 2)
        wait_until(lambda: write(node, [0, 1]) and is_journaled(node.data) and is_journaled(node.directory / "second"))
        yield node
    finally:
        cluster.discard()


def test_a_replay_completes_the_segments_and_unlocks_all_directories(node):
    node.kill()
    whole = sizes(node)
    for segment, size in whole.items():
        os.truncate(segment, size - len(BATCH))
    assert locks(node) == [True, True]

    for _ in range(2):
        assert storage(node, "replay").returncode == 0
        assert sizes(node) == whole
        assert locks(node) == [False, False]
        assert not list(node.directory.glob("*/journal-*"))


def test_the_mark_of_a_clean_stop_counts_for_nothing_in_a_locked_directory(keep, tmp_path):
    """A snapshot is restored after `rm -r *`, which spares hidden files. The metadata has no journal."""
    metadata = tmp_path / "metadata"
    node = keep(brokers.Ottla(tmp_path / "node", {"metadata.log.dir": metadata})).start()
    node.stop()
    mark = metadata / ".kafka_cleanshutdown"
    left_over = mark.read_bytes()

    create(node.start(), 1)
    node.kill()
    mark.write_bytes(left_over)

    node.start()
    wait_until(lambda: write(node, [0]))


def test_a_start_script_works_after_a_crash(node):
    node.kill()
    assert "version=1}" in storage(node, "info").stdout
    assert storage(node, "format", "-t", brokers.CLUSTER_ID, "--ignore-formatted").returncode == 0
    assert locks(node) == [True, True]

    node.start().stop()
    assert locks(node) == [False, False]


def contents(node):
    return {file: file.read_bytes() for file in node.directory.rglob("*") if file.is_file()}


def next_start(node):
    directories = [json.loads(line) for line in storage(node, "info", "--json").stdout.splitlines()]
    return {log["log"]: log for directory in directories for log in directory["next_start"] or []}


def test_info_says_what_the_next_start_cuts_and_changes_nothing(node):
    assert next_start(node) == {}, "a running node has no next start"

    node.kill()
    whole = sizes(node)
    segment = next(segment for segment in whole if segment.parent.name == "keyed-0")
    with segment.open("ab") as file:
        file.write(BATCH[:40])
    cut = f"cut 40 bytes off {segment.name} at byte {whole[segment]}"

    before = contents(node)
    assert "replay the journal" in storage(node, "info").stdout
    journaled = next_start(node)["keyed-0"]
    assert (journaled["depends_on_journal"], journaled["has_cut"], journaled["steps"]) == (True, False, [])
    assert "ottla storage replay" in journaled["unknown"]
    assert contents(node) == before

    assert storage(node, "replay").returncode == 0
    with segment.open("r+b") as file:
        file.seek(whole[segment])
        file.write(BATCH[:40])
    planned = next_start(node)["keyed-0"]
    assert planned["steps"][0].startswith(cut)
    assert (planned["depends_on_journal"], planned["refusal"], planned["unknown"]) == (False, None, None)

    node.start()
    wait_until(lambda: sizes(node) == whole)
    node.stop()
    assert planned["steps"][0] in node.log.read_text()
    assert "closed cleanly" not in storage(node, "info").stdout

    (segment.parent.parent / ".kafka_cleanshutdown").unlink()
    os.truncate(segment, whole[segment] - 1)
    assert "is damaged" in next_start(node)["keyed-0"]["refusal"]


def test_info_names_lost_and_foreign_logs_also_behind_a_torn_metadata_log(node):
    node.stop()
    node.start().kill()
    lost, foreign = sorted(node.directory.glob("*/keyed-*"), key=lambda log: log.name)
    metadata = next(node.directory.glob("*/__cluster_metadata-0"))

    shutil.rmtree(lost)
    shutil.copy(metadata / "partition.metadata", foreign)
    with max(metadata.glob("*.log")).open("ab") as file:
        file.write(bytes(4096))

    logs = next_start(node)
    assert logs[metadata.name]["steps"][0].startswith("cut 4096 bytes")
    assert "there are no records" in logs[lost.name]["refusal"]
    assert logs[foreign.name]["steps"][0].startswith("rename the log to end in -stray")


def test_info_says_that_it_cannot_know_without_the_journal(node):
    node.kill()
    for file in node.data.glob("journal-*"):
        file.unlink()

    directories = [json.loads(line) for line in storage(node, "info", "--json").stdout.splitlines()]
    [error] = [directory["next_start_error"] for directory in directories if directory["next_start_error"]]
    assert "journal" in error


def test_a_replay_refuses_a_running_node_and_a_missing_disk(node):
    assert "is in use" in storage(node, "replay").stderr
    node.kill()

    second = node.directory / "second"
    second.rename(node.directory / "unmounted")
    refused = storage(node, "replay")
    assert refused.returncode == 65
    assert f"{second} has no meta.properties" in refused.stderr
    assert locks(node) == [True, True]
    assert not second.exists()


def test_without_syncfs_neither_a_replay_nor_the_journal_uses_up_the_descriptors(tmp_path):
    partitions = range(150)
    node = brokers.make("ottla", tmp_path, {})
    try:
        create(node.start(), len(partitions))
        wait_until(lambda: write(node, partitions) and is_journaled(node.data))
        assert write(node, partitions)
        node.kill()

        # The node does not trust the syncfs of so old a kernel.
        node.launcher = ("setarch", "--uname-2.6", "prlimit", "--nofile=128")
        node.start()
        wait_until(lambda: write(node, [0]))
        for first in [*partitions[::10]] * 3:
            assert write(node, partitions[first : first + 10])

        node.stop()
        assert (node.data / ".kafka_cleanshutdown").exists()
    finally:
        node.discard()
