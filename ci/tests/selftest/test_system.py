"""ci/system and ci/rotate choose the right tests, and fail when they should."""

import os
import shutil
import subprocess
import sys

import pytest
import rotation
import selection
from brokers import ROOT

SAMPLE = """
import pytest

@pytest.fixture
def broken(): raise RuntimeError("it does not start")

def test_passes(): pass
def test_passes_too(): pass
def test_skips(): pytest.skip("no toolchain")
def test_has_no_harness(broken): pass
"""
FILE = "sample/test_sample.py"


@pytest.fixture
def system(tmp_path):
    """Runs a project of one small suite, with these of its tests in the core."""
    shutil.copy(ROOT / "ci/tests/pytest.ini", tmp_path)
    (tmp_path / "sample").mkdir()
    (tmp_path / FILE).write_text(SAMPLE)

    def run(core, *arguments, **variables):
        (tmp_path / "core.txt").write_text("".join(f"{FILE}::test_{name}\n" for name in core))
        command = [sys.executable, "-m", "pytest", *arguments]
        variables = os.environ | {"CI": "", "OTTLA": sys.executable} | variables
        return subprocess.run(command, check=False, cwd=tmp_path, env=variables, text=True, capture_output=True)

    return run


@pytest.mark.parametrize(
    ("core", "code", "words"),
    [
        (["passes"], 0, "1 passed, 3 deselected"),
        (["passes", "pass"], 4, f"no test matches {FILE}::test_pass\n"),
        ([], 4, "the suite sample has no core tests"),
        (["passes", "skips"], 1, "1 TESTS DID NOT RUN, which fails"),
        (["has_no_harness"], 1, f"ci/system ci/tests/{FILE}::test_has_no_harness\n"),
    ],
    ids=["passes", "stale entry", "bare suite", "skip", "no harness"],
)
def test_the_verdict_of_the_core(system, core, code, words):
    done = system(core, "--core")
    assert done.returncode == code and words in done.stdout + done.stderr, done


def test_a_skip_outside_the_core_fails_only_in_ci(system):
    assert system([], "-k", "passes or skips").returncode == 0
    assert system([], "-k", "passes or skips", CI="true").returncode == 1


def test_a_run_of_no_test_fails(system):
    assert system(["passes"], "--core", "-k", "nothing").returncode == 5
    assert system([], "-k", "skips").returncode == 1


def test_the_shares_have_each_test_outside_the_core_once(system):
    printed = "".join(system(["passes"], f"--share={index}/2", "--collect-only", "-q").stdout for index in range(2))
    tests = [line.partition("::test_")[2] for line in printed.splitlines() if "::" in line]
    assert sorted(tests) == ["has_no_harness", "passes_too", "skips"]


def test_consecutive_numbers_reach_every_suite():
    reached = {rotation.part(4711 + step)[1] for step in range(len(rotation.parts(0)))}
    assert {suite for suite in selection.suites(ROOT / "ci/tests") if f"ci/tests/{suite}" not in reached} == {"selftest"}
