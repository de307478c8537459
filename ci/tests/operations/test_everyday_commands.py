"""Profiles, patterns, other programs' dumps, and sizes that are not whole."""

import subprocess

from clusters import leaders, wait_until
from commands import ottla, rows

from .conftest import unique


def test_a_profile_names_a_cluster_and_its_login_goes_to_no_other(broker, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    profiles = tmp_path / "ottla/profiles"
    login = tmp_path / "login.properties"
    login.write_text("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.username=a\nsasl.password=b\n")
    ottla(broker, "profile", "create", "open")
    ottla(broker, "profile", "create", "open", code=4)
    ottla(broker, "profile", "create", "../open", code=2)
    ottla(broker, "profile", "create", "login", "--command-config", login)
    assert (profiles / "open.properties").stat().st_mode & 0o077 == 0

    # This broker refuses any login.
    ottla(None, "profile", "use", "login")
    ottla(None, "topic", "list", code=6)
    ottla(broker, "topic", "list")
    assert [(row["profile"], row["current"]) for row in rows(None, "profile", "list")] == [("login", True), ("open", False)]
    monkeypatch.setenv("OTTLA_PROFILE", "open")
    ottla(None, "topic", "list")

    monkeypatch.setenv("OTTLA_COMMAND_CONFIG", str(login))
    (profiles / "saved.properties").write_text(f"# Notepad\r\nbootstrap.servers = {broker.address} \r\n", encoding="utf-16")
    ottla(None, "--profile", "saved", "topic", "list")
    (profiles / "saved.properties").write_text(f"bootstrap.server={broker.address}\n")
    assert "needs bootstrap.servers" in ottla(None, "topic", "list", "--profile", "saved", code=78).stderr
    ottla(None, "profile", "delete", "saved")
    ottla(None, "topic", "list", "--profile", "saved", code=3)


def test_a_pattern_selects_whole_names_and_no_internal_topic(broker):
    stem = unique("family")
    for name in ("a", "b", "ab"):
        ottla(broker, "produce", f"{stem}-{name}", stdin=name)
    assert sorted(ottla(broker, "consume", "-r", f"{stem}-.", "-e", "-g", stem).stdout.split()) == ["a", "b"]

    for command in (["list"], ["describe", "-r"], ["delete", "-r", "--yes"]):
        assert sorted(row["topic"] for row in rows(broker, "topic", *command, f"{stem}-.")) == [f"{stem}-a", f"{stem}-b"]
    ottla(broker, "topic", "delete", "-r", "__consumer.*", "--dry-run", code=3)
    ottla(broker, "topic", "delete", "-r", stem, "--yes", "--if-exists")
    assert "invalid regex" in ottla(broker, "topic", "list", "*", code=2).stderr


def test_a_dump_of_kcat_is_restored(broker, tmp_path):
    topic = unique("dumped")
    dump = tmp_path / "dump.jsonl"
    dump.write_bytes(bytes(range(256)))
    assert "-l sends" in ottla(broker, "produce", topic, dump, "-H", "a=b").stderr
    ottla(broker, "produce", topic, "-k", "ключ", "-Z", stdin="\n")

    dump.write_bytes(subprocess.check_output(["kcat", "-b", broker.address, "-C", "-t", topic, "-eqJ"], timeout=60))
    assert ottla(broker, "produce", f"{topic}-copy", "--input", "json", dump).stderr == ""
    copied = [{**row, "topic": topic} for row in rows(broker, "consume", f"{topic}-copy", "-e")]
    assert len(copied) == 2 and copied == rows(broker, "consume", topic, "-e")


def test_sizes_name_an_offline_partition(cluster):
    topic = unique("partial")
    ottla(cluster, "topic", "create", topic, "-p", 3, "-r", 1)
    cluster.nodes[3].stop()
    wait_until(lambda: -1 in leaders(cluster.nodes[1], topic).values())

    [row] = rows(cluster, "topic", "sizes", topic, code=7)
    assert (row["unknown_partitions"], row["unknown_replicas"]) == (1, 1)
