//! Sends the unsynced bytes of a file to the device within the budget for bulk work.
//!
//! The kernel reports a failed write-back once to each open file. So each piece opens the file
//! again, and the descriptor that syncs it still gets the error.

use std::io;
use std::ops::Range;
use std::sync::Arc;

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
            if !self.needs_write_out() {
                return;
            }

            let Some(bytes) = self.state().unsent.take() else { return };
            // After a failure the sync writes the rest, or reports why it cannot.
            if self.write_pieces(bytes).await.is_err() {
                return;
            }
        }
    }

    async fn write_pieces(self: &Arc<Handle>, mut bytes: Range<u64>) -> io::Result<()> {
        let permits = self.permits();
        while !bytes.is_empty() {
            let Some(piece) = permits.bulk.take(bytes.end - bytes.start).await else { break };
            let written = bytes.start..bytes.start + piece.bytes();
            bytes.start = written.end;

            let handle = self.clone();
            let write = move || {
                let _under_way = piece;
                handle.system().write_out(&handle.open_again()?, written)
            };
            permits.reads.run(write).await?;
        }
        Ok(())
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
