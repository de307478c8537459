"""`ottla produce --input json` restores a dump so that no record expires and no key is split, or writes nothing."""

import json
import time

import pytest
from clusters import wait_until
from commands import ottla, rows
from confluent_kafka import Producer

from .conftest import unique

DAY_MS = 86_400_000
KEYS = 100


@pytest.fixture(scope="module")
def node(new_broker):
    """Its topics inherit a retention of one day."""
    return new_broker({"log.retention.ms": DAY_MS, "log.retention.check.interval.ms": 200}).start()


def create(node, *flags):
    topic = unique("topic")
    ottla(node, "topic", "create", topic, *flags)
    return topic


def aged(*ages_days):
    """A dump with a record of each age."""
    now_ms = int(time.time() * 1000)
    return "".join(json.dumps({"key": f"k{at}", "value": "v", "timestamp_ms": now_ms - days * DAY_MS}) + "\n" for at, days in enumerate(ages_days))


def restore(node, topic, dump, *flags, code=0):
    return ottla(node, "produce", topic, "--input", "json", *flags, stdin=dump, code=code)


def count(node, topic):
    return sum(row["end_offset"] - row["start_offset"] for row in rows(node, "topic", "offsets", topic))


def test_a_topic_that_is_created_for_a_dump_keeps_its_old_records(node):
    copy, control, fresh = unique("copy"), create(node, "-c", "retention.ms=-1"), unique("fresh")
    assert "retention.ms=-1" in restore(node, copy, aged(30, 30)).stdout

    restore(node, control, aged(30, 30))
    ottla(node, "config", "unset", "--topic", control, "retention.ms")
    wait_until(lambda: count(node, control) == 0)
    assert count(node, copy) == 2

    assert restore(node, fresh, '{"value":"now"}').stdout == ""
    assert "retention" not in ottla(node, "topic", "describe", fresh).stdout


def test_no_topic_is_created_for_a_dump_if_the_broker_creates_none_on_demand(new_broker):
    strict = new_broker({"auto.create.topics.enable": "false"}).start()
    restore(strict, "mistyped", aged(30), code=3)
    assert rows(strict, "topic", "list") == []


@pytest.mark.parametrize("options", [[], ["-c", "cleanup.policy=compact,delete"]], ids=["inherited", "compacted too"])
def test_nothing_is_written_until_the_printed_command_keeps_the_last_record(node, tmp_path, options):
    topic = create(node, *options)
    dump = tmp_path / "dump.jsonl"
    dump.write_text(aged(*[0] * 5000, 2))

    refusal = ottla(node, "produce", topic, "--input", "json", dump, code=2).stderr
    assert "line 5001" in refusal and count(node, topic) == 0

    ottla(node, *refusal.split("`")[1].split()[1:])
    ottla(node, "produce", topic, "--input", "json", dump)
    assert count(node, topic) == 5001


def test_a_dump_of_kcat_and_a_timestamp_in_seconds_are_refused_too(node):
    topic = create(node)
    assert "retention.ms=-1" in restore(node, topic, '{"tstype":"create","ts":1500000000000,"payload":"v"}', code=2).stderr
    assert "in seconds" in restore(node, topic, '{"timestamp_ms":1700000000,"value":"v"}', code=2).stderr


@pytest.mark.parametrize("option", ["cleanup.policy=compact", "message.timestamp.type=LogAppendTime", "retention.ms=60d"])
def test_a_topic_that_keeps_old_records_takes_them(node, option):
    topic = create(node, "-c", option)
    restore(node, topic, aged(30, 0))
    assert count(node, topic) == 2


def write(node, topic, partitioner):
    producer = Producer({"bootstrap.servers": node.address, "partitioner": partitioner})
    for number in range(KEYS):
        producer.produce(topic, "value", f"item-{number}")
    assert producer.flush(60) == 0


@pytest.mark.parametrize(
    ("partitioner", "partitions", "flag"),
    [
        ("consistent_random", 6, "--keep-partitions"),
        ("consistent_random", 1, None),
        ("murmur2_random", 6, None),
        ("murmur2_random", 4, "--rehash"),
        ("murmur2_random", 12, "--rehash"),
    ],
)
def test_each_restored_key_is_where_its_producer_writes_it(node, partitioner, partitions, flag):
    original, copy = create(node, "-p", 6), create(node, "-p", partitions)
    write(node, original, partitioner)
    dump = ottla(node, "consume", original, "-e", "--json").stdout

    if flag:
        assert flag in restore(node, copy, dump, code=2).stderr and count(node, copy) == 0
    restore(node, copy, dump, *[flag] if flag else [])

    write(node, copy, partitioner)
    records = rows(node, "consume", copy, "-e")
    assert (len(records), len({(record["key"], record["partition"]) for record in records})) == (2 * KEYS, KEYS)
