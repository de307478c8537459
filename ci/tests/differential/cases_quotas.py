"""Quotas and the telemetry of clients. All quotas are of names that no other case uses."""

import time
import uuid

from batches import batch
from clusters import wait_until

EXACT, DEFAULT, ANY = range(3)
PRODUCE, FETCH, TIME = "producer_byte_rate", "consumer_byte_rate", "request_percentage"
MUTATIONS, CONNECTIONS = "controller_mutation_rate", "connection_creation_rate"
METRICS = 16


def _entry(entity, changes):
    """`changes` are pairs of a key and a value; None removes."""
    parts = [{"entity_type": kind, "entity_name": name} for kind, name in entity.items()]
    ops = [{"key": key, "value": value or 0.0, "remove": value is None} for key, value in changes]
    return {"entity": parts, "ops": ops}


def _in_order(answer):
    """Kafka's entries, their parts and their values come in the order of hash tables."""
    for entry in answer["entries"] or []:
        entry["entity"].sort(key=str)
        entry.get("values", []).sort(key=str)
    return {**answer, "entries": answer["entries"] and sorted(answer["entries"], key=lambda it: str(it["entity"]))}


def _alter(peer, note, *entries, version=1, **more):
    answer = peer.quietly("AlterClientQuotas", version, entries=list(entries), **more)
    peer.record(f"AlterClientQuotas v{version} {note}", _in_order(answer))


def _filter(*components, strict=False):
    parts = [{"entity_type": kind, "match_type": how, "match": name} for kind, how, name in components]
    return {"components": parts, "strict": strict}


def _describe(peer, *components, version=1, strict=False):
    answer = peer.quietly("DescribeClientQuotas", version, **_filter(*components, strict=strict))
    peer.record(f"DescribeClientQuotas v{version} {components} {strict}", _in_order(answer))


def _set(peer, entity, *changes):
    """Kafka answers before all of it knows the change."""
    [entry] = peer.quietly("AlterClientQuotas", 1, entries=[_entry(entity, changes)])["entries"]
    assert entry["error_code"] == 0, entry
    parts = [(kind, EXACT if name else DEFAULT, name) for kind, name in entity.items()]

    def is_known():
        found = peer.quietly("DescribeClientQuotas", 1, **_filter(*parts, strict=True))["entries"]
        values = {value["key"]: value["value"] for entry in found for value in entry["values"]}
        return all(values.get(key) == value for key, value in changes)

    wait_until(is_known)


def quotas_are_set_described_and_removed(peer):
    user, client = peer.name("user"), peer.name("client")
    entities = [{"user": user}, {"user": user, "client-id": client}, {"user": user, "client-id": None}]
    for entity in [*entities, {"client-id": client}]:
        _set(peer, entity, (PRODUCE, 1e9), (TIME, 12.5))
    _set(peer, {"ip": "192.0.2.1"}, (CONNECTIONS, 5.0))
    for version, strict in [(0, False), (1, False), (1, True)]:
        for components in [
            [("user", EXACT, user)],
            [("user", EXACT, user), ("client-id", ANY, None)],
            [("user", EXACT, user), ("client-id", DEFAULT, None)],
            [("client-id", EXACT, client)],
            [("user", ANY, None), ("client-id", EXACT, client)],
            [("ip", EXACT, "192.0.2.1")],
            [("user", EXACT, "nobody")],
        ]:
            _describe(peer, *components, version=version, strict=strict)
    _describe(peer, strict=True)
    _alter(peer, "validated", _entry({"user": user}, [(FETCH, 5.0)]), validate_only=True)
    _alter(peer, "not there", _entry({"user": user}, [(FETCH, None), ("unknown", None)]), version=0)
    _set(peer, entities[0], (PRODUCE, None))
    _set(peer, entities[1], (PRODUCE, None), (TIME, None))
    _describe(peer, ("user", EXACT, user))


def bad_quotas_are_refused(peer):
    user = {"user": peer.name("user")}
    for entity, changes in [
        ({}, [(PRODUCE, 1.0)]),
        ({"tenant": "t"}, [(PRODUCE, 1.0)]),
        ({"user": ""}, [(PRODUCE, 1.0)]),
        ({**user, "ip": "192.0.2.2"}, [(PRODUCE, 1.0)]),
        ({"ip": "192.0.2.2"}, [(PRODUCE, 1.0)]),
        ({"ip": "192.0.2.2"}, [(CONNECTIONS, 1.5)]),
        ({"ip": "192.0.2.2"}, [(CONNECTIONS, 3e9)]),
        (user, [(CONNECTIONS, 1.0)]),
        (user, [("unknown", 1.0)]),
        (user, [(PRODUCE, 0.0)]),
        (user, [(TIME, -1.0)]),
        (user, [(PRODUCE, 1.5)]),
        (user, [(FETCH, 1e19)]),
        (user, [(PRODUCE, 1.0), (PRODUCE, 2.0)]),
        (user, [(PRODUCE, 1.0), (FETCH, 0.5)]),
    ]:
        _alter(peer, f"{entity} {changes}", _entry(entity, changes))
    _alter(peer, "twice", *[_entry(user, [(PRODUCE, 1e9)])] * 2, validate_only=True)
    _alter(peer, "none")
    _describe(peer, ("user", EXACT, user["user"]))
    for components in [
        [("", ANY, None)],
        [("tenant", ANY, None)],
        [("user", EXACT, None)],
        [("user", DEFAULT, "u")],
        [("user", ANY, "u")],
        [("user", 3, None)],
        [("user", ANY, None), ("user", ANY, None)],
        [("user", ANY, None), ("ip", ANY, None)],
    ]:
        _describe(peer, *components)


def _once(peer, api, version, client_id, **body):
    """On a new connection, because the last one may be muted. Whether there is a pause is recorded, not how long."""
    peer.disconnect()
    answer = peer.connect().ask(api, version, body, client_id)
    peer.record(f"{api} v{version}", {**answer, "throttle_time_ms": answer["throttle_time_ms"] > 0})
    return answer


def a_producer_above_its_quota_is_served_and_given_a_pause(peer):
    topic, client = peer.create(), peer.name("client")
    _set(peer, {"client-id": client}, (PRODUCE, 1000.0))
    for size, client_id in [(1000, client), (200_000, client), (10, client), (200_000, "other")]:
        data = [{"name": topic, "partition_data": [{"index": 0, "records": batch([b"x" * size])}]}]
        _once(peer, "Produce", 9, client_id, acks=-1, timeout_ms=10_000, topic_data=data)


def mutations_above_the_quota_are_refused_to_clients_that_know_the_error(peer):
    client, more = peer.name("client"), {"timeout_ms": 10_000}
    _set(peer, {"client-id": client}, (MUTATIONS, 0.01))
    for name, version in [("first", 7), ("refused", 6), ("old", 4)]:
        topic = {"name": peer.name(name), "num_partitions": 3, "replication_factor": 1}
        peer.disconnect()
        answer = peer.connect().ask("CreateTopics", version, {"topics": [topic], **more}, client)
        outcome = {"error_code": answer["topics"][0]["error_code"], "pause": answer["throttle_time_ms"] > 0}
        peer.record(f"CreateTopics v{version}", outcome)
    for version in (3, 2):
        grown = {"name": peer.name("first"), "count": 4, "assignments": None}
        _once(peer, "CreatePartitions", version, client, topics=[grown], **more)
    for version in (5, 4):
        _once(peer, "DeleteTopics", version, client, topic_names=[peer.name("old")], **more)


def clients_are_subscribed_and_push_in_their_turn(peer):
    client, instance = peer.name("client"), uuid.uuid4()
    values = {"metrics": "org.apache.kafka.producer.", "interval.ms": "200000", "match": f"client_id={client}"}
    configs = [{"name": name, "config_operation": 0, "value": value} for name, value in values.items()]
    resource = {"resource_type": METRICS, "resource_name": peer.name(), "configs": configs}
    peer.quietly("IncrementalAlterConfigs", 1, resources=[resource])

    def subscribe(instance):
        return peer.connect().ask("GetTelemetrySubscriptions", 0, {"client_instance_id": instance}, client)

    def get(note):
        time.sleep(0.005)
        answer = subscribe(instance)
        peer.record(f"GetTelemetrySubscriptions v0 {note}", {**answer, "subscription_id": 0})
        return answer["subscription_id"]

    def push(note, **body):
        # Kafka orders a request and the next push by their milliseconds.
        time.sleep(0.005)
        peer.ask("PushTelemetry", 0, note, client, **{"client_instance_id": instance, **body})

    wait_until(lambda: subscribe(uuid.UUID(int=0))["push_interval_ms"] == 200_000)
    subscription = get("first")
    get("too early")
    push("no instance", client_instance_id=uuid.UUID(int=0))
    push("another subscription", subscription_id=subscription ^ 1)
    get("after an unknown subscription")
    # Kafka counts a refused push as that of its interval, so each refusal has a client of its own.
    instance = uuid.uuid4()
    subscription = get("second client")
    push("unknown codec", subscription_id=subscription, compression_type=9)
    get("after an unknown codec")
    instance = uuid.uuid4()
    subscription = get("third client")
    push("too large", subscription_id=subscription, metrics=bytes(1 << 20 | 1))
    push("too early", subscription_id=subscription)
    push("last", subscription_id=subscription, terminating=True)
    push("after the last", subscription_id=subscription)
