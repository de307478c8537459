//! After a failed sync nobody knows what is on the disk (`FailedSyncNeverDurable`): the pages that it was to cover may be
//! gone although they read back, and the next sync says that all is well. So a log whose records
//! were not synced becomes durable no further, until another process opens it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use ottla_base::env::probe::Event;
use ottla_base::types::TopicId;
use ottla_sim_invariants::Invariant::FailedSyncNeverDurable;
use ottla_sim_invariants::Violation;
use ottla_sim_world::disk::damage::FileKind;
use ottla_sim_world::world::World;

#[derive(Default)]
pub struct FailedSyncChecker {
    /// Where logs lie, by node, topic and partition.
    dirs: Mutex<BTreeMap<(usize, TopicId, i32), PathBuf>>,
}

impl FailedSyncChecker {
    pub fn observe(&self, world: &World, node: usize, event: &Event) {
        let Some((topic, partition)) = event.log() else { return };
        let mut dirs = self.dirs.lock().unwrap();
        match event {
            Event::LogOpened { dir, .. } => {
                drop(dirs.insert((node, topic, partition), dir.clone()))
            }
            Event::Durable { end, .. } => {
                let Some(dir) = dirs.get(&(node, topic, partition)) else { return };
                if let Some(file) = failed_segment(&world.disk(node).failed_syncs(), dir) {
                    let (name, file) = (world.name(node), file.display());
                    let evidence = format!(
                        "{name}: {topic}-{partition} counts as durable below {end}, and this process was \
                         told that {file} could not be synced"
                    );
                    Violation::new(FailedSyncNeverDurable, evidence).raise();
                }
            }
            _ => {}
        }
    }
}

/// A file of records in `dir`, or of its journal, whose sync failed.
fn failed_segment<'a>(failed: &'a BTreeSet<PathBuf>, dir: &Path) -> Option<&'a PathBuf> {
    let holds_records = |file: &Path| file.extension().is_some_and(|kind| kind == "log");
    let is_journal = |file: &Path| FileKind::of(file) == Some(FileKind::Journal);
    failed.iter().find(|file| {
        (file.parent() == Some(dir) && holds_records(file))
            || (file.parent() == dir.parent() && is_journal(file))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_records_of_the_log_itself_matter() {
        let failed = |file: &str| BTreeSet::from([PathBuf::from(file)]);
        let is_distrusted = |file| failed_segment(&failed(file), Path::new("/data/t-0")).is_some();
        assert!(is_distrusted("/data/t-0/00000000000000000007.log"));
        assert!(!is_distrusted("/data/t-1/00000000000000000007.log"));
        assert!(!is_distrusted("/data/t-0/00000000000000000007.index"));
        assert!(!is_distrusted("/data/t-0/leader-epoch-checkpoint.tmp"));
    }
}
