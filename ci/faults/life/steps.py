"""What an operator does to a cluster that has no damage.

No draw depends on the state of the cluster, so a seed gives the same steps on every machine.
A step does not wait for the moves that it starts, so that the next steps meet them.
"""

import random
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import wire
from clusters import Cluster, ask, leaders
from commands import ottla
from ledger import Partition
from load import PARTITIONS, PARTITIONS_PER_TOPIC, SECONDS_MAX, Client
from verdicts import check_no_crash

INTERNAL_PARTITIONS = [Partition("__consumer_offsets", 0), Partition("__transaction_state", 0)]
LATEST = -1
EARLIEST = -2
NO_REASSIGNMENT_IN_PROGRESS = 85


def log_dirs(home: Path) -> list[Path]:
    return [home / "data", home / "second"]


class NotYet(Exception):
    """The cluster has refused or not finished something, as it may while leaders change."""


def require(condition: object, complaint: object) -> None:
    if not condition:
        raise NotYet(complaint)


class Operator:
    def __init__(self, cluster: Cluster, seed: int) -> None:
        self.cluster = cluster
        self.random = random.Random(seed)
        self.began = time.monotonic()
        self.clients: list[Client] = []
        # The offset before which the records of a partition were deleted on request.
        self.trimmed: dict[Partition, int] = {}
        self.policy = "compact"

    def live_one_round(self) -> None:
        """Takes each kind of step, in a random order."""
        steps = [self.restart, self.crash, self.cancel_move, self.switch_policy, self.replace_topic, self.elect, self.trim]
        steps += 2 * [self.reassign, self.change_disk]
        self.random.shuffle(steps)

        for step in steps:
            step()
            self.wait_for_clients()

    def restart(self) -> None:
        self.take_down("stop")

    def crash(self) -> None:
        self.take_down("kill")

    def take_down(self, how: str) -> None:
        node_id = self.random.choice(list(self.cluster.nodes))
        meanwhile = self.random.sample([self.trim, self.reassign, self.replace_topic, self.switch_policy], self.random.randrange(3))
        self.command("cluster", "health", "--wait", "60s")
        self.command("cluster", "can-stop", node_id)

        self.say(f"{how} node {node_id}")
        node = self.cluster.nodes[node_id]
        getattr(node, how)()
        # Without its process, a stopped node does not pass for one that has ended by itself.
        node.process = None

        for step in meanwhile:
            self.wait_for_clients()
            step()

        self.start(node_id)

    def start(self, node_id: int) -> None:
        self.say(f"start node {node_id}")
        self.cluster.nodes[node_id].start()

    def reassign(self) -> None:
        for partition in self.random.sample(PARTITIONS + INTERNAL_PARTITIONS, 4):
            replicas = self.random.sample(list(self.cluster.nodes), self.random.choice([3, 3, 4]))
            self.say(f"move {partition} to {replicas}")
            self.move(partition, replicas)

    def cancel_move(self) -> None:
        partition = self.random.choice(PARTITIONS)
        replicas = self.random.sample(list(self.cluster.nodes), 3)
        self.say(f"move {partition} to {replicas}, and cancel that")

        self.move(partition, replicas)
        self.move(partition, None)

    def change_disk(self) -> None:
        partition = self.random.choice(PARTITIONS + INTERNAL_PARTITIONS)
        self.say(f"move each replica of {partition} to the other disk")
        topics = [{"name": partition.topic, "partitions": [partition.number]}]

        def request_moves() -> None:
            codes = []
            for node in self.cluster.nodes.values():
                first, second = log_dirs(node.directory)
                target = second if (first / str(partition)).exists() else first
                response = ask(node, "AlterReplicaLogDirs", 1, {"dirs": [{"path": str(target), "topics": topics}]})
                codes.append(response["results"][0]["partitions"][0]["error_code"])

            require(0 in codes, f"each node refuses: {codes}")

        self.retry(request_moves)

    def trim(self) -> None:
        partition = Partition(self.random.choice(["trimmed", "trimmed", "tiered"]), self.random.randrange(PARTITIONS_PER_TOPIC))
        percent = self.random.choice([30, 70, 100])
        self.say(f"delete {percent} % of {partition}")

        start = self.trimmed.get(partition, 0)
        self.trimmed[partition] = start + (self.offset(partition, LATEST) - start) * percent // 100
        self.command("topic", "trim", f"{partition.topic}:{partition.number}", "--before", self.trimmed[partition], "--yes")

    def switch_policy(self) -> None:
        self.policy = "delete" if self.policy == "compact" else "compact"
        self.say(f"set cleanup.policy={self.policy}")
        self.command("config", "set", "--topic", "switching", f"cleanup.policy={self.policy}", "--yes")

    def replace_topic(self) -> None:
        count = self.random.randint(1, 4)
        self.say(f"replace the topic scratch by one of {count} partitions")

        self.command("topic", "delete", "scratch", "--if-exists", "--yes")
        self.command("topic", "create", "scratch", "-p", count, "--if-not-exists")
        self.command("produce", "scratch", stdin="a record\n")

    def elect(self) -> None:
        self.say("elect the preferred leaders")
        self.command("cluster", "elect")

    def wait_for_clients(self) -> None:
        """The progress of the clients paces a life, so each step meets load on any machine."""
        goals = {client: client.progress + 3 for client in self.clients}

        def check_progress() -> None:
            for client, goal in goals.items():
                require(client.progress >= goal, f"the client '{client.name}' stands still")

        self.retry(check_progress)

    def move(self, partition: Partition, replicas: list[int] | None) -> None:
        """`None` cancels a move, unless that has ended already."""
        topics = [{"name": partition.topic, "partitions": [{"partition_index": partition.number, "replicas": replicas}]}]

        def request_move() -> None:
            response = ask(self.running()[0], "AlterPartitionReassignments", 0, {"topics": topics})
            code = response["error_code"] or response["responses"][0]["partitions"][0]["error_code"]
            require(code in (0, NO_REASSIGNMENT_IN_PROGRESS), response)

        self.retry(request_move)

    def offset(self, partition: Partition, which: int) -> int:
        topics = [{"name": partition.topic, "partitions": [{"partition_index": partition.number, "timestamp": which}]}]

        def ask_leader() -> int:
            leader = leaders(self.running()[0], partition.topic)[partition.number]
            require(leader in self.cluster.nodes, f"{partition} has no leader")

            [found] = ask(self.cluster.nodes[leader], "ListOffsets", 5, {"replica_id": -1, "topics": topics})["topics"][0]["partitions"]
            require(found["error_code"] == 0, found)
            return int(found["offset"])

        return self.retry(ask_leader)

    def command(self, *arguments: object, stdin: str = "") -> None:
        def run() -> None:
            done = ottla(self.cluster, *arguments, code=None, stdin=stdin)
            require(done.returncode == 0, f"{arguments} exits with {done.returncode}:\n{done.stdout}{done.stderr}")

        self.retry(run)

    def retry[Result](self, attempt: Callable[[], Result]) -> Result:
        """Repeats an attempt until it succeeds. The end of a node or of a client fails at once."""
        deadline = time.monotonic() + SECONDS_MAX
        while True:
            for node in self.running():
                check_no_crash(node)
            for client in self.clients:
                client.check_runs()

            try:
                return attempt()
            except (NotYet, OSError, wire.Closed):
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.3)

    def running(self) -> list[Any]:
        return [node for node in self.cluster.nodes.values() if node.process]

    def say(self, text: str) -> None:
        print(f"{time.monotonic() - self.began:6.1f} s  {text}")
