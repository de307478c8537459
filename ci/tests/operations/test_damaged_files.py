"""Damage to one file gives the right answers, or a refusal that names the file. `cargo sim files` has all cases."""

import functools
import os
import re
import shutil
import struct
import time
from fnmatch import fnmatch

import brokers
import pytest
import sick_disks
from clusters import ask, elect_preferred, leaders, wait_until
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

TABLE = (brokers.ROOT / "src/storage/directory/file_kinds.rs").read_text()
KINDS = dict(re.findall(r'^    (\w+) "(.+)" \w+ Usual ', TABLE, re.MULTILINE))
OPTIONS = {
    "log.retention.check.interval.ms": 20,
    "log.cleaner.backoff.ms": 20,
    "offsets.topic.num.partitions": 1,
    "transaction.state.log.num.partitions": 1,
}
START, GROUP_OFFSET, TRANSACTIONS = 1, 1234, 8
# Each transaction has a record and a marker, and every second one is aborted.
RIGHT = {"start": START, "committed": [4, 8, 12], "by time": 8, "group": GROUP_OFFSET}


@functools.cache
def first_ms():
    """Later than the markers, which have the broker's time. An import may be hours before the tests run."""
    return int(time.time() * 1000) + 3_000_000


def flip(file, at=None, bit=2):
    content = bytearray(file.read_bytes())
    if content:
        content[len(content) * 2 // 3 if at is None else at] ^= bit
    file.write_bytes(content)


DAMAGES = {
    "bit": flip,
    "zeros": lambda file: file.write_bytes(bytes(file.stat().st_size)),
    "shorter": lambda file: file.write_bytes(file.read_bytes()[: file.stat().st_size // 2]),
    "missing": lambda file: file.unlink(),
}


class Refused(Exception):
    pass


def checked(answer):
    if answer["error_code"]:
        raise Refused(answer)
    return answer


def coordinator(node):
    wait_until(lambda: ask(node, "FindCoordinator", 1, {"key": "g"})["error_code"] == 0)
    return ask(node, "FindCoordinator", 1, {"key": "g"})["node_id"]


def fill(node, replicas):
    for name, policy in (("t", "delete"), ("compacted", "compact")):
        options = {"segment.index.bytes": "48", "index.interval.bytes": "1", "cleanup.policy": policy}
        topic = {
            "name": name,
            "num_partitions": -1,
            "replication_factor": -1,
            "assignments": [{"partition_index": 0, "broker_ids": replicas}],
            "configs": [{"name": key, "value": value} for key, value in options.items()],
        }
        checked(ask(node, "CreateTopics", 4, {"topics": [topic], "timeout_ms": 30_000})["topics"][0])

    producer = Producer({"bootstrap.servers": node.address, "transactional.id": "p", "log_level": 0})
    producer.init_transactions(60)
    for nth in range(TRANSACTIONS):
        producer.begin_transaction()
        for name in ("t", "compacted"):
            producer.produce(name, b"x" * 1000, b"key", 0, timestamp=first_ms() + nth)
        assert producer.flush(60) == 0
        (producer.abort_transaction if nth % 2 else producer.commit_transaction)()
    wait_until(lambda: list_offset(node, -1) == 2 * TRANSACTIONS)

    trimmed = [{"name": "t", "partitions": [{"partition_index": 0, "offset": START}]}]
    checked(ask(node, "DeleteRecords", 1, {"topics": trimmed, "timeout_ms": 30_000})["topics"][0]["partitions"][0])
    commit_offset(node)


def commit_offset(node):
    offsets = [{"name": "t", "partitions": [{"partition_index": 0, "committed_offset": GROUP_OFFSET}]}]
    commit = {"group_id": "g", "generation_id_or_member_epoch": -1, "topics": offsets}
    wait_until(lambda: ask(node, "OffsetCommit", 5, commit)["topics"][0]["partitions"][0]["error_code"] == 0)


def list_offset(node, timestamp):
    topics = [{"name": "t", "partitions": [{"partition_index": 0, "timestamp": timestamp}]}]
    answer = ask(node, "ListOffsets", 1, {"replica_id": -1, "topics": topics})
    return checked(answer["topics"][0]["partitions"][0])["offset"]


def committed_records(node):
    options = {"enable.partition.eof": True, "enable.auto.commit": False, "check.crcs": True, "fetch.wait.max.ms": 10}
    consumer = Consumer({"bootstrap.servers": node.address, "group.id": "none", "log_level": 0, **options})
    try:
        consumer.assign([TopicPartition("t", 0, list_offset(node, -2))])
        offsets = []
        while (record := consumer.poll(2)) is not None and not record.error():
            offsets.append(record.offset())
        if record is None or record.error().code() != KafkaError._PARTITION_EOF:
            raise Refused(offsets)
        return offsets
    finally:
        consumer.close()


def group_offset(node):
    answer = ask(node, "OffsetFetch", 5, {"group_id": "g", "topics": [{"name": "t", "partition_indexes": [0]}]})
    return checked(checked(answer)["topics"][0]["partitions"][0])["committed_offset"]


QUESTIONS = {
    "start": lambda node: list_offset(node, -2),
    "by time": lambda node: list_offset(node, first_ms() + 4),
    "committed": committed_records,
    "group": group_offset,
}


def answers_all(*nodes):
    """Whether each question is answered by one of the nodes. A wrong answer fails the test."""
    answered = set()
    for node in nodes:
        for name, question in QUESTIONS.items():
            try:
                assert question(node) == RIGHT[name], name
                answered.add(name)
            except (Refused, OSError):
                continue
    return answered == RIGHT.keys()


@pytest.fixture(scope="module")
def stored(new_broker):
    node = new_broker(OPTIONS, "ottla").start()
    fill(node, [coordinator(node)])
    wait_until((node.data / "cleaner-offset-checkpoint").exists)
    wait_until(lambda: re.search(r"compacted 0 [1-9]", (node.data / "cleaner-offset-checkpoint").read_text()))
    wait_until(lambda: answers_all(node))
    node.stop()
    return node.data


@pytest.fixture
def node(stored, keep, tmp_path):
    node = keep(brokers.Ottla(tmp_path / "node", {**OPTIONS, "log.scrub.interval.ms": 200}))
    shutil.copytree(stored, node.data)
    return node


def test_each_file_is_of_a_kind_that_is_swept(stored):
    names = {file.name for file in stored.rglob("*") if file.is_file() and file.suffix != ".deleted"}
    assert [name for name in names if not any(fnmatch(name, pattern) for pattern in KINDS.values())] == []


def crash_with_journal(node):
    """A clean stop leaves no journal."""

    def has_journaled_commit():
        commit_offset(node)
        return any(b"__consumer_offsets" in file.read_bytes() for file in node.data.glob("journal-*"))

    node.start()
    wait_until(has_journaled_commit)
    node.kill()


@pytest.mark.parametrize("damage", DAMAGES)
@pytest.mark.parametrize("kind", KINDS)
def test_a_start_answers_rightly_or_names_the_file(node, kind, damage):
    if kind.startswith("Journal"):
        crash_with_journal(node)

    folders = ["__cluster_metadata-0"] if kind == "MetadataSegment" else ["t-0", "compacted-0", ".", "__cluster_metadata-0"]
    file = next(file for folder in folders for file in sorted((node.data / folder).glob(KINDS[kind])))
    DAMAGES[damage](file)
    if (kind, damage) == ("LogStarts", "missing"):
        # A node that has never trimmed a log lacks the file, too.
        node.start()
        wait_until(lambda: leaders(node, "t"))
        assert committed_records(node) == [0, *RIGHT["committed"]]
        return

    try:
        node.start()
    except RuntimeError:
        assert not node.runs() and file.name in node.log.read_text(), node.log_tail()
        return
    wait_until(lambda: answers_all(node) or (kind == "Segment" and file.name in node.log.read_text()))


@pytest.mark.parametrize("kind", ["OffsetIndex", "TimeIndex"])
def test_an_unreadable_index_changes_no_answer(node, kind):
    file = min(node.start().data.glob(f"t-0/{KINDS[kind]}"))
    with sick_disks.injected(node.process.pid, "pread64,preadv2", "error=EIO", file):
        wait_until(lambda: answers_all(node) and file.name in node.log.read_text())


def test_the_scrubber_restores_indexes_that_nobody_reads(node):
    intact = {file: file.read_bytes() for file in node.start().data.glob(f"t-0/{0:020}.*index")}
    assert len(intact) == 3
    for file in intact:
        flip(file)
    wait_until(lambda: all(file.read_bytes() == content for file, content in intact.items()))


def test_aborted_records_stay_hidden_when_all_indexes_are_removed(node):
    for file in node.data.glob("t-0/*index"):
        file.unlink()
    node.start()
    wait_until(lambda: answers_all(node))


def test_a_first_segment_that_is_lost_for_good_does_not_hold_up_retention(node):
    for file in node.data.glob(f"t-0/{0:020}.*"):
        file.unlink()
    second = min(node.data.glob("t-0/*.log"))
    last_month = time.time() - 30 * 86_400
    os.utime(second, (last_month, last_month))

    node.start()
    wait_until(lambda: leaders(node, "t"))
    wait_until(lambda: list_offset(node, -2) == int(second.stem))


def test_flipped_bits_on_a_leader_do_not_reach_its_followers(new_cluster):
    cluster = new_cluster(options=OPTIONS).start()
    first = coordinator(cluster.nodes[1])
    damaged = cluster.nodes[first]
    others = {id: node for id, node in cluster.nodes.items() if id != first}
    fill(damaged, [first, *others])
    damaged.stop()

    starts = damaged.data / "log-start-offset-checkpoint"
    flip(starts, starts.read_bytes().index(b"t 0 1") + 4, 8)
    flip(min(damaged.data.glob("t-0/*.timeindex")), -10, 1)
    flip(min(damaged.data.glob("t-0/*.txnindex")), 1, 1)
    [offsets] = damaged.data.glob("__consumer_offsets-0/*.log")
    flip(offsets, offsets.read_bytes().index(struct.pack(">q", GROUP_OFFSET)) + 6)

    with pytest.raises(RuntimeError):
        damaged.start()
    assert str(starts) in damaged.log.read_text()

    # The node learns the start from the leader.
    starts.unlink()
    damaged.start()
    wait_until(lambda: starts.exists() and "t 0 1\n" in starts.read_text())
    for topic in ("t", "__consumer_offsets"):
        elect_preferred(damaged, topic)
    wait_until(lambda: answers_all(*cluster.nodes.values()))
    assert leaders(damaged, "t") == {0: first}

    damaged.stop()
    wait_until(lambda: answers_all(*others.values()))
