"""A source and a copy for the whole suite. Each test has topics, users and mirrors of its own."""

import pytest

pytest.register_assert_rewrite("mirror.topics")

from lifetimes import running
from mirrors import Mirror
from secure import SecureCluster

from .sources import SECURE_OPTIONS, with_own_id


@pytest.fixture(scope="package")
def source():
    yield from running(SecureCluster(["ottla"], SECURE_OPTIONS | {"log.cleaner.backoff.ms": 100}))


@pytest.fixture(scope="package")
def copy():
    """It has the default retention, and no compaction removes its fillers."""
    options = SECURE_OPTIONS | {"log.retention.ms": None, "log.cleaner.enable": "false"}
    yield from running(with_own_id(SecureCluster(["ottla"], options)))


@pytest.fixture
def new_mirror(keep, tmp_path_factory):
    """Makes mirrors between two addresses, not yet started."""
    return lambda *arguments, **logins: keep(Mirror(tmp_path_factory.mktemp("mirror"), *arguments, **logins))


@pytest.fixture
def mirror(new_mirror, source, copy):
    """With all rights at both ends."""
    return new_mirror(source.address, copy.address)
