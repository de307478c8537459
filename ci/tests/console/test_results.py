"""A search, a download and a dump are whole, or say what they leave out."""

import json
import tempfile
from urllib.parse import quote

import brokers
import commands
import pytest
from clusters import wait_until
from confluent_kafka import Producer

from .conftest import hang, new_topic, order, ottla, restore


def ids(steps):
    return sorted(json.loads(record["value"]["text"])["id"] for step in steps for record in step["records"])


@pytest.mark.parametrize(("expression", "every"), [("", 1), ("value.id % 7 == 0", 7)])
def test_the_pages_of_a_skewed_topic_go_back_without_a_gap(cluster, api, expression, every):
    topic = new_topic(cluster, "-p", 6)
    lines = (json.dumps({**order(number), "partition": number % 6 if number < 300 else 0}) for number in range(900))
    ottla(cluster, "produce", topic, "--input", "json", "--keep-partitions", stdin="\n".join(lines).encode())

    expected = list(range(0, 900, every))
    older, read = None, 0
    while expected:
        steps = list(api.steps(older, topic=topic, filter=expression))
        assert ids(steps) == expected[-100:]
        del expected[-100:]
        older = steps[-1]["older"]
        read += sum(step["totals"]["read"] for step in steps)
    assert (older, read) == (None, 900)
    assert len(api.get("export", topic=topic, filter=expression, format="jsonl").splitlines()) == len(range(0, 900, every))

    newest = api.get("export", topic=topic, filter=expression, format="jsonl", limit=560 // every).splitlines()
    assert [json.loads(json.loads(line)["value"])["id"] for line in newest] == list(range(0, 900, every))[-560 // every :]


def test_the_newest_records_are_found_before_aborted_ones_and_those_are_marked(cluster, api):
    topic = new_topic(cluster, "-p", 3)
    producer = Producer({"bootstrap.servers": cluster.address, "transactional.id": topic})
    producer.init_transactions(60)
    for value, count, end in ((b"kept", 6, producer.commit_transaction), (b"lost", 300, producer.abort_transaction), (b"open", 3, producer.flush)):
        producer.begin_transaction()
        for number in range(count):
            producer.produce(topic, value, partition=number % 3)
        producer.flush()
        end(60)

    assert [record["value"]["text"] for record in api.search(topic=topic)] == ["kept"] * 6
    states = {(record["value"]["text"], record["transaction"]) for record in api.search(topic=topic, uncommitted=True, limit=1000)}
    assert states == {("kept", None), ("lost", "aborted"), ("open", "pending")}


def test_what_an_open_transaction_holds_back_is_named(cluster, api):
    topic = new_topic(cluster)
    hang(cluster, topic)
    restore(cluster, topic, map(order, range(10)))

    [step] = api.steps(topic=topic, filter="value.id == 5")
    assert step["held_back"] == 11 and "up to 11 records of partition 0" in step["warnings"][0]
    assert step["omissions"] == step["warnings"]
    download = api.open("GET", f"/api/export?topic={topic}&format=csv")
    assert ".partial.csv" in download.getheader("Content-Disposition") and "transaction is open" in download.getheader("Ottla-Warning")
    assert f"holds back up to 11 records: {topic}-0 from offset 0" in commands.ottla(cluster, "consume", topic, "-e", code=7).stderr
    assert commands.ottla(cluster, "consume", topic, "-e", "--uncommitted").stderr == ""


def test_a_filter_that_judges_no_record_is_reported(cluster, api):
    topic = new_topic(cluster)
    restore(cluster, topic, [{"value": "plain"}])
    assert "is no JSON" in api.get("export", topic=topic, filter="value.id == 7", format="csv", status=400)["error"]

    restore(cluster, topic, [{"value": '{"id": "7"}'}])
    assert "a string with a number" in api.get("export", topic=topic, filter="value.id == 7", format="csv", status=400)["error"]
    assert "a string with a number" in commands.ottla(cluster, "consume", topic, "-e", "--where", "value.id == 7").stderr

    for expression, reason in (("value.absent>1", "value.absent is missing"), ("false", "can never match")):
        download = api.open("GET", f"/api/export?topic={topic}&format=jsonl&filter={quote(expression)}")
        assert (download.status, download.read()) == (200, b"") and reason in download.getheader("Ottla-Warning")
        assert reason in commands.ottla(cluster, "consume", topic, "-e", "--where", expression).stderr
    assert "can never match" in next(api.steps(topic=topic, filter="false"))["warnings"][0]
    assert api.get("export", topic=topic, filter="value.id == '8'", format="jsonl") == b""
    assert "taken as plain text" in commands.ottla(cluster, "consume", topic, "-e", "--where", "vaule.paid").stderr
    assert "would commit" in commands.ottla(cluster, "consume", topic, "-e", "-g", "export", "--where", "vaule.paid", code=2).stderr


def test_a_tail_that_is_behind_skips_to_the_newest_and_counts_the_rest(cluster, api):
    topic = new_topic(cluster, "-p", 3)
    tail = api.steps(topic=topic, follow=True, skip_ahead=True)
    assert next(tail)["records"] == []
    restore(cluster, topic, map(order, range(1000)))

    steps = []
    wait_until(lambda: steps.append(next(tail)) or steps[-1]["is_idle"])
    assert ids(steps) == list(range(900, 1000)) and sum(step["passed_over"] for step in steps) == 900
    restore(cluster, topic, [order(1000)])
    assert ids([next(tail)]) == [1000]


def test_consume_prints_the_records_before_a_bad_checksum_and_names_its_place(keep):
    node = keep(brokers.Ottla(tempfile.mkdtemp(), {})).start()
    for value in (b"first", b"second", b"third"):
        ottla(node, "produce", "rotten", stdin=value)
    with next(node.directory.rglob("rotten-0/*.log")).open("r+b") as segment:
        segment.seek(segment.read(4096).index(b"second"))
        segment.write(b"S")

    done = commands.ottla(node, "consume", "rotten", "-e", code=1)
    assert done.stdout == "first\n" and "reading rotten-0 stopped at offset 1" in done.stderr


def test_the_newest_records_come_without_a_partition_that_has_no_leader(cluster, api):
    topic = new_topic(cluster, "-p", 3, "-r", 1)
    restore(cluster, topic, map(order, range(900)))
    *_, last = api.steps(topic=topic)

    cluster.nodes[3].stop()
    try:
        for cursor in (None, last["older"]):
            steps = list(api.steps(cursor, topic=topic))
            assert ids(steps) and any(line.startswith("left out") for step in steps for line in step["warnings"])
        assert api.get("topic/summary", name=topic)["size_bytes"] is None
    finally:
        cluster.start()
