"""Which tests are the core, and how the others are divided. A test is named SUITE/FILE::FUNCTION[PARAMETERS]."""

import argparse
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

# Each of their tests starts a real Kafka, an engine, or a platform such as a virtual machine.
SUITES_WITHOUT_CORE = {"differential", "engines", "platforms"}


def suites(root: Path) -> list[str]:
    return sorted({file.parent.name for file in root.glob("*/test_*.py")})


def suite_of(test: str) -> str:
    return test.partition("/")[0]


def covers(entry: str, test: str) -> bool:
    """Whether the entry names the test, or its function, file or suite."""
    return test == entry or test.startswith((f"{entry}[", f"{entry}::", f"{entry}/"))


class Core:
    """The entries of core.txt."""

    def __init__(self, root: Path) -> None:
        lines = map(str.strip, (root / "core.txt").read_text().splitlines())
        self.entries = [line for line in lines if line and not line.startswith("#")]

    def __contains__(self, test: str) -> bool:
        return any(covers(entry, test) for entry in self.entries)

    def mistakes(self, collected: Sequence[str], wanted: Sequence[str], all_suites: Sequence[str]) -> list[str]:
        """What is wrong with the list. `collected` has all tests of the `wanted` suites, files or functions."""
        found = []
        for entry in self.entries:
            must_match = suite_of(entry) not in all_suites or any(covers(place, entry) for place in wanted)
            if must_match and not any(covers(entry, test) for test in collected):
                found.append(f"core.txt: no test matches {entry}")

        bare = set(map(suite_of, wanted)) - set(map(suite_of, self.entries))
        return found + [f"core.txt: the suite {suite} has no core tests" for suite in sorted(bare)]


@dataclass(frozen=True)
class Share:
    """Every `count`-th test, beginning with the one at `index`. Dear tests stand together, and this spreads them."""

    index: int
    count: int

    @staticmethod
    def parse(text: str) -> Share:
        numbers = re.fullmatch(r"(\d+)/(\d+)", text)
        if not numbers or int(numbers[1]) >= int(numbers[2]):
            raise argparse.ArgumentTypeError(f"expected I/N with I below N, such as 0/3, not '{text}'")
        return Share(int(numbers[1]), int(numbers[2]))
