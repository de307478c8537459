"""Programs that Debian lacks. Each is installed below the target directory at its first use."""

import shutil
import subprocess
import sys
from pathlib import Path

from brokers import TARGET


def program(name: str, package: str) -> Path:
    return installed(name, package, f"bin/{name}")


def installed(name: str, package: str, inside: str) -> Path:
    """The path of a file or a folder of the package."""
    prefix: Path = TARGET / "ci" / name
    path = prefix / inside
    if not path.exists():
        if not shutil.which("micromamba"):
            raise RuntimeError(f"install micromamba, or put {name} at {path}")
        shutil.rmtree(prefix, ignore_errors=True)
        subprocess.run(["micromamba", "create", "-qy", "-p", prefix, "-c", "conda-forge", package], check=True)
    return path


if __name__ == "__main__":
    # `ci/python -m conda_forge NAME=VERSION ARGUMENTS…` runs the program that is named like its package.
    pinned, *arguments = sys.argv[1:]
    sys.exit(subprocess.call([program(pinned.partition("=")[0], pinned), *arguments]))
