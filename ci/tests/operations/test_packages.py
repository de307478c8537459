"""What deploy/ ships. No service manager and no container runs here: their commands and variables start processes."""

import json
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
from pathlib import Path

import brokers
import pytest
import yaml
from clusters import wait_until
from commands import BINARY, get
from pods import image_variables

DEPLOY = brokers.ROOT / "deploy"


def run(*command, **options):
    done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=150, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def next_state(manager):
    """The next notification that is no line of status."""
    while (message := manager.recv(4096)).startswith(b"STATUS="):
        pass
    return message.strip()


def variables_of_unit(text):
    files = [Path(name) for name in re.findall("^EnvironmentFile=-(.*)", text, re.MULTILINE)]
    return dict(line.split("=", 1) for file in files if file.exists() for line in file.read_text().splitlines())


@pytest.fixture
def start():
    started = []

    def start_one(command, variables, log):
        with open(log, "ab") as file:
            started.append(subprocess.Popen(command, env=variables, stdout=file, stderr=file))
        return started[-1]

    yield start_one
    for process in started:
        process.kill()
        process.wait()


@pytest.mark.skipif(os.getuid() != 0, reason="dpkg and useradd need root")
def test_the_deb_installs_and_its_service_serves_reloads_and_stops(tmp_path, start):
    package = run(DEPLOY / "deb/build", env={**os.environ, "OTTLA": BINARY}).strip()
    assert "libc6" in run("dpkg-deb", "--field", package, "Depends")
    root = tmp_path / "root"
    for directory in ("etc", "var/lib/dpkg"):
        (root / directory).mkdir(parents=True)
    for name in ("passwd", "group"):
        (root / "etc" / name).write_text("root:x:0:0::/root:/bin/sh\n" if name == "passwd" else "root:x:0:\n")
    # Slim images tell dpkg to leave out manual pages.
    dpkg = ["dpkg", f"--root={root}", "--force-script-chrootless", "--force-depends", "--path-include=*", f"--log={tmp_path}/dpkg.log"]
    run(*dpkg, "--install", package)
    user = re.search(r"^ottla:.:(\d+):(\d+)", (root / "etc/passwd").read_text(), re.MULTILINE)
    config, data, unit = root / "etc/ottla/server.properties", root / "var/lib/ottla", root / "usr/lib/systemd/system/ottla.service"
    assert (data.stat().st_uid, config.stat().st_gid, config.stat().st_mode & 0o777) == (int(user[1]), int(user[2]), 0o640)
    assert "under" in run("zcat", root / "usr/share/man/man1/ottla-topic-describe.1.gz")
    completion = f"source {root}/usr/share/bash-completion/completions/ottla; COMP_WORDS=(ottla cluster hea); COMP_CWORD=2; _ottla ottla hea cluster; echo $COMPREPLY"
    assert run("bash", "-c", completion) == "health\n"

    text = unit.read_text().replace("/usr/bin/", f"{root}/usr/bin/").replace("/etc/", f"{root}/etc/")
    (tmp_path / "ottla.service").write_text(text)
    verified = subprocess.run(["systemd-analyze", "verify", "--man=no", tmp_path / "ottla.service"], check=False, capture_output=True, text=True)
    assert "ottla.service" not in verified.stderr
    run("systemd-analyze", "security", "--offline=true", "--threshold=20", tmp_path / "ottla.service")

    port, http = brokers.free_ports(2)
    config.write_text(config.read_text().replace("/var/lib/ottla", str(data)).replace("9092", str(port)).replace("8092", str(http)))
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.settimeout(60)
        command = shlex.split(re.search("^ExecStart=(.*)", text, re.MULTILINE)[1])
        node = start(command, {"NOTIFY_SOCKET": str(tmp_path / "notify"), **variables_of_unit(text)}, tmp_path / "log")
        assert next_state(manager) == b"READY=1"
        run(*shlex.split(re.search(r"^ExecStartPost=\+(.*)", text, re.MULTILINE)[1]))
        tools, address = root / "usr/lib/ottla/bin", ["--bootstrap-server", f"localhost:{port}", "--topic", "orders"]
        run(tools / "kafka-console-producer", *address, input="hello\n")
        assert run(tools / "kafka-console-consumer.sh", *address, "--from-beginning", "--max-messages", "1") == "hello\n"

        config.write_text(config.read_text() + "message.max.bytes=2000\nnum.partitions=5\n")
        node.send_signal(signal.SIGHUP)
        shown = [command[0], "config", "get", "--broker", "1", "message.max.bytes", "num.partitions", "--json", *address[:2]]
        wait_until(lambda: [json.loads(line)["value"] for line in run(*shown).splitlines()] == ["2000", "1"])
        wait_until(lambda: all(key in (tmp_path / "log").read_text() for key in ("message.max.bytes", "num.partitions")))
        node.terminate()
        assert next_state(manager) == b"STOPPING=1" and node.wait(60) == 0

    # The volume is missing at a later start, also after an upgrade, and the cluster id is still set.
    data.rename(tmp_path / "volume")
    run(*dpkg, "--install", package)
    (root / "etc/default").mkdir(exist_ok=True)
    (root / "etc/default/ottla").write_text(f"OTTLA_CLUSTER_ID={brokers.CLUSTER_ID}\n")
    assert start(command, variables_of_unit(text), tmp_path / "log").wait(60) == 65 and not data.exists()
    (tmp_path / "volume").rename(data)

    run(*dpkg, "--purge", "ottla")
    assert (data / "orders-0").exists() and not (root / "usr/bin/ottla").exists()


class Containers:
    """Each container is an address of the loopback network, and a directory."""

    def __init__(self, names, directory, start):
        self.hosts = {name: f"127.0.1.{11 + number}" for number, name in enumerate(names)}
        self.directory, self.start_process, self.variables = directory, start, {}
        (directory / "bin").mkdir()
        (directory / "bin/ottla").symlink_to(os.path.realpath(BINARY))

    def start(self, name, variables, published=()):
        def local(value):
            for old, new in [*published, *self.hosts.items(), ("0.0.0.0", self.hosts[name]), ("/var/lib/ottla", f"{self.directory}/{name}")]:
                value = value.replace(old, new)
            return value

        own = {key: local(value) for key, value in {**image_variables(), **variables}.items()}
        self.variables[name] = {**own, "PATH": f"{self.directory}/bin:{os.environ['PATH']}"}
        return self.start_process([BINARY, "--strict-config"], self.variables[name], self.directory / f"{name}.log")

    def execute(self, name, *command, **options):
        """There `localhost` is the container."""
        return run(*command, env={**self.variables[name], "OTTLA_BROKERS": self.hosts[name]}, **options)

    def check_three_copies(self, name, address):
        self.execute(name, "ottla", "cluster", "health", "--wait", "60s")
        wait_until(lambda: all(get(f"http://{host}:8092/readyz")[0] == 200 for host in self.hosts.values()))
        self.execute(name, "ottla", "produce", "orders", "-b", address, input="hello\n")
        assert self.execute(name, "ottla", "consume", "orders", "-g", "demo", "-c", "1", "-b", address) == "hello\n"
        assert len(json.loads(self.execute(name, "ottla", "topic", "describe", "orders", "--json"))["isr"]) == 3


def test_the_variables_of_the_image_start_one_node(tmp_path, start):
    containers = Containers(["only"], tmp_path, start)
    containers.start("only", {})
    containers.execute("only", "ottla", "cluster", "health", "--wait", "60s")
    assert get(f"http://{containers.hosts['only']}:8092/readyz")[0] == 200 and (tmp_path / "only/meta.properties").exists()


def test_the_image_links_kafkas_tools(tmp_path):
    (tmp_path / "ottla").symlink_to(os.path.realpath(BINARY))
    steps = re.findall(r"^RUN (for tool.*?done|mkdir /opt/kafka.*?)$", (DEPLOY / "Containerfile").read_text(), re.MULTILINE | re.DOTALL)
    run("sh", "-ec", re.sub("/usr/bin|/opt", str(tmp_path), "\n".join(steps)))

    tools = list(tmp_path.glob("kafka/bin/kafka-*"))
    assert len(tools) == 24
    for tool in tools:
        assert tool.stem in run(tool, "--help")


def test_the_variables_of_kafkas_images_replace_those_of_ours(tmp_path, start):
    """As in the compose files of Kafka's examples: a listener for the host, one for the network, and another directory."""
    containers = Containers(["only"], tmp_path, start)
    variables = {
        "KAFKA_NODE_ID": "1",
        "KAFKA_PROCESS_ROLES": "broker,controller",
        "KAFKA_LISTENERS": "CONTROLLER://only:29093,PLAINTEXT_HOST://only:9092,PLAINTEXT://only:19092",
        "KAFKA_ADVERTISED_LISTENERS": "PLAINTEXT_HOST://only:9092,PLAINTEXT://only:19092",
        "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,PLAINTEXT_HOST:PLAINTEXT",
        "KAFKA_CONTROLLER_QUORUM_VOTERS": "1@only:29093",
        "KAFKA_LOG_DIRS": f"{tmp_path}/logs",
    }
    containers.start("only", variables)
    containers.execute("only", "ottla", "cluster", "health", "--wait", "60s")
    assert (tmp_path / "logs/meta.properties").exists() and not (tmp_path / "only").exists()


def test_the_image_reads_a_file_where_that_of_kafka_does(tmp_path, start):
    (tmp_path / "server.properties").write_text(f"log.dirs={tmp_path}/logs\n")
    containers = Containers(["only"], tmp_path, start)
    containers.start("only", {}, [("/mnt/shared/config", str(tmp_path))])
    containers.execute("only", "ottla", "cluster", "health", "--wait", "60s")
    assert (tmp_path / "logs/meta.properties").exists()


def test_the_compose_file_makes_a_cluster(tmp_path, start):
    services = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]
    assert sum("build" in service for service in services.values()) == 1
    containers = Containers(services, tmp_path, start)
    for name, service in services.items():
        ports = [entry.split(":")[1:] for entry in service["ports"]]
        containers.start(name, service["environment"], [(f"localhost:{outer}", f"{name}:{inner}") for outer, inner in ports])
    containers.check_three_copies("ottla-1", containers.hosts["ottla-2"] + ":9094")
    containers.execute("ottla-3", *services["ottla-3"]["healthcheck"]["test"][1:-2])
    assert get(f"http://{containers.hosts['ottla-3']}:8081/schemas/types")[0] == 200
    if shutil.which("docker") and subprocess.run(["docker", "compose", "version"], check=False, capture_output=True).returncode == 0:
        run("docker", "compose", "-f", DEPLOY / "compose.yaml", "config", "--quiet")
