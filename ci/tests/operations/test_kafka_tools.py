"""Called by the name of one of Kafka's tools, the binary prints what that tool prints.

Both run against the same broker. A command that changes something runs twice, on names of the same length.
"""

import json
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor

import kafka_jars
import pytest
from clusters import wait_until
from commands import BINARY, ottla, rows
from confluent_kafka import Consumer

OPTIONS = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
    "group.initial.rebalance.delay.ms": 0,
}


@pytest.fixture(scope="module")
def target(new_broker, java):
    return new_broker(OPTIONS).start()


def plain(done, name):
    """Java's tools print an error with a stack trace, and their sets in any order."""
    text = re.sub(r"TopicId: \S+", "TopicId", done.stdout.replace(name, "NAME"))
    lines = [line.rstrip() for line in text.splitlines() if not re.match(r"\tat |Caused by|\t\.\.\.|\[20|.* is deprecated", line)]
    return done.returncode, sorted(lines)


def compare(target, tool, script):
    """Each line of the script is the flags of one call; ` < ` gives it an input."""

    def run(name, command):
        results = []
        for line in script.strip().splitlines():
            flags, _, stdin = line.strip().replace("NAME", name).partition(" < ")
            called, *flags = flags.split() if tool is None else [tool, *flags.split()]
            arguments = command(called, "--bootstrap-server", target.address, *flags)
            done = subprocess.run(arguments, check=False, input=stdin.replace("\\n", "\n"), capture_output=True, text=True, timeout=120)
            results.append((line.strip(), plain(done, name)))
        return results

    with ThreadPoolExecutor() as pool:
        theirs = pool.submit(run, "java", kafka_jars.tool_command)
        ours = run("rust", lambda name, *flags: [BINARY, f"kafka-{name}", *flags])
    assert [(one, other[1]) for one, other in zip(ours, theirs.result()) if one != other] == []
    assert sum(bool(lines) for _, (_, lines) in ours) > len(ours) / 3


def both(tool, *flags, ignored="$^"):
    """The exit code and the output of one call of our tool, and of Kafka's."""
    calls = [ottla(None, f"kafka-{tool}", *flags, code=None), kafka_jars.tool(tool, *flags)]
    return [f"{done.returncode}\n{re.sub(ignored, '', done.stdout)}" for done in calls]


def test_kafka_topics(target):
    script = """
    --create --topic NAME-t --partitions 2 --replication-factor 1 --config retention.ms=5000
    --create --topic NAME-t
    --create --topic NAME-t --if-not-exists
    --create --topic NAME_u.v --replica-assignment 1,1
    --create --topic NAME-w --replication-factor 3
    --list --topic NAME.*
    --alter --topic NAME-t --partitions 3
    --describe --topic NAME-t
    --describe --topic NAME.* --topics-with-overrides
    --describe --under-replicated-partitions
    --describe --topic NAME-t --at-min-isr-partitions
    --describe --topic NAME-x
    --delete --topic NAME-t
    --delete --topic NAME-t --if-exists
    """
    compare(target, "topics", script)


def test_kafka_configs(target):
    ottla(target, "topic", "create", "java-c", "rust-c")
    script = """
    --alter --topic NAME-c --add-config retention.ms=5000,cleanup.policy=[compact,delete]
    --alter --entity-type topics --entity-name NAME-c --delete-config retention.ms
    --describe --topic NAME-c
    --describe --topic NAME-c --all
    --alter --topic NAME-c --add-config retention.ms=soon
    --alter --user NAME --add-config producer_byte_rate=1024
    --alter --user NAME --add-config SCRAM-SHA-256=[password=secret]
    --describe --user NAME
    --alter --user NAME --client app --add-config consumer_byte_rate=2048
    --describe --entity-type users --entity-name NAME --entity-type clients
    --describe --entity-type brokers --entity-default
    --describe --broker 1
    """
    compare(target, "configs", script)


def test_kafka_acls(target):
    script = """
    --add --allow-principal User:NAME --operation Read --operation Write --topic NAME-a
    --add --deny-principal User:NAME --deny-host 10.0.0.1 --operation All --topic NAME- --resource-pattern-type prefixed
    --add --allow-principal User:NAME --consumer --topic NAME-b --group NAME
    --list --topic NAME-a
    --list --topic NAME-a --resource-pattern-type match
    --list --principal User:NAME
    --remove --force --allow-principal User:NAME --operation Write --topic NAME-a
    --list --topic NAME-a
    --remove --force --topic NAME-a
    """
    compare(target, "acls", script)


def test_the_console_tools_and_kafka_consumer_groups(target):
    ottla(target, "topic", "create", "java-r", "rust-r")
    script = r"""
    console-producer --topic NAME-r --reader-property parse.key=true --reader-property key.separator=: < a:1\nb:2\n
    console-producer --topic NAME-r --compression-codec zstd < 3\n\n4
    console-consumer --topic NAME-r --from-beginning --max-messages 5 --formatter-property print.key=true --formatter-property print.offset=true
    console-consumer --topic NAME-r --partition 0 --offset 1 --max-messages 1 --property print.partition=true --property print.headers=true
    console-consumer --topic NAME-r --group NAME --from-beginning --max-messages 2
    consumer-groups --describe --group NAME
    consumer-groups --describe --group NAME --state
    consumer-groups --reset-offsets --group NAME --topic NAME-r --shift-by 1 --dry-run
    consumer-groups --reset-offsets --group NAME --all-topics --to-earliest --execute
    consumer-groups --reset-offsets --group NAME --all-topics --to-latest --dry-run --export
    consumer-groups --delete-offsets --group NAME --topic NAME-r
    consumer-groups --delete --group NAME
    """
    compare(target, None, script)


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_kafka_consumer_groups_with_a_member(target, protocol):
    ottla(target, "topic", "create", protocol, "-p", 2)
    member = Consumer({"bootstrap.servers": target.address, "group.id": protocol, "group.protocol": protocol})
    member.subscribe([protocol])
    wait_until(lambda: member.poll(0.05) or member.assignment())
    script = f"""
    --list
    --list --state --type
    --describe --group {protocol}
    --describe --group {protocol} --members --verbose
    --describe --group {protocol} --state --verbose
    """
    compare(target, "consumer-groups", script)
    member.close()


def test_kafka_get_offsets(target):
    ottla(target, "topic", "create", "offsets", "-p", 12)
    ottla(target, "produce", "offsets", "-p", 2, stdin="a\nb\n")
    script = """
    --topic off.*
    --topic offsets --partitions 1,2 --time 5
    --topic-partitions offsets:1-3,offsets:11- --time -2
    --topic absent
    """
    for flags in script.strip().splitlines():
        ours, theirs = both("get-offsets", "--bootstrap-server", target.address, *flags.split())
        assert ours == theirs


def test_kafka_reassign_partitions(target, tmp_path):
    ottla(target, "topic", "create", "moved", "-p", 2)
    [disk] = rows(target, "cluster", "disks")
    entries = [{"topic": "moved", "partition": index, "replicas": [1], "log_dirs": [path]} for index, path in enumerate(["any", disk["directory"]])]
    (tmp_path / "plan").write_text(json.dumps({"version": 1, "partitions": entries}))
    (tmp_path / "topics").write_text(json.dumps({"version": 1, "topics": [{"topic": "moved"}]}))
    script = f"""
    --generate --topics-to-move-json-file {tmp_path}/topics --broker-list 1
    --execute --reassignment-json-file {tmp_path}/plan --throttle 1000 --replica-alter-log-dirs-throttle 2000
    --list
    --verify --reassignment-json-file {tmp_path}/plan
    --cancel --reassignment-json-file {tmp_path}/plan --preserve-throttles
    """
    compare(target, "reassign-partitions", script)


def test_kafka_metadata_quorum_and_kafka_broker_api_versions(target):
    servers = ["--bootstrap-server", target.address]
    for view in ("--status", "--replication"):
        # Offsets and times advance between the two calls.
        ours, theirs = both("metadata-quorum", *servers, "describe", view, ignored=r"\b\d\d+ *")
        assert ours == theirs and "Leader" in ours

    # What is usable depends on the client.
    ours, theirs = both("broker-api-versions", *servers, ignored=r" \[usable: \d+\]|\w+(?=\(9[3-9]\))")
    assert ours == theirs and "Produce(0)" in ours


def test_kafka_storage(java, tmp_path):
    config = tmp_path / "server.properties"
    config.write_text(
        "process.roles=controller\nnode.id=1\nlisteners=CONTROLLER://localhost:9093\ncontroller.listener.names=CONTROLLER\n"
        f"controller.quorum.bootstrap.servers=localhost:9093\nlog.dirs={tmp_path}/data\n"
    )
    ours, theirs = both("storage", "info", "-c", config)
    assert ours == theirs and "Found problem:" in ours

    command = ["kafka-storage", "format", "--standalone", "-c", config, "-t", ottla(None, "kafka-storage", "random-uuid").stdout.strip()]
    ottla(None, *command)
    assert "already formatted" in ottla(None, *command, code=1).stderr
    ours, theirs = both("storage", "info", "-c", config)
    assert ours == theirs and "node.id=1" in ours


def test_the_formatter_of_offsets(new_broker, java):
    node = new_broker({"offsets.topic.num.partitions": 1}).start()
    ottla(node, "produce", "orders", stdin="a\nb\n")
    ottla(node, "consume", "orders", "-g", 'the "billing"', "-e")
    ottla(node, "group", "delete", 'the "billing"', "--yes")

    formatter = "org.apache.kafka.tools.consumer.OffsetsMessageFormatter"
    flags = ["--topic", "__consumer_offsets", "--from-beginning", "--timeout-ms", "8000", "--formatter", formatter]
    ours, kafkas = both("console-consumer", "--bootstrap-server", node.address, *flags, ignored="\n")
    assert ours == kafkas
    assert '"offset":2' in ours and '"value":null' in ours
