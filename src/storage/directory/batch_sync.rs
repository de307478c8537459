//! Syncs the files and directories of a batch.

use std::io;
use std::path::Path;

use ottla_base::env::Env;
use ottla_base::env::disk::{Disk, File, Open};
use ottla_base::env::erased::DynEnv;
use ottla_base::env::erased::disk::{DynDisk, DynFile};
use ottla_base::limits::bound::Bound;

use crate::log::flush_batch::FlushBatch;
use crate::log::parallel::try_each;

enum Target<'a> {
    File(&'a DynFile),
    ClosedFile(&'a Path),
    Directory(&'a Path),
}

/// All files of `batch` are below `directory`.
pub(super) async fn sync_batch(
    env: &DynEnv,
    directory: &Path,
    batch: &FlushBatch<DynFile>,
) -> io::Result<()> {
    let disk = env.disk();
    if let ([file], 1) = (batch.files(), batch.sync_count()) {
        return file.sync().await;
    }
    if batch.sync_count() >= env.bound(Bound::FilesSyncedTogether) && disk.has_syncfs(directory) {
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
