"""Producers and consumers move to Ottla under load, while the mirror is killed at random. `CI_SEED` picks the times."""

import itertools
import os
import random
import threading
import time

import pytest
from applications import Application
from clusters import wait_for_each, wait_until
from commands import ottla
from mirrors import SECONDS_MAX
from verdicts import check_alive
from writers import JavaWriter, Writer, wait_until_all_advance

from . import sources, topics

PARTITIONS = 3
KILLS = 6
ISOLATIONS = ("read_committed", "read_uncommitted")
# The numbers of each producer begin at a multiple of this.
NUMBERS_MAX = 1_000_000


class Counter(Writer):
    """Writes numbers, which each application can print, into one partition of `orders`."""

    def __init__(self, cluster, partition, first):
        compression = ("none", "lz4", "gzip")[partition]
        super().__init__(cluster, "orders", f"from {first}", partition, pause=0.01, compression_type=compression)
        self.first = first

    def value(self, number):
        return b"%d" % (self.first + number)


class Payer(threading.Thread):
    """Writes transactions into two partitions of `payments`, and aborts each third."""

    def __init__(self, cluster, first):
        super().__init__(daemon=True)
        self.producer = topics.transactional(cluster, "payer")
        self.numbers = itertools.count(first)
        self.committed = []
        self.stopping = threading.Event()
        self.has_finished = False

    def run(self):
        for turn in itertools.count():
            self.producer.begin_transaction()
            written = [next(self.numbers), next(self.numbers)]
            for partition, number in enumerate(written):
                topics.send(self.producer, "payments", [number], partition, key=b"account", headers={"turn": str(turn)})

            if turn % 3 == 1:
                self.producer.abort_transaction(SECONDS_MAX)
            else:
                self.producer.commit_transaction(SECONDS_MAX)
                self.committed += written
            if turn >= 2 and self.stopping.wait(0.05):
                break
        self.has_finished = True

    def finish(self):
        self.stopping.set()
        self.join()
        assert self.has_finished, "the producer has failed"


class Load:
    """The producers at one cluster."""

    def __init__(self, request, cluster, first):
        self.counters = [Counter(cluster, index, first + index * NUMBERS_MAX) for index in range(PARTITIONS)]
        self.payer = Payer(cluster, first)
        for thread in (*self.counters, self.payer):
            request.addfinalizer(thread.stopping.set)
            thread.start()

    def finish(self):
        for thread in (*self.counters, self.payer):
            thread.finish()


def kill_at_random(mirror, twin, copy):
    """The kills fall into the start of a process, or between its appends. A twin shows that two may run at once."""
    seed = int(os.environ.get("CI_SEED") or 1)
    print(f"CI_SEED={seed}")
    draw = random.Random(seed)

    for life in range(KILLS):
        running = [mirror, twin] if life >= KILLS - 2 else [mirror]
        before = sum(topics.offsets(copy, "orders"))
        for each in running:
            each.start("*")

        if life % 2:
            mirror.wait_until("an append", lambda before=before: sum(topics.offsets(copy, "orders")) > before)
        for each in running:
            time.sleep(draw.expovariate(2))
            each.kill()


def topics_with_round(mirror):
    return [row["topic"] for row in mirror.rows("status", code=None) if row["round_age_ms"] is not None]


def positions(cluster, application):
    return [offset for offset, _ in topics.commits(cluster, application.group, "orders", PARTITIONS)]


def check_records(source, copy, old, new):
    """The copy begins with the records of the source, and goes on with those of the new producers."""
    for topic, isolation in itertools.product(("orders", "payments"), ISOLATIONS):
        ends = topics.offsets(source, topic)
        mirrored = [each for each in topics.records(copy, topic, isolation) if each.offset < ends[each.partition]]
        assert mirrored == topics.records(source, topic, isolation)

    orders = topics.records(copy, "orders")
    for partition, counters in enumerate(zip(old.counters, new.counters, strict=True)):
        values = {record.offset: record.value for record in orders if record.partition == partition}
        assert list(values.values()) == [counter.value(n) for counter in counters for n in range(counter.sent)]
        assert all(counter.acknowledged.items() <= values.items() for counter in counters)
    assert sorted(topics.numbers(topics.records(copy, "payments"))) == old.payer.committed + new.payer.committed

    for topic in ("orders", "payments"):
        first_ms = topics.records(source, topic)[0].timestamp[1]
        for timestamp_ms in (first_ms, first_ms + 1000):
            assert topics.offsets(copy, topic, timestamp_ms) == topics.offsets(source, topic, timestamp_ms)


def check_resumed(copy, before, after, position):
    """`after` is the application `before`, started again with the address of the copy."""
    orders = topics.records(copy, "orders")
    earlier = topics.numbers(record for record in orders if record.offset < position[record.partition])
    later = topics.numbers(record for record in orders if record.offset >= position[record.partition])
    assert set(earlier) <= set(before.numbers()), before

    try:
        wait_for_each([after], lambda after: set(later) <= set(after.numbers()))
    except AssertionError as error:
        # These tell a stalled partition from a wrong position, which the last printed lines do not.
        missing = sorted(set(later) - set(after.numbers()))
        error.add_note(f"{len(missing)} are missing, from {missing[:1]} to {missing[-1:]}")
        error.add_note(f"{len(set(missing) & set(before.numbers()))} of them were read at the source")
        error.add_note(f"it stopped at {position}, and has now committed {positions(copy, after)}")
        raise
    assert sorted(after.numbers()) == sorted(later), after


def cut_over(request, old_cluster, clients):
    source = old_cluster.cluster
    options = sources.OPTIONS | {"default.replication.factor": 3, "min.insync.replicas": 2}
    copy = sources.with_own_id(request.getfixturevalue("new_cluster")(options=options)).start()
    new_mirror = request.getfixturevalue("new_mirror")
    mirror, twin = (new_mirror(old_cluster.address, copy.address, old_cluster.login) for _ in range(2))

    def start(cluster, client):
        application = Application(cluster, "orders", client, "eager").start()
        request.addfinalizer(application.kill)
        return application

    topics.create(source, "orders", PARTITIONS)
    topics.create(source, "payments", 2, {"message.timestamp.type": "LogAppendTime"})
    topics.create(source, "clicks")
    readers = [start(source, client) for client in clients]
    old = Load(request, source, 0)

    kill_at_random(mirror, twin, copy)
    mirror.start("*")
    mirror.wait_until("a round", lambda: len(topics_with_round(mirror)) == 3)
    assert [row["topic"] for row in mirror.rows("status")] == ["clicks", "orders", "payments"]
    assert all(row["records"] > 0 for row in mirror.rows("verify", "orders", "payments"))

    # The consumers stop first, so each has records of the source left to read.
    wait_for_each(readers, lambda reader: min(positions(source, reader)) > 0)
    for reader in readers:
        reader.stop()
    stopped_at = [positions(source, reader) for reader in readers]
    wait_until_all_advance(old.counters)

    # The first consumer moves before the producers. The others get their last offsets from the promotion at the latest.
    mirror.wait_until("the offsets of a group", lambda: positions(copy, readers[0]) == stopped_at[0])
    resumed = [start(copy, clients[0])]
    wait_for_each(resumed, lambda application: application.numbers())
    mirror.kill()
    mirror.start("*")

    old.finish()
    new = Load(request, copy, PARTITIONS * NUMBERS_MAX)
    java = JavaWriter(copy, "clicks", copy.directory) if "java" in clients else None
    if java:
        request.addfinalizer(java.process.kill)
    wait_until(lambda: all(counter.sent for counter in new.counters))

    outcomes = {row["name"]: row["outcome"] for row in mirror.rows("promote", "*")}
    assert outcomes == {
        **dict.fromkeys(["clicks", "orders", "payments"], "promoted"),
        readers[0].group: "has members here, and keeps its offsets",
        **{reader.group: "offsets copied" for reader in readers[1:]},
    }

    resumed += [start(copy, client) for client in clients[1:]]
    wait_until_all_advance(new.counters)
    new.finish()
    if java:
        wait_until(lambda: sum(topics.offsets(copy, "clicks")) > 2 * java.RECORDS_MIN, SECONDS_MAX)
        java.finish()
        java.check(copy, 1)
        clicks = topics.numbers(topics.records(copy, "clicks"))
        assert clicks == list(range(len(clicks)))

    # The last markers may still be on their way.
    wait_until(lambda: topics.offsets(copy, "payments", is_committed=True) == topics.offsets(copy, "payments"))
    check_records(source, copy, old, new)
    for before, after, position in zip(readers, resumed, stopped_at, strict=True):
        check_resumed(copy, before, after, position)

    assert [row["lag"] for row in mirror.rows("verify")] == [0] * (1 + PARTITIONS + 2)
    ottla(copy, "txn", "find-hanging")
    mirror.stop()
    check_alive(copy)


def test_librdkafka_and_kafka_python_move_from_ottla(request, keep):
    cut_over(request, sources.with_tls_and_scram(keep, "ottla"), ["librdkafka", "kafka-python"])


@pytest.mark.parametrize("kind", ["kafka-2.8", "kafka-3.9", "kafka", "ottla"])
def test_java_librdkafka_and_franz_go_move(request, java, keep, kind):
    source = sources.with_zookeeper(keep) if kind == "kafka-2.8" else sources.with_tls_and_scram(keep, kind)
    cut_over(request, source, ["franz-go", "java", "librdkafka"])
