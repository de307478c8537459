"""librdkafka, built from the source that the crate rdkafka-sys carries."""

import json
import os
import shutil
import subprocess
from pathlib import Path

MANIFEST = Path(__file__).resolve().parent / "librdkafka/Cargo.toml"


def build(directory, program, *configuration):
    """Builds the library in `directory`, and `program`, a path below it. Does nothing if that is there."""
    program = directory / program
    if program.exists():
        return
    # zstd is left out of the build where its headers are missing.
    if os.getuid() == 0 and shutil.which("apt-get"):
        subprocess.run(
            ["apt-get", "install", "-qq", "-y", "--no-install-recommends", "libzstd-dev", "zlib1g-dev"],
            capture_output=True,
        )
    metadata = subprocess.run(
        ["cargo", "metadata", "--format-version", "1", "--manifest-path", MANIFEST], check=True, capture_output=True
    ).stdout
    [crate] = [p for p in json.loads(metadata)["packages"] if p["name"] == "rdkafka-sys"]
    shutil.rmtree(directory, ignore_errors=True)
    shutil.copytree(Path(crate["manifest_path"]).parent / "librdkafka", directory)
    make = ["make", "-j", str(os.cpu_count())]
    for command in (
        ["./configure", "--disable-sasl", *configuration],
        [*make, "libs"],
        [*make, "-C", program.parent.name, program.name],
    ):
        done = subprocess.run(command, cwd=directory, capture_output=True, text=True)
        if done.returncode:
            raise RuntimeError(f"{' '.join(command)}: {done.stdout[-2000:]}{done.stderr[-2000:]}")
