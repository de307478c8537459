"""Release 0.4.0 does not know the lock that a crash leaves, and so stays out until the journal is replayed.

This needs OTTLA_RELEASED=$(ci/tests/upgrade/build-release 75f8418a), so pytest runs this file only when it is named.
"""

import brokers
import pytest

from . import builds, stored


def test_the_release_changes_no_file_of_a_crashed_node_and_starts_after_a_replay(released: brokers.Ottla) -> None:
    def contents() -> dict[str, bytes]:
        return {str(file): file.read_bytes() for file in released.data.rglob("*") if file.is_file()}

    released.stop()
    released.binary = builds.TODAY
    data = stored.Stored(released.start().address, replicas=1)
    released.kill()
    before = contents()

    released.binary = builds.RELEASED
    with pytest.raises(RuntimeError, match="node.id=-1 is no node"):
        released.start()
    assert contents() == before

    builds.output(builds.TODAY, "storage", "replay", "--data-dir", released.data)
    released.start()
    data.check()
