//! Files and directories of one log or many that are made durable together.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use ottla_base::env::disk::{Disk, File};

pub struct FlushBatch<F> {
    files: Vec<F>,
    directories: BTreeSet<PathBuf>,
    closed_files: Vec<PathBuf>,
}

impl<F> Default for FlushBatch<F> {
    fn default() -> FlushBatch<F> {
        FlushBatch { files: Vec::new(), directories: BTreeSet::new(), closed_files: Vec::new() }
    }
}

impl<F> FlushBatch<F> {
    pub fn add_file(&mut self, file: F) {
        self.files.push(file);
    }

    /// Adds a file that was written and closed again. Its sync may miss an earlier failure, so recovery must be
    /// able to do without it.
    pub fn add_closed_file(&mut self, path: PathBuf) {
        self.closed_files.push(path);
    }

    /// A directory with entries created or renamed since it was last synced.
    pub fn add_directory(&mut self, path: &Path) {
        if !self.directories.contains(path) {
            self.directories.insert(path.to_owned());
        }
    }

    pub fn files(&self) -> &[F] {
        &self.files
    }

    pub fn directories(&self) -> &BTreeSet<PathBuf> {
        &self.directories
    }

    pub fn has_closed_file(&self) -> bool {
        !self.closed_files.is_empty()
    }

    pub(crate) fn closed_files(&self) -> &[PathBuf] {
        &self.closed_files
    }

    /// All files and directories, also the closed ones.
    pub(crate) fn sync_count(&self) -> usize {
        self.len() + self.closed_files.len()
    }

    /// Open files, and directories.
    pub fn len(&self) -> usize {
        self.files.len() + self.directories.len()
    }

    pub fn is_empty(&self) -> bool {
        self.sync_count() == 0
    }

    /// Empties the batch, but keeps its memory.
    pub fn clear(&mut self) {
        self.files.clear();
        self.directories.clear();
        self.closed_files.clear();
    }
}

impl<F: File> FlushBatch<F> {
    /// Syncs everything in the batch, which must be in `dir`. For a log that has no flusher yet.
    pub async fn sync<D: Disk<File = F>>(&self, disk: &D, dir: &Path) -> io::Result<()> {
        if self.has_closed_file() {
            disk.sync_all(dir).await?;
        }
        for file in &self.files {
            file.write_out().await;
            file.sync().await?;
        }
        for directory in &self.directories {
            disk.sync_dir(directory).await?;
        }
        Ok(())
    }
}
