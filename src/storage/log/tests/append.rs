use ottla_base::env::disk::Open;

use super::*;
use crate::log::append::AppendError;
use crate::log::epochs::StaleLeaderEpoch;
use crate::log::segment::{FileKind, segment_path};

#[test]
fn a_replicated_batch_above_segment_bytes_gets_a_segment_of_its_own() {
    run(async {
        let config = LogConfig { segment_bytes: 2000, ..LogConfig::default() };
        let (mut log, _) = open(&memory(), &config, unclean(Offset(0))).await.unwrap();
        let large = batch(1, 5000, 0);
        append(&mut log, &batch(1, 100, 0));
        sync(&mut log).await;

        log.append_as_leader(&large, LeaderEpoch(0), AppendOrigin::Replication, 0).unwrap();
        append(&mut log, &batch(1, 100, 0));
        assert_eq!(log.segment_count(), 3);
    });
}

#[test]
fn an_append_is_one_write() {
    run(async {
        let env = memory();
        let (mut log, _) = open(&env, &LogConfig::default(), unclean(Offset(0))).await.unwrap();
        append(&mut log, &batch(10, 1000, 5));
        let before = env.disk().writes();
        for _ in 0..100 {
            append(&mut log, &batch(10, 5000, 5));
        }
        assert_eq!(env.disk().writes() - before, 100, "index entries are held back");
    });
}

#[test]
fn a_retry_writes_nothing_and_answers_with_the_first_offsets() {
    run(async {
        let (mut log, _) = open(&memory(), &small(), unclean(Offset(0))).await.unwrap();
        append(&mut log, &batch(3, 30, 1));
        let sent = numbered(Some((1, 0)), 4, 100, 77);
        let first = append(&mut log, &sent);
        append(&mut log, &batch(3, 30, 1));
        let again = append(&mut log, &sent);
        assert_eq!((again.base, again.end, again.duplicate), (Offset(3), Offset(7), true));
        assert_eq!((first.base, first.max_timestamp_ms), (again.base, again.max_timestamp_ms));
        assert_eq!(log.end(), Offset(10));
    });
}

#[test]
fn a_full_disk_loses_nothing_and_recovers_when_space_returns() {
    run(async {
        let env = memory();
        let (mut log, _) = open(&env, &small(), unclean(Offset(0))).await.unwrap();
        for n in 0..40 {
            append(&mut log, &batch(2, 200, n));
        }
        let before = all(&log).await;
        for room in [0, 1, 60, 61, 100, 250] {
            env.disk().set_space(Some(room));
            let refused =
                log.append_as_leader(&batch(4, 400, 9), LeaderEpoch(0), AppendOrigin::Client, 0);
            assert!(matches!(refused, Err(AppendError::Io(_))), "{room} bytes are too few");
            assert_eq!(all(&log).await, before);
        }
        env.disk().set_space(None);
        append(&mut log, &batch(4, 400, 9));
        assert_eq!(all(&log).await.len(), before.len() + 1);
        let end = log.end();
        let known = close(log).await;
        let (log, report) = open(&env, &small(), known).await.unwrap();
        assert_eq!((log.end(), report.truncated_bytes), (end, 0));
    });
}

#[test]
fn segments_roll_by_size_by_time_and_before_an_index_is_full() {
    run(async {
        let config = LogConfig { segment_ms: 1000, ..small() };
        let (mut log, _) = open(&memory(), &config, unclean(Offset(0))).await.unwrap();
        append(&mut log, &batch(1, 100, 5000));
        append(&mut log, &batch(1, 1900, 7000));
        assert_eq!(log.segment_count(), 1, "its first name is not durable");
        let (mut log, _) = open(&memory(), &config, unclean(Offset(0))).await.unwrap();
        append(&mut log, &batch(1, 100, 5000));
        sync(&mut log).await;
        append(&mut log, &batch(1, 100, 6000));
        assert_eq!(log.segment_count(), 1, "a second is not more than a second");
        append(&mut log, &batch(1, 100, 6001));
        assert_eq!(log.segment_count(), 2);
        append(&mut log, &batch(1, 1700, 6001));
        assert_eq!(log.segment_count(), 2);
        append(&mut log, &batch(1, 100, 6001));
        assert_eq!(log.segment_count(), 3, "the segment would pass segment.bytes");
        let large =
            log.append_as_leader(&batch(1, 2000, 0), LeaderEpoch(0), AppendOrigin::Client, 0);
        assert!(matches!(large, Err(AppendError::BatchTooLarge { segment_bytes: 2000, .. })));

        let config = LogConfig { segment_bytes: 1 << 20, ..small() };
        let env = memory();
        let (mut log, _) = open(&env, &config, unclean(Offset(0))).await.unwrap();
        append(&mut log, &batch(1, 200, 0));
        sync(&mut log).await;
        while log.segment_count() == 1 {
            let next = batch(1, 200, log.end().0);
            append(&mut log, &next);
        }
        let closed = segment_path(Path::new(DIR), Offset(0), FileKind::TimeIndex);
        let bytes = env.disk().contents(&closed).unwrap().len();
        assert_eq!(bytes, 32 * 12, "a time index rolls one entry early, room for the closing one");
    });
}

#[test]
fn a_follower_keeps_batches_as_they_are_and_writes_them_at_once() {
    run(async {
        let env = memory();
        let (mut leader, _) = open(&env, &small(), unclean(Offset(0))).await.unwrap();
        for n in 0..20 {
            append_at(&mut leader, &batch(3, 100, n), n as i32 / 7);
        }
        let batches = all(&leader).await;

        let other = memory();
        let config = LogConfig { segment_bytes: 1 << 20, ..small() };
        let (mut follower, _) = open(&other, &config, unclean(Offset(0))).await.unwrap();
        let before = other.disk().writes();
        follower.append_as_follower(&batches, LeaderEpoch(i32::MAX), 0).unwrap();
        assert_eq!(other.disk().writes() - before, 1);
        assert_eq!(all(&follower).await, batches);
        assert_eq!(follower.epochs(), leader.epochs());

        let again = follower.append_as_follower(&batches[3..4], LeaderEpoch(i32::MAX), 0);
        assert!(matches!(again, Err(AppendError::OutOfOrder { .. })));
        assert_eq!(follower.end(), leader.end());
    });
}

#[test]
fn epochs_never_go_back_along_a_log() {
    run(async {
        let (mut log, _) = open(&memory(), &small(), unclean(Offset(0))).await.unwrap();
        append_at(&mut log, &batch(1, 100, 0), 4);
        let older = StaleLeaderEpoch { epoch: LeaderEpoch(3), latest: LeaderEpoch(4) };
        assert_eq!(log.begin_epoch(LeaderEpoch(3)), Err(older));
        let led = log.append_as_leader(&batch(1, 100, 0), LeaderEpoch(3), AppendOrigin::Client, 0);
        assert!(matches!(led, Err(AppendError::StaleEpoch(it)) if it == older));
        let of = |epoch, at| batch(1, 100, 0).at_offset(Offset(at), LeaderEpoch(epoch));
        let follow = |log: &mut Log, batches: &[Batch]| {
            log.append_as_follower(batches, LeaderEpoch(6), 0).unwrap_err()
        };
        assert!(matches!(follow(&mut log, &[of(3, 1)]), AppendError::StaleEpoch(_)));
        assert!(matches!(follow(&mut log, &[of(7, 1)]), AppendError::UnknownEpoch { .. }));
        let refused = follow(&mut log, &[of(6, 1), of(5, 2)]);
        assert!(matches!(refused, AppendError::StaleEpoch(_)));
        assert_eq!(log.end(), Offset(2), "what came before it is kept");
    });
}

#[test]
fn closed_segments_that_do_not_reach_the_next_are_told() {
    run(async {
        let env = memory();
        let (mut log, _) = open(&env, &small(), unclean(Offset(0))).await.unwrap();
        for n in 0..60 {
            append(&mut log, &batch(3, 100, n));
            sync(&mut log).await;
        }
        let bases: Vec<Offset> = log.segments.bases().collect();
        assert!(bases.len() > 3, "{bases:?}");
        let known = close(log).await;
        let of = |base| segment_path(Path::new(DIR), base, FileKind::Log);
        let batch_bytes = u64::from(batch(3, 100, 0).size_bytes());
        let first = env.disk().open(&of(bases[0]), Open::Existing).unwrap();
        first.set_len(2 * batch_bytes).unwrap();
        env.disk().remove(&of(bases[2])).unwrap();
        for compacted in [true, false] {
            let cleaned_end = compacted.then_some(Offset(0));
            let known = CheckpointState { cleaned_end, ..known };
            let (mut log, _) = open(&env, &small(), known).await.unwrap();
            let measured = log.begin_measure().unwrap().execute().await.unwrap();
            let damaged: Vec<Offset> =
                log.on_measured(measured).into_iter().map(|(base, _)| base).collect();
            assert_eq!(damaged, [bases[0], bases[2]]);
            assert!(log.begin_measure().is_none(), "it is looked at once");
        }
    });
}

#[test]
fn a_batch_changed_on_its_way_is_refused_by_a_follower() {
    run(async {
        let (mut log, _) = open(&memory(), &small(), unclean(Offset(0))).await.unwrap();
        let good = batch(2, 100, 3).at_offset(Offset(0), LeaderEpoch(0));
        let mut bytes = batch(2, 100, 3).at_offset(Offset(2), LeaderEpoch(0)).to_bytes().to_vec();
        *bytes.last_mut().unwrap() ^= 1;
        let bad = Batch::parse(&bytes.into()).unwrap();
        let refused = log.append_as_follower(&[good.clone(), bad], LeaderEpoch(i32::MAX), 0);
        assert!(matches!(refused, Err(AppendError::Batch(_))));
        assert_eq!(all(&log).await, [good], "what came before it is kept");
    });
}

#[test]
fn only_what_was_written_before_a_sync_began_is_durable() {
    run(async {
        let (mut log, _) = open(&memory(), &small(), unclean(Offset(0))).await.unwrap();
        append(&mut log, &batch(2, 100, 0));
        let mut round = FlushBatch::default();
        let end = log.begin_flush(&mut round).unwrap();
        append(&mut log, &batch(5, 100, 0));
        round.sync(log.env().disk(), log.dir()).await.unwrap();
        assert_eq!(log.on_flushed(end), Offset(2));
        assert!(log.is_dirty());
        sync(&mut log).await;
        assert_eq!(log.durable_end(), Offset(7));
        let mut idle = FlushBatch::default();
        assert_eq!(log.begin_flush(&mut idle), None);
    });
}

#[test]
fn reads_near_the_end_need_neither_index_nor_file() {
    run(async {
        let config = LogConfig { index_interval_bytes: 150, ..LogConfig::default() };
        let (mut log, _) = open(&memory(), &config, unclean(Offset(0))).await.unwrap();
        for n in 0..5 {
            append(&mut log, &batch(3, 100, n));
        }
        let memory_knows = |log: &Log, from, limit, bytes_max| {
            let wanted = ReadRequest {
                from,
                limit,
                bytes_max,
                at_least_one: true,
                include_aborted_txns: true,
            };
            log.read(&wanted).unwrap().ready().ok().map(|slice| slice.len)
        };
        assert!(memory_knows(&log, Offset(4), Offset(15), 1).is_some());
        sync(&mut log).await;
        let durable = log.durable_end();
        // Many more than are remembered one by one, while the sync is under way.
        for n in 0..300 {
            append(&mut log, &batch(1, 10, n));
        }
        assert_eq!(memory_knows(&log, Offset(0), durable, 1 << 20), Some(5 * 181));
        assert_eq!(memory_knows(&log, Offset(3), durable, 1 << 20), None);
        assert_eq!(read(&log, Offset(4), 100).await.len(), 304);
    });
}

#[test]
fn a_first_batch_comes_whole_or_not_at_all() {
    run(async {
        let (mut log, _) = open(&memory(), &small(), unclean(Offset(0))).await.unwrap();
        append(&mut log, &batch(3, 100, 0));
        append(&mut log, &batch(3, 100, 0));
        let served = async |bytes_max, at_least_one| {
            let (from, limit) = (Offset(0), Offset(6));
            let wanted =
                ReadRequest { from, limit, bytes_max, at_least_one, include_aborted_txns: false };
            log.read(&wanted).unwrap().resolve().await.unwrap().len
        };
        let whole = served(1, true).await;
        assert!(whole > 100);
        assert_eq!(served(whole - 1, false).await, 0);
        assert_eq!(served(whole, false).await, whole);
        assert_eq!(served(whole + 1, false).await, whole + 1, "the last one may be cut off");
    });
}

#[test]
fn an_idle_log_is_small() {
    let bytes = size_of::<Log>();
    assert!(bytes <= 730, "{bytes} bytes, and a broker has 100,000 of them");
}

#[test]
fn a_trim_of_all_records_ends_only_a_segment_that_is_worth_freeing() {
    run(async {
        let config = LogConfig::default();
        let (mut log, _) = open(&memory(), &config, unclean(Offset(0))).await.unwrap();
        let mut append_and_trim = async |bytes| {
            append(&mut log, &batch(1, bytes, 0));
            sync(&mut log).await;
            log.raise_start(log.end());
            log.segment_count()
        };

        for _ in 0..20 {
            assert_eq!(append_and_trim(100).await, 1);
        }
        let large = ottla_base::limits::bound::Bound::TrimmedSegmentBytes.in_production();
        assert_eq!(append_and_trim(large).await, 1);
        assert_eq!(append_and_trim(100).await, 2);
        assert_eq!(append_and_trim(100).await, 2);
    });
}

#[test]
fn neither_a_timestamp_nor_a_clock_that_was_ahead_keeps_a_segment_open() {
    run(async {
        let config = LogConfig { segment_ms: 1000, ..small() };
        let (mut log, _) = open(&memory(), &config, unclean(Offset(0))).await.unwrap();
        let mut segments_after = async |timestamp_ms, now_ms| {
            let batch = batch(1, 10, timestamp_ms);
            log.append_as_leader(&batch, LeaderEpoch(0), AppendOrigin::Client, now_ms).unwrap();
            sync(&mut log).await;
            log.segment_count()
        };

        let future_ms = 1 << 40;
        assert_eq!(segments_after(future_ms, 5000).await, 1);
        assert_eq!(segments_after(6000, 6000).await, 1, "the time counts from the first batch");
        assert_eq!(segments_after(6001, 6001).await, 2);
        assert_eq!(segments_after(future_ms, future_ms).await, 3);
        assert_eq!(segments_after(6002, 6002).await, 4);
        assert_eq!(segments_after(6003, 6003).await, 4);
    });
}

#[test]
fn a_producer_expires_by_the_time_since_its_append_also_across_restarts() {
    run(async {
        let (env, config) = (memory(), LogConfig { producer_id_expiration_ms: 100, ..small() });
        let start = async |known, now_ms| {
            let config = Arc::new(config.clone());
            Log::open(env.erased(), Path::new(DIR), ID, config, known, now_ms).await.unwrap().log
        };
        let old = numbered(Some((1, 0)), 1, 10, 0);

        let mut log = start(unclean(Offset(0)), 9000).await;
        append(&mut log, &old);
        for elapsed_ms in [500, 40] {
            log.expire_producers(std::time::Duration::from_millis(elapsed_ms));
        }
        let known = close(log).await;
        env.disk().set_modified_ms(9040);

        assert!(append(&mut start(known, 9099).await, &old).duplicate);
        assert!(start(known, 9100).await.producers().get(ProducerId(1)).is_none());
    });
}
