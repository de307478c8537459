"""/metrics and the health checks, against known traffic and faults, and through a real Prometheus."""

import json
import re
import signal
import socket
import subprocess
import time

import brokers
import kafka_jars
import metrics_page
import pki
import pytest
import yaml
from clusters import ask, leaders, wait_until
from commands import get, http_url, ottla, rows
from confluent_kafka import Consumer, Producer
from prometheus_server import MONITORING, Prometheus

HTTP = {"http.listener": "127.0.0.1:0"}
TOPICS, REPLICAS, CONTROLLER = "kafka_server_brokertopicmetrics_", "kafka_server_replicamanager_", "kafka_controller_kafkacontroller_"
HOSTILE = 'a"} 1\nkafka_brokers 99\x1b[2J\\\u202e'
# What Strimzi's and kafka_exporter's dashboards and alerts ask for.
USUAL = {
    TOPICS: "messagesin_total bytesin_total bytesout_total totalproducerequests_total totalfetchrequests_total failedproducerequests_total failedfetchrequests_total",
    REPLICAS: "underreplicatedpartitions underminisrpartitioncount leadercount partitioncount",
    CONTROLLER: "activecontrollercount offlinepartitionscount",
    "kafka_cluster_partition_": "underminisr atminisr replicascount",
    "kafka_log_": "log_size logmanager_offlinelogdirectorycount",
    "kafka_": "controller_controllerstats_uncleanleaderelections_total network_socketserver_networkprocessoravgidle_percent brokers broker_info topic_partitions",
    "kafka_server_": "kafkarequesthandlerpool_requesthandleravgidle_percent socket_server_metrics_connection_count kafkaserver_linux_disk_read_bytes kafkaserver_linux_disk_write_bytes",
    "kafka_server_raftmetrics_": "current_leader current_epoch current_vote current_state high_watermark log_end_offset commit_latency_avg append_records_rate fetch_records_rate",
    "kafka_server_raftchannelmetrics_": "incoming_byte_total outgoing_byte_total request_total response_total",
    "kafka_topic_partition_": "current_offset oldest_offset in_sync_replica leader_is_preferred replicas under_replicated_partition",
    "kafka_consumergroup_": "current_offset lag",
}


def scrape(node):
    status, text = get(http_url(node) + "/metrics")
    assert status == 200
    pairs = [line.rpartition(" ") for line in text.split("\n") if line and not line.startswith("#")]
    values = {series: float(value) for series, _, value in pairs}
    assert len(values) == len(pairs), "a series is there twice"
    return values


def commit(node, group, topic, offsets):
    partitions = [{"partition_index": index, "committed_offset": offset} for index, offset in offsets.items()]
    body = {"group_id": group, "generation_id_or_member_epoch": -1, "topics": [{"name": topic, "partitions": partitions}]}
    ask(node, "FindCoordinator", 0, {"key": group})
    return all(it["error_code"] == 0 for it in ask(node, "OffsetCommit", 2, body)["topics"][0]["partitions"])


@pytest.fixture
def watched(new_cluster, tmp_path):
    cluster = new_cluster(options={**HTTP, "offsets.topic.num.partitions": 3, "min.insync.replicas": 2}).start()
    prometheus = Prometheus(tmp_path, cluster.nodes.values())
    yield cluster, prometheus
    prometheus.stop()


def test_prometheus_sees_known_traffic_and_faults_and_answers_the_dashboard(watched):
    cluster, prometheus = watched
    ottla(cluster, "cluster", "health", "--wait", "60s")
    ottla(cluster, "topic", "create", "orders", "-p", 3, "-r", 3)
    ottla(cluster, "topic", "create", "lone", "-p", 3, "-r", 1, "-c", "min.insync.replicas=1")
    for partition in range(3):
        for topic in ("orders", "lone"):
            ottla(cluster, "produce", topic, "-p", partition, stdin="0123456789\n" * 100)
    for topic in ("orders", "lone"):
        wait_until(lambda topic=topic: any(commit(node, HOSTILE, topic, {0: 100, 1: 70, 2: 0}) for node in cluster.nodes.values()))
    ottla(cluster, "consume", "orders", "-e")
    [size] = [it["size_bytes"] for it in rows(cluster, "topic", "sizes", "orders")]
    ottla(cluster, "topic", "trim", "orders:0", "--before", 40, "--yes")
    for query, *expected in [
        (f'sum({TOPICS}messagesin_total{{topic="orders"}})', 300),
        (f'sum({TOPICS}messagesin_total{{topic=""}})', 600),
        (f'sum({TOPICS}bytesin_total{{topic="orders"}})', size),
        (f'sum({TOPICS}bytesout_total{{topic="orders"}})', size),
        ('sum(kafka_log_log_size{topic="orders"})', 3 * size),
        ('kafka_topic_partition_current_offset{topic="orders"}', 100, 100, 100),
        ('kafka_topic_partition_oldest_offset{topic="orders"}', 0, 0, 40),
        ('kafka_consumergroup_lag{topic="orders"}', 0, 30, 100),
        ('kafka_consumergroup_lag{topic="lone"}', 0, 30, 100),
        ("count(ottla_consumergroup_lag_seconds > 1)", 4),
        ("kafka_brokers", 3),
        (f"{CONTROLLER}activecontrollercount", 0, 0, 1),
        (f"sum({REPLICAS}leadercount)", 9),
        (f"sum({REPLICAS}partitioncount)", 21),
        ("sum(kafka_server_raftmetrics_commit_latency_avg) > bool 0", 1),
        ("sum(ottla_fsync_seconds_count) > bool 6", 1),
    ]:
        prometheus.wait_for(query, *expected)
    names = [prefix + name for prefix, names in USUAL.items() for name in names.split()]
    assert [name for name in names if not prometheus.values(name)] == []
    panels = json.loads((MONITORING / "dashboard.json").read_text())["panels"]
    for query in (target["expr"] for panel in panels for target in panel.get("targets", [])):
        wait_until(lambda query=query: prometheus.values(query.replace("$job", "ottla").replace("$__rate_interval", "1m")), 20)
    alerts = set(re.findall(r"\b(?:kafka|ottla|process)_\w+", (MONITORING / "alerts.yml").read_text()))
    unused = {"certificate_expiry_timestamp_seconds", "share_dead_letters_waiting", "object_store_failing", "backup_age_seconds"}
    unused.add("mirror_round_age_seconds")
    assert {name.removeprefix("ottla_") for name in alerts if not prometheus.values(name)} == unused
    assert prometheus.values('ALERTS{severity="critical"}') == []

    cluster.nodes[3].kill()
    for query, *expected in [
        (f"sum({REPLICAS}underreplicatedpartitions)", 6),
        (f"sum({REPLICAS}atminisrpartitioncount)", 8),
        (f"sum({CONTROLLER}offlinepartitionscount)", 1),
        (f"sum({CONTROLLER}fencedbrokercount)", 1),
        ('sum(kafka_topic_partition_in_sync_replica{topic="orders"})', 6),
        ('count(kafka_consumergroup_lag{topic="lone"})', 2),
        ('count(count by (alertname) (ALERTS{alertname=~"Ottla(NodeDown|OfflinePartitions|UnderReplicated)"}))', 3),
    ]:
        prometheus.wait_for(query, *expected)
    ottla(cluster, "config", "set", "--topic", "orders", "min.insync.replicas=3")
    prometheus.wait_for(f"sum({REPLICAS}underminisrpartitioncount)", 3)
    ottla(cluster, "produce", "orders", "--timeout", "1s", stdin="refused\n", code=None)
    prometheus.wait_for(f'sum({TOPICS}failedproducerequests_total{{topic="orders"}}) > bool 0', 1)


def test_each_alert_fires_when_it_should():
    subprocess.run(["promtool", "test", "rules", MONITORING / "alerts.test.yml"], check=True)
    rules = yaml.safe_load((MONITORING / "alerts.yml").read_text())["groups"][0]["rules"]
    tested = set(re.findall(r"alertname: (\w+)", (MONITORING / "alerts.test.yml").read_text()))
    assert {rule["alert"] for rule in rules} == tested


def test_the_list_of_metrics_is_what_a_node_with_all_features_reports():
    listed = metrics_page.PAGE.read_text()
    assert metrics_page.generate() == listed, f"run {metrics_page.COMMAND}"

    sources = [path for path in (brokers.ROOT / "src").rglob("*.rs") if "tests" not in str(path.relative_to(brokers.ROOT))]
    writers = [code for path in sources if "Exposition" in (code := path.read_text().partition("#[cfg(test)]\nmod tests {")[0])]
    names = {name for code in writers for name in re.findall(r'"((?:ottla|kafka|process)_\w+)', code)}
    assert len(names) > 50 and [name for name in names if f"`{name}" not in listed] == [], "metrics_page.py must use their feature"


def test_series_are_bounded_and_totals_outlive_their_topics(new_broker):
    broker = new_broker({**HTTP, "metrics.series.max": 50}).start()
    ottla(broker, "topic", "create", "wide", "-p", 100)
    ottla(broker, "produce", "wide", stdin="a\nb\n")
    values = scrape(broker)
    assert sum("topic=" in series for series in values) <= 50 and values["ottla_metrics_series_dropped"] > 1000
    assert values[f"{REPLICAS}leadercount"] == 100
    wait_until(lambda: "metrics are incomplete" in broker.log.read_text())
    ottla(broker, "topic", "delete", "wide", "--yes")
    wait_until(lambda: not any("wide" in series for series in scrape(broker)))
    assert scrape(broker)[f"{TOPICS}messagesin_total"] == 2


def test_producers_are_counted_also_after_a_restart(new_broker):
    broker = new_broker(HTTP).start()
    ottla(broker, "topic", "create", "orders")
    for _ in range(3):
        producer = Producer({"bootstrap.servers": broker.address, "enable.idempotence": True})
        producer.produce("orders", b"x")
        assert producer.flush(60) == 0
    assert scrape(broker)[f"{REPLICAS}produceridcount"] == 3

    broker.stop()
    broker.start()
    wait_until(lambda: scrape(broker)[f"{REPLICAS}produceridcount"] == 3)


def test_lag_in_seconds_begins_with_the_first_unread_record(new_broker):
    broker = new_broker(HTTP).start()
    ottla(broker, "produce", "orders", stdin="a\n")
    wait_until(lambda: commit(broker, "g", "orders", {0: 1}))
    series = 'ottla_consumergroup_lag_seconds{consumergroup="g",topic="orders",partition="0"}'
    assert scrape(broker)[series] == 0
    time.sleep(2)
    before = time.monotonic()
    assert scrape(broker)[series] == 0
    ottla(broker, "produce", "orders", stdin="b\n")
    scrape(broker)
    time.sleep(1)
    assert 1 <= scrape(broker)[series] <= time.monotonic() - before + 0.01


def test_an_unclean_election_and_the_expiry_of_a_certificate_are_shown(new_cluster, new_broker, tmp_path):
    identity = pki.make(tmp_path, "CN=node")
    options = {"http.listener": "127.0.0.1:0", "ssl.keystore.type": "PEM", "ssl.keystore.location": identity.pem}
    broker = new_broker(options)
    broker.command = lambda plain=broker.command: [it.replace("127.0.0.1:0", "PLAINTEXT://127.0.0.1:0,SSL://localhost:0") if it == "127.0.0.1:0" else it for it in map(str, plain())]
    expiry = identity.chain[0].not_valid_after_utc.timestamp()
    assert scrape(broker.start())['ottla_certificate_expiry_timestamp_seconds{listener="SSL"}'] == expiry

    cluster = new_cluster(["ottla"] * 5, options=HTTP).start()
    assignment = [{"partition_index": 0, "broker_ids": [1, 2]}]
    ottla(cluster, "cluster", "health", "--wait", "60s")
    ask(cluster.nodes[3], "CreateTopics", 4, {"topics": [{"name": "t", "num_partitions": -1, "replication_factor": -1, "assignments": assignment}], "timeout_ms": 9000})
    cluster.nodes[2].stop()
    ottla(cluster, "produce", "t", stdin="only on the first\n")
    cluster.nodes[1].kill()
    wait_until(lambda: leaders(cluster.nodes[3], "t") == {0: -1})
    cluster.nodes[2].start()
    assert "--yes" in ottla(cluster, "cluster", "elect", "t", "--unclean", code=2).stderr
    ottla(cluster, "cluster", "elect", "t", "--unclean", "--yes")
    name = "kafka_controller_controllerstats_uncleanleaderelections_total"
    wait_until(lambda: sum(scrape(node)[name] for node in cluster.nodes.values() if node.runs()) == 1)


def test_readyz_gives_reasons_before_a_quorum_and_after_its_loss(new_cluster):
    cluster = new_cluster()
    first, url = cluster.nodes[1], f"http://127.0.0.1:{brokers.free_port()}"
    with open(first.directory / "server.properties", "a") as file:
        file.write(f"http.listener={url[7:]}\n")
    with subprocess.Popen(first.command(), stderr=subprocess.DEVNULL) as alone:
        wait_until(lambda: "cannot reach controller" in get(url + "/readyz")[1])
        assert [get(url + path)[0] for path in ("/livez", "/readyz", "/metrics", "/other")] == [200, 503, 200, 404]
        alone.terminate()
    cluster.start()
    wait_until(lambda: get(url + "/readyz")[0] == 200)
    for node in (2, 3):
        cluster.nodes[node].kill()
    wait_until(lambda: "has no leader" in get(url + "/readyz")[1])
    assert scrape(first)["ottla_ready"] == 0 and get(url + "/livez")[0] == 200


def test_a_taken_port_is_a_warning_by_default_and_an_error_if_it_was_named(new_broker):
    with socket.socket() as taken:
        taken.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            taken.bind(("127.0.0.1", 8092))
            taken.listen()
        except OSError:
            pass  # A shared node of this run has it.
        broker = new_broker().start()
        assert http_url(broker) is None
        wait_until(lambda: "serving without the console, metrics" in broker.log.read_text())
        with pytest.raises(RuntimeError, match="--http"):
            new_broker({"http.listener": "127.0.0.1:8092"}).start()


def test_slow_and_huge_requests_keep_nobody_out(new_broker):
    broker = new_broker(HTTP).start()
    address = ("127.0.0.1", int(http_url(broker).rpartition(":")[2]))
    slow = [socket.create_connection(address, timeout=60) for _ in range(500)]
    slow[-1].sendall(b"GET /metrics HTTP/1.1\r\nHost: a\r\nX: ")
    with socket.create_connection(address, timeout=60) as huge:
        huge.sendall(b"GET /metrics HTTP/1.1\r\nHost: a\r\nX: " + b"a" * 50_000)
        assert huge.recv(12) == b"HTTP/1.1 431"
    ottla(broker, "produce", "orders", stdin="a\n")
    assert scrape(broker)[f"{TOPICS}messagesin_total"] == 1
    assert slow[-1].recv(12) in (b"", b"HTTP/1.1 408")
    for peer in slow:
        peer.close()


def test_what_java_and_librdkafka_push_is_in_the_metrics(new_broker, java):
    broker = new_broker(HTTP).start()
    servers = ["--bootstrap-server", broker.address]
    subscribed = kafka_jars.tool("client-metrics", *servers, "--alter", "--name", "all", "--metrics", "org.apache.kafka.", "--interval", "500")
    assert subscribed.returncode == 0, subscribed.stderr
    assert "interval.ms=500" in kafka_jars.tool("client-metrics", *servers, "--describe", "--name", "all").stdout
    producer = Producer({"bootstrap.servers": broker.address, "client.id": "of-librdkafka"})
    command = kafka_jars.tool_command("console-producer", *servers, "--topic", "orders", "--command-property", "client.id=of-java", "--command-property", "enable.metrics.push=true")
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as of_java:
        of_java.stdin.write(b"a\n")
        of_java.stdin.flush()
        for client in ("of-librdkafka", "of-java"):
            wait_until(lambda client=client: producer.produce("orders", b"a") or producer.poll(0.1) is None or any(client in it and "producer" in it for it in scrape(broker)))
        of_java.send_signal(signal.SIGKILL)
    assert subprocess.run(["promtool", "check", "metrics"], input=get(http_url(broker) + "/metrics")[1], text=True, capture_output=True, check=False).returncode in (0, 3)


def test_members_and_states_of_groups_are_counted(new_broker):
    broker = new_broker({**HTTP, "group.initial.rebalance.delay.ms": 0}).start()
    ottla(broker, "topic", "create", "orders")
    members = [Consumer({"bootstrap.servers": broker.address, "group.id": it, "group.protocol": it}) for it in ("classic", "consumer")]
    for member in members:
        member.subscribe(["orders"])
        wait_until(lambda member=member: member.poll(0.05) or member.assignment())
    wait_until(lambda: scrape(broker)["kafka_coordinator_group_groupmetadatamanager_numgroupsstable"] == 2)
    assert [value for series, value in scrape(broker).items() if series.startswith("kafka_consumergroup_members")] == [1, 1]
    for member in members:
        member.close()
