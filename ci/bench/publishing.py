"""What a run must be for its figures to be published."""

import sys

REPETITIONS_MIN = 3


def check_run(*, is_forced: bool, commit: str, repetitions: int) -> None:
    if is_forced:
        sys.exit("--write refuses --force and --quick, which keep disturbed measurements: use a quiet machine")
    if not commit or commit.endswith("-dirty"):
        sys.exit("--write refuses a tree that is no commit, because nobody could repeat the run: commit your changes")
    if repetitions < REPETITIONS_MIN:
        sys.exit(f"--write needs {REPETITIONS_MIN} repetitions of each scenario: add --repetitions {REPETITIONS_MIN}")


def check_results(failed: list[str]) -> None:
    if failed:
        sys.exit(f"failed or fell behind, so no page is written: {', '.join(failed)}")
