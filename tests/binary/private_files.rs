//! What a node or a command writes is closed to the other users of its machine.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use super::harness::{ADMIN, Machine};
use crate::node::harness::eventually;

/// Looks at `path` and at all that is below it. Returns the number of files.
pub fn count_closed_files(path: &Path) -> usize {
    // A node that runs may remove a file at any time.
    let Ok(metadata) = fs::metadata(path) else { return 0 };
    assert_eq!(metadata.mode() & 0o007, 0, "others may use {}", path.display());

    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| count_closed_files(&entry.path())).sum(),
        Err(_) => 1,
    }
}

#[test]
fn a_secure_node_its_backup_and_a_restore_leave_no_file_for_others() {
    let mut machine = Machine::new();
    machine.start_secure(&format!("--data-dir data {}", machine.backup_flags()));
    machine.pipe("one", &format!("produce orders {ADMIN}")).succeeds();
    machine.run(&format!("group seek billing --topic orders --to end {ADMIN}"));
    machine.run(&format!("profile create own -b {} {ADMIN}", machine.address()));
    eventually("a point is complete", || {
        machine.try_run(&format!("backup now {ADMIN}")).code == Some(0)
    });
    assert_eq!(count_closed_files(&machine.path("ports.json")), 1);
    machine.kill();
    machine.run(&format!("restore --from {} --data-dir restored/data", machine.store()));

    for folder in ["security", "data", "store", "restored", "ottla"] {
        assert!(count_closed_files(&machine.path(folder)) > 0, "{folder} is empty");
    }
}

#[test]
fn a_directory_that_others_can_read_keeps_its_mode_and_health_names_it() {
    let mut machine = Machine::new();
    let data = machine.path("data");
    fs::create_dir(&data).unwrap();
    fs::set_permissions(&data, Permissions::from_mode(0o755)).unwrap();
    machine.start("");

    let health = || format!("{:?}", machine.try_run("cluster health"));
    assert!(health().contains("chmod o-rwx"), "{}", health());
    assert_eq!(fs::metadata(&data).unwrap().mode() & 0o777, 0o755);

    fs::set_permissions(&data, Permissions::from_mode(0o750)).unwrap();
    assert!(!health().contains("chmod"), "{}", health());
}
