"""The machine under the benchmark: is it quiet, what does it have, and a page cache that is no longer fresh."""

import contextlib
import os
import platform
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

from brokers import ROOT, TICKS_PER_SECOND

OTHERS_SHARE_MAX = 0.1
KERNEL_THREAD_FLAG = 0x200000
# These settings decide when Linux writes back what a broker has not synced.
DIRTY_PAGES = [
    f"dirty_{name}"
    for name in ("background_ratio", "background_bytes", "ratio", "bytes", "expire_centisecs", "writeback_centisecs")
]


def commit(outputs: list[str]) -> str:
    """Changes of the benchmark's own outputs do not make the tree dirty, so one run can follow another."""
    described = subprocess.run(["git", "describe", "--always"], cwd=ROOT, capture_output=True, text=True).stdout.strip()
    others = [f":(exclude){path}" for path in outputs]
    compared = subprocess.run(["git", "diff", "--quiet", "HEAD", "--", *others], cwd=ROOT, capture_output=True)
    return f"{described}-dirty" if described and compared.returncode else described


def binary_version() -> str:
    """OTTLA may name a build of another commit than that of the scripts."""
    return subprocess.check_output([os.environ["OTTLA"], "--version"], text=True).strip()


def facts():
    model = [
        line.split(":")[1].strip()
        for line in Path("/proc/cpuinfo").read_text().splitlines()
        if line.startswith("model name")
    ]
    java = subprocess.run(["java", "-version"], capture_output=True, text=True).stderr.splitlines()
    return {
        "Cores": f"{os.cpu_count()} x {model[0] if model else platform.machine()}",
        "Memory": f"{memory('MemTotal') >> 30} GiB",
        "Linux": platform.release(),
        "Dirty pages": ", ".join(f"`vm.{name}={Path('/proc/sys/vm', name).read_text().strip()}`" for name in DIRTY_PAGES),
        "Java": java[0] if java else "none",
    }


def disk(directory: str) -> str:
    """The name of a virtual device says little, so the time of a durable append is measured, too."""
    Path(directory).mkdir(parents=True, exist_ok=True)
    mounts = subprocess.check_output(["findmnt", "-no", "FSTYPE,SOURCE", "-T", directory], text=True)
    file_system, device = mounts.splitlines()[-1].split(maxsplit=1)

    seconds = []
    with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
        for _ in range(200):
            began = time.monotonic()
            file.write(bytes(4096))
            os.fdatasync(file.fileno())
            seconds.append(time.monotonic() - began)

    return f"{file_system} on {device}; an append of 4 KiB with fdatasync takes {median(seconds) * 1000:.2f} ms (median)"


def memory(field):
    [line] = [line for line in Path("/proc/meminfo").read_text().splitlines() if line.startswith(f"{field}:")]
    return int(line.split()[1]) * 1024


def wait_until_quiet(force):
    """Neighbours change every figure: refuses to measure beside them."""
    if force:
        return

    for _ in range(60):
        share = Share()
        time.sleep(5)
        if (busy := share.of_others(0)) <= OTHERS_SHARE_MAX:
            return
    sys.exit(f"the machine is {busy:.0%} busy, at most {OTHERS_SHARE_MAX:.0%} wanted (--force measures all the same)")


class PageCache:
    """Pages that the host has to find first cost the broker that touches them, so free memory is filled with a file's.
    What a broker's end sets free is handed back to the host within seconds: `top_up` takes it again."""

    FREE_BYTES_MAX = 512 << 20
    BLOCK_BYTES = 1 << 22

    def __init__(self, directory):
        self.path = Path(directory) / "page-cache"
        disk = os.statvfs(directory)
        left = min(memory("MemFree"), disk.f_bavail * disk.f_frsize // 2)
        block = bytes(self.BLOCK_BYTES)
        with open(self.path, "wb") as file:
            while left > 0:
                left -= file.write(block)
            file.flush()
            os.fsync(file.fileno())
        self.file, self.at = open(self.path, "rb", buffering=0), 0

    def top_up(self):
        """The oldest pages went first, so a round through the file reads what is missing."""
        blocks = self.path.stat().st_size // self.BLOCK_BYTES
        for _ in range(blocks):
            if memory("MemFree") <= self.FREE_BYTES_MAX:
                return
            self.at = (self.at + 1) % blocks
            self.file.seek(self.at * self.BLOCK_BYTES)
            self.file.read(self.BLOCK_BYTES)

    def remove(self):
        self.file.close()
        self.path.unlink()


def process_seconds() -> float:
    """The CPU time of all processes, and of their ended children. Kernel threads work for the contestants, and do not count.

    /proc/stat only samples each timer tick, so it miscounts a load that wakes at a fixed rate.
    """
    ticks = 0
    for path in Path("/proc").glob("[0-9]*/stat"):
        # A process may end meanwhile.
        with contextlib.suppress(OSError):
            fields = path.read_text().rpartition(")")[2].split()
            if not int(fields[6]) & KERNEL_THREAD_FLAG:
                ticks += sum(map(int, fields[11:15]))
    return float(ticks / TICKS_PER_SECOND)


class Share:
    """How much of the machine others used while `own` processes worked."""

    def __init__(self):
        self.began = process_seconds()
        self.at = time.monotonic()

    def of_others(self, own_cpu_seconds):
        took = max(time.monotonic() - self.at, 0.001)
        return max(0.0, process_seconds() - self.began - own_cpu_seconds) / took / os.cpu_count()
