"""A node of the release cannot report its own trouble."""

import json

import brokers

from . import builds


def test_a_node_without_a_report_is_no_trouble_and_is_named(released: brokers.Ottla) -> None:
    command = ["cluster", "health", "-b", released.address]
    report = json.loads(builds.output(builds.TODAY, *command, "--json"))
    [warning] = report["warnings"]

    assert report["ok"] and "broker 1 gives no report" in warning
    assert warning in builds.output(builds.TODAY, *command)
