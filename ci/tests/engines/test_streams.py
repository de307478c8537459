"""Kafka Streams counts words with a repartition topic and a changelog. It is killed, and so is its broker."""

from collections import Counter

import pytest

from .programs import Reader, by_key, create_topics, produce, read_all

LINES = [f"w{i % 100} all w{i % 7} w{i % 100}" for i in range(10_000)]


@pytest.mark.parametrize("guarantee, protocol", [("exactly_once_v2", "classic"), ("at_least_once", "classic"), ("exactly_once_v2", "streams")])
def test_counts_words_across_crashes(broker, program, tmp_path, guarantee, protocol):
    create_topics(broker, lines=2, counts=2)
    produce(broker, "lines", LINES[:5_000])
    app = program("streams", "WordCount")
    settings = {
        "bootstrap.servers": broker.address,
        "application.id": "word-count",
        "state.dir": tmp_path / "state",
        "processing.guarantee": guarantee,
        "num.stream.threads": 2,
        # Each count is written, not only the last one of a while.
        "statestore.cache.max.bytes": 0,
        "group.protocol": protocol,
    }
    if protocol == "classic":
        # The group learns sooner that the killed application is gone.
        settings |= {"consumer.session.timeout.ms": 6000, "consumer.heartbeat.interval.ms": 2000}
    settings = [f"{key}={value}" for key, value in settings.items()]
    expected = Counter(word for line in LINES for word in line.split())

    app.start(*settings)
    reader = Reader(broker, "counts")
    app.wait_for("first counts", lambda: reader.more() > 2000)
    app.kill()
    produce(broker, "lines", LINES[5_000:])
    app.start(*settings)
    before = reader.more()
    app.wait_for("counts after the restart", lambda: reader.more() > before + 2000)
    broker.kill()
    broker.start()
    app.wait_for("last counts", lambda: reader.more() and reaches(expected, reader.records))
    reader.close()
    app.stop()

    counts = by_key(read_all(broker, "counts"))
    assert set(counts) == set(expected)
    for word, count in expected.items():
        if guarantee == "exactly_once_v2":
            assert counts[word] == [str(n + 1) for n in range(count)], f"{word} was not counted one by one to {count}"
        else:
            assert int(counts[word][-1]) >= count, f"{word} was counted {counts[word][-1]} times of {count}"


def reaches(expected, records):
    last = {key.decode(): int(value) for key, value in records}
    return all(last.get(word, 0) >= count for word, count in expected.items())
