"""The example of docs/chaos.md, as it stands."""

import os
import re
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest
import yaml
from brokers import ROOT
from commands import BINARY

from programs.cases import python_example, write_inputs


def without_numbers(text):
    """Offsets and the number of retries differ from run to run."""
    return [re.sub(r"\d+| \(\d+ times\)", "", line).strip() for line in text.splitlines()]


@pytest.fixture
def environment(tmp_path):
    """Puts the program of the manual into the test's folder, and `ottla` on the path."""
    (tmp_path / "billing.py").write_text(python_example("chaos.md"))
    (tmp_path / "ottla").symlink_to(Path(BINARY).resolve())
    return os.environ | {"PATH": f"{tmp_path}:{Path(sys.executable).parent}:{os.environ['PATH']}"}


def test_the_manual_leads_from_a_bug_to_its_fix(tmp_path, environment):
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


def test_the_job_of_the_manual_fails_and_keeps_the_report(tmp_path, environment):
    [workflow] = re.findall(r"```yaml\n(.*?)```", (ROOT / "docs/chaos.md").read_text(), re.DOTALL)
    *_, search, upload = yaml.safe_load(workflow)["jobs"]["chaos"]["steps"]
    write_inputs(tmp_path)

    done = subprocess.run(["bash", "-ec", search["run"]], cwd=tmp_path, env=environment, timeout=900, check=False)
    assert (done.returncode, upload["if"]) == (10, "always()")

    kept = tmp_path / upload["with"]["path"]
    assert {"report.html", "3.json", "3.log"} <= {file.name for file in kept.iterdir()}
    assert "has lost" in ElementTree.parse(kept / "report.xml").find("testcase/failure").get("message")
