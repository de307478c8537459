"""A cluster in a child process. It ends with its pipe, so it cannot outlive this process."""

import importlib.metadata
import os
import subprocess
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Self

# `ottla dev` runs this when all nodes serve, and removes the cluster when it ends.
WAIT_FOR_END = 'echo "$BOOTSTRAP_SERVERS $SCHEMA_REGISTRY_URL"; read -r _; exit 0'
STOP_SECONDS_MAX = 30


class StartError(Exception):
    """The cluster has not started. The message is Ottla's own."""


def binary() -> Path:
    """The program that this package has installed."""
    files = importlib.metadata.files("ottla") or []
    return next(Path(str(file.locate())).resolve() for file in files if file.name == "ottla")


class Cluster:
    """Starts at once, on free ports and with temporary data. `options` are broker options, by Kafka's names."""

    bootstrap_servers: str
    schema_registry_url: str

    def __init__(self, nodes: int = 1, options: Mapping[str, object] | None = None) -> None:
        defines = [f"-D{name}={_text(value)}" for name, value in (options or {}).items()]
        command = [os.fspath(binary()), "dev", f"--nodes={nodes}", *defines, "--", "/bin/sh", "-c", WAIT_FOR_END]

        with tempfile.TemporaryFile("w+") as errors:
            pipe = subprocess.PIPE
            self._process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=errors, text=True)
            assert self._process.stdout is not None
            addresses = self._process.stdout.readline().split()

            if not addresses:
                self.stop()
                errors.seek(0)
                raise StartError(errors.read().strip() or f"ottla has ended with code {self._process.returncode}")
        self.bootstrap_servers, self.schema_registry_url = addresses

    def stop(self) -> None:
        """Ends the nodes, and removes their data. It may be called again."""
        if self._process.returncode is None:
            # A line, because a forked child may keep the pipe open.
            self._process.communicate("\n", timeout=STOP_SECONDS_MAX)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.stop()


def _text(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)
