"""Clusters on real file systems that can lose their power. It needs root and loop devices.

A cut shuts a file system down without a flush of its pages or its journal, so the next mount has only what reached the
device. The device itself loses nothing: it has no write cache that a cut could empty.
"""

import contextlib
import fcntl
import os
import struct
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from clusters import Cluster

# From linux/ext4.h. XFS uses the same numbers.
EXT4_IOC_SHUTDOWN = 0x8004587D
EXT4_GOING_FLAGS_NOLOGFLUSH = 2
# XFS needs 300 MB. The image is sparse.
IMAGE_BYTES = 512 << 20


def are_possible() -> bool:
    return os.geteuid() == 0 and os.access("/dev/loop-control", os.W_OK)


def run(*command: str | Path) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


@dataclass(frozen=True)
class Volume:
    device: Path
    root: Path

    def cut_power(self) -> None:
        """Every later call on this file system fails."""
        descriptor = os.open(self.root, os.O_RDONLY | os.O_DIRECTORY)
        try:
            # Without the mount, the call would shut down the file system of the machine.
            if os.fstat(descriptor).st_dev != self.device.stat().st_rdev:
                raise RuntimeError(f"{self.device} is not mounted at {self.root}")
            fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
        finally:
            os.close(descriptor)

    def restore_power(self) -> None:
        run("umount", self.root)
        run("mount", self.device, self.root)


@contextlib.contextmanager
def new_volume(file_system: str, size_bytes: int = IMAGE_BYTES) -> Iterator[Volume]:
    with contextlib.ExitStack() as cleanup:
        home = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="volume-")))
        run("truncate", f"--size={size_bytes}", home / "image")
        run(f"mkfs.{file_system}", "-q", home / "image")

        volume = Volume(Path(run("losetup", "--find", "--show", home / "image")), home / "root")
        cleanup.callback(run, "losetup", "--detach", volume.device)

        volume.root.mkdir()
        run("mount", volume.device, volume.root)
        cleanup.callback(run, "umount", volume.root)
        yield volume


class ClusterOnVolumes(Cluster):
    """Each node has its data on one of `volumes`."""

    def __init__(self, volumes: list[Volume], options: dict[str, Any]) -> None:
        self.volumes = volumes
        super().__init__(tempfile.mkdtemp(prefix="cluster-"), ["ottla"] * len(volumes), options=options)

    def options_of(self, node: int, home: Path) -> dict[str, Any]:
        return {**super().options_of(node, home), "log.dirs": self.volumes[node - 1].root / "data"}

    def cut_power(self) -> None:
        """The nodes outlive their disks by a moment. What they acknowledge in it must be durable, too."""
        for volume in self.volumes:
            volume.cut_power()
        for node in self.nodes.values():
            node.kill()
        for volume in self.volumes:
            volume.restore_power()


@contextlib.contextmanager
def started(file_system: str, nodes: int, options: dict[str, Any]) -> Iterator[ClusterOnVolumes]:
    with contextlib.ExitStack() as cleanup:
        cluster = ClusterOnVolumes([cleanup.enter_context(new_volume(file_system)) for _ in range(nodes)], options)
        cleanup.callback(cluster.discard)
        yield cluster.start()
