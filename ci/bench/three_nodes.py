"""Scenarios of a cluster: three nodes on this machine, three replicas, and Kafka's default timeouts."""

import contextlib
import os
import random
import signal
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from statistics import median

from confluent_kafka import Producer

import generator
import wire
from clusters import ask, elect_preferred, leaders, reassign, wait_until
from scenarios import GB, Measured, Scenario, reset_peak_memory, single_records

RECORDS = 300_000


def create(cluster, topic, partitions, replicas=3):
    asked = {"name": topic, "num_partitions": partitions, "replication_factor": replicas}
    wait_until(lambda: len(ask(cluster.nodes[1], "Metadata", 4, {"topics": []})["brokers"]) == 3)
    [created] = ask(cluster.nodes[1], "CreateTopics", 4, {"topics": [asked], "timeout_ms": 60_000})["topics"]
    assert created["error_code"] == 0, created


def seconds_of(action):
    began = time.monotonic()
    action()
    return time.monotonic() - began


def warm_up(cluster, scale):
    create(cluster, "load", 3)
    single_records(cluster, "load", 3, int(2000 * scale))


def with_single_copies(cluster, scale):
    warm_up(cluster, scale)
    create(cluster, "single", 3, replicas=1)


def write(cluster, topic, scale):
    """MB/s, and CPU seconds per GB."""
    with Measured(cluster) as used:
        messages, ms = generator.produce(cluster, topic, int(RECORDS * scale), 1024, "-a", -1, "-X", "linger.ms=5")
    return messages * 1024 / ms / 1e3, used.cpu / (messages * 1024) * GB


def replicate(cluster, scale):
    reset_peak_memory(cluster)
    speed, cpu = write(cluster, "load", scale)
    _, single_cpu = write(cluster, "single", scale)
    return {
        "MB/s": speed,
        "CPU-s/GB": cpu,
        "CPU-s/GB with one replica": single_cpu,
        "peak MiB": cluster.memory_mib("VmHWM"),
    }


def three_bare_writers(directory, scale):
    blocks, block = max(1, int(RECORDS * scale) // 1024), random.randbytes(1 << 20)

    def append(file):
        for _ in range(blocks):
            file.write(block)
            os.fdatasync(file.fileno())

    with contextlib.ExitStack() as stack, ThreadPoolExecutor(3) as threads:
        files = [stack.enter_context(tempfile.TemporaryFile(dir=directory, buffering=0)) for _ in range(3)]
        return {"MB/s": blocks * len(block) / seconds_of(lambda: list(threads.map(append, files))) / 1e6}


def read_from_new_leader(cluster, scale):
    topic, count = f"moved-{time.monotonic_ns()}", int(RECORDS * scale)
    create(cluster, topic, 1)
    generator.produce(cluster, topic, count, 1024, "-p", 0, "-a", -1, "-X", "linger.ms=5")

    def read():
        messages, ms = generator.consume(cluster, topic, count, "-p", 0)
        return messages * 1024 / ms / 1e3

    before, first = read(), leaders(cluster.nodes[1], topic)[0]
    order = [(first + step) % 3 + 1 for step in range(3)]
    reassign(cluster.nodes[1], topic, {0: order})
    time.sleep(0.5)
    elect_preferred(cluster.nodes[1], topic)
    wait_until(lambda: all(leaders(node, topic)[0] == order[0] for node in cluster.nodes.values()))
    return {"from the first leader MB/s": before, "from the new leader MB/s": read()}


def start_and_idle(cluster, scale):
    def first_record():
        create(cluster, "load", 3)
        generator.produce(cluster, "load", 1, 100, "-a", -1)

    started = cluster.start_seconds + seconds_of(first_record)
    time.sleep(60 * scale)
    with Measured(cluster) as idle:
        time.sleep(8 * scale)
    return {"start to first record s": started, "idle % of a core": 100 * idle.cpu / idle.seconds}


class Pauses(threading.Thread):
    """librdkafka with its defaults writes to all partitions. A pause is the longest time that a record waits."""

    def __init__(self, cluster):
        super().__init__(daemon=True)
        self.producer = Producer({"bootstrap.servers": cluster.address, "enable.idempotence": True, "log_level": 0})
        self.waits, self.errors, self.sent, self.stops = {}, [], 0, False
        self.start()

    def run(self):
        while not self.stops:

            def delivered(error, message, number=self.sent):
                self.waits[number] = message.latency()
                self.errors += [error] if error else []

            self.producer.produce("load", b"record", partition=self.sent % 3, on_delivery=delivered)
            self.sent += 1
            self.producer.poll(0)
            time.sleep(0.002)

    def during(self, action):
        first = self.sent
        action()
        numbers = range(first, self.sent + 100)
        wait_until(lambda: all(number in self.waits for number in numbers), 120)
        assert not self.errors, self.errors[0]
        return max(self.waits[number] for number in numbers)


def controller(node):
    quorum = {"topics": [{"topic_name": "__cluster_metadata", "partitions": [{"partition_index": 0}]}]}
    with contextlib.suppress(IndexError, TimeoutError, wire.Closed):
        return ask(node, "DescribeQuorum", 0, quorum)["topics"][0]["partitions"][0]["leader_id"]


def fail_over(cluster, scale):
    create(cluster, "load", 3)
    pauses, killed, stopped, elected, controllers = Pauses(cluster), [], [], [], []

    def heal():
        cluster.start().wait_until_in_sync("load")
        elected.append(pauses.during(lambda: elect_preferred(cluster.nodes[1], "load")))
        # While a node has just started, Ottla takes the death of another one for a restart of all, and waits.
        # The random part keeps the kills out of step with librdkafka, which looks for leaders once a second.
        time.sleep(3 + random.random())

    def kill_controller():
        active = controller(cluster.nodes[1])
        cluster.nodes[active].kill()
        other = cluster.nodes[active % 3 + 1]
        controllers.append(seconds_of(lambda: wait_until(lambda: controller(other) not in (active, -1, None))))

    def standby():
        return controller(cluster.nodes[1]) % 3 + 1

    def silence():
        silent = standby()
        cluster.nodes[silent].process.send_signal(signal.SIGSTOP)
        wait_until(lambda: silent not in leaders(cluster.nodes[silent % 3 + 1], "load").values())
        cluster.nodes[silent].kill()

    def move_leaders(by):
        reassign(cluster.nodes[1], "load", {index: [(index + by + n) % 3 + 1 for n in range(3)] for index in range(3)})
        time.sleep(0.5)
        elect_preferred(cluster.nodes[1], "load")

    pauses.during(lambda: time.sleep(4))
    moved = [pauses.during(lambda: move_leaders(by)) for by in range(max(2, int(9 * scale)))]
    for _ in range(max(1, int(3 * scale))):
        for seen, action in (
            (killed, kill_controller),
            (killed, lambda: cluster.nodes[standby()].kill()),
            (stopped, lambda: cluster.nodes[standby()].stop()),
        ):
            seen.append(pauses.during(action))
            heal()
    silent_seconds = seconds_of(silence)
    cluster.start().wait_until_in_sync("load")
    pauses.stops = True
    for node in cluster.nodes.values():
        node.kill()
    return {
        "kill -9: median pause s": median(killed),
        "kill -9: longest pause s": max(killed),
        "clean stop: longest pause s": max(stopped),
        "preferred election: longest pause s": max(moved),
        # librdkafka waits up to reconnect.backoff.max.ms (10 s) before it tries a node again that has refused it.
        "election of a node that was just down: longest pause s": max(elected),
        "next controller: median s": median(controllers),
        "silent node: next leader s": silent_seconds,
        "all killed: in sync again s": seconds_of(lambda: cluster.start().wait_until_in_sync("load")),
    }


def many_partitions(cluster, scale):
    empty_mib, topics = cluster.memory_mib(), [f"load-{number}" for number in range(int(100 * scale))]
    for topic in topics:
        create(cluster, topic, 1000)
    create(cluster, "load", 3)
    cluster.wait_until_in_sync("load")
    # Until the first checkpoint of the new logs is over.
    time.sleep(60 * scale)
    with Measured(cluster) as idle:
        time.sleep(15)
    pauses = Pauses(cluster)
    pauses.during(lambda: time.sleep(3))
    pauses.stops = True
    figures = {
        "KB a replica": (cluster.memory_mib() - empty_mib) * 2**20 / (3000 * len(topics)) / 1e3,
        "idle % of a core": 100 * idle.cpu / idle.seconds,
        "median acks=all ms": 1e3 * median(list(pauses.waits.values())),
    }
    active = controller(cluster.nodes[1])
    killed = active % 3 + 1

    def fence():
        cluster.nodes[killed].kill()
        for topic in topics[:: max(1, len(topics) // 10)]:
            wait_until(lambda: not {killed, -1} & set(leaders(cluster.nodes[active], topic).values()))

    figures["kill -9 to new leaders s"] = seconds_of(fence)
    for node in cluster.nodes.values():
        node.start_seconds_max = 300
    figures["start of one s"] = seconds_of(cluster.start)
    cluster.wait_until_in_sync(topics[-1])
    # The first start reads whatever the page cache has dropped meanwhile. The second one finds it there.
    for name in ["start of all s", "start of all, files in the cache s"]:
        for node in cluster.nodes.values():
            node.kill()
        figures[name] = seconds_of(cluster.start)
        cluster.wait_until_in_sync(topics[-1])
    return figures


def scenario(number, title, run, **more):
    return Scenario(number, title, run, settings={"min.insync.replicas": 2}, nodes=3, **more)


WARMED = "Before that, 32,000 small requests warm the brokers up. CPU and memory are those of all three."
PAUSES = (
    "A pause is the longest time that a record of librdkafka waits during one event. Of six kills, three hit the active "
    "controller. The client waits up to `reconnect.backoff.max.ms` (10 s) before it tries a node again that was just "
    "down. A silent node is one under SIGSTOP."
)

SCENARIOS = [
    scenario(
        "20",
        "Three nodes: produce 1 KB into three partitions, three replicas, acks=all",
        replicate,
        prepare=with_single_copies,
        bare=three_bare_writers,
        note=f"One client writes {RECORDS:,} records in large batches. CPU and memory are those of all three nodes. "
        "Three bare writers append as much, and call fdatasync after each MiB.",
    ),
    scenario("20a", "Three nodes: start, and CPU while idle", start_and_idle),
    scenario("21", "Three nodes: failover, as a producer sees it", fail_over, note=PAUSES),
    scenario("22", "Three nodes: 100,000 partitions, three replicas", many_partitions),
    scenario("23", "Three nodes: read 300 MB before and after a change of the leader", read_from_new_leader, repetitions=1),
]
