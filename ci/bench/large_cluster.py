"""What a cluster of 200 brokers and 200,000 partitions costs. Exits with 1 if a target is missed.

The controller and one broker are real. This script simulates the brokers that have the partitions: they register and
send heartbeats, and store nothing. Each advertises a relay to the real broker, which so answers commands for it.
The console checks which node answers at an address, so it calls them down.
"""

import argparse
import asyncio
import contextlib
import multiprocessing
import resource
import select
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import Any

import batches
import brokers
import machine
import wire
from clusters import OttlaNode, ask, leaders, wait_until
from commands import ottla, rows
from mirrors import Mirror

CONTROLLER = 1
BROKER = 2
FIRST_SIMULATED = 101
API_VERSIONS = 18
IDENTITY_SINCE = 5
PARTITIONS_PER_TOPIC = 10
TOPICS_PER_REQUEST = 500
# No wait is expected to come near it. It only ends a run that would hang.
SECONDS_MAX = 600

# A broker asks its peers twice a second, once it has had no controller for two seconds.
OUTAGE_SECONDS = 6
OUTAGE_ROUNDS = 2 * (OUTAGE_SECONDS - 2)

CLIENTS = 60
CLIENT_BYTES_PER_SECOND = 256 << 10
CLIENT_SECONDS = 10
MIRROR_SECONDS = 10

FIRST_HEARTBEATS = "The first heartbeats of all brokers, CPU s of a new controller"
OUTAGE_ROUND = "A round without a controller, CPU s of a broker"
SLOWEST_WRITE = f"The slowest write beside {CLIENTS} clients that ask for all topics, ms"
CLIENTS_MEMORY = "The growth of the broker's memory beside them, MiB"
HEALTH = "`ottla cluster health`, CPU s"
# The memory is the default of `queued.max.request.bytes`.
TARGETS = {FIRST_HEARTBEATS: 0.5, OUTAGE_ROUND: 0.1, SLOWEST_WRITE: 50, CLIENTS_MEMORY: 256, HEALTH: 2}

Figures = dict[str, float]


class ControllerNode(OttlaNode):
    """It has no listener for clients, so it serves when it describes the quorum."""

    def start(self) -> ControllerNode:
        self.prepare()
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(self.command(), stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        wait_until(self.leads, SECONDS_MAX)
        return self

    def leads(self) -> bool:
        assert self.runs(), self.log_tail()
        topics = [{"topic_name": "__cluster_metadata", "partitions": [{"partition_index": 0}]}]
        try:
            described = ask(self, "DescribeQuorum", 1, {"topics": topics})
        except (OSError, wire.Closed):
            return False
        return [topic["partitions"][0]["error_code"] for topic in described["topics"]] == [0]


def for_real_broker(request: bytes) -> bytes:
    """A command names the node that it expects in the last field of its ApiVersions. Nodes are not deceived."""
    api, version = struct.unpack_from(">hh", request)
    is_from_command = request[10:].startswith(b"ottla")
    if api != API_VERSIONS or version < IDENTITY_SINCE or not is_from_command:
        return request
    return request[:-5] + struct.pack(">i", BROKER) + request[-1:]


async def relay(listeners: list[socket.socket], host: str, port: int) -> None:
    async def copy(source: asyncio.StreamReader, target: asyncio.StreamWriter, has_requests: bool) -> None:
        with contextlib.closing(target), contextlib.suppress(asyncio.IncompleteReadError, OSError):
            while True:
                length = await source.readexactly(4)
                frame = await source.readexactly(int.from_bytes(length))
                target.write(length + (for_real_broker(frame) if has_requests else frame))

    async def serve(from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        with contextlib.closing(to_client), contextlib.suppress(OSError):
            from_broker, to_broker = await asyncio.open_connection(host, port)
            await asyncio.gather(copy(from_client, to_broker, True), copy(from_broker, to_client, False))

    servers = [await asyncio.start_server(serve, sock=listener) for listener in listeners]
    await asyncio.gather(*(server.serve_forever() for server in servers))


@dataclass
class SimulatedBroker:
    id: int
    epoch: int
    connection: wire.Connection


class LargeCluster:
    def __init__(self, directory: Path, topics: int) -> None:
        self.directory = directory
        self.topics = [f"events-{number:06}" for number in range(topics)]
        self.simulated: list[SimulatedBroker] = []
        self.relays: multiprocessing.Process | None = None

        self.controller = ControllerNode(directory / "controller")
        self.broker = OttlaNode(directory / "broker")
        self.controller.port, self.broker.port = brokers.free_ports(2)

        # The simulated brokers send heartbeats only where a measurement needs them.
        controller = {"listeners": f"CONTROLLER://{self.controller.address}", "broker.session.timeout.ms": 86_400_000}
        self.configure(self.controller, {"node.id": CONTROLLER, "process.roles": "controller", **controller})
        broker = {"listeners": f"PLAINTEXT://{self.broker.address}"}
        self.configure(self.broker, {"node.id": BROKER, "process.roles": "broker", **broker})

    def configure(self, node: OttlaNode, own: dict[str, Any]) -> None:
        options = {
            "controller.quorum.voters": f"{CONTROLLER}@{self.controller.address}",
            "controller.listener.names": "CONTROLLER",
            "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT",
            "log.dirs": node.data,
            "min.insync.replicas": 1,
            **own,
        }
        lines = [f"{key}={value}\n" for key, value in options.items()]
        (node.directory / "server.properties").write_text("".join(lines))

    def start(self, simulated_brokers: int) -> None:
        listeners = [socket.create_server((self.broker.host, 0)) for _ in range(simulated_brokers)]
        relaying = (listeners, self.broker.host, self.broker.port)
        self.relays = multiprocessing.Process(target=lambda: asyncio.run(relay(*relaying)), daemon=True)
        self.relays.start()

        self.controller.start()
        self.wait_for_term()
        for node, listener in enumerate(listeners, FIRST_SIMULATED):
            with listener:
                self.simulated.append(self.register(node, listener.getsockname()[1]))
        self.beat()

        # The real broker has not registered yet, so it gets none of these partitions.
        shape = {"num_partitions": PARTITIONS_PER_TOPIC, "replication_factor": 3}
        for first in range(0, len(self.topics), TOPICS_PER_REQUEST):
            self.create([{"name": name, **shape} for name in self.topics[first : first + TOPICS_PER_REQUEST]])

        self.broker.start()
        places = [{"partition_index": 0, "broker_ids": [BROKER]}]
        shape_of_own: dict[str, Any] = {"num_partitions": -1, "replication_factor": -1, "assignments": places}
        self.create([{"name": name, **shape_of_own} for name in ("live", "__consumer_offsets")])
        wait_until(lambda: leaders(self.broker, "live") == {0: BROKER}, SECONDS_MAX)

    def connect(self) -> wire.Connection:
        return wire.Connection(self.controller.address, SECONDS_MAX)

    def ask_controller(self, api: str, version: int, body: dict[str, Any]) -> Any:
        with contextlib.closing(self.connect()) as connection:
            return connection.ask(api, version, body)

    def wait_for_term(self) -> None:
        """The leader of the quorum decides nothing until it has read its log."""
        body = {"timeout_ms": 1000 * SECONDS_MAX, "topics": []}
        wait_until(lambda: self.ask_controller("ListPartitionReassignments", 0, body)["error_code"] == 0, SECONDS_MAX)

    def register(self, node: int, port: int) -> SimulatedBroker:
        connection = self.connect()
        software = {"client_software_name": "bench", "client_software_version": "1"}
        features = [
            {"name": name, "min_supported_version": least, "max_supported_version": most}
            for name, least, most in map(dict.values, connection.ask("ApiVersions", 4, software)["supported_features"])
        ]

        listener = {"name": "PLAINTEXT", "host": self.broker.host, "port": port}
        identity = {"broker_id": node, "cluster_id": brokers.CLUSTER_ID, "incarnation_id": uuid.uuid4()}
        body = {**identity, "listeners": [listener], "features": features, "rack": None, "log_dirs": [uuid.uuid4()]}
        registered = connection.ask("BrokerRegistration", 3, body)
        assert registered["error_code"] == 0, registered
        return SimulatedBroker(node, registered["broker_epoch"], connection)

    def create(self, topics: list[dict[str, Any]]) -> None:
        created = self.ask_controller("CreateTopics", 4, {"topics": topics, "timeout_ms": 1000 * SECONDS_MAX})
        assert not any(topic["error_code"] for topic in created["topics"]), created["topics"][0]

    def beat(self) -> None:
        """One heartbeat of each simulated broker, all at once."""
        for broker in self.simulated:
            body = {"broker_id": broker.id, "broker_epoch": broker.epoch, "current_metadata_offset": 1 << 60}
            broker.connection.send("BrokerHeartbeat", 0, body)

        for broker in self.simulated:
            _, answer = broker.connection.receive("BrokerHeartbeat", 0)
            assert answer["error_code"] == 0 and not answer["is_fenced"], answer

    def wait_for_rest(self) -> None:
        def is_at_rest() -> bool:
            before = self.controller.cpu_seconds() + self.broker.cpu_seconds()
            time.sleep(1)
            return bool(self.controller.cpu_seconds() + self.broker.cpu_seconds() < before + 0.05)

        wait_until(is_at_rest, SECONDS_MAX)


def failover(cluster: LargeCluster) -> Figures:
    cluster.controller.kill()
    cluster.controller.start()
    cluster.wait_for_term()
    for broker in cluster.simulated:
        broker.connection.close()
        broker.connection = cluster.connect()

    before = cluster.controller.cpu_seconds()
    cluster.beat()
    return {FIRST_HEARTBEATS: cluster.controller.cpu_seconds() - before}


def outage(cluster: LargeCluster) -> Figures:
    before = cluster.broker.cpu_seconds()
    cluster.controller.process.send_signal(signal.SIGSTOP)
    time.sleep(OUTAGE_SECONDS)
    spent = cluster.broker.cpu_seconds() - before

    cluster.controller.process.send_signal(signal.SIGCONT)
    cluster.wait_for_term()
    return {OUTAGE_ROUND: spent / OUTAGE_ROUNDS}


def read_all_topics_slowly(port: int) -> None:
    """Each client has an address of its own, so the broker does not take them for one peer."""
    header = wire.request_header(wire.APIS["Metadata"].key, 12, 1, "bench", True)
    request = header + wire.encode("Metadata", 12, {"topics": None})
    sources = [(f"127.0.1.{number + 1}", 0) for number in range(CLIENTS)]
    clients = [socket.create_connection(("127.0.0.1", port), source_address=source) for source in sources]
    for client in clients:
        client.sendall(struct.pack(">i", len(request)) + request)

    while True:
        for client in clients:
            # The broker may disconnect a slow reader while others wait for its memory.
            with contextlib.suppress(BlockingIOError, ConnectionError):
                client.recv(CLIENT_BYTES_PER_SECOND // 4, socket.MSG_DONTWAIT)
        time.sleep(1 / 4)


def all_topics(cluster: LargeCluster) -> Figures:
    broker = cluster.broker
    producer = wire.Connection(broker.address, SECONDS_MAX)
    topics = [{"name": "live", "partition_data": [{"index": 0, "records": batches.batch()}]}]

    def write() -> float:
        began = time.monotonic()
        written = producer.ask("Produce", 9, {"acks": -1, "timeout_ms": 1000 * SECONDS_MAX, "topic_data": topics})
        assert written["responses"][0]["partition_responses"][0]["error_code"] == 0, written
        return time.monotonic() - began

    def slowest_write_ms() -> float:
        deadline = time.monotonic() + CLIENT_SECONDS
        slowest = 0.0
        while time.monotonic() < deadline:
            slowest = max(slowest, write())
            time.sleep(0.01)
        return 1000 * slowest

    # The first write also opens the files of the partition.
    write()
    alone_ms = slowest_write_ms()

    # This sets the peak of the memory back to its present size.
    Path(f"/proc/{broker.process.pid}/clear_refs").write_text("5")
    before_mib = broker.memory_mib()
    clients = multiprocessing.Process(target=read_all_topics_slowly, args=(broker.port,), daemon=True)
    clients.start()
    beside_ms = slowest_write_ms()

    assert clients.is_alive(), "the clients have asked"
    clients.kill()
    clients.join()
    producer.close()
    grown_mib = broker.memory_mib("VmHWM") - before_mib
    return {"The slowest write alone, ms": alone_ms, SLOWEST_WRITE: beside_ms, CLIENTS_MEMORY: grown_mib}


def command_cpu_seconds(cluster: LargeCluster, command: str) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    ottla(cluster.broker, *command.split())
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def health(cluster: LargeCluster) -> Figures:
    return {HEALTH: command_cpu_seconds(cluster, "cluster health")}


def plans(cluster: LargeCluster) -> Figures:
    commands = ["cluster balance --dry-run", f"cluster decommission {FIRST_SIMULATED} --dry-run"]
    return {f"`ottla {command}`, CPU s": command_cpu_seconds(cluster, command) for command in commands}


def mirror(cluster: LargeCluster) -> Figures:
    """A pattern makes the mirror read all topics of its source. Only one of them has a real leader."""
    ottla(cluster.broker, "produce", "live", stdin="record\n" * 1000)
    offsets = rows(cluster.broker, "topic", "offsets", "live")

    copy = brokers.Ottla(tempfile.mkdtemp(dir=cluster.directory)).start()
    running = Mirror(copy.directory, cluster.broker.address, copy.address).start("liv*")
    assert running.process
    try:
        running.wait_until("the copy", lambda: rows(copy, "topic", "offsets", "live", code=None) == offsets)
        running.ask("verify", "live")

        before = cpu_seconds_of(running.process.pid)
        time.sleep(MIRROR_SECONDS)
        spent = cpu_seconds_of(running.process.pid) - before
        return {"`ottla mirror` of one idle topic by a pattern, % of a core": 100 * spent / MIRROR_SECONDS}
    finally:
        running.process.kill()
        running.process.wait()
        copy.discard()


def cpu_seconds_of(pid: int) -> float:
    user_ticks, system_ticks = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return float((int(user_ticks) + int(system_ticks)) / brokers.TICKS_PER_SECOND)


def reassign_all(cluster: LargeCluster, replicas: list[int] | None) -> list[wire.Connection]:
    """Sends as many requests at once as the limit of one needs. None takes the moves back."""
    partitions = [{"partition_index": index, "replicas": replicas} for index in range(PARTITIONS_PER_TOPIC)]
    key = wire.APIS["AlterPartitionReassignments"].key
    frames = []
    for first in range(0, len(cluster.topics), TOPICS_PER_REQUEST):
        topics = [{"name": name, "partitions": partitions} for name in cluster.topics[first : first + TOPICS_PER_REQUEST]]
        body = wire.encode("AlterPartitionReassignments", 0, {"timeout_ms": 1000 * SECONDS_MAX, "topics": topics})
        frames.append(wire.request_header(key, 0, 1, "bench", True) + body)

    connections = [cluster.connect() for _ in frames]
    for connection, frame in zip(connections, frames, strict=True):
        connection.send_frame(frame)
    return connections


def large_decisions(cluster: LargeCluster) -> Figures:
    longest_work = 0.0
    longest_wait = 0.0

    for replicas in ([broker.id for broker in cluster.simulated[:3]], None):
        connections = reassign_all(cluster, replicas)
        sockets = [connection.socket for connection in connections]
        sent_at = time.monotonic()

        while len(select.select(sockets, [], [], 0)[0]) < len(sockets):
            time.sleep(0.1)
            began = time.monotonic()
            cluster.beat()
            longest_wait = max(longest_wait, time.monotonic() - began)
        longest_work = max(longest_work, time.monotonic() - sent_at)

        for connection in connections:
            _, answer = connection.receive("AlterPartitionReassignments", 0)
            assert answer["error_code"] == 0, answer["error_message"]
            connection.close()

    return {
        "The requests that move all partitions, ms": 1000 * longest_work,
        "The slowest heartbeat meanwhile, ms": 1000 * longest_wait,
    }


# The last part changes the partitions.
PARTS: list[Callable[[LargeCluster], Figures]] = [failover, outage, all_topics, health, plans, mirror, large_decisions]


def report(runs: list[Figures]) -> bool:
    """Returns whether all runs have met their targets."""
    is_met = True
    for name in runs[0]:
        values = [figures[name] for figures in runs]
        target = TARGETS.get(name)
        is_met &= target is None or max(values) <= target

        cells = [f"{value:,.{0 if value >= 10 else 3}f}" for value in (median(values), min(values), max(values))]
        print(f"| {name} | {' | '.join(cells)} | {target or ''} |", flush=True)
    return is_met


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", action="append", choices=[part.__name__ for part in PARTS])
    parser.add_argument("--brokers", type=int, default=200)
    parser.add_argument("--topics", type=int, default=20_000, help=f"each has {PARTITIONS_PER_TOPIC} partitions")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--force", action="store_true", help="measure although the machine is busy")
    arguments = parser.parse_args()
    machine.wait_until_quiet(arguments.force)

    is_met = True
    with tempfile.TemporaryDirectory() as directory:
        cluster = LargeCluster(Path(directory), arguments.topics)
        try:
            cluster.start(arguments.brokers)
            print("| | Median | Least | Most | Target |\n|---|---|---|---|---|")
            for part in PARTS:
                if arguments.only and part.__name__ not in arguments.only:
                    continue

                runs = []
                for _ in range(arguments.runs):
                    cluster.wait_for_rest()
                    runs.append(part(cluster))
                is_met &= report(runs)
        finally:
            cluster.broker.discard()
            cluster.controller.discard()
            if cluster.relays:
                cluster.relays.kill()

    sys.exit(0 if is_met else 1)


if __name__ == "__main__":
    main()
