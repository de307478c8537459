"""An ext4 whose device has the limits of a cloud's volume.

It needs root, a loop device, FUSE, and Debian's qemu-system-common and libnbd-bin. QEMU's daemon throttles the device. Its own
FUSE export corrupts data under a throttle, so the way leads through NBD.
"""

import contextlib
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from clusters import wait_until
from power_cuts import Volume, run

# The base of AWS's gp3.
OPERATIONS_PER_SECOND = 3000
MEGABYTES_PER_SECOND = 125
# The image is sparse.
IMAGE_BYTES = 32 << 30
# On a disk, the image would be dirty pages of this machine. When the kernel meets those while it reclaims memory, it writes
# the pages of all devices back at once, the broker's segments among them. A real volume causes no such burst.
IMAGE_FOLDER = "/dev/shm"


def export_command(home: Path) -> list[str]:
    limits = f"x-iops-total={OPERATIONS_PER_SECOND},x-bps-total={MEGABYTES_PER_SECOND * 10**6}"
    return [
        "qemu-storage-daemon",
        f"--object=throttle-group,id=limits,{limits}",
        f"--blockdev=driver=file,node-name=image,filename={home / 'image'},cache.no-flush=on",
        "--blockdev=driver=throttle,node-name=limited,throttle-group=limits,file=image",
        f"--nbd-server=addr.type=unix,addr.path={home / 'socket'}",
        "--export=type=nbd,id=export,node-name=limited,writable=on",
    ]


@contextlib.contextmanager
def mounted_at(root: Path) -> Iterator[Volume]:
    if not (shutil.which("qemu-storage-daemon") and shutil.which("nbdfuse")):
        raise RuntimeError("the limited disk needs: apt-get install qemu-system-common libnbd-bin fuse3")

    with contextlib.ExitStack() as cleanup:
        home = Path(cleanup.enter_context(tempfile.TemporaryDirectory(dir=IMAGE_FOLDER)))
        run("truncate", f"--size={IMAGE_BYTES}", home / "image")
        run("mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", home / "image")

        daemon = cleanup.enter_context(subprocess.Popen(export_command(home)))
        cleanup.callback(daemon.terminate)
        wait_until((home / "socket").exists)

        exported = home / "fuse/device"
        exported.parent.mkdir()
        cleanup.enter_context(subprocess.Popen(["nbdfuse", exported, f"nbd+unix:///limited?socket={home / 'socket'}"]))
        wait_until(exported.exists)
        cleanup.callback(run, "umount", "--lazy", exported.parent)

        device = run("losetup", "--find", "--show", "--direct-io=on", exported)
        cleanup.callback(run, "losetup", "--detach", device)

        root.mkdir(exist_ok=True)
        run("mount", device, root)
        cleanup.callback(run, "umount", root)
        (root / "lost+found").rmdir()
        yield Volume(Path(device), root)
