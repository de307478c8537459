"""The image and the virtual machine. Each fixture installs the packages that it needs."""

import os
import platform
import shutil

import binaries
import pytest
from brokers import ROOT

from platforms import debian
from platforms.debian import run
from platforms.machine import Machine


@pytest.fixture(autouse=True)
def ready_binary(monkeypatch):
    """The scripts of deploy/ package the binary under test."""
    if os.getuid() != 0:
        pytest.skip("images and namespaces need root")
    monkeypatch.setenv("OTTLA", str(binaries.OTTLA))


@pytest.fixture
def image_store(tmp_path, monkeypatch):
    """Gives buildah a store of its own. It has a Debian under the name of the base image, so nothing is pulled."""
    debian.install("buildah", "ca-certificates")
    store = tmp_path / "images"
    settings = tmp_path / "storage.conf"
    settings.write_text(f'[storage]\ndriver = "vfs"\ngraphroot = "{store}/graph"\nrunroot = "{store}/run"\n')
    monkeypatch.setenv("CONTAINERS_STORAGE_CONF", str(settings))
    monkeypatch.setenv("BUILDAH_ISOLATION", "chroot")

    base = run("buildah", "from", "scratch").strip()
    run("tar", "-xf", debian.system(), "-C", run("buildah", "mount", base).strip())
    run("buildah", "commit", "--rm", base, "docker.io/library/debian:bookworm-slim")
    yield
    shutil.rmtree(store)


@pytest.fixture
def image(image_store):
    """The name of Ottla's image."""
    return run("unshare", "--mount", ROOT / "deploy/image").strip()


@pytest.fixture
def machine(tmp_path):
    if platform.machine() != "x86_64":
        pytest.skip("the virtual machine runs only a binary for x86-64")
    return Machine(tmp_path)
