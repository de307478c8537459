use std::path::Path;
use std::task::{Context, Waker};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::types::{DirectoryId, LeaderEpoch, NodeId, Offset, ProducerId, TopicId};
use ottla_metadata::topic::PartitionRegistration;
use ottla_os::TokioEnv;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord, Producer};
use ottla_testkit::memory::MemoryEnv;

use super::*;
use crate::directory::flusher::Flusher;
use crate::log::checkpoint::write_checkpoints;
use crate::partition::follower::ReplicaFetchResult;
use crate::partition::list_offsets::ListOffsetsParams;
use crate::partition::waiters::WaiterId;

type Hosted = Arc<Partition>;

const DIRECTORY: &str = "/data";

/// The replica of broker 1, with one on broker 2.
async fn hosted(leader: i32, isr: &[i32]) -> Hosted {
    let env = MemoryEnv::new(TokioEnv::new(tokio::runtime::Handle::current()));
    let (directory, id) = (Path::new(DIRECTORY), TopicId([1; 16]));
    env.disk().put(&directory.join("meta.properties"), Vec::new());
    let path = directory.join("t-0");
    let log = Log::open(env.erased(), &path, id, Arc::default(), Default::default(), 0)
        .await
        .unwrap()
        .log;
    let flusher = Flusher::start(&env.erased(), directory, DirectoryId([1; 16]));
    let name = ("t".into(), id, 0);
    let partition =
        Partition::new(&env.erased(), name, NodeId(1), log, Offset(0), Arc::default(), flusher);
    partition.on_hosted(Arc::default(), Arc::default());
    let registration = PartitionRegistration {
        replicas: vec![NodeId(1), NodeId(2)],
        isr: isr.iter().copied().map(NodeId).collect(),
        leader: Some(NodeId(leader)),
        ..PartitionRegistration::default()
    };
    partition.on_registration(&registration, |_| None);
    partition
}

fn packs(partition: &Hosted) -> bool {
    partition.pack();
    partition.lock_if_unpacked().is_none()
}

/// Copies one batch of each of so many producers.
async fn replicate(follower: &Hosted, producers: i64) {
    let batch = |n| {
        let producer = Some(Producer { id: ProducerId(n), epoch: 0, base_sequence: 0 });
        let (base_offset, leader_epoch) = (Offset(n), LeaderEpoch(0));
        let options = BatchOptions { base_offset, leader_epoch, producer, ..Default::default() };
        let mut batch = BatchBuilder::new(options);
        batch.push(NewRecord { timestamp_ms: 1_700_000_000_000 + n, ..NewRecord::default() });
        batch.build_batch()
    };
    let (fetch, _) = follower.begin_replica_fetch(false).unwrap();
    let (high_watermark, log_start) = (Offset(producers), Offset(0));
    let result = ReplicaFetchResult::Records {
        high_watermark,
        epoch_start: Offset(0),
        log_start,
        is_empty: false,
    };
    let batches: Vec<_> = (0..producers).map(batch).collect();
    follower.on_replica_fetched(&fetch, &result, &batches).unwrap();
    follower.wait_until_acked().await;
}

async fn checkpoint(partition: &Hosted) {
    let mut begun = Vec::from_iter(partition.begin_checkpoint().unwrap());
    let done = write_checkpoints(&partition.env, Path::new(DIRECTORY), &mut begun).await.unwrap();
    done.into_iter().for_each(|done| partition.on_checkpointed(done));
}

#[tokio::test]
async fn a_log_is_packed_when_its_files_are_closed_and_comes_back_whole() {
    let follower = hosted(2, &[1, 2]).await;
    replicate(&follower, 3).await;
    assert!(!packs(&follower), "it needs a checkpoint");
    checkpoint(&follower).await;
    assert!(!packs(&follower), "its files are open");
    checkpoint(&follower).await;
    let described = || {
        let State { log, replica, is_changed, .. } = &*follower.lock();
        let offsets = (log.start(), log.end(), log.durable_end(), log.recovery_point());
        let rest = (log.dir(), log.config(), log.size_bytes(), log.epochs(), log.producers());
        format!("{offsets:?} {rest:?} {replica:?} {is_changed}")
    };
    let (before, records) = (described(), follower.read_to_copy(Offset(1)).await.unwrap());
    assert!(packs(&follower));
    assert_eq!(described(), before);
    assert_eq!(follower.read_to_copy(Offset(1)).await.unwrap(), records);
}

#[tokio::test]
async fn a_large_state_stays_unpacked() {
    let follower = hosted(2, &[1, 2]).await;
    replicate(&follower, 500).await;
    checkpoint(&follower).await;
    checkpoint(&follower).await;
    assert!(!packs(&follower));
}

#[tokio::test]
async fn a_leader_is_not_packed_while_a_member_may_fall_behind() {
    let leader = hosted(1, &[1, 2]).await;
    assert!(!packs(&leader), "broker 2 has not fetched yet");
    tokio::time::sleep(Duration::from_millis(2)).await;
    leader.on_tick(Duration::ZERO);
    assert_eq!(leader.isr_proposal().unwrap().isr, [(NodeId(1), None)]);
    assert!(packs(&hosted(1, &[1]).await));
}

#[tokio::test]
async fn a_partition_is_not_packed_while_a_task_holds_its_directory_or_its_segments() {
    let follower = hosted(2, &[1, 2]).await;
    let directory = follower.hold_directory();
    assert!(!packs(&follower));
    drop(directory);
    let segments = follower.hold_segments().await;
    assert!(!packs(&follower));
    drop(segments);
    assert!(packs(&follower));
}

#[tokio::test]
async fn a_waiter_of_a_packed_partition_sees_its_next_change_only() {
    let follower = hosted(2, &[1, 2]).await;
    let (version, mut waiter) = (follower.lock().waiters.version(), WaiterId::default());
    let mut has_changed = || {
        let mut cx = Context::from_waker(Waker::noop());
        follower.poll_changed(version, &mut waiter, &mut cx).is_ready()
    };
    assert!(!has_changed() && packs(&follower) && !has_changed() && packs(&follower));
    replicate(&follower, 1).await;
    assert!(has_changed());
}

#[tokio::test]
async fn a_partition_is_packed_after_a_whole_round_without_use() {
    let follower = hosted(2, &[1, 2]).await;
    let changes = follower.lock().changes.clone().unwrap();
    for _ in 0..2 {
        assert_eq!(changes.take_used().len(), 1);
        assert!(follower.pack_if_unused());
        follower.high_watermark();
        assert!(follower.pack_if_unused());
        follower.on_tick(Duration::ZERO);
        assert!(!follower.pack_if_unused() && follower.lock_if_unpacked().is_none());
        assert!(changes.take_used().is_empty());
        follower.high_watermark();
    }
}

#[tokio::test]
async fn reading_the_gauges_unpacks_nothing() {
    let follower = hosted(2, &[1, 2]).await;
    replicate(&follower, 3).await;
    checkpoint(&follower).await;
    checkpoint(&follower).await;
    let unpacked = follower.gauges(true).unwrap();
    assert_eq!(unpacked.end, Offset(3));
    assert!(packs(&follower));
    assert_eq!(follower.gauges(true), Some(unpacked));
    assert!(follower.lock_if_unpacked().is_none());
}

#[tokio::test]
async fn a_packed_leader_tells_the_same_offsets_and_size_and_stays_packed() {
    let partition = hosted(2, &[1, 2]).await;
    replicate(&partition, 3).await;
    let registration = PartitionRegistration {
        replicas: vec![NodeId(1), NodeId(2)],
        isr: vec![NodeId(1)],
        leader: Some(NodeId(1)),
        leader_epoch: LeaderEpoch(1),
        partition_epoch: 1,
        ..PartitionRegistration::default()
    };
    partition.on_registration(&registration, |_| None);
    checkpoint(&partition).await;
    checkpoint(&partition).await;

    let params = |epoch, read_committed| ListOffsetsParams {
        current_epoch: LeaderEpoch(epoch),
        leader_only: true,
        from_consumer: true,
        read_committed,
    };
    let answers = async || {
        let offsets = [params(-1, false), params(1, true)].map(|params| {
            [partition.earliest_offset(params).unwrap(), partition.latest_offset(params).unwrap()]
        });
        (offsets, partition.starts(), partition.size_bytes().await.unwrap())
    };
    let unpacked = answers().await;
    assert!(packs(&partition));
    assert_eq!(answers().await, unpacked);
    assert!(partition.lock_if_unpacked().is_none());
    assert!(partition.earliest_offset(params(0, false)).is_err(), "an old epoch is fenced");
}
