"""What the source has and the copy lacks does not pass `status`, `verify` and `promote` in silence."""

import brokers
from clusters import wait_until
from commands import ottla

from . import sources, topics


def test_a_copy_that_deletes_before_its_source_and_a_namesake_are_named(source, copy, mirror):
    prefix = topics.unique("lacking")
    trimmed, namesake = (topics.create(source, f"{prefix}-{name}") for name in ("trimmed", "namesake"))
    topics.write(source, trimmed, range(10))
    topics.create(copy, namesake)
    topics.wait_until_copied(mirror.start(f"{prefix}-*"), source, copy, trimmed)
    mirror.wait_for_round(trimmed)

    ottla(copy, "topic", "trim", trimmed, "--before", 4, "--yes")
    deleted = f"the copy of {trimmed}-0 has deleted the offsets from 0 to 4, which the source keeps"
    assert [row["difference"] for row in mirror.rows("verify", trimmed, code=10)] == [deleted]

    for printed in (mirror.ask("status", f"{prefix}-*"), mirror.ask("promote", f"{prefix}-*", code=2)):
        assert deleted in printed.stderr
        assert f"are no mirrors of the source: {namesake}" in printed.stderr


def test_records_that_the_source_is_about_to_delete_are_not_missed(keep, tmp_path, copy, new_mirror):
    source = keep(brokers.Ottla(tmp_path / "source", sources.OPTIONS | {"log.retention.check.interval.ms": 3_600_000, "log.initial.task.delay.ms": 3_600_000})).start()
    topic = topics.create(source, topics.unique("expired"), options={"retention.ms": "1h"})
    sender = topics.producer(source)
    topics.send(sender, topic, range(4), timestamp=1000)
    topics.send(sender, topic, range(4, 10))
    mirror = new_mirror(source.address, copy.address).start(topic)
    mirror.wait_until("the copy", lambda: topics.offsets(copy, topic) == [10])

    ottla(copy, "topic", "trim", topic, "--before", 4, "--yes")
    assert topics.offsets(source, topic, topics.EARLIEST) == [0]
    assert [(row["records"], row["difference"]) for row in mirror.rows("verify", topic)] == [(6, None)]


def test_a_copy_without_a_round_is_not_ready_and_its_failover_warns(source, copy, mirror):
    topic = topics.create(source, topics.unique("unready"))
    payer = topics.transactional(source, topic)
    payer.begin_transaction()
    topics.send(payer, topic, [0])
    topics.wait_until_copied(mirror.start(topic), source, copy, topic)

    assert "no round has ended yet" in mirror.ask("status", topic, code=10).stderr
    assert f"no round is known for {topic}" in mirror.ask("failover", topic, "--yes").stderr


def test_partitions_that_only_the_copy_has_stop_it_until_the_source_has_them(source, copy, mirror):
    topic = topics.create(source, topics.unique("grown"))
    topics.wait_until_copied(mirror.start(topic), source, copy, topic)

    ottla(copy, "topic", "alter", topic, "--partitions", 2)
    mirror.wait_for_line("the copy has 2 partitions, and its source only 1")

    ottla(source, "topic", "alter", topic, "--partitions", 2)
    wait_until(lambda: len(topics.offsets(source, topic)) == 2)
    topics.write(source, topic, [0], partition=1)
    topics.wait_until_copied(mirror, source, copy, topic)


def test_a_single_topic_of_a_backup_is_no_mirror(keep, tmp_path, source, new_mirror):
    store = f"file://{tmp_path}/store"
    options = sources.OPTIONS | {"object.store.url": store, "backup.enable": "true"}
    standby = keep(brokers.Ottla(tmp_path / "standby", options)).start()
    topic = topics.create(source, topics.unique("saved"))
    topics.write(source, topic, range(3))
    topics.wait_until_copied(new_mirror(source.address, standby.address).start(topic), source, standby, topic)
    ottla(standby, "backup", "now")

    restored = keep(brokers.Ottla(tmp_path / "restored", sources.OPTIONS))
    ottla(None, "restore", "--from", store, "--topic", topic, "--data-dir", restored.data)
    topics.write(restored.start(), topic, [3])
    assert topics.numbers(topics.records(restored, topic)) == [0, 1, 2, 3]
