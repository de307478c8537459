"""Azurite from npm, on the loopback address, with a dummy key and without telemetry."""

import base64
import contextlib
import email.utils
import hmac
import http.client
import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import brokers
from clusters import wait_until

INSTALLED = brokers.TARGET / "ci/azurite"
PACKAGE = "azurite@3.38.0"
ACCOUNT = "test"
KEY = b"a dummy key"
# Runs before the server, so that none of its libraries can call out either.
NO_CONNECTIONS = "require('net').Socket.prototype.connect = () => { throw new Error('Azurite must not connect'); };"


def program() -> Path:
    path: Path = INSTALLED / "node_modules/azurite/dist/src/blob/main.js"
    if not path.exists():
        INSTALLED.mkdir(parents=True, exist_ok=True)
        subprocess.run(["npm", "install", "--prefix", INSTALLED, "--ignore-scripts", "--no-audit", "--no-fund", PACKAGE], check=True)
    return path


def options(port: int) -> dict[str, str]:
    return {
        "object.store.endpoint": f"http://127.0.0.1:{port}/{ACCOUNT}",
        "object.store.access.key.id": ACCOUNT,
        "object.store.secret.access.key": base64.b64encode(KEY).decode(),
    }


def create_container(port: int) -> bool:
    """False while the server does not listen."""
    path = f"/{ACCOUNT}/bucket"
    headers = {"x-ms-date": email.utils.formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
    signed = ["PUT", *[""] * 11, *(f"{name}:{value}" for name, value in headers.items()), f"/{ACCOUNT}{path}", "restype:container"]
    signature = base64.b64encode(hmac.digest(KEY, "\n".join(signed).encode(), "sha256")).decode()

    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
        try:
            connection.request("PUT", f"{path}?restype=container", headers=headers | {"Authorization": f"SharedKey {ACCOUNT}:{signature}"})
        except ConnectionRefusedError:
            return False
        response = connection.getresponse()
        assert response.status == 201, response.read()
        return True


@contextlib.contextmanager
def started() -> Iterator[int]:
    """Gives the port. The server has one container, named `bucket`."""
    with tempfile.TemporaryDirectory(prefix="azurite-") as home:
        preload = Path(home, "offline.js")
        preload.write_text(NO_CONNECTIONS)
        port = brokers.free_port()
        variables = {"PATH": os.environ["PATH"], "HOME": home, "AZURITE_ACCOUNTS": f"{ACCOUNT}:{base64.b64encode(KEY).decode()}"}
        flags = ["--blobHost", "127.0.0.1", "--blobPort", str(port), "--disableTelemetry", "--inMemoryPersistence", "--silent"]

        with subprocess.Popen(["node", "--require", preload, program(), *flags], cwd=home, env=variables) as process:
            try:
                wait_until(lambda: process.poll() is not None or create_container(port), 300)
                assert process.poll() is None, "Azurite has stopped"
                yield port
            finally:
                process.kill()
