"""Stores that differ from Amazon's."""

import hashlib

import google_server
import pytest
import s3_server
from clusters import wait_until
from commands import metric, ottla

from .conftest import BACKUP, TIERED, URL, consumed, create, source, wait_until_offloaded
from .test_mistakes import SWEEPS, wait_for_sweeps
from .test_trouble import refused_start


def test_records_leave_the_disk_at_one_write_a_second_to_a_name(new):
    with google_server.started(write_seconds=1) as server:
        store = {URL: "gs://bucket/prefix", **google_server.options(server.server_port)}
        node = new(store | BACKUP | {"backup.interval.ms": 10_000}).start()
        create(node, "t", TIERED)
        ottla(node, "produce", "t", stdin="a\n")
        node.kill()

        # The upload follows the claim of the new leader at once.
        ottla(node.start(), "produce", "t", stdin="b\n")
        wait_until_offloaded(node, "t")
        assert consumed(node, "t") == "a\nb\n"
        assert "wait until the store has room" not in node.log.read_text()

        ottla(node, "backup", "now")
        ottla(None, "backup", "verify", *source(store))


def test_a_backlog_of_segments_shares_the_writes_of_its_manifest(new):
    with google_server.started(write_seconds=1) as server:
        store = {URL: "gs://bucket/prefix", **google_server.options(server.server_port)}
        node = new(store | {"object.store.merge.segments": 0}).start()
        create(node, "t", {"segment.bytes": 1 << 20})
        records = "".join(f"{number:0600000}\n" for number in range(12))
        for record in records.splitlines():
            ottla(node, "produce", "t", stdin=record)
        assert len(list(node.data.glob("t-0/*.log"))) == 12

        ottla(node, "config", "set", "--topic", "t", *(f"{key}={value}" for key, value in TIERED.items()))
        wait_until_offloaded(node, "t")
        assert consumed(node, "t") == records

        # The name of an object begins with the revision of the manifest that has added it.
        names = [key.split("/")[-1] for key in list(server.blobs) if "/topics/" in key and not key.endswith("manifest")]
        assert len({name.split("-")[0] for name in names}) < len(names) == 12
        ottla(None, "backup", "verify", *source(store))


def test_a_store_that_throttles_the_name_of_the_reserve_is_not_full(new):
    class Busy(google_server.Handler):
        def put(self, key, body):
            is_busy = key == "prefix/reserve" and key in self.server.blobs
            return google_server.Response(429) if is_busy else super().put(key, body)

        def respond(self, body):
            if self.command == "DELETE":
                deleted.append(self.path)
            return super().respond(body)

    deleted = []
    with google_server.started(Busy, write_seconds=1) as server:
        node = new({URL: "gs://bucket/prefix", **google_server.options(server.server_port)}).start()
        wait_until(lambda: "prefix/reserve" in server.blobs)

        # Only a failed write makes the broker ask whether the store is full.
        server.write_seconds = 2
        wait_until(lambda: server.throttled and len(deleted) > 1)
        assert all("probe" in path for path in deleted)
        wait_until(lambda: metric(node, "ottla_object_store_failing") == 0)


def etag(body):
    return f'"{hashlib.md5(body).hexdigest()}"'


def s3_model(matches):
    """An S3 server that compares If-Match with the ETag of an object by `matches`."""

    class Handler(google_server.Handler):
        def put(self, key, body):
            old = self.server.blobs.get(key)
            if old and "If-None-Match" in self.headers:
                return google_server.Response(412)
            if "If-Match" in self.headers and not (old and matches(self.headers["If-Match"], etag(old.body))):
                return google_server.Response(412)

            self.server.blobs[key] = google_server.Blob(body, 0)
            return google_server.Response(200, headers={"ETag": etag(body)})

        def get(self, blob):
            response = super().get(blob)
            response.headers["ETag"] = etag(blob.body)
            return response

    return google_server.started(Handler)


@pytest.mark.parametrize(
    ("matches", "cause"),
    [
        (lambda sent, own: False, "refuses If-Match"),
        (lambda sent, own: True, "ignores If-Match"),
        (lambda sent, own: '"' not in sent, "ignores If-Match"),
    ],
    ids=["never", "always", "always without quotes"],
)
def test_a_store_that_compares_versions_wrongly_is_refused(tmp_path, matches, cause):
    with s3_model(matches) as server:
        assert cause in refused_start({URL: "s3://bucket/p", **s3_server.options(server.server_port)}, tmp_path)


def test_a_store_that_wants_its_etags_without_quotes_works_for_brokers_and_commands(new):
    with s3_model(lambda sent, own: f'"{sent}"' == own) as server:
        store = {URL: "s3://bucket/p", **s3_server.options(server.server_port)}
        node = new(store | BACKUP).start()
        create(node, "t", TIERED)
        ottla(node, "produce", "t", stdin="a\n")
        wait_until_offloaded(node, "t")
        assert consumed(node, "t") == "a\n"

        ottla(node, "backup", "now")
        node.kill()
        ottla(None, "backup", "verify", *source(store))
        ottla(None, "backup", "delete", *source(store), "--all", "--yes")
        ottla(None, "backup", "list", *source(store), code=3)


def test_the_empty_folders_of_a_deleted_topic_are_no_damage_and_get_no_objects(new, folder, tmp_path):
    node = new(folder | SWEEPS).start()
    create(node, "t", TIERED)
    ottla(node, "produce", "t", stdin="a\n")
    wait_until_offloaded(node, "t")

    # A directory keeps a folder that has another one.
    [partition] = tmp_path.glob("store/topics/*/0")
    (partition / "stays").mkdir()
    ottla(node, "topic", "delete", "t", "--yes")
    wait_until(lambda: not any(path.is_file() for path in partition.parent.rglob("*")))
    create(node, "other", TIERED)
    ottla(node, "produce", "other", stdin="b\n")
    wait_until_offloaded(node, "other")
    wait_for_sweeps(node)

    changed = [path.stat().st_mtime_ns for path in (partition, partition.parent)]
    ottla(None, "backup", "verify", *source(folder))
    ottla(None, "backup", "repair", *source(folder))
    wait_for_sweeps(node)
    node.kill()
    wait_for_sweeps(node.start())
    assert [path.stat().st_mtime_ns for path in (partition, partition.parent)] == changed
    assert "never knew" not in node.log.read_text()
