"""What was sent to a partition and acknowledged, and whether a replica agrees with that. Pure.

One producer writes in order, and never retries. So the position of a record in the history is its offset.
"""

import io
from dataclasses import dataclass, field
from typing import NamedTuple

import batches

# The base offset and the length of a batch, which that length does not include.
BATCH_PREFIX_BYTES = 12


class Record(NamedTuple):
    key: bytes
    value: bytes


class WrongRecords(Exception):
    """A replica has what was never sent there."""


class LostRecords(Exception):
    """A replica lacks what was acknowledged."""


@dataclass
class History:
    topic: str
    index: int
    is_compacted: bool = False
    sent: list[Record] = field(default_factory=list)
    acknowledged_end: int = 0

    def __str__(self) -> str:
        return f"{self.topic}-{self.index}"

    def on_acknowledged(self, base_offset: int, offsets: range) -> None:
        if base_offset != offsets.start:
            raise WrongRecords(f"{self}: the batch for offset {offsets.start} was acknowledged at {base_offset}")
        self.acknowledged_end = offsets.stop

    def on_recovered(self, log_end: int) -> None:
        """Records that were under way at a power cut may be kept or not. Those that were kept must stay from now on."""
        if log_end < self.acknowledged_end:
            lost = self.acknowledged_end - log_end
            raise LostRecords(f"{self}: {lost} of {self.acknowledged_end} acknowledged records are lost")
        if log_end > len(self.sent):
            raise WrongRecords(f"{self}: the log ends at {log_end}, but only {len(self.sent)} records were sent")

        del self.sent[log_end:]
        self.acknowledged_end = log_end

    def forget_destroyed(self, files: list[bytes]) -> int:
        """Excuses the acknowledged records behind the last one that is still in a file. Returns their number."""
        promised_end = self.acknowledged_end
        while self.acknowledged_end and not any(self.sent[self.acknowledged_end - 1].value in file for file in files):
            self.acknowledged_end -= 1
        return promised_end - self.acknowledged_end

    def check(self, read: dict[int, Record]) -> None:
        """`read` has all records of a replica, by their offsets."""
        for offset, record in read.items():
            if offset >= len(self.sent) or record != self.sent[offset]:
                raise WrongRecords(f"{self}: offset {offset} has a record that was not sent there")

        required = set(range(self.acknowledged_end))
        if self.is_compacted:
            required = set({self.sent[offset].key: offset for offset in sorted(required)}.values())
        if lost := required - read.keys():
            raise LostRecords(f"{self}: {len(lost)} acknowledged records are lost, the first at offset {min(lost)}")


class Decoded(NamedTuple):
    records: dict[int, Record]
    # Compaction may leave a batch whose last records are gone, so the records do not show where it ends.
    offset_end: int


def encode(records: list[Record], timestamp_ms: int) -> bytes:
    body = b"".join(batches.record(delta, record.value, record.key) for delta, record in enumerate(records))
    batch: bytes = batches.batch(records, body=body, timestamp=timestamp_ms)
    return batch


def read_varint(stream: io.BytesIO) -> int:
    zigzag = shift = 0
    while True:
        [byte] = stream.read(1)
        zigzag |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            return (zigzag >> 1) ^ -(zigzag & 1)


def decode_record(stream: io.BytesIO) -> tuple[int, Record]:
    """Returns the record with the distance of its offset from that of its batch."""
    body = io.BytesIO(stream.read(read_varint(stream)))

    # The attributes and the time are not compared.
    body.read(1)
    read_varint(body)

    offset_delta = read_varint(body)
    key = body.read(read_varint(body))
    return offset_delta, Record(key, body.read(read_varint(body)))


def decode(content: bytes) -> Decoded:
    """The batches of a fetch, which may end in a part of one."""
    records: dict[int, Record] = {}
    offset_end = 0
    position = 0

    for batch in batches.view(content):
        if "cut" in batch:
            break
        base_offset = batch["base_offset"]
        if not batch["crc_is_right"] or base_offset < offset_end:
            raise WrongRecords(f"the batch at offset {base_offset} is corrupt or out of order")

        batch_end = position + BATCH_PREFIX_BYTES + batch["length"]
        stream = io.BytesIO(content[position + batches.HEADER.size : batch_end])
        for _ in range(batch["count"]):
            offset_delta, record = decode_record(stream)
            records[base_offset + offset_delta] = record

        offset_end = base_offset + batch["last_delta"] + 1
        position = batch_end
    return Decoded(records, offset_end)
