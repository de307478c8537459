from collections.abc import Iterator
from pathlib import Path

import brokers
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


@pytest.fixture
def store(tmp_path):
    return {URL: f"file://{tmp_path}/store"}
