"""A broker and its size: the rebuild of an empty one from its peers, and three nodes in small containers."""

import subprocess
import time
from typing import Any

import busy_disk
import keyed
import lone_records
import production
from clusters import leaders, wait_until
from latency import Figures
from limited_disk import BYTES_PER_SECOND, Counts
from production import go_load, latencies, named, unlimited
from scenarios import GB, MB, no_warm_up, nodes_of

REBUILT_MEGABYTES = 20_000
REBUILT_NODE = 3
REBUILD_SECONDS_MAX = 1800

MEMORY_LIMIT_MIB = 256
KEYED_PARTITIONS = 1000
# Three nodes and their clients have the CPU for this rate on two cores.
KEYED_RATE = 2000
LOAD_SECONDS = 8


def with_empty_node(cluster: Any, scale: float) -> None:
    """The cluster knows the node, so it can be given replicas while it is down."""
    production.wait_for_brokers(cluster)
    node = cluster.nodes[REBUILT_NODE]
    node.stop()
    subprocess.run(["find", node.data, "-mindepth", "1", "-delete"], check=True)


def rebuild(partitions: int) -> production.Run:
    def run(cluster: Any, scale: float, repetitions: int) -> list[Figures]:
        node = cluster.nodes[REBUILT_NODE]
        peers = [peer for peer in nodes_of(cluster) if peer is not node]
        with unlimited(cluster):
            # One other copy of each partition halves the room that the machine needs.
            places = [{"partition_index": at, "broker_ids": [at % 2 + 1, REBUILT_NODE]} for at in range(partitions)]
            topic = {"name": "load", "num_partitions": -1, "replication_factor": -1, "assignments": places}
            production.request_topic(cluster, topic)
            wait_until(lambda: len(leaders(peers[0], "load")) == partitions)
            size_bytes = production.fill(cluster, "load", REBUILT_MEGABYTES * scale)

        before = Counts.of(node.data)
        cpu_before = sum(peer.cpu_seconds() for peer in peers)
        began = time.monotonic()
        node.start()
        # Until the device has the bytes, the nodes are spared the questions about their ISRs.
        wait_until(lambda: Counts.of(node.data).written_bytes - before.written_bytes >= size_bytes, REBUILD_SECONDS_MAX)
        production.wait_until_in_sync(cluster, "load", REBUILD_SECONDS_MAX)

        seconds = time.monotonic() - began
        cpu_seconds = cluster.cpu_seconds() - cpu_before
        after = Counts.of(node.data)
        figures = {
            "GB": size_bytes / GB,
            "from the start until all are in sync, s": seconds,
            "% of the volume's bandwidth": 100 * size_bytes / seconds / BYTES_PER_SECOND,
            "CPU s of all nodes": cpu_seconds,
            "of those on the rebuilt node": node.cpu_seconds(),
            "device bytes/byte": (after.written_bytes - before.written_bytes) / size_bytes,
            "device operations/s": (after.writes + after.reads - before.writes - before.reads) / seconds,
        }
        return [figures | production.impairments(cluster)]

    return run


def with_all_topics(cluster: Any, scale: float) -> None:
    for line in cluster.nodes[1].log.read_text().splitlines():
        if "memory" in line:
            print(f"    node 1 logs: {line}", flush=True)

    with unlimited(cluster):
        production.create(cluster, "bulk", busy_disk.BULK_PARTITIONS)
        production.create(cluster, "load", KEYED_PARTITIONS)
        # Idle consumers ask the first node alone.
        places = [{"partition_index": at, "broker_ids": [1]} for at in range(lone_records.IDLE_PARTITIONS)]
        configs = [{"name": "min.insync.replicas", "value": "1"}]
        topic = {"name": "idle", "num_partitions": -1, "replication_factor": -1, "assignments": places}
        production.request_topic(cluster, topic | {"configs": configs})
        production.wait_until_in_sync(cluster, "idle")


def loads_and_a_kill(cluster: Any, seconds: float) -> Figures:
    figures: Figures = {}
    with busy_disk.overloading(cluster) as bulk:
        figures["an overload: MB/s"] = keyed.window(bulk, seconds)["rate"] / MB

    production.drop_from_cache(cluster, "bulk")
    with go_load(cluster, "readers", "bulk", busy_disk.READERS, 1) as readers:
        figures["cold readers: MB/s"] = keyed.window(readers, seconds / 4)["rate"] / MB

    idle_consumers = max(lone_records.IDLE_CONSUMERS)
    with go_load(cluster, "idle-consumers", "idle", idle_consumers, lone_records.FETCH_WAIT_MS) as idle:
        figures["idle consumers: fetches/s"] = keyed.window(idle, seconds / 2)["rate"]

    with go_load(cluster, "steady-records", "load", KEYED_PARTITIONS, KEYED_RATE) as load:
        figures |= named("keyed records", latencies(load, seconds))
        return figures | kill_under_load(cluster, load, seconds)


def kill_under_load(cluster: Any, load: production.Load, seconds: float) -> Figures:
    victim = cluster.nodes[3]
    with busy_disk.overloading(cluster):
        time.sleep(seconds / 2)
        peak_mib = victim.memory_mib("VmHWM")
        victim.kill()
        time.sleep(seconds / 4)
        began = time.monotonic()
        victim.start()
        time.sleep(seconds / 4)

    for topic in ("load", "bulk"):
        production.wait_until_in_sync(cluster, topic)
    in_sync_seconds = time.monotonic() - began

    # The producer ends at its first error, and this waits for an acknowledgement.
    keyed.window(load, 0)
    latencies(load, 1)

    return {
        "from the start after kill -9 until all are in sync, s": in_sync_seconds,
        "peak MiB of the largest node": max(peak_mib, *(node.memory_mib("VmHWM") for node in nodes_of(cluster))),
    }


def in_small_containers(cluster: Any, scale: float, repetitions: int) -> list[Figures]:
    try:
        figures = loads_and_a_kill(cluster, LOAD_SECONDS * scale)
    finally:
        # A load that has failed would hide this cause.
        if killed := [number for number, cgroup in enumerate(cluster.cgroups, 1) if cgroup.kills()]:
            raise RuntimeError(f"the limit of {MEMORY_LIMIT_MIB} MiB has killed the nodes {killed}")

    assert cluster.runs(), cluster.log_tail()
    return [figures | production.impairments(cluster)]


REBUILT = "Each partition has one other replica. Only the rebuilt node has the limited disk."
ONCE: dict[str, Any] = {"warm_up": no_warm_up}
REBUILD = ONCE | {"prepare": with_empty_node, "settings": production.HAS_METRICS, "nodes_on_plain_disk": 2}

SCENARIOS = [
    production.scenario_of_cluster("51", "Rebuild an empty broker: 4,000 partitions", rebuild(4000), REBUILT, **REBUILD),
    production.scenario_of_cluster("51a", "Rebuild an empty broker: 10 partitions", rebuild(10), REBUILT, **REBUILD),
    production.scenario(
        "52",
        f"Three nodes with {MEMORY_LIMIT_MIB} MiB each: loads, and a kill -9",
        in_small_containers,
        prepare=with_all_topics,
        memory_limit_mib=MEMORY_LIMIT_MIB,
        without=production.WITHOUT_KAFKA,
        warm_up_seconds=0,
        note="The loads take turns, and the kill strikes under two of them. The run fails if the limit kills a node. "
        "The limit includes the page cache, and is below the heap that Kafka has here.",
        **ONCE | production.THREE_NODES,
    ),
]
