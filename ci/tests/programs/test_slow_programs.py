"""A run waits for a program that starts late, or that writes long after its commit."""

import json
import shlex
import sys

from programs.cases import HERE, PYTHON, TOPICS, chaos

RELAY = [sys.executable, str(HERE / "relay.py")]
FLAGS = ["run", "--json", *TOPICS, "--partitions=1", "--reset=rm -f relay.db*", "--replays=1", "--shrink-time=0s"]


def test_the_duplicate_of_an_outbox_is_found(folder):
    done = chaos(folder, *FLAGS, "--expect=exactly-once", "--seed=6", "--seeds=1", "--", *RELAY, code=10)
    found = json.loads(done.stdout)["violation"]
    assert (found["kind"], found["seed"]) == ("doubled", 6)


def test_an_outbox_may_mark_slowly_retry_late_and_exit_cleanly(folder):
    check = f"--check={shlex.join([*RELAY, 'check'])}"
    done = chaos(folder, *FLAGS, check, "--seed=14", "--seeds=1", "--", *RELAY, code=0)
    assert "SIGTERM" in json.loads(done.stdout)["runs"][0]["faults"][0]["text"]


def test_the_input_waits_for_an_instance_that_starts_late(folder):
    late = f'[ "$INSTANCE" = 0 ] || {{ sleep 9; touch started; }}; exec {shlex.join(PYTHON)} at-least-once'

    # The check always fails, so the command ends after its first run.
    flags = [*TOPICS, "--instances=2", "--patience=90s", "--check=ls started; false"]
    done = chaos(folder, "run", "--json", *flags, "--", "sh", "-c", late, code=11)
    assert json.loads(done.stdout)["summary"].endswith("the check fails: started")
