"""How long health, lag and the console's API take with 10,000 partitions and 1,000 groups. Prints the figures of docs/benchmark.md."""

import tempfile
import time
from collections.abc import Callable
from functools import partial

from clusters import Cluster, wait_until
from commands import ottla
from console_api import HTTP, Api

from console import commit

COMMANDS = ("cluster health", "cluster can-stop 1 --ignore-unreplicated", "group list", "group lag g0")
PATHS = (
    *("overview", "overview/lag", "brokers", "transactions", "topics", "topics?sort=-size_bytes", "topic?name=t0"),
    *("topic/groups?name=t0", "groups", "groups?sort=-lag", "group?name=g0"),
)
# An idle partition is packed after two seconds, and a request must unpack it.
IDLE_SECONDS = 3


def measure(name: str, action: Callable[[], object]) -> None:
    times = []
    for _ in range(3):
        time.sleep(IDLE_SECONDS)
        began = time.monotonic()
        action()
        times.append(round(1e3 * (time.monotonic() - began)))

    _, middle, slowest = sorted(times)
    print(f"| `{name}` | {middle} | {slowest} |", flush=True)


def load(api: Api, path: str) -> None:
    response = api.open("GET", f"/api/{path}")
    body = response.read()
    assert response.status == 200 and b'"warnings":["' not in body, body[-500:]


def main() -> None:
    cluster = Cluster(tempfile.mkdtemp(), ["ottla"] * 3, options=HTTP)
    try:
        node = cluster.start().nodes[1]
        for number in range(100):
            ottla(node, "topic", "create", f"t{number}", "-p", 100, "-r", 1)
        ottla(node, "produce", "t0", "-K", ":", stdin="".join(f"{key}:value\n" for key in range(10_000)))
        for number in range(1000):
            wait_until(partial(commit, cluster, f"g{number}", f"t{number % 100}"))
        ottla(node, "cluster", "health", "--wait")

        for command in COMMANDS:
            measure(f"ottla {command}", partial(ottla, node, *command.split()))
        for path in PATHS:
            measure(f"/api/{path}", partial(load, Api(node), path))
    finally:
        cluster.discard()


if __name__ == "__main__":
    main()
