//! The files of planted bugs: a header, which the simulator interprets, and a diff.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};

use crate::at_path;

/// Below the repository.
pub const PATCHES_DIR: &str = "sim/data/mutants";

#[derive(Hash)]
pub struct Patch {
    /// The name of the file, without its extension.
    pub name: String,
    pub text: String,
}

impl Patch {
    /// All patches of `dir`, in the order of their names.
    pub fn read_all(dir: &Path) -> Result<Vec<Patch>, String> {
        let entries = fs::read_dir(dir).map_err(at_path(dir))?;
        let paths = entries.flatten().map(|entry| entry.path());
        let mut paths: Vec<PathBuf> =
            paths.filter(|path| path.extension() == Some(OsStr::new("patch"))).collect();
        paths.sort();
        paths.iter().map(|path| Patch::read(path)).collect()
    }

    pub fn read(path: &Path) -> Result<Patch, String> {
        let text = fs::read_to_string(path).map_err(at_path(path))?;
        let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        Ok(Patch { name, text })
    }
}

/// What stands before the diff.
pub fn header(patch: &str) -> impl Iterator<Item = &str> {
    let is_diff = |line: &&str| line.starts_with("diff ") || line.starts_with("--- ");
    patch.lines().take_while(move |line| !is_diff(line))
}
