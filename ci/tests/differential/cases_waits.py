"""What may wait: whether each broker answers at once or lets the time pass that the request gives it."""

from batches import batch

WAIT_MS = 1500


def fetches_that_wait(peer):
    topic = peer.create(partitions=2)
    peer.produce(9, topic, batch())
    for version in (4, 11, 18):
        waiting = {"max_wait_ms": WAIT_MS, "min_bytes": 1}
        peer.fetch(version, topic, note="something there", **waiting)
        peer.fetch(version, topic, note="nothing there", partition=1, **waiting)
        peer.fetch(version, topic, note="no such partition", partition=7, **waiting)
        peer.fetch(version, topic, note="past the end", offset=5, **waiting)
        peer.fetch(version, topic, note="less than wanted", max_wait_ms=WAIT_MS, min_bytes=100_000)


def writes_that_wait(peer):
    topic = peer.create()
    alone = peer.create(peer.name("alone"), min_insync_replicas=2)
    for acks in (-1, 1):
        for name in (topic, alone, "missing"):
            peer.produce(9, name, batch(), acks=acks, timeout_ms=WAIT_MS, note=f"acks={acks} {name}")


def changes_of_topics_that_wait(peer):
    def create(name, timeout_ms, note, **more):
        topics = [{"name": name, "num_partitions": 1, "replication_factor": 1}]
        peer.ask("CreateTopics", 7, note, topics=topics, timeout_ms=timeout_ms, **more)

    name = peer.name()
    create(name, WAIT_MS, "new")
    create(name, WAIT_MS, "again")
    create("b a d", WAIT_MS, "bad")
    create(peer.name("tried"), WAIT_MS, "tried", validate_only=True)
    peer.wait_until_serves(name)
    for count, note in ((3, "more"), (2, "fewer")):
        topics = [{"name": name, "count": count}]
        peer.ask("CreatePartitions", 3, note, topics=topics, timeout_ms=WAIT_MS)
    for offset, partition, note in ((0, 0, "none"), (9, 0, "past the end"), (0, 9, "no such partition")):
        topics = [{"name": name, "partitions": [{"partition_index": partition, "offset": offset}]}]
        peer.ask("DeleteRecords", 2, note, topics=topics, timeout_ms=WAIT_MS)
    for note in ("there", "gone"):
        peer.ask("DeleteTopics", 5, note, topic_names=[name], timeout_ms=WAIT_MS)
        peer.wait_until_gone(name)
