//! Restores producers and transactions up to an offset, from the newest valid snapshot and the batches
//! after it.

use std::collections::BTreeSet;
use std::io::{self, IoSlice};

use crate::env::disk::{Disk, File, Open};
use crate::env::{Env, FileOf};
use crate::log::index;
use crate::log::producer_snapshot;
use crate::log::producer_state::ProducerStates;
use crate::log::read::{LogView, ReadError, SegmentView};
use crate::log::scan::{BatchScanner, Step};
use crate::log::segment::{FileKind, segment_path};
use crate::log::txn_index::{self, AbortedTxn, ENTRY_BYTES, MARKER_BYTES_MAX};
use crate::protocol::records::batch::BatchHeader;
use crate::types::{Offset, ProducerId};

/// The largest snapshot that is read.
const SNAPSHOT_BYTES_MAX: u64 = 1 << 30;

/// What to restore.
pub struct ReplayRange {
    pub end: Offset,
    /// The transaction index is trusted only below this offset, and rebuilt after it.
    pub rewrite_from: Option<Offset>,
    /// Whether all that the last process has written is durable by now.
    pub is_synced: bool,
    pub now_ms: i64,
    pub expiration_ms: i64,
}

pub struct RestoredProducers {
    pub producers: ProducerStates,
    /// The snapshots that remain: the newest valid one, and older ones.
    pub snapshots: Vec<Offset>,
    /// Segments for which a transaction index was created.
    pub txn_indexes: Vec<Offset>,
    /// Bytes of batches after the snapshot.
    pub replayed_bytes: u64,
}

/// Restores the producers. `snapshots` are in ascending order, and not after the end of the range.
pub async fn restore_producers<E: Env>(
    view: &LogView<E>,
    snapshots: &[Offset],
    span: &ReplayRange,
) -> Result<RestoredProducers, ReadError> {
    let (mut producers, snapshots) = newest_snapshot(view, snapshots).await?;
    let first = view.segment(0).base;
    let newest = snapshots.last().copied().unwrap_or(Offset(0));
    if newest < first {
        // Batches between the snapshot and the first segment are missing. With the old state, their
        // producers would seem to leave a gap. So this starts without producers, and accepts any sequence.
        producers = ProducerStates::default();
    }
    // Deleted records are replayed, too, if they still exist.
    let from = newest.max(first);
    let mut replay = Replay {
        view,
        span,
        writers: BTreeSet::new(),
        restored: RestoredProducers {
            producers,
            snapshots,
            txn_indexes: Vec::new(),
            replayed_bytes: 0,
        },
    };
    if let Some(point) = span.rewrite_from {
        cut_transaction_indexes(view, point, span.is_synced).await?;
    }
    let mut from = from;
    while from < span.end {
        let part = view.segment_for(from);
        replay.segment(&part, from).await?;
        if part.is_active {
            break;
        }
        from = part.end;
    }
    // Not before the replay: a later marker would bring a producer back without its sequence.
    let Replay { mut restored, writers, .. } = replay;
    restored.producers.remove_expired(span.now_ms, span.expiration_ms, |id| !writers.contains(&id));
    Ok(restored)
}

/// Reads the newest valid snapshot, and removes invalid ones.
async fn newest_snapshot<E: Env>(
    view: &LogView<E>,
    snapshots: &[Offset],
) -> io::Result<(ProducerStates, Vec<Offset>)> {
    let mut snapshots = snapshots.to_vec();
    while let Some(&offset) = snapshots.last() {
        let path = segment_path(&view.dir, offset, FileKind::Snapshot);
        let file = match view.env.disk().open(&path, Open::Existing) {
            // A checkpoint may remove an old one while a truncation is prepared.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                snapshots.pop();
                continue;
            }
            opened => opened?,
        };
        let len = file.len()?;
        if len <= SNAPSHOT_BYTES_MAX {
            let bytes = index::read(&file, 0, len as u32).await?;
            if let Ok(producers) = producer_snapshot::decode(&bytes) {
                return Ok((producers, snapshots));
            }
        }
        view.env.disk().remove(&path)?;
        snapshots.pop();
    }
    Ok((ProducerStates::default(), snapshots))
}

struct Replay<'a, E: Env> {
    view: &'a LogView<E>,
    span: &'a ReplayRange,
    /// The producers of the batches after the snapshot.
    writers: BTreeSet<ProducerId>,
    restored: RestoredProducers,
}

impl<E: Env> Replay<'_, E> {
    async fn segment(&mut self, part: &SegmentView, from: Offset) -> Result<(), ReadError> {
        let (file, size) = self.view.open_log(part)?;
        let Some((start, _)) = self.view.position(part, &file, size, from).await? else {
            return Ok(());
        };
        let mut scanner = BatchScanner::new(file, start, size);
        loop {
            let batch = match scanner.header().await? {
                Step::Batch(batch) if batch.base_offset() < self.span.end => batch,
                Step::Invalid(_) => {
                    return Err(ReadError::Damaged { base: part.base, at: scanner.at() });
                }
                _ => return Ok(()),
            };
            self.restored.replayed_bytes += u64::from(batch.size_bytes());
            if let Some(producer) = batch.producer_id() {
                self.writers.insert(producer);
                if batch.is_control() {
                    self.marker(part, &mut scanner, &batch).await?;
                } else {
                    self.restored.producers.on_data_batch(&batch);
                }
            }
            scanner.skip(&batch);
        }
    }

    async fn marker(
        &mut self,
        part: &SegmentView,
        scanner: &mut BatchScanner<FileOf<E>>,
        header: &BatchHeader,
    ) -> io::Result<()> {
        let bytes_max = MARKER_BYTES_MAX as u32;
        let Some(batch) = scanner.batch(header, bytes_max).await? else { return Ok(()) };
        let Some(marker) = txn_index::marker(&batch) else { return Ok(()) };
        let producers = &mut self.restored.producers;
        let Some(ended) = producers.on_marker(header, marker) else { return Ok(()) };
        let rewritten = self.span.rewrite_from.is_some_and(|point| ended.last >= point);
        if !ended.aborted || !rewritten {
            return Ok(());
        }
        let last_stable = producers.last_stable_offset_after(&ended);
        let (producer, first, last) = (ended.producer, ended.first, ended.last);
        let entry = AbortedTxn { producer, first, last, last_stable_offset: last_stable };
        let path = segment_path(&self.view.dir, part.base, FileKind::TxnIndex);
        let file = self.view.env.disk().open(&path, Open::OrCreate)?;
        file.write_at(file.len()?, &[IoSlice::new(&entry.encode())])?;
        file.sync().await?;
        self.view.env.disk().sync_dir(&self.view.dir).await?;
        self.restored.txn_indexes.push(part.base);
        Ok(())
    }
}

/// Removes the entries of markers from `point` on.
async fn cut_transaction_indexes<E: Env>(
    view: &LogView<E>,
    point: Offset,
    is_synced: bool,
) -> io::Result<()> {
    for at in 0..=view.closed.len() {
        let part = view.segment(at);
        // A segment's index holds the markers in it. The last one may have lost a marker at its very end.
        if !part.has_txn_index || (part.end <= point && !part.is_active) {
            continue;
        }
        let file = view.open(part.base, FileKind::TxnIndex)?;
        let len = file.len()?;
        let kept = entries_below(&file, point).await? * ENTRY_BYTES as u64;
        if kept < len {
            file.set_len(kept)?;
        }
        // The last process may have cut it, and ended before that was durable.
        if kept < len || !is_synced {
            file.sync().await?;
        }
    }
    Ok(())
}

/// How many entries name markers below `point`.
pub async fn entries_below<F: File>(file: &F, point: Offset) -> io::Result<u64> {
    let len = u32::try_from(file.len()?).unwrap_or(u32::MAX);
    let entries = txn_index::decode(&index::read(file, 0, len).await?);
    Ok(entries.iter().take_while(|entry| entry.last < point).count() as u64)
}
