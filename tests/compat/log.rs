//! Opens the log of a partition, and reads its records.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use ottla::env::Env;
use ottla::env::disk::File;
use ottla::log::partition_metadata::{self, PARTITION_METADATA_FILE};
use ottla::log::read::ReadRequest;
use ottla::log::recovery::{CheckpointState, RecoveryReport};
use ottla::log::{Log, LogConfig};
use ottla::protocol::records::batch::Batch;
use ottla::types::Offset;

async fn values<E: Env>(env: E, dir: &Path) -> Result<Vec<Option<Bytes>>, Box<dyn Error>> {
    let text = std::fs::read_to_string(dir.join(PARTITION_METADATA_FILE))?;
    let id = partition_metadata::parse(&text).unwrap();
    let config = Arc::new(LogConfig { cleanup_delete: false, ..LogConfig::default() });
    let known = CheckpointState { recovery_point: Offset(0), ..CheckpointState::default() };
    let (log, _): (Log<E>, RecoveryReport) = Log::open(env, dir, id, config, known, 0).await?;
    let (mut from, limit, mut values) = (log.start(), log.last_stable_offset(log.end()), vec![]);
    while from < limit {
        let (bytes_max, at_least_one, include_aborted_txns) = (1 << 20, true, false);
        let request = ReadRequest { from, limit, bytes_max, at_least_one, include_aborted_txns };
        let slice = log.read(&request)?.resolve().await?;
        let Some(file) = &slice.file else { break };
        let mut bytes = file.read_at(slice.at, slice.len).await?;
        while let Ok(Some(batch)) = Batch::split(&mut bytes) {
            from = batch.next_offset();
            for record in batch.records(1 << 30) {
                values.push(record?.value);
            }
        }
    }
    Ok(values)
}
