//! The first pass over a journal: finds frames and voids, and tells damage from a torn end. Pure.
//!
//! A frame is synced before the next one is written. So only the very last frame can be torn, and a
//! bad block before the header of any later frame is damage.

use std::collections::BTreeMap;
use std::ops::Range;

use ottla_base::limits::bound::Bound;
use ottla_base::types::{DirectoryId, Offset, TopicIdPartition};

use super::decision::{Found, Misplaced, Unreadable};
use super::frame::{BLOCK_BYTES, Entry, NEW_FILE_BYTES, UncheckedFrame};

/// A frame exceeds its bound only by one append and its voids, so a greater length is corrupt.
const FRAME_BYTES_MAX: usize = 4 * Bound::JournalFrameBytes.in_production();

/// A sign that entries are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Damage {
    #[error("both files of the journal are missing")]
    BothMissing,
    #[error(
        "journal-{:020} or journal-{:020} is missing",
        beside.wrapping_sub(1),
        beside.wrapping_add(1)
    )]
    OneMissing { beside: u64 },
    #[error("journal-{generation:020} is corrupt or cut off at byte {at}")]
    Corrupt { generation: u64, at: usize },
    #[error("journal-{generation:020} is from an earlier run of this node")]
    Outdated { generation: u64 },
}

/// A byte of the journal. Later writes have greater positions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub generation: u64,
    pub at: usize,
}

/// What the second pass needs. It holds no records.
#[derive(Default)]
pub(super) struct Outline {
    pub spans: Vec<Span>,
    /// The logs with appends that are not void.
    pub logs: BTreeMap<TopicIdPartition, JournaledLog>,
}

/// One intact frame, or adjacent ones that together are no larger than a full frame.
pub(super) struct Span {
    pub start: Position,
    pub len: usize,
}

pub(super) struct JournaledLog {
    pub name: String,
    /// The log's appends in earlier frames are void.
    pub first_frame: Position,
    pub segments: Vec<Offset>,
}

pub(super) struct Scan {
    directory: DirectoryId,
    /// The generations of the process that has written the marker.
    expected: Range<u64>,
    span_bytes_max: usize,

    /// Where the last intact frame ends, in this file and in the one before.
    end: Position,
    previous_end: Option<Position>,
    /// The length that the last intact frame states for this file.
    stated_len: usize,

    outline: Outline,
    is_empty: bool,
    has_invalid_frame: bool,
    damage: Option<Damage>,
    unreadable: Option<Unreadable>,
    misplaced: Option<Misplaced>,
}

impl Scan {
    /// `generations` are those of all files, ascending. The files must be read in that order.
    pub fn new(
        directory: DirectoryId,
        generations: &[u64],
        expected: Range<u64>,
        span_bytes_max: usize,
    ) -> Scan {
        assert!(generations.is_sorted(), "a later file may void the entries of an earlier one");
        let damage = match *generations {
            [older, newer] if newer - older == 1 => None,
            [.., newer] => Some(Damage::OneMissing { beside: newer }),
            [] => None,
        };

        // Each process begins at a random generation, so only the marker tells the newest files.
        let mut by_age = generations.to_vec();
        by_age.sort_by_key(|generation| expected.contains(generation));
        let misplaced = match by_age[..] {
            [_, .., older, newer] => Some(Misplaced::Surplus { newest: [older, newer] }),
            _ => None,
        };

        Scan {
            directory,
            expected,
            span_bytes_max,
            end: Position::default(),
            previous_end: None,
            stated_len: 0,
            outline: Outline::default(),
            is_empty: generations.is_empty(),
            has_invalid_frame: false,
            damage,
            unreadable: None,
            misplaced,
        }
    }

    /// `bytes` stand at `start` in a file of `file_len`, which is read from its first byte on.
    /// Returns the part of that file to read next.
    pub fn on_read(
        &mut self,
        start: Position,
        bytes: &[u8],
        file_len: usize,
    ) -> Option<Range<usize>> {
        assert!(start.at.is_multiple_of(BLOCK_BYTES), "a frame begins at a block");
        let generation = start.generation;
        if start.at == 0 {
            self.begin_file(generation, bytes);
        }

        let read_end = start.at + bytes.len();
        let read_bytes = self.span_bytes_max.next_multiple_of(BLOCK_BYTES);
        for at in (start.at..read_end).step_by(BLOCK_BYTES) {
            let rest = &bytes[at - start.at..];
            let frame = UncheckedFrame::parse(rest).filter(|_| at >= self.end.at);
            let Some(frame) = frame else { continue };
            // A recycled file still has the frames of earlier generations.
            if frame.header.generation != generation {
                continue;
            }

            let len = frame.padded_bytes();
            if len > rest.len() && len <= FRAME_BYTES_MAX && read_end < file_len {
                return Some(at..at + len.max(read_bytes));
            }
            self.add_frame(Position { generation, at }, &frame, rest);
        }
        if read_end < file_len {
            return Some(read_end..read_end + read_bytes);
        }

        if file_len < self.stated_len {
            self.on_corrupt(Position { generation, at: file_len });
        }
        self.previous_end = Some(self.end);
        None
    }

    pub fn on_read_error(&mut self, generation: u64, error: String) {
        self.unreadable.get_or_insert(Unreadable { generation, error });
    }

    pub fn finish(self) -> (Found, Outline) {
        // A misplaced or unreadable file also looks damaged, so those causes come first.
        let found = match (self.misplaced, self.unreadable, self.damage) {
            (Some(misplaced), _, _) => Found::Misplaced(misplaced),
            (None, Some(unreadable), _) => Found::Unreadable(unreadable),
            (None, None, Some(damage)) => Found::Damaged(damage),
            (None, None, None) if self.is_empty => Found::Nothing,
            (None, None, None) if self.has_invalid_frame => Found::TornEnd,
            (None, None, None) => Found::Whole,
        };
        (found, self.outline)
    }

    fn begin_file(&mut self, generation: u64, bytes: &[u8]) {
        self.end = Position { generation, at: BLOCK_BYTES };
        self.stated_len = NEW_FILE_BYTES;

        let label = UncheckedFrame::parse(bytes).filter(|frame| frame.entries(bytes).is_some());
        match label.map(|frame| frame.header) {
            None => self.on_corrupt(Position { generation, at: 0 }),
            Some(label) if label.directory != self.directory => {
                self.misplaced =
                    Some(Misplaced::Foreign { generation, directory: label.directory });
            }
            Some(label) if !self.expected.contains(&label.generation) => {
                self.damage = Some(Damage::Outdated { generation });
            }
            Some(_) => {}
        }
    }

    fn add_frame(&mut self, start: Position, frame: &UncheckedFrame, bytes: &[u8]) {
        assert!(start >= self.end, "intact frames do not overlap");
        if start > self.end {
            self.on_corrupt(self.end);
        }

        let Some(entries) = frame.entries(bytes) else {
            self.has_invalid_frame = true;
            return;
        };
        if let Some(previous_end) = self.previous_end
            && previous_end.at < frame.header.previous_end as usize
        {
            self.on_corrupt(previous_end);
        }
        entries.into_iter().for_each(|entry| self.add_entry(start, entry));

        let len = frame.padded_bytes();
        match self.outline.spans.last_mut() {
            Some(last) if last.end() == start && last.len + len <= self.span_bytes_max => {
                last.len += len;
            }
            _ => self.outline.spans.push(Span { start, len }),
        }
        self.end.at = start.at + len;
        self.stated_len = frame.header.file_bytes as usize;
    }

    fn add_entry(&mut self, frame: Position, entry: Entry<'_>) {
        match entry {
            Entry::Void(log) => drop(self.outline.logs.remove(&log)),
            Entry::Append(append) => {
                let log = self.outline.logs.entry(append.log).or_insert_with(|| JournaledLog {
                    name: append.name.to_owned(),
                    first_frame: frame,
                    segments: Vec::new(),
                });
                if let Err(index) = log.segments.binary_search(&append.segment) {
                    log.segments.insert(index, append.segment);
                }
            }
        }
    }

    fn on_corrupt(&mut self, Position { generation, at }: Position) {
        self.damage.get_or_insert(Damage::Corrupt { generation, at });
    }
}

impl Span {
    fn end(&self) -> Position {
        Position { at: self.start.at + self.len, ..self.start }
    }
}
