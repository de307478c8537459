"""The verdict of ci/check, on steps of our own."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

CI = Path(__file__).resolve().parents[2]


@pytest.fixture
def check(tmp_path):
    scripts = tmp_path / "ci"
    (scripts / "scripts").mkdir(parents=True)
    for name in ["check", "scripts/seed"]:
        shutil.copy(CI / name, scripts / name)

    def run(steps, *arguments, seed="7"):
        (scripts / "steps").write_text(steps)
        env = {**os.environ, "CI_SEED": seed}
        return subprocess.run([scripts / "check", *arguments], env=env, capture_output=True, text=True, check=False)

    return run


@pytest.mark.parametrize(
    ("kind", "command", "code"),
    [
        ("landing", "echo 3 passed", 0),
        ("landing", "echo 0 passed", 1),
        ("landing", "echo 3 passed; exit 20", 1),
        ("landing", "no-such-harness", 1),
        ("beside", "sleep 1; echo 3 passed", 0),
        ("beside", "echo 0 passed", 1),
        ("beside", "echo 3 passed; exit 20", 1),
    ],
)
def test_a_step_passes_only_with_its_command_and_its_proof(check, kind, command, code):
    done = check(f"{kind} first 1 '[1-9] passed' '{command}'\nlanding later 1 '' true\n")
    assert done.returncode == code, done.stdout
    assert (f"FAILED first: {command}" in done.stdout) == (code != 0)
    assert "later: ok" in done.stdout


@pytest.mark.parametrize(("command", "code"), [("true", 0), ("false && true", 1), ("false; true", 1)])
def test_a_step_that_the_shell_has_forgotten_keeps_its_verdict(check, command, code):
    # Process 1 is no child of the shell, like a job whose id was used again.
    done = check(f"beside first 1 '' '{command}'\nwait\nunfinished[0]=1\n")
    assert done.returncode == code, done.stdout + done.stderr


def test_the_steps_of_a_release_run_only_on_request(check):
    steps = "landing quick 1 '' true\nrelease slow 1 '' false\n"
    assert check(steps).returncode == 0
    assert check(steps, "all").returncode == 1
    assert check(steps, "slow").returncode == 1


def test_an_unknown_step_and_a_bad_seed_are_refused(check):
    steps = "landing quick 1 '' true\n"
    assert check(steps, "quack").returncode == 2
    assert check(steps, seed="x").returncode == 2
