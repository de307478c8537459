"""The faults of the matrix. Each strikes, yields while it lasts, and then removes its cause."""

import contextlib
import errno
import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial

from clusters import wait_until
from sick_disks import SYNCS, is_traced
from testbed import CLIENT_PORT, CONTROLLER_PORT, DIES_WITH_US, DISK_BYTES, TWIN_SLOT, Disk, Node, Testbed, host, run

SNAPSHOT_AGE_SECONDS = 3
BATCH_HEADER_BYTES = 61
# Longer than Ottla's silence timeout, and shorter than a session.
SHORT_CUT_SECONDS = 4
READS = "pread64,preadv,preadv2,sendfile"


@dataclass(frozen=True)
class Victim:
    bed: Testbed
    node: Node
    disks: list[Disk]


@dataclass(frozen=True)
class Fault:
    name: str
    strike: Callable[[Victim], Iterator[None]]
    is_of_disk: bool = False
    needs_loop_device: bool = False
    # The node answers nobody, although its process is there.
    silences: bool = False


def kill(victim: Victim) -> Iterator[None]:
    victim.node.kill()
    yield


def pause(victim: Victim) -> Iterator[None]:
    victim.node.process.send_signal(signal.SIGSTOP)
    yield
    victim.node.process.send_signal(signal.SIGCONT)


def cut_off(victim: Victim) -> Iterator[None]:
    run(f"ip link set port{victim.node.slot} nomaster")
    try:
        yield
    finally:
        run(f"ip link set port{victim.node.slot} master switch")


def cut_one_way(victim: Victim) -> Iterator[None]:
    """Its requests are lost. Those of clients and other nodes still reach it, and get their responses."""
    ip = f"ip -n node{victim.node.slot}"
    nowhere = host(200)
    rule = f"ipproto tcp dport {CLIENT_PORT}-{CONTROLLER_PORT} table 7"

    run(f"{ip} neighbour replace {nowhere} lladdr 02:00:00:00:00:00 dev eth0")
    run(f"{ip} route replace default via {nowhere} table 7")
    run(f"{ip} rule add {rule}")
    try:
        yield
    finally:
        run(f"{ip} rule delete {rule}")


def cut_briefly(victim: Victim) -> Iterator[None]:
    """All that it sends to other nodes is lost for a few seconds. Clients reach it throughout."""
    ip = f"ip -n node{victim.node.slot}"
    others = [host(node.slot) for node in victim.bed.nodes.values() if node is not victim.node]

    with contextlib.ExitStack() as cuts:
        for other in others:
            run(f"{ip} neighbour replace {other} lladdr 02:00:00:00:00:00 dev eth0")
            cuts.callback(run, f"{ip} neighbour delete {other} dev eth0")
        time.sleep(SHORT_CUT_SECONDS)
    yield


def double(victim: Victim) -> Iterator[None]:
    """A second process with its id, on another machine with new disks."""
    twin = Node(victim.bed, victim.node.id, TWIN_SLOT)
    try:
        yield
    finally:
        twin.discard()


def freeze(victim: Victim) -> Iterator[None]:
    with contextlib.ExitStack() as frozen:
        for disk in victim.disks:
            # A process that waits for a frozen disk cannot be killed. So another one thaws it, even if this one dies.
            thaw = ["sh", "-c", 'read _; fsfreeze --unfreeze "$0"', str(disk.root)]
            frozen.enter_context(subprocess.Popen(thaw, stdin=subprocess.PIPE, start_new_session=True))
            run(f"fsfreeze --freeze {disk.root}")
        yield


def delay_syncs(victim: Victim, seconds: int) -> Iterator[None]:
    return inject(victim, SYNCS, f"delay_enter={seconds}s")


def fail_reads(victim: Victim) -> Iterator[None]:
    return inject(victim, READS, "error=EIO")


def inject(victim: Victim, calls: str, action: str) -> Iterator[None]:
    pid = victim.node.process.pid
    options = ["-e", f"trace={calls}", "-e", f"inject={calls}:{action}"]
    if victim.disks != victim.node.disks:
        paths = [path for disk in victim.disks for path in disk.root.rglob("*")]
        options += [f"--trace-path={path}{suffix}" for path in paths for suffix in ("", ".tmp")]

    with subprocess.Popen([*DIES_WITH_US, "strace", "-f", "-qq", "-o", "/dev/null", f"-p{pid}", *options]) as tracer:
        try:
            wait_until(lambda: is_traced(pid))
            yield
        finally:
            tracer.kill()


def fill(victim: Victim) -> Iterator[None]:
    for disk in victim.disks:
        with (disk.root / "filler").open("wb") as filler:
            step = DISK_BYTES
            while step >= 4096:
                try:
                    os.posix_fallocate(filler.fileno(), filler.seek(0, os.SEEK_END), step)
                except OSError as error:
                    if error.errno != errno.ENOSPC:
                        raise
                    step //= 2
    yield

    for disk in victim.disks:
        (disk.root / "filler").unlink()


def make_read_only(victim: Victim) -> Iterator[None]:
    """As ext4 does after an error. Only a new mount ends that, and what was not synced is gone then."""
    for disk in victim.disks:
        run(f"mount -o remount,abort {disk.root}")
    yield

    victim.node.kill()
    for disk in victim.disks:
        run(f"umount {disk.root}")
        run(f"mount -o loop {disk.image} {disk.root}")


def roll_back(victim: Victim) -> Iterator[None]:
    with contextlib.contextmanager(pause)(victim):
        for disk in victim.disks:
            run(f"cp -a {disk.data} {disk.home}/snapshot")
    time.sleep(SNAPSHOT_AGE_SECONDS)

    victim.node.kill()
    for disk in victim.disks:
        disk.erase()
        run(f"mv {disk.home}/snapshot {disk.data}")
    victim.node.start()
    yield


def erase(victim: Victim) -> Iterator[None]:
    victim.node.kill()
    for disk in victim.disks:
        disk.erase()
    victim.node.start()
    yield


def corrupt(victim: Victim) -> Iterator[None]:
    """The node crashes, and comes back with a wrong byte in the middle of each segment."""
    victim.node.kill()
    for segment in [segment for disk in victim.disks for segment in disk.data.glob("*/*.log")]:
        content = bytearray(segment.read_bytes())
        written = len(content.rstrip(b"\0"))
        if written > BATCH_HEADER_BYTES:
            content[written // 2] ^= 0xFF
            segment.write_bytes(content)
    victim.node.start()
    yield


FAULTS = [
    Fault("killed", kill),
    Fault("paused", pause, silences=True),
    Fault("cut-off", cut_off, silences=True),
    Fault("cut-one-way", cut_one_way),
    Fault("doubled", double),
    Fault("writes-frozen", freeze, is_of_disk=True, needs_loop_device=True),
    Fault("syncs-slow", partial(delay_syncs, seconds=2), is_of_disk=True),
    Fault("syncs-hang", partial(delay_syncs, seconds=600), is_of_disk=True),
    Fault("full", fill, is_of_disk=True),
    Fault("read-only", make_read_only, is_of_disk=True, needs_loop_device=True),
    Fault("old", roll_back, is_of_disk=True),
    Fault("empty", erase, is_of_disk=True),
    Fault("corrupt", corrupt, is_of_disk=True),
    Fault("reads-fail", fail_reads, is_of_disk=True),
    Fault("cut-briefly", cut_briefly),
]
