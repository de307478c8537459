"""The real glibc of RHEL 8, which is the oldest that the packages support. It comes from conda-forge."""

import shutil
from pathlib import Path

import conda_forge

VERSION = "2.28"
PACKAGES = {"x86_64": "sysroot_linux-64", "aarch64": "sysroot_linux-aarch64"}


def copy_into(root: Path, architecture: str) -> None:
    """Puts the loader and the libraries where a program looks for them if `root` is its root directory."""
    inside = f"{architecture}-conda-linux-gnu/sysroot/lib64"
    libraries = conda_forge.installed(f"glibc-{VERSION}-{architecture}", f"{PACKAGES[architecture]}={VERSION}", inside)
    assert (libraries / f"libc-{VERSION}.so").exists(), f"{libraries} has another glibc"

    (root / "lib64").mkdir()
    for library in libraries.glob("*.so.[0-9]"):
        shutil.copy(library, root / "lib64")
    # A program for ARM names its loader by this path.
    (root / "lib").symlink_to("lib64")
