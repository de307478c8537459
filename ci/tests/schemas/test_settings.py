"""Confluent's serializers work with their ordinary settings, on a subject that a pipeline has registered with metadata."""

import json
import shutil
import uuid
from contextlib import closing

import pytest
from confluent_kafka.schema_registry import header_schema_id_serializer

from .samples import SAMPLES, order
from .serializers import Program, Python, Topic, go_command, node_command

METADATA = {"properties": {"major": "1"}, "tags": {"shop.Order.item": ["PII"]}}
SETTINGS = {
    "default": {},
    "no-registration": {"auto.register.schemas": False},
    "latest": {"auto.register.schemas": False, "use.latest.version": True},
    "latest-with-metadata": {"auto.register.schemas": False, "use.latest.with.metadata": {"major": "1"}},
}
IN_HEADER = "schema.id.serializer"


@pytest.fixture(scope="module")
def confluent_node():
    if not shutil.which("npm"):
        pytest.skip("npm is not installed")
    with closing(Program(node_command("confluent_node"))) as program:
        yield program


@pytest.fixture(scope="module")
def confluent_go():
    if not shutil.which("go"):
        pytest.skip("go is not installed")
    with closing(Program(go_command("confluent_go"))) as program:
        yield program


def registered(registry, kind):
    """A new topic, and the only version of its subject."""
    topic = Topic(f"orders-{uuid.uuid4().hex[:8]}", SAMPLES[kind], [registry.url])
    body = {"schemaType": topic.sample.format, "schema": topic.sample.text, "metadata": METADATA}
    status, entry = registry.call("POST", f"/subjects/{topic.name}-value/versions", body)
    assert status == 200, entry
    return topic, entry


def assert_names(registry, topic, entry, record, place):
    """The record names the version, and no other has been added."""
    if place == "header":
        [(name, header)] = record.headers
        assert (name, header[:17]) == ("__value_schema_id", b"\1" + uuid.UUID(entry["guid"]).bytes)
    else:
        assert record.value[:5] == b"\0" + entry["id"].to_bytes(4)
    assert registry.call("GET", f"/subjects/{topic.name}-value/versions") == (200, [1])


@pytest.mark.parametrize("place", ["prefix", "header"])
@pytest.mark.parametrize("setting", SETTINGS)
@pytest.mark.parametrize("kind", ["avro", "json", "protobuf"])
def test_python_finds_the_version(protoc, registry, kind, setting, place):
    topic, entry = registered(registry, kind)
    client = Python(SETTINGS[setting] | ({IN_HEADER: header_schema_id_serializer} if place == "header" else {}))

    record = client.serialize(topic, order("python"))
    assert_names(registry, topic, entry, record, place)
    assert client.deserialize(topic, record) == order("python")


# Without one of these settings it derives a schema of its own from the value.
@pytest.mark.parametrize("place", ["prefix", "header"])
@pytest.mark.parametrize("setting", ["latest", "latest-with-metadata"])
def test_node_finds_the_version(confluent_node, registry, setting, place):
    topic, entry = registered(registry, "avro")

    record = confluent_node.serialize(topic, order("node"), SETTINGS[setting] | {IN_HEADER: place == "header"})
    assert_names(registry, topic, entry, record, place)
    assert confluent_node.deserialize(topic, record) == Python().deserialize(topic, record) == order("node")


def test_node_registers_a_schema_and_then_only_looks_it_up(confluent_node, registry):
    topic = Topic(f"orders-{uuid.uuid4().hex[:8]}", SAMPLES["avro"], [registry.url])
    # Python refuses a value of fewer than six bytes, even if a header names its schema.
    value = {"item": "a kettle"}

    first = confluent_node.serialize(topic, value, {IN_HEADER: True})
    assert confluent_node.serialize(topic, value, {IN_HEADER: True, "auto.register.schemas": False}) == first
    assert Python().deserialize(topic, first) == value


@pytest.mark.parametrize("place", ["prefix", "header"])
@pytest.mark.parametrize("setting", ["latest", "latest-with-metadata"])
def test_go_finds_the_version(confluent_go, registry, setting, place):
    topic, entry = registered(registry, "avro")

    record = confluent_go.serialize(topic, order("go"), SETTINGS[setting] | {IN_HEADER: place == "header"})
    assert_names(registry, topic, entry, record, place)
    assert confluent_go.deserialize(topic, record) == Python().deserialize(topic, record) == order("go")


@pytest.mark.parametrize("place", ["prefix", "header"])
def test_go_registers_a_schema_and_then_only_looks_it_up(confluent_go, registry, place):
    topic = Topic(f"orders-{uuid.uuid4().hex[:8]}", SAMPLES["avro"], [registry.url])
    options = {IN_HEADER: place == "header"}

    first = confluent_go.serialize(topic, order("go"), options)
    assert confluent_go.serialize(topic, order("go"), options | SETTINGS["no-registration"]) == first

    _, entry = registry.call("GET", f"/subjects/{topic.name}-value/versions/1")
    assert_names(registry, topic, entry, first, place)
    assert confluent_go.deserialize(topic, first) == Python().deserialize(topic, first) == order("go")


def test_a_registration_as_java_8_sends_it_gets_all_that_its_header_needs(registry):
    """It sets no request header, and takes the GUID and the text from this response."""
    status, entry = registry.call("POST", "/subjects/java-value/versions?normalize=false", {"schema": SAMPLES["avro"].text})
    assert status == 200 and json.loads(entry["schema"])["name"] == "Order"

    status, found = registry.call("GET", f"/schemas/guids/{entry['guid']}")
    assert (status, found["schema"]) == (200, entry["schema"])
