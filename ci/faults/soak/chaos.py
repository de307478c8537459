"""Three nodes, each with a network namespace and a small disk of its own, suffer one fault after another.

librdkafka and Java write numbers, and each client library copies some in transactions: all must be there once, and in
order. The simulator's clients work beside them, and its checkers judge their history. To be started by ci/faults/soak/run.
"""

import argparse
import contextlib
import random
import shutil
import signal
import subprocess
import tempfile
import time
from pathlib import Path

from applications import BROKER_OPTIONS, Copier
from binaries import SIMULATOR
from clusters import Cluster, ask, is_in_sync, partitions
from verdicts import Timing, check_alive, check_happened, check_no_crash
from writers import JavaWriter, Writer, check

# The last reader of the history expects a cluster without faults, so none begins in the last seconds of a round.
CALM_SECONDS = 10
# Addresses for documentation (RFC 5737), on a bridge that leads nowhere else.
HOSTS = {node: f"192.0.2.{node}" for node in (1, 2, 3)}
OPTIONS = BROKER_OPTIONS | {
    "default.replication.factor": 3,
    "min.insync.replicas": 2,
    "offsets.topic.num.partitions": 3,
    "transaction.state.log.num.partitions": 3,
    # Shorter than most faults.
    "broker.session.timeout.ms": 3000,
    "broker.heartbeat.interval.ms": 500,
    "replica.lag.time.max.ms": 3000,
}


def run(command):
    subprocess.run(command.split(), check=True)


def make_network():
    run("mount -t tmpfs tmpfs /run")
    run("ip link set lo up")
    run("ip link add switch up type bridge")
    run("ip address add 192.0.2.100/24 dev switch")
    for node, host in HOSTS.items():
        run(f"ip netns add node{node}")
        run(f"ip link add port{node} up master switch type veth peer name eth0 netns node{node}")
        for command in (f"address add {host}/24 dev eth0", "link set eth0 up", "link set lo up"):
            run(f"ip -n node{node} {command}")


# A fault strikes, calls `last`, and ends. Nodes that do not run then are started.


def kill(cluster, node, last):
    cluster.nodes[node].kill()
    last()


def kill_all(cluster, *_):
    for node in cluster.nodes.values():
        node.kill()


def restart_in_turn(cluster, *_):
    for node in cluster.nodes.values():
        node.stop()
        node.start()


def pause(cluster, node, last):
    cluster.nodes[node].process.send_signal(signal.SIGSTOP)
    last()
    cluster.nodes[node].process.send_signal(signal.SIGCONT)


def cut_off(_, node, last):
    run(f"ip link set port{node} nomaster")
    last()
    run(f"ip link set port{node} master switch")


def mute_between_nodes(_, node, last):
    """What it sends to the other nodes is lost. Clients still reach it."""
    others = [host for other, host in HOSTS.items() if other != node]
    for host in others:
        run(f"ip -n node{node} neighbour replace {host} lladdr 02:00:00:00:00:00 dev eth0")
    last()
    for host in others:
        run(f"ip -n node{node} neighbour delete {host} dev eth0")


def fill_disk(cluster, node, last):
    filler = cluster.nodes[node].data / "filler"
    with open(filler, "wb", buffering=0) as file, contextlib.suppress(OSError):
        while file.write(bytes(1 << 20)):
            pass
    last()
    filler.unlink()


FAULTS = [kill, kill_all, restart_in_turn, pause, cut_off, mute_between_nodes, fill_disk]


def create_topic(cluster, name, partitions=1):
    asked = {"name": name, "num_partitions": partitions, "replication_factor": 3}
    [created] = ask(cluster.nodes[1], "CreateTopics", 4, {"topics": [asked], "timeout_ms": 30_000})["topics"]
    assert created["error_code"] == 0, created
    return name


def one_round(seed, seconds, copier_kinds, timing):
    directory = Path(tempfile.mkdtemp(prefix="chaos-"))
    print(f"ci/faults/soak/run --seed {seed} --seconds {seconds}   # logs and data of a failure stay in {directory}", flush=True)
    cluster = Cluster(directory, ["ottla"] * 3, options=OPTIONS, hosts=HOSTS)
    for id, node in cluster.nodes.items():
        node.launcher = ["ip", "netns", "exec", f"node{id}"]
        node.data.mkdir()
        run(f"mount -t tmpfs -o size=512m tmpfs {node.data}")
    try:
        cluster.start()
        write_and_check(cluster, directory, seed, seconds, copier_kinds, timing)
    except BaseException:
        # The disks end with this process.
        for node in cluster.nodes.values():
            if node.runs():
                node.kill()
            shutil.copytree(node.data, node.data.with_name("data-at-failure"), ignore=shutil.ignore_patterns("filler"))
        raise
    kill_all(cluster)
    for node in cluster.nodes.values():
        run(f"umount {node.data}")
    cluster.discard()


def write_and_check(cluster, directory, seed, seconds, copier_kinds, timing):
    chance = random.Random(seed)
    topic, original = create_topic(cluster, "numbers", 3), create_topic(cluster, "original")
    writers = [Writer(cluster, topic, f"writer-{partition}", partition, pause=0.01) for partition in range(3)]
    source = Writer(cluster, original, "source", 0, pause=0.2)
    for writer in [*writers, source]:
        writer.start()
    in_java = JavaWriter(cluster, create_topic(cluster, "java", 3), directory, records_per_second=100)
    copiers = [Copier(cluster, original, *kind, create_topic(cluster, f"copy-{kind[0]}")).start() for kind in copier_kinds]
    # On a slow machine the faults could be over before a client has started.
    timing.wait("Java writes", in_java.acknowledged)
    for copier in copiers:
        timing.wait(f"{copier.group} begins", copier.copied)

    history = directory / "history.jsonl"
    recording = f"record --groups --address {cluster.address} --seconds {seconds} --seed {seed} --to {history}"
    recorder = subprocess.Popen([SIMULATOR, *recording.split()])

    struck = strike(cluster, writers, copiers, chance, seconds - CALM_SECONDS, timing)

    assert recorder.wait() == 0, "the simulator's clients found a violation, or did not finish"
    run(f"{SIMULATOR} judge {history} --leaders-change --excuse stale-metadata --excuse cut-off")

    timing.wait("Java has written enough", lambda: len(in_java.acknowledged()) > JavaWriter.RECORDS_MIN)
    for writer in [*writers, source, in_java]:
        writer.finish()
    for node in cluster.nodes.values():
        timing.wait("all replicas are in sync", lambda: is_in_sync(partitions(node, topic).values()))
    check(cluster, topic, writers)
    check(cluster, original, [source])
    in_java.check(cluster, 3)

    expected = [source.value(number) for number in range(source.sent)]
    for copier in copiers:
        timing.wait(f"{copier.group} has copied the last record", lambda: expected[-1] in copier.copied())
        assert copier.copied() == expected, copier
        copier.kill()

    check_alive(cluster)
    check_happened({"faults": struck} | {f"records of {writer.name}": writer.sent for writer in [*writers, source]})
    acknowledged = sum(writer.sent for writer in writers) + len(in_java.acknowledged())
    print(f"  {acknowledged} records are there once, and each client has copied {len(expected)} once", flush=True)


def strike(cluster, writers, copiers, chance, seconds, timing):
    """One fault after the other, each once the writers have got over the last. Returns how many there were."""
    end = time.monotonic() + seconds
    faults = []
    struck = 0
    while time.monotonic() < end:
        faults = faults or chance.sample(FAULTS, len(FAULTS))
        fault = faults.pop()
        node = chance.choice(list(HOSTS))
        lasts = chance.uniform(0.5, 7)

        check_alive(cluster)
        print(f"  {time.strftime('%T')} {fault.__name__}, node {node}, {lasts:.1f} s", flush=True)
        fault(cluster, node, lambda: time.sleep(lasts))
        struck += 1
        if fault in (kill, kill_all):
            check_no_crash(cluster)
        else:
            check_alive(cluster)

        cluster.start()
        wanted = {writer: len(writer.acknowledged) + 50 for writer in writers}
        for writer, count in wanted.items():
            timing.wait(f"{writer.name} goes on after {fault.__name__}", lambda: len(writer.acknowledged) >= count)
        for copier in copiers:
            copier.start()
    return struck


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=random.randrange(2**32), help="decides the faults, not the timing")
    parser.add_argument("--seconds", type=int, default=60, help="of one round")
    parser.add_argument("--rounds", type=int, default=1, help="each with a new cluster and the next seed")
    clients = [client for client, _ in Copier.KINDS]
    parser.add_argument("--copiers", nargs="+", choices=clients, default=clients, help="only these copy in transactions")
    parser.add_argument("--forgive-timing", action="store_true", help="print a recovery that was late, and do not fail")
    args = parser.parse_args()
    if args.rounds < 1 or args.seconds <= CALM_SECONDS:
        parser.error(f"no fault would strike: it takes a round of more than {CALM_SECONDS} seconds")

    make_network()
    timing = Timing()
    copier_kinds = [(client, assignor) for client, assignor in Copier.KINDS if client in args.copiers]
    for number in range(args.rounds):
        one_round(args.seed + number, args.seconds, copier_kinds, timing)
    raise SystemExit(timing.report(forgive=args.forgive_timing))


if __name__ == "__main__":
    main()
