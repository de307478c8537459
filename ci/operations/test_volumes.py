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
