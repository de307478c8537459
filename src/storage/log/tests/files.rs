//! The files beside the records: what a start removes, rebuilds and syncs.

use std::io;

use ottla_base::env::disk::Disk;

use super::*;
use crate::log::flush_batch::FlushBatch;
use crate::log::segment::{FileKind, segment_path};

fn path(base: i64, kind: FileKind) -> std::path::PathBuf {
    segment_path(Path::new(DIR), Offset(base), kind)
}

/// Segments at 0, 2 and 4, of two batches each. A record's timestamp is its offset plus 10.
async fn three_segments(env: &MemoryEnv, config: &LogConfig) -> Log {
    let (mut log, _) = open(env, config, unclean(Offset(0))).await.unwrap();
    for offset in 0..6 {
        append(&mut log, &batch(1, 800, offset + 10));
        sync(&mut log).await;
    }
    assert_eq!(log.segments.range_of(Offset(3), log.end()), (Offset(2), Offset(4)));
    log
}

#[test]
fn the_first_flush_covers_the_file_with_the_topic_id() {
    run(async {
        let (mut log, _) = open(&memory(), &small(), unclean(Offset(0))).await.unwrap();
        for is_first in [true, false] {
            append(&mut log, &batch(1, 10, 0));
            let mut flush = FlushBatch::default();
            let end = log.begin_flush(&mut flush).unwrap();
            assert_eq!(flush.has_closed_file(), is_first);
            log.on_flushed(end);
        }
    });
}

#[test]
fn a_start_removes_an_unfinished_compaction() {
    run(async {
        let env = memory();
        let known = close(three_segments(&env, &small()).await).await;
        let before = env.disk().paths();
        for ending in ["log.cleaned", "index.swap", "timeindex.tmp"] {
            env.disk().put(&path(2, FileKind::Log).with_extension(ending), vec![1; 24]);
        }
        open(&env, &small(), known).await.unwrap();
        assert_eq!(env.disk().paths(), before);
    });
}

#[test]
fn a_segment_that_was_closed_after_the_checkpoint_gets_its_time_index_back() {
    run(async {
        let (env, index) = (memory(), path(2, FileKind::TimeIndex));
        drop(three_segments(&env, &small()).await);
        let written = env.disk().contents(&index);
        env.disk().put(&index, vec![]);
        open(&env, &small(), unclean(Offset(4))).await.unwrap();
        assert_eq!(env.disk().contents(&index), written);
    });
}

#[test]
fn indexes_that_found_no_room_at_the_start_are_written_by_the_next_checkpoint() {
    run(async {
        let (env, index) = (memory(), path(2, FileKind::Index));
        let known = close(three_segments(&env, &small()).await).await;
        let written = env.disk().contents(&index);
        env.disk().remove(&index).unwrap();
        env.disk().set_space(Some(0));
        let (mut log, _) = open(&env, &small(), known).await.unwrap();
        assert!(log.has_unwritten_indexes());
        env.disk().set_space(None);
        checkpoint(&mut log).await;
        assert_eq!(env.disk().contents(&index), written);
    });
}

#[test]
fn a_truncation_at_a_base_removes_that_segment_and_what_was_known_of_its_compaction() {
    run(async {
        let env = memory();
        let known = close(three_segments(&env, &small()).await).await;
        let known = CheckpointState { cleaned_end: Some(Offset(4)), ..known };
        let (mut log, _) = open(&env, &small(), known).await.unwrap();
        let cut = log.begin_truncate(Offset(2)).unwrap().unwrap().resolve().await.unwrap();
        log.truncate(cut, 0).unwrap();
        assert_eq!((log.segment_count(), log.cleaned_end()), (1, Some(Offset(2))));
    });
}

#[test]
fn a_close_on_a_full_disk_keeps_an_index_that_was_written() {
    run(async {
        let env = memory();
        let mut log = three_segments(&env, &small()).await;
        checkpoint(&mut log).await;
        append(&mut log, &batch(1, 10, 20));
        sync(&mut log).await;
        let closing = log.begin_close(true).unwrap().unwrap();
        finish(&mut log, closing).await;
        assert!(env.disk().contents(&path(4, FileKind::Index)).unwrap().starts_with(&[0, 0, 0, 1]));
    });
}

#[test]
fn a_checkpoint_does_not_miss_an_old_snapshot_that_is_gone_already() {
    run(async {
        let env = memory();
        let mut known = close(three_segments(&env, &small()).await).await;
        for is_last in [false, true] {
            let (mut log, _) = open(&env, &small(), known).await.unwrap();
            if is_last {
                env.disk().remove(&path(6, FileKind::Snapshot)).unwrap();
            }
            append(&mut log, &batch(1, 10, 20));
            known = close(log).await;
        }
        assert_eq!(known.recovery_point, Offset(8));
    });
}

#[test]
fn the_largest_timestamp_is_found_in_a_closed_segment() {
    run(async {
        let mut log = three_segments(&memory(), &small()).await;
        append(&mut log, &batch(1, 800, 1));
        assert_eq!(log.segment_count(), 4);
        let found = log.timestamp_lookup().largest_timestamp(log.end()).await.unwrap().unwrap();
        assert_eq!((found.offset, found.timestamp_ms), (Offset(5), 15));
    });
}

#[test]
fn an_epoch_without_records_does_not_come_back_after_older_ones_were_copied() {
    run(async {
        let env = memory();
        let mut log = three_segments(&env, &small()).await;
        let epoch = log.latest_epoch();
        log.begin_epoch(LeaderEpoch(42)).unwrap();
        let (mut log, _) = open(&env, &small(), close(log).await).await.unwrap();
        append(&mut log, &batch(1, 10, 20));
        let (log, _) = open(&env, &small(), close(log).await).await.unwrap();
        assert_eq!(log.latest_epoch(), epoch);
    });
}

#[test]
fn recovery_adds_no_index_entry_below_the_recovery_point() {
    run(async {
        let (env, config) = (memory(), LogConfig { index_interval_bytes: 300, ..small() });
        let (mut log, _) = open(&env, &config, CheckpointState::default()).await.unwrap();
        for (timestamp_ms, bytes) in (1..).zip([400, 10, 10, 10]) {
            append(&mut log, &batch(1, bytes, timestamp_ms));
        }
        sync(&mut log).await;
        checkpoint(&mut log).await;
        append(&mut log, &batch(1, 10, 5));
        let index_bytes = || env.disk().len(&Path::new(DIR).join("00000000000000000000.index"));
        assert_eq!(index_bytes().unwrap(), 8);
        let denser = LogConfig { index_interval_bytes: 1, ..config };
        open(&env, &denser, unclean(log.recovery_point())).await.unwrap();
        assert_eq!(index_bytes().unwrap(), 16, "one more, for the last batch");
    });
}

#[test]
fn the_snapshots_at_the_bases_of_segments_outlive_newer_ones() {
    run(async {
        let env = memory();
        let mut log = three_segments(&env, &small()).await;
        for _ in 0..2 {
            append(&mut log, &batch(1, 10, 20));
            sync(&mut log).await;
            checkpoint(&mut log).await;
        }
        assert!(env.disk().contents(&path(2, FileKind::Snapshot)).is_some());
    });
}

#[test]
fn a_truncation_outside_the_log_has_nothing_to_prepare() {
    run(async {
        let mut log = three_segments(&memory(), &small()).await;
        for (to, is_inside) in [(0, false), (1, true), (5, true), (6, false)] {
            assert_eq!(log.begin_truncate(Offset(to)).unwrap().is_some(), is_inside, "{to}");
        }
    });
}

#[test]
fn a_failed_roll_leaves_no_file_or_the_log_counts_as_failed() {
    run(async {
        for failures in [1, 2] {
            let env = memory();
            let mut log = three_segments(&env, &small()).await;
            let (end, mut failures_left) = (log.end(), failures);
            let path = segment_path(log.dir(), end, FileKind::Log);
            // As if the file was created, and the next call has failed.
            env.disk().put(&path, Vec::new());
            let failing = path.clone();
            env.disk().set_fault(move |path| {
                let fails = path == failing && failures_left > 0;
                failures_left -= i32::from(fails);
                fails.then_some(io::ErrorKind::Other)
            });
            log.roll(end, 0).unwrap_err();
            let is_left = env.disk().contents(&path).is_some();
            assert_eq!((is_left, log.is_failed()), (failures == 2, failures == 2));
            if is_left {
                assert!(log.begin_checkpoint().unwrap().is_none(), "its state is unknown");
            } else {
                append(&mut log, &batch(1, 10, 0));
                let mut flush = FlushBatch::default();
                log.begin_flush(&mut flush);
                assert!(flush.directories().contains(log.dir()), "the file must not come back");
            }
        }
    });
}

#[test]
fn a_log_that_begins_anew_forgets_its_snapshots_or_counts_as_failed() {
    run(async {
        for is_full in [false, true] {
            let env = memory();
            let mut log = three_segments(&env, &small()).await;
            env.disk().set_shortage(0, is_full.into());
            assert_eq!(log.truncate_fully_and_start_at(Offset(50), 0).is_err(), is_full);
            assert_eq!(log.is_failed(), is_full);
            assert!(is_full || log.pending_checkpoint.snapshots().is_empty());
        }
    });
}

#[test]
fn an_empty_segment_does_not_roll_although_its_index_has_no_room() {
    run(async {
        let config = LogConfig { segment_index_bytes: 4, ..small() };
        let (mut log, _) = open(&memory(), &config, unclean(Offset(0))).await.unwrap();
        let first = batch(1, 10, 0);
        assert!(!log.segments.active().should_roll(&first, 0, 0, &config, false));
        append(&mut log, &first);
        assert!(log.segments.active().should_roll(&first, 0, 0, &config, false));
    });
}

#[test]
fn a_checkpoint_of_many_logs_renames_no_file_that_is_not_durable() {
    let with_seed = async |seed| {
        let (env, config) = (memory(), Arc::new(small()));
        let mut checkpoints = vec![];
        for dir in ["/data/t-0", "/data/t-1", "/data/t-2"].map(Path::new) {
            let opened = Log::open(env.erased(), dir, ID, config.clone(), unclean(Offset(0)), 0);
            let mut log = opened.await.unwrap().log;
            append_at(&mut log, &batch(1, 10, 0), 3);
            sync(&mut log).await;
            checkpoints.extend(log.begin_checkpoint().unwrap());
        }
        env.disk().record_power_losses(seed);
        checkpoint::write_checkpoints(&env.erased(), Path::new("/data"), &mut checkpoints)
            .await
            .unwrap();
        let epochs = Path::new(DIR).join(checkpoint::LEADER_EPOCH_FILE);
        let whole = env.disk().contents(&epochs).unwrap();
        for lost in env.disk().power_losses() {
            assert!(lost.contents(&epochs).is_none_or(|found| found == whole));
        }
    };
    (1..40_u64).for_each(|seed| run(with_seed(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15))));
}

#[test]
fn records_of_an_older_epoch_after_the_recovery_point_end_the_log() {
    run(async {
        let env = memory();
        drop(three_segments(&env, &small()).await);
        // As after a truncation whose removals were lost: the first batch is of a later leader.
        let mut first = env.disk().contents(&path(0, FileKind::Log)).unwrap();
        first[12..16].copy_from_slice(&7_i32.to_be_bytes());
        env.disk().put(&path(0, FileKind::Log), first);
        let (log, report) = open(&env, &small(), unclean(Offset(0))).await.unwrap();
        assert_eq!((log.end(), report.deleted_segments), (Offset(1), vec![Offset(2), Offset(4)]));
    });
}

#[test]
fn the_largest_timestamp_may_be_0_and_in_a_closed_segment() {
    run(async {
        let (mut log, _) = open(&memory(), &small(), unclean(Offset(0))).await.unwrap();
        for timestamp_ms in [-1, -1, 0, 0, 0, 0] {
            append(&mut log, &batch(1, 800, timestamp_ms));
            sync(&mut log).await;
        }
        checkpoint(&mut log).await;
        let largest = log.timestamp_lookup().largest_timestamp(log.end()).await.unwrap();
        assert_eq!(largest.map(|it| (it.offset, it.timestamp_ms)), Some((Offset(2), 0)));
    });
}

#[test]
fn a_torn_entry_of_the_time_index_is_not_believed_after_a_crash() {
    run(async {
        let env = memory();
        let mut log = three_segments(&env, &small()).await;
        checkpoint(&mut log).await;
        let mut times = env.disk().contents(&path(4, FileKind::TimeIndex)).unwrap();
        times[..8].copy_from_slice(&999_i64.to_be_bytes());
        env.disk().put(&path(4, FileKind::TimeIndex), times);
        let (log, _) = open(&env, &small(), unclean(Offset(6))).await.unwrap();
        let largest = log.timestamp_lookup().largest_timestamp(log.end()).await.unwrap();
        assert_eq!(largest.map(|it| (it.offset, it.timestamp_ms)), Some((Offset(5), 15)));
    });
}

#[test]
fn only_the_segment_that_was_closed_after_the_checkpoint_gets_new_indexes() {
    run(async {
        let env = memory();
        checkpoint(&mut three_segments(&env, &small()).await).await;
        env.disk().put(&path(6, FileKind::Log), vec![]);
        let (_, report) = open(&env, &small(), unclean(Offset(6))).await.unwrap();
        let closed = report.rebuilt_indexes.iter().filter(|base| base.0 < 6);
        assert_eq!(closed.collect::<Vec<_>>(), [&Offset(4)]);
    });
}

#[test]
fn a_search_by_time_does_not_pass_over_a_missing_segment() {
    run(async {
        let env = memory();
        let known = close(three_segments(&env, &small()).await).await;
        env.disk().remove(&path(2, FileKind::Log)).unwrap();
        let (log, _) = open(&env, &small(), known).await.unwrap();
        let lookup = log.timestamp_lookup();
        for (timestamp_ms, found) in [(11, Some(Offset(1))), (12, None), (15, Some(Offset(5)))] {
            let result = lookup.at_or_after(timestamp_ms, log.end()).await;
            assert_eq!(result.ok().map(|it| it.unwrap().offset), found);
        }
    });
}

/// A log with enough records for its next checkpoint to write a snapshot of the producers.
async fn with_snapshot_due(env: &MemoryEnv) -> Log {
    let (mut log, _) = open(env, &LogConfig::default(), unclean(Offset(0))).await.unwrap();
    append_megabytes(&mut log).await;
    log
}

async fn append_megabytes(log: &mut Log) {
    for _ in 0..5 {
        let sequence = log.end().0 as i32;
        append(log, &numbered(Some((1, sequence)), 1, 1 << 20, 0));
    }
    sync(log).await;
}

#[test]
fn a_truncation_removes_the_snapshot_of_a_checkpoint_in_progress() {
    run(async {
        let env = memory();
        let mut log = with_snapshot_due(&env).await;
        let begun = log.begin_checkpoint().unwrap().unwrap();
        let cut = log.begin_truncate(Offset(3)).unwrap().unwrap().resolve().await.unwrap();
        log.truncate(cut, 0).unwrap();
        finish(&mut log, begun).await;
        assert_eq!(env.disk().contents(&path(5, FileKind::Snapshot)), None);
    });
}

#[test]
fn a_truncation_does_without_a_snapshot_that_a_checkpoint_has_removed() {
    run(async {
        let env = memory();
        let mut log = with_snapshot_due(&env).await;
        checkpoint(&mut log).await;
        append_megabytes(&mut log).await;
        checkpoint(&mut log).await;
        append_megabytes(&mut log).await;
        let truncation = log.begin_truncate(Offset(7)).unwrap().unwrap();
        checkpoint(&mut log).await;
        assert_eq!(env.disk().contents(&path(5, FileKind::Snapshot)), None, "it is obsolete");
        log.truncate(truncation.resolve().await.unwrap(), 0).unwrap();
        sync(&mut log).await;
        assert_eq!(append(&mut log, &numbered(Some((1, 6)), 1, 10, 0)).base, Offset(6), "a retry");
    });
}

#[test]
fn the_segments_after_a_new_start_are_removed_first_even_if_they_are_empty() {
    run(async {
        let env = memory();
        let (mut log, _) = open(&env, &small(), unclean(Offset(0))).await.unwrap();
        append(&mut log, &batch(1, 10, 0));
        log.roll(Offset(1), 0).unwrap();
        assert!(log.begin_truncate_segments_after(Offset(1)).unwrap().is_none());
        let later = log.begin_truncate_segments_after(Offset(0)).unwrap().unwrap();
        log.truncate(later.resolve().await.unwrap(), 0).unwrap();
        assert_eq!((log.segment_count(), log.end()), (1, Offset(1)));
        assert!(log.begin_truncate_segments_after(Offset(0)).unwrap().is_none());
    });
}

#[test]
fn a_start_after_a_crash_makes_a_truncation_durable() {
    run(async {
        let env = memory();
        let mut log = three_segments(&env, &small()).await;
        checkpoint(&mut log).await;
        let cut = log.begin_truncate(Offset(1)).unwrap().unwrap().resolve().await.unwrap();
        log.truncate(cut, 0).unwrap();
        let end = log.end();
        drop(log);
        open(&env, &small(), unclean(end)).await.unwrap();
        let (lost, first) = (env.disk().after_power_loss(|_| 0), path(0, FileKind::Log));
        assert_eq!(lost.contents(&first), env.disk().contents(&first));
        let logs = lost.paths().into_iter().filter(|it| it.extension() == first.extension());
        assert_eq!(logs.count(), 1);
    });
}

#[test]
fn a_start_completes_the_removal_of_uncommitted_records_unless_others_follow_them() {
    for (is_start_uncommitted, following, segments) in [(true, 0, 1), (true, 1, 3), (false, 0, 3)] {
        run(async {
            let env = memory();
            let end = three_segments(&env, &small()).await.end();
            let log_start = Offset(end.0 - following);
            let known = CheckpointState { log_start, is_start_uncommitted, ..unclean(Offset(0)) };
            let (log, _) = open(&env, &small(), known).await.unwrap();
            assert_eq!((log.start(), log.end(), log.segment_count()), (log_start, end, segments));
        });
    }
}

#[test]
fn a_log_that_a_start_begins_anew_is_durable() {
    run(async {
        let env = memory();
        let start = three_segments(&env, &small()).await.end().plus(5);
        let known = CheckpointState { log_start: start, ..unclean(Offset(0)) };
        open(&env, &small(), known).await.unwrap();
        let lost = env.with_disk(env.disk().after_power_loss(|_| 0));
        assert_eq!(open(&lost, &small(), unclean(start)).await.unwrap().0.start(), start);
    });
}

#[test]
fn after_a_crash_only_the_times_that_a_checkpoint_has_synced_are_kept() {
    run(async {
        let (env, times) = (memory(), path(0, FileKind::TimeIndex));
        let (mut log, _) = open(&env, &small(), unclean(Offset(0))).await.unwrap();
        for (bytes, timestamp_ms) in [(200, 10), (10, 11), (10, 12)] {
            append(&mut log, &batch(1, bytes, timestamp_ms));
        }
        sync(&mut log).await;
        checkpoint(&mut log).await;
        let synced = env.disk().contents(&times);
        log.segments.complete_index().unwrap();
        assert_ne!(env.disk().contents(&times), synced);

        let (log, _) = open(&env, &small(), unclean(Offset(3))).await.unwrap();
        assert_eq!(env.disk().contents(&times), synced);
        let latest = log.timestamp_lookup().largest_timestamp(Offset(3)).await.unwrap();
        assert_eq!(latest.unwrap().timestamp_ms, 12);
    });
}

#[test]
fn a_log_that_was_partly_emptied_is_not_opened() {
    run(async {
        let env = memory();
        let known = close(three_segments(&env, &small()).await).await;
        let second = path(2, FileKind::Log);
        let records = env.disk().contents(&second).unwrap();
        for _ in 0..2 {
            crate::log::deleted_files::empty_log(&env.erased(), Path::new(DIR)).await.unwrap();
            assert_eq!(env.disk().list(Path::new(DIR)).unwrap().len(), 2, "topic id and mark");
        }
        let lost = env.with_disk(env.disk().after_power_loss(|_| 0));
        lost.disk().put(&second, records);
        assert!(matches!(open(&lost, &small(), known).await, Err(OpenError::Deleted { .. })));
    });
}

#[test]
fn a_deleted_log_loses_only_the_files_whose_space_is_wanted() {
    run(async {
        let env = memory();
        let known = close(three_segments(&env, &small()).await).await;
        let first_len = env.disk().len(&path(0, FileKind::Log)).unwrap();

        let erased = env.erased();
        let freed =
            crate::log::deleted_files::free_space_of_log(&erased, Path::new(DIR), first_len);
        assert!(freed.await.unwrap() >= first_len);
        assert!(env.disk().contents(&path(2, FileKind::Log)).is_some());
        assert!(matches!(open(&env, &small(), known).await, Err(OpenError::Deleted { .. })));
    });
}

#[test]
fn checkpoints_write_a_large_producer_snapshot_only_after_many_more_bytes_of_records() {
    run(async {
        let env = memory();
        let (mut log, _) = open(&env, &LogConfig::default(), unclean(Offset(0))).await.unwrap();
        // Their snapshot has 920 kB, and their batches 1.4 MB.
        for producer in 0..20_000 {
            append(&mut log, &numbered(Some((producer, 0)), 1, 1, 5));
        }
        for (megabytes, snapshots) in [(5, 0), (2, 1), (5, 1)] {
            (0..megabytes).for_each(|_| _ = append(&mut log, &batch(1, 1_000_000, 5)));
            sync(&mut log).await;
            checkpoint(&mut log).await;
            assert_eq!(log.pending_checkpoint.snapshots().len(), snapshots);
        }
        assert_eq!(log.pending_checkpoint.snapshots(), [Offset(20_007)]);
    });
}

#[tokio::test]
async fn a_truncation_leaves_large_segments_to_the_background() {
    let env = memory();
    let config = LogConfig { segment_bytes: 2 << 20, ..small() };
    let (mut log, _) = open(&env, &config, unclean(Offset(0))).await.unwrap();
    for _ in 0..3 {
        append(&mut log, &batch(1, 1_200_000, 10));
        sync(&mut log).await;
    }
    let count = |env: &MemoryEnv, ending: &str| {
        env.disk().paths().iter().filter(|path| path.extension() == Some(ending.as_ref())).count()
    };

    let removals = env.disk().hold_removals().await;
    log.truncate_fully_and_start_at(Offset(50), 0).unwrap();
    sync(&mut log).await;
    assert_eq!((count(&env, "log"), count(&env, "deleted")), (1, 3));

    let crashed = env.with_disk(env.disk().copy());
    let (reopened, _) = open(&crashed, &config, unclean(Offset(0))).await.unwrap();
    assert_eq!((reopened.start(), reopened.end()), (Offset(50), Offset(50)));

    drop(removals);
    ottla_testkit::memory::settle().await;
    assert_eq!((count(&env, "deleted"), count(&crashed, "deleted")), (0, 0));
}
