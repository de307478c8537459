//! The table of growth: what each operation on a log asks of the disk, at one size and at ten times
//! that size.

use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};

use ottla_base::types::ProducerIdAndEpoch;

use super::*;
use crate::log::checksums::{CHECKSUMS_FILE, LogChecksums};
use crate::log::read::ReadError;
use crate::log::segment::{FileKind, segment_path};
use crate::log::txn_marker::TxnMarker;

const BATCH_BYTES: usize = 2000;
const FETCH_BYTES: u32 = 16 << 10;

/// A binary search takes a few more steps in a larger index, and its last read has another size.
const SLACK: Cost = Cost { calls: 20, bytes: 20 << 10 };

#[derive(Clone, Copy, Debug)]
struct Cost {
    calls: u64,
    /// Bytes that are read, and those of the aborted transactions in a response.
    bytes: u64,
}

/// How the cost may follow the size.
#[derive(Clone, Copy, Debug)]
enum Growth {
    None,
    Linear,
}

#[derive(Clone, Copy, Debug)]
enum Size {
    /// Of a closed segment, and of the active one.
    Bytes,
    /// As `Bytes`, with the indexes of an older Kafka.
    OldKafkaBytes,
    /// As `Bytes`, from Kafka, with the largest timestamp in the middle of each segment.
    UnorderedBytes,
    Segments,
    Aborts,
    Producers,
}

/// A log that was closed.
struct Stored {
    env: MemoryEnv,
    known: CheckpointState,
}

struct Meter {
    env: MemoryEnv,
    calls: Arc<AtomicU64>,
    bytes_before: u64,
}

type Operation = fn(Stored) -> Pin<Box<dyn Future<Output = Cost>>>;

fn config() -> LogConfig {
    LogConfig { retention_ms: Some(1_000_000), ..LogConfig::default() }
}

fn path(base: Offset, kind: FileKind) -> std::path::PathBuf {
    segment_path(Path::new(DIR), base, kind)
}

fn append_transaction(log: &mut Log, id: i64, sequence: i32) {
    let id = ProducerId(id);
    let producer = Some(build::Producer { id, epoch: 0, base_sequence: sequence });
    let options = BatchOptions { producer, transactional: true, ..BatchOptions::default() };
    let mut data = BatchBuilder::new(options);
    data.push(NewRecord { timestamp_ms: log.end().0 + 1, ..NewRecord::default() });
    append(log, &data.build_batch());
}

fn abort(log: &mut Log, id: i64) {
    let producer = ProducerIdAndEpoch { id: ProducerId(id), epoch: 0 };
    let marker = TxnMarker {
        producer,
        aborts: true,
        coordinator_epoch: 0,
        raises_epoch: false,
        decided_ms: None,
    };
    log.append_marker(&marker, LeaderEpoch(0), log.end().0 + 1).unwrap();
}

fn fill_segment(log: &mut Log, size: Size, scale: i64) {
    let base = log.end().0;
    match size {
        Size::Bytes | Size::OldKafkaBytes => {
            (1..=128 * scale).for_each(|n| _ = append(log, &batch(1, BATCH_BYTES, base + n)));
        }
        Size::UnorderedBytes => {
            let count = 128 * scale;
            for n in 0..count {
                append(log, &batch(1, BATCH_BYTES, base + 1 + (n + count / 2) % count));
            }
        }
        Size::Segments => _ = append(log, &batch(1, BATCH_BYTES, base + 1)),
        Size::Aborts => {
            // This transaction stays open beside all others of the segment.
            append_transaction(log, base + 2, 0);
            for sequence in 0..600 * scale as i32 {
                append_transaction(log, base + 1, sequence);
                abort(log, base + 1);
            }
            abort(log, base + 2);
        }
        Size::Producers => {
            for id in base..base + 200 * scale {
                append(log, &numbered(Some((id, 0)), 1, 100, id + 1));
            }
        }
    }
}

impl Stored {
    async fn new(size: Size, scale: i64) -> Stored {
        let env = memory();
        let (mut log, _) = open(&env, &config(), unclean(Offset(0))).await.unwrap();
        let segments = if matches!(size, Size::Segments) { 10 * scale } else { 2 };
        for nth in 0..segments {
            if nth > 0 {
                log.roll(log.end(), 0).unwrap();
            }
            fill_segment(&mut log, size, scale);
            sync(&mut log).await;
        }

        let bases: Vec<Offset> = log.segments.bases().collect();
        let stored = Stored { env, known: close(log).await };
        match size {
            Size::OldKafkaBytes => bases.into_iter().for_each(|base| stored.index_appends(base)),
            Size::UnorderedBytes => {
                _ = stored.env.disk().remove(&Path::new(DIR).join(CHECKSUMS_FILE))
            }
            _ => {}
        }
        stored
    }

    /// Gives each entry the position of the batch before its own, as if both were one append.
    fn index_appends(&self, base: Offset) {
        let path = path(base, FileKind::Index);
        let mut index = self.env.disk().contents(&path).unwrap();
        for entry in index.as_chunks_mut::<8>().0 {
            let position = u32::from_be_bytes(entry[4..].try_into().unwrap());
            let earlier = position - batch(1, BATCH_BYTES, 0).size_bytes();
            entry[4..].copy_from_slice(&earlier.to_be_bytes());
        }
        self.env.disk().put(&path, index);
    }

    async fn open(&self) -> Log {
        open(&self.env, &config(), self.known).await.unwrap().0
    }

    fn meter(&self) -> Meter {
        let calls = Arc::new(AtomicU64::new(0));
        let counted = calls.clone();
        self.env.disk().set_hook(move |_, _| {
            counted.fetch_add(1, Ordering::Relaxed);
            Ok(())
        });
        Meter { env: self.env.clone(), calls, bytes_before: self.env.disk().bytes_read() }
    }
}

impl Meter {
    fn cost(&self) -> Cost {
        let bytes = self.env.disk().bytes_read() - self.bytes_before;
        Cost { calls: self.calls.load(Ordering::Relaxed), bytes }
    }
}

async fn measure(log: &mut Log) {
    let measured = log.begin_measure().unwrap().execute().await.unwrap();
    assert!(log.on_measured(measured).is_empty());
}

fn request(log: &Log, from: Offset) -> ReadRequest {
    ReadRequest {
        from,
        limit: log.end(),
        bytes_max: FETCH_BYTES,
        at_least_one: true,
        include_aborted_txns: true,
    }
}

/// One fetch in each half of the log. The first round may learn something for the second.
async fn fetch(stored: Stored) -> Cost {
    let log = stored.open().await;
    let round = async |shift: i64| {
        let mut listed = 0;
        for quarter in [1, 3] {
            let request = request(&log, Offset(quarter * log.end().0 / 4 + shift));
            let slice = log.read(&request).unwrap().resolve().await.unwrap();
            assert!(slice.len > 0);
            listed += slice.aborted_txns.len() as u64;
        }
        listed
    };
    round(0).await;

    let meter = stored.meter();
    let listed = round(1).await;
    let cost = meter.cost();
    Cost { bytes: cost.bytes + 16 * listed, ..cost }
}

async fn search_by_time(stored: Stored) -> Cost {
    let mut log = stored.open().await;
    measure(&mut log).await;

    let meter = stored.meter();
    let lookup = log.timestamp_lookup();
    assert!(lookup.at_or_after(log.end().0, log.end()).await.unwrap().is_some());
    assert!(lookup.largest_timestamp(log.end()).await.unwrap().is_some());
    meter.cost()
}

/// With the look at each closed segment that the first pass of retention takes.
async fn start(stored: Stored) -> Cost {
    let meter = stored.meter();
    measure(&mut stored.open().await).await;
    meter.cost()
}

/// The log has rolled at its recovery point, and was idle since.
async fn start_after_crash(stored: Stored) -> Cost {
    let mut log = stored.open().await;
    log.roll(log.end(), 0).unwrap();
    let known = unclean(close(log).await.recovery_point);

    let meter = stored.meter();
    let (log, _) = open(&stored.env, &config(), known).await.unwrap();
    assert_eq!(log.end(), known.recovery_point);
    meter.cost()
}

async fn append_and_stop(stored: Stored) -> Cost {
    let mut log = stored.open().await;
    let meter = stored.meter();
    append(&mut log, &batch(1, 10, 1));
    close(log).await;
    meter.cost()
}

/// The name of an operation, and how its work may grow with each size.
type Row = (&'static str, Operation, &'static [(Size, Growth)]);

#[rustfmt::skip]
const TABLE: &[Row] = &[
    ("a fetch", |stored| Box::pin(fetch(stored)), &[
        (Size::Bytes, Growth::None),
        (Size::OldKafkaBytes, Growth::None),
        (Size::Segments, Growth::None),
        (Size::Aborts, Growth::None),
        (Size::Producers, Growth::None),
    ]),
    ("a search by time", |stored| Box::pin(search_by_time(stored)), &[
        (Size::Bytes, Growth::None),
        (Size::OldKafkaBytes, Growth::None),
        (Size::UnorderedBytes, Growth::None),
        (Size::Segments, Growth::None),
    ]),
    ("a start", |stored| Box::pin(start(stored)), &[
        (Size::Bytes, Growth::None),
        (Size::OldKafkaBytes, Growth::None),
        (Size::UnorderedBytes, Growth::None),
        (Size::Segments, Growth::Linear),
        (Size::Aborts, Growth::None),
        (Size::Producers, Growth::Linear),
    ]),
    ("a start after a crash", |stored| Box::pin(start_after_crash(stored)), &[
        (Size::Bytes, Growth::None),
        (Size::OldKafkaBytes, Growth::None),
        (Size::UnorderedBytes, Growth::None),
        (Size::Segments, Growth::Linear),
        (Size::Aborts, Growth::None),
        (Size::Producers, Growth::Linear),
    ]),
    ("an append and a stop", |stored| Box::pin(append_and_stop(stored)), &[
        (Size::Bytes, Growth::None),
        (Size::Segments, Growth::None),
        (Size::Aborts, Growth::None),
        (Size::Producers, Growth::None),
    ]),
];

#[test]
fn no_work_grows_faster_than_its_job() {
    run(async {
        let mut failures = Vec::new();
        for &(name, operation, sizes) in TABLE {
            for &(size, growth) in sizes {
                let once = operation(Stored::new(size, 1).await).await;
                let tenfold = operation(Stored::new(size, 10).await).await;

                let factor = if matches!(growth, Growth::Linear) { 10 } else { 1 };
                if tenfold.calls > factor * once.calls + SLACK.calls
                    || tenfold.bytes > factor * once.bytes + SLACK.bytes
                {
                    failures.push(format!("{name}, by {size:?}: {once:?}, then {tenfold:?}"));
                }
            }
        }
        assert!(failures.is_empty(), "{}", failures.join("\n"));
    });
}

#[test]
fn a_read_without_room_touches_no_file_and_tells_that_there_are_records() {
    run(async {
        let stored = Stored::new(Size::Aborts, 1).await;
        let log = stored.open().await;
        let meter = stored.meter();

        let request = ReadRequest { bytes_max: 0, at_least_one: false, ..request(&log, Offset(9)) };
        let slice = log.read(&request).unwrap().resolve().await.unwrap();
        assert_eq!((slice.len, slice.aborted_txns.len(), meter.cost().calls), (0, 0, 0));
        assert!(slice.available > 0 && slice.has_more);
    });
}

#[test]
fn the_size_of_a_log_is_known_when_it_is_opened() {
    run(async {
        let mut log = Stored::new(Size::Segments, 1).await.open().await;
        let at_start = log.size_bytes();

        measure(&mut log).await;
        assert_eq!(at_start, log.size_bytes());
    });
}

#[test]
fn each_slice_lists_all_aborted_transactions_of_its_records() {
    run(async {
        let log = Stored::new(Size::Aborts, 1).await.open().await;
        let view = log.segments.view(log.end(), [log.end(); 2]);
        let mut all = view.aborted_in(&view.segment(0)).await.unwrap();
        all.extend(view.aborted_in(&view.active_segment()).await.unwrap());

        for from in (0..log.end().0).step_by(37).map(Offset) {
            let request = ReadRequest { bytes_max: 1 + 7 * from.0 as u32, ..request(&log, from) };
            let slice = log.read(&request).unwrap().resolve().await.unwrap();
            let mut bytes = slice.file.unwrap().read_at(slice.at, slice.len).await.unwrap();
            let mut end = from;
            while let Ok(Some(batch)) = Batch::split(&mut bytes) {
                end = batch.next_offset();
            }

            let needed: Vec<_> =
                all.iter().filter(|txn| txn.last >= from && txn.first < end).collect();
            let listed: Vec<_> = slice.aborted_txns.iter().filter(|txn| txn.first < end).collect();
            assert_eq!(listed, needed, "from {from}");
        }
    });
}

#[test]
fn retention_checks_an_age_that_only_the_time_index_tells() {
    run(async {
        let stored = Stored::new(Size::UnorderedBytes, 1).await;
        // The index loses its largest timestamps, and is still above those of the last batches.
        let times = path(Offset(0), FileKind::TimeIndex);
        stored.env.disk().put(&times, stored.env.disk().contents(&times).unwrap()[..24].to_vec());
        let mut log = stored.open().await;
        measure(&mut log).await;

        let before_ms = 100;
        let now_ms = 1_000_000 + before_ms;
        assert!(log.summaries().unwrap()[0].largest_timestamp_ms < before_ms);
        assert!(log.begin_delete_old_segments(log.end(), now_ms).unwrap().is_none());

        let check = log.begin_check_age(Offset(0), before_ms).unwrap();
        log.on_measured(check.execute().await.unwrap());
        assert!(log.begin_check_age(Offset(0), i64::MAX).is_none());
        assert!(log.begin_delete_old_segments(log.end(), 1_000_128).unwrap().is_none());
        assert!(log.begin_delete_old_segments(log.end(), 1_000_129).unwrap().is_some());
    });
}

#[test]
fn a_time_index_that_lacks_the_recorded_timestamp_is_not_believed() {
    run(async {
        let stored = Stored::new(Size::UnorderedBytes, 1).await;
        let times = path(Offset(0), FileKind::TimeIndex);
        stored.env.disk().put(&times, stored.env.disk().contents(&times).unwrap()[..24].to_vec());
        let recorded =
            LogChecksums { largest_timestamps: [(0, 128)].into(), ..LogChecksums::default() };
        stored.env.disk().put(&Path::new(DIR).join(CHECKSUMS_FILE), recorded.to_text().into());

        let mut log = stored.open().await;
        measure(&mut log).await;
        assert_eq!(log.summaries().unwrap()[0].largest_timestamp_ms, 128);
    });
}

#[test]
fn a_fetch_notices_damage_in_the_part_of_a_transaction_index_that_it_needs() {
    run(async {
        let stored = Stored::new(Size::Aborts, 1).await;
        let log = stored.open().await;
        let fetch = async |from| log.read(&request(&log, Offset(from))).unwrap().resolve().await;
        fetch(0).await.unwrap();

        stored.env.disk().flip_bit(&path(Offset(0), FileKind::TxnIndex), 9);
        assert!(fetch(900).await.is_ok());
        assert!(matches!(fetch(0).await, Err(ReadError::TxnIndex { base: Offset(0) })));
    });
}

#[test]
fn a_fetch_lists_the_aborts_that_have_replaced_truncated_ones() {
    run(async {
        let mut log = Stored::new(Size::Aborts, 1).await.open().await;
        let base = log.segments.active().base();
        let end = log.end();
        log.aborted_txns(base, end).await.unwrap();

        let truncation = log.begin_truncate(base.plus(1)).unwrap().unwrap();
        log.truncate(truncation.resolve().await.unwrap(), 0).unwrap();
        sync(&mut log).await;
        fill_segment(&mut log, Size::Aborts, 1);

        let view = log.segments.view(log.end(), [base; 2]);
        let written = view.aborted_in(&view.active_segment()).await.unwrap();
        assert_eq!(log.aborted_txns(base, log.end()).await.unwrap(), written);
    });
}
