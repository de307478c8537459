//! Appends batches with one vectored write to the page cache, then updates the state of the log.
//!
//! A failed write has no effect: the next append begins at the same position, and readers stop at the last
//! complete batch.

use std::io::{self, IoSlice};

use ottla_base::env::Branches;
use ottla_base::env::disk::File;
use ottla_base::env::erased::disk::DynFile;
use ottla_base::limits::bound::Bound;
use ottla_base::types::{LeaderEpoch, Offset};
use ottla_protocol::records::batch::{Batch, BatchError, BatchHeader, HEADER_BYTES};

use crate::log::checksums::SMALL_SEGMENT_BYTES_MAX;
use crate::log::epochs::StaleLeaderEpoch;
use crate::log::producer_state::{AppendOrigin, EndTxnMarker, ProducerCheck, ProducerError};
use crate::log::txn_index::{self, AbortedTxn};
use crate::log::txn_marker::TxnMarker;
use crate::log::write_error::is_out_of_resources;
use crate::log::{Log, producer_snapshot};

/// The offsets of an appended batch, or of the first one if it is a duplicate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendInfo {
    pub base: Offset,
    /// The first offset after the batch. Everything below it must be durable before the batch is
    /// acknowledged.
    pub end: Offset,
    /// The largest timestamp of the batch. The response to a duplicate has it as append time.
    pub max_timestamp_ms: i64,
    /// The batch is a duplicate, and nothing was written.
    pub duplicate: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    #[error(transparent)]
    Producer(#[from] ProducerError),
    #[error("a batch of {batch_bytes} bytes does not fit a segment of {segment_bytes}")]
    BatchTooLarge { batch_bytes: u32, segment_bytes: u32 },
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error("a batch at offset {found}, the log ends at {end}")]
    OutOfOrder { found: Offset, end: Offset },
    #[error(transparent)]
    StaleEpoch(#[from] StaleLeaderEpoch),
    #[error("a batch of leader epoch {} from the leader of epoch {}", found.0, leader.0)]
    UnknownEpoch { found: LeaderEpoch, leader: LeaderEpoch },
    /// The disk is full or has failed. The existing records are unchanged.
    #[error("cannot write: {0}")]
    Io(#[from] io::Error),
    #[error("an earlier write failed; the log must be reopened")]
    LogFailed,
    /// After a crash, truncated records could appear again after new ones. So the truncation must be synced
    /// first.
    #[error("the log was truncated, and that is not synced yet")]
    TruncationUnsynced,
}

impl Log {
    /// Appends a batch that passed validation at the end of the log, as the leader of `epoch`. The offset
    /// and epoch are set in the header; the records are not copied.
    pub fn append_as_leader(
        &mut self,
        batch: &Batch,
        epoch: LeaderEpoch,
        origin: AppendOrigin,
        now_ms: i64,
    ) -> Result<AppendInfo, AppendError> {
        self.epochs.check_follows(epoch)?;
        let marker = txn_index::marker(batch);
        match marker {
            Some(marker) => self.producers.check_marker(batch, marker, origin)?,
            None => {
                if let ProducerCheck::Duplicate(known) = self.producers.check(batch, origin)? {
                    return Ok(AppendInfo {
                        base: known.base_offset(),
                        end: known.last_offset.plus(1),
                        max_timestamp_ms: known.timestamp_ms,
                        duplicate: true,
                    });
                }
            }
        }

        // A batch that another log has accepted must be stored, so it gets a segment of its own.
        let batch_bytes = batch.size_bytes();
        let segment_bytes = self.config.segment_bytes;
        if batch_bytes > segment_bytes && origin != AppendOrigin::Replication {
            return Err(AppendError::BatchTooLarge { batch_bytes, segment_bytes });
        }

        let header = batch.at_offset(self.offsets.end(), epoch);
        self.prepare_segment(&header, now_ms)?;
        let encoded = header.header().encode();
        let parts = [IoSlice::new(&encoded), IoSlice::new(batch.body())];
        self.write(&header, marker, &parts)?;
        self.on_batch_written(&header, marker);
        let (base, end) = (header.base_offset(), header.next_offset());
        Ok(AppendInfo { base, end, max_timestamp_ms: header.max_timestamp_ms(), duplicate: false })
    }

    /// Ends a producer's transaction in this log, as the leader of `epoch`.
    pub fn append_marker(
        &mut self,
        marker: &TxnMarker,
        epoch: LeaderEpoch,
        now_ms: i64,
    ) -> Result<AppendInfo, AppendError> {
        if marker.raises_epoch {
            self.producers.check_raises_epoch(marker.producer)?;
        }
        self.append_as_leader(&marker.to_batch(now_ms), epoch, AppendOrigin::Coordinator, now_ms)
    }

    /// Appends batches of the leader of `epoch` unchanged, in one write if they fit in one segment. Returns
    /// the new end. After an error, the batches before the one in the error are in the log. Offsets may be
    /// missing between batches, because the leader may have compacted its log.
    pub fn append_as_follower(
        &mut self,
        batches: &[Batch],
        epoch: LeaderEpoch,
        now_ms: i64,
    ) -> Result<Offset, AppendError> {
        let mut run = 0;
        for at in 0..batches.len() {
            let checked = self.check_follows(batches, run, at, epoch);
            // A marker is the first of its write, when all before it is known.
            let is_marker = txn_index::marker(&batches[at]).is_some();
            let rolls =
                checked.is_ok() && self.rolls_before(&batches[run..at], &batches[at], now_ms);
            if checked.is_err() || rolls || is_marker {
                self.write_batches(&batches[run..at])?;
                run = at;
            }
            checked?;
            if run == at {
                self.prepare_segment(&batches[at], now_ms)?;
            }
        }
        self.write_batches(&batches[run..])?;
        Ok(self.offsets.end())
    }

    fn check_follows(
        &self,
        batches: &[Batch],
        run: usize,
        at: usize,
        leader: LeaderEpoch,
    ) -> Result<(), AppendError> {
        let (batch, found) = (&batches[at], batches[at].leader_epoch());
        let before = if at == run { None } else { Some(&batches[at - 1]) };
        let end = before.map_or(self.offsets.end(), |before| before.next_offset());
        if batch.base_offset() < end {
            return Err(AppendError::OutOfOrder { found: batch.base_offset(), end });
        }
        self.epochs.check_follows(found)?;
        if let Some(latest) = before.map(|before| before.leader_epoch()).filter(|it| found < *it) {
            return Err(StaleLeaderEpoch { epoch: found, latest }.into());
        }
        if found > leader {
            return Err(AppendError::UnknownEpoch { found, leader });
        }
        Ok(batch.verify_crc()?)
    }

    fn rolls_before(&self, run: &[Batch], next: &BatchHeader, now_ms: i64) -> bool {
        let run_bytes = run.iter().map(|batch| batch.size_bytes()).sum::<u32>();
        !run.is_empty() && self.should_roll(next, run_bytes, now_ms)
    }

    fn write_batches(&mut self, run: &[Batch]) -> Result<(), AppendError> {
        if run.is_empty() {
            return Ok(());
        }
        let headers: Vec<[u8; HEADER_BYTES]> =
            run.iter().map(|batch| batch.header().encode()).collect();
        let parts: Vec<IoSlice<'_>> = headers
            .iter()
            .zip(run)
            .flat_map(|(header, batch)| [IoSlice::new(header), IoSlice::new(batch.body())])
            .collect();
        self.write(&run[0], txn_index::marker(&run[0]), &parts)?;
        for batch in run {
            self.on_batch_written(batch, txn_index::marker(batch));
        }
        Ok(())
    }

    /// Checks whether `batch` can be appended now, and begins a new segment for it if necessary.
    fn prepare_segment(&mut self, batch: &BatchHeader, now_ms: i64) -> Result<(), AppendError> {
        if self.failed {
            return Err(AppendError::LogFailed);
        }
        if self.pending_flush.is_truncation_pending(self.offsets.truncations()) {
            return Err(AppendError::TruncationUnsynced);
        }
        self.segments.check_indexes_written()?;
        self.segments.cut_txn_index()?;
        if self.should_roll(batch, 0, now_ms) {
            // A gap in the leader's log goes into the new segment if its index can hold that. Recovery takes a
            // gap between two segments for lost records.
            let end = self.offsets.end();
            let fits = i32::try_from(batch.last_offset().0 - end.0).is_ok();
            self.roll(if fits { end } else { batch.base_offset() }, now_ms)?;
        }
        self.segments.on_append_begun(now_ms);
        Ok(())
    }

    fn should_roll(&self, batch: &BatchHeader, pending_bytes: u32, now_ms: i64) -> bool {
        let durable_end = self.offsets.durable_end();

        // A segment whose records are all trimmed goes at the next check of the retention. A single
        // new record in it would keep all its space. A small segment is not worth the files of a
        // roll, because an application may trim each record that it has read.
        let active = self.segments.active();
        let is_trimmed =
            self.start() >= self.end() && pending_bytes == 0 && durable_end > active.base();
        (is_trimmed && self.env().reaches(Bound::TrimmedSegmentBytes, active.size() as usize))
            || self.segments.should_roll(batch, pending_bytes, now_ms, &self.config, durable_end)
    }

    /// Writes batches, of which only the first may be a marker. If it aborts a transaction, the transaction
    /// index has the entry before: without it consumers would read aborted records, and a full disk may
    /// refuse it.
    fn write(
        &mut self,
        first: &BatchHeader,
        marker: Option<EndTxnMarker>,
        parts: &[IoSlice<'_>],
    ) -> Result<(), AppendError> {
        let entry = marker.and_then(|marker| AbortedTxn::of_marker(&self.producers, first, marker));
        let Some(entry) = entry else {
            return Ok(self.write_records(parts)?);
        };
        let txn_index = self.open_txn_index()?;
        let before = self.segments.active().txn_index().expect("it was just opened");
        let at = u64::from(before.bytes());
        let indexed = txn_index.write_at(at, &[IoSlice::new(&entry.encode())]);
        let written = indexed.and_then(|()| self.write_records(parts));
        // The transaction is still open. Even a write that has failed may have left the whole entry.
        if written.is_err()
            && let Err(error) = txn_index.set_len(at)
        {
            self.segments.on_abort_failed();
            self.failed |= !is_out_of_resources(&error);
        }
        written?;

        let base = self.segments.active().base();
        self.segments.set_txn_index(base, before.extended(&entry.encode()));
        Ok(())
    }

    fn write_records(&mut self, parts: &[IoSlice<'_>]) -> io::Result<()> {
        let written = self.segments.write(parts);
        if written.is_err() {
            let file = self.segments.active().log_if_open().cloned();
            file.into_iter().for_each(|file| self.pending_flush.on_partial_write(file));
            return written;
        }

        let is_large = |bytes| self.segments.env().reaches(Bound::JournaledLogBytes, bytes);
        self.pending_flush.on_written(self.segments.active().size(), parts, is_large);
        Ok(())
    }

    /// Opens the transaction index for a change, which the next checkpoint makes durable.
    fn open_txn_index(&mut self) -> io::Result<DynFile> {
        let (file, is_new) = self.segments.open_txn_index()?;
        if is_new {
            self.pending_flush.on_directory_changed();
        }
        self.pending_checkpoint.on_aborted_txn(self.segments.active().base(), file.clone());
        Ok(file)
    }

    /// Updates the state of the log after a batch was written.
    fn on_batch_written(&mut self, batch: &BatchHeader, marker: Option<EndTxnMarker>) {
        if batch.base_offset() > self.offsets.end() {
            // There is a gap, so the leader has compacted its log.
            self.allow_gaps();
        }
        self.appends_fail_since = None;
        self.offsets.on_appended(batch.base_offset(), batch.next_offset());
        self.segments.on_appended(batch, self.config.index_interval_bytes);
        let is_new = self.epochs.assign(batch.leader_epoch(), batch.base_offset());
        // The leader may have begun this epoch earlier, without writing a record.
        let latest = self.epochs.entries().last();
        if is_new || latest.is_some_and(|latest| latest.start == batch.base_offset()) {
            self.pending_checkpoint.on_epochs_changed();
        }
        self.pending_flush.on_appended(batch);
        self.pending_checkpoint.on_appended(batch.size_bytes());
        match marker {
            // Compaction leaves the header of some markers.
            None if batch.is_control() => {}
            None => self.producers.on_data_batch(batch),
            Some(marker) => _ = self.producers.on_marker(batch, marker),
        }
    }

    /// Closes the active segment and begins one at `base`. An error leaves the old one active.
    pub(super) fn roll(&mut self, base: Offset, now_ms: i64) -> io::Result<()> {
        assert!(base >= self.offsets.end(), "offsets are never used twice");
        self.segments.complete_active()?;
        let is_written = self.pending_checkpoint.snapshots().last() == Some(&base);
        let snapshot = match is_written {
            true => None,
            false => Some(
                self.segments.write_snapshot(base, &producer_snapshot::encode(&self.producers))?,
            ),
        };
        let closed = match self.segments.roll(base, now_ms) {
            Ok(closed) => closed,
            Err(error) => {
                self.undo_roll(base, snapshot);
                return Err(error);
            }
        };
        if u64::from(closed.size()) > SMALL_SEGMENT_BYTES_MAX {
            self.pending_checkpoint.on_checksums_changed();
        }
        if let Some(snapshot) = snapshot {
            self.pending_checkpoint.on_snapshot(base, snapshot);
        }
        self.pending_flush.on_segment_closed(closed.log_if_open());
        self.pending_checkpoint.on_segment_closed(closed.base(), closed.index_files());
        Ok(())
    }

    /// Removes the files of a roll that has failed, whatever its error was. The old segment may go
    /// on beyond `base`, and a start would then take these files for its end.
    fn undo_roll(&mut self, base: Offset, snapshot: Option<DynFile>) {
        self.failed |= self.segments.remove_unused(base).is_err();
        self.pending_flush.on_directory_changed();

        let Some(snapshot) = snapshot else { return };
        match self.segments.remove_snapshot(base) {
            Ok(()) => {}
            // A snapshot at the end of the log stays right, as that of a checkpoint does.
            Err(error) if is_out_of_resources(&error) && base == self.end() => {
                self.pending_checkpoint.on_snapshot(base, snapshot);
            }
            Err(_) => self.failed = true,
        }
    }
}
