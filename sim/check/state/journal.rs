//! Finds a batch in the durable part of a directory's journal.
//!
//! Of the broker's own code this uses only the parser of frames and the names of the files.

use std::path::{Path, PathBuf};

use bytes::BytesMut;
use ottla_sim_world::disk::image::Image;
use ottla_sim_world::disk::volume::Volume;
use ottla_storage::directory::journal::frame::{BLOCK_BYTES, Entry, HEADER_BYTES, UncheckedFrame};
use ottla_storage::directory::journal::generation_of;

use super::image::{Batch, segment_path};

/// The frame in which the last batch of a log was found. Its next batch is in no earlier one.
#[derive(Clone, Default)]
pub struct JournalCursor {
    file: PathBuf,
    position: u64,
}

impl JournalCursor {
    /// Whether a start after a power loss could replay `batch` of the log in `dir`.
    pub fn finds(&mut self, volume: &Volume, dir: &Path, batch: &Batch) -> bool {
        let root = dir.parent().expect("a log is in a log directory");
        if volume.durable(&segment_path(dir, batch.segment)).is_none() {
            return false;
        }

        volume.names(root).any(|name| {
            let Some(generation) = generation_of(name) else { return false };
            let file = root.join(name);
            let Some(image) = volume.durable(&file) else { return false };

            let from = if file == self.file { self.position } else { BLOCK_BYTES as u64 };
            let Some(position) = last_frame(image, generation, from) else { return false };
            let is_found = has_batch(image, position, dir, batch);
            if is_found {
                *self = JournalCursor { file, position };
            }
            is_found
        })
    }
}

/// A log is told that it is durable before the next frame is written.
fn last_frame(image: &Image, generation: u64, mut at: u64) -> Option<u64> {
    let mut last = None;
    while let Some(frame) =
        frame_at(image, at).filter(|frame| frame.header.generation == generation)
    {
        last = Some(at);
        at += frame.padded_bytes() as u64;
    }
    last
}

fn frame_at(image: &Image, at: u64) -> Option<UncheckedFrame> {
    UncheckedFrame::parse(&read(image, at, HEADER_BYTES))
}

fn has_batch(image: &Image, at: u64, dir: &Path, batch: &Batch) -> bool {
    let Some(frame) = frame_at(image, at) else { return false };
    let bytes = read(image, at, frame.padded_bytes());

    frame.entries(&bytes).into_iter().flatten().any(|entry| {
        let Entry::Append(append) = entry else { return false };
        let Some(within) = batch.position.checked_sub(append.position.into()) else { return false };
        let copy = append.batches.get(within as usize..(within + batch.size) as usize);

        dir.ends_with(append.name)
            && append.segment == batch.segment
            && copy.is_some_and(|copy| batch.has_bytes(copy))
    })
}

fn read(image: &Image, at: u64, len: usize) -> BytesMut {
    let mut bytes = BytesMut::new();
    image.read(at, len, &mut bytes);
    bytes
}
