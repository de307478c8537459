"""An operator puts back old objects and disks, or gives brokers different options. Each remedy is that of the manual."""

import shutil

import pytest
from clusters import wait_until
from commands import metric, ottla, ottla_json, rows

from .conftest import (
    BACKUP,
    LATEST_TIERED,
    REMOTE,
    TIERED,
    URL,
    consumed,
    create,
    leader,
    listed,
    next_point,
    source,
    wait_until_healthy,
    wait_until_offloaded,
)

SWEEPS = {"object.store.sweep.interval.ms": 100}


@pytest.fixture
def root(tmp_path):
    return tmp_path / "store"


def offload(node, text, topic="t"):
    ottla(node, "produce", topic, stdin=text)
    wait_until_offloaded(node, topic)


def with_tiers(node):
    create(node.start(), "t", TIERED)
    offload(node, "a\n")
    return node


def segments(root):
    return sorted(root.glob("topics/*/0/0*"))


def wait_for_sweeps(node):
    listings = metric(node, REMOTE + "listrequests_total")
    wait_until(lambda: metric(node, REMOTE + "listrequests_total") > listings + 15)


def wait_for_problem(target, text):
    wait_until(lambda: text in ottla(target, "cluster", "health", code=None).stdout)
    ottla(target, "cluster", "health", code=10)


def put_back(copy, path):
    shutil.rmtree(path, ignore_errors=True)
    copy.rename(path)


def test_an_older_manifest_gets_its_later_segments_back(new, folder, root):
    node = with_tiers(new(folder | SWEEPS | BACKUP))
    [manifest] = root.glob("topics/*/0/manifest")
    older = manifest.read_bytes()
    offload(node, "b\n")
    offload(node, "c\n")
    point = next_point(folder)
    node.kill()

    manifest.write_bytes(older)
    wait_for_sweeps(node.start())
    assert consumed(node, "t") == "a\nb\nc\n"
    ottla(None, "backup", "verify", *source(folder), "--point", point["point"])
    next_point(folder)


def test_a_store_that_has_gone_back_loses_nothing_until_the_gap_is_trimmed(new, folder, root, tmp_path):
    node = with_tiers(new(folder | SWEEPS))
    shutil.copytree(root / "topics", tmp_path / "copy")
    offload(node, "b\n")
    node.kill()
    put_back(tmp_path / "copy", root / "topics")

    wait_for_problem(node.start(), "ottla topic trim --before 2")
    ottla(node, "produce", "t", stdin="c\n")
    wait_for_sweeps(node)
    assert ottla(node, "consume", "t", "-e", "--timeout", "3s", code=5).stdout == "a\n"

    ottla(node, "topic", "trim", "t:0", "--before", 2, "--yes")
    wait_until_healthy(node)
    assert consumed(node, "t") == "c\n"


def test_a_manifest_from_before_the_topic_was_tiered_gets_the_later_segments(new, folder, root):
    node = new(folder | BACKUP).start()
    ottla(node, "produce", "t", stdin="a\n")
    next_point(folder)
    [manifest] = root.glob("topics/*/0/manifest")
    older = manifest.read_bytes()
    ottla(node, "config", "set", "--topic", "t", *(f"{key}={value}" for key, value in TIERED.items()))
    offload(node, "b\n")
    node.kill()

    manifest.write_bytes(older)
    assert consumed(node.start(), "t") == "a\nb\n"


def test_a_missing_folder_is_not_taken_for_expired_records(new, folder, root, tmp_path):
    node = new(folder | SWEEPS).start()
    create(node, "t", TIERED | {"retention.ms": 86_400_000})
    offload(node, "a\n")
    wait_for_sweeps(node)
    node.kill()

    (root / "topics").rename(tmp_path / "away")
    wait_for_problem(node.start(), "ends at offset 0")
    (tmp_path / "away").rename(root / "topics")
    assert consumed(node, "t") == "a\n"


def test_a_node_on_an_older_disk_leaves_the_store_alone_until_it_is_accepted(new, folder, root, tmp_path):
    node = with_tiers(new(folder | SWEEPS))
    node.stop()
    shutil.copytree(node.data, tmp_path / "snapshot")
    create(node.start(), "later", TIERED)
    offload(node, "b\n")
    offload(node, "x\n", "later")
    wait_for_sweeps(node)
    node.kill()
    before = segments(root)

    put_back(tmp_path / "snapshot", node.data)
    wait_for_problem(node.start(), "--accept-older-cluster")
    assert ottla(node, "produce", "t", "--timeout", "1s", stdin="reuses an offset\n", code=None).returncode != 0
    create(node, "overtaking", {}, "-p", 20)
    node.stop()
    wait_for_problem(node.start(), "--accept-older-cluster")

    ottla(None, "backup", "repair", *source(folder), "--accept-older-cluster")
    wait_until(lambda: consumed(node, "t") == "a\nb\n")
    wait_for_sweeps(node)
    assert segments(root) == before and "topics that this broker never knew" in node.log.read_text()


def test_the_only_replica_goes_on_from_the_store_on_a_new_disk(new, folder):
    cluster = new(folder | BACKUP, 3).start()
    ottla(cluster, "cluster", "health", "--wait", "60s")
    create(cluster, "t", TIERED, "-r", 1)
    node = cluster.nodes[leader(cluster, "t")]
    offload(node, "a\nb\n")
    node.kill()
    shutil.rmtree(node.data)

    cluster.start()
    wait_until(lambda: ottla(node, "cluster", "elect", "t:0", "--unclean", "--yes", code=None).returncode == 0)
    ottla(node, "produce", "t", stdin="c\n")
    assert consumed(node, "t") == "a\nb\nc\n"
    next_point(folder)


def test_a_command_rebuilds_the_manifest_and_the_catalog(new, folder, root):
    node = with_tiers(new(folder | BACKUP))
    offload(node, "b\n")
    next_point(folder)
    node.stop()
    assert not rows(None, "backup", "repair", *source(folder))

    [manifest] = root.glob("topics/*/0/manifest")
    manifest.unlink()
    (root / "backup").write_bytes(b"not a catalog")
    ottla(None, "backup", "repair", *source(folder), "--dry-run")
    ottla(None, "backup", "verify", *source(folder), code=10)
    wait_for_problem(node.start(), "ottla backup repair")

    assert len(rows(None, "backup", "repair", *source(folder))) == 2
    next_point(folder)
    ottla(None, "backup", "verify", *source(folder))
    wait_until_healthy(node)
    assert consumed(node, "t") == "a\nb\n"


def test_a_repair_reports_a_folder_that_is_gone(new, folder, root):
    with_tiers(new(folder | BACKUP)).stop()
    [lost] = root.glob("topics/*")
    shutil.rmtree(lost)

    done = ottla(None, "backup", "repair", *source(folder), code=7)
    assert str(lost) in done.stderr and "no repair" not in done.stdout


def test_a_repair_gives_up_records_only_when_it_is_told_to(new, folder, root):
    node = with_tiers(new(folder | BACKUP))
    offload(node, "b\n")
    next_point(folder)
    node.kill()
    [manifest] = root.glob("topics/*/0/manifest")
    manifest.unlink()
    segments(root)[0].unlink()

    ottla(None, "backup", "repair", *source(folder), code=7)
    assert not manifest.exists()
    ottla(None, "backup", "repair", *source(folder), "--skip-damaged", code=7)
    assert consumed(node.start(), "t") == "b\n"


@pytest.mark.parametrize("damage", ["lost", "truncated", "corrupt"])
def test_a_tiered_segment_is_uploaded_again_before_it_leaves_the_disk(new, folder, root, damage):
    # No sweep comes in time to find the lost or truncated one.
    node = new(folder | {"object.store.sweep.interval.ms": 100 if damage == "corrupt" else 3_600_000}).start()
    create(node, "t", TIERED | {"local.retention.ms": -2, "segment.ms": 1})
    for text in ("a\n", "b\n"):
        ottla(node, "produce", "t", stdin=text)
    wait_until(lambda: listed(node, "t", LATEST_TIERED) == 0)

    [path] = segments(root)
    if damage == "lost":
        path.unlink()
        assert str(path) in ottla(None, "backup", "verify", *source(folder), code=10).stderr
    elif damage == "truncated":
        path.write_bytes(path.read_bytes()[:20])
    else:
        path.write_bytes(path.read_bytes()[::-1])
        wait_until(lambda: "the object store has lost records" in node.log.read_text())

    ottla(node, "config", "set", "--topic", "t", "local.retention.ms=1")
    wait_until_offloaded(node, "t")
    assert consumed(node, "t") == "a\nb\n"
    ottla(None, "backup", "verify", *source(folder))


@pytest.mark.parametrize("finder", ["sweep", "request"])
def test_new_points_do_not_build_on_a_lost_pack(new, folder, root, finder):
    node = new(folder | BACKUP | {"object.store.sweep.interval.ms": 1000 if finder == "sweep" else 3_600_000}).start()
    ottla(node, "produce", "t", stdin="packed\n")
    point = ottla_json(node, "backup", "now")["point"]
    for path in root.glob("packs/*"):
        if b"packed" in path.read_bytes():
            path.unlink()

    assert rows(None, "backup", "list", *source(folder), "--point", point)[0]["state"] == "damaged"
    later = next_point(folder) if finder == "sweep" else ottla_json(node, "backup", "now")
    ottla(None, "backup", "verify", *source(folder), "--point", later["point"])


def test_only_a_command_deletes_the_last_point(new, folder):
    node = new(folder | SWEEPS | BACKUP | {"backup.retention.ms": 1000}).start()
    ottla(node, "produce", "t", stdin="a\n")
    next_point(folder)
    node.stop()
    node.settings["backup.enable"] = "false"
    node.start()

    wait_until(lambda: len(rows(None, "backup", "list", *source(folder))) == 1)
    wait_for_sweeps(node)
    ottla(node, "backup", "now", code=10)
    ottla(None, "backup", "delete", *source(folder), "--all", code=2)
    ottla(None, "backup", "verify", *source(folder))
    ottla(None, "backup", "delete", *source(folder), "--all", "--yes")
    ottla(None, "backup", "list", *source(folder), code=3)


def test_one_broker_without_the_backup_does_not_stop_it(new, folder):
    cluster = new(folder | BACKUP, 3)
    with (cluster.nodes[1].directory / "server.properties").open("a") as properties:
        properties.write("\nbackup.enable=false\n")

    wait_for_problem(cluster.start().nodes[2], "broker 1: it lacks backup.enable")
    next_point(folder)

    cluster.nodes[1].stop()
    with (cluster.nodes[1].directory / "server.properties").open("a") as properties:
        properties.write("backup.enable=true\n")
    cluster.start()
    wait_until(lambda: ottla(cluster, "cluster", "health", code=None).returncode == 0)


def test_health_fails_with_a_wrong_store_and_without_one(new, folder):
    node = with_tiers(new(folder))
    node.stop()
    node.settings[URL] += "-typo"
    wait_for_problem(node.start(), "check object.store.url")

    node.stop()
    del node.settings[URL]
    wait_for_problem(node.start(), "set object.store.url")

    node.stop()
    node.settings |= folder
    wait_until_healthy(node.start())
    assert consumed(node, "t") == "a\n"


@pytest.mark.parametrize("own", ["x\n", "x\ny\nz\n"], ids=["shorter", "longer"])
def test_records_that_an_old_disk_took_under_a_used_epoch_are_neither_dropped_nor_mixed(new, folder, root, tmp_path, own):
    node = with_tiers(new(folder | SWEEPS | BACKUP))
    node.stop()
    shutil.copytree(node.data, tmp_path / "snapshot")
    offload(node.start(), "b\nc\n")
    before = next_point(folder)
    create(node, "later", {}, "-p", 50)
    wait_for_sweeps(node)
    node.kill()

    put_back(tmp_path / "snapshot", node.data)
    root.rename(tmp_path / "away")
    ottla(node.start(), "produce", "t", stdin=own)
    put_back(tmp_path / "away", root)
    wait_for_problem(node, "--accept-older-cluster")
    ottla(None, "backup", "repair", *source(folder), "--accept-older-cluster")

    wait_for_problem(node, "cut off the stored records from offset 1 to 3")
    wait_until_offloaded(node, "t")
    assert consumed(node, "t") == "a\n" + own
    next_point(folder)
    ottla(node, "restore", *source(folder), "--topic", "t", "--as", "copy")
    assert consumed(node, "copy") == "a\n" + own
    ottla(node, "restore", *source(folder), "--topic", "t", "--as", "cut", "--at", before["time_ms"])
    assert consumed(node, "cut") == "a\nb\nc\n"

    node.stop()
    wait_until_healthy(node.start())
    ottla(node, "config", "unset", "--all-brokers", "object.store.compare.records")


def test_a_whole_store_that_has_gone_back_is_not_taken_for_retention(new, folder, root, tmp_path):
    node = new(folder | SWEEPS).start()
    create(node, "t", TIERED | {"retention.ms": 86_400_000, "local.retention.ms": 3_600_000})
    ottla(node, "produce", "t", stdin="a\n")
    wait_until(lambda: list(root.glob("topics/*/0/manifest")))
    node.stop()
    shutil.copytree(root, tmp_path / "early")
    ottla(node.start(), "config", "set", "--topic", "t", "local.retention.ms=1")
    wait_until_offloaded(node, "t")
    node.kill()

    root.rename(tmp_path / "newest")
    put_back(tmp_path / "early", root)
    wait_for_problem(node.start(), "ends at offset 0")
    ottla(node, "consume", "t", "-e", "--timeout", "1s", code=5)
    node.kill()
    put_back(tmp_path / "newest", root)
    assert consumed(node.start(), "t") == "a\n"


@pytest.mark.parametrize("restarts", [False, True])
def test_a_trim_frees_the_disk_while_the_store_is_away(new, folder, root, tmp_path, restarts):
    node = with_tiers(new(folder))
    root.rename(tmp_path / "away")
    ottla(node, "produce", "t", stdin="unwanted\n")
    trim = ["topic", "trim", "t:0", "--before", 2, "--yes"]
    assert ottla(node, *trim, "--timeout", "3s", code=None).returncode != 0
    wait_until(lambda: not (node.data / f"t-0/{1:020}.log").exists())

    if restarts:
        node.kill()
        put_back(tmp_path / "away", root)
        wait_for_problem(node.start(), "ottla topic trim --before 2")
        ottla(node, *trim)
    else:
        shutil.copytree(tmp_path / "away", root, dirs_exist_ok=True)
    offload(node, "c\n")
    assert consumed(node, "t") == "c\n"


def test_a_leader_on_an_old_disk_is_restarted_until_it_has_the_epoch_of_the_store(new, folder, tmp_path):
    node = with_tiers(new(folder | SWEEPS))
    node.stop()
    shutil.copytree(node.data, tmp_path / "snapshot")
    node.start().stop()
    offload(node.start(), "b\n")
    wait_for_sweeps(node)
    node.kill()

    put_back(tmp_path / "snapshot", node.data)
    wait_for_problem(node.start(), "--accept-older-cluster")
    ottla(None, "backup", "repair", *source(folder), "--accept-older-cluster")
    wait_for_problem(node, "which the partition has not reached")
    node.stop()
    node.start()
    wait_until(lambda: consumed(node, "t") == "a\nb\n")


def test_a_folder_that_is_put_back_under_a_new_manifest_needs_a_restart(new, folder, root, tmp_path):
    node = with_tiers(new(folder | SWEEPS))
    node.kill()
    (root / "topics").rename(tmp_path / "away")
    shutil.rmtree(root / "brokers")
    wait_for_problem(node.start(), "ends at offset 0")
    ottla(node, "topic", "trim", "t:0", "--before", 1, "--yes")

    [older] = tmp_path.glob("away/*/0")
    for path in sorted(older.iterdir()):
        path.rename(root / "topics" / path.relative_to(tmp_path / "away"))
    wait_for_problem(node, "was put back after the leader had begun a new one")
    node.stop()
    assert consumed(node.start(), "t") == "a\n"


def test_a_store_is_moved_and_its_old_points_are_deleted(new, folder, root, tmp_path):
    node = with_tiers(new(folder | BACKUP))
    next_point(folder)
    kept = next_point(folder)
    node.stop()
    root.rename(tmp_path / "moved")
    moved = {URL: f"file://{tmp_path}/moved"}
    node.settings.update(moved)
    assert consumed(node.start(), "t") == "a\n"

    ottla(None, "backup", "delete", *source(moved), "--before", kept["time_ms"], "--yes")
    assert rows(None, "backup", "list", "-n", 1000, *source(moved))[-1] == kept
    wait_until_healthy(node)


def test_a_lower_retention_frees_the_disk_while_the_store_is_away(new, folder, root, tmp_path):
    node = with_tiers(new(folder))
    root.rename(tmp_path / "away")
    ottla(node, "produce", "t", stdin="unwanted\n")
    ottla(node, "config", "set", "--topic", "t", "retention.bytes=0")
    wait_until(lambda: not (node.data / f"t-0/{1:020}.log").exists())
    node.kill()

    put_back(tmp_path / "away", root)
    node.start()
    wait_until(lambda: "they count as expired" in node.log.read_text())
    wait_until_healthy(node)
