"""What security and monitoring cost: TLS and logins beside Kafka, ACLs, silent peers, scrapes and commands.

It takes about three minutes on an idle machine.
"""

import argparse
import contextlib
import json
import resource
import socket
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from statistics import median

import batches
import brokers
import wire
from logins import Body
from secure import ALL, READ, TOPIC, SecureCluster, acl

Request = tuple[str, int, Body]
Figures = Iterator[tuple[str, str]]
MB = 1 << 20


@contextlib.contextmanager
def secured(kind: str) -> Iterator[SecureCluster]:
    cluster = SecureCluster([kind], {"log.retention.ms": -1})
    # The tests' JVM lacks the optimizing compiler, and with it the fast AES.
    cluster.nodes[1].heap = "-Xms1g -Xmx1g"
    try:
        cluster.start().create_topics("load")
        yield cluster
    finally:
        cluster.discard()


def produce(records: int, size: int) -> Request:
    data = [{"name": "load", "partition_data": [{"index": 0, "records": batches.batch([b"x" * size] * records)}]}]
    return "Produce", 9, {"acks": -1, "timeout_ms": 30_000, "topic_data": data}


def fetch() -> Request:
    partitions = [{"partition": 0, "fetch_offset": 0, "partition_max_bytes": 900_000}]
    return "Fetch", 12, {"max_bytes": MB, "session_epoch": -1, "topics": [{"topic": "load", "partitions": partitions}]}


def repeater(peer: wire.Connection, request: Request, count: int) -> Callable[[], None]:
    """Sends the request `count` times, one after the other, without encoding it again."""
    name, version, _ = request
    for topic in peer.ask(*request).get("responses", []):
        [partition] = topic.get("partitions") or topic["partition_responses"]
        assert partition["error_code"] == 0, partition
    frame = wire.request_header(wire.APIS[name].key, version, 0, "bench", True) + wire.encode(*request)

    def run() -> None:
        for _ in range(count):
            peer.send_frame(frame)
            peer.receive_frame()

    return run


def cpu_of(cluster: SecureCluster, work: Callable[[], None]) -> float:
    before = cluster.nodes[1].cpu_seconds()
    work()
    # The CPU clock lacks the time of threads that still run.
    time.sleep(0.002)
    return float(cluster.nodes[1].cpu_seconds() - before)


def tls_costs(kind: str) -> list[float]:
    """The median of five repetitions, after as many that warm a JVM up."""
    with secured(kind) as cluster:
        peer = cluster.connect("BOTH")
        assert peer.scram("admin", "admin-secret")["error_code"] == 0

        def log_in() -> None:
            for _ in range(200):
                with contextlib.closing(cluster.connect("BOTH")) as new:
                    assert new.scram("admin", "admin-secret")["error_code"] == 0

        gigabytes = 200 * 900 * 1000 / 1e9
        loads = [(repeater(peer, produce(900, 1000), 200), gigabytes), (repeater(peer, fetch(), 200), gigabytes), (log_in, 0.2)]
        return [median([cpu_of(cluster, work) for _ in range(10)][5:]) / amount for work, amount in loads]


def tls() -> Figures:
    names = ["produce 1 KB over TLS, CPU-s/GB", "fetch 1 KB over TLS, CPU-s/GB", "a TLS and SCRAM login, CPU ms"]
    for name, ours, kafkas in zip(names, tls_costs("ottla"), tls_costs("kafka"), strict=True):
        yield name, f"{ours:.2f}, Kafka {kafkas:.2f}"


def add_acls(cluster: SecureCluster, numbers: range) -> None:
    admin = cluster.login()
    for first in numbers[::5000]:
        made = [acl(f"u{it % 1000}", READ, TOPIC, f"topic-{it}", resource_pattern_type=3 + it % 2) for it in range(first, first + 5000)]
        assert not any(it["error_code"] for it in admin.ask("CreateAcls", 3, {"creations": made})["results"])


def acls() -> Figures:
    """Two nodes take turns with the same requests. One has a single ACL."""
    with secured("ottla") as few, secured("ottla") as many:
        for cluster in (few, many):
            cluster.allow(acl("alice", ALL, TOPIC, "load"))

        def compare(request: Request, count: int) -> list[float]:
            works = [(it, repeater(it.login("alice"), request, count)) for it in (few, many)]
            turns = [[cpu_of(*work) / count for work in works] for _ in range(150)]
            return [median(column) for column in zip(*turns, strict=True)]

        add_acls(many, range(10_000))
        metadata = "Metadata", 12, {"topics": [{"name": "load"}], "allow_auto_topic_creation": False}
        for name, request in (("Produce", produce(1, 100)), ("Metadata", metadata)):
            without, cost = compare(request, 50)
            yield f"a small {name} with 10,000 ACLs, CPU", f"{100 * (cost / without - 1):+.1f} %"
        add_acls(many, range(10_000, 1_000_000))
        yield "1,000,000 ACLs, MiB", f"{many.nodes[1].memory_mib() - few.nodes[1].memory_mib():.0f}"
        names = [{"name": f"topic-{it * 997}"} for it in range(1000)]
        without, cost = compare(("Metadata", 12, {"topics": names, "allow_auto_topic_creation": False}), 2)
        yield "a check among 1,000,000 ACLs, us more than among one", f"{1e3 * (cost - without):.2f}"


def silent_peers() -> Figures:
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with secured("ottla") as cluster, contextlib.ExitStack() as peers:
        once = repeater(cluster.login(), produce(1, 100), 1)

        def p99(between: Callable[[int], object]) -> float:
            times = []
            for number in range(10_000):
                between(number)
                began = time.monotonic()
                once()
                times.append(time.monotonic() - began)
            return 1e3 * sorted(times)[9_900]

        def connect(number: int) -> None:
            peer = peers.enter_context(socket.create_connection(("127.0.0.1", cluster.listeners[1]["BOTH"])))
            peer.sendall(b"\x16\x03\x01\x40\x00" * (number % 2))

        alone = p99(lambda _: None)
        yield "p99 of a producer while 10,000 silent peers connect, ms", f"{p99(connect):.2f}, alone {alone:.2f}"


def monitoring() -> Figures:
    node = brokers.Ottla(tempfile.mkdtemp(), {"http.listener": "127.0.0.1:0"}).start()
    try:

        def command(*words: str) -> float:
            began = time.monotonic()
            subprocess.run([node.binary, *words, "-b", node.address], check=True, capture_output=True)
            return 1e3 * (time.monotonic() - began)

        command("topic", "create", "first")
        for words in ("topic list", "cluster health", "group lag"):
            yield f"ottla {words}, ms", f"{median(command(*words.split()) for _ in range(21)):.1f}"
        for number in range(100):
            command("topic", "create", f"topic-{number}", "--partitions", "100")
        url = json.loads(node.ports_file.read_text())["http_url"] + "/metrics"
        costs = []
        for _ in range(21):
            time.sleep(1)
            before = node.cpu_seconds()
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url) as response:
                lines = response.read().count(b"\n")
            costs.append(1e3 * (node.cpu_seconds() - before))
        yield "a scrape of 10,000 partitions, CPU ms", f"{median(costs):.0f}, for {lines:,} lines"
    finally:
        node.discard()


def main() -> None:
    parts = {it.__name__: it for it in (tls, acls, silent_peers, monitoring)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", help=f"{', '.join(parts)}; default all")
    for name in parser.parse_args().parts or parts:
        for figure, value in parts[name]():
            print(f"| {figure} | {value} |", flush=True)


if __name__ == "__main__":
    main()
