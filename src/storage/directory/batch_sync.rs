//! Syncs the files and directories of a batch.

use std::io;
use std::path::Path;

use crate::env::disk::{Disk, File, Open};
use crate::env::erased::disk::{DynDisk, DynFile};
use crate::log::flush_batch::FlushBatch;
use crate::log::parallel::try_each;

/// So many files are synced by one syncfs. That also waits for whatever else was written to the file
/// system, so fewer files are synced side by side.
pub(super) const SYNCED_TOGETHER_MIN: usize = 64;

enum Target<'a> {
    File(&'a DynFile),
    ClosedFile(&'a Path),
    Directory(&'a Path),
}

/// All files of `batch` are below `directory`.
pub(super) async fn sync_batch(
    disk: &DynDisk,
    directory: &Path,
    batch: &FlushBatch<DynFile>,
) -> io::Result<()> {
    if let ([file], 1) = (batch.files(), batch.sync_count()) {
        return file.sync().await;
    }
    if batch.sync_count() >= SYNCED_TOGETHER_MIN && disk.has_syncfs(directory) {
        return disk.sync_all(directory).await;
    }

    let mut targets: Vec<Target<'_>> = batch.files().iter().map(Target::File).collect();
    targets.extend(batch.directories().iter().map(|path| Target::Directory(path)));
    targets.extend(batch.closed_files().iter().map(|path| Target::ClosedFile(path)));
    try_each(&targets, |target| target.sync(disk, directory)).await.map(drop)
}

impl Target<'_> {
    async fn sync(&self, disk: &DynDisk, directory: &Path) -> io::Result<()> {
        match self {
            Target::File(file) => file.sync().await,
            Target::Directory(path) => disk.sync_dir(path).await,
            Target::ClosedFile(path) => match disk.open(path, Open::Existing) {
                Ok(file) => file.sync().await,
                // There may be no free descriptor.
                Err(_) => disk.sync_all(directory).await,
            },
        }
    }
}
