"""A file system whose device has the rates and the latency of a cloud's volume.

It needs root, loop devices, FUSE, and Debian's libfuse3-dev. A loop device queues, merges and counts the operations,
and limited_disk.c delays them. Linux's own throttle adds no latency, and dm-delay is missing from many kernels.
"""

import contextlib
import fcntl
import itertools
import os
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import emulators
from clusters import wait_until
from power_cuts import Volume, are_possible, run

# The base of AWS's gp3.
OPERATIONS_PER_SECOND = 3000
BYTES_PER_SECOND = 125 * 10**6
IMAGE_BYTES = 32 << 30
# Such a volume counts 256 KiB as one operation, and has no cache that a flush would have to empty.
QUEUE = {
    "scheduler": "none",
    "nr_requests": 64,
    "max_sectors_kb": 256,
    "read_ahead_kb": 128,
    "write_cache": "write through",
}

# The device begins as zeros, so ext4 has no tables to clear while a scenario runs.
MKFS = {"ext4": ("mkfs.ext4", "-q", "-E", "nodiscard,assume_storage_prezeroed=1"), "xfs": ("mkfs.xfs", "-q", "-K")}

# From linux/loop.h.
LOOP_CTL_ADD = 0x4C80
LOOP_CTL_REMOVE = 0x4C81
# `losetup --find` takes the lowest free number, so other programs stay away from these.
FIRST_LOOP_NUMBER = 500


@dataclass(frozen=True)
class Setup:
    file_system: str = "ext4"
    mount_options: str = "defaults"
    latency_ms: float = 1

    def __str__(self) -> str:
        rates = f"{OPERATIONS_PER_SECOND:,} operations and {BYTES_PER_SECOND // 10**6} MB a second"
        return f"{self.file_system} with `{self.mount_options}`; {rates}, and {self.latency_ms:g} ms for each operation"


USUAL = Setup()


@dataclass(frozen=True)
class Counts:
    reads: int
    read_bytes: int
    writes: int
    written_bytes: int

    @staticmethod
    def of(directory: Path) -> Counts:
        """What the device under a directory has completed. It need not be a limited one."""
        device = directory.stat().st_dev
        fields = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()
        return Counts(int(fields[0]), int(fields[2]) * 512, int(fields[4]), int(fields[6]) * 512)


@dataclass(frozen=True)
class LimitedVolume(Volume):
    setup: Setup
    emulator: subprocess.Popen[str]

    def limit(self) -> None:
        set_limits(self.emulator, OPERATIONS_PER_SECOND, BYTES_PER_SECOND, self.setup.latency_ms / 1000)

    def lift_limits(self) -> None:
        set_limits(self.emulator, 1e15, 1e15, 0)


def set_limits(emulator: subprocess.Popen[str], operations: float, size_bytes: float, latency_seconds: float) -> None:
    assert emulator.stdin and emulator.stdout
    print(operations, size_bytes, latency_seconds, file=emulator.stdin, flush=True)
    if not emulator.stdout.readline():
        raise RuntimeError("the emulation of the limited disk has ended")


@contextlib.contextmanager
def new_loop_device() -> Iterator[Path]:
    """The settings of a queue stay with its device, so the machine's own loop devices are left alone."""
    with open("/dev/loop-control", "rb") as control:
        for number in itertools.count(FIRST_LOOP_NUMBER):
            with contextlib.suppress(FileExistsError):
                fcntl.ioctl(control, LOOP_CTL_ADD, number)
                break

        def is_removed() -> bool:
            # A device is busy for a moment after it was detached.
            with contextlib.suppress(OSError):
                fcntl.ioctl(control, LOOP_CTL_REMOVE, number)
                return True
            return False

        try:
            yield Path(f"/dev/loop{number}")
        finally:
            wait_until(is_removed)


@contextlib.contextmanager
def mounted_at(root: Path, setup: Setup = USUAL) -> Iterator[LimitedVolume]:
    if not (are_possible() and Path("/usr/include/fuse3").exists()):
        raise RuntimeError("the limited disk needs root, loop devices, and: apt-get install libfuse3-dev")

    with contextlib.ExitStack() as cleanup:
        image = Path(cleanup.enter_context(tempfile.NamedTemporaryFile(prefix="limited-disk-")).name)
        program = emulators.built("limited_disk", "-lfuse3")
        emulator = cleanup.enter_context(emulators.start(program, image, IMAGE_BYTES))
        volume = LimitedVolume(cleanup.enter_context(new_loop_device()), root, setup, emulator)
        # The answer also shows that the image is mounted.
        volume.lift_limits()

        run("losetup", "--direct-io=on", volume.device, image)
        cleanup.callback(run, "losetup", "--detach", volume.device)
        for name, value in QUEUE.items():
            Path("/sys/block", volume.device.name, "queue", name).write_text(str(value))

        run(*MKFS[setup.file_system], volume.device)
        root.mkdir(exist_ok=True)
        run("mount", "-o", setup.mount_options, volume.device, root)
        cleanup.callback(run, "umount", root)
        cleanup.callback(volume.lift_limits)
        if setup.file_system == "ext4":
            (root / "lost+found").rmdir()

        volume.limit()
        yield volume
