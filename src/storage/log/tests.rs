//! The log on a disk in memory: against a model, through crashes, full disks and torn sectors.

use std::future::Future;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::disk::{Disk, File};
use ottla_base::types::{LeaderEpoch, Offset, ProducerId, TopicId};
use ottla_os::TokioEnv;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::build::{self, BatchBuilder, BatchOptions, NewRecord};
use ottla_testkit::memory::MemoryEnv;

use crate::log::append::AppendInfo;
use crate::log::flush_batch::FlushBatch;
use crate::log::producer_state::AppendOrigin;
use crate::log::read::ReadRequest;
use crate::log::recovery::{CheckpointState, OpenError, RecoveryReport};
use crate::log::{Log, LogConfig, checkpoint};

mod append;
mod cleaner;
mod crash;
mod damage;
mod files;
mod full;
mod growth;
mod model;
mod repair;

const DIR: &str = "/data/t-0";
const ID: TopicId = TopicId([9; 16]);

fn run(test: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(test);
}

fn memory() -> MemoryEnv {
    let env = MemoryEnv::new(TokioEnv::new(tokio::runtime::Handle::current()));
    // The log directory itself is durable before logs are made in it.
    env.disk().put(Path::new("/data/meta.properties"), Vec::new());
    env
}

/// Small enough to roll often.
fn small() -> LogConfig {
    LogConfig {
        segment_bytes: 2000,
        segment_index_bytes: 400,
        index_interval_bytes: 150,
        retention_ms: None,
        ..LogConfig::default()
    }
}

async fn open(
    env: &MemoryEnv,
    config: &LogConfig,
    known: CheckpointState,
) -> Result<(Log, RecoveryReport), OpenError> {
    let config = Arc::new(config.clone());
    let opened = Log::open(env.erased(), Path::new(DIR), ID, config, known, 0).await?;
    Ok((opened.log, opened.report))
}

fn unclean(recovery_point: Offset) -> CheckpointState {
    CheckpointState { recovery_point, durable_end: recovery_point, ..CheckpointState::default() }
}

/// `count` records of about `bytes` bytes in all.
fn batch(count: usize, bytes: usize, timestamp_ms: i64) -> Batch {
    numbered(None, count, bytes, timestamp_ms)
}

fn numbered(producer: Option<(i64, i32)>, count: usize, bytes: usize, timestamp_ms: i64) -> Batch {
    let producer = producer.map(|(id, base_sequence)| build::Producer {
        id: ProducerId(id),
        epoch: 0,
        base_sequence,
    });
    let mut builder = BatchBuilder::new(BatchOptions { producer, ..BatchOptions::default() });
    for n in 0..count {
        let value = vec![(timestamp_ms % 251) as u8 ^ n as u8; bytes / count];
        let value = Some(Bytes::from(value));
        builder.push(NewRecord { timestamp_ms, value, ..NewRecord::default() });
    }
    builder.build_batch()
}

fn append(log: &mut Log, batch: &Batch) -> AppendInfo {
    append_at(log, batch, 0)
}

fn append_at(log: &mut Log, batch: &Batch, epoch: i32) -> AppendInfo {
    log.append_as_leader(batch, LeaderEpoch(epoch), AppendOrigin::Client, 0).unwrap()
}

async fn sync(log: &mut Log) {
    log.flush().await.unwrap();
}

async fn checkpoint(log: &mut Log) {
    let Some(checkpoint) = log.begin_checkpoint().unwrap() else { return };
    finish(log, checkpoint).await;
}

async fn close(mut log: Log) -> CheckpointState {
    sync(&mut log).await;
    if let Some(checkpoint) = log.begin_close(false).unwrap() {
        finish(&mut log, checkpoint).await;
    }
    assert_eq!(log.recovery_point(), log.end());
    let log_start = log.start_to_checkpoint().unwrap_or(Offset(0));
    let recovery_point = log.recovery_point();
    let durable_end = recovery_point;
    CheckpointState {
        clean_shutdown: true,
        recovery_point,
        durable_end,
        log_start,
        ..CheckpointState::default()
    }
}

async fn finish(log: &mut Log, checkpoint: checkpoint::LogCheckpoint) {
    let env = log.env().clone();
    let done = checkpoint::write_checkpoints(&env, Path::new("/data"), &mut vec![checkpoint])
        .await
        .unwrap();
    done.into_iter().for_each(|done| log.on_checkpointed(done));
}

/// All batches from `from` on, read as a consumer reads.
async fn read(log: &Log, from: Offset, bytes_max: u32) -> Vec<Batch> {
    let (mut from, limit) = (from, log.end());
    let mut batches = Vec::new();
    while from < limit {
        let wanted =
            ReadRequest { from, limit, bytes_max, at_least_one: true, include_aborted_txns: false };
        let slice = log.read(&wanted).unwrap().resolve().await.unwrap();
        let Some(file) = slice.file else { break };
        let mut bytes = file.read_at(slice.at, slice.len).await.unwrap();
        assert_eq!(bytes.len(), slice.len as usize);
        let before = from;
        while let Ok(Some(batch)) = Batch::split(&mut bytes) {
            batch.verify_crc().unwrap();
            assert!(batch.last_offset() >= from, "nothing before what was asked for");
            from = batch.next_offset();
            batches.push(batch);
        }
        assert!(from > before, "a read brings at least one batch");
    }
    batches
}

async fn all(log: &Log) -> Vec<Batch> {
    read(log, log.start(), 1 << 20).await
}
