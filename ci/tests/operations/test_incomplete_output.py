"""A command that could not print all that it was asked for exits with 7."""

import subprocess
import threading

import pytest
from clusters import Cluster, leaders, wait_until
from commands import BINARY, ottla, rows
from confluent_kafka import Producer

from .conftest import unique

INCOMPLETE = 7


@pytest.fixture(scope="module")
def node(new_broker):
    return new_broker({"group.initial.rebalance.delay.ms": 0, "offsets.topic.num.partitions": 1, "transaction.state.log.num.partitions": 1}).start()


def numbers(node, count):
    topic = unique("numbers")
    ottla(node, "produce", topic, stdin="".join(f"{number}\n" for number in range(count)))
    return topic


def open_transaction(node, topic):
    producer = Producer({"bootstrap.servers": node.address, "transactional.id": topic, "transaction.timeout.ms": 600_000})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce(topic, "open")
    assert producer.flush(60) == 0
    return producer


def test_an_open_transaction_fails_a_consumer_that_was_to_read_behind_it(node):
    topic = numbers(node, 2)
    producer = open_transaction(node, topic)
    ottla(node, "produce", topic, stdin="behind\n")

    for flags in (["-e"], ["--until", 3], ["-e", "-g", topic]):
        partial = ottla(node, "consume", topic, *flags, code=INCOMPLETE)
        assert partial.stdout == "0\n1\n" and "an open transaction holds back" in partial.stderr
    for flags in (["--until", 2], ["-e", "-c", 2]):
        assert ottla(node, "consume", topic, *flags).stdout == "0\n1\n"

    producer.commit_transaction(60)
    wait_until(lambda: ottla(node, "consume", topic, "-e", code=None).returncode == 0)
    assert ottla(node, "consume", topic, "-e", "-g", topic).stdout == "open\nbehind\n"


def test_short_transactions_fail_no_consumer(node):
    topic = numbers(node, 1)
    producer = open_transaction(node, topic)
    done = threading.Event()

    def write():
        while not done.wait(0.3):
            producer.commit_transaction(60)
            producer.begin_transaction()
            producer.produce(topic, "open")
            producer.flush(60)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        assert ottla(node, "consume", topic, "-e").stdout.startswith("0\nopen\n")
    finally:
        done.set()
        writer.join()


def test_deleted_records_fail_the_consumer_that_passes_them_once(node):
    topic = numbers(node, 10)
    ottla(node, "group", "seek", topic, "--topic", topic, "--to", 2)
    ottla(node, "topic", "trim", topic, "--before", 8, "--yes")

    for flags in (["-g", topic], ["-o", 2]):
        partial = ottla(node, "consume", topic, "-e", *flags, code=INCOMPLETE)
        assert partial.stdout == "8\n9\n" and f"offsets 2 to 7 of {topic}-0 were deleted" in partial.stderr
    assert ottla(node, "consume", topic, "-e", "-g", topic).stdout == ""
    assert ottla(node, "consume", topic, "-e").stdout == "8\n9\n"


def test_deleted_records_fail_kafkas_console_consumer(node):
    topic = numbers(node, 10)
    ottla(node, "group", "seek", topic, "--topic", topic, "--to", 2)
    ottla(node, "topic", "trim", topic, "--before", 8, "--yes")

    flags = ["--bootstrap-server", node.address, "--topic", topic, "--group", topic, "--max-messages", "2"]
    done = subprocess.run([BINARY, "kafka-console-consumer", *flags], check=False, capture_output=True, text=True, timeout=120)
    assert (done.returncode, done.stdout) == (1, "8\n9\n"), done.stderr


def test_a_filter_fails_for_records_whose_schema_it_has_not_used(node):
    topic = unique("mixed")
    ottla(node, "produce", topic, stdin='{"id":7}\nplain text\n')
    search = ["consume", topic, "-e", "--where", "value.id == 7"]
    assert ottla(node, *search).stdout == '{"id":7}\n'

    ottla(node, "produce", topic, "--whole", stdin="\0\0\0\0\1\x0e")
    assert "--decode" in ottla(node, *search, code=INCOMPLETE).stderr


def test_lists_fail_while_a_broker_has_a_part_of_them(keep, tmp_path):
    single_copies = {f"{topic}.{option}": value for topic in ("offsets.topic", "transaction.state.log") for option, value in (("replication.factor", 1), ("num.partitions", 3))}
    cluster = keep(Cluster(tmp_path, ["ottla"] * 3, options=single_copies | {"transaction.state.log.min.isr": 1})).start()
    first = cluster.nodes[1]
    ottla(cluster, "cluster", "health", "--wait", "60s")
    ottla(first, "topic", "create", "single", "-p", 3, "-r", 1)
    ottla(first, "topic", "create", "triple", "-p", 1, "-r", 3)
    for group in "abc":
        ottla(first, "group", "seek", group, "--topic", "single", "--to", "start")
    Producer({"bootstrap.servers": first.address, "transactional.id": "shop"}).init_transactions(60)

    group = next(row["group"] for row in rows(first, "group", "list") if row["coordinator"] != 3)
    commands = [["group", "list"], ["group", "lag"], ["group", "lag", group], ["queue", "list"], ["txn", "list"], ["topic", "sizes", "triple"], ["cluster", "disks"]]
    for command in commands:
        wait_until(lambda command=command: ottla(first, *command, code=None).returncode == 0)

    cluster.nodes[3].stop()
    wait_until(lambda: all(-1 in leaders(first, topic).values() for topic in ("single", "__consumer_offsets", "__transaction_state")))
    for command in commands:
        ottla(first, *command, code=INCOMPLETE)


def test_a_description_fails_without_the_offsets_of_a_leader(keep, tmp_path):
    cluster = keep(Cluster(tmp_path, ["ottla"] * 3, options={"broker.session.timeout.ms": 600_000})).start()
    ottla(cluster, "cluster", "health", "--wait", "60s")
    ottla(cluster, "topic", "create", "orders", "-p", 3, "-r", 1)
    assert [row["end_offset"] for row in rows(cluster, "topic", "describe", "orders")] == [0] * 3

    cluster.nodes[3].kill()
    described = rows(cluster.nodes[1], "topic", "describe", "orders", "--timeout", "10s", code=None)
    assert [row["leader"] for row in described if row["end_offset"] is None] == [3]
    ottla(cluster.nodes[1], "topic", "describe", "orders", "--timeout", "10s", code=INCOMPLETE)
