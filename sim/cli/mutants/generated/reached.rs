//! The changes that would make a difference to a process. It cannot notice the others, so nobody
//! has to wait for it.

#![allow(clippy::disallowed_methods)]

use std::collections::BTreeSet;
use std::path::Path;

#[derive(Debug, Default, PartialEq)]
pub struct Reached(pub BTreeSet<u32>);

impl Reached {
    /// Reads what `switch.rs` has written.
    pub fn read(path: &Path) -> Result<Reached, String> {
        match std::fs::read_to_string(path) {
            Ok(text) => Ok(Reached(text.lines().filter_map(|line| line.parse().ok()).collect())),
            // Nobody came by any.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Reached::default()),
            Err(error) => Err(format!("{}: {error}", path.display())),
        }
    }

    pub fn has(&self, number: u32) -> bool {
        self.0.contains(&number)
    }
}
