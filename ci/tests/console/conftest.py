"""Nodes with a console, and a browser. Each starts when a test first asks for it."""

import json
import shutil
import subprocess
import tempfile
import time
import uuid

import batches
import pytest
import shares
from clusters import Cluster, ask, leaders, wait_until
from commands import BINARY
from console_api import HTTP, Api
from playwright.sync_api import expect, sync_playwright
from secure import SecureCluster

OPTIONS = {**HTTP, "group.initial.rebalance.delay.ms": 0, "offsets.topic.num.partitions": 3, "transaction.state.log.num.partitions": 3}
HOSTILE = '<img src=x onerror="window.attacked=1">\u202e\x1b/../?a=1#&'
CURRENCY = {"name": "currency", "type": "string"}
expect.set_options(timeout=30_000)


def ottla(target, *arguments, stdin=b""):
    done = subprocess.run([BINARY, *map(str, arguments), "-b", target.address], check=False, input=stdin, capture_output=True, timeout=180)
    assert done.returncode == 0, done.stderr
    return done.stdout


def new_topic(cluster, *flags, name=None):
    name = name or f"topic-{uuid.uuid4().hex[:8]}"
    ottla(cluster, "topic", "create", name, *flags)
    cluster.wait_until_in_sync(name)
    return name


def order(number):
    value = {"id": number, "country": ["DE", "FR", "US", "DE", "JP"][number % 5], "total": number * 37 % 500, "items": [{"sku": f"A-{number % 97}", "count": 2}]}
    return {"key": f"order-{number}", "value": json.dumps(value), "headers": [["source", "shop"]], "timestamp_ms": int(time.time() - 600) * 1000 + number}


def restore(target, topic, records):
    ottla(target, "produce", topic, "--input", "json", stdin="\n".join(map(json.dumps, records)).encode())


def register_orders(cluster, subject):
    """Registers two versions of an Avro schema, and returns their ids. The second adds a currency."""
    ids = []
    for schema in (order_schema(), order_schema(CURRENCY | {"default": "EUR"})):
        with tempfile.NamedTemporaryFile("w", suffix=".avsc") as file:
            print(schema, file=file, flush=True)
            ids.append(json.loads(ottla(cluster, "schema", "register", subject, file.name, "--json"))["id"])
    return ids


def order_schema(*more_fields):
    fields = [{"name": "item", "type": "string"}, {"name": "total", "type": "long"}, *more_fields]
    return json.dumps({"type": "record", "name": "Order", "fields": fields})


def hang(cluster, topic):
    """Leaves a transaction open in partition 0 that no coordinator knows."""
    ottla(cluster, "config", "set", "--all-brokers", "transaction.partition.verification.enable=false")
    records = batches.batch([b"hangs"], producer_id=4711, epoch=0, sequence=0, attributes=0x10, timestamp=int(time.time() - 3600) * 1000)
    body = {"transactional_id": "lost", "acks": -1, "timeout_ms": 9000, "topic_data": [{"name": topic, "partition_data": [{"index": 0, "records": records}]}]}
    leader = cluster.nodes[leaders(cluster.nodes[1], topic)[0]]
    wait_until(lambda: ask(leader, "Produce", 9, body)["responses"][0]["partition_responses"][0]["error_code"] == 0)
    ottla(cluster, "config", "unset", "--all-brokers", "transaction.partition.verification.enable")


def with_store(directory):
    store = {"object.store.url": f"file://{directory}", "backup.enable": "true", "remote.log.manager.task.interval.ms": 200}
    return {**OPTIONS, **store, "share.coordinator.state.topic.num.partitions": 1}


def fill_queue(node):
    """Of 20 jobs of the queue `workers`, two are dead, one is done and one waits for its retry."""
    shares.create_topic(node, "dlq.jobs", 1, {"errors.deadletterqueue.group.enable": "true"})
    shares.configure(node, "workers", {"errors.deadletterqueue.topic.name": "dlq.jobs", "share.retry.backoff.ms": 600_000})
    topic_id = shares.create_topic(node, "jobs", 1)
    shares.reset(node, "workers", "jobs", partitions=1)
    restore(node, "jobs", map(order, range(20)))

    member = shares.Member(node, "workers", topic_id)
    assert shares.acquired(member.fetch(max_records=4, share_acquire_mode=1)) == [(0, 3, 1)]
    member.acknowledge((0, 3, shares.REJECT, shares.REJECT, shares.ACCEPT, shares.RELEASE))


@pytest.fixture(scope="module")
def cluster(keep_for_file):
    return keep_for_file(Cluster(tempfile.mkdtemp(prefix="console-"), ["ottla"] * 3, options=OPTIONS)).start()


@pytest.fixture
def api(cluster):
    return Api(cluster.nodes[1])


@pytest.fixture(scope="module")
def secured(keep_for_file):
    return keep_for_file(SecureCluster(["ottla"] * 3, HTTP)).start()


@pytest.fixture(scope="package")
def browser():
    with sync_playwright() as driver:
        yield driver.chromium.launch(executable_path=shutil.which("chromium"), args=["--no-proxy-server", "--disable-background-networking"])


@pytest.fixture
def page(browser):
    """Fails the test if a script throws, the policy refuses something, or a request leaves this machine."""
    context, faults = browser.new_context(viewport={"width": 1280, "height": 800}, timezone_id="UTC"), []
    page = context.new_page()
    page.on("pageerror", lambda error: faults.append(str(error)))
    page.on("console", lambda line: "Content Security Policy" in line.text and faults.append(line.text))
    page.on("request", lambda it: it.url.startswith("http://127.0.0.1:") or faults.append(it.url))
    yield page
    assert page.evaluate("window.attacked") is None
    context.close()
    assert faults == []
