"""Runs the programs in C that stand in for a disk and a network."""

import functools
import subprocess
from pathlib import Path

from brokers import TARGET

# Real hardware does not wait for a core.
NICENESS = -15


@functools.cache
def built(name: str, *libraries: str) -> Path:
    source = Path(__file__).with_name(f"{name}.c")
    program = TARGET / "bench" / name
    if program.exists() and program.stat().st_mtime > source.stat().st_mtime:
        return program

    program.parent.mkdir(parents=True, exist_ok=True)
    subprocess.run(["cc", "-std=gnu2x", "-O2", "-Wall", "-pthread", "-o", program, source, *libraries], check=True)
    return program


def start(program: Path, *arguments: object) -> subprocess.Popen[str]:
    """The program ends with its input. Ctrl-C does not reach it, so it outlives the nodes and mounts that need it."""
    command = ["nice", f"--adjustment={NICENESS}", str(program), *map(str, arguments)]
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, process_group=0)
