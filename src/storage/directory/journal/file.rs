//! One file of the journal, while it is written.
//!
//! An fsync after an overwrite needs no commit of the file system, and so takes a third of the
//! device's writes. So a file grows by steps of zeros ahead of its frames, and is then used again.

use std::io::{self, IoSlice};
use std::path::Path;

use ottla_base::env::disk::{Disk, File, Open};
use ottla_base::env::erased::disk::{DynDisk, DynFile};
use ottla_base::types::DirectoryId;

use super::frame::{BLOCK_BYTES, FrameBuilder, Header, NEW_FILE_BYTES};
use super::{MARKER, file_path, marker_text};
use crate::log::atomic_write::write_atomically;
use crate::log::write_error::WriteError;

const LABEL_END: u32 = BLOCK_BYTES as u32;

/// A file doubles until it grows by so many frames of the current size. Each step needs a commit of
/// the file system, which writes the inodes of all segments that have changed.
const GROWTH_FRAMES: u32 = 64;

/// The flush that writes such a step takes 16 ms more on a volume of 125 MB/s.
const GROWTH_BYTES_MAX: u32 = 2 << 20;

/// Linux caches a larger write in larger pages, and visits each of their blocks at every fsync.
static ZEROS: [u8; 16 << 10] = [0; 16 << 10];

pub(crate) struct JournalFile {
    file: DynFile,
    /// The header of the next frame.
    header: Header,
    /// Where the next frame begins.
    end: u32,
}

impl JournalFile {
    /// Creates both files and the marker, durably. A call that found the disk full may be repeated.
    pub async fn create_both(
        disk: &DynDisk,
        path: &Path,
        directory: DirectoryId,
        first_generation: u64,
    ) -> Result<[JournalFile; 2], WriteError> {
        let create = |generation| {
            let file = disk.open(&file_path(path, generation), Open::OrCreate)?;
            let file_bytes = NEW_FILE_BYTES as u32;
            let header = Header { directory, generation, previous_end: 0, file_bytes };

            file.write_at(0, &[IoSlice::new(FrameBuilder::default().finish(header))])?;
            write_zeros(&file, LABEL_END, file_bytes)?;
            Ok(JournalFile { file, header, end: LABEL_END })
        };
        let first = create(first_generation).map_err(WriteError::of_write)?;
        let second = create(first_generation + 1).map_err(WriteError::of_write)?;

        first.file.sync().await.map_err(WriteError::of_sync)?;
        second.file.sync().await.map_err(WriteError::of_sync)?;
        disk.sync_dir(path).await.map_err(WriteError::of_sync)?;

        write_atomically(disk, &path.join(MARKER), marker_text(first_generation).as_bytes())
            .await?;
        Ok([first, second])
    }

    pub fn generation(&self) -> u64 {
        self.header.generation
    }

    pub fn used_bytes(&self) -> usize {
        self.end as usize
    }

    /// Writes and syncs a frame. After an error, no other frame of this generation may follow.
    pub async fn append(&mut self, frame: &mut FrameBuilder) -> Result<(), WriteError> {
        let blocks = frame.finish(self.header);
        let end = self.end + blocks.len() as u32;
        self.file
            .write_at(self.end.into(), &[IoSlice::new(blocks)])
            .map_err(WriteError::of_write)?;

        let mut file_bytes = self.header.file_bytes;
        if end >= file_bytes {
            let step = GROWTH_BYTES_MAX.min(GROWTH_FRAMES * blocks.len() as u32);
            file_bytes = end + end.min(step);
            write_zeros(&self.file, end, file_bytes).map_err(WriteError::of_write)?;
        }

        self.file.sync_ahead_of_bulk().await.map_err(WriteError::of_sync)?;
        self.end = end;
        self.header.file_bytes = file_bytes;
        Ok(())
    }

    /// Adds the name of this file to an error of the disk.
    pub fn named(&self, error: io::Error) -> io::Error {
        let name = file_path(Path::new(""), self.generation());
        io::Error::new(error.kind(), format!("{}: {error}", name.display()))
    }

    /// Goes on in `spare`, which then is the file with the earlier frames.
    pub fn switch_to(&mut self, spare: &mut JournalFile) {
        assert_eq!(spare.generation(), self.generation() + 1, "the spare file was recycled");
        spare.header.previous_end = self.end;
        std::mem::swap(self, spare);
    }

    /// Makes all frames void, durably. Their segments must be synced.
    pub async fn recycle(&mut self, disk: &DynDisk, path: &Path) -> Result<(), WriteError> {
        let generation = self.generation() + 2;
        disk.rename(&file_path(path, self.generation()), &file_path(path, generation))
            .map_err(|error| WriteError::of_write(self.named(error)))?;
        disk.sync_dir(path).await.map_err(WriteError::of_sync)?;

        self.header.generation = generation;
        self.end = LABEL_END;
        Ok(())
    }
}

fn write_zeros(file: &DynFile, from: u32, end: u32) -> io::Result<()> {
    (from..end).step_by(ZEROS.len()).try_for_each(|at| {
        let zeros = &ZEROS[..ZEROS.len().min((end - at) as usize)];
        file.write_at(at.into(), &[IoSlice::new(zeros)])
    })
}
