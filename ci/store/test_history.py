"""A long history stays small: segments are merged, and restore points thinned out. All that is left can be restored."""

import pytest
from clusters import wait_until
from commands import flags, ottla, ottla_json, rows
from confluent_kafka import Producer

from .conftest import BACKUP, TIERED, URL, consumed, create, lines, next_point, source, wait_until_offloaded
from .test_mistakes import SWEEPS, offload, segments, wait_for_sweeps

MERGE = "object.store.merge.segments"
THIN = {"backup.interval.ms": 100, "backup.thin.after.ms": 1000, "backup.thin.interval.ms": 1000}


def merge_all(node, root):
    node.kill()
    node.settings[MERGE] = 2
    sources = set(segments(root))
    node.start()
    wait_until(lambda: len(sources.intersection(segments(root))) < 2)


@pytest.mark.parametrize("manifest_is", ["kept", "put back", "rebuilt"])
def test_a_point_from_before_a_merge_has_its_own_records(new, folder, tmp_path, manifest_is):
    node = new(folder | BACKUP | SWEEPS | {MERGE: 0}).start()
    create(node, "t", TIERED)
    offload(node, "a\n")
    offload(node, "b\n")
    point = ottla_json(node, "backup", "now")["point"]
    offload(node, "c\n")
    [manifest] = tmp_path.glob("store/topics/*/0/manifest")
    older = manifest.read_bytes()
    merge_all(node, tmp_path / "store")

    node.kill()
    if manifest_is == "put back":
        manifest.write_bytes(older)
    elif manifest_is == "rebuilt":
        manifest.unlink()
        ottla(None, "backup", "repair", *source(folder))
    assert consumed(node.start(), "t") == "a\nb\nc\n"

    own = {URL: folder[URL] + "-new"}
    second = new(own)
    ottla(None, "restore", *source(folder), "--point", point, "--data-dir", second.data, *flags("-D", own))
    offload(second.start(), "x\n")
    assert consumed(second, "t") == "a\nb\nx\n"


def test_aborted_records_stay_hidden_in_a_merged_segment(new, folder, tmp_path):
    node = new(folder | SWEEPS | {MERGE: 0}).start()
    create(node, "t", TIERED)
    producer = Producer({"bootstrap.servers": node.address, "transactional.id": "writer", "log_level": 0})
    producer.init_transactions(60)
    for value, end in [("aborted", producer.abort_transaction), ("kept", producer.commit_transaction)] * 2:
        producer.begin_transaction()
        producer.produce("t", value)
        producer.flush(60)
        end(60)
        wait_until_offloaded(node, "t")

    merge_all(node, tmp_path / "store")
    assert consumed(node, "t") == "kept\nkept\n"


def test_each_point_that_thinning_leaves_has_its_records(new, folder, tmp_path):
    node = new(folder | BACKUP | SWEEPS | THIN).start()
    create(node, "t", {})
    for number in range(6):
        ottla(node, "produce", "t", stdin=lines(number, number + 1))
        next_point(folder)
    # New points build on the old packs until a segment has the records.
    before = rows(None, "backup", "list", "-n", 1000, "--quick", *source(folder))
    ottla(node, "config", "set", "--topic", "t", *(f"{key}={value}" for key, value in TIERED.items()))

    complete = [point for point in before if point["state"] != "partial" and point["offsets"]]
    seconds = {point["time_ms"] // 1000 for point in complete}

    def remaining():
        return [point for point in complete if (tmp_path / f"store/points/{point['point']:012}").exists()]

    wait_until(lambda: len(remaining()) <= len(seconds))
    node.kill()
    assert {point["time_ms"] // 1000 for point in remaining()} >= seconds - {min(seconds)}
    listed = rows(None, "backup", "list", "-n", 1000, *source(folder))
    assert "damaged" not in {point["state"] for point in listed} and not rows(None, "backup", "repair", *source(folder))

    target = new({}).start()
    for point in [*remaining()[::2], next(point for point in listed if point["state"] == "complete")]:
        name = f"t{point['point']}"
        ottla(target, "restore", *source(folder), "--at", point["time_ms"], "--topic", "t", "--as", name)
        assert consumed(target, name) == lines(0, point["offsets"])


def test_one_broker_alone_thins_out_nothing(new, folder, tmp_path):
    cluster = new(folder | BACKUP | SWEEPS | {"backup.interval.ms": 200}, 3).start()
    ottla(cluster, "cluster", "health", "--wait", "60s")
    driver = cluster.nodes[1]
    driver.stop()
    with (driver.directory / "server.properties").open("a") as properties:
        properties.write("\nbackup.thin.after.ms=1000\nbackup.thin.interval.ms=1000\n")
    cluster.start()

    wait_until((tmp_path / f"store/points/{20:012}").exists)
    wait_for_sweeps(driver)
    assert all((tmp_path / f"store/points/{number:012}").exists() for number in range(20))
