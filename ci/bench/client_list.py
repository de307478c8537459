"""What the view of clients costs: CPU time for small requests, and the time to list many connections.

    OTTLA=NEW ci/python ci/bench/client_list.py --before OLD

Two nodes, one of each binary, get the same requests in short turns, so that a change of the machine's speed hits both.
The exit code is 1 if a target is missed.
"""

import argparse
import contextlib
import re
import resource
import statistics
import struct
import sys
import tempfile
import time
from collections.abc import Iterator

import batches
import brokers
import wire
from commands import BINARY, ottla

COST_PERCENT_MAX = 1.0
LIST_SECONDS_MAX = 1.0
LIST_RUNS = 5
TOPIC = "load"
# Each connection has one request in flight, so that the node reads and writes each by itself.
CONNECTIONS = 16
# Two processes of one binary differ by their memory layout, so the pairs are spread over several.
STARTS = 8
# No fsync may add to the CPU time of the requests.
OPTIONS = {"http.listener": "off", "log.flush.interval.messages": 1 << 62}


@contextlib.contextmanager
def running(binary: str) -> Iterator[brokers.Ottla]:
    node = brokers.Ottla(tempfile.mkdtemp(prefix="client-list-"), OPTIONS, binary)
    try:
        ottla(node.start(), "produce", TOPIC, stdin="first\n")
        yield node
    finally:
        node.discard()


def small_requests() -> dict[str, tuple[int, dict[str, object]]]:
    """The version and the body, by API."""
    records = batches.batch([bytes(100)], timestamp=int(time.time() * 1000))
    written = [{"name": TOPIC, "partition_data": [{"index": 0, "records": records}]}]
    read = [{"topic": TOPIC, "partitions": [{"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1}]}]
    return {
        "Produce": (9, {"acks": 1, "timeout_ms": 30_000, "topic_data": written}),
        "Fetch": (12, {"min_bytes": 1, "max_bytes": 1, "session_epoch": -1, "topics": read}),
    }


class Load:
    """Repeats one request on several connections to a node."""

    def __init__(self, node: brokers.Ottla, api: str) -> None:
        version, body = small_requests()[api]
        self.node = node
        self.connections = [wire.Connection(node.address, timeout=60) for _ in range(CONNECTIONS)]

        [topic] = self.connections[0].ask(api, version, body)["responses"]
        [partition] = topic.get("partitions") or topic["partition_responses"]
        assert partition["error_code"] == 0, partition

        request = wire.request_header(wire.APIS[api].key, version, 0, "bench", True) + wire.encode(api, version, body)
        self.frame = struct.pack(">i", len(request)) + request

    def cpu_microseconds(self, requests: int) -> float:
        """The node's CPU time for each request."""
        rounds = max(1, requests // CONNECTIONS)
        before = self.node.cpu_seconds()
        for _ in range(rounds):
            for connection in self.connections:
                connection.send_bytes(self.frame)
            for connection in self.connections:
                connection.receive_frame()
        return float(1e6 * (self.node.cpu_seconds() - before) / (rounds * CONNECTIONS))


def measure_pairs(before: str, api: str, pairs: int, requests: int) -> list[tuple[float, float]]:
    """The microseconds of `before` and of the binary under test, from one start of each."""
    with running(before) as old_node, running(BINARY) as new_node:
        old = Load(old_node, api)
        new = Load(new_node, api)
        for load in (old, new):
            load.cpu_microseconds(requests)

        measured = []
        for number in range(pairs):
            turns = {load: load.cpu_microseconds(requests) for load in ((old, new) if number % 2 else (new, old))}
            measured.append((turns[old], turns[new]))
        return measured


def compare_cpu(before: str, api: str, pairs: int, requests: int) -> bool:
    starts = [measure_pairs(before, api, max(1, pairs // STARTS), requests) for _ in range(STARTS)]
    percents = [statistics.median(100 * (new / old - 1) for old, new in start) for start in starts]
    cost = statistics.mean(percents)
    error = statistics.stdev(percents) / STARTS**0.5

    old, new = (statistics.median(side) for side in zip(*(pair for start in starts for pair in start), strict=True))
    print(f"{api}: {old:.2f} µs before, {new:.2f} µs now: {cost:+.2f} %, with a standard error of {error:.2f}")
    return cost < COST_PERCENT_MAX


def time_lists(count: int) -> bool:
    """Each connection has an id of its own and reads the topic, so the list has a row for each."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    version, body = small_requests()["Fetch"]

    with running(BINARY) as node, contextlib.ExitStack() as connections:
        for number in range(count):
            connection = connections.enter_context(contextlib.closing(wire.Connection(node.address, timeout=60)))
            connection.ask("Fetch", version, body, f"client-{number}")

        slowest = 0.0
        for flags in ([], ["--json"], ["--connections"], ["--topic", TOPIC]):
            seconds = []
            for _ in range(LIST_RUNS):
                began = time.monotonic()
                listed = ottla(node, "client", "list", *flags).stdout
                seconds.append(time.monotonic() - began)
                assert len(re.findall(r"client-\d", listed)) == count, "each connection has its row"

            command = " ".join(["ottla client list", *flags])
            print(f"{command}: {count:,} connections in {statistics.median(seconds):.3f} s, at most {max(seconds):.3f} s")
            slowest = max(slowest, *seconds)
    return slowest < LIST_SECONDS_MAX


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--before", metavar="BINARY", help="a build without the view; without it only the list is timed")
    parser.add_argument("--pairs", type=int, default=160, help="the pairs of turns for each API")
    parser.add_argument("--requests", type=int, default=4000, help="the requests of a turn")
    parser.add_argument("--connections", type=int, default=10_000, help="the connections to list")
    arguments = parser.parse_args()

    apis = list(small_requests()) if arguments.before else []
    met = [compare_cpu(arguments.before, api, arguments.pairs, arguments.requests) for api in apis]
    met.append(time_lists(arguments.connections))
    return 0 if all(met) else 1


if __name__ == "__main__":
    sys.exit(main())
