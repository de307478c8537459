"""`security init`, `dev --secure`, `user`, `acl` and `quota`."""

import json
import re
import signal
import stat
import subprocess

import brokers
import kafka_jars
import pytest
from secure import PLAIN

from .conftest import BINARY, ottla, unique


def test_one_node_starts_as_init_says_and_serves_java_and_kcat(tmp_path):
    port = next(port for port in brokers.free_ports(20) if not any(brokers.answers_metadata(port + it) for it in (1, 2)))
    printed = ottla("security", "init", "--node", f"localhost:{port}", cwd=tmp_path).stdout
    assert {stat.S_IMODE(path.stat().st_mode) for path in (tmp_path / "security").rglob("*") if path.is_file()} == {0o600}
    [start] = re.findall(r"^  ottla (--config .*)", printed, re.MULTILINE)
    admin = tmp_path / "security/admin.properties"
    with subprocess.Popen([BINARY, *start.split(), "--http", "off"], stderr=subprocess.DEVNULL) as node:
        try:
            ottla("cluster", "health", "--wait", "--command-config", admin)
            ottla("produce", "orders", "--command-config", admin, stdin="hello\n")
            assert kafka_jars.tool("topics", "--list", "--bootstrap-server", f"localhost:{port}", "--command-config", admin).stdout.split() == ["orders"]
            kcat = ["kcat", "-F", tmp_path / "security/admin.librdkafka.conf", "-C", "-t", "orders", "-c", "1"]
            assert subprocess.check_output(kcat, text=True, timeout=60) == "hello\n"
        finally:
            node.kill()
    (tmp_path / "security/ca.key").unlink()
    assert "but not its ca.key" in ottla("security", "init", cwd=tmp_path, code=78).stderr


@pytest.mark.parametrize("name", ["admin.password", "cluster.id", "ca.pem"])
def test_init_reads_its_files_as_people_save_them(tmp_path, name):
    def init(code=0):
        (tmp_path / "admin.properties").unlink(missing_ok=True)
        return ottla("security", "init", "--dir", tmp_path, code=code)

    init()
    expected = (init().stdout, (tmp_path / "admin.properties").read_bytes())
    text = (tmp_path / name).read_text()

    for encoding in ("utf-8", "utf-8-sig", "utf-16"):
        (tmp_path / name).write_text(text, encoding=encoding, newline="\r\n")
        assert (init().stdout, (tmp_path / "admin.properties").read_bytes()) == expected

    (tmp_path / name).write_text("")
    assert f"{name} is empty" in init(code=78).stderr


def test_init_writes_a_chosen_password_by_the_rules_of_each_client(tmp_path):
    (tmp_path / "admin.password").write_text(r'a"b\t')
    ottla("security", "init", "--dir", tmp_path)

    assert r'password="a\\"b\\\\t";' in (tmp_path / "admin.properties").read_text()
    assert r'sasl.password=a"b\t' in (tmp_path / "admin.librdkafka.conf").read_text().splitlines()


def test_init_says_that_more_brokers_add_no_controllers_to_a_single_node(tmp_path):
    init = ["security", "init", "--dir", tmp_path, "--node"]

    assert not ottla(*init, "a.test").stderr
    assert "keeps its 1 controller" in ottla(*init, "a.test,b.test,c.test").stderr


def test_a_cluster_that_grows_is_told_of_a_file_that_keeps_topics_once(tmp_path):
    init = ["security", "init", "--dir", tmp_path, "--node"]
    ottla(*init, "one.example.com")
    with (tmp_path / "node1/server.properties").open("a") as file:
        file.write("default.replication.factor=1\n")

    grown = ottla(*init, "one.example.com,two.example.com,three.example.com")
    assert "node1/server.properties keeps new topics at fewer replicas" in grown.stderr


def test_dev_secure_lets_only_its_administrator_in_also_after_a_restart(tmp_path):
    admin = ["--command-config", tmp_path / "cluster/security/admin.properties"]
    for flags, record in ((["--secure"], "first"), ([], "second")):
        command = [BINARY, "dev", "--port", "0", *flags]
        with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as dev:
            try:
                addresses = dev.stdout.readline().strip()
                ottla("produce", "orders", *admin, stdin=f"{record}\n")
                assert "expects TLS" in ottla("topic", "list", "-b", addresses, code=1).stderr
                assert ottla("consume", "orders", "--count", 1, *admin).stdout == "first\n"
            finally:
                dev.send_signal(signal.SIGINT)


def administrator(cluster):
    properties = cluster.java_properties("PLAIN", f"{PLAIN} username=admin password=admin-secret")

    def run(*arguments, **options):
        done = ottla(*arguments, "-b", cluster.at("BOTH"), "--command-config", properties, "--json", **options)
        cluster.remove_acls("nobody")
        return [json.loads(line) for line in done.stdout.splitlines()]

    return run


def test_users_are_added_changed_and_deleted(both):
    run, name = administrator(both), unique("user")

    def mechanisms(password):
        return [it for it in ("256", "512") if both.connect().scram(name, password, f"SCRAM-SHA-{it}")["error_code"] == 0]

    [added] = run("user", "add", name)
    assert mechanisms(added["password"]) == ["256", "512"]
    run("user", "add", name, code=4)
    run("user", "password", name, "--mechanism", "scram-sha-512", "--password-stdin", stdin="\ufeffpä ss\r\n")
    assert (mechanisms(added["password"]), mechanisms("pä ss")) == ([], ["512"])
    for bad in ("", "two\nlines\n"):
        run("user", "password", name, "--password-stdin", stdin=bad, code=2)
    run("user", "delete", name, code=2)
    run("user", "delete", name, "--dry-run")
    assert {"user": name, "mechanism": "SCRAM-SHA-512", "iterations": 4096} in run("user", "list")
    run("user", "delete", name, "--yes")
    run("user", "delete", name, "--yes", code=3)


def test_acls_are_added_explained_and_deleted(both):
    run, user, topic = administrator(both), unique("user"), unique("topic")
    who = ["--user", user]
    run("acl", "allow", *who, "--consumer", "--topic", topic, "--prefix", "--dry-run")
    assert run("acl", "list", *who) == []
    run("acl", "allow", *who, "--consumer", "--topic", topic, "--prefix")
    run("acl", "deny", *who, "--operation", "read", "--topic", f"{topic}-hr", "--host", "10.0.0.1")
    assert sorted(it["permission"] for it in run("acl", "list", *who, "--topic", f"{topic}-hr")) == ["Allow", "Deny"]
    request = ["acl", "check", *who, "--operation", "read", "--topic", f"{topic}-hr"]
    assert run(*request)[0]["rule"].startswith(f"ACL Allow User:{user}")
    assert run(*request, "--host", "10.0.0.1", code=10)[0]["rule"].startswith(f"ACL Deny User:{user} from 10.0.0.1")
    for bad in (["--topic", "a*", "--producer"], ["--topic", "a"], ["--operation", "read"], ["--cluster", "--operation", "all", "--host", "a.b"]):
        run("acl", "allow", *who, *bad, code=2)
    run("acl", "delete", "--yes", code=2)
    run("acl", "delete", *who, code=2)
    assert len(run("acl", "delete", *who, "--yes")) == 2 and run("acl", "list", *who) == []


def test_a_check_knows_super_users_and_a_denied_command_exits_with_6(one):
    assert "super.users" in administrator(one)("acl", "check", "--user", "admin", "--operation", "alter", "--cluster")[0]["rule"]
    alice = ["-b", one.at("BOTH"), "--command-config", one.java_properties("PLAIN", f"{PLAIN} username=alice password=alice-secret")]
    for command in (["topic", "create", "denied"], ["acl", "list"], ["user", "list"], ["produce", "denied"], ["consume", "denied"]):
        assert "AUTHORIZATION_FAILED" in ottla(*command, *alice, stdin="x\n", code=6).stderr


def test_quotas_are_set_listed_and_deleted(both):
    run, who = administrator(both), ["--user", unique("user")]
    run("quota", "set", *who, "producer_byte_rate=1MiB", "request_percentage=12.5")
    assert [(it["quota"], it["value"]) for it in run("quota", "list", *who)] == [("producer_byte_rate", 1 << 20), ("request_percentage", 12.5)]
    run("quota", "set", *who, "connection_creation_rate=1", code=1)
    run("quota", "delete", *who)
    run("quota", "delete", *who, code=3)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "latin-1"])
def test_a_file_of_properties_is_read_as_people_save_it(one, tmp_path, encoding):
    user = unique("user")
    one.add_user(user, "pä ss")
    lines = ["# é", "security.protocol = SASL_PLAINTEXT ", "sasl.mechanism: SCRAM-SHA-512", "acks=all", f"bootstrap.servers={one.at('SASL')}"]
    lines += ["sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \\", f'  username="{user}" \\', '  password="pä ss";']
    (tmp_path / "client.properties").write_bytes("\r\n".join(lines).encode(encoding))
    ottla("topic", "list", "--command-config", tmp_path / "client.properties")
    assert "security.protocol" in ottla("topic", "list", "-Xsasl.username=a", code=78).stderr
