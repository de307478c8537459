"""Each bug is found and explained, and no correct twin is accused."""

import json

import pytest

from programs.cases import BUGS, TWINS, chaos, search

SEEDS = 24
# Combinations of faults begin after 35 seeds at the latest.
COMBINED = "--seed=40"


def name(bug):
    return f"{bug.twin}-{bug.name}"


def check_finding(report, bug):
    found = report["violation"]
    assert found["kind"] == bug.kind, found
    assert bug.advice in found["mistake"], found
    assert any(step.startswith("FAULT: ") for step in found["steps"]), found


@pytest.mark.parametrize("bug", BUGS, ids=name)
def test_a_bug_is_found_at_its_seed(folder, bug):
    flags = [f"--seed={bug.seed}", "--replays=1", "--shrink-time=0s"]
    check_finding(search(folder, bug.twin, *flags, bug=bug.name, code=10), bug)


@pytest.mark.parametrize("twin", TWINS)
def test_a_twin_passes_two_seeds(folder, twin):
    report = search(folder, twin, "--seed=4", "--seeds=2", code=0)
    assert [run["result"] for run in report["runs"]] == ["passed", "passed"]


@pytest.mark.parametrize("twin", TWINS)
def test_a_twin_shows_no_violation(folder, twin):
    for flags in ([f"--seeds={SEEDS}"], [COMBINED, "--seeds=2"]):
        report = search(folder, twin, *flags, code=0)
        assert "early_commit" not in [hazard["kind"] for hazard in report["hazards"]], report["hazards"]


def test_a_plan_is_shrunk_to_one_fault_and_fails_again(folder):
    # The first of this seed's three faults loses the response to a write, and is enough.
    flags = ["--seed=42", "--seeds=1", "--replays=1", "--shrink-time=10min"]
    found = search(folder, "node-at-most-once", *flags, bug="retries", code=10)
    violation = found["violation"]
    assert violation["faults"] == 1 < violation["faults_before"], violation
    assert violation["records"] < violation["records_before"], violation

    again = json.loads(chaos(folder, "replay", "--json", "--replays=2", found["plan"], code=10).stdout)
    assert again["violation"]["replays_failed"] == 2


def test_hazards_warn_without_a_fault(folder):
    # This seed only answers a write with a timeout, which the producer handles.
    report = search(folder, "python-exactly-once", "--seed=4", "--seeds=1", bug="offsets-outside", code=0)
    assert [hazard["kind"] for hazard in report["hazards"]] == ["offsets_outside_transaction"]


def test_a_crash_at_the_first_assignment_fires(folder):
    [run] = search(folder, "go-ordered", "--seed=30", "--seeds=1", code=0)["runs"]
    assert [fault["text"].endswith("first assignment") and fault["fired"] for fault in run["faults"]] == [True]
