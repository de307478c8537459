//! Rebuilds a shard from the batches of its log. Pure.

use std::io;

use bytes::Bytes;
use ottla_base::types::Offset;
use ottla_protocol::records::batch::{Batch, BatchError};
use ottla_protocol::records::control::ControlType;
use ottla_protocol::records::record::RecordError;

use crate::runtime::{Record, ReplayError, Shard, StateMachine, WriteError};

/// The most bytes of one batch after decompression.
const DECOMPRESSED_BYTES_MAX: usize = 256 << 20;

#[derive(Debug, thiserror::Error)]
pub enum ReplayFailure {
    #[error("cannot read: {0}")]
    Io(#[from] io::Error),
    #[error(transparent)]
    NotCommitted(#[from] WriteError),
    #[error("batch: {0}")]
    Batch(#[from] BatchError),
    #[error("at {at}: {error}")]
    Record { at: Offset, error: RecordError },
    #[error("at {at}: {error}")]
    Value { at: Offset, error: ReplayError },
}

pub struct Replay<S: StateMachine> {
    shard: Shard<S>,
    next: Offset,
    skipped: u64,
}

impl<S: StateMachine> Replay<S> {
    pub fn new(shard: Shard<S>, start: Offset) -> Replay<S> {
        Replay { shard, next: start, skipped: 0 }
    }

    /// The offset at which to continue reading.
    pub fn next(&self) -> Offset {
        self.next
    }

    pub fn read(mut self, mut batches: Bytes) -> Result<Replay<S>, ReplayFailure> {
        // The next read returns the whole of an incomplete batch.
        while let Some(batch) = Batch::split_complete(&mut batches)? {
            self.read_batch(&batch)?;
        }
        Ok(self)
    }

    fn read_batch(&mut self, batch: &Batch) -> Result<(), ReplayFailure> {
        let header = *batch.header();
        if header.next_offset() <= self.next {
            return Ok(());
        }
        self.next = header.next_offset();
        for record in batch.records(DECOMPRESSED_BYTES_MAX) {
            let at = header.base_offset();
            let record = record.map_err(|error| ReplayFailure::Record { at, error })?;
            let at = header.offset_of(&record);
            let producer = header.producer_id().filter(|_| header.is_transactional());
            if header.is_control() {
                match (producer, ControlType::from_key(record.key.as_ref())) {
                    (Some(ended), Ok(ControlType::Commit)) => {
                        self.shard.replay_marker(ended, false)
                    }
                    (Some(ended), Ok(ControlType::Abort)) => self.shard.replay_marker(ended, true),
                    _ => {}
                }
                continue;
            }
            let Some(key) = record.key else {
                self.skipped += 1;
                continue;
            };
            let record = Record { key, value: record.value };
            match self.shard.replay(at, record, producer) {
                Ok(()) => {}
                // A newer coordinator may have written records of unknown types.
                Err(ReplayError::UnknownType(_)) => self.skipped += 1,
                Err(error) => return Err(ReplayFailure::Value { at, error }),
            }
        }
        Ok(())
    }

    /// Returns the shard, and the number of records with unknown types.
    pub fn finish(self) -> (Shard<S>, u64) {
        (self.shard, self.skipped)
    }
}

#[cfg(test)]
mod tests {
    use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};

    use super::*;
    use crate::group::tests::CONFIG;
    use crate::group::{Groups, record};

    /// Replays this record, and an offset after it.
    fn replay(key: Option<&'static [u8]>) -> Result<(Shard<Groups>, u64), ReplayFailure> {
        let offset = record::offset(&"g".into(), &"t".into(), 0, &Default::default()).unwrap();
        let mut batch = BatchBuilder::new(BatchOptions::default());
        for key in [key.map(Bytes::from_static), Some(offset.key)] {
            batch.push(NewRecord { key, value: offset.value.clone(), ..NewRecord::default() });
        }
        let replay = Replay::new(Shard::new(Groups::default(), CONFIG), Offset(0));
        replay.read(batch.build()).map(Replay::finish)
    }

    #[test]
    fn records_of_unknown_types_are_skipped_and_damaged_ones_are_reported() {
        for key in [None, Some(&b"\x7f\x00 of a later version"[..])] {
            let (shard, skipped) = replay(key).unwrap();
            assert_eq!((shard.machine().get("g").unwrap().offsets.iter().count(), skipped), (1, 1));
        }
        let cut = replay(Some(b"\x00\x01\x00\x09g"));
        assert!(matches!(cut, Err(ReplayFailure::Value { at: Offset(0), .. })));
    }
}
