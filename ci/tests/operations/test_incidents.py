"""What an operator does in a first incident, with the default options. `test_remedies.py` has the printed remedies."""

import http.client
import json
import re
import shlex
import subprocess
import time
from contextlib import closing
from pathlib import Path

import batches
import brokers
import pki
import pytest
import shares
import wire
from clusters import Cluster, wait_until
from commands import BINARY, http_url, metric, ottla, ottla_json, rows
from confluent_kafka import Producer
from metrics_page import TlsNode


@pytest.fixture
def node(keep, tmp_path):
    """A single node that is not started yet."""
    return keep(brokers.Ottla(tmp_path / "node"))


def produce(node, topic, batch, client_id="test"):
    """Returns the error code."""
    data = [{"name": topic, "partition_data": [{"index": 0, "records": batch}]}]
    with closing(wire.Connection(node.address)) as connection:
        response = connection.ask("Produce", 9, {"acks": -1, "timeout_ms": 60_000, "topic_data": data}, client_id)
    return response["responses"][0]["partition_responses"][0]["error_code"]


def test_a_trim_of_all_records_frees_the_open_segment(node):
    node.settings = {"log.retention.check.interval.ms": 200, "log.segment.delete.delay.ms": 0}
    ottla(node.start(), "topic", "create", "orders", "-c", "retention.ms=-1")
    assert produce(node, "orders", batches.batch([b"x" * 100_000])) == 0

    ottla(node, "topic", "trim", "orders", "--before", "end", "--yes")
    wait_until(lambda: not (node.data / "orders-0" / f"{0:020}.log").exists(), 30)

    node.kill()
    ottla(node.start(), "produce", "orders", stdin="new\n")
    assert ottla(node, "consume", "orders", "-e", "-f", "%o %s\n").stdout == "1 new\n"


def test_a_disk_without_inodes_takes_records_after_a_trim_and_lets_the_node_stop_cleanly(node):
    """The disk is a tmpfs that only the node sees."""
    node.data.mkdir()
    mount = 'mount -t tmpfs -o size=256m,nr_inodes=1000 tmpfs "$0" && exec "$@"'
    node.launcher = ("unshare", "--map-root-user", "--mount", "sh", "-c", mount, str(node.data))
    ottla(node.start(), "topic", "create", "small", "-p", 60)
    ottla(node, "produce", "small", "-K", ":", stdin="".join(f"{key}:x\n" for key in range(1000)))
    ottla(node, "produce", "other", stdin="first\n")

    data = Path(f"/proc/{node.process.pid}/root{node.data}")
    with pytest.raises(OSError, match="No space"):
        for number in range(1000):
            (data / f".filler-{number}").touch()
    ottla(node, "topic", "trim", "small", "--before", "end", "--yes")

    # Retention runs every 5 s on a full disk.
    time.sleep(12)
    wait_until(lambda: produce(node, "other", batches.batch([b"second"])) == 0, 20)

    node.stop()
    assert "not shut down cleanly" not in node.log.read_text()


def test_a_trim_of_a_compacted_topic_says_why_it_is_refused(node):
    ottla(node.start(), "topic", "create", "prices", "-c", "cleanup.policy=compact")
    ottla(node, "produce", "prices", "-K", ":", stdin="a:1\n")

    trim = ["topic", "trim", "prices", "--before", "end", "--yes"]
    assert "Set compact,delete" in ottla(node, *trim, code=1).stderr

    ottla(node, "config", "set", "--topic", "prices", "cleanup.policy=compact,delete")
    ottla(node, *trim)


def test_a_check_of_all_topics_is_no_refusal_of_a_client(node):
    ottla(node.start(), "produce", "orders", stdin="a\n")
    ottla(node, "topic", "describe", "--under-replicated", "--exit-code")

    listed = ottla(node, "client", "list").stdout
    assert "orders" in listed and "UNKNOWN_TOPIC" not in listed


def test_a_record_after_a_trim_does_not_keep_the_space(keep, tmp_path):
    cluster = keep(Cluster(tmp_path, ["ottla"] * 2)).start()
    ottla(cluster, "topic", "create", "orders", "-p", 1, "-r", 2)
    ottla(cluster, "produce", "orders", stdin=("x" * 500_000 + "\n") * 40)
    cluster.wait_until_in_sync("orders")
    ottla(cluster, "topic", "trim", "orders", "--before", "end", "--yes")

    ottla(cluster, "produce", "orders", stdin="new\n")
    for node in cluster.nodes.values():
        wait_until((node.data / "orders-0" / f"{40:020}.log").exists, 20)


class TwoRacks(Cluster):
    """Nodes 1 and 2 share a rack."""

    def options_of(self, node, home):
        return super().options_of(node, home) | {"broker.rack": "west" if node == 3 else "east"}


def test_nodes_and_racks_are_judged_together(keep, tmp_path):
    cluster = keep(TwoRacks(tmp_path, ["ottla"] * 3)).start()
    ottla(cluster, "topic", "create", "orders", "-p", 1, "-r", 3, "-c", "min.insync.replicas=2")
    for alone in ([1], [2], ["--rack", "west"], [3, "--rack", "west"]):
        ottla(cluster, "cluster", "can-stop", *alone, "--wait=1min")

    for together in ([1, 2], ["1,2"], ["--rack", "east"], [1, "--rack", "west"]):
        problems = ottla_json(cluster, "cluster", "can-stop", *together, code=10)["problems"]
        assert [(each["problem"], each["count"]) for each in problems] == [("quorum", 1), ("under_min_isr", 1)]
        assert all("fewer" in each["remedy"] for each in problems)

    assert "no broker is in rack 'north'" in ottla(cluster, "cluster", "can-stop", "--rack", "north", code=3).stderr
    assert "no node 9" in ottla(cluster, "cluster", "can-stop", 1, 9, code=3).stderr
    ottla(cluster, "cluster", "can-stop", code=2)


def test_a_plus_skips_and_a_time_without_its_sign_is_refused(node):
    ottla(node.start(), "produce", "orders", stdin="".join(f"{number}\n" for number in range(100)))
    ottla(node, "topic", "trim", "orders", "--before", 10, "--yes")
    seek = ["group", "seek", "billing", "--topic", "orders", "--to"]
    assert "no committed offset in orders-0" in ottla(node, *seek, "+1", code=3).stderr

    assert [ottla_json(node, *seek, position)["to"] for position in (50, "+1", "+0", "+500")] == [50, 51, 51, 100]
    assert "out of range in orders-0" in ottla(node, *seek, 5).stderr

    an_hour_ago = int(time.time() - 3600)
    for number in (an_hour_ago, an_hour_ago * 1000):
        for command in (seek, ["consume", "orders", "-e", "-o"], ["consume", "orders", "--until"], ["topic", "offsets", "orders", "--at"]):
            assert f"@{an_hour_ago}000" in ottla(node, *command, number, code=2).stderr
    assert [row["committed"] for row in rows(node, "group", "lag", "billing")] == [10]

    assert ottla(node, "consume", "orders", "-o", "+5", "--until", "+2").stdout.split() == ["15", "16"]
    assert "group seek" in ottla(node, "consume", "orders", "-g", "billing", "-o", "+5", code=2).stderr
    assert ottla_json(node, "topic", "trim", "orders", "--before", "+5", "--yes")["to"] == 15


def test_a_plus_skips_records_and_not_markers(node):
    producer = Producer({"bootstrap.servers": node.start().address, "transactional.id": "shop"})
    producer.init_transactions(60)
    for value in ("good", "bad", "next"):
        producer.begin_transaction()
        producer.produce("orders", value)
        producer.commit_transaction(60)
    wait_until(lambda: ottla(node, "consume", "orders", "-e").stdout.split() == ["good", "bad", "next"])

    assert ottla(node, "consume", "orders", "--until", "+2").stdout.split() == ["good", "bad"]
    ottla(node, "group", "seek", "billing", "--topic", "orders", "--to", 1)
    ottla(node, "group", "seek", "billing", "--to", "+1")
    assert ottla(node, "consume", "orders", "-g", "billing", "-e").stdout.split() == ["next"]


def test_a_reset_and_the_lag_name_the_partitions_that_they_leave_out(node):
    ottla(node.start(), "topic", "create", "orders", "-p", 3)
    ottla(node, "group", "seek", "billing", "--topic", "orders:0", "--to", "start")
    assert ottla(node, "group", "lag", "billing").stderr == ""

    ottla(node, "produce", "orders", "-p", 1, stdin="backlog\n")
    assert "leaves out orders-1, orders-2" in ottla(node, "group", "seek", "billing", "--to", "end").stderr
    for groups in (["billing"], []):
        assert ottla(node, "group", "lag", *groups).stderr.endswith(" 1 partition without a committed offset or a member: orders-1\n")

    assert ottla(node, "group", "seek", "billing", "--topic", "orders", "--to", "end").stderr == ""
    assert ottla(node, "group", "lag", "billing").stderr == ""


def test_the_lag_is_shown_in_time(node):
    ottla(node.start(), "topic", "create", "orders", "-p", 2)
    for hours in (5, 3):
        assert produce(node, "orders", batches.batch(timestamp=int(time.time() - hours * 3600) * 1000)) == 0
    ottla(node, "group", "seek", "billing", "--topic", "orders", "--to", 1)

    lags = rows(node, "group", "lag", "billing", "--time")
    assert [(row["behind"], row["lag_ms"] // 3_600_000) for row in lags] == [("3h", 3), ("0s", 0)]
    assert "lag_ms" not in rows(node, "group", "lag", "billing")[0]


def test_a_queue_that_cannot_write_its_dead_letters_says_why(node):
    topic_id = shares.create_topic(node.start(), "jobs")
    set_topic = ["config", "set", "--group", "packers"]
    assert "must begin with 'dlq.'" in ottla(node, *set_topic, "errors.deadletterqueue.topic.name=dead").stderr
    assert "'dlq.jobs' does not exist" in ottla(node, *set_topic, "errors.deadletterqueue.topic.name=dlq.jobs").stderr

    ottla(node, "topic", "create", "dlq.jobs")
    shares.reset(node, "packers", "jobs")
    shares.produce(node, "jobs", 1)
    member = shares.Member(node, "packers", topic_id)
    wait_until(lambda: shares.acquired(member.fetch()))
    member.acknowledge((0, 0, shares.REJECT))

    def counts():
        queue = ottla_json(node, "queue")
        return queue["dead"], queue["unwritten"]

    wait_until(lambda: counts() == (0, 1))
    for command in (["list"], ["describe", "packers"], ["redrive", "packers"]):
        assert "'dlq.jobs' needs errors.deadletterqueue.group.enable=true" in ottla(node, "queue", *command).stderr

    ottla(node, "config", "set", "--topic", "dlq.jobs", "errors.deadletterqueue.group.enable=true")
    wait_until(lambda: counts() == (1, 0))
    assert ottla(node, "queue").stderr == ""


def test_a_new_retention_says_what_it_frees(node):
    ottla(node.start(), "topic", "create", "orders", "-c", "retention.ms=-1")
    for hours in (5, 3, 0):
        assert produce(node, "orders", batches.batch([bytes(500_000)], timestamp=int(time.time() - hours * 3600) * 1000)) == 0

    def note(*options):
        return ottla(node, "config", "set", "--topic", "orders", *options, "--dry-run").stderr

    assert note("retention.ms=1d", "retention.bytes=1GiB") == ""
    assert note("retention.ms=2h", "cleanup.policy=compact") == ""
    assert "at most 2 records" in note("retention.ms=2h")
    assert "at most 441." in note("retention.bytes=1MiB") and "only one segment keeps it" in note("retention.bytes=1MiB")


def test_each_way_to_weaken_durability_warns_at_once(node, tmp_path):
    never = 2**63 - 1
    (tmp_path / "topics.toml").write_text(f"[topics.applied]\npartitions = 1\nconfig = {{ flush.messages = {never} }}\n")
    ottla(node.start(), "topic", "create", "plain", "altered", "-c", "flush.messages=1")
    assert "warnings" not in ottla_json(node, "cluster", "health")

    for owner, command in {
        "topic 'created'": ["topic", "create", "created", "-c", f"flush.messages={never}"],
        "topic 'applied'": ["apply", "-f", tmp_path / "topics.toml"],
        "topic 'altered'": ["topic", "alter", "altered", "-c", "unclean.leader.election.enable=TRUE"],
        "all brokers": ["config", "set", "--all-brokers", "log.flush.interval.messages=1000"],
    }.items():
        assert f"(set for {owner}) weakens durability" in ottla(node, *command).stderr

    wait_until(lambda: node.log.read_text().count("weakens durability") == 4)
    warnings = ottla_json(node, "cluster", "health")["warnings"]
    assert [line.split()[3] for line in warnings] == ["flush.messages", "log.flush.interval.messages", "unclean.leader.election.enable"]
    assert "created" in warnings[0] and "applied" in warnings[0] and "plain" not in warnings[0]

    ottla(node, "config", "set", "--topic", "created", "retention.ms=7d")
    node.stop()
    assert node.log.read_text().count("weakens durability") == 4


def test_refused_records_leave_one_line_for_each_client_and_reason(node):
    ottla(node.start(), "topic", "create", "shipped")
    ottla(node, "topic", "create", "table", "-c", "cleanup.policy=compact")
    ahead = batches.batch(timestamp=int(time.time() + 7200) * 1000)
    for _ in range(20):
        assert produce(node, "shipped", ahead, "shipper") == 32
        assert produce(node, "shipped", ahead, "two\nlines") == 32
        assert produce(node, "shipped", batches.batch(crc=1), "shipper") == 2
        assert produce(node, "table", batches.batch(), "keyless") == 87
        assert produce(node, "shipped", batches.batch(), "sound") == 0
    assert produce(node, "shipped", batches.batch([bytes(2 << 20)]), "large") == 10
    node.stop()

    lines = [line for line in node.log.read_text().splitlines() if "records refused" in line]
    wanted = [
        ("shipped-0", "shipper", "INVALID_TIMESTAMP"),
        ("shipped-0", "two\\nlines", "INVALID_TIMESTAMP"),
        ("shipped-0", "shipper", "CORRUPT_MESSAGE"),
        ("table-0", "keyless", "key"),
        ("shipped-0", "large", "MESSAGE_TOO_LARGE"),
    ]
    for line, words in zip(lines, wanted, strict=True):
        assert all(word in line for word in words), line


def test_a_producer_that_pauses_loses_nothing_to_a_closed_connection(node):
    node.settings = {"connections.max.idle.ms": 1000, "http.listener": "127.0.0.1:0"}
    ottla(node.start(), "topic", "create", "orders")

    with subprocess.Popen([BINARY, "produce", "orders", "--acks", "0", "-b", node.address], stdin=subprocess.PIPE, text=True) as producer:
        for count, record in enumerate(("first", "second"), 1):
            print(record, file=producer.stdin, flush=True)
            wait_until(lambda count=count: ottla_json(node, "topic", "offsets", "orders")["end_offset"] == count, 20)
            wait_until(lambda: metric(node, "kafka_server_socket_server_metrics_connection_count") == 0)
    assert producer.returncode == 0


def test_printed_commands_keep_a_path_in_one_word(node, tmp_path):
    folder = tmp_path / "Ann's Project"
    folder.mkdir()
    ottla(node.start(), "topic", "create", "orders")
    printed = ottla(None, "security", "init", "--dir", folder / "security").stdout
    printed += ottla(node, "cluster", "reassign", "orders", "--replicas", 1, "--save", folder / "plan.json").stderr

    words = [word for command in re.findall(r"ottla .*", printed) for word in shlex.split(command)]
    for flag in ("--config", "--command-config", "--file"):
        assert Path(words[words.index(flag) + 1]).is_file()


@pytest.fixture
def tls(keep, tmp_path):
    """An authority, and the command that lists the topics of a node with its certificate."""
    authority = pki.make(tmp_path, "CN=authority", is_authority=True)
    node = keep(TlsNode(tmp_path / "node", authority.issue("CN=node").pem, {})).start()
    port = json.loads(node.ports_file.read_text())["listeners"][1]["address"].rsplit(":", 1)[1]
    return authority, ["topic", "list", "-b", f"localhost:{port}", "-X", "security.protocol=ssl"]


def test_a_directory_of_authorities_is_trusted_as_by_openssl(tls, tmp_path):
    authority, command = tls
    directory = tmp_path / "certs"
    directory.mkdir()
    command += ["-X", f"ssl.ca.location={directory}"]
    assert "has no certificate" in ottla(None, *command, code=78).stderr

    (directory / "README").write_bytes(b"\xff no certificate")
    (directory / "gone.pem").symlink_to("nowhere")
    (directory / "ours.pem").write_bytes(authority.pem.read_bytes().replace(b"\n", b"\r\n"))
    ottla(None, *command)

    (directory / "0badcafe.0").symlink_to(pki.make(tmp_path, "CN=other", is_authority=True).certificate_file)
    ottla(None, *command, code=6)
    (directory / "0badcafe.1").symlink_to("ours.pem")
    ottla(None, *command)


def test_the_authorities_of_ssl_cert_file_count_without_a_truststore(tls, tmp_path, monkeypatch):
    authority, command = tls
    ottla(None, *command, code=6)

    monkeypatch.setenv("SSL_CERT_FILE", str(authority.certificate_file))
    ottla(None, *command)
    ottla(None, *command, "-X", f"ssl.ca.location={pki.make(tmp_path, 'CN=other', is_authority=True).certificate_file}", code=6)


def test_a_login_without_a_password_names_the_keys_of_librdkafka():
    login = ["-X", "security.protocol=sasl_plaintext", "-X", "sasl.mechanisms=PLAIN", "-X", "sasl.username=app"]
    assert "sasl.password: a login needs" in ottla(None, "topic", "list", *login, code=78).stderr


def test_a_load_balancer_may_ask_for_health_with_options(node):
    node.settings = {"http.listener": "127.0.0.1:0"}
    address = http_url(node.start()).removeprefix("http://").rstrip("/")

    def status(method, path):
        with closing(http.client.HTTPConnection(address)) as connection:
            connection.request(method, path)
            return connection.getresponse().status

    for path in ("/livez", "/readyz", "/readyz/caught-up"):
        wait_until(lambda path=path: status("OPTIONS", path) == 200, 20)
        assert status("POST", path) == 405


def test_an_acl_or_a_quota_for_a_mistyped_user_warns(node):
    node.settings = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users": "User:ANONYMOUS"}
    commands = (["acl", "allow", "--topic", "orders", "--producer"], ["quota", "set", "producer_byte_rate=1MiB"])
    assert ottla(node.start(), *commands[0], "--user", "CN=app").stderr == ""

    ottla(node, "user", "add", "billing")
    for command in commands:
        assert re.search(r"no user .biling. \(did you mean .billing.", ottla(node, *command, "--user", "biling").stderr)
        assert ottla(node, *command, "--user", "billing").stderr == ""
