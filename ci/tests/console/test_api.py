"""The API on three nodes. The last test needs all others of this file."""

import base64
import csv
import http.client
import io
import json
import subprocess
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from itertools import islice

import brokers
import openapi_spec_validator
import pytest
import wire
from clusters import Cluster, ask, leaders, random_id, wait_until
from confluent_kafka import Consumer, Producer
from console_api import HTTP, SEEN, SPEC, Api
from logins import tls_context
from secure import CLUSTER, DESCRIBE, READ, TOPIC, WRITE, SecureCluster, acl

from .conftest import (
    CURRENCY,
    HOSTILE,
    OPTIONS,
    fill_queue,
    hang,
    new_topic,
    order,
    order_schema,
    ottla,
    register_orders,
    restore,
    with_store,
)


@pytest.fixture(scope="module")
def orders(cluster):
    topic = new_topic(cluster, "-p", 6, "-r", 1)
    restore(cluster, topic, map(order, range(3000)))
    return topic


def ids(records):
    return sorted(json.loads(it["value"]["text"])["id"] for it in records)


def test_every_node_shows_the_whole_cluster(cluster, orders):
    for api in map(Api, cluster.nodes.values()):
        assert api.get("overview")["brokers_up"] == 3
        partitions = api.get("topic", name=orders)["items"]
        assert sum(it["end"] for it in partitions) == 3000 and {it["leader"] for it in partitions} == {1, 2, 3}
        [row] = api.get("topics", filter=orders.upper())["items"]
        assert row["size_bytes"] == sum(it["size_bytes"] for it in partitions) > 300_000
        assert all(api.get("rights", name=orders).values())
        assert api.get("topic/summary", name=orders) == row and row["records"] == 3000
        listed = api.get("brokers")
        assert [len(it["disks"]) for it in listed["brokers"]] == [1, 1, 1]
        assert sorted(it["role"] for it in listed["quorum"]["replicas"]) == ["follower", "follower", "leader"]
    wait_until(lambda: 2 * sum(it["records_in"] for it in api.get("traffic")["samples"]) > 1000)


def test_the_clients_of_a_topic_are_listed_by_every_node(cluster):
    # A client that asks too early is listed, and the wait in `new_topic` is one if a node lags. This makes it one each time.
    topic = f"asked-early-{random_id()}"
    for node in cluster.nodes.values():
        assert leaders(node, topic) == {}

    new_topic(cluster, "-p", 3, "-c", "max.message.bytes=1000", name=topic)
    ottla(cluster, "produce", topic, "-X", "client.id=shop", stdin=b"small\n")
    producer = Producer({"bootstrap.servers": cluster.address, "client.id": HOSTILE})
    producer.produce(topic, b"x" * 2000)
    assert producer.flush(60) == 0

    for api in map(Api, cluster.nodes.values()):
        page = api.get("clients", topic=topic, sort="client_id")
        refused, early, shop = page["items"]
        assert (shop["client_id"], shop["writes"], shop["trouble"]) == ("shop", [topic], None)
        assert (refused["client_id"], refused["writes"], refused["last_refusal"]["error"]) == (HOSTILE, [], "MESSAGE_TOO_LARGE")
        assert (early["writes"], early["last_refusal"]["error"]) == ([], "UNKNOWN_TOPIC_OR_PARTITION")
        assert page["warnings"] == [] and "since the start" in page["notes"][0]

    assert [row["client_id"] for row in api.get("clients", filter="SHOP")["items"]] == ["shop"]
    api.call("GET", "clients", status=404, topic="absent")


def test_a_controller_without_a_broker_shows_the_cluster_too(keep):
    class Split(Cluster):
        def options_of(self, node, home):
            options = super().options_of(node, home)
            role, listener = [("broker", 0), ("controller", 1)][node - 1]
            own = {"process.roles": role, "listeners": options["listeners"].split(",")[listener]}
            return {**options, **own, "controller.quorum.voters": f"2@{self.controllers()[2]}"}

    cluster = keep(Split(tempfile.mkdtemp(), ["ottla"] * 2, options=OPTIONS))
    controller = cluster.nodes[2]
    controller.process = subprocess.Popen(controller.command(), stderr=subprocess.DEVNULL)
    cluster.nodes[1].start()
    api = Api(controller)
    wait_until(lambda: api.get("overview", status=None).get("brokers_up") == 1)
    api.call("POST", "topics", {"name": "orders"})
    wait_until(lambda: "offset" in api.call("POST", "records", {"topic": "orders", "value": "one"}, None))
    assert api.search(topic="orders")[0]["value"]["text"] == "one"


def test_a_topic_is_created_changed_written_and_deleted(api):
    api.call("POST", "topics", {"name": "made", "partitions": 60, "replication_factor": 3, "options": {"retention.ms": "2d"}})
    assert "exists" in api.call("POST", "topics", {"name": "made"}, 409)["error"]
    for wrong in ({"name": "a b"}, {"name": "x", "replication_factor": 9}, {"name": "x", "options": {"retention.ms": "2 months"}}, {"nom": "x"}):
        api.call("POST", "topics", wrong, 400)
    for retention, count in (("1d", 1), ("3d", 0)):
        assert len(api.call("POST", "options/preview", {"topic": "made", "options": {"retention.ms": retention}})["questions"]) == count
    api.call("PATCH", "topic", {"options": {"segment.bytes": "2MiB", "retention.ms": None}}, name="made")
    assert {it["name"]: it["value"] for it in api.get("topic/options", name="made")["options"] if it["is_set"]} == {"segment.bytes": "2097152"}
    api.call("PATCH", "topic", {"partitions": 70}, name="made")
    page = api.get("topic", name="made", page=9)
    assert (page["page"], page["total"], [it["partition"] for it in page["items"]]) == (2, 70, list(range(50, 70)))
    record = {"topic": "made", "key": "k", "value": None, "headers": [["a", "b"]]}
    wait_until(lambda: "offset" in api.call("POST", "records", record, None))
    wait_until(lambda: api.search(topic="made"))
    found = api.search(topic="made")[0]
    assert (found["key"]["text"], found["value"], found["headers"][0]["value"]["text"]) == ("k", None, "b")
    api.call("POST", "records", {**record, "partition": 70}, 404)
    api.call("DELETE", "topic", name="made")
    api.get("topic", name="made", status=404)


@pytest.mark.parametrize("expression", ["", 'value.total > 400 && value.country == "DE"', 'key.endsWith("77") && headers.source == "shop"'])
def test_a_search_finds_what_consume_where_does(cluster, api, orders, expression):
    where = ["--where", expression] if expression else []
    printed = ottla(cluster, "consume", orders, "-e", "--json", *where).splitlines()
    found = api.search(topic=orders, start_at="start", filter=expression, limit=77)
    assert ids(found) == sorted(json.loads(json.loads(it)["value"])["id"] for it in printed) != []
    assert sorted(api.get("export", topic=orders, start_at="start", filter=expression, format="jsonl").splitlines()) == sorted(printed)


def test_positions_counts_and_progress(api, orders):
    steps = list(api.steps(topic=orders, start_at="start", count_by="value.country", filter="value.id < 1000"))
    assert sum((Counter({it["value"]: it["count"] for it in step["counts"]}) for step in steps), Counter()) == {"DE": 400, "FR": 200, "US": 200, "JP": 200}
    first = next(api.steps(topic=orders, start_at="start", limit=30))
    assert first["advanced"] == len(first["records"]) == 3000 - first["remaining"] > 0
    assert [record["offset"] for step in islice(api.steps(topic=orders, partition=2, start_at=5, limit=1), 2) for record in step["records"]] == [5, 6]
    assert len(api.search(topic=orders, start_at=-3)) == 18 and api.search(topic=orders, start_at="end") == []
    newest = api.search(topic=orders)
    assert ids(newest) == list(range(2900, 3000))
    assert ids(api.search(topic=orders, start_at=f"@{max(it['timestamp_ms'] for it in newest)}")) == [2999]
    [step, *_] = api.steps(topic=orders, filter="value.absent > 1")
    assert step["totals"]["skipped"] > 0 and "absent" in step["totals"]["skip_reason"]
    counted = api.get("export", topic=orders, start_at="start", count_by="value.country", format="csv").decode("utf-8-sig")
    assert counted.splitlines()[:2] == ["value,count", '"DE",1200']
    for wrong in ({"start_at": "yesterday"}, {"filter": "value >"}, {"limit": 0}, {"partition": "x"}, {"where": "a"}, {"filter": "partition == '0'"}):
        api.call("POST", "search", {}, 400, topic=orders, **wrong)
    for offset in (-(2**63), 2**63 - 1):
        api.call("POST", "search", {"cursor": {"now_ms": 0, "ranges": [{"partition": 0, "offset": offset, "end": 2**63 - 1}]}}, None, topic=orders)


def test_records_are_deleted_as_previewed_and_options_of_a_broker_change(cluster, api):
    topic = new_topic(cluster, "-p", 2)
    record = {"topic": topic, "partition": 1, "value": {"base64": "/wA="}, "headers": [["empty", None]]}
    wait_until(lambda: "offset" in api.call("POST", "records", record, None))
    assert api.get("topic/trim", name=topic, before="end")["items"] == [{"partition": 1, "from": 0, "to": 1}]
    api.get("topic/trim", name=topic, before=7, status=400)

    api.call("POST", "records", record)
    for before, status in (({1: -1}, 400), ({1: 9}, 400), ({1: 2, 5: 0}, 404), ({1: 1}, 200)):
        api.call("POST", "topic/trim", {"before": before}, status, name=topic)
    [kept] = api.search(topic=topic)
    assert (kept["offset"], kept["value"]["base64"], kept["headers"][0]["value"]) == (1, "/wA=", None)
    assert [row["partition"] for row in api.get("topic", name=topic, sort="-end")["items"]] == [1, 0]
    assert "size_bytes" in api.get("topics", sort="size", status=400)["error"]

    api.call("PATCH", "broker/options", {"options": {"log.retention.ms": "30d"}}, id=2)
    assert {row["name"]: row["value"] for row in api.get("broker/options", id=2)["options"] if row["is_set"]} == {"log.retention.ms": "2592000000"}


def test_queues_tiers_and_the_backup_show_what_the_commands_do(keep, tmp_path):
    node = keep(brokers.Ottla(tempfile.mkdtemp(), with_store(tmp_path))).start()
    api = Api(node)
    fill_queue(node)
    wait_until(lambda: [[row[name] for name in ("waiting", "delayed", "dead")] for row in api.get("queues", sort="-dead")["items"]] == [[16, 1, 2]])
    wait_until(lambda: sorted(letter["origin_offset"] for letter in api.get("queue", name="workers")["letters"]["newest"]) == [0, 1])
    ottla(node, "queue", "redrive", "workers")
    wait_until(lambda: api.get("queue", name="workers")["letters"] == {"topic": "dlq.jobs", "is_complete": True, "newest": []})

    api.call("PATCH", "queue/options", {"options": {"share.retry.backoff.ms": "2s"}}, name="workers")
    assert {row["name"]: row["value"] for row in api.get("queue/options", name="workers")["options"]}["share.retry.backoff.ms"] == "2000"

    api.call("POST", "topics", {"name": "cold", "options": {"remote.storage.enable": "true", "segment.bytes": "1MiB"}})
    ottla(node, "produce", "cold", stdin=(b"x" * 600_000 + b"\n") * 2)
    wait_until(lambda: [(row["name"], row["stored_bytes"] > 600_000, row["unknown_partitions"]) for row in api.get("tiers")["items"]] == [("cold", True, 0)])

    made = json.loads(ottla(node, "backup", "now", "--json"))
    wait_until(lambda: (made["point"], made["time_ms"]) in [(point["number"], point["time_ms"]) for point in api.get("backup")["points"]])


def changes(difference, word):
    return [line["change"] for line in difference if word in line["text"]]


def test_subjects_are_listed_compared_and_checked(cluster, api):
    first_id, second_id = register_orders(cluster, "invoices/eu-value")
    for node in cluster.nodes.values():
        assert Api(node).get("schemas", filter="INVOICES")["items"] == [{"name": "invoices/eu-value"}]

    latest = api.get("schema", name="invoices/eu-value")
    assert (latest["versions"], latest["level"], latest["against"]) == ([1, 2], "BACKWARD", 1)
    assert (latest["shown"]["id"], latest["shown"]["format"]) == (second_id, "AVRO")
    assert (changes(latest["difference"], "item"), changes(latest["difference"], "currency")) == (["same"], ["added"])

    first = api.get("schema", name="invoices/eu-value", version=1)
    assert (first["shown"]["id"], first["against"], first["difference"]) == (first_id, None, [])
    assert json.loads(first["shown"]["schema"]) == json.loads(order_schema())
    assert changes(api.get("schema", name="invoices/eu-value", version=1, against=2)["difference"], "currency") == ["removed"]
    api.get("schema", name="invoices/eu-value", version=3, status=404)
    api.get("schema", name="absent", status=404)

    accepted = api.call("POST", "schema/check", {"name": "invoices/eu-value", "schema": order_schema(CURRENCY)})
    assert (accepted["is_compatible"], accepted["messages"], accepted["latest_version"]) == (True, [], 2)
    assert changes(accepted["difference"], "EUR") == ["removed"]
    refused = api.call("POST", "schema/check", {"name": "invoices/eu-value", "schema": order_schema({"name": "coupon", "type": "string"})})
    assert not refused["is_compatible"] and "coupon" in refused["messages"][0]
    api.call("POST", "schema/check", {"name": "invoices/eu-value", "schema": "{"}, 400)
    assert api.get("schema", name="invoices/eu-value")["versions"] == [1, 2]


def test_records_are_encoded_and_decoded_by_their_schemas(cluster, api):
    topic = new_topic(cluster)
    first_id, second_id = register_orders(cluster, f"{topic}-value")
    tea, kettle = {"item": "tea", "total": 4}, {"item": "kettle", "total": 120, "currency": "CHF"}
    by_id = {"topic": topic, "value": json.dumps(tea), "value_schema": str(first_id)}
    wait_until(lambda: "offset" in api.call("POST", "records", by_id, None))
    by_subject = {"topic": topic, "key": json.dumps(kettle), "key_schema": f"{topic}-value", "value_schema": f"{topic}-value"}
    api.call("POST", "records", {**by_subject, "value": json.dumps(kettle), "headers": [["source", "shop"]]})
    assert "total" in api.call("POST", "records", {**by_subject, "value": '{"item": "tea", "total": "four"}'}, 400)["error"]
    api.call("POST", "records", {"topic": topic, "value": "{}", "value_schema": "absent"}, 404)

    found = api.search(topic=topic, start_at="start", decode=True)
    assert [json.loads(record["decoded_value"]["text"]) for record in found] == [tea, kettle]
    assert [record["decoded_value"]["origin"] for record in found] == [f"Avro schema {first_id}", f"Avro schema {second_id}"]
    assert "decoded_key" not in found[0] and found[1]["decoded_key"] == found[1]["decoded_value"]
    stored = [{name: part for name, part in record.items() if not name.startswith("decoded_")} for record in found]
    assert api.search(topic=topic, start_at="start") == stored

    dear = {"topic": topic, "start_at": "start", "filter": "value.total > 100"}
    assert api.search(**dear, decode=True) == found[1:] and api.search(**dear) == []
    printed = ottla(cluster, "consume", topic, "-e", "--json", "--decode", "--where", dear["filter"])
    assert api.get("export", **dear, decode=True, format="jsonl") == printed != b""


def test_a_live_tail_gets_committed_records_and_outlives_retention(cluster, api):
    topic = new_topic(cluster, "-r", 3)
    tail = api.steps(topic=topic, start_at="end", follow=True)
    assert next(tail)["records"] == []
    ottla(cluster, "produce", topic, stdin=b"deleted\n")
    ottla(cluster, "topic", "trim", topic, "--before", "end", "--yes")
    producer = Producer({"bootstrap.servers": cluster.address, "transactional.id": "tail"})
    producer.init_transactions(60)
    for value, end in ((b"aborted", producer.abort_transaction), (b"committed", producer.commit_transaction)):
        producer.begin_transaction()
        producer.produce(topic, value)
        producer.flush()
        end(60)
    assert [it["value"]["text"] for it in next(step for step in tail if step["records"])["records"]] == ["committed"]
    assert len(api.search(topic=topic, uncommitted=True)) == 2


def test_bad_records_and_expressions_have_limits_and_stay_text(cluster, api):
    topic = new_topic(cluster, "-c", "max.message.bytes=11000000")
    values = ["é" * 5_000_000, "[" * 100_000 + "]" * 100_000, '=HYPERLINK("x")', " +1,\n2", json.dumps(list(range(3000)))]
    restore(cluster, topic, [{"key": {"base64": "/wA="}, "value": it} for it in values])
    large, *_ = api.search(topic=topic, start_at=0, field_bytes=101)
    assert (large["value"], large["key"]) == ({"size": 10_000_000, "text": "é" * 50}, {"size": 2, "base64": "/wA="})
    assert api.search(topic=topic, filter="value.a[0] == 1") == []
    endless = "value.all(a, size(value) > 0)"
    assert "too costly" in api.call("POST", "search", {}, 400, topic=topic, start_at=4, filter=endless)["error"]
    csv.field_size_limit(20_000_000)
    rows = list(csv.DictReader(io.StringIO(api.get("export", topic=topic, format="csv").decode("utf-8-sig"), newline="")))
    assert [it["value"] for it in rows] == [*values[:2], *("'" + it for it in values[2:4]), values[4]]
    assert base64.b64decode(rows[0]["key"].removeprefix("base64:")) == b"\xff\0"
    with pytest.raises(http.client.IncompleteRead):
        api.get("export", topic=topic, format="jsonl", filter=f"offset < 4 || {endless}")
    restore(cluster, topic, ({"value": str(it)} for it in range(10_001)))
    # The limit is reached before the response begins, or after it.
    with pytest.raises((AssertionError, http.client.IncompleteRead), match="more than 10000 different values|Incomplete"):
        api.get("export", topic=topic, start_at=5, count_by="text", format="csv")


def test_a_hundred_searches_and_readers_that_stall_get_a_limit(keep):
    node = keep(brokers.Ottla(tempfile.mkdtemp(), HTTP)).start()
    ottla(node, "produce", "large", stdin=(json.dumps(list(range(300))).encode() + b"\n") * 60_000)
    api, before = Api(node), node.memory_mib()
    stalled = [api.open("GET", "/api/export?topic=large&from=start&format=jsonl") for _ in range(5)]
    assert [it.status for it in stalled] == [200] * 4 + [429]
    slow = {"topic": "large", "start_at": "start", "filter": "value.exists(it, it < 0)"}
    with ThreadPoolExecutor(100) as pool:
        searching = pool.map(lambda _: Api(node).call("POST", "search", {}, None, **slow), range(100))
        ottla(node, "produce", "large", stdin=b"served\n")
        errors = Counter(it.get("error") for it in searching)
    # Those that arrive together may meet the limit on all requests first.
    del errors["this node runs 40 requests at a time: try again in a moment"]
    assert errors.keys() == {None, "this node runs 8 searches at a time: try again in a moment"}
    assert node.memory_mib("VmHWM") - before < 250
    for response in stalled:
        response.close()
    wait_until(lambda: api.open("GET", "/api/export?topic=large&limit=1&format=csv").status == 200)


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_group_has_members_and_lag_and_is_reset_after_a_preview(cluster, api, orders, protocol):
    name = protocol + HOSTILE
    member = Consumer({"bootstrap.servers": cluster.address, "group.id": name, "group.protocol": protocol, "client.id": "worker", "enable.auto.commit": False})
    member.subscribe([orders])
    wait_until(lambda: member.poll(0.05) is None and len(member.assignment()) == 6)
    wait_until(lambda: [it["assignment"] for it in api.get("group/members", name=name)["items"]] == [[{"topic": orders, "partitions": list(range(6))}]])
    group = api.get("group", name=name)
    assert (group["kind"], group["lag"]) == (protocol, 3000)
    assert all(it["client_id"] == "worker" and 590_000 < it["lag_ms"] < 3_000_000 for it in group["partitions"]["items"])
    reset = {"group": name, "topic": orders, "to": "-10"}
    api.call("POST", "group/reset", reset, 409)
    member.close()
    wait_until(lambda: "items" in api.call("POST", "group/preview", reset, None))
    preview = api.call("POST", "group/preview", reset)
    assert [(it["from"], it["lag"]) for it in preview["items"]] == [(None, 10)] * 6 and api.get("group", name=name)["topics"] == []
    assert api.call("POST", "group/reset", reset) == preview
    assert [(it["name"], it["lag"]) for it in api.get("groups", filter=protocol)["items"]] == [(name, 60)]
    api.call("POST", "group/reset", {**reset, "partition": 4, "to": "-30"})
    assert api.get("group", name=name, sort="-lag")["partitions"]["items"][0]["partition"] == 4
    assert [(row["name"], row["lag"]) for row in api.get("topic/groups", name=orders)["items"]] == [(name, 80)]
    assert api.get("overview/lag")["slowest"][0]["lag"] == 80
    api.call("DELETE", "group", name=name)
    api.get("group", name=name, status=404)


def test_hanging_transactions_come_first_and_an_open_one_does_not_hang(cluster, api):
    topic = new_topic(cluster, "-p", 2)
    producer = Producer({"bootstrap.servers": cluster.address, "transactional.id": "open"})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce(topic, b"open", partition=1, timestamp=int(time.time() - 3600) * 1000)
    producer.flush()
    hang(cluster, topic)
    hanging, ongoing, *_ = api.get("transactions")["items"]
    assert (hanging["state"], hanging["producer_id"], hanging["topics"]) == ("Hanging", 4711, [{"topic": topic, "partitions": [0]}])
    assert (ongoing["id"], ongoing["state"], ongoing["topics"]) == ("open", "Ongoing", [{"topic": topic, "partitions": [1]}])
    producer.commit_transaction(60)


def test_a_reassignment_shows_its_progress(cluster, api):
    topic = new_topic(cluster, "-r", 1)
    ottla(cluster, "produce", topic, stdin=(b"x" * 999 + b"\n") * 20_000)
    to = api.get("topic", name=topic)["items"][0]["leader"] % 3 + 1
    ottla(cluster, "cluster", "reassign", topic, "--replicas", to, "--throttle", "100KiB", "--no-wait")
    wait_until(lambda: any(it["adding"] == [to] and 0 < it["copied_bytes"] < 20_000_000 < it["total_bytes"] for it in api.get("reassignments")["items"]))
    ottla(cluster, "cluster", "moves", "--cancel")


def test_a_node_that_stops_takes_no_more_records(keep):
    cluster = keep(Cluster(tempfile.mkdtemp(), ["ottla"] * 3, options=OPTIONS)).start()
    api, topic = Api(cluster.nodes[1]), new_topic(cluster, "-r", 3)
    # Without a quorum its stop takes seconds.
    for node in (2, 3):
        cluster.nodes[node].kill()
    cluster.nodes[1].process.terminate()
    wait_until(lambda: b"stopping" in api.open("GET", "/readyz").read())
    assert "stopping" in api.call("POST", "records", {"topic": topic, "value": "late"}, 503)["error"]


def test_other_pages_and_hosts_are_refused(api):
    own = f"http://127.0.0.1:{api.url.port}"
    assert api.open("GET", "/api/topics", Origin=own, Sec_Fetch_Site="same-origin").status == 200
    for headers in ({"Host": "rebound.example.com"}, {"Origin": "http://example.com"}, {"Origin": "null"}, {"Origin": "http://127.0.0.1:1"}, {"Sec_Fetch_Site": "same-site"}):
        assert api.open("GET", "/api/topics", **headers).status == api.open("POST", "/api/topics", {"name": "forged"}, **headers).status == 403
    assert api.open("POST", "/api/topics", {"name": "forged"}, Content_Type="text/plain").status == 415
    assert api.open("GET", "/", Host="rebound.example.com").status == 403 and api.get("topics", filter="forged")["total"] == 0
    assert "default-src 'none'" in api.open("GET", "/").getheader("Content-Security-Policy")
    assert api.open("GET", "/api/nothing").status == api.open("GET", "/../Cargo.toml").status == 404


def test_a_read_only_console_changes_nothing_and_one_that_is_off_serves_only_metrics(keep):
    node = keep(brokers.Ottla(tempfile.mkdtemp(), {**HTTP, "console.read.only": "true", "console.hosts": "kafka.example.com"})).start()
    ottla(node, "produce", "orders", stdin=b"one\n")
    api = Api(node)
    assert len(api.search(topic="orders")) == 1 and api.open("GET", "/", Host="kafka.example.com").status == 200
    for path, methods in SPEC["paths"].items():
        for method in methods.keys() - {"get"} if path not in ("/session", "/search", "/group/preview", "/schema/check") else ():
            assert "read-only" in api.call(method.upper(), path[1:], {}, 403, name="orders")["error"]
    assert api.call("POST", "schema/check", {"name": "orders-value", "schema": order_schema()})["is_compatible"]
    off = Api(keep(brokers.Ottla(tempfile.mkdtemp(), {**HTTP, "console.enable": "false"})).start())
    assert [off.open("GET", it).status for it in ("/", "/api/topics", "/metrics")] == [404, 404, 200]


def test_nothing_is_served_without_a_login(secured):
    api = Api(secured.nodes[1])
    assert api.get("session") == {"needs_login": True, "takes_passwords": True, "takes_tokens": True, "node": None}
    for path, methods in SPEC["paths"].items():
        for method in methods if path != "/session" else ():
            api.call(method.upper(), path[1:], {}, 401)
    refusals = [api.call("POST", "session", it, 401) for it in ({"user": "admin", "password": "x"}, {"user": "nobody", "password": "x"}, {"token": "a.b.c"})]
    assert refusals[0] == refusals[1]
    wait_until(lambda: "wrong password" in secured.logs())
    api.call("POST", "session", {"token": secured.issuer.token("carol")})
    assert api.get("session")["node"]["user"] == "User:carol" and "HttpOnly; SameSite=Strict" in api.cookie
    stolen = dict(api.headers)
    api.call("DELETE", "session")
    api.headers = stolen
    api.get("topics", status=401)


def test_a_user_has_its_acls_and_quotas_on_every_broker(secured):
    secured.create_topics("mine", "hidden", partitions=3)
    admin, alice = Api(secured.nodes[2]).log_in("admin"), Api(secured.nodes[2]).log_in("alice")
    for partition in range(3):
        admin.call("POST", "records", {"topic": "mine", "partition": partition, "value": "x" * 30_000})
    secured.allow(acl("alice", DESCRIBE, TOPIC, "mine"), acl("alice", READ, TOPIC, "mine", host="10.1.1.1"))
    assert [it["name"] for it in alice.get("topics")["items"]] == ["mine"] and alice.get("brokers")["quorum"] is None
    for path in ("traffic", "users", "acls", "quotas", "reassignments", "tiers", "backup"):
        alice.get(path, status=403)
    alice.get("topic", name="hidden", status=403)
    alice.call("DELETE", "topic", name="mine", status=403)
    for partition in range(3):
        alice.call("POST", "search", {}, 403, topic="mine", partition=partition)
        alice.call("POST", "records", {"topic": "mine", "partition": partition, "value": "x"}, 403)
    alice.get("export", topic="mine", format="csv", status=403)
    wait_until(lambda: all("User:alice" in node.log.read_text() for node in secured.nodes.values()))
    secured.allow(acl("alice", READ, TOPIC, "mine"), acl("alice", WRITE, TOPIC, "mine"))
    assert len(alice.search(topic="mine")) == 3
    secured.set_quota({"user": "alice"}, "consumer_byte_rate", 2500)
    began = time.monotonic()
    assert len(alice.search(topic="mine")) == 3 and time.monotonic() - began > 1


def test_only_a_node_may_call_in_the_name_of_a_user(secured, cluster):
    samples = {"request_data": b"\xff\xffconsole1\x03", "request_principal": b"\0\0\x05User\x06admin\0\0", "client_host_address": bytes([127, 0, 0, 1])}
    secured.allow(acl("bob", DESCRIBE, CLUSTER))
    for user, code in (("admin", 0), ("bob", 31)):
        peer = secured.connect("BOTH")
        peer.plain(user, f"{user}-secret")
        assert peer.ask("Envelope", 0, samples)["error_code"] == code
    assert secured.login("bob").ask("Envelope", 0, samples)["error_code"] == 31
    token = wire.request_header(38, 3, 0, "x", True) + wire.encode("CreateDelegationToken", 3, {})
    assert ask(cluster.nodes[1], "Envelope", 0, {**samples, "request_data": b"\xff\xffconsole1\0" + bytes([len(token)]) + token})["error_code"] == 42


def test_users_acls_and_quotas_are_managed_and_a_deleted_user_is_logged_out(secured):
    admin = Api(secured.nodes[3]).log_in("admin")
    admin.call("PUT", "users", {"name": "dora", "password": "planted-secret"})
    assert admin.get("users", filter="dor")["items"] == [{"name": "dora", "mechanisms": ["SCRAM-SHA-256", "SCRAM-SHA-512"]}]
    assert secured.connect(node=3).scram("dora", "planted-secret")["error_code"] == 0
    dora = Api(secured.nodes[3]).log_in("dora", "planted-secret")
    rule = {"principal": "User:dora", "host": "*", "permission": "Allow", "operation": "Describe", "resource_type": "Cluster", "pattern_type": "Literal", "resource_name": "kafka-cluster"}
    admin.call("POST", "acls", rule)
    admin.call("POST", "acls", {**rule, "operation": "Any"}, 400)
    assert dora.get("acls", filter="dora")["items"] == [rule]
    admin.call("DELETE", "acls", **rule)
    admin.call("DELETE", "acls", status=404, **rule)
    quota = {"entity": {"user": "dora", "client-id": None}, "key": "producer_byte_rate", "value": 1e6}
    for value, listed in ((1e6, [quota]), (None, [])):
        admin.call("PUT", "quotas", {**quota, "value": value})
        assert admin.get("quotas", filter="dora")["items"] == listed
    admin.call("DELETE", "users", name="dora")
    wait_until(lambda: dora.get("session")["node"] is None)
    assert "planted-secret" not in secured.logs()


def test_tls_takes_a_certificate_or_a_password(keep):
    cluster = keep(SecureCluster(["ottla"], {"http.listener": "https://127.0.0.1:0", "listener.name.http.ssl.client.auth": "requested"})).start()
    ca, own = cluster.authority.certificate_file, cluster.authority.issue("CN=admin")
    assert Api(cluster.nodes[1], tls_context(ca, own.pem)).get("session")["node"]["user"] == "User:CN=admin"
    plain = Api(cluster.nodes[1], tls_context(ca))
    plain.get("users", status=401)
    assert plain.log_in("admin").get("users")["total"] == 2 and plain.cookie.endswith("; Secure")


@pytest.mark.sums_up
def test_the_openapi_file_is_valid_and_all_of_it_was_called():
    openapi_spec_validator.validate(SPEC)
    assert {(method, path) for path, methods in SPEC["paths"].items() for method in methods} == SEEN
