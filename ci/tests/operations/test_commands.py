"""The commands for topics, groups, transactions, options and files, against Ottla and Kafka."""

import json
import os
import re
import shutil
import time

import batches
import kafka_jars
import pki
import pytest
from clusters import ask, partitions, wait_until
from commands import ottla, ottla_json, rows
from confluent_kafka import Consumer, KafkaException, Producer

from .conftest import unique
from .test_metrics import HOSTILE, commit


def new_topic(target, count=1):
    topic = unique("topic")
    ottla(target, "topic", "create", topic, "-p", count)
    wait_until(lambda: ottla(target, "topic", "offsets", topic, code=None).returncode == 0)
    return topic


def test_offsets_and_sizes_are_shown_and_records_deleted(either):
    topic = new_topic(either, 2)
    lines = [json.dumps({"value": "a" * 100, "timestamp_ms": int(time.time() - 3600 * hours) * 1000}) for hours in (5, 4, 3, 0)]
    ottla(either, "produce", topic, "-p", 0, "--input", "json", stdin="\n".join(lines))
    found = rows(either, "topic", "offsets", topic, "--at", "@-210min")
    assert [(it["start_offset"], it["end_offset"], it["offset"]) for it in found] == [(0, 4, 2), (0, 0, 0)]
    size = (either.data / f"{topic}-0/{0:020}.log").stat().st_size
    assert [it["size_bytes"] for it in rows(either, "topic", "sizes", topic, "--partitions")] == [size, 0]
    assert re.match(rf"topic {topic}  id \S{{22}}  {size} B\n", ottla(either, "topic", "describe", topic).stdout)
    trim = ["topic", "trim", topic, "--before"]
    assert "--yes" in ottla(either, *trim, "@-210min", code=2).stderr
    assert "ends at 0" in ottla(either, *trim, 3, "--yes", code=2).stderr
    assert rows(either, *trim, "end", "--dry-run") == [{"topic": topic, "partition": 0, "from": 0, "to": 4}]
    ottla(either, *trim, "@-210min", "--yes")
    assert ottla(either, "consume", topic, "-e", "-f", "%o ").stdout == "2 3 "
    ottla(either, "topic", "offsets", f"{topic}:2", code=3)
    ottla(either, "topic", "sizes", "nothing", code=3)
    assert "did you mean retention.ms?" in ottla(either, "topic", "create", "a", "-c", "retension.ms=1", code=1).stderr


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_static_member_that_is_gone_is_removed(either, protocol):
    topic, group = new_topic(either), unique("group")
    member = Consumer({"bootstrap.servers": either.address, "group.id": group, "group.protocol": protocol, "group.instance.id": "worker"})
    member.subscribe([topic])
    wait_until(lambda: member.poll(0.05) or member.assignment())
    member.close()
    remove = ["group", "remove-member", group]
    ottla(either, *remove, "other", "--yes", code=3)
    ottla(either, *remove, "worker", code=2)
    ottla(either, *remove, "worker", "--dry-run")
    assert len(ottla_json(either, "group", "describe", group)["members"]) == 1
    ottla(either, *remove, "worker", "--yes")
    ottla(either, "group", "delete", group, "--dry-run")
    assert ottla_json(either, "group", "describe", group)["members"] == []


def test_a_hostile_name_stays_text_in_tables_json_and_errors(new_broker):
    broker, name = new_broker().start(), HOSTILE + "\x7f\x9b"
    ottla(broker, "produce", "orders", stdin="a\n")
    wait_until(lambda: commit(broker, name, "orders", {0: 0}))
    assert rows(broker, "group", "list")[0]["group"] == name
    for command in (["group", "list"], ["group", "lag"], ["group", "describe", name], ["group", "lag", name + "x"], ["top", "-c", 1, "-i", "1ms"]):
        for flags in ([], ["--json"]):
            done = ottla(broker, *command, *flags, code=None)
            text = done.stdout + done.stderr
            assert "kafka_brokers 99" in text and not re.search("[\x1b\x7f\x9b\u202e]|\nkafka_brokers", text), command


def test_an_open_transaction_is_listed_and_aborted_by_its_id(either):
    topic, id = new_topic(either), unique("payments")
    producer = Producer({"bootstrap.servers": either.address, "transactional.id": id})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce(topic, b"aborted")
    producer.flush(60)
    ottla(either, "produce", topic, stdin="behind it\n")
    assert id in ottla(either, "txn", "list", "--older-than", "1ms").stdout
    assert id not in ottla(either, "txn", "list", "--older-than", "1h").stdout
    described = ottla_json(either, "txn", "describe", id)
    assert (described["state"], described["partitions"]) == ("Ongoing", [f"{topic}:0"])
    ottla(either, "txn", "describe", "nobody", code=3)
    ottla(either, "txn", "find-hanging", topic, "--older-than", "0s")
    assert "does not hang" in ottla(either, "txn", "abort", "--hanging", f"{topic}:0", "--offset", 0, "--yes", code=4).stderr
    ottla(either, "txn", "abort", id, code=2)
    assert ottla_json(either, "txn", "abort", id, "--yes")["state"] in ("CompleteAbort", "Empty")
    assert ottla(either, "consume", topic, "-c", 1).stdout == "behind it\n"
    with pytest.raises(KafkaException):
        producer.commit_transaction(60)


def test_a_hanging_transaction_is_found_and_aborted(either):
    topic = new_topic(either)
    verification = ["--all-brokers", "transaction.partition.verification.enable=false"]
    ottla(either, "config", "set", *verification)
    records = batches.batch([b"hangs"], producer_id=4711, epoch=0, sequence=0, attributes=0x10, timestamp=int(time.time() - 3600) * 1000)
    body = {"transactional_id": "lost", "acks": -1, "timeout_ms": 9000, "topic_data": [{"name": topic, "partition_data": [{"index": 0, "records": records}]}]}
    wait_until(lambda: ask(either, "Produce", 9, body)["responses"][0]["partition_responses"][0]["error_code"] == 0)
    ottla(either, "config", "unset", "--all-brokers", "transaction.partition.verification.enable")
    ottla(either, "produce", topic, stdin="behind it\n")
    found = ottla_json(either, "txn", "find-hanging", topic, code=10)
    assert (found["producer_id"], found["offset"]) == (4711, 0)
    abort = ["txn", "abort", "--hanging", f"{topic}:0", "--yes", "--offset"]
    ottla(either, *abort, 1, code=3)
    ottla(either, *abort, 0)
    assert ottla(either, "consume", topic, "-c", 1).stdout == "behind it\n"
    ottla(either, "txn", "find-hanging", topic)


def test_a_file_of_topics_is_applied_once_and_a_mistake_changes_nothing(either, tmp_path):
    old, new, file = new_topic(either), unique("new.one"), tmp_path / "topics.toml"
    ottla(either, "config", "set", "--topic", old, "retention.ms=-1")
    wait_until(lambda: "retention.ms" in ottla(either, "config", "get", "--topic", old).stdout)
    good = f'[topics.{old}]\npartitions = 3\n[topics."{new}"]\nconfig = {{ segment.bytes = "2MiB", cleanup.policy = ["compact", "delete"], min.cleanable.dirty.ratio = "0.50" }}\n'
    for mistake, code in (("[topics.z]\nconfig.retension.ms = 1", 1), ("[topics.z]\nreplication_factor = 5", 1), ("[topics.z", 2)):
        file.write_text(good + mistake)
        ottla(either, "apply", "-f", file, "--yes", code=code)
    file.write_text(good)
    assert sorted(it["change"] for it in rows(either, "apply", "-f", file, "--dry-run")) == ["create", "grow", "set", "set", "set", "unset"]
    ottla(either, "apply", "-f", file, "--exit-code", code=10)
    assert "--yes" in ottla(either, "apply", "-f", file, code=2).stderr
    assert len(partitions(either, old)) == 1 and partitions(either, new) == {}
    ottla(either, "apply", "-f", file, "--yes")
    wait_until(lambda: ottla(either, "apply", "-f", file, "--exit-code", code=None).returncode == 0)
    file.write_text(good.replace("= 3", "= 2"))
    assert "cannot have fewer" in ottla(either, "apply", "-f", file, code=4).stderr


def test_apply_warns_in_a_pipeline_when_it_deletes_records_or_moves_keys(broker, tmp_path):
    topic = unique("state")
    file = tmp_path / "topics.toml"

    def apply(policy, partition_count, code):
        file.write_text(f'[topics.{topic}]\npartitions = {partition_count}\nconfig = {{ cleanup.policy = "{policy}", retention.ms = "1h" }}\n')
        return ottla(broker, "apply", "-f", file, code=code)

    apply("compact", 1, code=0)
    assert "other partitions" in apply("compact", 2, code=0).stderr
    assert "delete records" in apply("delete", 2, code=0).stderr
    assert "as the file says" in apply("delete", 2, code=0).stdout


def test_bench_measures_and_leaves_nothing_and_top_shows_the_load(either):
    measured = rows(either, "bench", "-n", 3000, "-p", 2)
    assert [(it["test"], it["records"]) for it in measured] == [("produce", 3000), ("consume", 3000), ("end to end", 200)]
    wait_until(lambda: "ottla-bench" not in ottla(either, "topic", "list").stdout)
    topic, producer = new_topic(either), Producer({"bootstrap.servers": either.address})
    for _ in range(20_000):
        producer.produce(topic, os.urandom(200))
    producer.flush()
    [screen] = rows(either, "top", "--count", 1, "--interval", "100ms", "--rows", 100)
    assert screen["problems"] == [] and [it["size_bytes"] > 4_000_000 for it in screen["topics"] if it["topic"] == topic] == [True]


def test_a_configuration_is_checked_and_explained_without_a_broker(tmp_path):
    file, identity = tmp_path / "server.properties", pki.make(tmp_path, "CN=node")
    file.write_text(f"log.dirs={tmp_path}/data\nlisteners=SSL://localhost:9\nssl.keystore.type=PEM\nssl.keystore.location={identity.pem}\nssl.key.password=hunter2\nnum.partitons=3\n")
    done = ottla(None, "config", "check", file, "-D", "log.retention.ms=1d")
    assert re.search(r"log.retention.ms +86400000 +.*command line", done.stdout) and "line 2" in done.stdout
    assert "did you mean num.partitions?" in done.stderr and "hunter2" not in done.stdout + done.stderr
    ottla(None, "config", "check", file, "--strict-config", code=78)
    identity.pem.write_text("broken")
    assert "ssl.keystore.location" in ottla(None, "config", "check", file, code=78).stderr and not (tmp_path / "data").exists()
    assert [it["scope"] for it in rows(None, "config", "explain", "min.insync.replicas", "num.network.threads")] == ["broker", "topic", "none"]
    assert "did you mean retention.ms?" in ottla(None, "config", "explain", "retension.ms", code=3).stderr


def test_a_dump_has_the_lines_of_kafkas_tool_and_verify_finds_each_damage(new_broker, java, tmp_path):
    broker = new_broker({"log.index.interval.bytes": 1, "log.segment.bytes": 1 << 20}).start()
    for codec in ("none", "gzip", "zstd"):
        ottla(broker, "produce", "orders", "-z", codec, "-k", "key", "-H", "a=b", stdin="one\ntwo\x1b\n")
    ottla(broker, "user", "add", "shop", "--password-stdin", stdin="secret")
    ottla(None, "log", "verify", broker.data)
    broker.stop()
    name = f"orders-0/{0:020}.log"
    theirs = kafka_jars.tool("dump-log", "--files", broker.data / name).stdout
    ours = ottla(None, "log", "dump", broker.data / name, "--records").stdout
    assert re.findall("baseOffset.*", ours) == re.findall("baseOffset.*", theirs) != [] and 'payload: "two\\u001b"' in ours
    metadata = ottla(None, "log", "dump", broker.data / "__cluster_metadata-0", "--records").stdout
    assert '"orders"' in metadata and '"shop"' in metadata and "stored_key" not in metadata
    first, second, third = rows(None, "log", "dump", broker.data / "orders-0")
    assert [it["base_offset"] for it in rows(None, "log", "dump", broker.data / name, "--from", 3)] == [2, 4]

    def damaged(change, file=name, code=10):
        shutil.rmtree(tmp_path / "copy", ignore_errors=True)
        path = shutil.copytree(broker.data, tmp_path / "copy") / file
        path.write_bytes(change(path.read_bytes()))
        return rows(None, "log", "verify", tmp_path / "copy", code=code)[-1]

    def with_byte(at, value):
        return lambda content: content[:at] + bytes([value]) + content[at + 1 :]

    assert damaged(lambda content: content, code=0)["records"] == 6
    assert damaged(lambda content: content + content[:70], code=0)["state"] == "torn"
    assert damaged(lambda content: content + bytes(4096), code=0)["state"] == "torn"
    assert "synced up to 6" in damaged(lambda content: content[: third["position"]])["problem"]
    assert "offsets before it" in damaged(with_byte(second["position"] + 7, 0))["problem"]
    assert ".index" in damaged(with_byte(7, 1), name.replace(".log", ".index"))["problem"]
    assert damaged(with_byte(8, 0x7F))["state"] == "corrupt"
    assert "at byte 0" in damaged(with_byte(first["size"] - 1, 0))["problem"]
    assert "isvalid: false" in ottla(None, "log", "dump", tmp_path / "copy" / name, code=65).stdout
    ottla(None, "log", "verify", tmp_path / "nothing", code=3)
    ottla(None, "log", "verify", broker.log, code=2)


def test_the_small_frictions_are_gone(new_broker):
    broker = new_broker().start()
    ottla(broker, "produce", "orders", "--acks", 1, stdin="a\n")
    assert ottla(None, "-b", f"PLAINTEXT://{broker.address}", "consume", "orders", "--from-beginning", "-n", 1).stdout == "a\n"
    assert "999" in ottla(broker, "consume", "orders", "-o", 999, "-e").stderr
    assert "DIRECTORY ID" in ottla(broker, "cluster", "describe").stdout
    ottla(None, "--listen", broker.address, "--data-dir", broker.directory / "other", code=4)
    broker.stop()
    assert not broker.ports_file.exists()
    assert rows(None, "storage", "info", "--data-dir", broker.data)[0]["node_id"] == 1
    formatted = new_broker()
    command = ["storage", "format", "-t", "-CNSnCNSnCNSnCNSnCNSnQ", "--data-dir", formatted.data, "--release-version"]
    ottla(None, *command, "3.9", code=2)
    ottla(None, *command, "4.4.0")
    assert {"feature": "metadata.version", "level": 33}.items() <= next(it for it in ottla_json(formatted.start(), "cluster", "describe")["features"] if it["level"] > 2).items()
