//! The first batch of a producer of which the log has only a marker, who may append to a mirror, and
//! when acks=1 is answered.

use std::path::Path;
use std::task::Waker;

use ottla_base::env::disk::Disk;
use ottla_base::types::{DirectoryId, NodeId, TopicId};
use ottla_metadata::topic::PartitionRegistration;
use ottla_os::TokioEnv;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord, Producer};
use ottla_testkit::memory::MemoryEnv;

use super::*;
use crate::directory::flusher::Flusher;
use crate::log::producer_state::ProducerError;
use crate::partition::mirror::{MirrorError, MirroredBatch};

const PRODUCER: ProducerIdAndEpoch = ProducerIdAndEpoch { id: ProducerId(7), epoch: 0 };

async fn leader_with_marker_at(start: Offset) -> Arc<Partition> {
    let memory = MemoryEnv::new(TokioEnv::new(tokio::runtime::Handle::current()));
    let directory = Path::new("/data");
    memory.disk().put(&directory.join("meta.properties"), Vec::new());

    let env = memory.erased();
    let id = TopicId([1; 16]);
    let path = directory.join("t-0");
    memory.disk().create_dir_all(&path).unwrap();
    let mut log = Log::create_anew(env.clone(), &path, id, Arc::default(), start, 0).await.unwrap();
    log.flush().await.unwrap();
    let flusher = Flusher::start(&env, directory, DirectoryId([1; 16]));
    let node = NodeId(1);
    let partition =
        Partition::new(&env, ("t".into(), id, 0), node, log, start, Arc::default(), flusher);
    partition.on_hosted(Arc::default(), Arc::default());

    let registration = PartitionRegistration {
        replicas: vec![node],
        isr: vec![node],
        leader: Some(node),
        leader_epoch: LeaderEpoch(0),
        ..PartitionRegistration::default()
    };
    partition.on_registration(&registration, |_| None);

    let marker = TxnMarker {
        producer: PRODUCER,
        aborts: false,
        coordinator_epoch: 0,
        raises_epoch: false,
        decided_ms: None,
    };
    partition.append_marker(&marker, LeaderEpoch(0)).unwrap();
    partition
}

#[tokio::test]
async fn the_append_time_is_that_of_the_append_whatever_the_clock_has_shown_before() {
    let partition = leader_with_marker_at(Offset(0)).await;
    let config = TopicConfig {
        message_timestamp_type: ottla_config::values::TimestampType::LogAppendTime,
        ..TopicConfig::default()
    };
    let mut batch = BatchBuilder::new(BatchOptions::default());
    batch.push(NewRecord::default());
    let records = batch.build();

    let clock = partition.env.clock();
    for skew_ms in [1 << 40, 0, -(1 << 30)] {
        let before_ms = clock.wall_ms();
        let validation = Validation::new(&records, &config, before_ms + skew_ms, true);
        let terms = AppendTerms::client(Acks::All, None);
        let appended = partition.append_validated(&validation.run().unwrap(), &validation, terms);
        assert!((before_ms..=clock.wall_ms()).contains(&appended.unwrap().log_append_time_ms));
    }
}

fn send(partition: &Arc<Partition>, base_sequence: i32, restarts_sequences: bool) -> &'static str {
    let producer = Some(Producer { id: PRODUCER.id, epoch: PRODUCER.epoch, base_sequence });
    let mut batch =
        BatchBuilder::new(BatchOptions { producer, transactional: true, ..Default::default() });
    batch.push(NewRecord { timestamp_ms: -1, ..NewRecord::default() });

    let verification = partition.begin_verification(PRODUCER, base_sequence);
    let guard = verification.as_ref().map(|verification| verification.guard);
    let terms = AppendTerms { restarts_sequences, ..AppendTerms::client(Acks::All, guard) };
    match partition.append(&batch.build(), terms, true) {
        Ok(_) => "appended",
        Err(ProduceError::UnknownProducer { .. }) => "retry",
        Err(ProduceError::Append(AppendError::Producer(ProducerError::OutOfOrderSequence {
            ..
        }))) => "out of order",
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test]
async fn a_producer_whose_batches_were_deleted_before_the_copy_continues_after_a_retry() {
    let partition = leader_with_marker_at(Offset(10)).await;
    let outcomes = [10, 10, 12, 11].map(|sequence| send(&partition, sequence, false));
    assert_eq!(outcomes, ["retry", "appended", "out of order", "appended"]);
}

#[tokio::test]
async fn a_producer_that_cannot_have_earlier_batches_begins_at_0() {
    for (start, restarts_sequences) in [(0, false), (10, true)] {
        let partition = leader_with_marker_at(Offset(start)).await;
        let outcomes = [10, 10, 0].map(|sequence| send(&partition, sequence, restarts_sequences));
        assert_eq!(outcomes, ["out of order", "out of order", "appended"]);
    }
}

#[tokio::test]
async fn a_mirror_takes_only_batches_of_its_source_and_after_its_promotion_none() {
    let partition = leader_with_marker_at(Offset(0)).await;
    let at = |offset| {
        let base_offset = Offset(offset);
        let mut batch = BatchBuilder::new(BatchOptions { base_offset, ..Default::default() });
        batch.push(NewRecord { timestamp_ms: -1, ..NewRecord::default() });
        batch.build_batch()
    };
    let mirror = |offset| partition.append_mirrored(&MirroredBatch::new(at(offset)).unwrap());
    let produce =
        || partition.append(&at(0).to_bytes(), AppendTerms::client(Acks::All, None), true);

    partition.set_mirrored(true);
    assert!(matches!(produce(), Err(ProduceError::Mirrored)));
    assert!(matches!(mirror(2), Err(MirrorError::NotAtEnd { .. })));
    assert_eq!(mirror(1).unwrap().end, Offset(2));

    let marker = TxnMarker {
        producer: PRODUCER,
        aborts: true,
        coordinator_epoch: 0,
        raises_epoch: false,
        decided_ms: None,
    };
    assert_eq!(partition.append_marker(&marker, LeaderEpoch(0)).unwrap(), Offset(2));

    partition.set_mirrored(false);
    assert!(matches!(mirror(2), Err(MirrorError::Promoted)));
    assert!(produce().is_ok());
}

/// The partition gets two followers that never fetch, and needs two replicas.
fn replicate(partition: &Arc<Partition>, flush_messages: i64, isr: &[i32], partition_epoch: i32) {
    let config = TopicConfig { min_insync_replicas: 2, flush_messages, ..TopicConfig::default() };
    partition.on_configured(Arc::new(config), i64::MAX);

    let registration = PartitionRegistration {
        replicas: [1, 2, 3].map(NodeId).into(),
        isr: isr.iter().copied().map(NodeId).collect(),
        leader: Some(NodeId(1)),
        leader_epoch: LeaderEpoch(0),
        partition_epoch,
        ..PartitionRegistration::default()
    };
    partition.on_registration(&registration, |_| None);
}

/// Returns when the leader has a batch with acks=1 as durably as its topic asks.
async fn append_with_acks_1(partition: &Arc<Partition>) -> Appended {
    let mut batch = BatchBuilder::new(BatchOptions::default());
    batch.push(NewRecord { timestamp_ms: -1, ..NewRecord::default() });

    let outcome = partition.append(&batch.build(), AppendTerms::client(Acks::Leader, None), true);
    let Ok(AppendOutcome::Appended(appended)) = outcome else {
        panic!("a small batch is appended")
    };
    partition.wait_until_acked().await;
    appended
}

fn is_answered(partition: &Partition, appended: &Appended) -> bool {
    let mut cx = Context::from_waker(Waker::noop());
    match partition.poll_acked(appended, Acks::Leader, &mut WaiterId::default(), &mut cx) {
        Poll::Ready(outcome) => outcome.map(|()| true).unwrap(),
        Poll::Pending => false,
    }
}

#[tokio::test]
async fn acks_1_is_answered_early_only_with_relaxed_syncs_or_too_few_replicas() {
    let mut answers = Vec::new();
    for (flush_messages, isr) in [(1, &[1, 2, 3][..]), (1, &[1, 2]), (1, &[1]), (1000, &[1, 2, 3])]
    {
        let partition = leader_with_marker_at(Offset(0)).await;
        replicate(&partition, flush_messages, isr, 1);
        let appended = append_with_acks_1(&partition).await;
        answers.push(is_answered(&partition, &appended));
    }
    assert_eq!(answers, [false, false, true, true]);
}

#[tokio::test]
async fn acks_1_is_not_answered_because_the_isr_has_shrunk_since_the_append() {
    let partition = leader_with_marker_at(Offset(0)).await;
    replicate(&partition, 1, &[1, 2], 1);
    let appended = append_with_acks_1(&partition).await;

    replicate(&partition, 1, &[1], 2);
    assert!(!is_answered(&partition, &appended));
}
