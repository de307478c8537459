"""Each client reads the copy of a compacted topic, whose gaps the mirror has filled with empty batches."""

import os
import shutil
import subprocess
import time
from dataclasses import dataclass

import batches
import brokers
import kafka_jars
import pytest
from applications import Application
from clusters import wait_for_each, wait_until
from commands import ottla
from mirrors import SECONDS_MAX, Mirror

from . import sources, topics

DAY_MS = 86_400_000
# A segment of either cluster ends after a week.
STEP_MS = 8 * DAY_MS
# The partitions.
COMPACTED, TRIMMED, EMPTIED, FAR = range(4)
FAR_OFFSET = 5_000_000_000
OPTIONS = {
    "cleanup.policy": "compact,delete",
    "min.cleanable.dirty.ratio": 0,
    "max.message.bytes": "4MiB",
    "message.timestamp.after.max.ms": 2 * STEP_MS,
}


@dataclass
class Copied:
    topic: str
    committed: list[int]
    uncommitted: list[int]


def write_compacted(source, topic):
    """Returns when compaction has removed the records with the key `same`, and the first aborted ones."""
    sender = topics.producer(source, compression_type="gzip", message_max_bytes=4 << 20)
    now_ms = int(time.time() * 1000)
    numbers = iter(range(1000))
    kept = []

    def write(producer, timestamp_ms, keys, **fields):
        for key in keys:
            number = next(numbers)
            producer.produce(topic, b"%d" % number, key or b"%d" % number, COMPACTED, timestamp=timestamp_ms, **fields)
            kept.extend([number] * (key is None))
        assert producer.flush(SECONDS_MAX) == 0

    # Each week ends with a gap, so a segment of the copy ends with a filler.
    for week in range(-3, 0):
        for keys in ([None, b"same", None], [b"same"] * 3, [None], [b"same"]):
            write(sender, now_ms + week * STEP_MS, keys)
    write(sender, now_ms, [None, None])
    # These batches do not fit into a fetch behind their fillers. The first one may also begin a segment.
    for _ in range(2):
        write(sender, now_ms, [b"same"])
        write(sender, now_ms, [None], headers={"bulk": os.urandom(3 << 19)})

    payer = topics.transactional(source, topic)
    for keys, end in (([None, b"same"], payer.commit_transaction), ([b"same"] * 2, payer.abort_transaction)) * 2:
        payer.begin_transaction()
        write(payer, now_ms, keys)
        end(SECONDS_MAX)
    topics.send(sender, topic, [999], COMPACTED, key=b"same", timestamp=now_ms)
    write(sender, now_ms + STEP_MS, [None])

    def remaining():
        return [record for record in topics.records(source, topic, "read_uncommitted") if record.partition == COMPACTED]

    wait_until(lambda: sorted(topics.numbers(remaining())) == [*kept, 999], SECONDS_MAX)

    # These stay in the active segment.
    for end in (payer.abort_transaction, payer.commit_transaction):
        payer.begin_transaction()
        write(payer, now_ms + STEP_MS, [None, None])
        end(SECONDS_MAX)


def write_far(source, topic):
    """No test can produce so many records, so the segment is made by hand."""
    node = source.nodes[1]
    node.stop()
    segment = batches.batch([b"3000"], key=b"far", base_offset=FAR_OFFSET)
    (node.data / f"{topic}-{FAR}" / f"{FAR_OFFSET:020}.log").write_bytes(segment)
    source.start()
    wait_until(lambda: topics.offsets(source, topic)[FAR:] == [FAR_OFFSET + 1])


def segments(copy, topic, partition):
    """For each segment, whether each of its batches is a filler."""
    files = sorted((copy.nodes[1].data / f"{topic}-{partition}").glob("*.log"))
    views = [batches.view(file.read_bytes()) for file in files]
    return [[(batch["count"], batch["max_timestamp"]) == (0, -1) for batch in view] for view in views if view]


@pytest.fixture(scope="module")
def copied(source, copy, keep_for_file, tmp_path_factory):
    topic = topics.create(source, topics.unique("compacted"), 4, OPTIONS)
    write_far(source, topic)
    write_compacted(source, topic)

    # The start lies inside a batch.
    sender = topics.producer(source, linger_ms=1000)
    for partition, first in ((TRIMMED, 1000), (TRIMMED, 1050), (EMPTIED, 2000)):
        topics.send(sender, topic, range(first, first + 50), partition, key=b"later")
    ottla(source, "topic", "trim", f"{topic}:{TRIMMED}", "--before", 52, "--yes")
    ottla(source, "topic", "trim", f"{topic}:{EMPTIED}", "--before", "end", "--yes")

    mirror = keep_for_file(Mirror(tmp_path_factory.mktemp("mirror"), source.address, copy.address)).start(topic)
    topics.wait_until_copied(mirror, source, copy, topic)
    mirror.ask("verify", topic)
    mirror.stop()

    assert any(segment[-1] for segment in segments(copy, topic, COMPACTED)), "a segment ends with a filler"
    assert any(map(all, segments(copy, topic, FAR))), "a segment has only fillers"
    read = [topics.records(source, topic, isolation) for isolation in ("read_committed", "read_uncommitted")]
    assert len(read[0]) + 2 == len(read[1])
    return Copied(topic, *(sorted(topics.numbers(records)) for records in read))


def test_the_copy_has_the_same_records_at_the_same_offsets(source, copy, copied):
    for isolation in ("read_committed", "read_uncommitted"):
        assert topics.records(copy, copied.topic, isolation) == topics.records(source, copied.topic, isolation)

    for timestamp_ms in {record.timestamp[1] for record in topics.records(source, copied.topic)}:
        assert topics.offsets(copy, copied.topic, timestamp_ms) == topics.offsets(source, copied.topic, timestamp_ms)


@pytest.mark.parametrize("client", ["java", "librdkafka", "kafka-python", "franz-go", "sarama", "kafkajs"])
def test_a_member_of_a_group_reads_each_record_once(request, copy, copied, client):
    if client == "java":
        request.getfixturevalue("java")
    reads_committed = client in ("librdkafka", "kafka-python", "kafkajs")
    expected = copied.committed if reads_committed else copied.uncommitted

    application = Application(copy, copied.topic, client, "eager").start()
    request.addfinalizer(application.kill)
    wait_for_each([application], lambda application: set(expected) <= set(application.numbers()))
    assert sorted(application.numbers()) == expected


def test_java_leaves_out_the_aborted_records(java, copy, copied):
    reading = ["--from-beginning", "--isolation-level", "read_committed", "--max-messages", len(copied.committed)]
    done = kafka_jars.tool("console-consumer", "--bootstrap-server", copy.address, "--topic", copied.topic, *reading)
    assert sorted(map(int, done.stdout.split())) == copied.committed, done.stderr


def test_kcat_and_our_command_read_to_the_end(copy, copied):
    if not shutil.which("kcat"):
        pytest.skip("kcat is not installed")
    kcat = ["kcat", "-b", copy.address, "-C", "-t", copied.topic, "-e", "-q"]
    assert sorted(map(int, subprocess.check_output(kcat, timeout=SECONDS_MAX).split())) == copied.committed
    assert sorted(map(int, ottla(copy, "consume", copied.topic, "-e").stdout.split())) == copied.committed


@pytest.mark.parametrize("client", ["java", "ottla"])
def test_a_share_group_gets_each_record_once(request, copy, copied, client):
    group = topics.unique("queue")
    ottla(copy, "group", "seek", group, "--share", "--topic", copied.topic, "--to", "start")
    count = len(copied.uncommitted)

    if client == "java":
        request.getfixturevalue("java")
        where = ["--bootstrap-server", copy.address, "--topic", copied.topic, "--group", group]
        done = kafka_jars.tool("console-share-consumer", *where, "--max-messages", count)
    else:
        done = ottla(copy, "consume", copied.topic, "-g", group, "--share", "-c", count)
    assert sorted(map(int, done.stdout.split())) == copied.uncommitted, done.stderr


def test_kafkajs_passes_the_fillers_of_a_copy_in_the_object_store(request, keep, tmp_path, source, copied, new_mirror):
    store = {"object.store.url": f"file://{tmp_path}/store", "log.retention.check.interval.ms": 200}
    options = sources.OPTIONS | store | {"log.cleaner.enable": "false", "log.initial.task.delay.ms": 0}
    tiered = keep(brokers.Ottla(tmp_path / "tiered", options)).start()
    mirror = new_mirror(source.address, tiered.address).start(copied.topic)
    topics.wait_until_copied(mirror, source, tiered, copied.topic)
    mirror.ask("failover", copied.topic, "--yes")

    ottla(tiered, "config", "set", "--topic", copied.topic, "cleanup.policy=delete")
    ottla(tiered, "config", "set", "--topic", copied.topic, "remote.storage.enable=true", "local.retention.ms=1000")
    folder = tiered.data / f"{copied.topic}-{COMPACTED}"
    before = sorted(folder.glob("*.log"))
    # The first three weeks each end with a filler.
    wait_until(lambda: not any(segment.exists() for segment in before[:2]), SECONDS_MAX)

    application = Application(tiered, copied.topic, "kafkajs", "eager").start()
    request.addfinalizer(application.kill)
    wait_for_each([application], lambda application: set(copied.committed) <= set(application.numbers()))
    assert sorted(application.numbers()) == copied.committed
