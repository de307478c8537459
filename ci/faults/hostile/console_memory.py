"""Measures the memory of every route of the console, on a node where one user has stored the worst that it may.

The user has rights only on names that begin with its own. Each request is sent in its name, and in that of an
operator. A node that grows beyond the cap is killed, and fails the run.
"""

import argparse
import contextlib
import gzip
import json
import struct
import subprocess
import threading
import time
import urllib.parse
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import batches
from clusters import wait_until
from commands import BINARY
from console_api import HTTP, SPEC, Api
from logins import Peer
from secure import ALL, GROUP, TOPIC, TRANSACTION, SecureCluster, acl
from verdicts import check_alive, check_happened

USER = "bob"
GROWTH_MIB_MAX = {USER: 64, "admin": 256}
CAP_MIB = 512
# This run judges memory, also on a busy machine.
PATIENCE_SECONDS = 600
PREFIXED = 4
GROUP_RESOURCE = 32
LONG = "\x01" * 30_000
WIDE = "bob.wide".ljust(249, "w")
WIDE_PARTITIONS = 1000
LETTERS = "dlq.bob"
SUBJECT = "bob.values-value"
# A node that is not optimized registers no larger schema in time.
SCHEMA_FIELDS = 4000
# A node remembers so many closed clients, and so many groups of each.
CLOSED_CLIENTS = 4096
GROUPS_PER_CLIENT = 8

GROUPS = ["bob.long-topic", "bob.many-partitions", "bob.many-topics", "bob.long-client", "bob.commits0"]
TOPICS = [WIDE, "bob.bomb", "bob.large", "bob.headers", "bob.escapes", "bob.values"]
QUEUES = ["bob.queue", "bob.queue" + LONG]


@dataclass
class Request:
    route: str
    query: dict[str, Any] = field(default_factory=dict)
    body: Any = None


def succeeded(response: Any) -> bool:
    """Whether no part of a response has an error."""
    if isinstance(response, dict):
        return not response.get("error_code") and all(map(succeeded, response.values()))
    return not isinstance(response, list) or all(map(succeeded, response))


def store(peer: Peer, api: str, version: int, body: dict[str, Any], client_id: str = "hostile") -> Any:
    """Repeats the request while its coordinator or leader is not ready."""
    deadline = time.monotonic() + 30
    while not succeeded(response := peer.ask(api, version, body, client_id=client_id)):
        assert time.monotonic() < deadline, f"{api}: {str(response)[-300:]}"
        time.sleep(0.1)
    return response


def assign(peer: Peer, group: str, topics: dict[str, int], client_id: str = "hostile") -> None:
    """Joins a classic group alone, and as its leader takes so many partitions of each topic."""
    protocols = [{"name": "range", "metadata": struct.pack(">hii", 0, 0, -1)}]
    timeouts = {"session_timeout_ms": 1_800_000, "rebalance_timeout_ms": 1_800_000}
    join = {"group_id": group, "member_id": "", "protocol_type": "consumer", "protocols": protocols, **timeouts}
    joined = store(peer, "JoinGroup", 2, join, client_id)

    parts = [struct.pack(">hi", 0, len(topics))]
    for name, count in topics.items():
        parts.append(struct.pack(f">h{len(name)}si{count}i", len(name), name.encode(), count, *range(count)))
    own = {"member_id": joined["member_id"], "assignment": b"".join(parts) + struct.pack(">i", -1)}
    member = {"group_id": group, "generation_id": joined["generation_id"], "member_id": joined["member_id"]}
    store(peer, "SyncGroup", 1, {**member, "assignments": [own]})


def commit(peer: Peer, group: str, partitions: int, metadata: str = "") -> None:
    offsets = [{"partition_index": index, "committed_metadata": metadata} for index in range(partitions)]
    body = {"group_id": group, "generation_id_or_member_epoch": -1, "topics": [{"name": WIDE, "partitions": offsets}]}
    store(peer, "OffsetCommit", 8, body)


def store_groups(peer: Peer) -> None:
    store(peer, "FindCoordinator", 3, {"key": "bob.any"})
    assign(peer, "bob.long-topic", {LONG: 200_000})
    assign(peer, "bob.many-partitions", {WIDE: 240_000})
    assign(peer, "bob.many-topics", {f"t{number}": 1 for number in range(55_000)})
    assign(peer, "bob.long-client", {WIDE: WIDE_PARTITIONS}, client_id=LONG)

    for number in range(30):
        commit(peer, f"bob.commits{number}", 700, "m" * 1000)
    for number in range(100):
        commit(peer, f"bob.name{number}{LONG}", 1)


def produce(peer: Peer, topic: str, records: list[bytes]) -> None:
    batch = batches.batch([b""] * len(records), body=gzip.compress(b"".join(records), 6), attributes=batches.GZIP)
    data = [{"name": topic, "partition_data": [{"index": 0, "records": batch}]}]
    store(peer, "Produce", 9, {"acks": -1, "timeout_ms": 60_000, "topic_data": data})


def store_records(peer: Peer) -> None:
    mib = bytes(1 << 20)
    for topic in ("bob.bomb", LETTERS):
        produce(peer, topic, [batches.record(0, mib * 100)])
    produce(peer, "bob.large", [batches.record(0, mib * 15)])
    produce(peer, "bob.headers", [batches.record(0, b"", headers=[(b"", mib)] * 15)])
    produce(peer, "bob.escapes", [batches.record(index, mib, key=mib) for index in range(7)])
    produce(peer, "bob.values", [batches.record(0, b'{"a":[' + b"0," * 7_000_000 + b"0]}")])


def store_queues(peer: Peer) -> None:
    for queue, topic, count in zip(QUEUES, ("bob.bomb", WIDE), (1, 10), strict=True):
        starts = [{"partition_index": index, "start_offset": 0} for index in range(count)]
        store(peer, "AlterShareGroupOffsets", 0, {"group_id": queue, "topics": [{"topic_name": topic, "partitions": starts}]})

    option = {"name": "errors.deadletterqueue.topic.name", "value": LETTERS}
    resource = {"resource_type": GROUP_RESOURCE, "resource_name": QUEUES[0], "configs": [option]}
    store(peer, "IncrementalAlterConfigs", 1, {"resources": [resource]})


def store_transactions(peer: Peer) -> None:
    store(peer, "FindCoordinator", 3, {"key": "bob.any", "key_type": 1})
    for number in range(200):
        store(peer, "InitProducerId", 2, {"transactional_id": f"bob.{number}{LONG}", "transaction_timeout_ms": 60_000})


def store_clients(cluster: SecureCluster) -> None:
    """Each has a long id, long names of groups, and a refusal. The node keeps the beginning of each text."""
    for number in range(CLOSED_CLIENTS):
        with contextlib.closing(cluster.login(USER)) as peer:
            client_id = f"{number}{LONG[:1000]}"
            own_groups = [f"bob.{index}{LONG[:1000]}" for index in range(GROUPS_PER_CLIENT)]
            for group in (*own_groups, f"forbidden{LONG[:1000]}"):
                peer.ask("Heartbeat", 4, {"group_id": group, "member_id": "unknown"}, client_id=client_id)


def schema(fields: int) -> str:
    listed = [{"name": f"f{number}", "type": "int", "default": 0} for number in range(fields)]
    return json.dumps({"type": "record", "name": "Wide", "fields": listed}, separators=(",", ":"))


def store_schemas(cluster: SecureCluster) -> None:
    login = ["security.protocol=SASL_PLAINTEXT", "sasl.mechanism=PLAIN", f"sasl.username={USER}", f"sasl.password={USER}-secret"]
    file = cluster.directory / "wide.avsc"
    for fields in (SCHEMA_FIELDS, SCHEMA_FIELDS - 1):
        file.write_text(schema(fields))
        command = [BINARY, "schema", "register", SUBJECT, str(file), "-b", cluster.at("SASL"), *(f"-X{line}" for line in login)]
        # A slow node is still parsing when the first attempt ends.
        if all(subprocess.run(command, check=False, stdout=subprocess.DEVNULL).returncode for _ in range(4)):
            raise SystemExit(f"{SUBJECT} is not registered")


def prepare(cluster: SecureCluster) -> None:
    cluster.create_topics(*TOPICS[1:], LETTERS)
    cluster.create_topics(WIDE, partitions=WIDE_PARTITIONS)
    own = [acl(USER, ALL, kind, USER, resource_pattern_type=PREFIXED) for kind in (TOPIC, GROUP, TRANSACTION)]
    cluster.allow(*own, acl(USER, ALL, TOPIC, LETTERS, resource_pattern_type=PREFIXED))

    store_schemas(cluster)
    peer = cluster.login(USER)
    for part in (store_records, store_groups, store_queues, store_transactions):
        part(peer)
    store_clients(cluster)


def reads() -> Iterator[Request]:
    for path in ("session", "rights", "overview", "overview/lag", "traffic", "brokers", "reassignments", "tiers", "backup", "schemas", "users", "acls", "quotas"):
        yield Request(f"GET {path}")
    for path, column in (("topics", "records"), ("groups", "lag"), ("groups", "name"), ("queues", "waiting"), ("transactions", "id")):
        yield Request(f"GET {path}", {"sort": column})
    yield Request("GET broker/options", {"id": 1})
    yield Request("GET clients", {"sort": "client_id"})

    for path in ("topic", "topic/options", "topic/summary", "topic/groups"):
        yield Request(f"GET {path}", {"name": WIDE})
    yield Request("GET topic/trim", {"name": WIDE, "before": "end"})
    for topic in TOPICS:
        yield Request("POST search", {"topic": topic, "from": "start", "field_bytes": 1 << 20, "decode": "true"}, {})
        yield Request("POST search", {"topic": topic, "from": "start", "filter": "size(value.a) > 1"}, {})
        yield Request("GET export", {"topic": topic, "format": "jsonl"})

    for group in GROUPS:
        yield Request("GET group", {"name": group, "sort": "client_id"})
        yield Request("GET group/members", {"name": group, "sort": "assignment"})
    yield Request("GET queue", {"name": QUEUES[0]})
    yield Request("GET queue/options", {"name": QUEUES[0]})
    yield Request("GET schema", {"name": SUBJECT})
    for fields in (10, 23_000):
        yield Request("POST schema/check", body={"name": SUBJECT, "schema": schema(fields)})


def changes(user: str) -> Iterator[Request]:
    """They leave what the next user's requests need."""
    topic = f"bob.of-{user}"
    options = {"options": {"retention.ms": "1h"}}
    yield Request("POST topics", body={"name": topic})
    yield Request("POST options/preview", body={"topic": topic, **options})
    yield Request("PATCH topic", {"name": topic}, options)
    yield Request("POST records", body={"topic": topic, "headers": [["", ""]] * 100_000})
    yield Request("POST records", body={"topic": topic, "value": "{}", "value_schema": SUBJECT})
    yield Request("POST topic/trim", {"name": topic}, {"before": {"0": 0}})
    yield Request("DELETE topic", {"name": topic})

    for path in ("group/preview", "group/reset"):
        yield Request(f"POST {path}", body={"group": "bob.commits1", "topic": WIDE, "to": "end"})
    yield Request("DELETE group", {"name": f"bob.commits{2 + (user == USER)}"})
    yield Request("PATCH queue/options", {"name": QUEUES[0]}, {"options": {"share.auto.offset.reset": "earliest"}})
    yield Request("PATCH broker/options", {"id": 1}, {"options": {"log.cleaner.backoff.ms": "20000"}})

    rule = {"principal": "User:carol", "host": "*", "permission": "Allow", "operation": "Read"}
    rule |= {"resource_type": "Topic", "resource_name": topic, "pattern_type": "Literal"}
    yield Request("POST acls", body=rule)
    yield Request("DELETE acls", rule)
    yield Request("PUT users", body={"name": "carol", "password": "carol-secret"})
    yield Request("DELETE users", {"name": "carol"})
    yield Request("PUT quotas", body={"entity": {"user": "carol"}, "key": "producer_byte_rate", "value": 1000})
    yield Request("POST session", body={"user": user, "password": f"{user}-secret"})
    yield Request("DELETE session")


@contextlib.contextmanager
def capped(cluster: SecureCluster) -> Iterator[None]:
    """Kills the node before it can take the machine's memory."""
    cap = cluster.memory_mib() + CAP_MIB
    ended = threading.Event()

    def watch() -> None:
        while not ended.wait(0.01):
            if cluster.memory_mib() > cap:
                print(f"the node has grown by more than {CAP_MIB} MiB, and is killed", flush=True)
                cluster.nodes[1].kill()
                return

    watcher = threading.Thread(target=watch)
    watcher.start()
    try:
        yield
    finally:
        ended.set()
        watcher.join()


def measure(cluster: SecureCluster, api: Api, request: Request, idle_heap_mib: float) -> tuple[int, float]:
    """The status, and by how many MiB the node's peak has passed its size at rest.

    The allocator may keep what earlier requests have freed. That counts again, so the growth is an upper bound.
    """
    # This resets the peak.
    Path(f"/proc/{cluster.nodes[1].process.pid}/clear_refs").write_text("5")

    method, path = request.route.split()
    response = api.open(method, f"/api/{path}?{urllib.parse.urlencode(request.query)}", request.body)
    while response.read(1 << 20):
        pass
    return response.status, cluster.memory_mib("VmHWM") - cluster.memory_mib("RssFile") - idle_heap_mib


def describe(user: str, request: Request, status: int, growth: float) -> str:
    return f"{request.route} {str(request.query)[:90]} of {user}: status {status}, {growth:.0f} MiB"


def log_in(cluster: SecureCluster, user: str) -> Api:
    api = Api(cluster.nodes[1]).log_in(user)
    api.timeout = PATIENCE_SECONDS
    return api


def run(cluster: SecureCluster, is_verbose: bool) -> list[tuple[str, Request]]:
    """Returns the requests that may have taken too much, each with its user."""
    routes = [f"{method.upper()} {path[1:]}" for path, methods in SPEC["paths"].items() for method in methods]
    served = dict.fromkeys(routes, 0)
    growths = {route: dict.fromkeys(GROWTH_MIB_MAX, 0.0) for route in routes}
    idle_heap_mib = cluster.memory_mib("RssAnon")
    suspects = []
    for user, growth_max in GROWTH_MIB_MAX.items():
        api = log_in(cluster, user)
        for request in (*reads(), *changes(user)):
            idle_heap_mib = min(idle_heap_mib, cluster.memory_mib("RssAnon"))
            status, growth = measure(cluster, api, request, idle_heap_mib)
            served[request.route] += status == 200
            growths[request.route][user] = max(growth, growths[request.route][user])

            if growth > growth_max:
                suspects.append((user, request))
            if is_verbose:
                print(describe(user, request, status, growth), flush=True)

    print("| Route | Growth for the user, MiB | For an operator |\n|---|---|---|")
    for route, by_user in growths.items():
        print(f"| {route} | {by_user[USER]:.0f} | {by_user['admin']:.0f} |")
    check_happened({f"success of {route}": count for route, count in served.items()})
    return suspects


def is_within_bound_alone(cluster: SecureCluster, user: str, request: Request) -> bool:
    """Measures on a node that has just started, so that the memory of no earlier request counts."""
    cluster.nodes[1].stop()
    cluster.start()
    api = log_in(cluster, user)
    wait_until(lambda: not api.get("groups", filter="none")["warnings"], seconds=PATIENCE_SECONDS)

    with capped(cluster):
        status, growth = measure(cluster, api, request, cluster.memory_mib("RssAnon"))
    print(f"alone: {describe(user, request, status, growth)}", flush=True)
    return status < 500 and growth <= GROWTH_MIB_MAX[user]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--verbose", action="store_true", help="print each request")
    options = parser.parse_args()

    cluster = SecureCluster(["ottla"], HTTP)
    try:
        prepare(cluster.start())
        with capped(cluster):
            suspects = run(cluster, options.verbose)
        excesses = [request for user, request in suspects if not is_within_bound_alone(cluster, user, request)]
        check_alive(cluster)
    finally:
        cluster.discard()

    if excesses:
        raise SystemExit(f"too much memory: {', '.join(request.route for request in excesses)}")
    print("all routes are within their bounds")


if __name__ == "__main__":
    main()
