"""MirrorMaker 2 copies a topic exactly once, from another Ottla and from a Kafka. It is killed, and so is its target."""

import pytest

import brokers
from .programs import Reader, create_topics, produce, read_all

VALUES = [b"%d" % number for number in range(30_000)]


@pytest.fixture(params=["ottla", "kafka"])
def source(request, tmp_path):
    source = brokers.make(request.param, tmp_path / "source")
    try:
        yield source.start()
    finally:
        source.discard()


def test_mirrors_each_record_once(source, broker, program, tmp_path):
    internal = ("checkpoints.topic", "heartbeats.topic", "offset-syncs.topic", "offset.storage", "status.storage", "config.storage")
    settings = {
        "clusters": "old,new",
        "old.bootstrap.servers": source.address,
        "new.bootstrap.servers": broker.address,
        "old->new.enabled": "true",
        "old->new.topics": "numbers",
        "emit.heartbeats.enabled": "false",
        "replication.factor": -1,
        **{f"{topic}.replication.factor": -1 for topic in internal},
        "new.exactly.once.source.support": "enabled",
        "dedicated.mode.enable.internal.rest": "true",
        "listeners": f"http://127.0.0.1:{brokers.free_port()}",
        # As for Connect: the next process does not wait long for the killed one.
        "new.plugin.discovery": "service_load",
        "new.producer.transaction.timeout.ms": 10_000,
        "new.session.timeout.ms": 6000,
        "new.heartbeat.interval.ms": 2000,
        "new.scheduled.rebalance.max.delay.ms": 0,
    }
    properties = tmp_path / "mirror.properties"
    properties.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    create_topics(source, numbers=1)
    create_topics(broker, **{"old.numbers": 1})
    mirror, reader = program("mirror", "org.apache.kafka.connect.mirror.MirrorMaker"), Reader(broker, "old.numbers")

    produce(source, "numbers", VALUES[:10_000])
    mirror.start(properties)
    mirror.wait_for("first copy", reader.more)
    broker.kill()
    broker.start()
    produce(source, "numbers", VALUES[10_000:20_000])
    mirror.wait_for("copy after the broker's crash", lambda: reader.more() > 10_000)
    mirror.kill()
    produce(source, "numbers", VALUES[20_000:])
    mirror.start(properties)
    mirror.wait_for("last copy", lambda: reader.more() and reader.records[-1][1] == VALUES[-1])
    reader.close()
    assert [value for _, value in read_all(broker, "old.numbers")] == VALUES
