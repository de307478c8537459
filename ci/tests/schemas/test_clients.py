"""Real clients of the registry read each other's records on three nodes. Every topic validates its payloads."""

import json
import shutil
import tempfile
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace

import pytest
from clusters import Cluster, leaders, wait_until
from commands import flags, ottla
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.schema_registry import header_schema_id_serializer
from lifetimes import running
from schema_registry import LISTENER, Registry, java_command

from .samples import AVRO_MONEY, SAMPLES, avro_order, order
from .serializers import Program, Python, Record, Refused, Topic, go_command, node_command

# Who speaks Confluent's format for a sample. Flink has only Avro. KafkaJS's Protobuf has a test of its own.
CLIENTS = {"AVRO": ["python", "go", "node", "java"], "JSON": ["python", "go", "node"], "PROTOBUF": ["python", "go"]}
VALIDATION = {"confluent.value.schema.validation": "true", "schema.validation.mode": "payload"}


@pytest.fixture(scope="module")
def cluster():
    yield from running(Cluster(tempfile.mkdtemp(prefix="schemas-"), ["ottla"] * 3, options=LISTENER))


@pytest.fixture(scope="module")
def flink(java):
    with closing(Program(java_command("FlinkSerializer.java"))) as program:
        yield program


@pytest.fixture(scope="module")
def kafkajs():
    if not shutil.which("npm"):
        pytest.skip("npm is not installed")
    with closing(Program(node_command())) as program:
        yield program


@pytest.fixture(scope="module")
def franz_go():
    if not shutil.which("go"):
        pytest.skip("go is not installed")
    with closing(Program(go_command())) as program:
        yield program


@pytest.fixture(params=["without-go", "with-go"])
def clients(request, protoc, kafkajs, flink):
    """The core leaves Go out, because its first build costs more than all these tests."""
    go = {"go": request.getfixturevalue("franz_go")} if request.param == "with-go" else {}
    return {"python": Python(), "node": kafkajs, "java": flink, **go}


def new_topic(cluster, sample):
    """Registers what the sample refers to. The sample itself is left to the clients."""
    name = f"orders-{uuid.uuid4().hex[:8]}"
    ottla(cluster, "topic", "create", name, "-p", 1, "-r", 3, *flags("-c", VALIDATION))
    cluster.wait_until_in_sync(name)

    for subject, text in sample.imports.items():
        body = {"schemaType": sample.format, "schema": text}
        status, answer = Registry(cluster.nodes[1]).call("POST", f"/subjects/{subject}/versions", body)
        assert status == 200, answer
    return Topic(name, sample, [Registry(node).url for node in cluster.nodes.values()])


def produce(cluster, topic, records):
    """The error code of each record, or None."""
    producer = Producer({"bootstrap.servers": cluster.address, "enable.idempotence": True, "log_level": 0})
    codes = []

    def on_delivery(error, _):
        codes.append(error and error.code())

    for record in records:
        producer.produce(topic.name, record.value, headers=record.headers, on_delivery=on_delivery)
    assert producer.flush(120) == 0
    return codes


def consume(cluster, topic, count):
    options = {"bootstrap.servers": cluster.address, "group.id": "unused", "enable.auto.commit": False, "log_level": 0}
    with closing(Consumer(options | {"fetch.wait.max.ms": 50})) as consumer:
        consumer.assign([TopicPartition(topic.name, 0, 0)])
        messages = consumer.consume(count, 120)

    assert [message.error() for message in messages] == [None] * count
    return [Record(message.value(), message.headers() or []) for message in messages]


def produce_by_command(cluster, topic, value):
    message = ["--message", "shop.Order"] if topic.sample.message_index else []
    ottla(cluster, "produce", topic.name, "--schema", *message, stdin=json.dumps(value) + "\n")


def consume_by_command(cluster, topic, *arguments):
    printed = ottla(cluster, "consume", topic.name, "-e", "--decode", *arguments).stdout
    return [json.loads(line) for line in printed.splitlines()]


def schema_id(record):
    return int.from_bytes(record.value[1:5])


def repeated(call, *arguments):
    """Repeats a call while the registry is unavailable, as an application does. A refusal is final."""
    deadline = time.monotonic() + 120
    while True:
        try:
            return call(*arguments)
        except Refused as refusal:
            if (refusal.status is not None and refusal.status < 500) or time.monotonic() > deadline:
                raise
        time.sleep(0.2)


@pytest.mark.parametrize(
    ("clients", "kind"),
    [
        *(("without-go", kind) for kind in ("avro-reference", "json-reference", "protobuf-second-message")),
        *(("with-go", kind) for kind in SAMPLES),
    ],
    indirect=["clients"],
)
def test_clients_and_commands_read_each_others_records(cluster, clients, kind):
    topic = new_topic(cluster, SAMPLES[kind])
    names = [name for name in CLIENTS[topic.sample.format] if name in clients]

    written = [clients[name].serialize(topic, order(name)) for name in names]
    assert produce(cluster, topic, written) == [None] * len(names)
    produce_by_command(cluster, topic, order("ottla", total=7))

    expected = [*map(order, names), order("ottla", total=7)]
    records = consume(cluster, topic, len(expected))
    for name in names:
        assert [clients[name].deserialize(topic, record) for record in records] == expected, name
    assert consume_by_command(cluster, topic) == expected
    assert consume_by_command(cluster, topic, "--where", "value.total > 100") == expected[:-1]

    # Each client spells the schema in its own way. Flink writes references inline, which makes another schema.
    spellings = [record for name, record in zip(names, written) if (name, kind) != ("java", "avro-reference")]
    assert len(set(map(schema_id, spellings))) == 1


@pytest.mark.parametrize("kind", ["protobuf", "protobuf-reference"])
def test_the_protobuf_of_kafkajs_is_read_although_it_names_no_message(cluster, protoc, kafkajs, kind):
    topic = new_topic(cluster, SAMPLES[kind])

    written = [kafkajs.serialize(topic, order("node")), Python().serialize(topic, order("python"))]
    assert schema_id(written[0]) == schema_id(written[1])
    assert produce(cluster, topic, written) == [None, None]
    produce_by_command(cluster, topic, order("ottla"))

    expected = [order("node"), order("python"), order("ottla")]
    assert [kafkajs.deserialize(topic, record) for record in consume(cluster, topic, 3)] == expected
    assert consume_by_command(cluster, topic) == expected


@pytest.mark.parametrize("kind", ["avro-reference", "json", "protobuf-second-message"])
def test_a_header_can_name_the_schema_by_its_guid(cluster, protoc, kind):
    topic = new_topic(cluster, SAMPLES[kind])
    client = Python({"schema.id.serializer": header_schema_id_serializer})

    assert produce(cluster, topic, [client.serialize(topic, order("python"))]) == [None]

    [record] = consume(cluster, topic, 1)
    assert [(name, value[0]) for name, value in record.headers] == [("__value_schema_id", 1)]
    assert client.deserialize(topic, record) == order("python")
    assert consume_by_command(cluster, topic) == [order("python")]


def test_each_client_is_told_which_field_is_not_compatible(cluster, clients):
    topic = new_topic(cluster, SAMPLES["avro"])
    clients["python"].serialize(topic, order("python"))
    changed = replace(topic, sample=replace(topic.sample, text=avro_order(AVRO_MONEY, coupon="string")))

    for name, client in clients.items():
        with pytest.raises(Refused, match="^409: .*coupon"):
            client.serialize(changed, order(name) | {"coupon": "spring"})


def test_a_topic_refuses_records_that_do_not_fit_its_subject(cluster):
    topic = new_topic(cluster, SAMPLES["avro"])
    valid = Python().serialize(topic, order("python"))
    foreign = Python().serialize(new_topic(cluster, SAMPLES["json"]), order("python"))

    for invalid in (Record(b"plain text"), foreign, Record(valid.value[:-1])):
        assert produce(cluster, topic, [invalid]) == [KafkaError.INVALID_RECORD], invalid

    assert produce(cluster, topic, [valid]) == [None]
    assert consume_by_command(cluster, topic) == [order("python")]


def test_clients_go_on_while_the_leader_of_the_registry_is_killed(cluster, clients):
    topic = new_topic(cluster, SAMPLES["avro"])
    before = [client.serialize(topic, order(name)) for name, client in clients.items()]
    assert produce(cluster, topic, before) == [None] * len(clients)

    # Those that take several URLs try the dead node first.
    cluster.wait_until_in_sync("_schemas")
    leader = cluster.nodes[leaders(cluster.nodes[1], "_schemas")[0]]
    survivors = [node for node in cluster.nodes.values() if node is not leader]
    topic = replace(topic, registry_urls=[Registry(node).url for node in [leader, *survivors]])

    def write_a_new_version(name):
        """Its description alone makes it a new one."""
        schema = json.loads(topic.sample.text) | {"doc": f"By {name}."}
        own = replace(topic, sample=replace(topic.sample, text=json.dumps(schema)))
        record = repeated(clients[name].serialize, own, order(name, total=7))
        assert produce(cluster, topic, [record]) == [None]
        return record

    leader.kill()
    try:
        with ThreadPoolExecutor() as pool:
            after = list(pool.map(write_a_new_version, clients))
        assert len(set(map(schema_id, before + after))) == 1 + len(clients)

        expected = {record.value: order(name) for name, record in zip(clients, before)}
        expected |= {record.value: order(name, total=7) for name, record in zip(clients, after)}
        records = consume(cluster, topic, len(expected))
        values = [expected.pop(record.value) for record in records]
        for name, client in clients.items():
            assert [client.deserialize(topic, record) for record in records] == values, name
        assert consume_by_command(cluster, topic) == values
    finally:
        cluster.start().wait_until_in_sync(topic.name)

    # The node has missed these versions, and repeated requests have added none.
    path = f"/subjects/{topic.name}-value/versions"
    wait_until(lambda: Registry(leader).call("GET", path)[0] < 500)
    assert Registry(leader).call("GET", path) == (200, list(range(1, len(clients) + 2)))
