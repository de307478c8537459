//! Opens the log directories of one node: takes their locks, and checks that they belong to it.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use ottla_base::env::Env;
use ottla_base::env::disk::Disk;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::{DirectoryId, NodeId, Uuid};
use tracing::warn;

use super::error::{DirectoryError, UNFINISHED_RESTORE, io_error, malformed};
use super::files::{DirectoryFiles, DirectoryLock, IGNORED, LOCK, read_text, sync_name};
use super::from_kafka;
use crate::directory::meta_properties::{self, MetaProperties};

/// The node that opens the directories.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    pub node_id: NodeId,
    /// `None` stands for the cluster of the directories, or for a new one.
    pub cluster_id: Option<String>,
    /// The id of a new cluster; `None`: a random one.
    pub new_cluster_id: Option<String>,
    /// The id of one directory, if it is new. Other nodes know this id already.
    pub given_id: Option<(PathBuf, DirectoryId)>,
    /// Whether new directories may found a new cluster.
    pub founds_cluster: bool,
}

/// Opens directories that belong to `owner`, or are empty. The empty ones are not formatted yet.
pub async fn open_all(
    env: &DynEnv,
    paths: &[PathBuf],
    owner: &Owner,
) -> Result<Vec<DirectoryFiles>, DirectoryError> {
    open_some(env, paths, owner, |_| false).await
}

/// As `open_all`. A directory that `may_fail`, and whose disk has failed, is returned with its `failure`.
pub(super) async fn open_some(
    env: &DynEnv,
    paths: &[PathBuf],
    owner: &Owner,
    may_fail: impl Fn(&Path) -> bool,
) -> Result<Vec<DirectoryFiles>, DirectoryError> {
    for path in paths {
        env.disk().check_calls(path).map_err(io_error("keep logs in", path))?;
    }

    let mut looked = Vec::with_capacity(paths.len());
    for path in paths {
        match check_and_lock(env, path, paths).await {
            Ok(lock) => looked.push((path, Ok(lock), read_properties(env.disk(), path).await?)),
            Err(error) if may_fail(path) && is_disk_failure(&error) => {
                let found = read_properties(env.disk(), path).await.ok().flatten();
                looked.push((path, Err(error), found));
            }
            Err(error) => return Err(error),
        }
    }
    warn_of_remote_file_systems(env, paths);

    let known = looked.iter().filter_map(|(path, _, found)| Some((&***path, found.as_ref()?)));
    let cluster_id = verify(owner, known)?;
    let drawn = || Uuid::random(|| env.random_u64()).to_string();
    let cluster_id = cluster_id.or_else(|| owner.new_cluster_id.clone());
    if cluster_id.is_none() && !owner.founds_cluster {
        return Err(DirectoryError::ClusterUnknown { path: paths[0].clone() });
    }
    let cluster_id = cluster_id.unwrap_or_else(drawn);

    let opened = looked.into_iter().map(|(path, lock, found)| {
        let given = owner.given_id.as_ref().filter(|(given, _)| given == path);
        let drawn = || DirectoryId::random(|| env.random_u64());
        let new_id = || given.map_or_else(drawn, |(_, id)| *id);
        let is_formatted = found.as_ref().is_some_and(|found| found.directory_id.is_some());
        let mut properties =
            found.unwrap_or_else(|| MetaProperties::new(&cluster_id, owner.node_id, new_id()));
        properties.directory_id.get_or_insert_with(new_id);
        match lock {
            Ok(lock) => DirectoryFiles::new(env, path, Some(lock), properties, is_formatted),
            Err(error) => {
                DirectoryFiles::new(env, path, None, properties, is_formatted).with_failure(error)
            }
        }
    });
    Ok(opened.collect())
}

fn warn_of_remote_file_systems(env: &DynEnv, paths: &[PathBuf]) {
    let describe = |path: &PathBuf| {
        Some(format!("{} ({})", path.display(), env.disk().remote_file_system(path)?))
    };
    let remote: Vec<String> = paths.iter().filter_map(describe).collect();

    if !remote.is_empty() {
        warn!(directories = %remote.join(", "),
            "a network file system may lose acknowledged records, and may refuse to remove open \
            files. Keep the logs on ext4, XFS or Btrfs, on a local disk or a block volume");
    }
}

/// `paths` are all directories of the node.
async fn check_and_lock(
    env: &DynEnv,
    path: &Path,
    paths: &[PathBuf],
) -> Result<DirectoryLock, DirectoryError> {
    let disk = env.disk();
    create(disk, path).await?;

    // Checked before the lock is taken, so that no lock file is left in a directory of another use.
    match read_properties(disk, path).await? {
        Some(properties) => from_kafka::check_migrated(env, path, &properties, paths)?,
        None => check_empty(disk, path)?,
    }
    lock(disk, path)
}

/// Other errors, such as a missing permission, are mistakes that the operator should hear of at once.
fn is_disk_failure(error: &DirectoryError) -> bool {
    const EIO: i32 = 5;
    let DirectoryError::Io { error, .. } = error else { return false };
    error.kind() == io::ErrorKind::ReadOnlyFilesystem || error.raw_os_error() == Some(EIO)
}

/// Creates `path`, durably.
async fn create<D: Disk>(disk: &D, path: &Path) -> Result<(), DirectoryError> {
    let mut missing = Vec::new();
    for ancestor in path.ancestors().filter(|ancestor| !ancestor.as_os_str().is_empty()) {
        if disk.exists(ancestor).map_err(io_error("look at", ancestor))? {
            break;
        }
        missing.push(ancestor);
    }
    disk.create_dir_all(path).map_err(io_error("create", path))?;
    for created in missing.into_iter().rev() {
        sync_name(disk, created).await?;
    }
    Ok(())
}

fn lock<D: Disk>(disk: &D, directory: &Path) -> Result<D::Lock, DirectoryError> {
    let path = directory.join(LOCK);
    disk.lock(&path).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => DirectoryError::Locked { path: directory.to_owned() },
        _ => DirectoryError::Io { path, doing: "lock", error },
    })
}

async fn read_properties<D: Disk>(
    disk: &D,
    directory: &Path,
) -> Result<Option<MetaProperties>, DirectoryError> {
    let path = directory.join(meta_properties::FILE_NAME);
    let Some(text) = read_text(disk, &path).await? else { return Ok(None) };
    MetaProperties::parse(&text).map(Some).map_err(malformed(&path))
}

/// Checks that a directory is empty. Hidden files, and the remains of an interrupted format, are ignored.
fn check_empty<D: Disk>(disk: &D, path: &Path) -> Result<(), DirectoryError> {
    let entries = disk.list(path).map_err(io_error("list", path))?;
    let leftover = format!("{}.tmp", meta_properties::FILE_NAME);
    let other = entries.into_iter().find(|entry| {
        // A restore marks a directory before it formats it. The search for logs refuses that mark.
        let ignored =
            entry.is_dir && (IGNORED.contains(&&*entry.name) || entry.name == UNFINISHED_RESTORE);
        let hidden = !entry.is_dir && entry.name.starts_with('.');
        !ignored && !hidden && entry.name != leftover
    });
    match other {
        None => Ok(()),
        Some(entry) => {
            Err(DirectoryError::NotFormatted { path: path.to_owned(), entry: entry.name })
        }
    }
}

/// Checks that all directories belong to `owner`, and that each has its own id. Answers their cluster.
fn verify<'a>(
    owner: &Owner,
    found: impl Iterator<Item = (&'a Path, &'a MetaProperties)>,
) -> Result<Option<String>, DirectoryError> {
    let mut cluster_id = owner.cluster_id.clone();
    let mut ids: BTreeMap<DirectoryId, PathBuf> = BTreeMap::new();
    for (directory, properties) in found {
        let path = directory.join(meta_properties::FILE_NAME);
        let (found, expected) = (properties.node_id, owner.node_id);
        if found != expected {
            return Err(DirectoryError::NodeMismatch { path, found, expected });
        }
        let found = properties.cluster_id.clone();
        let expected = cluster_id.get_or_insert_with(|| found.clone()).clone();
        if found != expected {
            return Err(DirectoryError::ClusterMismatch { path, found, expected });
        }
        let Some(id) = properties.directory_id else { continue };
        if let Some(first) = ids.insert(id, path.clone()) {
            return Err(DirectoryError::DuplicateDirectoryId { first, second: path, id });
        }
    }
    Ok(cluster_id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::files::tests::{OWNER, open, put, world};
    use crate::log::atomic_write;

    async fn refusal(env: &DynEnv, paths: &[PathBuf], owner: &Owner) -> String {
        match open_all(env, paths, owner).await {
            Ok(_) => panic!("it was to be refused"),
            Err(error) => error.to_string(),
        }
    }

    #[tokio::test]
    async fn an_empty_directory_is_formatted_and_stays_the_same() {
        let (env, dir) = world();
        let path = dir.path().join("new/data");
        let first = open(&env, &path).await.unwrap();
        assert_eq!(first.node_id(), NodeId(1));
        assert!(Uuid::parse(first.cluster_id()).is_some());
        let (id, cluster_id) = (first.id(), first.cluster_id().to_owned());
        drop(first);
        let again = open(&env, &path).await.unwrap();
        assert_eq!((again.id(), again.cluster_id()), (id, &*cluster_id));
        assert_eq!(again.take_clean_shutdown().await.unwrap(), None);
    }

    #[tokio::test]
    async fn what_mkfs_leaves_counts_as_empty_and_other_things_do_not() {
        let (env, dir) = world();
        env.disk().create_dir_all(&dir.path().join("lost+found")).unwrap();
        put(&env, dir.path().join(".gitkeep"), "");
        put(&env, dir.path().join("meta.properties.tmp"), "nod");
        assert_eq!(open(&env, dir.path()).await.unwrap().logs().unwrap(), []);

        let (_, home) = world();
        put(&env, home.path().join("thesis.tex"), "");
        let error = refusal(&env, &[home.path().to_owned()], &OWNER).await;
        assert!(error.contains("is not empty and has no meta.properties"), "{error}");
        assert!(error.contains("it holds thesis.tex"), "{error}");
        assert_eq!(env.disk().list(home.path()).unwrap().len(), 1, "it was left as it was");
    }

    #[tokio::test]
    async fn directories_of_others_are_refused() {
        let (env, dir) = world();
        let (a, b) = (dir.path().join("a"), dir.path().join("b"));
        open(&env, &a).await.unwrap();
        open(&env, &b).await.unwrap();
        let error = refusal(&env, &[a.clone(), b.clone()], &OWNER).await;
        assert!(error.starts_with(b.join("meta.properties").to_str().unwrap()), "{error}");
        assert!(error.contains("belongs to cluster"), "{error}");
        let other = Owner { node_id: NodeId(2), ..OWNER };
        let error = refusal(&env, std::slice::from_ref(&a), &other).await;
        assert!(error.contains("belongs to node.id 1, 2 expected"), "{error}");
        let other = Owner { cluster_id: Some("mine".to_owned()), ..OWNER };
        let error = refusal(&env, std::slice::from_ref(&a), &other).await;
        assert!(error.contains("mine expected"), "{error}");
        let text =
            atomic_write::read(env.disk(), &a.join("meta.properties")).await.unwrap().unwrap();
        put(&env, b.join("meta.properties"), str::from_utf8(&text).unwrap());
        let error = refusal(&env, &[a, b], &OWNER).await;
        assert!(error.contains("one is a copy of the other"), "{error}");
    }

    #[tokio::test]
    async fn a_new_cluster_has_the_id_that_it_was_given_and_an_old_one_keeps_its_own() {
        let (env, dir) = world();
        let paths = [dir.path().to_owned()];
        let first = Owner { new_cluster_id: Some("first".to_owned()), ..OWNER };
        let opened = open_all(&env, &paths, &first).await.unwrap();
        assert_eq!(opened[0].cluster_id(), "first");
        opened[0].format().await.unwrap();
        drop(opened);
        let second = Owner { new_cluster_id: Some("second".to_owned()), ..OWNER };
        assert_eq!(open_all(&env, &paths, &second).await.unwrap()[0].cluster_id(), "first");
    }

    #[tokio::test]
    async fn a_new_directory_joins_the_cluster_of_the_others() {
        let (env, dir) = world();
        let paths = [dir.path().join("new"), dir.path().join("old")];
        let cluster_id = open(&env, &paths[1]).await.unwrap().cluster_id().to_owned();
        let both = open_all(&env, &paths, &OWNER).await.unwrap();
        assert_eq!(both[0].cluster_id(), cluster_id);
        assert_ne!(both[0].id(), both[1].id());
    }

    #[tokio::test]
    async fn an_old_kafkas_directory_is_given_an_id_once() {
        let (env, dir) = world();
        let text = "version=1\ncluster.id=a cluster\nnode.id=1\nkept=yes\n";
        put(&env, dir.path().join("meta.properties"), text);
        let id = open(&env, dir.path()).await.unwrap().id();
        let again = open(&env, dir.path()).await.unwrap();
        assert_eq!((again.id(), again.cluster_id()), (id, "a cluster"));
        let path = dir.path().join("meta.properties");
        let text = atomic_write::read(env.disk(), &path).await.unwrap().unwrap();
        assert!(str::from_utf8(&text).unwrap().contains("kept=yes"));
    }

    #[tokio::test]
    async fn one_broker_uses_a_directory() {
        let (env, dir) = world();
        let first = open(&env, dir.path()).await.unwrap();
        let error = refusal(&env, &[dir.path().to_owned()], &OWNER).await;
        assert!(error.contains("is in use: another broker holds its lock"), "{error}");
        first.close(None).await.unwrap();
        open(&env, dir.path()).await.unwrap();
    }

    #[tokio::test]
    async fn a_path_that_can_not_be_used_is_named() {
        let (env, dir) = world();
        let path = dir.path().join("file");
        put(&env, path.clone(), "");
        let error = refusal(&env, std::slice::from_ref(&path), &OWNER).await;
        assert!(error.contains(path.to_str().unwrap()), "{error}");
        assert!(error.ends_with("A log directory must be a directory"), "{error}");
        let error =
            DirectoryError::Io { path, doing: "write", error: io::ErrorKind::StorageFull.into() };
        assert!(error.to_string().contains("Make room"), "{error}");
    }
}
