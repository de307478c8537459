"""The example of docs/schemas.md, as it stands."""

import os
import re
import subprocess
from pathlib import Path

from brokers import ROOT


def test_the_example_prints_what_the_manual_shows(node, registry, tmp_path):
    page = (ROOT / "docs/schemas.md").read_text()
    steps = re.findall(r"```sh\n(.*?)```\n```text\n(.*?)```", page, re.DOTALL)
    assert 2 * len(steps) == len(re.findall(r"^```\w", page, re.MULTILINE)) > 0

    (tmp_path / "ottla").symlink_to(Path(node.binary).resolve())
    environment = os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}", "OTTLA_BROKERS": node.address}
    for script, shown in steps:
        command = ["bash", "-e", "-c", script.replace("localhost:8081", registry.url)]
        printed = subprocess.check_output(command, cwd=tmp_path, env=environment, text=True, timeout=90)
        assert printed.splitlines() == shown.splitlines(), script
