"""The log tells what happened, and its levels change while the node runs."""

import json
import re

import pytest
from clusters import ask, leaders, partitions, wait_until
from commands import ottla
from confluent_kafka import Consumer

from .conftest import unique

LOGGER, SET, DELETE, APPEND = 8, 0, 1, 2


def lines(node):
    text = node.log.read_text()
    return [json.loads(line) for line in text[: text.rfind("\n") + 1].splitlines() if line.startswith("{")]


def logged(node, message, **fields):
    """Waits for a line with these fields, and returns it."""

    def found():
        return [line for line in lines(node) if line["message"] == message and fields.items() <= line.items()]

    wait_until(found)
    return found()[-1]


def test_a_topic_is_in_the_log_from_its_creation_to_its_deletion(broker):
    topic = unique("life")
    ottla(broker, "topic", "create", topic, "-p", 2)
    ask(broker, "CreatePartitions", 0, {"topics": [{"name": topic, "count": 3, "assignments": None}], "timeout_ms": 9000})
    assert alter(broker, 2, topic, "retention.ms", SET, "5000") == 0
    ottla(broker, "topic", "delete", topic, "--yes")
    assert logged(broker, "topic created", topic=topic)["to"] == "2 partitions, replication factor 1"
    logged(broker, "partitions added", topic=topic, to="3")
    logged(broker, "option changed", option=f"retention.ms of topic {topic}", to="5000")
    logged(broker, "topic deleted", topic=topic)


def test_every_survivor_tells_of_a_killed_broker_and_its_return(new_cluster):
    cluster = new_cluster().start()
    ottla(cluster, "topic", "create", "orders", "-p", 1, "-r", 3)
    ottla(cluster, "topic", "create", "wide", "-p", 300, "-r", 3)
    cluster.wait_until_in_sync("wide")
    victim = leaders(cluster.nodes[1], "orders")[0]
    survivors = [node for id, node in cluster.nodes.items() if id != victim]
    cluster.nodes[victim].kill()
    for node in survivors:
        logged(node, "broker fenced", broker=str(victim))
        change = logged(node, "leader changed", partition="orders-0", why=f"broker {victim} is fenced")
        assert change["from"] == str(victim)
        # The line is written before the node serves the new metadata.
        wait_until(lambda node=node, change=change: str(leaders(node, "orders")[0]) == change["to"])
        logged(node, "ISR shrank", partition="orders-0")
        assert logged(node, "ISR shrank", count=300)["partition"].startswith("wide-0, wide-1")
        assert len([line for line in lines(node) if "wide-" in line.get("partition", "")]) < 5
    wait_until(lambda: any(line["message"] == "cannot reach a controller" for node in survivors for line in lines(node)))
    cluster.start()
    logged(survivors[0], "broker registered", broker=str(victim), why="it has restarted")
    wait_until(lambda: len(partitions(survivors[0], "orders")[0]["isr_nodes"]) == 3)
    logged(survivors[0], "ISR expanded", why=f"broker {victim} has caught up")


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_rebalances_and_removed_members_are_logged(broker, protocol):
    topic, group = unique("read"), unique("group")
    ottla(broker, "topic", "create", topic)
    consumer = Consumer({"bootstrap.servers": broker.address, "group.id": group, "group.protocol": protocol})
    consumer.subscribe([topic])
    wait_until(lambda: consumer.poll(0.05) or consumer.assignment())
    consumer.close()
    member = logged(broker, "group rebalances", group=group, why="a member joined")["member"]
    assert logged(broker, "member removed from its group", group=group, member=member)["why"].startswith("it left")
    ask(broker, "DeleteGroups", 0, {"groups_names": [group]})
    logged(broker, "group deleted", group=group)


def join(node, group):
    protocols = [{"name": "any", "metadata": b""}]
    body = {"group_id": group, "session_timeout_ms": 100, "protocol_type": "any", "protocols": protocols}
    return ask(node, "JoinGroup", 0, body)["error_code"]


@pytest.mark.parametrize("log_format", ["plain", "human", "json"])
def test_a_hostile_name_stays_text_in_the_line_of_an_expired_session(new_broker, log_format):
    node = new_broker({"group.min.session.timeout.ms": 1, "group.initial.rebalance.delay.ms": 0})
    command = node.command
    node.command = lambda: [*command(), "--log-format", log_format]
    node.start()
    ask(node, "FindCoordinator", 0, {"key": "any"})
    wait_until(lambda: join(node, 'x"\nFORGED \x1b[2J\r') == 0)
    wait_until(lambda: "member removed from its group" in node.log.read_text())
    text = node.log.read_bytes().decode()
    assert "FORGED" in text
    assert not re.search(r"^FORGED|\x1b|\r", text, re.MULTILINE)


def alter(node, kind, resource, key, operation, value, validate_only=False):
    configs = [{"name": key, "config_operation": operation, "value": value}]
    resources = [{"resource_type": kind, "resource_name": resource, "configs": configs}]
    answer = ask(node, "IncrementalAlterConfigs", 1, {"resources": resources, "validate_only": validate_only})
    return answer["responses"][0]["error_code"]


def levels(node):
    resources = [{"resource_type": LOGGER, "resource_name": "1", "configuration_keys": None}]
    [result] = ask(node, "DescribeConfigs", 1, {"resources": resources})["results"]
    return {config["name"]: config["value"] for config in result["configs"]}


def test_levels_change_at_run_time(new_broker):
    node = new_broker().start()
    assert set(levels(node).values()) == {"INFO"}
    assert alter(node, LOGGER, "1", "root", SET, "ERROR", validate_only=True) == 0
    assert alter(node, LOGGER, "1", "state.change.logger", SET, "WARN") == 0
    assert alter(node, LOGGER, "1", "ottla.controller", SET, "DEBUG") == 0
    assert (levels(node)["root"], levels(node)["kafka.controller"]) == ("INFO", "DEBUG")
    ottla(node, "topic", "create", "quiet")
    logged(node, "decided", level="DEBUG")
    assert alter(node, LOGGER, "1", "state.change.logger", DELETE, None) == 0
    assert levels(node)["state.change.logger"] == "DEBUG"
    ottla(node, "topic", "create", "loud")
    logged(node, "topic created", topic="loud")
    assert [line for line in lines(node) if line.get("topic") == "quiet" and line["message"] == "topic created"] == []


@pytest.mark.parametrize(
    ("key", "operation", "value"),
    [("root", SET, "debug"), ("root", SET, None), ("root", DELETE, None), ("root", APPEND, "INFO"), ("no", SET, "INFO")],
)
def test_a_wrong_level_is_refused_as_kafka_does(broker, kafka, key, operation, value):
    code = alter(broker, LOGGER, "1", key, operation, value)
    assert code == alter(kafka, LOGGER, "1", key, operation, value) != 0
