"""Each kind of trouble is made, its printed remedy is followed, and `cluster health` passes.

A case finds its trouble with `reported(target, "kind")`. It takes each command from the remedy with `run`, and quotes
the remedy with `says` before each step by hand. So a remedy cannot change without its case.
"""

import os
import re
import shlex
import shutil
import subprocess
import time
from dataclasses import dataclass, replace
from pathlib import Path
from types import SimpleNamespace

import batches
import brokers
import foreign_metadata
import pki
import pytest
from clusters import Cluster, ask, leaders, partitions, wait_for_copies, wait_until
from commands import Target, flags, ottla, ottla_json, rows
from full_coordinators import SMALL_COORDINATORS, fill_with_transactional_ids, takes_transactional_id
from metrics_page import TlsNode
from sick_disks import SYNCS, injected, journal_of

FIRST_SEGMENT = f"{0:020}.log"
PATIENCE_SECONDS = 150
QUICK = {
    "offsets.topic.num.partitions": 1,
    "transaction.state.log.num.partitions": 1,
    "log.retention.check.interval.ms": 200,
    "log.cleaner.backoff.ms": 200,
    "log.segment.delete.delay.ms": 0,
    "backup.interval.ms": 1000,
    "remote.log.manager.task.interval.ms": 200,
    "object.store.sweep.interval.ms": 1000,
}


@dataclass
class Trouble:
    target: Target
    detail: str
    remedy: str

    def says(self, words):
        assert words in self.remedy

    def run(self, verb, *more, code=0, **placeholders):
        """Runs the printed command that begins with `verb`. `node=2` fills in its NODE."""
        [command] = re.findall(rf"`ottla ({verb}[^`]*)`", f"{self.detail} {self.remedy}")
        command = re.sub(r"\b[A-Z]+\b", lambda name: str(placeholders[name[0].lower()]), command)
        return ottla(self.target, *shlex.split(command), *more, code=code)

    def verify(self, node):
        """The output of the printed `log verify`, which asks no broker and must find damage."""
        done = replace(self, target=None).run("log verify", dir=node.data, code=None)
        assert done.returncode != 0
        return done.stdout + done.stderr


def checks(target, command):
    """Yields the problems of one check after the other. It fails with the last output when time is up."""
    deadline = time.monotonic() + PATIENCE_SECONDS
    while True:
        output = rows(target, "cluster", *command, code=None)
        if output:
            yield output[0]["problems"]
        assert time.monotonic() < deadline, output
        time.sleep(0.3)


def reported(target, kind, command=("health",)):
    found = next(each for problems in checks(target, command) for each in problems if each["problem"] == kind)
    return Trouble(target, found["detail"], found["remedy"])


def passes(target, command=("health",)):
    next(problems for problems in checks(target, command) if not problems)


@pytest.fixture
def node(keep, tmp_path):
    """A single node that is not started yet."""
    return keep(brokers.Ottla(tmp_path / "node", dict(QUICK)))


def test_each_kind_of_trouble_has_a_case():
    source = (brokers.ROOT / "src/admin/health/trouble.rs").read_text()
    variants = re.findall(r"^    (\w+)", source.split("pub enum Kind {")[1].split("\n}")[0], re.MULTILINE)
    kinds = {re.sub(r"\B([A-Z])", r"_\1", variant).lower() for variant in variants}

    cases = [case for case in Path(__file__).read_text().split("\ndef test_")[1:] if "passes(" in case]
    made = {kind for case in cases for kind in re.findall(r'reported\([^,]+, "(\w+)"', case)}

    # Only a later release reports `other`, and sends its own remedy.
    assert made == kinds - {"other"}


class OneController(Cluster):
    """Only node 1 votes, so all other nodes may be lost."""

    def options_of(self, node, home):
        options = super().options_of(node, home) | {"controller.quorum.voters": f"1@{self.controllers()[1]}"}
        return options if node == 1 else options | as_broker(self, node)


def as_broker(cluster, node):
    return {"process.roles": "broker", "listeners": f"PLAINTEXT://127.0.0.1:{cluster.ports[node]}"}


@pytest.fixture
def one_controller(keep, tmp_path):
    """Makes a cluster that is not started yet."""
    return lambda size, options=None: keep(OneController(tmp_path, ["ottla"] * size, options=QUICK | (options or {})))


def configure(node, settings):
    path = node.directory / "server.properties"
    options = dict(line.split("=", 1) for line in path.read_text().splitlines()) | settings
    path.write_text("".join(f"{key}={value}\n" for key, value in options.items()))


def create(cluster, name, *replicas):
    """Creates a partition for each list of brokers, with the record `old`."""
    assignments = [{"partition_index": index, "broker_ids": ids} for index, ids in enumerate(replicas)]
    topic = {"name": name, "num_partitions": -1, "replication_factor": -1, "assignments": assignments}
    [created] = ask(cluster.nodes[1], "CreateTopics", 5, {"topics": [topic]})["topics"]
    assert created["error_code"] == 0, created

    cluster.wait_until_in_sync(name)
    for index in range(len(replicas)):
        ottla(cluster, "produce", name, "-p", index, stdin="old\n")


def records(target, topic):
    return sorted(ottla(target, "consume", topic, "-e").stdout.split())


def replicas_of(cluster, topic):
    return [sorted(each["replica_nodes"]) for _, each in sorted(partitions(cluster.nodes[1], topic).items())]


def lose(cluster, number):
    """The machine is gone for good."""
    cluster.nodes.pop(number).discard()
    for survivor in cluster.nodes.values():
        wait_until(lambda survivor=survivor: number not in active_brokers(survivor))


def active_brokers(node):
    return [broker["node_id"] for broker in ask(node, "Metadata", 4, {"topics": []})["brokers"]]


def test_nodes_that_are_down_are_started(new_cluster):
    cluster = new_cluster().start()
    create(cluster, "orders", [3])

    cluster.nodes[3].kill()
    reported(cluster, "broker_down").says("Start the broker")
    reported(cluster, "voter_down").says("Start the controller")
    reported(cluster, "under_replicated").says("Wait while replicas catch up")
    offline = reported(cluster, "offline")
    offline.says("Start a broker with a replica")
    wait_until(lambda: "orders" in offline.run("topic describe", code=None).stdout)

    cluster.nodes[2].kill()
    reported(cluster, "quorum", ("health", "--timeout", "3s")).says("Start the controllers")

    passes(cluster.start())
    assert records(cluster, "orders") == ["old"]


def test_a_dead_machine_of_three_gets_a_successor(keep, tmp_path):
    """As in docs/production.md: static voters, three replicas and the default options. No broker is spare."""
    cluster = keep(Cluster(tmp_path, ["ottla"] * 3)).start()
    create(cluster, "orders", [3, 1, 2])
    cluster.nodes[3].kill()
    shutil.rmtree(cluster.nodes[3].data)

    for kind in ("broker_down", "voter_down"):
        reported(cluster, kind).says("start a successor with its id, its address and an empty disk")
    behind = reported(cluster, "under_replicated")
    wait_until(lambda: "orders" in behind.run("topic describe", code=None).stdout)
    assert "`ottla cluster" not in ottla(cluster, "cluster", "health", code=10).stdout

    passes(cluster.start())
    assert records(cluster, "orders") == ["old"]


def test_a_single_node_is_told_how_to_pass_can_stop(node):
    ottla(node.start(), "produce", "orders", stdin="old\n")
    for kind in ("quorum", "unreplicated"):
        trouble = reported(node, kind, ("can-stop", 1))
        trouble.says("--ignore-unreplicated")
        assert "`ottla" not in trouble.remedy
    passes(node, ("can-stop", 1, "--ignore-unreplicated"))


def test_brokers_behind_one_address_get_their_own(new_cluster):
    cluster = new_cluster()
    outside = dict(zip(cluster.nodes, brokers.free_ports(3), strict=True))

    def advertise(number, port):
        inside = f"PLAINTEXT://127.0.0.1:{cluster.ports[number]}"
        listeners = f"{inside},CONTROLLER://{cluster.controllers()[number]},OUTSIDE://127.0.0.1:{outside[number]}"
        protocols = "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,OUTSIDE:PLAINTEXT"
        options = {"listeners": listeners, "listener.security.protocol.map": protocols, "inter.broker.listener.name": "PLAINTEXT"}
        configure(cluster.nodes[number], options | {"advertised.listeners": f"{inside},OUTSIDE://127.0.0.1:{port}"})

    for number in cluster.nodes:
        advertise(number, outside[1])
    create(cluster.start(), "orders", [2, 3])
    passes(cluster)
    shared = SimpleNamespace(address=f"127.0.0.1:{outside[1]}")
    assert f"several brokers advertise {shared.address}" in ottla(cluster, "cluster", "health").stdout

    assert "leads to another node" in ottla(shared, "group", "list", "--timeout", "2s", code=7).stderr
    assert ottla(shared, "cluster", "disks", "--timeout", "2s", code=None).stdout.count(str(cluster.nodes[1].data)) == 1
    trouble = reported(shared, "address_shared")
    assert trouble.detail == f"brokers 1,2,3 all advertise {shared.address}"
    assert len(ottla_json(shared, "cluster", "health", code=10)["problems"]) == 1

    trouble.says("an address of its own in advertised.listeners, and restart")
    for number in (2, 3):
        cluster.nodes[number].stop()
        advertise(number, outside[number])
        cluster.start()
    passes(shared)


def test_a_voter_on_a_new_disk_gets_a_new_vote(new_cluster):
    cluster = new_cluster(dynamic=True).start()
    passes(cluster)
    third = cluster.nodes[3]
    third.stop()
    shutil.rmtree(third.data)
    third.format_options = ["--no-initial-controllers"]

    trouble = reported(cluster.start(), "voter_down")
    trouble.run("cluster voters remove", "--yes", node=3)
    # A controller that only observes is no trouble.
    passes(cluster)

    wait_until(lambda: trouble.run("cluster voters add", node=3, code=None).returncode == 0)
    passes(cluster)


@pytest.mark.parametrize("leader_is", ["old", "added"])
def test_controllers_that_the_first_nodes_do_not_list_become_brokers(new_cluster, leader_is):
    cluster = new_cluster(["ottla"] * 5)
    first_voters = {"controller.quorum.voters": cluster.voters["controller.quorum.voters"].rsplit(",", 2)[0]}
    added = {number: cluster.nodes.pop(number) for number in (4, 5)}
    for old in cluster.nodes.values():
        configure(old, first_voters)
    create(cluster.start(), "orders", [1, 2, 3])
    cluster.nodes |= added
    cluster.start()

    def has_wanted_leader():
        leader = ottla_json(cluster, "cluster", "describe", code=None)["quorum_leader"]
        if leader and (leader in added) != (leader_is == "added"):
            cluster.nodes[leader].kill()
            cluster.start()
            return False
        return leader

    wait_until(has_wanted_leader, 600)
    for number, stray in added.items():
        for asked in (cluster.nodes[1], stray):
            trouble = reported(asked, "voters_differ")
            assert f"controller {number} " in trouble.detail
        trouble.says("the controller.quorum.voters that the cluster began with")
        trouble.says("process.roles=broker, and no controller listener")

        stray.stop()
        configure(stray, first_voters | as_broker(cluster, number))
        stray.start()
        ottla(cluster, "cluster", "health", "--wait", "2min")

    passes(cluster)
    assert records(cluster, "orders") == ["old"]

    # Node 5 is still registered as a controller when it has left as a broker.
    lose(cluster, 5)
    reported(cluster, "broker_down").run("cluster decommission", "--yes", node=5)
    passes(cluster)


def test_partitions_whose_disks_are_all_replaced_begin_again(one_controller):
    cluster = one_controller(3, {"offsets.topic.replication.factor": 1}).start()
    create(cluster, "clicks", [2], [1])
    create(cluster, "orders", [2, 3])
    seek = ["group", "seek", "billing", "--topic", "clicks", "--to", "start"]
    ottla(cluster, *seek)
    ottla(cluster, "cluster", "reassign", "__consumer_offsets", "--replicas", 3)
    for number in (2, 3):
        cluster.nodes[number].kill()
        shutil.rmtree(cluster.nodes[number].data)

    trouble = reported(cluster, "offline")
    trouble.says("start a successor with its id")
    cluster.start()

    elected = trouble.run("cluster elect", "--yes").stdout
    assert re.search(r"clicks +0 +- +2\n", elected)
    passes(cluster)

    for topic in ("clicks", "orders"):
        ottla(cluster, "produce", topic, "-p", 0, stdin="new\n")
    ottla(cluster, *seek)

    cluster.nodes[2].stop()
    passes(cluster.start())
    assert records(cluster, "clicks") == ["new", "old"]
    assert records(cluster, "orders") == ["new"]


def test_a_dead_broker_leaves_although_it_had_the_only_copy_of_a_partition(one_controller):
    cluster = one_controller(3).start()
    create(cluster, "orders", [2, 1])
    create(cluster, "clicks", [2], [2], [1])
    lose(cluster, 2)

    assert "decommission" not in reported(cluster, "broker_down").remedy
    assert "clicks-0" in ottla(cluster, "cluster", "decommission", 2, "--yes", code=7).stderr
    wait_until(lambda: replicas_of(cluster, "orders") == [[1, 3]])
    assert replicas_of(cluster, "clicks") == [[2], [2], [1]]

    # Nothing waits for a move without a leader, and it blocks no other plan.
    assert "elect --unclean" in ottla(cluster, "cluster", "reassign", "clicks:0", "--replicas", 3, code=7).stderr
    assert "clicks-0" in ottla(cluster, "cluster", "moves", "--wait", code=None).stderr
    assert "clicks-1" in ottla(cluster, "cluster", "reassign", "clicks", "-r", 2, code=7).stderr
    wait_until(lambda: replicas_of(cluster, "clicks")[2] == [1, 3])

    trouble = reported(cluster, "offline")
    trouble.run("cluster unregister", "--yes", node=2)
    trouble.run("cluster drain", node=2)
    trouble.run("cluster elect", "--yes")
    passes(cluster)

    wait_until(lambda: all(2 not in replicas for replicas in replicas_of(cluster, "clicks")))
    ottla(cluster, "cluster", "balance")
    ottla(cluster, "produce", "clicks", "-p", 0, stdin="new\n")
    assert records(cluster, "clicks") == ["new", "old"]


def test_a_lagging_replica_takes_over_from_a_dead_broker(one_controller):
    cluster = one_controller(3, {"min.insync.replicas": 1}).start()
    create(cluster, "orders", [2, 3])
    cluster.nodes[3].stop()
    wait_until(lambda: partitions(cluster.nodes[2], "orders")[0]["isr_nodes"] == [2])
    cluster.nodes.pop(2).discard()
    wait_until(lambda: leaders(cluster.nodes[1], "orders") == {0: -1})

    offline = reported(cluster.start(), "offline")
    offline.run("cluster unregister", "--yes", node=2)
    offline.run("cluster drain", node=2)
    offline.run("cluster elect", "--yes")
    passes(cluster)
    assert records(cluster, "orders") == ["old"]


def test_the_replicas_of_an_unregistered_broker_are_replaced(one_controller):
    cluster = one_controller(3).start()
    create(cluster, "orders", [1, 2])
    lose(cluster, 2)
    ottla(cluster, "cluster", "unregister", 2, "--yes")

    trouble = reported(cluster, "under_replicated")
    assert "orders" in trouble.run("topic describe").stdout
    trouble.run("cluster drain", node=2)
    passes(cluster)


def test_the_topics_of_a_node_that_has_grown_to_three_get_their_replicas(one_controller, tmp_path):
    cluster = one_controller(3)
    first = cluster.nodes[1].start()
    ottla(first, "topic", "create", "orders", "-p", 2, "-r", 1)
    ottla(first, "produce", "orders", stdin="old\n")
    ottla(first, "consume", "orders", "-g", "billing", "-e")
    (tmp_path / "order.avsc").write_text('"string"')
    ottla(first, "schema", "register", "orders-value", tmp_path / "order.avsc")

    trouble = reported(cluster.start(), "too_few_replicas")
    assert "3 topics with fewer replicas" in trouble.detail
    trouble.run("cluster reassign")
    passes(cluster)

    for topic in ("orders", "__consumer_offsets", "_schemas"):
        wait_for_copies(first, topic, 3, 2)


def test_more_replicas_let_a_broker_stop(one_controller):
    cluster = one_controller(3, {"min.insync.replicas": 2}).start()
    create(cluster, "orders", [2])
    can_stop = ("can-stop", 2)

    reported(cluster, "unreplicated", can_stop).run("cluster reassign", topic="orders", n=2)
    reported(cluster, "under_min_isr", can_stop).run("cluster reassign", topic="orders", n=3)
    passes(cluster, can_stop)


def test_a_failed_disk_is_replaced(one_controller):
    cluster = one_controller(2)
    second = cluster.nodes[2]
    configure(second, {"log.dirs": f"{second.data},{second.directory}/other"})
    create(cluster.start(), "orders", [1, 2], [1, 2])
    segment = next(second.directory.glob(f"other/orders-*/{FIRST_SEGMENT}"))

    with injected(second.process.pid, SYNCS, "error=EIO", segment, *journal_of(segment)):
        ottla(cluster, "produce", "orders", "-p", segment.parent.name[-1], stdin="new\n")
        reported(cluster, "disk_offline").says("replace the disk, and restart the broker")

    second.kill()
    shutil.rmtree(second.directory / "other")
    passes(cluster.start())


def test_a_slow_disk_is_repaired(node):
    ottla(node.start(), "produce", "orders", stdin="old\n")
    segment = node.data / "orders-0" / FIRST_SEGMENT

    with injected(node.process.pid, SYNCS, "delay_enter=600s", segment, *journal_of(segment)):
        produce(node, "orders", batches.batch([b"new"]), timeout_ms=100)
        reported(node, "disk_slow").says("Check the disk")
    passes(node)


def produce(node, topic, batch, **fields):
    data = [{"name": topic, "partition_data": [{"index": 0, "records": batch}]}]
    ask(node, "Produce", 9, {"acks": -1, "timeout_ms": 60_000, "topic_data": data, **fields})


def on_small_disk(node, size):
    """The disk is a tmpfs that only the node sees."""
    node.data.mkdir()
    mount = f'mount -t tmpfs -o size={size} tmpfs "$0" && exec "$@"'
    node.launcher = ("unshare", "--map-root-user", "--mount", "sh", "-c", mount, str(node.data))


@pytest.mark.parametrize("verb", ["config set", "topic trim", "topic delete"])
@pytest.mark.parametrize("size", [1, 3])
def test_a_full_disk_gets_room(keep, tmp_path, size, verb):
    """The nodes have the default options, so the records are in one open segment. The last batch finds some space left."""
    cluster = keep(Cluster(tmp_path, ["ottla"] * size))
    for node in cluster.nodes.values():
        on_small_disk(node, "16m")
    ottla(cluster.start(), "topic", "create", "large", "-p", 1, "-r", size)
    records = ("x" * 700_000 + "\n") * 30
    ottla(cluster, "produce", "large", "--timeout", "5s", stdin=records, code=None)

    trouble = reported(cluster, "disk_full")
    assert "drain" not in ottla(cluster, "cluster", "health", code=10).stdout
    assert "large" in trouble.run("topic sizes").stdout
    assert "large" in trouble.run("client list", topic="large").stdout
    trouble.run(verb, "--yes", topic="large", duration="1s")
    # The next regular check of the retention and the delay of deleted files would take longer.
    wait_until(lambda: all(disk["state"] != "full" for disk in rows(cluster, "cluster", "disks", code=None)), 50)
    passes(cluster)
    ottla(cluster, "produce", "large", stdin="x" * 700_000)


def test_the_only_replica_is_put_back_or_given_up(node):
    node.start()
    for topic in ("orders", "clicks"):
        ottla(node, "produce", topic, stdin="old\n")
    node.stop()
    segment = node.data / "orders-0" / FIRST_SEGMENT
    intact = segment.read_bytes()
    segment.write_bytes(b"")
    (node.data / "clicks-0" / FIRST_SEGMENT).write_bytes(b"")

    trouble = reported(node.start(), "replica_damaged")
    trouble.says("stop the broker, and put back the files")
    node.stop()
    assert "orders-0" in trouble.verify(node)
    segment.write_bytes(intact)

    reported(node.start(), "replica_damaged").run("topic delete", "--yes", topic="clicks")
    passes(node)
    assert records(node, "orders") == ["old"]


def test_a_corrupt_batch_without_a_copy_costs_no_later_record(node):
    node.settings |= {"log.scrub.interval.ms": 1000, "log.flush.offset.checkpoint.interval.ms": 1000}
    ottla(node.start(), "topic", "create", "orders", "-c", "segment.bytes=1MiB")
    for value in ("x" * 600_000, "same-segment", "x" * 600_000):
        ottla(node, "produce", "orders", stdin=value)
    with (node.data / "orders-0" / FIRST_SEGMENT).open("r+b") as file:
        os.pwrite(file.fileno(), b"y", 1000)

    trouble = reported(node, "replica_damaged")
    next_intact = re.search(r"next_intact\D+(\d+)", node.log.read_text())[1]
    trouble.run("topic trim", "--yes", topic="orders", n=0, offset=next_intact)
    passes(node)
    assert len(records(node, "orders")) == 2


def test_a_segment_that_stops_compaction_is_put_back(node):
    ottla(node.start(), "topic", "create", "table", "-c", "segment.bytes=1MiB")
    for _ in range(3):
        ottla(node, "produce", "table", "-k", "key", stdin="x" * 600_000)
    segment = node.data / "table-0" / FIRST_SEGMENT
    intact = segment.read_bytes()
    with segment.open("r+b") as file:
        os.pwrite(file.fileno(), b"y", 1000)
    ottla(node, "config", "set", "--topic", "table", "cleanup.policy=compact", "--yes")

    trouble = reported(node, "compaction_failing")
    assert "table-0" in trouble.verify(node)
    trouble.says("stop the broker, put them back, and start it")
    node.stop()
    segment.write_bytes(intact)

    node.start()
    wait_until(lambda: len(records(node, "table")) < 3)
    passes(node)


def test_a_store_that_was_away_is_brought_back(node, tmp_path):
    """It takes a minute until a backup counts as behind."""
    node.settings |= {"object.store.url": f"file://{tmp_path}/mount", "backup.enable": "true"}

    def mount(name):
        (tmp_path / "next").symlink_to(name)
        (tmp_path / "next").replace(tmp_path / "mount")

    (tmp_path / "objects").mkdir()
    mount("objects")
    passes(node.start())
    (tmp_path / "no-directory").touch()
    mount("no-directory")
    ottla(node, "produce", "orders", stdin="old\n")

    reported(node, "store_unusable").says("Uploads then resume by themselves")
    behind = reported(node, "backup_behind")
    behind.says("Bring back the object store")
    mount("objects")
    wait_until(lambda: behind.run("backup now", code=None).returncode == 0)
    passes(node)


@pytest.mark.parametrize("way", ["put back", "given up"])
def test_a_lost_object_is_put_back_or_given_up(node, tmp_path, way):
    node.settings["object.store.url"] = f"file://{tmp_path}/store"
    tiered = {"remote.storage.enable": "true", "local.retention.ms": 1, "retention.ms": -1}
    ottla(node.start(), "topic", "create", "clicks", *flags("-c", tiered))
    ottla(node, "produce", "clicks", stdin="first-click\n")
    wait_until(lambda: not (node.data / "clicks-0" / FIRST_SEGMENT).exists())
    search = subprocess.run(["grep", "-rls", "first-click", tmp_path / "store"], check=False, capture_output=True, text=True)
    [lost] = search.stdout.splitlines()
    shutil.move(lost, tmp_path / "saved")

    trouble = reported(node, "store_damaged")
    if way == "put back":
        trouble.says("Put the objects back")
        shutil.move(tmp_path / "saved", lost)
    else:
        trouble.run("topic trim", "--yes")
    passes(node)


def test_a_broker_gets_the_backup_options_of_the_others(one_controller, tmp_path):
    cluster = one_controller(2, {"object.store.url": f"file://{tmp_path}/store"})
    configure(cluster.nodes[1], {"backup.enable": "true"})

    reported(cluster.start(), "backup_options").says("the same backup options, and restart")
    cluster.nodes[2].stop()
    configure(cluster.nodes[2], {"backup.enable": "true"})
    passes(cluster.start())


def test_transactional_ids_that_pile_up_get_more_memory(node):
    node.settings |= SMALL_COORDINATORS
    refused = fill_with_transactional_ids(node.start())

    trouble = reported(node, "coordinator_memory")
    assert "transactional ids" in trouble.detail
    trouble.run("config set", size="8MiB")
    passes(node)
    assert takes_transactional_id(node, refused)


def test_a_hanging_transaction_is_aborted(node):
    node.settings |= {"transaction.partition.verification.enable": "false", "transaction.max.timeout.ms": 1000}
    ottla(node.start(), "topic", "create", "orders")
    an_hour_ago = int(time.time() - 3600) * 1000
    batch = batches.batch([b"hangs"], producer_id=4711, epoch=0, sequence=0, attributes=0x10, timestamp=an_hour_ago)
    produce(node, "orders", batch, transactional_id="lost")

    trouble = reported(node, "transaction_blocked")
    assert "4711" in trouble.run("txn find-hanging", code=None).stdout
    trouble.run("txn abort", "--yes", topic="orders", n=0, offset=0)
    passes(node)


def test_a_certificate_is_replaced_without_a_restart(keep, tmp_path):
    keystore = pki.make(tmp_path, "CN=node", days=(-300, 2)).pem
    node = keep(TlsNode(tmp_path / "node", keystore, {})).start()

    reported(node, "certificate_expiring").says("Replace the keystore file")
    shutil.move(pki.make(tmp_path, "CN=node", days=(-1, 300)).pem, keystore)
    passes(node)


def test_an_invalid_stored_option_is_corrected(node):
    ottla(node.start(), "topic", "create", "t")
    node.kill()
    foreign_metadata.append(node.data, foreign_metadata.option(foreign_metadata.TOPIC, "t", "segment.bytes", "14"))

    reported(node.start(), "invalid_setting").run("config set")
    passes(node)
