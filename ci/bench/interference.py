"""Who waits while a broker does something long: p99 of an ordinary producer and reader, before it and beside it.

One function a scenario: it prepares, then does the long thing in a `with load:` block. Prints a line for each; with
--ms-max it fails where something long adds more than that to a p99. ci/python ci/bench/interference.py --help
"""

import argparse
import multiprocessing
import random
import sys
import tempfile
import time
from pathlib import Path

import batches
import wire
from brokers import ROOT, Ottla
from verdicts import check_alive

PRODUCE, FETCH, CREATE, DELETE, ALTER = 9, 12, 5, 4, 1
QUIET_SECONDS = 5
# Beside the long thing, and after it: what it left behind may still be at work.
AFTER_SECONDS = 1
MB = 1_000_000


class Load:
    """A producer that waits for each acknowledgement and a reader that begins anywhere, each a hundred times a second."""

    def __init__(self, broker):
        self.broker = broker
        create(broker, "ordinary", 1, {"segment.bytes": 16 * MB})
        fill(broker, "ordinary", 64 * MB, MB // 10)
        wait_for_a_calm_disk(broker)
        self.stop = multiprocessing.Event()
        self.seen = {}
        self.running = []
        for work in (produce_one, fetch_one):
            ours, theirs = multiprocessing.Pipe()
            process = multiprocessing.Process(target=repeat, args=(work, broker.address, self.stop, theirs), daemon=True)
            process.start()
            theirs.close()
            self.running.append((work.__name__.split("_")[0], process, ours))
        time.sleep(QUIET_SECONDS)

    def __enter__(self):
        self.began = time.monotonic()

    def __exit__(self, *_):
        self.seconds = time.monotonic() - self.began
        time.sleep(AFTER_SECONDS)
        self.stop.set()
        for name, process, pipe in self.running:
            self.seen[name] = pipe.recv()
            process.join()

    def figures(self):
        """For each of the two: p99 before, p99 beside, the longest beside, in ms."""
        figures = {}
        for name, seen in self.seen.items():
            quiet = sorted(took for at, took in seen if at + took < self.began)
            beside = sorted(took for at, took in seen if at + took >= self.began)
            figures[name] = [1000 * s for s in (quiet[len(quiet) * 99 // 100], beside[len(beside) * 99 // 100], beside[-1])]
        return figures


def wait_for_a_calm_disk(broker, seconds=90):
    """Gigabytes were just written, and the disk may still be busy with them."""
    connection, deadline = wire.Connection(broker.address, timeout=120), time.monotonic() + seconds
    slowest = 1
    while slowest > 0.01 and time.monotonic() < deadline:
        slowest = 0
        for _ in range(200):
            began = time.monotonic()
            produce_one(connection)
            slowest = max(slowest, time.monotonic() - began)
            time.sleep(0.01)
    connection.close()


def repeat(work, address, stop, pipe):
    """When each request was due, and how long its answer took from then on: who is held up is not spared the next one."""
    connection, seen = wire.Connection(address, timeout=120), []
    due = time.monotonic()
    while not stop.is_set():
        time.sleep(max(0, due - time.monotonic()))
        work(connection)
        seen.append((due, time.monotonic() - due))
        due += 0.01
    pipe.send(seen)


def produce_one(connection):
    produce(connection, "ordinary", batches.batch([b"x" * 100]))


def fetch_one(connection):
    partition = {
        "partition": 0,
        "fetch_offset": random.randrange(600),
        "partition_max_bytes": 100_000,
        "current_leader_epoch": -1,
        "last_fetched_epoch": -1,
        "log_start_offset": -1,
    }
    body = {
        "max_wait_ms": 0,
        "min_bytes": 1,
        "max_bytes": 100_000,
        "session_epoch": -1,
        "topics": [{"topic": "ordinary", "partitions": [partition]}],
    }
    connection.send("Fetch", FETCH, body)
    # Decoding would add to the measured time. An error is far shorter than a batch.
    assert len(connection.receive_frame()) > MB // 20, "the reader got no records"


def produce(connection, topic, records, partition=0):
    data = [{"name": topic, "partition_data": [{"index": partition, "records": records}]}]
    answer = connection.ask("Produce", PRODUCE, {"acks": -1, "timeout_ms": 60_000, "topic_data": data})
    [answer] = answer["responses"][0]["partition_responses"]
    assert answer["error_code"] == 0, answer


def fill(broker, topic, size, batch_bytes=MB):
    connection, records = wire.Connection(broker.address, timeout=120), batches.batch([b"x" * (batch_bytes - 100)])
    for _ in range(max(1, int(size / batch_bytes))):
        produce(connection, topic, records)
    connection.close()


def ask(broker, api, version, body):
    connection = wire.Connection(broker.address, timeout=120)
    answer = connection.ask(api, version, body)
    connection.close()
    return answer


def create(broker, topic, partitions, configs=None):
    # The records of `batches` are of 2023.
    configs = {"retention.ms": -1, **(configs or {})}
    configs = [{"name": name, "value": str(value)} for name, value in configs.items()]
    topic = {"name": topic, "num_partitions": partitions, "replication_factor": 1, "configs": configs}
    answer = ask(broker, "CreateTopics", CREATE, {"topics": [topic], "timeout_ms": 60_000})
    assert answer["topics"][0]["error_code"] == 0, answer


def delete(broker, topic):
    answer = ask(broker, "DeleteTopics", DELETE, {"topic_names": [topic], "timeout_ms": 60_000})
    assert answer["responses"][0]["error_code"] == 0, answer


def wait_until(holds, seconds=300):
    deadline = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < deadline, "it takes too long"
        time.sleep(0.05)


def delete_a_large_topic(broker, scale):
    """10 GB that are in memory, too."""
    create(broker, "large", 1, {"file.delete.delay.ms": 0})
    fill(broker, "large", 10_000 * MB * scale, 10 * MB if scale > 0.1 else MB)
    load = Load(broker)
    with load:
        delete(broker, "large")
        wait_until(lambda: not list(broker.data.glob("large-*")))
    return load


def expire_segments_beside_a_deletion(broker, scale):
    """3,000 segments expire, and another topic of the same directory is deleted meanwhile."""
    count = max(30, int(3000 * scale))
    create(broker, "old", 1, {"segment.bytes": MB * 11 // 10, "file.delete.delay.ms": 0})
    create(broker, "other", 1, {"file.delete.delay.ms": 0})
    fill(broker, "old", count * MB)
    load = Load(broker)
    there = lambda: len(list((broker.data / "old-0").glob("*.log*")))
    with load:
        config = {"name": "retention.bytes", "config_operation": 0, "value": "1"}
        resource = {"resource_type": 2, "resource_name": "old", "configs": [config]}
        ask(broker, "IncrementalAlterConfigs", ALTER, {"resources": [resource]})
        wait_until(lambda: there() < count)
        delete(broker, "other")
        wait_until(lambda: there() < 5)
    return load


SCENARIOS = [delete_a_large_topic, expire_segments_beside_a_deletion]
SETTINGS = {"log.retention.check.interval.ms": 1000, "message.max.bytes": 20 * MB}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("scenarios", nargs="*", help=", ".join(scenario.__name__ for scenario in SCENARIOS))
    parser.add_argument("--scale", type=float, default=0.02, help="share of the full size; 1 needs 10 GB")
    parser.add_argument("--ms-max", type=float, help="what may be added to a p99")
    parser.add_argument("--dir", default=str(ROOT / "target/bench"), help="where the broker keeps its data")
    args = parser.parse_args()
    if unknown := set(args.scenarios) - {scenario.__name__ for scenario in SCENARIOS}:
        parser.error(f"no scenario is named {min(unknown)}")
    Path(args.dir).mkdir(parents=True, exist_ok=True)
    failed = False
    for scenario in SCENARIOS:
        if args.scenarios and scenario.__name__ not in args.scenarios:
            continue
        broker = Ottla(tempfile.mkdtemp(dir=args.dir), SETTINGS)
        try:
            broker.start()
            load = scenario(broker, args.scale)
            check_alive(broker)
        finally:
            broker.discard()
        print(f"{scenario.__name__.replace('_', ' ')}: {load.seconds:.1f} s")
        for name, (quiet, beside, longest) in load.figures().items():
            print(f"  {name}: p99 {quiet:.1f} ms before, {beside:.1f} ms beside, longest {longest:.1f} ms", flush=True)
            failed |= args.ms_max is not None and beside > quiet + args.ms_max
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main()
