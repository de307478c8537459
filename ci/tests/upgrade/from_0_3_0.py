"""Release 0.3.0 ignores `mirror.source`, and would take the records of producers.

This needs OTTLA_RELEASED=$(ci/tests/upgrade/build-release 84778591), so pytest runs this file only when it is named.
"""

import subprocess

import brokers
from clusters import OttlaNode, ask, wait_until
from commands import ottla
from mirrors import Mirror

from . import builds


def test_the_release_and_a_mirror_exclude_each_other(keep, new_cluster, released, tmp_path):
    cluster = new_cluster(["ottla"], options=builds.OPTIONS).start()
    ottla(released, "produce", "orders", stdin="a\nb\n")
    mirror = keep(Mirror(tmp_path, released.address, cluster.address)).start("orders")
    mirror.wait_until("the copy", lambda: ottla(cluster, "consume", "orders", "-e", code=None).stdout == "a\nb\n")

    older = keep(OttlaNode(tmp_path / "older", binary=builds.RELEASED))
    older.port = brokers.free_port()
    options = cluster.options_of(1, older.directory) | {
        "process.roles": "broker",
        "node.id": 2,
        "listeners": f"PLAINTEXT://{older.address}",
    }
    (older.directory / "server.properties").write_text("".join(f"{key}={value}\n" for key, value in options.items()))

    def broker_ids():
        return sorted(broker["node_id"] for broker in ask(cluster.nodes[1], "Metadata", 4, {"topics": []})["brokers"])

    with open(older.log, "ab") as log:
        older.process = subprocess.Popen(older.command(), stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    refusal = "topic orders is a mirror, which this broker does not know"
    wait_until(lambda: refusal in cluster.nodes[1].log.read_text(), builds.SECONDS_MAX)
    assert broker_ids() == [1]
    older.kill()

    mirror.ask("failover", "orders", "--yes")
    mirror.stop()
    older.start()
    wait_until(lambda: broker_ids() == [1, 2])

    ottla(released, "produce", "payments", stdin="c\n")
    mirror.start("payments").wait_for_line("mirror.source needs all brokers: upgrade broker 2")
