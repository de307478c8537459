"""A value that a tombstone has erased leaves the store, also if its topic hardly shrinks."""

import contextlib

import pytest
from clusters import wait_until
from commands import ottla
from confluent_kafka import Producer

from .conftest import BACKUP, create, next_point, source
from .test_mistakes import SWEEPS, wait_for_sweeps

SECRET = b"card-4111"
COMPACTED = {"cleanup.policy": "compact", "segment.ms": 200, "max.compaction.lag.ms": 200, "file.delete.delay.ms": 0}


def has_secret(directory):
    for path in directory.rglob("*"):
        with contextlib.suppress(FileNotFoundError, IsADirectoryError):
            if SECRET in path.read_bytes():
                return True
    return False


@pytest.mark.parametrize("has_backup", [True, False], ids=["backup", "tiers"])
def test_an_erased_value_leaves_the_store(new, folder, tmp_path, has_backup):
    backup = BACKUP | {"backup.retention.ms": 2000} if has_backup else {}
    # After a restart, a replaced segment goes through the quarantine.
    node = new(folder | SWEEPS | backup | {"log.cleaner.backoff.ms": 100, "object.store.quarantine.ms": 1000}).start()
    create(node, "people", COMPACTED | {"remote.storage.enable": str(not has_backup).lower()})
    producer = Producer({"bootstrap.servers": node.address, "log_level": 0})
    producer.produce("people", SECRET, "leaver")
    for number in range(200):
        producer.produce("people", "x" * 100, f"person-{number}")
    assert producer.flush(60) == 0
    wait_until(lambda: has_secret(tmp_path / "store/topics"))

    producer.produce("people", None, "leaver")
    assert producer.flush(60) == 0
    wait_until(lambda: not has_secret(node.data))
    node.kill()
    node.start()
    wait_until(lambda: not has_secret(tmp_path / "store"))

    # A copy that equals its log is not uploaded again.
    def is_at_rest():
        before = set(tmp_path.glob("store/topics/*/0/0*"))
        wait_for_sweeps(node)
        return before == set(tmp_path.glob("store/topics/*/0/0*"))

    wait_until(is_at_rest)
    if has_backup:
        next_point(folder)
        ottla(node, "restore", *source(folder), "--topic", "people", "--as", "copy")
        assert ottla(node, "consume", "copy", "-e").stdout.split() == ["x" * 100] * 200
