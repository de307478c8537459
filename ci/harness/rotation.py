"""Runs one part of the checks outside the core. Consecutive numbers reach every part."""

import argparse
import os
import platform
import shlex

from brokers import ROOT

# Into how many parts the tests of a suite are divided. Raise a number if a part takes much more than 150 CPU seconds.
SHARES = {
    "clients": 14,
    "console": 2,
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
# The files of ci/platforms. The virtual machine of the last two runs only a binary for x86-64.
PLATFORMS = ["release", "chart", *(["systemd", "podman"] if platform.machine() == "x86_64" else [])]
CLIENT_SUITES = ["franz-go", "kafka-python", "librdkafka", "librdkafka-kip848"]


def shares(suite: str, count: int, *arguments: str) -> list[list[str]]:
    return [["ci/system", f"ci/{suite}", *arguments, f"--share={index}/{count}"] for index in range(count)]


def parts(cycle: int) -> list[list[str]]:
    """The commands. From cycle to cycle, engines get another number of nodes, and clients run other tests of theirs."""
    commands = [command for suite, count in SHARES.items() for command in shares(suite, count)]

    # Cases that need Kafkas of their own stay together, or each share would start these.
    commands += shares("differential", DIFFERENTIAL_SHARES, "-k", "not on_clusters and not under_each_policy")
    commands += shares("differential", 1, "-k", "on_clusters")
    commands += shares("differential", 1, "-k", "under_each_policy")

    commands += shares("engines", ENGINE_SHARES, f"--nodes={3 if cycle % 2 else 1}")
    commands += [["ci/system", "ci/platforms", "-k", f"test_{name}.py"] for name in PLATFORMS]
    return commands + [["ci/suites/run", suite, f"--number={cycle}"] for suite in CLIENT_SUITES]


def part(number: int) -> list[str]:
    cycle, index = divmod(number, len(parts(0)))
    return parts(cycle)[index]


def main() -> None:
    parser = argparse.ArgumentParser(prog="ci/rotate", description=__doc__)
    choice = parser.add_mutually_exclusive_group(required=True)
    choice.add_argument("number", nargs="?", type=int, help="any number; it picks the part")
    choice.add_argument("--list", action="store_true", help="print the parts, and run nothing")
    arguments = parser.parse_args()

    if arguments.list:
        for number, command in enumerate(parts(0)):
            print(f"{number:3}  {shlex.join(command)}")
        return
    if arguments.number < 0:
        parser.error("the number must not be negative")

    command = part(arguments.number)
    print(f"ci/rotate {arguments.number}: {shlex.join(command)}", flush=True)
    os.chdir(ROOT)
    os.execve(command[0], command, os.environ | {"CI_SEED": str(arguments.number)})


if __name__ == "__main__":
    main()
