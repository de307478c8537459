"""S3, Azure and Google: each keeps the promises of a store, and a backup in one is restored into another."""

import subprocess

import binaries
import brokers
import pytest
from clusters import wait_until
from commands import flags, metric, ottla

from .conftest import BACKUP, TIERED, URL, consumed, create, next_point, on_loopback, source, wait_until_offloaded

KEY_ID = "object.store.access.key.id"
SECRET = "object.store.secret.access.key"


@pytest.fixture(params=["bucket", "seaweed", "azure", "google"])
def cloud(request):
    return on_loopback(request.getfixturevalue(request.param))


def as_source(store):
    return {key.replace("object.store", "restore.source"): value for key, value in on_loopback(store).items() if key != URL}


def test_a_cloud_keeps_the_promises_of_a_store(cloud):
    program = brokers.TARGET / "debug/examples/s3_conformance"
    if not binaries.GIVEN_OTTLA:
        subprocess.run(["cargo", "build", "--example", program.name], cwd=brokers.ROOT, check=True)
    elif not program.exists():
        pytest.skip(f"with OTTLA nothing is built here: run cargo test, or cargo build --example {program.name}")
    assert subprocess.call([program, cloud[URL], cloud["object.store.endpoint"], cloud.get(KEY_ID, ""), cloud[SECRET]]) == 0


@pytest.mark.parametrize(("first", "second"), [("bucket", "azure"), ("azure", "google"), ("google", "bucket"), ("seaweed", "bucket")])
def test_a_backup_is_restored_into_another_cloud(new, request, first, second):
    backup = request.getfixturevalue(first)
    own = request.getfixturevalue(second)
    old = new(backup | BACKUP).start()
    create(old, "t", TIERED)
    ottla(old, "produce", "t", stdin="tiered\n")
    wait_until_offloaded(old, "t")
    ottla(old, "produce", "plain", stdin="packed\n")
    next_point(backup)
    old.kill()

    node = new(own | BACKUP | as_source(backup))
    restore = ["restore", "--from", backup[URL], "--data-dir", node.data, *flags("-D", own)]
    without_keys = {"restore.source.endpoint": backup["object.store.endpoint"]}
    assert "restore.source" in ottla(None, *restore, *flags("-D", without_keys), code=78).stderr
    ottla(None, *restore, *flags("-D", as_source(backup)))
    assert consumed(node.start(), "t") + consumed(node, "plain") == "tiered\npacked\n"
    assert backup[SECRET] not in node.log.read_text() + ottla(node, "config", "get", "--broker", 1).stdout

    wait_until(lambda: metric(node, "ottla_restore_uncopied_bytes") == 0)
    next_point(own)
    ottla(None, "backup", "verify", *source(own))
    ottla(None, "backup", "delete", *source(backup), "--all", "--yes")
    ottla(None, "backup", "list", *source(backup), code=3)


@pytest.mark.parametrize("scheme", ["az", "gs"])
def test_a_key_that_cannot_be_read_is_refused_and_not_shown(google, scheme):
    store = google | {URL: f"{scheme}://bucket", KEY_ID: "test", SECRET: "a secret?"}
    [line] = ottla(None, "backup", "list", *source(store), code=78).stderr.splitlines()
    assert "key" in line and "a secret?" not in line


def test_the_keys_of_azure_and_google_come_from_the_environment(new, azure, google, tmp_path, monkeypatch):
    (tmp_path / "key.json").write_text(google.pop(SECRET))
    monkeypatch.setenv("GOOGLE_APPLICATION_CREDENTIALS", str(tmp_path / "key.json"))
    monkeypatch.setenv("AZURE_STORAGE_ACCOUNT_NAME", azure.pop(KEY_ID))
    monkeypatch.setenv("AZURE_STORAGE_ACCOUNT_KEY", azure.pop(SECRET))
    for store in (azure, google):
        node = new(store | BACKUP | {"object.store.credentials": "environment"}).start()
        ottla(node, "cluster", "health", "--wait", "60s")
        ottla(node, "backup", "now")
