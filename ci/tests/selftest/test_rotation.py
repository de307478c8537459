"""A landing's rotating part tests a crate that has changed, and can be repeated."""

import os
import shutil
import subprocess

import pytest
import rotation
import selection
from brokers import ROOT


def git(folder, *arguments):
    settings = ["-c", "user.name=Test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
    subprocess.run(["git", *settings, *arguments], cwd=folder, check=True, capture_output=True)


def commit(folder, *files):
    for file in files:
        (folder / file).parent.mkdir(parents=True, exist_ok=True)
        (folder / file).write_text(file)
    git(folder, "add", ".")
    git(folder, "commit", "-m", "change")


@pytest.fixture
def history(tmp_path):
    """Three crates, and then a commit each to the root package, to storage, to schema and to a page."""
    folder = tmp_path / "history"
    folder.mkdir()
    git(folder, "init")

    commit(folder, *(f"src/{crate}/Cargo.toml" for crate in ("os", "schema", "storage")))
    for file in ("src/version/build.rs", "src/storage/log.rs", "src/schema/avro.rs", "README.md"):
        commit(folder, file)
    return folder


def test_each_crate_has_suites_and_each_suite_has_crates():
    crates = {file.parent.name for file in ROOT.glob("src/*/Cargo.toml")} | {rotation.ROOT_CRATE}
    assert set().union(*rotation.CRATES.values()) == crates, "correct CRATES in ci/harness/rotation.py"

    suites = {*selection.suites(ROOT / "ci/tests"), "client_suites"} - {"selftest"}
    assert {suite for suite, tested in rotation.CRATES.items() if tested} == suites
    assert set(map(rotation.suite_of, rotation.parts(0))) == suites


def test_consecutive_seeds_reach_each_part_of_the_changed_crates_and_no_other():
    commands = rotation.parts(0)
    reached = {rotation.choose(4711 + step, {"schema", "chaos"}) % len(commands) for step in range(len(commands))}
    assert reached == {index for index, command in enumerate(commands) if command[1] in ("ci/tests/schemas", "ci/tests/programs")}


def test_without_a_changed_crate_the_seed_is_the_number():
    assert rotation.choose(4711, set()) == 4711


def test_a_landing_begins_at_its_base_or_else_with_the_last_commit_to_a_crate(history):
    assert rotation.changed_crates(history, "HEAD~4") == {"ottla", "storage", "schema"}
    assert rotation.changed_crates(history, None) == {"schema"}

    (history / "src/os/Cargo.toml").write_text("not committed")
    assert rotation.changed_crates(history, None) == {"os", "schema"}


def test_a_checkout_without_the_base_names_no_crate(history, tmp_path):
    assert rotation.changed_crates(history, "0" * 40) == set()

    git(tmp_path, "clone", "--depth=1", history.as_uri(), "shallow")
    assert rotation.changed_crates(tmp_path / "shallow", None) == set()

    shutil.copytree(history / "src", history / "export/src")
    commit(history)
    assert rotation.changed_crates(history / "export", None) == set()


@pytest.mark.parametrize(("archived", "seed"), [("00000ff" + "a" * 33, "255"), ("$Format:%H$", "0")])
def test_an_export_has_a_seed(tmp_path, archived, seed):
    (tmp_path / "ci/scripts").mkdir(parents=True)
    shutil.copy(ROOT / "ci/scripts/seed", tmp_path / "ci/scripts")
    (tmp_path / "src/version").mkdir(parents=True)
    (tmp_path / "src/version/archived-commit").write_text(f"{archived}\n")

    assert subprocess.check_output([tmp_path / "ci/scripts/seed"], env=os.environ | {"CI_SEED": ""}, text=True).strip() == seed


def test_a_failed_part_ends_with_the_command_that_repeats_it(monkeypatch, capfd):
    monkeypatch.setattr(rotation, "part", lambda _: ["sh", "-c", "echo seed $CI_SEED; exit 3"])

    assert rotation.run(4711) == 3
    assert capfd.readouterr().out.endswith("seed 4711\nto run this part again: ci/rotate 4711\n")
