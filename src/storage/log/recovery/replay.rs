//! Restores producers and transactions up to an offset, from the newest valid snapshot and the batches
//! after it. Only `producers_at` changes a file.

use std::io;
use std::ops::Range;

use ottla_base::env::Env;
use ottla_base::env::disk::{Disk, File, Open};
use ottla_base::env::erased::disk::DynFile;
use ottla_base::types::{Offset, ProducerId};
use ottla_protocol::records::batch::BatchHeader;
use tracing::warn;

use super::step::FileName;
use crate::log::deleted_files::remove_if_exists;
use crate::log::producer_state::ProducerStates;
use crate::log::read::{LogView, ReadError, SegmentView};
use crate::log::scan::{BatchScanner, Step};
use crate::log::segment::{FileKind, segment_path};
use crate::log::txn_index::{self, AbortedTxn, MARKER_BYTES_MAX};
use crate::log::write_error::is_out_of_resources;
use crate::log::{index, producer_snapshot};

/// The largest snapshot that is read.
const SNAPSHOT_BYTES_MAX: u64 = 1 << 30;

/// What to restore.
pub struct ReplayRange {
    pub end: Offset,
    /// Set after a crash. The transaction index is trusted only below this offset, and rebuilt after
    /// it. The snapshot of each roll that the replay passes is written again.
    pub rewrite_from: Option<Offset>,
    /// Set at a start: the age of the snapshot then counts as idle time of its producers.
    pub now_ms: Option<i64>,
    pub expiration_ms: i64,
}

pub struct RestoredProducers {
    pub producers: ProducerStates,
    /// The snapshots that remain: the newest valid one, older ones, and the rebuilt ones.
    pub snapshots: Vec<Offset>,
    /// The snapshots after the newest valid one.
    pub invalid_snapshots: Vec<Offset>,
    /// The transactions that were aborted from `rewrite_from` on.
    pub aborted: Vec<AbortedTxn>,
    /// Bytes of batches after the snapshot.
    pub replayed_bytes: u64,
}

/// Reads the batches after a snapshot, one segment at a time.
pub(super) struct Replay<'a> {
    view: &'a LogView,
    span: &'a ReplayRange,
    /// The offset of the next batch to read.
    from: Offset,
    pub restored: RestoredProducers,
}

/// The producers as they were at `end`, for a log in use. `snapshots` are in ascending order. An
/// invalid one is removed, because the log forgets it, and no truncation would remove it any more.
pub async fn producers_at(
    view: &LogView,
    snapshots: &[Offset],
    end: Offset,
) -> Result<RestoredProducers, ReadError> {
    let restored = read_producers(view, snapshots, end).await?;
    for &offset in &restored.invalid_snapshots {
        remove_if_exists(&view.env, &segment_path(&view.dir, offset, FileKind::Snapshot))?;
    }
    Ok(restored)
}

/// As `producers_at`, but all files stay.
pub(super) async fn read_producers(
    view: &LogView,
    snapshots: &[Offset],
    end: Offset,
) -> Result<RestoredProducers, ReadError> {
    let usable = &snapshots[..snapshots.partition_point(|offset| *offset <= end)];
    // No producer expires here.
    let span = ReplayRange { end, rewrite_from: None, now_ms: None, expiration_ms: i64::MAX };

    let mut replay = Replay::begin(view, usable, &span).await?;
    while replay.next_roll().await?.is_some() {}
    Ok(replay.finish())
}

/// Reads the newest valid one of `snapshots`.
async fn newest_snapshot(view: &LogView, snapshots: &[Offset]) -> io::Result<RestoredProducers> {
    let mut restored = RestoredProducers {
        producers: ProducerStates::default(),
        snapshots: snapshots.to_vec(),
        invalid_snapshots: Vec::new(),
        aborted: Vec::new(),
        replayed_bytes: 0,
    };

    while let Some(&offset) = restored.snapshots.last() {
        let path = segment_path(&view.dir, offset, FileKind::Snapshot);
        let file = match view.env.disk().open(&path, Open::Existing) {
            // A checkpoint may remove an old one while a truncation is prepared.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                restored.snapshots.pop();
                continue;
            }
            opened => opened?,
        };
        let len = file.len()?;
        if len <= SNAPSHOT_BYTES_MAX {
            match index::read(&file, 0, len as u32).await {
                Ok(bytes) => {
                    if let Ok(producers) = producer_snapshot::decode(&bytes) {
                        return Ok(RestoredProducers { producers, ..restored });
                    }
                }
                Err(error) => {
                    // No batch can replace the snapshot of the first segment.
                    if is_out_of_resources(&error) || offset == view.segment(0).base {
                        let file = FileName::live(offset, FileKind::Snapshot);
                        return Err(super::in_file(Some(file), error));
                    }
                    warn!(path = %path.display(), %error, "unreadable producer snapshot");
                }
            }
        }

        // Any other snapshot may be one that a power loss has torn.
        if offset == view.segment(0).base && offset > Offset(0) {
            warn!(path = %path.display(), "corrupt producer snapshot at the start of a log");
        }
        restored.invalid_snapshots.extend(restored.snapshots.pop());
    }
    Ok(restored)
}

impl<'a> Replay<'a> {
    /// `snapshots` are in ascending order, and not after the end of the range.
    pub async fn begin(
        view: &'a LogView,
        snapshots: &[Offset],
        span: &'a ReplayRange,
    ) -> io::Result<Replay<'a>> {
        let mut restored = newest_snapshot(view, snapshots).await?;
        let first = view.segment(0).base;
        let newest = restored.snapshots.last().copied().unwrap_or(Offset(0));
        if newest < first {
            // Batches between the snapshot and the first segment are missing. With the old state, their
            // producers would seem to leave a gap. So this starts without producers, and accepts any sequence.
            restored.producers = ProducerStates::default();
        }
        if let Some(now_ms) = span.now_ms.filter(|_| !restored.producers.is_empty()) {
            // Without the time of the file, the producers only stay for longer.
            let path = segment_path(&view.dir, newest, FileKind::Snapshot);
            let written_ms = view.env.disk().modified_ms(&path).unwrap_or(now_ms);
            restored.producers.count_snapshot_age(written_ms, now_ms);
        }

        // Deleted records are replayed, too, if they still exist.
        Ok(Replay { view, span, from: newest.max(first), restored })
    }

    /// Reads on to the end of a closed segment, and returns the base of the next one. `None` once
    /// the range is read.
    pub async fn next_roll(&mut self) -> Result<Option<Offset>, ReadError> {
        if self.from >= self.span.end {
            return Ok(None);
        }

        let part = self.view.segment_for(self.from);
        self.segment(&part, self.from..self.span.end).await?;
        self.from = part.end;
        Ok((!part.is_active).then_some(part.end))
    }

    pub fn finish(self) -> RestoredProducers {
        // Not before the replay: a later marker would bring a producer back without its sequence.
        let Replay { mut restored, span, .. } = self;
        restored.producers.remove_expired(span.expiration_ms);
        restored
    }

    async fn segment(&mut self, part: &SegmentView, range: Range<Offset>) -> Result<(), ReadError> {
        let (file, size) = self.view.open_log(part)?;
        let Some((start, _)) = self.view.position(part, &file, size, range.start).await? else {
            return Ok(());
        };
        let mut scanner = BatchScanner::new(file, start, size);
        let mut is_at_end = false;
        loop {
            let batch = match scanner.header().await? {
                // The rest of a failed write may follow the last batch, until a later round cuts it.
                Step::Invalid(_) if is_at_end => return Ok(()),
                Step::Batch(batch) if is_at_end && batch.base_offset() >= part.end => return Ok(()),
                Step::Batch(batch) if batch.base_offset() < range.end => batch,
                Step::Invalid(_) => {
                    return Err(ReadError::Damaged { base: part.base, at: scanner.at() });
                }
                _ => return Ok(()),
            };
            self.restored.replayed_bytes += u64::from(batch.size_bytes());
            if let Some(producer) = batch.producer_id() {
                // One bit turns an abort into a commit. In a batch of data it is nearly always in the
                // records, and the log must open for that to be repaired.
                if batch.is_control() {
                    scanner.verified_header(part.base).await?;
                } else if self.may_begin_or_end_txn(producer, &batch)
                    && scanner.has_flipped_txn_field(&batch).await?
                {
                    return Err(ReadError::Damaged { base: part.base, at: scanner.at() });
                }
                if batch.is_control() {
                    self.marker(&mut scanner, &batch).await?;
                } else {
                    self.restored.producers.on_data_batch(&batch);
                }
            }
            is_at_end = batch.next_offset() == part.end;
            scanner.skip(&batch);
        }
    }

    /// Whether a batch that looks like data may decide which records are visible. Any other only
    /// tells a sequence number.
    fn may_begin_or_end_txn(&self, producer: ProducerId, batch: &BatchHeader) -> bool {
        let known = self.restored.producers.get(producer);
        if known.is_some_and(|known| known.current_txn_first_offset().is_some()) {
            // A marker has no sequence number.
            return batch.base_sequence() < 0;
        }

        batch.is_transactional() || known.is_none_or(|known| known.is_transactional())
    }

    async fn marker(
        &mut self,
        scanner: &mut BatchScanner<DynFile>,
        header: &BatchHeader,
    ) -> io::Result<()> {
        let bytes_max = MARKER_BYTES_MAX as u32;
        let Some(batch) = scanner.batch(header, bytes_max).await? else { return Ok(()) };
        let Some(marker) = txn_index::marker(&batch) else { return Ok(()) };
        let producers = &mut self.restored.producers;
        if self.span.rewrite_from.is_some_and(|point| header.last_offset() >= point) {
            self.restored.aborted.extend(AbortedTxn::of_marker(producers, header, marker));
        }
        producers.on_marker(header, marker);
        Ok(())
    }
}
