"""A refusal that passes between two pipelined retries must not make librdkafka write a record twice."""

import contextlib
import re
import socket
import struct
import threading

import wire
from clusters import ask, partitions, wait_until
from confluent_kafka import Producer

PRODUCE, METADATA = 0, 3


class Relay:
    """Stands between the producer and the leader. It changes the order of no request, and no error code."""

    def __init__(self, leader):
        self.leader = leader
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        # A step waits for one Produce request for each of its actions. An action follows the answer of the broker.
        self.steps = []
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.serve, args=(self.listener.accept()[0],), daemon=True).start()

    def serve(self, client):
        broker = wire.Connection(self.leader.address, timeout=60)
        with client, client.makefile("rb") as stream, contextlib.closing(broker), contextlib.suppress(OSError, wire.Closed):
            held = []
            while size := stream.read(4):
                held.append(stream.read(int.from_bytes(size)))
                writes = sum(api_of(request) == PRODUCE for request in held)
                if writes and self.steps and writes < len(self.steps[0]):
                    continue

                actions = iter(self.steps.pop(0) if writes and self.steps else ())
                for request in held:
                    response = self.forward(broker, request)
                    if api_of(request) == PRODUCE:
                        next(actions, nothing)()
                    client.sendall(struct.pack(">i", len(response)) + response)
                held.clear()

    def forward(self, broker, request):
        broker.send_frame(request)
        own = b"127.0.0.1" + struct.pack(">i", self.port)
        response = broker.receive_frame()
        if api_of(request) == METADATA:
            # Another broker would tell the leader's real port.
            return re.sub(rb"(?s)127\.0\.0\.1\0\0..", lambda _: own, response)
        return response

    def discard(self):
        self.listener.close()


def api_of(request):
    return int.from_bytes(request[:2])


def nothing():
    pass


def require_replicas(node, count):
    resource = {"resource_type": 2, "resource_name": "orders"}
    configs = [{"name": "min.insync.replicas", "value": str(count)}]
    ask(node, "AlterConfigs", 1, {"resources": [{**resource, "configs": configs}]})
    described = {"resources": [{**resource, "configuration_keys": ["min.insync.replicas"]}]}
    wait_until(lambda: ask(node, "DescribeConfigs", 1, described)["results"][0]["configs"][0]["value"] == str(count))


def test_a_batch_whose_response_was_lost_is_stored_once(new_cluster, keep):
    cluster = new_cluster().start()
    leader = cluster.nodes[1]
    topic = {"name": "orders", "num_partitions": -1, "replication_factor": -1}
    topic["assignments"] = [{"partition_index": 0, "broker_ids": [1, 2]}]
    ask(leader, "CreateTopics", 4, {"topics": [topic], "timeout_ms": 30_000})
    cluster.wait_until_in_sync("orders")
    cluster.nodes[2].stop()
    wait_until(lambda: partitions(leader, "orders")[0]["isr_nodes"] == [1])
    require_replicas(leader, 1)

    def lose_response_and_refuse():
        require_replicas(leader, 2)
        raise wire.Closed

    relay = keep(Relay(leader))
    relay.steps = [[lose_response_and_refuse, nothing, nothing], [nothing, lambda: require_replicas(leader, 1), nothing]]
    producer = Producer({"bootstrap.servers": f"127.0.0.1:{relay.port}", "enable.idempotence": True, "batch.num.messages": 1})
    errors = []
    for value in "abc":
        producer.produce("orders", value, partition=0, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(120) == 0 and errors == [None] * 3 and relay.steps == []

    latest = {"replica_id": -1, "topics": [{"name": "orders", "partitions": [{"partition_index": 0, "timestamp": -1}]}]}
    assert ask(leader, "ListOffsets", 1, latest)["topics"][0]["partitions"][0]["offset"] == 3
