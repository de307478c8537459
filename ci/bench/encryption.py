"""Writes and reads over TLS beside plain text, through two listeners of one node."""

from dataclasses import dataclass
from pathlib import Path
from typing import Any

import brokers
import generator
import pki
from clusters import Cluster
from latency import Figures
from production import named
from scenarios import GB, Measured, Scenario, one_partition

RECORDS = 500_000
RECORD_BYTES = 1024


@dataclass(frozen=True)
class Listener:
    name: str
    address: str
    # The arguments with which the generator reaches the listener.
    arguments: tuple[str, ...] = ()


class ClusterWithTls(Cluster):
    """One node, which also has a listener with TLS. Its clients need no certificate and no login."""

    def __init__(self, directory: str, kinds: list[str], options: dict[str, Any]) -> None:
        assert len(kinds) == 1, "there is only one port for TLS"
        self.authority = pki.make(Path(directory), "CN=authority", is_authority=True)
        super().__init__(directory, kinds, options=options)

    def options_of(self, node: int, home: Path) -> dict[str, Any]:
        taken = {self.ports[node], self.controller_ports[node]}
        port = min(set(brokers.free_ports(len(taken) + 1)) - taken)
        self.tls_address = f"{self.hosts[node]}:{port}"

        options: dict[str, Any] = super().options_of(node, home)
        return options | {
            "listeners": f"{options['listeners']},SSL://{self.tls_address}",
            "listener.security.protocol.map": f"{options['listener.security.protocol.map']},SSL:SSL",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": self.authority.issue("CN=node").pem,
        }

    def listeners(self) -> list[Listener]:
        tls = ("-X", "security.protocol=ssl", "-X", f"ssl.ca.location={self.authority.certificate_file}")
        return [Listener("plain text", self.address), Listener("TLS", self.tls_address, tls)]


def cost(used: Measured, records: int, ms: int) -> Figures:
    size_bytes = records * RECORD_BYTES
    return {"MB/s": size_bytes / ms / 1e3, "CPU-s/GB": used.cpu / size_bytes * GB}


def write_and_read(cluster: ClusterWithTls, scale: float) -> Figures:
    count = int(RECORDS * scale)
    writes: Figures = {}
    reads: Figures = {}

    for listener in cluster.listeners():
        arguments = ["-p", 0, *listener.arguments]
        with Measured(cluster) as used:
            records, ms = generator.produce(listener, "load", count, RECORD_BYTES, "-a", -1, "-X", "linger.ms=5", *arguments)
        writes |= named(f"write, {listener.name}", cost(used, records, ms))

        # A negative offset counts from the end of the log, so the reader gets the records that were just written.
        with Measured(cluster) as used:
            records, ms = generator.consume(listener, "load", count, "-o", -count, *arguments)
        reads |= named(f"read, {listener.name}", cost(used, records, ms))

    return writes | reads


SCENARIOS = [
    Scenario(
        "19",
        "TLS beside plain text: write and read 1 KB",
        write_and_read,
        prepare=one_partition,
        warm_up_seconds=10,
        has_tls=True,
        note=f"One client writes {RECORDS:,} records into one partition, and then reads them from the page cache.",
    )
]
