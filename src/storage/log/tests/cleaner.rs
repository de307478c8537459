use std::collections::{BTreeMap, BTreeSet};

use ottla_protocol::records::control::ControlType;
use proptest::prelude::*;

use super::*;
use crate::log::cleaner::cleaning::LogCleaning;
use crate::log::cleaner::replacement::SegmentReplacement;
use crate::log::cleaner::throttle::Throttle;
use crate::log::cleaner::{CleanError, CleanerOptions};
use crate::log::segment::{
    FILE_KINDS, FileKind, cleaned_segment_path, segment_path, swap_segment_path,
};
use crate::log::write_error::WriteError;

const OPTIONS: CleanerOptions = CleanerOptions {
    dedupe_bytes: 1 << 20,
    load_factor: 0.9,
    io_bytes: 500,
    delete_retention_ms: RETENTION_MS,
    keeps_tombstones: false,
};
const RETENTION_MS: i64 = 100;

fn compacted() -> LogConfig {
    LogConfig { cleanup_compact: true, cleanup_delete: false, ..small() }
}

/// Several old segments fit in a new one.
fn merging() -> Arc<LogConfig> {
    Arc::new(LogConfig { segment_bytes: 3500, segment_index_bytes: 4000, ..compacted() })
}

type Pair = (u8, Option<u8>);

/// Records with values of 100 bytes. Transactional with a producer.
fn pairs(records: &[Pair], producer: Option<i64>) -> Batch {
    let producer =
        producer.map(|id| build::Producer { id: ProducerId(id), epoch: 0, base_sequence: 0 });
    let transactional = producer.is_some();
    let options = BatchOptions { producer, transactional, ..BatchOptions::default() };
    let mut batch = BatchBuilder::new(options);
    for &(key, value) in records {
        let key = Some(Bytes::from(vec![key]));
        let value = value.map(|value| Bytes::from(vec![value; 100]));
        batch.push(NewRecord { timestamp_ms: 5, key, value, headers: vec![] });
    }
    batch.build_batch()
}

fn marker(producer: i64, commits: bool) -> Batch {
    let producer = build::Producer { id: ProducerId(producer), epoch: 0, base_sequence: -1 };
    let mut batch = BatchBuilder::new(BatchOptions {
        producer: Some(producer),
        transactional: true,
        control: true,
        ..BatchOptions::default()
    });
    let kind = if commits { ControlType::Commit } else { ControlType::Abort };
    batch.push_control(kind, 5, Bytes::from_static(&[0, 0, 0, 0, 0, 1]));
    batch.build_batch()
}

/// A log, and what was written to it.
struct Written {
    log: Log,
    /// By offset, with the producer of a transaction that is not over.
    records: BTreeMap<i64, (Pair, Option<i64>)>,
}

impl Written {
    async fn new(env: &MemoryEnv) -> Written {
        let (log, _) = open(env, &compacted(), unclean(Offset(0))).await.unwrap();
        Written { log, records: BTreeMap::new() }
    }

    async fn append(&mut self, records: &[Pair], producer: Option<i64>) {
        let base = self.write(&pairs(records, producer)).await;
        let records = records.iter().enumerate();
        self.records.extend(records.map(|(n, pair)| (base + n as i64, (*pair, producer))));
    }

    async fn end(&mut self, producer: i64, commits: bool) {
        self.write(&marker(producer, commits)).await;
        let is_its = |of: &Option<i64>| *of == Some(producer);
        self.records.retain(|_, (_, of)| commits || !is_its(of));
        self.records.values_mut().filter(|(_, of)| is_its(of)).for_each(|(_, of)| *of = None);
    }

    async fn write(&mut self, batch: &Batch) -> i64 {
        let origin = AppendOrigin::Replication;
        let appended = self.log.append_as_leader(batch, LeaderEpoch(0), origin, 0).unwrap();
        sync(&mut self.log).await;
        appended.base.0
    }

    /// Some segments with overwritten keys, tombstones, and both kinds of transactions.
    async fn fill(&mut self) {
        for n in 0..30u8 {
            self.append(&[(n % 7, Some(n)), (n % 3, (n % 4 > 0).then_some(n))], None).await;
            if n % 5 == 0 {
                self.append(&[(n % 4, Some(100 + n))], Some(n.into())).await;
                self.append(&[(9, Some(n))], None).await;
                self.end(n.into(), n % 2 == 0).await;
            }
        }
        assert!(self.log.segment_count() > 4);
        checkpoint(&mut self.log).await;
    }

    /// What a consumer must read from `from` on: the last value of each key.
    fn expected(&self, from: i64) -> BTreeMap<u8, u8> {
        let stable_end = self.log.last_stable_offset(self.log.end()).0;
        let mut latest = BTreeMap::new();
        for ((key, value), producer) in
            self.records.range(from.min(stable_end)..stable_end).map(|(_, it)| *it)
        {
            assert_eq!(producer, None, "what is stable is decided");
            latest.insert(key, value);
        }
        latest.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
    }

    async fn check(&self, log: &Log) {
        assert_eq!(log.end(), self.log.end());
        for from in log.start().0..=log.end().0 {
            assert_eq!(latest(log, Offset(from)).await, self.expected(from), "from {from}");
        }
    }
}

/// Reads as a read_committed consumer does.
async fn latest(log: &Log, from: Offset) -> BTreeMap<u8, u8> {
    let (mut next, limit) = (from, log.last_stable_offset(log.end()));
    let mut latest = BTreeMap::new();
    while next < limit {
        let wanted = ReadRequest {
            from: next,
            limit,
            bytes_max: 700,
            at_least_one: true,
            include_aborted_txns: true,
        };
        let slice = log.read(&wanted).unwrap().resolve().await.unwrap();
        let Some(file) = slice.file else { break };
        let mut bytes = file.read_at(slice.at, slice.len).await.unwrap();
        let (mut aborted, mut skipped) = (slice.aborted_txns, BTreeSet::new());
        while let Ok(Some(batch)) = Batch::split(&mut bytes) {
            batch.verify_crc().unwrap();
            next = batch.next_offset();
            let begun = aborted.extract_if(.., |txn| txn.first <= batch.last_offset());
            skipped.extend(begun.map(|txn| txn.producer));
            let producer = batch.producer_id().filter(|_| batch.is_transactional());
            if batch.is_control() {
                producer.map(|producer| skipped.remove(&producer));
                continue;
            }
            if producer.is_some_and(|producer| skipped.contains(&producer)) {
                continue;
            }
            for record in batch.records(1 << 20).map(Result::unwrap) {
                if batch.offset_of(&record) >= from {
                    let (key, value) = (record.key.unwrap()[0], record.value);
                    latest.insert(key, value.map(|value| value[0]));
                }
            }
        }
    }
    latest.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
}

async fn begin_cleaning(log: &mut Log, now_ms: i64) -> Result<Option<LogCleaning>, CleanError> {
    if let Some(measuring) = log.begin_measure() {
        let measured = measuring.execute().await?;
        assert!(log.on_measured(measured).is_empty());
    }
    let stable_end = log.last_stable_offset(log.end());
    let Some(range) = log.cleanable(stable_end, None) else { return Ok(None) };
    log.allow_gaps();
    log.set_config(merging());
    let throttle = Throttle::new(log.env(), f64::MAX, Arc::new(|| true));
    let cleaning = log.begin_cleaning(range, OPTIONS, throttle, now_ms);
    log.set_config(Arc::new(compacted()));
    Ok(Some(cleaning))
}

async fn clean(log: &mut Log, now_ms: i64) -> Result<(), CleanError> {
    let Some(mut cleaning) = begin_cleaning(log, now_ms).await? else { return Ok(()) };
    while let Some(segment) = cleaning.next_segment().await? {
        assert!(log.can_replace(&cleaning, &segment));
        segment.prepare().await?;
        while let Err(error) = segment.publish().await {
            assert!(matches!(error, WriteError::DiskFull(_)), "{error}");
        }
        log.on_replaced(&segment);
        segment.remove_old().await;
    }
    log.on_cleaned(&cleaning);
    Ok(())
}

/// The checkpoint entries of a broker that cleans this log.
fn known(log: &Log) -> CheckpointState {
    let cleaned_end = Some(log.cleaned_end().unwrap_or(log.start()));
    CheckpointState { cleaned_end, ..unclean(log.recovery_point()) }
}

#[test]
fn a_cleaned_log_is_smaller_and_says_the_same() {
    run(async {
        let env = memory();
        let mut written = Written::new(&env).await;
        written.fill().await;
        let (size, segments) = (written.log.size_bytes(), written.log.segment_count());
        clean(&mut written.log, 0).await.unwrap();
        assert!(written.log.size_bytes() < size / 2, "{} of {size}", written.log.size_bytes());
        assert!(written.log.segment_count() < segments);
        assert!(!written.log.has_dirty_segments());
        written.check(&written.log).await;
        let left = env.disk().paths();
        let is_leftover = |path: &std::path::PathBuf| {
            path.extension()
                .is_some_and(|it| ["cleaned", "swap", "deleted"].iter().any(|e| it == *e))
        };
        assert!(!left.iter().any(is_leftover), "{left:?}");
        let (again, _) = open(&env, &compacted(), known(&written.log)).await.unwrap();
        written.check(&again).await;
        let last = |log: &Log| -> Vec<_> {
            let producers = log.producers().iter();
            producers
                .map(|(id, it)| (id, it.last().copied(), it.current_txn_first_offset()))
                .collect()
        };
        assert_eq!(last(&again), last(&written.log));
    });
}

#[test]
fn the_power_may_go_at_any_moment_of_a_cleaning_and_of_the_start_after_it() {
    run(async {
        for seed in 1..4 {
            let env = memory();
            let mut written = Written::new(&env).await;
            written.fill().await;
            let known = known(&written.log);
            env.disk().record_power_losses(seed);
            clean(&mut written.log, 0).await.unwrap();
            let losses = env.disk().power_losses();
            assert!(losses.len() > 7, "{}", losses.len());
            for lost in losses {
                let env = env.with_disk(lost);
                env.disk().record_power_losses(seed);
                let (mut log, report) = open(&env, &compacted(), known).await.unwrap();
                assert_eq!(report.truncated_bytes, 0);
                assert_eq!(report.rebuilt_indexes, [], "a segment keeps its indexes");
                written.check(&log).await;
                clean(&mut log, 0).await.unwrap();
                written.check(&log).await;
                for lost in env.disk().power_losses() {
                    let env = env.with_disk(lost);
                    let (log, _) = open(&env, &compacted(), known).await.unwrap();
                    assert_eq!(latest(&log, Offset(0)).await, written.expected(0));
                }
            }
        }
    });
}

#[test]
fn a_start_does_not_rely_on_swap_files_whose_names_are_not_durable() {
    run(async {
        for seed in (1..40).step_by(2) {
            let env = memory();
            let mut written = Written::new(&env).await;
            written.fill().await;
            let known = known(&written.log);
            let mut cleaning = begin_cleaning(&mut written.log, 0).await.unwrap().unwrap();
            let base = cleaning.next_segment().await.unwrap().unwrap().segment().base;
            // The process ends before it syncs these names.
            for kind in FILE_KINDS {
                let from = cleaned_segment_path(Path::new(DIR), base, kind);
                let _ = env.disk().rename(&from, &swap_segment_path(Path::new(DIR), base, kind));
            }
            env.disk().record_power_losses(seed);
            open(&env, &compacted(), known).await.unwrap();
            for lost in env.disk().power_losses() {
                let (log, _) = open(&env.with_disk(lost), &compacted(), known).await.unwrap();
                written.check(&log).await;
            }
        }
    });
}

#[test]
fn a_file_that_an_earlier_cleaning_could_not_remove_costs_no_segment_after_a_power_loss() {
    run(async {
        let env = memory();
        let mut written = Written::new(&env).await;
        written.fill().await;
        let known = known(&written.log);
        let leftover = cleaned_segment_path(Path::new(DIR), Offset(0), FileKind::Snapshot);
        env.disk().put(&leftover, vec![]);
        env.disk().record_power_losses(1);
        clean(&mut written.log, 0).await.unwrap();
        for lost in env.disk().power_losses() {
            let (log, _) = open(&env.with_disk(lost), &compacted(), known).await.unwrap();
            written.check(&log).await;
        }
    });
}

#[test]
fn a_copy_that_cannot_be_removed_is_a_failure_of_the_disk() {
    run(async {
        let env = memory();
        let mut written = Written::new(&env).await;
        written.fill().await;
        // The first index finds no space, and the removal of what was written fails.
        let mut errors = [std::io::ErrorKind::StorageFull, std::io::ErrorKind::Other].into_iter();
        let index = cleaned_segment_path(Path::new(DIR), Offset(0), FileKind::Index);
        env.disk().set_fault(move |path| if path == index { errors.next() } else { None });
        let cleaned = clean(&mut written.log, 0).await;
        assert!(matches!(cleaned, Err(CleanError::Write(WriteError::Failed(_)))), "{cleaned:?}");
        written.check(&written.log).await;
    });
}

#[test]
fn a_full_disk_ends_a_cleaning_and_takes_nothing() {
    run(async {
        for calls in (0..).step_by(3) {
            let env = memory();
            let mut written = Written::new(&env).await;
            written.fill().await;
            env.disk().set_shortage(calls, 1);
            match clean(&mut written.log, 0).await {
                Err(CleanError::Write(WriteError::DiskFull(_))) | Ok(()) => {}
                Err(error) => panic!("{error}"),
            }
            let was_short = env.disk().failing() == 0;
            env.disk().set_shortage(0, 0);
            written.check(&written.log).await;
            clean(&mut written.log, 0).await.unwrap();
            written.check(&written.log).await;
            if !was_short {
                break;
            }
        }
    });
}

#[test]
fn what_changed_meanwhile_is_not_replaced() {
    run(async {
        let env = memory();
        let mut written = Written::new(&env).await;
        written.fill().await;
        let log = &mut written.log;
        log.allow_gaps();
        let range = log.cleanable(log.end(), None).unwrap();
        let throttle = || Throttle::new(log.env(), f64::MAX, Arc::new(|| true));
        let mut cleaning = log.begin_cleaning(range, OPTIONS, throttle(), 0);
        let first = cleaning.next_segment().await.unwrap().unwrap();
        assert!(log.can_replace(&cleaning, &first));
        log.raise_start(log.segment_of(Offset(0)).1);
        let deletion = log.begin_delete_old_segments(log.end(), 0).unwrap().unwrap();
        deletion.rename_files().await.unwrap();
        log.on_segments_deleted(&deletion);
        assert!(!log.can_replace(&cleaning, &first), "retention deleted one of them");
        first.discard().await.unwrap();

        let throttle = Throttle::new(log.env(), f64::MAX, Arc::new(|| true));
        let mut cleaning = log.begin_cleaning(range, OPTIONS, throttle, 0);
        let first = cleaning.next_segment().await.unwrap().unwrap();
        let cut = log.begin_truncate(Offset(log.end().0 - 1)).unwrap().unwrap();
        log.truncate(cut.resolve().await.unwrap(), 0).unwrap();
        assert!(!log.can_replace(&cleaning, &first), "the log was truncated");
        first.discard().await.unwrap();
    });
}

#[test]
fn who_reads_an_old_segment_goes_on() {
    run(async {
        let env = memory();
        let mut written = Written::new(&env).await;
        written.fill().await;
        let log = &mut written.log;
        let (_, second) = log.segment_of(Offset(0));
        let wanted = ReadRequest {
            from: second,
            limit: log.end(),
            bytes_max: 1 << 20,
            at_least_one: true,
            include_aborted_txns: false,
        };
        let (plan, begun) = (log.read(&wanted).unwrap(), log.read(&wanted).unwrap());
        let held = begun.resolve().await.unwrap();
        let before = held.file.as_ref().unwrap().read_at(held.at, held.len).await.unwrap();
        log.allow_gaps();
        log.set_config(merging());
        let range = log.cleanable(log.end(), None).unwrap();
        let throttle = Throttle::new(log.env(), f64::MAX, Arc::new(|| true));
        let mut cleaning = log.begin_cleaning(range, OPTIONS, throttle, 0);
        let segment = cleaning.next_segment().await.unwrap().unwrap();
        assert!(segment.old().contains(&second));
        segment.prepare().await.unwrap();
        segment.publish().await.unwrap();
        let late = plan.resolve().await.unwrap();
        assert_eq!(late.file.unwrap().read_at(late.at, late.len).await.unwrap(), before);
        assert_eq!(held.file.unwrap().read_at(held.at, held.len).await.unwrap(), before);
    });
}

#[test]
fn a_rotten_batch_ends_the_cleaning_and_stays_as_it_is() {
    run(async {
        let env = memory();
        let mut written = Written::new(&env).await;
        written.fill().await;
        let first = segment_path(Path::new(DIR), Offset(0), FileKind::Log);
        let mut rotten = env.disk().contents(&first).unwrap();
        *rotten.last_mut().unwrap() ^= 1;
        env.disk().put(&first, rotten.clone());
        let cleaned = clean(&mut written.log, 0).await;
        assert!(matches!(cleaned, Err(CleanError::Unreadable(_))), "{cleaned:?}");
        assert!(env.disk().contents(&first).unwrap() == rotten);
    });
}

#[derive(Clone, Debug)]
enum Step {
    Append(Vec<Pair>),
    /// In a transaction of this producer.
    AppendTo(u8, Vec<Pair>),
    End(u8, bool),
    /// Cleans the log after this much time.
    Clean(u8),
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    let records = || proptest::collection::vec((0..5u8, any::<Option<u8>>()), 1..5);
    prop_oneof![
        8 => records().prop_map(Step::Append),
        3 => (0..3u8, records()).prop_map(|(producer, records)| Step::AppendTo(producer, records)),
        3 => (0..3u8, any::<bool>()).prop_map(|(producer, commits)| Step::End(producer, commits)),
        3 => any::<u8>().prop_map(Step::Clean),
        1 => Just(Step::Restart),
    ]
}

async fn says_the_same(steps: Vec<Step>) {
    let env = memory();
    let mut written = Written::new(&env).await;
    let mut now_ms = 0;
    for step in steps {
        match step {
            Step::Append(records) => written.append(&records, None).await,
            Step::AppendTo(producer, records) => {
                written.append(&records, Some(producer.into())).await;
            }
            Step::End(producer, commits) => written.end(producer.into(), commits).await,
            Step::Clean(later_ms) => {
                now_ms += i64::from(later_ms);
                checkpoint(&mut written.log).await;
                clean(&mut written.log, now_ms).await.unwrap();
                written.check(&written.log).await;
            }
            Step::Restart => {
                checkpoint(&mut written.log).await;
                let stable_end = written.log.last_stable_offset(written.log.end());
                let known = known(&written.log);
                written.log = open(&env, &compacted(), known).await.unwrap().0;
                assert_eq!(written.log.last_stable_offset(written.log.end()), stable_end);
            }
        }
    }
    written.check(&written.log).await;
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 50, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn whoever_reads_a_cleaned_log_from_any_offset_learns_what_the_whole_log_says(
        steps in proptest::collection::vec(step(), 0..60),
    ) {
        run(says_the_same(steps));
    }
}

#[test]
fn recovery_keeps_the_gaps_of_the_leader_and_ends_the_log_where_a_segment_was_lost() {
    run(async {
        let env = memory();
        let (mut log, _) = open(&env, &compacted(), unclean(Offset(0))).await.unwrap();
        // Each fills a segment.
        for base in [0, 10, 20, 1 << 40] {
            let (base_offset, leader_epoch) = (Offset(base), LeaderEpoch(0));
            let mut batch = BatchBuilder::new(BatchOptions {
                base_offset,
                leader_epoch,
                ..BatchOptions::default()
            });
            batch.push(NewRecord { value: Some(vec![0; 1500].into()), ..NewRecord::default() });
            log.append_as_follower(&[batch.build_batch()], leader_epoch, 0).unwrap();
            sync(&mut log).await;
        }
        drop(log);
        let end = async || open(&env, &compacted(), unclean(Offset(0))).await.unwrap().0.end();
        assert_eq!(end().await, Offset((1 << 40) + 1));
        env.disk().remove(&segment_path(Path::new(DIR), Offset(1), FileKind::Log)).unwrap();
        assert_eq!(end().await, Offset(1));
    });
}

#[test]
fn a_power_loss_after_a_cleaning_up_to_the_recovery_point_keeps_the_producers() {
    run(async {
        let env = memory();
        let (mut log, _) = open(&env, &compacted(), unclean(Offset(0))).await.unwrap();
        for sequence in 0..3 {
            append(&mut log, &numbered(Some((1, sequence)), 1, 100, 0));
        }
        sync(&mut log).await;
        checkpoint(&mut log).await;

        log.roll(log.end(), 0).unwrap();
        clean(&mut log, 0).await.unwrap();
        assert_eq!(all(&log).await.len(), 1);

        let path = segment_path(Path::new(DIR), Offset(3), FileKind::Snapshot);
        let snapshot = crate::log::producer_snapshot::encode(log.producers());
        assert_eq!(env.disk().after_power_loss(|_| 0).contents(&path), Some(snapshot.to_vec()));
    });
}

#[test]
fn a_crash_after_a_truncation_to_the_cleaned_batches_keeps_their_producers() {
    run(async {
        let env = memory();
        let (mut log, _) = open(&env, &compacted(), unclean(Offset(0))).await.unwrap();
        // Compaction removes these records, because they have no keys.
        for sequence in 0..3 {
            append(&mut log, &numbered(Some((1, sequence)), 1, 100, 0));
        }
        let producers = log.producers().clone();

        sync(&mut log).await;
        log.roll(log.end(), 0).unwrap();
        append(&mut log, &batch(1, 10, 0));
        sync(&mut log).await;
        checkpoint(&mut log).await;
        clean(&mut log, 0).await.unwrap();
        assert_eq!(all(&log).await.len(), 2);

        let cut = log.begin_truncate(Offset(3)).unwrap().unwrap().resolve().await.unwrap();
        log.truncate(cut, 0).unwrap();
        sync(&mut log).await;

        let crashed = CheckpointState { cleaned_end: log.cleaned_end(), ..unclean(Offset(2)) };
        let (opened, _) = open(&env, &compacted(), crashed).await.unwrap();
        assert!(opened.producers().iter().eq(producers.iter()));
    });
}

/// Replaces all closed segments of `log` by the batches of `source`.
async fn recopy(log: &mut Log, source: &Log) {
    let mut copy = log.begin_recopy(log.start()..log.end(), Default::default(), 0).unwrap();
    while let Some(missing) = copy.missing() {
        let mut verifier = source.verifier(missing.start).unwrap();
        let excerpt = verifier.read_excerpt(missing, &|| panic!("a hole")).await.unwrap();
        let end = excerpt.end;
        copy.append(&copy.check(excerpt).unwrap(), end).await.unwrap();
    }

    let segments = copy.finish();
    SegmentReplacement::prepare_all(&segments).await.unwrap();
    for segment in &segments {
        segment.publish().await.unwrap();
        log.on_replaced(segment);
    }
}

#[test]
fn a_power_loss_leaves_all_of_a_differently_compacted_copy_or_none() {
    run(async {
        for is_source_cleaned in [false, true] {
            let env = memory();
            let mut own = Written::new(&env).await;
            let mut source = Written::new(&memory()).await;
            own.fill().await;
            source.fill().await;
            let cleaned = if is_source_cleaned { &mut source.log } else { &mut own.log };
            clean(cleaned, 0).await.unwrap();

            own.log.roll_for_cleaning(0).unwrap();
            sync(&mut own.log).await;
            checkpoint(&mut own.log).await;
            let expected = [all(&own.log).await, all(&source.log).await];
            assert_ne!(expected[0], expected[1]);

            env.disk().record_power_losses(1);
            recopy(&mut own.log, &source.log).await;
            let losses = env.disk().power_losses();
            assert_eq!(all(&own.log).await, expected[1]);
            own.check(&own.log).await;

            for disk in losses {
                let opened = open(&env.with_disk(disk), &compacted(), known(&own.log)).await;
                let (log, _) = opened.unwrap();
                assert!(expected.contains(&all(&log).await));
                own.check(&log).await;
            }

            own.log.mark_dirty_from(Offset(0));
            clean(&mut own.log, 0).await.unwrap();
            own.check(&own.log).await;
        }
    });
}
