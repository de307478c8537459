from collections.abc import Iterator
from pathlib import Path

import brokers
import clusters
import pytest
from store.conftest import URL

from . import builds


@pytest.fixture
def released(tmp_path: Path) -> Iterator[brokers.Ottla]:
    """A single node of the release. A test upgrades it by changing its `binary`."""
    broker = brokers.Ottla(tmp_path / "node", builds.OPTIONS, builds.RELEASED)
    try:
        yield broker.start()
    finally:
        broker.discard()


@pytest.fixture(params=["static voters", "dynamic voters"])
def three_nodes(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[clusters.Cluster]:
    """A cluster of the release that has not started yet."""
    options = {**builds.OPTIONS, "min.insync.replicas": 2}
    made = clusters.Cluster(tmp_path, ["ottla"] * 3, dynamic=request.param == "dynamic voters", options=options)
    for node in made.nodes.values():
        node.binary = builds.RELEASED
    try:
        yield made
    finally:
        print(made.log_tail())
        made.discard()


@pytest.fixture
def store(tmp_path):
    return {URL: f"file://{tmp_path}/store"}
