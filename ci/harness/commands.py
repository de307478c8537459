"""Runs the commands of the binary under test, and reads a node's HTTP listener."""

import json
import os
import ssl
import subprocess
import urllib.error
import urllib.request
from typing import Any

import brokers
from clusters import Cluster

BINARY = os.environ.get("OTTLA", str(brokers.TARGET / "release/ottla"))
Target = brokers.Broker | Cluster | None


def ottla(target: Target, *arguments: object, code: int | None = 0, stdin: str = "") -> subprocess.CompletedProcess[str]:
    """Runs a command against a node or a cluster, or offline with None. `code=None` accepts any exit code."""
    servers = [] if target is None else ["-b", target.address]
    command = [BINARY, *map(str, arguments), *servers]
    done = subprocess.run(command, check=False, input=stdin, capture_output=True, text=True, timeout=180)
    assert code in (None, done.returncode), f"{command} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done


def ottla_json(target: Target, *arguments: object, code: int | None = 0) -> Any:
    return json.loads(ottla(target, *arguments, "--json", code=code).stdout)


def rows(target: Target, *arguments: object, code: int | None = 0) -> list[Any]:
    return [json.loads(line) for line in ottla(target, *arguments, "--json", code=code).stdout.splitlines()]


def flags(flag: str, options: dict[str, Any]) -> list[str]:
    return [part for key, value in options.items() for part in (flag, f"{key}={value}")]


def get(url: str, tls: ssl.SSLContext | None = None) -> tuple[int | None, str]:
    """The status and the text. The status is None if nobody answers."""
    handlers = [urllib.request.ProxyHandler({}), *([urllib.request.HTTPSHandler(context=tls)] if tls else [])]
    try:
        with urllib.request.build_opener(*handlers).open(url, timeout=60) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except OSError as error:
        return None, str(error)


def http_url(node: brokers.Ottla) -> str | None:
    url: str | None = json.loads(node.ports_file.read_text())["http_url"]
    return url


def metric(node: brokers.Ottla, name: str) -> float:
    """The sum of its series."""
    text = get(f"{http_url(node)}/metrics")[1]
    assert f"# TYPE {name} " in text, f"no metric {name}"
    return sum(float(line.split()[-1]) for line in text.splitlines() if line.startswith((name + " ", name + "{")))
