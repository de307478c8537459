//! The one way in which a start removes records, and the rule that guards it. Pure.
//!
//! A cut names its reason, and the bytes that show it. The executor first asserts `is_justified`,
//! and then reads those bytes again. So a mistake of the planner stops the process, and a wrong
//! answer of the kernel stops the start, before anything is lost.

use std::fmt;

use ottla_base::types::Offset;
use ottla_protocol::records::batch::{BatchError, BatchHeader, HEADER_BYTES};

use super::facts::{Flaw, LoadedSegment, LogFacts};
use super::step::{FileName, listed};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    pub reason: Reason,
    /// `None` only if the caller has asked for the cut.
    pub evidence: Option<Evidence>,
    /// The segments that go as a whole, oldest first.
    pub segments: Vec<Offset>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The log breaks off, and no checkpoint says that anything behind the break was synced.
    Unsynced,
    /// The log breaks off where records may have been synced, but no intact batch follows.
    CorruptEnd,
    /// The bytes follow the last batch of a closed segment, and the segment at `next` goes on there.
    FailedWrite { next: Offset },
    /// The log ends at or below its start, so all its records were deleted.
    BelowStart,
    /// A compaction or a repair has a complete copy of the segments, which begins at `base`.
    Replaced { base: Offset },
    /// The caller creates another log in the directory.
    Requested,
}

/// Where the valid batches of a file end, and what follows them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Evidence {
    pub file: FileName,
    /// The offset after the last valid batch.
    pub end: Offset,
    pub position: u64,
    pub file_bytes: u64,
    pub flaw: Option<Flaw>,
}

/// What the plain call has read at the position of an `Evidence`.
#[derive(Clone, Debug)]
pub struct SecondLook {
    /// The length that the file has by its name.
    pub file_bytes: u64,
    /// So many bytes came when a header was asked for.
    pub header_bytes: usize,
    /// The checksum is verified unless the first look found the batch misplaced.
    pub batch: Result<BatchHeader, BatchError>,
}

impl Cut {
    /// The segment that loses its last bytes, if one does.
    pub fn shortened(&self) -> Option<&Evidence> {
        let shortens = match self.reason {
            Reason::Unsynced | Reason::CorruptEnd | Reason::FailedWrite { .. } => true,
            Reason::BelowStart | Reason::Replaced { .. } | Reason::Requested => false,
        };
        self.evidence
            .as_ref()
            .filter(|evidence| shortens && evidence.position < evidence.file_bytes)
    }

    /// The rule: what goes was never durable, was deleted or replaced, or is reported as damage.
    pub fn is_justified(&self, known: &LogFacts) -> bool {
        let Some(Evidence { end, ref flaw, .. }) = self.evidence else {
            return self.reason == Reason::Requested;
        };
        let keeps_durable = !known.lacks_records(end, known.durable_end);

        match self.reason {
            Reason::Unsynced => keeps_durable && !known.lacks_records(end, known.synced_end),
            Reason::CorruptEnd => keeps_durable,
            Reason::FailedWrite { next } => end == next && self.segments.is_empty(),
            Reason::BelowStart => end <= known.log_start,
            Reason::Replaced { base } => {
                let is_covered = |old: &Offset| *old == base || (base..end).contains(old);
                flaw.is_none() && self.segments.iter().all(is_covered)
            }
            Reason::Requested => true,
        }
    }
}

impl Evidence {
    pub fn of(segment: &LoadedSegment) -> Evidence {
        Evidence {
            file: FileName::records(segment.base),
            end: segment.end,
            position: segment.size,
            file_bytes: segment.file_bytes,
            flaw: segment.flaw.clone(),
        }
    }

    pub fn is_confirmed_by(&self, second: &SecondLook) -> bool {
        let header_bytes = (self.file_bytes - self.position).min(HEADER_BYTES as u64);
        let is_as_long =
            second.file_bytes == self.file_bytes && second.header_bytes as u64 == header_bytes;

        is_as_long
            && match &self.flaw {
                None => true,
                Some(Flaw::Corrupt(_)) => second.batch.is_err(),
                Some(Flaw::Misplaced { batch, .. }) => second.batch.as_ref() == Ok(batch),
            }
    }
}

impl fmt::Display for Cut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        if let Some(Evidence { file, position, file_bytes, .. }) = self.shortened() {
            parts
                .push(format!("cut {} bytes off {file} at byte {position}", file_bytes - position));
        }
        if !self.segments.is_empty() {
            let files = Vec::from_iter(self.segments.iter().copied().map(FileName::records));
            parts.push(format!("remove {}", listed(&files)));
        }
        write!(f, "{}: ", parts.join(", and "))?;

        let Some(Evidence { file, end, flaw, .. }) = &self.evidence else {
            return f.write_str("a new log takes the directory");
        };
        let flaw = flaw.as_ref().map_or("no segment goes on there".to_owned(), Flaw::to_string);
        match self.reason {
            Reason::Unsynced => {
                write!(f, "the log breaks off at offset {end} ({flaw}), above all synced records")
            }
            Reason::CorruptEnd => write!(
                f,
                "the log breaks off at offset {end} ({flaw}), where records may have been synced"
            ),
            Reason::FailedWrite { .. } => {
                write!(f, "a failed write has left them, and the next segment begins at {end}")
            }
            Reason::BelowStart => write!(f, "all records are deleted, up to the end at {end}"),
            Reason::Replaced { .. } => write!(f, "{file} replaces the records below {end}"),
            Reason::Requested => f.write_str("a new log takes the directory"),
        }
    }
}
