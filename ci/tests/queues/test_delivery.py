"""What the differential test cannot compare: restarts, limits, quotas, and a Kafka in the same cluster."""

import json
import re
import subprocess
import urllib.request

import shares
from clusters import Cluster, ask, leaders, wait_until
from confluent_kafka import Producer
from shares import ACCEPT, REJECT, RELEASE, Member, acquired

from .conftest import SETTINGS

SHARE_SESSION_LIMIT_REACHED = 133


def queue(node, name, *sizes):
    topic_id = shares.create_topic(node, name, configs={"retention.ms": "-1"})
    shares.produce(node, name, *sizes)
    shares.reset(node, name, name)
    return topic_id


def metrics(node):
    address = json.loads(node.ports_file.read_text())["http_url"].rstrip("/")
    with urllib.request.urlopen(f"{address}/metrics") as response:
        return response.read().decode()


def test_a_record_waits_for_its_dead_letter_across_a_restart(node):
    shares.configure(node, "waits", {"errors.deadletterqueue.topic.name": "dlq.waits"})
    member = Member(node, "waits", queue(node, "waits", 3))
    member.fetch()
    member.acknowledge((0, 2, ACCEPT, REJECT, ACCEPT))
    node.kill()
    assert acquired(Member(node.start(), "waits", member.topic_id).fetch(max_wait_ms=100)) == []
    wait_until(lambda: "a record waits for its dead letter" in node.log.read_text())
    assert 'ottla_share_dead_letters_waiting{group="waits",topic="waits",partition="0"} 1' in metrics(node)
    assert shares.lags(node, "waits") == [1]
    creates = {"name": "errors.deadletterqueue.auto.create.topics.enable", "value": "true"}
    ask(node, "IncrementalAlterConfigs", 1, {"resources": [{"resource_type": 4, "resource_name": "", "configs": [creates]}]})
    wait_until(lambda: shares.lags(node, "waits") == [0])
    assert "ottla_share_dead_letters_total 1\n" in metrics(node)


def test_a_record_whose_locks_run_out_is_given_up_with_a_warning(node):
    shares.configure(node, "expires", {"share.record.lock.duration.ms": 1000, "share.delivery.count.limit": 2})
    member = Member(node, "expires", queue(node, "expires", 1))
    assert [acquired(member.fetch()) for _ in range(2)] == [[(0, 0, 1)], [(0, 0, 2)]]
    wait_until(lambda: shares.lags(node, "expires") == [0])
    assert "ottla_share_dropped_records_total 1\n" in metrics(node)
    member.connection.close()
    wait_until(lambda: "records were given up without a dead letter" in node.log.read_text())


def test_transaction_markers_are_not_delivered(node):
    member = Member(node, "markers", queue(node, "markers"))
    producer = Producer({"bootstrap.servers": node.address, "transactional.id": "markers"})
    producer.init_transactions()
    for _ in range(2):
        producer.begin_transaction()
        producer.produce("markers", "job")
        producer.commit_transaction()

    wait_until(lambda: shares.lags(node, "markers") == [4])
    assert acquired(member.fetch()) == [(0, 0, 1), (2, 2, 1)]
    member.connection.close()


def test_a_clean_stop_costs_no_attempt(node):
    shares.configure(node, "stops", {"share.delivery.count.limit": 2})
    member = Member(node, "stops", queue(node, "stops", 1))
    member.fetch()
    assert acquired(member.fetch((0, 0, RELEASE))) == [(0, 0, 2)]

    node.stop()
    member = Member(node.start(), "stops", member.topic_id)
    assert acquired(member.fetch()) == [(0, 0, 2)]
    member.connection.close()


def test_records_that_are_deleted_unread_are_counted_and_logged(node):
    member = Member(node, "deleted", queue(node, "deleted", 4, 4))
    ask(node, "DeleteRecords", 2, {"topics": [{"name": "deleted", "partitions": [{"partition_index": 0, "offset": 6}]}], "timeout_ms": 10_000})

    assert acquired(member.fetch()) == [(6, 7, 1)]
    assert "ottla_share_deleted_records_total 6\n" in metrics(node)
    wait_until(lambda: re.search(r"were deleted.*records\W+6\W+first\W+0\W+last\W+5", node.log.read_text()))
    member.connection.close()


def test_a_flood_of_sessions_evicts_nobody_and_ends_with_its_connection(node):
    member = Member(node, "flood", queue(node, "flood", 1))
    member.fetch()
    flood = Member(node, "other", member.topic_id)
    codes = [flood.fetch(group_id=f"g{it}", share_session_epoch=0, max_wait_ms=0)["error_code"] for it in range(2100)]
    assert (codes[0], set(codes[1999:])) == (0, {SHARE_SESSION_LIMIT_REACHED})
    assert acquired(member.fetch((0, 0, RELEASE))) == [(0, 0, 2)]
    flood.connection.close()
    wait_until(lambda: "kafka_server_sharesessioncache_sharesessionscount 1\n" in metrics(node))


def test_share_fetches_count_for_the_quota_of_a_consumer(node):
    def set_quota(**operation):
        entity = [{"entity_type": "client-id", "entity_name": "differential"}]
        ask(node, "AlterClientQuotas", 1, {"entries": [{"entity": entity, "ops": [{"key": "consumer_byte_rate", **operation}]}]})

    member = Member(node, "quota", queue(node, "quota", 200, 200))
    set_quota(value=10.0)
    response = member.fetch()
    set_quota(remove=True)
    assert (acquired(response), response["throttle_time_ms"] > 0) == ([(0, 199, 1)], True)


def test_kafka_and_ottla_serve_each_other_and_open_each_others_state(tmp_path):
    """Each node leads half of the partitions, and coordinates others. Then the two exchange their directories."""
    count = 16
    options = {"share.coordinator.state.topic.replication.factor": 1, "share.coordinator.state.topic.min.isr": 1, "offsets.topic.replication.factor": 1}
    options |= {"share.coordinator.state.topic.num.partitions": 5, "share.coordinator.state.topic.prune.interval.ms": 500, "log.retention.ms": -1}
    cluster = Cluster(tmp_path, ["kafka", "ottla"], options=SETTINGS | options)

    def members(expected):
        wait_until(lambda: [it > 0 for it in leaders(cluster.nodes[1], "jobs").values()] == [True] * count)
        for index, leader in leaders(cluster.nodes[1], "jobs").items():
            member = Member(cluster.nodes[leader], "jobs", topic_id, f"member-{index}")
            member.partition, got = index, []
            shares.produce(cluster.nodes[leader], "jobs", 10, partition=index)
            wait_until(lambda member=member, got=got: got.extend(acquired(member.fetch())) or got)
            assert got == expected
            yield member

    try:
        wait_until(lambda: len(ask(cluster.start().nodes[1], "Metadata", 4, {"topics": []})["brokers"]) == 2)
        topic_id = shares.create_topic(cluster.nodes[1], "jobs", count)
        shares.reset(cluster.nodes[1], "jobs", "jobs", partitions=count)
        for member in members([(0, 9, 1)]):
            response = member.acknowledge((0, 1, ACCEPT), (2, 3, RELEASE), (4, 9, ACCEPT))
            assert [it["error_code"] for it in shares.partitions_of(response)] == [0]
        assert shares.lags(cluster.nodes[1], "jobs") == [2] * count
        for number, kind in ((1, "ottla"), (2, "kafka")):
            cluster.nodes[number].kill()
            cluster.replace(number, kind)
        config = cluster.nodes[2].directory / "server.properties"
        subprocess.run([cluster.nodes[1].binary, "storage", "replay", "--config", config], check=True)
        cluster.start()
        assert len(list(members([(2, 3, 2), (10, 19, 1)]))) == count
    finally:
        cluster.discard()
