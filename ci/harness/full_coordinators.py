"""Fills the memory of a single node's transaction coordinator."""

import brokers
from clusters import ask, wait_until

SMALL_COORDINATORS = {"coordinator.memory.max.bytes": 1 << 20, "transaction.state.log.num.partitions": 1}
ID_BYTES = 10_000


def takes_transactional_id(node: brokers.Broker, name: str) -> bool:
    ask(node, "FindCoordinator", 1, {"key": name, "key_type": 1})
    response = ask(node, "InitProducerId", 1, {"transactional_id": name, "transaction_timeout_ms": 60_000})
    return bool(response["error_code"] == 0)


def fill_with_transactional_ids(node: brokers.Broker) -> str:
    """Returns the first id that is refused."""
    wait_until(lambda: takes_transactional_id(node, "first"))

    names = (f"sink-{number}-".ljust(ID_BYTES, "x") for number in range(200))
    return next(name for name in names if not takes_transactional_id(node, name))
