"""Commands beside a broker that still sends heartbeats, but gets no new metadata."""

import contextlib
import socket
import subprocess
import threading

from clusters import Cluster, ask, partitions, wait_until

# The bytes of a request after its length.
FETCH_KEY = b"\0\1"
TOPIC_RESOURCE = 2


class FetchGate:
    """A proxy that can hold Fetch requests back."""

    def __init__(self):
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.is_open = threading.Event()
        self.is_open.set()
        self.is_holding = threading.Event()

    def serve(self, port):
        while self.listener.fileno() >= 0:
            with contextlib.suppress(OSError):
                client, _ = self.listener.accept()
                server = socket.create_connection(("127.0.0.1", port))
                for ends in ((client, server), (server, client)):
                    threading.Thread(target=self.forward, args=ends, daemon=True).start()

    def forward(self, source, target):
        with contextlib.suppress(OSError), target:
            while data := source.recv(1 << 16):
                if data[4:6] == FETCH_KEY and not self.is_open.is_set():
                    self.is_holding.set()
                    self.is_open.wait()
                target.sendall(data)


class GatedCluster(Cluster):
    """Node 1 is the only controller, and broker 2 reaches it through the gate."""

    def __init__(self, directory):
        self.gate = FetchGate()
        super().__init__(directory, ["ottla"] * 2, options={"min.insync.replicas": 1, "broker.session.timeout.ms": 60_000})
        threading.Thread(target=self.gate.serve, args=[self.controller_ports[1]], daemon=True).start()

    def options_of(self, node, home):
        options = super().options_of(node, home)
        port = self.gate.listener.getsockname()[1]
        if node == 2:
            options |= {"process.roles": "broker", "listeners": options["listeners"].split(",")[0]}
        return options | {"controller.quorum.voters": f"1@127.0.0.1:{port}"}


def test_can_stop_goes_by_the_latest_metadata_whichever_broker_it_asks_first(request, tmp_path):
    cluster = GatedCluster(tmp_path)
    for cleanup in (cluster.gate.listener.close, cluster.gate.is_open.set, cluster.discard):
        request.addfinalizer(cleanup)
    current, stale = cluster.start().nodes.values()

    def can_stop():
        command = [stale.binary, "cluster", "can-stop", "2", "--bootstrap-server", stale.address]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    ask(current, "CreateTopics", 4, {"topics": [{"name": "pair", "num_partitions": 1, "replication_factor": 2}], "timeout_ms": 30_000})
    wait_until(lambda: partitions(stale, "pair") and can_stop().returncode == 0)

    cluster.gate.is_open.clear()
    assert cluster.gate.is_holding.wait(30)
    change = {"name": "min.insync.replicas", "config_operation": 0, "value": "2"}
    ask(current, "IncrementalAlterConfigs", 0, {"resources": [{"resource_type": TOPIC_RESOURCE, "resource_name": "pair", "configs": [change]}]})

    verdict = can_stop()
    assert verdict.returncode == 10
    assert "would refuse writes" in verdict.stdout + verdict.stderr
