"""A virtual x86-64 machine with systemd and podman. It is emulated in software, and has no network card."""

import base64
import contextlib
import shutil
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

from platforms import debian
from platforms.debian import run

ANSWER_SECONDS_MAX = 600
PACKAGES = "systemd,systemd-sysv,dbus,kmod,curl,iptables,podman,crun,netavark"
KERNEL_OPTIONS = [
    "root=/dev/nvme0n1 rootwait rw console=ttyS0 panic=-1 systemd.unit=shell.service",
    # These save the emulator much work.
    "quiet cryptomgr.notests systemd.show_status=false",
    # A busy host must not fail the boot.
    f"no_timer_check nvme_core.io_timeout={ANSWER_SECONDS_MAX} systemd.default_timeout_start_sec={ANSWER_SECONDS_MAX}",
]

# This kernel has the driver for NVMe built in. So it is only unpacked: installing it would build an initrd.
ADD_KERNEL = """chroot "$1" sh -ec '
cd /tmp
kernel=$(apt-cache depends linux-image-cloud-amd64 | sed -n "s/.*Depends: //p")
apt-get download $kernel
dpkg-deb --fsys-tarfile *.deb | tar -x --keep-directory-symlink -C /
depmod ${kernel#linux-image-}'"""

# Each line on the second serial port is a script in base64. The answer is its exit code and its output.
SHELL = """exec </dev/ttyS1 >/dev/ttyS1
stty raw -echo
echo ready
while read -r script; do
  bash -ec "$(echo "$script" | base64 -d)" </dev/null >/run/output 2>&1
  echo "$?,$(base64 -w0 /run/output)"
done
"""
SHELL_UNIT = "[Unit]\nWants=dbus.service\n[Service]\nEnvironment=HOME=/root\nExecStart=/bin/sh /root/shell\n"


class Machine:
    """A test adds its files to `root`, and then boots."""

    def __init__(self, directory: Path) -> None:
        debian.install("qemu-system-x86", "e2fsprogs")
        self.directory = directory
        self.root = directory / "root"
        self.root.mkdir()

        run("tar", "-xf", debian.system(f"--include={PACKAGES}", f"--customize-hook={ADD_KERNEL}"), "-C", self.root)
        (self.root / "root/shell").write_text(SHELL)
        (self.root / "etc/systemd/system/shell.service").write_text(SHELL_UNIT)
        (self.root / "etc/hosts").write_text("127.0.0.1 localhost\n")
        (self.root / "etc/resolv.conf").write_text("")

    @contextlib.contextmanager
    def booted(self) -> Iterator[None]:
        disk = self.directory / "disk"
        console = self.directory / "console.log"
        [kernel] = self.root.glob("boot/vmlinuz-*")
        run("/usr/sbin/mkfs.ext4", "-d", self.root, disk, "8G")

        command = [
            *("qemu-system-x86_64", "-accel", "tcg", "-m", "1536", "-nodefaults", "-no-reboot"),
            *("-nic", "none", "-display", "none", "-kernel", str(kernel), "-append", " ".join(KERNEL_OPTIONS)),
            *("-drive", f"file={disk},format=raw,if=none,id=disk,cache=unsafe", "-device", "nvme,drive=disk,serial=1"),
            *("-serial", f"file:{console}", "-serial", "stdio"),
        ]
        host_end, guest_end = socket.socketpair()
        host_end.settimeout(ANSWER_SECONDS_MAX)
        with guest_end:
            qemu = subprocess.Popen(command, stdin=guest_end.fileno(), stdout=guest_end.fileno())

        try:
            with host_end, host_end.makefile("rwb") as self.port:
                assert self.port.readline().strip() == b"ready", "the machine does not boot"
                yield
        finally:
            qemu.kill()
            qemu.wait()
            disk.unlink()
            shutil.rmtree(self.root)
            print(f"the kernel's log is {console}")

    def run(self, script: str, code: int = 0) -> str:
        """Runs a script as root. The result has its standard output and its standard error."""
        print(f"# {script}", flush=True)
        self.port.write(base64.b64encode(script.encode()) + b"\n")
        self.port.flush()

        exit_code, encoded = self.port.readline().split(b",")
        output = base64.b64decode(encoded).decode().strip()
        print(output)
        assert int(exit_code) == code, f"`{script}` exited with {int(exit_code)}:\n{output}"
        return output

    def wait_for(self, condition: str) -> None:
        self.run(f"until {condition}; do ((SECONDS < {ANSWER_SECONDS_MAX // 2})); sleep 2; done")
