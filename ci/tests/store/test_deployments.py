"""Backups of clusters as they are deployed: with TLS and logins, dynamic voters, separate controllers, several disks."""

import contextlib
import subprocess

import pki
import s3_server
from clusters import wait_until
from commands import ottla, ottla_json
from secure import SecureCluster

from .conftest import BACKUP, FREQUENT, URL, consumed, create, lines, next_point, source


def restore(node, store, *more, code=0):
    return ottla(None, "restore", *source(store), "--config", node.directory / "server.properties", *more, code=code)


def configure(node, options):
    path = node.directory / "server.properties"
    before = dict(line.split("=", 1) for line in path.read_text().splitlines())
    path.write_text("".join(f"{key}={value}\n" for key, value in (before | options).items()))


def test_s3_over_tls_with_keys_from_the_environment(new, tmp_path, monkeypatch):
    authority = pki.make(tmp_path, "CN=authority", is_authority=True)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", s3_server.KEY_ID)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", s3_server.SECRET)
    monkeypatch.delenv("AWS_SESSION_TOKEN", raising=False)
    with s3_server.started(authority) as s3:
        store = {URL: "s3://bucket", "object.store.endpoint": f"https://127.0.0.1:{s3.port}", "object.store.credentials": "environment"}
        assert "certificate" in ottla(None, "backup", "list", *source(store), code=5).stderr
        monkeypatch.setenv("SSL_CERT_FILE", str(authority.certificate_file))
        ottla(new(store | BACKUP).start(), "produce", "t", stdin="a\n")
        assert next_point(store)["offsets"] == 1 and ottla_json(None, "backup", "verify", *source(store))["ok"]


def test_a_secure_cluster_with_dynamic_voters_keeps_its_logins(folder):
    old, restored = (SecureCluster(["ottla"] * 3, it, dynamic=True) for it in (FREQUENT | folder | BACKUP, {}))
    with contextlib.ExitStack() as stack:
        stack.callback(old.discard)
        stack.callback(restored.discard)
        old.start().create_topics("a", "b", "c")
        point = next_point(folder)["point"]
        for node in restored.nodes.values():
            restore(node, folder, "--point", point, *restored.format_options[:2])
        peer = restored.start().connect("BOTH")
        assert peer.scram("admin", "admin-secret")["error_code"] == 0
        wait_until(lambda: [len(it["partitions"][0]["isr_nodes"]) for it in peer.ask("Metadata", 4, {"topics": None})["topics"]] == [3] * 3)


def test_the_restored_passwords_win_over_the_first_users_of_the_new_files(folder):
    old = SecureCluster(["ottla"] * 3, FREQUENT | folder | BACKUP)
    restored = SecureCluster(["ottla"] * 3, {"initial.scram.users": "SCRAM-SHA-512=[name=admin,password=new-secret]"})
    with contextlib.ExitStack() as stack:
        stack.callback(old.discard)
        stack.callback(restored.discard)
        old.start()
        point = next_point(folder)["point"]
        for node in restored.nodes.values():
            restore(node, folder, "--point", point)

        restored.start()
        for user, password, code in [("admin", "new-secret", 58), ("admin", "admin-secret", 0), ("node", "node-secret", 0)]:
            assert restored.connect("BOTH").scram(user, password)["error_code"] == code, password


def test_a_backup_that_is_turned_on_later_is_restored_beside_a_separate_controller(new, folder):
    old = new({}, 3).start()
    ottla(old, "cluster", "health", "--wait", "60s")
    create(old, "t", {"flush.messages": 1000}, "-p", 4, "-r", 3)
    for partition in range(4):
        ottla(old, "produce", "t", "-p", partition, stdin=lines(100 * partition, 100 * partition + 100))
    for node in old.nodes.values():
        node.stop()
        configure(node, folder | BACKUP)
        old.start().wait_until_in_sync("t")
    point, restored = next_point(folder)["point"], new({}, 3)
    controller, address = restored.nodes.pop(1), restored.controllers()[1]
    voters = {"controller.quorum.voters": f"1@{address}"}
    configure(controller, voters | {"process.roles": "controller", "listeners": f"CONTROLLER://{address}"})
    for node in restored.nodes.values():
        configure(node, voters | {"process.roles": "broker", "listeners": f"PLAINTEXT://{node.address}", "log.dirs": f"{node.data},{node.data}2"})
    for node in (controller, *restored.nodes.values()):
        assert "--broker-ids" in restore(node, folder, code=2).stderr
        restore(node, folder, "--point", point, "--broker-ids", "2,3")
    with subprocess.Popen(controller.command()) as process:
        try:
            ottla(restored.start(), "cluster", "health", "--wait", "60s")
            assert sorted(map(int, consumed(restored, "t").split())) == list(range(400))
        finally:
            process.kill()
