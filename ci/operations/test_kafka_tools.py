"""Called by the name of one of Kafka's tools, the binary prints what that tool prints.

Both run against the same broker. A command that changes something runs twice, on names of the same length.
"""

import re
import subprocess
from concurrent.futures import ThreadPoolExecutor

import kafka_jars
import pytest
from clusters import wait_until
from commands import BINARY, ottla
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
