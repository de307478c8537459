//! Compares the indexes of a segment in use with those that its batches give, and replaces them.
//!
//! All of it runs while no segment is deleted, truncated or replaced.

use std::io::{self, IoSlice};
use std::path::Path;

use bytes::{Buf, Bytes};
use ottla_base::env::Env;
use ottla_base::env::disk::{Disk, File, Open};
use ottla_base::types::Offset;
use tracing::{error, warn};

use crate::log::Log;
use crate::log::atomic_write::{self, write_atomically};
use crate::log::derive::SegmentDeriver;
use crate::log::index::{OFFSET_ENTRY_BYTES, OffsetEntry, TIME_ENTRY_BYTES, UNINDEXED_BYTES_MAX};
use crate::log::largest_timestamp::NO_TIMESTAMP;
use crate::log::read::{LogView, ReadError, SegmentView, ignore_unreadable};
use crate::log::recovery::replay;
use crate::log::segment::{FileKind, segment_path};
use crate::log::txn_index::{self, AbortedTxn, TxnChecksum};
use crate::log::write_error::WriteError;

/// Why a search has read more than it should in the segment with this base. Its result is right.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IndexFault {
    /// The batches contradict an index.
    Wrong(Offset),
    /// More than `UNINDEXED_BYTES_MAX` have no entry in the offset index.
    Sparse(Offset),
}

/// A segment at one moment, to be read outside the lock.
pub struct SegmentToCheck {
    view: LogView,
    segment: SegmentView,
    snapshots: Vec<Offset>,
    index_interval_bytes: u32,
    has_gaps: bool,
}

/// The state after some of the batches.
pub struct IndexCheck {
    deriver: SegmentDeriver,
    offsets: StoredIndex,
    offset_entries: OffsetEntries,
    times: StoredIndex,
    largest_timestamp_ms: i64,
    /// Set by `txn_index_matches`. Only a corrupt file is replaced with a warning.
    is_txn_index_corrupt: bool,
}

/// Which batches have an entry depends on restarts and on earlier options. So a file may differ
/// from the derived one, as long as each of its entries is right.
struct StoredIndex {
    /// `None` if the file is missing or unreadable.
    bytes: Option<Bytes>,
    /// From the first entry on that no batch has confirmed.
    unconfirmed: Bytes,
}

/// How far the offset index is from one entry for each batch that needs one.
#[derive(Default)]
struct OffsetEntries {
    /// The last position of an entry at which a batch has begun.
    confirmed_position: u32,
    /// The index gives right results with long reads: it is an older Kafka's, or has lost entries.
    is_coarse: bool,
}

impl Log {
    /// Returns the base of the segment, if its indexes are to be rebuilt. That is asked once for
    /// each segment, because a rebuild reads all of it and may fail.
    pub(crate) fn on_index_fault(&mut self, fault: IndexFault) -> Option<Offset> {
        let base = match fault {
            IndexFault::Sparse(_) if is_sparse(self.config.index_interval_bytes) => return None,
            IndexFault::Wrong(base) | IndexFault::Sparse(base) => base,
        };
        self.segments.set_index_fault(base).then_some(base)
    }

    /// Whether the active segment begins at `base`, and a search has asked for new indexes of it.
    pub(crate) fn has_active_index_fault(&self, base: Offset) -> bool {
        let active = self.segments.active();
        active.base() == base && active.has_index_fault
    }

    /// `None` if no segment begins at `base`.
    pub fn segment_to_check(&self, base: Offset) -> Option<SegmentToCheck> {
        let view = self.segments.view(self.end(), [base; 2]);
        self.segments.is_base(base).then(|| SegmentToCheck {
            segment: view.segment_for(base),
            view,
            snapshots: self.pending_checkpoint.snapshots().to_vec(),
            index_interval_bytes: self.config.index_interval_bytes,
            has_gaps: self.has_gaps(),
        })
    }

    /// Whether a transaction was aborted in the segment since `segment_to_check`.
    pub fn has_aborted_since(&self, checked: &SegmentToCheck) -> bool {
        let SegmentView { base, txn_index, .. } = checked.segment;
        self.segments.view(self.end(), [base; 2]).segment_for(base).txn_index != txn_index
    }

    /// The next checkpoint syncs the file. If a crash comes first, its checksum is still wrong.
    pub fn rewrite_txn_index(&mut self, check: &IndexCheck, base: Offset) -> io::Result<()> {
        let bytes = txn_index::encode(check.deriver.aborted());
        let path = segment_path(self.dir(), base, FileKind::TxnIndex);
        let file = self.env().disk().open(&path, Open::OrCreate)?;
        file.write_at(0, &[IoSlice::new(&bytes)])?;
        file.set_len(bytes.len() as u64)?;

        self.segments.set_txn_index(base, TxnChecksum::of(&bytes));
        self.pending_checkpoint.on_txn_index_rewritten(file);
        if check.is_txn_index_corrupt {
            warn_rebuilt(&path);
        }
        Ok(())
    }

    /// The age of the segment may have come from its former time index.
    pub fn on_sparse_indexes_replaced(&mut self, base: Offset, largest_timestamp_ms: i64) {
        self.segments.set_largest_timestamp(base, largest_timestamp_ms);
        self.pending_checkpoint.on_checksums_changed();
    }
}

impl SegmentToCheck {
    pub fn base(&self) -> Offset {
        self.segment.base
    }

    pub fn end(&self) -> Offset {
        self.segment.end
    }

    pub fn is_active(&self) -> bool {
        self.segment.is_active
    }

    pub async fn begin(&self) -> Result<IndexCheck, ReadError> {
        let producers = replay::producers_at(&self.view, &self.snapshots, self.base()).await?;
        Ok(IndexCheck {
            deriver: SegmentDeriver::new(
                self.base(),
                producers.producers,
                self.index_interval_bytes,
            ),
            offsets: self.stored(FileKind::Index).await?,
            offset_entries: OffsetEntries::default(),
            times: self.stored(FileKind::TimeIndex).await?,
            largest_timestamp_ms: NO_TIMESTAMP,
            is_txn_index_corrupt: true,
        })
    }

    /// Reads on to the offset `until`.
    pub async fn read(&self, check: &mut IndexCheck, until: Offset) -> Result<(), ReadError> {
        let IndexCheck { deriver, offsets, offset_entries, times, largest_timestamp_ms, .. } =
            check;
        let mut confirm = |place: OffsetEntry, timestamp_ms: i64| {
            let last = place.last.to_be_bytes();
            offset_entries.confirm(offsets, place);
            if timestamp_ms > *largest_timestamp_ms {
                *largest_timestamp_ms = timestamp_ms;
                times.confirm(&timestamp_ms.to_be_bytes(), &last);
            }
        };
        deriver.read_segment(&self.view, &self.segment, until, self.has_gaps, &mut confirm).await
    }

    pub async fn txn_index_matches_checksum(&self) -> bool {
        self.view.aborted_in(&self.segment).await.is_ok()
    }

    /// To be called after the last batch.
    pub async fn txn_index_matches(&self, check: &mut IndexCheck) -> Result<bool, ReadError> {
        match self.view.aborted_in(&self.segment).await {
            Ok(stored) => {
                let derived = check.deriver.aborted();
                check.is_txn_index_corrupt =
                    is_corrupt(&stored, derived, self.base(), self.has_gaps);
                Ok(hides_the_same(&stored, derived, self.base(), self.has_gaps))
            }
            Err(ReadError::TxnIndex { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Replaces the offset index and the time index of a closed segment, where they are wrong.
    /// Returns the largest timestamp if one was.
    pub async fn replace_sparse_indexes(
        &self,
        check: IndexCheck,
    ) -> Result<Option<i64>, WriteError> {
        if self.is_active() || self.view.unwritten.contains_key(&self.base()) {
            return Ok(None);
        }

        // In a compacted log a corrupt base offset may fall into a gap. Only the indexes tell then.
        let named = check.offsets.unconfirmed.get(..4).filter(|last| **last != [0; 4]);
        if self.has_gaps && named.is_some() && named == check.times.unconfirmed.get(8..12) {
            let path = segment_path(&self.view.dir, self.base(), FileKind::Log);
            error!(file = %path.display(), "both indexes contradict a batch: compare its offset with another replica");
            return Ok(None);
        }

        let derived = check.deriver.finish().index.pending();
        let last_time = derived.times.rchunks(TIME_ENTRY_BYTES as usize).next().unwrap_or_default();
        let has_last_time = check.times.bytes.as_ref().is_some_and(|all| all.ends_with(last_time));
        let is_coarse = check.offset_entries.is_coarse && !is_sparse(self.index_interval_bytes);
        let are_offsets_right = check.offsets.is_right(&derived.offsets);
        let are_times_right = check.times.is_right(&derived.times) && has_last_time;

        // An index that only lacks entries may be from a time with a larger `index.interval.bytes`.
        let mut replaced = Vec::new();
        if !are_offsets_right || is_coarse {
            replaced.push((FileKind::Index, &derived.offsets, check.offsets.has_no_wrong_entry()));
        }
        if !are_times_right {
            replaced.push((FileKind::TimeIndex, &derived.times, are_times_right));
        }

        for &(kind, bytes, was_right) in &replaced {
            let path = segment_path(&self.view.dir, self.base(), kind);
            write_atomically(self.view.env.disk(), &path, bytes).await?;
            if !was_right {
                warn_rebuilt(&path);
            }
        }
        Ok((!replaced.is_empty()).then_some(check.largest_timestamp_ms))
    }

    async fn stored(&self, kind: FileKind) -> io::Result<StoredIndex> {
        let path = segment_path(&self.view.dir, self.base(), kind);
        let bytes = ignore_unreadable(atomic_write::read(self.view.env.disk(), &path).await)?;
        Ok(StoredIndex { unconfirmed: bytes.clone().unwrap_or_default(), bytes })
    }
}

/// Whether a right index may leave `UNINDEXED_BYTES_MAX` without an entry.
fn is_sparse(index_interval_bytes: u32) -> bool {
    u64::from(index_interval_bytes) >= UNINDEXED_BYTES_MAX
}

impl OffsetEntries {
    /// Takes the place of the next batch. See `BatchScanner::skip_to_named` for what is right.
    fn confirm(&mut self, index: &mut StoredIndex, batch: OffsetEntry) {
        if let Some(mut entry) = index.unconfirmed.get(..OFFSET_ENTRY_BYTES as usize) {
            let last = entry.get_u32();
            let position = entry.get_u32();
            if position == batch.position {
                self.confirmed_position = position;
            }
            if position == self.confirmed_position && last == batch.last {
                self.is_coarse |= position != batch.position;
                index.unconfirmed.advance(OFFSET_ENTRY_BYTES as usize);
            }
        }

        self.is_coarse |= u64::from(batch.position - self.confirmed_position) > UNINDEXED_BYTES_MAX;
    }
}

impl StoredIndex {
    /// An entry with these two fields would be right.
    fn confirm(&mut self, first: &[u8], second: &[u8]) {
        if self.unconfirmed.strip_prefix(first).is_some_and(|rest| rest.starts_with(second)) {
            self.unconfirmed.advance(first.len() + second.len());
        }
    }

    fn has_no_wrong_entry(&self) -> bool {
        self.bytes.is_some() && self.unconfirmed.is_empty()
    }

    fn is_right(&self, derived: &[u8]) -> bool {
        let Some(bytes) = &self.bytes else { return false };
        // A restart near the end of the segment may cost the offset index its last entry.
        let is_shortened =
            derived.starts_with(bytes) && derived.len() - bytes.len() > OFFSET_ENTRY_BYTES as usize;
        self.has_no_wrong_entry() && !is_shortened
    }
}

/// Whether a transaction index hides the records that the derived one does. After compaction it
/// may name first offsets that are gone, and lack transactions whose records are.
pub(super) fn hides_the_same(
    stored: &[AbortedTxn],
    derived: &[AbortedTxn],
    base: Offset,
    has_gaps: bool,
) -> bool {
    if !has_gaps {
        return stored == derived;
    }

    derived.iter().all(|wanted| {
        let Ok(at) = stored.binary_search_by_key(&wanted.last, |entry| entry.last) else {
            return wanted.first < base;
        };
        stored[at].producer == wanted.producer
            && (stored[at].first <= wanted.first || wanted.first < base)
    })
}

/// Whether only damage explains how a transaction index differs from the derived one. The last
/// stable offsets do not count: a follower of Kafka computes them for a whole fetch at once.
pub(super) fn is_corrupt(
    stored: &[AbortedTxn],
    derived: &[AbortedTxn],
    base: Offset,
    has_gaps: bool,
) -> bool {
    let extents = |entries: &[AbortedTxn]| -> Vec<AbortedTxn> {
        entries.iter().map(|txn| AbortedTxn { last_stable_offset: txn.last, ..*txn }).collect()
    };
    !hides_the_same(&extents(stored), &extents(derived), base, has_gaps)
}

pub(super) fn warn_rebuilt(path: &Path) {
    warn!(file = %path.display(), "a file did not match the records, and was rebuilt from them");
}

#[cfg(test)]
mod tests {
    use ottla_base::types::ProducerId;

    use super::*;

    fn aborted(first: i64, last_stable: i64) -> [AbortedTxn; 1] {
        [AbortedTxn {
            producer: ProducerId(1),
            first: Offset(first),
            last: Offset(9),
            last_stable_offset: Offset(last_stable),
        }]
    }

    #[test]
    fn neither_compaction_nor_another_last_stable_offset_is_corruption() {
        let derived = aborted(5, 10);

        assert!(!is_corrupt(&aborted(5, 14), &derived, Offset(0), false));
        assert!(!is_corrupt(&aborted(2, 10), &derived, Offset(0), true));
        assert!(is_corrupt(&aborted(2, 10), &derived, Offset(0), false));
        assert!(is_corrupt(&aborted(6, 10), &derived, Offset(0), true));
    }
}
