"""A node on a machine that differs: a sandbox that refuses calls, a network file system, many cores."""

import struct
import time
from concurrent.futures import ThreadPoolExecutor

import brokers
import pytest
import zstandard
from batches import batch, record
from clusters import ask, wait_until
from commands import ottla

OPTIONAL_CALLS = "preadv2,pwritev,mincore,fallocate,fadvise64,sync_file_range,msync,syncfs,sendfile,flock,statfs"
NFS_MAGIC = 0x6969
ZSTD = 4


@pytest.fixture
def node(tmp_path):
    made = brokers.Ottla(tmp_path)
    yield made
    if made.runs():
        made.kill()


def inject(node, calls, action):
    """Holds from the next start. The node stays the child of the test, and the tracer runs beside it."""
    node.launcher = ("strace", "-D", "-f", "-qq", "-o", "/dev/null", "-e", f"trace={calls}", "-e", f"inject={calls}:{action}")


def create(node, **options):
    configs = [{"name": name.replace("_", "."), "value": str(value)} for name, value in options.items()]
    ask(node, "CreateTopics", 4, {"topics": [{"name": "t", "num_partitions": 1, "replication_factor": 1, "configs": configs}], "timeout_ms": 30_000})
    wait_until(lambda: write(node, batch([b"first"])))


def write(node, records):
    data = [{"name": "t", "partition_data": [{"index": 0, "records": records}]}]
    [topic] = ask(node, "Produce", 9, {"acks": -1, "timeout_ms": 60_000, "topic_data": data})["responses"]
    return not topic["partition_responses"][0]["error_code"]


@pytest.mark.parametrize("error", ["ENOSYS", "EPERM"])
def test_records_survive_a_crash_without_any_optional_call(node, error):
    values = [b"%d" % number * size for number, size in enumerate([10, 200_000, 10, 900_000])]
    inject(node, OPTIONAL_CALLS, f"error={error}")
    create(node.start())
    for value in values:
        assert write(node, batch([value]))

    node.kill()
    node.start()
    wait_until(lambda: write(node, batch([b"last"])))
    assert ottla(node, "consume", "t", "--exit-at-end").stdout.split() == ["first", *map(bytes.decode, values), "last"]

    node.stop()
    assert "ERROR" not in node.log.read_text()


def test_a_missing_call_without_a_substitute_is_refused_before_any_file_changes(node):
    inject(node, "fdatasync", "error=EPERM")
    with pytest.raises(RuntimeError, match="refuses the system call fdatasync"):
        node.start()
    assert not node.data.exists()


def test_a_start_on_a_network_file_system_warns_once(node):
    create(node.start())
    node.stop()
    assert "network file system" not in node.log.read_text()

    inject(node, "fstatfs", f"poke_exit=@arg2={struct.pack('=q', NFS_MAGIC).hex()}")
    node.start()
    wait_until(lambda: write(node, batch([b"second"])))
    [warning] = [line for line in node.log.read_text().splitlines() if "network file system" in line]
    assert f"{node.data} (NFS)" in warning


def test_a_lower_index_interval_makes_no_index_wrong(node):
    node.settings = {"log.scrub.interval.ms": 1000, "log.flush.offset.checkpoint.interval.ms": 500}
    create(node.start(), segment_ms=1000)
    for _ in range(8):
        assert write(node, batch([b"x" * 300]))
    time.sleep(1.5)
    assert write(node, batch([b"in the next segment"]))

    ottla(node, "config", "set", "--topic", "t", "index.interval.bytes=1")
    indexes = sorted((node.data / "t-0").glob("*.index"))[:-1]
    wait_until(lambda: any(index.stat().st_size for index in indexes))
    node.stop()
    assert "did not match" not in node.log.read_text()


def large_window_batch():
    """140 records of 1 MiB in a few KB of zstd, whose frame has a window of 128 MiB."""
    encoder = zstandard.ZstdCompressor(compression_params=zstandard.ZstdCompressionParameters(window_log=27)).compressobj()
    body = b"".join(encoder.compress(record(index, bytes(1 << 20))) for index in range(140)) + encoder.flush()
    return batch([b""] * 140, attributes=ZSTD, body=body)


def test_large_windows_take_turns_however_many_cores_there_are(node):
    node.launcher = ("env", "TOKIO_WORKER_THREADS=64")
    create(node.start())
    records = large_window_batch()

    with ThreadPoolExecutor(12) as pool:
        assert all(pool.map(lambda _: write(node, records), range(12)))
    assert node.memory_mib("VmHWM") < 400
