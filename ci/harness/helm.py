"""Helm from conda-forge. It only lints and renders, so it contacts no cluster."""

import json
import subprocess
import tempfile
from pathlib import Path
from typing import Any

import brokers
import conda_forge
import yaml

CHART = brokers.ROOT / "deploy/helm/ottla"
PACKAGE = "kubernetes-helm=4.2.0"


def program() -> Path:
    return conda_forge.program("helm", PACKAGE)


def run(values: dict[str, Any], *arguments: str) -> subprocess.CompletedProcess[str]:
    """Runs a command on the chart, in the namespace `shop`."""
    with tempfile.TemporaryDirectory(prefix="helm-") as home:
        file = Path(home, "values.json")
        file.write_text(json.dumps({"clusterId": brokers.CLUSTER_ID, **values}))
        flags = ["--namespace", "shop", "--kube-version", "1.28.0", "--values", str(file)]
        command = [str(program()), *arguments, str(CHART), *flags]
        return subprocess.run(command, env={"HOME": home}, check=False, capture_output=True, text=True)


def render(values: dict[str, Any]) -> list[Any]:
    """The objects of the release `ottla`, which must also pass the linter."""
    linted = run(values, "lint", "--strict")
    assert linted.returncode == 0, linted.stdout + linted.stderr

    rendered = run(values, "template", "ottla")
    assert rendered.returncode == 0, rendered.stderr
    return list(yaml.safe_load_all(rendered.stdout))
