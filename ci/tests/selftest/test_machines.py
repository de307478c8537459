"""The verdict of ci/faults/machines on a replica, and when a landing runs a cell."""

import sys
from pathlib import Path

import pytest

from selftest.test_rotation import commit, git

sys.path.append(str(Path(__file__).resolve().parents[2] / "faults/machines"))
import histories
import plan
from histories import History, LostRecords, Record, WrongRecords

OLD, OTHER, NEW, UNANSWERED = Record(b"a", b"old"), Record(b"b", b"other"), Record(b"a", b"new"), Record(b"b", b"late")


def history(is_compacted=False):
    return History("t", 0, is_compacted, [OLD, OTHER, NEW, UNANSWERED], acknowledged_end=3)


@pytest.mark.parametrize(
    ("read", "is_compacted", "verdict"),
    [
        ({1: OTHER, 2: NEW}, False, LostRecords),
        ({0: OLD, 1: OTHER}, True, LostRecords),
        ({0: OLD, 1: NEW, 2: OTHER}, False, WrongRecords),
        ({0: OLD, 1: OTHER, 2: NEW, 4: NEW}, False, WrongRecords),
    ],
)
def test_a_lost_moved_or_doubled_record_fails(read, is_compacted, verdict):
    with pytest.raises(verdict):
        history(is_compacted).check(read)


def test_a_compacted_or_unanswered_record_may_be_missing():
    history(is_compacted=True).check({1: OTHER, 2: NEW})


@pytest.mark.parametrize(("log_end", "verdict"), [(2, LostRecords), (5, WrongRecords)])
def test_a_recovered_log_ends_between_the_acknowledged_and_the_sent_records(log_end, verdict):
    with pytest.raises(verdict):
        history().on_recovered(log_end)


def test_an_unanswered_record_that_a_recovery_has_kept_must_stay():
    recovered = history()
    recovered.on_recovered(4)
    with pytest.raises(LostRecords):
        recovered.check({0: OLD, 1: OTHER, 2: NEW})


def test_only_records_behind_the_last_one_in_a_file_are_excused():
    damaged = history()
    assert damaged.forget_destroyed([b"journal", b"..other.."]) == 1
    assert damaged.acknowledged_end == 2


def test_a_batch_with_a_changed_byte_fails():
    batch = histories.encode([OLD, NEW], timestamp_ms=0)
    assert histories.decode(batch + batch[:70]) == ({0: OLD, 1: NEW}, 2)
    with pytest.raises(WrongRecords):
        histories.decode(batch.replace(b"new", b"now"))


def test_a_landing_skips_its_cell_only_if_its_base_shows_that_nothing_has_changed(tmp_path):
    git(tmp_path, "init")
    for file in ("src/os/disk.rs", "src/storage/log.rs", "src/schema/avro.rs"):
        commit(tmp_path, file)

    assert plan.is_unchanged(tmp_path, "HEAD~1")
    for base in ("HEAD~2", "0" * 40, "", None):
        assert not plan.is_unchanged(tmp_path, base)


def test_the_seeds_of_landings_reach_each_file_system():
    cells = [plan.CELLS[plan.landing_cell(seed)] for seed in range(3)]
    assert {cell.machine.file_system for cell in cells} == {"ext4", "xfs", "btrfs"}
