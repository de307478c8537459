"""Writes records into the metadata log of a stopped single node, as a broker with other rules would have."""

import struct
import uuid
from pathlib import Path

import batches

TOPIC, BROKER, GROUP = 2, 4, 32


def option(kind: int, resource: str, name: str, value: str) -> bytes:
    return _record(4, bytes([kind]) + _text(resource) + _text(name) + _text(value))


def connection_quota(host: str, rate: float) -> bytes:
    entity = b"\2" + _text("ip") + _text(host) + b"\0"
    return _record(14, entity + _text("connection_creation_rate") + struct.pack(">d?", rate, False))


def denial(principal: str, topic: str, pattern_type: int) -> bytes:
    """An ACL that denies all operations from all hosts."""
    resource = bytes([TOPIC]) + _text(topic) + bytes([pattern_type])
    return _record(18, uuid.uuid4().bytes + resource + _text(principal) + _text("*") + b"\2\2")


def append(data: Path, *records: bytes) -> None:
    segment = max(data.glob("__cluster_metadata-0/*.log"))
    content = segment.read_bytes()
    last = batches.view(content)[-1]

    end = last["base_offset"] + last["last_delta"] + 1
    batch = bytearray(batches.batch(records, base_offset=end, timestamp=last["max_timestamp"]))
    struct.pack_into(">i", batch, 12, last["leader_epoch"])
    segment.write_bytes(content + batch)


def _record(key: int, fields: bytes) -> bytes:
    """Version 0 of a record in a frame of version 1, without tagged fields."""
    return bytes([1, key, 0]) + fields + b"\0"


def _text(text: str) -> bytes:
    encoded = text.encode()
    assert len(encoded) < 127, "the length must fit into one byte"
    return bytes([len(encoded) + 1]) + encoded
