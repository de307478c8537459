"""The programs that guests run, each set on a disk of its own with the libraries that it needs."""

import json
import os
import platform
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

import binaries
import old_glibc
from brokers import ROOT
from kernels import output

# Release 0.4.0 misreads its files on Linux 5.10.
FAULTY_RELEASE = "75f8418a"
# Each of these names a program that is ready, and so saves its build.
VARIABLES = ["OTTLA", "DISK_TESTS", "CROSS_OTTLA", "CROSS_DISK_TESTS", "FAULTY_OTTLA"]


def given(variable: str) -> Path | None:
    path = os.environ.get(variable)
    return Path(path).resolve(strict=True) if path else None


def given_variables() -> list[str]:
    """The assignments with which another run has the same programs."""
    return [f"{variable}={given(variable)}" for variable in VARIABLES if given(variable)]


def build_disk_tests(*cargo: str | Path) -> Path:
    """`cargo` is a command that builds the tests of the crate `os`."""
    lines = subprocess.check_output([*cargo, "--message-format=json-render-diagnostics"], cwd=ROOT, text=True)
    artifacts = [message for message in map(json.loads, lines.splitlines()) if message.get("executable")]
    [executable] = [artifact["executable"] for artifact in artifacts if artifact["target"]["name"] == "ottla_os"]
    return Path(executable)


def build(*command: str | Path) -> Path:
    """`command` prints the path of what it has built. It must not take `OTTLA` for its result."""
    environment = {name: value for name, value in os.environ.items() if name != "OTTLA"}
    return Path(subprocess.check_output(command, env=environment, text=True).strip())


def native_programs() -> dict[str, Path]:
    binaries.provide_ottla()
    # In a run of CI, the tests of the whole workspace are built already.
    disk_tests = given("DISK_TESTS") or build_disk_tests("cargo", "test", "--no-run")
    return {"ottla": binaries.OTTLA, "disk-tests": disk_tests}


def cross_programs(architecture: str) -> dict[str, Path]:
    """The binary is that of the packages, but unoptimized."""
    ottla = given("CROSS_OTTLA") or build(ROOT / "deploy/binary", "--portable", architecture, "dev")

    tests = [architecture, "test", "--locked", "--no-run", "--package=ottla-os", "--lib"]
    disk_tests = given("CROSS_DISK_TESTS") or build_disk_tests(ROOT / "deploy/portable-cargo", *tests)
    return {"ottla": ottla, "disk-tests": disk_tests}


def copy_native_libraries(program: Path, root: Path) -> None:
    """A guest has no ld.so.conf, so each library goes where the loader looks by itself. The loader keeps its path."""
    for name, library in re.findall(r"(?:(\S+) => )?(/\S+) \(0x", output("ldd", program)):
        copy = root / "lib" / name if name else root / library.lstrip("/")
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(library, copy)


def make_disk(disk: Path, programs: dict[str, Path], architecture: str) -> None:
    """On a disk, a program takes the guest's memory and time only for the pages that it uses."""
    with tempfile.TemporaryDirectory(dir=disk.parent) as folder:
        root = Path(folder)
        for name, program in programs.items():
            shutil.copy(program, root / name)

        if architecture == platform.machine():
            for program in programs.values():
                copy_native_libraries(program, root)
        else:
            old_glibc.copy_into(root, architecture)

        output("mkfs.ext4", "-q", "-O", "^has_journal", "-d", root, disk, "4G")


def current(architecture: str, work: Path) -> Path:
    """The disk with `ottla` and `disk-tests`. The first call makes it in `work`."""
    disk = work / f"programs-{architecture}"
    if not disk.exists():
        programs = native_programs() if architecture == platform.machine() else cross_programs(architecture)
        make_disk(disk, programs, architecture)
    return disk


def faulty_release(work: Path) -> Path:
    """The disk whose `ottla` is release 0.4.0, for this machine's architecture."""
    disk = work / "programs-0.4.0"
    if not disk.exists():
        ottla = given("FAULTY_OTTLA") or build(ROOT / "ci/tests/upgrade/build-release", FAULTY_RELEASE)
        make_disk(disk, {"ottla": ottla}, platform.machine())
    return disk
