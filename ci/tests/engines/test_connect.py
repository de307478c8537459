"""Kafka Connect in distributed mode copies a file through a topic. It is restarted and killed, and so is its broker."""

import json
import urllib.error
import urllib.request

from brokers import free_port
from .programs import create_topics, read_all

LINES = [f"line {i}\n" for i in range(30_000)]


def test_copies_a_file_across_restarts(broker, program, tmp_path):
    create_topics(broker, lines=1)
    source, sink = tmp_path / "source", tmp_path / "sink"
    source.write_text("".join(LINES[:10_000]))
    sink.touch()
    worker = Worker(broker, program, tmp_path)

    worker.start()
    worker.configure("source", {"connector.class": "FileStreamSource", "file": source, "topic": "lines"})
    worker.configure("sink", {"connector.class": "FileStreamSink", "file": sink, "topics": "lines"})
    worker.program.wait_for("line in the sink", lambda: sink.stat().st_size > 0)
    worker.program.stop()
    append(source, LINES[10_000:20_000])
    worker.start()
    worker.program.wait_for("equal files after a clean restart", lambda: sink.stat().st_size >= source.stat().st_size)
    assert sink.read_text() == source.read_text()

    broker.kill()
    append(source, LINES[20_000:])
    broker.start()
    worker.program.wait_for("more in the sink", lambda: sink.read_text().count("\n") > 20_000)
    worker.program.kill()
    worker.start()
    worker.program.wait_for("last line in the sink", lambda: sink.read_text().endswith(LINES[-1]))
    # The source is exactly once; the sink writes again what it had not committed when it was killed.
    assert [value.decode() + "\n" for _, value in read_all(broker, "lines")] == LINES
    assert list(dict.fromkeys(sink.read_text().splitlines(keepends=True))) == LINES
    worker.program.stop()


def append(file, lines):
    with open(file, "a") as out:
        out.writelines(lines)


class Worker:
    """The one worker of a Connect cluster, and its REST interface."""

    def __init__(self, broker, program, directory, engine="connect"):
        self.program = program(engine, "org.apache.kafka.connect.cli.ConnectDistributed")
        self.url = f"http://127.0.0.1:{free_port()}"
        self.properties = directory / "worker.properties"
        converter = "org.apache.kafka.connect.storage.StringConverter"
        settings = {
            "bootstrap.servers": broker.address,
            "listeners": self.url,
            "group.id": "connect",
            "config.storage.topic": "connect-configs",
            "offset.storage.topic": "connect-offsets",
            "status.storage.topic": "connect-status",
            "config.storage.replication.factor": -1,
            "offset.storage.replication.factor": -1,
            "status.storage.replication.factor": -1,
            "key.converter": converter,
            "value.converter": converter,
            "exactly.once.source.support": "enabled",
            # A worker that starts waits for the transactions of a killed one.
            "producer.transaction.timeout.ms": 10_000,
            "plugin.discovery": "service_load",
            # The cluster learns sooner that a killed worker is gone, and does not wait for its return.
            "session.timeout.ms": 6000,
            "heartbeat.interval.ms": 2000,
            "consumer.session.timeout.ms": 6000,
            "consumer.heartbeat.interval.ms": 2000,
            "scheduled.rebalance.max.delay.ms": 0,
        }
        self.properties.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))

    def start(self):
        self.program.start(self.properties)
        self.program.wait_for("answer over REST", self.answers)

    def answers(self):
        try:
            return self.request("GET", "/connectors") is not None
        except (urllib.error.URLError, OSError):
            return False

    def configure(self, name, settings):
        self.request("PUT", f"/connectors/{name}/config", {key: str(value) for key, value in settings.items()})

    def request(self, method, path, body=None):
        request = urllib.request.Request(
            self.url + path,
            method=method,
            data=json.dumps(body).encode() if body else None,
            headers={"Content-Type": "application/json"},
        )
        with urllib.request.urlopen(request, timeout=60) as answer:
            return json.load(answer)
