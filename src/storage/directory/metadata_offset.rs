//! `metadata-offset-checkpoint`: in each log directory, how far the metadata log was committed and synced.
//!
//! A metadata log that ends before that offset was damaged, truncated, or restored from an older backup.
//! A node that used it would treat the logs of newer topics as stray, and assign offsets and ids a second
//! time. Kafka ignores the file.
//!
//! The offset is written after each commit, before the broker acts on the commit. It is not synced then, so
//! it survives a crash of the process, but not always a power loss. It is synced once a second if it has
//! changed. The last synced offset, the one that is being synced and the newest one have separate sectors,
//! so that a power loss can only damage the newest.
//!
//! The sector after those has the place of the scrubber: see `scrub_pass`.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};

use ottla_base::env::Env;
use ottla_base::env::disk::{Disk, File, Open, lock_of_writers};
use ottla_base::env::erased::DynEnv;
use ottla_base::env::erased::disk::DynFile;
use ottla_base::types::Offset;
use ottla_protocol::records;

use self::scrub_pass::ScrubPass;

pub mod scrub_pass;

pub(super) const FILE_NAME: &str = "metadata-offset-checkpoint";
const SLOT_BYTES: u64 = 512;
const SLOTS: u64 = 3;

pub struct MetadataOffsetFile {
    env: DynEnv,
    directory: PathBuf,
    newest: Mutex<Newest<DynFile>>,
    /// One sync at a time.
    syncing: tokio::sync::Mutex<()>,
    scrub_pass: Mutex<Option<ScrubPass>>,
}

struct Newest<F> {
    /// `None` before the first offset.
    file: Option<F>,
    offset: Offset,
    slot: u64,
    is_synced: bool,
    /// The file was created, and its name is not synced.
    is_new: bool,
}

impl<F> Newest<F> {
    const NONE: Newest<F> =
        Newest { file: None, offset: Offset(0), slot: 0, is_synced: true, is_new: false };
}

impl MetadataOffsetFile {
    /// Reads the offset that the last process wrote, and syncs it.
    pub async fn open(env: &DynEnv, directory: &Path) -> io::Result<MetadataOffsetFile> {
        let file = match env.disk().open(&directory.join(FILE_NAME), Open::Existing) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            opened => Some(opened?),
        };
        let mut newest = Newest::NONE;
        let mut scrub_pass = None;
        if let Some(file) = file {
            file.sync().await?;
            let bytes = file.read_at(0, (SLOTS * SLOT_BYTES) as u32).await?;
            let slots = (0..).zip(bytes.chunks(SLOT_BYTES as usize));
            let whole = slots.filter_map(|(slot, text)| Some((parse(text)?, slot)));
            if let Some((offset, slot)) = whole.max() {
                (newest.offset, newest.slot) = (offset, (slot + 1) % SLOTS);
            }
            scrub_pass = ScrubPass::read(&file).await;
            newest.file = Some(file);
        }
        Ok(MetadataOffsetFile {
            newest: Mutex::new(newest),
            scrub_pass: Mutex::new(scrub_pass),
            ..MetadataOffsetFile::unread(env, directory)
        })
    }

    /// Without an offset.
    pub(super) fn unread(env: &DynEnv, directory: &Path) -> MetadataOffsetFile {
        MetadataOffsetFile {
            env: env.clone(),
            directory: directory.to_owned(),
            newest: Mutex::new(Newest::NONE),
            syncing: Default::default(),
            scrub_pass: Mutex::default(),
        }
    }

    pub fn get(&self) -> Offset {
        self.newest().offset
    }

    /// Writes a new offset: everything below it is committed.
    pub fn write(&self, offset: Offset) -> io::Result<()> {
        let Newest { file, offset: before, slot, is_synced, is_new } = &mut *self.newest();
        if offset <= *before {
            return Ok(());
        }
        if file.is_none() {
            *file = Some(self.env.disk().open(&self.directory.join(FILE_NAME), Open::OrCreate)?);
            *is_new = true;
        }
        let file = file.as_ref().expect("it was just opened");
        // A whole sector, so that a write to the next one does not touch it.
        let text = format!("{:<1$}", render(offset), SLOT_BYTES as usize);
        file.write_at(*slot * SLOT_BYTES, &[IoSlice::new(text.as_bytes())])?;
        (*before, *is_synced) = (offset, false);
        Ok(())
    }

    /// Syncs the offset that was written last.
    pub async fn sync(&self) -> io::Result<()> {
        let _syncing = self.syncing.lock().await;
        let (file, is_new) = {
            let Newest { file, slot, is_synced, is_new, .. } = &mut *self.newest();
            let Some(file) = file.clone().filter(|_| !*is_synced) else { return Ok(()) };
            // Writes during the sync use the next slot, so they change neither the offset that is being
            // synced nor the previous one.
            (*slot, *is_synced) = ((*slot + 1) % SLOTS, true);
            (file, std::mem::take(is_new))
        };
        file.sync().await?;
        if is_new { self.env.disk().sync_dir(&self.directory).await } else { Ok(()) }
    }

    fn newest(&self) -> MutexGuard<'_, Newest<DynFile>> {
        lock_of_writers(self.env.disk(), &self.newest)
    }
}

/// The checksum detects a sector that a power loss damaged, and a wrong digit.
fn render(offset: Offset) -> String {
    let digits = format!("{:020}", offset.0);
    format!("{digits} {:08x}\n", records::crc(0, digits.as_bytes()))
}

fn parse(slot: &[u8]) -> Option<Offset> {
    let text = str::from_utf8(slot.get(..30)?).ok()?;
    let offset = Offset(text.get(..20)?.parse().ok()?);
    (render(offset) == text).then_some(offset)
}

#[cfg(test)]
mod tests {
    use ottla_os::TokioEnv;
    use ottla_testkit::memory::MemoryEnv;

    use super::*;

    const DIR: &str = "/data";

    async fn open(env: &MemoryEnv) -> MetadataOffsetFile {
        MetadataOffsetFile::open(&env.erased(), Path::new(DIR)).await.unwrap()
    }

    #[tokio::test]
    async fn the_newest_survives_the_process_and_the_synced_one_a_power_loss() {
        let env = MemoryEnv::new(TokioEnv::new(tokio::runtime::Handle::current()));
        // Its directory is durable with it.
        env.disk().put(&Path::new(DIR).join("beside"), vec![]);
        let mut synced = Offset(0);
        for round in 1..20 {
            let known = open(&env).await;
            assert!(known.get() >= synced);
            for n in 0..round % 4 {
                known.write(Offset(round * 10 + n)).unwrap();
                known.write(Offset(3)).unwrap();
            }
            let newest = known.get();
            assert_eq!(open(&env.with_disk(env.disk().copy())).await.get(), newest);
            for chance in 0..3 {
                let torn = env.with_disk(env.disk().after_power_loss(|bound| chance % bound));
                let left = open(&torn).await.get();
                assert!((synced..=newest).contains(&left), "{left} of {synced} to {newest}");
            }
            if round % 3 > 0 {
                known.sync().await.unwrap();
                synced = newest;
            }
        }
    }

    #[test]
    fn one_wrong_digit_makes_it_void() {
        let text = render(Offset(1234));
        assert_eq!(parse(text.as_bytes()), Some(Offset(1234)));
        for at in 0..text.len() {
            let mut changed = text.clone().into_bytes();
            changed[at] ^= 1;
            assert_eq!(parse(&changed), None, "{changed:?}");
        }
    }
}
