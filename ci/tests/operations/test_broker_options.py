"""`cordoned.log.dirs` and `log.cleaner.threads` on real processes."""

import pytest
from clusters import ask, partitions, wait_until
from commands import ottla

from .conftest import unique
from .test_event_log import DELETE, SET, alter

BROKER, INVALID_REPLICA_ASSIGNMENT, INVALID_REQUEST = 4, 39, 42
CORDONED = "cordoned.log.dirs"


def create_on(node, name, replicas):
    assignments = [{"partition_index": 0, "broker_ids": replicas}]
    topic = {"name": name, "num_partitions": -1, "replication_factor": -1, "assignments": assignments}
    return ask(node, "CreateTopics", 4, {"topics": [topic], "timeout_ms": 9000})["topics"][0]["error_code"]


@pytest.mark.parametrize("by_name", [False, True])
def test_a_cordoned_broker_gets_no_new_replica_until_it_is_uncordoned(cluster, by_name):
    node, topic = cluster.nodes[3], unique("cordon")
    assert alter(node, BROKER, "3", CORDONED, SET, str(node.data) if by_name else "*") == 0
    try:
        wait_until(lambda: create_on(node, unique("probe"), [3]) == INVALID_REPLICA_ASSIGNMENT)
        ottla(node, "topic", "create", topic, "-p", 9, "-r", 2)
        assert {id for each in partitions(node, topic).values() for id in each["replica_nodes"]} == {1, 2}
        moves = [{"name": topic, "partitions": [{"partition_index": 0, "replicas": [1, 3]}]}]
        [moved] = ask(node, "AlterPartitionReassignments", 0, {"topics": moves})["responses"][0]["partitions"]
        assert moved["error_code"] == INVALID_REPLICA_ASSIGNMENT
    finally:
        assert alter(node, BROKER, "3", CORDONED, DELETE, None) == 0
        wait_until(lambda: create_on(node, unique("probe"), [3]) == 0)


def with_two_directories(new_broker, settings):
    node = new_broker()
    first, second = node.directory / "a", node.directory / "b"
    node.settings = {key: value.format(first=first) for key, value in settings.items()}
    node.data = f"{first},{second}"
    return node, first, second


def test_a_cordoned_directory_takes_no_new_log(new_broker):
    node, first, second = with_two_directories(new_broker, {CORDONED: "{first}"})
    ottla(node.start(), "topic", "create", "t", "-p", 4)
    assert (len(list(first.glob("t-*"))), len(list(second.glob("t-*")))) == (0, 4)
    described = ask(node, "DescribeLogDirs", 5, {"topics": None})["results"]
    assert {each["log_dir"]: each["is_cordoned"] for each in described} == {str(first): True, str(second): False}
    move = {"dirs": [{"path": str(first), "topics": [{"name": "t", "partitions": [0]}]}]}
    [moved] = ask(node, "AlterReplicaLogDirs", 1, move)["results"][0]["partitions"]
    assert moved["error_code"] == INVALID_REPLICA_ASSIGNMENT


@pytest.mark.parametrize(("resource", "value"), [("1", "/no/such/directory"), ("1", "*,/a"), ("", "*")])
def test_a_wrong_cordon_is_refused_as_kafka_does(broker, kafka, resource, value):
    codes = [alter(node, BROKER, resource, CORDONED, SET, value) for node in (broker, kafka)]
    assert codes == [INVALID_REQUEST] * 2


def test_a_cordon_of_an_unknown_directory_stops_the_start(new_broker):
    with pytest.raises(RuntimeError, match=r"(?s)ended with 78.*Missing entries : /no/such"):
        new_broker({CORDONED: "/no/such"}).start()


def test_two_cleaner_threads_compact_two_logs_at_once(new_broker):
    node = new_broker({"log.cleaner.enable": "false"}).start()
    ottla(node, "topic", "create", "t", "-p", 2, "-c", "cleanup.policy=compact", "-c", "segment.ms=1")
    records = "".join(f"k:{'v' * 1000}\n" for _ in range(100))
    for partition in (0, 1, 0, 1):
        ottla(node, "produce", "t", "-p", partition, "-K", ":", stdin=records)
    node.stop()
    # At this speed no cleaning ends during the test, so a second one begins only on another thread.
    slow = {"log.cleaner.io.max.bytes.per.second": 2, "log.cleaner.backoff.ms": 50}
    node.settings = {"log.cleaner.threads": 2, **slow}
    node.start()
    # A log is in this checkpoint from the beginning of its first cleaning.
    checkpoint = node.data / "cleaner-offset-checkpoint"
    wait_until(lambda: checkpoint.exists() and checkpoint.read_text().count("\nt ") == 2)
