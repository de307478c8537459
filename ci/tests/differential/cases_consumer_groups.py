"""Groups of the consumer protocol (KIP-848): heartbeats that are right and wrong, and what operators see."""

import time

from .cases_groups import _commit, _fetch, _heartbeat, _join, _wait_for_coordinator


def _group(peer, suffix="group"):
    _wait_for_coordinator(peer, peer.name(suffix))
    # Kafka tells its coordinator of a topic after the topic serves, but before the next one does.
    peer.create(peer.name(f"before-{suffix}"))
    return peer.name(suffix)


def _beat(peer, group, member, epoch, note, version=1, **more):
    return peer.ask("ConsumerGroupHeartbeat", version, note, group_id=group, member_id=member, member_epoch=epoch, **more)


def _enter(peer, group, member, topic, note="joins", **more):
    body = {"rebalance_timeout_ms": 60_000, "subscribed_topic_names": [topic], "topic_partitions": []}
    return _beat(peer, group, member, 0, note, **body | more)


def _describe(peer, group, note):
    peer.every("ConsumerGroupDescribe", note, group_ids=[group], include_authorized_operations=True)


def a_partition_moves_between_consumers(peer):
    topic = peer.create(partitions=2)
    for version in (0, 1):
        group, more = _group(peer, f"group-{version}"), {"version": version, "server_assignor": "range"}
        first = _enter(peer, group, "a", topic, instance_id="a", rack_id="rack", **more)
        old, both = first["member_epoch"], first["assignment"]["topic_partitions"]
        _beat(peer, group, "a", old, "has both", topic_partitions=both, **more)
        new = _enter(peer, group, "b", topic, "joins too", instance_id="b", **more)["member_epoch"]
        kept = _beat(peer, group, "a", old, "is to give one up", **more)["assignment"]["topic_partitions"]
        _beat(peer, group, "b", new, "waits", **more)
        _describe(peer, group, "meanwhile")
        _beat(peer, group, "a", old, "gave it up", topic_partitions=kept, **more)
        _beat(peer, group, "a", old, "lost that response", topic_partitions=kept, **more)
        _beat(peer, group, "a", old, "claims both", topic_partitions=both, **more)
        _beat(peer, group, "b", new, "gets it", **more)
        for partition in (0, 1):
            _commit(peer, 9, group, topic, note=f"late for {partition}", partition=partition, member="a", generation=old)
        _describe(peer, group, "stable")
        for member in "ab":
            _beat(peer, group, member, -1, "leaves", **more)
            _describe(peer, group, f"without {member}")
        peer.ask("DeleteGroups", 2, groups_names=[group])
        _describe(peer, group, "deleted")


def a_partition_that_its_consumer_does_not_report_moves_at_once(peer):
    topic, group, more = peer.create(partitions=2), _group(peer), {"server_assignor": "range"}
    old = _enter(peer, group, "a", topic, instance_id="a", **more)["member_epoch"]
    new = _enter(peer, group, "b", topic, "joins too", instance_id="b", **more)["member_epoch"]

    _beat(peer, group, "a", old, "has nothing yet", topic_partitions=[], **more)
    _beat(peer, group, "b", new, "gets one", **more)
    _describe(peer, group, "stable")


def consumer_heartbeats_that_are_wrong(peer):
    topic = peer.create()
    for version in (0, 1):
        _wrong_heartbeats(peer, topic, _group(peer, f"group-{version}"), version)


def _wrong_heartbeats(peer, topic, group, version):
    for epoch in (-3, -2, -1, 5):
        _beat(peer, group, "a", epoch, f"no group, epoch {epoch}", version)
    regexes = ("(", "a)(b", "[z-a]", "(?=a)", r"(a)\1", "*") if version else ()
    for field, value in [
        ("instance_id", ""),
        ("rack_id", ""),
        ("rebalance_timeout_ms", -1),
        ("subscribed_topic_names", None),
        ("topic_partitions", None),
        ("topic_partitions", [{"topic_id": peer.topic_id("none"), "partitions": [0]}]),
        ("server_assignor", "nobody"),
        *(("subscribed_topic_regex", regex) for regex in regexes),
    ]:
        _enter(peer, group, "a", topic, f"{field}={value}", version=version, **{field: value})
    _enter(peer, "", "a", topic, "no group id", version=version)
    if version:
        # In version 0 the broker makes one up.
        _enter(peer, group, "", topic, "no member id")
    _describe(peer, group, "none of them made it")
    _describe(peer, "", "no group id")
    epoch = _enter(peer, group, "a", topic, version=version)["member_epoch"]
    for member, sent in [("a", epoch + 1), ("a", epoch - 1), ("b", epoch), ("b", -1)]:
        _beat(peer, group, member, sent, f"{member} in {sent}", version)
    _enter(peer, group, "a", topic, "joins again", version=version)
    _enter(peer, group, "c", "no such/topic", "an illegal name", version=version)
    names = [f"{n:0200}" for n in range(10_000)]
    _enter(peer, group, "d", topic, "too many names", version=version, subscribed_topic_names=names)
    _describe(peer, group, "in the end")


def static_consumers(peer):
    topic = peer.create()
    for version in (0, 1):
        group, its = _group(peer, f"group-{version}"), {"version": version, "instance_id": "i"}
        epoch = _enter(peer, group, "a", topic, **its)["member_epoch"]
        _enter(peer, group, "b", topic, "it is taken", **its)
        _beat(peer, group, "b", epoch, "is not its owner", **its)
        _beat(peer, group, "a", epoch, "unknown instance", version, instance_id="j")
        _enter(peer, group, "a", topic, "its owner joins again", **its)
        _beat(peer, group, "a", -2, "will be back", **its)
        _describe(peer, group, "meanwhile")
        _enter(peer, group, "b", topic, "takes its place", **its)
        _beat(peer, group, "a", epoch, "was replaced", **its)
        members = [{"member_id": "", "group_instance_id": "i"}]
        peer.ask("LeaveGroup", 4 + version, "by an operator", group_id=group, members=members)
        _describe(peer, group, "in the end")


def offsets_of_consumers(peer):
    topic, group = peer.create(), _group(peer)
    epoch = _enter(peer, group, "a", topic)["member_epoch"]
    for member, sent in [("a", epoch), ("a", epoch + 1), ("a", epoch - 1), ("b", epoch), ("", -1)]:
        for version in range(2, 11):
            _commit(peer, version, group, topic, note=f"{member} in {sent}", member=member, generation=sent)
        asked = {"group_id": group, "member_id": member or None, "member_epoch": sent, "topics": None}
        for version in (9, 10):
            peer.ask("OffsetFetch", version, f"{member} in {sent}", groups=[asked])
    peer.ask("OffsetDelete", 0, group_id=group, topics=[{"name": topic, "partitions": [{"partition_index": 0}]}])
    peer.every("DeleteGroups", groups_names=[group])
    peer.every("DescribeGroups", groups=[group])
    for version in range(1, 11):
        _fetch(peer, version, group, [topic])


def a_regular_expression_matches_whole_names_and_internal_topics(peer):
    topic, group = peer.create(), _group(peer)
    peer.create(f"{topic}-longer")
    regex = {"subscribed_topic_names": None, "subscribed_topic_regex": f"{topic}|__consumer_off.*"}
    answer = _enter(peer, group, "a", topic, **regex)
    for _ in range(500):
        answer = peer.quietly("ConsumerGroupHeartbeat", 1, group_id=group, member_id="a", member_epoch=answer["member_epoch"])
        if answer["assignment"]:
            break
        time.sleep(0.02)
    # The names alone: the order of the topics follows their random ids.
    [member] = peer.ask("ConsumerGroupDescribe", 1, group_ids=[group])["groups"][0]["members"]
    names = sorted(each["topic_name"] for each in member["assignment"]["topic_partitions"])
    peer.transcript[-1] = (peer.transcript[-1][0], {"names": names})


def groups_of_other_systems_stay_classic(peer):
    topic, group = peer.create(), _group(peer)
    member = _join(peer, 3, group, protocol_type="connect")["member_id"]
    _enter(peer, group, "a", topic)
    _beat(peer, group, "a", 1, "is no member")
    _describe(peer, group, "classic")
    _heartbeat(peer, 3, group, member, 1)
