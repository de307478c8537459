//! One segment and the files beside it, of any bytes: it opens or it is refused. What opens reads
//! whole, and opens the same again.
//!
//! The input: a byte of flags (1: the stop was clean, 2: Kafka wrote the files), the recovery
//! point, five lengths u16 (index, time index, transaction index, epochs, producers), those files, and the records.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{env, fs, process};

use ottla_base::env::disk::File;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::{Offset, TopicId};
use ottla_os::{Descriptors, TokioEnv};
use ottla_protocol::records::batch::Batch;
use ottla_storage::log::read::ReadRequest;
use ottla_storage::log::recovery::{CheckpointState, OpenError};
use ottla_storage::log::{Log, LogConfig};

const HEAD_BYTES: usize = 12;
const ID: TopicId = TopicId([7; 16]);

pub fn recovery(data: &[u8]) {
    let Some((head, mut rest)) = data.split_at_checked(HEAD_BYTES) else { return };
    static RUNS: AtomicU64 = AtomicU64::new(0);
    let run = RUNS.fetch_add(1, Ordering::Relaxed);
    let dir = env::temp_dir().join(format!("ottla-recovery-{}-{run}", process::id()));
    fs::create_dir_all(&dir).unwrap();
    let base = format!("{:020}", 0);
    let snapshot = format!("{:020}.snapshot", head[1]);
    let beside = ["index", "timeindex", "txnindex"].map(|ending| format!("{base}.{ending}"));
    let [index, time, aborted] = beside;
    let names = [index, time, aborted, "leader-epoch-checkpoint".to_owned(), snapshot];
    for (name, length) in names.iter().zip(head[2..].as_chunks::<2>().0) {
        let length = usize::from(u16::from_be_bytes([length[0], length[1]])).min(rest.len());
        let (file, after) = rest.split_at(length);
        if length > 0 {
            fs::write(dir.join(name), file).unwrap();
        }
        rest = after;
    }
    fs::write(dir.join(format!("{base}.log")), rest).unwrap();
    let known = CheckpointState {
        clean_shutdown: head[0] & 1 != 0,
        recovery_point: Offset(head[1].into()),
        durable_end: Offset(head[1].into()),
        synced_end: Offset(head[1].into()),
        is_from_kafka: head[0] & 2 != 0,
        ..CheckpointState::default()
    };
    let runtime = TokioEnv::runtime().unwrap();
    let env = TokioEnv::with_descriptors(runtime.handle().clone(), Descriptors::of(48));
    runtime.block_on(check(env, dir.clone(), known));
    fs::remove_dir_all(&dir).unwrap();
}

async fn check(env: TokioEnv, dir: PathBuf, known: CheckpointState) {
    let Ok((end, batches)) = opened(&env, &dir, known).await else { return };
    let again = opened(&env, &dir, known).await.expect("what opened once opens again");
    assert_eq!(again, (end, batches));
}

async fn opened(
    env: &TokioEnv,
    dir: &Path,
    known: CheckpointState,
) -> Result<(Offset, Vec<Batch>), OpenError> {
    let config = Arc::new(LogConfig::default());
    let log = Log::open(DynEnv::new(env.clone()), dir, ID, config, known, 0).await?.log;
    let (mut from, limit) = (log.start(), log.end());
    let mut batches = Vec::new();
    let _ = log.last_stable_offset(limit);
    while from < limit {
        let wanted = ReadRequest {
            from,
            limit,
            bytes_max: 1000,
            at_least_one: true,
            include_aborted_txns: true,
        };
        let plan = log.read(&wanted).expect("the log holds what lies before its end");
        // After a clean stop nothing is checked: reading may find what is no batch.
        let Ok(region) = plan.resolve().await else { break };
        let Some(file) = region.file else { break };
        let mut bytes = file.read_at(region.at, region.len).await.unwrap();
        let before = from;
        while let Ok(Some(batch)) = Batch::split(&mut bytes) {
            from = batch.next_offset();
            batches.push(batch);
        }
        if from == before {
            // Below the recovery point nothing is checked either: an index may lead into the middle
            // of a batch there, as rot on a disk would. What was scanned holds batches only.
            let trusted = known.clean_shutdown || known.recovery_point > Offset(0);
            assert!(trusted, "a read of scanned bytes brings at least one batch");
            break;
        }
    }
    let lookup = log.timestamp_lookup();
    let _ = lookup.at_or_after(1_700_000_000_000, limit).await;
    let _ = lookup.largest_timestamp(limit).await;
    Ok((log.end(), batches))
}
