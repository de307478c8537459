"""Groups and transactions are kept in Kafka's records: its tools decode them, and each broker goes on with the other's."""

import batches
import kafka_jars
from clusters import ask, wait_until
from .conftest import create_topic, run_tool
from .test_transactions import read
from .test_way_back import made, started_on  # noqa: F401 (a fixture)

TOPIC = "moved"
# Of a consumer, to no topic.
SUBSCRIPTION = bytes.fromhex("0000" "00000000" "ffffffff")
ENDS = {"committed": True, "aborted": False, "open": None}


def succeed(broker, api, version, **body):
    """Asks until the response has no error: coordinators load, and transactions end."""

    def has_error(value):
        if isinstance(value, dict):
            return value.get("error_code") or has_error(list(value.values()))
        return isinstance(value, list) and any(map(has_error, value))

    responses = []
    wait_until(lambda: responses.append(ask(broker, api, version, body)) or not has_error(responses[-1]))
    return responses[-1]


def offsets(offset):
    return [{"name": TOPIC, "partitions": [{"partition_index": 0, "committed_offset": offset, "committed_metadata": "m"}]}]


def write(broker):
    """A group of each protocol, and a transaction of each outcome. Returns the producer of the open one."""
    for key_type in (0, 1):
        succeed(broker, "FindCoordinator", 1, key="any", key_type=key_type)
    classic, patience = {"group_id": f"{broker.kind}-classic"}, {"rebalance_timeout_ms": 600_000}
    succeed(broker, "OffsetCommit", 8, **classic, topics=offsets(1))
    protocols = {"protocol_type": "consumer", "protocols": [{"name": "range", "metadata": SUBSCRIPTION}]}
    joined = succeed(broker, "JoinGroup", 5, **classic, **patience, **protocols, session_timeout_ms=600_000, group_instance_id="i")
    member = {"member_id": joined["member_id"]}
    succeed(broker, "SyncGroup", 3, **classic, **member, generation_id=1, assignments=[member | {"assignment": SUBSCRIPTION}])
    consumer = {"group_id": f"{broker.kind}-consumer", "member_id": "m", "subscribed_topic_names": [TOPIC]}
    succeed(broker, "ConsumerGroupHeartbeat", 1, **consumer, **patience, topic_partitions=[])
    for offset, (end, committed) in enumerate(ENDS.items(), 2):
        id = {"transactional_id": f"{broker.kind}-{end}"}
        begun = succeed(broker, "InitProducerId", 4, **id, transaction_timeout_ms=600_000)
        producer = id | {"producer_id": begun["producer_id"], "producer_epoch": begun["producer_epoch"]}
        sender = {"producer_id": begun["producer_id"], "epoch": begun["producer_epoch"], "sequence": 0}
        records = batches.batch([end.encode()], attributes=16, **sender)
        data = [{"name": TOPIC, "partition_data": [{"index": 0, "records": records}]}]
        succeed(broker, "Produce", 12, **id, acks=-1, timeout_ms=10_000, topic_data=data)
        succeed(broker, "TxnOffsetCommit", 5, **producer, **classic, topics=offsets(offset))
        if committed is not None:
            finish(broker, producer, committed)
    return producer


def finish(broker, producer, committed):
    """The second request is answered without an error once the markers are written."""
    for _ in range(2):
        succeed(broker, "EndTxn", 5, **producer, committed=committed)


def described(broker, writer):
    transactions = succeed(broker, "DescribeTransactions", 0, transactional_ids=[f"{writer}-{end}" for end in ENDS])
    for transaction in transactions["transaction_states"]:
        transaction["topics"].sort(key=str)
    return {
        "classic": succeed(broker, "DescribeGroups", 5, groups=[f"{writer}-classic"]),
        "consumer": succeed(broker, "ConsumerGroupDescribe", 1, group_ids=[f"{writer}-consumer"]),
        "offsets": succeed(broker, "OffsetFetch", 5, group_id=f"{writer}-classic", topics=None)["topics"][0]["partitions"],
        "transactions": transactions,
    }


def new(new_broker):
    broker = new_broker({"offsets.topic.num.partitions": 1, "transaction.state.log.num.partitions": 1}, kind="ottla").start()
    create_topic(broker, name=TOPIC, retention_ms=-1)
    return broker


def test_kafka_takes_over_groups_and_transactions_and_hands_them_back(new_broker, java, made):
    broker = new(new_broker)
    for successor in ("kafka", "ottla"):
        writer, producer = broker.kind, write(broker)
        before = described(broker, writer)
        assert before["offsets"][0]["committed_offset"] == 2
        broker.stop()
        broker = started_on(successor, broker.directory, made)
        assert described(broker, writer) == before
        finish(broker, producer, True)
        assert described(broker, writer)["offsets"][0]["committed_offset"] == 4
    assert read(broker, TOPIC, 4) == ["committed", "open"] * 2


def test_tools_decode_the_records(new_broker, java):
    broker = new(new_broker)
    write(broker)
    for topic, decoder, expected in [
        ("__consumer_offsets", "--offsets-decoder", ['"groupId":"ottla-consumer"', '"protocol":"range"', '"offset":4']),
        ("__transaction_state", "--transaction-log-decoder", ['"transactionalId":"ottla-open"', '"transactionStatus":5']),
    ]:
        dumped = kafka_jars.tool("dump-log", decoder, "--files", next(broker.data.glob(f"{topic}-0/*.log")))
        assert all(part in dumped.stdout for part in expected) and "Error" not in dumped.stdout + dumped.stderr, dumped
    for topic, formatter, expected in [
        ("__consumer_offsets", "Offsets", '"offset":1'),
        ("__consumer_offsets", "GroupMetadata", '"groupInstanceId":"i"'),
        ("__transaction_state", "TransactionLog", '"transactionalId":"ottla-committed"'),
    ]:
        options = ["--topic", topic, "--partition", 0, "--offset", 0, "--max-messages", 4]
        formatter = f"org.apache.kafka.tools.consumer.{formatter}MessageFormatter"
        assert expected in run_tool(broker, "console-consumer", *options, "--formatter", formatter)
