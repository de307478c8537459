"""Runs one cell: the clients begin, the fault strikes and ends, the cluster recovers, and the records are counted."""

import contextlib
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass

from binaries import OTTLA
from cells import Cell, Place
from clusters import elect_preferred, is_in_sync, partitions, reassign
from faults import Victim, corrupt
from testbed import BROKER_IDS, NO_RESPONSE, Disk, Node, Testbed
from traffic import PARTITIONS, STEADY_SECONDS, Administrator, Member, Probe, Writer, read_all

OFFSETS = "__consumer_offsets"
WARM_UP_SECONDS = 4
# Longer than a broker's session.
FAULT_SECONDS_MIN = 14
PATIENCE_SECONDS = 150
# A directory that is still offline so long after the fault needs a restart.
RESTART_AFTER_SECONDS = 5


@dataclass
class Outcome:
    fault_seconds: float
    # These are by the name of the client.
    pauses: dict[str, float]
    # Those that stood still when the fault ended.
    stalled: list[str]
    acknowledged: dict[str, int]
    lost: dict[str, int]
    # What was wrong while `cluster health` passed.
    unreported: list[str]
    # What the node needed afterwards.
    repairs: list[str]


def wait_for[Found](what: str, condition: Callable[[], Found | None]) -> Found:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while time.monotonic() < deadline:
        with contextlib.suppress(*NO_RESPONSE):
            if found := condition():
                return found
        time.sleep(0.5)
    raise AssertionError(f"not within {PATIENCE_SECONDS} s: {what}")


def passes_health_check(asked: Node) -> bool:
    command = [str(OTTLA), "cluster", "health", "--bootstrap-server", asked.address, "--timeout", "3s"]
    with asked.log.with_name("health.log").open("ab") as log:
        return subprocess.call(command, stdout=log, stderr=log) == 0


class Trial:
    def __init__(self, bed: Testbed, cell: Cell) -> None:
        self.bed = bed
        self.cell = cell
        self.repairs: list[str] = []
        first = bed.nodes[1]
        wait_for("all brokers start", lambda: len(first.ask("Metadata", 4, {"topics": []})["brokers"]) == 3)

        controller = wait_for("an active controller", bed.active_controller)
        bystander = next(node for node in bed.nodes.values() if node is not controller)
        self.node = controller if cell.place is Place.CONTROLLER else bystander
        self.order = [node_id for node_id in BROKER_IDS if node_id != self.node.id]
        # The broker that is asked about the cluster.
        self.witness = bed.nodes[self.order[-1]]
        if self.node.id in BROKER_IDS:
            self.order.insert(1 if cell.place is Place.FOLLOWER else 0, self.node.id)

        self.topic = f"{cell.name}.all"
        self.topics = [self.topic, f"{cell.name}.one"]
        self.create_topics()

        self.writers = {"acks=all": Writer(bed, self.topic, "all"), "acks=1": Writer(bed, self.topics[1], "1")}
        self.member = Member(bed, self.topic)
        self.probe = Probe(bed, self.witness, self.topic)
        self.clients = {**self.writers, "group": self.member, "probe": self.probe, "admin": Administrator(self.witness)}

    def create_topics(self) -> None:
        """The leader of the topics coordinates the group, too."""
        layout = {
            "num_partitions": -1,
            "replication_factor": -1,
            "assignments": [{"partition_index": i, "broker_ids": self.order[: self.cell.replicas]} for i in PARTITIONS],
            "configs": [{"name": "min.insync.replicas", "value": str(self.cell.replicas - 1)}],
        }
        for topic in self.topics:
            [created] = self.witness.ask("CreateTopics", 5, {"topics": [{"name": topic, **layout}]})["topics"]
            assert created["error_code"] == 0, created

        wait_for("a coordinator", lambda: self.witness.ask("FindCoordinator", 2, {"key": "any"})["error_code"] == 0)
        wait_for("the new replicas are in sync", self.is_in_sync)
        self.move_leaders(OFFSETS, self.order)

    def move_leaders(self, topic: str, replicas: list[int]) -> None:
        def is_reordered() -> bool:
            return all(state["replica_nodes"] == replicas for state in partitions(self.witness, topic).values())

        reassign(self.witness, topic, dict.fromkeys(PARTITIONS, replicas))
        wait_for("the replicas are reordered", is_reordered)
        elect_preferred(self.witness, topic)

    def is_in_sync(self) -> bool:
        return all(is_in_sync(partitions(self.witness, topic).values()) for topic in [*self.topics, OFFSETS])

    def disks(self) -> list[Disk]:
        if self.cell.place is Place.ONE_DISK:
            return [next(disk for disk in self.node.disks if (disk.data / f"{self.topic}-0").exists())]
        return self.node.disks[:1]

    def run(self, fault_seconds_max: float) -> Outcome:
        for client in self.clients.values():
            client.thread.start()
        try:
            outcome = self.measure(fault_seconds_max)
        finally:
            for client in self.clients.values():
                client.stop()
            self.member.consumer.close()

        self.witness.ask("DeleteTopics", 4, {"topic_names": self.topics, "timeout_ms": 10_000})
        return outcome

    def measure(self, fault_seconds_max: float) -> Outcome:
        self.wait_for_clients()
        self.probe.timeout_seconds = 1
        time.sleep(WARM_UP_SECONDS)
        wait_for("no other fault is there", self.is_in_sync)
        victim = Victim(self.bed, self.node, self.disks())

        began = time.monotonic()
        print(f"{time.strftime('%T')} {self.cell.name}: strikes node {self.node.id}", flush=True)
        with contextlib.contextmanager(self.cell.fault.strike)(victim):
            time.sleep(min(FAULT_SECONDS_MIN, fault_seconds_max))
            while time.monotonic() - began < fault_seconds_max and not self.do_all_go_on():
                time.sleep(0.5)

            ended = time.monotonic()
            stalled = [name for name, client in self.clients.items() if not client.has_progressed(ended - 5)]
            unreported = self.unreported_trouble()

        # A slow machine must pass, too.
        self.probe.timeout_seconds = Probe.timeout_seconds
        restart_at = time.monotonic() + RESTART_AFTER_SECONDS
        wait_for("the cluster recovers, and its health check passes", lambda: self.repair(victim, restart_at))
        self.wait_for_clients()
        pauses = {name: round(client.longest_pause(began), 1) for name, client in self.clients.items()}

        lost = self.count_lost()
        acknowledged = {name: len(writer.acknowledged) for name, writer in self.writers.items()}
        return Outcome(round(ended - began, 1), pauses, stalled, acknowledged, lost, unreported, self.repairs)

    def do_all_go_on(self) -> bool:
        return all(client.goes_on() for client in self.clients.values())

    def wait_for_clients(self) -> None:
        since = time.monotonic()
        wait_for("all clients get ahead", lambda: all(client.has_progressed(since) for client in self.clients.values()))

    def trouble(self) -> set[str]:
        signs = {
            "a node is down": self.cell.fault.silences or not self.node.runs(),
            "a replica is out of sync": not self.is_in_sync(),
            "writes stall": not self.probe.has_progressed(time.monotonic() - STEADY_SECONDS),
        }
        return {sign for sign, is_seen in signs.items() if is_seen}

    def unreported_trouble(self) -> list[str]:
        before = self.trouble()
        return sorted(before & self.trouble()) if passes_health_check(self.witness) else []

    def repair(self, victim: Victim, restart_at: float) -> bool:
        """Does the next thing that an operator would. Returns whether all is well."""
        for node in self.bed.nodes.values():
            assert node.runs() or node is self.node, f"node {node.id} had no fault, and has ended"

        if self.node.runs() and not self.repairs and time.monotonic() > restart_at and self.has_offline_directory():
            self.node.kill()
        if self.node.runs():
            return self.is_in_sync() and passes_health_check(self.witness)

        assert "new disk" not in self.repairs, "the node does not start, even with a new disk"
        if self.repairs:
            for disk in victim.disks:
                disk.erase()
        self.repairs.append("new disk" if self.repairs else "restart")
        self.node.start()
        return False

    def has_offline_directory(self) -> bool:
        if self.node.id not in BROKER_IDS:
            return False
        return any(result["error_code"] for result in self.node.ask("DescribeLogDirs", 2, {"topics": []})["results"])

    def count_lost(self) -> dict[str, int]:
        lost = {}
        for writer in self.writers.values():
            writer.stop()
            assert writer.producer.flush(PATIENCE_SECONDS) == 0, "a producer does not finish"

        for name, writer in self.writers.items():
            missing = self.missing(writer)
            # The struck replica must have all, too. But only the scrubber finds a wrong byte below the recovery point.
            if self.node.id in BROKER_IDS and self.cell.fault.strike is not corrupt:
                replicas = self.order[: self.cell.replicas]
                self.move_leaders(writer.topic, sorted(replicas, key=lambda node_id: node_id != self.node.id))
                missing |= self.missing(writer)
            lost[name] = len(missing)

        expected = self.writers["acks=all"].acknowledged
        wait_for("the group gets every record", lambda: len(expected - self.member.received) <= lost["acks=all"])
        return lost

    def missing(self, writer: Writer) -> set[bytes]:
        # A write with acks=all moves the high watermark past all earlier records.
        last = Probe(self.bed, self.witness, writer.topic)

        def is_committed() -> bool:
            last.step(0)
            return last.has_progressed(0)

        wait_for("a last write", is_committed)
        return writer.acknowledged - read_all(self.bed, writer.topic)
