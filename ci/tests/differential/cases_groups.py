"""Groups: members that join, sync, commit and leave, rightly and wrongly, and what operators see of them."""

import time

GROUP, SHARE = 0, 2
# The subscription of a consumer to the topic "t": version 0, one name, no data.
SUBSCRIPTION = bytes.fromhex("0000" "00000001" "000174" "ffffffff")


def _wait_for_coordinator(peer, group):
    """The first question creates the topic, and its partitions have to be loaded."""
    for _ in range(3000):
        [found] = peer.quietly("FindCoordinator", 4, key_type=GROUP, coordinator_keys=[group])["coordinators"]
        if found["error_code"] == 0:
            described = peer.quietly("DescribeGroups", 0, groups=[group])["groups"]
            if described[0]["error_code"] == 0:
                return
        time.sleep(0.01)


def _join(peer, version, group, member="", note="", **more):
    body = {
        "group_id": group,
        "session_timeout_ms": 10_000,
        "rebalance_timeout_ms": 20_000,
        "member_id": member,
        "protocol_type": "consumer",
        "protocols": [{"name": "range", "metadata": SUBSCRIPTION}, {"name": "sticky", "metadata": b"\1"}],
    }
    return peer.ask("JoinGroup", version, note, **{**body, **more})


def _sync(peer, version, group, member, generation, note="", assigned=None, **more):
    assignments = [{"member_id": member, "assignment": assigned}] if assigned is not None else []
    protocol = {"protocol_type": "consumer", "protocol_name": "range"} if version >= 5 else {}
    body = {"group_id": group, "generation_id": generation, "member_id": member, "assignments": assignments}
    return peer.ask("SyncGroup", version, note, **{**body, **protocol, **more})


def _heartbeat(peer, version, group, member, generation, note="", **more):
    return peer.ask("Heartbeat", version, note, group_id=group, generation_id=generation, member_id=member, **more)


def _leave(peer, version, group, member, note="", instance=None):
    if version < 3:
        return peer.ask("LeaveGroup", version, note, group_id=group, member_id=member)
    return peer.ask("LeaveGroup", version, note, group_id=group, members=[{"member_id": member, "group_instance_id": instance}])


def _commit(peer, version, group, topic, offset=7, note="", partition=0, member="", generation=-1, **more):
    committed = {"partition_index": partition, "committed_offset": offset, "committed_metadata": more.pop("metadata", "m")}
    if version >= 6:
        committed["committed_leader_epoch"] = 0
    named = {"topic_id": peer.topic_id(topic)} if version >= 10 else {"name": topic}
    topics = [{**named, "partitions": [committed]}]
    body = {"group_id": group, "generation_id_or_member_epoch": generation, "member_id": member, "topics": topics}
    return peer.ask("OffsetCommit", version, note, **{**body, **more})


def _fetch(peer, version, group, topics, note="", partitions=(0, 1)):
    def named(topic):
        return {"topic_id": peer.topic_id(topic)} if version >= 10 else {"name": topic}

    asked = None if topics is None else [{**named(topic), "partition_indexes": list(partitions)} for topic in topics]
    if version >= 8:
        return peer.ask("OffsetFetch", version, note, groups=[{"group_id": group, "topics": asked}])
    return peer.ask("OffsetFetch", version, note, group_id=group, topics=asked)


def _settled(peer, group, version=5, **more):
    """A stable group of one member: its id and generation."""
    joined = _join(peer, version, group, note="first", **more)
    if joined["error_code"] == 79:
        joined = _join(peer, version, group, joined["member_id"], note="with its id", **more)
    _sync(peer, 3, group, joined["member_id"], joined["generation_id"], note="leader", assigned=b"all")
    return joined["member_id"], joined["generation_id"]


def coordinators(peer):
    group = peer.name("group")
    _wait_for_coordinator(peer, group)
    for version in range(7):
        for kind in (GROUP, SHARE, 9) if version else (GROUP,):
            for key in (group, ""):
                named = {"coordinator_keys": [key]} if version >= 4 else {"key": key}
                kinds = {"key_type": kind} if version else {}
                peer.ask("FindCoordinator", version, f"{kind} {key!r}", **named, **kinds)


def life_of_a_member(peer):
    topic = peer.create(partitions=2)
    for version in range(10):
        group = peer.name(f"group{version}")
        _wait_for_coordinator(peer, group)
        joined = _join(peer, version, group)
        member = joined["member_id"]
        if version >= 4:
            joined = _join(peer, version, group, member, note="with its id")
        generation = joined["generation_id"]
        sync, beat, leave, commit = min(version, 5), min(version, 4), min(version, 5), version + 1 if version else 2
        peer.ask("DescribeGroups", min(version, 6), "joined", groups=[group])
        _heartbeat(peer, beat, group, member, generation, note="joined")
        _commit(peer, commit, group, topic, member=member, generation=generation, note="joined")
        _sync(peer, sync, group, member, generation, assigned=b"all")
        _sync(peer, sync, group, member, generation, note="again")
        _heartbeat(peer, beat, group, member, generation)
        _commit(peer, commit, group, topic, member=member, generation=generation)
        _commit(peer, commit, group, topic, note="by nobody")
        _fetch(peer, max(version, 1), group, [topic])
        peer.ask("DescribeGroups", min(version, 6), groups=[group])
        _leave(peer, leave, group, member)
        _leave(peer, leave, group, member, note="again")
        peer.ask("DescribeGroups", min(version, 6), "empty", groups=[group])
        _fetch(peer, max(version, 1), group, [topic], note="empty")


def joins_that_are_wrong(peer):
    group = peer.name("group")
    _wait_for_coordinator(peer, group)
    for version in range(10):
        _join(peer, version, "", note="no group")
        _join(peer, version, group, "x", note="unknown member")
        _join(peer, version, group, note="short session", session_timeout_ms=5999)
        _join(peer, version, group, note="long session", session_timeout_ms=1_800_001)
        _join(peer, version, group, note="no type", protocol_type="")
        _join(peer, version, group, note="no protocol", protocols=[])
    member, _ = _settled(peer, group)
    for version in range(10):
        _join(peer, version, group, note="another type", protocol_type="connect")
        _join(peer, version, group, note="another protocol", protocols=[{"name": "other", "metadata": b""}])
        _join(peer, version, group, member, note="another protocol of its own", protocols=[{"name": "x", "metadata": b""}])


def syncs_and_heartbeats_that_are_wrong(peer):
    group = peer.name("group")
    _wait_for_coordinator(peer, group)
    for version in range(6):
        _sync(peer, version, group, "x", 1, note="no group")
        _sync(peer, version, "", "x", 1, note="no name")
        _heartbeat(peer, min(version, 4), group, "x", 1, note="no group")
        _heartbeat(peer, min(version, 4), "", "x", 1, note="no name")
        _leave(peer, version, group, "x", note="no group")
        _leave(peer, version, "", "x", note="no name")
    member, generation = _settled(peer, group)
    for version in range(6):
        _sync(peer, version, group, "x", generation, note="unknown member")
        _sync(peer, version, group, member, generation + 1, note="another generation")
        _heartbeat(peer, min(version, 4), group, "x", generation, note="unknown member")
        _heartbeat(peer, min(version, 4), group, member, generation - 1, note="another generation")
        _leave(peer, version, group, "x", note="unknown member")
    _sync(peer, 5, group, member, generation, note="another protocol", protocol_name="other")
    _sync(peer, 5, group, member, generation, note="another type", protocol_type="connect")
    _sync(peer, 5, group, member, generation, note="no protocol", protocol_name=None)


def static_members(peer):
    for version in range(5, 10):
        group, instance = peer.name(f"group{version}"), {"group_instance_id": "one"}
        _wait_for_coordinator(peer, group)
        member, generation = _settled(peer, group, version, **instance)
        back = _join(peer, version, group, note="back", **instance)
        beat, sync = 3 + version % 2, 3 + version % 3
        _heartbeat(peer, beat, group, member, generation, note="the old id", **instance)
        _heartbeat(peer, version - 5, group, member, generation, note="the old id alone")
        _heartbeat(peer, beat, group, back["member_id"], generation, note="the new id", **instance)
        _sync(peer, sync, group, member, generation, note="the old id", **instance)
        _sync(peer, sync, group, back["member_id"], generation, note="the new id", **instance)
        _join(peer, version, group, member, note="the old id", **instance)
        _join(peer, version, group, back["member_id"], note="another instance", group_instance_id="two")
        peer.every("DescribeGroups", groups=[group])
        _leave(peer, sync, group, "", note="another instance", instance="two")
        _leave(peer, sync, group, member, note="the old id", instance="one")
        _leave(peer, sync, group, "", note="by its instance", instance="one")


def offsets_without_members(peer):
    topic = peer.create(partitions=2)
    for version in range(2, 11):
        group = peer.name(f"group{version}")
        _wait_for_coordinator(peer, group)
        fetch = version
        _fetch(peer, fetch, group, [topic], note="no group")
        _fetch(peer, fetch, group, None, note="all of no group")
        _commit(peer, version, group, topic, note="with a generation", generation=3, member="x")
        _commit(peer, version, group, topic)
        _commit(peer, version, group, topic, partition=1, metadata=None, note="no metadata")
        _commit(peer, version, group, topic, partition=9, note="no such partition")
        _commit(peer, version, group, "missing", note="no such topic")
        _commit(peer, version, group, topic, offset=-1, note="below 0")
        _commit(peer, version, group, topic, metadata="x" * 4097, note="long metadata")
        _commit(peer, version, group, topic, metadata="ä" * 4096, note="metadata in two bytes")
        _commit(peer, version, group, topic, note="a member of no group", member="x")
        _fetch(peer, fetch, group, [topic, "missing"], partitions=(0, 1, 9))
        _fetch(peer, fetch, group, None, note="all")
        _fetch(peer, fetch, group, [], note="none")
    for version in range(2, 11):
        _commit(peer, version, "", topic, note="no name")
        _commit(peer, version, group, topic, note="no topics", topics=[])
    for version in range(1, 11):
        _fetch(peer, version, "", [topic], note="no name")


def deletions(peer):
    topic = peer.create(partitions=2)
    other = peer.create(peer.name("other"))
    group, consumer, connect = peer.name("simple"), peer.name("consumer"), peer.name("connect")
    for name in (group, consumer, connect):
        _wait_for_coordinator(peer, name)

    def offsets(name, note, *topics):
        topics = [{"name": topic, "partitions": [{"partition_index": i} for i in (0, 9)]} for topic in topics]
        peer.ask("OffsetDelete", 0, note, group_id=name, topics=topics)

    offsets(group, "no group", topic)
    offsets("", "no name", topic)
    _commit(peer, 9, group, topic)
    _commit(peer, 9, group, other)
    offsets(group, "one", topic, "missing")
    offsets(group, "one again", topic)
    _fetch(peer, 9, group, None)
    _settled(peer, consumer)
    offsets(consumer, "a subscribed topic", "t", topic)
    _settled(peer, connect, protocol_type="connect")
    offsets(connect, "of another type", topic)
    for version in range(4):
        names = [group if version == 0 else f"gone{version}", consumer, "", group]
        peer.ask("DeleteGroups", version, groups_names=names)
    for version in range(7):
        peer.ask("DescribeGroups", version, groups=[group, consumer, connect, ""])
    peer.ask("DescribeGroups", 6, "with operations", groups=[consumer, "missing"], include_authorized_operations=True)


def lists(peer):
    """Of the groups of this case alone: the others come and go."""

    def ask(version, note="", **filters):
        listed = peer.quietly("ListGroups", version, **filters)
        listed["groups"] = [group for group in listed["groups"] if group["group_id"].startswith(peer.name(""))]
        peer.record(f"ListGroups v{version} {note}", listed)

    topic = peer.create()
    simple, consumer = peer.name("simple"), peer.name("consumer")
    for name in (simple, consumer):
        _wait_for_coordinator(peer, name)
    _commit(peer, 9, simple, topic)
    _settled(peer, consumer)
    for version in range(6):
        ask(version)
    for states in (["Stable"], ["stable", "Empty"], ["No such"], [""]):
        ask(4, str(states), states_filter=states)
        ask(5, str(states), states_filter=states)
    for types in (["classic"], ["CLASSIC"], ["consumer"], ["no such"], ["consumer", "classic"]):
        ask(5, str(types), types_filter=types)


def members_that_are_too_large(peer):
    group = peer.name("group")
    _wait_for_coordinator(peer, group)
    many = [{"name": f"protocol-{number}", "metadata": b""} for number in range(10_000)]
    member = _join(peer, 3, group, note="thousands of protocols", protocols=many[:5000])["member_id"]
    _join(peer, 3, group, note="thousands of others", protocols=many[5000:])
    _sync(peer, 3, group, member, 1, "more than a batch holds", assigned=bytes(2_000_000))
    _heartbeat(peer, 3, group, member, 1, "after that")
    _join(peer, 3, group, member, "huge metadata", protocols=[{"name": "protocol-0", "metadata": bytes(2_000_000)}])
    _sync(peer, 3, group, member, 2, "with that metadata", assigned=b"")
    _leave(peer, 3, group, member)
