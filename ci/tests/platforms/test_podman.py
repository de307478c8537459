"""The image under podman. That runs in a virtual machine, where it may set up cgroups and a firewall."""

import re

from brokers import ROOT

from platforms.debian import run

CURL = "curl -fsS --max-time 120"
HTTP = "-p 127.0.0.1:8092:8092 -p 127.0.0.1:8081:8081 -e OTTLA_SCHEMA_REGISTRY_LISTENER=0.0.0.0:8081 -e OTTLA_HTTP_CLIENT_LISTENER=PLAINTEXT"


def start(machine, flags):
    machine.run(f"podman run --detach --pull never --name node {HTTP} {flags}")
    machine.wait_for(f"{CURL} 127.0.0.1:8092/readyz 2>/dev/null")


def stop(machine):
    machine.run("podman stop --time 120 node; podman logs --tail 5 node")
    assert machine.run("podman inspect --format '{{.State.ExitCode}}' node") == "0"
    machine.run("podman rm node")


def test_the_line_of_the_manual_serves_and_keeps_its_records(machine, image, tmp_path):
    flags = re.search(r"docker run (.*)", (ROOT / "docs/service.md").read_text())[1]

    # The emulated machine would take minutes to unpack the image.
    store = f"overlay@{machine.root}/var/lib/containers/storage+{tmp_path}/run"
    run("unshare", "--mount", "buildah", "push", image, f"containers-storage:[{store}]localhost/ottla:latest")
    # podman takes a store that has images for an old one, and would look for CNI.
    (machine.root / "etc/containers/containers.conf").write_text('[network]\nnetwork_backend = "netavark"\n')

    with machine.booted():
        client = machine.run("echo /var/lib/containers/storage/overlay/*/diff/usr/bin/ottla")
        start(machine, flags)
        machine.run(f"echo hello | {client} produce orders --timeout 120s")
        assert "orders" in machine.run("podman exec node kafka-topics --bootstrap-server localhost:9092 --list")
        assert "orders" in machine.run(f"{CURL} 127.0.0.1:8092/api/topics")
        assert "AVRO" in machine.run(f"{CURL} 127.0.0.1:8081/schemas/types")
        stop(machine)

        start(machine, flags)
        assert machine.run(f"{client} consume orders -e --timeout 120s") == "hello"
        stop(machine)

        # podman would give a new volume to the user, and hide the mode of the image's directory.
        start(machine, "--user 1000:0 --image-volume ignore ottla")
        stop(machine)
