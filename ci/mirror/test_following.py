"""The source lives on while it is mirrored: its options change, and its records and topics are deleted."""

import os

import brokers
import pytest
from clusters import wait_until
from commands import ottla

from . import sources, topics

MIB = 1 << 20


@pytest.fixture(scope="module")
def eager_copy(keep_for_file, tmp_path_factory):
    """It has small segments, and applies its retention at once."""
    often = {"log.retention.check.interval.ms": 100, "log.initial.task.delay.ms": 0, "log.segment.bytes": MIB}
    return keep_for_file(brokers.Ottla(tmp_path_factory.mktemp("eager"), sources.OPTIONS | often)).start()


def test_a_batch_above_the_segments_of_the_copy_is_copied(source, eager_copy, new_mirror):
    topic = topics.create(source, topics.unique("large"), 1, {"max.message.bytes": "4MiB"})
    topics.send(topics.producer(source, message_max_bytes=4 * MIB), topic, [b"0", os.urandom(2 * MIB), b"2"])

    mirror = new_mirror(source.address, eager_copy.address).start(topic)
    topics.wait_until_copied(mirror, source, eager_copy, topic)
    assert topics.records(eager_copy, topic) == topics.records(source, topic)


def test_a_mirror_keeps_what_its_source_keeps_whatever_its_own_retention(source, eager_copy, new_mirror):
    topic = topics.create(source, topics.unique("kept"))
    topics.send(topics.producer(source), topic, range(10), timestamp=1000)
    mirror = new_mirror(source.address, eager_copy.address).start(topic)
    topics.wait_until_copied(mirror, source, eager_copy, topic)
    mirror.stop()

    # The control shows that the retention has run since the change.
    ottla(eager_copy, "config", "set", "--topic", topic, "retention.ms=1h", "retention.bytes=1")
    control = topics.create(eager_copy, topics.unique("control"), 1, {"retention.ms": "1h"})
    for end in (1, 2):
        topics.send(topics.producer(eager_copy), control, [0], timestamp=1000)
        wait_until(lambda end=end: topics.offsets(eager_copy, control, topics.EARLIEST) == [end])
    assert topics.bounds(eager_copy, topic) == ([0], [10])

    mirror.ask("failover", topic, "--yes")
    wait_until(lambda: topics.offsets(eager_copy, topic, topics.EARLIEST) == [10])


def test_a_purge_of_a_compacted_topic_arrives(source, copy, mirror):
    topic = topics.create(source, topics.unique("purged"), 1, {"cleanup.policy": "compact"})
    topics.send(topics.producer(source), topic, range(10), key=b"user")
    topics.wait_until_copied(mirror.start(topic), source, copy, topic)
    mirror.stop()

    ottla(source, "config", "set", "--topic", topic, "cleanup.policy=compact,delete")
    wait_until(lambda: ottla(source, "topic", "trim", topic, "--before", 7, "--yes", code=None).returncode == 0)
    ottla(source, "config", "set", "--topic", topic, "cleanup.policy=compact")

    topics.wait_until_copied(mirror.start(topic), source, copy, topic)
    assert topics.bounds(copy, topic) == ([7], [10])
