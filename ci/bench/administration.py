"""How long health, lag and the console take with 10,000 partitions and 1,000 groups."""

import argparse
import re
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from statistics import median

import brokers
import shares
from clusters import Cluster, ask, wait_until
from commands import ottla
from console_api import HTTP, Api, url_of
from playwright.sync_api import Page, sync_playwright

COMMANDS = ("cluster health", "cluster can-stop 1 --ignore-unreplicated", "group list", "group lag g0", "group lag")
# What reads all partitions or all groups. The pages call the rest.
PATHS = (
    *("overview", "overview/lag", "brokers", "transactions"),
    *("topics", "topics?sort=-size_bytes", "topic/groups?name=t0", "groups", "groups?sort=-lag"),
)
VIEWS = (
    *("overview", "topics", "topics?sort=-size_bytes", "groups", "groups?sort=-lag", "queues"),
    *(f"topic?name=t0&tab={tab}" for tab in ("records", "partitions", "consumers", "options")),
    *(f"group?name=g0&tab={tab}" for tab in ("offsets", "members")),
    *(f"queue?name=jobs&tab={tab}" for tab in ("partitions", "dead+letters", "members", "options")),
    *("schemas", "schema?name=t1-value"),
    *("brokers", "broker?name=2", "tiers", "backup", "transactions"),
    *(f"security?tab={tab}" for tab in ("users", "acls", "quotas")),
)
IS_LOADED = """() => document.querySelector('main :is(td, dd, .empty, .alert)')
    && !/Loading…|Searching/.test(document.body.textContent)
    && (!location.hash.startsWith('#/topic?') || document.querySelector('.facts'))"""
PARTITIONS = 100
# An idle partition is packed after two seconds.
IDLE_SECONDS = 3


@dataclass
class Case:
    name: str
    action: Callable[[], object]
    # Before each run, and not timed.
    prepare: Callable[[], object] = lambda: None


def commit(cluster: Cluster, group: str, topic: str) -> bool:
    node = cluster.nodes.get(ask(cluster.nodes[1], "FindCoordinator", 0, {"key": group})["node_id"])
    partitions = [{"partition_index": index, "committed_offset": 0} for index in range(PARTITIONS)]
    body = {"group_id": group, "generation_id_or_member_epoch": -1, "topics": [{"name": topic, "partitions": partitions}]}
    return node is not None and ask(node, "OffsetCommit", 2, body)["topics"][0]["partitions"][0]["error_code"] == 0


def fill(cluster: Cluster, topics: int) -> None:
    node = cluster.nodes[1]
    for number in range(topics):
        ottla(node, "topic", "create", f"t{number}", "-p", PARTITIONS, "-r", 1)
    ottla(node, "produce", "t0", "-K", ":", stdin="".join(f"{key}:value\n" for key in range(10_000)))

    for number in range(10 * topics):
        wait_until(partial(commit, cluster, f"g{number}", f"t{number % topics}"))
    shares.reset(node, "jobs", "t0", partitions=PARTITIONS)
    ottla(node, "schema", "register", "t1-value", "-", stdin='{"type": "string"}')
    ottla(node, "cluster", "health", "--wait")


def measure(cluster: Cluster, case: Case, runs: int) -> None:
    def cpu_seconds() -> float:
        return float(sum(node.cpu_seconds() for node in cluster.nodes.values()))

    times = []
    cpu_times = []
    for _ in range(runs):
        case.prepare()
        time.sleep(IDLE_SECONDS)
        cpu_before = cpu_seconds()
        began = time.monotonic()
        case.action()
        times.append(time.monotonic() - began)
        cpu_times.append(cpu_seconds() - cpu_before)

    print(f"| `{case.name}` | {1e3 * median(times):.0f} | {1e3 * max(times):.0f} | {1e3 * median(cpu_times):.0f} |", flush=True)


def load(api: Api, path: str) -> None:
    response = api.open("GET", f"/api/{path}")
    body = response.read()
    assert response.status == 200 and b'"warnings":["' not in body, body[-500:]


def commands(node: brokers.Ottla) -> Iterator[Case]:
    for command in COMMANDS:
        yield Case(f"ottla {command}", partial(ottla, node, *command.split()))


def api(node: brokers.Ottla) -> Iterator[Case]:
    for path in PATHS:
        yield Case(f"/api/{path}", partial(load, Api(node), path))


def show(page: Page, url: str) -> None:
    page.goto(url)
    page.wait_for_function(IS_LOADED)


def pages(node: brokers.Ottla) -> Iterator[Case]:
    """From the start of a load, with all its files, until all parts of the page are there."""
    app = (brokers.ROOT / "src/server/console/web/src/app.tsx").read_text()
    routes = set(re.findall(r'^  \["(\w+)", \w+\],$', app, re.MULTILINE))
    assert routes == {view.partition("?")[0] for view in VIEWS}, "each page is timed"

    with sync_playwright() as driver:
        page = driver.chromium.launch(executable_path=shutil.which("chromium"), args=["--no-proxy-server"]).new_page()
        # The browser's own start is not timed.
        show(page, f"{url_of(node)}/#/security")
        for view in VIEWS:
            # An open page would keep asking.
            yield Case(f"#/{view}", partial(show, page, f"{url_of(node)}/#/{view}"), partial(page.goto, "about:blank"))
            problems = page.locator(".alert.bad").all_inner_texts()
            assert not problems or view.endswith("acls"), f"{view}: {problems}"


def main() -> None:
    parts = {"commands": commands, "api": api, "pages": pages}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", action="append", choices=parts)
    parser.add_argument("--topics", type=int, default=100, help="each has 100 partitions and 10 groups")
    parser.add_argument("--runs", type=int, default=3)
    arguments = parser.parse_args()

    cluster = Cluster(tempfile.mkdtemp(), ["ottla"] * 3, options=HTTP)
    try:
        fill(cluster.start(), arguments.topics)
        print("| | Median, ms | Slowest, ms | CPU of the nodes, ms |\n|---|---|---|---|")
        for part in arguments.only or parts:
            for case in parts[part](cluster.nodes[1]):
                measure(cluster, case, arguments.runs)
    finally:
        cluster.discard()


if __name__ == "__main__":
    main()
