//! Verifies the batches at an offset. Fetches send files unread, so only their readers see a corrupt batch.

use crate::env::Env;
use crate::log::Log;
use crate::log::epochs::LeaderEpochs;
use crate::log::read::{ReadError, ReadPlan, ReadRequest};
use crate::log::scan::{BatchScanner, Step};
use crate::protocol::records::batch::{BatchError, BatchHeader};
use crate::types::{LeaderEpoch, Offset};

/// A reader stops just before a corrupt batch. A wrong offset may show only in the batch after it.
const BATCHES_VERIFIED: usize = 2;

#[derive(Debug, thiserror::Error)]
pub enum Corruption {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error("a batch has the offset {0}")]
    Offset(Offset),
    #[error("a batch has the leader epoch {}, {} expected", found.0, expected.0)]
    Epoch { found: LeaderEpoch, expected: LeaderEpoch },
}

/// To be run outside the lock, while no segment is deleted, truncated or replaced.
pub struct BatchVerification<E: Env> {
    plan: ReadPlan<E>,
    expected: Expected,
}

#[derive(Default)]
pub struct Verified {
    /// Where the intact batches end.
    pub end: Offset,
    pub bytes: u64,
    /// What is wrong at `end`.
    pub corruption: Option<Corruption>,
}

/// What the log knows of the fields that no checksum covers.
struct Expected {
    next: Offset,
    log_end: Offset,
    has_gaps: bool,
    epochs: LeaderEpochs,
}

impl<E: Env> Log<E> {
    /// `None` if the offset is outside of the log.
    pub fn begin_verification(&self, from: Offset) -> Option<BatchVerification<E>> {
        let (limit, bytes_max) = (self.end(), u32::MAX);
        let request =
            ReadRequest { from, limit, bytes_max, at_least_one: true, include_aborted_txns: false };
        let (has_gaps, epochs) = (self.has_gaps(), self.epochs.clone());
        let expected = Expected { next: from, log_end: limit, has_gaps, epochs };
        Some(BatchVerification { plan: self.read(&request).ok()?, expected })
    }
}

impl<E: Env> BatchVerification<E> {
    pub(crate) async fn run(self) -> Result<(), Corruption> {
        self.scan(|batches, _| batches < BATCHES_VERIFIED, &mut Verified::default()).await
    }

    /// Verifies about `bytes`, within one segment.
    pub(crate) async fn run_for(self, bytes: u64) -> Verified {
        let mut verified = Verified { end: self.expected.next, ..Verified::default() };
        verified.corruption = self.scan(|_, read| read < bytes, &mut verified).await.err();
        verified
    }

    /// `goes_on` gets the number of batches and of bytes so far.
    async fn scan(
        self,
        goes_on: impl Fn(usize, u64) -> bool,
        verified: &mut Verified,
    ) -> Result<(), Corruption> {
        let BatchVerification { plan, mut expected } = self;
        let slice = plan.resolve().await?;
        let Some(file) = slice.file else { return Ok(()) };
        let mut scanner = BatchScanner::new(file, slice.at, slice.at + u64::from(slice.len));
        for nth in 0.. {
            if !goes_on(nth, verified.bytes) {
                break;
            }
            let header = match scanner.header().await.map_err(ReadError::from)? {
                Step::Batch(header) => header,
                Step::End => break,
                Step::Invalid(error) => return Err(error.into()),
            };
            scanner.verify(&header).await.map_err(ReadError::from)??;
            expected.on_batch(&header, nth == 0)?;
            scanner.skip(&header);
            verified.end = expected.next;
            verified.bytes += u64::from(header.size_bytes());
        }
        Ok(())
    }
}

impl Expected {
    /// The first batch may begin before the offset that was read.
    fn on_batch(&mut self, batch: &BatchHeader, is_first: bool) -> Result<(), Corruption> {
        let (base, found) = (batch.base_offset(), batch.leader_epoch());
        let is_early = self.next > if is_first { batch.last_offset() } else { base };
        let is_late = (base > self.next && !self.has_gaps) || batch.next_offset() > self.log_end;
        if is_early || is_late {
            return Err(Corruption::Offset(base));
        }
        self.next = batch.next_offset();
        match self.epochs.epoch_for_offset(batch.last_offset()) {
            Some(expected) if expected != found => Err(Corruption::Epoch { found, expected }),
            _ => Ok(()),
        }
    }
}
