"""A Storm topology copies a topic, is killed, and goes on from the offsets of its group."""

from .programs import Reader, create_topics, produce

RECORDS = [str(i) for i in range(20_000)]


def test_copies_at_least_once_across_a_crash(broker, program):
    create_topics(broker, **{"in": 2, "out": 2})
    produce(broker, "in", RECORDS[:10_000])
    topology = program("storm", "Copy")

    topology.start(broker.address)
    reader = Reader(broker, "out")
    topology.wait_for("first records", lambda: reader.more() > 0)
    topology.kill()
    produce(broker, "in", RECORDS[10_000:])
    topology.start(broker.address)
    topology.wait_for("record", lambda: reader.more() and len(set(reader.records)) == len(RECORDS))
    reader.close()
