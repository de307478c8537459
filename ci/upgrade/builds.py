"""The two binaries, and how their commands are run."""

import os
import subprocess
from collections.abc import Mapping
from pathlib import Path

import brokers

RELEASED = str(Path(os.environ["OTTLA_RELEASED"]).resolve())
TODAY = str(Path(os.environ.get("OTTLA", brokers.TARGET / "release/ottla")).resolve())

# No wait is expected to come near it. It only ends a test that would hang.
SECONDS_MAX = 120

# Small internal topics and no pauses, so that an unoptimized build is quick.
OPTIONS = {
    "offsets.topic.num.partitions": 2,
    "transaction.state.log.num.partitions": 2,
    "group.initial.rebalance.delay.ms": 0,
    "log.cleaner.backoff.ms": 100,
    # The release compacts only what is before the last checkpoint.
    "log.flush.offset.checkpoint.interval.ms": 1000,
}


def environment(variables: Mapping[str, str] | None = None) -> dict[str, str]:
    """Without the variables of the caller that would configure a broker."""
    own = {name: value for name, value in os.environ.items() if not name.startswith(("OTTLA_", "KAFKA_", "CLUSTER_ID"))}
    return {**own, **(variables or {})}


def run(binary: str, *arguments: object, stdin: str = "") -> subprocess.CompletedProcess[str]:
    command = [binary, *map(str, arguments)]
    return subprocess.run(
        command, input=stdin, capture_output=True, text=True, timeout=SECONDS_MAX, env=environment(), check=False
    )


def output(binary: str, *arguments: object, stdin: str = "") -> str:
    done = run(binary, *arguments, stdin=stdin)
    assert done.returncode == 0, f"{done.args}: {done.stderr}"
    return done.stdout
