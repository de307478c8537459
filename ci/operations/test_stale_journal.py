"""What a start makes of the journals after another program has used the directories of a crashed node."""

import contextlib
import os
import tempfile

import pytest
import sick_disks
from batches import batch
from clusters import ask, random_id, wait_until

BATCH = batch([b"x"])


def write(node, partition):
    data = [{"name": "pair", "partition_data": [{"index": partition, "records": BATCH}]}]
    [topic] = ask(node, "Produce", 9, {"acks": -1, "timeout_ms": 10_000, "topic_data": data})["responses"]
    return topic["partition_responses"][0]["error_code"] == 0


def write_into_journal(node, partition):
    """Returns the segment, whose last two batches are in the journal."""
    wait_until(lambda: write(node, partition))
    [segment] = node.directory.glob(f"*/pair-{partition}/*.log")

    def is_journaled():
        return any(b"pair-" in file.read_bytes() for file in segment.parents[1].glob("journal-*"))

    wait_until(lambda: write(node, partition) and is_journaled())
    assert write(node, partition)
    return segment


def crash_with_two_journals(request, nodes):
    """Returns the cluster and two segments of node 1, whose last batches only the journals have."""
    options = {"replica.high.watermark.checkpoint.interval.ms": 3_600_000}
    cluster = sick_disks.TwoDisks(tempfile.mkdtemp(), ["ottla"] * nodes, options=options)
    request.addfinalizer(cluster.discard)
    node = cluster.start().nodes[1]
    assignments = [{"partition_index": index, "broker_ids": [1]} for index in (0, 1)]
    topic = {"name": "pair", "num_partitions": -1, "replication_factor": -1, "assignments": assignments}
    ask(node, "CreateTopics", 4, {"topics": [topic], "timeout_ms": 30_000})

    first, second = sorted(write_into_journal(node, partition) for partition in (0, 1))
    assert first.parents[1] != second.parents[1]
    wait_until((node.data / ".ottla-reserve-31").exists)
    node.kill()

    for segment in (first, second):
        os.truncate(segment, segment.stat().st_size - len(BATCH))
    return cluster, first, second


def roll_as_another_program(segment):
    segment.with_name(f"{segment.stat().st_size // len(BATCH):020}.log").touch()


@pytest.mark.parametrize("has_rolled", [False, True])
def test_a_roll_in_one_directory_keeps_the_records_of_all_journals_out(request, has_rolled):
    cluster, first, second = crash_with_two_journals(request, nodes=1)
    cut = first.stat().st_size
    if has_rolled:
        roll_as_another_program(second)

    cluster.start()
    assert first.stat().st_size == (cut if has_rolled else cut + len(BATCH))
    assert len(list(cluster.nodes[1].directory.glob("*/pair-*-stray"))) == (2 if has_rolled else 0)


@contextlib.contextmanager
def unreadable_journal(node):
    extra = node.directory / f"second/journal-{0:020}"
    extra.touch()
    yield
    extra.unlink()


@contextlib.contextmanager
def failing_at_start(node, calls, file, error="EIO"):
    node.launcher = ["strace", "-D", "-f", "-qq", "-o", "/dev/null", f"--trace-path={file}", "-e", f"inject={calls}:error={error}"]
    yield
    node.launcher = []


def dead_disk(node):
    return failing_at_start(node, "openat", node.directory / "second/.lock")


@pytest.mark.parametrize("fault", [unreadable_journal, dead_disk])
def test_a_stale_journal_does_not_outlast_the_sign_in_another_directory(request, fault):
    cluster, first, second = crash_with_two_journals(request, nodes=3)
    cut = second.stat().st_size
    roll_as_another_program(first)

    with fault(cluster.nodes[1]), pytest.raises(RuntimeError, match="must be set aside together"):
        cluster.start()

    cluster.start()
    assert second.stat().st_size == cut


def test_the_sign_in_an_offline_directory_stays_and_spares_the_journals_of_later_runs(request):
    cluster, first, second = crash_with_two_journals(request, nodes=3)
    node = cluster.nodes[1]
    cut = second.stat().st_size
    (second.parents[1] / ".kafka_cleanshutdown").write_text('{"version":0,"brokerEpoch":1}')

    with unreadable_journal(node):
        cluster.start()
        write_into_journal(node, int(first.parent.name.removeprefix("pair-")))
        node.kill()
    whole = first.stat().st_size
    os.truncate(first, whole - len(BATCH))

    cluster.start()
    assert second.stat().st_size == cut
    assert first.stat().st_size == whole


@pytest.mark.parametrize("step", range(3))
def test_a_stale_journal_stays_stale_while_it_is_removed(request, step):
    cluster, first, _ = crash_with_two_journals(request, nodes=1)
    node = cluster.nodes[1]
    cut = first.stat().st_size
    roll_as_another_program(first)

    files = [*sorted(node.data.glob("journal-*")), node.data / "unsynced-segments"]
    with failing_at_start(node, "/^unlink", files[step]), pytest.raises(RuntimeError, match="remove the journal"):
        cluster.start()

    if step > 0:
        with failing_at_start(node, "openat", files[2]), pytest.raises(RuntimeError, match=r"cannot read \S+unsynced-segments"):
            cluster.start()

    # The entries that show a sign may have been in the file that is gone.
    max(first.parent.glob("*.log")).unlink()
    cluster.start()
    assert first.stat().st_size == cut
    assert not any(file.exists() for file in files[:2])


def test_a_new_topic_behind_a_corrupt_void_is_no_sign(request):
    cluster, first, second = crash_with_two_journals(request, nodes=1)
    whole = first.stat().st_size + len(BATCH)

    journal = min(second.parents[1].glob("journal-*"))
    content = bytearray(journal.read_bytes())
    content[content.rindex(b"pair-")] ^= 1
    journal.write_bytes(content)

    second.with_name("partition.metadata").write_text(f"version: 0\ntopic_id: {random_id()}")
    os.truncate(second, second.stat().st_size - len(BATCH))
    roll_as_another_program(second)

    cluster.start()
    assert first.stat().st_size == whole


def test_no_file_of_a_journal_has_the_name_of_another(request):
    cluster, _, _ = crash_with_two_journals(request, nodes=1)
    assert len({file.name for file in cluster.nodes[1].directory.glob("*/journal-*")}) == 4


def test_the_reserve_lets_a_full_disk_remove_a_stale_journal(request):
    cluster, first, _ = crash_with_two_journals(request, nodes=1)
    node = cluster.nodes[1]
    stale = min(node.data.glob("journal-*"))
    roll_as_another_program(first)

    with failing_at_start(node, "/^pwrite", node.data / "unsynced-segments.tmp", "ENOSPC:when=1"):
        cluster.start()
    assert not stale.exists()
