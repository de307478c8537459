"""The verdict of a run under faults or load. Only lateness can be forgiven; an exception always fails the run."""

import signal
import time
from collections.abc import Callable, Mapping

from brokers import Broker
from clusters import Cluster


def check_no_crash(target: Broker | Cluster) -> None:
    """Fails if a node has panicked in any of its lives, or has ended other than by kill -9."""
    for node in target.nodes.values() if isinstance(target, Cluster) else [target]:
        _, panicked, message = node.log.read_text(errors="replace").partition("panicked at")
        assert not panicked, f"{node.log}: panicked at{message[:2000]}"

        code = node.process.poll()
        assert code in (None, -signal.SIGKILL), f"a node has stopped by itself, with {code}:\n{node.log_tail()}"


def check_alive(target: Broker | Cluster) -> None:
    check_no_crash(target)
    assert target.runs(), f"a node does not run:\n{target.log_tail()}"


def check_happened(counts: Mapping[str, int]) -> None:
    """A run without faults or without load would pass every other check."""
    absent = [what for what, count in counts.items() if count == 0]
    assert not absent, f"the run proves nothing, as it had no {' and no '.join(absent)}"


class Timing:
    """What happened, but later than it should."""

    def __init__(self, seconds_due: float = 60, seconds_max: float = 240) -> None:
        self.seconds_due = seconds_due
        self.seconds_max = seconds_max
        self.late: list[str] = []

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        """What never happens is not late: a record may be lost, so that fails."""
        began = time.monotonic()
        while not condition():
            assert time.monotonic() - began < self.seconds_max, f"not within {self.seconds_max} s: {what}"
            time.sleep(0.1)

        seconds = time.monotonic() - began
        if seconds > self.seconds_due:
            self.late.append(f"after {seconds:.0f} s, {self.seconds_due} s allowed: {what}")

    def report(self, *, forgive: bool) -> int:
        """Prints what was late, and returns the exit code."""
        for finding in self.late:
            print(f"{'LATE, forgiven' if forgive else 'FAILED, late'}: {finding}")
        return 1 if self.late and not forgive else 0
