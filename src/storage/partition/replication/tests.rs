//! What checkpoints, retention and reads do while a replica changes its role or stops.

use ottla_base::env::erased::DynEnv;
use ottla_base::types::{DirectoryId, TopicId};
use ottla_config::tables::topic::TopicConfig;
use ottla_metadata::topic::PartitionRegistration;
use ottla_os::TokioEnv;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};

use super::*;
use crate::directory::flusher::Flusher;
use crate::log::Log;
use crate::partition::tier::Tier;
use crate::remote::manifest::Manifest;

const START: Offset = Offset(5);

type Follower = Arc<Partition>;

async fn follower(dir: &tempfile::TempDir) -> Follower {
    follower_from(dir, START).await
}

async fn follower_from(dir: &tempfile::TempDir, start: Offset) -> Follower {
    let (env, id) =
        (DynEnv::new(TokioEnv::new(tokio::runtime::Handle::current())), TopicId([1; 16]));
    let log = Log::create_anew(env.clone(), dir.path(), id, Arc::default(), start, 0).await;
    let flusher = Flusher::start(&env, dir.path(), DirectoryId([1; 16]));
    Partition::new(
        &env,
        ("t".into(), id, 0),
        NodeId(1),
        log.unwrap(),
        start,
        Arc::default(),
        flusher,
    )
}

/// The broker with the id `epoch` is elected.
fn led_by(epoch: i32) -> PartitionRegistration {
    PartitionRegistration {
        replicas: [1, 2, 3].map(NodeId).into(),
        isr: vec![NodeId(epoch)],
        leader: Some(NodeId(epoch)),
        leader_epoch: LeaderEpoch(epoch),
        partition_epoch: epoch,
        ..PartitionRegistration::default()
    }
}

/// The log of the new leader is empty `at` that offset.
fn begin(follower: &Follower, epoch: i32, at: i64) -> (ReplicaFetch, ReplicaTruncation) {
    follower.on_registration(&led_by(epoch), |_| None);
    let (fetch, _) = follower.begin_replica_fetch(false).unwrap();
    let result = ReplicaFetchResult::OutOfRange { log_start: Offset(at), log_end: Offset(at) };
    let truncation = follower.on_replica_fetched(&fetch, &result, &[]).unwrap().unwrap();
    follower.begin_truncation(&fetch, truncation);
    (fetch, truncation)
}

#[tokio::test]
async fn the_fetcher_of_an_earlier_leader_does_not_end_a_truncation() {
    let dir = tempfile::tempdir().unwrap();
    let follower = follower(&dir).await;
    let recovery_point = || follower.offsets_to_checkpoint().unwrap().recovery_point;
    let (earlier, later) = (begin(&follower, 2, 8), begin(&follower, 3, 9));
    follower.begin_truncation(&earlier.0, earlier.1);
    follower.truncate(&earlier.0, earlier.1).await.unwrap();
    assert_eq!(recovery_point(), Offset(0));
    follower.truncate(&later.0, later.1).await.unwrap();
    assert_eq!(recovery_point(), Offset(9));
}

#[tokio::test]
async fn a_directory_is_in_use_while_a_flush_may_sync_it_by_its_name() {
    let dir = tempfile::tempdir().unwrap();
    let follower = follower(&dir).await;
    follower.flusher.request_flush(&follower).unwrap();
    while follower.lock().log.is_dirty() {
        tokio::task::yield_now().await;
    }

    follower.wait_until_unused().await;
    assert!(follower.lock().log.is_flushed());
}

#[tokio::test]
async fn a_log_without_segments_begins_at_the_lower_of_its_old_end_and_new_start() {
    for (new_start, checkpointed) in [(9, START), (2, Offset(2))] {
        let dir = tempfile::tempdir().unwrap();
        let follower = follower(&dir).await;
        begin(&follower, 2, new_start);
        assert_eq!(follower.offsets_to_checkpoint().unwrap().log_start, Some(checkpointed));
    }
}

#[tokio::test]
async fn retention_leaves_a_log_alone_that_is_truncated_or_stops() {
    for (is_truncated, stops, deleted) in [(true, false, 0), (false, true, 0), (false, false, 1)] {
        let dir = tempfile::tempdir().unwrap();
        let follower = follower(&dir).await;
        follower.on_registration(&led_by(2), |_| None);
        let options =
            BatchOptions { base_offset: START, leader_epoch: LeaderEpoch(2), ..Default::default() };
        let mut expired = BatchBuilder::new(options);
        expired.push(NewRecord { timestamp_ms: 1, ..NewRecord::default() });
        let (fetch, _) = follower.begin_replica_fetch(false).unwrap();
        let (high_watermark, log_start) = (START.plus(1), START);
        let result = ReplicaFetchResult::Records {
            high_watermark,
            epoch_start: Offset(0),
            log_start,
            is_empty: false,
        };
        follower.on_replica_fetched(&fetch, &result, &[expired.build_batch()]).unwrap();
        while follower.lock().log.durable_end() < high_watermark {
            tokio::task::yield_now().await;
        }
        if is_truncated {
            begin(&follower, 3, 9);
        } else if stops {
            follower.begin_stop();
        }
        assert_eq!(follower.delete_old_segments().await.unwrap(), deleted);
    }
}

#[tokio::test]
async fn a_log_that_still_takes_records_is_not_closed() {
    let dir = tempfile::tempdir().unwrap();
    assert!(follower(&dir).await.begin_close(true).is_err());
}

#[tokio::test]
async fn a_read_that_meets_damage_reports_its_segment() {
    let dir = tempfile::tempdir().unwrap();
    let leader = follower(&dir).await;
    leader.on_registration(&led_by(1), |_| None);
    leader.on_read_error(START, &crate::log::read::ReadError::SegmentMissing);
    assert!(leader.lock().damage_reported.contains(&START));
}

/// Where a reader diverges from a log whose first batch comes ten offsets after its `start`, in epoch 7. Both
/// pairs are an epoch and an offset.
async fn diverges_in_gap(
    start: Offset,
    from_follower: bool,
    (epoch, offset): (i32, i64),
) -> Option<(i32, i64)> {
    let dir = tempfile::tempdir().unwrap();
    let partition = follower_from(&dir, start).await;
    let mut batch = BatchBuilder::new(BatchOptions::default());
    batch.push(NewRecord::default());
    let batch = batch.build_batch().at_offset(start.plus(10), LeaderEpoch(7));
    let mut state = partition.lock();
    state.log.append_as_follower(&[batch], LeaderEpoch(7), 0).unwrap();
    let params = FetchParams {
        fetch_offset: Offset(offset),
        bytes_max: 1000,
        at_least_one: true,
        read_committed: false,
        from_follower,
        leader_only: true,
        current_epoch: LeaderEpoch(7),
        last_fetched_epoch: Some(LeaderEpoch(epoch)),
    };
    state.diverging_epoch(&params).unwrap().map(|known| (known.epoch.0, known.end.0))
}

#[tokio::test]
async fn a_follower_diverges_in_a_gap_at_the_start_of_the_log() {
    assert_eq!(diverges_in_gap(START, true, (6, 10)).await, Some((6, START.0)));
    assert_eq!(diverges_in_gap(START, false, (6, 10)).await, None);
}

#[tokio::test]
async fn a_gap_at_offset_0_belongs_to_epoch_0() {
    assert_eq!(diverges_in_gap(Offset(0), true, (0, 14)).await, Some((0, 10)));
    assert_eq!(diverges_in_gap(Offset(0), true, (0, 10)).await, None);
    assert_eq!(diverges_in_gap(Offset(0), true, (2, 7)).await, Some((0, 10)));
}

#[tokio::test]
async fn a_follower_does_not_append_while_the_disk_reserve_is_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let follower = follower(&dir).await;
    follower.on_registration(&led_by(2), |_| None);
    let append = || {
        let options =
            BatchOptions { base_offset: START, leader_epoch: LeaderEpoch(2), ..Default::default() };
        let mut batch = BatchBuilder::new(options);
        batch.push(NewRecord::default());
        let (fetch, _) = follower.begin_replica_fetch(false).unwrap();
        let (high_watermark, log_start) = (START, START);
        let result = ReplicaFetchResult::Records {
            high_watermark,
            epoch_start: Offset(0),
            log_start,
            is_empty: false,
        };
        follower.on_replica_fetched(&fetch, &result, &[batch.build_batch()])
    };
    let reserve = follower.flusher.reserve();
    reserve.release_if_full(&io::ErrorKind::StorageFull.into(), ReserveUse::Essential);
    assert!(matches!(append(), Err(AppendError::Io(_))));
    assert_eq!(follower.lock().log.end(), START);
    reserve.refill().unwrap();
    append().unwrap();
    assert_eq!(follower.lock().log.end(), START.plus(1));
}

#[tokio::test]
async fn a_follower_gets_whole_batches_only() {
    let dir = tempfile::tempdir().unwrap();
    let leader = follower(&dir).await;
    leader.on_registration(&led_by(1), |_| None);
    let mut batch = BatchBuilder::new(BatchOptions::default());
    batch.push(NewRecord::default());
    let batch = batch.build_batch();
    let batches =
        [0, 1, 2].map(|number| batch.clone().at_offset(START.plus(number), LeaderEpoch(1)));
    leader.lock().log.append_as_follower(&batches, LeaderEpoch(1), 0).unwrap();

    let size = batch.size_bytes();
    for (bytes_max, sent) in
        [(1, size), (2 * size - 1, size), (2 * size, 2 * size), (4 * size, 3 * size)]
    {
        let params = FetchParams {
            fetch_offset: START,
            bytes_max,
            at_least_one: true,
            read_committed: false,
            from_follower: true,
            leader_only: true,
            current_epoch: LeaderEpoch(1),
            last_fetched_epoch: None,
        };
        assert_eq!(leader.read(&params).unwrap().plan.resolve().await.unwrap().len, sent);
    }
}

#[tokio::test]
async fn a_leader_that_skips_offsets_after_its_claim_keeps_the_start_of_the_store() {
    let dir = tempfile::tempdir().unwrap();
    let leader = follower(&dir).await;
    let epoch = LeaderEpoch(1);
    leader
        .on_configured(TopicConfig { remote_storage_enable: true, ..Default::default() }.into(), 1);
    leader.on_registration(&led_by(1), |_| None);
    leader.on_manifest(Tier::of(&Manifest {
        is_tiered: true,
        end: START,
        leader_epoch: epoch,
        ..Manifest::default()
    }));

    assert!(leader.begin_skip(epoch, START));
    leader.skip_to(epoch, Offset(9)).await.unwrap();

    assert_eq!(leader.log_start(), Offset(9));
    assert_eq!(leader.lock().known_start(), Some(Offset(0)));
}
