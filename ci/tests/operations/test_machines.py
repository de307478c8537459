"""A node on a machine that differs: a sandbox that refuses calls, a network file system, many cores."""

import socket
import struct
import time
from concurrent.futures import ThreadPoolExecutor

import brokers
import pytest
import zstandard
from batches import batch, record
from clusters import Cluster, ask, wait_until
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
    assert write(node, batch([b"in the next segment"], timestamp=int(time.time() * 1000)))

    ottla(node, "config", "set", "--topic", "t", "index.interval.bytes=1")
    index = node.data / "t-0" / f"{0:020}.index"
    wait_until(lambda: index.exists() and index.stat().st_size)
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


def served_connections(node, source):
    """How many of 30 connections from the address `source` are served, if they have the client id of a broker."""
    api_versions = struct.pack(">hhih", 18, 0, 1, 8) + b"broker-7"
    connections = []
    try:
        while len(connections) < 30:
            connection = socket.create_connection((node.host, node.port), 30, (source, 0))
            connections.append(connection)
            connection.sendall(struct.pack(">i", len(api_versions)) + api_versions)
            if not connection.recv(1):
                return len(connections) - 1
        return len(connections)
    except ConnectionError:
        return len(connections) - 1
    finally:
        for connection in connections:
            connection.close()


class OneController(Cluster):
    """Before the ACLs are loaded, only a super user could vote."""

    def controllers(self):
        return {1: super().controllers()[1]}

    def options_of(self, node, home):
        broker = {"process.roles": "broker", "listeners": f"PLAINTEXT://127.0.0.1:{self.ports[node]}"}
        return super().options_of(node, home) | (broker if node != 1 else {})


def test_only_a_broker_passes_the_limit_of_an_address(request, tmp_path):
    options = {
        "max.connections.per.ip": 10,
        "max.connections.per.ip.overrides": "127.0.0.1:1000",
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "allow.everyone.if.no.acl.found": "true",
    }
    cluster = OneController(tmp_path, ["ottla"] * 2, options=options)
    request.addfinalizer(cluster.discard)
    node = cluster.start().nodes[1]
    wait_until(lambda: served_connections(node, "127.0.0.8") == 30)

    ottla(node, "acl", "allow", "--user", "*", "--operation", "all", "--cluster", "--host", "127.0.0.1")
    wait_until(lambda: served_connections(node, "127.0.0.9") == 10)
