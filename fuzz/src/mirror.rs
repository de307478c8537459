//! The call of a mirror, of any bytes: it is refused, or its batches keep their offsets and records
//! in a log that opens again with the same end and the same open transactions.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{env, fs, process};

use bytes::Bytes;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::{LeaderEpoch, Offset, TopicId};
use ottla_os::{Descriptors, TokioEnv};
use ottla_protocol::mirror::{AppendCall, is_mirrored_id};
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::crc;
use ottla_storage::log::producer_state::AppendOrigin;
use ottla_storage::log::recovery::CheckpointState;
use ottla_storage::log::{Log, LogConfig};
use ottla_storage::partition::mirror::MirroredBatch;

/// The checksum stands before what it covers.
const CHECKED_AT: usize = 21;

/// The body of a call, behind its mark.
pub fn mirror(data: &[u8]) {
    let Ok(call) = AppendCall::decode(Bytes::copy_from_slice(data)) else { return };

    let mut accepted = Vec::new();
    for mut append in call.partitions {
        while let Ok(Some(batch)) = Batch::split(&mut append.records) {
            let sent = with_right_checksum(&batch);
            let Ok(mirrored) = MirroredBatch::new(sent.clone()) else { continue };

            let stored = mirrored.batch();
            stored.verify_crc().expect("the new id has a new checksum");
            assert_eq!((stored.body(), stored.next_offset()), (sent.body(), sent.next_offset()));
            assert!(stored.producer_id().is_none_or(is_mirrored_id));
            accepted.push(stored.clone());
        }
    }
    if accepted.is_empty() {
        return;
    }

    static RUNS: AtomicU64 = AtomicU64::new(0);
    let run = RUNS.fetch_add(1, Ordering::Relaxed);
    let dir = env::temp_dir().join(format!("ottla-mirror-{}-{run}", process::id()));
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join(format!("{:020}.log", 0)), []).unwrap();

    let runtime = TokioEnv::runtime().unwrap();
    let env = TokioEnv::with_descriptors(runtime.handle().clone(), Descriptors::of(48));
    runtime.block_on(append_and_open_again(&env, &dir, &accepted));
    fs::remove_dir_all(&dir).unwrap();
}

/// Otherwise hardly an input would get past the checksum.
fn with_right_checksum(batch: &Batch) -> Batch {
    let mut bytes = batch.to_bytes().to_vec();
    let crc = crc(0, &bytes[CHECKED_AT..]);
    bytes[CHECKED_AT - 4..CHECKED_AT].copy_from_slice(&crc.to_be_bytes());
    Batch::parse(&bytes.into()).expect("it was a batch before")
}

/// Each batch goes to the end of the log, as if its sender had named that offset.
async fn append_and_open_again(env: &TokioEnv, dir: &Path, batches: &[Batch]) {
    let mut log = open(env, dir).await;
    for batch in batches {
        let end = log.end().plus(batch.offset_count().into());
        let appended = log.append_as_leader(batch, LeaderEpoch(0), AppendOrigin::Replication, 0);
        assert_eq!(appended.expect("the log takes what has passed the checks").end, end);
    }

    let ends = |log: &Log| (log.end(), log.last_stable_offset(Offset(i64::MAX)));
    let before = ends(&log);
    drop(log);
    assert_eq!(ends(&open(env, dir).await), before);
}

async fn open(env: &TokioEnv, dir: &Path) -> Log {
    let config = Arc::new(LogConfig::default());
    let known = CheckpointState::default();
    let opened = Log::open(DynEnv::new(env.clone()), dir, TopicId([7; 16]), config, known, 0).await;
    opened.expect("a log of mirrored batches opens").log
}
