//! Reports each call by which a process takes bytes out of a segment's file, or a file from its name.
//!
//! The calls themselves are watched, so a new way to lose records needs no probe to be seen.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::file::SimFile;
use super::volume::Volume;
use super::{NodeDisk, files_below};

/// Is called after the call has had its effect, while no disk is locked.
pub type RemovalObserver = Arc<dyn Fn(&Removal) + Send + Sync>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    Remove,
    Truncate,
    Overwrite,
    /// Of the file, or of its directory.
    Rename {
        to: PathBuf,
    },
}

/// A segment's file as it was before a call.
pub struct Removal {
    pub call: Call,
    pub path: PathBuf,
    pub content: Bytes,
}

/// Whether a start reads records from a file of this name.
pub fn is_segment(name: &str) -> bool {
    name.ends_with(".log") || name.ends_with(".log.swap")
}

impl NodeDisk {
    pub fn set_removal_observer(&self, observer: RemovalObserver) {
        self.state().removal_observer = Some(observer);
    }

    /// The segments at or below `path`, which `call` is about to change.
    pub(super) fn before_removal(&self, call: &Call, path: &Path) -> Vec<Removal> {
        let state = self.state();
        let volume = &state.volume;
        if state.removal_observer.is_none() {
            return vec![];
        }

        let is_dir = volume.dir(path).is_ok();
        let files = if is_dir { files_below(volume, path) } else { vec![path.to_owned()] };
        let removal = |path: PathBuf| {
            let ino = volume.find(&path).filter(|_| is_segment(super::text(&path)))?;
            Some(Removal { call: call.clone(), path, content: volume.readable(ino) })
        };
        files.into_iter().filter_map(removal).collect()
    }

    pub(super) fn after_removal(&self, removals: &[Removal]) {
        for removal in removals {
            let observer = self.state().removal_observer.clone();
            observer.inspect(|observer| observer(removal));
        }
    }
}

impl SimFile {
    /// This file, if it is a segment and `call` is about to change its bytes from `at` on.
    pub(super) fn before_change(&self, call: &Call, at: u64) -> Vec<Removal> {
        let Ok(state) = self.disk().state_if_alive() else { return vec![] };
        let has_records = super::text(&self.handle.path).contains(".log");
        if !has_records || at >= state.volume.len(self.handle.ino) {
            return vec![];
        }

        let path = self.current_path(&state.volume);
        drop(state);
        path.map(|path| self.disk().node.before_removal(call, &path)).unwrap_or_default()
    }

    /// The file or its directory may have been renamed since it was opened.
    fn current_path(&self, volume: &Volume) -> Option<PathBuf> {
        let is_this = |path: &PathBuf| volume.find(path) == Some(self.handle.ino);
        let opened = Some(self.handle.path.clone()).filter(is_this);
        opened.or_else(|| files_below(volume, Path::new("/")).into_iter().find(is_this))
    }
}
