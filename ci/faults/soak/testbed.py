"""The clusters of the fault matrix. Each node has a network namespace, and file systems in memory.

The process must have network and mount namespaces of its own. All that it makes ends with it.
"""

import contextlib
import functools
import os
import shutil
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import brokers
import kafka_jars
import wire
from binaries import OTTLA
from clusters import random_id

BROKER_IDS = (1, 2, 3)
TWIN_SLOT = 7
CLIENT_PORT = 9092
CONTROLLER_PORT = 9093
DISK_BYTES = 256 << 20
DIES_WITH_US = ("setpriv", "--pdeathsig", "KILL")
NO_RESPONSE = (OSError, wire.Closed)


def run(command: str) -> None:
    subprocess.run(command.split(), check=True)


def host(slot: int) -> str:
    """An address for documentation (RFC 5737), on a bridge that leads nowhere else."""
    return f"192.0.2.{slot}"


def make_network() -> None:
    run("mount -t tmpfs tmpfs /run")
    run("ip link set lo up")
    run("ip link add switch address 02:00:00:00:01:00 up type bridge")
    run(f"ip address add {host(100)}/24 dev switch")

    for slot in range(1, TWIN_SLOT + 1):
        run(f"ip netns add node{slot}")
        run(f"ip link add port{slot} up master switch type veth peer name eth0 netns node{slot}")
        for command in (f"address add {host(slot)}/24 dev eth0", "link set eth0 up", "link set lo up"):
            run(f"ip -n node{slot} {command}")


def has_loop_devices() -> bool:
    """The root of a user namespace may mount none, and does not own `/`."""
    return os.access("/dev/loop-control", os.W_OK) and os.geteuid() == Path("/").stat().st_uid


def kafka_command(archive_option: str, properties: Path) -> list[str]:
    cheap = ["-Xmx384m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData", "-Xlog:disable"]
    logging = f"-Dlog4j2.configurationFile={kafka_jars.RECIPE}/log4j2.properties"
    jars = kafka_jars.classpath("server")
    return ["java", *cheap, archive_option, logging, "-cp", jars, "kafka.Kafka", str(properties)]


@functools.cache
def kafka_template() -> Path:
    """Has a formatted directory and an archive of classes, which save most of what a new node costs."""
    template = Path(kafka_jars.classpath("server").removesuffix("/*") + "-template")
    archive = template / "classes.jsa"
    if archive.exists():
        return template

    class FirstRun(brokers.Kafka):
        def command(self) -> list[str]:
            return kafka_command(f"-XX:ArchiveClassesAtExit={archive}", self.properties)

    shutil.rmtree(template, ignore_errors=True)
    client, controller = brokers.free_ports(2)
    settings = {
        "listeners": f"PLAINTEXT://127.0.0.1:{client},CONTROLLER://127.0.0.1:{controller}",
        "controller.quorum.bootstrap.servers": "",
        "controller.quorum.voters": f"1@127.0.0.1:{controller}",
    }
    kafka: Any = FirstRun(template / "first-run", settings)
    kafka.format_options = []
    try:
        kafka.prepare()
        shutil.copytree(kafka.data, template / "formatted")
        kafka.port = client
        kafka.start().stop()
    finally:
        kafka.discard()
    return template


@dataclass(frozen=True)
class Shape:
    # With none, the brokers are the controllers.
    separate_controllers: int
    # A broker has one disk for the metadata and two for records, instead of one for all.
    has_several_disks: bool
    # All nodes set this option to 0.
    option_off: str | None

    @property
    def voters(self) -> tuple[int, ...]:
        return (4, 5, 6)[: self.separate_controllers] or BROKER_IDS


class Disk:
    """ext4 on a loop device, or tmpfs where there are none."""

    def __init__(self) -> None:
        self.home = Path(tempfile.mkdtemp(prefix="disk-", dir="/run"))
        self.image = self.home / "image"
        self.root = self.home / "root"
        self.data = self.root / "data"
        self.root.mkdir()

        if has_loop_devices():
            run(f"truncate -s {DISK_BYTES} {self.image}")
            run(f"mkfs.ext4 -q -m 0 -b 4096 {self.image}")
            run(f"mount -o loop {self.image} {self.root}")
        else:
            run(f"mount -t tmpfs -o size={DISK_BYTES} tmpfs {self.root}")

    def erase(self) -> None:
        shutil.rmtree(self.data)

    def discard(self) -> None:
        run(f"umount {self.root}")
        shutil.rmtree(self.home)


class Node:
    """`slot` is its place in the network. Only a twin's differs from its id."""

    process: subprocess.Popen[bytes]

    def __init__(self, bed: Testbed, node_id: int, slot: int) -> None:
        self.kind = bed.kind
        self.id = node_id
        self.slot = slot
        self.address = f"{host(slot)}:{CLIENT_PORT}"
        self.log = bed.logs / f"node{slot}.log"
        self.properties = bed.logs / f"node{slot}.properties"
        # The first has the metadata log.
        self.disks = [Disk() for _ in range(3 if bed.shape.has_several_disks and node_id in BROKER_IDS else 1)]

        self.properties.write_text("".join(f"{key}={value}\n" for key, value in self.options(bed.shape).items()))
        self.start()

    def options(self, shape: Shape) -> dict[str, object]:
        """All timeouts keep their defaults, unless the shape turns one off."""
        listeners = {}
        if self.id in BROKER_IDS:
            listeners["broker"] = f"PLAINTEXT://{self.address}"
        if self.id in shape.voters:
            listeners["controller"] = f"CONTROLLER://{host(self.slot)}:{CONTROLLER_PORT}"

        return {
            "node.id": self.id,
            "process.roles": ",".join(listeners),
            "listeners": ",".join(listeners.values()),
            "controller.listener.names": "CONTROLLER",
            "controller.quorum.voters": ",".join(f"{voter}@{host(voter)}:{CONTROLLER_PORT}" for voter in shape.voters),
            "metadata.log.dir": self.disks[0].data,
            "log.dirs": ",".join(str(disk.data) for disk in self.disks[-2:]),
            "offsets.topic.num.partitions": 2,
            "offsets.topic.replication.factor": 3,
            "auto.create.topics.enable": "false",
            "auto.leader.rebalance.enable": "false",
            "group.initial.rebalance.delay.ms": 0,
            "log.cleaner.dedupe.buffer.size": 4 << 20,
            **({shape.option_off: 0} if shape.option_off else {}),
        }

    def start(self) -> None:
        """Formats the disks that are empty. Does not wait."""
        if self.kind == "kafka":
            self.format_for_kafka()
            command = kafka_command(f"-XX:SharedArchiveFile={kafka_template()}/classes.jsa", self.properties)
        else:
            command = [str(OTTLA), "--config", str(self.properties), "--cluster-id", brokers.CLUSTER_ID]

        launcher = ["nsenter", f"--net=/run/netns/node{self.slot}", *DIES_WITH_US]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen([*launcher, *command], stdout=log, stderr=log, cwd=self.log.parent)

    def format_for_kafka(self) -> None:
        for disk in self.disks:
            if disk.data.exists():
                continue

            if disk is self.disks[0]:
                shutil.copytree(kafka_template() / "formatted", disk.data)
            disk.data.mkdir(exist_ok=True)
            owner = f"version=1\ncluster.id={brokers.CLUSTER_ID}\nnode.id={self.id}\ndirectory.id={random_id()}\n"
            (disk.data / "meta.properties").write_text(owner)

    def runs(self) -> bool:
        return self.process.poll() is None

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def ask(self, api: str, version: int, body: dict[str, Any], seconds: float = 15) -> Any:
        with contextlib.closing(wire.Connection(self.address, timeout=seconds)) as connection:
            return connection.ask(api, version, body)

    def discard(self) -> None:
        self.kill()
        for disk in self.disks:
            disk.discard()


class Testbed:
    def __init__(self, kind: str, shape: Shape, logs: Path) -> None:
        self.kind = kind
        self.shape = shape
        self.logs = logs
        shutil.rmtree(logs, ignore_errors=True)
        logs.mkdir(parents=True)

        self.nodes = {node_id: Node(self, node_id, node_id) for node_id in sorted({*BROKER_IDS, *shape.voters})}
        self.address = ",".join(self.nodes[node_id].address for node_id in BROKER_IDS)

    def active_controller(self) -> Node | None:
        asked = {"topics": [{"topic_name": "__cluster_metadata", "partitions": [{"partition_index": 0}]}]}
        topics = self.nodes[1].ask("DescribeQuorum", 0, asked)["topics"]
        return self.nodes.get(topics[0]["partitions"][0]["leader_id"]) if topics else None

    def discard(self) -> None:
        for node in self.nodes.values():
            node.discard()
