"""Clients, groups and topics come and go on a real node for more than a year of its clock, and leave nothing behind."""

import contextlib
import os
import time
from typing import NamedTuple

import batches
import wire
from clusters import ask, partitions, wait_until
from commands import get, http_url, metric, ottla
from jumping_clock import JumpingClock

ROUNDS, WARM_ROUNDS = 50, 5
# The resident heap settles later than the counts: the pool of threads grows, and each thread keeps some freed pages.
HEAP_WARM_ROUNDS = 25
CLIENTS = 40
# A name that the node keeps for ever shows in its heap: those of one kind add up to 12 MiB after its warm rounds.
NAME_BYTES = 16_000
MINUTE, DAY = 60, 86_400
SETTINGS = {
    "http.listener": "127.0.0.1:0",
    "group.initial.rebalance.delay.ms": 0,
    "offsets.topic.num.partitions": 2,
    "transaction.state.log.num.partitions": 2,
    "share.coordinator.state.topic.num.partitions": 2,
    # An abandoned fetch session goes only when its slot is needed, so the warm rounds have to fill all slots.
    "max.incremental.fetch.session.cache.slots": 2 * CLIENTS,
}
# Of a coordinator that loads, of a leader that has just been elected, and of a transaction that is ending.
RETRIABLE = {3, 5, 6, 14, 15, 16, 51}
TRANSACTIONAL = 0x10


class Usage(NamedTuple):
    heap_mib: float
    descriptors: int
    files: int
    series: int


# Segments wait for their compaction, and the allocator keeps freed pages for each thread. Each count is less than one
# for each round, so the smallest steady leak exceeds it.
SLACK = Usage(heap_mib=6, descriptors=20, files=20, series=20)


def error_codes(value):
    if isinstance(value, list):
        return {code for element in value for code in error_codes(element)}
    if isinstance(value, dict):
        own = {code for name, code in value.items() if name.endswith("error_code") and code}
        return own | error_codes(list(value.values()))
    return set()


class Client:
    """It does a little of everything, and goes without saying so."""

    def __init__(self, node, clock, name, topic):
        self.connection, self.clock, self.topic = wire.Connection(node.address, timeout=60), clock, topic
        self.name = name.ljust(NAME_BYTES, "-")

    def ask(self, api, version, body):
        deadline = time.monotonic() + 60
        while codes := error_codes(response := self.connection.ask(api, version, body, client_id=self.name)):
            assert codes <= RETRIABLE and time.monotonic() < deadline, (api, codes)
            time.sleep(0.01)
        return response

    def produce(self, topic, producer, transactional_id=None):
        attributes = TRANSACTIONAL if transactional_id else 0
        origin = {"producer_id": producer["producer_id"], "epoch": producer["producer_epoch"], "sequence": 0}
        records = batches.batch(timestamp=self.clock.now_ms(), attributes=attributes, **origin)
        data = [{"name": topic, "partition_data": [{"index": 0, "records": records}]}]
        self.ask(
            "Produce", 12, {"transactional_id": transactional_id, "acks": -1, "timeout_ms": 60_000, "topic_data": data}
        )

    def write(self, commits):
        timeout = {"transaction_timeout_ms": 900_000}
        self.produce("lasting", self.ask("InitProducerId", 4, {"transactional_id": None, **timeout}))

        producer = self.ask("InitProducerId", 4, {"transactional_id": self.name, **timeout})
        self.produce("lasting", producer, self.name)
        if commits:
            ids = {key: producer[key] for key in ("producer_id", "producer_epoch")}
            self.ask("EndTxn", 5, {"transactional_id": self.name, **ids, "committed": True})

    def read(self):
        self.ask("GetTelemetrySubscriptions", 0, {})
        ends = [{"name": self.topic, "partitions": [{"timestamp": -1}]}]
        self.ask("ListOffsets", 7, {"replica_id": -1, "topics": ends})
        topics = [{"topic": self.topic, "partitions": [{"partition_max_bytes": 1000}]}]
        assert self.ask("Fetch", 12, {"session_epoch": 0, "topics": topics})["session_id"]

    def commit(self, member, generation):
        offsets = [{"name": name, "partitions": [{"committed_offset": 0}]} for name in ("lasting", self.topic)]
        self.ask("OffsetCommit", 9, {**member, "generation_id_or_member_epoch": generation, "topics": offsets})

    def join_classic_group(self):
        protocol = {"protocol_type": "consumer", "protocols": [{"name": "range"}]}
        joined = self.ask(
            "JoinGroup", 3, {"group_id": f"classic-{self.name}", "session_timeout_ms": 900_000, **protocol}
        )
        member = {"group_id": f"classic-{self.name}", "member_id": joined["member_id"]}
        self.ask("SyncGroup", 3, {**member, "generation_id": joined["generation_id"]})
        self.commit(member, joined["generation_id"])

    def join_consumer_group(self):
        member = {"group_id": f"consumer-{self.name}", "member_id": "only"}
        joining = {"rebalance_timeout_ms": 60_000, "subscribed_topic_names": ["lasting"], "topic_partitions": []}
        self.commit(member, self.ask("ConsumerGroupHeartbeat", 1, {**member, **joining})["member_epoch"])

    def join_share_group(self, topic_id):
        member = {"group_id": f"share-{self.name}", "member_id": "only"}
        self.ask("ShareGroupHeartbeat", 1, {**member, "subscribed_topic_names": ["lasting"]})
        topics = [{"topic_id": topic_id, "partitions": [{}]}]
        # The session opens also if the state of the group is not there yet.
        request = {**member, "max_records": 10, "batch_size": 10, "topics": topics}
        assert self.connection.ask("ShareFetch", 1, request, client_id=self.name)["error_code"] == 0


def churn(node, clock, number):
    topics = [f"round-{number}-{index}" for index in range(4)]
    new = [{"name": topic, "num_partitions": 3, "replication_factor": 1} for topic in topics]
    assert not error_codes(ask(node, "CreateTopics", 5, {"topics": new, "timeout_ms": 60_000}))
    [lasting] = ask(node, "Metadata", 12, {"topics": [{"name": "lasting"}]})["topics"]

    with contextlib.ExitStack() as connections:
        for index in range(CLIENTS):
            client = Client(node, clock, f"{number}-{index}", topics[index % len(topics)])
            connections.callback(client.connection.close)
            client.write(commits=index % 2 == 0)
            client.read()
            client.join_classic_group()
            client.join_consumer_group()
            client.join_share_group(lasting["topic_id"])

        # A scrape remembers things for the next one.
        assert metric(node, "ottla_groups") == 3 * CLIENTS

    assert not error_codes(ask(node, "DeleteTopics", 5, {"topic_names": topics, "timeout_ms": 60_000}))


def leftovers(node):
    groups = [group["group_id"] for group in ask(node, "ListGroups", 0, {})["groups"]]
    # As in Kafka, a share group does not expire.
    ask(node, "DeleteGroups", 2, {"groups_names": [group for group in groups if group.startswith("share-")]})

    listings = [ask(node, "ListGroups", 0, {}), ask(node, "ListTransactions", 0, {})]
    names = [name for _, directories, files in os.walk(node.data) for name in directories + files]
    found = {
        "errors": len(error_codes(listings)),
        "groups": len(listings[0]["groups"]),
        "transactional ids": len(listings[1]["transaction_states"]),
        "producers": metric(node, "kafka_server_replicamanager_produceridcount"),
        "deleted files": sum(name.startswith("round-") or name.endswith(".deleted") for name in names),
    }
    return {kind: count for kind, count in found.items() if count}


def expire(node, clock):
    """Each timer may start only when another one has fired, so the clock jumps until nothing is left."""
    deadline = time.monotonic() + 120
    while found := leftovers(node):
        assert time.monotonic() < deadline, f"these do not expire: {found}"
        clock.jump(2 * MINUTE if found.keys() == {"deleted files"} else 8 * DAY)
        time.sleep(0.1)


def usage(node):
    lines = get(f"{http_url(node)}/metrics")[1].splitlines()
    return Usage(
        heap_mib=round(node.memory_mib("RssAnon"), 1),
        descriptors=len(os.listdir(f"/proc/{node.process.pid}/fd")),
        files=sum(len(directories) + len(files) for _, directories, files in os.walk(node.data)),
        series=sum(not line.startswith("#") for line in lines),
    )


def test_fifty_rounds_of_churn_leave_no_heap_descriptors_files_or_series_behind(new_broker, tmp_path):
    clock, node = JumpingClock(tmp_path), new_broker(SETTINGS)
    node.launcher = clock.launcher
    ottla(node.start(), "topic", "create", "lasting")
    wait_until(lambda: partitions(node, "lasting"))
    for key_type in (0, 1):
        wait_until(
            lambda kind=key_type: not error_codes(ask(node, "FindCoordinator", 3, {"key": "a", "key_type": kind}))
        )

    # With a default quota, each client id has a bucket and series of its own.
    quota = {
        "entity": [{"entity_type": "client-id", "entity_name": None}],
        "ops": [{"key": "producer_byte_rate", "value": 1e9}],
    }
    assert not error_codes(ask(node, "AlterClientQuotas", 1, {"entries": [quota]}))

    rounds = []
    for number in range(ROUNDS):
        churn(node, clock, number)
        expire(node, clock)
        rounds.append(usage(node))
        print(number + 1, rounds[-1])

    # A leak is there in each of the last rounds. Work that is still going on is there only in some.
    warm = Usage(*map(max, zip(*rounds[:WARM_ROUNDS], strict=True)))
    warm = warm._replace(heap_mib=max(used.heap_mib for used in rounds[:HEAP_WARM_ROUNDS]))
    last = Usage(*map(min, zip(*rounds[-WARM_ROUNDS:], strict=True)))
    assert all(now <= before + slack for now, before, slack in zip(last, warm, SLACK, strict=True)), (warm, last)
    node.stop()
