"""What a node tells and what it spends: the audit log, secrets, and peers that do not log in."""

import base64
import json
import re
import resource
import signal
import socket
import struct
import subprocess

import pki
import pytest
from clusters import wait_until
from logins import salted
from secure import PLAIN, READ, TOPIC, acl

from .conftest import ottla, unique


def audit(cluster, **fields):
    lines = [json.loads(line) for line in cluster.logs().splitlines() if "audit: " in line]
    return [line for line in lines if fields.items() <= line.items()]


def test_each_change_and_each_refusal_has_a_line_and_repeats_are_counted(new_cluster, monkeypatch):
    monkeypatch.setenv("OTTLA_LOG_FORMAT", "json")
    cluster, odd = new_cluster().start(), 'a"\n\x1b[31mb'
    cluster.add_user(odd, "secret")
    cluster.allow(acl("alice", READ, TOPIC, "orders"))
    cluster.remove_acls("alice")
    cluster.set_quota({"user": "alice"}, "producer_byte_rate", 1e6)
    alice = cluster.login("alice")
    for _ in range(50):
        alice.ask("Metadata", 12, {"topics": [{"name": "orders"}]})
    cluster.connect().plain("alice", "wrong")
    cluster.connect("SSL", own=cluster.authority.issue("CN=late", days=(-2, -1))).is_served()
    # The client gets its alert before the node writes the line.
    wait_until(lambda: audit(cluster, api="TLS"))
    cluster.nodes[1].stop()
    by_admin = audit(cluster, event="changed", principal="User:admin", host="127.0.0.1")
    assert {"SetCredential", "DeleteCredential", "CreateAcl", "DeleteAcl", "SetQuota"} == {it["action"] for it in by_admin}
    assert any(odd in line["subject"] for line in by_admin) and "\x1b" not in cluster.logs()
    denied = audit(cluster, principal="User:alice", api="Metadata", operation="Describe", resource="Topic:orders")
    assert sum(line["count"] for line in denied) == 50 and len(denied) < 10
    assert audit(cluster, principal="User:alice", operation="Login", resource="Listener:SASL", reason="wrong password")
    assert "expired" in audit(cluster, api="TLS")[0]["reason"]


def test_no_secret_appears_in_any_output(new_cluster, monkeypatch, tmp_path):
    monkeypatch.setenv("RUST_LOG", "trace")
    cluster = new_cluster(kinds=["ottla"] * 3)
    own, store = cluster.node_identity, tmp_path / "store.p12"
    export = ["openssl", "pkcs12", "-export", "-in", own.certificate_file, "-inkey", own.key_file, "-out", store]
    subprocess.run([*export, "-passout", "pass:store-secret"], check=True)
    inline = own.key_file.read_text().replace("\n", " ")
    cluster.configure({"listener.name.ssl.ssl.keystore.location": store, "ssl.keystore.password": "store-secret"})
    cluster.start()
    admin, said = cluster.login(), []
    cluster.add_user("carol", "carol-secret")
    token = admin.ask("CreateDelegationToken", 3, {})
    tokens = [cluster.issuer.token("carol"), cluster.issuer.token("carol", exp=1), pki.TokenIssuer().token("carol")]
    said += [cluster.connect().bearer(it).get("error_message") for it in tokens]
    said += [cluster.connect().plain("alice", "wrong-secret"), cluster.connect().scram("carol", "wrong-secret")]
    said += [cluster.connect().scram("carol", "carol-secret"), cluster.connect().by_token(token)]
    early = cluster.connect()
    early.send_frame(b"\0alice\0early-secret")
    early.is_closed()
    dynamic = {"listener.name.ssl.ssl.key.password": "store-secret", "listener.name.both.ssl.keystore.key": inline}
    dynamic |= {"listener.name.sasl.plain.sasl.jaas.config": f"{PLAIN} user_a=dynamic-secret;", "a.plugin.key": "plugin-secret"}
    broker = {"resource_type": 4, "resource_name": "1"}
    for name, value in dynamic.items():
        said.append(admin.ask("IncrementalAlterConfigs", 1, {"resources": [{**broker, "configs": [{"name": name, "value": value}]}]}))
    described = admin.ask("DescribeConfigs", 4, {"resources": [{**broker, "configuration_keys": None}], "include_synonyms": True})
    assert {"ssl.keystore.password", "listener.name.ssl.ssl.key.password"} <= {it["name"] for it in described["results"][0]["configs"]}
    cluster.configure({"ssl.keystore.password": "changed-secret", "delegation.token.secret.key": "changed-secret"})
    cluster.nodes[1].process.send_signal(signal.SIGHUP)
    wait_until(lambda: "cannot reload" in cluster.logs() or "reloaded" in cluster.logs())
    properties = cluster.java_properties("PLAIN", f"{PLAIN} username=admin password=admin-secret")
    flags = ["-b", cluster.at("BOTH"), "--command-config", properties]
    runs = [ottla("config", "get", "--broker", 1, "--all", *flags), ottla("user", "list", *flags)]
    runs.append(ottla("user", "add", "dave", "--password-stdin", *flags, stdin="dave-secret\n"))
    runs.append(ottla("topic", "list", *flags, f"-Xsasl.jaas.config={PLAIN} username=admin password=wrong-secret;", code=6))
    runs.append(ottla("topic", "list", *flags, f"-Xsasl.jaas.config={PLAIN} password='open-secret", code=78))
    for line in ("ssl.keystore.pasword=typo-secret", "sasl.jaas.confg=typo-secret", "initial.scram.users=a=[typo-secret"):
        runs.append(ottla("--data-dir", tmp_path / "data", "--listen", "127.0.0.1:0", "-D", line, code=78))
    output = "".join([cluster.logs(), repr(said), repr(described), *(run.stdout + run.stderr for run in runs)])
    assert "DEBUG" in output.upper() and "logged in" in output
    assert re.findall(r".{0,80}\w-secret.{0,20}", output) == []
    keys = [token["hmac"], salted("SCRAM-SHA-512", "carol-secret", b"salt")]
    parts = [inline.split()[3], *(part for it in tokens for part in it.split(".")[1:])]
    assert [it for it in (*parts, *(base64.b64encode(key).decode() for key in keys), *(key.hex() for key in keys)) if it in output] == []


def test_a_listener_beyond_loopback_without_a_login_starts_with_a_warning(new_cluster):
    cluster = new_cluster()
    listeners = ",".join(f"{name}://0.0.0.0:{port}" for name, port in cluster.listeners[1].items())
    cluster.configure({"listeners": listeners, "advertised.listeners": listeners.replace("0.0.0.0", "127.0.0.1")})
    cluster.start().nodes[1].stop()
    assert re.findall(r"listener (\w+) is open beyond this machine", cluster.logs()) == ["PLAINTEXT"]


@pytest.mark.parametrize("listener", ["SASL", "BOTH"])
def test_ten_thousand_peers_that_do_not_log_in_cost_little_and_are_closed(new_cluster, listener):
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    cluster = new_cluster().start()
    admin, node, address = cluster.login(), cluster.nodes[1], ("127.0.0.1", cluster.listeners[1][listener])
    before = node.memory_mib()
    large = struct.pack(">i", 500_000) + bytes(20_000) if listener == "SASL" else b"\x16\x03\x01\x40\x00" + bytes(9000)
    peers = []
    for number in range(min(10_000, hard - 1000)):
        peers.append(socket.create_connection(address, timeout=60))
        peers[-1].sendall([b"", large[:3], large][number % 3])
        if number % 100 == 0:
            assert admin.is_served()
    assert node.memory_mib("VmHWM") - before < 100
    assert cluster.connect(listener).plain("alice", "alice-secret")["error_code"] == 0
    for peer in (peers[0], peers[-1]):
        with pytest.raises((ConnectionError, EOFError)):
            if peer.recv(1) == b"":
                raise EOFError
    for peer in peers:
        peer.close()
    cluster.create_topics(unique("still-serves"))
