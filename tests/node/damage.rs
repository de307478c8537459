//! Metadata that is damaged, cut short, older than the data, missing, elsewhere or another's: the
//! start is refused in one line, and what is there stays as it was found.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

use ottla_server::node::RunError;
use ottla_storage::directory::error::DirectoryError;

use super::harness::node::Node;

const METADATA: &str = "__cluster_metadata-0";
const LOG: &str = "__cluster_metadata-0/00000000000000000000.log";
const TOPICS: [&str; 3] = ["alpha", "beta", "gamma"];

/// A directory with three topics and a record in each.
fn used(options: &[(&str, &str)], cleanly: bool) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), options);
    let mut wire = node.connect();
    for topic in TOPICS {
        wire.create(topic, 1, &[]);
        assert_eq!(wire.append(topic, &[topic]), 0);
    }
    if cleanly {
        node.stop().unwrap()
    } else {
        node.kill()
    }
    dir
}

/// Everything but locks, and what a start that was refused may write: how far the metadata went.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else if !path.ends_with(".lock") {
            found.insert(path.clone(), fs::read(&path).unwrap());
        }
    }
    found
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for (path, bytes) in files(from) {
        let to = to.join(path.strip_prefix(from).unwrap());
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        fs::write(to, bytes).unwrap();
    }
}

/// That the start is refused, again and again, and changes nothing.
fn refused(dir: &Path, options: &[(&str, &str)]) -> RunError {
    // The journal is replayed and removed first, which leaves the bytes of these segments as they are.
    let is_journal = |name: &str| name.starts_with("journal-") || name == "unsynced-segments";
    let files = |dir| {
        let mut all = files(dir);
        all.retain(|path, _| !is_journal(path.file_name().unwrap().to_str().unwrap()));
        all
    };

    let before = files(dir);
    let mut errors = (0..2).map(|_| match Node::try_start(dir, options) {
        Ok(_) => panic!("the node starts where it should not"),
        Err(error) => error,
    });
    let (first, second) = (errors.next().unwrap(), errors.next().unwrap());
    assert_eq!(first.to_string(), second.to_string());
    assert_eq!(first.to_string().lines().count(), 1, "{first}");

    // A wrong epoch shows only after the recovery, which may have created the missing indexes.
    let is_index = |path: &Path| path.to_string_lossy().ends_with("index");
    let mut after = files(dir);
    after.retain(|path, _| before.contains_key(path) || !is_index(path));
    let changed = after.iter().find(|(path, bytes)| before.get(*path) != Some(bytes));
    assert!(changed.is_none() && before.len() == after.len(), "{changed:?} after {first}");
    first
}

fn is_damage(error: &RunError) -> bool {
    matches!(error, RunError::Controller(error) if error.is_damage())
}

fn check_whole(dir: &Path, options: &[(&str, &str)]) {
    let node = Node::start(dir, options);
    let mut wire = node.connect();
    for topic in TOPICS {
        assert_eq!(wire.read_all(topic), [topic]);
    }
    node.stop().unwrap();
}

#[test]
fn a_bit_that_flips_in_the_metadata_log_is_never_taken_for_an_unfinished_write() {
    for cleanly in [true, false] {
        let dir = used(&[], cleanly);
        let whole = fs::read(dir.path().join(LOG)).unwrap();
        // Of the records of beta, and here and there, also where no checksum looks.
        let beta = whole.windows(4).position(|bytes| bytes == b"beta").unwrap();
        let step = whole.len() / 12;
        for at in (0..whole.len()).step_by(step).chain([beta, whole.len() - 1]) {
            let mut rotten = whole.clone();
            rotten[at] ^= 1 << (at % 8);
            fs::write(dir.path().join(LOG), rotten).unwrap();
            let error = refused(dir.path(), &[]);
            assert!(is_damage(&error), "byte {at}: {error}");
            assert!(error.to_string().contains("Restore __cluster_metadata-0"), "{error}");
        }
        fs::write(dir.path().join(LOG), whole).unwrap();
        check_whole(dir.path(), &[]);
    }
}

#[test]
fn a_metadata_log_that_was_cut_short_is_refused() {
    for cleanly in [true, false] {
        let dir = used(&[], cleanly);
        let whole = fs::read(dir.path().join(LOG)).unwrap();
        for len in [0, whole.len() / 3, whole.len() / 2, whole.len() - 1] {
            fs::write(dir.path().join(LOG), &whole[..len]).unwrap();
            assert!(is_damage(&refused(dir.path(), &[])), "{len} bytes of {}", whole.len());
        }
        fs::write(dir.path().join(LOG), whole).unwrap();
        check_whole(dir.path(), &[]);
    }
}

#[test]
fn a_metadata_log_older_than_the_data_is_refused_and_no_log_is_put_aside() {
    for cleanly in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let backup = tempfile::tempdir().unwrap();
        let metadata = dir.path().join(METADATA);
        Node::start(dir.path(), &[]).stop().unwrap();
        copy(&metadata, backup.path());
        let node = Node::start(dir.path(), &[]);
        node.connect().create("newer", 1, &[]);
        node.connect().append("newer", &["x"]);
        if cleanly {
            node.stop().unwrap()
        } else {
            node.kill()
        }
        let current = tempfile::tempdir().unwrap();
        copy(&metadata, current.path());
        fs::remove_dir_all(&metadata).unwrap();
        copy(backup.path(), &metadata);
        assert!(is_damage(&refused(dir.path(), &[])));
        fs::remove_dir_all(&metadata).unwrap();
        copy(current.path(), &metadata);
        assert_eq!(Node::start(dir.path(), &[]).connect().read_all("newer"), ["x"]);
    }
}

#[test]
fn no_new_cluster_is_formatted_over_data() {
    let dir = used(&[], true);
    let elsewhere = tempfile::tempdir().unwrap();
    let moved = [("metadata.log.dir", elsewhere.path().to_str().unwrap())];
    let error = refused(dir.path(), &moved);
    let expected = matches!(error, RunError::Directory(DirectoryError::MetadataElsewhere { .. }));
    assert!(expected, "{error}");
    assert!(!elsewhere.path().join("meta.properties").exists());

    let metadata = dir.path().join(METADATA);
    fs::rename(&metadata, elsewhere.path().join("kept")).unwrap();
    for present in [false, true] {
        let error = refused(dir.path(), &[]);
        let expected = matches!(error, RunError::Directory(DirectoryError::MetadataMissing { .. }));
        assert!(expected, "{error}");
        if !present {
            fs::create_dir(&metadata).unwrap();
        }
    }
    fs::remove_dir(&metadata).unwrap();
    fs::rename(elsewhere.path().join("kept"), &metadata).unwrap();
    check_whole(dir.path(), &[]);
}

#[test]
fn a_node_has_one_metadata_log_and_each_log_once() {
    let (dir, other) = (used(&[], true), tempfile::tempdir().unwrap());
    let both = format!("{},{}", dir.path().display(), other.path().display());
    let options = [("log.dirs", &*both)];
    check_whole(dir.path(), &options);
    for log in [METADATA, "beta-0"] {
        copy(&dir.path().join(log), &other.path().join(log));
        let error = refused(dir.path(), &options);
        assert!(
            matches!(error, RunError::Directory(DirectoryError::DuplicateLog { .. })),
            "{error}"
        );
        fs::remove_dir_all(other.path().join(log)).unwrap();
    }
    // Left by an earlier topic of this name, which was deleted while the directory was offline.
    let older = other.path().join("beta-0");
    copy(&dir.path().join("beta-0"), &older);
    fs::write(older.join("partition.metadata"), "version: 0\ntopic_id: AAAAAAAAAAAAAAAAAAABAA\n")
        .unwrap();
    check_whole(dir.path(), &options);
    assert!(!older.exists(), "it is set aside");
    // The disk was full when a log was to begin there.
    fs::create_dir(&older).unwrap();
    fs::write(older.join("partition.metadata"), "").unwrap();
    check_whole(dir.path(), &options);
    // The power failed when a log had just begun there.
    fs::create_dir_all(&older).unwrap();
    fs::write(older.join("partition.metadata"), [0; 61]).unwrap();
    check_whole(dir.path(), &options);
}

#[test]
fn a_log_directory_that_is_missing_is_missed() {
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let second = other.path().join("disk");
    let both = format!("{},{}", dir.path().display(), second.display());
    let options = [("log.dirs", &*both)];
    let node = Node::start(dir.path(), &options);
    let mut wire = node.connect();
    for topic in TOPICS {
        wire.create(topic, 1, &[]);
        wire.append(topic, &[topic]);
    }
    node.stop().unwrap();
    // Not mounted: an empty directory, or none in log.dirs.
    fs::rename(&second, other.path().join("unmounted")).unwrap();
    for options in [&options[..], &[]] {
        let Err(error) = Node::try_start(dir.path(), options) else { panic!("logs are missing") };
        assert!(
            matches!(error, RunError::Directory(DirectoryError::DirectoryMissing { .. })),
            "{error}"
        );
        assert!(!second.join("meta.properties").exists(), "nothing is formatted");
    }
    fs::remove_dir_all(&second).unwrap();
    fs::rename(other.path().join("unmounted"), &second).unwrap();
    check_whole(dir.path(), &options);
}

#[test]
fn a_voter_of_a_larger_quorum_does_not_lead_alone() {
    let dir = used(&[], true);
    let state = dir.path().join(METADATA).join("quorum-state");
    let own = fs::read(&state).unwrap();
    let voters = r#"[{"voterId":1},{"voterId":2},{"voterId":3}]"#;
    let foreign = format!(
        r#"{{"clusterId":"","leaderId":2,"leaderEpoch":7,"votedId":-1,"appliedOffset":0,"currentVoters":{voters},"data_version":0}}"#
    );
    fs::write(&state, foreign).unwrap();
    let error = refused(dir.path(), &[]);
    assert!(error.to_string().contains("voters 1, 2, 3"), "{error}");
    fs::write(&state, own).unwrap();
    check_whole(dir.path(), &[]);
}

#[test]
fn a_log_on_another_file_system_is_refused_by_name() {
    let dir = used(&[], true);
    let Ok(other) = tempfile::tempdir_in("/dev/shm") else { return };
    let device = |path: &Path| fs::metadata(path).unwrap().dev();
    if device(other.path()) == device(dir.path()) {
        // TMPDIR is there, too.
        return;
    }

    let (log, moved) = (dir.path().join("beta-0"), other.path().join("beta-0"));
    copy(&log, &moved);
    fs::remove_dir_all(&log).unwrap();
    symlink(&moved, &log).unwrap();
    let error = refused(dir.path(), &[]);
    assert!(error.to_string().starts_with(log.to_str().unwrap()), "{error}");
    let expected = matches!(error, RunError::Directory(DirectoryError::OtherFileSystem { .. }));
    assert!(expected, "{error}");
    fs::remove_file(&log).unwrap();
    copy(&moved, &log);
    check_whole(dir.path(), &[]);
}

/// The rest of what the metadata rests on: where the bit matters the start is refused.
#[test]
fn a_bit_that_flips_in_a_small_file_loses_nothing() {
    let used = used(&[], false);
    let metadata = Path::new(METADATA);
    let snapshot = "00000000000000000000-0000000000.checkpoint";
    let inner = ["quorum-state", "leader-epoch-checkpoint", "partition.metadata", snapshot];
    let mut names: Vec<PathBuf> = inner.iter().map(|name| metadata.join(name)).collect();
    names.push("metadata-offset-checkpoint".into());
    for name in names {
        let whole = fs::read(used.path().join(&name)).unwrap_or_default();
        for at in (0..whole.len()).step_by(whole.len() / 8 + 1) {
            let dir = tempfile::tempdir().unwrap();
            copy(used.path(), dir.path());
            let mut rotten = whole.clone();
            rotten[at] ^= 1 << (at % 7);
            fs::write(dir.path().join(&name), rotten).unwrap();
            match Node::try_start(dir.path(), &[]) {
                Ok(node) => {
                    let mut wire = node.connect();
                    TOPICS.iter().for_each(|topic| assert_eq!(wire.read_all(topic), [*topic]));
                }
                Err(error) => {
                    assert!(is_damage(&error), "byte {at} of {}: {error}", name.display());
                    assert_eq!(error.to_string().lines().count(), 1, "{error}");
                }
            }
        }
    }
}
