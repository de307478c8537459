"""The delivery to share groups: sessions, locks, acknowledgements, dead letters, and the share coordinator."""

import base64
import uuid

import shares
from clusters import wait_until
from kafka.record import MemoryRecords
from shares import ACCEPT, GAP, REJECT, RELEASE, RENEW

from .cases_transactions import _begin, _end, _produce, _settle

VERSIONS = (1, 2)
UNKNOWN = uuid.UUID(int=7777)
SOON = {"max_wait_ms": 100}
RENEWS = {"is_renew_ack": True, "max_wait_ms": 0, "min_bytes": 0, "max_bytes": 0, "max_records": 0}


class _Member(shares.Member):
    def __init__(self, peer, topic, name="a", version=2):
        super().__init__(peer.broker, topic, peer.topic_id(topic), name, version)
        self.peer = peer

    def fetch(self, *ranges, **more):
        """Kafka does not always wake a fetch that waits, so one that only waits for news is repeated."""
        if ranges or {"max_wait_ms", "topics"} & set(more):
            return super().fetch(*ranges, **more)
        for _ in range(20):
            response = super().fetch(max_wait_ms=1000, **more)
            if response["error_code"] or any(it["error_code"] or it["acquired_records"] for it in shares.partitions_of(response)):
                break
        return response

    def fetches(self, note, *ranges, **more):
        self.peer.record(f"ShareFetch v{self.version} {note}", self.fetch(*ranges, **more))

    def gets(self, note, **more):
        """Only the offsets: Kafka names each one of a batch that was split."""
        runs = shares.acquired(self.fetch(**more))
        self.peer.record(f"ShareFetch v{self.version} {note}", {"acquired": runs})
        return runs

    def says(self, note, *ranges, **more):
        self.peer.record(f"ShareAcknowledge v{self.version} {note}", self.acknowledge(*ranges, **more))


def _queue(peer, *sizes, suffix="queue", options=None):
    """A topic with batches of these sizes, and a group of the same name at its start."""
    name = peer.name(suffix)
    if options:
        shares.configure(peer.broker, name, options)
    peer.create(name)
    # Kafka tells its coordinators of a topic after the topic serves, but before the next one does.
    peer.create(f"{name}-next")
    shares.produce(peer.broker, name, *sizes)
    shares.reset(peer.broker, name, name)
    return name


def records_are_locked_and_acknowledged(peer):
    for version in VERSIONS:
        topic = _queue(peer, *[10] * 6, suffix=f"v{version}")
        a, b = (_Member(peer, topic, name, version) for name in "ab")
        a.fetches("half a batch", max_records=5)
        b.fetches("in ranges", max_records=30, batch_size=15)
        b.fetches("one byte, and accepts", (10, 29, ACCEPT), max_bytes=1)
        a.says("releases", (0, 9, RELEASE))
        b.fetches("the released ones", max_records=10)
        b.says("one type each", (0, 3, ACCEPT, REJECT, RELEASE, GAP), (4, 9, ACCEPT))
        a.gets("old and new")
        a.fetches("nothing", **SOON)
        a.fetches("nothing, and accepts", (2, 2, ACCEPT), (50, 59, ACCEPT), **SOON)
        a.says("below the start", (0, 9, REJECT))
        b.says("closes", (30, 39, ACCEPT), share_session_epoch=-1)
        a.fetches("what the other held")
        a.connection.close()
        _Member(peer, topic, "c", version).gets("after a closed connection", max_records=10)


def acknowledgements_that_are_wrong(peer):
    for version in VERSIONS:
        topic = _queue(peer, 10, 10, suffix=f"v{version}")
        a, b = (_Member(peer, topic, name, version) for name in "ab")
        a.fetches("first", max_records=1)
        b.fetches("second")
        a.says("one", (9, 9, ACCEPT))
        for note, ranges in {
            "again": [(9, 9, ACCEPT)],
            "of another member": [(0, 3, ACCEPT), (10, 12, ACCEPT)],
            "beyond the window": [(0, 3, ACCEPT), (20, 2**63 - 1, ACCEPT)],
            "across its end": [(5, 25, ACCEPT)],
            "descending": [(4, 5, ACCEPT), (0, 1, ACCEPT)],
            "overlapping": [(0, 5, ACCEPT), (3, 7, ACCEPT)],
            "overlapping by one": [(0, 5, ACCEPT), (5, 7, ACCEPT)],
            "backwards": [(5, 3, ACCEPT)],
            "negative": [(-(2**63), 3, ACCEPT)],
            "no type": [(0, 1)],
            "too few types": [(0, 2, ACCEPT, ACCEPT)],
            "unknown type": [(0, 1, 9)],
            "renewal without notice": [(0, 1, RENEW)],
        }.items():
            a.says(note, *ranges)
            a.fetches(note, *ranges, max_wait_ms=0)
        a.says("all are still held", (0, 8, ACCEPT))
        a.partition = 9
        a.says("unknown partition", (0, 0, ACCEPT))
        a.topic_id = UNKNOWN
        a.says("unknown topic", (0, 0, ACCEPT))


def share_sessions_begin_and_end(peer):
    for version in VERSIONS:
        topic = _queue(peer, 3, suffix=f"v{version}")
        a = _Member(peer, topic, version=version)
        for note, more in {
            "no session": {"share_session_epoch": 3},
            "none to close": {"share_session_epoch": -1},
            "no group": {"group_id": None},
            "no member": {"member_id": None},
            "empty member": {"member_id": ""},
            "long member": {"member_id": "m" * 37},
            "acknowledges at once": {},
        }.items():
            a.fetches(note, (0, 0, ACCEPT), **more)
            a.says(note, (0, 0, ACCEPT), **more)
        a.fetches("opens")
        for epoch in (2, -2):
            a.fetches(f"epoch {epoch}", share_session_epoch=epoch)
            a.says(f"epoch {epoch}", share_session_epoch=epoch)
        a.epoch = 0
        a.fetches("replaces", **SOON)
        a.says("has kept its locks", (0, 2, RELEASE))
        a.fetches("forgets", topics=[], forgotten_topics_data=[{"topic_id": a.topic_id, "partitions": [0]}])
        a.fetches("adds")
        a.fetches("closes", (0, 2, ACCEPT), share_session_epoch=-1, **SOON)
        for field, value in (("group", peer.name("unknown")), ("topic_id", UNKNOWN), ("partition", 9)):
            lost = _Member(peer, topic, field, version)
            setattr(lost, field, value)
            lost.fetches(f"unknown {field}")


def exact_fetches_and_renewals(peer):
    for may_renew in ("true", "false"):
        topic = _queue(peer, 10, 10, suffix=may_renew, options={"share.renew.acknowledge.enable": may_renew, "share.record.lock.duration.ms": 50_000})
        a, b = (_Member(peer, topic, name) for name in "ab")
        a.fetches("exactly 4", max_records=4, share_acquire_mode=1)
        b.gets("exactly 9", max_records=9, share_acquire_mode=1)
        a.says(f"renews: {may_renew}", (0, 3, RENEW), is_renew_ack=True)
        a.fetches(f"renews: {may_renew}", (0, 1, RENEW, ACCEPT), **RENEWS)
        a.fetches("renews and fetches", (0, 0, RENEW), is_renew_ack=True)
        b.says("renews another's", (0, 0, RENEW), is_renew_ack=True)


def the_window_and_the_deliveries_are_limited(peer):
    a = _Member(peer, _queue(peer, 50, 50, 50, options={"share.partition.max.record.locks": 100}))
    a.fetches("a window")
    a.says("all but the first", (1, 99, ACCEPT))
    a.fetches("it is full", **SOON)
    a.fetches("it moves", (0, 0, ACCEPT))
    a = _Member(peer, _queue(peer, 16, suffix="poison"))
    for attempt in range(7):
        [(first, last, _)] = a.gets(f"attempt {attempt}")
        a.says("releases", (first, last, RELEASE))


def aborted_and_deleted_records_are_not_delivered(peer):
    topic = _queue(peer, 4, options={"share.isolation.level": "read_committed"})
    producer = _begin(peer, topic)
    for commits in (False, True):
        _produce(peer, 12, topic, topic, producer)
        producer = _end(peer, 5, topic, producer, commits)
        _settle(peer, topic)
    _produce(peer, 12, topic, topic, producer)
    a = _Member(peer, topic)

    # A response may end before the committed record, which is at offset 6, between two markers.
    offsets = set()
    while 6 not in offsets:
        runs = shares.acquired(a.fetch())
        assert runs, f"only {offsets} were delivered"
        offsets.update(offset for first, last, _ in runs for offset in range(first, last + 1))
    assert offsets - {5, 7} == {0, 1, 2, 3, 6}
    peer.record("ShareFetch v2 committed", {"acquired": sorted(offsets)})

    _end(peer, 5, topic, producer, False)
    topic = _queue(peer, 4, 4, suffix="deleted")
    peer.quietly("DeleteRecords", 2, topics=[{"name": topic, "partitions": [{"partition_index": 0, "offset": 6}]}], timeout_ms=10_000)
    _Member(peer, topic).gets("from the log start")


def dead_letters_say_where_they_come_from(peer):
    for copies in ("true", "false"):
        letters = peer.create(f"dlq.{peer.name(copies)}", errors_deadletterqueue_group_enable="true")
        options = {"errors.deadletterqueue.topic.name": letters, "errors.deadletterqueue.copy.record.enable": copies}
        a = _Member(peer, _queue(peer, 3, suffix=copies, options=options | {"share.delivery.count.limit": 2}))
        for count, answer in enumerate([(0, 2, ACCEPT, REJECT, RELEASE), (2, 2, RELEASE)], 1):
            a.gets(f"delivery {count}")
            a.says(f"delivery {count}", answer)
            peer.wait_until_end(letters, count)
        wanted = [{"topic": letters, "partitions": [{"partition": 0, "partition_max_bytes": 1 << 20}]}]
        [read] = shares.partitions_of(peer.quietly("Fetch", 12, topics=wanted))
        found = [it for batch in iter(MemoryRecords(read["records"]).next_batch, None) for it in batch]
        peer.record(f"Fetch v12 letters, copies: {copies}", {"letters": [[repr(it.value), *map(repr, it.headers)] for it in found]})


def the_share_coordinator_merges_and_fences(peer):
    topic = _queue(peer)
    known = peer.topic_id(topic)

    def body(topic_id=known, group_id=f"{topic}:own", **fields):
        return {"group_id": group_id, "topics": [{"topic_id": topic_id, "partitions": [{"partition": 0, **fields}]}]}

    def write(note, start, *ranges, **more):
        ranges = [dict(zip(("first_offset", "last_offset", "delivery_state", "delivery_count"), it, strict=True)) for it in ranges]
        fields = {"state_epoch": 3, "leader_epoch": 5, "start_offset": start, "delivery_complete_count": 4, "state_batches": ranges}
        peer.every("WriteShareGroupState", note, **body(**fields | more))

    def read(note):
        peer.every("ReadShareGroupStateSummary", note, **body())
        peer.every("ReadShareGroupState", note, **body(leader_epoch=5))

    key = f"{topic}:own:{base64.urlsafe_b64encode(known.bytes).decode().rstrip('=')}:0"
    wait_until(lambda: peer.quietly("ReadShareGroupStateSummary", 0, **body())["results"][0]["partitions"][0]["error_code"] == 0)
    for version in (5, 6):
        found = peer.quietly("FindCoordinator", version, key_type=2, coordinator_keys=[key, "g", "g:t:0", key + "x"])["coordinators"]
        peer.record(f"FindCoordinator v{version}", {"found": [(it["error_code"], it["node_id"]) for it in found]})
    read("no state")
    write("no state", 0)
    for epoch in (3, 2, -1):
        peer.every("InitializeShareGroupState", f"epoch {epoch}", **body(state_epoch=epoch, start_offset=-1))
    read("initialized")
    write("first", 10, (5, 19, 0, 2), (30, 39, 2, 1))
    write("overlaps", 12, (15, 24, 2, 1), (18, 18, 4, 2), (40, 41, 2, 1))
    write("late", 11, delivery_complete_count=9)
    read("merged")
    for field, epoch in (("leader_epoch", 4), ("state_epoch", 2), ("leader_epoch", -1), ("state_epoch", -1)):
        write(f"{field} {epoch}", 50, **{field: epoch})
    for epoch in (4, -1):
        peer.every("ReadShareGroupState", f"epoch {epoch}", **body(leader_epoch=epoch))
    peer.every("InitializeShareGroupState", "reset", **body(state_epoch=4, start_offset=7))
    read("reset")
    for note in ("once", "twice"):
        peer.every("DeleteShareGroupState", note, **body())
    read("deleted")
    for api in ("InitializeShareGroupState", "ReadShareGroupState", "WriteShareGroupState", "DeleteShareGroupState", "ReadShareGroupStateSummary"):
        for field, value in (("topic_id", UNKNOWN), ("partition", 9), ("partition", -1), ("group_id", "")):
            peer.every(api, f"{field} {value}", **body(**{field: value}))
        peer.every(api, "no partitions", group_id=topic, topics=[{"topic_id": known, "partitions": []}])
