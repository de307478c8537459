"""Small data directories and stores that the releases wrote, one archive for each format.

After a release, add its row to RELEASES, and write its archive with that release's binary:

    cd ci/tests && OTTLA_RELEASED=$(upgrade/build-release) ../python -m upgrade.formats FORMAT
"""

import json
import sys
import tarfile
import tempfile
import time
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import brokers
from clusters import wait_until
from commands import flags
from confluent_kafka import ConsumerGroupTopicPartitions, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, ConfigSource, NewTopic
from schema_registry import Registry

from . import builds, stored
from .builds import SECONDS_MAX

RELEASES = {1: "251fb75", 2: "e58b894", 3: "ed5bc17a", 4: "38fd6aaf", 5: "84778591", 6: "75f8418a", 7: "9036f201"}
# The first format that has each kind of data.
WITH_GROUPS = 2
WITH_STORE = 3
WITH_SCHEMAS = 4

RECORDS = 20
SCHEMA = {"type": "record", "name": "Order", "fields": [{"name": "id", "type": "long"}]}
A_CENTURY_MINUTES = 100 * 365 * 24 * 60

# What clients see, by the kind of data.
type Contents = dict[str, Any]


def archive_of(number: int) -> Path:
    return brokers.ROOT / f"tests/golden/format-{number}.tar.gz"


def options(number: int) -> dict[str, object]:
    """The options of a node with this format's data. Nothing expires, however old the archive gets."""
    found: dict[str, object] = {"log.retention.ms": -1}
    if number >= WITH_GROUPS:
        found |= builds.OPTIONS | {"offsets.retention.minutes": A_CENTURY_MINUTES}
    if number >= WITH_SCHEMAS:
        found["schema.registry.listener"] = "127.0.0.1:0"
    return found


def store_options(home: Path) -> dict[str, object]:
    return {"object.store.url": f"file://{home}/store", "backup.enable": "true"}


def groups_of(number: int) -> list[str]:
    """Each group is named like its protocol."""
    if number < WITH_GROUPS:
        return []
    return stored.PROTOCOLS if number >= WITH_STORE else ["classic"]


def contents(node: brokers.Ottla, number: int) -> Contents:
    """What clients see of the node, in types that JSON keeps."""
    admin = AdminClient(stored.client(node.address))
    topics = sorted(name for name in admin.list_topics(timeout=SECONDS_MAX).topics if not name.startswith("_"))

    def records(topic: str, isolation: str = "read_committed") -> list[str]:
        return [repr(record) for record in stored.read(node.address, topic, isolation)]

    found: Contents = {"records": {topic: records(topic) for topic in topics}}

    [described] = admin.describe_configs([ConfigResource(ConfigResource.Type.TOPIC, "records")]).values()
    entries = described.result(SECONDS_MAX).values()
    own_source = ConfigSource.DYNAMIC_TOPIC_CONFIG.value
    found["options"] = {entry.name: entry.value for entry in entries if entry.source == own_source}

    for group in groups_of(number):
        [listed] = admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)]).values()
        found[f"group {group}"] = [partition.offset for partition in listed.result(SECONDS_MAX).topic_partitions]
    if number >= WITH_GROUPS:
        found["uncommitted"] = records("transactions", "read_uncommitted")
    if number >= WITH_STORE:
        all_users = admin.describe_user_scram_credentials()
        assert isinstance(all_users, Future), "a request without names has one result"
        found["users"] = sorted(all_users.result(SECONDS_MAX))
    if number >= WITH_SCHEMAS:
        _, latest = Registry(node).call("GET", "/subjects/orders-value/versions/latest")
        found["schema"] = {key: latest[key] for key in ("id", "version", "schema")}
    return found


def write_records(address: str) -> None:
    admin = AdminClient(stored.client(address))
    topics = [NewTopic("records", 1, 1, config={"max.message.bytes": "3000000"}), NewTopic("trimmed", 1, 1)]
    stored.wait_for(admin.create_topics([*topics, NewTopic("deleted", 1, 1)]).values())
    stored.wait_for(admin.delete_topics(["deleted"]).values())

    records = [{"key": b"%d" % n, "value": b"%d " % n * 5, "headers": [("n", b"\xff")]} for n in range(RECORDS)]
    for codec in stored.CODECS:
        stored.send(Producer({**stored.client(address), "compression.type": codec}), "records", records)
    stored.send(Producer(stored.client(address)), "trimmed", records)
    stored.wait_for(admin.delete_records([TopicPartition("trimmed", 0, RECORDS // 2)]).values())


def write_transactions(address: str) -> None:
    admin = AdminClient(stored.client(address))
    stored.wait_for(admin.create_topics([NewTopic("transactions", 1, 1)]).values())

    producer = Producer({**stored.client(address), "transactional.id": "kept"})
    producer.init_transactions(SECONDS_MAX)
    for outcome, end in [(b"aborted", producer.abort_transaction), (b"committed", producer.commit_transaction)]:
        producer.begin_transaction()
        stored.send(producer, "transactions", [{"value": outcome}])
        end(SECONDS_MAX)

    # The markers are written after the response.
    wait_until(lambda: stored.values(address, "transactions") == [b"committed"], SECONDS_MAX)


def write_store(node: brokers.Ottla, home: Path) -> None:
    """Writes a user and a tiered topic, and waits until a restore point has all that the node has."""
    at = ("-b", node.address)
    tiered = {"remote.storage.enable": "true", "local.retention.ms": 1, "retention.ms": -1}
    builds.output(builds.RELEASED, "user", "add", "shop", "--password-stdin", *at, stdin="a long password\n")
    builds.output(builds.RELEASED, "topic", "create", "tiered", *flags("-c", tiered), *at)
    builds.output(builds.RELEASED, "produce", "tiered", *at, stdin="only\nin the\nstore\n")
    wait_until(lambda: not (node.data / "tiered-0/00000000000000000000.log").exists(), SECONDS_MAX)

    since_ms = time.time() * 1000

    def has_point() -> bool:
        listed = builds.output(builds.RELEASED, "backup", "list", "--from", f"file://{home}/store", "--json")
        return any(json.loads(line)["time_ms"] > since_ms for line in listed.splitlines())

    wait_until(has_point, SECONDS_MAX)


def write_archive(number: int, home: Path) -> None:
    """Fills a node of the release, kills it, and keeps its files with what clients saw."""
    settings = options(number)
    if number >= WITH_STORE:
        frequent = ["log.retention.check.interval.ms", "remote.log.manager.task.interval.ms"]
        settings |= store_options(home) | dict.fromkeys(frequent, 200) | {"backup.interval.ms": 2000}

    node = brokers.Ottla(home, settings, builds.RELEASED).start()
    try:
        write_records(node.address)
        for group in groups_of(number):
            stored.consume(node.address, group, RECORDS)
        if number >= WITH_GROUPS:
            write_transactions(node.address)
        if number >= WITH_SCHEMAS:
            status, answer = Registry(node).call("POST", "/subjects/orders-value/versions", {"schema": json.dumps(SCHEMA)})
            assert status == 200, answer
        if number >= WITH_STORE:
            write_store(node, home)
        (home / "contents.json").write_text(json.dumps(contents(node, number), indent=1))
    finally:
        node.kill()

    def is_kept(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
        """The reserves of the directory and of the store are only room, which a node makes again."""
        return None if ".ottla-reserve" in member.name or member.name == "store/reserve" else member

    with tarfile.open(archive_of(number), "w:gz") as archive:
        for name in ["contents.json", "data", *(["store"] if number >= WITH_STORE else [])]:
            archive.add(home / name, name, filter=is_kept)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        write_archive(int(sys.argv[1]), Path(directory))
