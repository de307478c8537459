"""Spark Structured Streaming counts words, is killed, and goes on from its checkpoint."""

from collections import Counter

from .programs import Reader, by_key, create_topics, produce, read_all

LINES = [f"w{i % 100} all w{i % 7} w{i % 100}" for i in range(10_000)]
# What Spark's own scripts add for Java 17.
OPENED = [
    "java.base/java.lang",
    "java.base/java.lang.invoke",
    "java.base/java.lang.reflect",
    "java.base/java.io",
    "java.base/java.net",
    "java.base/java.nio",
    "java.base/java.util",
    "java.base/java.util.concurrent",
    "java.base/java.util.concurrent.atomic",
    "java.base/sun.nio.ch",
    "java.base/sun.nio.cs",
    "java.base/sun.security.action",
    "java.base/sun.util.calendar",
]


def test_counts_words_across_a_crash(broker, program, tmp_path):
    create_topics(broker, lines=2, counts=2)
    produce(broker, "lines", LINES[:5_000])
    options = [f"--add-opens={package}=ALL-UNNAMED" for package in OPENED]
    job = program("spark", "WordCount", options=options, log_level="warn")
    settings = [broker.address, tmp_path / "checkpoint"]

    job.start(*settings)
    reader = Reader(broker, "counts")
    job.wait_for("first counts", lambda: reader.more() > 0)
    job.kill()
    reader.close()
    produce(broker, "lines", LINES[5_000:])
    job.start(*settings)
    # It ends when it has read everything that was there.
    assert job.process.wait(240) == 0, job.log_tail()

    expected = Counter(word for line in LINES for word in line.split())
    counts = by_key(read_all(broker, "counts"))
    assert {word: int(values[-1]) for word, values in counts.items()} == expected
