//! Finds a volume that was mounted for the data of another image, and that the node would not use.
//!
//! The records would then be lost with the container. Ottla's image has none of these directories,
//! so in it their existence shows the volume.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ottla_storage::directory::meta_properties;

/// Where other images keep their data, and nothing else.
const DATA_DIRS: [&str; 3] = ["var/lib/kafka/data", "bitnami/kafka/data", "var/lib/redpanda/data"];
/// Where compose files mount the data, but also certificates or options.
const PARENT_DIRS: [&str; 5] = ["var/lib/kafka", "bitnami/kafka", "bitnami", "kafka/data", "kafka"];
/// Any program may have made these directories, so they count only as mount points.
const COMMON_DIRS: [&str; 3] = ["tmp/kraft-combined-logs", "tmp/kafka-logs", "data"];

/// The first volume below `root` that holds none of `log_dirs`.
pub fn unused(root: &Path, log_dirs: &[PathBuf]) -> Option<PathBuf> {
    let below_root = |dir: &&str| root.join(dir);
    let certain = DATA_DIRS.iter().map(below_root).filter(|dir| dir.is_dir());
    let mounted = COMMON_DIRS.iter().map(below_root).filter(|dir| is_mount_point(dir));
    let likely = PARENT_DIRS.iter().map(below_root).chain(mounted).filter(|dir| is_for_data(dir));

    let is_used = |volume: &Path| {
        log_dirs.iter().any(|dir| dir.starts_with(volume) || volume.starts_with(dir))
    };
    certain.chain(likely).find(|volume| !is_used(volume))
}

/// Whether `dir` is on the container's own file system, although `volume` is mounted.
pub fn is_beside(volume: &Path, dir: &Path) -> bool {
    is_mount_point(volume) && dir.ancestors().find_map(device) == device(Path::new("/"))
}

/// Whether `dir` is a new volume, or has a log directory in it.
fn is_for_data(dir: &Path) -> bool {
    // A volume of another user may not be readable.
    let Ok(entries) = fs::read_dir(dir) else { return dir.is_dir() };

    let mut names = Vec::from_iter(entries.flatten().map(|entry| entry.file_name()));
    names.retain(|name| name != "lost+found" && !name.as_encoded_bytes().starts_with(b"."));

    let is_formatted = |dir: &Path| dir.join(meta_properties::FILE_NAME).exists();
    names.is_empty() || is_formatted(dir) || names.iter().any(|name| is_formatted(&dir.join(name)))
}

fn is_mount_point(dir: &Path) -> bool {
    dir.is_dir() && device(dir) != dir.parent().and_then(device)
}

fn device(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|metadata| metadata.dev())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_volume_is_found_unless_it_is_used_or_for_something_else() {
        for (mounted, log_dir, is_found) in [
            ("var/lib/kafka/data", "var/lib/ottla", true),
            ("bitnami/kafka", "var/lib/ottla", true),
            ("bitnami", "var/lib/ottla", true),
            ("bitnami", "bitnami/kafka/data", false),
            ("bitnami/kafka/config", "var/lib/ottla", false),
            ("tmp/kafka-logs", "var/lib/ottla", false),
        ] {
            let root = tempfile::tempdir().unwrap();
            let volume = root.path().join(mounted);
            fs::create_dir_all(volume.join("lost+found")).unwrap();

            let found = unused(root.path(), &[root.path().join(log_dir)]);
            assert_eq!(found, is_found.then_some(volume), "{mounted}");
        }
    }
}
