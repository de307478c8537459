"""Stands for the kubelets of all machines: runs each scheduled pod, reports its readiness, and stops it.

It restarts nothing. A container that ends unasked is an error, and ends the control plane.
"""

import base64
import json
import os
import re
import signal
import ssl
import time
import urllib.request
from concurrent.futures import Future, ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from platforms.container import GATEWAY, Container, Image, wait_or_kill

API_URL = f"https://{GATEWAY}:6443"
POLL_SECONDS = 2
PODS_MAX = 16


def request(target: urllib.request.Request | str, tls: ssl.SSLContext) -> bytes:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls))
    with opener.open(target, timeout=120) as response:
        return bytes(response.read())


class Api:
    """The core group of the API server."""

    def __init__(self, certificate: Path, token: str) -> None:
        self.tls = ssl.create_default_context(cafile=certificate)
        self.token = token

    def call(self, method: str, path: str, body: Any = None) -> Any:
        media_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": media_type}
        data = None if body is None else json.dumps(body).encode()
        message = urllib.request.Request(f"{API_URL}/api/v1/{path}", data, headers, method=method)
        return json.loads(request(message, self.tls))


class PodWorker:
    """The life of one pod. `directory` gets its log, a script that enters it, and a line in `stops` at its end."""

    def __init__(self, api: Api, directory: Path, pod: Any) -> None:
        self.api = api
        self.directory = directory
        self.pod = pod
        self.name = pod["metadata"]["name"]
        self.namespace = f"namespaces/{pod['metadata']['namespace']}"
        self.path = f"{self.namespace}/pods/{self.name}"
        self.home: Path = directory / "pods" / pod["metadata"]["uid"]
        self.log = directory / f"{self.name}.log"
        [self.spec] = pod["spec"]["containers"]

    def run(self, image: Image, number: int) -> None:
        container = self.create(image, number)
        process = container.spawn(self.spec["command"], self.log)

        reported = None
        while "deletionTimestamp" not in (metadata := self.api.call("GET", self.path)["metadata"]):
            assert process.poll() is None, f"{self.name} has exited with {process.returncode}"
            is_ready = all(self.probe(container.address, kind) for kind in ("readinessProbe", "livenessProbe"))
            if is_ready != reported:
                self.report(container.address, is_ready)
                reported = is_ready
            time.sleep(POLL_SECONDS)

        # The hook and the shutdown share the grace period.
        deadline = time.monotonic() + metadata["deletionGracePeriodSeconds"]
        hook = container.spawn(self.spec["lifecycle"]["preStop"]["exec"]["command"], self.log)
        hook_code = wait_or_kill(hook, deadline - time.monotonic())
        os.killpg(process.pid, signal.SIGTERM)
        code = wait_or_kill(process, deadline - time.monotonic())

        container.disconnect()
        with open(self.directory / "stops", "a") as stops:
            print(json.dumps({"pod": self.name, "hook_code": hook_code, "code": code}), file=stops)
        self.api.call("DELETE", f"{self.path}?gracePeriodSeconds=0")

    def create(self, image: Image, number: int) -> Container:
        self.home.mkdir()
        variables = image.variables | {entry["name"]: self.variable(entry) for entry in self.spec["env"]}
        volumes = {volume["name"]: self.volume(volume) for volume in self.pod["spec"]["volumes"]}

        container = Container(self.home, number, self.pod, variables)
        container.connect()
        container.mount(image, {mount["mountPath"]: volumes[mount["name"]] for mount in self.spec["volumeMounts"]})
        (self.directory / f"{self.name}.sh").write_text(container.entry_script())
        return container

    def secret(self, name: str) -> dict[str, str]:
        data = self.api.call("GET", f"{self.namespace}/secrets/{name}")["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def variable(self, entry: Any) -> str:
        if "value" in entry:
            return str(entry["value"])
        if reference := entry["valueFrom"].get("secretKeyRef"):
            return self.secret(reference["name"])[reference["key"]]

        field = entry["valueFrom"]["fieldRef"]["fieldPath"]
        if label := re.fullmatch(r"metadata\.labels\['(.*)'\]", field):
            return str(self.pod["metadata"]["labels"].get(label[1], ""))
        fields = {"metadata.name": self.name, "spec.nodeName": self.pod["spec"]["nodeName"], "status.hostIP": GATEWAY}
        return str(fields[field])

    def volume(self, volume: Any) -> Path:
        if reference := volume.get("persistentVolumeClaim"):
            claim = self.api.call("GET", f"{self.namespace}/persistentvolumeclaims/{reference['claimName']}")
            bound = self.api.call("GET", f"persistentvolumes/{claim['spec']['volumeName']}")
            folder = Path(bound["spec"]["hostPath"]["path"])
            (folder / "lost+found").mkdir(parents=True, exist_ok=True)
            os.chown(folder, 0, self.pod["spec"]["securityContext"]["fsGroup"])
            folder.chmod(0o2775)
            return folder

        if "secret" in volume:
            files = self.secret(volume["secret"]["secretName"])
        else:
            files = self.api.call("GET", f"{self.namespace}/configmaps/{volume['configMap']['name']}")["data"]

        folder = self.home / f"volume-{volume['name']}"
        folder.mkdir()
        for name, text in files.items():
            (folder / name).write_text(text)
        return folder

    def probe(self, address: str, kind: str) -> bool:
        wanted = self.spec[kind]["httpGet"]
        [port] = [port["containerPort"] for port in self.spec["ports"] if port["name"] == wanted["port"]]

        # A kubelet does not verify the certificate of a pod.
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname = False
        tls.verify_mode = ssl.CERT_NONE
        try:
            request(f"{wanted['scheme'].lower()}://{address}:{port}{wanted['path']}", tls)
        except OSError:
            return False
        return True

    def report(self, address: str, is_ready: bool) -> None:
        now = datetime.now(UTC).isoformat(timespec="seconds")
        ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
        status = {"phase": "Running", "podIP": address, "podIPs": [{"ip": address}], "conditions": [ready]}
        self.api.call("PATCH", f"{self.path}/status", {"status": status})


def serve(api: Api, directory: Path, image: Image) -> None:
    """Runs until a pod fails. No two pods get the same address, so clients must follow DNS."""
    threads = ThreadPoolExecutor(PODS_MAX)
    workers: dict[str, Future[None]] = {}

    while True:
        for pod in api.call("GET", "pods")["items"]:
            uid = pod["metadata"]["uid"]
            if "nodeName" in pod["spec"] and uid not in workers:
                workers[uid] = threads.submit(PodWorker(api, directory, pod).run, image, 10 + len(workers))

        for worker in filter(Future.done, workers.values()):
            worker.result()
        time.sleep(POLL_SECONDS)
