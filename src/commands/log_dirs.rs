//! Reports the brokers that did not describe their disks.

use ottla_admin::disks::LogDirs;

use super::refusal::{Tally, not_done};

/// Takes the errors, with one entry for each broker.
pub fn take_tally(dirs: &mut LogDirs) -> Tally {
    let mut tally = Tally::default();
    dirs.dirs.keys().for_each(|_| tally.add(Ok(())));
    for (node, error) in std::mem::take(&mut dirs.errors) {
        tally.add(Err(not_done(&format!("the disk use of broker {node} is unknown"), error)));
    }
    tally
}
