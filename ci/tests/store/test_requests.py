"""A proxy before the S3 server changes, refuses and delays single requests."""

import http.client
import http.server
import threading
import time

import azure_server
import pytest
import s3_server
from clusters import wait_until
from commands import ottla, rows

from .conftest import (
    BACKUP,
    EARLIEST,
    TIERED,
    consumed,
    create,
    listed,
    next_point,
    source,
    wait_until_healthy,
    wait_until_offloaded,
)

MEGABYTE = ("x" * 999 + "\n") * 1000


class Forwarder(http.server.BaseHTTPRequestHandler):
    def forward(self):
        sent = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        body = self.server.on_request(self.command, self.path, sent)
        if body is None:
            self.send_error(self.server.refusal)
            return

        connection = http.client.HTTPConnection("127.0.0.1", self.server.target_port)
        connection.request(self.command, self.path, body, dict(self.headers))
        response = connection.getresponse()
        if self.command != "GET" and response.status < 300:
            self.server.sizes[self.path] = len(body)

        self.send_response_only(response.status)
        for name, value in response.getheaders():
            if name.lower() not in ("connection", "transfer-encoding"):
                self.send_header(name, value)
        self.end_headers()
        self.wfile.write(response.read())
        connection.close()

    do_GET = do_PUT = do_POST = do_DELETE = forward


@pytest.fixture
def proxy(s3, bucket):
    """Its `on_request` returns the body to pass on, or None for the status `refusal`: that of a full store."""
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Forwarder) as server:
        server.target_port = s3.port
        server.sizes = {}
        server.refusal = 507
        server.on_request = lambda method, path, body: body
        server.options = bucket | s3_server.options(server.server_port)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


def offloaded(node, text):
    create(node.start(), "t", TIERED)
    ottla(node, "produce", "t", stdin=text)
    wait_until_offloaded(node, "t")
    return node


@pytest.mark.parametrize("cloud", ["s3", "azure"])
def test_an_upload_that_changes_on_its_way_is_sent_again(new, proxy, request, cloud):
    if cloud == "azure":
        proxy.target_port = request.getfixturevalue("azurite")
        proxy.options = request.getfixturevalue("azure") | azure_server.options(proxy.server_port)
    changed = []

    def change_once(method, path, body):
        if changed or b"original" not in body:
            return body
        changed.append(path)
        return body.replace(b"original", b"origami!")

    proxy.on_request = change_once
    assert consumed(offloaded(new(proxy.options), "original\n"), "t") == "original\n" and changed


def test_no_stray_404_of_a_proxy_makes_a_restore_take_an_older_point(new, proxy, bucket, tmp_path):
    node = new(bucket | BACKUP | {"backup.interval.ms": 3_600_000}).start()
    for _ in range(3):
        ottla(node, "produce", "t", stdin="record\n")
        wait_until(lambda: ottla(node, "backup", "now", code=None).returncode == 0)
    node.kill()
    proxy.refusal = 404

    def restore(refused_turn):
        """Returns the number of the restored point, and that of the requests."""
        requests = []
        proxy.on_request = lambda method, path, body: None if requests.append(path) or len(requests) == refused_turn else body
        [restored] = rows(None, "restore", *source(proxy.options), "--data-dir", tmp_path / f"data-{refused_turn}")
        return restored["point"], len(requests)

    newest, request_count = restore(0)
    assert [restore(turn)[0] for turn in range(1, request_count + 1)] == [newest] * request_count


@pytest.mark.parametrize("remedy", ["delete the topic", "lower its retention", "delete the points", "enlarge the store"])
def test_a_full_store_is_read_and_freed(new, proxy, bucket, remedy):
    node = offloaded(new(proxy.options | BACKUP | {"backup.retention.ms": 1000}), MEGABYTE)
    next_point(bucket)
    wait_until(lambda: sum(proxy.sizes.values()) < 1_500_000)
    node.kill()
    quota = sum(proxy.sizes.values()) - 20_000
    proxy.on_request = lambda method, path, body: None if method == "PUT" and sum(proxy.sizes.values()) + len(body) > quota else body
    if remedy == "delete the points":
        node.settings["backup.retention.ms"] = 3_600_000

    assert consumed(node.start(), "t") == MEGABYTE
    wait_until(lambda: "until the store has room" in ottla(node, "cluster", "health", code=None).stdout)
    if remedy == "enlarge the store":
        quota *= 2
    elif remedy == "delete the topic":
        ottla(node, "topic", "delete", "t", "--yes")
    else:
        ottla(node, "config", "set", "--topic", "t", "retention.ms=1")
    if remedy == "delete the points":
        # A point keeps the segments of its predecessor.
        wait_until(lambda: listed(node, "t", EARLIEST) == 1000)
        for _ in range(3):
            last = next_point(bucket)
        ottla(None, "backup", "delete", *source(proxy.options), "--before", last["time_ms"], "--yes")

    wait_until_healthy(node)
    assert (sum(proxy.sizes.values()) < len(MEGABYTE)) == (remedy != "enlarge the store")


def test_an_upload_that_always_takes_longer_than_its_timeout_gets_through(new, proxy):
    proxy.on_request = lambda method, path, body: time.sleep(1.5 if len(body) > 600_000 else 0) or body
    node = new(proxy.options | {"object.store.request.timeout.ms": 1000})
    record = "x" * 900_000 + "\n"
    assert consumed(offloaded(node, record), "t") == record


def test_records_that_are_deleted_between_the_cut_and_the_pack_are_in_the_point(new, proxy, bucket):
    node = new(proxy.options | BACKUP | {"backup.interval.ms": 3_600_000, "object.store.sweep.interval.ms": 3_600_000}).start()
    ottla(node, "produce", "t", stdin="a\n")
    ottla(node, "backup", "now")
    ottla(node, "produce", "t", stdin="b\n")
    reads = []

    def trim_after_the_cut(method, path, body):
        # The previous point is read once before the cut, and once for the pack.
        if method == "GET" and "/points/" in path:
            reads.append(path)
            if len(reads) == 2:
                ottla(node, "topic", "trim", "t:0", "--before", 2, "--yes")
        return body

    proxy.on_request = trim_after_the_cut
    ottla(node, "backup", "now")
    assert rows(None, "backup", "list", *source(bucket))[0]["offsets"] == 2 and not consumed(node, "t")
    ottla(node, "restore", *source(bucket), "--topic", "t", "--as", "back")
    assert consumed(node, "back") == "a\nb\n"
