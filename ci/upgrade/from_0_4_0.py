"""Release 0.4.0 has copied fewer options, and its mirrors go on.

This needs OTTLA_RELEASED=$(ci/upgrade/build-release 75f8418a), so pytest runs this file only when it is named.
"""

import subprocess

import brokers
from commands import ottla
from mirrors import Mirror

from . import builds


def test_a_mirror_that_the_release_began_goes_on_and_is_promoted_without_a_question(keep, released, tmp_path):
    source = keep(brokers.Ottla(tmp_path / "source", builds.OPTIONS)).start()
    ottla(source, "topic", "create", "orders", "-c", "segment.ms=60000", "-c", "flush.messages=100")
    ottla(source, "produce", "orders", stdin="a\nb\n")
    ottla(source, "group", "seek", "billing", "--topic", "orders", "--to", 1)

    mirror = keep(Mirror(tmp_path, source.address, released.address))
    earlier = [builds.RELEASED, *mirror.command("run", "--topics", "orders")[1:]]
    mirror.process = subprocess.Popen(earlier, env=mirror.environment, stdin=subprocess.DEVNULL)
    mirror.wait_for_round("orders")
    mirror.stop()

    released.stop()
    released.binary = builds.TODAY
    released.start()
    ottla(source, "produce", "orders", stdin="c\n")
    mirror.start("orders").wait_for_line("orders follows its source: segment.ms=60000")

    assert [row["outcome"] for row in mirror.rows("promote", "orders")] == ["promoted", "offsets copied"]
    assert ottla(released, "consume", "orders", "-g", "billing", "-e").stdout == "b\nc\n"
