"""Runs one part of the checks outside the core. Consecutive numbers reach every part."""

import argparse
import os
import platform
import shlex
import subprocess
import sys
from pathlib import Path

from brokers import ROOT

# Into how many parts the tests of a suite are divided. Raise a number if a part takes much more than 150 CPU seconds.
SHARES = {
    "clients": 14,
    "console": 2,
    "mirror": 8,
    "operations": 11,
    "programs": 22,
    "queues": 3,
    "schemas": 1,
    "security": 7,
    "store": 3,
    "upgrade": 1,
}
DIFFERENTIAL_SHARES = 3
# One test each.
ENGINE_SHARES = 11
# The files of ci/tests/platforms. The virtual machine of the last two runs only a binary for x86-64.
PLATFORMS = ["release", "chart", *(["systemd", "podman"] if platform.machine() == "x86_64" else [])]
CLIENT_SUITES = ["franz-go", "kafka-python", "librdkafka", "librdkafka-kip848"]

# The package at the root, which has the files of src/ that are in no other crate.
ROOT_CRATE = "ottla"
# For each folder of ci/tests, the crates whose mistakes it is most likely to show. "client_suites" has the clients' own tests.
CRATES = {
    "client_suites": {"broker", "coordinator", "protocol"},
    "clients": {"base", "broker", "controller", "coordinator", "metadata", "protocol", "storage"},
    "console": {"admin", "server"},
    "differential": {"broker", "config", "controller", "coordinator", "metadata", "protocol"},
    "engines": {"broker", "coordinator"},
    "mirror": {"admin", "broker", "client", "storage", "commands"},
    "operations": {"admin", "base", "broker", "cli", "client", "config", "controller", "os", "server", "storage", "commands"},
    "platforms": {ROOT_CRATE, "cli", "os"},
    "programs": {ROOT_CRATE, "chaos"},
    "queues": {"client", "coordinator", "commands"},
    "schemas": {"schema"},
    "security": {"config", "metadata", "os", "security", "server"},
    # The testkit is in no binary, so any suite would do for it.
    "store": {"os", "storage", "testkit"},
    "upgrade": {ROOT_CRATE, "cli", "config", "controller", "metadata", "storage"},
}


def shares(suite: str, count: int, *arguments: str) -> list[list[str]]:
    return [["ci/system", f"ci/tests/{suite}", *arguments, f"--share={index}/{count}"] for index in range(count)]


def parts(cycle: int) -> list[list[str]]:
    """The commands. From cycle to cycle, engines get another number of nodes, and clients run other tests of theirs."""
    commands = [command for suite, count in SHARES.items() for command in shares(suite, count)]

    # Cases that need Kafkas of their own stay together, or each share would start these.
    commands += shares("differential", DIFFERENTIAL_SHARES, "-k", "not on_clusters and not under_each_policy")
    commands += shares("differential", 1, "-k", "on_clusters")
    commands += shares("differential", 1, "-k", "under_each_policy")

    commands += shares("engines", ENGINE_SHARES, f"--nodes={3 if cycle % 2 else 1}")
    commands += [["ci/system", "ci/tests/platforms", "-k", f"test_{name}.py"] for name in PLATFORMS]
    return commands + [["ci/tests/client_suites/run", suite, f"--number={cycle}"] for suite in CLIENT_SUITES]


def part(number: int) -> list[str]:
    cycle, index = divmod(number, len(parts(0)))
    return parts(cycle)[index]


def suite_of(command: list[str]) -> str:
    return "client_suites" if command[0] == "ci/tests/client_suites/run" else command[1].removeprefix("ci/tests/")


def git(root: Path, *arguments: str) -> list[str]:
    """The lines that git prints, and none if it fails."""
    done = subprocess.run(["git", "-C", root, *arguments], capture_output=True, text=True, check=False)
    return done.stdout.splitlines() if done.returncode == 0 else []


def changed_crates(root: Path, base: str | None) -> set[str]:
    """The crates whose tracked files differ from `base`, and none if the checkout lacks that commit.

    The default is the parent of the last commit that changed src/. That commit belongs to any landing that changes a crate.
    """
    # An export may lie inside another repository, whose history says nothing about it.
    if not (root / ".git").exists():
        return set()

    if not base:
        last = git(root, "log", "-1", "--format=%H", "--", "src")
        if not last:
            return set()
        base = f"{last[0]}^"

    files = git(root, "diff", "--name-only", "--no-renames", "--end-of-options", base, "--", "src")
    folders = {file.split("/")[1] for file in files}
    return {folder if (root / "src" / folder / "Cargo.toml").exists() else ROOT_CRATE for folder in folders}


def choose(seed: int, crates: set[str]) -> int:
    """The number of a part that tests one of the crates. If no suite has any of them, that is the seed itself."""
    commands = parts(0)
    candidates = [index for index, command in enumerate(commands) if CRATES[suite_of(command)] & crates]
    if not candidates:
        return seed

    return seed - seed % len(commands) + candidates[seed % len(candidates)]


def run(number: int) -> int:
    """Returns the exit code of the part."""
    command = part(number)
    print(f"ci/rotate {number}: {shlex.join(command)}", flush=True)

    done = subprocess.run(command, cwd=ROOT, env=os.environ | {"CI_SEED": str(number)}, check=False)
    if done.returncode != 0:
        print(f"to run this part again: ci/rotate {number}")
    return done.returncode


def main() -> None:
    parser = argparse.ArgumentParser(prog="ci/rotate", description=__doc__)
    choice = parser.add_mutually_exclusive_group(required=True)
    choice.add_argument("number", nargs="?", type=int, help="any number; it picks the part")
    choice.add_argument("--list", action="store_true", help="print the parts, and run nothing")
    parser.add_argument("--changed", action="store_true", help="pick only among the suites of the changed crates")
    arguments = parser.parse_args()

    if arguments.list:
        for number, command in enumerate(parts(0)):
            print(f"{number:3}  {shlex.join(command)}")
        return
    if arguments.number < 0:
        parser.error("the number must not be negative")

    number = arguments.number
    if arguments.changed:
        crates = changed_crates(ROOT, os.environ.get("CI_BASE"))
        print(f"changed crates: {', '.join(sorted(crates)) or 'none, or the base commit is missing; any part may run'}")
        number = choose(number, crates)
    sys.exit(run(number))


if __name__ == "__main__":
    main()
