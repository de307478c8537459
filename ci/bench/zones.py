"""A cluster whose nodes are as far apart as the zones of a cloud. Clients reach each node without a delay.

Many kernels lack netem, so brokers and controllers reach each other through the relay of zones.c.
"""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import brokers
import emulators
from clusters import Cluster

ROUND_TRIP_MS = 2
RELAY_HOST = "127.0.0.2"


class ClusterInZones(Cluster):
    def __init__(self, directory: str, kinds: list[str], options: dict[str, Any]) -> None:
        self.peer_ports: dict[int, int] = {}
        super().__init__(directory, kinds, options=options)

    def controllers(self) -> dict[int, str]:
        return {node: f"{RELAY_HOST}:{port}" for node, port in self.controller_ports.items()}

    def options_of(self, node: int, home: Path) -> dict[str, Any]:
        taken = {*self.ports.values(), *self.controller_ports.values(), *self.peer_ports.values()}
        port = self.peer_ports.setdefault(node, min(set(brokers.free_ports(len(taken) + 1)) - taken))

        options: dict[str, Any] = super().options_of(node, home)
        clients = f"PLAINTEXT://{self.hosts[node]}:{self.ports[node]}"
        return options | {
            "listeners": f"{options['listeners']},PEERS://{self.hosts[node]}:{port}",
            "advertised.listeners": f"{clients},CONTROLLER://{self.controllers()[node]},PEERS://{RELAY_HOST}:{port}",
            "listener.security.protocol.map": f"{options['listener.security.protocol.map']},PEERS:PLAINTEXT",
            "inter.broker.listener.name": "PEERS",
        }

    def connected(self) -> contextlib.AbstractContextManager[None]:
        return relaying([*self.controller_ports.values(), *self.peer_ports.values()])


@contextlib.contextmanager
def relaying(ports: list[int]) -> Iterator[None]:
    with emulators.start(emulators.built("zones"), ROUND_TRIP_MS * 1000 // 2, *ports) as relay:
        if not (relay.stdout and relay.stdout.readline()):
            raise RuntimeError("the relay between the zones has not started")
        yield
