"""A Flink job copies a topic in transactions. It is killed and goes on from its last checkpoint; so does its broker."""

import pytest

from .programs import Reader, create_topics, produce, read_all

RECORDS = [str(i) for i in range(60_000)]
# What Flink's own scripts add for Java 17.
OPENED = ["java.base/java.util", "java.base/java.lang", "java.base/java.time", "java.base/java.util.concurrent"]


# Before it goes on, the job ends what it left open: it tries the names, or asks the broker for a list.
@pytest.mark.parametrize("naming", ["INCREMENTING", "POOLING"])
def test_copies_exactly_once_across_crashes(broker, program, tmp_path, naming):
    create_topics(broker, **{"in": 2, "out": 2})
    produce(broker, "in", RECORDS[:30_000])
    options = [f"--add-opens={package}=ALL-UNNAMED" for package in OPENED]
    job = program("flink", "Copy", options=options)
    checkpoints = tmp_path / "checkpoints"
    settings = [
        broker.address,
        naming,
        "parallelism.default=2",
        "execution.checkpointing.interval=500ms",
        f"execution.checkpointing.dir=file://{checkpoints}",
        "execution.checkpointing.externalized-checkpoint-retention=RETAIN_ON_CANCELLATION",
        "taskmanager.memory.network.min=16m",
        "taskmanager.memory.network.max=16m",
        "taskmanager.memory.managed.size=16m",
    ]

    job.start(*settings)
    reader = Reader(broker, "out")
    job.wait_for("first committed records", lambda: reader.more() > 0)
    produce(broker, "in", RECORDS[30_000:45_000])
    job.kill()
    job.start(*settings, f"execution.state-recovery.path=file://{newest(checkpoints)}")
    before = reader.more()
    job.wait_for("records after the restart", lambda: reader.more() > before)
    produce(broker, "in", RECORDS[45_000:])
    broker.kill()
    broker.start()
    job.wait_for("last records", lambda: reader.more() >= len(RECORDS))
    reader.close()
    job.stop()
    copied = [value.decode() for _, value in read_all(broker, "out")]
    assert sorted(copied, key=int) == RECORDS


def newest(checkpoints):
    """The last checkpoint that is complete."""
    complete = [file.parent for file in checkpoints.glob("*/chk-*/_metadata")]
    return max(complete, key=lambda folder: int(folder.name.removeprefix("chk-")), default=None)
