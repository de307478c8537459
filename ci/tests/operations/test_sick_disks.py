"""One disk of three real nodes fills, hangs or is slow. ci/faults/soak/matrix measures the times."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import sick_disks
import wire
from clusters import ask, partitions, wait_until

ALL = {1, 2, 3}


@pytest.fixture
def disks():
    with sick_disks.started() as cluster:
        yield cluster


def names_other_leader(node):
    try:
        return partitions(node, "sick")[0]["leader_id"] in (2, 3)
    except wire.Closed:
        return False


@pytest.mark.parametrize(("node", "fault"), [(1, "hangs"), (1, "full"), (3, "slow")])
def test_an_impaired_replica_leaves_the_isr_and_returns(disks, node, fault):
    log = disks.nodes[node].log
    with disks.fault(node, fault):
        wait_until(lambda: disks.write("sick") and disks.state("sick")[1] == ALL - {node})
        wait_until(lambda: disks.write("well") and disks.state("well")[1] == ALL)
        wait_until(lambda: any("log directory impaired" in line and "/second" in line for line in log.read_text().splitlines()))
    wait_until(lambda: disks.write("sick") and disks.state("sick")[1] == ALL)
    wait_until(lambda: "log directory recovered" in log.read_text())


def test_a_node_whose_syncs_all_hang_sends_its_clients_to_the_new_leader(disks):
    with disks.fault(1, "hangs", everywhere=True):
        wait_until(lambda: disks.write("sick") and names_other_leader(disks.nodes[1]))


def test_blocked_writes_stop_no_other_request(disks):
    with ThreadPoolExecutor(8) as pool, disks.fault(1, "blocks"):
        writes = [pool.submit(disks.write, "sick") for _ in range(8)]
        wait_until(lambda: disks.state("sick")[0] != 1)
        wait_until(lambda: all(write.done() for write in writes))
        assert any(write.exception() for write in writes), "the connection of the blocked request is closed"
        disks.keep_writing("sick")
        wait_until(lambda: names_other_leader(disks.nodes[1]))
        wait_until(lambda: disks.write("well") and disks.state("well") == (1, ALL))
        described = ask(disks.nodes[1], "DescribeLogDirs", 2, {"topics": None})
        assert [directory["error_code"] for directory in described["results"]] == [0, 56]
    wait_until(lambda: disks.write("sick") and disks.state("sick")[1] == ALL)


def test_a_node_whose_writes_all_block_hands_over_and_names_no_leader(disks):
    with disks.fault(1, "blocks", everywhere=True):
        wait_until(lambda: disks.state("well")[1] == {2, 3} and disks.write("well"))
        wait_until(lambda: "cannot follow the metadata" in disks.nodes[1].log.read_text())
        assert ask(disks.nodes[1], "ApiVersions", 0, {})["error_code"] == 0
        with pytest.raises(wire.Closed):
            partitions(disks.nodes[1], "well")
    wait_until(lambda: disks.state("well")[1] == ALL)
