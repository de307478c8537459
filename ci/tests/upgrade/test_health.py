"""Today's health check understands what a node of the release reports of itself."""

import json

import brokers

from . import builds


def test_a_node_of_the_release_is_healthy_without_a_warning(released: brokers.Ottla) -> None:
    report = json.loads(builds.output(builds.TODAY, "cluster", "health", "-b", released.address, "--json"))

    assert report["ok"] and not report.get("warnings"), report
