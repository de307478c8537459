//! Finds the entries in the files of a journal, and tells damage from a torn end. Pure.
//!
//! A frame is synced before the next one is written. So only the very last frame can be torn, and a
//! bad block before the header of any later frame is damage.

use std::collections::BTreeMap;
use std::ops::Range;

use super::frame::{Append, BLOCK_BYTES, Entry, Header, NEW_FILE_BYTES, UncheckedFrame};
use crate::types::{DirectoryId, TopicIdPartition};

/// A file as the disk has it.
pub(super) struct StoredFile {
    pub generation: u64,
    pub bytes: Vec<u8>,
}

/// A sign that entries are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Damage {
    #[error("the files journal-* are missing")]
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

/// A file that was written in another log directory.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ForeignFile {
    pub generation: u64,
    pub directory: DirectoryId,
}

#[derive(Debug, Default)]
pub(super) struct Contents<'a> {
    /// The appends that are not void, in their order.
    pub appends: BTreeMap<TopicIdPartition, Vec<Append<'a>>>,
    /// One of the signs that were found.
    pub damage: Option<Damage>,
    /// A frame fails its CRC. If it is the last one, nothing says whether it was acknowledged.
    pub has_invalid_frame: bool,
}

/// `files` are in the order of their generations. `expected` are those of the last process.
pub(super) fn scan(
    files: &[StoredFile],
    directory: DirectoryId,
    expected: Range<u64>,
) -> Result<Contents<'_>, ForeignFile> {
    let mut contents = Contents::default();
    for file in files {
        let generation = file.generation;
        match label_of(file) {
            None => contents.on_corrupt(generation, 0),
            Some(label) if label.directory != directory => {
                return Err(ForeignFile { generation, directory: label.directory });
            }
            Some(label) if !expected.contains(&label.generation) => {
                contents.damage = Some(Damage::Outdated { generation });
            }
            Some(_) => {}
        }
    }

    contents.damage = contents.damage.or(match files {
        [older, newer] if newer.generation - older.generation == 1 => None,
        [.., newer] => Some(Damage::OneMissing { beside: newer.generation }),
        [] => Some(Damage::BothMissing),
    });

    let mut previous = None;
    for file in files {
        let end = contents.add_file(file, previous);
        previous = Some(FileEnd { generation: file.generation, end });
    }
    Ok(contents)
}

/// Where the last intact frame of a file ends.
#[derive(Clone, Copy)]
struct FileEnd {
    generation: u64,
    end: usize,
}

fn label_of(file: &StoredFile) -> Option<Header> {
    let frame = UncheckedFrame::parse(&file.bytes)?;
    frame.entries(&file.bytes).map(|_| frame.header)
}

impl<'a> Contents<'a> {
    pub fn by_segment(&self) -> Vec<&[Append<'a>]> {
        let mut segments = Vec::new();
        for appends in self.appends.values() {
            segments.extend(appends.chunk_by(|first, second| first.segment == second.segment));
        }
        segments
    }

    /// Returns where the last intact frame ends.
    fn add_file(&mut self, file: &'a StoredFile, previous: Option<FileEnd>) -> usize {
        let generation = file.generation;
        let mut end = BLOCK_BYTES;
        let mut file_bytes = NEW_FILE_BYTES;

        for at in (0..file.bytes.len()).step_by(BLOCK_BYTES) {
            let rest = &file.bytes[at..];
            let Some(frame) = UncheckedFrame::parse(rest).filter(|_| at >= end) else { continue };
            // A recycled file still has the frames of earlier generations.
            if frame.header.generation != generation {
                continue;
            }
            if at > end {
                self.on_corrupt(generation, end);
            }

            let Some(entries) = frame.entries(rest) else {
                self.has_invalid_frame = true;
                continue;
            };
            if let Some(previous) = previous
                && previous.end < frame.header.previous_end as usize
            {
                self.on_corrupt(previous.generation, previous.end);
            }

            entries.into_iter().for_each(|entry| self.add_entry(entry));
            end = at + frame.padded_bytes();
            file_bytes = frame.header.file_bytes as usize;
        }

        if file.bytes.len() < file_bytes {
            self.on_corrupt(generation, file.bytes.len());
        }
        end
    }

    fn add_entry(&mut self, entry: Entry<'a>) {
        match entry {
            Entry::Append(append) => self.appends.entry(append.log).or_default().push(append),
            Entry::Void(log) => drop(self.appends.remove(&log)),
        }
    }

    fn on_corrupt(&mut self, generation: u64, at: usize) {
        self.damage.get_or_insert(Damage::Corrupt { generation, at });
    }
}
