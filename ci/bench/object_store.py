"""What tiers and a backup cost, with MinIO on this machine."""

import argparse
import contextlib
import re
import socket
import struct
import subprocess
import tempfile
import time
import uuid
from collections.abc import Iterator
from statistics import median

import brokers
import generator
import s3_server
import wire
from clusters import wait_until
from commands import flags, metric, ottla, rows
from s3_server import S3Server
from scenarios import Measured

Figures = Iterator[tuple[str, str]]
Options = dict[str, str]
URL = "object.store.url"
BACKUP = {"backup.enable": "true"}
TIERED = {"remote.storage.enable": "true", "local.retention.ms": "1000"}
UPLOADED = "kafka_server_brokertopicmetrics_remotecopybytes_total"
RECORD_BYTES = 1000
# The error code and the length of the records in a Fetch response of version 4.
RESPONSE = struct.Struct(">26xh20xi")


def new_store(s3: S3Server) -> Options:
    return {URL: f"s3://bucket/{uuid.uuid4()}", **s3_server.options(s3.port)}


@contextlib.contextmanager
def new_node(options: Options) -> Iterator[brokers.Ottla]:
    usual = {"http.listener": "127.0.0.1:0", "log.segment.bytes": "128MiB", "log.retention.check.interval.ms": "1000"}
    node = brokers.Ottla(tempfile.mkdtemp(), usual | options)
    try:
        yield node
    finally:
        node.discard()


def produce(node: brokers.Ottla, gigabytes: float, *arguments: object) -> None:
    generator.produce(node, "load", int(gigabytes * 1e9 / RECORD_BYTES), RECORD_BYTES, "-p", 0, "-a", -1, *arguments)


def p99_ms(node: brokers.Ottla) -> float:
    """From the producer to a consumer, at 20 MB/s for 15 s."""
    latencies = node.directory / "latencies"
    reader = generator.start(node, "-C", "load", "-p", 0, "-o", "end", "-l", "-A", latencies)
    time.sleep(1)
    produce(node, 0.3, "-l", "-r", 20_000)
    reader.terminate()
    reader.wait()
    seen = sorted(map(int, latencies.read_text().split()))
    return seen[len(seen) * 99 // 100] / 1000


def produce_cost(options: Options) -> tuple[float, float, float]:
    with new_node(options) as node:
        ottla(node.start(), "topic", "create", "load")
        with Measured(node) as used:
            produce(node, 1.5)
            while options and metric(node, UPLOADED) < 1.5e9:
                time.sleep(0.2)
        return used.cpu / 1.5, p99_ms(node), node.memory_mib("VmHWM")


def uploads(s3: S3Server) -> Figures:
    """The median of three pairs. With a backup every record is uploaded."""
    pairs = [(produce_cost({}), produce_cost(new_store(s3) | BACKUP)) for _ in range(3)]
    for at, name in enumerate(["produce 1 KB, CPU-s/GB", "end-to-end p99 at 20 MB/s, ms", "peak MiB"]):
        without, cost = (median(pair[side][at] for pair in pairs) for side in (0, 1))
        yield name, f"{cost:.2f}, without uploads {without:.2f}: {cost / without:.2f}x"


def read_seconds(node: brokers.Ottla, end: int) -> float:
    """Fetches 1 MiB at a time. Like curl it keeps nothing: a decoder in Python would be slower than the broker."""
    began, offset, frame = time.monotonic(), 0, memoryview(bytearray(2 << 20))
    with contextlib.closing(wire.Connection(node.address)) as peer:
        peer.socket.settimeout(None)
        while offset < end:
            wanted = [{"topic": "load", "partitions": [{"fetch_offset": offset, "partition_max_bytes": 1 << 20}]}]
            peer.send("Fetch", 4, {"topics": wanted})
            size, at = peer.socket.recv_into(frame, int.from_bytes(peer.exactly(4)), socket.MSG_WAITALL), RESPONSE.size
            assert RESPONSE.unpack_from(frame) == (0, size - at)
            while at < size:
                base, length, last = struct.unpack_from(">qi11xi", frame, at)
                offset, at = base + last + 1, at + 12 + length
    return time.monotonic() - began


def reads(s3: S3Server) -> Figures:
    with new_node(store := new_store(s3)) as node:
        ottla(node.start(), "topic", "create", "load", *flags("-c", TIERED))
        produce(node, 2)
        wait_until(lambda: [it.name for it in node.data.glob("load-0/*.log")] == [f"{2_000_000:020}.log"])
        listing = subprocess.check_output(s3.curl([f"?prefix={store[URL].split('/')[-1]}"]), text=True)

        def download_seconds() -> float:
            began, paths = time.monotonic(), [f"/{it}" for it in re.findall("<Key>(.*?)</Key>", listing)]
            subprocess.run(s3.curl(paths), check=True, stdout=subprocess.DEVNULL)
            return time.monotonic() - began

        turns = [(read_seconds(node, 2_000_000), download_seconds()) for _ in range(5)]
        ours, plain = (2000 / median(column) for column in zip(*turns, strict=True))
        yield "a sequential read, MB/s", f"{ours:.0f}, curl {plain:.0f}: {100 * ours / plain:.0f} %"


def restores(s3: S3Server) -> Figures:
    store = new_store(s3)
    source = ["--from", store[URL], *flags("-D", s3_server.options(s3.port))]

    def newest(field: str) -> int:
        time.sleep(0.1)
        points = rows(None, "backup", "list", "-n", 3, *source, code=None)
        return max((it[field] for it in points if it["state"] == "complete"), default=0)

    def restore_seconds(gigabytes: int) -> str:
        wait_until(lambda: newest("offsets") >= gigabytes * 1e9 / RECORD_BYTES, 600)
        with new_node(own := new_store(s3)) as restored:
            began = time.monotonic()
            ottla(None, "restore", *source, "--data-dir", restored.data, *flags("-D", {URL: own[URL]}))
            read_seconds(restored.start(), 1)
            ottla(restored, "produce", "load", stdin="new\n")
            return f"{time.monotonic() - began:.2f}"

    with new_node(store | BACKUP) as node:
        ottla(node.start(), "topic", "create", "load", *flags("-c", TIERED))
        wait_until(lambda: newest("time_ms"))
        writer, age_max = generator.start(node, "-P", "load", "-s", RECORD_BYTES, "-c", 1_000_000, "-r", 30_000), 0.0
        while writer.poll() is None:
            time_ms = newest("time_ms")
            age_max = max(age_max, time.time() - time_ms / 1000)
        yield "the most that a disaster loses at 30 MB/s, s", f"{age_max:.1f}"
        yield "restore 1 GB, start, read the oldest record and write one, s", restore_seconds(1)
        produce(node, 9)
        yield "the same with 10 GB, s", restore_seconds(10)


def main() -> None:
    parts = {it.__name__: it for it in (uploads, reads, restores)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", help=f"{', '.join(parts)}; default all")
    names = parser.parse_args().parts or parts
    generator.build()
    for name in names:
        with s3_server.started() as s3:
            for figure, value in parts[name](s3):
                print(f"| {figure} | {value} |", flush=True)


if __name__ == "__main__":
    main()
