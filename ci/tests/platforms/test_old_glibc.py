"""The tarball and the wheel need only glibc 2.28. `ci/faults/machines/run` runs the binary of the other architecture."""

import os
import platform
import subprocess
import zipfile

import old_glibc
import pytest
from brokers import ROOT

from platforms.debian import run

BUILD_SECONDS_MAX = 3600
READELF_NAMES = {"x86_64": "X86-64", "aarch64": "AArch64"}
# The new root has no shell, so this one stays outside.
SERVE_A_RECORD = """ip link set lo up
mount -t proc proc "$0/proc"
touch "$0/dev/null"
mount --bind /dev/null "$0/dev/null"
chroot "$0" /ottla --data-dir /data >&2 &
until chroot "$0" /ottla topic list >&2; do kill -0 $!; sleep 0.2; done
echo hello | chroot "$0" /ottla produce greetings >&2
chroot "$0" /ottla consume greetings -e
grep -o -m 1 "$0/lib64/libc.so.6" /proc/$!/maps
kill $!
wait $!
"""


def unpack_new_tarball(architecture, folder):
    """Builds both packages in `folder`, and returns the binary of the tarball."""
    environment = {name: value for name, value in os.environ.items() if name != "OTTLA"}
    command = [ROOT / "deploy/dist", "--debug", "--architecture", architecture, folder]
    subprocess.run(command, env=environment, check=True, timeout=BUILD_SECONDS_MAX)

    [tarball] = folder.glob(f"ottla-*-{architecture}-unknown-linux-gnu.tar.gz")
    run("tar", "-xf", tarball, "-C", folder)
    [binary] = folder.glob("ottla-*/ottla")
    return binary


@pytest.mark.parametrize("architecture", READELF_NAMES)
def test_both_packages_have_one_binary_with_its_symbols_and_the_wheel_names_its_glibc(architecture, tmp_path):
    binary = unpack_new_tarball(architecture, tmp_path)
    headers = run("readelf", "--wide", "--file-header", "--section-headers", binary)
    assert READELF_NAMES[architecture] in headers
    assert ".symtab" in headers and ".debug_info" not in headers

    [wheel] = tmp_path.glob(f"ottla-*-py3-none-manylinux_2_28_{architecture}.whl")
    with zipfile.ZipFile(wheel) as files:
        [script] = [name for name in files.namelist() if name.endswith("/scripts/ottla")]
        assert files.read(script) == binary.read_bytes()


def test_the_debian_package_of_that_binary_depends_on_that_glibc(tmp_path, monkeypatch):
    monkeypatch.setenv("OTTLA", str(unpack_new_tarball(platform.machine(), tmp_path)))
    package = run(ROOT / "deploy/deb/build").strip()
    assert run("dpkg-deb", "--field", package, "Depends").strip() == "libc6 (>= 2.28), passwd"


def test_the_tarball_serves_a_record_with_no_other_library_than_that_glibc(tmp_path):
    root = unpack_new_tarball(platform.machine(), tmp_path).parent
    old_glibc.copy_into(root, platform.machine())
    for folder in ("dev", "etc", "proc"):
        (root / folder).mkdir()
    (root / "etc/hosts").write_text("127.0.0.1 localhost\n")

    namespaces = ["unshare", "--mount", "--net", "--pid", "--kill-child", "--mount-proc"]
    assert run(*namespaces, "sh", "-ec", SERVE_A_RECORD, root).split() == ["hello", f"{root}/lib64/libc.so.6"]
