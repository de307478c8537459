"""An operator's directory and five machines, on which the commands of docs/production.md run.

A machine is an address on loopback, and a mount namespace with its own /etc and /var/lib. The
programs in stand_ins/ take the place of ssh, the package manager and systemd.
"""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import time
from pathlib import Path
from typing import Any

from brokers import ROOT
from clusters import wait_until

PAGE = (ROOT / "docs/production.md").read_text()
STEP_SECONDS_MAX = 600

# For an address on loopback, `security init` assumes that the node runs in the operator's directory.
PRELUDE = """
set -euo pipefail
ottla() {
  if [ "$1" = security ]; then set -- "$@" --config-dir /etc/ottla; fi
  command ottla "$@"
}
"""


def shell_blocks() -> dict[str, list[str]]:
    sections = re.split(r"^## ", PAGE, flags=re.MULTILINE)
    return {section.partition("\n")[0]: re.findall(r"```sh\n(.*?)```", section, re.DOTALL) for section in sections}


class Machine:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.host = directory.name
        self.data = directory / "var/lib/ottla"
        self.log = directory / "log"
        self.erase()

    def erase(self) -> None:
        """Makes it a new machine with the same name. Only the log stays."""
        for name in ("bin", "etc", "var/lib", "var/cache"):
            shutil.rmtree(self.directory / name, ignore_errors=True)
            (self.directory / name).mkdir(parents=True)

    def replace_disk(self) -> None:
        assert (self.directory / "code").read_text() == "0\n", f"{self.host} has not stopped cleanly"
        shutil.rmtree(self.data)
        self.data.mkdir()

    def pid(self) -> int:
        return int((self.directory / "pid").read_text())

    def kill(self) -> None:
        os.kill(self.pid(), signal.SIGKILL)
        wait_until(lambda: not (self.directory / "pid").exists())


class Site:
    """The caller must `close` it."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        # The ports are those of the page, so each run needs addresses of its own.
        network = f"127.{100 + os.getpid() // 256 % 100}.{os.getpid() % 256}"
        self.machines = {node: Machine(directory / f"machines/{network}.{node}") for node in range(1, 6)}
        self.shells: list[subprocess.Popen[bytes]] = []

        self.unused_blocks = shell_blocks()
        [self.definitions] = self.unused_blocks.pop("Before you begin")

        shutil.copytree(Path(__file__).with_name("stand_ins"), directory / "machines/bin")
        (directory / "bin").mkdir()
        (directory / "bin/ssh").symlink_to(directory / "machines/bin/ssh")
        self.variables = {name: machine.host for name, machine in zip("ABCDE", self.machines.values(), strict=True)} | {
            "PATH": f"{directory}/bin:{os.environ['PATH']}",
            "MACHINES": f"{directory}/machines",
            "STORE": f"file://{directory}/store",
            "XDG_CONFIG_HOME": str(directory),
        }

    def download(self, binary: Path) -> None:
        """Makes it the operator's own command, and the content of the package."""
        (self.directory / "ottla.deb").write_text(str(binary))
        (self.directory / "bin/ottla").unlink(missing_ok=True)
        (self.directory / "bin/ottla").symlink_to(binary)

    def follow(self, heading: str) -> str:
        """Runs the next block of commands under this heading, and returns what it has printed."""
        # A person sees that a loop has ended early, but the test needs an exit code.
        return self.run(heading, self.unused_blocks[heading].pop(0).replace("|| break", "|| exit"))

    def run(self, heading: str, block: str) -> str:
        output = self.directory / "output"
        print(time.strftime("%X"), heading)

        with output.open("w") as file:
            command = ["bash", "-c", PRELUDE + self.definitions + block]
            shell = subprocess.Popen(command, cwd=self.directory, env=self.variables, stdin=subprocess.DEVNULL, stdout=file, stderr=file, process_group=0)
        self.shells.append(shell)

        with contextlib.suppress(subprocess.TimeoutExpired):
            shell.wait(STEP_SECONDS_MAX)
        assert shell.returncode == 0, f"{heading}:\n{output.read_text()}"
        return output.read_text()

    def try_ottla(self, line: str, login: str = "security/admin.properties") -> subprocess.CompletedProcess[str]:
        command = ["ottla", *line.split(), "--command-config", login]
        return subprocess.run(command, cwd=self.directory, env=self.variables, capture_output=True, text=True, timeout=STEP_SECONDS_MAX, check=False)

    def rows(self, line: str) -> list[dict[str, Any]]:
        done = self.try_ottla(f"{line} --json")
        assert done.returncode == 0, f"{line}: {done.stdout}{done.stderr}"
        return [json.loads(row) for row in done.stdout.splitlines()]

    def close(self) -> None:
        for shell in self.shells:
            if shell.poll() is None:
                os.killpg(shell.pid, signal.SIGKILL)
                shell.wait()

        for machine in self.machines.values():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                os.kill(machine.pid(), signal.SIGKILL)
