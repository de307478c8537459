//! Creates the files and folders of nodes and commands, which other users of the machine must not
//! read: they have records, the names of topics, SCRAM keys or passwords.
//!
//! The umask decides about the group, so an operator can give a backup or a tool access by that.
//! What exists already keeps its mode.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

const FILE_MODE: u32 = 0o660;
const FOLDER_MODE: u32 = 0o770;
/// With either of these bits of a folder's mode, other users can list it or open what it has.
const OTHERS_READ_OR_ENTER: u32 = 0o005;

/// Options that open nothing yet, as `File::options` gives them.
pub fn options() -> OpenOptions {
    let mut options = File::options();
    options.mode(FILE_MODE);
    options
}

/// As `File::create`.
pub fn create(path: impl AsRef<Path>) -> io::Result<File> {
    options().write(true).create(true).truncate(true).open(path)
}

/// As `fs::write`.
pub fn write(path: impl AsRef<Path>, contents: impl AsRef<[u8]>) -> io::Result<()> {
    create(path)?.write_all(contents.as_ref())
}

/// As `fs::create_dir_all`.
pub fn create_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(FOLDER_MODE).create(path)
}

pub(crate) fn is_open_to_others(folder: &Path) -> io::Result<bool> {
    Ok(fs::metadata(folder)?.mode() & OTHERS_READ_OR_ENTER != 0)
}
