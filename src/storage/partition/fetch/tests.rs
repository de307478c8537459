//! Reads that wait for the disk while retention or compaction changes their segments.

use std::future::poll_fn;
use std::path::Path;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use ottla_base::env::disk::Disk;
use ottla_base::types::{DirectoryId, ProducerId, TopicId};
use ottla_config::tables::topic::TopicConfig;
use ottla_metadata::topic::PartitionRegistration;
use ottla_os::TokioEnv;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord, Producer};
use ottla_protocol::records::control::ControlType;
use ottla_testkit::memory::MemoryEnv;

use super::*;
use crate::directory::flusher::Flusher;
use crate::log::Log;
use crate::log::checkpoint::write_checkpoints;
use crate::log::cleaner::{CleanError, CleanerOptions};
use crate::log::packed::Packer;
use crate::partition::corruption::ScrubCursor;
use crate::partition::follower::ReplicaFetchResult;
use crate::partition::list_offsets::ListOffsetsParams;
use crate::remote::buffers::BlockBuffers;

const DIRECTORY: &str = "/data";
/// More than `segment.ms`.
const SEGMENTS_APART_MS: i64 = 8 * 24 * 3600 * 1000;
const SEARCHER: ListOffsetsParams = ListOffsetsParams {
    current_epoch: LeaderEpoch(-1),
    leader_only: false,
    from_consumer: false,
    read_committed: false,
};

struct Hosted(Arc<Partition>, MemoryEnv);

impl Hosted {
    async fn with_segments(count: i64) -> Hosted {
        let env = MemoryEnv::new(TokioEnv::new(tokio::runtime::Handle::current()));
        let directory = Path::new(DIRECTORY);
        env.disk().put(&directory.join("meta.properties"), Vec::new());

        let id = TopicId([1; 16]);
        let path = directory.join("t-0");
        let opened =
            Log::open(env.erased(), &path, id, Arc::default(), Default::default(), 0).await;
        let log = opened.unwrap().log;
        let flusher = Flusher::start(&env.erased(), directory, DirectoryId([1; 16]));
        let mut config = TopicConfig::default();
        config.cleanup_policy.compact = true;

        let name = ("t".into(), id, 0);
        let hosted = Hosted(
            Partition::new(&env.erased(), name, NodeId(1), log, Offset(0), config.into(), flusher),
            env,
        );
        hosted.0.on_hosted(Arc::default(), Arc::default());
        hosted.0.allow_gaps();
        hosted.elect(NodeId(2), 0);
        for number in 0..count {
            hosted.replicate_segment(number).await;
        }
        hosted
    }

    fn elect(&self, leader: NodeId, epoch: i32) {
        let registration = PartitionRegistration {
            replicas: vec![NodeId(1), NodeId(2)],
            isr: vec![leader],
            leader: Some(leader),
            leader_epoch: LeaderEpoch(epoch),
            partition_epoch: epoch,
            ..PartitionRegistration::default()
        };
        self.0.on_registration(&registration, |_| None);
    }

    async fn replicate_segment(&self, number: i64) {
        self.replicate(&segment(number)).await;
    }

    async fn replicate(&self, batches: &[Batch]) {
        let (fetch, _) = self.0.begin_replica_fetch(false).unwrap();
        let result = ReplicaFetchResult::Records {
            high_watermark: batches.last().unwrap().next_offset(),
            epoch_start: Offset(0),
            log_start: Offset(0),
            is_empty: false,
        };
        self.0.on_replica_fetched(&fetch, &result, batches).unwrap();
        self.0.wait_until_acked().await;

        let mut begun = Vec::from_iter(self.0.begin_checkpoint().unwrap());
        for done in write_checkpoints(&self.0.env, Path::new(DIRECTORY), &mut begun).await.unwrap()
        {
            self.0.on_checkpointed(done);
        }
    }

    async fn compact(&self) {
        let options = CleanerOptions {
            dedupe_bytes: 1 << 16,
            load_factor: 0.9,
            io_bytes: 1 << 16,
            delete_retention_ms: 0,
            keeps_tombstones: false,
        };
        let dirty = self.0.find_dirty_log(true).await.unwrap().unwrap();

        let mut cleaning = self.0.begin_cleaning(&dirty, options, f64::MAX).unwrap();
        while let Some(segment) = cleaning.next_segment().await.unwrap() {
            cleaning.replace(segment).await.unwrap();
        }
        cleaning.finish();
    }

    /// As when `file.delete.delay.ms` has passed.
    fn remove_deleted_files(&self) {
        let disk = self.1.disk();
        for path in disk.paths() {
            if path.extension().is_some_and(|ending| ending == "deleted") {
                disk.remove(&path).unwrap();
            }
        }
    }

    /// Runs `read` until it waits for the disk for the first time.
    fn begin<F: Future>(&self, read: F) -> Pin<Box<F>> {
        let mut read = Box::pin(read);
        self.1.disk().set_calls_waiting(true);
        assert!(read.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        self.1.disk().set_calls_waiting(false);
        read
    }

    /// Compacts the log, and begins another `read` each time that the compaction waits for the disk.
    async fn read_at_each_step<F: Future>(&self, read: impl Fn() -> F) -> Vec<F::Output> {
        let disk = self.1.disk();
        let mut compaction = pin!(self.compact());
        let mut results = vec![];
        let mut waiting = vec![];

        poll_fn(|cx| {
            disk.set_calls_waiting(true);
            let step = compaction.as_mut().poll(cx);
            disk.set_calls_waiting(false);

            let mut begun = Box::pin(read());
            match begun.as_mut().poll(cx) {
                Poll::Ready(result) => results.push(result),
                Poll::Pending => waiting.push(begun),
            }
            step
        })
        .await;

        for begun in waiting {
            results.push(begun.await);
        }
        assert!(results.len() > 4, "a replacement alone has four syncs");
        results
    }
}

fn time_of(segment: i64) -> i64 {
    (1 + segment) * SEGMENTS_APART_MS
}

/// A plain record, a transactional one, and the marker that aborts it.
fn segment(number: i64) -> [Batch; 3] {
    [0, 1, 2].map(|index| {
        let offset = 3 * number + index;
        let is_marker = index == 2;
        let base_sequence = if is_marker { -1 } else { number as i32 };
        let producer = Producer { id: ProducerId(1), epoch: 0, base_sequence };
        let mut batch = BatchBuilder::new(BatchOptions {
            base_offset: Offset(offset),
            leader_epoch: LeaderEpoch(0),
            producer: (index > 0).then_some(producer),
            transactional: index > 0,
            control: is_marker,
            ..BatchOptions::default()
        });

        let timestamp_ms = time_of(number);
        if is_marker {
            batch.push_control(ControlType::Abort, timestamp_ms, Bytes::from_static(&[0; 6]));
        } else {
            let key = Some(Bytes::from(offset.to_string()));
            batch.push(NewRecord { timestamp_ms, value: key.clone(), key, headers: vec![] });
        }
        batch.build_batch()
    })
}

#[tokio::test]
async fn a_fetch_that_compaction_overtakes_shows_no_aborted_record_as_committed() {
    let hosted = Hosted::with_segments(2).await;
    let params = FetchParams {
        fetch_offset: Offset(0),
        bytes_max: u32::MAX,
        at_least_one: true,
        read_committed: true,
        from_follower: false,
        leader_only: false,
        current_epoch: LeaderEpoch(-1),
        last_fetched_epoch: None,
    };
    let fetch = hosted.begin(hosted.0.find_records(&params));

    hosted.compact().await;
    hosted.replicate_segment(2).await;
    hosted.compact().await;

    let slice = fetch.await.unwrap().slice;
    let mut bytes = read_bytes(&slice).await.unwrap();
    let mut visible = vec![];
    while let Some(batch) = Batch::split(&mut bytes).unwrap() {
        let is_aborted = slice.aborted_txns.iter().any(|txn| txn.first == batch.base_offset());
        if !is_aborted && !batch.is_control() && batch.record_count() > 0 {
            visible.push(batch.base_offset().0);
        }
    }
    assert_eq!(visible, [0], "the fetch reads the segment that it has begun with");
}

#[tokio::test]
async fn a_search_by_time_that_compaction_overtakes_skips_no_segment() {
    let hosted = Hosted::with_segments(3).await;
    let search = hosted.begin(hosted.0.offset_for_timestamp(time_of(1), SEARCHER));

    hosted.compact().await;
    hosted.remove_deleted_files();

    assert_eq!(search.await.unwrap().unwrap().offset, Offset(3));
}

#[tokio::test]
async fn a_search_by_time_that_retention_overtakes_begins_again() {
    let hosted = Hosted::with_segments(2).await;
    hosted.elect(NodeId(1), 1);
    let search = hosted.begin(hosted.0.offset_for_timestamp(time_of(0), SEARCHER));

    assert_eq!(hosted.0.delete_old_segments().await.unwrap(), 2);
    hosted.remove_deleted_files();

    assert_eq!(search.await.unwrap(), None);
}

#[tokio::test]
async fn a_search_by_time_succeeds_at_each_step_of_a_compaction() {
    let hosted = Hosted::with_segments(3).await;
    let search = || hosted.0.offset_for_timestamp(time_of(1), SEARCHER);

    for result in hosted.read_at_each_step(search).await {
        assert_eq!(result.unwrap().unwrap().offset, Offset(3));
    }
    assert!(hosted.0.lock().damage_reported.is_empty());
}

#[tokio::test]
async fn an_upload_of_one_segment_succeeds_at_each_step_of_its_merge() {
    let hosted = Hosted::with_segments(3).await;
    hosted.elect(NodeId(1), 1);
    let buffers = BlockBuffers::default();
    let upload = || hosted.0.read_block(LeaderEpoch(1), Offset(0)..Offset(3), &buffers);

    for result in hosted.read_at_each_step(upload).await {
        let headers = result.unwrap().headers;
        assert_eq!(headers[0].base_offset(), Offset(0));
        assert!(headers.iter().all(|header| header.next_offset() <= Offset(3)));
    }

    let state = hosted.0.lock();
    assert_eq!(state.log.segment_of(Offset(0)), (Offset(0), Offset(6)), "the segments are merged");
    assert!(state.reported.is_empty() && state.damage_reported.is_empty());
}

#[tokio::test]
async fn an_upload_that_compaction_overtakes_reports_no_damage() {
    let hosted = Hosted::with_segments(3).await;
    hosted.elect(NodeId(1), 1);
    let read = hosted.begin(hosted.0.aborted_between(LeaderEpoch(1), Offset(0)..Offset(6)));

    hosted.compact().await;
    hosted.remove_deleted_files();

    assert_eq!(read.await.unwrap().len(), 2);
    assert!(hosted.0.lock().damage_reported.is_empty());
}

#[tokio::test]
async fn a_fetch_at_each_step_of_a_compaction_finds_no_fault_in_an_index() {
    let hosted = Hosted::with_segments(3).await;
    let params = FetchParams { read_committed: true, ..one_batch_at(Offset(4)) };

    for found in hosted.read_at_each_step(|| hosted.0.find_records(&params)).await {
        let batch = Batch::parse(&read_bytes(&found.unwrap().slice).await.unwrap()).unwrap();
        assert!(batch.next_offset() > Offset(4));
    }
    assert!(hosted.0.lock().reported.is_empty());
}

/// Deletes the closed segments, and removes their files.
async fn delete_closed_segments(partition: &Partition) {
    let deletion = {
        let log = &mut partition.lock().log;
        log.begin_delete_segments(log.segment_count() - 1, false, 0).unwrap().unwrap()
    };
    deletion.rename_files().await.unwrap();
    partition.lock().log.on_segments_deleted(&deletion);
    deletion.remove_files().await;
}

fn plan_from(partition: &Partition, from: Offset) -> ReadPlan {
    let log = &partition.lock().log;
    let request = ReadRequest {
        from,
        limit: Offset(from.0 + 1),
        bytes_max: u32::MAX,
        at_least_one: true,
        include_aborted_txns: false,
    };
    log.read(&request).unwrap()
}

#[tokio::test]
async fn a_slow_reader_keeps_the_files_of_its_own_segment_and_of_no_other() {
    let Hosted(partition, env) = Hosted::with_segments(20).await;
    let open_before = env.disk().open_files();
    let fetch = plan_from(&partition, Offset(3));
    let aborted = partition.lock().log.aborted_txns(Offset(3), Offset(30));

    delete_closed_segments(&partition).await;
    assert_eq!(env.disk().open_files(), open_before + 4, "the records, and three indexes");

    let slice = fetch.resolve().await.unwrap();
    assert_eq!(Batch::parse(&read_bytes(&slice).await.unwrap()).unwrap().base_offset(), Offset(3));
    assert!(aborted.await.unwrap_err().is_overtaken());

    drop(slice);
    assert_eq!(env.disk().open_files(), open_before);
}

#[tokio::test]
async fn a_reader_of_a_deleted_topic_does_not_read_the_next_topic_of_that_name() {
    let Hosted(partition, env) = Hosted::with_segments(2).await;
    let fetch = plan_from(&partition, Offset(0));

    partition.on_deleted(Unavailable::MovedAway);
    let other = segment(0).map(|batch| batch.to_bytes()).concat();
    env.disk().put(&Path::new(DIRECTORY).join(format!("t-0/{:020}.log", 0)), other);

    assert!(fetch.resolve().await.err().unwrap().is_overtaken());
}

#[tokio::test]
async fn retention_interrupts_the_cleaners_question_for_ages_and_fails_nothing() {
    let Hosted(partition, _) = Hosted::with_segments(3).await;
    let dirty = {
        let log = &partition.lock().log;
        log.dirty_segments(log.cleanable(log.end(), None).unwrap())
    };

    delete_closed_segments(&partition).await;

    let error = CleanError::from(dirty.has_older(0, i64::MAX).await.unwrap_err());
    assert!(matches!(error, CleanError::Interrupted), "{error}");
}

#[tokio::test]
async fn one_read_repairs_all_transaction_indexes_that_it_needs() {
    let hosted = Hosted::with_segments(4).await;
    hosted.elect(NodeId(1), 1);
    for base in [0, 3, 6] {
        hosted
            .1
            .disk()
            .flip_bit(&Path::new(DIRECTORY).join(format!("t-0/{base:020}.txnindex")), 17);
    }

    let aborted = hosted.0.aborted_between(LeaderEpoch(1), Offset(0)..Offset(9)).await;

    assert_eq!(aborted.unwrap().len(), 3);
    assert!(hosted.0.lock().damage_reported.is_empty());
}

#[tokio::test]
async fn a_log_with_a_reader_is_not_packed() {
    let Hosted(partition, _) = Hosted::with_segments(2).await;
    let mut buffer = [0; 1 << 12];
    let mut packs = || {
        let log = &mut partition.lock().log;
        log.release();
        log.pack(Path::new(DIRECTORY), &mut Packer::new(&mut buffer)).is_some()
    };

    let fetch = plan_from(&partition, Offset(0));
    assert!(!packs());

    drop(fetch);
    assert!(packs());
}

#[tokio::test]
async fn a_hole_that_a_truncation_shows_to_the_scrubber_or_a_send_is_not_surveyed() {
    let hosted = Hosted::with_segments(1).await;
    let mut cursor = ScrubCursor::at(Offset(0));
    let scrub = hosted.begin(hosted.0.scrub(&mut cursor));

    let truncation = hosted.0.lock().log.begin_truncate(Offset(1)).unwrap().unwrap();
    let cut = truncation.resolve().await.unwrap();
    hosted.0.lock().log.truncate(cut, 0).unwrap();

    assert!(!scrub.await.unwrap().is_intact);
    hosted.0.on_send_failed(Offset(0), &io::ErrorKind::UnexpectedEof.into());
    assert!(hosted.0.lock().reported.is_empty());

    hosted.0.on_send_failed(Offset(0), &io::Error::other("a bad sector"));
    assert!(!hosted.0.lock().reported.is_empty());
}

#[tokio::test]
async fn the_missing_files_of_a_replica_that_has_moved_away_are_no_damage() {
    let Hosted(partition, _) = Hosted::with_segments(2).await;
    partition.on_deleted(Unavailable::MovedAway);

    let mut state = partition.lock();
    partition.report_damage(&mut state, Offset(0), &ReadError::SegmentMissing);
    assert!(state.reported.is_empty() && state.damage_reported.is_empty());
}

/// A closed or an active segment of 24 batches of 256 KiB.
async fn with_large_segment(is_closed: bool) -> Hosted {
    let hosted = Hosted::with_segments(0).await;
    let batch = |offset: i64| {
        let base_offset = Offset(offset);
        let options =
            BatchOptions { base_offset, leader_epoch: LeaderEpoch(0), ..BatchOptions::default() };
        let mut batch = BatchBuilder::new(options);
        let timestamp_ms = if offset < 24 { 1 + offset } else { time_of(1) };
        let value = Some(vec![1; 256 << 10].into());
        batch.push(NewRecord { timestamp_ms, value, ..NewRecord::default() });
        batch.build_batch()
    };

    hosted.replicate(&Vec::from_iter((0..24).map(batch))).await;
    if is_closed {
        hosted.replicate(&[batch(24)]).await;
    }
    hosted.0.lock().log.release();
    hosted
}

#[tokio::test]
async fn a_wrong_index_gives_the_right_records_and_is_rebuilt_once() {
    let shifted: fn(&mut Vec<u8>) = |index| index.chunks_mut(4).for_each(|field| field[3] ^= 1);
    let zeroed: fn(&mut Vec<u8>) = |index| index.fill(0);
    let shortened: fn(&mut Vec<u8>) = |index| index.truncate(24);
    let cases = [("index", true), ("index", false), ("timeindex", true)];

    for ((ending, is_closed), damage) in
        cases.into_iter().flat_map(|case| [shifted, zeroed, shortened].map(|damage| (case, damage)))
    {
        let Hosted(partition, env) = with_large_segment(is_closed).await;
        let path = Path::new(DIRECTORY).join(format!("t-0/{:020}.{ending}", 0));
        let intact = env.disk().contents(&path).unwrap();
        let mut damaged = intact.clone();
        damage(&mut damaged);
        env.disk().put(&path, damaged);

        let reports_after_search = async || {
            let found = partition.offset_for_timestamp(23, SEARCHER).await.unwrap();
            assert_eq!(found.unwrap().offset, Offset(22));

            let slice = partition.find_records(&one_batch_at(Offset(22))).await.unwrap().slice;
            let batch = Batch::parse(&read_bytes(&slice).await.unwrap()).unwrap();
            assert_eq!(batch.base_offset(), Offset(22));
            partition.lock().changes.as_ref().unwrap().take_reported().len()
        };
        assert_eq!(reports_after_search().await, 1, "{ending}, {is_closed}");
        assert_eq!(partition.survey(Offset(0)).await.unwrap().unwrap().holes, []);
        assert_eq!(reports_after_search().await, 0, "it is reported once");

        partition.rebuild_indexes(Offset(0)).await;
        assert_eq!(env.disk().contents(&path).unwrap(), intact, "{ending}, {is_closed}");
    }
}

fn one_batch_at(fetch_offset: Offset) -> FetchParams {
    FetchParams {
        fetch_offset,
        bytes_max: 0,
        at_least_one: true,
        read_committed: false,
        from_follower: false,
        leader_only: false,
        current_epoch: LeaderEpoch(-1),
        last_fetched_epoch: None,
    }
}
