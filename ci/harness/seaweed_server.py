"""The S3 gateway of SeaweedFS from conda-forge, on the loopback address and with dummy keys."""

import contextlib
import json
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import brokers
import conda_forge
from clusters import wait_until
from s3_server import KEY_ID, SECRET, S3Server

PACKAGE = "seaweedfs=4.18"
PARTS = ["master", "volume", "filer", "s3"]
IDENTITY = {"name": "test", "credentials": [{"accessKey": KEY_ID, "secretKey": SECRET}], "actions": ["Admin"]}


@contextlib.contextmanager
def started() -> Iterator[S3Server]:
    names = [f"{part}.{kind}" for part in PARTS for kind in ("port", "port.grpc")]
    ports = dict(zip(names, brokers.free_ports(len(names)), strict=True))

    with tempfile.TemporaryDirectory(prefix="seaweed-") as home:
        Path(home, "s3.json").write_text(json.dumps({"identities": [IDENTITY]}))
        options: dict[str, object] = {
            "dir": home,
            "ip": "127.0.0.1",
            "ip.bind": "127.0.0.1",
            "master.telemetry": "false",
            "master.volumeSizeLimitMB": 64,
            "volume.max": 100,
            "volume.minFreeSpace": 0,
            "filer.localSocket": f"{home}/filer.sock",
            "s3": "true",
            "s3.config": f"{home}/s3.json",
            "s3.localSocket": f"{home}/s3.sock",
            "s3.port.iceberg": 0,
            **ports,
        }
        command = [str(conda_forge.program("weed", PACKAGE)), "server", *(f"-{name}={value}" for name, value in options.items())]

        with open(f"{home}/log", "w") as log, subprocess.Popen(command, cwd=home, env={"HOME": home}, stdout=log, stderr=log) as process:
            try:
                server = S3Server(ports["s3.port"], process, None)
                wait_until(lambda: subprocess.call(server.curl([""], "-X", "PUT")) == 0)

                # The gateway answers before a volume server can take an object.
                upload = server.curl(["/ready"], "-X", "PUT", "-d", "yes", "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD")
                wait_until(lambda: subprocess.call(upload) == 0)
                yield server
            finally:
                process.kill()
