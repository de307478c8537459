"""The cut-over and the standby of docs/migrate.md, as they are written, from three brokers of Kafka with quotas.

Only the addresses are replaced. A node of Ottla stands in for the source's schema registry.
"""

import json
import os
import re
import shlex
import subprocess
import threading
import time
from collections import Counter

import brokers
import pytest
import schema_registry
from clusters import wait_until
from commands import BINARY, ottla
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from engines.programs import Program
from mirrors import SECONDS_MAX, Mirror
from secure import SecureCluster

from . import sources, topics

PAGE = (brokers.ROOT / "docs/migrate.md").read_text()
ORDERS = SerializationContext("orders", MessageField.VALUE)
KB = 1000


def commands_of(text):
    return re.findall(r"^ {4,}(ottla .*)$", text, re.MULTILINE)


def section(title):
    return re.search(rf"^#+ {title}\n(.*?)^#", PAGE, re.MULTILINE | re.DOTALL)[1]


class Steps:
    """The numbered steps of a section. A test must take all, in their order."""

    def __init__(self, title):
        self.left = re.split(r"^\d\. ", section(title), flags=re.MULTILINE)[1:]

    def take(self, words):
        """Returns the commands of the next step, whose text must say what the test does."""
        step = self.left.pop(0)
        assert words in step
        return commands_of(step)


class Shell(Mirror):
    """Runs the lines of the manual against the copy."""

    def __init__(self, directory, copy, replaced):
        self.directory = directory
        self.replaced = replaced
        self.log = directory / "mirror.log"
        self.log.touch()
        self.environment = os.environ | {"XDG_CONFIG_HOME": str(directory), "OTTLA_BROKERS": copy.address}
        self.connection = []
        self.process = None

    def words(self, line):
        return [BINARY, *(self.replaced.get(word, word) for word in shlex.split(line)[1:])]

    def attempt(self, line):
        options = {"env": self.environment, "cwd": self.directory, "stdin": subprocess.DEVNULL}
        return subprocess.run(self.words(line), **options, capture_output=True, text=True, timeout=600, check=False)

    def do(self, line):
        done = self.attempt(line)
        assert done.returncode == 0, f"{line}:\n{done.stdout}{done.stderr}\n{self.printed()[-3000:]}"
        return done.stderr

    def repeat_until_content(self, line):
        self.wait_until(line, lambda: self.attempt(line).returncode == 0)
        return self.attempt(line).stderr

    def serve(self, line):
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(self.words(line), env=self.environment, stdout=log, stderr=log)


class Billing(threading.Thread):
    """A plain consumer, which decodes the orders and adds their numbers to `billed`."""

    def __init__(self, cluster, registry, billed):
        super().__init__(daemon=True)
        options = {"auto_offset_reset": "earliest", "topic_metadata_refresh_interval_ms": 1000}
        self.consumer = topics.consumer(cluster, "billing", **options)
        self.decode = AvroDeserializer(SchemaRegistryClient({"url": registry}))
        self.billed = billed
        self.stopping = threading.Event()
        self.start()

    def run(self):
        self.consumer.subscribe(["orders"])
        while not self.stopping.is_set():
            if messages := [message for message in self.consumer.consume(100, 0.2) if not message.error()]:
                self.consumer.commit(asynchronous=False)
                self.billed += [self.decode(message.value(), ORDERS)["number"] for message in messages]
        self.consumer.close()

    def stop(self):
        self.stopping.set()
        self.join(SECONDS_MAX)


class Shop:
    """A producer with a schema, a plain consumer, and Kafka Streams counting words exactly once."""

    def __init__(self, directory):
        self.streams = Program(directory, "streams", "WordCount", log_level="warn")
        self.state = directory / "state"
        self.billing = None
        self.fields = ["number"]
        self.partitions = 2
        self.orders = 0
        self.words = Counter()
        self.billed = []
        self.delivery_errors = []

    def start_producer(self, cluster, registry):
        self.producer = topics.producer(cluster, message_timeout_ms=900_000, topic_metadata_refresh_interval_ms=1000)
        self.registry = SchemaRegistryClient({"url": registry})

    def start_consumers(self, cluster, registry):
        self.billing = Billing(cluster, registry, self.billed)
        settings = {
            "bootstrap.servers": cluster.address,
            "application.id": "word-count",
            "state.dir": self.state,
            "processing.guarantee": "exactly_once_v2",
            "statestore.cache.max.bytes": 0,
            "commit.interval.ms": 1000,
            "repartition.purge.interval.ms": 1000,
            "consumer.session.timeout.ms": 15_000,
            "producer.transaction.timeout.ms": 60_000,
        }
        self.streams.start(*(f"{key}={value}" for key, value in settings.items()))

    def produce(self):
        """Does not wait for the acknowledgements."""
        fields = [{"name": name, "type": "int", "default": 0} for name in self.fields]
        encode = AvroSerializer(self.registry, json.dumps({"type": "record", "name": "Order", "fields": fields}))
        for number in range(self.orders, self.orders + 30):
            order = encode(dict.fromkeys(self.fields, number), ORDERS)
            self.producer.produce("orders", order, partition=number % self.partitions, on_delivery=self.on_delivery)
            line = f"all w{number % 7}"
            self.producer.produce("lines", line)
            self.words.update(line.split())
        self.orders += 30

    def on_delivery(self, error, _):
        if error:
            self.delivery_errors.append(error)

    def sell(self):
        self.produce()
        assert self.producer.flush(SECONDS_MAX) == 0
        assert self.delivery_errors == []

    def check_each_result_exists_once(self, cluster):
        def counts():
            return sorted((record.key.decode(), int(record.value)) for record in topics.records(cluster, "counts"))

        expected = sorted((word, n + 1) for word, count in self.words.items() for n in range(count))
        self.streams.wait_for("all counts", lambda: time.sleep(1) or set(expected) <= set(counts()), 600)
        wait_until(lambda: len(set(self.billed)) == self.orders, SECONDS_MAX)
        assert counts() == expected
        assert sorted(self.billed) == list(range(self.orders))

    def discard(self):
        self.streams.kill()
        if self.billing:
            self.billing.stopping.set()


class Scene:
    """The shop runs at the source, and the profile of the manual exists."""

    def __init__(self, keep, directory):
        options = sources.SECURE_OPTIONS | {"min.insync.replicas": 2, "broker.session.timeout.ms": 60_000}
        self.source = keep(SecureCluster(["kafka"] * 3, options)).start()
        login = sources.password_login("SASL_SSL", "SCRAM-SHA-512", sources.USER, sources.PASSWORD)
        login |= sources.trust(self.source)
        sources.add_consumer(sources.Source(self.source, self.source.at("BOTH"), login))
        sources.allow(self.source, sources.USER, "describe-configs", "--topic", "orders")
        quotas = [f"consumer_byte_rate={100 * KB}", "request_percentage=50"]
        ottla(self.source, "quota", "set", "--user", sources.USER, *quotas)

        with_registry = sources.OPTIONS | schema_registry.LISTENER
        self.old_registry = schema_registry.Registry(keep(brokers.Ottla(directory / "registry", with_registry)).start()).url
        self.copy = keep(brokers.Ottla(directory / "copy", with_registry)).start()
        self.new_registry = schema_registry.Registry(self.copy).url

        for topic, partitions in {"orders": 2, "lines": 2, "counts": 2, "scratch": 1, "archive": 1}.items():
            topics.create(self.source, topic, partitions)
        # It has more than the quota admits at once.
        topics.send(topics.producer(self.source, batch_num_messages=1), "archive", [os.urandom(50 * KB)] * 30)

        self.shop = keep(Shop(directory))
        self.shop.start_producer(self.source, self.old_registry)
        self.shop.start_consumers(self.source, self.old_registry)
        self.shop.sell()
        self.shop.check_each_result_exists_once(self.source)

        (directory / "old.properties").write_text("".join(f"{key}={value}\n" for key, value in login.items()))
        replaced = {
            "kafka.example.com:9096": self.source.at("BOTH"),
            "http://registry.example.com:8081": self.old_registry,
            "0.0.0.0:9464": f"127.0.0.1:{brokers.free_port()}",
        }
        self.shell = keep(Shell(directory, self.copy, replaced))
        create_profile, self.run = commands_of(section("Mirror a managed Kafka"))
        self.shell.do(create_profile)

    def add_schema(self):
        self.shop.fields.append(f"field{len(self.shop.fields)}")
        self.shop.sell()

    def change_topics(self):
        ottla(self.source, "topic", "delete", "scratch", "--yes")
        topics.write(self.source, topics.create(self.source, "refunds"), range(10))
        ottla(self.source, "config", "set", "--topic", "orders", "retention.ms=30d", "segment.ms=1d")

        ottla(self.source, "topic", "alter", "orders", "--partitions", 3)
        wait_until(lambda: len(self.shop.producer.list_topics("orders", 60).topics["orders"].partitions) == 3)
        self.shop.partitions = 3
        self.shop.sell()

    def options_have_arrived(self):
        described = ottla(self.copy, "topic", "describe", "orders").stdout.split()
        return {"retention.ms=2592000000", "segment.ms=86400000"} <= set(described)

    def check_copy(self):
        self.shop.sell()
        self.shop.check_each_result_exists_once(self.copy)
        assert topics.numbers(topics.records(self.copy, "refunds")) == list(range(10))
        assert self.options_have_arrived()
        assert "a quota of the source slows the copy" in self.shell.printed()


@pytest.fixture
def scene(java, keep, tmp_path):
    return Scene(keep, tmp_path)


def test_the_cut_over(scene):
    shell, shop, steps = scene.shell, scene.shop, Steps("Cut over")
    shell.serve(scene.run)

    [import_schemas] = steps.take("Create the users")
    shell.do(import_schemas)
    scene.add_schema()

    status, verify = steps.take("Wait until `status` exits with 0")
    assert "groups with offsets here: billing, word-count" in shell.repeat_until_content(status)
    assert "values of orders name schemas that this cluster's registry lacks" in shell.do(verify)
    scene.change_topics()
    scene.add_schema()

    import_schemas, status = steps.take("Stop the producers, let the workers of queues finish their jobs, and stop the consumers")
    # The programs stop in the middle of this work.
    shop.sell()
    shop.billing.stop()
    shop.streams.stop()
    shell.do(import_schemas)
    shell.wait_until("the new partition", lambda: "more partitions at the source" not in shell.repeat_until_content(status))

    assert steps.take("Restart the programs that only produce") == []
    shop.start_producer(scene.copy, scene.new_registry)
    shop.produce()

    [promote] = steps.take("Promote, while `run` still runs")
    assert "scratch: the source has no such topic any more" in shell.do(promote)

    [delete_notes] = steps.take("Restart all programs that consume")
    shop.start_consumers(scene.copy, scene.new_registry)
    shell.stop()
    shell.do(delete_notes)

    assert steps.left == []
    scene.check_copy()


def test_the_standby_and_its_failover(scene):
    shell, shop, steps = scene.shell, scene.shop, Steps("A standby cluster")

    [run] = steps.take("Keep `run` running")
    shell.serve(run)

    import_schemas, status = steps.take("Let a timer import the schemas")
    for change in (shop.sell, scene.add_schema, scene.change_topics):
        change()
        shell.do(import_schemas)
        assert "registry lacks" not in shell.repeat_until_content(status)

    # Work after the last round would be repeated, as the manual says.
    shop.check_each_result_exists_once(scene.source)
    idle_since = time.monotonic()

    def has_had_round():
        idle_ms = (time.monotonic() - idle_since) * 1000
        ages = {row["topic"]: row["round_age_ms"] for row in shell.rows("status", code=None)}
        return all(ages.get(topic) is not None and ages[topic] < idle_ms for topic in ("orders", "refunds"))

    shell.wait_until("a round", has_had_round)
    shell.wait_until("the options", scene.options_have_arrived)

    [fail_over] = steps.take("When the source is lost, fail over, and restart the clients")
    shop.billing.stop()
    shop.streams.kill()
    for node in scene.source.nodes.values():
        node.kill()
    shell.do(fail_over)
    shop.start_producer(scene.copy, scene.new_registry)
    shop.start_consumers(scene.copy, scene.new_registry)

    assert steps.left == []
    scene.check_copy()
