//! The rare answers that the manual pages allow to a single read or write.
//!
//! They go through the broker's own `transfer`, as those of a real kernel do. A device without
//! `has_rare_answers` gives each call all its bytes.

use std::cell::RefCell;
use std::io::{self, ErrorKind, IoSlice};

use bytes::BytesMut;
use ottla_os::sys::Source;
use ottla_os::transfer::{ReadCall, WriteCall};

use super::State;
use super::tree::InodeId;

/// The share of the calls that get a rare answer.
const RARE: f64 = 0.1;

#[derive(Clone, Copy)]
enum Answer {
    Whole,
    Short,
    /// No bytes before the end of the file, as in Linux 5.10.
    Empty,
    Error(ErrorKind),
}

const OF_CACHE: [Answer; 6] = [
    Answer::Short,
    Answer::Empty,
    Answer::Error(ErrorKind::WouldBlock),
    Answer::Error(ErrorKind::Interrupted),
    Answer::Error(ErrorKind::Unsupported),
    Answer::Error(ErrorKind::PermissionDenied),
];
const OF_DEVICE: [Answer; 2] = [Answer::Short, Answer::Error(ErrorKind::Interrupted)];

pub(super) struct Reads<'a> {
    pub state: RefCell<&'a mut State>,
    pub ino: InodeId,
}

/// Collects the bytes of single writes, which reach the volume as one.
pub(super) struct Writes<'a> {
    pub state: &'a mut State,
    pub start: u64,
    pub bytes: Vec<u8>,
}

impl State {
    /// Whether this call gets a rare answer.
    pub(super) fn answers_rarely(&mut self) -> bool {
        self.device.has_rare_answers && self.prng.happens(RARE)
    }

    /// How many of `len` bytes a call moves.
    fn answer(&mut self, rare: &[Answer], len: usize) -> io::Result<usize> {
        let answer = if self.answers_rarely() { *self.prng.pick(rare) } else { Answer::Whole };
        match answer {
            Answer::Short if len > 1 => Ok(1 + self.prng.index(len - 1)),
            Answer::Whole | Answer::Short => Ok(len),
            Answer::Empty => Ok(0),
            Answer::Error(kind) => Err(kind.into()),
        }
    }
}

impl ReadCall for Reads<'_> {
    fn read(&self, at: u64, len_max: u32, into: &mut BytesMut, source: Source) -> io::Result<u32> {
        let state = &mut **self.state.borrow_mut();
        let rare: &[Answer] = if source == Source::Cache { &OF_CACHE } else { &OF_DEVICE };

        let len = state.volume.len(self.ino).saturating_sub(at).min(len_max.into());
        let len = state.answer(rare, len as usize)?;
        Ok(state.volume.read(self.ino, at, len, into) as u32)
    }
}

impl WriteCall for Writes<'_> {
    fn write(&mut self, at: u64, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        assert_eq!(at, self.start + self.bytes.len() as u64, "a write goes on where it stopped");
        let len = self.state.answer(&OF_DEVICE, parts.iter().map(|part| part.len()).sum())?;

        let end = self.bytes.len() + len;
        parts.iter().for_each(|part| self.bytes.extend_from_slice(part));
        self.bytes.truncate(end);
        Ok(len)
    }
}
