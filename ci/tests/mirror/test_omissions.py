"""What the source has and the copy lacks does not pass `status`, `verify` and `promote` in silence."""

import json

import brokers
import schema_registry
from clusters import wait_until
from commands import ottla
from mirrors import SECONDS_MAX
from secure import SecureCluster

from . import sources, topics

LOSS = "warning: data would be lost or doubled: "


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
        assert f"are no mirrors of the source: {namesake}. If you have promoted them earlier" in printed.stderr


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


def test_a_consumer_that_has_started_too_early_holds_the_promotion_up(source, copy, mirror):
    topic = topics.create(source, topics.unique("hasty"))
    topics.write(source, topic, range(10))
    topics.commit(source, topic, topic, 4)
    mirror.start(topic).wait_for_round(topic)
    assert [row["groups"] for row in mirror.rows("status", topic)] == [[topic]]

    member = topics.consumer(copy, topic, max_poll_interval_ms=900_000)
    member.subscribe([topic])
    assert member.poll(SECONDS_MAX).offset() == 4
    topics.commit(source, topic, topic, 10)

    entry = f"{LOSS}these groups already have members here, and are behind the source, so they repeat its work: {topic}"
    for verb, code in (("status", 0), ("verify", 0), ("promote", 2)):
        assert entry in mirror.ask(verb, topic, code=code).stderr

    member.close()
    printed = mirror.ask("promote", topic, "--groups", f"{topic},billing-.*").stderr
    assert "no group of the source matches 'billing-.*'" in printed and LOSS not in printed
    assert topics.commits(copy, topic, topic) == [(10, "")]


def test_a_queue_goes_on_with_its_waiting_jobs_after_a_promotion(source, copy, mirror):
    topic = topics.create(source, topics.unique("jobs"))
    topics.write(source, topic, range(10))
    ottla(source, "group", "seek", topic, "--share", "--topic", topic, "--to", 1)
    mirror.start(topic).wait_for_round(topic)
    mirror.kill()
    ottla(source, "group", "seek", topic, "--share", "--topic", topic, "--to", 3)

    assert LOSS not in mirror.ask("promote", topic).stderr
    assert ottla(copy, "consume", topic, "-g", topic, "--share", "-c", 7).stdout.split() == list("3456789")


def test_schemas_that_came_after_the_import_hold_the_promotion_up_and_numbers_do_not(keep, tmp_path, new_mirror):
    options = sources.OPTIONS | schema_registry.LISTENER
    source, copy = (keep(brokers.Ottla(tmp_path / name, options)).start() for name in ("source", "copy"))
    registry = schema_registry.Registry(source)

    def record(subject, *fields):
        described = [{"name": field, "type": "int", "default": 0} for field in fields]
        schema = json.dumps({"type": "record", "name": "R", "fields": described})
        _, registered = registry.call("POST", f"/subjects/{subject}/versions", {"schema": schema})
        return b"\0" + registered["id"].to_bytes(4) + b"\2" * len(fields)

    for topic in ("orders", "refunds", "sums"):
        topics.create(source, topic)
    first = record("orders-value", "total")
    ottla(copy, "schema", "import", "--from", registry.url)

    # Older records follow the new one, as when one producer of several is new.
    topics.write(source, "orders", [record("orders-value", "total", "discount")])
    topics.write(source, "orders", [first] * 100)
    topics.write(source, "refunds", [record("refunds-value", "amount")])
    topics.write(source, "sums", [(50_000_000).to_bytes(8)])
    mirror = new_mirror(source.address, copy.address).start("*")
    mirror.wait_until("the copies", lambda: len(mirror.rows("status", code=None)) == 3)
    mirror.wait_for_round("*")

    lack = "name schemas that this cluster's registry lacks"
    for verb, code in (("status", 0), ("verify", 0), ("failover", 2), ("promote", 2)):
        printed = mirror.ask(verb, "*", code=code).stderr
        assert f"{LOSS}values of orders {lack}: 2" in printed and f"{LOSS}values of refunds {lack}: 3" in printed
        assert "of sums" not in printed

    ottla(copy, "schema", "import", "--from", registry.url)
    assert "warning" not in mirror.ask("promote", "*").stderr


def test_bytes_that_only_look_like_missing_schemas_hold_no_promotion_up(keep, tmp_path, new_mirror):
    options = sources.OPTIONS | schema_registry.LISTENER
    source, copy = (keep(brokers.Ottla(tmp_path / name, options)).start() for name in ("source", "copy"))
    registry = schema_registry.Registry(source)

    def register(subject, field):
        schema = json.dumps({"type": "record", "name": "R", "fields": [{"name": field, "type": "int", "default": 0}]})
        return b"\0" + registry.call("POST", f"/subjects/{subject}/versions", {"schema": schema})[1]["id"].to_bytes(4) + b"\2"

    for topic in ("windowed", "unframed", "pruned"):
        topics.create(source, topic)
    topics.write(source, "pruned", [register("pruned-value", "old"), register("pruned-value", "new")])
    for query in ("", "?permanent=true"):
        assert registry.call("DELETE", f"/subjects/pruned-value/versions/1{query}")[0] == 200
    register("unframed-value", "plain")
    topics.write(source, "unframed", [b"\0\x0atext!", b"\2\x0atext!"])

    sender = topics.producer(source)
    sender.produce("windowed", b"1", key=(90_000_000).to_bytes(8) + (1_700_000_000_000).to_bytes(8))
    sender.produce("windowed", b"2", key=(4 << 24).to_bytes(8) + (1_700_000_000_000).to_bytes(8))
    assert sender.flush(SECONDS_MAX) == 0

    ottla(copy, "schema", "import", "--from", registry.url)
    mirror = new_mirror(source.address, copy.address).start("*")
    mirror.wait_until("the copies", lambda: len(mirror.rows("status", code=None)) == 3)
    mirror.wait_for_round("*")

    printed = mirror.ask("promote", "*").stderr
    assert LOSS not in printed and "values of pruned name schemas" in printed


def test_a_promotion_names_the_options_that_it_undoes(source, copy, mirror):
    topic = topics.create(source, topics.unique("undone"), options={"retention.ms": 3_600_000})
    mirror.start(topic).wait_for_round(topic)
    mirror.kill()

    ottla(copy, "config", "set", "--topic", topic, "retention.ms=-1")
    assert f"{topic} has got these options of its source: retention.ms=3600000" in mirror.ask("promote", topic).stderr


def test_missing_acls_are_named_and_so_is_a_missing_right_to_compare_them(source, copy, mirror, new_mirror):
    topic = topics.create(source, topics.unique("guarded"))
    source.add_user(topic, "secret")
    sources.allow(source, topic, "read", "--topic", topic)
    mirror.start(topic).wait_for_round(topic)
    assert "that the source has for these topics" in mirror.ask("status", topic).stderr

    login = sources.password_login("SASL_PLAINTEXT", "SCRAM-SHA-512", topic, "secret")
    printed = new_mirror(source.at("SASL"), copy.address, login).ask("status", topic).stderr
    assert "not checked: ACLs: reading the source's ACLs" in printed and "Describe on the cluster" in printed


def test_a_retired_broker_of_the_source_is_only_a_warning(keep, copy, new_mirror):
    source = keep(SecureCluster(["ottla"] * 3, sources.SECURE_OPTIONS)).start()
    topic = topics.create(source, topics.unique("shrunk"))
    topics.write(source, topic, range(10))
    topics.commit(source, topic, topic, 6)
    source.add_user(topic, "secret")
    sources.allow(source, topic, "read", "--topic", topic, "--group", topic)
    source.nodes[3].stop()

    login = sources.password_login("SASL_PLAINTEXT", "SCRAM-SHA-512", topic, "secret")
    mirror = new_mirror(source.at("SASL"), copy.address, login).start(topic)
    mirror.wait_for_round(topic)
    assert "Describe on __consumer_offsets" in mirror.ask("promote", topic, "--groups", topic).stderr
    assert topics.commits(copy, topic, topic) == [(6, "")]
