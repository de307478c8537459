"""Today's build reads the tiers and the backup that the release has put into an object store, and goes on with them."""

import brokers
import pytest
from clusters import Cluster, wait_until
from commands import flags, ottla, ottla_json
from store.conftest import (
    BACKUP,
    FREQUENT,
    TIERED,
    consumed,
    leader,
    lines,
    next_point,
    source,
    wait_until_offloaded,
)

from .builds import RELEASED, TODAY, output


@pytest.fixture
def killed(keep, store, tmp_path):
    """A node of the release that has a restore point with two topics, a user and a quota."""
    node = keep(brokers.Ottla(tmp_path / "node", FREQUENT | BACKUP | store, RELEASED)).start()
    at = ("-b", node.address)
    output(RELEASED, "topic", "create", "tiered", *flags("-c", TIERED), *at)
    output(RELEASED, "user", "add", "shop", "--password-stdin", *at, stdin="a long password\n")
    output(RELEASED, "quota", "set", "--user", "shop", "producer_byte_rate=10MiB", *at)
    for topic in ("tiered", "plain"):
        output(RELEASED, "produce", topic, *at, stdin=lines(0, 1000))

    wait_until_offloaded(node, "tiered")
    next_point(store)
    node.kill()
    return node


def check(node, records):
    assert consumed(node, "tiered") == consumed(node, "plain") == lines(0, records)
    assert "shop" in ottla(node, "user", "list").stdout and "shop" in ottla(node, "quota", "list").stdout


def restore(store, node):
    assert ottla_json(None, "backup", "verify", *source(store))["ok"]
    ottla(None, "restore", *source(store), "--data-dir", node.data)
    return node.start()


def test_a_backup_of_the_release_is_restored(killed, store, new_broker):
    killed.discard()
    check(restore(store, new_broker()), 1000)


def test_an_upgraded_node_goes_on_in_its_store(killed, store, new_broker):
    killed.binary = TODAY
    node = killed.start()
    for topic in ("tiered", "plain"):
        ottla(node, "produce", topic, stdin=lines(1000, 2000))
    wait_until_offloaded(node, "tiered")
    check(node, 2000)

    next_point(store)
    node.stop()
    check(restore(store, new_broker()), 2000)


@pytest.mark.parametrize("order", [(1, 2, 3), (3, 2, 1)])
def test_tiers_and_backup_go_on_during_a_rolling_upgrade(keep, store, tmp_path, order):
    cluster = keep(Cluster(tmp_path, ["ottla"] * 3, options=FREQUENT | BACKUP | store))
    for node in cluster.nodes.values():
        node.binary = RELEASED
    ottla(cluster.start(), "cluster", "health", "--wait", "60s")
    ottla(cluster, "topic", "create", "t", "-r", 3, *flags("-c", TIERED))

    points = []
    for step, upgraded in enumerate(order):
        cluster.nodes[upgraded].stop()
        cluster.nodes[upgraded].binary = TODAY
        with (cluster.nodes[upgraded].directory / "server.properties").open("a") as properties:
            properties.write("\nobject.store.merge.segments=2\n")
        ottla(cluster.start(), "cluster", "health", "--wait", "60s")
        ottla(cluster, "produce", "t", stdin=lines(step, step + 1))
        wait_until_offloaded(cluster.nodes[leader(cluster, "t")], "t")

        points.append(next_point(store)["point"])
        assert consumed(cluster, "t") == lines(0, step + 1)
        if upgraded != order[-1]:
            output(RELEASED, "backup", "verify", *source(store), "--point", points[0])

    # The merges begin with the last upgrade at the latest.
    wait_until(lambda: len(list(tmp_path.glob("store/topics/*/0/0*"))) > len(order))
    for point in points:
        output(TODAY, "backup", "verify", *source(store), "--point", point)
    next_point(store)
    output(RELEASED, "backup", "verify", *source(store))
