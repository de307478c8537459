//! A directory as an object store. Several processes may share it, also over a file system with working locks.
//!
//! An object is written under another name, synced and renamed. A condition is checked under a lock file.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::store::{
    ListedPage, OBJECT_BYTES_MAX, ObjectVersion, PutCondition, Store, StoreCall, StoreError,
};
use siphasher::sip128::SipHasher;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::{offload, private};

/// A mount that hangs takes no more threads.
const CALLS_MAX: usize = 32;
/// Each page reads the whole folder.
const FIRST_PAGE_NAMES: usize = if cfg!(test) { 10 } else { 100_000 };
const PAGE_GROWTH: usize = 32;
const LOCKS: u32 = 64;
const LOCKS_FOLDER: &str = ".locks";
const UNFINISHED_FOLDER: &str = ".unfinished";
/// An older unfinished file is from a process that has died.
const UNFINISHED_AGE_MAX: Duration = Duration::from_secs(3600);

pub(super) struct DirectoryStore {
    runtime: Handle,
    root: Arc<Path>,
    calls: Arc<Semaphore>,
}

impl DirectoryStore {
    pub fn new(runtime: Handle, root: &Path) -> DirectoryStore {
        DirectoryStore { runtime, root: root.into(), calls: Arc::new(Semaphore::new(CALLS_MAX)) }
    }

    fn run<T: Send + 'static>(
        &self,
        key: &str,
        call: impl FnOnce(&Path, &str) -> Result<T, StoreError> + Send + 'static,
    ) -> StoreCall<'_, T> {
        let (root, key) = (self.root.clone(), key.to_owned());
        Box::pin(async move {
            let permit = self.calls.clone().acquire_owned().await;
            offload(&self.runtime, move || (call(&root, &key), permit)).await.0
        })
    }
}

impl Store for DirectoryStore {
    fn put<'a>(
        &'a self,
        key: &'a str,
        parts: Vec<Bytes>,
        condition: PutCondition,
    ) -> StoreCall<'a, ObjectVersion> {
        self.run(key, move |root, key| {
            let unfinished =
                root.join(UNFINISHED_FOLDER).join(format!("{:032x}", rand::random::<u128>()));
            let done = write(&unfinished, &parts)
                .map_err(failed)
                .and_then(|()| publish(root, key, &unfinished, &condition));
            done.inspect_err(|_| drop(fs::remove_file(&unfinished)))?;
            Ok(match condition {
                PutCondition::Always => ObjectVersion::default(),
                _ => version_of(&parts.concat()),
            })
        })
    }

    fn get<'a>(
        &'a self,
        key: &'a str,
        range: Option<Range<u64>>,
    ) -> StoreCall<'a, (Bytes, ObjectVersion)> {
        self.run(key, move |root, key| {
            let bytes = read(&root.join(key), range.clone())
                .map_err(failed)?
                .ok_or(StoreError::NotFound)?;
            let version = range.map_or_else(|| version_of(&bytes), |_| ObjectVersion::default());
            Ok((bytes.into(), version))
        })
    }

    fn list<'a>(&'a self, folder: &'a str, page: Option<String>) -> StoreCall<'a, ListedPage> {
        self.run(folder, move |root, folder| {
            remove_unfinished(root);
            let mut names = Vec::new();
            for entry in
                if_found(fs::read_dir(root.join(folder))).map_err(failed)?.into_iter().flatten()
            {
                let name = entry.map_err(failed)?.file_name().into_string().ok();
                names.extend(name);
            }
            let count = names.len();
            names.retain(|name| Some(name) > page.as_ref());

            // Each page reads the whole folder, so later ones are longer.
            let limit = (PAGE_GROWTH * (count - names.len())).max(FIRST_PAGE_NAMES);
            names.sort_unstable();
            names.truncate(limit);
            Ok(ListedPage { next: names.get(limit - 1).cloned(), names })
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> StoreCall<'a, ()> {
        self.run(key, |root, key| {
            let path = root.join(key);
            if_found(fs::remove_file(&path)).map_err(failed)?;
            let stays =
                |folder: &&Path| *folder == root || if_found(fs::remove_dir(folder)).is_err();
            let folder = path.ancestors().skip(1).find(stays).unwrap_or(root);
            if_found(sync_folder(folder)).map(drop).map_err(failed)
        })
    }
}

fn write(path: &Path, parts: &[Bytes]) -> io::Result<()> {
    create_parent(path)?;
    let mut file = private::options().write(true).create_new(true).open(path)?;
    parts.iter().try_for_each(|part| file.write_all(part))?;
    file.sync_data()
}

fn publish(
    root: &Path,
    key: &str,
    unfinished: &Path,
    condition: &PutCondition,
) -> Result<(), StoreError> {
    let path = root.join(key);
    let lock = (*condition != PutCondition::Always)
        .then(|| lock(root, key))
        .transpose()
        .map_err(failed)?;
    if lock.is_some() {
        let found = read(&path, None).map_err(failed)?.map(|bytes| version_of(&bytes));
        if *condition != found.map_or(PutCondition::IfAbsent, PutCondition::IfVersion) {
            return Err(StoreError::PreconditionFailed);
        }
    }
    create_parent(&path).and_then(|()| fs::rename(unfinished, &path)).map_err(failed)?;
    // Another writer may have created these folders, and not synced them yet.
    let mut folders = path.ancestors().skip(1).take_while(|it| it.starts_with(root));
    folders.try_for_each(sync_folder).map_err(failed)
}

fn lock(root: &Path, key: &str) -> io::Result<File> {
    let path = root.join(LOCKS_FOLDER).join((crc32c::crc32c(key.as_bytes()) % LOCKS).to_string());
    create_parent(&path)?;
    let file = private::options().append(true).create(true).open(path)?;
    file.lock().map(|()| file)
}

fn read(path: &Path, range: Option<Range<u64>>) -> io::Result<Option<Vec<u8>>> {
    let Some(mut file) = if_found(File::open(path))? else { return Ok(None) };
    let range = range.unwrap_or(0..file.metadata()?.len());
    let len = (range.end - range.start).min(OBJECT_BYTES_MAX);
    let mut bytes = Vec::with_capacity(len as usize);
    file.seek(SeekFrom::Start(range.start))?;
    file.take(len).read_to_end(&mut bytes)?;
    Ok(Some(bytes))
}

fn create_parent(path: &Path) -> io::Result<()> {
    let Some(folder) = path.parent().filter(|it| !it.is_dir()) else { return Ok(()) };
    create_parent(folder)?;
    private::create_dir_all(folder)?;
    folder.parent().map_or(Ok(()), sync_folder)
}

fn sync_folder(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

/// The next listing tries again after an error.
fn remove_unfinished(root: &Path) {
    for entry in fs::read_dir(root.join(UNFINISHED_FOLDER)).into_iter().flatten().flatten() {
        let age =
            entry.metadata().and_then(|it| it.modified()).ok().and_then(|it| it.elapsed().ok());
        if age > Some(UNFINISHED_AGE_MAX) {
            let _ = fs::remove_file(entry.path());
        }
    }
}

fn version_of(bytes: &[u8]) -> ObjectVersion {
    ObjectVersion(format!("{:032x}", SipHasher::new().hash(bytes).as_u128()))
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn failed(error: io::Error) -> StoreError {
    match error.kind() {
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => {
            StoreError::Denied(error.to_string())
        }
        _ => StoreError::Unknown(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::env::store::conformance;

    use super::*;

    #[tokio::test]
    async fn a_directory_keeps_the_promises_of_a_store() {
        let dir = tempfile::tempdir().unwrap();
        let store = DirectoryStore::new(Handle::current(), &dir.path().join("new/store"));
        conformance::check(&store, FIRST_PAGE_NAMES + 1).await.unwrap();
    }
}
