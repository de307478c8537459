"""A directory of Kafka has records of format 1, which Ottla does not read."""

import struct
import tarfile
import zlib

import batches
import pytest
from brokers import ROOT, Ottla
from commands import ottla


def old_message(offset):
    body = struct.pack(">bbqii", 1, 0, 1_700_000_000_000, -1, 3) + b"old"
    return struct.pack(">qiI", offset, len(body) + 4, zlib.crc32(body)) + body


@pytest.mark.parametrize("stop", ["clean", "killed"])
def test_old_records_behind_newer_ones_are_named_beforehand_and_never_cut(keep, tmp_path, stop):
    with tarfile.open(ROOT / f"tests/golden/{stop}.tar.gz") as archive:
        archive.extractall(tmp_path, filter="data")
    node = keep(Ottla(tmp_path, {"log.retention.ms": -1}))
    ottla(None, "storage", "info", "--data-dir", node.data)

    segment = node.data / "empty-0/00000000000000000000.log"
    written = batches.batch(base_offset=0) + old_message(1) + batches.batch(base_offset=2)
    segment.write_bytes(written)
    refusal = ottla(None, "storage", "info", "--data-dir", node.data, code=1).stderr
    assert f"{segment} has records of format 0 or 1" in refusal

    node.start().stop()
    assert "format 0 or 1" in node.log.read_text()
    assert segment.read_bytes() == written
