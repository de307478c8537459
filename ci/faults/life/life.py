"""Four real nodes live through ordinary operations in a random order, under checked load.

Nothing is damaged. So a lost record, a failed client, an ERROR line, a false alert, a leftover
directory or a move that is given up fails the run. A seed repeats the steps, but not the timing of the processes.
"""

import argparse
import contextlib
import random
import shlex
import shutil
import subprocess
import tempfile
import traceback
from pathlib import Path

import binaries
import brokers
from clusters import Cluster, ask, leaders
from commands import flags, http_url, ottla
from ledger import Sent, check_partition
from load import (
    PARTITIONS,
    PARTITIONS_PER_TOPIC,
    TOPICS,
    Reader,
    TransactionalWriter,
    Writer,
)
from quiet_life import AlertWatch, check_no_error_lines, check_no_leftover_directories
from steps import EARLIEST, Operator, log_dirs, require

NODES = 4
MANY_CORES = 64

# The background work of weeks happens within seconds.
OPTIONS = {
    "default.replication.factor": 3,
    "min.insync.replicas": 2,
    "offsets.topic.num.partitions": 1,
    "transaction.state.log.num.partitions": 1,
    "group.initial.rebalance.delay.ms": 0,
    "log.roll.ms": 6000,
    "log.retention.check.interval.ms": 1000,
    "log.segment.delete.delay.ms": 500,
    "log.cleaner.backoff.ms": 2000,
    "log.scrub.interval.ms": 5000,
    "log.flush.offset.checkpoint.interval.ms": 10_000,
    "metadata.log.max.record.bytes.between.snapshots": 20_000,
    "remote.log.manager.task.interval.ms": 2000,
    "backup.enable": "true",
    "backup.interval.ms": 5000,
}


class TwoDiskCluster(Cluster):
    def options_of(self, node: int, home: Path) -> dict[str, object]:
        return {
            **super().options_of(node, home),
            "log.dirs": ",".join(map(str, log_dirs(home))),
            # The port stays over restarts. No listener for clients or controllers has this host.
            "http.listener": f"127.0.1.{node}:{brokers.free_port()}",
        }


def imitate_many_cores(cluster: Cluster, home: Path) -> None:
    """The nodes believe in a large machine, and their threads are paused at random."""
    library = home / "pauses.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-O1", "-o", library, Path(__file__).with_name("pauses.c"), "-ldl"], check=True)

    for node in cluster.nodes.values():
        node.launcher = ("env", f"TOKIO_WORKER_THREADS={MANY_CORES}", f"LD_PRELOAD={library}")


def check_no_move_given_up(cluster: Cluster) -> None:
    """Only the operator may end a move between disks, by moving the replica elsewhere or deleting it."""
    lines = [line for node in cluster.nodes.values() for line in node.log.read_text(errors="replace").splitlines()]
    given_up = [line for line in lines if "replica not moved" in line and "it was cancelled" not in line]
    assert not given_up, "moves between disks were given up:\n" + "\n".join(given_up)


def live(home: Path, seed: int, rounds: int, has_many_cores: bool, cleanup: contextlib.ExitStack) -> int:
    """Returns the number of committed records."""
    store = f"file://{home}/store"
    cluster = TwoDiskCluster(home, ["ottla"] * NODES, dynamic=seed % 2 == 0, options=OPTIONS | {"object.store.url": store})
    operator = Operator(cluster, seed)
    cleanup.callback(lambda: [node.kill() for node in operator.running()])
    if has_many_cores:
        imitate_many_cores(cluster, home)
    cluster.start()

    alerts = AlertWatch(home / "prometheus", [str(http_url(node)) for node in cluster.nodes.values()])
    cleanup.callback(alerts.stop)
    for topic, options in TOPICS.items():
        operator.command("topic", "create", topic, "-p", PARTITIONS_PER_TOPIC, "--if-not-exists", *flags("-c", options))

    sent = operate_under_load(operator, seed, rounds, cleanup)
    operator.command("cluster", "moves", "--wait")
    check_each_replica(operator, sent)

    operator.say("check the backup, the health, the directories, the alerts and the logs")
    operator.command("backup", "now")
    operator.command("cluster", "health", "--wait", "60s")
    check_no_leftover_directories({node_id: log_dirs(node.directory) for node_id, node in cluster.nodes.items()}, replicas_of(operator))
    alerts.check_no_false_alerts()
    ottla(None, "backup", "verify", "--from", store)
    check_no_error_lines(node.log for node in cluster.nodes.values())
    check_no_move_given_up(cluster)

    return sum(entry.is_committed for entry in sent)


def operate_under_load(operator: Operator, seed: int, rounds: int, cleanup: contextlib.ExitStack) -> list[Sent]:
    address = operator.cluster.address
    plain = Writer("plain", address, seed)
    transactional = TransactionalWriter("transactional", address, seed)
    member = Reader("member", address, [partition for partition in PARTITIONS if partition.topic == "kept"])
    member.subscribe()

    operator.clients = [plain, transactional, member]
    for client in operator.clients:
        cleanup.callback(client.stopping.set)
        client.start()

    operator.wait_for_clients()
    for _ in range(rounds):
        operator.live_one_round()

    for client in operator.clients:
        client.finish()
    plain.send_last_records()

    sent = plain.sent + transactional.sent
    check_records(operator, member, sent)
    return sent


def check_each_replica(operator: Operator, sent: list[Sent]) -> None:
    """Only a leader serves consumers, so the replicas of each partition lead in turn."""
    replicas = replicas_of(operator)

    def elect() -> None:
        operator.command("cluster", "elect")
        for partition in PARTITIONS:
            leader = leaders(operator.running()[0], partition.topic)[partition.number]
            require(leader == replicas[str(partition)][0], f"node {leader} still leads {partition}")

    for turn in range(1, NODES + 1):
        operator.say(f"read replica {turn} of each partition")
        for partition in PARTITIONS:
            order = replicas[str(partition)]
            order.append(order.pop(0))
            operator.move(partition, order)
        operator.retry(elect)

        reader = Reader(f"reader-{turn}", operator.cluster.address, PARTITIONS)
        reader.assign()
        check_records(operator, reader, sent)


def check_records(operator: Operator, reader: Reader, sent: list[Sent]) -> None:
    reader.read_to_end()

    for partition, read in reader.read.items():
        where = f"{partition} for {reader.name}"
        options = TOPICS[partition.topic]
        start = operator.offset(partition, EARLIEST)
        assert "retention.bytes" in options or start <= operator.trimmed.get(partition, 0), f"{where}: nobody asked for a start at {start}"

        own = [entry for entry in sent if entry.partition == partition]
        check_partition(where, own, read, start, is_compacted="cleanup.policy" in options)


def replicas_of(operator: Operator) -> dict[str, list[int]]:
    """The nodes of each partition, once all nodes agree on them."""

    def known_to(node: brokers.Ottla) -> dict[str, list[int]]:
        topics = ask(node, "Metadata", 4, {"topics": None, "allow_auto_topic_creation": False})["topics"]
        return {f"{topic['name']}-{partition['partition_index']}": partition["replica_nodes"] for topic in topics for partition in topic["partitions"]}

    def agreed() -> dict[str, list[int]]:
        first, *others = map(known_to, operator.running())
        require(all(other == first for other in others), "the nodes differ in their metadata")
        return first

    return operator.retry(agreed)


def main() -> None:
    parser = argparse.ArgumentParser(prog="ci/faults/life/run", description=__doc__)
    parser.add_argument("--seed", type=int, default=random.randrange(2**32), help="picks the steps; by default a new one")
    parser.add_argument("--rounds", type=int, default=3, help="each round has every kind of step (default: %(default)s)")
    parser.add_argument("--many-cores", action="store_true", help=f"give each node {MANY_CORES} threads, and pause them at random")
    arguments = parser.parse_args()
    if arguments.rounds < 1:
        parser.error("--rounds must be at least 1")

    try:
        binaries.provide_ottla()
    except binaries.Missing as error:
        parser.error(str(error))

    options = [f"--seed={arguments.seed}", f"--rounds={arguments.rounds}", *(["--many-cores"] if arguments.many_cores else [])]
    command = shlex.join(["env", *binaries.given_variables(), parser.prog, *options])
    print(command)

    home = Path(tempfile.mkdtemp(prefix="life-"))
    try:
        with contextlib.ExitStack() as cleanup:
            records = live(home, arguments.seed, arguments.rounds, arguments.many_cores, cleanup)
    except Exception as error:
        traceback.print_exc()
        raise SystemExit(f"FAILED. The logs and the data of the nodes are in {home}\nto repeat it: {command}") from error

    shutil.rmtree(home)
    print(f"{records} records are right on each replica, with no ERROR line, false alert or leftover directory")


if __name__ == "__main__":
    main()
