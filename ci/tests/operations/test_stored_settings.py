"""What another broker has stored, and what its configuration says, is never replaced in silence."""

import shlex

import brokers
import foreign_metadata
import pytest
from clusters import wait_until
from commands import ottla, ottla_json, rows
from confluent_kafka import Producer
from foreign_metadata import BROKER, GROUP, TOPIC, option


@pytest.fixture
def node(keep, tmp_path):
    node = keep(brokers.Ottla(tmp_path / "node", {"log.retention.check.interval.ms": 50})).start()
    ottla(node, "topic", "create", "t")
    return node


def restart_with(node, *records):
    node.kill()
    foreign_metadata.append(node.data, *records)
    node.start()


def described(node, *resource):
    return {row["name"]: row["value"] for row in rows(node, "config", "get", *resource)}


def write_old_record(node, topic):
    producer = Producer({"bootstrap.servers": node.address, "log_level": 0})
    errors = []
    producer.produce(topic, b"old", b"key", 0, timestamp=1, on_delivery=lambda error, _: errors.append(error))
    producer.flush(60)
    assert errors == [None]


@pytest.mark.parametrize(
    "records",
    [
        [option(TOPIC, "t", "segment.bytes", "1000000"), option(TOPIC, "t", "retention.ms", "-1")],
        [option(TOPIC, "t", "cleanup.policy", "archive")],
        [option(BROKER, "", "log.retention.ms", "-2")],
        [option(BROKER, "1", "log.segment.bytes", "14"), option(BROKER, "", "log.cleanup.policy", "compact")],
    ],
    ids=["beside", "policy", "cluster", "broker"],
)
def test_an_invalid_option_deletes_no_record(node, records):
    restart_with(node, *records)
    ottla(node, "topic", "create", "control", "-c", "retention.ms=1000", "-c", "cleanup.policy=delete")
    write_old_record(node, "t")

    # After two deletions, one whole round of retention has seen the record.
    for _ in range(2):
        write_old_record(node, "control")
        wait_until(lambda: not ottla(node, "consume", "control", "-e", code=None).stdout)
    assert ottla(node, "consume", "t", "-e").stdout == "old\n"


def test_the_values_in_force_are_described(node):
    node.settings["leader.replication.throttled.rate"] = "fast"
    restart_with(
        node,
        option(TOPIC, "t", "segment.bytes", "1000000"),
        option(BROKER, "", "log.retention.ms", "-2"),
        option(GROUP, "g", "share.isolation.level", "serializable"),
    )

    assert described(node, "--topic", "t") == {"segment.bytes": "1048576"}
    assert described(node, "--all-brokers")["log.retention.ms"] == "-1"
    assert described(node, "--group", "g") == {"share.isolation.level": "read_committed"}


def test_a_stored_conflict_blocks_no_other_change(node):
    lags = {"min.compaction.lag.ms": "9", "max.compaction.lag.ms": "5"}
    restart_with(node, *(option(TOPIC, "t", name, value) for name, value in lags.items()))

    ottla(node, "config", "set", "--topic", "t", "retention.ms=-1")
    assert "conflict" in ottla(node, "config", "set", "--topic", "t", "max.compaction.lag.ms=6", code=None).stderr
    ottla(node, "config", "set", "--topic", "t", "max.compaction.lag.ms=9")


def test_storage_info_and_health_name_invalid_settings_until_they_are_corrected(node):
    node.settings["authorizer.class.name"] = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
    node.settings["super.users"] = "User:ANONYMOUS"
    node.settings["metadata.log.max.record.bytes.between.snapshots"] = 1
    records = [
        option(TOPIC, "t", "segment.bytes", "1000000"),
        option(TOPIC, "t", "cleanup.policy", "archive"),
        option(BROKER, "", "log.retention.ms", "-2"),
        option(BROKER, "1", "listener.name.a.plain.sasl.jaas.config", "s3cret"),
        option(GROUP, "it's ours", "consumer.session.timeout.ms", "long"),
        foreign_metadata.connection_quota("gateway", 5),
        foreign_metadata.denial("User:eve", "t.*", pattern_type=9),
    ]
    restart_with(node, *records)
    ottla(node, "config", "set", "--topic", "t", "retention.ms=-1")
    wait_until(lambda: any(b"archive" in file.read_bytes() for file in node.data.glob("*/*.checkpoint")))

    (problem,) = ottla_json(node, "cluster", "health", code=None)["problems"]
    assert (problem["problem"], problem["count"]) == ("invalid_setting", len(records))
    info = ottla(None, "storage", "info", "--data-dir", node.data, code=1).stderr
    for said in (info, node.log.read_text()):
        assert "segment.bytes=1000000 of topic t" in said
        assert "s3cret" not in said

    for line in info.splitlines():
        command = shlex.split(line.partition("To correct it: ottla ")[2])
        ottla(node, *command, *(["--yes"] if command[0] == "acl" else []))
    wait_until(lambda: ottla_json(node, "cluster", "health", code=None)["ok"])
    assert not ottla(None, "storage", "info", "--data-dir", node.data).stderr


def test_weakened_durability_is_said_wherever_it_is_set(node):
    assert "weakens" not in node.log.read_text()
    ottla(node, "config", "set", "--topic", "t", "flush.messages=2")
    ottla(node, "config", "set", "--all-brokers", "unclean.leader.election.enable=true")
    node.stop()
    node.settings["log.flush.interval.messages"] = 10000
    node.start()

    info = ottla(None, "storage", "info", "--data-dir", node.data, "-D", "log.flush.interval.messages=10000")
    for setting in (
        "log.flush.interval.messages=10000 (set by the command line)",
        "flush.messages (set for topic t)",
        "unclean.leader.election.enable (set for all brokers)",
    ):
        line = f"{setting} weakens durability"
        assert line in info.stderr
        wait_until(lambda line=line: line in node.log.read_text())


@pytest.mark.parametrize("sign", ["-Dbroker.id=2", "-Doffsets.topic.replication.factor=3", "--cluster-id=old"])
def test_one_of_several_brokers_of_a_zookeeper_begins_no_cluster(tmp_path, sign):
    data = tmp_path / "data"
    flags = ["--listen", "127.0.0.1:0", "--data-dir", data, "-Dzookeeper.connect=localhost:2181"]

    assert "ZooKeeper" in ottla(None, "serve", *flags, sign, code=78).stderr
    assert not data.exists()


@pytest.mark.parametrize(("name", "value"), [("zookeeper.connect", "localhost:2181"), ("min.insync.replicas", 2)])
def test_a_node_that_may_be_meant_to_have_peers_starts_and_health_warns(keep, tmp_path, name, value):
    node = keep(brokers.Ottla(tmp_path / "node", {name: value})).start()

    (warning,) = ottla_json(node, "cluster", "health")["warnings"]
    assert name in warning


def test_a_broker_describes_its_id_under_the_old_name_too(node):
    assert described(node, "--broker", 1, "broker.id", "node.id") == {"broker.id": "1", "node.id": "1"}


def test_a_share_group_is_described_within_the_bounds_of_the_broker(node):
    restart_with(node, option(GROUP, "g", "share.delivery.count.limit", "20"))

    assert described(node, "--group", "g") == {"share.delivery.count.limit": "10"}


def test_a_registry_under_the_key_of_another_program_is_not_ignored_in_silence(node):
    key = "value.converter.schema.registry.url"
    command = ["schema", "list", "-X", f"{key}=http://registry.test"]

    assert f"{key} has no effect" in ottla(node, *command).stderr
    assert key not in ottla(node, *command, "-X", "schema.registry.url=").stderr


def test_health_warns_of_a_former_single_node_whose_options_name_other_controllers(new_broker):
    node = new_broker().start()
    node.stop()

    node.settings |= {"process.roles": "broker", "controller.quorum.voters": f"9@127.0.0.1:{brokers.free_port()}"}
    [warning] = ottla_json(node.start(), "cluster", "health")["warnings"]
    assert "has not joined the controllers of its options" in warning
