"""The commands of `ottla mirror` between two clusters."""

import json
import os
import signal
import subprocess
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from commands import BINARY, flags

# No wait is expected to come near it. It only ends a test that would hang.
SECONDS_MAX = 180


class Mirror:
    """Has a profile for the source, and at most one process of `ottla mirror run`.

    `login` and `copy_login` are the properties of the clients for the source and for the copy.
    """

    def __init__(
        self,
        directory: Path,
        source: str,
        copy: str,
        login: Mapping[str, object] | None = None,
        copy_login: Mapping[str, object] | None = None,
    ) -> None:
        self.log = directory / "mirror.log"
        self.log.touch()
        self.environment = os.environ | {"XDG_CONFIG_HOME": str(directory)}
        self.connection = ["-b", copy, *flags("-X", dict(copy_login or {}))]
        self.process: subprocess.Popen[bytes] | None = None

        create = [BINARY, "profile", "create", "old", "-b", source, *flags("-X", dict(login or {}))]
        subprocess.run(create, env=self.environment, check=True, capture_output=True)

    def command(self, verb: str, *arguments: object) -> list[str]:
        source = [] if verb == "failover" else ["--from", "old"]
        return [BINARY, "mirror", verb, *source, *map(str, arguments), *self.connection]

    def begin(self, verb: str, *arguments: object) -> subprocess.Popen[str]:
        """Starts a command that ends by itself. `finish` waits for it."""
        command = self.command(verb, *arguments)
        pipe = subprocess.PIPE
        return subprocess.Popen(
            command, env=self.environment, stdin=subprocess.DEVNULL, stdout=pipe, stderr=pipe, text=True
        )

    def ask(self, verb: str, *arguments: object, code: int | None = 0) -> subprocess.CompletedProcess[str]:
        return finish(self.begin(verb, *arguments), code)

    def rows(self, verb: str, *arguments: object, code: int | None = 0) -> list[Any]:
        return [json.loads(line) for line in self.ask(verb, *arguments, "--json", code=code).stdout.splitlines()]

    def start(self, topics: str, *arguments: object) -> Mirror:
        assert not self.runs(), "the earlier process would be left behind"
        command = self.command("run", "--topics", topics, *arguments)
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(
                command, env=self.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        return self

    def runs(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def printed(self) -> str:
        """By all its processes of `run`."""
        return self.log.read_text(errors="replace")

    def wait_until(self, what: str, condition: Callable[[], object]) -> None:
        """Fails at once if `run` has ended."""
        deadline = time.monotonic() + SECONDS_MAX
        while True:
            has_ended = not self.runs()
            if condition():
                return
            assert not has_ended, f"the mirror has ended before {what}:\n{self.printed()[-3000:]}"
            assert time.monotonic() < deadline, f"it does not happen: {what}\n{self.printed()[-3000:]}"
            time.sleep(0.1)

    def wait_for_round(self, topic: str) -> None:
        """`status` fails until a topic has had one."""
        self.wait_until(f"a round of {topic}", lambda: self.ask("status", topic, code=None).returncode == 0)

    def wait_for_line(self, text: str) -> str:
        """Returns the first line of `run` that has the text."""
        self.wait_until(f"the line '{text}'", lambda: text in self.printed().rpartition("\n")[0])
        return next(line for line in self.printed().splitlines() if text in line)

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        """The process must still have run."""
        assert self.process is not None
        self.process.send_signal(how)
        expected = -signal.SIGKILL if how == signal.SIGKILL else 0
        code = self.process.wait(SECONDS_MAX)
        assert code == expected, f"the mirror has ended with {code}:\n{self.printed()[-3000:]}"

    def kill(self) -> None:
        self.stop(signal.SIGKILL)

    def discard(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()


def finish(process: subprocess.Popen[str], code: int | None = 0) -> subprocess.CompletedProcess[str]:
    """`code=None` accepts any exit code."""
    try:
        printed, complained = process.communicate(timeout=SECONDS_MAX)
    finally:
        process.kill()
    ended = f"{process.args!r} exited with {process.returncode}"
    assert code in (None, process.returncode), f"{ended}:\n{printed}{complained}"
    return subprocess.CompletedProcess(process.args, process.returncode, printed, complained)
