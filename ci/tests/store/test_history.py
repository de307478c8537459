"""A long history stays small: segments are merged, and restore points thinned out. All that is left can be restored."""

import itertools
import urllib.parse

import google_server
import pytest
import zstandard
from clusters import wait_until
from commands import flags, metric, ottla, ottla_json, rows
from confluent_kafka import Producer

from .conftest import (
    BACKUP,
    REMOTE,
    TIERED,
    URL,
    consumed,
    create,
    lines,
    next_point,
    source,
    wait_until_healthy,
    wait_until_offloaded,
)
from .test_mistakes import SWEEPS, offload, segments, wait_for_problem, wait_for_sweeps

MERGE = "object.store.merge.segments"
PAGES = "object.store.page.segments"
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

    # A gap that thinning has left is no loss, and a lost point beside it is one.
    gaps = [(earlier, later) for later, earlier in itertools.pairwise(listed) if earlier["point"] + 1 < later["point"]]
    earlier, later = next(gap for gap in gaps if gap[0]["state"] == gap[1]["state"] == "complete")
    ottla(None, "backup", "verify", *source(folder), "--at", later["time_ms"] - 1)
    (tmp_path / f"store/points/{later['point']:012}").unlink()
    refused = ottla(None, "restore", *source(folder), "--at", later["time_ms"] + 1, "--data-dir", new({}).data, code=4)
    assert f"--point {earlier['point']} " in refused.stderr


def expiring_history(new, folder, count):
    """Each record gets a segment and a point, and is trimmed. Returns the node and those points."""
    node = new(folder | BACKUP | SWEEPS | {PAGES: 1, "backup.interval.ms": 3_600_000, "object.store.quarantine.ms": 1000}).start()
    create(node, "t", TIERED)
    points = []
    for number in range(count):
        offload(node, lines(number, number + 1))
        points.append(ottla_json(node, "backup", "now")["point"])
        ottla(node, "topic", "trim", "t:0", "--before", number + 1, "--yes")
    return node, points


def pages(root):
    return [path for path in segments(root) if path.read_bytes().startswith(b"ottlag")]


def is_paged(manifest):
    return manifest.read_bytes().startswith(b"ottlam\0\2")


def restored(node, folder, point):
    ottla(node, "restore", *source(folder), "--point", point, "--topic", "t", "--as", f"t{point}")
    return consumed(node, f"t{point}")


def test_points_find_their_segments_in_pages_until_they_are_deleted(new, folder, tmp_path):
    node, points = expiring_history(new, folder, 12)
    root = tmp_path / "store"
    [folder_of_t] = root.glob("topics/*/0")
    # Ten pages of segments, and one of pages.
    wait_until(lambda: len(pages(root)) == 11)
    wait_for_sweeps(node)
    assert metric(node, REMOTE + "deletelagsegments") == 12
    assert {row["state"] for row in rows(None, "backup", "list", "-n", 12, *source(folder))} == {"complete"}
    assert [restored(node, folder, points[number]) for number in (0, 3, 7)] == ["0\n", "3\n", "7\n"]

    # A point also keeps what has expired since the one before it.
    last = [ottla_json(node, "backup", "now") for _ in range(2)][-1]
    ottla(None, "backup", "delete", *source(folder), "--before", last["time_ms"], "--yes")
    wait_until(lambda: [path.name for path in folder_of_t.iterdir()] == ["manifest"])


@pytest.mark.parametrize("remedy", ["put back", "repair"])
def test_a_lost_page_damages_only_its_points_and_nothing_is_deleted(new, folder, tmp_path, remedy):
    node, points = expiring_history(new, folder, 3)
    root = tmp_path / "store"
    [manifest] = root.glob("topics/*/0/manifest")
    wait_until(lambda: is_paged(manifest))
    [page] = pages(root)
    page.rename(tmp_path / "page")

    wait_for_problem(node, f"{page}: the object is missing")
    assert "a page of the manifest is damaged" in node.log.read_text()
    assert str(page) in ottla(None, "backup", "verify", *source(folder), code=10).stderr
    listed = rows(None, "backup", "list", "-n", 3, *source(folder))
    assert [row["state"] for row in listed] == ["complete", "damaged", "complete"]

    if remedy == "put back":
        (tmp_path / "page").rename(page)
    else:
        assert len(rows(None, "backup", "repair", *source(folder))) == 1
    wait_until_healthy(node)
    assert restored(node, folder, points[1]) == "1\n"


def test_without_the_option_a_manifest_takes_its_pages_back(new, folder, tmp_path):
    node, points = expiring_history(new, folder, 3)
    [manifest] = tmp_path.glob("store/topics/*/0/manifest")
    wait_until(lambda: is_paged(manifest))

    node.kill()
    node.settings[PAGES] = 0
    node.start()
    wait_until(lambda: not is_paged(manifest))
    assert restored(node, folder, points[1]) == "1\n"


@pytest.fixture
def counted(new, monkeypatch):
    """Makes a node on a store in memory. The list has the folder of each listing, and the key of each other request."""
    calls = []
    respond = google_server.Handler.respond

    def count(handler, body):
        path, _, query = urllib.parse.unquote(handler.path).partition("?")
        if "continuation-token" not in query:
            calls.append(dict(urllib.parse.parse_qsl(query)).get("prefix", path))
        return respond(handler, body)

    monkeypatch.setattr(google_server.Handler, "respond", count)
    with google_server.started() as server:
        node = new({URL: "gs://bucket/p"} | google_server.options(server.server_port) | BACKUP | SWEEPS)
        yield node, server, calls
        node.kill()


def during_sweeps(calls, count):
    """The calls of so many sweeps, or a few more. Each begins with a listing of the topics."""
    first = len(calls)
    wait_until(lambda: calls[first:].count("p/topics/") >= count)
    return calls[first:]


def add_names(server, names):
    with server.lock:
        server.blobs.update(dict.fromkeys(names, google_server.Blob(b"", 1)))


def test_a_long_partition_is_not_listed_for_each_segment_that_expires(counted):
    node, server, calls = counted
    node.settings |= {"backup.enable": "false"}
    create(node.start(), "t", TIERED)
    offload(node, "first\n")
    [folder] = [key.removesuffix("manifest") for key in list(server.blobs) if key.endswith("/manifest")]
    # Those of later revisions stay.
    add_names(server, [f"{folder}{10**11 + number}-0-0" for number in range(10_000)])

    del calls[:]
    for end in range(1, 7):
        ottla(node, "topic", "trim", "t:0", "--before", end, "--yes")
        offload(node, "next\n")
    wait_until(lambda: sum(key.startswith(folder + "0") for key in list(server.blobs)) == 1)
    assert calls.count(folder) <= 2 + calls.count("p/topics/") / 9


def test_a_long_history_of_points_is_not_listed_in_each_sweep(counted):
    node, server, calls = counted
    node.settings |= THIN
    node.start()
    # A node without a catalog would first try to read each of these names.
    wait_until(lambda: "p/backup" in server.blobs)
    add_names(server, [f"p/points/{10**11 + number}" for number in range(5000)])
    wait_until(lambda: f"p/points/{20:012}" in server.blobs)

    seen = during_sweeps(calls, 20)
    assert 0 < seen.count("p/points/") <= 1 + seen.count("p/topics/") / 5


def test_a_deleted_topic_costs_no_call_while_points_keep_it(counted):
    node, server, calls = counted
    ottla(node.start(), "produce", "t", stdin="a\n")
    ottla(node, "backup", "now")
    ottla(node, "topic", "delete", "t", "--yes")
    wait_until(lambda: any(key.endswith("/deleted") for key in list(server.blobs)))

    during_sweeps(calls, 3)
    assert not [call for call in during_sweeps(calls, 3) if call.endswith("/deleted")]


def test_a_catalog_that_is_put_back_gets_no_new_points_among_the_thinned_ones(new, folder, tmp_path):
    node = new(folder | BACKUP | SWEEPS | THIN).start()
    root = tmp_path / "store"
    next_point(folder)
    catalogs = {}

    def ends_before_a_gap():
        catalog = (root / "backup").read_bytes()
        # Its end is one byte, below 128.
        catalogs[zstandard.decompress(catalog[12:])[1]] = catalog
        kept = {int(path.name) for path in root.glob("points/[0-9]*")}
        return [end for end in catalogs if end - 1 in kept and end not in kept and end < max(kept)]

    wait_until(ends_before_a_gap)
    node.kill()
    end = ends_before_a_gap()[0]
    (root / "backup").write_bytes(catalogs[end])

    node.start()
    next_point(folder)
    assert not (root / f"points/{end:012}").exists()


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
