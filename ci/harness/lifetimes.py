"""How long the nodes of a fixture live. A fixture delegates to one of these with `yield from`."""

import contextlib
from collections.abc import Callable, Iterator

from brokers import Broker
from clusters import Cluster
from verdicts import check_alive

Target = Broker | Cluster


def running(target: Target) -> Iterator[Target]:
    """Starts a node or a cluster. It must still run at the end."""
    try:
        yield target.start()
        check_alive(target)
    finally:
        target.discard()


def keeper() -> Iterator[Callable[[Target], Target]]:
    """A function that takes nodes and clusters. They are discarded at the end, whether they run or not."""
    with contextlib.ExitStack() as stack:

        def keep(target: Target) -> Target:
            stack.callback(target.discard)
            return target

        yield keep
