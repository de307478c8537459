"""One node of this build against another build, to a few percent also on a machine whose speed changes.

Both run at the same time, and take turns every few milliseconds with the same requests. Each pair of processes gives
one ratio. Printed are their median and its 95 % confidence interval; below 1 this build is better.
"""

import argparse
import contextlib
import math
import tempfile
import time
from collections import defaultdict
from statistics import median

import batches
import wire
from brokers import ROOT, Ottla
from interference import FETCH, MB, PRODUCE, create

TURNS = 20


def produce(topic, values):
    data = [{"name": topic, "partition_data": [{"index": 0, "records": batches.batch(values)}]}]
    return "Produce", PRODUCE, {"acks": -1, "timeout_ms": 30_000, "topic_data": data}


def fetch(topic):
    partitions = [{"partition": 0, "fetch_offset": 0, "partition_max_bytes": MB}]
    return "Fetch", FETCH, {"max_bytes": MB, "session_epoch": -1, "topics": [{"topic": topic, "partitions": partitions}]}


# A request, and how many of them make a turn.
LOADS = {
    "produce 900 x 1 KB": (produce("large", [b"x" * 1000] * 900), 2),
    "produce 1 x 100 B": (produce("small", [b"x" * 100]), 100),
    "read 1 MB": (fetch("large"), 5),
}


def take_turns(pair, request, count):
    """For each broker the median CPU time and the median time of a turn, in microseconds a request."""
    name, version, body = request
    frame = wire.request_header(wire.APIS[name].key, version, 0, "compare", True) + wire.encode(*request)
    frames = (len(frame).to_bytes(4, "big") + frame) * count
    connections, seen = [wire.Connection(broker.address) for broker in pair], ([], [])
    for connection in connections:
        [topic] = connection.ask(*request)["responses"]
        [partition] = topic.get("partitions") or topic["partition_responses"]
        assert partition["error_code"] == 0, partition
    for side in [0, 1] * TURNS:
        cpu, began = pair[side].cpu_seconds(), time.monotonic()
        connections[side].send_bytes(frames)
        for _ in range(count):
            connections[side].receive_frame()
        took = time.monotonic() - began
        # The CPU clock lacks the time of threads that still run.
        time.sleep(0.001)
        seen[side].append((pair[side].cpu_seconds() - cpu, took))
    return [[1e6 * median(column) / count for column in zip(*turns)] for turns in seen]


def measure(pair):
    """Yields the name of each figure, and its two values."""
    yield "first start, ms", [1e3 * broker.start().start_seconds for broker in pair]
    time.sleep(0.1)
    yield "memory at rest, MiB", [broker.memory_mib() for broker in pair]
    for broker in pair:
        for topic in ("large", "small"):
            create(broker, topic, 1)
    for name, load in LOADS.items():
        cpu, took = zip(*take_turns(pair, *load))
        yield f"{name}, CPU us", cpu
        yield f"{name}, us", took
    yield "peak memory, MiB", [broker.memory_mib("VmHWM") for broker in pair]
    for broker in pair:
        broker.stop()
    yield "restart, ms", [1e3 * broker.start().start_seconds for broker in pair]


def row(name, values):
    ratios = sorted(this / other for this, other in values)
    # The number of ratios below the true median is binomial.
    outside = max(0, math.floor(len(ratios) / 2 - math.sqrt(len(ratios))))
    this, other = map(median, zip(*values))
    return f"| {name} | {this:.4g} | {other:.4g} | {median(ratios):.3f} [{ratios[outside]:.3f}-{ratios[-1 - outside]:.3f}] |"


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("other", help="the binary of the other build")
    parser.add_argument("--pairs", type=int, default=40, help="of new processes; each takes about a second")
    args = parser.parse_args()
    seen = defaultdict(list)
    for number in range(args.pairs):
        with contextlib.ExitStack() as stack:
            pair = [Ottla(tempfile.mkdtemp(dir=ROOT / "target"), binary=binary) for binary in (None, args.other)]
            for broker in pair:
                stack.callback(broker.discard)
            # Each build goes first in half of the pairs.
            order = -1 if number % 2 else 1
            for name, values in measure(pair[::order]):
                seen[name].append(values[::order])
    print("|  | this build | the other | ratio |\n|---|---|---|---|")
    for name, values in seen.items():
        print(row(name, values))


if __name__ == "__main__":
    main()
