"""ci/install names a toolchain that is too old, before a test fails on it."""

import os
import subprocess
from pathlib import Path

import pytest

TOOLS = Path(__file__).resolve().parents[2] / "install"


@pytest.mark.parametrize(
    ("program", "script", "said"),
    [
        ("go", "echo go version go1.9.7 linux/amd64", "needs Go 1.27 or newer, and found 1.9.7"),
        ("javac", "echo javac 17.0.15", "needs a JDK 25 or newer, and found 17.0.15"),
        ("node", "echo v18.20.4", "needs Node.js 26 or newer, and found 18.20.4"),
        ("node", "exit 127", "needs Node.js 26 or newer, and found none"),
    ],
    ids=["go", "java", "node", "none"],
)
def test_a_toolchain_that_is_too_old_is_named(tmp_path, program, script, said):
    (tmp_path / program).write_text(f"#!/bin/sh\n{script}\n")
    (tmp_path / program).chmod(0o755)

    path = f"{tmp_path}{os.pathsep}{os.environ['PATH']}"
    done = subprocess.run([TOOLS], env=os.environ | {"PATH": path}, capture_output=True, text=True, check=False)

    assert done.returncode == 1
    assert said in done.stderr
