"""What producers were told of their records, and whether a partition agrees with that."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple


class Partition(NamedTuple):
    topic: str
    number: int

    def __str__(self) -> str:
        return f"{self.topic}-{self.number}"


class Record(NamedTuple):
    """No two writers share a key, so the order of a key's records is that of their serials."""

    writer: str
    serial: int
    key: bytes
    value: bytes | None


@dataclass
class Sent:
    partition: Partition
    record: Record
    is_committed: bool = False
    # librdkafka can acknowledge a record without its offset.
    offset: int | None = None


def check_partition(where: str, sent: Sequence[Sent], read: dict[int, Record], start: int, *, is_compacted: bool) -> None:
    """`sent` is in the order of each writer. `read` is by offset, and the log began at `start` after the reading."""
    committed = {entry.record: entry.offset for entry in sent if entry.is_committed}

    last_serials: dict[str, int] = {}
    for offset, record in sorted(read.items()):
        assert record in committed, f"{where}: offset {offset} was aborted or never sent: {record}"
        assert record.serial > last_serials.get(record.writer, -1), f"{where}: offset {offset} is doubled or out of order: {record}"
        assert committed[record] in (None, offset), f"{where}: offset {offset} was acknowledged as {committed[record]}: {record}"
        last_serials[record.writer] = record.serial

    required = set({record.key: record for record in committed}.values()) if is_compacted else set(committed)
    for record in sorted(required - set(read.values())):
        assert (committed[record] or 0) < start, f"{where}: offset {committed[record]} is lost: {record}"
