//! The state of an idle log as a few bytes, for `partition/packed`. They never leave the process.

use std::path::Path;
use std::sync::Arc;

use ottla_base::env::erased::DynEnv;
use serde::ser::Error as _;
use serde::{Deserialize, Serialize, Serializer};

use crate::log::Log;
use crate::log::segments::Segments;

/// Writes values into a buffer of a fixed size.
pub struct Packer<'a> {
    buffer: &'a mut [u8],
    len: usize,
}

/// Reads the values of a [`Packer`], with the same types and in the same order.
pub struct Unpacker<'a>(pub &'a [u8]);

impl Packer<'_> {
    pub fn new(buffer: &mut [u8]) -> Packer<'_> {
        Packer { buffer, len: 0 }
    }

    /// `None` if the value does not fit, or has an open file.
    #[must_use]
    pub fn put(&mut self, value: &impl Serialize) -> Option<()> {
        self.len += postcard::to_slice(value, &mut self.buffer[self.len..]).ok()?.len();
        Some(())
    }

    pub fn finish(self) -> Box<[u8]> {
        self.buffer[..self.len].into()
    }
}

impl<'a> Unpacker<'a> {
    pub fn take<T: Deserialize<'a>>(&mut self) -> T {
        let (value, rest) = postcard::take_from_bytes(self.0).expect("this process has packed it");
        self.0 = rest;
        value
    }
}

/// Serializes a field that holds open files: as nothing, and only if there are none.
pub(super) fn no_files<'a, C, S: Serializer>(files: &'a C, to: S) -> Result<S::Ok, S::Error>
where
    &'a C: IntoIterator,
{
    match files.into_iter().next() {
        None => to.serialize_unit(),
        Some(_) => Err(S::Error::custom("a file is open")),
    }
}

impl Log {
    /// Writes the whole state. `None` if a file is open, or if the log is not in the directory `parent`.
    #[must_use]
    pub fn pack(&self, parent: &Path, to: &mut Packer<'_>) -> Option<()> {
        let Log {
            config,
            segments,
            offsets,
            epochs,
            producers,
            pending_flush,
            pending_checkpoint,
            cleaned_end,
            failed,
            appends_fail_since,
        } = self;
        segments.pack(parent, to)?;
        to.put(&(&**config, offsets, epochs, producers))?;
        to.put(&(pending_flush, pending_checkpoint, cleaned_end, failed, appends_fail_since))
    }

    pub fn unpack(env: &DynEnv, parent: &Path, from: &mut Unpacker<'_>) -> Log {
        Log {
            segments: Segments::unpack(env, parent, from),
            config: Arc::new(from.take()),
            offsets: from.take(),
            epochs: from.take(),
            producers: from.take(),
            pending_flush: from.take(),
            pending_checkpoint: from.take(),
            cleaned_end: from.take(),
            failed: from.take(),
            appends_fail_since: from.take(),
        }
    }
}
