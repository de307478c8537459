//! Damage to each byte of each file beside the records changes no answer of the log.

use std::path::PathBuf;

use ottla_base::types::ProducerIdAndEpoch;

use super::*;
use crate::log::checksums::CHECKSUMS_FILE;
use crate::log::epochs::LeaderEpochs;
use crate::log::read::ReadError;
use crate::log::recovery::RecoveredLog;
use crate::log::retention::SegmentSummary;
use crate::log::segment::{FileKind, deleted_segment_path, segment_path};
use crate::log::txn_index::AbortedTxn;
use crate::log::txn_marker::TxnMarker;
use crate::log::verify::Piece;

const TRANSACTIONS: i64 = 11;

#[derive(Debug, PartialEq)]
struct Answers {
    start: Offset,
    aborted: Vec<AbortedTxn>,
    by_time: Vec<Option<Offset>>,
    epochs: LeaderEpochs,
    /// Retention decides by these.
    segments: Vec<SegmentSummary>,
}

/// The files of a log that was closed.
#[derive(Clone)]
struct Stored {
    files: Vec<(PathBuf, Vec<u8>)>,
    known: CheckpointState,
}

fn timestamp_ms(transaction: i64) -> i64 {
    1000 + 10 * transaction - 25 * (transaction % 3)
}

impl Stored {
    /// Transactions overlap each other and the ends of segments. Timestamps go back and forth.
    async fn new() -> Stored {
        let env = memory();
        let (mut log, _) = open(&env, &small(), unclean(Offset(0))).await.unwrap();
        for nth in 0..TRANSACTIONS {
            let epoch = nth as i32 / 3 * 2;
            let timestamp_ms = timestamp_ms(nth);
            let producer =
                Some(build::Producer { id: ProducerId(nth + 1), epoch: 0, base_sequence: 0 });
            let mut data = BatchBuilder::new(BatchOptions {
                producer,
                transactional: true,
                ..BatchOptions::default()
            });
            data.push(NewRecord {
                timestamp_ms,
                value: Some(vec![7; 330].into()),
                ..NewRecord::default()
            });
            append_at(&mut log, &data.build_batch(), epoch);

            let producer = ProducerIdAndEpoch { id: ProducerId(nth), epoch: 0 };
            let marker = TxnMarker {
                producer,
                aborts: nth % 2 == 0,
                coordinator_epoch: 0,
                raises_epoch: false,
                decided_ms: None,
            };
            log.append_marker(&marker, LeaderEpoch(epoch), timestamp_ms).unwrap();
            sync(&mut log).await;
        }
        assert_eq!(log.segment_count(), 3);

        let known = close(log).await;
        let paths = env.disk().paths().into_iter().filter(|path| path.starts_with(DIR));
        let files = paths.filter_map(|path| env.disk().contents(&path).map(|bytes| (path, bytes)));
        Stored { files: files.collect(), known }
    }

    fn without(&self, ending: &str) -> Stored {
        let mut rest = self.clone();
        rest.files.retain(|(path, _)| !path.to_str().unwrap().ends_with(ending));
        assert!(rest.files.len() < self.files.len(), "no file ends with {ending}");
        rest
    }

    fn flip_in_first_batch(&mut self, at: usize) {
        let first = segment_path(Path::new(DIR), Offset(0), FileKind::Log);
        let (_, bytes) = self.files.iter_mut().find(|(path, _)| *path == first).unwrap();
        bytes[at] ^= 1;
    }

    async fn open(&self, clean_shutdown: bool) -> Log {
        self.open_in(&memory(), clean_shutdown).await
    }

    async fn open_in(&self, env: &MemoryEnv, clean_shutdown: bool) -> Log {
        self.files.iter().for_each(|(path, bytes)| env.disk().put(path, bytes.clone()));
        open(env, &small(), CheckpointState { clean_shutdown, ..self.known }).await.unwrap().0
    }
}

async fn answers(mut log: Log) -> Answers {
    let mut by_time = Vec::new();
    for nth in 0..TRANSACTIONS {
        let found = log.timestamp_lookup().at_or_after(timestamp_ms(nth), log.end()).await;
        by_time.push(found.unwrap().map(|found| found.offset));
    }

    let measured = log.begin_measure().unwrap().execute().await.unwrap();
    assert!(log.on_measured(measured).is_empty());
    Answers {
        start: log.start(),
        aborted: log.aborted_txns(log.start(), log.end()).await.unwrap(),
        by_time,
        epochs: log.epochs().clone(),
        segments: log.summaries().unwrap(),
    }
}

/// A flipped bit, zeros, and the end of the file at one position.
fn damages_at(intact: &[u8], at: usize) -> [Vec<u8>; 3] {
    let mut flipped = intact.to_vec();
    flipped[at] ^= 1 << (at % 3);
    let mut zeroed = intact.to_vec();
    zeroed[at..intact.len().min(at + 12)].fill(0);
    [flipped, zeroed, intact[..at].to_vec()]
}

#[test]
fn no_damage_beside_the_records_changes_an_answer() {
    run(async {
        let stored = Stored::new().await;
        let right = answers(stored.open(true).await).await;
        assert_eq!(right.aborted.len(), 5);

        for (nth, (path, intact)) in stored.files.iter().enumerate() {
            let step = match path.extension().and_then(|ending| ending.to_str()) {
                Some("log") => continue,
                // One checksum covers all their bytes.
                Some("snapshot" | "checksums" | "metadata") => 37,
                _ => 1,
            };
            for is_clean in [true, false] {
                let log = stored.without(path.to_str().unwrap()).open(is_clean).await;
                assert_eq!(answers(log).await, right, "without {path:?}");

                for bytes in (0..intact.len()).step_by(step).flat_map(|at| damages_at(intact, at)) {
                    let mut damaged = stored.clone();
                    damaged.files[nth].1.clone_from(&bytes);
                    let log = damaged.open(is_clean).await;
                    assert_eq!(answers(log).await, right, "{path:?}, {is_clean}: {bytes:?}");
                }
            }
        }
    });
}

#[test]
fn the_records_alone_give_the_aborted_transactions() {
    run(async {
        let mut stored = Stored::new().await;
        let right = answers(stored.open(true).await).await;

        for ending in [CHECKSUMS_FILE, "index", "snapshot"] {
            stored = stored.without(ending);
            assert_eq!(answers(stored.open(true).await).await, right, "without {ending}");
        }
    });
}

#[test]
fn the_epoch_of_one_batch_does_not_overrule_a_file_without_a_checksum() {
    run(async {
        let mut stored = Stored::new().await.without(CHECKSUMS_FILE);
        let right = stored.open(true).await.epochs().clone();

        stored.flip_in_first_batch(15);
        assert_eq!(stored.open(true).await.epochs(), &right);
    });
}

#[test]
fn a_corrupt_record_does_not_keep_a_log_without_derived_files_from_opening() {
    run(async {
        let mut stored = Stored::new().await;
        stored.flip_in_first_batch(200);

        for ending in ["index", "snapshot"] {
            assert_eq!(stored.without(ending).open(false).await.end(), stored.known.durable_end);
        }
    });
}

#[test]
fn a_replay_refuses_a_flipped_transactional_bit_or_producer_id() {
    run(async {
        let stored = Stored::new().await.without("snapshot");
        let first = segment_path(Path::new(DIR), Offset(0), FileKind::Log);

        for (at, mask) in [(22, 0x10), (50, 0x40)] {
            let env = memory();
            stored.files.iter().for_each(|(path, bytes)| env.disk().put(path, bytes.clone()));
            let mut bytes = env.disk().contents(&first).unwrap();
            bytes[at] ^= mask;
            env.disk().put(&first, bytes);

            let crashed = CheckpointState { clean_shutdown: false, ..stored.known };
            assert!(open(&env, &small(), crashed).await.is_err(), "byte {at}");
        }
    });
}

#[test]
fn two_batches_overrule_a_file_of_epochs_without_a_checksum() {
    run(async {
        let intact = Stored::new().await.without(CHECKSUMS_FILE);
        let right = intact.open(true).await.epochs().clone();

        for wrong in ["4 10\n", "4 16\n"] {
            let mut stored = intact.clone();
            let file =
                stored.files.iter_mut().find(|(path, _)| path.ends_with("leader-epoch-checkpoint"));
            let (_, bytes) = file.unwrap();
            let text = String::from_utf8(bytes.clone()).unwrap();
            assert!(text.contains("4 12\n"), "{text}");
            *bytes = text.replace("4 12\n", wrong).into();

            assert_eq!(stored.open(true).await.epochs(), &right);
        }
    });
}

#[test]
fn a_file_of_epochs_that_begins_too_late_is_rebuilt() {
    run(async {
        let mut stored = Stored::new().await;
        let right = stored.open(true).await.epochs().clone();

        let file =
            stored.files.iter_mut().find(|(path, _)| path.ends_with("leader-epoch-checkpoint"));
        file.unwrap().1 = b"0\n1\n0 900\n".to_vec();

        assert_eq!(stored.open(true).await.epochs(), &right);
    });
}

#[test]
fn a_check_restores_the_indexes_of_a_log_in_use() {
    run(async {
        let env = memory();
        let mut log = Stored::new().await.open_in(&env, true).await;
        let disk = env.disk();
        let base = log.segment_of(Offset(0)).1;

        for kind in [FileKind::Index, FileKind::TimeIndex, FileKind::TxnIndex] {
            let path = segment_path(Path::new(DIR), base, kind);
            let intact = disk.contents(&path).unwrap();
            for bytes in damages_at(&intact, 7) {
                disk.put(&path, bytes);
                let read = log.aborted_txns(base, log.end()).await;
                assert_eq!(read.is_err(), kind == FileKind::TxnIndex);

                let segment = log.segment_to_check(base).unwrap();
                let mut check = segment.begin().await.unwrap();
                for until in [base.plus(3), segment.end()] {
                    segment.read(&mut check, until).await.unwrap();
                }
                if !segment.txn_index_matches(&mut check).await.unwrap() {
                    log.rewrite_txn_index(&check, base).unwrap();
                }
                let replaced = segment.replace_sparse_indexes(check).await.unwrap();

                assert_eq!(replaced.is_some(), kind != FileKind::TxnIndex);
                assert_eq!(disk.contents(&path).unwrap(), intact, "{kind:?}");
            }
        }
    });
}

#[test]
fn a_missing_segment_passes_neither_for_retention_nor_for_compaction() {
    run(async {
        let mut stored = Stored::new().await.without("00000.log");
        for cleaned_end in [None, Some(stored.known.recovery_point)] {
            stored.known.cleaned_end = cleaned_end;
            let log = stored.open(false).await;

            let request = ReadRequest {
                from: Offset(0),
                limit: log.end(),
                bytes_max: 1,
                at_least_one: true,
                include_aborted_txns: false,
            };
            let read = log.read(&request).unwrap().resolve().await;
            assert!(matches!(read, Err(ReadError::Damaged { base: Offset(0), .. })));
        }
    });
}

/// Opens the log after a crash that came before its first checkpoint.
async fn recover(stored: &Stored, synced_end: Offset) -> Result<RecoveredLog, OpenError> {
    let env = memory();
    stored.files.iter().for_each(|(path, bytes)| env.disk().put(path, bytes.clone()));
    let known = CheckpointState { synced_end, ..CheckpointState::default() };
    Log::open(env.erased(), Path::new(DIR), ID, Arc::new(small()), known, 0).await
}

#[test]
fn a_corrupt_record_ends_the_log_only_if_it_may_be_a_torn_write() {
    run(async {
        let mut stored = Stored::new().await;
        stored.flip_in_first_batch(200);

        let torn = recover(&stored, Offset(0)).await.unwrap();
        assert_eq!((torn.log.end(), torn.corrupt_segments), (Offset(0), vec![]));

        let synced = recover(&stored, Offset(1)).await.unwrap();
        assert_eq!(synced.log.end(), stored.known.durable_end);
        assert_eq!(synced.corrupt_segments, [Offset(0)]);
    });
}

#[test]
fn a_first_segment_that_vanishes_before_the_first_recovery_point_is_missed() {
    run(async {
        let stored = Stored::new().await.without("00000.log");
        let recovered = recover(&stored, Offset(1)).await;
        assert!(matches!(recovered, Err(OpenError::Damaged { segment: Offset(0), .. })));
    });
}

#[test]
fn a_synced_end_that_is_lost_with_nothing_intact_behind_it_is_cut() {
    run(async {
        let mut stored = Stored::new().await;
        let end = stored.known.durable_end;
        let is_segment = |path: &PathBuf| path.extension().is_some_and(|ending| ending == "log");
        stored.files.iter_mut().rfind(|(path, _)| is_segment(path)).unwrap().1.pop();

        assert_eq!(recover(&stored, end).await.unwrap().log.end(), Offset(end.0 - 1));
    });
}

#[test]
fn the_old_files_of_a_compaction_do_not_explain_a_missing_segment() {
    run(async {
        let mut stored = Stored::new().await.without("00000.log");
        let old_file = |kind| (deleted_segment_path(Path::new(DIR), Offset(0), kind), Vec::new());

        stored.files.push(old_file(FileKind::Log));
        assert!(stored.open(false).await.start() > Offset(0), "retention was interrupted");

        stored.files.push(old_file(FileKind::Index));
        assert_eq!(stored.open(false).await.start(), Offset(0));
    });
}

/// Opens a compacted log of five records. The last batch was written at offset 4.
async fn recover_with_last_batch_at(
    base: i64,
    known: CheckpointState,
) -> Result<Offset, OpenError> {
    let env = memory();
    let config = LogConfig { cleanup_compact: true, ..small() };
    let (mut log, _) = open(&env, &config, unclean(Offset(0))).await.unwrap();
    let first = batch(4, 40, 0);
    append(&mut log, &first);
    append(&mut log, &batch(1, 10, 0));
    sync(&mut log).await;

    let path = segment_path(Path::new(DIR), Offset(0), FileKind::Log);
    let mut bytes = env.disk().contents(&path).unwrap();
    bytes[first.size_bytes() as usize..][..8].copy_from_slice(&base.to_be_bytes());
    env.disk().put(&path, bytes);

    Ok(Log::open(env.erased(), Path::new(DIR), ID, Arc::new(config), known, 0).await?.log.end())
}

#[test]
fn a_flipped_base_offset_of_the_last_batch_is_noticed_after_a_clean_shutdown() {
    run(async {
        let known = CheckpointState { clean_shutdown: true, ..unclean(Offset(5)) };

        for base in [5, 1028] {
            let opened = recover_with_last_batch_at(base, known).await;
            assert!(matches!(opened, Err(OpenError::Damaged { at: Offset(4), .. })));
        }
    });
}

#[test]
fn a_real_gap_before_the_last_batch_does_not_pass_for_a_flipped_bit() {
    run(async {
        for point in [Offset(0), Offset(5)] {
            let known = unclean(point);
            assert_eq!(recover_with_last_batch_at(6, known).await.unwrap(), Offset(7));
        }
    });
}

#[test]
fn an_unreadable_first_snapshot_is_not_given_up() {
    run(async {
        let mut stored = Stored::new().await;
        stored.files.retain(|(path, _)| !path.to_str().unwrap().contains("00000."));
        let env = memory();
        let log = stored.open_in(&env, false).await;

        let snapshot = segment_path(Path::new(DIR), log.first_base(), FileKind::Snapshot);
        env.disk().add_bad_sector(&snapshot, 0..1);

        assert!(log.producers_at(log.first_base()).await.is_err());
        assert!(env.disk().contents(&snapshot).is_some());
    });
}

#[test]
fn a_first_segment_that_is_lost_with_its_indexes_is_one_hole() {
    run(async {
        let mut stored = Stored::new().await;
        stored.files.retain(|(path, _)| !path.to_str().unwrap().contains("00000."));

        for (cleaned_end, start) in [(None, 0), (None, 3), (Some(Offset(0)), 0)] {
            stored.known.cleaned_end = cleaned_end;
            stored.known.log_start = Offset(start);
            let log = stored.open(true).await;
            assert_eq!(log.start(), Offset(start));

            let piece = log.verifier(log.start()).unwrap().next_piece().await.unwrap();
            assert!(matches!(piece, Some(Piece::Hole(hole)) if hole.offsets.start == Offset(0)));
        }
    });
}

#[test]
fn records_of_an_old_format_are_not_cut_as_a_torn_write() {
    run(async {
        let env = memory();
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.push(NewRecord::default());
        let batch = builder.build();
        let old = crate::log::old_format::tests::old_message(1, 1);

        let path = Path::new(DIR).join("00000000000000000000.log");
        for written in [old.clone(), [&batch[..], &old].concat()] {
            env.disk().put(&path, written.clone());

            let refused = open(&env, &small(), unclean(Offset(0))).await.map(drop).unwrap_err();
            assert!(refused.to_string().contains("format 0 or 1"), "{refused}");
            assert_eq!(env.disk().contents(&path), Some(written));
        }
    });
}
