//! Syncs the records that only the journal has made durable, while later appends go on to use it.

use ottla_base::env::erased::disk::DynFile;
use ottla_base::types::Offset;

use crate::log::Log;

/// What frees the journal of a log's present records.
pub enum Writeback<F> {
    Nothing,
    Prefix(SegmentPrefix<F>),
    /// More than appends has happened to the log, so it needs a flush in place.
    InPlace,
}

/// The first bytes of the active segment.
pub struct SegmentPrefix<F> {
    pub file: F,
    pub bytes: u64,
    /// The offset after its last record.
    end: Offset,
    truncations: u32,
}

#[cfg(test)]
impl<F> SegmentPrefix<F> {
    pub(crate) fn empty(file: F) -> SegmentPrefix<F> {
        SegmentPrefix { file, bytes: 0, end: Offset(0), truncations: 0 }
    }
}

impl Log {
    pub fn plan_writeback(&self) -> Writeback<DynFile> {
        if self.in_place_end() == self.durable_end() && !self.pending_flush.is_journaled() {
            return Writeback::Nothing;
        }

        let active = self.segments.active();
        match active.log_if_open() {
            Some(file) if !self.failed && self.pending_flush.has_only_journaled_appends() => {
                Writeback::Prefix(SegmentPrefix {
                    file: file.clone(),
                    bytes: active.size().into(),
                    end: self.end(),
                    truncations: self.offsets.truncations(),
                })
            }
            _ => Writeback::InPlace,
        }
    }

    /// To be called when `prefix` is synced. The durable end stays: only a flush moves it.
    pub fn on_written_back(&mut self, prefix: &SegmentPrefix<DynFile>) {
        if prefix.truncations != self.offsets.truncations() {
            return;
        }

        self.offsets.on_flushed(prefix.end.min(self.durable_end()));
        if self.in_place_end() == self.durable_end() {
            self.pending_flush.on_written_back();
        }
    }
}
