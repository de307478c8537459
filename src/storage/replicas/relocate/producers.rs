//! Gives the copy of a moving log the producers that its batches cannot tell. They may still retry
//! what retention or compaction has removed.
//!
//! The copy gets them as a removal leaves them: in the snapshot at the start of a segment, at the
//! recovery point.

use std::io;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use tracing::warn;

use super::{LogCopy, LogMove, MoveError};
use crate::log::checkpoint::write_checkpoints;
use crate::log::producer_state::ProducerStates;
use crate::log::read::ReadError;
use crate::log::write_error::{WriteError, is_out_of_resources};
use crate::log::{Log, producer_snapshot};

/// Hands the producers over as they were at the present end of the copy.
pub(super) async fn hand_over(moving: &LogMove, copy: &mut LogCopy) -> Result<(), MoveError> {
    let LogMove { partition, to, .. } = moving;
    let read = partition.read_producers(copy.log.end()).await;

    let source = partition.copy_source();
    if source.truncations != copy.source.truncations
        || source.start > copy.log.end().max(copy.source.start)
    {
        return Err(MoveError::LogChanged);
    }

    let producers = match read.ok_or_else(|| io::Error::other("its producers cannot be read"))? {
        Ok(producers) => producers,
        Err(ReadError::Io(error)) if is_out_of_resources(&error) => return Err(error.into()),
        // Tiered records stay readable, so their producers must be kept.
        Err(error) if partition.config().is_tiered() => return Err(io::Error::other(error).into()),
        // Nothing repairs deleted batches, and they must not tie a log to a failing disk.
        Err(error) => {
            warn!(%partition, %error, "a replica moves without the producers of its removed batches");
            return Ok(());
        }
    };

    let stored = store(&mut copy.log, producers).await;
    let stored = stored.inspect_err(|error| _ = to.flusher.on_error(error, None));
    Ok(stored.map_err(WriteError::into_io)?)
}

async fn store(log: &mut Log, producers: ProducerStates) -> Result<(), WriteError> {
    let snapshot = producer_snapshot::encode(&producers);
    let file = log.write_producers(&snapshot).map_err(WriteError::of_write)?;
    log.on_producers_written(producers, file);

    // A segment is closed only when its first record is durable.
    log.flush().await.map_err(WriteError::of_sync)?;
    log.roll_for_cleaning(log.env().clock().wall_ms()).map_err(WriteError::of_write)?;
    log.flush().await.map_err(WriteError::of_sync)?;

    // The checkpoint syncs the snapshot. A start after a crash would drop one past the recovery point.
    let mut begun = Vec::from_iter(log.begin_checkpoint().map_err(WriteError::of_write)?);
    for done in write_checkpoints(log.env(), log.dir(), &mut begun).await? {
        log.on_checkpointed(done);
    }
    Ok(())
}
