"""What an operator does in a first incident, with the default options. `test_remedies.py` has the printed remedies."""

import batches
import brokers
import pytest
from clusters import ask, wait_until
from commands import ottla


@pytest.fixture
def node(keep, tmp_path):
    """A single node that is not started yet."""
    return keep(brokers.Ottla(tmp_path / "node"))


def produce(node, topic, batch, version=9):
    """Returns the error code."""
    data = [{"name": topic, "partition_data": [{"index": 0, "records": batch}]}]
    response = ask(node, "Produce", version, {"acks": -1, "timeout_ms": 60_000, "topic_data": data})
    return response["responses"][0]["partition_responses"][0]["error_code"]


def test_a_trim_of_all_records_frees_the_open_segment(node):
    node.settings = {"log.retention.check.interval.ms": 200, "log.segment.delete.delay.ms": 0}
    ottla(node.start(), "topic", "create", "orders", "-c", "retention.ms=-1")
    assert produce(node, "orders", batches.batch([b"x" * 100_000])) == 0

    ottla(node, "topic", "trim", "orders", "--before", "end", "--yes")
    wait_until(lambda: not (node.data / "orders-0" / f"{0:020}.log").exists(), 30)

    node.kill()
    ottla(node.start(), "produce", "orders", stdin="new\n")
    assert ottla(node, "consume", "orders", "-e", "-f", "%o %v\n").stdout == "1 new\n"
