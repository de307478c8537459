"""A real control plane of Kubernetes with CoreDNS, and three machines whose pods `kubelet.py` runs.

This program is the first process of new namespaces for the network, mounts and processes. No route leads out of them,
and all that it starts or mounts ends with it. Nothing forwards the address of a Service.
"""

import json
import os
import secrets
import subprocess
import sys
import time
import traceback
from pathlib import Path

import conda_forge
from clusters import wait_until

from platforms import kubelet
from platforms.container import BRIDGE, GATEWAY, Image, resolver
from platforms.debian import run
from platforms.kubelet import API_URL, Api

PACKAGES = {
    "kube-apiserver": "kubernetes-server=1.34.3",
    "kubectl": "kubernetes-client=1.34.3",
    "etcd": "etcd=3.4.16",
    "coredns": "coredns=1.8.4",
}
# The controller of nodes is left out, because it would miss the heartbeats of the kubelets.
CONTROLLERS = "statefulset,endpointslice,disruption,garbagecollector,serviceaccount,persistentvolume-binder"
# kubeadm also lets DNS keep an answer for 30 seconds.
COREFILE = ".:53 {\n  kubernetes cluster.local {\n    kubeconfig kubeconfig test\n    ttl 30\n  }\n  cache 30\n}\n"
ZONES = {"worker-0": "zone-a", "worker-1": "zone-b", "worker-2": "zone-c"}
WAIT_SECONDS = 400


def program(name: str) -> Path:
    return conda_forge.program(name, PACKAGES[name])


def start(path: Path, *arguments: str) -> None:
    with open(f"{path.name}.log", "wb") as log:
        subprocess.Popen([path, *arguments], stdout=log, stderr=log, env={"ETCD_UNSUPPORTED_ARCH": "arm64"})


def prepare_namespaces() -> None:
    assert os.getpid() == 1, "outside of its own namespaces, this would change the machine"

    # A bridge without an address of its own takes that of a port, and changes it when that pod goes.
    bridge = f"link add {BRIDGE} address 02:00:00:00:00:01 up type bridge\naddress add {GATEWAY}/24 dev {BRIDGE}\n"
    run("ip", "-batch", "-", stdin=f"link set lo up\n{bridge}")
    Path("resolv.conf").write_text(resolver("default"))
    run("mount", "--bind", "resolv.conf", "/etc/resolv.conf")

    for folder in ("pods", "etcd"):
        run("mount", "--mkdir", "-t", "tmpfs", "-o", "mode=700", "tmpfs", folder)


def write_credentials() -> Api:
    new_key = ["-newkey", "rsa:2048", "-noenc", "-keyout", "api.key", "-out", "api.crt"]
    run("openssl", "req", "-x509", *new_key, "-subj", "/CN=api", "-addext", f"subjectAltName=IP:{GATEWAY}")
    token = secrets.token_hex()
    Path("tokens.csv").write_text(f"{token},test,test,system:masters\n")

    config = {
        "clusters": [{"name": "test", "cluster": {"server": API_URL, "certificate-authority": "api.crt"}}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": "shop"}}],
        "current-context": "test",
    }
    Path("kubeconfig").write_text(json.dumps(config))
    return Api(Path("api.crt"), token)


def answers(api: Api) -> bool:
    try:
        api.call("GET", "namespaces/default/services/kubernetes")
    except OSError:
        time.sleep(1)
        return False
    return True


def start_servers(api: Api) -> None:
    server = program("kube-apiserver")
    start(program("etcd"), "--data-dir=etcd")
    start(
        server,
        "--etcd-servers=http://127.0.0.1:2379",
        f"--advertise-address={GATEWAY}",
        "--service-cluster-ip-range=10.78.0.0/24",
        "--tls-cert-file=api.crt",
        "--tls-private-key-file=api.key",
        "--token-auth-file=tokens.csv",
        f"--service-account-issuer={API_URL}",
        "--service-account-key-file=api.key",
        "--service-account-signing-key-file=api.key",
        "--disable-admission-plugins=TaintNodesByCondition",
    )
    wait_until(lambda: answers(api), WAIT_SECONDS)

    client = ["--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0"]
    start(server.with_name("kube-controller-manager"), *client, f"--controllers={CONTROLLERS}")
    start(server.with_name("kube-scheduler"), *client)
    Path("Corefile").write_text(COREFILE)
    start(program("coredns"))


def add_machines(api: Api) -> None:
    for name, zone in ZONES.items():
        labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone}
        status = {"capacity": {"cpu": "4", "memory": "8Gi", "pods": "10"}}
        api.call("POST", "nodes", {"metadata": {"name": name, "labels": labels}, "status": status})

        path = str(Path.cwd() / f"disk-{name}")
        disk = {"capacity": {"storage": "1Ti"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": path}}
        api.call("POST", "persistentvolumes", {"metadata": {"name": name}, "spec": disk})


def main(directory: str, image_root: str, *image_variables: str) -> None:
    os.chdir(directory)
    os.umask(0o022)
    prepare_namespaces()

    api = write_credentials()
    start_servers(api)
    add_machines(api)
    Path("ready").touch()

    variables = dict(variable.split("=", 1) for variable in image_variables)
    kubelet.serve(api, Path.cwd(), Image(Path(image_root), variables))


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    finally:
        # An ordinary exit would wait for the threads of the other pods.
        traceback.print_exc()
        os._exit(1)
