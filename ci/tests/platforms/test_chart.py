"""The Helm chart and the image against a real API server, with the values of docs/kubernetes.md."""

import contextlib
import json
import re
import subprocess
import sys
import time

import helm
import pytest
import yaml
from brokers import ROOT
from clusters import wait_until

from platforms.control_plane import PACKAGES, WAIT_SECONDS, ZONES, program
from platforms.debian import run

PAGE = (ROOT / "docs/kubernetes.md").read_text()
PODS = ["ottla-0", "ottla-1", "ottla-2"]
DOMAIN = "ottla-nodes.shop.svc"
PASSWORD = "first-password"


class Kubernetes:
    """Runs commands in the namespaces of the control plane."""

    def __init__(self, directory, process):
        self.directory = directory
        self.process = process
        namespaces = [f"--target={process.pid}", "--net", "--mount", f"--pid=/proc/{process.pid}/ns/pid_for_children"]
        variables = ["PATH=/usr/bin:/bin", f"HOME={directory}", f"KUBECONFIG={directory}/kubeconfig"]
        self.entry = ["nsenter", *namespaces, "env", "-i", f"--chdir={directory}", *variables]

    def kubectl(self, line):
        return run(*self.entry, program("kubectl"), *line.split())

    def helm(self, *arguments):
        return run(*self.entry, helm.program(), *arguments)

    def ottla(self, line):
        return run(*self.entry, "sh", "ottla-0.sh", "ottla", *line.split(), "--timeout=60s")

    def resolves(self, name):
        return subprocess.call([*self.entry, "getent", "ahostsv4", name], stdout=subprocess.DEVNULL) == 0

    def wait_until(self, condition):
        def holds():
            time.sleep(1)
            assert self.process.poll() is None, "the control plane has ended"
            return condition()

        wait_until(holds, WAIT_SECONDS)

    def wait_for_rollout(self):
        self.kubectl(f"rollout status statefulset/ottla --timeout={WAIT_SECONDS}s")
        self.ottla(f"cluster health --wait={WAIT_SECONDS}s")

    def stops(self):
        return [json.loads(line) for line in (self.directory / "stops").read_text().splitlines()]


@pytest.fixture
def kubernetes(tmp_path, image):
    # No package can be fetched from inside the namespaces.
    for name in PACKAGES:
        program(name)

    root = run("buildah", "mount", run("buildah", "from", "--pull-never", image).strip()).strip()
    variables = json.loads(run("buildah", "inspect", "--type=image", image))["OCIv1"]["config"]["Env"]
    isolated = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    command = [*isolated, sys.executable, "-m", "platforms.control_plane", tmp_path, root, *variables]

    with subprocess.Popen(command, cwd=ROOT / "ci/tests") as process:
        try:
            cluster = Kubernetes(tmp_path, process)
            cluster.wait_until((tmp_path / "ready").exists)
            yield cluster
        finally:
            process.kill()
            for log in sorted(tmp_path.glob("*.log")):
                print(log, *log.read_text().splitlines()[-10:], sep="\n")


def blocks(language):
    return "".join(re.findall(rf"```{language}\n(.*?)```", PAGE, re.DOTALL))


def install(kubernetes):
    run(*kubernetes.entry, "bash", "-ec", blocks("sh"))
    kubernetes.kubectl("create namespace shop")
    kubernetes.kubectl("label namespace shop pod-security.kubernetes.io/enforce=restricted")
    kubernetes.kubectl("create secret generic ottla-tls --from-file=tls.crt --from-file=tls.key --from-file=ca.crt")
    kubernetes.kubectl(f"create secret generic ottla-admin --from-literal=password={PASSWORD}")

    # A hook that waits to its end outlasts every wait of this test.
    values = yaml.safe_load(blocks("yaml")) | {"stopWaitSeconds": 10 * WAIT_SECONDS}
    values["racks"]["byNode"] = ZONES
    values["security"]["https"] = True
    (kubernetes.directory / "values.yaml").write_text(yaml.safe_dump(values))
    kubernetes.helm("install", "ottla", helm.CHART, "-f", "values.yaml")
    kubernetes.wait_for_rollout()


def check_console_and_registry(kubernetes):
    curl = [*kubernetes.entry, "curl", "-sS", "--max-time", "120", "--retry", "8", "--cacert", "ca.crt"]
    login = json.dumps({"user": "admin", "password": PASSWORD})
    session = f"https://ottla-1.{DOMAIN}:8092/api/session"
    run(*curl, "--fail", "--cookie-jar", "cookies", "--json", login, session)
    assert "admin" in run(*curl, "--fail", "--cookie", "cookies", session)

    # curl does the work of kube-proxy.
    [endpoints] = json.loads(kubernetes.kubectl("get endpointslices -l kubernetes.io/service-name=ottla -o json"))["items"]
    [port] = [port["port"] for port in endpoints["ports"] if port["name"] == "registry"]
    route = f"::{endpoints['endpoints'][0]['addresses'][0]}:{port}"
    register = ["--connect-to", route, "--json", json.dumps({"schema": '"long"'})]
    register.append("https://ottla.shop.svc:8081/subjects/counts-value/versions")
    assert run(*curl, *register, "-o", "answer", "-w", "%{http_code}") == "401"
    assert json.loads(run(*curl, *register, "--fail", "-u", f"admin:{PASSWORD}"))["id"] == 1


@contextlib.contextmanager
def load(kubernetes, acknowledged):
    config = {
        "bootstrap.servers": ",".join(f"{pod}.{DOMAIN}:9092" for pod in PODS),
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": "ca.crt",
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": "admin",
        "sasl.password": PASSWORD,
    }
    command = [*kubernetes.entry, sys.executable, ROOT / "ci/tests/platforms/load.py", json.dumps(config)]
    with open(acknowledged, "wb") as file, subprocess.Popen(command, stdin=subprocess.PIPE, stdout=file) as producer:
        kubernetes.wait_until(acknowledged.read_text)
        yield
    assert producer.returncode == 0


def test_the_chart_installs_updates_under_load_and_uninstalls(kubernetes, tmp_path):
    install(kubernetes)
    check_console_and_registry(kubernetes)
    kubernetes.ottla("topic create orders")

    acknowledged = tmp_path / "acknowledged"
    with load(kubernetes, acknowledged):
        kubernetes.helm("upgrade", "ottla", helm.CHART, "-f", "values.yaml", "--set", "config.message.max.bytes=2000000")
        kubernetes.wait_for_rollout()

    assert kubernetes.stops() == [{"pod": pod, "hook_code": 0, "code": 0} for pod in reversed(PODS)]
    assert json.loads(kubernetes.ottla("config get --broker 0 message.max.bytes --json"))["value"] == "2000000"
    assert sorted(kubernetes.ottla("consume orders -e").split()) == sorted(acknowledged.read_text().split())

    # Helm also deletes this Service first. Here no hook may be saved by an answer that DNS still keeps.
    kubernetes.kubectl("delete service ottla-nodes")
    kubernetes.wait_until(lambda: not any(kubernetes.resolves(f"{pod}.{DOMAIN}") for pod in PODS))
    kubernetes.helm("uninstall", "ottla")
    kubernetes.wait_until(lambda: len(kubernetes.stops()) == 2 * len(PODS))
    kubernetes.wait_until(lambda: not kubernetes.kubectl("get pods -o name"))
    assert len(kubernetes.kubectl("get persistentvolumeclaims -o name").split()) == len(PODS)
