"""How much of a quota a queue delivers, and how much it downloads from the store."""

import subprocess
import tempfile
import time

import brokers
import shares
from clusters import ask, wait_until
from commands import BINARY, metric, ottla
from confluent_kafka import Producer

RATE = 200_000
MEMBERS = 8
PARTITIONS = 8
EARLIEST_LOCAL = -4
DOWNLOADED = "kafka_server_brokertopicmetrics_remotefetchbytes_total"


def fill(node: brokers.Ottla, name: str, partitions: int, each: int, record_bytes: int) -> None:
    """A topic with batches of up to 1 MB, and a share group of the same name."""
    shares.create_topic(node, name, partitions, {"retention.ms": "-1"})
    shares.reset(node, name, name, partitions=partitions)
    producer = Producer({"bootstrap.servers": node.address, "linger.ms": 1000})
    for partition in range(partitions):
        for _ in range(each):
            producer.produce(name, b"x" * record_bytes, partition=partition)
        producer.flush()


def share_of_quota(node: brokers.Ottla) -> float:
    """Of the values that were printed, without the ten seconds that a full bucket holds."""
    count = 15_000
    fill(node, "limited", 1, count, 1000)
    entity = [{"entity_type": "client-id", "entity_name": "limited"}]
    ask(node, "AlterClientQuotas", 1, {"entries": [{"entity": entity, "ops": [{"key": "consumer_byte_rate", "value": float(RATE)}]}]})

    command = [BINARY, "consume", "limited", "-g", "limited", "--share", "-e", "-f", "%o\n", "-X", "client.id=limited", "-b", node.address]
    with tempfile.TemporaryFile("a+") as printed:
        began = time.monotonic()
        members = [subprocess.Popen(command, stdout=printed) for _ in range(MEMBERS)]
        assert [member.wait(300) for member in members] == [0] * MEMBERS
        seconds = time.monotonic() - began

        printed.seek(0)
        assert sorted(map(int, printed)) == list(range(count)), "each record is delivered once"
    return (count * 1000 - 10 * RATE) / seconds / RATE


def local_starts(node: brokers.Ottla) -> set[int]:
    partitions = [{"partition_index": index, "timestamp": EARLIEST_LOCAL} for index in range(PARTITIONS)]
    response = ask(node, "ListOffsets", 8, {"replica_id": -1, "topics": [{"name": "tiered", "partitions": partitions}]})
    return {partition["offset"] for partition in response["topics"][0]["partitions"]}


def downloaded_mb(node: brokers.Ottla) -> list[float]:
    """By a consumer and by a queue, each with an empty cache."""
    each = 75_000
    fill(node, "tiered", PARTITIONS, each, 100)
    ottla(node, "config", "set", "--topic", "tiered", "remote.storage.enable=true", "local.retention.ms=1000")
    wait_until(lambda: local_starts(node) == {each}, 120)

    figures = []
    for group in ([], ["-g", "tiered", "--share"]):
        node.stop()
        assert len(ottla(node.start(), "consume", "tiered", "-e", "-f", ".", *group).stdout) == PARTITIONS * each
        figures.append(metric(node, DOWNLOADED) / 1e6)
    return figures


def main() -> None:
    with tempfile.TemporaryDirectory() as store:
        options = {"object.store.url": f"file://{store}", "object.store.cache.bytes": "32MiB", "log.retention.check.interval.ms": "500"}
        node = brokers.Ottla(tempfile.mkdtemp(), options | {"http.listener": "127.0.0.1:0"})
        try:
            print(f"{MEMBERS} members deliver {share_of_quota(node.start()):.0%} of their quota")
            consumer, queue = downloaded_mb(node)
            print(f"a consumer downloads {consumer:.0f} MB, and a queue {queue:.0f} MB: {queue / consumer:.2f}x")
        finally:
            node.discard()


if __name__ == "__main__":
    main()
