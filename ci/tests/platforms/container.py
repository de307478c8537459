"""The only container of a pod: the image as a read-only root, with a network, processes and a user of its own.

It has no seccomp profile and no limits of resources, and its volumes do not follow changes of their objects.
"""

import os
import shlex
import signal
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from platforms.debian import run

BRIDGE = "pods"
SUBNET = "10.77.0"
# The address of the bridge, where the API server and DNS listen.
GATEWAY = f"{SUBNET}.1"


@dataclass
class Image:
    root: Path
    variables: dict[str, str]


def resolver(namespace: str) -> str:
    return f"nameserver {GATEWAY}\nsearch {namespace}.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5\n"


class Container:
    """Its mounts and its link end with the namespaces of the control plane."""

    def __init__(self, home: Path, number: int, pod: Any, variables: dict[str, str]) -> None:
        self.home = home
        self.root = home / "root"
        self.link = f"pod{number}"
        self.address = f"{SUBNET}.{number}"
        self.pod = pod
        self.variables = variables
        self.in_network = ["nsenter", f"--net={home}/network"]

    def connect(self) -> None:
        network = self.home / "network"
        network.touch()
        run("unshare", f"--net={network}", "true")

        run("ip", "link", "add", self.link, "type", "veth", "peer", "name", "eth0", "netns", network)
        run("ip", "link", "set", self.link, "master", BRIDGE, "up")
        inside = f"link set lo up\nlink set eth0 up\naddress add {self.address}/24 dev eth0\n"
        run(*self.in_network, "ip", "-batch", "-", stdin=inside)

    def disconnect(self) -> None:
        run("ip", "link", "delete", self.link)

    def mount(self, image: Image, volumes_by_path: dict[str, Path]) -> None:
        for folder in ("root", "upper", "work"):
            (self.home / folder).mkdir()
        layers = f"lowerdir={image.root},upperdir={self.home}/upper,workdir={self.home}/work"
        run("mount", "-t", "overlay", "-o", layers, "overlay", self.root)

        spec = self.pod["spec"]
        namespace = self.pod["metadata"]["namespace"]
        names = f"{spec['hostname']}.{spec['subdomain']}.{namespace}.svc.cluster.local {spec['hostname']}"
        (self.root / "etc/hosts").write_text(f"127.0.0.1 localhost\n{self.address} {names}\n")
        (self.root / "etc/resolv.conf").write_text(resolver(namespace))

        for device in ("dev/null", "dev/urandom"):
            (self.root / device).touch()
            run("mount", "--bind", f"/{device}", self.root / device)
        for path, volume in volumes_by_path.items():
            run("mount", "--bind", "--mkdir", volume, f"{self.root}{path}")
        run("mount", "-o", "remount,bind,ro", self.root)

    def entry(self) -> list[str]:
        """A command that follows these words runs in the container, as the first process of a namespace."""
        context = self.pod["spec"]["securityContext"]
        return [
            *self.in_network,
            *("unshare", "--pid", "--fork", "--kill-child", f"--root={self.root}", "--mount-proc"),
            *("setpriv", f"--reuid={context['runAsUser']}", f"--regid={context['fsGroup']}", "--clear-groups"),
            *("--no-new-privs", "--bounding-set=-all"),
            *("env", "-i", "PATH=/usr/bin:/bin", *(f"{name}={value}" for name, value in self.variables.items())),
        ]

    def entry_script(self) -> str:
        return f'exec {shlex.join(self.entry())} "$@"\n'

    def spawn(self, command: list[str], log: Path) -> subprocess.Popen[bytes]:
        with open(log, "ab") as file:
            return subprocess.Popen([*self.entry(), *command], stdout=file, stderr=file, start_new_session=True)


def wait_or_kill(process: subprocess.Popen[bytes], seconds: float) -> int:
    try:
        return process.wait(seconds)
    except subprocess.TimeoutExpired:
        os.killpg(process.pid, signal.SIGKILL)
        return process.wait()
