"""Streams groups (KIP-1071): topologies, their topics, tasks that move, and heartbeats that are wrong."""

from group_members import ROLES, streams_join, word_count

from .cases_consumer_groups import _enter, _group
from .cases_groups import _commit, _fetch, _join, _leave, _settled


def _begin(peer, group, member, topology, note="joins", version=1, **more):
    return peer.ask("StreamsGroupHeartbeat", version, note, **streams_join(group, member, topology) | more)


def _beat(peer, group, member, epoch, note, version=1, **more):
    return peer.ask("StreamsGroupHeartbeat", version, note, group_id=group, member_id=member, member_epoch=epoch, **more)


def _describe(peer, group, note):
    peer.every("StreamsGroupDescribe", note, group_ids=[group], include_authorized_operations=True)


def _reading(*topics, **more):
    return {"epoch": 1, "subtopologies": [{"subtopology_id": "0", "source_topics": list(topics), **more}]}


def _owning(*partitions, subtopology="0"):
    return {role: [] for role in ROLES} | {"active_tasks": [{"subtopology_id": subtopology, "partitions": list(partitions)}]}


def _set(peer, group, name, value):
    resource = {"resource_type": 32, "resource_name": group, "configs": [{"name": name, "value": value}]}
    peer.quietly("IncrementalAlterConfigs", 1, resources=[resource])


def a_task_moves_between_streams_members(peer):
    topic = peer.create(partitions=2)
    for version in (0, 1):
        group = _group(peer, f"group-{version}")
        old = _begin(peer, group, "a", _reading(topic), version=version, rack_id="rack")["member_epoch"]
        offsets = [{"subtopology_id": "0", "partition": 0, "offset": 5}]
        _beat(peer, group, "a", old, "has both", version, **_owning(0, 1), task_offsets=offsets, task_end_offsets=offsets)
        new = _begin(peer, group, "b", _reading(topic) | {"epoch": 0}, "with an older topology", version)["member_epoch"]
        _beat(peer, group, "a", old, "is to give one up", version)
        _beat(peer, group, "a", old, "missed its tasks", version, **_owning(0, 1))
        _describe(peer, group, "meanwhile")
        for note, tasks in [("gave it up", [0]), ("lost that response", [0]), ("claims both", [0, 1])]:
            _beat(peer, group, "a", old, note, version, **_owning(*tasks))
        _beat(peer, group, "b", new, "gets it", version)
        for partition in (0, 1):
            _commit(peer, 9, group, topic, note=f"late for {partition}", partition=partition, member="a", generation=old)
        _commit(peer, 8, group, topic, member="a", generation=new)
        peer.ask("OffsetDelete", 0, group_id=group, topics=[{"name": topic, "partitions": [{"partition_index": 0}]}])
        peer.record("listed", [it for it in peer.quietly("ListGroups", 5)["groups"] if it["group_id"] == group])
        _beat(peer, group, "a", -1, "fails", version, shutdown_application=True)
        _beat(peer, group, "b", new, "is to shut down", version)
        peer.ask("DeleteGroups", 2, groups_names=[group])
        _beat(peer, group, "b", -1, "leaves", version)
        _describe(peer, group, "empty")
        peer.ask("DeleteGroups", 2, "empty", groups_names=[group])
        _describe(peer, group, "deleted")


def streams_topics_are_created(peer):
    _set(peer, peer.name("group"), "streams.num.standby.replicas", "1")
    group = _group(peer)
    topology = word_count(peer.name(), group)
    epoch = _begin(peer, group, "a", topology)["member_epoch"]
    _describe(peer, group, "without its source")
    peer.create(partitions=3)
    _group(peer, "source")
    epoch = _beat(peer, group, "a", epoch, "has its source")["member_epoch"]
    peer.wait_until_known([f"{group}-words", f"{group}-changelog"], 3)
    _group(peer, "internal")
    epoch = _beat(peer, group, "a", epoch, "has all topics")["member_epoch"]
    _describe(peer, group, "stable")
    peer.ask("DescribeConfigs", 4, resources=[{"resource_type": 2, "resource_name": f"{group}-changelog", "configuration_keys": ["cleanup.policy"]}])
    peer.quietly("CreatePartitions", 3, topics=[{"name": peer.name(), "count": 5, "assignments": None}], timeout_ms=30_000)
    _group(peer, "grown")
    _beat(peer, group, "a", epoch, "has a source that grew")
    joined = _reading(peer.name(), f"{group}-words", copartition_groups=[{"source_topics": [0, 1]}])
    _begin(peer, _group(peer, "joined"), "a", joined, "joins unequal topics")


def static_streams_members_with_standbys(peer):
    topology = _reading(peer.create(), state_changelog_topics=[{"name": peer.create(peer.name("log"))}])
    _set(peer, peer.name("group"), "streams.num.standby.replicas", "1")
    _set(peer, peer.name("group"), "streams.rack.aware.assignment.tags", "zone")
    group, own = _group(peer), {"instance_id": "i", "process_id": "p", "client_tags": [{"key": "zone", "value": "z"}]}
    _begin(peer, group, "a", topology, **own)
    _begin(peer, group, "b", topology, "without its tag", user_endpoint={"host": "b", "port": 80})
    _begin(peer, group, "c", topology, "too early", **own)
    _beat(peer, group, "c", 2, "is fenced", instance_id="i")
    _beat(peer, group, "c", 2, "is unknown", instance_id="j")
    _beat(peer, group, "a", -2, "will be back", instance_id="i")
    _describe(peer, group, "meanwhile")
    _begin(peer, group, "c", topology, "is back", **own)
    _describe(peer, group, "stable")


def streams_groups_migrate_when_empty(peer):
    topic = peer.create()
    group = _group(peer)
    member, generation = _settled(peer, group)
    _commit(peer, 9, group, topic, member=member, generation=generation)
    _begin(peer, group, "a", _reading(topic), "beside a classic member")
    _describe(peer, group, "classic")
    _leave(peer, 3, group, member)
    _begin(peer, group, "a", _reading(topic))
    _fetch(peer, 9, group, [topic])
    _join(peer, 5, group, note="beside a streams member")
    _beat(peer, group, "a", -1, "leaves")
    _enter(peer, group, "c", topic)
    _settled(peer, group)
    _fetch(peer, 9, group, [topic], "classic again")


def streams_heartbeats_that_are_wrong(peer):
    topic = peer.create()
    group, good, loop = _group(peer), _reading(topic), {"repartition_source_topics": [{"name": "loop"}]}
    for epoch in (-3, -2, -1, 0, 5):
        _beat(peer, group, "a", epoch, f"epoch {epoch}")
    for name, value in {"group_id": "", "member_id": "", "instance_id": "", "rack_id": "", "rebalance_timeout_ms": -1, "warmup_tasks": None, "member_epoch": 1}.items():
        _begin(peer, group, "a", good, name, **{name: value})
    for note, topology in {
        "internal topic": _reading("__consumer_offsets"),
        "invalid name": _reading("a b"),
        "no source": _reading(),
        "pattern": _reading(topic, source_topic_regex=["a.*"]),
        "sized changelog": _reading(topic, state_changelog_topics=[{"name": "log", "partitions": 1}]),
        "no writer": _reading(topic, **loop),
        "cycle": _reading(**loop, repartition_sink_topics=["loop"]),
        "malformed index": _reading(topic, copartition_groups=[{"source_topics": [-1]}]),
        "malformed ids": good | {"subtopologies": good["subtopologies"] * 2},
        "malformed epoch": good | {"epoch": -1},
    }.items():
        _begin(peer, group, "a", topology, note)
    for name in (group, ""):
        _describe(peer, name, f"'{name}'")
    epoch = _begin(peer, group, "a", good)["member_epoch"]
    _begin(peer, group, "b", _reading("other"), "another topology")
    _begin(peer, group, "b", good | {"epoch": 2}, "a newer topology")
    _beat(peer, group, "a", epoch, "one list", active_tasks=[])
    _beat(peer, group, "a", epoch, "no such task", **_owning(1))
    _beat(peer, group, "a", epoch, "no such subtopology", **_owning(0, subtopology="9"))
    _beat(peer, group, "a", epoch, "an offset twice", task_offsets=[{"subtopology_id": "0"}] * 2)
    _beat(peer, group, "a", epoch + 1, "ahead")
    _beat(peer, group, "b", epoch, "unknown")
    _begin(peer, group, "a", good, "joins again")
    peer.ask("StreamsGroupDescribe", 1, "no description", group_ids=[group], include_topology_description=True)
    peer.every("StreamsGroupTopologyDescriptionUpdate", group_id=group, member_id="a", topology_epoch=1, topology_description={})
