"""Today's build and the release repair each other's corrupt batches."""

import pytest
from clusters import wait_until
from commands import ottla
from corrupt_segments import FIELDS, stored_batches

from .builds import OPTIONS, RELEASED, SECONDS_MAX, TODAY


@pytest.mark.parametrize(("of_damaged", "of_peers"), [(TODAY, RELEASED), (RELEASED, TODAY)], ids=["today", "released"])
def test_a_corrupt_batch_is_repaired_from_peers_of_the_other_version(new_cluster, of_damaged, of_peers):
    cluster = new_cluster(options={**OPTIONS, "log.scrub.interval.ms": 300})
    damaged, *peers = cluster.nodes.values()
    damaged.binary = of_damaged
    for node in peers:
        node.binary = of_peers

    ottla(cluster.start(), "topic", "create", "t", "-r", 3)
    for value in "abc":
        ottla(cluster, "produce", "t", stdin=value)
    wait_until(lambda: len(stored_batches(damaged, "t-0")) == 3)

    _, batch, _ = stored_batches(damaged, "t-0")
    batch.corrupt(FIELDS[-1])
    wait_until(batch.is_intact, SECONDS_MAX)
    assert ottla(cluster, "consume", "t", "-e").stdout == "a\nb\nc\n"
