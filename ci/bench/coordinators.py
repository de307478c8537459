"""Scenarios of groups, transactions and compaction. Their load comes from ci/tests/clients/go/load."""

import json
import re
import subprocess
import time

from confluent_kafka import Producer

import generator
import go_programs
from clusters import ask, wait_until
from scenarios import GB, MB, Measured, Scenario, create

GROUP, TRANSACTION = 0, 1
CLEANS_SOON = {"log.cleaner.backoff.ms": 200, "log.flush.offset.checkpoint.interval.ms": 2000}
# Enough names for each partition of a coordinator to have one.
NAMES = [f"name-{number}" for number in range(500)]


def command(broker, kind, clients, amount, topic="load"):
    return [go_programs.built("load"), broker.address, topic, kind, str(clients), str(max(1, int(amount)))]


def load(*arguments, **more):
    return json.loads(subprocess.check_output(command(*arguments, **more), timeout=300))


def wait_until_loaded(broker, kind):
    def is_loaded():
        ask(broker, "FindCoordinator", 1, {"key": "any", "key_type": kind})
        if kind == GROUP:
            described = ask(broker, "DescribeGroups", 0, {"groups": NAMES})["groups"]
        else:
            described = ask(broker, "DescribeTransactions", 0, {"transactional_ids": NAMES})["transaction_states"]
        # COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE, NOT_COORDINATOR
        return not {each["error_code"] for each in described} & {14, 15, 16}

    wait_until(is_loaded)


def prepare(broker, kind, partitions):
    create(broker, "load", partitions)
    wait_until_loaded(broker, kind)


def restart(broker, kind):
    """Seconds from the start of the process until all coordinators answer."""
    broker.stop()
    began = time.monotonic()
    wait_until_loaded(broker.start(), kind)
    return time.monotonic() - began


def groups(broker, scale):
    prepare(broker, GROUP, 100)
    load(broker, "commits", 64, 8 * scale)
    with Measured(broker) as used:
        commits = load(broker, "commits", 64, 4 * scale)
    figures = {"commits/s": commits["count"] / commits["seconds"], "CPU us/commit": used.cpu / commits["count"] * 1e6}
    figures["classic rebalance ms"] = load(broker, "classic-rebalances", 50, 300 * scale)["seconds"] * 1e3
    figures["KIP-848 rebalance ms"] = load(broker, "consumer-rebalance", 50, 1)["seconds"] * 1e3
    return figures


def many_offsets(broker, scale):
    prepare(broker, GROUP, 100)
    load(broker, "offsets", 16, 10_000 * scale)
    return {"start and load s": restart(broker, GROUP), "MiB": broker.memory_mib()}


def heartbeats(protocol):
    def run(broker, scale):
        prepare(broker, GROUP, 10)
        with subprocess.Popen(command(broker, f"{protocol}-heartbeats", 200, 10_000 * scale), stdout=subprocess.PIPE) as members:
            members.stdout.readline()
            with Measured(broker) as used:
                json.loads(members.stdout.readline())
        return {"% of a core": 100 * used.cpu / used.seconds, "MiB": broker.memory_mib()}

    return run


def configure(broker, topic, name, value):
    changed = {"resource_type": 2, "resource_name": topic, "configs": [{"name": name, "value": str(value)}]}
    [response] = ask(broker, "IncrementalAlterConfigs", 1, {"resources": [changed]})["responses"]
    assert response["error_code"] == 0, response


def compaction(broker, scale):
    checkpoint = broker.data / "cleaner-offset-checkpoint"
    for topic, records in (("warm-up", 500_000), ("load", 3_000_000)):
        create(broker, topic, 1)
        configure(broker, topic, "segment.bytes", int(50 * MB * scale))
        configure(broker, topic, "flush.messages", 2**62)
        load(broker, "keyed-records", 1, records * scale, topic=topic)
        closed_bytes = sum(file.stat().st_size for file in sorted((broker.data / f"{topic}-0").glob("*.log"))[:-1])
        # Ottla cleans only below the recovery point, which moves with a checkpoint.
        time.sleep(3)
        before_mib = broker.memory_mib()
        with Measured(broker) as used:
            configure(broker, topic, "cleanup.policy", "compact")
            wait_until(lambda: checkpoint.exists() and re.search(f"^{topic} 0 [1-9]", checkpoint.read_text(), re.M), 300)
    return {"MB/CPU-s": closed_bytes / MB / used.cpu, "MiB before": before_mib, "peak MiB": broker.memory_mib("VmHWM")}


def first_transactions(broker, scale):
    prepare(broker, TRANSACTION, 1)
    load(broker, "transactions", 50, 10 * scale)


def transactions(broker, scale):
    figures = {}
    for producers in (1, 10):
        done = load(broker, "transactions", producers, 3 * scale)
        figures[f"{producers} at once: transactions/s"] = done["count"] / done["seconds"]
        figures[f"{producers} at once: commit p99 ms"] = done["p99"] * 1e3
    return figures


def committed_reads(broker, scale):
    """Transactions of 1,000 records, of which each tenth is aborted. Both kinds of consumer fetch the same bytes."""
    prepare(broker, TRANSACTION, 1)
    producer = Producer({"bootstrap.servers": broker.address, "transactional.id": "load"})
    producer.init_transactions(60)
    rounds, value = 10 * int(30 * scale), bytes(1000)
    for number in range(rounds):
        producer.begin_transaction()
        for _ in range(1000):
            producer.produce("load", value, partition=0)
        producer.flush()
        producer.commit_transaction() if number % 10 else producer.abort_transaction()
    records, passes = {"read_uncommitted": rounds * 1000, "read_committed": rounds * 900}, 12
    figures = {f"{isolation} CPU-s/GB": 0 for isolation in records}
    for isolation in [*records, *reversed(records)] * (passes // 2):
        options = ["-X", f"isolation.level={isolation}", "-X", "fetch.queue.backoff.ms=1", "-X", "fetch.wait.max.ms=10"]
        with Measured(broker) as used:
            generator.consume(broker, "load", records[isolation], "-p", 0, *options)
        figures[f"{isolation} CPU-s/GB"] += used.cpu / (passes * rounds * MB) * GB
    return figures


def many_ids(broker, scale):
    prepare(broker, TRANSACTION, 1)
    load(broker, "transactional-ids", 200, 100_000 * scale)
    before_mib = broker.memory_mib()
    return {"MiB": before_mib, "start and load s": restart(broker, TRANSACTION), "MiB then": broker.memory_mib()}


def scenario(number, title, run, settings=None, **more):
    settings = settings or {"group.initial.rebalance.delay.ms": 0}
    return Scenario(number, title, run, settings=settings, **more)


IDLE = "The members only send heartbeats. Forming the groups and 100,000 heartbeats warm the broker up."

SCENARIOS = [
    scenario("11", "Groups: commits of 64 clients, rebalances of 50 members", groups),
    scenario("12", "1,000,000 committed offsets", many_offsets),
    scenario("13", "10,000 idle classic groups of 5 members on 1,000 connections", heartbeats("classic"), note=IDLE),
    scenario("13a", "10,000 idle KIP-848 groups of 5 members on 1,000 connections", heartbeats("consumer"), note=IDLE),
    scenario("14", "Compaction of 3,000,000 records of 200 B, five for each key", compaction, CLEANS_SOON),
    scenario("15", "Transactions of 10 records", transactions, prepare=first_transactions, warm_up_seconds=30),
    scenario("16", "Catch-up read of transactions", committed_reads),
    scenario("17", "100,000 transactional ids", many_ids),
]
