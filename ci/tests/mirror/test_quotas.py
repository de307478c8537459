"""A real Kafka throttles the mirror. It answers a fetch above a quota without any partition."""

import os
import time

import brokers
import pytest
from commands import ottla

from . import sources, topics

KB = 1000
NO_BATCH_PASSES = "THROTTLING_QUOTA_EXCEEDED (89): a quota lets no batch pass"


@pytest.fixture(scope="module")
def kafka(java, keep_for_file, tmp_path_factory):
    """Its quotas count the last two seconds, so a little data exceeds them."""
    options = sources.OPTIONS | {"quota.window.num": 3}
    return keep_for_file(brokers.make("kafka", tmp_path_factory.mktemp("kafka"), options)).start()


def limited(new_mirror, kafka, copy, quota):
    client = topics.unique("limited")
    ottla(kafka, "quota", "set", "--client-id", client, quota)
    return new_mirror(kafka.address, copy.address, {"client.id": client})


@pytest.mark.parametrize("quota", [f"consumer_byte_rate={200 * KB}", "request_percentage=0.5"])
def test_all_commands_work_under_a_quota(kafka, copy, new_mirror, quota):
    mirror = limited(new_mirror, kafka, copy, quota)
    # The last batches alone exceed the quota of bytes.
    topic = topics.create(kafka, topics.unique("slow"), 8)
    sender = topics.producer(kafka, batch_num_messages=1)
    for partition in range(8):
        topics.send(sender, topic, [os.urandom(80 * KB)] * 2, partition)

    topics.wait_until_copied(mirror.start(topic), kafka, copy, topic)
    mirror.wait_for_line("a quota of the source slows the copy")
    mirror.wait_for_round(topic)
    assert [row["records"] for row in mirror.rows("verify", topic)] == [2] * 8
    mirror.ask("promote", topic)


def test_a_batch_that_the_quota_never_admits_is_named_and_other_topics_go_on(kafka, copy, new_mirror):
    mirror = limited(new_mirror, kafka, copy, f"consumer_byte_rate={50 * KB}")
    prefix = topics.unique("narrow")
    large, small = (topics.create(kafka, f"{prefix}-{name}") for name in ("large", "small"))
    topics.write(kafka, large, [os.urandom(300 * KB)])

    mirror.start(f"{prefix}-*").wait_for_line(f"{large} is mirrored")
    status = mirror.ask("status", large, code=10).stderr
    assert f"{large}-0: reading the source: {NO_BATCH_PASSES}" in status

    topics.write(kafka, small, range(10))
    topics.wait_until_copied(mirror, kafka, copy, small)
    line = mirror.wait_for_line(NO_BATCH_PASSES)
    assert f"{large}-0" in line and "consumer_byte_rate" in line and small not in line


def test_long_pauses_for_a_large_batch_neither_blame_nor_starve_another_partition(kafka, copy, new_mirror):
    mirror = limited(new_mirror, kafka, copy, f"consumer_byte_rate={25 * KB}")
    topic = topics.create(kafka, topics.unique("pair"), 2)
    topics.write(kafka, topic, [os.urandom(900 * KB)], partition=1)

    # Kafka answers the first fetch with a pause of 34 s, which is longer than the mirror's patience.
    mirror.start(topic).wait_for_line(f"{topic} is mirrored")
    time.sleep(10)
    topics.write(kafka, topic, range(10), partition=0)

    mirror.wait_until("a copy of the small batch", lambda: topics.offsets(copy, topic) == [10, 0])
    assert f"{topic}-1: reading the source" in mirror.wait_for_line(NO_BATCH_PASSES)

    topics.write(kafka, topic, range(10), partition=0)
    mirror.wait_until("a copy of the next small batch", lambda: topics.offsets(copy, topic) == [20, 0])


def test_two_large_batches_do_not_take_turns_at_starving_another_partition(kafka, copy, new_mirror):
    mirror = limited(new_mirror, kafka, copy, f"consumer_byte_rate={50 * KB}")
    topic = topics.create(kafka, topics.unique("two"), 3)
    for partition in (0, 1):
        topics.write(kafka, topic, [os.urandom(300 * KB)], partition)
    topics.write(kafka, topic, range(10), partition=2)

    mirror.start(topic).wait_until("a copy of the small batch", lambda: topics.offsets(copy, topic) == [0, 0, 10])


def test_a_last_batch_that_is_too_large_to_compare_stops_only_its_partition(kafka, copy, new_mirror):
    client = topics.unique("limited")
    mirror = new_mirror(kafka.address, copy.address, {"client.id": client})
    topic = topics.create(kafka, topics.unique("last"), 2)
    topics.write(kafka, topic, [os.urandom(300 * KB)], partition=0)
    topics.write(kafka, topic, [0], partition=1)
    topics.wait_until_copied(mirror.start(topic), kafka, copy, topic)
    mirror.stop()

    ottla(kafka, "quota", "set", "--client-id", client, f"consumer_byte_rate={50 * KB}")
    topics.write(kafka, topic, [1], partition=1)
    mirror.start(topic).wait_until("a copy of the small batch", lambda: topics.offsets(copy, topic) == [1, 2])

    line = mirror.wait_for_line(NO_BATCH_PASSES)
    assert f"{topic}-0" in line and f"{topic}-1" not in line
