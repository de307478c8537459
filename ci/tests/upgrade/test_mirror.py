"""A mirror goes on through an upgrade from the release, and through a rollback."""

import subprocess

import batches
import brokers
from clusters import ask
from commands import ottla
from mirror import topics
from mirrors import Mirror

from . import builds


def start_with_release(mirror):
    command = [builds.RELEASED, *mirror.command("run", "--topics", "orders")[1:]]
    mirror.process = subprocess.Popen(command, env=mirror.environment, stdin=subprocess.DEVNULL)


def test_a_mirror_that_the_release_began_goes_on_and_is_promoted_without_a_question(keep, released, tmp_path):
    source = keep(brokers.Ottla(tmp_path / "source", builds.OPTIONS)).start()
    ottla(source, "topic", "create", "orders", "-c", "segment.ms=60000", "-c", "flush.messages=100")
    ottla(source, "produce", "orders", stdin="a\nb\n")
    ottla(source, "group", "seek", "billing", "--topic", "orders", "--to", 1)

    mirror = keep(Mirror(tmp_path, source.address, released.address))
    start_with_release(mirror)
    mirror.wait_for_round("orders")
    mirror.stop()

    released.stop()
    released.binary = builds.TODAY
    released.start()
    ottla(source, "produce", "orders", stdin="c\n")
    mirror.start("orders").wait_for_round("orders")
    mirror.wait_until("the option", lambda: "60000" in ottla(released, "config", "get", "--topic", "orders").stdout)

    assert [row["outcome"] for row in mirror.rows("promote", "orders")] == ["promoted", "offsets copied"]
    assert ottla(released, "consume", "orders", "-g", "billing", "-e").stdout == "b\nc\n"


def test_a_transaction_that_the_release_has_begun_to_copy_is_whole_after_a_failover(keep, tmp_path):
    source = keep(brokers.Ottla(tmp_path / "source", builds.OPTIONS, builds.RELEASED)).start()
    target = keep(brokers.Ottla(tmp_path / "target", builds.OPTIONS)).start()
    topics.create(source, "orders", partitions=2)
    payer = topics.transactional(source, "payer")
    payer.begin_transaction()
    topics.send(payer, "orders", [1])

    mirror = keep(Mirror(tmp_path, source.address, target.address))
    start_with_release(mirror)
    topics.wait_until_copied(mirror, source, target, "orders")
    mirror.stop()

    topics.send(payer, "orders", [2], partition=1)
    payer.commit_transaction()
    mirror.start("orders").wait_until("both commits", lambda: topics.offsets(target, "orders") == [2, 2])
    source.kill()

    mirror.ask("failover", "orders", "--yes")
    assert topics.numbers(topics.records(target, "orders")) == [1, 2]


def test_a_mirror_goes_on_after_a_rollback_and_still_refuses_producers(keep, tmp_path):
    source = keep(brokers.Ottla(tmp_path / "source", builds.OPTIONS)).start()
    target = keep(brokers.Ottla(tmp_path / "target", builds.OPTIONS)).start()
    ottla(source, "topic", "create", "orders", "-c", "segment.ms=60000")
    ottla(source, "produce", "orders", stdin="a\nb\n")

    def wait_for_copy(values):
        mirror.wait_until("the copy", lambda: ottla(target, "consume", "orders", "-e", code=None).stdout == values)

    mirror = keep(Mirror(tmp_path, source.address, target.address)).start("orders")
    wait_for_copy("a\nb\n")
    mirror.stop()

    target.stop()
    target.binary = builds.RELEASED
    target.start()

    data = [{"name": "orders", "partition_data": [{"index": 0, "records": batches.batch()}]}]
    response = ask(target, "Produce", 9, {"acks": -1, "timeout_ms": 30_000, "topic_data": data})
    assert "ottla mirror promote" in response["responses"][0]["partition_responses"][0]["error_message"]

    ottla(source, "produce", "orders", stdin="c\n")
    start_with_release(mirror)
    wait_for_copy("a\nb\nc\n")
