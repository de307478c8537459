"""One node with a schema registry, and protoc."""

import shutil

import brokers
import pytest
from lifetimes import running
from schema_registry import LISTENER, Registry


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """Each file begins with an empty registry."""
    yield from running(brokers.Ottla(tmp_path_factory.mktemp("node"), LISTENER))


@pytest.fixture
def registry(node):
    return Registry(node)


@pytest.fixture(scope="session")
def protoc():
    if not shutil.which("protoc"):
        pytest.skip("protoc is not installed")
