//! A copy of what a log has appended since its last flush, for the journal of its directory. Pure.
//!
//! The copy is made at the append. A read from the page cache would cost a system call for each log
//! of a flush, and may return other bytes after a failed writeback.

use std::io::IoSlice;
use std::path::Path;
use std::sync::Arc;

use ottla_base::types::Offset;
use ottla_protocol::records;
use ottla_protocol::records::batch::BatchHeader;
use serde::{Deserialize, Serialize};

/// What a log has to flush.
pub enum Unflushed<F> {
    Nothing,
    /// A flush of these batches through the journal has begun.
    Small(SmallFlush<F>),
    /// The log must sync its own files. No flush has begun.
    InPlace,
}

pub struct SmallFlush<F> {
    pub dir: Arc<Path>,
    /// The base offset of the active segment.
    pub segment: Offset,
    pub file: F,
    pub copy: AppendedBytes,
    /// The durable end of the log after this flush.
    pub end: Offset,
}

/// Whole batches, and their place in a segment.
#[derive(Serialize, Deserialize)]
pub struct AppendedBytes {
    pub position: u32,
    pub follows: BatchMark,
    pub bytes: Vec<u8>,
}

/// Identifies a batch by its header, which has its offset, its epoch and the CRC of its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchMark {
    pub size_bytes: u32,
    pub header_crc: u32,
}

/// A log has this while it knows the last batch of its active segment, because it has written it.
#[derive(Serialize, Deserialize)]
pub(super) struct SmallAppends {
    pub last_batch: BatchMark,
    /// All unflushed bytes of the log. `None` if there are none, or if they must be synced in place.
    pub copy: Option<AppendedBytes>,
    /// The size of the last copy. A buffer that grows to it again would move its bytes many times.
    #[serde(skip)]
    pub expected_bytes: u32,
}

impl BatchMark {
    pub fn of(header: &BatchHeader) -> BatchMark {
        BatchMark { size_bytes: header.size_bytes(), header_crc: records::crc(0, &header.encode()) }
    }
}

impl SmallAppends {
    /// To be called when the first bytes after a flush are written at `position`.
    pub fn begin(&mut self, position: u32) {
        let bytes = Vec::with_capacity(self.expected_bytes as usize);
        self.copy = Some(AppendedBytes { position, follows: self.last_batch, bytes });
    }

    pub fn on_written(&mut self, parts: &[IoSlice<'_>], is_large: impl FnOnce(usize) -> bool) {
        let Some(copy) = &mut self.copy else { return };
        let added: usize = parts.iter().map(|part| part.len()).sum();
        if is_large(copy.bytes.len() + added) {
            self.copy = None;
            return;
        }

        copy.bytes.reserve(added);
        parts.iter().for_each(|part| copy.bytes.extend_from_slice(part));
        self.expected_bytes = copy.bytes.len() as u32;
    }
}
