"""Something else deletes objects of a backup. The cluster repairs that, or stops calling its points complete."""

import shutil

import pytest
from clusters import wait_until
from commands import metric, ottla, rows

from .conftest import BACKUP, TIERED, consumed, create, last_complete, leader, next_point, source, wait_until_offloaded

FAST = BACKUP | {"backup.interval.ms": 200, "backup.retention.ms": 4000, "object.store.sweep.interval.ms": 100}


@pytest.fixture
def root(tmp_path):
    return tmp_path / "store"


@pytest.fixture
def node(new, folder, root):
    """Its topic `t` has a segment in the store."""
    node = new(folder | FAST).start()
    ottla(node, "produce", "t", stdin="a\n")
    wait_until(lambda: list(root.glob("topics/*/0/0*")))
    next_point(folder)
    next_point(folder)
    return node


def newest(folder):
    return rows(None, "backup", "list", "-n", 1, *source(folder))[0]


def restored(new, node, folder):
    """What a new node gets of `t`, if this one is lost after its next point."""
    next_point(folder)
    node.kill()
    second = new({})
    ottla(None, "restore", *source(folder), "--data-dir", second.data)
    return consumed(second.start(), "t")


def wait_for_warning(node, path):
    wait_until(lambda: f"{path}: the object is missing" in node.log.read_text())


def test_a_lost_catalog_is_rebuilt(new, node, folder, root):
    node.kill()
    last = newest(folder)["point"]
    (root / "backup").unlink()
    assert newest(folder)["point"] >= last
    ottla(None, "backup", "verify", *source(folder))
    ottla(node.start(), "produce", "t", stdin="b\n")
    wait_until((root / "backup").exists)
    assert restored(new, node, folder) == "a\nb\n"


def test_the_backup_goes_on_without_a_lost_point(new, node, folder, root):
    wait_until(lambda: not (root / f"points/{0:012}").exists())
    node.kill()
    last = newest(folder)["point"]
    lost = root / f"points/{last:012}"
    for path in root.glob("points/0*"):
        if path >= lost:
            path.unlink()
    wait_for_warning(node.start(), lost)
    ottla(node, "produce", "t", stdin="b\n")
    assert next_point(folder)["point"] >= last
    assert restored(new, node, folder) == "a\nb\n"


def test_an_emptied_store_gets_no_points_until_it_is_given_up(new, node, folder, root, tmp_path):
    root.rename(tmp_path / "unmounted")
    root.mkdir(exist_ok=True)
    wait_until(lambda: metric(node, "ottla_backup_age_seconds") > 3)
    # The point that was being made may have landed there.
    assert [row["state"] for row in rows(None, "backup", "list", *source(folder), code=None)] in ([], ["damaged"], ["partial"])
    ottla(node, "config", "unset", "--all-brokers", "object.store.id")
    node.kill()
    shutil.rmtree(root)
    assert restored(new, node.start(), folder) == "a\n"


def test_a_lost_segment_is_uploaded_again_from_the_disk(new, node, folder, root):
    [path] = root.glob("topics/*/0/0*")
    path.unlink()
    wait_for_warning(node, path)
    assert restored(new, node, folder) == "a\n"


def test_points_are_partial_while_a_tiered_segment_is_lost(new, folder, root):
    node = new(folder | FAST).start()
    create(node, "t", TIERED)
    ottla(node, "produce", "t", stdin="a\n")
    wait_until_offloaded(node, "t")
    next_point(folder)
    [path] = root.glob("topics/*/0/0*")
    path.unlink()
    wait_for_warning(node, path)
    wait_until(lambda: newest(folder)["state"] == "partial")
    ottla(node, "produce", "t", stdin="b\n")
    ottla(node, "topic", "trim", "t:0", "--before", 1, "--yes")
    assert restored(new, node, folder) == "b\n"


def test_a_running_leader_writes_its_lost_manifest_again(new, node, folder, root):
    [path] = root.glob("topics/*/0/manifest")
    path.unlink()
    wait_until(path.exists)
    assert restored(new, node, folder) == "a\n"


def test_points_are_partial_until_a_lost_manifest_is_given_up(new, node, folder, root):
    [path] = root.glob("topics/*/0/manifest")
    node.kill()
    path.unlink()
    wait_for_warning(node.start(), path)
    wait_until(lambda: newest(folder)["state"] == "partial")
    node.kill()
    shutil.rmtree(path.parent)
    assert restored(new, node.start(), folder) == "a\n"


def test_the_next_leader_repairs_the_backup_while_one_node_of_three_is_down(new, folder, root):
    cluster = new(folder | FAST, 3).start()
    ottla(cluster, "cluster", "health", "--wait", "60s")
    create(cluster, "t", {}, "-r", 3)
    ottla(cluster, "produce", "t", stdin="a\n")
    wait_until(lambda: list(root.glob("topics/*/0/0*")))
    next_point(folder)
    cluster.nodes[leader(cluster, "t")].kill()
    for path in [root / "backup", *root.glob("topics/*/0/0*")]:
        path.unlink(missing_ok=True)
    ottla(cluster, "produce", "t", stdin="b\n")
    wait_until(lambda: list(root.glob("topics/*/0/0*")))
    next_point(folder)
    wait_until(lambda: ottla(None, "backup", "verify", *source(folder), code=None).returncode == 0)
    for it in cluster.nodes.values():
        if it.runs():
            it.kill()
    second = new({})
    ottla(None, "restore", *source(folder), *last_complete(folder), "--data-dir", second.data)
    assert consumed(second.start(), "t") == "a\nb\n"
