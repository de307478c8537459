"""Measures the bounds of docs/limits.md: what one misbehaving user, or peers without a login, cost a secured node.

Each scenario starts a node of its own on loopback. A node that grows beyond the cap is killed, and fails the run.
"""

import argparse
import contextlib
import gzip
import http.client
import multiprocessing
import os
import resource
import socket
import ssl
import struct
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import batches
import wire
from clusters import wait_until
from console_api import HTTP, Api
from logins import Peer, tls_context
from secure import ALL, TOPIC, SecureCluster, acl
from verdicts import Timing, check_alive

GROWTH_MIB_MAX = 256
SLOWER_MAX = 2
WAITING_PEERS = 4000
# Before a login a peer is its address, so the neighbour must have another one.
STRANGER = "127.0.0.2"

# One act of a scenario. It is repeated for as long as the scenario lasts.
Act = Callable[[], object]


def write(topic: str, *records: bytes) -> dict[str, Any]:
    topics = [{"name": topic, "partition_data": [{"index": 0, "records": batch}]} for batch in records]
    return {"acks": -1, "timeout_ms": 30_000, "topic_data": topics}


def framed(request: bytes) -> bytes:
    return struct.pack(">i", len(request)) + request


def repeated(cluster: SecureCluster, api: str, version: int, body: dict[str, Any]) -> Act:
    flexible = version >= wire.APIS[api].flexible
    header = wire.request_header(wire.APIS[api].key, version, 1, "a", flexible)
    frame = framed(header + wire.encode(api, version, body))

    def act() -> None:
        with contextlib.closing(cluster.login("bob")) as peer:
            peer.send_bytes(frame)
            peer.receive_frame()

    return act


def compressed(value_bytes: int, headers: int = 0) -> bytes:
    record = batches.record(0, bytes(value_bytes), headers=[(b"", b"")] * headers)
    return bytes(batches.batch(body=gzip.compress(record), attributes=batches.GZIP))


def patterns(cluster: SecureCluster) -> Act:
    return repeated(cluster, "ListTransactions", 2, {"transactional_id_pattern": "(?i)" + r"\p{Any}" * 4})


def denied_topics(cluster: SecureCluster) -> Act:
    return repeated(cluster, "Metadata", 1, {"topics": [{"name": f"t{number}"} for number in range(200_000)]})


def large_batches(cluster: SecureCluster) -> Act:
    return repeated(cluster, "Produce", 9, write("bobs", compressed(100 << 20)))


def many_batches(cluster: SecureCluster) -> Act:
    return repeated(cluster, "Produce", 9, write("bobs", *[compressed(900_000)] * 500))


def large_requests(cluster: SecureCluster) -> Act:
    return repeated(cluster, "Produce", 9, write("bobs", bytes(95 << 20)))


def cheap_requests(cluster: SecureCluster) -> Act:
    """Thousands at once, without a wait for their responses."""
    frame = wire.request_header(3, 1, 1, "a", False) + wire.encode("Metadata", 1, {"topics": [{"name": "bobs"}]})
    frames = framed(frame) * 2000

    def act() -> None:
        with contextlib.closing(cluster.login("bob")) as peer:
            peer.send_bytes(frames)
            peer.exactly((4 + len(peer.receive_frame())) * 1999)

    return act


def lookups(cluster: SecureCluster) -> Act:
    cluster.login("bob").ask("Produce", 9, write("bobs", compressed(50 << 20)))
    topics = [{"name": "bobs", "partitions": [{"partition_index": 0, "timestamp": 1}]}]
    return repeated(cluster, "ListOffsets", 5, {"replica_id": -1, "topics": topics})


def downloads(cluster: SecureCluster) -> Act:
    cluster.login("bob").ask("Produce", 9, write("bobs", compressed(15 << 20), compressed(0, 100_000)))
    api = Api(cluster.nodes[1]).log_in("bob")

    def act() -> None:
        response = api.open("GET", "/api/export?topic=bobs&from=start&format=jsonl")
        while response.read(1 << 20):
            time.sleep(0.01)
        time.sleep(0.1)

    return act


def console_logins(cluster: SecureCluster) -> Act:
    api = Api(cluster.nodes[1])

    def act() -> None:
        api.open("POST", "/api/session", {"user": "admin", "password": "wrong"}).read()
        time.sleep(0.2)

    return act


def waiting(port: int, first_bytes: bytes) -> Act:
    """Each act adds a peer that sends these bytes and stays."""
    peers: list[socket.socket] = []

    def act() -> None:
        if len(peers) >= WAITING_PEERS:
            time.sleep(0.002)
            peers.pop(0).close()
        peers.append(socket.create_connection(("127.0.0.1", port), source_address=(STRANGER, 0)))
        peers[-1].sendall(first_bytes)

    return act


def large_frames(cluster: SecureCluster) -> Act:
    body = wire.encode("ApiVersions", 3, {"client_software_name": "a", "client_software_version": "1"})
    frame = wire.request_header(18, 3, 1, "a", True) + body + bytes(500_000)
    return waiting(cluster.listeners[1]["SASL"], framed(frame))


def handshakes(cluster: SecureCluster) -> Act:
    hello = ssl.MemoryBIO()
    client = tls_context(cluster.authority.certificate_file).wrap_bio(ssl.MemoryBIO(), hello, False, "localhost")
    with contextlib.suppress(ssl.SSLWantReadError):
        client.do_handshake()
    unfinished_record = b"\x17\3\3\x40\0" + bytes(16_000)
    return waiting(cluster.listeners[1]["BOTH"], hello.read() + unfinished_record)


def http_bodies(cluster: SecureCluster) -> Act:
    head = b"POST /api/session HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2000000\r\n\r\n"
    return waiting(Api(cluster.nodes[1]).url.port or 0, head + bytes(60_000))


# With the number of threads that repeat the act.
SCENARIOS = {
    patterns: 32,
    denied_topics: 32,
    large_batches: 32,
    many_batches: 32,
    large_requests: 32,
    cheap_requests: 32,
    lookups: 32,
    downloads: 8,
    console_logins: 160,
    large_frames: 1,
    handshakes: 1,
    http_bodies: 1,
}


def misbehave(act: Act, threads: int, count: Any) -> None:
    def repeat() -> None:
        while True:
            with contextlib.suppress(OSError, wire.Closed, http.client.HTTPException):
                act()
                count.value += 1

    # Real peers have cores of their own.
    os.nice(5)
    for _ in range(threads - 1):
        threading.Thread(target=repeat, daemon=True).start()
    repeat()


@dataclass
class Neighbour:
    """Another user, who writes, logs in and lists groups, and a probe of the node's health."""

    cluster: SecureCluster
    peer: Peer
    cap_mib: float

    def p99_ms(self, seconds: float, is_done: Callable[[], bool] = lambda: True) -> float:
        request = write("alices", batches.batch([bytes(100)]))
        taken: list[float] = []
        end = time.monotonic() + seconds
        while time.monotonic() < end or not is_done():
            assert time.monotonic() < end + 120, "the scenario does not get going"
            began = time.monotonic()
            answer = self.peer.ask("Produce", 9, request)
            taken.append(time.monotonic() - began)
            assert answer["responses"][0]["partition_responses"][0]["error_code"] == 0, answer
            assert self.cluster.memory_mib("VmHWM") <= self.cap_mib, f"it has grown by more than {GROWTH_MIB_MAX} MiB"
            if len(taken) % 50 == 1:
                self.probe()
            time.sleep(0.005)
        return sorted(taken)[len(taken) * 99 // 100] * 1000

    def probe(self) -> None:
        assert Api(self.cluster.nodes[1]).open("GET", "/livez").status == 200
        with contextlib.closing(self.cluster.connect()) as peer:
            assert peer.bearer(self.cluster.issuer.token("alice"))["error_code"] == 0
            assert peer.ask("ListGroups", 0, {})["error_code"] == 0


def run(scenario: Callable[[SecureCluster], Act], threads: int, seconds: float) -> float:
    """Returns how many times longer the neighbour's p99 is."""
    with contextlib.ExitStack() as stack:
        cluster = SecureCluster(["ottla"], HTTP)
        stack.callback(cluster.discard)
        cluster.start().create_topics("alices", "bobs")
        cluster.allow(acl("alice", ALL, TOPIC, "alices"), acl("bob", ALL, TOPIC, "bobs"))
        before = cluster.memory_mib()
        neighbour = Neighbour(cluster, cluster.login("alice"), before + GROWTH_MIB_MAX)
        quiet = neighbour.p99_ms(seconds / 2)

        context = multiprocessing.get_context("fork")
        count = context.RawValue("q", 0)
        process = context.Process(target=misbehave, args=(scenario(cluster), threads, count))
        process.start()
        stack.callback(process.kill)
        wait_until(lambda: count.value > 0)
        disturbed = neighbour.p99_ms(seconds, lambda: threads > 1 or count.value >= WAITING_PEERS)

        check_alive(cluster)
        growth = cluster.memory_mib("VmHWM") - before
        print(f"| {scenario.__name__} | {count.value} | {quiet:.2f} | {disturbed:.2f} | {growth:.0f} |", flush=True)
        return disturbed / quiet


def main() -> None:
    names = [scenario.__name__ for scenario in SCENARIOS]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=20, help="of each scenario")
    parser.add_argument("--only", nargs="+", choices=names, default=names)
    parser.add_argument("--forgive-timing", action="store_true", help="print a p99 that is too long, and do not fail")
    options = parser.parse_args()
    files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))

    timing = Timing()
    print("| Scenario | Acts | Quiet p99, ms | p99 beside it | Growth, MiB |\n|---|---|---|---|---|", flush=True)
    for scenario, threads in SCENARIOS.items():
        if scenario.__name__ in options.only and (ratio := run(scenario, threads, options.seconds)) > SLOWER_MAX:
            timing.late.append(f"beside {scenario.__name__}, the p99 is {ratio:.1f} times as long")
    raise SystemExit(timing.report(forgive=options.forgive_timing))


if __name__ == "__main__":
    main()
