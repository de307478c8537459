"""kill -9 under load, again and again, and clean stops: every acknowledged record is there, in order, once."""

import random
import time

from .conftest import create_topic
from writers import Writer, check, wait_until_all_advance

KILLS = 20
PARTITIONS = 3


def test_kill_9_under_load(new_broker):
    broker = new_broker().start()
    topic = create_topic(broker, PARTITIONS)
    seed = random.randrange(2**32)
    print("seed", seed)
    chance = random.Random(seed)
    writers = [Writer(broker, topic, f"writer-{n}", n % PARTITIONS) for n in range(2 * PARTITIONS)]
    for writer in writers:
        writer.start()
    for _ in range(KILLS):
        wait_until_all_advance(writers)
        time.sleep(chance.uniform(0, 0.5))
        broker.kill()
        broker.start()
    for writer in writers:
        writer.finish()
    check(broker, topic, writers)
    broker.stop()
    broker.start()
    check(broker, topic, writers)


def test_a_clean_stop_under_load_loses_nothing_either(new_broker):
    broker = new_broker().start()
    topic = create_topic(broker, PARTITIONS)
    writers = [Writer(broker, topic, f"writer-{n}", n) for n in range(PARTITIONS)]
    for writer in writers:
        writer.start()
    for _ in range(3):
        time.sleep(1)
        broker.stop()
        broker.start()
    for writer in writers:
        writer.finish()
    check(broker, topic, writers)
