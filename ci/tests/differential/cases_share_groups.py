"""The members of share groups (KIP-932), and what operators do to their offsets."""

import batches
from clusters import wait_until

from .cases_consumer_groups import _enter, _group
from .cases_groups import _commit, _fetch, _heartbeat, _join


def _beat(peer, group, member, epoch, note, **more):
    return peer.ask("ShareGroupHeartbeat", 1, note, group_id=group, member_id=member, member_epoch=epoch, **more)


def _describe(peer, group, note):
    peer.every("ShareGroupDescribe", note, group_ids=[group], include_authorized_operations=True)


def _offsets(peer, group, note, topics=None):
    peer.every("DescribeShareGroupOffsets", note, groups=[{"group_id": group, "topics": topics}])


def _alter(peer, group, note, offsets):
    topics = [{"topic_name": name, "partitions": [{"partition_index": i, "start_offset": to} for i, to in it.items()]} for name, it in offsets.items()]
    peer.every("AlterShareGroupOffsets", note, group_id=group, topics=topics)


def _delete(peer, group, note, *topics):
    peer.every("DeleteShareGroupOffsets", note, group_id=group, topics=[{"topic_name": it} for it in topics])


def _first_member(peer, group, topic):
    epoch = _beat(peer, group, "a", 0, "joins", subscribed_topic_names=[topic], rack_id="rack")["member_epoch"]
    wait_until(lambda: peer.quietly("DescribeShareGroupOffsets", 0, groups=[{"group_id": group, "topics": None}])["groups"][0]["topics"])
    return _beat(peer, group, "a", epoch, "gets its partitions")["member_epoch"]


def share_members_come_and_go(peer):
    topic = peer.create()
    group = _group(peer)
    epoch = _first_member(peer, group, topic)
    _beat(peer, group, "b", 0, "shares the partition", subscribed_topic_names=[topic])
    _describe(peer, group, "with two")
    for sent, note in [(epoch, "follows"), (epoch, "lost that response"), (epoch - 1, "is too old"), (99, "is ahead")]:
        _beat(peer, group, "a", sent, note)
    _beat(peer, group, "a", 0, "joins again", subscribed_topic_names=[topic])
    _beat(peer, group, "a", epoch + 1, "wants another topic", subscribed_topic_names=["missing"])
    peer.record("listed", [it for it in peer.quietly("ListGroups", 5, types_filter=["Share"])["groups"] if it["group_id"] == group])
    _offsets(peer, group, "before a fetch")
    _alter(peer, group, "with members", {topic: {0: 0}})
    _delete(peer, group, "with members", topic)
    for member in "cab":
        peer.ask("DeleteGroups", 2, groups_names=[group])
        _beat(peer, group, member, -1, "leaves")
        _describe(peer, group, f"without {member}")
    _commit(peer, 9, group, topic)
    _fetch(peer, 9, group, [topic])
    _join(peer, 5, group)
    _heartbeat(peer, 4, group, "a", 1)
    _enter(peer, group, "a", topic)
    peer.ask("OffsetDelete", 0, group_id=group)
    peer.every("DescribeGroups", groups=[group])
    peer.ask("DeleteGroups", 2, "empty", groups_names=[group])
    _describe(peer, group, "deleted")


def share_requests_that_are_wrong(peer):
    topic = peer.create()
    group, classic = _group(peer), _group(peer, "classic")
    _commit(peer, 9, classic, topic)
    for epoch in (-2, -1, 0, 5):
        _beat(peer, group, "a", epoch, f"epoch {epoch}")
    for member in ("", " ", "m" * 37):
        _beat(peer, group, member, 0, f"member '{member}'", subscribed_topic_names=[topic])
    _beat(peer, group, "a", 0, "no topics", subscribed_topic_names=[])
    _beat(peer, group, "a", 0, "empty rack", subscribed_topic_names=[topic], rack_id="")
    _delete(peer, group, "no group", topic)
    for name, note in [("", "no name"), (classic, "classic")]:
        _beat(peer, name, "a", 0, note, subscribed_topic_names=[topic])
        _describe(peer, name, note)
        _alter(peer, name, note, {topic: {0: 0}})
        _delete(peer, name, note, topic)


def share_offsets_are_reset_and_deleted(peer):
    topic, other = peer.create(partitions=2), peer.create(peer.name("other"))
    peer.produce(9, topic, batches.batch([b"x"] * 10))
    _first_member(peer, _group(peer, "earlier"), other)
    group = _group(peer)
    _alter(peer, group, "creates the group", {topic: {0: 4, 7: 0}, "missing": {0: 0}})
    _offsets(peer, group, "all")
    _offsets(peer, group, "some", [{"topic_name": topic, "partitions": [0, 1]}, {"topic_name": "missing", "partitions": [0]}])
    _describe(peer, group, "after a reset")
    _alter(peer, group, "behind the end", {topic: {0: 99}})
    _offsets(peer, group, "behind the end")
    _delete(peer, group, "", topic, other, "missing")
    _offsets(peer, group, "deleted", [{"topic_name": topic, "partitions": [0]}])
