"""Kafka and Ottla make the same of what a killed Kafka leaves, at whichever system call it dies.

strace stops all threads of Kafka after each call that changes the files of one log. A copy of the log and its
checkpoint entries is then what kill -9 would leave. Each copy becomes a partition of one directory, so that one start
of each broker recovers all of them.
"""

import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
import threading
import time
from dataclasses import dataclass
from pathlib import Path

import batches
import brokers
import pytest
from clusters import ask, partitions, wait_until
from sick_disks import is_traced

CALLS = "openat,write,writev,pwrite64,ftruncate,rename,renameat,unlink,unlinkat,fsync"
KINDS = ("log", "index", "timeindex", "txnindex", "snapshot")
STAGES = ("", ".cleaned", ".swap", ".deleted")
# No log of these tests gets longer, so strace can be told the name of each file.
OFFSETS_MAX = 40
CHECKPOINTS = [f"{name}-offset-checkpoint" for name in ("recovery-point", "log-start", "replication", "cleaner")]
TRANSACTIONAL = 0x10
CONTROL = 0x20
NEVER_MS = 86_400_000
# A broker could otherwise change a log before it is compared.
UNTOUCHED = {"log.cleaner.enable": "false", "log.retention.check.interval.ms": NEVER_MS}
BUSY = {
    "log.initial.task.delay.ms": 0,
    "log.retention.check.interval.ms": 200,
    "log.cleaner.backoff.ms": 200,
    "log.cleaner.dedupe.buffer.size": 2 << 20,
    "transaction.partition.verification.enable": "false",
}
# Three batches and a marker fill a segment.
SMALL_SEGMENTS = {"internal.segment.bytes": 1400}
HOUR_MS = 3_600_000
VALUE = bytes(300)
KEPT = {"retention.ms": -1, "segment.index.bytes": 1024, "index.interval.bytes": 100, "min.insync.replicas": 1}


@dataclass
class Remains:
    """What a kill would leave of a log."""

    files: dict[str, bytes]
    entries: dict[str, int]

    def holes(self):
        """The base of each segment but the first, by the end of the segment before it."""
        names = sorted(name for name in self.files if name.endswith(".log"))
        ends = [max(map(end_of, batches.view(self.files[name])), default=int(name[:20])) for name in names]
        return {end: int(name[:20]) for end, name in zip(ends, names[1:], strict=False)}

    def essence(self):
        """No start reads an unfinished copy, and the high watermarks change by the clock."""
        files = {name: None if name.endswith(".cleaned") else contents for name, contents in self.files.items()}
        return files, {name: offset for name, offset in self.entries.items() if not name.startswith("replication")}


def end_of(batch):
    return batch["base_offset"] + batch["last_delta"] + 1


def entries_of(data, topic):
    found = {}
    for name in CHECKPOINTS:
        with contextlib.suppress(FileNotFoundError):
            rows = [line.split() for line in (data / name).read_text().splitlines()[2:]]
            found.update((name, int(offset)) for of, _, offset in rows if of == topic)
    return found


def is_stopped(pid):
    states = []
    for stat in Path(f"/proc/{pid}/task").glob("*/stat"):
        with contextlib.suppress(OSError):
            states.append(stat.read_text().rpartition(")")[2].split()[0])
    return set(states) <= {"t", "T"}


@contextlib.contextmanager
def watched(kafka, topic):
    """Gives a list that gets the different remains of the topic's only partition."""
    log, pid, found = kafka.data / f"{topic}-0", kafka.process.pid, []
    names = [f"{base:020}.{kind}{stage}" for base in range(OFFSETS_MAX) for kind in KINDS for stage in STAGES]
    paths = [f"--trace-path={log / name}" for name in (*names, "leader-epoch-checkpoint.tmp", "")]
    options = ["-e", f"trace={CALLS}", "-e", f"inject={CALLS}:signal=STOP", "-e", "signal=STOP", *paths]
    tracer = subprocess.Popen(["strace", "-f", "-qq", "-p", str(pid), *options], stderr=subprocess.PIPE, text=True)

    def copy_at_each_stop():
        for line in tracer.stderr:
            if "--- SIGSTOP" not in line:
                continue
            try:
                wait_until(lambda: is_stopped(pid) or tracer.poll() is not None)
                # Another thread may still complete the call that it is in.
                with contextlib.suppress(FileNotFoundError):
                    files = {file.name: file.read_bytes() for file in log.iterdir()}
                    remains = Remains(files, entries_of(kafka.data, topic))
                    if not found or remains.essence() != found[-1].essence():
                        found.append(remains)
            finally:
                os.kill(pid, signal.SIGCONT)

    copier = threading.Thread(target=copy_at_each_stop)
    copier.start()
    try:
        wait_until(lambda: is_traced(pid))
        yield found
    finally:
        tracer.terminate()
        tracer.wait()
        copier.join()
        os.kill(pid, signal.SIGCONT)


def create(node, topic, config, count=1, replicas=(1,)):
    assignments = [{"partition_index": index, "broker_ids": list(replicas)} for index in range(count)]
    configs = [{"name": name, "value": str(value)} for name, value in (KEPT | config).items()]
    wanted = {"name": topic, "num_partitions": -1, "replication_factor": -1, "assignments": assignments}
    body = {"topics": [wanted | {"configs": configs}], "timeout_ms": 60_000}
    [answer] = ask(node, "CreateTopics", 5, body)["topics"]
    assert answer["error_code"] == 0, answer
    wait_until(lambda: all(fetch(node, topic, index, 0)["error_code"] == 0 for index in range(count)))


def fetch(node, topic, index, offset, isolation=0):
    wanted = {"partition": index, "fetch_offset": offset, "partition_max_bytes": 1 << 20}
    body = {"replica_id": -1, "isolation_level": isolation, "topics": [{"topic": topic, "partitions": [wanted]}]}
    return ask(node, "Fetch", 11, body)["responses"][0]["partitions"][0]


def write(node, topic, key, age_ms=0, **header):
    timestamp = int(time.time() * 1000) - age_ms
    data = [{"index": 0, "records": batches.batch([VALUE], key=key.encode(), timestamp=timestamp, **header)}]
    body = {"acks": -1, "timeout_ms": 60_000, "topic_data": [{"name": topic, "partition_data": data}]}
    if header.get("attributes"):
        body["transactional_id"] = "any"
    [answer] = ask(node, "Produce", 9, body)["responses"][0]["partition_responses"]
    assert answer["error_code"] == 0, answer


def write_transaction(node, topic, producer, commits):
    write(node, topic, f"of {producer}", producer_id=producer, epoch=0, sequence=0, attributes=TRANSACTIONAL)
    topics = [{"name": topic, "partition_indexes": [0]}]
    marker = {"producer_id": producer, "transaction_result": commits, "topics": topics}
    [answer] = ask(node, "WriteTxnMarkers", 1, {"markers": [marker]})["markers"]
    assert answer["topics"][0]["partitions"][0]["error_code"] == 0, answer


def fill(node, topic, rounds):
    """Compaction removes the last batch of most segments."""
    for number in rounds:
        write(node, topic, f"once {number}", producer_id=number, epoch=0, sequence=0)
        write_transaction(node, topic, 100 + number, commits=number % 2 == 1)
        write(node, topic, "often")


def delete_records(node, topic, offset):
    topics = [{"name": topic, "partitions": [{"partition_index": 0, "offset": offset}]}]
    [answer] = ask(node, "DeleteRecords", 2, {"timeout_ms": 60_000, "topics": topics})["topics"]
    assert answer["partitions"][0]["error_code"] == 0, answer


def bases(node, topic):
    return sorted(int(file.stem) for file in (node.data / f"{topic}-0").glob("*.log"))


def alter(kafka, topic, name, value):
    change = {"name": name, "config_operation": 0, "value": value}
    resources = [{"resource_type": 2, "resource_name": topic, "configs": [change]}]
    [answer] = ask(kafka, "IncrementalAlterConfigs", 1, {"resources": resources})["responses"]
    assert answer["error_code"] == 0, answer


def compact(kafka, topic):
    alter(kafka, topic, "min.cleanable.dirty.ratio", "0")
    active = bases(kafka, topic)[-1]
    wait_until(lambda: entries_of(kafka.data, topic).get("cleaner-offset-checkpoint") == active, 180)


def committed(answer):
    """The batches of a fetch that a consumer of committed records gives to its program."""
    aborts = answer["aborted_transactions"] or []
    begins = {(abort["producer_id"], abort["first_offset"]) for abort in aborts}
    kept = []
    for batch in batches.view(answer["records"] or b""):
        begun = {(id, first) for id, first in begins if id == batch["producer_id"] and first <= batch["base_offset"]}
        if batch["attributes"] & CONTROL:
            begins -= begun
        elif not begun:
            kept.append(batch["base_offset"])
    return kept


def seen(node, index, holes):
    """What clients see of one partition. `None` if a request fails."""
    wanted = [{"name": "remains", "partitions": [{"partition_index": index, "timestamp": -2}]}]
    [first] = ask(node, "ListOffsets", 4, {"replica_id": -1, "topics": wanted})["topics"][0]["partitions"]
    offset, stored, visible = first["offset"], [], []
    while True:
        offset = holes.get(offset, offset)
        answers = [fetch(node, "remains", index, offset, isolation) for isolation in (0, 1)]
        if first["error_code"] or any(answer["error_code"] for answer in answers):
            return None
        found = batches.view(answers[0]["records"] or b"")
        if not found:
            break
        stored += [(batch["base_offset"], batch["payload"]) for batch in found]
        offset = end_of(found[-1])
        visible += [base for base in committed(answers[1]) if base < offset]

    body = {"topics": [{"name": "remains", "partition_indexes": [index]}]}
    [described] = ask(node, "DescribeProducers", 0, body)["topics"][0]["partitions"]
    fields = ("producer_id", "last_sequence", "current_txn_start_offset")
    return {
        "offsets": [first["offset"], answers[1]["last_stable_offset"], answers[1]["high_watermark"]],
        "batches": stored,
        "committed": visible,
        "producers": sorted([producer[field] for field in fields] for producer in described["active_producers"]),
    }


def seen_by(node, holes):
    """A partition that is not served in time has `None`."""
    views = [None] * len(holes)

    def has_all():
        views[:] = [view or seen(node, index, holes[index]) for index, view in enumerate(views)]
        return None not in views

    with contextlib.suppress(AssertionError):
        wait_until(has_all)
    node.kill()
    return views


def plant(kafka, found, policy):
    """Kills Kafka, and gives it a topic with a partition for each of the remains."""
    create(kafka, "remains", {"cleanup.policy": policy}, len(found))
    for index in range(len(found)):
        wait_until((kafka.data / f"remains-{index}/leader-epoch-checkpoint").exists)
    [topic_id] = {file.read_bytes() for file in kafka.data.glob("remains-*/partition.metadata")} - {b""}
    kafka.kill()

    for index, remains in enumerate(found):
        log = kafka.data / f"remains-{index}"
        shutil.rmtree(log)
        log.mkdir()
        for name, contents in (remains.files | {"partition.metadata": topic_id}).items():
            (log / name).write_bytes(contents)

    for name in CHECKPOINTS:
        rows = [f"remains {index} {each.entries[name]}\n" for index, each in enumerate(found) if name in each.entries]
        (kafka.data / name).write_text(f"0\n{len(rows)}\n{''.join(rows)}" if rows else "")


def agree(of_kafka, of_ottla):
    """Kafka's start forgets the producers whose records are all deleted, and Ottla may still know them."""
    if of_ottla is None:
        return False
    shared = [producer for producer in of_ottla["producers"] if producer in of_kafka["producers"]]
    return of_kafka == of_ottla | {"producers": shared}


def compare(keep, kafka, found, policy):
    plant(kafka, found, policy)

    # Without compaction, Kafka reads across missing records in silence. Ottla refuses that read until it has asked
    # another replica, and the remains of a follower have none here. So the reader goes on behind each hole.
    holes = [remains.holes() if policy == "delete" else {} for remains in found]
    views = {}
    for kind, settings in (("kafka", {"log.initial.task.delay.ms": NEVER_MS}), ("ottla", {})):
        directory = tempfile.mkdtemp(prefix=f"{kind}-on-remains-")
        shutil.copytree(kafka.data, f"{directory}/data")
        node = keep(new_node(kind, directory, {"node.id": 1, **UNTOUCHED, **settings}))
        views[kind] = seen_by(node.start(), holes)

    print(f"{len(found)} different remains")
    assert None not in views["kafka"]
    differing = [index for index in range(len(found)) if not agree(views["kafka"][index], views["ottla"][index])]
    for index in differing[:2]:
        sizes = {name.lstrip("0"): len(contents) for name, contents in sorted(found[index].files.items())}
        print(index, sizes, found[index].entries, views["kafka"][index], views["ottla"][index], sep="\n")
    assert not differing, differing

    complaints = [line for line in node.log.read_text().splitlines() if "ERROR" in line]
    assert not complaints


def new_node(kind, directory, settings):
    options = {"heap": "-Xms256m -Xmx512m -XX:TieredStopAtLevel=1"} if kind == "kafka" else {}
    return brokers.make(kind, directory, settings, **options)


@pytest.fixture
def new_kafka(java, keep):
    return lambda settings: keep(new_node("kafka", tempfile.mkdtemp(prefix="killed-"), settings)).start()


def has_file(found, ending):
    return any(name.endswith(ending) for remains in found for name in remains.files)


def test_a_first_compaction_above_the_recovery_point(new_kafka, keep):
    kafka = new_kafka(BUSY | {"log.flush.offset.checkpoint.interval.ms": NEVER_MS})
    create(kafka, "work", SMALL_SEGMENTS | {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 1})
    fill(kafka, "work", range(3))

    with watched(kafka, "work") as found:
        compact(kafka, "work")

    assert all(has_file(found, f".log{stage}") for stage in STAGES)
    compare(keep, kafka, found, "compact")


@pytest.mark.parametrize("checkpoints_ms", [100, NEVER_MS])
@pytest.mark.parametrize("preallocate", ["false", "true"])
def test_rolls_merging_compactions_and_deletions(new_kafka, keep, checkpoints_ms, preallocate):
    intervals = ("log.flush.offset.checkpoint.interval.ms", "log.flush.start.offset.checkpoint.interval.ms")
    kafka = new_kafka(BUSY | dict.fromkeys(intervals, checkpoints_ms))
    config = {"cleanup.policy": "compact,delete", "min.cleanable.dirty.ratio": 1, "preallocate": preallocate}
    create(kafka, "work", SMALL_SEGMENTS | config)

    with watched(kafka, "work") as found:
        fill(kafka, "work", range(4))
        compact(kafka, "work")
        fill(kafka, "work", range(4, 6))
        compact(kafka, "work")
        for start in (bases(kafka, "work")[1] + 1, 24):
            delete_records(kafka, "work", start)
            wait_until(lambda start=start: all(base > start for base in bases(kafka, "work")[1:]))
        alter(kafka, "work", "retention.ms", "1")
        wait_until(lambda: bases(kafka, "work") == [24])

    assert all(has_file(found, f".log{stage}") for stage in STAGES)
    compare(keep, kafka, found, "compact,delete")


@pytest.fixture
def follower(java, new_cluster):
    """Node 1 is Kafka, and two cheaper nodes keep the quorum while it is frozen."""
    options = {"broker.session.timeout.ms": 3000, "broker.heartbeat.interval.ms": 500}
    options |= {"log.initial.task.delay.ms": 0, "log.flush.offset.checkpoint.interval.ms": 100}
    options |= {"transaction.partition.verification.enable": "false", "auto.leader.rebalance.enable": "false"}
    return new_cluster(["kafka", "ottla", "ottla"], options=options).start()


def write_hours(node, hours):
    """A segment has the records of three hours."""
    for hour in hours:
        write(node, "work", "key", producer_id=hour, epoch=0, sequence=0, age_ms=(21 - hour) * HOUR_MS)


def has_state(node, leader, isr):
    state = partitions(node, "work").get(0, {})
    return (state.get("leader_id"), sorted(state.get("isr_nodes", []))) == (leader, isr)


def test_a_truncation(follower, new_kafka, keep):
    kafka, behind, third = follower.nodes.values()
    create(kafka, "work", {"segment.ms": 9_000_000}, replicas=(1, 2))
    write_hours(kafka, range(1, 5))
    behind.stop()
    wait_until(lambda: has_state(kafka, 1, [1]))
    write_hours(kafka, range(5, 14))
    wait_until(lambda: entries_of(kafka.data, "work").get("recovery-point-offset-checkpoint") == 12)

    kafka.process.send_signal(signal.SIGSTOP)
    behind.start()
    unclean = {"election_type": 1, "topic_partitions": [{"topic": "work", "partitions": [0]}], "timeout_ms": 5000}
    wait_until(lambda: ask(third, "ElectLeaders", 1, unclean) and has_state(third, 2, [2]))
    with watched(kafka, "work") as found:
        kafka.process.send_signal(signal.SIGCONT)
        wait_until(lambda: entries_of(kafka.data, "work").get("recovery-point-offset-checkpoint") == 4, 180)

    assert has_file(found, ".log.deleted")
    follower.discard()
    compare(keep, new_kafka(UNTOUCHED), found, "delete")


def test_a_follower_that_begins_its_log_again(follower, new_kafka, keep):
    kafka, leader, _ = follower.nodes.values()
    create(leader, "work", {"segment.ms": 9_000_000}, replicas=(2, 1))
    write_hours(leader, range(1, 8))

    kafka.process.send_signal(signal.SIGSTOP)
    wait_until(lambda: has_state(leader, 2, [2]))
    write_hours(leader, range(8, 21))
    delete_records(leader, "work", 20)
    with watched(kafka, "work") as found:
        kafka.process.send_signal(signal.SIGCONT)
        wait_until(lambda: bases(kafka, "work") == [20])
        wait_until(lambda: has_state(leader, 2, [1, 2]))

    assert has_file(found, ".log.deleted")
    follower.discard()
    compare(keep, new_kafka(UNTOUCHED), found, "delete")
