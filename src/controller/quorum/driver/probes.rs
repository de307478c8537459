//! The events that the metadata log reports to the simulator. In production they compile to nothing.

use std::path::Path;

use ottla_base::env::erased::DynEnv;
use ottla_base::env::{Env, probe};
use ottla_base::types::{DirectoryId, LeaderEpoch, NodeId, Offset, TopicId};
use ottla_storage::log::Log;

use crate::quorum::driver::PARTITION;
use crate::quorum::raft::Raft;
use crate::quorum::snapshot::SnapshotId;
use crate::quorum::voters::ReplicaKey;

const TOPIC: TopicId = TopicId::METADATA;

pub fn opened(log: &Log, dir: &Path, now_ms: i64) {
    log.env().probe(|| probe::Event::LogOpened {
        topic: TOPIC,
        partition: PARTITION,
        dir: dir.to_owned(),
        start: log.start(),
        end: log.end(),
        epochs: log.probe_epochs(),
        producers: log.probe_producers(Some(now_ms)),
    });
}

pub fn appended(env: &DynEnv, (base, end): (Offset, Offset), epoch: LeaderEpoch) {
    let (topic, partition) = (TOPIC, PARTITION);
    env.probe(|| probe::Event::Appended { topic, partition, base, end, epoch });
}

pub fn durable(env: &DynEnv, end: Offset) {
    env.probe(|| probe::Event::Durable { topic: TOPIC, partition: PARTITION, end });
}

pub fn committed(env: &DynEnv, offset: Offset, epoch: LeaderEpoch) {
    env.probe(|| probe::Event::MetadataCommitted { offset, epoch });
}

pub fn vote_granted(env: &DynEnv, epoch: LeaderEpoch, candidate: NodeId) {
    env.probe(|| probe::Event::VoteGranted { epoch, candidate });
}

pub fn led(env: &DynEnv, epoch: LeaderEpoch, start: Offset) {
    env.probe(|| probe::Event::QuorumLed { epoch, start });
}

pub fn voters(env: &DynEnv, raft: &Raft) {
    let voter = |key: ReplicaKey| (key.id, key.directory.unwrap_or(DirectoryId::ZERO));
    env.probe(|| probe::Event::VotersInForce {
        at: raft.control().voters_offset(),
        log_end: raft.log().end,
        leads: raft.is_leader(),
        voters: raft.voters().keys().map(voter).collect(),
    });
}

pub fn truncated(log: &Log) {
    let (topic, partition, start, end) = (TOPIC, PARTITION, log.start(), log.end());
    log.env().probe(|| probe::Event::Truncated { topic, partition, start, end });
}

pub fn snapshot_written(env: &DynEnv, SnapshotId { end, epoch }: SnapshotId) {
    env.probe(|| probe::Event::SnapshotWritten { end, epoch });
}

/// A snapshot replaces the log below `start`.
pub fn start_moved(env: &DynEnv, start: Offset) {
    let (topic, partition, cause) = (TOPIC, PARTITION, probe::Cause::Snapshot);
    env.probe(|| probe::Event::LogStartMoved { topic, partition, start, cause });
}
