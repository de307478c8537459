"""A store that is away, damaged, another cluster's, or without conditions."""

import contextlib
import http.server
import signal
import threading

import brokers
import pytest
import s3_server
import wire
from clusters import ask, partitions, reassign, wait_until
from commands import flags, metric, ottla, ottla_json

from .conftest import (
    BACKUP,
    REMOTE,
    TIERED,
    URL,
    consumed,
    create,
    files,
    leader,
    next_point,
    source,
    wait_until_healthy,
    wait_until_offloaded,
)

NOT_LEADER_OR_FOLLOWER = 6
STORAGE_ERROR = 56


def fetch_fails(node):
    wanted = [{"topic": "t", "partitions": [{"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1000}]}]
    [found] = ask(node, "Fetch", 12, {"replica_id": -1, "topics": wanted})["responses"][0]["partitions"]
    assert found["error_code"] != 1 and not found["records"], found
    return found["error_code"] == STORAGE_ERROR


def refusal(code, *arguments):
    [line] = ottla(None, *arguments, code=code).stderr.splitlines()
    return line


def refused_start(options, tmp_path):
    line = refusal(78, "serve", "--listen", "127.0.0.1:0", "--http", "off", "--data-dir", tmp_path / "data", *flags("-D", options))
    assert not (tmp_path / "data").exists()
    return line


def test_a_trim_that_meets_a_new_leader_epoch_gets_a_code_that_its_clients_know(new, s3, bucket):
    cluster = new(bucket, 3).start()
    ottla(cluster, "cluster", "health", "--wait", "60s")
    create(cluster, "t", TIERED | {"min.insync.replicas": 1}, "-r", 2)
    ottla(cluster, "produce", "t", stdin="a\nb\n")
    first = leader(cluster, "t")
    node = cluster.nodes[first]
    wait_until_offloaded(node, "t")

    # One trim hangs in the store, and the other waits for it.
    peers = [wire.Connection(node.address) for _ in range(2)]
    s3.process.send_signal(signal.SIGSTOP)
    try:
        wanted = [{"name": "t", "partitions": [{"partition_index": 0, "offset": 1}]}]
        for peer in peers:
            peer.send("DeleteRecords", 2, {"topics": wanted, "timeout_ms": 60_000})
        # The removal of a replica begins an epoch.
        reassign(node, "t", {0: [first]})
        wait_until(lambda: partitions(node, "t")[0]["replica_nodes"] == [first])
    finally:
        s3.process.send_signal(signal.SIGCONT)

    for peer in peers:
        with contextlib.closing(peer):
            _, response = peer.receive("DeleteRecords", 2)
        assert response["topics"][0]["partitions"][0]["error_code"] in (0, NOT_LEADER_OR_FOLLOWER)


def test_writes_local_reads_elections_and_starts_go_on_while_the_store_hangs(new, s3, bucket):
    cluster = new(bucket | BACKUP | {"object.store.request.timeout.ms": 2000}, 3).start()
    ottla(cluster, "cluster", "health", "--wait", "60s")
    create(cluster, "t", TIERED, "-r", 3)
    ottla(cluster, "produce", "t", stdin="remote\n")
    for node in cluster.nodes.values():
        wait_until(lambda node=node: [it.name for it in node.data.glob("t-0/*.log")] == [f"{1:020}.log"])
    s3.process.send_signal(signal.SIGSTOP)
    try:
        cluster.nodes[leader(cluster, "t")].kill()
        ottla(cluster, "produce", "t", stdin="local\n")
        cluster.start().wait_until_in_sync("t")
        node = cluster.nodes[leader(cluster, "t")]
        assert ottla(cluster, "consume", "t", "-o", 1, "-e").stdout == "local\n"
        assert not ottla(cluster, "consume", "t", "-o", 0, "-e", "--timeout", "3s", code=5).stdout
        wait_until(lambda: fetch_fails(node) and metric(node, "ottla_object_store_failing") == 1)
        wait_until(lambda: "a call to the object store failed" in node.log.read_text())
        wait_until(lambda: "backup_behind" in ottla(cluster, "cluster", "health", code=None).stdout, 120)
    finally:
        s3.process.send_signal(signal.SIGCONT)
    wait_until_healthy(cluster)
    assert consumed(cluster, "t") == "remote\nlocal\n"


@pytest.mark.parametrize(("fault", "code"), [("refusing", 6), ("away", 5)])
def test_a_node_starts_and_warns_without_its_store(new, bucket, fault, code):
    broken = bucket | {"refusing": {"object.store.secret.access.key": "wrong-secret"}, "away": s3_server.options(brokers.free_port())}[fault]
    node = new(broken | BACKUP).start()
    create(node, "t", TIERED)
    ottla(node, "produce", "t", stdin="a\n")
    wait_until(lambda: "a call to the object store failed" in node.log.read_text())
    assert consumed(node, "t") == "a\n"
    assert metric(node, "ottla_object_store_failing") == 1 and metric(node, REMOTE + "fetcherrors_total") > 0
    assert bucket[URL] in refusal(code, "backup", "list", *source(broken))
    assert broken["object.store.secret.access.key"] not in node.log.read_text() + ottla(node, "config", "get", "--broker", 1).stdout


@pytest.mark.parametrize("name", ["0*", "manifest"])
@pytest.mark.parametrize("is_missing", [True, False])
def test_a_missing_or_corrupt_object_is_a_storage_error_that_names_it(new, folder, tmp_path, name, is_missing):
    node = new(folder | BACKUP).start()
    create(node, "t", TIERED)
    ottla(node, "produce", "t", stdin="a\n")
    wait_until_offloaded(node, "t")
    next_point(folder)
    node.kill()
    [path] = tmp_path.glob(f"store/topics/*/0/{name}")
    whole = path.read_bytes()
    path.unlink() if is_missing else path.write_bytes(whole[:15] + bytes([whole[15] ^ 1]) + whole[16:])
    [problem] = ottla_json(None, "backup", "verify", *source(folder), code=10)["problems"]
    assert str(path) in problem and str(path) in refusal(65, "restore", *source(folder), "--data-dir", tmp_path / "half")
    if (tmp_path / "half").exists():
        assert "A restore did not finish" in ottla(None, "--listen", "127.0.0.1:0", "--data-dir", tmp_path / "half", code=None).stderr
    node.start()
    wait_until(lambda: fetch_fails(node) and str(path) in node.log.read_text())
    path.write_bytes(whole)
    assert consumed(node, "t") == "a\n"


def test_refusals_are_one_line_and_change_nothing(new, folder, tmp_path):
    node = new(folder | BACKUP).start()
    ottla(node, "produce", "t", stdin="a\n")
    next_point(folder)
    node.stop()
    before = files(tmp_path), files(node.data)
    assert "it belongs to cluster" in refused_start(folder, tmp_path)
    restore = ["restore", *source(folder), "--data-dir"]
    assert "is not empty" in refusal(4, *restore, node.data)
    assert "a new prefix" in refusal(78, *restore, tmp_path / "data", *flags("-D", folder))
    assert "no such restore point" in refusal(3, *restore, tmp_path / "data", "--at", "2001-01-01T00:00")
    assert "has a topic" in refusal(3, *restore, tmp_path / "data", "--topic", "other")
    assert "has no restore point" in refusal(3, "backup", "list", "--from", folder[URL] + "-typo")
    assert (files(tmp_path), files(node.data)) == before


def test_options_that_cannot_work_stop_the_start(tmp_path):
    assert "set object.store.url" in refused_start(BACKUP, tmp_path)
    assert "s3://BUCKET/PREFIX" in refused_start({URL: "/mnt/backup"}, tmp_path)


class WithoutConditions(http.server.BaseHTTPRequestHandler):
    def answer(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.command != "GET":
            self.server.exists[self.path] = self.command == "PUT"
        self.send_response(404 if self.command == "GET" else 200)
        self.send_header("ETag", '"1"')
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(b"<Error><Code>NoSuchKey</Code></Error>")

    do_GET = do_PUT = do_DELETE = answer


def test_a_store_that_ignores_conditions_is_refused(tmp_path):
    with http.server.HTTPServer(("127.0.0.1", 0), WithoutConditions) as server:
        server.exists = {}
        threading.Thread(target=server.serve_forever, daemon=True).start()
        assert "ignores If-Match" in refused_start({URL: "s3://bucket/p", **s3_server.options(server.server_port)}, tmp_path)
        server.shutdown()
    assert server.exists == {"/bucket/p/probe": False}
