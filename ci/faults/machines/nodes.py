"""Ottla's nodes in a guest. Node 1 is the controller and a broker, and node 2 is only a broker."""

import re
import time
from collections.abc import Callable
from typing import Any

import wire
from brokers import CLUSTER_ID
from guest import POLL_SECONDS, WAIT_SECONDS_MAX, Failure, Guest, Patience, Port

LEADER = 1
FOLLOWER = 2
CONTROLLER_ADDRESS = "127.0.0.1:9090"
WAIT_MS_MAX = 1000 * WAIT_SECONDS_MAX

FLAGS = f"--cluster-id {CLUSTER_ID} --log-format plain --http off --shutdown-grace {WAIT_SECONDS_MAX}s"
OPTIONS = {
    "controller.listener.names": "CONTROLLER",
    "controller.quorum.voters": f"{LEADER}@{CONTROLLER_ADDRESS}",
    "log.retention.ms": -1,
    "log.segment.bytes": 1 << 20,
    "log.cleaner.backoff.ms": 500,
    "log.cleaner.min.cleanable.ratio": 0.01,
    "log.cleaner.dedupe.buffer.size": 2 << 20,
    # An emulated node may stand still for a long time, and must not count as failed then.
    "broker.session.timeout.ms": WAIT_MS_MAX,
    "broker.silence.timeout.ms": 0,
    "controller.quorum.fetch.timeout.ms": WAIT_MS_MAX,
    "controller.quorum.request.timeout.ms": WAIT_MS_MAX,
    "log.dir.impaired.ms": 0,
    "replica.lag.time.max.ms": WAIT_MS_MAX,
}


def log_directory(node_id: int) -> str:
    return f"/data/node{node_id}"


class PortConnection(wire.Connection):
    """Kafka's protocol over a serial port, which `relay` joins to a node."""

    def __init__(self, port: Port, watch: Callable[[], None]) -> None:
        self.port = port
        self.watch = watch
        self.correlation_id = 0

    def send_bytes(self, content: bytes) -> None:
        self.port.send(content, self.watch)

    def exactly(self, count: int) -> bytes:
        # The empty frame comes from `relay`.
        if count == 0:
            self.watch()
            raise Failure("a node has closed its connection")
        return self.port.receive(count, self.watch)


class Node:
    """One start of a node. It serves when its connection gives the first answer."""

    def __init__(self, guest: Guest, node_id: int, start: int, watch: Callable[[], None]) -> None:
        self.guest = guest
        self.id = node_id
        self.log_port = guest.log_ports[start]
        self.connection = PortConnection(guest.ports[start], watch)
        self.is_stopping = False
        self.may_fail = False

    def start(self, options: dict[str, Any]) -> None:
        tcp_port = 9090 + self.id
        own_options = {
            "node.id": self.id,
            "log.dirs": log_directory(self.id),
            "process.roles": "broker",
            "listeners": f"PLAINTEXT://127.0.0.1:{tcp_port}",
        }
        if self.id == LEADER:
            own_options["process.roles"] = "broker,controller"
            own_options["listeners"] = f"PLAINTEXT://127.0.0.1:{tcp_port},CONTROLLER://{CONTROLLER_ADDRESS}"

        flags = " ".join(f"-D {key}={value}" for key, value in (OPTIONS | own_options | options).items())
        ottla = f"ottla {FLAGS} {flags}"
        supervised = f"set +e; {ottla} & echo $! >/tmp/pid{self.id}; wait $!; echo exited with $?"
        self.guest.run(f"({supervised}) >{self.log_port.path} 2>&1 &")

        connect = f"until nc 127.0.0.1 {tcp_port} -e relay; do sleep 0.5; done"
        self.guest.run(f"({connect}) 3<>{self.connection.port.path} >/dev/null 2>&1 &")

    def log(self) -> str:
        return self.log_port.file.read_text(errors="replace")

    def exit_code(self) -> int | None:
        found = re.search(r"^exited with (\d+)\n", self.log(), re.MULTILINE)
        return int(found[1]) if found else None

    def check_log(self, excused_error: str | None) -> None:
        if self.may_fail:
            return

        for error in re.findall(r"^\S+ +(ERROR .*)\n", self.log(), re.MULTILINE):
            if not (excused_error and excused_error in error):
                raise Failure(f"node {self.id} logs {error}")

        code = self.exit_code()
        if code is not None and not (self.is_stopping and code == 0):
            raise Failure(f"node {self.id} has exited with {code}")

    def ask(self, api: str, version: int, request: dict[str, Any]) -> dict[str, Any]:
        response: dict[str, Any] = self.connection.ask(api, version, request)
        return response


class Nodes:
    """The nodes of one boot. Each wait for them ends early if one logs an error or exits."""

    def __init__(self, guest: Guest, options: dict[str, Any]) -> None:
        self.guest = guest
        self.options = options
        self.starts: list[Node] = []
        self.running: dict[int, Node] = {}
        # An ERROR line with this text is no failure.
        self.excused_error: str | None = None

    def start(self, node_id: int, options: dict[str, Any] | None = None) -> Node:
        node = Node(self.guest, node_id, len(self.starts), self.watch)
        self.starts.append(node)
        self.running[node_id] = node
        node.start(self.options | (options or {}))
        return node

    def stop(self, node_id: int) -> None:
        node = self.running.pop(node_id)
        node.is_stopping = True
        self.guest.run(f"kill $(cat /tmp/pid{node_id})")
        self.wait_for(f"node {node_id} to stop", lambda: node.exit_code() is not None)
        self.check_logs()

    def check_logs(self) -> None:
        for node in self.starts:
            node.check_log(self.excused_error)

    def watch(self) -> None:
        self.guest.watch()
        self.check_logs()

    def wait_for(self, what: str, condition: Callable[[], bool]) -> None:
        patience = Patience(what, self.watch)
        while not condition():
            patience.check()
            time.sleep(POLL_SECONDS)
