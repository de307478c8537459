"""Groups that change their protocol, and subscriptions by generated regular expressions."""

import itertools
import random
import struct
import time
from typing import Any

from .cases_consumer_groups import _beat, _group
from .cases_groups import _wait_for_coordinator
from .peer import Peer

# No \p{Ll}: when the case is ignored, the library of Kafka adds only K and S to it (docs/differences.md).
# fmt: off
ELEMENTS = [
    "a", "b", "A", "1", "-", "_", ".", ".", ".*", ".*", r"\.", r"\-", r"\_", r"\w", r"\W", r"\d", r"\D", r"\S", r"\b", r"\B",
    r"\z", "$", "^", r"\pL", r"\PL", r"\p{Lu}", r"\p{^Lu}", r"\pN", r"\pP", r"\p{Latin}", r"\p{Common}", r"\p{Greek}",
    r"\x61", r"\x{2e}", r"\141", r"\Qa.\E", r"\Q-\E", "{a", "{,2}", "}", "]", "(?i)", "(?-i)", "(?sU)", "é",
]
IN_BRACKETS = [
    "a", "b", "a-z", "A-Z", "0-9", "-", "-", ".", "_", "[", "&&", "~~", "^", r"\w", r"\W", r"\d", r"\pL", r"\P{Lu}", r"\]",
    "[:alpha:]", "[:^digit:]", "[:punct:]", "[:upper:]",
]
MISTAKES = ["(", ")", "[", "**", r"\1", r"\Z", r"\p{Nope}", "(?=a)", "(?x)", "a{1001}", "a{2,1}", "[[:nope:]]", "[b-a]"]
# fmt: on
REPETITIONS = ["", "", "", "*", "+", "?", "*?", "{2}", "{0,2}", "{1,}"]
SUFFIXES = ["a", "b", "A", "1", "aa", "ab", "aB", "a.", "a.b", "a-1", "-", "_b", "11", "B.1-a"]


def _expression(chance: random.Random, depth: int = 0) -> str:
    def element() -> str:
        kind = chance.random()
        if kind < 0.03:
            return chance.choice(MISTAKES)
        if kind < 0.3:
            return chance.choice(["[", "[", "[^"]) + "".join(chance.choices(IN_BRACKETS, k=chance.randint(1, 3))) + "]"
        if kind < 0.45 and depth < 2:
            alternatives = [_expression(chance, depth + 1) for _ in range(chance.randint(1, 2))]
            return chance.choice(["(", "(?:", "(?i:", "(?P<n>"]) + "|".join(alternatives) + ")"
        return chance.choice(ELEMENTS)

    return "".join(element() + chance.choice(REPETITIONS) for _ in range(chance.randint(1, 3)))


def _heartbeat(peer: Peer, group: str, member: str, epoch: int, **more: Any) -> Any:
    joins = {"rebalance_timeout_ms": 60_000, "topic_partitions": []} if epoch == 0 else {}
    return peer.quietly("ConsumerGroupHeartbeat", 1, group_id=group, member_id=member, member_epoch=epoch, **joins, **more)


def generated_regular_expressions_match_the_same_topics(peer: Peer) -> None:
    prefix, chance = peer.name(""), random.Random(1)
    names = {peer.topic_id(peer.create(prefix + suffix)): suffix for suffix in SUFFIXES}
    # Each expression matches this one, so an assignment shows that the lookup is done.
    always = peer.create(peer.name("always"))
    _group(peer)
    for number in range(300):
        group, expression = peer.name(f"group-{number}"), _expression(chance)
        _wait_for_coordinator(peer, group)
        answer = _heartbeat(peer, group, "a", 0, subscribed_topic_regex=f"{always}|{prefix}{expression}")
        code, matched = answer["error_code"], []
        for _ in range(0 if code else 3000):
            answer = _heartbeat(peer, group, "a", answer["member_epoch"])
            if matched := (answer["assignment"] or {}).get("topic_partitions", []):
                break
            time.sleep(0.01)
        suffixes = sorted(names[each["topic_id"]] for each in matched if each["topic_id"] in names)
        peer.record(expression, {"error_code": code, "is_assigned": bool(matched), "suffixes": " ".join(suffixes)})
        _heartbeat(peer, group, "a", -1)
        peer.quietly("DeleteGroups", 2, groups_names=[group])


def _join(peer: Peer, group: str, topic: str, instance: str | None) -> Any:
    subscription = struct.pack(">hih", 0, 1, len(topic)) + topic.encode() + struct.pack(">i", -1)
    body = {
        "group_id": group,
        "session_timeout_ms": 60_000,
        "rebalance_timeout_ms": 60_000,
        "protocol_type": "consumer",
        "protocols": [{"name": "range", "metadata": subscription}],
    }
    return peer.quietly("JoinGroup", 5 if instance else 3, group_instance_id=instance, **body)


def _sync(peer: Peer, group: str, joined: Any, assignment: bytes) -> Any:
    member = {"group_id": group, "member_id": joined["member_id"], "generation_id": joined["generation_id"]}
    assignments = [{"member_id": joined["member_id"], "assignment": assignment}]
    return peer.quietly("SyncGroup", 3, assignments=assignments, **member)


def _assignment(topic: str, user_data: bytes = b"") -> bytes:
    return struct.pack(">hih", 0, 1, len(topic)) + topic.encode() + struct.pack(">iii", 1, 0, len(user_data)) + user_data


def _record(peer: Peer, label: str, group: str, answer: Any) -> None:
    [kind] = [each["group_type"] for each in peer.quietly("ListGroups", 5)["groups"] if each["group_id"] == group]
    peer.record(label, {"error_code": answer["error_code"], "leads": bool(answer.get("leader")), "type": kind})


def a_member_of_the_other_protocol_comes(peer: Peer) -> None:
    """Runs under each migration policy. A static member comes back with the other protocol, any other is a second one."""
    topic = peer.create()
    for is_empty, instance in itertools.product((False, True), (None, "i")):
        state = f"{'empty' if is_empty else 'running'}-{'static' if instance else 'dynamic'}"
        about = {"subscribed_topic_names": [topic], "instance_id": instance}

        group = _group(peer, f"classic-{state}")
        joined = _join(peer, group, topic, instance)
        _sync(peer, group, joined, _assignment(topic))
        if is_empty:
            peer.quietly("LeaveGroup", 1, group_id=group, member_id=joined["member_id"])
        _record(peer, f"to a classic group, {state}", group, _heartbeat(peer, group, "a", 0, **about))
        _record(peer, f"and leaves, {state}", group, _heartbeat(peer, group, "a", -1))

        group = _group(peer, f"consumer-{state}")
        _heartbeat(peer, group, "a", 0, **about)
        if is_empty or instance:
            _heartbeat(peer, group, "a", -1 if is_empty else -2, instance_id=instance)
        _record(peer, f"to a consumer group, {state}", group, _join(peer, group, topic, instance))


def assignments_that_the_coordinator_cannot_make_keep_a_group_classic(peer: Peer) -> None:
    topic = peer.create()
    for label, assignment in [("user-data", _assignment(topic, b"tasks")), ("unreadable", b"\0\0\1"), ("none", b"")]:
        group = _group(peer, label)
        _sync(peer, group, _join(peer, group, topic, None), assignment)
        _record(peer, label, group, _heartbeat(peer, group, "a", 0, subscribed_topic_names=[topic]))


def after_a_downgrade(peer: Peer) -> None:
    topic, group = peer.create(), _group(peer)
    epoch = _heartbeat(peer, group, "a", 0, subscribed_topic_names=[topic], instance_id="i")["member_epoch"]
    _heartbeat(peer, group, "a", -2, instance_id="i")
    _record(peer, "SyncGroup", group, _sync(peer, group, _join(peer, group, topic, "i"), b""))
    _beat(peer, group, "b", epoch, "of a former member")
