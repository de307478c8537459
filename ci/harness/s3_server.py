"""MinIO from conda-forge, on the loopback address and with dummy keys."""

import contextlib
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import brokers
import conda_forge
import pki
from clusters import wait_until

PACKAGE = "minio-server=2025.01.20"
KEY_ID, SECRET = "test", "testtest"


def program() -> Path:
    return conda_forge.program("minio", PACKAGE)


def options(port: int) -> dict[str, str]:
    """How a broker or a command reaches the server on this port."""
    return {
        "object.store.endpoint": f"http://127.0.0.1:{port}",
        "object.store.access.key.id": KEY_ID,
        "object.store.secret.access.key": SECRET,
    }


@dataclass
class S3Server:
    """It has one bucket, named `bucket`."""

    port: int
    process: subprocess.Popen[bytes]
    # With it the server speaks TLS.
    authority: pki.Identity | None

    def curl(self, paths: list[str], *flags: str) -> list[str]:
        """A command that sends a signed request for each path."""
        signed = ["--aws-sigv4", "aws:amz:us-east-1:s3", "-u", f"{KEY_ID}:{SECRET}", "--noproxy", "*"]
        scheme, trust = ("https", ["--cacert", str(self.authority.certificate_file)]) if self.authority else ("http", [])
        return ["curl", "-sf", *signed, *trust, *flags, *(f"{scheme}://127.0.0.1:{self.port}/bucket{path}" for path in paths)]


@contextlib.contextmanager
def started(authority: pki.Identity | None = None) -> Iterator[S3Server]:
    with tempfile.TemporaryDirectory(prefix="s3-") as home:
        offline = dict.fromkeys(["MINIO_UPDATE", "MINIO_CALLHOME_ENABLE", "MINIO_BROWSER"], "off")
        variables = {"HOME": home, "MINIO_ROOT_USER": KEY_ID, "MINIO_ROOT_PASSWORD": SECRET, **offline}
        port = brokers.free_port()
        command = [str(program()), "server", f"{home}/data", "--address", f"127.0.0.1:{port}", "--quiet"]
        if authority:
            identity = authority.issue("CN=s3")
            shutil.copy(identity.certificate_file, f"{home}/public.crt")
            shutil.copy(identity.key_file, f"{home}/private.key")
            command += ["--certs-dir", home]
        with subprocess.Popen(command, env=variables, stdout=subprocess.DEVNULL) as process:
            try:
                server = S3Server(port, process, authority)
                wait_until(lambda: subprocess.call(server.curl([""], "-X", "PUT")) == 0)
                yield server
            finally:
                process.kill()
