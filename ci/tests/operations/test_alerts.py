"""Each alert fires in a real Prometheus when its fault is caused, and ends after the steps of docs/alerts.md.

Only the times of the rules are shortened. alerts.test.yml has the real ones.
"""

import contextlib
import os
import re
import shutil
import socket
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import batches
import brokers
import pki
import pytest
import shares
import wire
import yaml
from clusters import ask, wait_until
from commands import flags, get, http_url, ottla
from confluent_kafka import Consumer
from full_coordinators import SMALL_COORDINATORS, fill_with_transactional_ids
from metrics_page import TlsNode
from mirrors import Mirror
from prometheus_server import MONITORING, Prometheus
from sick_disks import SYNCS, injected, journal_of

RULES = (MONITORING / "alerts.yml").read_text()
STEPS = (brokers.ROOT / "docs/alerts.md").read_text()
FIRST_SEGMENT = f"{0:020}.log"
QUICK = {
    "offsets.topic.num.partitions": 1,
    "transaction.state.log.num.partitions": 1,
    "share.coordinator.state.topic.num.partitions": 1,
    "group.initial.rebalance.delay.ms": 0,
    "log.retention.check.interval.ms": 200,
    "log.cleaner.backoff.ms": 200,
    "log.segment.delete.delay.ms": 0,
    "backup.interval.ms": 500,
    "remote.log.manager.task.interval.ms": 200,
    "object.store.sweep.interval.ms": 1000,
}


class Alerts(Prometheus):
    def fire(self, *names):
        for name in names:
            self.wait_for(f'group(ALERTS{{alertname="Ottla{name}",alertstate="firing"}})', 1, seconds=150)

    def are_silent(self, *names):
        """An alert also ends when its node is not scraped, so all must have answered for some evaluations."""
        for name in names:
            self.wait_for(f'min(min_over_time(up[3s])) * min(ottla_ready) unless on () ALERTS{{alertname="Ottla{name}"}}', 1, seconds=150)


@pytest.fixture
def watch(tmp_path):
    """Starts Prometheus on running nodes. The named alerts must be silent at first."""
    rules = tmp_path / "rules.yml"
    rules.write_text(re.sub(r"(_seconds\)?) > \d+", r"\1 > 4", re.sub(r"for: \d+m", "for: 2s", RULES)))

    with contextlib.ExitStack() as stack:

        def start(nodes, *silent):
            alerts = Alerts(tmp_path, nodes, rules)
            stack.callback(alerts.stop)
            alerts.wait_for("count(count_over_time(ottla_ready[1m]) > 1)", len(nodes))
            alerts.are_silent(*silent)
            return alerts

        yield start


def options():
    """The HTTP port stays the same over restarts."""
    return {**QUICK, "http.listener": f"127.0.0.1:{brokers.free_port()}"}


@pytest.fixture
def node(keep, tmp_path):
    return keep(brokers.Ottla(tmp_path / "node", options()))


def configure(node, settings):
    with open(node.directory / "server.properties", "a") as file:
        file.writelines(f"{key}={value}\n" for key, value in settings.items())


@pytest.fixture
def three(new_cluster):
    cluster = new_cluster()
    for node in cluster.nodes.values():
        configure(node, options())
    return cluster


def test_each_alert_has_a_fault_here_and_steps_in_the_manual(node):
    names = {rule["alert"].removeprefix("Ottla") for rule in yaml.safe_load(RULES)["groups"][0]["rules"]}
    fired = " ".join(re.findall(r"^ +alerts\.fire\((.*)\)", Path(__file__).read_text(), re.MULTILINE))
    assert set(re.findall(r"\w+", fired)) == names == set(re.findall(r"^### Ottla(\w+)", STEPS, re.MULTILINE))

    kinds = set(re.findall(r'ottla_trouble\{kind="(\w+)"', get(f"{http_url(node.start())}/metrics")[1]))
    with_own_metrics = {"disk_offline", "certificate_expiring"}
    assert kinds == set(re.findall(r'kind="(\w+)"', RULES)) | with_own_metrics


def test_one_node_dies_and_then_the_majority(three, watch):
    ottla(three.start(), "cluster", "health", "--wait", "60s")
    ottla(three, "topic", "create", "orders", "-r", 3, "-c", "min.insync.replicas=3")
    ottla(three, "topic", "create", "lone", "-p", 3, "-r", 1)
    names = ["NodeDown", "UnderReplicated", "UnderMinIsr", "OfflinePartitions", "NoActiveController", "NotReady"]
    alerts = watch(three.nodes.values(), *names)

    three.nodes[3].kill()
    alerts.fire("NodeDown", "UnderReplicated", "UnderMinIsr", "OfflinePartitions")
    three.nodes[2].kill()
    alerts.fire("NoActiveController", "NotReady")

    three.nodes[1].kill()
    alerts.wait_for("count(count_over_time(kafka_controller_kafkacontroller_activecontrollercount[4s]))")
    alerts.fire("NoActiveController")

    three.start()
    alerts.are_silent(*names)


def test_a_replica_that_lacks_records_is_elected(new_cluster, watch):
    cluster = new_cluster(["ottla"] * 5)
    for node in cluster.nodes.values():
        configure(node, options())
    ottla(cluster.start(), "cluster", "health", "--wait", "60s")
    ottla(cluster, "topic", "create", "orders", "-r", 2)
    ottla(cluster, "cluster", "reassign", "orders:0", "--replicas", "1,2", "--yes")
    alerts = watch(cluster.nodes.values(), "UncleanElection")

    cluster.nodes[2].stop()
    ottla(cluster, "produce", "orders", stdin="only on the first\n")
    cluster.nodes[1].kill()
    alerts.fire("OfflinePartitions")
    cluster.nodes[2].start()
    ottla(cluster, "cluster", "elect", "orders", "--unclean", "--yes")
    alerts.fire("UncleanElection")


def test_a_disk_fills(node, watch):
    """The disk is a tmpfs that only the node sees."""
    node.data.mkdir()
    mount = 'mount -t tmpfs -o size=16m tmpfs "$0" && exec "$@"'
    node.launcher = ("unshare", "--map-root-user", "--mount", "sh", "-c", mount, str(node.data))
    alerts = watch([node.start()], "DiskFillsUp", "DiskFull")

    record = "x" * 100_000 + "\n"
    ottla(node, "produce", "large", stdin=record * 150)
    alerts.fire("DiskFillsUp")
    alerts.are_silent("DiskFull")

    wait_until(lambda: ottla(node, "produce", "large", "--timeout", "5s", stdin=record * 2, code=None).returncode)
    alerts.fire("DiskFull")

    ottla(node, "topic", "delete", "large", "--yes")
    alerts.are_silent("DiskFillsUp", "DiskFull")


def test_a_disk_is_slow_and_then_fails(node, watch):
    node.settings["metadata.log.dir"] = node.directory / "metadata"
    node.data = f"{node.data},{node.directory}/second"
    ottla(node.start(), "produce", "orders", stdin="a\n")
    [segment] = node.directory.glob(f"*/orders-0/{FIRST_SEGMENT}")
    alerts = watch([node], "OfflineLogDirectory")

    with injected(node.process.pid, SYNCS, "delay_enter=3s", segment, *journal_of(segment)):
        ottla(node, "produce", "orders", stdin="b\n")
    alerts.fire("SlowDisk")

    with injected(node.process.pid, SYNCS, "error=EIO", segment, *journal_of(segment)):
        wait_until(lambda: ottla(node, "produce", "orders", "--timeout", "2s", stdin="c\n", code=None) and "directory offline" in node.log.read_text())
    alerts.fire("OfflineLogDirectory")

    node.kill()
    node.start()
    alerts.are_silent("SlowDisk", "OfflineLogDirectory")


def test_a_replica_loses_its_records(node, watch):
    ottla(node.start(), "produce", "orders", stdin="a\n")
    alerts = watch([node], "ReplicaDamaged")
    segment = node.data / "orders-0" / FIRST_SEGMENT

    node.stop()
    intact = segment.read_bytes()
    segment.write_bytes(b"")
    node.start()
    alerts.fire("ReplicaDamaged")

    node.stop()
    segment.write_bytes(intact)
    node.start()
    alerts.are_silent("ReplicaDamaged")


def test_compaction_meets_a_corrupt_batch(node, watch):
    ottla(node.start(), "topic", "create", "table", "-c", "segment.bytes=1MiB")
    for _ in range(3):
        ottla(node, "produce", "table", "-k", "key", stdin="x" * 600_000)
    alerts = watch([node], "CompactionFails")

    with open(node.data / "table-0" / FIRST_SEGMENT, "r+b") as segment:
        os.pwrite(segment.fileno(), b"y", 1000)
        ottla(node, "config", "set", "--topic", "table", "cleanup.policy=compact", "--yes")
        alerts.fire("CompactionFails")

        node.stop()
        os.pwrite(segment.fileno(), b"x", 1000)
    node.start()
    alerts.are_silent("CompactionFails")


def test_a_transaction_hangs(node, watch):
    node.settings |= {"transaction.partition.verification.enable": "false", "transaction.max.timeout.ms": 1000}
    ottla(node.start(), "topic", "create", "orders")
    alerts = watch([node], "TransactionBlocked")

    records = batches.batch([b"hangs"], producer_id=4711, epoch=0, sequence=0, attributes=0x10, timestamp=int(time.time() - 3600) * 1000)
    data = [{"name": "orders", "partition_data": [{"index": 0, "records": records}]}]
    ask(node, "Produce", 9, {"transactional_id": "lost", "acks": -1, "timeout_ms": 9000, "topic_data": data})
    alerts.fire("TransactionBlocked")
    ottla(node, "cluster", "health", code=10)
    assert "transaction_blocked" in ottla(node, "cluster", "health", "--wait").stdout

    ottla(node, "txn", "abort", "--hanging", "orders:0", "--offset", 0, "--yes")
    alerts.are_silent("TransactionBlocked")


def test_transactional_ids_pile_up(node, watch):
    node.settings |= SMALL_COORDINATORS
    alerts = watch([node.start()], "CoordinatorMemory")

    fill_with_transactional_ids(node)
    alerts.fire("CoordinatorMemory")

    ottla(node, "config", "set", "--all-brokers", "coordinator.memory.max.bytes=8MiB")
    alerts.are_silent("CoordinatorMemory")


def test_a_consumer_is_stuck_before_its_first_commit(node, watch):
    ottla(node.start(), "topic", "create", "orders")
    settings = {"bootstrap.servers": node.address, "group.id": "billing", "enable.auto.commit": False, "auto.offset.reset": "earliest"}
    with contextlib.closing(Consumer(settings)) as consumer:
        consumer.subscribe(["orders"])
        alerts = watch([node], "ConsumerLag")

        ottla(node, "produce", "orders", stdin="a\n")
        record = consumer.poll(60)
        alerts.fire("ConsumerLag")

        consumer.commit(record, asynchronous=False)
        alerts.are_silent("ConsumerLag")


def test_the_last_consumer_of_a_group_ends(node, watch):
    ottla(node.start(), "produce", "orders", stdin="a\n")
    settings = {"bootstrap.servers": node.address, "group.id": "billing", "auto.offset.reset": "earliest"}
    with contextlib.closing(Consumer(settings)) as consumer:
        consumer.subscribe(["orders"])
        consumer.commit(consumer.poll(60), asynchronous=False)
        alerts = watch([node], "ConsumerGone")

    ottla(node, "produce", "orders", stdin="b\n")
    alerts.fire("ConsumerGone")

    ottla(node, "group", "delete", "billing", "--yes")
    alerts.are_silent("ConsumerGone")


def test_the_topic_for_dead_letters_is_missing(node, watch):
    topic_id = shares.create_topic(node.start(), "jobs")
    ottla(node, "produce", "jobs", stdin="a\n")
    shares.reset(node, "workers", "jobs")
    shares.configure(node, "workers", {"errors.deadletterqueue.topic.name": "dlq.jobs"})
    alerts = watch([node], "DeadLettersWait")

    member = shares.Member(node, "workers", topic_id)
    member.fetch()
    member.acknowledge((0, 0, shares.REJECT))
    alerts.fire("DeadLettersWait")

    ottla(node, "topic", "create", "dlq.jobs", "-c", "errors.deadletterqueue.group.enable=true")
    alerts.are_silent("DeadLettersWait")


def test_the_store_is_away_and_then_loses_a_segment(node, watch, tmp_path):
    store = tmp_path / "mount"
    (tmp_path / "store").mkdir()
    store.symlink_to("store")
    node.settings |= {"object.store.url": f"file://{store}", "backup.enable": "true"}
    tiered = {"remote.storage.enable": "true", "local.retention.ms": 1, "retention.ms": -1}
    ottla(node.start(), "topic", "create", "clicks", *flags("-c", tiered))
    ottla(node, "produce", "clicks", stdin="first click\n")
    wait_until(lambda: not (node.data / "clicks-0" / FIRST_SEGMENT).exists())
    alerts = watch([node], "ObjectStoreFails", "BackupBehind", "ObjectStoreDamaged")

    def mount(name):
        (tmp_path / "next").symlink_to(name)
        (tmp_path / "next").replace(store)

    (tmp_path / "no-directory").touch()
    mount("no-directory")
    ottla(node, "produce", "clicks", stdin="second click\n")
    alerts.fire("ObjectStoreFails", "BackupBehind")
    mount("store")
    alerts.are_silent("ObjectStoreFails", "BackupBehind")

    for path in subprocess.run(["grep", "-rls", "first click", tmp_path / "store"], check=False, capture_output=True, text=True).stdout.splitlines():
        Path(path).unlink(missing_ok=True)
    alerts.fire("ObjectStoreDamaged")
    ottla(node, "topic", "trim", "clicks", "--before", "end", "--yes")
    alerts.are_silent("ObjectStoreDamaged")


def test_one_broker_lacks_the_option_for_the_backup(three, watch, tmp_path):
    for number, node in three.nodes.items():
        configure(node, {"object.store.url": f"file://{tmp_path}/store", **({"backup.enable": "true"} if number < 3 else {})})
    alerts = watch(three.start().nodes.values())
    alerts.fire("BackupMisconfigured")

    three.nodes[3].stop()
    configure(three.nodes[3], {"backup.enable": "true"})
    three.start()
    alerts.are_silent("BackupMisconfigured")


def test_a_mirror_loses_its_source(keep, node, tmp_path):
    source = keep(brokers.Ottla(tmp_path / "source", options())).start()
    ottla(source, "produce", "orders", stdin="a\n")
    metrics = f"127.0.0.1:{brokers.free_port()}"
    # The limit of the other tests is shorter than the time between two rounds.
    rules = tmp_path / "rules.yml"
    rules.write_text(re.sub(r"for: \d+m", "for: 2s", RULES.replace("round_age_seconds > 300", "round_age_seconds > 15")))
    targets = [{"targets": [str(http_url(node.start())).removeprefix("http://")]}, {"targets": [metrics], "labels": {"job": "ottla-mirror"}}]

    with contextlib.ExitStack() as stack:
        mirror = Mirror(tmp_path, source.address, node.address).start("orders", "--metrics", metrics)
        stack.callback(mirror.discard)
        alerts = Alerts(tmp_path, [node], rules, {"static_configs": targets})
        stack.callback(alerts.stop)
        alerts.wait_for("ottla_mirror_lag_offsets", 0)
        alerts.are_silent("MirrorStalled")

        source.kill()
        alerts.fire("MirrorStalled")
        source.start()
        alerts.are_silent("MirrorStalled")


def test_a_certificate_is_about_to_expire(keep, watch, tmp_path):
    keystore = pki.make(tmp_path, "CN=node", days=(-300, 13)).pem
    alerts = watch([keep(TlsNode(tmp_path / "node", keystore, options())).start()])
    alerts.fire("CertificateExpires")

    shutil.move(pki.make(tmp_path, "CN=node", days=(-1, 15)).pem, keystore)
    alerts.are_silent("CertificateExpires")


def test_partitions_and_connections_use_up_series_and_descriptors(node, watch):
    node.launcher = ("prlimit", "--nofile=512")
    node.settings["metrics.series.max"] = 100
    alerts = watch([node.start()], "MetricsCut", "FewDescriptors")

    ottla(node, "topic", "create", "wide", "-p", 10)
    alerts.fire("MetricsCut")

    with contextlib.ExitStack() as connections:
        for _ in range(160):
            connections.enter_context(socket.create_connection((node.host, node.port)))
        alerts.fire("FewDescriptors")

    ottla(node, "topic", "delete", "wide", "--yes")
    alerts.are_silent("MetricsCut", "FewDescriptors")


def test_clients_keep_the_only_thread_busy(node, watch):
    """strace makes each response take 20 ms of that thread, so a few clients saturate it on any machine."""
    node.launcher = ("taskset", "-c", str(min(os.sched_getaffinity(0))))
    done = threading.Event()

    def client():
        with contextlib.closing(wire.Connection(node.address)) as connection:
            while not done.is_set():
                connection.ask("ApiVersions", 0, {})

    with injected(node.start().process.pid, "writev,sendto,sendmsg", "delay_enter=20ms", None), ThreadPoolExecutor() as pool:
        for _ in range(3):
            pool.submit(client)
        try:
            alerts = watch([node])
            alerts.fire("Busy")
        finally:
            done.set()
    alerts.are_silent("Busy")
