"""Today's build beside nodes of 0.2.0, which report no trouble of their own and cannot read a manifest with pages.

These tests need OTTLA_RELEASED=$(ci/tests/upgrade/build-release ed5bc17a), so pytest runs this file only when it is named.
"""

import json

import brokers
from clusters import Cluster, reassign, wait_until
from commands import flags, ottla
from store.conftest import BACKUP, FREQUENT, TIERED, leader, lines, next_point, source
from store.test_history import is_paged
from store.test_mistakes import offload, wait_for_sweeps

from .builds import RELEASED, TODAY, output, run


def test_a_node_without_a_report_is_no_trouble_and_is_named(released: brokers.Ottla) -> None:
    command = ["cluster", "health", "-b", released.address]
    report = json.loads(output(TODAY, *command, "--json"))
    [warning] = report["warnings"]

    assert report["ok"] and "broker 1 gives no report" in warning
    assert warning in output(TODAY, *command)


def test_a_manifest_gets_pages_only_after_the_last_upgrade(keep, store, tmp_path):
    options = FREQUENT | BACKUP | store | {"object.store.sweep.interval.ms": 100}
    cluster = keep(Cluster(tmp_path, ["ottla"] * 2, options=options))
    upgraded, last = cluster.nodes.values()
    upgraded.binary = TODAY
    last.binary = RELEASED
    with (upgraded.directory / "server.properties").open("a") as properties:
        properties.write("\nobject.store.page.segments=1\n")
    ottla(cluster.start(), "cluster", "health", "--wait", "60s")
    ottla(cluster, "topic", "create", "t", "-r", 1, *flags("-c", TIERED))
    reassign(upgraded, "t", {0: [1]})
    wait_until(lambda: leader(cluster, "t") == 1)

    points = []
    for number in range(3):
        offload(upgraded, lines(number, number + 1))
        points.append(next_point(store)["point"])
        ottla(cluster, "topic", "trim", "t:0", "--before", number + 1, "--yes")
    wait_for_sweeps(upgraded)
    output(RELEASED, "backup", "verify", *source(store), "--point", points[1])

    last.kill()
    last.binary = TODAY
    cluster.start()
    [manifest] = tmp_path.glob("store/topics/*/0/manifest")
    wait_until(lambda: is_paged(manifest))
    output(TODAY, "backup", "verify", *source(store), "--point", points[1])
    assert "upgrade it" in run(RELEASED, "backup", "verify", *source(store), "--point", points[1]).stderr
