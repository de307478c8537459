"""The fixtures `ottla_node` and `ottla_cluster`. Each test gets its own."""

from collections.abc import Iterator

import pytest

from ottla.cluster import Cluster


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "ottla(options): broker options of ottla_node and ottla_cluster")


def _options(request: pytest.FixtureRequest) -> dict[str, object]:
    """A test's marker overrides that of its class or module."""
    options: dict[str, object] = {}
    for marker in reversed(list(request.node.iter_markers("ottla"))):
        options.update(_of_marker(*marker.args, **marker.kwargs))
    return options


def _of_marker(options: dict[str, object]) -> dict[str, object]:
    return options


@pytest.fixture
def ottla_node(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """One broker."""
    with Cluster(1, _options(request)) as node:
        yield node


@pytest.fixture
def ottla_cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """Three brokers. Topics have three replicas, and `min.insync.replicas` is 2."""
    with Cluster(3, _options(request)) as cluster:
        yield cluster
