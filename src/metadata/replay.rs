//! Applies records to an image, one after another. The records of a metadata transaction take
//! effect together or not at all. Pure.

use std::sync::Arc;

use bytes::Bytes;
use ottla_base::types::Offset;
use ottla_protocol::messages::{MetadataRecord, decode_metadata_record};
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::record::RecordError;
use ottla_protocol::wire::DecodeError;

use crate::apply::ApplyError;
use crate::image::{MetadataImage, Provenance};

#[cfg(test)]
mod tests;

const DECOMPRESSED_BYTES_MAX: usize = 64 << 20;

#[derive(Debug, thiserror::Error)]
#[error("metadata record at offset {at}: {error}")]
pub struct ReplayError {
    pub at: Offset,
    pub error: RecordProblem,
}

#[derive(Debug, thiserror::Error)]
pub enum RecordProblem {
    #[error(transparent)]
    Batch(#[from] RecordError),
    #[error("a record without a value")]
    NoValue,
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error(transparent)]
    Apply(#[from] ApplyError),
    #[error("{record} {problem}")]
    Transaction { record: &'static str, problem: &'static str },
}

pub struct DecodedRecord {
    pub at: Offset,
    pub record: MetadataRecord,
    pub version: i16,
}

/// The metadata records of a batch of the log, from the offset `from` on. A control batch has none.
pub fn decode_batch(
    batch: &Batch,
    from: Offset,
) -> impl Iterator<Item = Result<DecodedRecord, ReplayError>> {
    let records = (!batch.is_control()).then(|| batch.records(DECOMPRESSED_BYTES_MAX));
    records.into_iter().flatten().filter_map(move |record| match record {
        Ok(record) => {
            let at = batch.offset_of(&record);
            (at >= from).then(|| decode(at, record.value))
        }
        Err(error) => Some(Err(ReplayError { at: batch.base_offset(), error: error.into() })),
    })
}

fn decode(at: Offset, value: Option<Bytes>) -> Result<DecodedRecord, ReplayError> {
    let value = value.ok_or(ReplayError { at, error: RecordProblem::NoValue })?;
    let (record, version) =
        decode_metadata_record(value).map_err(|error| ReplayError { at, error: error.into() })?;
    Ok(DecodedRecord { at, record, version })
}

#[derive(Clone, Debug, Default)]
pub struct Replay {
    image: MetadataImage,
    /// The image before the open metadata transaction.
    before_transaction: Option<MetadataImage>,
}

impl Replay {
    /// Starts from a snapshot's records, which contain everything below `provenance.end`.
    pub fn from_snapshot(
        values: impl Iterator<Item = Bytes>,
        provenance: Provenance,
    ) -> Result<Replay, ReplayError> {
        let mut replay = Replay::default();
        for (nth, value) in (0..).map(Offset).zip(values) {
            replay.replay_value(value, nth)?;
        }
        replay.image.provenance = provenance;
        Ok(replay)
    }

    /// Applies the next batch of the log. Records that the image already contains are skipped,
    /// because a snapshot may end within a batch.
    pub fn replay_batch(&mut self, batch: &Batch) -> Result<(), ReplayError> {
        for decoded in decode_batch(batch, self.end()) {
            self.replay_decoded(&decoded?)?;
        }

        let timestamp_ms = batch.max_timestamp_ms();
        let (end, epoch) = (batch.next_offset(), batch.leader_epoch());
        self.image.provenance = Provenance { end, epoch, timestamp_ms };
        Ok(())
    }

    /// The first offset that was not replayed yet.
    pub fn end(&self) -> Offset {
        self.image.provenance.end
    }

    pub fn is_in_transaction(&self) -> bool {
        self.before_transaction.is_some()
    }

    /// The image to publish. `None` during a metadata transaction.
    pub fn consistent_image(&self) -> Option<Arc<MetadataImage>> {
        self.before_transaction.is_none().then(|| Arc::new(self.image.clone()))
    }

    /// The image with all records so far, also during a metadata transaction.
    pub fn image(&self) -> &MetadataImage {
        &self.image
    }

    pub fn into_image(self) -> MetadataImage {
        self.image
    }

    /// To be called when the replayed records were written to the log, up to `provenance.end`.
    pub fn set_provenance(&mut self, provenance: Provenance) {
        assert!(provenance.end >= self.end(), "the log only grows");
        self.image.provenance = provenance;
    }

    /// Whether no record was applied yet.
    pub fn is_empty(&self) -> bool {
        self.before_transaction.is_none() && self.image.has_same_contents(&MetadataImage::default())
    }

    pub fn replay_value(&mut self, value: Bytes, at: Offset) -> Result<(), ReplayError> {
        self.replay_decoded(&decode(at, Some(value))?)
    }

    fn replay_decoded(&mut self, decoded: &DecodedRecord) -> Result<(), ReplayError> {
        let replayed = self.replay_record(&decoded.record, decoded.version);
        replayed.map_err(|error| ReplayError { at: decoded.at, error })
    }

    pub fn replay_record(
        &mut self,
        record: &MetadataRecord,
        version: i16,
    ) -> Result<(), RecordProblem> {
        let misplaced = |problem| {
            let record = record.name();
            Err(RecordProblem::Transaction { record, problem })
        };
        match record {
            MetadataRecord::BeginTransaction(_) if self.before_transaction.is_some() => {
                return misplaced("begins a transaction inside another");
            }
            MetadataRecord::BeginTransaction(_) => {
                self.before_transaction = Some(self.image.clone())
            }
            MetadataRecord::EndTransaction(_) if self.before_transaction.is_none() => {
                return misplaced("ends a transaction that was not begun");
            }
            MetadataRecord::EndTransaction(_) => self.before_transaction = None,
            MetadataRecord::AbortTransaction(_) => match self.before_transaction.take() {
                Some(before) => {
                    let provenance = self.image.provenance;
                    self.image = MetadataImage { provenance, ..before };
                }
                None => return misplaced("aborts a transaction that was not begun"),
            },
            _ => self.image.apply(record, version)?,
        }
        Ok(())
    }
}
