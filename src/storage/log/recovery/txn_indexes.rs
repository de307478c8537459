//! Checks the transaction indexes of a log that is opened, and rewrites those that are wrong.
//!
//! | Entries | Come from |
//! |---|---|
//! | From the recovery point on, after a crash | the replay of the producers |
//! | Below it, if the file has its recorded checksum | the file; in a long one, its first reader compares the checksum |
//! | The same in a large segment without a checksum, as Kafka leaves it | the file, if it is well-formed; the scrubber compares it later |
//! | All others | the batches |

use std::io::{self, IoSlice};

use super::Opening;
use super::listing::SegmentFiles;
use super::replay::{self, RestoredProducers};
use crate::env::Env;
use crate::env::disk::{Disk, File, Open};
use crate::log::atomic_write;
use crate::log::checksums::SMALL_SEGMENT_BYTES_MAX;
use crate::log::derive::SegmentDeriver;
use crate::log::index_check::{hides_the_same, is_corrupt, warn_rebuilt};
use crate::log::producer_state::ProducerStates;
use crate::log::read::{LogView, ReadError, SegmentView, ignore_unreadable};
use crate::log::segment::{FileKind, segment_path};
use crate::log::txn_blocks::BLOCK_BYTES;
use crate::log::txn_index::{self, AbortedTxn, ENTRY_BYTES, TxnChecksum};
use crate::types::Offset;

pub(super) struct TxnRecovery<'a, E: Env> {
    pub opening: &'a Opening<'a, E>,
    pub view: &'a LogView<E>,
    pub restored: &'a RestoredProducers,
    /// `restored` has the entries from here on.
    pub replayed_from: Offset,
    /// The producers after the segment that was read last. Without snapshots, each segment would
    /// otherwise replay all earlier ones.
    pub carried: Option<(Offset, ProducerStates)>,
}

/// What a file says about the markers below the recovery point, before the batches are asked.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Trust {
    Checked,
    /// Nothing is known to be wrong with it.
    Unchecked,
    Wrong,
}

impl<E: Env> TxnRecovery<'_, E> {
    /// Returns the checksum of the segment's transaction index, if it has one afterwards.
    pub async fn recover(
        &mut self,
        segment: &SegmentView,
        files: SegmentFiles,
        recorded: Option<TxnChecksum>,
    ) -> Result<Option<TxnChecksum>, ReadError> {
        let path = segment_path(&self.view.dir, segment.base, FileKind::TxnIndex);
        if let Some(recorded) = recorded
            && recorded.bytes() as usize > BLOCK_BYTES
            && !self.is_replayed(segment)
            && self.view.env.disk().len(&path).is_ok_and(|len| len == u64::from(recorded.bytes()))
        {
            return Ok(Some(recorded));
        }

        let stored = match files.txn_index {
            true => ignore_unreadable(atomic_write::read(self.view.env.disk(), &path).await)?,
            false => Some(Default::default()),
        };
        let mut entries = txn_index::decode(stored.as_deref().unwrap_or_default());
        entries.truncate(entries.iter().take_while(|txn| txn.last < self.replayed_from).count());

        let trust = self.trust(segment, files, recorded, stored.as_deref(), &entries);
        let mut kept_bytes = entries.len() * ENTRY_BYTES;
        if self.needs_batches(segment, files, trust)? {
            let has_gaps = self.opening.has_gaps() && trust == Trust::Unchecked && files.txn_index;
            match self.derive(segment).await {
                Ok(derived) if hides_the_same(&entries, &derived, segment.base, has_gaps) => {}
                Ok(derived) => {
                    // A wrong checksum alone proves nothing: it may be older than a compaction.
                    if is_corrupt(&entries, &derived, segment.base, self.opening.has_gaps()) {
                        warn_rebuilt(&path);
                    }
                    entries = derived;
                    kept_bytes = 0;
                }
                Err(ReadError::Damaged { .. }) if trust == Trust::Unchecked => {}
                Err(ReadError::Damaged { .. }) => return Ok(Some(TxnChecksum::UNKNOWN)),
                Err(error) => return Err(error),
            }
        }

        let is_inside = |txn: &&AbortedTxn| (segment.base..segment.end).contains(&txn.last);
        entries.extend(self.restored.aborted.iter().filter(is_inside));
        if entries.is_empty() && !files.txn_index {
            return Ok(None);
        }

        let bytes = txn_index::encode(&entries);
        let is_changed = kept_bytes < bytes.len() || stored.as_deref() != Some(&bytes[..]);
        // The last process may have cut the file, and ended before that was durable.
        if is_changed || (self.is_replayed(segment) && !self.opening.known.synced_by_owner) {
            self.write(segment, &bytes, kept_bytes).await?;
        }
        self.view.txn_blocks.learn(segment.base, TxnChecksum::default(), &bytes);
        Ok(Some(TxnChecksum::of(&bytes)))
    }

    /// The last segment may have lost a marker at its very end.
    fn is_replayed(&self, segment: &SegmentView) -> bool {
        segment.end > self.replayed_from || (segment.is_active && segment.end == self.replayed_from)
    }

    /// `stored` is `None` for an unreadable file. `entries` are those below the recovery point.
    fn trust(
        &self,
        segment: &SegmentView,
        files: SegmentFiles,
        recorded: Option<TxnChecksum>,
        stored: Option<&[u8]>,
        entries: &[AbortedTxn],
    ) -> Trust {
        let Some(stored) = stored else { return Trust::Wrong };
        let entry_bytes = entries.len() * ENTRY_BYTES;
        let is_whole = entry_bytes == stored.len();
        if let Some(recorded) = recorded {
            let matches = recorded.matching_part(stored).is_some_and(|part| {
                entry_bytes <= part.len() && (is_whole || self.is_replayed(segment))
            });
            return if matches { Trust::Checked } else { Trust::Wrong };
        }

        if files.txn_index {
            let is_well_formed = txn_index::decode(stored).len() * ENTRY_BYTES == stored.len()
                && entries.is_sorted_by(|one, next| one.last < next.last)
                && entries.iter().all(|txn| (segment.base..segment.end).contains(&txn.last));
            return if is_well_formed { Trust::Unchecked } else { Trust::Wrong };
        }
        if files.has_indexes() {
            return Trust::Checked;
        }

        // Whoever has removed the other indexes may have removed this one, too.
        let mut producers = self.restored.producers.iter();
        match producers.any(|(_, producer)| producer.is_transactional()) {
            true => Trust::Wrong,
            false => Trust::Unchecked,
        }
    }

    fn needs_batches(
        &self,
        segment: &SegmentView,
        files: SegmentFiles,
        trust: Trust,
    ) -> io::Result<bool> {
        Ok(match trust {
            Trust::Checked => false,
            // The first start after an upgrade must not read all records.
            Trust::Unchecked if files.txn_index => {
                self.view.open_log(segment)?.1 <= SMALL_SEGMENT_BYTES_MAX
            }
            Trust::Unchecked | Trust::Wrong => true,
        })
    }

    /// The entries below the recovery point.
    async fn derive(&mut self, segment: &SegmentView) -> Result<Vec<AbortedTxn>, ReadError> {
        let base = segment.base;
        let until = segment.end.min(self.replayed_from);
        if until <= base {
            return Ok(Vec::new());
        }

        let producers = match self.carried.take() {
            Some((offset, producers)) if offset == base => producers,
            _ => replay::producers_at(self.view, &self.restored.snapshots, base).await?.producers,
        };
        let interval_bytes = self.opening.config.index_interval_bytes;
        let mut deriver = SegmentDeriver::new(base, producers, interval_bytes);
        let has_gaps = self.opening.has_gaps();
        deriver.read_segment(self.view, segment, until, has_gaps, &mut |_, _| {}).await?;

        let mut derived = deriver.finish();
        derived.aborted.retain(|txn| txn.last < until);
        self.carried = Some((until, derived.producers));
        Ok(derived.aborted)
    }

    async fn write(&self, segment: &SegmentView, bytes: &[u8], kept: usize) -> io::Result<()> {
        let disk = self.view.env.disk();
        let path = segment_path(&self.view.dir, segment.base, FileKind::TxnIndex);
        let file = disk.open(&path, Open::OrCreate)?;
        file.set_len(kept as u64)?;
        if kept < bytes.len() {
            file.write_at(kept as u64, &[IoSlice::new(&bytes[kept..])])?;
        }

        file.sync().await?;
        disk.sync_dir(&self.view.dir).await
    }
}
