"""Traces where the slowest records of one partition wait, beside a bare loop at the same rate.

It needs root, and perf (Debian: linux-perf).
"""

import argparse
import bisect
import contextlib
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from statistics import mean

import brokers
import latency
import report
import scenarios
from latency import Figures, Span

EVENTS = [f"syscalls:sys_{edge}_{call}" for call in ("fdatasync", "fsync", "syncfs") for edge in ("enter", "exit")]

# A host that has used up its CPU quota stops the virtual machine until the next period, which is 100 ms by default.
QUOTA_PERIOD_MS = 100
PHASE_MS = 5


@dataclass(frozen=True)
class Syncs:
    """Both lists are in the order of their ends."""

    of_journal: list[Span]
    others: list[Span]


@contextlib.contextmanager
def tracing(pid: int, trace: Path) -> Iterator[None]:
    command = ["perf", "record", "--quiet", "--clockid=monotonic", f"--event={','.join(EVENTS)}", f"--pid={pid}", f"--output={trace}"]
    with subprocess.Popen(command) as perf:
        try:
            yield
        finally:
            perf.send_signal(signal.SIGINT)


def journal_descriptors(pid: int) -> set[int]:
    return {int(link.name) for link in Path(f"/proc/{pid}/fd").iterdir() if link.resolve().name.startswith("journal-")}


def read_syncs(trace: Path, journal: set[int]) -> Syncs:
    lines = subprocess.check_output(["perf", "script", f"--input={trace}", "--fields=trace:tid,time,event,trace"], text=True)
    syncs = Syncs([], [])
    running: dict[str, tuple[float, list[Span]]] = {}

    for line in lines.splitlines():
        thread, time, event, *_, argument = line.split()
        at = float(time.rstrip(":"))
        if "sys_enter" in event:
            running[thread] = (at, syncs.of_journal if int(argument, 16) in journal else syncs.others)
        elif thread in running:
            start, spans = running.pop(thread)
            spans.append(Span(start, at))

    assert syncs.of_journal, "the trace has no fsync of the journal"
    return syncs


def overlap_ms(record: Span, syncs: list[Span]) -> float:
    first = bisect.bisect(syncs, record.start, key=lambda sync: sync.end)
    last = bisect.bisect(syncs, record.end, key=lambda sync: sync.end)
    shared = (Span(max(sync.start, record.start), min(sync.end, record.end)) for sync in syncs[first : last + 1])
    return sum(max(0, span.ms) for span in shared)


def ends_in_phase(record: Span, first_ms: int) -> bool:
    return (record.end * 1000 - first_ms) % QUOTA_PERIOD_MS < PHASE_MS


def explain(records: list[Span], syncs: Syncs) -> Figures:
    slowest = sorted(records, key=lambda record: record.ms)[-len(records) // 100 :]
    phase = max(range(QUOTA_PERIOD_MS), key=lambda first_ms: sum(ends_in_phase(record, first_ms) for record in slowest))

    figures = latency.percentiles([record.ms for record in records])
    for name, group in (("all", records), ("slowest 1 %", slowest)):
        figures[f"{name}: mean ms"] = mean(record.ms for record in group)
        figures[f"{name}: ms during an fsync of the journal"] = mean(overlap_ms(record, syncs.of_journal) for record in group)
        figures[f"{name}: % that met another fsync"] = 100 * mean(overlap_ms(record, syncs.others) > 0 for record in group)
        figures[f"{name}: % that arrived in the worst phase"] = 100 * mean(ends_in_phase(record, phase) for record in group)

    others = [record.ms for record in records if not ends_in_phase(record, phase)]
    return figures | {"p99 ms outside that phase": latency.percentiles(others)["p99 ms"]}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=10, help="of each repetition")
    parser.add_argument("--repetitions", type=int, default=3)
    args = parser.parse_args()

    runs: dict[str, list[Figures]] = {"Ottla": [], "Bare disk": []}
    with contextlib.ExitStack() as cleanup:
        # A trace on the same disk would cause the stalls that it shows.
        trace = Path(cleanup.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm"))) / "trace"
        broker = brokers.make("ottla", tempfile.mkdtemp(dir=brokers.ROOT / "target"))
        cleanup.callback(broker.discard)
        pid = broker.start().process.pid
        scenarios.create(broker, "load", 1)

        for _ in range(args.repetitions):
            with tracing(pid, trace):
                records = latency.deliver(broker, latency.RATE, args.seconds)
            runs["Ottla"].append(explain(records, read_syncs(trace, journal_descriptors(pid))))
            runs["Bare disk"].append(latency.bare_syncs(broker.directory, args.seconds / latency.SECONDS))

    print(report.table({label: report.by_figure(repeated) for label, repeated in runs.items()}))


if __name__ == "__main__":
    main()
