"""Fails unless a binary for Linux starts on each system with the oldest supported glibc. It needs readelf."""

import argparse
import os
import re
import subprocess
import sys
from pathlib import Path

# The glibc of RHEL 8. The linker, this check and the tag of the wheel all take it from here.
OLDEST_GLIBC = (2, 28)
# The newest versions of symbols that such a system has, as the policy manylinux_2_28 lists them.
NEWEST_VERSIONS = {"GLIBC": OLDEST_GLIBC, "GCC": (7, 0, 0)}
# The parts of glibc, and the unwinder of GCC.
SYSTEM_LIBRARY = re.compile(r"(lib(c|m|dl|pthread|rt|util|gcc_s)|ld-linux-(x86-64|aarch64))\.so\.\d")


def is_old_enough(version: str) -> bool:
    """A version without a number, such as GLIBC_ABI_DT_RELR, is never old enough."""
    numbered = re.fullmatch(r"([A-Z]+)_(\d+(?:\.\d+)*)", version)
    if not numbered or numbered[1] not in NEWEST_VERSIONS:
        return False
    return tuple(map(int, numbered[2].split("."))) <= NEWEST_VERSIONS[numbered[1]]


def obstacles(binary: Path) -> list[str]:
    """The libraries and the versions of symbols that the binary needs, and that an old system may lack."""
    command = ["readelf", "--wide", "--dynamic", "--version-info", str(binary)]
    listing = subprocess.check_output(command, text=True, env=os.environ | {"LC_ALL": "C"})

    libraries = re.findall(r"\(NEEDED\).*\[(.+)\]", listing)
    versions = re.findall(r"Name: (\S+) +Flags:", listing)
    foreign = {library for library in libraries if not SYSTEM_LIBRARY.fullmatch(library)}
    too_new = {version for version in versions if not is_old_enough(version)}
    return sorted(foreign) + sorted(too_new)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    choice = parser.add_mutually_exclusive_group(required=True)
    choice.add_argument("binary", nargs="?", type=Path)
    choice.add_argument("--oldest-glibc", action="store_true", help="print that version, and check nothing")
    arguments = parser.parse_args()

    glibc = ".".join(map(str, OLDEST_GLIBC))
    if arguments.oldest_glibc:
        print(glibc)
    elif needs := obstacles(arguments.binary):
        sys.exit(f"error: {arguments.binary} needs {', '.join(needs)}, but a package may need only glibc {glibc}")


if __name__ == "__main__":
    main()
