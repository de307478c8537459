"""The example of docs/chaos.md, as it stands."""

import os
import re
import subprocess
import sys
from pathlib import Path

from brokers import ROOT
from commands import BINARY

from programs.cases import python_example


def without_numbers(text):
    """Offsets and the number of retries differ from run to run."""
    return [re.sub(r"\d+| \(\d+ times\)", "", line).strip() for line in text.splitlines()]


def test_the_manual_leads_from_a_bug_to_its_fix(tmp_path):
    (tmp_path / "billing.py").write_text(python_example("chaos.md"))
    (tmp_path / "ottla").symlink_to(Path(BINARY).resolve())
    environment = os.environ | {"PATH": f"{tmp_path}:{Path(sys.executable).parent}:{os.environ['PATH']}"}
    steps = re.findall(r"```sh\n(.*?)```\n```text\n(.*?)```", (ROOT / "docs/chaos.md").read_text(), re.DOTALL)

    for (script, shown), code in zip(steps, [10, 0], strict=True):
        done = subprocess.run(
            ["bash", "-ec", script],
            cwd=tmp_path,
            env=environment,
            capture_output=True,
            text=True,
            timeout=900,
            check=False,
        )
        assert done.returncode == code, done.stderr + done.stdout
        printed = without_numbers(done.stdout)
        assert all(line in printed for line in without_numbers(shown) if not line.startswith("Shrunk")), done.stdout
