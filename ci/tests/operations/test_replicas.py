"""A cluster keeps three copies without any option, also after it has grown, and gives way to the operator's values."""

import batches
import brokers
from clusters import ask, copies, described_option, partitions, wait_for_copies, wait_until
from commands import ottla, ottla_json

from .test_remedies import QUICK, OneController, configure

TOPIC, BROKER = 2, 4
DEFAULT_SOURCE = 5
NOT_ENOUGH_REPLICAS = 19


def write(node, topic, acks):
    data = [{"name": topic, "partition_data": [{"index": 0, "records": batches.batch()}]}]
    answer = ask(node, "Produce", 9, {"acks": acks, "timeout_ms": 30_000, "topic_data": data})
    return answer["responses"][0]["partition_responses"][0]["error_code"]


def restart_in_turn(cluster, settings):
    for node in cluster.nodes.values():
        node.stop()
        configure(node, settings)
        node.start()
        ottla(cluster, "cluster", "health", "--wait", "2min")


def test_a_topic_gets_three_replicas_and_needs_two_whichever_brokers_run(keep, tmp_path):
    cluster = keep(OneController(tmp_path, ["ottla"] * 3, options=QUICK)).start()
    first, second, third = cluster.nodes.values()
    third.stop()

    ottla(first, "produce", "orders", stdin="paid\n")
    ottla(first, "consume", "orders", "-g", "billing", "-e")
    ottla(first, "schema", "register", "orders-value", schema_file(tmp_path))
    for topic in ("orders", "__consumer_offsets", "_schemas"):
        wait_for_copies(first, topic, 3, 2)
    assert described_option(first, TOPIC, "orders", "min.insync.replicas")["config_source"] == DEFAULT_SOURCE
    assert described_option(first, BROKER, "1", "default.replication.factor")["value"] == "3"

    second.stop()
    wait_until(lambda: partitions(first, "orders")[0]["isr_nodes"] == [1])
    assert [write(first, "orders", acks) for acks in (-1, 1)] == [NOT_ENOUGH_REPLICAS, 0]


def schema_file(directory):
    path = directory / "order.avsc"
    path.write_text('"string"')
    return path


def test_no_topic_is_created_before_each_voter_has_started(new_cluster):
    cluster = new_cluster(options=QUICK)
    late = cluster.nodes.pop(3)
    first = cluster.start().nodes[1]

    refusal = ottla(first, "topic", "create", "orders", code=1).stderr
    assert "only 2 broker(s) have registered. Start the other nodes" in refusal
    assert "`ottla topic create`" in ottla(first, "produce", "orders", stdin="paid\n", code=3).stderr

    cluster.nodes[3] = late.start()
    ottla(first, "topic", "create", "orders")
    wait_for_copies(first, "orders", 3, 2)


def test_two_brokers_take_records_offsets_and_transactions_while_one_is_away(keep, tmp_path):
    cluster = keep(OneController(tmp_path, ["ottla"] * 2, options=QUICK)).start()
    first, second = cluster.nodes.values()
    ottla(first, "produce", "orders", stdin="before\n")
    ottla(first, "consume", "orders", "-g", "billing", "-e")
    ask(first, "FindCoordinator", 4, {"key_type": 1, "coordinator_keys": ["payments"]})
    for topic in ("orders", "__consumer_offsets", "__transaction_state"):
        wait_for_copies(first, topic, 2, 1)

    ottla(first, "cluster", "health", "--wait", "2min")
    ottla(first, "cluster", "can-stop", 2, "--wait", "2min")
    second.stop()
    ottla(first, "produce", "orders", stdin="during\n")
    assert ottla(first, "consume", "orders", "-g", "billing", "-e").stdout == "during\n"

    begin = {"transactional_id": "payments", "transaction_timeout_ms": 60_000}
    wait_until(lambda: ask(first, "InitProducerId", 2, begin)["error_code"] == 0)


def test_a_topic_that_is_kept_once_on_purpose_is_only_a_warning(new_cluster):
    cluster = new_cluster(options=QUICK).start()
    ottla(cluster, "topic", "create", "cache", "-r", 1)
    ottla(cluster, "topic", "create", "pair", "-r", 2)
    for topic in ("cache", "pair"):
        cluster.wait_until_in_sync(topic)

    ottla(cluster, "cluster", "health", "--wait", "2min")
    [warning] = ottla_json(cluster, "cluster", "health")["warnings"]
    assert "1 topic with one replica, as somebody has chosen: cache." in warning

    ottla(cluster, "cluster", "reassign", "--add-replicas")
    assert copies(cluster.nodes[1], "cache") == ({1}, "1")


def test_a_minimum_in_the_files_of_the_brokers_replaces_the_derived_one(keep, tmp_path):
    cluster = keep(OneController(tmp_path, ["ottla"] * 3, options=QUICK)).start()
    first, second, _ = cluster.nodes.values()
    ottla(first, "produce", "orders", stdin="paid\n")
    wait_for_copies(first, "orders", 3, 2)

    second.stop()
    configure(second, {"min.insync.replicas": 3})
    second.start()
    wait_for_copies(first, "orders", 3, 3)

    restart_in_turn(cluster, {"min.insync.replicas": 1})
    wait_for_copies(first, "orders", 3, 1)

    ottla(first, "config", "set", "--all-brokers", "min.insync.replicas=2")
    restart_in_turn(cluster, {})
    assert copies(first, "orders") == ({3}, "2")


def test_a_single_node_keeps_one_copy_and_is_healthy(keep, tmp_path):
    node = keep(brokers.Ottla(tmp_path / "node", dict(QUICK))).start()
    ottla(node, "produce", "orders", stdin="paid\n")

    assert copies(node, "orders") == ({1}, "1")
    assert not ottla_json(node, "cluster", "health").get("warnings")
