"""The two binaries, and how their commands are run."""

import subprocess

import binaries

RELEASED = str(binaries.RELEASED)
TODAY = str(binaries.OTTLA)

# No wait is expected to come near it. It only ends a test that would hang.
SECONDS_MAX = 120

# Small internal topics and no pauses, so that an unoptimized build is quick.
OPTIONS = {
    "offsets.topic.num.partitions": 2,
    "transaction.state.log.num.partitions": 2,
    "group.initial.rebalance.delay.ms": 0,
    "log.cleaner.backoff.ms": 100,
}


def run(binary: str, *arguments: object, stdin: str = "") -> subprocess.CompletedProcess[str]:
    command = [binary, *map(str, arguments)]
    return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=SECONDS_MAX, check=False)


def output(binary: str, *arguments: object, stdin: str = "") -> str:
    done = run(binary, *arguments, stdin=stdin)
    assert done.returncode == 0, f"{done.args}: {done.stderr}"
    return done.stdout
