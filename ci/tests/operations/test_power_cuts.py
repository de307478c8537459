"""All nodes lose their power under load, on real file systems. Whatever they have acknowledged must be there afterwards."""

import contextlib
import itertools
import os
import random
import subprocess
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import batches
import power_cuts
import pytest
import wire
from clusters import ask, leaders, wait_until
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from verdicts import check_alive

pytestmark = pytest.mark.skipif(not power_cuts.are_possible(), reason="needs root and loop devices")

CUTS = int(os.environ.get("POWER_CUTS", "9"))
PARTITIONS = (0, 1)
MANY_PARTITIONS = range(100)
GROUP, TRANSACTION = 0, 1
TRANSACTIONAL = 0x10
# Rolls, compaction, checkpoints and snapshots are frequent, so that cuts meet them.
BUSY_DISKS = {
    "log.roll.ms": 400,
    "log.cleaner.backoff.ms": 300,
    "log.cleaner.dedupe.buffer.size": 4 << 20,
    "log.flush.offset.checkpoint.interval.ms": 2000,
    "metadata.log.max.record.bytes.between.snapshots": 4096,
}


class RefusedError(Exception):
    pass


NOT_ACKNOWLEDGED = (RefusedError, OSError, wire.Closed)


def accepted(result):
    if result["error_code"] != 0:
        raise RefusedError(result)
    return result


def retried(call, *arguments):
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        with contextlib.suppress(*NOT_ACKNOWLEDGED):
            return call(*arguments)
        time.sleep(0.1)
    return call(*arguments)


class Workload:
    """Takes numbered steps, and retries none. A step that returns was acknowledged; any other may or may not have happened."""

    pause_seconds = 0.01
    partitions = PARTITIONS

    def __init__(self, cluster):
        self.cluster = cluster
        self.name = type(self).__name__.lower()
        self.numbers = itertools.count()
        self.acknowledged = []

    def run_until(self, stop):
        while not stop.wait(self.pause_seconds):
            number = next(self.numbers)
            try:
                self.step(number)
                self.acknowledged.append(number)
            except NOT_ACKNOWLEDGED:
                stop.wait(0.1)

    def coordinator(self, key_type):
        found = ask(self.cluster.nodes[1], "FindCoordinator", 2, {"key": self.name, "key_type": key_type})
        return self.cluster.nodes[accepted(found)["node_id"]]

    def produce(self, partition, number, transactional_id=None, **batch_options):
        leader = self.cluster.nodes.get(leaders(self.cluster.nodes[1], self.name).get(partition))
        if leader is None:
            raise RefusedError("no leader")

        # Most batches span two blocks of the disk, so that a cut can tear them.
        batch = batches.batch([str(number).encode().ljust(3000)], timestamp=int(time.time() * 1000), **batch_options)
        data = [{"name": self.name, "partition_data": [{"index": partition, "records": batch}]}]
        body = {"transactional_id": transactional_id, "acks": -1, "timeout_ms": 10_000, "topic_data": data}
        accepted(ask(leader, "Produce", 9, body)["responses"][0]["partition_responses"][0])

    def read(self):
        """The numbers in the committed records of the topic."""
        options = {"enable.partition.eof": True, "enable.auto.commit": False, "check.crcs": True, "fetch.wait.max.ms": 10}
        options |= {"isolation.level": "read_committed", "log_level": 0}
        numbers = []
        unfinished = set(self.partitions)

        with contextlib.closing(Consumer({"bootstrap.servers": self.cluster.address, "group.id": "reader", **options})) as reader:
            reader.assign([TopicPartition(self.name, partition, OFFSET_BEGINNING) for partition in self.partitions])
            while unfinished:
                record = reader.poll(60)
                assert record is not None, f"{self.name} cannot be read to its end"
                if record.error():
                    assert record.error().name() == "_PARTITION_EOF", record.error()
                    unfinished.discard(record.partition())
                else:
                    numbers.append(int(record.value()))
        return numbers


class Records(Workload):
    def step(self, number):
        self.produce(number % len(PARTITIONS), number)

    def wrong_steps(self):
        copies = Counter(self.read())
        return [number for number in self.acknowledged if copies[number] != 1]


class Keyed(Workload):
    """Each step writes a small record to 100 partitions. Their segments do not roll, so only the journal is synced."""

    partitions = MANY_PARTITIONS

    def step(self, number):
        led = leaders(self.cluster.nodes[1], self.name)
        batch = batches.batch([str(number).encode()], timestamp=int(time.time() * 1000))
        if len(led) < len(self.partitions) or -1 in led.values():
            raise RefusedError("no leader")

        for leader in set(led.values()):
            data = [{"index": partition, "records": batch} for partition in led if led[partition] == leader]
            body = {"acks": -1, "timeout_ms": 10_000, "topic_data": [{"name": self.name, "partition_data": data}]}
            for result in ask(self.cluster.nodes[leader], "Produce", 9, body)["responses"][0]["partition_responses"]:
                accepted(result)

    def wrong_steps(self):
        copies = Counter(self.read())
        return [number for number in self.acknowledged if copies[number] != len(self.partitions)]


class Elections(Workload):
    """Moves the leaders of ten partitions of `Keyed`. A former leader then truncates what its successor had not fetched."""

    pause_seconds = 0.1

    def step(self, number):
        nodes = list(self.cluster.nodes)
        first = number % len(nodes)
        moves = [{"partition_index": index, "replicas": nodes[first:] + nodes[:first]} for index in range(10)]
        ask(self.cluster.nodes[1], "AlterPartitionReassignments", 0, {"topics": [{"name": "keyed", "partitions": moves}]})
        ask(self.cluster.nodes[1], "ElectLeaders", 2, {"topic_partitions": [{"topic": "keyed", "partitions": list(range(10))}]})

    def wrong_steps(self):
        return []


class Updates(Workload):
    """Each key of a compacted topic gets a few values in a row, so that no later step hides a loss."""

    def key(self, number):
        return number // 3

    def step(self, number):
        self.produce(0, number, key=str(self.key(number)).encode())

    def wrong_steps(self):
        table = {self.key(number): number for number in self.read()}
        return [number for number in self.acknowledged if table.get(self.key(number), -1) < number]


class Transactions(Workload):
    """Each writes to all partitions. One in four is aborted."""

    def commits(self, number):
        return number % 4 != 0

    def new_producer(self):
        """This succeeds only when the previous transaction has ended."""
        body = {"transactional_id": self.name, "transaction_timeout_ms": 60_000}
        given = accepted(ask(self.coordinator(TRANSACTION), "InitProducerId", 1, body))
        return {"transactional_id": self.name, "producer_id": given["producer_id"], "producer_epoch": given["producer_epoch"]}

    def step(self, number):
        producer = self.new_producer()
        batch_options = {"producer_id": producer["producer_id"], "epoch": producer["producer_epoch"], "sequence": 0}

        added = {**producer, "topics": [{"name": self.name, "partitions": list(PARTITIONS)}]}
        ask(self.coordinator(TRANSACTION), "AddPartitionsToTxn", 3, {f"v3_and_below_{key}": added[key] for key in added})
        for partition in PARTITIONS:
            self.produce(partition, number, self.name, attributes=TRANSACTIONAL, **batch_options)

        accepted(ask(self.coordinator(TRANSACTION), "EndTxn", 3, {**producer, "committed": self.commits(number)}))

    def wrong_steps(self):
        retried(self.new_producer)
        copies = Counter(self.read())
        expected = {number: len(PARTITIONS) if self.commits(number) else 0 for number in [*self.acknowledged, *copies]}
        return [number for number in expected if copies[number] != expected[number]]


class Commits(Workload):
    def step(self, number):
        topics = [{"name": "records", "partitions": [{"partition_index": 0, "committed_offset": number}]}]
        response = ask(self.coordinator(GROUP), "OffsetCommit", 7, {"group_id": self.name, "topics": topics})
        accepted(response["topics"][0]["partitions"][0])

    def committed(self):
        body = {"group_id": self.name, "topics": [{"name": "records", "partition_indexes": [0]}]}
        response = accepted(ask(self.coordinator(GROUP), "OffsetFetch", 5, body))
        return accepted(response["topics"][0]["partitions"][0])["committed_offset"]

    def wrong_steps(self):
        committed = retried(self.committed)
        return [number for number in self.acknowledged if number > committed]


class Topics(Workload):
    pause_seconds = 0.3

    def step(self, number):
        create(self.cluster, f"topic-{number}")

    def wrong_steps(self):
        known = {topic["name"] for topic in ask(self.cluster.nodes[1], "Metadata", 4, {"topics": None})["topics"]}
        return [number for number in self.acknowledged if f"topic-{number}" not in known]


def create(cluster, name, options=None, partitions=PARTITIONS):
    layout = {"num_partitions": len(partitions), "replication_factor": len(cluster.nodes)}
    topic = {"name": name, **layout, "configs": [{"name": key, "value": value} for key, value in (options or {}).items()]}
    accepted(ask(cluster.nodes[1], "CreateTopics", 5, {"topics": [topic]})["topics"][0])


def options_for(nodes):
    options = {**BUSY_DISKS, "min.insync.replicas": min(nodes, 2), "transaction.state.log.min.isr": min(nodes, 2)}
    for topic in ("offsets.topic", "transaction.state.log"):
        options |= {f"{topic}.num.partitions": 1, f"{topic}.replication.factor": nodes}
    return options


def cut_under_load(cluster, workloads):
    goals = {workload: len(workload.acknowledged) + 2 for workload in workloads}
    stop = threading.Event()

    with ThreadPoolExecutor(len(workloads)) as pool:
        runs = [pool.submit(workload.run_until, stop) for workload in workloads]
        try:
            wait_until(lambda: all(len(workload.acknowledged) >= goal for workload, goal in goals.items()))
            time.sleep(random.random())
            check_alive(cluster)
            cluster.cut_power()
        finally:
            stop.set()
            for run in runs:
                run.result()

    cluster.start()


def wait_for_high_watermarks(cluster):
    """A new leader may hide committed records from a reader until its followers have fetched. Until then it lists no end."""

    def list_ends(topic):
        led = leaders(cluster.nodes[1], topic)
        for leader in set(led.values()):
            partitions = [{"partition_index": index, "timestamp": -1} for index in led if led[index] == leader]
            asked = {"replica_id": -1, "topics": [{"name": topic, "partitions": partitions}]}
            for result in ask(cluster.nodes.get(leader, cluster.nodes[1]), "ListOffsets", 5, asked)["topics"][0]["partitions"]:
                accepted(result)

    for topic in ("records", "updates", "transactions", "keyed"):
        retried(list_ends, topic)


def wrong_steps_after_cuts(cluster, cuts):
    """Ends at the first cut that has done harm, and returns the wrong steps of each workload."""
    for topic, policy in [("records", "delete"), ("updates", "compact"), ("transactions", "delete")]:
        retried(create, cluster, topic, {"cleanup.policy": policy})
    retried(create, cluster, "keyed", {"segment.ms": "3600000"}, MANY_PARTITIONS)
    workloads = [kind(cluster) for kind in (Records, Keyed, Elections, Updates, Transactions, Commits, Topics)]

    for _ in range(cuts):
        cut_under_load(cluster, workloads)
        wait_for_high_watermarks(cluster)
        if wrong := {workload.name: steps for workload in workloads if (steps := workload.wrong_steps())}:
            return wrong

    check_alive(cluster)
    print(f"{cuts} cuts kept", ", ".join(f"{len(workload.acknowledged)} {workload.name}" for workload in workloads))
    logs = "".join(node.log.read_text() for node in cluster.nodes.values())
    print(logs.count("journal replayed"), "replays,", logs.count("log truncated where it diverged"), "truncations")
    assert "journal replayed" in logs
    assert "do not fit their log" not in logs and "journal is incomplete: check the disk" not in logs
    return {}


@pytest.mark.parametrize(
    ("file_system", "nodes", "cuts"),
    [("ext4", 3, 2), ("xfs", 1, 2), ("ext4", 1, CUTS), ("ext4", 3, CUTS), ("xfs", 1, CUTS), ("xfs", 3, CUTS)],
)
def test_power_cuts_lose_nothing_that_was_acknowledged(file_system, nodes, cuts):
    with power_cuts.started(file_system, nodes, options_for(nodes)) as cluster:
        assert wrong_steps_after_cuts(cluster, cuts) == {}


def test_the_commands_for_segments_fail_for_the_journal_of_a_crashed_node():
    with power_cuts.started("ext4", 1, {}) as cluster:
        [node] = cluster.nodes.values()
        data = cluster.volumes[0].root / "data"

        def said(code):
            verified, dumped = (subprocess.run([node.binary, "log", verb, data], capture_output=True, text=True, check=False) for verb in ("verify", "dump"))
            assert verified.returncode == dumped.returncode == code, verified.stderr + dumped.stderr
            return verified.stderr

        retried(create, cluster, "records")
        retried(Records(cluster).step, 0)
        wait_until((data / "unsynced-segments").exists)
        assert said(0) == ""

        node.kill()
        assert "may be only in its journal" in said(7)

        cluster.start()
        node.stop()
        assert said(0) == ""


def test_without_fsync_the_same_cuts_do_harm():
    with power_cuts.started("ext4", 1, {**options_for(1), "log.flush.interval.messages": 1_000_000}) as cluster:
        assert wrong_steps_after_cuts(cluster, cuts=30) != {}


@pytest.mark.parametrize("file_system", ["ext4", "xfs"])
def test_a_cut_keeps_only_what_was_synced(file_system):
    with power_cuts.new_volume(file_system) as volume:
        with (volume.root / "file").open("wb", buffering=0) as file:
            file.write(b"synced")
            os.fsync(file.fileno())
            file.write(b" and not synced")
            volume.cut_power()

        volume.restore_power()
        assert (volume.root / "file").read_bytes() == b"synced"
