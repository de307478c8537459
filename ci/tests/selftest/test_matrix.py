"""The cells of the fault matrix, and its verdict."""

import dataclasses
import itertools
import re
import sys
from pathlib import Path

import pytest

sys.path.append(str(Path(__file__).resolve().parents[2] / "faults/soak"))
import cells
import findings
from trial import Outcome

HARMLESS = Outcome(14, {}, [], {}, {"acks=all": 0, "acks=1": 0}, [], [])


def pairs(some):
    return {pair for cell in some for pair in itertools.combinations(cell.name.split("."), 2)}


def test_the_cells_have_all_pairs_of_values():
    assert pairs(cells.pairwise()) == pairs(cells.every())


def test_each_option_that_0_turns_off_has_a_cell():
    manual = (Path(__file__).resolve().parents[3] / "docs/configuration.md").read_text()
    documented = set(re.findall(r"^\| `([a-z.]+)` .* 0 turns \w+ off", manual, re.MULTILINE))

    assert documented
    assert documented <= {cell.shape.option_off for cell in cells.usual()}


@pytest.mark.parametrize(
    ("change", "losses", "delays"),
    [
        ({}, 0, 0),
        ({"lost": {"acks=all": 1, "acks=1": 0}}, 1, 0),
        ({"lost": {"acks=all": 0, "acks=1": 1}}, 1, 0),
        ({"stalled": ["group"]}, 0, 1),
        ({"unreported": ["writes stall"]}, 0, 1),
    ],
)
def test_each_kind_of_harm_is_a_finding(change, losses, delays):
    killed_leader = cells.pairwise()[0]
    outcome = dataclasses.replace(HARMLESS, **change)

    assert len(findings.losses(killed_leader, outcome)) == losses
    assert len(findings.delays(killed_leader, outcome)) == delays
