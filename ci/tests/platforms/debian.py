"""Debian systems for images and virtual machines. They are made from packages, and kept below the target directory."""

import hashlib
import subprocess
from pathlib import Path

from brokers import ROOT, TARGET

# The binary of CI has the feature `gssapi`.
LIBRARIES = "--include=libgssapi-krb5-2"
INHERITED_APT_OPTIONS = ["Acquire::http::Proxy", "Acquire::Check-Date", "Acquire::Check-Valid-Until"]


def run(*command: str | Path, stdin: str = "") -> str:
    done = subprocess.run(command, input=stdin, check=False, capture_output=True, text=True, timeout=1100)
    assert done.returncode == 0, f"{command} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done.stdout


def install(*packages: str) -> None:
    """Installs packages on this machine."""
    run(ROOT / "ci/install", *packages)


def system(*options: str) -> Path:
    """A tar file of a minimal bookworm. The options go to mmdebstrap."""
    recipe = ["--variant=apt", LIBRARIES, *options, "bookworm"]
    digest = hashlib.sha256(repr(recipe).encode()).hexdigest()[:12]
    archive: Path = TARGET / f"ci/debian-{digest}.tar"
    if archive.exists():
        return archive

    install("mmdebstrap")
    inherited = [f"--aptopt={line}" for line in run("apt-config", "dump", *INHERITED_APT_OPTIONS).splitlines()]
    partial = archive.with_suffix(".partial.tar")
    run("unshare", "--mount", "mmdebstrap", *inherited, *recipe, partial)
    return partial.rename(archive)
