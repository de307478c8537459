"""Which fetches are answered at once, and which after their wait. What counts is whether each `waited`."""

import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from .cases_fetch import _fill
from .peer import TooSlow

WAIT_MS = 1000
UNKNOWN_ID = uuid.UUID(int=0x1234567890ABCDEF1234567890ABCDEF)
# By name without a session, by name, by id.
VERSIONS = (4, 11, 13, 18)


def _fetch(peer, version, note, asked, **more):
    """`asked` are (topic, partition, offset)."""
    topics = [
        {
            "topic": topic,
            "topic_id": UNKNOWN_ID if topic == "missing" else peer.topic_id(topic),
            "partitions": [{"partition": partition, "fetch_offset": offset, "partition_max_bytes": 100_000}],
        }
        for topic, partition, offset in asked
    ]
    body = {"max_wait_ms": WAIT_MS, "min_bytes": 1, "max_bytes": 100_000, "topics": topics, **more}
    return peer.ask("Fetch", version, note, **body)


def _in_session(peer, version, session, epoch, note, asked=(), forgotten=(), **more):
    gone = [{"topic": name, "topic_id": peer.topic_id(name), "partitions": [p]} for name, p in forgotten]
    more = {"session_id": session, "session_epoch": epoch, "forgotten_topics_data": gone, **more}
    return _fetch(peer, version, note, asked, **more).get("session_id", 0)


def _delete(peer, topic):
    peer.quietly("DeleteTopics", 4, topic_names=[topic], timeout_ms=10_000)
    peer.wait_until_gone(topic)


def _delete_records(peer, topic, offset):
    partitions = [{"partition_index": 0, "offset": offset}]
    peer.quietly("DeleteRecords", 2, timeout_ms=5000, topics=[{"name": topic, "partitions": partitions}])


def _fetch_beside(action, peer, version, note, asked, **more):
    """A fetch, and `action` while it waits. It means nothing if the action takes longer than the wait."""
    wait_ms = WAIT_MS * peer.slowness

    def act():
        time.sleep(0.3 * wait_ms / 1000)
        action()
        return time.monotonic()

    with ThreadPoolExecutor(1) as pool:
        deadline, done = time.monotonic() + 0.9 * wait_ms / 1000, pool.submit(act)
        _fetch(peer, version, note, asked, max_wait_ms=wait_ms, **more)
    if done.result() > deadline:
        raise TooSlow(f"{note}: that took longer than the {wait_ms} ms that the fetch waits")


def waits_only_for_what_may_come(peer):
    idle, full = peer.create(partitions=2), peer.create(peer.name("full"), retention_ms=-1)
    _fill(peer, full)
    for version in VERSIONS:
        _fetch(peer, version, "nothing", [])
        _fetch(peer, version, "an idle partition", [(idle, 0, 0)])
        _fetch(peer, version, "an unknown topic", [("missing", 0, 0)])
        _fetch(peer, version, "an unknown partition", [(idle, 7, 0)])
        _fetch(peer, version, "an unknown topic beside an idle one", [("missing", 0, 0), (idle, 0, 0)])
        _fetch(peer, version, "an unknown partition beside an idle one", [(idle, 7, 0), (full, 0, 10)])
        _fetch(peer, version, "an unknown topic beside records", [("missing", 0, 0), (full, 0, 0)])
        _fetch(peer, version, "out of range beside an idle one", [(idle, 0, 0), (full, 0, 99)])


def waits_for_the_minimum(peer):
    topic = peer.create(retention_ms=-1)
    _fill(peer, topic)
    for version in (11, 18):
        for least, most in ((0, 100_000), (-5, 100_000), (1, 0), (50_000, 100), (50_000, 100_000), (200_000, 100_000)):
            _fetch(peer, version, f"{least} to {most} bytes", [(topic, 0, 2)], min_bytes=least, max_bytes=most)
        _fetch(peer, version, "no time", [(topic, 0, 10)], max_wait_ms=0)
        _fetch(peer, version, "less than no time", [(topic, 0, 10)], max_wait_ms=-1)


def does_not_wait_in_a_closed_segment(peer):
    topic = peer.create(segment_ms=1000, retention_ms=-1)
    _fill(peer, topic)
    for offset in (0, 6, 8):
        _fetch(peer, 11, f"from {offset}", [(topic, 0, offset)], min_bytes=50_000)


def does_not_wait_with_an_epoch_that_is_not_right(peer):
    topic = peer.create(retention_ms=-1)
    _fill(peer, topic, 1)
    for field in ("current_leader_epoch", "last_fetched_epoch"):
        for epoch in (0, 5):
            wanted = {"partition": 0, "fetch_offset": 2, "partition_max_bytes": 1000, field: epoch}
            topics = [{"topic": topic, "partitions": [wanted]}]
            _fetch(peer, 12, f"{field} {epoch}", [], topics=topics)


def sessions_without_partitions_do_not_wait(peer):
    topic = peer.create(partitions=2)
    for version in (7, 12, 13, 18):
        session = _in_session(peer, version, 0, 0, "opened empty")
        _in_session(peer, version, session, 1, "still empty")
        _in_session(peer, version, session, 2, "empty, and closed by that")
        session = _in_session(peer, version, 0, 0, "opened", [(topic, 0, 0), (topic, 1, 0)], min_bytes=0)
        _in_session(peer, version, session, 1, "one left", forgotten=[(topic, 0)])
        _in_session(peer, version, session, 2, "none left", forgotten=[(topic, 1)])
        _in_session(peer, version, session, 3, "gone")
        session = _in_session(peer, version, 0, 0, "opened again", [(topic, 0, 0)], min_bytes=0)
        _in_session(peer, version, session, -1, "closed")
        _in_session(peer, version, session, 1, "gone again")
        session = _in_session(peer, version, 0, 0, "opened once more", [(topic, 0, 0)], min_bytes=0)
        _in_session(peer, version, session, -1, "closed with a partition", [(topic, 0, 0)])


def sessions_wait_beside_a_deleted_topic(peer):
    idle = peer.create()
    for version in (11, 13):
        going = peer.create(peer.name(f"going-{version}"))
        both = [(idle, 0, 0), (going, 0, 0)]
        session = _in_session(peer, version, 0, 0, "both", both)
        _delete(peer, going)
        _in_session(peer, version, session, 1, "deleted")
        _in_session(peer, version, session, 2, "still deleted")
        before = peer.topic_id(going)
        peer.create(going)
        _in_session(peer, version, session, 3, "made again")
        _in_session(peer, version, session, 4, "made again, again")
        made_again, peer.topic_ids[going] = peer.topic_ids[going], before
        _in_session(peer, version, session, 5, "forgotten", forgotten=[(going, 0)])
        peer.topic_ids[going] = made_again
        _in_session(peer, version, session, 6, "asked as what it is now", [(going, 0, 0)])


def sessions_tell_what_moved_after_their_wait(peer):
    topic = peer.create(retention_ms=-1)
    _fill(peer, topic)
    for version, start in ((11, 4), (13, 6)):
        session = _in_session(peer, version, 0, 0, "at the end", [(topic, 0, 10)])
        _in_session(peer, version, session, 1, "nothing new")
        _delete_records(peer, topic, start)
        _in_session(peer, version, session, 2, "the start moved")
        _in_session(peer, version, session, 3, "told already")


def what_happens_while_a_fetch_waits(peer):
    for version in (11, 13):
        topic, other = peer.create(peer.name(f"t-{version}"), retention_ms=-1), peer.create(peer.name(f"other-{version}"))
        _fill(peer, topic, 3)
        for note, action, asked, least in [
            ("its start passes", partial(_delete_records, peer, topic, 4), [(topic, 0, 2)], 50_000),
            ("its start moves below", partial(_delete_records, peer, topic, 5), [(topic, 0, 6)], 1),
            ("records come, too few", partial(_fill, peer, other, 1), [(topic, 0, 6), (other, 0, 0)], 50_000),
            ("records come", partial(_fill, peer, topic, 1), [(topic, 0, 6), (other, 0, 2)], 1),
            ("it is deleted", partial(_delete, peer, other), [(topic, 0, 8), (other, 0, 2)], 1),
        ]:
            _fetch_beside(action, peer, version, note, asked, min_bytes=least)
