//! Carries out the steps of a plan, in order. It decides nothing but what a full disk forces.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::Path;

use ottla_base::env::Env;
use ottla_base::env::disk::{Disk, File, Open};
use ottla_base::env::erased::disk::DynFile;
use ottla_base::types::Offset;
use tracing::{error, info, warn};

use super::cut::{Cut, Evidence, Reason};
use super::facts::LogFacts;
use super::step::{FileName, Role, Stage, Step};
use super::{LogLocation, index_files, observe, second_look};
use crate::log::atomic_write::{write_atomically, write_unsynced};
use crate::log::deleted_files::{self, remove_if_exists, remove_index, remove_segment};
use crate::log::index::SegmentIndex;
use crate::log::index_check::warn_rebuilt;
use crate::log::partition_metadata;
use crate::log::segment::FileKind;
use crate::log::unwritten_indexes::UnwrittenIndexes;
use crate::log::write_error::{WriteError, is_disk_full, is_out_of_resources};

/// What a plan has left, beside its files.
pub struct Outcome<F> {
    /// The files that were changed in place. A sync must use the descriptor that has written.
    pub written: BTreeMap<FileName, F>,
    /// The files that did not fit on the disk.
    pub without_room: Vec<FileName>,
    /// The indexes of which neither file is left.
    pub in_memory: UnwrittenIndexes,
}

struct Executor<'a> {
    place: &'a LogLocation<'a>,
    known: &'a LogFacts,
    outcome: Outcome<DynFile>,
}

impl<F> Default for Outcome<F> {
    fn default() -> Outcome<F> {
        Outcome { written: BTreeMap::new(), without_room: Vec::new(), in_memory: BTreeMap::new() }
    }
}

pub async fn execute(
    place: &LogLocation<'_>,
    known: &LogFacts,
    steps: &[Step],
) -> io::Result<Outcome<DynFile>> {
    let mut executor = Executor { place, known, outcome: Outcome::default() };
    for step in steps {
        executor.step(step).await.map_err(|error| super::in_file(step.subject(), error))?;
    }
    Ok(executor.outcome)
}

impl Executor<'_> {
    async fn step(&mut self, step: &Step) -> io::Result<()> {
        let place = self.place;
        let disk = place.env.disk();

        match step {
            Step::Cut(cut) => self.cut(cut).await,
            Step::CreateLog { start } => {
                disk.create_dir_all(place.dir)?;
                self.write_topic_id()?;
                disk.open(&place.path(&FileName::records(*start)), Open::OrCreate).map(drop)
            }
            Step::WriteTopicId => self.write_topic_id(),
            Step::MarkMissing { base, time_index } => {
                self.mark_missing(*base, time_index.as_deref()).await
            }
            Step::Remove(file) => {
                assert!(!file.has_live_records(), "only a cut removes records");
                remove_if_exists(&place.env, &place.path(file))
            }
            Step::RemoveLater(files) => {
                assert!(
                    !files.iter().any(FileName::has_live_records),
                    "only a cut removes records"
                );
                let paths = files.iter().map(|file| place.path(file)).collect();
                deleted_files::remove_in_background(&place.env, paths);
                Ok(())
            }
            &Step::SwapIn { base, kind } => {
                let swap = FileName::OfSegment { stage: Stage::Swap, base, kind };
                disk.rename(&place.path(&swap), &place.path(&FileName::live(base, kind)))
            }
            Step::SetLengthAgain { file, bytes } => self.set_length_again(file, *bytes),
            Step::DropCache(base) => place.open(&FileName::records(*base))?.drop_cache(),
            Step::ReplaceIndexes { base, index } => self.replace_indexes(*base, index).await,
            Step::ExtendIndexes { base, index, role } => {
                self.extend_indexes(*base, index, *role).await
            }
            Step::TrimIndexes { base, index } => self.trim_indexes(*base, index),
            Step::ReplaceTxnIndex { base, bytes } => self.replace_txn_index(*base, bytes).await,
            Step::WriteTxnIndex { base, bytes, kept_bytes } => {
                self.write_from(FileName::live(*base, FileKind::TxnIndex), *kept_bytes, bytes)
            }
            Step::WriteSnapshot { offset, bytes } => self.write_snapshot(*offset, bytes),
            Step::ReportCorrupt(file) => {
                warn_rebuilt(&place.path(file));
                Ok(())
            }
            Step::Sync(files) => self.sync(files).await,
            Step::SyncDirectory => disk.sync_dir(place.dir).await,
            Step::SyncParent => disk.sync_dir(place.dir.parent().unwrap_or(Path::new("."))).await,
        }
    }

    async fn cut(&self, cut: &Cut) -> io::Result<()> {
        let LogLocation { env, dir, .. } = self.place;
        assert!(cut.is_justified(self.known), "{} must not {cut}", dir.display());
        if let Some(evidence) = &cut.evidence {
            second_look::confirm(self.place, evidence).await?;
        }

        // The line comes first, so that a cut that a failure interrupts is in the log, too.
        let dir_name = dir.display();
        match cut.reason {
            Reason::Unsynced => {
                info!(dir = %dir_name, %cut, "log truncated after an unclean shutdown");
            }
            Reason::CorruptEnd => {
                warn!(dir = %dir_name, %cut, "the corrupt end of a log is cut off: check the disk");
            }
            Reason::FailedWrite { .. }
            | Reason::BelowStart
            | Reason::Replaced { .. }
            | Reason::Requested => {
                info!(dir = %dir_name, %cut, "the rest of an interrupted change is removed");
            }
        }

        // The newest segment goes first, so that an interruption leaves no gap.
        for base in cut.segments.iter().rev() {
            remove_segment(env, dir, *base)?;
        }

        let Some(Evidence { file, position, .. }) = cut.shortened() else { return Ok(()) };

        // A power loss could keep the cut and undo the removals. Where compaction may leave gaps, the
        // next start would then go on with those segments, and skip the records that were torn.
        if self.known.may_have_gaps() && !cut.segments.is_empty() {
            env.disk().sync_dir(dir).await?;
        }

        let records = self.place.open(file)?;
        records.set_len(*position)?;

        // After a failed sync the next start must cut again, and not trust the length in memory.
        records.sync().await.inspect_err(|_| _ = records.set_len(position + 1))
    }

    fn set_length_again(&mut self, name: &FileName, bytes: u64) -> io::Result<()> {
        let file = self.place.open(name)?;
        if file.len()? != bytes {
            return Err(second_look::disagreement(bytes));
        }

        file.set_len(bytes + 1)?;
        file.set_len(bytes)?;
        self.outcome.written.insert(name.clone(), file);
        Ok(())
    }

    async fn mark_missing(&self, base: Offset, time_index: Option<&[u8]>) -> io::Result<()> {
        let disk = self.place.env.disk();
        if let Some(entries) = time_index {
            for (kind, bytes) in [(FileKind::TimeIndex, entries), (FileKind::Index, &[])] {
                let path = self.place.path(&FileName::live(base, kind));
                write_atomically(disk, &path, bytes).await.map_err(WriteError::into_io)?;
            }
        }

        let path = self.place.path(&FileName::records(base));
        error!(file = %path.display(), "a segment is missing, and reads of it are refused");
        disk.open(&path, Open::New).map(drop)
    }

    async fn replace_indexes(&mut self, base: Offset, index: &SegmentIndex) -> io::Result<()> {
        match index_files::replace(&self.place.env, self.place.dir, base, index).await {
            Err(error) if is_disk_full(&error) => self.keep_in_memory(base, index.clone()),
            replaced => replaced,
        }
    }

    async fn extend_indexes(
        &mut self,
        base: Offset,
        index: &SegmentIndex,
        role: Role,
    ) -> io::Result<()> {
        let error = match index_files::extend(&self.place.env, self.place.dir, base, index) {
            Ok(files) => {
                self.outcome.written.extend(FileName::sparse_indexes(base).into_iter().zip(files));
                return Ok(());
            }
            Err(error) => error,
        };

        match role {
            _ if !is_disk_full(&error) => Err(error),
            // The entries stay pending, as if they had just been added.
            Role::Active => {
                self.outcome.without_room.extend(FileName::sparse_indexes(base));
                self.trim_indexes(base, index)
            }
            Role::Closed => {
                let whole = observe::whole_segment(self.place, base).await?;
                self.keep_in_memory(base, whole.index)
            }
        }
    }

    fn trim_indexes(&mut self, base: Offset, index: &SegmentIndex) -> io::Result<()> {
        for longer in index_files::open_longer(&self.place.env, self.place.dir, base, index)? {
            longer.file.set_len(longer.kept_bytes)?;
            self.outcome.written.insert(FileName::live(base, longer.kind), longer.file);
        }
        Ok(())
    }

    /// Both files are removed, so that an old one is never used with a new one.
    fn keep_in_memory(&mut self, base: Offset, index: SegmentIndex) -> io::Result<()> {
        remove_index(&self.place.env, self.place.dir, base)?;
        self.outcome.without_room.extend(FileName::sparse_indexes(base));
        self.outcome.in_memory.insert(base, index);
        Ok(())
    }

    async fn replace_txn_index(&mut self, base: Offset, bytes: &[u8]) -> io::Result<()> {
        let disk = self.place.env.disk();
        let name = FileName::live(base, FileKind::TxnIndex);

        match write_atomically(disk, &self.place.path(&name), bytes).await {
            Err(WriteError::DiskFull(error)) if is_disk_full(&error) => {
                self.write_from(name.clone(), 0, bytes)?;
                self.sync(&[name]).await?;
                disk.sync_dir(self.place.dir).await
            }
            replaced => replaced.map_err(WriteError::into_io),
        }
    }

    fn write_snapshot(&mut self, offset: Offset, bytes: &[u8]) -> io::Result<()> {
        let name = FileName::live(offset, FileKind::Snapshot);
        match write_unsynced(self.place.env.disk(), &self.place.path(&name), bytes) {
            Ok(file) => _ = self.outcome.written.insert(name, file),
            Err(error) if is_out_of_resources(&error) => self.outcome.without_room.push(name),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn write_topic_id(&mut self) -> io::Result<()> {
        let text = partition_metadata::render(self.known.topic_id);
        self.write_from(FileName::topic_id(), 0, text.as_bytes())
    }

    /// Afterwards the file has `bytes`, of which it had the first `kept_bytes` before.
    fn write_from(&mut self, name: FileName, kept_bytes: usize, bytes: &[u8]) -> io::Result<()> {
        let file = self.place.env.disk().open(&self.place.path(&name), Open::OrCreate)?;
        file.set_len(kept_bytes as u64)?;
        if kept_bytes < bytes.len() {
            file.write_at(kept_bytes as u64, &[IoSlice::new(&bytes[kept_bytes..])])?;
        }

        self.outcome.written.insert(name, file);
        Ok(())
    }

    async fn sync(&self, files: &[FileName]) -> io::Result<()> {
        for name in files {
            let file = match self.outcome.written.get(name) {
                Some(file) => file.clone(),
                None if self.outcome.without_room.contains(name) => continue,
                None => self.place.open(name)?,
            };

            // After a failure the cache has bytes that the disk lacks. The next start would find the
            // file right, and its own sync would succeed without writing them.
            file.sync().await.inspect_err(|_| _ = file.drop_cache())?;
        }
        Ok(())
    }
}
