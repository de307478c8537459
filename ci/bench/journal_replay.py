"""The time of a start after a power cut, with 10,000 partitions.

One start finds a full journal. For the other, the segments are synced and the journal is removed, as a crash left them
before there was a journal.
"""

import argparse
import contextlib
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import brokers
import keyed
import limited_disk
import report
from clusters import ask, wait_until
from latency import Figures
from power_cuts import Volume, new_volume, run

PARTITIONS = 10_000
RATE = 20_000
# Both files have reached the size at which the next generation begins.
FULL_BYTES = 2 * (112 << 20)
LATEST = -1


def journal_files(broker: Any) -> list[Path]:
    return list(broker.data.glob("journal-*"))


def journal_bytes(broker: Any) -> int:
    # A file may get its next name meanwhile.
    with contextlib.suppress(FileNotFoundError):
        return sum(file.stat().st_size for file in journal_files(broker))
    return 0


def serves_all(broker: Any) -> bool:
    partitions = [{"partition_index": index, "timestamp": LATEST} for index in range(PARTITIONS)]
    [topic] = ask(broker, "ListOffsets", 1, {"replica_id": -1, "topics": [{"name": "load", "partitions": partitions}]})["topics"]
    return all(partition["offset"] > 0 for partition in topic["partitions"])


def crash_under_load(broker: Any) -> None:
    keyed.create_topic(broker, 1)
    keyed.grow_topic(broker, PARTITIONS)

    with keyed.start_load(broker, "load", PARTITIONS, RATE) as load:
        wait_until(lambda: journal_bytes(broker) >= FULL_BYTES, seconds=120)
        broker.kill()
        load.kill()


@contextlib.contextmanager
def loop_device_at(data: Path) -> Iterator[Volume]:
    with new_volume("ext4", limited_disk.IMAGE_BYTES) as volume:
        (volume.root / "data").mkdir()
        data.symlink_to(volume.root / "data")
        yield volume


def measure(*, has_journal: bool, is_limited: bool) -> Figures:
    with contextlib.ExitStack() as cleanup:
        broker = brokers.make("ottla", tempfile.mkdtemp())
        cleanup.callback(broker.discard)
        volume = cleanup.enter_context((limited_disk.mounted_at if is_limited else loop_device_at)(broker.data))
        cleanup.callback(lambda: broker.runs() and broker.kill())

        crash_under_load(broker.start())
        if not has_journal:
            run("rm", broker.data / "unsynced-segments", *journal_files(broker))
            run("sync", "--file-system", broker.data)
        volume.cut_power()
        volume.restore_power()

        began = time.monotonic()
        broker.start_seconds_max = 300
        broker.start()
        wait_until(lambda: serves_all(broker), seconds=300)
        return {"until all partitions are served, s": time.monotonic() - began}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--repetitions", type=int, default=3)
    parser.add_argument("--limited", action="store_true", help="on the limited disk, instead of a plain loop device")
    args = parser.parse_args()

    with_journal, without = [], []
    for _ in range(args.repetitions):
        with_journal.append(measure(has_journal=True, is_limited=args.limited))
        without.append(measure(has_journal=False, is_limited=args.limited))

    print(report.table({"A full journal": report.by_figure(with_journal), "Synced segments": report.by_figure(without)}))


if __name__ == "__main__":
    main()
