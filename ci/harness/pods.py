"""Runs the pods of a StatefulSet as processes, with the commands, variables, files and probes of its manifests.

A pod is a loopback address and a directory. Its host names are real: a mount namespace gives it an /etc/hosts.
"""

import base64
import os
import re
import ssl
import subprocess
from pathlib import Path
from typing import Any

from brokers import ROOT
from clusters import wait_until
from commands import BINARY, get

NAMESPACE = "shop"
# Without DNS, a wrong name fails here and is sent nowhere.
RESOLVER = 'mount --bind "$0/hosts" /etc/hosts && mount --bind "$0/nsswitch.conf" /etc/nsswitch.conf && exec "$@"'


def address(index: int) -> str:
    return f"127.0.2.{10 + index}"


def of_kind(objects: list[Any], kind: str) -> dict[str, Any]:
    return {each["metadata"]["name"]: each for each in objects if each["kind"] == kind}


class Pods:
    """Pod N runs on the machine `worker-N`, and outsiders reach it as `kafka-N.example.com`."""

    def __init__(self, directory: Path, objects: list[Any]) -> None:
        self.directory = directory
        self.objects = objects
        [(self.name, stateful_set)] = of_kind(objects, "StatefulSet").items()
        self.spec = stateful_set["spec"]
        [self.container] = self.spec["template"]["spec"]["containers"]
        self.indexes = range(self.spec["replicas"])
        self.secrets: dict[str, dict[str, str]] = {
            name: {key: base64.b64decode(value).decode() for key, value in secret["data"].items()}
            for name, secret in of_kind(objects, "Secret").items()
        }
        self.zones: dict[int, str] = {}
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

        (directory / "bin").mkdir()
        (directory / "bin/ottla").symlink_to(os.path.realpath(BINARY))
        self.check_selectors()

    def check_selectors(self) -> None:
        """What a cold start and an update need of the objects that no process stands for."""
        labels = self.spec["template"]["metadata"]["labels"].items()
        services = of_kind(self.objects, "Service")
        headless = services[self.spec["serviceName"]]["spec"]
        budget = of_kind(self.objects, "PodDisruptionBudget")[self.name]["spec"]

        assert self.spec["podManagementPolicy"] == "Parallel" and headless["publishNotReadyAddresses"]
        assert budget["maxUnavailable"] == 1
        for selector in (headless["selector"], services[self.name]["spec"]["selector"], budget["selector"]["matchLabels"]):
            assert selector and selector.items() <= labels

    def home(self, index: int) -> Path:
        return self.directory / f"{self.name}-{index}"

    def localize(self, index: int, text: str) -> str:
        for mount in self.container["volumeMounts"]:
            text = text.replace(mount["mountPath"], str(self.home(index) / mount["name"]))
        return text.replace("0.0.0.0", address(index))

    def write_files(self, index: int) -> None:
        home = self.home(index)
        home.mkdir(exist_ok=True)
        (home / "nsswitch.conf").write_text("hosts: files\n")
        hosts = [f"{address(index)} localhost", f"{address(0)} {self.name}.{NAMESPACE}.svc"]
        for other in self.indexes:
            inside = f"{self.name}-{other}.{self.spec['serviceName']}.{NAMESPACE}.svc"
            hosts.append(f"{address(other)} {inside} kafka-{other}.example.com")
        (home / "hosts").write_text("\n".join(hosts) + "\n")

        for volume in self.spec["template"]["spec"].get("volumes", []):
            if "secret" in volume:
                files = self.secrets[volume["secret"]["secretName"]]
            else:
                files = of_kind(self.objects, "ConfigMap")[volume["configMap"]["name"]]["data"]
            (home / volume["name"]).mkdir(exist_ok=True)
            for name, text in files.items():
                (home / volume["name"] / name).write_text(self.localize(index, text))

    def variables(self, index: int) -> dict[str, str]:
        fields = {
            "metadata.name": f"{self.name}-{index}",
            "metadata.namespace": NAMESPACE,
            "metadata.labels['apps.kubernetes.io/pod-index']": str(index),
            "metadata.labels['topology.kubernetes.io/zone']": self.zones.get(index, ""),
            "spec.nodeName": f"worker-{index}",
            "status.hostIP": address(index),
        }
        variables = image_variables()
        for entry in self.container["env"]:
            if "value" in entry:
                value = re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], entry["value"])
            elif secret := entry["valueFrom"].get("secretKeyRef"):
                value = self.secrets[secret["name"]][secret["key"]]
            else:
                value = fields[entry["valueFrom"]["fieldRef"]["fieldPath"]]
            variables[entry["name"]] = value

        local = {name: self.localize(index, value) for name, value in variables.items()}
        return {**local, "PATH": f"{self.directory}/bin:{os.environ['PATH']}"}

    def inside(self, index: int, *command: str) -> list[str]:
        own = [self.localize(index, part) for part in command]
        return ["unshare", "--map-root-user", "--mount", "sh", "-c", RESOLVER, str(self.home(index)), *own]

    def start(self, *indexes: int) -> None:
        for index in indexes:
            self.write_files(index)
            command = self.inside(index, *self.container["command"])
            with open(self.home(index) / "log", "ab") as log:
                self.processes[index] = subprocess.Popen(command, env=self.variables(index), stdout=log, stderr=log)

    def stop(self, index: int) -> None:
        self.execute(index, *self.container["lifecycle"]["preStop"]["exec"]["command"])
        self.processes[index].terminate()
        assert self.processes[index].wait(60) == 0, self.log(index)

    def execute(self, index: int, *command: str, stdin: str = "", code: int = 0) -> str:
        inside = self.inside(index, *command)
        variables = self.variables(index)
        done = subprocess.run(inside, env=variables, input=stdin, check=False, capture_output=True, text=True, timeout=150)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout

    def probe(self, index: int, kind: str = "readinessProbe") -> int | None:
        assert self.processes[index].poll() is None, self.log(index)
        request = self.container[kind]["httpGet"]
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        scheme = request.get("scheme", "HTTP").lower()

        # A kubelet checks no certificate.
        tls = ssl.create_default_context()
        tls.check_hostname = False
        tls.verify_mode = ssl.CERT_NONE
        return get(f"{scheme}://{address(index)}:{ports[request['port']]}{request['path']}", tls)[0]

    def wait_until_ready(self, *indexes: int) -> None:
        wait_until(lambda: all(self.probe(index) == 200 for index in indexes))

    def log(self, index: int) -> str:
        return (self.home(index) / "log").read_text()

    def kill(self) -> None:
        for process in self.processes.values():
            process.kill()
        for process in self.processes.values():
            process.wait()


def image_variables() -> dict[str, str]:
    return dict(re.findall(r"^ENV (\w+)=(.*)", (ROOT / "deploy/Containerfile").read_text(), re.MULTILINE))
