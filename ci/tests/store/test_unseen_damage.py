"""Damage that no read has met yet. No command, metric or expiry may take the store for intact."""

import shutil

import pytest
from clusters import wait_until
from commands import flags, metric, ottla, ottla_json, rows

from .conftest import (
    BACKUP,
    LATEST_TIERED,
    REMOTE,
    TIERED,
    URL,
    consumed,
    create,
    listed,
    source,
    wait_until_healthy,
    wait_until_offloaded,
)

ON_REQUEST = BACKUP | {"backup.interval.ms": 3_600_000, "object.store.sweep.interval.ms": 3_600_000}


def health(node):
    return ottla(node, "cluster", "health", code=None).stdout


def offload(node, text):
    ottla(node, "produce", "t", stdin=text)
    wait_until_offloaded(node, "t")


def corrupt(path):
    whole = path.read_bytes()
    path.write_bytes(whole[:20] + bytes([whole[20] ^ 1]) + whole[21:])


def test_the_last_intact_point_stays_behind_a_damaged_one(new, folder, tmp_path):
    node = new(folder | ON_REQUEST).start()
    ottla(node, "produce", "t", stdin="a\n")
    intact = ottla_json(node, "backup", "now")["point"]
    earlier = set(tmp_path.glob("store/packs/*"))
    create(node, "u", {})
    node.stop()
    for path in set(tmp_path.glob("store/packs/*")) - earlier:
        path.unlink()

    ottla(None, "backup", "delete", *source(folder), "--before", "2200-01-01T00:00", "--yes", code=4)

    node.settings |= {"backup.enable": "false", "backup.retention.ms": "1000", "object.store.sweep.interval.ms": "100"}
    node.start()
    wait_until(lambda: "earlier restore points do not expire" in health(node))
    complete = [it["point"] for it in rows(None, "backup", "list", *source(folder)) if it["state"] == "complete"]
    assert max(complete) >= intact

    ottla(None, "backup", "delete", *source(folder), "--all", "--yes")
    wait_until_healthy(node)


@pytest.fixture
def restored(new, folder):
    """A node that is not started. The two segments of its topic `t` are only in the old prefix."""
    old = new(folder | BACKUP).start()
    create(old, "t", TIERED)
    for text in ("a\n", "b\n"):
        offload(old, text)
    old.stop()

    own = {URL: folder[URL] + "-new"}
    node = new(own | BACKUP)
    ottla(None, "restore", *source(folder), "--data-dir", node.data, *flags("-D", own))
    return node


def test_the_old_prefix_is_needed_while_a_manifest_of_the_new_one_is_lost(restored, folder, tmp_path):
    [manifest] = tmp_path.glob("store-new/topics/*/0/manifest")
    manifest.unlink()
    restored.start()
    wait_until(lambda: "store_damaged" in health(restored))

    ottla(None, "backup", "repair", "--from", folder[URL] + "-new")
    requests = metric(restored, REMOTE + "listrequests_total")
    wait_until(lambda: metric(restored, REMOTE + "listrequests_total") > requests + 10)
    assert metric(restored, "ottla_restore_uncopied_bytes") > 0
    assert ottla_json(restored, "cluster", "health", code=10)["needed_stores"] == [folder[URL]]


def test_an_unread_manifest_counts_as_uncopied_if_the_restore_has_noted_no_sources(restored, tmp_path):
    (tmp_path / "store-new").rename(tmp_path / "unmounted")
    # The metadata is then as release 0.2 has left it.
    ottla(restored.start(), "config", "unset", "--all-brokers", "restore.id", "restore.source.urls")
    restored.stop()
    assert metric(restored.start(), "ottla_restore_uncopied_bytes") > 0

    shutil.rmtree(tmp_path / "store-new", ignore_errors=True)
    (tmp_path / "unmounted").rename(tmp_path / "store-new")
    wait_until(lambda: metric(restored, "ottla_restore_uncopied_bytes") == 0)
    shutil.rmtree(tmp_path / "store")
    assert consumed(restored, "t") == "a\nb\n"


def test_a_trim_ends_the_copying_of_a_corrupt_old_prefix(restored, tmp_path):
    corrupt(min(tmp_path.glob("store/topics/*/0/0*")))
    restored.start()
    wait_until(lambda: "topic trim --before 1" in health(restored))

    ottla(restored, "topic", "trim", "t", "--before", 1, "--yes")
    wait_until(lambda: metric(restored, "ottla_restore_uncopied_bytes") == 0)
    wait_until_healthy(restored)
    assert consumed(restored, "t") == "b\n"


def test_verify_finds_what_the_manifests_and_points_do_not_show(new, folder, tmp_path):
    root = tmp_path / "store"
    node = new(folder | {"object.store.sweep.interval.ms": 100}).start()
    create(node, "t", TIERED)
    offload(node, "a\n")
    [manifest] = root.glob("topics/*/0/manifest")
    older = manifest.read_bytes()
    offload(node, "b\n")
    requests = metric(node, REMOTE + "listrequests_total")
    wait_until(lambda: metric(node, REMOTE + "listrequests_total") > requests + 15)
    node.stop()
    shutil.copytree(root, tmp_path / "intact")

    def problem_after(damage):
        shutil.rmtree(root)
        shutil.copytree(tmp_path / "intact", root)
        damage()
        [problem] = ottla_json(None, "backup", "verify", *source(folder), code=10)["problems"]
        return problem

    assert f"{manifest}: the object is missing" in problem_after(lambda: shutil.rmtree(manifest.parent.parent))
    for lose in (lambda: shutil.rmtree(manifest.parent), lambda: [path.unlink() for path in manifest.parent.iterdir()]):
        problem_after(lose)
        assert "all objects of this partition are missing" in ottla(None, "backup", "repair", *source(folder), code=7).stderr
    assert "cluster: the object is corrupt" in problem_after(lambda: corrupt(root / "cluster"))
    assert "cluster: the object is missing" in problem_after((root / "cluster").unlink)
    assert "has gone back" in problem_after(lambda: manifest.write_bytes(older))
    ottla(None, "backup", "repair", *source(folder))
    ottla(None, "backup", "verify", *source(folder))
    assert consumed(node.start(), "t") == "a\nb\n"


def test_intact_tiers_do_not_pass_for_a_backup_that_is_gone(new, folder, tmp_path):
    node = new(folder | ON_REQUEST).start()
    create(node, "t", TIERED)
    offload(node, "a\n")
    node.stop()

    shutil.rmtree(tmp_path / "store/points")
    (tmp_path / "store/backup").unlink()
    [problem] = ottla_json(None, "backup", "verify", *source(folder), code=10)["problems"]
    assert "no restore point" in problem


def test_verify_fails_if_the_newest_point_is_corrupt(new, folder, tmp_path):
    node = new(folder | ON_REQUEST).start()
    for _ in range(2):
        ottla(node, "backup", "now")
    node.kill()

    corrupt(max(tmp_path.glob("store/points/*")))
    [problem] = ottla_json(None, "backup", "verify", *source(folder), code=10)["problems"]
    assert "is missing or corrupt" in problem


def test_a_point_on_request_has_a_segment_that_was_lost_just_before(new, folder, tmp_path):
    node = new(folder | ON_REQUEST).start()
    create(node, "t", TIERED | {"local.retention.ms": -2, "segment.ms": 1})
    for text in ("a\n", "b\n"):
        ottla(node, "produce", "t", stdin=text)
    wait_until(lambda: listed(node, "t", LATEST_TIERED) == 0)
    [segment] = tmp_path.glob("store/topics/*/0/0*")
    segment.unlink()

    # The upload may take longer than one command tries.
    wait_until(lambda: ottla(node, "backup", "now", code=None).returncode == 0)
    node.kill()
    second = new({})
    ottla(None, "restore", *source(folder), "--data-dir", second.data)
    assert consumed(second.start(), "t") == "a\nb\n"
