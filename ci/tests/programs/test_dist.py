"""What `deploy/dist` builds, installed outside the checkout, with the example of docs/testing.md."""

import os
import subprocess
import sys
import sysconfig

import binaries
import pytest
from brokers import ROOT

from programs.cases import python_example

PRINT_GREETING = 'echo hello | "$0" produce greetings && "$0" consume greetings -e'


@pytest.fixture(scope="module")
def dist(tmp_path_factory):
    folder = tmp_path_factory.mktemp("dist")
    subprocess.run([ROOT / "deploy/dist", "--debug", folder], check=True)
    return folder


def test_the_tarball_has_its_checksum_and_serves(dist, tmp_path):
    [checksum] = dist.glob("*.tar.gz.sha256")
    subprocess.run(["sha256sum", "--check", checksum], cwd=dist, check=True)
    subprocess.run(["tar", "-xf", checksum.with_suffix("")], cwd=tmp_path, check=True)
    for path in ("docs/start.md", "deploy/monitoring/alerts.yml", "deploy/helm/ottla/values.yaml", "deploy/kubernetes.yaml"):
        assert list(tmp_path.glob(f"*/{path}")), path

    [binary] = tmp_path.glob("ottla-*/ottla")
    assert "Tokio Contributors" in binary.with_name("NOTICES").read_text()
    command = [binary, "dev", "--nodes=1", "--", "sh", "-c", PRINT_GREETING, binary]
    assert subprocess.check_output(command, cwd=tmp_path, text=True, timeout=120) == "hello\n"


def pretend_ottla(folder, code, *options):
    """A program in C that prints the version of Ottla, and links what `code` uses."""
    version = subprocess.check_output([binaries.OTTLA, "--version"], text=True).strip()
    (folder / "main.c").write_text(f'#include <stdio.h>\n{code}\nint main(void) {{ puts("{version}"); }}\n')
    subprocess.run(["cc", "-o", folder / "ottla", folder / "main.c", *options], check=True)
    return folder / "ottla"


@pytest.mark.parametrize(
    ("code", "options", "obstacle"),
    [
        ("int gettid(void); int (*used)(void) = gettid;", [], "GLIBC_2.30"),
        ("", ["-Wl,--no-as-needed", "-lgssapi_krb5"], "libgssapi_krb5.so.2"),
    ],
)
def test_a_binary_that_an_old_system_cannot_start_fails_the_check_and_gets_no_portable_tag(
    tmp_path, code, options, obstacle
):
    binary = pretend_ottla(tmp_path, code, *options)
    command = [sys.executable, ROOT / "deploy/portability.py", binary]
    checked = subprocess.run(command, capture_output=True, text=True, check=False)
    assert checked.returncode == 1 and obstacle in checked.stderr, checked.stderr

    command = [ROOT / "deploy/dist", "--debug", tmp_path / "out"]
    packed = subprocess.run(command, env=os.environ | {"OTTLA": str(binary)}, capture_output=True, text=True, check=True)
    assert packed.stderr.count("warning: the binary needs") == 1 and obstacle in packed.stderr, packed.stderr
    assert list((tmp_path / "out").glob("ottla-*-py3-none-linux_*.whl"))


def test_the_wheel_gives_pytest_a_node_and_a_cluster(dist, tmp_path):
    [wheel] = dist.glob("*.whl")
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "venv"], check=True)
    python = tmp_path / "venv/bin/python"
    subprocess.run([sys.executable, "-m", "pip", "--python", python, "install", "-q", "--no-index", wheel], check=True)

    example = python_example("testing.md")
    (tmp_path / "test_node.py").write_text(example)
    (tmp_path / "test_cluster.py").write_text(example.replace("ottla_node", "ottla_cluster"))
    (tmp_path / "test_mistake.py").write_text(example.replace("num.partitions", "num.partitoins"))
    (tmp_path / "temporary").mkdir()

    # pytest and the client come from the tests' own environment.
    environment = os.environ | {"PYTHONPATH": sysconfig.get_path("purelib"), "TMPDIR": str(tmp_path / "temporary")}
    command = [python, "-m", "pytest", "--strict-markers", "--ignore=venv"]
    done = subprocess.run(
        command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=300, check=False
    )
    assert "2 passed, 1 error" in done.stdout and "num.partitoins" in done.stdout, done.stdout
    assert list((tmp_path / "temporary").glob("ottla-*")) == []
