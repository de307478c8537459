//! Decides whether a start may format empty log directories.
//!
//! The mount point of a missing volume looks like a new directory. A node that formatted it would
//! acknowledge records that the next mount hides.

use std::fs;
use std::path::{self, Path, PathBuf};

use ottla_commands::failure::Failure;
use ottla_config::layers::{Origin, Setting};
use ottla_config::sources::builder::{ExpectedCluster, StartupConfig};
use ottla_storage::directory::startup::{self, Copies};

use super::load::{self, OWN_IMAGE_DIR, is_formatted, variable};
use super::serve::Arguments;

/// The unit of the Debian package sets it until the node has been ready once.
const FIRST_START: &str = "OTTLA_FIRST_START";

/// The configuration of a node that is about to start.
pub fn load(arguments: &Arguments) -> Result<StartupConfig, Failure> {
    let cluster_id = arguments.cluster_id.clone().or_else(|| variable("OTTLA_CLUSTER_ID"));
    let mut start = load::load(&Arguments { cluster_id, ..arguments.clone() })?;

    let mut new_dirs = startup::paths(&start.config);
    let dir_count = new_dirs.len();
    new_dirs.retain(|dir| !is_formatted(dir));
    new_dirs.iter().try_for_each(|dir| check_mounted(dir))?;

    // With other controllers, an empty disk is a replaced one, and gets its data from them.
    let would_begin_cluster = new_dirs.len() == dir_count && Copies::of(&start) == Copies::OnlyHere;
    if would_begin_cluster && is_installed(arguments, &start) && !is_first(arguments, &start) {
        start.cluster = ExpectedCluster::Formatted;
    }
    Ok(start)
}

/// Whether the node is set up to last, unlike a trial in `./data` or in `--data-dir`.
fn is_installed(arguments: &Arguments, start: &StartupConfig) -> bool {
    let of_shorthand = Origin::Environment { variable: "OTTLA_DATA_DIR".to_owned() };
    let has_shorthand = arguments.data_dir.is_some()
        || start.layers.startup("log.dirs").is_some_and(|setting| setting.origin == of_shorthand);
    let has_absolute_dir = startup::paths(&start.config).iter().any(|dir| dir.is_absolute());

    arguments.config.is_some() || (has_absolute_dir && !has_shorthand)
}

/// Whether something says that the node is new. `OTTLA_CLUSTER_ID` does not, because it stays set.
fn is_first(arguments: &Arguments, start: &StartupConfig) -> bool {
    // A container does not start without its volumes. Only images read Kafka's variables.
    let is_of_kafka = |setting: &Setting| match &setting.origin {
        Origin::Environment { variable } => variable.starts_with("KAFKA_"),
        Origin::File { .. } | Origin::CommandLine => false,
    };
    let is_in_container = variable(OWN_IMAGE_DIR).is_some()
        || start.layers.startup("log.dirs").is_some_and(is_of_kafka)
        || matches!(start.cluster, ExpectedCluster::ExistingOrNew(_));

    arguments.cluster_id.is_some() || is_in_container || variable(FIRST_START).is_some()
}

/// Refuses a directory on a volume that the system expects and has not mounted.
fn check_mounted(dir: &Path) -> Result<(), Failure> {
    // Only a system with both tables can tell.
    let Some(expected) = mount_points(Path::new("/etc/fstab")) else { return Ok(()) };
    let Some(mounted) = mount_points(Path::new("/etc/mtab")) else { return Ok(()) };
    let Some(volume) = missing_volume(dir, &expected, &mounted) else { return Ok(()) };

    Err(Failure::Data(format!(
        "{} has no data, and /etc/fstab has a volume at {} that is not mounted. Mount it. If it is \
         lost for good, remove it from /etc/fstab",
        dir.display(),
        volume.display()
    )))
}

fn missing_volume(dir: &Path, expected: &[PathBuf], mounted: &[PathBuf]) -> Option<PathBuf> {
    let dir = resolved(dir);

    // A volume that is mounted further down has the directory, whatever is missing above it.
    let volumes = expected.iter().map(|volume| resolved(volume)).chain(mounted.iter().cloned());
    let innermost = volumes.filter(|volume| dir.starts_with(volume)).max()?;

    // The table of a chroot need not list its root.
    (innermost.parent().is_some() && !mounted.contains(&innermost)).then_some(innermost)
}

/// The second column of a table in the format of fstab(5).
fn mount_points(table: &Path) -> Option<Vec<PathBuf>> {
    let bytes = fs::read(table).ok()?;
    let text = String::from_utf8_lossy(&bytes);

    let entries = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let points = entries.filter_map(|entry| entry.split_whitespace().nth(1));
    let points = points.map(|point| PathBuf::from(point.replace(r"\040", " ")));
    Some(points.filter(|point| point.is_absolute()).collect())
}

/// The absolute path, with the links resolved in the part of it that exists.
fn resolved(path: &Path) -> PathBuf {
    let path = path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let through = |ancestor: &Path| {
        let existing = ancestor.canonicalize().ok()?;
        Some(existing.join(path.strip_prefix(ancestor).ok()?).components().collect())
    };
    path.ancestors().find_map(through).unwrap_or_else(|| path.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_missing_if_it_is_expected_above_the_directory_and_not_mounted() {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path().canonicalize().unwrap();
        let volume = root.join("big disk");
        fs::create_dir(&volume).unwrap();
        std::os::unix::fs::symlink(&volume, root.join("link")).unwrap();

        let table = format!(
            "#old {0}/spare xfs\n/dev/a / ext4\n/dev/b none swap\n/dev/c {0}/big\\040disk/ xfs nofail",
            root.display()
        );
        fs::write(root.join("fstab"), table).unwrap();
        let expected = mount_points(&root.join("fstab")).unwrap();

        for (dir, mounted, is_missing) in [
            ("big disk", "other", true),
            ("link/ottla/data", "other", true),
            ("big disk/ottla", "big disk", false),
            ("big disk/inner/ottla", "big disk/inner", false),
            ("big disk 2", "other", false),
            ("spare", "other", false),
        ] {
            let found = missing_volume(&root.join(dir), &expected, &[root.join(mounted)]);
            assert_eq!(found, is_missing.then(|| volume.clone()), "{dir}");
        }
    }
}
