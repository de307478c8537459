"""Consumer groups with every client: who shares, who takes over, and where they go on."""

import re
import signal
import time
import uuid

import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

from clusters import wait_until
from .conftest import create_topic


@pytest.fixture
def group():
    return f"group-{uuid.uuid4().hex[:10]}"


def produce(broker, topic, count, partitions=1, start=0):
    producer = Producer({"bootstrap.servers": broker.address, "enable.idempotence": True})
    for i in range(start, start + count):
        producer.produce(topic, b"%d" % i, partition=i % partitions)
    assert producer.flush(30) == 0


@pytest.fixture
def member(broker):
    """Makes members of a group with librdkafka, and closes them."""
    made = []

    def make(topic, group, **config):
        config = {key.replace("_", "."): value for key, value in config.items()}
        defaults = {"group.id": group, "auto.offset.reset": "earliest"}
        if config.get("group.protocol") != "consumer":  # There the broker says it.
            defaults["session.timeout.ms"] = 6000
        made.append(Consumer({"bootstrap.servers": broker.address, **defaults, **config}))
        made[-1].subscribe([topic])
        return made[-1]

    yield make
    for consumer in made:
        consumer.close()


def read(consumers, count, seconds=40):
    """Values of `count` messages that these members get together."""
    values, deadline = [], time.monotonic() + seconds
    while len(values) < count:
        assert time.monotonic() < deadline, f"{len(values)} of {count} messages"
        for consumer in consumers:
            message = consumer.poll(0.05)
            if message is not None:
                assert not message.error(), message.error()
                values.append(int(message.value()))
    return values


def wait_until_shared(consumers, count, seconds=40):
    deadline = time.monotonic() + seconds
    while sum(len(consumer.assignment()) for consumer in consumers) != count or not all(
        consumer.assignment() for consumer in consumers
    ):
        assert time.monotonic() < deadline, [consumer.assignment() for consumer in consumers]
        for consumer in consumers:
            polled = consumer.poll(0.1 / len(consumers))
            # A member that joins while its group changes its protocol is told to join again.
            assert polled is None or polled.error().code() == KafkaError.REBALANCE_IN_PROGRESS, polled.error()


@pytest.mark.parametrize("strategy", ["range", "cooperative-sticky"])
def test_members_share_and_take_over(broker, new_topic, member, group, strategy):
    topic = new_topic(partitions=4)
    produce(broker, topic, 40, 4)
    config = {"partition_assignment_strategy": strategy}
    first = member(topic, group, **config)
    assert sorted(read([first], 40)) == list(range(40))
    second = member(topic, group, **config)
    wait_until_shared([first, second], 4)
    produce(broker, topic, 40, 4, start=40)
    assert sorted(read([first, second], 40)) == list(range(40, 80))
    second.close()
    produce(broker, topic, 40, 4, start=80)
    assert sorted(read([first], 40)) == list(range(80, 120))


def test_a_static_member_restarts_without_a_rebalance(broker, new_topic, member, group):
    topic = new_topic(partitions=2)
    config = {"session_timeout_ms": 20_000}
    stays = member(topic, group, group_instance_id="stays", **config)
    restarts = member(topic, group, group_instance_id="restarts", **config)
    wait_until_shared([stays, restarts], 2)
    had, kept = restarts.assignment(), stays.assignment()
    restarts.close()
    again = member(topic, group, group_instance_id="restarts", **config)
    wait_until_shared([stays, again], 2)
    assert again.assignment() == had and stays.assignment() == kept


def test_who_assigns_itself_its_partitions_commits_too(broker, topic, group):
    consumer = Consumer({"bootstrap.servers": broker.address, "group.id": group})
    # With an offset: librdkafka deadlocks if it resets one while it closes.
    consumer.assign([TopicPartition(topic, 0, 0)])
    consumer.commit(offsets=[TopicPartition(topic, 0, 42, "some words", 0)], asynchronous=False)
    [committed] = consumer.committed([TopicPartition(topic, 0)], 10)
    assert (committed.offset, committed.metadata) == (42, "some words")
    consumer.close()


@pytest.mark.parametrize("config", [{"session_timeout_ms": 30_000}, {"group_protocol": "consumer"}], ids=str)
def test_fifty_members(broker, new_topic, member, group, config):
    topic = new_topic(partitions=100)
    members = [member(topic, group, **config) for _ in range(50)]
    wait_until_shared(members, 100, seconds=90)
    assert {len(each.assignment()) for each in members} == {2}


def test_the_console_consumer_and_the_tool_for_groups(broker, new_topic, tool, member, group):
    topic = new_topic(partitions=2)
    produce(broker, topic, 10, 2)

    def consume(count):
        options = ["--max-messages", str(count), "--timeout-ms", "20000"]
        printed = tool("console-consumer", "--topic", topic, "--group", group, "--from-beginning", *options)
        return sorted(int(line) for line in printed.splitlines() if line.isdigit())

    def groups(*arguments):
        return tool("consumer-groups", *arguments)

    def lags():
        """Current offset, end and lag of each partition."""
        described = groups("--describe", "--group", group)
        return sorted(re.findall(rf"{group}\s+{topic}\s+(\d)\s+(\d+)\s+(\d+)\s+(\d+)", described))

    assert consume(10) == list(range(10))
    assert group in groups("--list").split()
    assert lags() == [("0", "5", "5", "0"), ("1", "5", "5", "0")]
    assert re.search(rf"{group}\s.*Empty\s+0", groups("--describe", "--group", group, "--state"))

    groups("--group", group, "--topic", topic, "--reset-offsets", "--to-offset", "2", "--execute")
    assert lags() == [("0", "2", "5", "3"), ("1", "2", "5", "3")]
    groups("--group", group, "--topic", f"{topic}:1", "--reset-offsets", "--shift-by", "2", "--execute")
    assert lags() == [("0", "2", "5", "3"), ("1", "4", "5", "1")]
    assert consume(4) == [4, 6, 8, 9]

    live = member(topic, group)
    wait_until_shared([live], 2)
    printed = groups("--describe", "--group", group, "--members", "--verbose")
    assert re.search(rf"{group}\s+rdkafka-\S+\s+/\S+\s+rdkafka\s+2\s+-\s+{topic}:0,1\s", printed), printed
    assert "The group is not empty" in groups("--delete", "--group", group)
    live.close()
    groups("--delete-offsets", "--group", group, "--topic", topic)
    assert lags() == []
    assert "successful" in groups("--delete", "--group", group)
    assert group not in groups("--list").split()


def test_offsets_are_reset_in_every_way(broker, topic, tool, group, tmp_path):
    """The record at offset n is 10 - n hours old."""
    producer, now = Producer({"bootstrap.servers": broker.address}), time.time()
    for offset in range(10):
        producer.produce(topic, b"", timestamp=int(now - (10 - offset) * 3600) * 1000)
    assert producer.flush(30) == 0
    (tmp_path / "offsets.csv").write_text(f"{topic},0,3\n")
    consumer = Consumer({"bootstrap.servers": broker.address, "group.id": group})
    for expected, *how in [
        (10, "--to-latest"),
        (0, "--to-earliest"),
        (8, "--by-duration", "PT2H30M"),
        (8, "--to-current"),
        (5, "--to-datetime", time.strftime("%Y-%m-%dT%H:%M:%S.000Z", time.gmtime(now - 5.5 * 3600))),
        (3, "--from-file", tmp_path / "offsets.csv"),
    ]:
        tool("consumer-groups", "--group", group, "--topic", topic, "--reset-offsets", *how, "--execute")
        assert consumer.committed([TopicPartition(topic, 0)], 10)[0].offset == expected, how
    changelog = create_topic(broker, name=f"{group}-store-changelog")
    tool("streams-application-reset", "--application-id", group, "--input-topics", topic)
    assert consumer.committed([TopicPartition(topic, 0)], 10)[0].offset == 0
    wait_until(lambda: changelog not in consumer.list_topics(timeout=10).topics)
    consumer.close()


def test_the_broker_assigns_in_the_newer_protocol(broker, new_topic, tool, member, group):
    topic = new_topic(partitions=4)
    produce(broker, topic, 40, 4)
    first = member(topic, group, group_protocol="consumer")
    assert sorted(read([first], 40)) == list(range(40))
    second = member(f"^{topic}$", group, group_protocol="consumer")
    wait_until_shared([first, second], 4)
    produce(broker, topic, 40, 4, start=40)
    assert sorted(read([first, second], 40)) == list(range(40, 80))
    state = tool("consumer-groups", "--describe", "--group", group, "--state")
    assert re.search(rf"{group}\s.*uniform\s+Stable\s+2", state), state
    assert re.search(rf"{group}\s+Consumer\s+consumer", tool("groups", "--list"))
    second.close()
    wait_until_shared([first], 4)
    first.close()

    produce(broker, topic, 20, 4, start=80)
    options = ["--command-property", "group.protocol=consumer", "--max-messages", "20", "--timeout-ms", "20000"]
    printed = tool("console-consumer", "--topic", topic, "--group", group, *options)
    assert sorted(int(line) for line in printed.splitlines() if line.isdigit()) == list(range(80, 100))

    of_group = ["--entity-type", "groups", "--entity-name", group]
    tool("configs", *of_group, "--alter", "--add-config", "consumer.session.timeout.ms=50000")
    assert "consumer.session.timeout.ms=50000" in tool("configs", *of_group, "--describe")


def test_a_group_changes_its_protocol_while_it_works(broker, new_topic, member, group):
    topic = new_topic(partitions=4)
    old, new = member(topic, group), member(topic, group, group_protocol="consumer")
    wait_until_shared([old, new], 4)
    produce(broker, topic, 20, 4)
    assert sorted(read([old, new], 20)) == list(range(20))
    old.close()
    wait_until_shared([new], 4)
    old = member(topic, group)
    wait_until_shared([old, new], 4)
    new.close()
    produce(broker, topic, 20, 4, start=20)
    assert sorted(read([old], 20)) == list(range(20, 40))


def test_a_broker_that_stalls_during_rebalances_leaves_no_member_without_its_share(new_broker):
    """librdkafka gives a heartbeat up after one interval, and its response may have had an assignment."""
    broker = new_broker({"offsets.topic.num.partitions": 1}, kind="ottla").start()
    topic = create_topic(broker, 12)
    config = {"bootstrap.servers": broker.address, "group.protocol": "consumer", "log_level": 0}
    consumers = []

    def poll(seconds):
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            for consumer in consumers:
                consumer.poll(0)
            time.sleep(0.02)

    def each_has_its_share():
        poll(0.1)
        return all(len(consumer.assignment()) == 4 for consumer in consumers)

    try:
        for _ in range(3):
            for number in range(8):
                consumers.append(Consumer(config | {"group.id": f"group-{number}"}))
                consumers[-1].subscribe([topic])

            for seconds_before_stall in (0.2, 0.4):
                poll(seconds_before_stall)
                broker.process.send_signal(signal.SIGSTOP)
                poll(1.3)
                broker.process.send_signal(signal.SIGCONT)

        wait_until(each_has_its_share, 120)
    finally:
        broker.process.send_signal(signal.SIGCONT)
        for consumer in consumers:
            consumer.close()
