//! The files of a log directory: its lock, its owner, how the last process stopped, the logs in it.
//!
//! 1. `.lock` is held from before anything is read until everything is written.
//! 2. `meta.properties` says which node of which cluster a directory belongs to. An empty
//!    directory may be formatted. One that belongs to another node, or holds other files, is an error
//!    and stays as it was.
//! 3. `.kafka_cleanshutdown` exists only while no process uses the directory, and only after a clean
//!    shutdown. It is removed before anything in a log is changed.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::disk::{Disk, Entry, Space};
use ottla_base::env::erased::DynEnv;
use ottla_base::env::erased::disk::DynDisk;
use ottla_base::types::{BrokerEpoch, DirectoryId, NodeId, Uuid};
use tracing::warn;

use super::error::{DirectoryError, io_error, malformed, write_error};
use super::meta_properties::{self, Access, MetaProperties};
use super::name::{LogState, TopicPartition};
use super::offset_checkpoint::{self, OffsetCheckpoint, Offsets};
use super::removal_delay::RemovalDelay;
use crate::log::checkpoint_file::FormatError;
use crate::log::write_error::WriteError;
use crate::log::{atomic_write, deleted_files};

pub struct DirectoryFiles {
    env: DynEnv,
    path: PathBuf,
    properties: MetaProperties,
    id: DirectoryId,
    is_formatted: AtomicBool,
    locks_others_out: AtomicBool,
    /// Why it could not be opened. Its logs are then neither read nor changed.
    pub(super) failure: Option<DirectoryError>,
    lock: Mutex<Option<DirectoryLock>>,
    /// Held while a file is replaced, because two writers of one file would use the same `.tmp` file.
    writing: tokio::sync::Mutex<()>,
}

pub(super) type DirectoryLock = <DynDisk as Disk>::Lock;

/// One log found in a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundLog {
    pub name: TopicPartition,
    pub state: LogState,
    pub path: PathBuf,
}

/// The contents of an offset checkpoint.
pub(super) struct StoredOffsets {
    pub offsets: Offsets,
    /// Kafka or an earlier release has written these entries.
    pub is_foreign: bool,
}

/// A clean shutdown: the last process closed every log and wrote every checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CleanShutdown {
    /// The epoch of that broker. An old Kafka does not write it.
    pub broker_epoch: Option<BrokerEpoch>,
}

pub(super) const LOCK: &str = ".lock";
const CLEAN_SHUTDOWN: &str = ".kafka_cleanshutdown";
/// The logs were written under metadata that the quorum does not have.
const DIVERGED: &str = "metadata-diverged";
/// In the directory of a log whose copy is complete.
const MOVED: &str = "moved-to-another-log-directory";

/// Directories that are ignored. mkfs and Kafka's tiered storage create them.
pub(super) const IGNORED: [&str; 2] = ["lost+found", "remote-log-index-cache"];

impl DirectoryFiles {
    /// Without a lock the directory must not be changed.
    pub(super) fn new(
        env: &DynEnv,
        path: &Path,
        lock: Option<DirectoryLock>,
        properties: MetaProperties,
        is_formatted: bool,
    ) -> DirectoryFiles {
        DirectoryFiles {
            env: env.clone(),
            path: path.to_owned(),
            id: properties.directory_id.expect("a directory in use has an id"),
            locks_others_out: (properties.access == Access::Locked).into(),
            properties,
            is_formatted: is_formatted.into(),
            failure: None,
            lock: Mutex::new(lock),
            writing: tokio::sync::Mutex::new(()),
        }
    }

    pub(super) fn with_failure(self, error: DirectoryError) -> DirectoryFiles {
        DirectoryFiles { failure: Some(error), ..self }
    }

    pub(crate) fn has_failed_at_start(&self) -> bool {
        self.failure.is_some()
    }

    /// Otherwise its id is made up, and the controller must not hear of it.
    pub fn has_known_id(&self) -> bool {
        self.is_formatted() || !self.has_failed_at_start()
    }

    pub(super) fn env(&self) -> &DynEnv {
        &self.env
    }

    pub(super) fn disk(&self) -> &DynDisk {
        self.env.disk()
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn id(&self) -> DirectoryId {
        self.id
    }

    pub fn cluster_id(&self) -> &str {
        &self.properties.cluster_id
    }

    pub fn node_id(&self) -> NodeId {
        self.properties.node_id
    }

    /// Whether `meta.properties` exists, and is complete.
    pub fn is_formatted(&self) -> bool {
        self.is_formatted.load(Ordering::Relaxed)
    }

    /// Writes `meta.properties` if it is missing. To be called before anything else is written.
    pub async fn format(&self) -> Result<(), DirectoryError> {
        if !self.is_formatted() && !self.has_failed_at_start() {
            // An operator, or a process that was killed, may have just created the directory. Once
            // it has `meta.properties`, no start needs anything of its parent.
            let disk = self.env.disk();
            if sync_name(disk, &self.path).await? == Parent::Foreign && disk.has_syncfs(&self.path)
            {
                disk.sync_all(&self.path).await.map_err(io_error("sync", &self.path))?;
            }

            let text = self.properties.render_for(self.access());
            self.replace(meta_properties::FILE_NAME, &text).await?;
            self.is_formatted.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    pub(super) fn access(&self) -> Access {
        if self.locks_others_out.load(Ordering::Relaxed) {
            Access::Locked
        } else {
            Access::Unlocked
        }
    }

    /// Adds or removes the lock in `meta.properties`, durably.
    pub(super) async fn set_access(&self, access: Access) -> Result<(), DirectoryError> {
        // Kafka's tools cannot read a file with the lock of 0.4.0.
        if access != self.access() || self.properties.has_old_lock {
            self.replace(meta_properties::FILE_NAME, &self.properties.render_for(access)).await?;
            self.locks_others_out.store(access == Access::Locked, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Finds a file or directory that only a broker creates, except the log `but`. `None` if no broker has
    /// used the directory.
    pub fn sign_of_use(&self, but: &str) -> Result<Option<PathBuf>, DirectoryError> {
        let entries = self.env.disk().list(&self.path).map_err(io_error("list", &self.path))?;
        let is_sign = |entry: &Entry| match entry.is_dir {
            true => TopicPartition::parse_directory_name(&entry.name).is_some(),
            false => entry.name == CLEAN_SHUTDOWN || entry.name.ends_with("-offset-checkpoint"),
        };
        let sign = entries.iter().find(|entry| is_sign(entry) && entry.name != but);
        Ok(sign.map(|entry| self.path.join(&entry.name)))
    }

    pub fn log_path(&self, name: &TopicPartition) -> PathBuf {
        self.path.join(name.to_string())
    }

    /// Renames the directory of a log for its new `state`. `sync_names` makes this durable.
    pub fn rename_log(&self, name: &TopicPartition, state: LogState) -> io::Result<PathBuf> {
        let renamed = self.new_path(name, state);
        self.env.disk().rename(&self.log_path(name), &renamed)?;
        Ok(renamed)
    }

    /// A path that was never used, for a directory of this log in `state`.
    pub(crate) fn new_path(&self, name: &TopicPartition, state: LogState) -> PathBuf {
        assert!(state != LogState::Live, "a log in use keeps its name");
        let unique = u128::from_be_bytes(Uuid::random(|| self.env.random_u64()).0);
        self.path.join(name.directory_name(state, unique))
    }

    /// Notes, durably, that this log is copied to another directory, and is given up as soon as the copy has
    /// its name.
    pub async fn mark_moved(&self, name: &TopicPartition) -> io::Result<()> {
        let path = self.log_path(name).join(MOVED);
        let written = atomic_write::write_atomically(self.env.disk(), &path, b"").await;
        written.map_err(|error| match error {
            WriteError::DiskFull(error) | WriteError::Failed(error) => error,
        })
    }

    pub fn is_marked_moved(&self, name: &TopicPartition) -> io::Result<bool> {
        self.env.disk().exists(&self.log_path(name).join(MOVED))
    }

    /// Gives a complete copy the name of its log. It is durable after `sync_names`.
    pub fn adopt_log(&self, copy: &Path, name: &TopicPartition) -> io::Result<()> {
        self.env.disk().rename(copy, &self.log_path(name))
    }

    /// Makes the names of the logs durable.
    pub async fn sync_names(&self) -> io::Result<()> {
        self.env.disk().sync_dir(&self.path).await
    }

    /// Removes a renamed log after `delay`, because readers may still use its files.
    pub fn remove_log_later(&self, renamed: PathBuf, delay: RemovalDelay) {
        let env = self.env.clone();
        self.env.spawn("remove-log", async move {
            delay.pass(env.clock()).await;
            for pause in deleted_files::retry_pauses(&env) {
                match remove_log(env.disk(), &renamed).await {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => {
                        warn!(path = %renamed.display(), %error, "cannot remove a deleted log");
                    }
                    _ => return,
                }
                env.clock().sleep(pause).await;
            }
        });
    }

    pub fn space(&self) -> Result<Space, DirectoryError> {
        self.env.disk().space(&self.path).map_err(io_error("look at", &self.path))
    }

    /// All logs, sorted by the names of their directories.
    pub fn logs(&self) -> Result<Vec<FoundLog>, DirectoryError> {
        let entries = self.env.disk().list(&self.path).map_err(io_error("list", &self.path))?;
        let mut logs = Vec::new();
        for entry in entries {
            if !entry.is_dir || IGNORED.contains(&&*entry.name) {
                continue;
            }
            let path = self.path.join(&entry.name);
            match TopicPartition::parse_directory_name(&entry.name) {
                Some((name, state)) => logs.push(FoundLog { name, state, path }),
                None => return Err(DirectoryError::NotALog { path }),
            }
        }
        Ok(logs)
    }

    /// Reads how the last process stopped; `None` if it was no clean shutdown. Also removes the file with
    /// this information, durably, before anything else is written.
    ///
    /// A process that was killed may have created logs without syncing their directory. Their names are
    /// made durable here; the names inside each log, when that is opened.
    pub async fn take_clean_shutdown(&self) -> Result<Option<CleanShutdown>, DirectoryError> {
        // Either way below syncs these removals, before the files could become outdated.
        self.remove_retired_files()?;

        let path = self.path.join(CLEAN_SHUTDOWN);
        let disk = self.env.disk();
        let contents = atomic_write::read(disk, &path).await.map_err(io_error("read", &path))?;
        let Some(contents) = contents else {
            disk.sync_dir(&self.path).await.map_err(io_error("sync", &self.path))?;
            return Ok(None);
        };
        disk.remove(&path).map_err(io_error("remove", &path))?;
        disk.sync_dir(&self.path).await.map_err(io_error("sync", &self.path))?;
        Ok(parse_clean_shutdown(&contents))
    }

    /// As `take_clean_shutdown`, but nothing changes.
    pub(super) async fn has_clean_shutdown(&self) -> Result<bool, DirectoryError> {
        let path = self.path.join(CLEAN_SHUTDOWN);
        let contents = atomic_write::read(self.disk(), &path).await;
        let contents = contents.map_err(io_error("read", &path))?;
        Ok(contents.as_deref().and_then(parse_clean_shutdown).is_some())
    }

    /// After a rollback, the release that has written these files would believe them.
    fn remove_retired_files(&self) -> Result<(), DirectoryError> {
        let disk = self.env.disk();
        for entry in disk.list(&self.path).map_err(io_error("list", &self.path))? {
            if super::file_kinds::is_retired(&entry.name) {
                let path = self.path.join(&entry.name);
                disk.remove(&path).map_err(io_error("remove", &path))?;
            }
        }
        Ok(())
    }

    /// Reads the entries of a checkpoint file; there are none if it is missing or empty. If it is
    /// malformed, a caller may continue without entries, and recovery takes longer.
    pub async fn read_offsets(&self, which: OffsetCheckpoint) -> Result<Offsets, DirectoryError> {
        let stored = self.read_offsets_in(which.file_name()).await?;
        Ok(stored.map(|stored| stored.offsets).unwrap_or_default())
    }

    /// `None` if the file is missing or empty.
    pub(super) async fn read_offsets_in(
        &self,
        name: &str,
    ) -> Result<Option<StoredOffsets>, DirectoryError> {
        let path = self.path.join(name);
        let text = read_text(self.env.disk(), &path).await?;
        let Some(text) = text.filter(|text| !text.is_empty()) else { return Ok(None) };

        let offsets = offset_checkpoint::parse_offsets(&text).map_err(malformed(&path))?;
        let is_foreign = !offsets.is_empty() && !offset_checkpoint::has_checksum(&text);
        Ok(Some(StoredOffsets { offsets, is_foreign }))
    }

    /// Returns when the new contents are durable.
    pub async fn write_offsets(
        &self,
        which: OffsetCheckpoint,
        offsets: &Offsets,
    ) -> Result<(), DirectoryError> {
        let text = offset_checkpoint::render_offsets(offsets);
        self.replace(which.file_name(), &text).await
    }

    /// Two histories may use the same leader epochs, so replicas could not find out where they differ.
    pub async fn mark_diverged(&self) {
        if self.is_formatted()
            && let Err(error) = self.replace(DIVERGED, "").await
        {
            warn!(%error, "cannot note that the metadata has diverged");
        }
    }

    /// To be called before the metadata log is replaced with that of the quorum.
    pub fn check_not_diverged(&self) -> Result<(), DirectoryError> {
        if !self.is_marked_diverged() {
            return Ok(());
        }

        let why = "its records were written under metadata that the quorum does not have, and may be the only \
                   copy. Put its metadata log back, or move all log directories aside, and start with new ones";
        Err(io_error("use", &self.path)(io::Error::other(why)))
    }

    /// To be called when the quorum has accepted the metadata log.
    pub fn unmark_diverged(&self) {
        if self.is_marked_diverged()
            && let Err(error) = self.env.disk().remove(&self.path.join(DIVERGED))
        {
            warn!(%error, directory = %self.path.display(), "cannot remove the file {DIVERGED}");
        }
    }

    fn is_marked_diverged(&self) -> bool {
        self.env.disk().exists(&self.path.join(DIVERGED)).unwrap_or(false)
    }

    /// Writes `.kafka_cleanshutdown`, and releases the lock. To be called when every log is closed and
    /// every checkpoint is written.
    pub async fn close(&self, broker_epoch: Option<BrokerEpoch>) -> Result<(), DirectoryError> {
        let BrokerEpoch(epoch) = broker_epoch.unwrap_or(BrokerEpoch(-1));
        let text = format!(r#"{{"version":0,"brokerEpoch":{epoch}}}"#);
        self.replace(CLEAN_SHUTDOWN, &text).await?;
        // The lock file stays: on a full disk the next start could not create it.
        drop(self.lock.lock().expect("nothing panics while it holds the lock").take());
        Ok(())
    }

    async fn replace(&self, name: &str, text: &str) -> Result<(), DirectoryError> {
        let path = self.path.join(name);
        let _writing = self.writing.lock().await;
        let written = atomic_write::write_atomically(self.env.disk(), &path, text.as_bytes()).await;
        written.map_err(write_error(&path))
    }
}

/// Whether the node can sync the parent of a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Parent {
    Synced,
    /// The node may not list the parent, or its file system is read-only and has no sync.
    Foreign,
}

/// Makes the name of the directory at `path` durable, if its parent allows that.
pub(super) async fn sync_name<D: Disk>(disk: &D, path: &Path) -> Result<Parent, DirectoryError> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem, Unsupported};

    let parent = atomic_write::parent(path);
    let Err(error) = disk.sync_dir(parent).await else { return Ok(Parent::Synced) };
    match error.kind() {
        PermissionDenied | InvalidInput | ReadOnlyFilesystem | Unsupported => Ok(Parent::Foreign),
        _ => Err(io_error("sync", parent)(error)),
    }
}

/// Removes the files one by one, because a log may be very large.
async fn remove_log<D: Disk>(disk: &D, path: &Path) -> io::Result<()> {
    for entry in disk.list(path)? {
        if !entry.is_dir {
            disk.remove_large(&path.join(entry.name)).await?;
        }
    }
    disk.remove_dir_all(path)
}

/// Kafka 3.6 and older left the file empty. Anything else that is not valid JSON was not written by a
/// clean shutdown.
fn parse_clean_shutdown(contents: &[u8]) -> Option<CleanShutdown> {
    #[derive(serde::Deserialize)]
    struct Contents {
        version: i32,
        #[serde(rename = "brokerEpoch")]
        broker_epoch: i64,
    }
    if contents.is_empty() {
        return Some(CleanShutdown { broker_epoch: None });
    }
    let found: Contents = serde_json::from_slice(contents).ok()?;
    let known = found.broker_epoch >= 0;
    let broker_epoch = known.then_some(BrokerEpoch(found.broker_epoch));
    (found.version == 0).then_some(CleanShutdown { broker_epoch })
}

pub(crate) async fn read_text<D: Disk>(
    disk: &D,
    path: &Path,
) -> Result<Option<String>, DirectoryError> {
    let contents = atomic_write::read(disk, path).await.map_err(io_error("read", path))?;
    let Some(contents) = contents else { return Ok(None) };
    String::from_utf8(contents.into()).map(Some).map_err(|error| {
        let good = error.utf8_error().valid_up_to();
        let line = 1 + error.as_bytes()[..good].iter().filter(|&&byte| byte == b'\n').count();
        malformed(path)(FormatError::at(line, "bytes that are no text"))
    })
}

#[cfg(test)]
pub mod tests {
    use std::io::IoSlice;

    use ottla_base::env::disk::{File, Open};
    use ottla_base::types::{Offset, TopicId};
    use ottla_os::TokioEnv;
    use ottla_testkit::memory::{Call, MemoryEnv};
    use tempfile::TempDir;

    use super::*;
    use crate::directory::open::{Owner, open_all};
    use crate::log::checkpoint::LEADER_EPOCH_FILE;
    use crate::log::epochs::LeaderEpochs;
    use crate::log::partition_metadata::{self, PARTITION_METADATA_FILE};

    pub const OWNER: Owner = Owner {
        node_id: NodeId(1),
        cluster_id: None,
        new_cluster_id: None,
        given_id: None,
        founds_cluster: true,
    };

    pub fn world() -> (DynEnv, TempDir) {
        let env = DynEnv::new(TokioEnv::new(tokio::runtime::Handle::current()));
        (env, tempfile::tempdir().unwrap())
    }

    pub async fn open(env: &DynEnv, path: &Path) -> Result<DirectoryFiles, DirectoryError> {
        let directory = open_all(env, &[path.to_owned()], &OWNER).await?.remove(0);
        directory.format().await?;
        Ok(directory)
    }

    pub fn put(env: &DynEnv, path: PathBuf, text: &str) {
        let file = env.disk().open(&path, Open::OrCreate).unwrap();
        file.set_len(0).unwrap();
        file.write_at(0, &[IoSlice::new(text.as_bytes())]).unwrap();
    }

    #[tokio::test]
    async fn a_clean_stop_is_told_once() {
        let (env, dir) = world();
        let first = open(&env, dir.path()).await.unwrap();
        first.close(Some(BrokerEpoch(13))).await.unwrap();
        let path = dir.path().join(CLEAN_SHUTDOWN);
        let text = atomic_write::read(env.disk(), &path).await.unwrap().unwrap();
        assert_eq!(text, r#"{"version":0,"brokerEpoch":13}"#);
        let second = open(&env, dir.path()).await.unwrap();
        let broker_epoch = Some(BrokerEpoch(13));
        let told = second.take_clean_shutdown().await.unwrap();
        assert_eq!(told, Some(CleanShutdown { broker_epoch }));
        assert!(!env.disk().exists(&path).unwrap());
        assert_eq!(second.take_clean_shutdown().await.unwrap(), None);
    }

    /// Kept in the page cache after the process died, and nothing that was acknowledged since may
    /// rest on it.
    #[tokio::test]
    async fn what_a_killed_process_created_survives_the_power_loss_that_follows() {
        let env = MemoryEnv::new(TokioEnv::new(tokio::runtime::Handle::current()));
        let path = Path::new("/disk/data");
        let paths = [path.to_owned()];
        env.disk().put(Path::new("/disk/other"), Vec::new());
        let killed = open_all(&env.erased(), &paths, &OWNER).await.unwrap().remove(0);
        killed.format().await.unwrap();
        let log = killed.log_path(&TopicPartition::new("orders", 0));
        env.disk().create_dir_all(&log).unwrap();
        drop(killed);
        let again = open_all(&env.erased(), &paths, &OWNER).await.unwrap().remove(0);
        assert_eq!(again.take_clean_shutdown().await.unwrap(), None);
        let oldest = |_| 0;
        let left = env.disk().after_power_loss(oldest);
        assert!(left.exists(&log).unwrap(), "{:?}", left.paths());
    }

    #[tokio::test]
    async fn only_a_new_directory_asks_for_a_sync_of_its_parent_and_can_do_without() {
        for refusal in [io::ErrorKind::PermissionDenied, io::ErrorKind::InvalidInput] {
            let env = MemoryEnv::new(TokioEnv::new(tokio::runtime::Handle::current()));
            let path = Path::new("/disk/data");
            env.disk().put(Path::new("/disk/other"), Vec::new());
            env.disk().create_dir_all(path).unwrap();

            // The first sync is that of the parent.
            let mut refusal = Some(refusal);
            env.disk().set_hook(move |_, call| match refusal.take_if(|_| call == Call::Sync) {
                Some(refusal) => Err(refusal.into()),
                None => Ok(()),
            });
            assert!(open(&env.erased(), path).await.unwrap().is_formatted());

            let mut syncs = 0;
            env.disk().set_hook(move |_, call| {
                syncs += usize::from(call == Call::Sync);
                assert!(syncs <= 1, "a start after a crash syncs only the directory itself");
                Ok(())
            });
            let again = open(&env.erased(), path).await.unwrap();
            assert_eq!(again.take_clean_shutdown().await.unwrap(), None);
        }
    }

    #[test]
    fn only_a_whole_file_speaks_of_a_clean_stop() {
        let unknown = Some(CleanShutdown { broker_epoch: None });
        assert_eq!(parse_clean_shutdown(b""), unknown, "as Kafka 3.6 left it");
        assert_eq!(parse_clean_shutdown(br#"{"version":0,"brokerEpoch":-1}"#), unknown);
        for torn in [&b"{\"version\":0"[..], b"\0\0\0\0", br#"{"version":1,"brokerEpoch":3}"#] {
            assert_eq!(parse_clean_shutdown(torn), None);
        }
    }

    #[tokio::test]
    async fn offsets_read_back_as_written_and_mistakes_name_their_place() {
        let (env, dir) = world();
        let directory = open(&env, dir.path()).await.unwrap();
        for which in OffsetCheckpoint::ALL {
            assert_eq!(directory.read_offsets(which).await.unwrap(), Offsets::new());
            let offsets =
                Offsets::from_iter([(TopicPartition::new("orders", 3), Offset(which as i64))]);
            directory.write_offsets(which, &offsets).await.unwrap();
            assert_eq!(directory.read_offsets(which).await.unwrap(), offsets);
        }
        let path = dir.path().join("cleaner-offset-checkpoint");
        put(&env, path.clone(), "0\n1\norders 3\n");
        let error =
            directory.read_offsets(OffsetCheckpoint::Cleaner).await.unwrap_err().to_string();
        assert!(error.starts_with(path.to_str().unwrap()), "{error}");
        assert!(error.ends_with(": line 3: 2 fields, 3 expected: topic partition offset"));
        env.disk().open(&path, Open::Existing).unwrap().set_len(0).unwrap();
        assert_eq!(
            directory.read_offsets(OffsetCheckpoint::Cleaner).await.unwrap(),
            Offsets::new()
        );
    }

    #[tokio::test]
    async fn logs_are_listed_and_strangers_refused() {
        let (env, dir) = world();
        let directory = open(&env, dir.path()).await.unwrap();
        let unique = "00000000000000000000000000000007";
        let names = ["a-0", "a-1", &format!("a-1.{unique}-delete"), &format!("b-0.{unique}-stray")];
        for name in names.iter().chain(&["remote-log-index-cache", "lost+found"]) {
            env.disk().create_dir_all(&dir.path().join(name)).unwrap();
        }
        let found = directory.logs().unwrap();
        let states: Vec<LogState> = found.iter().map(|log| log.state).collect();
        assert_eq!(states, [LogState::Live, LogState::Live, LogState::Deleted, LogState::Stray]);
        assert_eq!(found[1].path, directory.log_path(&TopicPartition::new("a", 1)));
        env.disk().create_dir_all(&dir.path().join("holiday")).unwrap();
        let error = directory.logs().unwrap_err().to_string();
        assert!(error.contains("holiday is no name of a log"), "{error}");
    }

    #[tokio::test]
    async fn kafkas_own_directories_are_understood() {
        let (env, _) = world();
        let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden/directory");
        for (state, epoch, logs) in [("clean", Some(BrokerEpoch(13)), 20), ("killed", None, 21)] {
            let root = golden.join(state);
            let text = read_text(env.disk(), &root.join("meta.properties")).await.unwrap();
            let properties = MetaProperties::parse(&text.unwrap()).unwrap();
            assert_eq!((properties.node_id, &*properties.cluster_id), KAFKA);
            let directory = DirectoryFiles::new(&env, &root, None, properties, true);
            let ends = directory.read_offsets(OffsetCheckpoint::Replication).await.unwrap();
            let recovery_points =
                directory.read_offsets(OffsetCheckpoint::RecoveryPoint).await.unwrap();
            assert_eq!((ends.len(), recovery_points.len()), (logs, logs));
            let starts = directory.read_offsets(OffsetCheckpoint::LogStart).await.unwrap();
            assert_eq!(
                starts,
                Offsets::from_iter([(TopicPartition::new("trimmed", 0), Offset(60))])
            );
            assert_eq!(directory.read_offsets(OffsetCheckpoint::Cleaner).await.unwrap().len(), 3);
            let clean = atomic_write::read(env.disk(), &root.join(CLEAN_SHUTDOWN)).await.unwrap();
            let clean = clean.and_then(|contents| parse_clean_shutdown(&contents));
            assert_eq!(clean.and_then(|clean| clean.broker_epoch), epoch);

            let found = directory.logs().unwrap();
            let live: Vec<&TopicPartition> = found
                .iter()
                .filter(|log| log.state == LogState::Live)
                .map(|log| &log.name)
                .collect();
            assert_eq!(live.len(), logs + 1, "all of the checkpoint and the metadata log");
            assert!(ends.keys().all(|name| live.contains(&&name)));
            for log in &found {
                let id =
                    read_text(env.disk(), &log.path.join(PARTITION_METADATA_FILE)).await.unwrap();
                let id = partition_metadata::parse(&id.unwrap()).unwrap();
                let metadata = log.name.topic == "__cluster_metadata";
                assert_eq!(metadata, id == TopicId::METADATA, "{:?}", log.path);
                let epochs =
                    read_text(env.disk(), &log.path.join(LEADER_EPOCH_FILE)).await.unwrap();
                let epochs = epochs.unwrap();
                assert_eq!(LeaderEpochs::parse(&epochs).unwrap().to_text(), epochs);
            }
        }
    }

    const KAFKA: (NodeId, &str) = (NodeId(1), "6OXLvydkRc6lRYjZ6lskFQ");
}
