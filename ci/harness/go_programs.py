"""The programs of ci/tests/clients/go."""

import functools
import subprocess

from brokers import ROOT, TARGET


@functools.cache
def built(name):
    program = TARGET / "ci" / name
    subprocess.run(["go", "build", "-o", program, f"./{name}"], cwd=ROOT / "ci/tests/clients/go", check=True)
    return program
