"""A new node of our image, in a container with a volume that it would not use."""

import os
import subprocess

import pytest
from clusters import wait_until
from commands import BINARY

# The arguments are the container's root, the binary, the volume, and the flags of the node.
CONTAINER = """
cd "$0"
mkdir -p usr lib lib64 dev proc var/lib/ottla ".$2"
for dir in usr lib lib64 dev proc; do [ ! -d /$dir ] || mount --rbind /$dir $dir; done
touch ottla
mount --bind "$1" ottla
mount -t tmpfs volume ".$2"
shift 2
exec unshare --root . /ottla serve --listen 127.0.0.1:0 --http off --ports-file /ports.json "$@"
"""


@pytest.mark.parametrize(
    ("volume", "flags", "code"),
    [
        ("/bitnami", [], 78),
        ("/data", [], None),
        ("/bitnami", ["-Dzookeeper.connect=localhost:2181"], None),
    ],
)
def test_an_unused_volume_is_named_whether_or_not_the_node_starts(tmp_path, volume, flags, code):
    command = ["unshare", "--map-root-user", "--mount", "sh", "-ec", CONTAINER, tmp_path, os.path.abspath(BINARY), volume, *flags]
    variables = {"PATH": os.environ["PATH"], "OTTLA_IMAGE_LOG_DIRS": "/var/lib/ottla"}
    log = tmp_path / "log"

    with log.open("w") as output, subprocess.Popen(command, env=variables, stdout=output, stderr=output) as node:
        try:
            wait_until(lambda: node.poll() is not None or (tmp_path / "ports.json").exists())
            assert node.poll() == code, log.read_text()
            wait_until(lambda: f"the volume {volume} is not used" in log.read_text())
        finally:
            node.kill()


def test_a_volume_of_fstab_is_formatted_only_when_it_is_mounted(tmp_path):
    volume, etc = tmp_path / "volume", tmp_path / "etc"
    volume.mkdir()
    etc.mkdir()
    (etc / "fstab").write_text(f"tmpfs {volume} tmpfs nofail 0 0\n")
    (etc / "mtab").symlink_to("/proc/self/mounts")

    def command(preparation):
        script = f'mount --bind {etc} /etc; {preparation}; exec "$@"'
        flags = ["--listen=127.0.0.1:0", "--http=off", "--cluster-id=shop", f"--data-dir={volume}/data", f"--ports-file={tmp_path}/ports.json"]
        return ["unshare", "--map-root-user", "--mount", "sh", "-ec", script, "sh", os.path.abspath(BINARY), *flags]

    refused = subprocess.run(command("true"), capture_output=True, text=True, timeout=120, check=False)
    assert refused.returncode == 65 and f"{volume} that is not mounted" in refused.stderr
    assert not any(volume.iterdir())

    with subprocess.Popen(command(f"mount -t tmpfs tmpfs {volume}")) as node:
        try:
            wait_until(lambda: node.poll() is not None or (tmp_path / "ports.json").exists())
            assert node.poll() is None
        finally:
            node.kill()
