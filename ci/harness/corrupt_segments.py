"""Flips bits in the segments of running nodes, and watches their repair."""

import os
import re
from dataclasses import dataclass
from pathlib import Path

import brokers

# Positions in a batch: its offset, length, leader epoch, magic byte and records.
FIELDS = (7, 10, 14, 16, 64)
REPAIRED = re.compile(r"corrupt batches replaced.*fetched_bytes\W+(\d+)")


@dataclass(frozen=True)
class StoredBatch:
    segment: Path
    position: int
    content: bytes

    def corrupt(self, field: int) -> None:
        with self.segment.open("r+b") as file:
            os.pwrite(file.fileno(), bytes([self.content[field] ^ 1]), self.position + field)

    def is_intact(self) -> bool:
        try:
            with self.segment.open("rb") as file:
                return os.pread(file.fileno(), len(self.content), self.position) == self.content
        except FileNotFoundError:
            # A swap takes the name away for a moment.
            return False


def stored_batches(node: brokers.Ottla, partition: str) -> list[StoredBatch]:
    """All batches of an intact log that nobody writes to."""
    found = []
    for segment in sorted((node.data / partition).glob("*.log")):
        content = segment.read_bytes()
        position = 0
        while position < len(content):
            end = position + 12 + int.from_bytes(content[position + 8 : position + 12], "big")
            found.append(StoredBatch(segment, position, content[position:end]))
            position = end
    return found


def fetched_bytes(node: brokers.Ottla) -> int:
    """What the repairs of a node have fetched, by its log."""
    return sum(map(int, REPAIRED.findall(node.log.read_text())))
