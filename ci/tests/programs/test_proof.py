"""Each bug is found and explained, and no correct twin is accused."""

import json

import pytest

from programs.cases import BUGS, HERE, PYTHON, SCHEMAS, TOPICS, TWINS, chaos, search

SEEDS = 24
# Combinations of faults begin before this seed, also for the twins with most topics.
COMBINED = "--seed=60"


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


def test_a_twin_passes_only_after_each_path_was_tried(folder):
    report = search(folder, "go-ordered", "--seed=4", "--seeds=1", code=0)
    assert [run["name"] for run in report["runs"]] == [f"seed {seed}" for seed in (4, 1, 2, 3, 5)]
    assert {(cell["point"], cell["topic"], cell["tried"]) for cell in report["coverage"]} == {
        ("produce", "invoices", True),
        ("commit", "orders", True),
    }


@pytest.mark.parametrize("twin", TWINS)
def test_a_twin_shows_no_violation(folder, twin):
    for flags in ([f"--seeds={SEEDS}"], [COMBINED, "--seeds=2"]):
        report = search(folder, twin, *flags, code=0)
        assert "early_commit" not in [hazard["kind"] for hazard in report["hazards"]], report["hazards"]


def test_a_plan_is_shrunk_to_one_fault_and_fails_again(folder):
    # These seeds combine faults, and one that hides the success of a write is enough.
    flags = ["--seed=42", "--replays=1", "--shrink-time=10min"]
    found = search(folder, "node-at-most-once", *flags, bug="retries", code=10)
    violation = found["violation"]
    assert violation["faults"] == 1 < violation["faults_before"], violation
    assert violation["records"] < violation["records_before"], violation

    again = json.loads(chaos(folder, "replay", "--json", "--replays=2", found["plan"], code=10).stdout)
    assert again["violation"]["replays_failed"] == 2


def test_hazards_warn_without_a_fault(folder):
    # The bug only doubles records, which this promise allows.
    done = chaos(folder, "run", "--json", *TOPICS, "--seeds=1", "--", *PYTHON, "exactly-once", "offsets-outside", code=0)
    assert [hazard["kind"] for hazard in json.loads(done.stdout)["hazards"]] == ["offsets_outside_transaction"]


def test_a_crash_at_the_first_assignment_fires(folder):
    [run, *_] = search(folder, "go-ordered", "--seed=31", "--seeds=1", code=0)["runs"]
    assert [fault["text"].endswith("first assignment") and fault["fired"] for fault in run["faults"]] == [True]


def test_a_plan_of_an_earlier_release_still_fails(folder):
    plan = str(HERE / "released-plan.json")
    done = chaos(folder, "replay", "--replays=1", plan, "--", *PYTHON, "at-least-once", code=10)
    assert done.stdout.startswith("violated: seed 2: invoices has duplicates")


@pytest.mark.parametrize("language", ["python", "go"])
def test_a_report_names_a_record_by_a_field_of_its_schema_and_its_plan_needs_no_file(folder, language):
    flags = ["--seed=3", "--replays=1", "--shrink-time=0s"]
    found = search(folder, f"{language}-schemas", *flags, bug="ignores-failure", code=10)
    assert "of 60 records; the first is o" in found["summary"]

    for schema in SCHEMAS:
        (folder / schema).unlink()
    chaos(folder, "replay", "--replays=1", found["plan"], code=10)


@pytest.mark.parametrize(
    ("flags", "said"), [([], "add --scram-password"), (["--scram-password=x"], "another password")], ids=["no", "wrong"]
)
def test_a_login_that_fails_names_the_flag_for_the_password(folder, flags, said):
    done = chaos(folder, "run", "--output=invoices", *flags, "--", *TWINS["go-outbox"].command(), code=11)
    [line] = done.stdout.splitlines()
    assert said in line
