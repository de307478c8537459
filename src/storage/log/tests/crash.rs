use ottla_protocol::records::control::ControlType;
use ottla_testkit::memory::SECTOR_BYTES;
use proptest::prelude::*;

use super::*;
use crate::log::append::AppendError;
use crate::log::checkpoint::LEADER_EPOCH_FILE;
use crate::log::epochs::LeaderEpochs;
use crate::log::segment::{FileKind, segment_path};
use crate::log::txn_index::AbortedTxn;

/// A log of a few segments, all of it written and nothing promised.
async fn written(env: &MemoryEnv, batches: i64) -> Vec<Batch> {
    let (mut log, _) = open(env, &small(), unclean(Offset(0))).await.unwrap();
    for n in 0..batches {
        append(&mut log, &numbered(Some((n % 3, (n / 3 * 2) as i32)), 2, 40 + n as usize * 7, n));
        if n == 0 {
            // Until then it does not roll.
            sync(&mut log).await;
        }
    }
    log.segments.write_index().unwrap();
    all(&log).await
}

fn active_log(env: &MemoryEnv) -> std::path::PathBuf {
    let paths = env.disk().paths();
    let mut logs = paths.into_iter().filter(|path| path.extension().is_some_and(|e| e == "log"));
    logs.next_back().unwrap()
}

/// Opens twice: the second time finds what the first one left, and cuts nothing more.
async fn reopened(env: &MemoryEnv, known: CheckpointState) -> Vec<Batch> {
    let (log, _) = open(env, &small(), known).await.unwrap();
    let (found, producers) = (all(&log).await, log.producers().clone());
    assert_eq!(log.durable_end(), log.end(), "what recovery keeps is synced");
    drop(log);
    let lost = env.with_disk(env.disk().after_power_loss(|_| 0));
    let (log, again) = open(&lost, &small(), known).await.unwrap();
    assert_eq!((all(&log).await, again.truncated_bytes), (found.clone(), 0));
    assert_eq!(log.producers(), &producers);
    found
}

fn whole_below(batches: &[Batch], bytes: usize, base: Offset) -> usize {
    let before = batches.iter().take_while(|batch| batch.base_offset() < base).count();
    let mut left = bytes;
    let fits = |batch: &&Batch| match left.checked_sub(batch.size_bytes() as usize) {
        Some(rest) => {
            left = rest;
            true
        }
        None => false,
    };
    before + batches[before..].iter().take_while(fits).count()
}

#[test]
fn every_prefix_of_the_last_segment_opens_to_its_whole_batches() {
    run(async {
        let env = memory();
        let batches = written(&env, 24).await;
        let file = active_log(&env);
        let bytes = env.disk().contents(&file).unwrap();
        let (base, _) =
            crate::log::segment::parse_name(file.file_name().unwrap().to_str().unwrap()).unwrap();
        assert!(base > Offset(0) && bytes.len() > 500);
        for len in 0..=bytes.len() {
            let cut = env.with_disk(env.disk().copy());
            cut.disk().put(&file, bytes[..len].to_vec());
            let found = reopened(&cut, unclean(Offset(0))).await;
            assert_eq!(found, batches[..whole_below(&batches, len, base)], "cut to {len}");
        }
    });
}

#[test]
fn every_torn_sector_of_an_unsynced_log_ends_it_there() {
    run(async {
        let env = memory();
        let batches = written(&env, 24).await;
        for file in
            env.disk().paths().into_iter().filter(|p| p.extension().is_some_and(|e| e == "log"))
        {
            let bytes = env.disk().contents(&file).unwrap();
            let name = file.file_name().unwrap().to_str().unwrap();
            let (base, _) = crate::log::segment::parse_name(name).unwrap();
            for start in (0..bytes.len()).step_by(SECTOR_BYTES) {
                for fill in [0x00, 0xff, 0x5a] {
                    let mut torn = bytes.clone();
                    let end = torn.len().min(start + SECTOR_BYTES);
                    torn[start..end].fill(fill);
                    let lost = env.with_disk(env.disk().copy());
                    lost.disk().put(&file, torn);
                    let found = reopened(&lost, unclean(Offset(0))).await;
                    assert_eq!(found, batches[..whole_below(&batches, start, base)]);
                }
            }
        }
    });
}

#[test]
fn damage_below_the_recovery_point_is_reported_and_cuts_nothing() {
    run(async {
        let env = memory();
        let batches = written(&env, 24).await;
        let end = batches.last().unwrap().next_offset();
        let file = active_log(&env);
        let bytes = env.disk().contents(&file).unwrap();
        // The last batch, of which the index says nothing yet.
        let mut rotten = bytes.clone();
        *rotten.last_mut().unwrap() ^= 1;
        let short = bytes[..bytes.len() - 1].to_vec();
        for damaged in [rotten, short] {
            let env = env.with_disk(env.disk().copy());
            env.disk().put(&file, damaged.clone());
            let point = Offset(end.0 + 2);
            let Err(OpenError::Damaged { at, durable_end, what, .. }) =
                open(&env, &small(), unclean(point)).await
            else {
                panic!("damage is reported")
            };
            assert_eq!(at, batches.last().unwrap().base_offset(), "{what}");
            assert_eq!(durable_end, point);
            assert_eq!(env.disk().contents(&file).unwrap(), damaged);
        }
        // A log whose files were lost.
        let empty = memory();
        let missing = open(&empty, &small(), unclean(Offset(5))).await;
        assert!(matches!(missing, Err(OpenError::Damaged { .. })));
    });
}

#[test]
fn a_missing_index_is_made_again_as_it_was() {
    run(async {
        let env = memory();
        let (mut log, _) = open(&env, &small(), unclean(Offset(0))).await.unwrap();
        for n in 0..40 {
            append(&mut log, &batch(2, 120, n));
            sync(&mut log).await;
        }
        let mut bases: Vec<Offset> = log.segments.bases().collect();
        bases.pop();
        assert!(bases.len() > 1);
        let known = close(log).await;
        for base in bases {
            for kind in [FileKind::Index, FileKind::TimeIndex] {
                let file = segment_path(Path::new(DIR), base, kind);
                let before = env.disk().contents(&file).unwrap();
                env.disk().remove(&file).unwrap();
                let (_, report) = open(&env, &small(), known).await.unwrap();
                assert_eq!(report.rebuilt_indexes, [base]);
                assert_eq!(env.disk().contents(&file).unwrap(), before);
            }
        }
    });
}

#[test]
fn an_index_that_was_made_in_part_is_made_again() {
    run(async {
        let env = memory();
        let (mut log, _) = open(&env, &small(), unclean(Offset(0))).await.unwrap();
        for n in 0..40 {
            append(&mut log, &batch(2, 120, n));
            sync(&mut log).await;
        }
        let (first, last) = (log.first_base(), log.segments.active().base());
        let known = close(log).await;
        let files = |base| {
            [FileKind::Index, FileKind::TimeIndex].map(|k| segment_path(Path::new(DIR), base, k))
        };
        let contents = |env: &MemoryEnv| {
            [first, last].map(|base| files(base).map(|file| env.disk().contents(&file).unwrap()))
        };
        let before = contents(&env);
        let disk = env.disk().copy();
        for base in [first, last] {
            for room in 0..200 {
                for gone in [&files(base)[..], &files(base)[..1], &files(base)[1..]] {
                    let env = env.with_disk(disk.copy());
                    gone.iter().for_each(|file| env.disk().remove(file).unwrap());
                    env.disk().set_space(Some(room));
                    let opened =
                        open(&env, &small(), CheckpointState { clean_shutdown: false, ..known })
                            .await;
                    drop(opened);
                    env.disk().set_space(None);
                    open(&env, &small(), CheckpointState { clean_shutdown: false, ..known })
                        .await
                        .unwrap();
                    assert!(contents(&env) == before, "room for {room} bytes");
                }
            }
        }
    });
}

#[test]
fn what_an_index_says_past_the_recovery_point_is_forgotten() {
    run(async {
        let env = memory();
        let (mut log, _) = open(&env, &small(), unclean(Offset(0))).await.unwrap();
        for n in 0..4 {
            append(&mut log, &batch(2, 200, n));
        }
        let known = CheckpointState { clean_shutdown: false, ..close(log).await };
        for kind in [FileKind::Index, FileKind::TimeIndex] {
            let file = segment_path(Path::new(DIR), Offset(0), kind);
            let sound = env.disk().contents(&file).unwrap();
            // Entries of a lost batch: a later one, and random bytes.
            let lost = [0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 99].repeat(2);
            env.disk().put(&file, [&sound[..], &lost[..]].concat());
            // Whichever file cannot be opened, the log is not served with these entries.
            for failing in 0..20 {
                let (env, mut calls) = (env.with_disk(env.disk().copy()), 0..);
                env.disk().set_fault(move |_| {
                    (calls.next() == Some(failing)).then_some(std::io::ErrorKind::Other)
                });
                if open(&env, &small(), known).await.is_ok() {
                    assert_eq!(env.disk().contents(&file).unwrap(), sound, "{kind:?}, {failing}");
                }
            }
            let (log, _) = open(&env, &small(), known).await.unwrap();
            assert_eq!(log.end(), known.recovery_point);
            assert_eq!(env.disk().contents(&file).unwrap(), sound, "{kind:?}");
        }
    });
}

#[test]
fn junk_behind_a_segment_that_goes_on_in_the_next_costs_nothing() {
    run(async {
        let env = memory();
        let batches = written(&env, 24).await;
        let first = segment_path(Path::new(DIR), Offset(0), FileKind::Log);
        let sound = env.disk().contents(&first).unwrap();
        for junk in [&[0][..], &[0; 100], &[7; 100], &sound[..70]] {
            env.disk().put(&first, [&sound[..], junk].concat());
            assert_eq!(reopened(&env, unclean(Offset(0))).await, batches);
            assert!(env.disk().contents(&first).unwrap() == sound);
        }
    });
}

#[test]
fn junk_behind_the_segment_before_the_recovery_point_costs_nothing() {
    run(async {
        let env = memory();
        let (mut log, _) = open(&env, &small(), unclean(Offset(0))).await.unwrap();
        append(&mut log, &batch(2, 1200, 0));
        sync(&mut log).await;
        append(&mut log, &batch(2, 1200, 0));
        let (expected, next) = (all(&log).await, log.segments.active().base());
        assert_eq!(next, Offset(2), "it has rolled");
        let known = close(log).await;
        let first = segment_path(Path::new(DIR), Offset(0), FileKind::Log);
        let sound = env.disk().contents(&first).unwrap();
        for known in [unclean(next), CheckpointState { clean_shutdown: false, ..known }, known] {
            for junk in [&[0][..], &[0; 100], &[7; 100], &sound[..70]] {
                env.disk().put(&first, [&sound[..], junk].concat());
                env.disk()
                    .remove(&segment_path(Path::new(DIR), Offset(0), FileKind::TimeIndex))
                    .unwrap();
                assert_eq!(reopened(&env, known).await, expected);
                assert!(env.disk().contents(&first).unwrap() == sound);
            }
        }
    });
}

#[test]
fn a_torn_batch_says_nothing_of_epochs() {
    run(async {
        let env = memory();
        let (mut log, _) = open(&env, &small(), unclean(Offset(0))).await.unwrap();
        append(&mut log, &batch(2, 50, 0));
        log.begin_epoch(LeaderEpoch(4)).unwrap();
        append_at(&mut log, &batch(2, 50, 1), 4);
        let (known, epochs) = (close(log).await, [(0, 0), (4, 2)]);
        let file = segment_path(Path::new(DIR), Offset(0), FileKind::Log);
        let sound = env.disk().contents(&file).unwrap();
        // The batch after a power loss that destroyed the sector with the end of its base offset.
        let mut torn = sound[..sound.len() / 2].to_vec();
        torn[..8].copy_from_slice(&1i64.to_be_bytes());
        torn[12..16].copy_from_slice(&9i32.to_be_bytes());
        env.disk().put(&file, [&sound[..], &torn].concat());
        env.disk().remove(&Path::new(DIR).join(LEADER_EPOCH_FILE)).unwrap();
        let (log, _) =
            open(&env, &small(), CheckpointState { clean_shutdown: false, ..known }).await.unwrap();
        let epochs = epochs.map(|(epoch, start)| (LeaderEpoch(epoch), Offset(start)));
        assert_eq!(log.probe_epochs(), epochs);
    });
}

/// The checksum of a batch does not cover its epoch.
#[test]
fn a_damaged_epoch_does_not_make_later_records_invalid() {
    const EPOCH_AT: usize = 12;
    run(async {
        let env = memory();
        let (mut log, _) = open(&env, &small(), unclean(Offset(0))).await.unwrap();
        for epoch in [1, 2, 2] {
            append_at(&mut log, &batch(1, 10, 1), epoch);
        }
        sync(&mut log).await;
        drop(log);
        let path = segment_path(Path::new(DIR), Offset(0), FileKind::Log);
        let mut bytes = env.disk().contents(&path).unwrap();
        bytes[EPOCH_AT] ^= 1;
        env.disk().put(&path, bytes);
        // The file of epochs was not written yet, or is gone.
        let _ = env.disk().remove(&Path::new(DIR).join(LEADER_EPOCH_FILE));
        let epoch_max = Some(LeaderEpoch(2));
        let known = CheckpointState { epoch_max, ..unclean(Offset(1)) };
        let (log, _) = open(&env, &small(), known).await.unwrap();
        assert_eq!((log.end(), log.latest_epoch()), (Offset(3), Some(LeaderEpoch(2))));
    });
}

/// The recovery point has risen with the start of the log since the file was written.
#[test]
fn an_epoch_without_records_does_not_make_later_records_invalid() {
    run(async {
        let env = memory();
        let (mut log, _) = open(&env, &small(), unclean(Offset(0))).await.unwrap();
        log.truncate_fully_and_start_at(Offset(87), 0).unwrap();
        sync(&mut log).await;
        append_at(&mut log, &batch(2, 50, 0), 47);
        sync(&mut log).await;
        let epochs = b"0\n2\n39 83\n50 85\n".to_vec();
        env.disk().put(&Path::new(DIR).join(LEADER_EPOCH_FILE), epochs);
        let (log, _) = open(&env, &small(), unclean(Offset(87))).await.unwrap();
        assert_eq!((log.start(), log.end()), (Offset(87), Offset(89)));
        assert_eq!(log.probe_epochs(), [(LeaderEpoch(47), Offset(87))]);
    });
}

/// A follower of a compacted log lacks the first records, and later its own compaction removes more.
#[test]
fn epochs_stay_where_they_began_when_records_are_compacted() {
    run(async {
        let env = memory();
        let (mut log, _) = open(&env, &small(), unclean(Offset(0))).await.unwrap();
        let left = batch(2, 50, 0).at_offset(Offset(6), LeaderEpoch(2));
        log.append_as_follower(&[left], LeaderEpoch(4), 0).unwrap();
        let known = close(log).await;
        let open_with = async |epochs: &str| {
            let file = Path::new(DIR).join(LEADER_EPOCH_FILE);
            env.disk().put(&file, epochs.as_bytes().to_vec());
            let (log, _) = open(&env, &small(), known).await.unwrap();
            let epochs = log.probe_epochs();
            epochs.iter().map(|(epoch, start)| (epoch.0, start.0)).collect::<Vec<_>>()
        };
        assert_eq!(open_with("0\n2\n0 3\n2 5\n").await, [(0, 3), (2, 5)]);
        // The file knows only of a later start, which was lost.
        assert_eq!(open_with("0\n1\n2 7\n").await, [(2, 6)]);
    });
}

#[test]
fn a_log_of_another_topic_is_refused() {
    run(async {
        let env = memory();
        drop(open(&env, &small(), unclean(Offset(0))).await.unwrap());
        let other = TopicId([1; 16]);
        let known = unclean(Offset(0));
        let config = Arc::new(small());
        let opened = Log::open(env.erased(), Path::new(DIR), other, config, known, 0).await;
        assert!(matches!(opened, Err(OpenError::TopicIdMismatch { found: ID, .. })));
    });
}

fn in_transaction(id: i64, control: Option<ControlType>) -> Batch {
    let (id, base_sequence) = (ProducerId(id), if control.is_some() { -1 } else { 0 });
    let producer = Some(build::Producer { id, epoch: 0, base_sequence });
    let control_batch = control.is_some();
    let mut builder = BatchBuilder::new(BatchOptions {
        producer,
        transactional: true,
        control: control_batch,
        ..BatchOptions::default()
    });
    match control {
        Some(kind) => builder.push_control(kind, 5, Bytes::from_static(&[0, 0, 0, 0, 0, 1])),
        None => builder.push(NewRecord { timestamp_ms: 5, ..NewRecord::default() }),
    }
    builder.build_batch()
}

#[test]
fn aborted_and_open_transactions_are_known_after_a_power_loss_that_took_their_index() {
    run(async {
        let env = memory();
        let (mut log, _) = open(&env, &small(), unclean(Offset(0))).await.unwrap();
        append(&mut log, &batch(1, 10, 0));
        append(&mut log, &in_transaction(1, None));
        append(&mut log, &in_transaction(2, None));
        let abort = in_transaction(1, Some(ControlType::Abort));
        log.append_as_leader(&abort, LeaderEpoch(0), AppendOrigin::Coordinator, 0).unwrap();
        append(&mut log, &batch(1, 10, 0));
        sync(&mut log).await;
        let index = segment_path(Path::new(DIR), Offset(0), FileKind::TxnIndex);
        let written = env.disk().contents(&index).unwrap();
        assert_eq!(written.len(), 34);
        for known in [unclean(Offset(0)), unclean(Offset(3)), unclean(Offset(4))] {
            // The entry is durable only once the recovery point is past the marker.
            let lost = match known.recovery_point {
                Offset(4) => env.with_disk(env.disk().copy()),
                _ => env.with_disk(env.disk().after_power_loss(|_| 0)),
            };
            if known.recovery_point == Offset(3) {
                // Its length was written, and nothing else.
                lost.disk().put(&index, vec![0; 34]);
            }
            let (log, _) = open(&lost, &small(), known).await.unwrap();
            assert_eq!(lost.disk().contents(&index).unwrap(), written);
            assert_eq!(
                log.last_stable_offset(log.end()),
                Offset(2),
                "producer 2 is in a transaction"
            );
            let (from, limit) = (Offset(0), log.end());
            let wanted = ReadRequest {
                from,
                limit,
                bytes_max: 9999,
                at_least_one: true,
                include_aborted_txns: true,
            };
            let aborted = log.read(&wanted).unwrap().resolve().await.unwrap().aborted_txns;
            let entry = AbortedTxn {
                producer: ProducerId(1),
                first: Offset(1),
                last: Offset(3),
                last_stable_offset: Offset(2),
            };
            assert_eq!(aborted, [entry]);
        }
    });
}

#[test]
fn the_index_entry_of_a_marker_that_was_lost_is_removed() {
    run(async {
        let env = memory();
        let (mut log, _) = open(&env, &small(), unclean(Offset(0))).await.unwrap();
        append(&mut log, &in_transaction(1, None));
        sync(&mut log).await;
        let (first, last) = (Offset(0), log.end());
        let entry = AbortedTxn { producer: ProducerId(1), first, last, last_stable_offset: last };
        let index = segment_path(Path::new(DIR), Offset(0), FileKind::TxnIndex);
        // At the recovery point nothing is scanned.
        for recovery_point in [first, last] {
            let crashed = env.with_disk(env.disk().copy());
            crashed.disk().put(&index, entry.encode().to_vec());
            open(&crashed, &small(), unclean(recovery_point)).await.unwrap();
            assert_eq!(crashed.disk().contents(&index).unwrap().len(), 0);
        }
    });
}

#[test]
fn a_full_disk_refuses_the_end_of_a_transaction_until_there_is_room() {
    run(async {
        let env = memory();
        let (mut log, _) = open(&env, &small(), unclean(Offset(0))).await.unwrap();
        append(&mut log, &in_transaction(1, None));
        let abort = in_transaction(1, Some(ControlType::Abort));
        let end = |log: &mut Log| {
            log.append_as_leader(&abort, LeaderEpoch(0), AppendOrigin::Coordinator, 0)
        };
        let index = segment_path(Path::new(DIR), Offset(0), FileKind::TxnIndex);
        // Too little for the entry of the index, or for the marker after it.
        for room in [0, 20, 34, 100] {
            env.disk().set_space(Some(room));
            assert!(matches!(end(&mut log), Err(AppendError::Io(_))), "{room} bytes are too few");
            assert_eq!((log.end(), log.last_stable_offset(Offset(1))), (Offset(1), Offset(0)));
            assert_eq!(env.disk().contents(&index).unwrap_or_default(), b"", "nothing is left");
        }
        env.disk().set_space(None);
        end(&mut log).unwrap();
        assert_eq!(log.last_stable_offset(log.end()), Offset(2));
        assert_eq!(env.disk().contents(&index).unwrap().len(), 34, "one entry");
    });
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Append(u8),
    Sync,
    /// A sync begins. The power may fail before or after its end.
    BeginSync,
    Checkpoint,
    /// The owner writes the checkpoint file.
    Publish,
    Truncate(u8),
    PowerLoss,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => any::<u8>().prop_map(Step::Append),
        3 => Just(Step::Sync),
        1 => Just(Step::BeginSync),
        2 => Just(Step::Checkpoint),
        2 => Just(Step::Publish),
        1 => any::<u8>().prop_map(Step::Truncate),
        1 => Just(Step::PowerLoss),
    ]
}

/// Runs the steps, loses the power at the end too, and opens what is left each time.
async fn survives(steps: Vec<Step>, seed: u64) {
    let mut env = memory();
    let mut random = seed | 1;
    let mut draw = move |bound: u32| {
        random = random.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (random >> 33) as u32 % bound
    };
    let mut epoch = 0;
    let (mut published, mut begun) = (Offset(0), None);
    let mut unsynced_truncation: Option<Vec<Batch>> = None;
    let (mut log, _) = open(&env, &small(), unclean(Offset(0))).await.unwrap();
    for step in steps {
        match step {
            Step::Append(n) => {
                if unsynced_truncation.is_some() {
                    if let Some(end) = begun.take() {
                        log.on_flushed(end);
                    }
                    sync(&mut log).await;
                    unsynced_truncation = None;
                }
                let stamp = i64::from(n);
                append_at(
                    &mut log,
                    &batch(1 + usize::from(n % 4), 30 + 5 * usize::from(n), stamp),
                    epoch,
                );
            }
            Step::Sync if begun.is_none() => {
                sync(&mut log).await;
                unsynced_truncation = None;
            }
            Step::BeginSync if begun.is_none() => {
                let mut round = FlushBatch::default();
                begun = log.begin_flush(&mut round);
                if begun.is_some() {
                    round.sync(log.env().disk(), log.dir()).await.unwrap();
                }
            }
            Step::Sync | Step::BeginSync => {
                log.on_flushed(begun.take().unwrap());
            }
            Step::PowerLoss => {
                log = lose_power(&mut env, log, published, unsynced_truncation.take(), &mut draw)
                    .await;
                begun = None;
            }
            Step::Checkpoint => checkpoint(&mut log).await,
            Step::Publish => published = log.recovery_point(),
            Step::Truncate(n) => {
                let to = Offset(log.start().0 + i64::from(n) % (log.end().0 - log.start().0 + 1));
                // As required, the recovery point on the disk is lowered first.
                published = published.min(to);
                if let Some(truncation) = log.begin_truncate(to).unwrap() {
                    let before = all(&log).await;
                    unsynced_truncation.get_or_insert(before);
                    let cut = truncation.resolve().await.unwrap();
                    published = published.min(cut.end());
                    log.truncate(cut, 0).unwrap();
                    epoch += 1;
                }
            }
        }
    }
    lose_power(&mut env, log, published, unsynced_truncation, &mut draw).await;
}

/// Checks that the remaining log is a prefix of the written records, and has all synced ones.
async fn lose_power(
    env: &mut MemoryEnv,
    log: Log,
    published: Offset,
    unsynced_truncation: Option<Vec<Batch>>,
    draw: &mut impl FnMut(u32) -> u32,
) -> Log {
    let (durable, mut before) = (log.durable_end(), all(&log).await);
    if let Some(longer) = unsynced_truncation {
        assert!(longer.starts_with(&before));
        before = longer;
    }
    *env = env.with_disk(env.disk().after_power_loss(draw));
    let (log, _) = match open(env, &small(), unclean(published)).await {
        Ok(opened) => opened,
        Err(error) => panic!("{error}"),
    };
    let after = all(&log).await;
    assert!(log.end() >= durable, "{} kept of {durable} synced", log.end());
    assert!(before.starts_with(&after), "a prefix of what was written");
    let mut expected = LeaderEpochs::default();
    for batch in &after {
        expected.assign(batch.leader_epoch(), batch.base_offset());
    }
    assert_eq!(log.epochs(), &expected, "the epochs of what is left");
    log
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_power_loss_leaves_a_prefix_that_holds_all_that_was_synced(
        steps in proptest::collection::vec(step(), 0..40),
        seed in any::<u64>(),
    ) {
        run(survives(steps, seed));
    }
}

fn abort_transaction(log: &mut Log, producer: i64) {
    append(log, &in_transaction(producer, None));
    let abort = in_transaction(producer, Some(ControlType::Abort));
    log.append_as_leader(&abort, LeaderEpoch(0), AppendOrigin::Coordinator, 0).unwrap();
}

#[test]
fn a_checkpoint_syncs_a_transaction_index_that_was_made_again_after_a_truncation() {
    run(async {
        let env = memory();
        let (mut log, _) = open(&env, &small(), unclean(Offset(0))).await.unwrap();
        append(&mut log, &batch(1, 10, 0));
        sync(&mut log).await;
        for is_truncated in [true, false] {
            log.roll(Offset(1), 0).unwrap();
            abort_transaction(&mut log, 1);
            if is_truncated {
                let cut = log.begin_truncate(Offset(1)).unwrap().unwrap().resolve().await.unwrap();
                log.truncate(cut, 0).unwrap();
            }
            sync(&mut log).await;
        }
        checkpoint(&mut log).await;
        let index = segment_path(Path::new(DIR), Offset(1), FileKind::TxnIndex);
        let written = env.disk().contents(&index).unwrap();
        assert_eq!(env.disk().after_power_loss(|_| 0).contents(&index), Some(written));
    });
}

#[test]
fn a_checkpoint_syncs_a_time_index_that_a_truncation_left_as_it_was() {
    run(async {
        let env = memory();
        let config = LogConfig { segment_bytes: 1 << 20, index_interval_bytes: 1, ..small() };
        let (mut log, _) = open(&env, &config, unclean(Offset(0))).await.unwrap();
        for timestamp_ms in [1, 2, 3, 1, 1, 1] {
            append(&mut log, &batch(1, 10, timestamp_ms));
        }
        sync(&mut log).await;
        let cut = log.begin_truncate(Offset(5)).unwrap().unwrap().resolve().await.unwrap();
        log.truncate(cut, 0).unwrap();
        sync(&mut log).await;
        checkpoint(&mut log).await;
        let index = segment_path(Path::new(DIR), Offset(0), FileKind::TimeIndex);
        let written = env.disk().contents(&index).unwrap();
        assert_eq!(env.disk().after_power_loss(|_| 0).contents(&index), Some(written));
    });
}

#[test]
fn a_start_syncs_the_snapshot_of_a_roll_that_made_no_segment() {
    run(async {
        let env = memory();
        let (mut log, _) = open(&env, &small(), unclean(Offset(0))).await.unwrap();
        append(&mut log, &batch(1, 10, 0));
        sync(&mut log).await;
        checkpoint(&mut log).await;
        let snapshot = crate::log::producer_snapshot::encode(log.producers());
        log.segments.write_snapshot(Offset(1), &snapshot).unwrap();
        let (mut log, _) = open(&env, &small(), unclean(Offset(1))).await.unwrap();
        sync(&mut log).await;
        let path = segment_path(Path::new(DIR), Offset(1), FileKind::Snapshot);
        assert_eq!(env.disk().after_power_loss(|_| 0).contents(&path), Some(snapshot.to_vec()));
    });
}

#[test]
fn a_power_loss_during_a_deletion_leaves_no_records_without_their_transaction_index() {
    for seed in (1..40).step_by(2) {
        run(async {
            let env = memory();
            let (mut log, _) = open(&env, &small(), unclean(Offset(0))).await.unwrap();
            abort_transaction(&mut log, 1);
            sync(&mut log).await;
            log.roll(log.end(), 0).unwrap();
            sync(&mut log).await;
            checkpoint(&mut log).await;
            log.raise_start(log.end());
            let deletion = log.begin_delete_old_segments(log.end(), 0).unwrap().unwrap();
            env.disk().record_power_losses(seed);
            deletion.rename_files().await.unwrap();
            for lost in env.disk().power_losses() {
                let has = |kind| lost.contents(&segment_path(Path::new(DIR), Offset(0), kind));
                assert!(has(FileKind::Log).is_none() || has(FileKind::TxnIndex).is_some());
            }
        });
    }
}

#[test]
fn a_marker_that_compaction_has_emptied_opens_no_transaction_on_a_follower() {
    run(async {
        let (mut log, _) = open(&memory(), &small(), unclean(Offset(0))).await.unwrap();
        let producer = Some(build::Producer { id: ProducerId(1), epoch: 0, base_sequence: -1 });
        let (transactional, control) = (true, true);
        let options = BatchOptions { producer, transactional, control, ..BatchOptions::default() };
        let mut emptied = BatchBuilder::new(options);
        emptied.extend_to(0);
        let emptied = emptied.build_batch().at_offset(Offset(0), LeaderEpoch(0));
        log.append_as_follower(&[emptied], LeaderEpoch(0), 0).unwrap();
        assert_eq!(log.last_stable_offset(Offset(1)), Offset(1));
    });
}

#[test]
fn the_last_stable_offset_is_not_before_the_start() {
    run(async {
        let (mut log, _) = open(&memory(), &small(), unclean(Offset(0))).await.unwrap();
        append(&mut log, &in_transaction(1, None));
        append(&mut log, &batch(3, 10, 0));
        log.raise_start(Offset(2));
        assert_eq!(log.last_stable_offset(Offset(4)), Offset(2));
    });
}

#[test]
fn a_start_forgets_no_producer_that_wrote_after_the_snapshot() {
    run(async {
        let (env, config) = (memory(), LogConfig { producer_id_expiration_ms: 100, ..small() });
        let (mut log, _) = open(&env, &config, unclean(Offset(0))).await.unwrap();
        for producer in [1, 2] {
            append(&mut log, &numbered(Some((producer, 0)), 1, 10, 0));
        }
        log.roll(log.end(), 0).unwrap();
        let abort = in_transaction(1, Some(ControlType::Abort));
        log.append_as_leader(&abort, LeaderEpoch(0), AppendOrigin::Coordinator, 0).unwrap();
        sync(&mut log).await;
        checkpoint(&mut log).await;

        let later =
            Log::open(env.erased(), Path::new(DIR), ID, Arc::new(config), unclean(log.end()), 100);
        let mut log = later.await.unwrap().log;
        assert!(log.producers().get(ProducerId(2)).is_none());
        assert!(!log.producers().is_new(ProducerId(2)) && log.producers().is_new(ProducerId(3)));
        append(&mut log, &numbered(Some((1, 1)), 1, 10, 0));
    });
}

#[test]
fn a_crash_after_a_roll_does_not_let_retention_take_the_producers_along() {
    run(async {
        let env = memory();
        let config = LogConfig { retention_bytes: Some(1000), ..small() };
        let (mut log, _) = open(&env, &config, unclean(Offset(0))).await.unwrap();
        for sent in [numbered(Some((7, 0)), 1, 1500, 0), batch(1, 1500, 0)] {
            append(&mut log, &sent);
            sync(&mut log).await;
        }

        let (mut log, _) = open(&env, &config, unclean(Offset(0))).await.unwrap();
        log.on_measured(log.begin_measure().unwrap().execute().await.unwrap());
        let deletion = log.begin_delete_old_segments(log.end(), 0).unwrap().unwrap();
        deletion.rename_files().await.unwrap();

        let (log, _) = open(&env, &config, unclean(Offset(0))).await.unwrap();
        assert_eq!(log.start(), Offset(1));
        assert!(log.producers().get(ProducerId(7)).is_some());
    });
}
