//! Sends the unsynced bytes of a file to the device within the budget for bulk work, and syncs a
//! file without the bytes that were appended since.
//!
//! The kernel reports a failed write-back once to each open file. So each piece opens the file
//! again, and the descriptor that syncs it still gets the error.

use std::fs;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Handle;

/// So few bytes are no bulk work, and go with their sync.
const SYNCED_AT_ONCE_MAX: u64 = 64 << 10;

/// Each pass writes what was appended during the one before. A writer may never pause.
const PASSES_MAX: usize = 3;

impl Handle {
    pub fn needs_write_out(&self) -> bool {
        let is_large = self.state().unsent.len() > SYNCED_AT_ONCE_MAX;
        is_large && self.permits().bulk.is_in_force()
    }

    pub async fn write_out(self: &Arc<Handle>) {
        for _ in 0..PASSES_MAX {
            // After a failure the sync writes the rest, or reports why it cannot.
            if !self.needs_write_out() || self.write_unsent().await.is_err() {
                return;
            }
        }
    }

    pub async fn write_unsent(self: &Arc<Handle>) -> io::Result<()> {
        let Some(mut bytes) = self.state().unsent.take() else { return Ok(()) };
        let permits = self.permits();

        while !bytes.is_empty() {
            let piece = permits.bulk.take(bytes.end - bytes.start).await;
            let end = piece.as_ref().map_or(bytes.end, |piece| bytes.start + piece.bytes());
            let written = bytes.start..end;
            bytes.start = written.end;

            let handle = self.clone();
            let write = move || {
                let _under_way = piece;
                handle.system().write_out(&handle.open_again()?, written)
            };
            permits.write_outs.run(write).await?;
        }
        Ok(())
    }

    /// Makes the writes below `end` durable.
    pub async fn sync_prefix(self: &Arc<Handle>, end: u64) -> io::Result<()> {
        let Some(descriptor) = self.descriptor_for_prefix(end) else { return self.sync().await };

        let system = self.system();
        self.permits().syncs.run(move || system.sync_prefix(&descriptor, end)).await
    }

    /// `None` if the whole file must be synced, or may as well be.
    fn descriptor_for_prefix(&self, end: u64) -> Option<Arc<fs::File>> {
        // A range is trusted to the same file systems as a syncfs.
        self.root()?;

        let state = self.state();
        let may_have_missed_error =
            state.epoch_unseen > self.device.epoch_synced.load(Ordering::SeqCst);
        let has_grown = state.unsent.0.as_ref().is_some_and(|unsent| unsent.end > end);
        state.descriptor.clone().filter(|_| has_grown && !may_have_missed_error)
    }
}

/// A range that holds all bytes which were written to the page cache only.
#[derive(Default)]
pub(super) struct Unsent(Option<Range<u64>>);

impl Unsent {
    pub fn add(&mut self, bytes: Range<u64>) {
        let known = self.0.get_or_insert(bytes.clone());
        *known = known.start.min(bytes.start)..known.end.max(bytes.end);
    }

    pub fn take(&mut self) -> Option<Range<u64>> {
        self.0.take()
    }

    fn len(&self) -> u64 {
        self.0.as_ref().map_or(0, |bytes| bytes.end - bytes.start)
    }
}
