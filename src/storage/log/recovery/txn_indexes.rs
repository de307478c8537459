//! Reads the transaction index of a segment, and where `plan::txn_index` asks for it the batches.
//! It changes nothing.

use std::io;

use ottla_base::env::Env;
use ottla_base::env::disk::Disk;
use ottla_base::types::Offset;

use super::facts::LogFacts;
use super::plan::txn_index::{Derived, Segment, Stored};
use super::step::FileName;
use super::{LogLocation, replay};
use crate::log::atomic_write;
use crate::log::derive::SegmentDeriver;
use crate::log::producer_state::ProducerStates;
use crate::log::read::{LogView, ReadError, SegmentView, ignore_unreadable};
use crate::log::segment::FileKind;
use crate::log::txn_index::TxnChecksum;

pub struct TxnIndexReader<'a> {
    view: &'a LogView,
    snapshots: &'a [Offset],
    index_interval_bytes: u32,
    has_gaps: bool,
    /// The producers after the segment that was read last. Without snapshots, each segment would
    /// otherwise replay all earlier ones.
    carried: Option<(Offset, ProducerStates)>,
}

/// Whether the file has as many bytes as `recorded` covers.
pub fn has_length_of(place: &LogLocation<'_>, base: Offset, recorded: TxnChecksum) -> bool {
    let path = place.path(&FileName::live(base, FileKind::TxnIndex));
    place.env.disk().len(&path).is_ok_and(|len| len == u64::from(recorded.bytes()))
}

pub async fn stored(place: &LogLocation<'_>, segment: &Segment) -> io::Result<Stored> {
    if !segment.files.txn_index {
        return Ok(Stored::Missing);
    }

    let path = place.path(&FileName::live(segment.base, FileKind::TxnIndex));
    let bytes = ignore_unreadable(atomic_write::read(place.env.disk(), &path).await)?;
    Ok(bytes.map_or(Stored::Unreadable, Stored::Contents))
}

impl<'a> TxnIndexReader<'a> {
    pub fn new(
        place: &LogLocation<'_>,
        known: &LogFacts,
        view: &'a LogView,
        snapshots: &'a [Offset],
    ) -> TxnIndexReader<'a> {
        TxnIndexReader {
            view,
            snapshots,
            index_interval_bytes: place.config.index_interval_bytes,
            has_gaps: known.has_gaps,
            carried: None,
        }
    }

    /// The entries that the batches of `segment` below `replayed_from` give.
    pub async fn derive(
        &mut self,
        segment: &SegmentView,
        replayed_from: Offset,
    ) -> Result<Derived, ReadError> {
        match self.read_batches(segment, segment.end.min(replayed_from)).await {
            Err(ReadError::Damaged { .. }) => Ok(Derived::Damaged),
            derived => derived,
        }
    }

    async fn read_batches(
        &mut self,
        segment: &SegmentView,
        until: Offset,
    ) -> Result<Derived, ReadError> {
        let base = segment.base;
        if until <= base {
            return Ok(Derived::Entries(Vec::new()));
        }

        let producers = match self.carried.take() {
            Some((offset, producers)) if offset == base => producers,
            _ => replay::read_producers(self.view, self.snapshots, base).await?.producers,
        };
        let mut deriver = SegmentDeriver::new(base, producers, self.index_interval_bytes);
        deriver.read_segment(self.view, segment, until, self.has_gaps, &mut |_, _| {}).await?;

        let mut derived = deriver.finish();
        derived.aborted.retain(|txn| txn.last < until);
        self.carried = Some((until, derived.producers));
        Ok(Derived::Entries(derived.aborted))
    }
}
