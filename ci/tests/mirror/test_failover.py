"""After the loss of the source and a failover, no job is skipped and no transaction is torn."""

import contextlib
import itertools
import threading

import brokers
import pytest
from clusters import Cluster
from commands import ottla, rows
from confluent_kafka import KafkaException

from . import sources, topics

PARTLY_DONE = 7
HALVES = ("debits", "credits")


class Teller(threading.Thread):
    """Writes each transaction to both topics, until the source is lost."""

    def __init__(self, source, name):
        super().__init__(name=name, daemon=True)
        self.producer = topics.transactional(source, name, linger_ms=0)
        self.start()

    def run(self):
        with contextlib.suppress(KafkaException):
            for number in itertools.count():
                self.producer.begin_transaction()
                for topic in HALVES:
                    self.producer.produce(topic, f"{self.name}-{number}")
                self.producer.commit_transaction(20)


@pytest.fixture
def standby(keep, tmp_path):
    return keep(brokers.Ottla(tmp_path / "standby", sources.OPTIONS)).start()


def values(cluster, topic):
    return {record.value for record in topics.records(cluster, topic)}


def test_each_transaction_is_whole_or_missing(keep, tmp_path, standby, new_mirror):
    source = keep(Cluster(tmp_path, ["ottla"] * 3, options=sources.OPTIONS)).start()
    for topic in HALVES:
        topics.create(source, topic, partitions=3)
    mirror = new_mirror(source.address, standby.address).start("*")
    mirror.wait_for_round("*")

    for number in range(4):
        Teller(source, f"teller{number}")
    mirror.wait_until("some transactions", lambda: sum(topics.offsets(standby, "debits", is_committed=True)) > 400)
    for node in source.nodes.values():
        node.kill()

    mirror.ask("failover", "*", "--yes")
    assert values(standby, "debits") == values(standby, "credits") != set()


def test_a_failover_says_so_if_it_cannot_know_that_transactions_are_whole(source, standby, new_mirror):
    topic = topics.create(source, topics.unique("unnoted"))
    payer = topics.transactional(source, topic)
    payer.begin_transaction()
    topics.send(payer, topic, [0])
    payer.commit_transaction()

    mirror = new_mirror(source.address, standby.address).start(topic)
    topics.wait_until_copied(mirror, source, standby, topic)
    mirror.kill()
    ottla(standby, "group", "delete", "ottla.mirror.commits", "--yes")

    assert "transactions may be torn" in mirror.ask("failover", topic, "--yes", code=PARTLY_DONE).stderr
    topics.write(standby, topic, [1])
    assert topics.numbers(topics.records(standby, topic)) == [0, 1]


def test_a_queue_has_its_options_and_the_jobs_that_wait_after_a_reset(keep, tmp_path, standby, new_mirror):
    source = keep(brokers.Ottla(tmp_path / "source", sources.OPTIONS)).start()
    topics.write(source, topics.create(source, "jobs"), range(100))
    ottla(source, "group", "seek", "workers", "--share", "--topic", "jobs", "--to", 90)
    ottla(source, "config", "set", "--group", "workers", "share.isolation.level=read_committed")

    mirror = new_mirror(source.address, standby.address).start("*")
    mirror.wait_for_round("jobs")
    mirror.wait_until("the option", lambda: "read_committed" in ottla(standby, "config", "get", "--group", "workers").stdout)

    ottla(source, "group", "seek", "workers", "--share", "--topic", "jobs", "--to", 30)
    mirror.wait_until("the reset", lambda: [row["lag"] for row in rows(standby, "group", "lag", "workers")] == [70])
    source.kill()
    mirror.ask("failover", "*", "--yes")

    jobs = ottla(standby, "consume", "jobs", "-g", "workers", "--share", "-e").stdout.split()
    assert sorted(map(int, jobs)) == list(range(30, 100))


def test_aborts_alone_raise_no_doubt(source, standby, new_mirror):
    topic = topics.create(source, topics.unique("aborted"))
    payer = topics.transactional(source, topic)
    payer.begin_transaction()
    topics.send(payer, topic, [0])
    payer.abort_transaction()

    mirror = new_mirror(source.address, standby.address).start(topic)
    mirror.wait_until("the note", lambda: "ottla.mirror.commits" in ottla(standby, "group", "list").stdout)
    assert "torn" not in mirror.ask("failover", topic, "--yes").stderr


def test_a_queue_skips_no_job_although_no_round_has_ended(source, standby, new_mirror):
    jobs, blocked = (topics.create(source, topics.unique("early")) for _ in range(2))
    topics.write(source, jobs, range(10))
    ottla(source, "group", "seek", jobs, "--share", "--topic", jobs, "--to", 3)
    payer = topics.transactional(source, blocked)
    payer.begin_transaction()
    topics.send(payer, blocked, [0])

    mirror = new_mirror(source.address, standby.address).start(f"{jobs},{blocked}")
    topics.wait_until_copied(mirror, source, standby, jobs)
    mirror.wait_until("the queue", lambda: jobs in ottla(standby, "group", "lag", jobs, code=None).stdout)
    mirror.ask("failover", "*", "--yes")

    assert sorted(map(int, ottla(standby, "consume", jobs, "-g", jobs, "--share", "-e").stdout.split())) == list(range(10))
    payer.abort_transaction()


def test_the_rights_that_a_standby_lacks_are_named(source, standby, new_mirror):
    topic = topics.create(source, topics.unique("hidden"), partitions=2)
    source.add_user(topic, "secret")
    sources.allow(source, topic, "read", "--topic", topic)
    payer = topics.transactional(source, topic)
    payer.begin_transaction()
    topics.send(payer, topic, [0])
    payer.commit_transaction()
    payer.begin_transaction()
    topics.send(payer, topic, [1], partition=1)

    login = sources.password_login("SASL_PLAINTEXT", "SCRAM-SHA-512", topic, "secret")
    mirror = new_mirror(source.at("SASL"), standby.address, login).start(topic)
    mirror.wait_for_line("Describe on the transactional ids")
    mirror.wait_for_line("DescribeConfigs on the cluster")
    assert topics.offsets(standby, topic) == [1, 1]

    sources.allow(source, topic, "describe", "--transactional-id", topic)
    mirror.wait_until("the commit", lambda: topics.offsets(standby, topic) == [2, 1])
    payer.abort_transaction()
