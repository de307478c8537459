"""The remedies of the manual that no other test of this suite needs, each from its symptom to a healthy cluster."""

import contextlib
import shutil
import socket
import socketserver
import threading
import time

import pytest
from clusters import wait_until
from commands import flags, metric, ottla, ottla_json, rows
from confluent_kafka import Producer

from .conftest import (
    BACKUP,
    TIERED,
    URL,
    consumed,
    create,
    next_point,
    source,
    wait_until_healthy,
    wait_until_offloaded,
)
from .test_deployments import configure
from .test_mistakes import SWEEPS, offload, put_back, segments, wait_for_problem, wait_for_sweeps, with_tiers
from .test_trouble import refusal

ON_REQUEST = BACKUP | {"backup.interval.ms": 3_600_000}


@pytest.fixture
def root(tmp_path):
    return tmp_path / "store"


def wait_for_line(node, text):
    wait_until(lambda: text in node.log.read_text())


def test_uploads_resume_with_the_right_credentials(new, bucket):
    node = new(bucket | {"object.store.secret.access.key": "wrong-secret"}).start()
    create(node, "t", TIERED)
    ottla(node, "produce", "t", stdin="a\n")
    wait_for_line(node, "a call to the object store failed")

    node.stop()
    node.settings |= bucket
    wait_until_offloaded(node.start(), "t")
    assert consumed(node, "t") == "a\n" and metric(node, "ottla_object_store_failing") == 0


def test_a_repair_lets_points_expire_again_after_the_first_one_is_lost(new, folder, root):
    node = new(folder | BACKUP | SWEEPS).start()
    wait_until((root / f"points/{2:012}").exists)
    (root / f"points/{0:012}").unlink()
    wait_for_problem(node, "ottla backup repair")

    # A repair leaves a catalog alone that is written meanwhile.
    node.stop()
    assert [row["start"] for row in rows(None, "backup", "repair", *source(folder))] == [1]
    wait_for_sweeps(node.start())
    wait_until_healthy(node)


def test_a_tiered_partition_gives_up_its_folder(new, folder, root):
    node = with_tiers(new(folder | SWEEPS | BACKUP))
    [manifest] = root.glob("topics/*/0/manifest")
    node.stop()
    manifest.write_bytes(b"not a manifest")
    wait_for_problem(node.start(), "the object is corrupt")

    node.stop()
    shutil.rmtree(manifest.parent)
    ottla(node.start(), "topic", "trim", "t:0", "--before", 1, "--yes")
    offload(node, "b\n")
    wait_until_healthy(node)
    assert consumed(node, "t") == "b\n"
    next_point(folder)


def test_records_that_counted_as_expired_come_back_with_the_newest_objects(new, folder, root, tmp_path):
    node = new(folder | SWEEPS).start()
    create(node, "t", TIERED)
    offload(node, "a\n")
    node.stop()
    shutil.copytree(root, tmp_path / "early")
    offload(node.start(), "b\n")
    root.rename(tmp_path / "newest")
    ottla(node, "config", "set", "--topic", "t", "retention.bytes=0")
    node.kill()

    put_back(tmp_path / "early", root)
    wait_for_line(node.start(), "they count as expired")
    ottla(node, "config", "set", "--topic", "t", "retention.bytes=-1")
    assert not consumed(node, "t")

    node.stop()
    put_back(tmp_path / "newest", root)
    assert consumed(node.start(), "t") == "a\nb\n"


@pytest.mark.parametrize("remedy", ["newest disks", "newest disks after the old ones", "restore"])
def test_a_start_from_old_disks_is_undone(new, folder, tmp_path, remedy):
    node = with_tiers(new(folder | SWEEPS | BACKUP))
    node.stop()
    shutil.copytree(node.data, tmp_path / "snapshot")
    create(node.start(), "later", TIERED, "-p", 50)
    ottla(node, "produce", "later", "-p", 0, stdin="x\n")
    wait_until_offloaded(node, "later")
    wait_for_sweeps(node)
    node.stop()

    node.data.rename(tmp_path / "newest")
    put_back(tmp_path / "snapshot", node.data)
    wait_for_problem(node.start(), "it has seen later metadata")
    if remedy == "newest disks after the old ones":
        ottla(None, "backup", "repair", *source(folder), "--accept-older-cluster")
        wait_for_line(node, "topics that this broker never knew")
        wait_until((tmp_path / "store/brokers/1").exists)
    node.kill()

    if remedy == "restore":
        shutil.rmtree(node.data)
        node.settings[URL] += "-new"
        ottla(None, "restore", *source(folder), "--data-dir", node.data, "-D", f"{URL}={node.settings[URL]}")
    else:
        put_back(tmp_path / "newest", node.data)
    node.start()

    if remedy == "newest disks after the old ones":
        # The old disks have gone on, and left their mark.
        wait_for_problem(node, "it has seen later metadata")
        ottla(None, "backup", "repair", *source(folder), "--accept-older-cluster")
    wait_until_healthy(node)
    assert consumed(node, "t") == "a\n" and consumed(node, "later") == "x\n"


@pytest.mark.parametrize(("same_id", "text"), [(False, "it belongs to cluster"), (True, "an earlier cluster with this id has used it")])
def test_a_second_cluster_takes_a_new_prefix_and_restores_the_old_records(new, folder, same_id, text):
    first = new(folder | BACKUP).start()
    ottla(first, "produce", "t", stdin="a\n")
    first.stop()
    cluster_id = (first.data / "meta.properties").read_text().split("cluster.id=")[1].split()[0]

    second = new({})
    ottla(None, "storage", "format", "--data-dir", second.data, "-t", cluster_id if same_id else "another")
    second.start().stop()
    second.settings |= folder | BACKUP
    with contextlib.suppress(RuntimeError):
        second.start()
    wait_for_line(second, text)

    second.kill()
    second.settings[URL] += "-new"
    wait_until_healthy(second.start())
    ottla(second, "restore", *source(folder), "--topic", "t")
    assert consumed(second, "t") == "a\n"


class DistantLink(socketserver.BaseRequestHandler):
    """Each answer takes 50 ms."""

    def handle(self):
        with contextlib.suppress(OSError), socket.create_connection(self.server.target) as target:
            threading.Thread(target=self.forward, args=(self.request, target, 0), daemon=True).start()
            self.forward(target, self.request, 0.05)

    @staticmethod
    def forward(sender, receiver, seconds):
        with contextlib.suppress(OSError):
            while data := sender.recv(1 << 20):
                time.sleep(seconds)
                receiver.sendall(data)
            receiver.shutdown(socket.SHUT_RDWR)


def test_a_longer_hold_makes_the_points_of_distant_brokers_complete(new, folder):
    cluster = new(folder | BACKUP | {"backup.hold.max.ms": 10}, 2)
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), DistantLink) as link:
        link.daemon_threads = True
        link.target = ("127.0.0.1", cluster.ports[2])
        threading.Thread(target=link.serve_forever, daemon=True).start()
        configure(cluster.nodes[2], {"advertised.listeners": f"PLAINTEXT://127.0.0.1:{link.server_address[1]}"})
        ottla(cluster.start(), "cluster", "health", "--wait", "60s")
        create(cluster, "t", {}, "-p", 2, "-r", 1)
        wait_for_line(cluster.nodes[1], "restore points are partial")

        for node in cluster.nodes.values():
            node.kill()
            configure(node, {"backup.hold.max.ms": 10_000})
        cluster.start()
        next_point(folder)
        link.shutdown()


def test_a_transaction_that_a_restore_has_left_hanging_is_found_and_aborted(new, folder, root):
    old = new(folder | ON_REQUEST).start()
    create(old, "t", {})
    options = {"bootstrap.servers": old.address, "transactional.id": "lost-writer", "transaction.timeout.ms": 600_000, "log_level": 0}
    producer = Producer(options)
    producer.init_transactions(60)
    ottla(old, "backup", "now")
    producer.begin_transaction()
    producer.produce("t", "open")
    assert producer.flush(60) == 0
    ottla(old, "backup", "now")
    old.kill()
    for path in root.glob("packs/*"):
        path.write_bytes(path.read_bytes().replace(b"lost-writer", b"corruption!"))

    node = new({})
    assert "__transaction_state" in ottla(None, "restore", *source(folder), "--data-dir", node.data, "--skip-damaged", code=7).stderr
    ottla(node.start(), "produce", "t", stdin="later\n")
    hanging = ottla_json(node, "txn", "find-hanging", "--older-than", "0s", code=10)
    ottla(node, "txn", "abort", "--hanging", "t:0", "--offset", hanging["offset"], "--yes")
    assert consumed(node, "t") == "later\n"


def test_the_operator_chooses_between_an_old_complete_point_and_a_new_partial_one(new, folder, root):
    node = with_tiers(new(folder | BACKUP | SWEEPS))
    ottla(node, "produce", "other", stdin="early\n")
    next_point(folder)
    [lost] = [path for path in segments(root) if b"early" not in path.read_bytes()]
    lost.rename(root / "away")
    wait_for_line(node, "the object store has lost records")
    wait_until(lambda: rows(None, "backup", "list", "-n", 1, *source(folder))[0]["state"] == "partial")
    ottla(node, "produce", "other", stdin="late\n")
    wait_until(lambda: rows(None, "backup", "list", "-n", 1, *source(folder))[0]["offsets"] == 3)
    node.kill()
    (root / "away").rename(lost)

    assert "is partial" in ottla(None, "backup", "verify", *source(folder), code=10).stderr
    advice = ottla(None, "restore", *source(folder), "--data-dir", new({}).data, code=4).stderr.splitlines()[-1]
    points = [part.split()[0] for part in advice.split("--point ")[1:]]
    for point, records in zip(points, ["early\n", "early\nlate\n"], strict=True):
        chosen = new({})
        ottla(None, "restore", *source(folder), "--data-dir", chosen.data, "--point", point)
        assert consumed(chosen.start(), "other") == records


def test_a_restore_that_has_failed_half_way_is_repeated_in_empty_directories(new, folder, root):
    with_tiers(new(folder | BACKUP)).stop()
    [path] = segments(root)
    whole = path.read_bytes()
    path.write_bytes(whole[::-1])

    node = new({})
    restore = ["restore", *source(folder), "--data-dir", node.data]
    ottla(None, *restore, code=65)
    path.write_bytes(whole)
    with pytest.raises(RuntimeError, match="A restore did not finish"):
        node.start()
    assert "is not empty" in refusal(4, *restore)

    shutil.rmtree(node.data)
    ottla(None, *restore)
    assert consumed(node.start(), "t") == "a\n"


def test_a_download_needs_nothing_of_a_cluster_that_runs_on(new, folder, root):
    old = with_tiers(new(folder | BACKUP))
    point = next_point(folder)["point"]
    own = {URL: folder[URL] + "-new"}
    node = new(own)
    ottla(None, "restore", *source(folder), "--point", point, "--download", "--data-dir", node.data, *flags("-D", own))

    old.kill()
    shutil.rmtree(root)
    assert consumed(node.start(), "t") == "a\n"
    wait_until_healthy(node)
    assert metric(node, "ottla_restore_uncopied_bytes") == 0
