"""The CPU time of a scrape with a login, beside that of one without. Exits with 1 if the target is missed.

Two nodes with the same topics are scraped in turns. They differ only in whether `metrics.readers` has `User:ANONYMOUS`.
"""

import argparse
import base64
import contextlib
import http.client
import sys
from pathlib import Path

import machine
from commands import http_url
from secure import SecureCluster

TURNS = 5
RATIO_MAX = 1.1
LOGIN = {"Authorization": "Basic " + base64.b64encode(b"admin:admin-secret").decode()}


def cpu_seconds(pid: int) -> float:
    """The scheduler counts in nanoseconds, and `stat` only in ticks."""
    return sum(int(file.read_text().split()[0]) for file in Path(f"/proc/{pid}/task").glob("*/schedstat")) / 1e9


def scrape_seconds(cluster: SecureCluster, headers: dict[str, str], count: int) -> float:
    node = cluster.nodes[1]
    connection = http.client.HTTPConnection(str(http_url(node)).removeprefix("http://"))
    before = cpu_seconds(node.process.pid)
    for _ in range(count):
        connection.request("GET", "/metrics", headers=headers)
        response = connection.getresponse()
        assert response.status == 200 and response.read()
    return cpu_seconds(node.process.pid) - before


def ratio(partitions: int, count: int) -> float:
    """Prints the CPU time of both kinds of scrape, and returns their ratio."""

    def start(metrics_user: str) -> SecureCluster:
        cluster = SecureCluster(["ottla"], {"http.listener": "127.0.0.1:0", "http.client.listener": "SASL", "metrics.readers": metrics_user})
        stack.callback(cluster.discard)
        cluster.start().create_topics("orders", partitions=partitions)
        return cluster

    with contextlib.ExitStack() as stack:
        without_login, with_login = start("User:ANONYMOUS"), start("User:admin")
        turns = [(scrape_seconds(without_login, {}, count), scrape_seconds(with_login, LOGIN, count)) for _ in range(TURNS)]

    open_ms, login_ms = (sum(seconds) * 1000 / (TURNS * count) for seconds in zip(*turns, strict=True))
    print(f"| {partitions} | {open_ms:.2f} | {login_ms:.2f} | {login_ms / open_ms:.2f} |", flush=True)
    return login_ms / open_ms


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scrapes", type=int, default=48, help="in each turn; default 48, which gives those of one hour in all")
    arguments = parser.parse_args()

    print(machine.binary_version())
    print("| Partitions | Without a login, ms | With one, ms | Ratio |\n|---|---|---|---|")
    if max(ratio(partitions, arguments.scrapes) for partitions in (10, 1000)) > RATIO_MAX:
        sys.exit("missed: the CPU time")


if __name__ == "__main__":
    main()
