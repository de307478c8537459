"""What a run must be for its figures to be published."""

import sys

REPETITIONS_MIN = 3


def check_run(*, is_forced: bool, is_altered: bool, commit: str, repetitions: int) -> None:
    if is_forced:
        sys.exit("--write refuses --force and --quick, which keep disturbed measurements: use a quiet machine")
    if is_altered:
        sys.exit("--write refuses --scale, --only and --before, because the page states its loads and contestants")
    if not commit or commit.endswith("-dirty"):
        sys.exit("--write refuses a tree that is no commit, because nobody could repeat the run: commit your changes")
    if repetitions < REPETITIONS_MIN:
        sys.exit(f"--write needs {REPETITIONS_MIN} repetitions of each scenario: add --repetitions {REPETITIONS_MIN}")


def check_results(failed: dict[str, list[str]]) -> None:
    """`failed` has the contestants that failed, by the numbers of their scenarios."""
    if failed:
        names = ", ".join(f"{number} ({', '.join(labels)})" for number, labels in failed.items())
        sys.exit(f"failed or fell behind, and not written: {names}; repeat the command with only {' '.join(failed)}")
