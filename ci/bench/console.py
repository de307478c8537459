"""What the console costs, and how fast its searches are."""

import contextlib
import gzip
import json
import multiprocessing
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from statistics import median
from typing import Any

import brokers
import wire
from console_api import HTTP, Api
from deployment import Figures, produce, repeater

FILTER = 'value.total > 1000 && value.country == "DE"'


def ottla(node: Any, *arguments: object, stdin: bytes = b"") -> None:
    subprocess.run([node.binary, *map(str, arguments), "-b", node.address], check=True, input=stdin, capture_output=True)


@contextlib.contextmanager
def single(**settings: str) -> Iterator[Any]:
    node = brokers.Ottla(tempfile.mkdtemp(), {**HTTP, "log.retention.ms": -1, **settings})
    try:
        yield node.start()
    finally:
        node.discard()


def at_rest() -> Figures:
    files = (brokers.ROOT / "src/server/console/assets").iterdir()
    yield "the files, compressed, KB", f"{sum(len(gzip.compress(it.read_bytes())) for it in files) / 1000:.0f}"
    seen: dict[str, list[float]] = {"true": [], "false": []}
    for is_enabled in [*seen] * 7:
        with single(**{"console.enable": is_enabled}) as node:
            time.sleep(0.5)
            seen[is_enabled].append(node.memory_mib())
    yield "a node at rest, MiB", f"{median(seen['true']):.1f}, without the console {median(seen['false']):.1f}"


def search_for_ever(node: Any) -> None:
    # Browsers run on other machines.
    os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))

    def search(_: int) -> None:
        while True:
            response = Api(node).open("POST", "/api/search?topic=small&from=start&filter=value.total%3E1000", {})
            assert response.read() and response.status in (200, 429)

    list(ThreadPoolExecutor(100).map(search, range(100)))


def searching() -> Figures:
    with single() as node:
        for topic, items in (("small", 3), ("large", 24)):
            lines = [{"sku": f"A-{it}", "count": it, "price": 9.5} for it in range(items)]
            values = (json.dumps({"id": it, "items": lines, "country": "DE", "total": it % 500}) for it in range(1000))
            block = "".join(f"{it}\n" for it in values).encode()
            ottla(node, "topic", "create", topic, "-p", 4)
            ottla(node, "produce", topic, stdin=block * (400_000_000 // len(block)))
            rates = []
            for _ in range(3):
                cpu = node.cpu_seconds()
                read = sum(it["totals"]["read_bytes"] for it in Api(node).steps(topic=topic, start_at="start", filter=FILTER))
                rates.append(read / 1e6 / (node.cpu_seconds() - cpu))
            yield f"a search in JSON records of {len(block) // 1000} B, MB a CPU second", f"{median(rates):.0f}"
        ottla(node, "topic", "create", "load")
        once = repeater(wire.Connection(node.address), produce(1, 100), 1)

        def p99() -> float:
            times = []
            for _ in range(5000):
                began = time.monotonic()
                once()
                times.append(time.monotonic() - began)
            return 1e3 * sorted(times)[4950]

        alone, others = median(p99() for _ in range(3)), multiprocessing.Process(target=search_for_ever, args=(node,))
        others.start()
        time.sleep(2)
        yield "p99 of a producer beside 100 searches, ms", f"{median(p99() for _ in range(3)):.2f}, alone {alone:.2f}"
        assert others.is_alive()
        others.kill()


if __name__ == "__main__":
    for part in (at_rest, searching):
        for figure, value in part():
            print(f"| {figure} | {value} |", flush=True)
