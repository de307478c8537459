"""A machine that QEMU emulates in software. It has no network card, so the host reaches it through serial ports."""

import contextlib
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import kernels
from kernels import Kernel

# Only a guest that hangs needs this long for anything, also on a busy host.
WAIT_SECONDS_MAX = 600
# A boot takes seconds. One that takes this long is tried once more.
BOOT_SECONDS_MAX = 120
POLL_SECONDS = 0.3
# The ports of each kind: one for each start of a node.
STARTS_MAX = 3
# The guest learns of its ports in their order, so all are there when the last one is.
SHELL_PORT = 2 * STARTS_MAX + 1

KERNEL_OPTIONS = [
    "panic=-1 oops=panic",
    # These save the emulator much work.
    "quiet cryptomgr.notests mitigations=off init_on_alloc=0",
    # A busy host must not fail the boot.
    "no_timer_check nosoftlockup",
]


@dataclass(frozen=True)
class Emulator:
    package: str
    options: list[str]
    console: str


# Both processors have the instructions for CRC-32C. The second also has pages of 16 KiB.
EMULATORS = {
    "x86_64": Emulator("qemu-system-x86", ["-cpu", "Westmere"], "ttyS0"),
    "aarch64": Emulator("qemu-system-arm", ["-machine", "virt", "-cpu", "neoverse-n1"], "ttyAMA0"),
}


class Failure(Exception):
    """A cell has failed."""


class SlowBoot(Failure):
    """The guest has not got as far as its first command."""


@dataclass(frozen=True)
class Machine:
    kernel: Kernel
    file_system: str
    memory_mib: int = 512


class Port:
    """The host's end of a serial port, which the guest has at `path`."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.path = f"/ports/{number}"
        self.socket, self.qemu_socket = socket.socketpair()
        self.socket.settimeout(POLL_SECONDS)

    def send(self, content: bytes, watch: Callable[[], None]) -> None:
        """While the guest takes nothing, `watch` may end the wait with a failure."""
        remaining = memoryview(content)
        patience = Patience("the guest to take a request", watch)
        while remaining:
            try:
                remaining = remaining[self.socket.send(remaining) :]
            except TimeoutError:
                patience.check()

    def receive(self, count: int, watch: Callable[[], None]) -> bytes:
        """Raises `EOFError` if QEMU has ended, and all that it wrote is read."""
        content = bytearray()
        patience = Patience("an answer of the guest", watch)
        while len(content) < count:
            try:
                part = self.socket.recv(count - len(content))
            except TimeoutError:
                patience.check()
                continue
            except ConnectionResetError as error:
                raise EOFError("QEMU has ended") from error

            if not part:
                raise EOFError("QEMU has ended")
            content += part
        return bytes(content)


class Patience:
    """The bound of one wait."""

    def __init__(self, what: str, watch: Callable[[], None]) -> None:
        self.what = what
        self.watch = watch
        self.deadline = time.monotonic() + WAIT_SECONDS_MAX

    def check(self) -> None:
        self.watch()
        if time.monotonic() > self.deadline:
            raise Failure(f"waited {WAIT_SECONDS_MAX} s for {self.what}")


@dataclass(frozen=True)
class LogPort:
    """What the guest writes to this port is in the host's `file` at once, and so outlives a power cut."""

    number: int
    file: Path

    @property
    def path(self) -> str:
        return f"/ports/{self.number}"


class Guest:
    """One boot of a machine. Its logs are in `folder`."""

    def __init__(self, machine: Machine, folder: Path) -> None:
        self.machine = machine
        self.folder = folder
        self.shell = Port(SHELL_PORT)
        self.ports = [Port(1 + start) for start in range(STARTS_MAX)]
        self.log_ports = [LogPort(1 + STARTS_MAX + start, folder / f"start-{start}.log") for start in range(STARTS_MAX)]
        self.qemu: subprocess.Popen[bytes] | None = None

    def port_options(self) -> list[str]:
        backends = {port.number: f"socket,fd={port.qemu_socket.fileno()}" for port in [*self.ports, self.shell]}
        backends |= {port.number: f"file,path={port.file}" for port in self.log_ports}

        options = ["-device", f"virtio-serial-pci,max_ports={SHELL_PORT + 1}"]
        for number, backend in sorted(backends.items()):
            options += ["-chardev", f"{backend},id=port{number}"]
            options += ["-device", f"virtserialport,chardev=port{number},nr={number}"]
        return options

    def power_on(self, boot: kernels.BootFiles, programs: Path, data: Path) -> None:
        architecture = self.machine.kernel.architecture
        emulator = EMULATORS[architecture]
        variables = [f"FILE_SYSTEM={self.machine.file_system}", f"SHELL_PORT={SHELL_PORT}"]
        kernel_options = " ".join([f"console={emulator.console}", *KERNEL_OPTIONS, *variables])

        command = [
            # With a second core, QEMU may run stale code while the kernel patches itself, and the kernel then panics.
            *(f"qemu-system-{architecture}", *emulator.options, "-accel", "tcg", "-smp", "1"),
            *("-m", str(self.machine.memory_mib), "-nodefaults", "-no-reboot", "-nic", "none", "-display", "none"),
            *("-kernel", str(boot.image), "-initrd", str(boot.initrd), "-append", kernel_options),
            *("-serial", f"file:{self.folder / 'kernel.log'}"),
            *("-drive", f"file={programs},format=raw,if=virtio,readonly=on"),
            # The host keeps its power, so it need not sync what the guest has written to the device.
            *("-drive", f"file={data},format=raw,if=virtio,cache=unsafe"),
            *self.port_options(),
        ]
        qemu_sockets = [port.qemu_socket for port in [*self.ports, self.shell]]
        self.qemu = subprocess.Popen(command, stdin=subprocess.DEVNULL, pass_fds=[end.fileno() for end in qemu_sockets])
        for end in qemu_sockets:
            end.close()

    def cut_power(self) -> None:
        """All that the guest has only in its memory is lost."""
        if self.qemu:
            self.qemu.kill()
            self.qemu.wait()

    def discard(self) -> None:
        self.cut_power()
        for port in [*self.ports, self.shell]:
            port.socket.close()

    def wait_until_ready(self, seconds_max: float) -> None:
        deadline = time.monotonic() + seconds_max

        def watch() -> None:
            self.watch()
            if time.monotonic() > deadline:
                raise SlowBoot(f"the guest has not booted in {seconds_max} s")

        self.shell.receive(len(b"ready\n"), watch)

    def watch(self) -> None:
        if self.qemu and self.qemu.poll() is not None:
            raise Failure("QEMU has ended")

    def read_line(self) -> str:
        line = b""
        while not line.endswith(b"\n"):
            line += self.shell.receive(1, self.watch)
        return line.decode().strip()

    def run_for_bytes(self, command: str) -> bytes:
        """Runs one line in busybox's shell. The result has its standard output and its standard error."""
        assert "\n" not in command
        self.shell.send(f"{command}\n".encode(), self.watch)

        code, length = map(int, self.read_line().split())
        printed = self.shell.receive(length, self.watch)
        if code != 0:
            raise Failure(f"`{command}` exited with {code}:\n{printed.decode(errors='replace')}")
        return printed

    def run(self, command: str) -> str:
        return self.run_for_bytes(command).decode(errors="replace").strip()

    def check_identity(self) -> None:
        """A cell must not pass on another kernel than it names."""
        kernel = self.machine.kernel
        printed = self.run("uname -rm; grep -m 1 KernelPageSize /proc/self/smaps")
        release, architecture, _, page_kib, _ = printed.split()

        is_named_version = release.startswith(f"{kernel.version}.")
        if not is_named_version or architecture != kernel.architecture or int(page_kib) != kernel.page_kib:
            raise Failure(f"the guest is not {kernel}: {printed}")


@contextlib.contextmanager
def booted(machine: Machine, boot: kernels.BootFiles, programs: Path, data: Path, folder: Path) -> Iterator[Guest]:
    """The guest has the disk `data` at /data. It never shuts down: the end of the block is a power cut."""
    folder.mkdir()
    guest = Guest(machine, folder)
    try:
        guest.power_on(boot, programs, data)
        try:
            guest.wait_until_ready(BOOT_SECONDS_MAX)
        except SlowBoot as slow:
            # Linux 5.10 has hung in a mount here. No node has run in this boot, so it says nothing of Ottla.
            print(f"{slow}, so it gets another power cut", flush=True)
            guest.discard()
            (folder / "kernel.log").rename(folder / "kernel-of-slow-boot.log")

            guest = Guest(machine, folder)
            guest.power_on(boot, programs, data)
            guest.wait_until_ready(WAIT_SECONDS_MAX)
        guest.check_identity()

        # Not each kernel has a driver for the clock, and a node refuses records from its future.
        guest.run(f"date -s @{int(time.time())}")
        yield guest
    finally:
        guest.discard()
