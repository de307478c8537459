//! One round of the loop: the small appends of the queued logs become one frame of the journal.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ottla_base::env::clock::Clock;
use ottla_base::env::erased::disk::DynFile;
use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::Bound;
use ottla_base::types::{Offset, TopicIdPartition};

use super::gathering::Flushed;
use super::{FLUSHING, Flushable, Shared, WRITE_BACK};
use crate::directory::batch_sync::sync_batch;
use crate::directory::journal::file::JournalFile;
use crate::directory::journal::frame::{Append, FrameBuilder};
use crate::log::flush_batch::FlushBatch;
use crate::log::small_appends::{SmallFlush, Unflushed};
use crate::log::write_error::WriteError;

type Voids = BTreeSet<TopicIdPartition>;

/// The buffers are empty between two rounds, and keep their memory.
pub(super) struct SmallFlushes<'a> {
    shared: &'a Arc<Shared>,
    taken: Vec<Arc<dyn Flushable>>,
    frame: FrameBuilder,
    covered: Vec<CoveredLog>,
    /// The active segments of `covered`.
    segments: FlushBatch<DynFile>,
}

struct CoveredLog {
    log: Arc<dyn Flushable>,
    end: Offset,
}

impl<'a> SmallFlushes<'a> {
    pub fn new(shared: &'a Arc<Shared>) -> SmallFlushes<'a> {
        SmallFlushes {
            shared,
            taken: Vec::new(),
            frame: FrameBuilder::default(),
            covered: Vec::new(),
            segments: FlushBatch::default(),
        }
    }

    /// `None` if no log went to the journal.
    pub async fn flush_queued(&mut self) -> Option<Flushed> {
        let shared = self.shared;
        let mut locked = shared.journal.lock().await;
        let journal = locked.as_mut().filter(|_| shared.queue().journaled.has_room());

        // Without room the voids are dropped, because both files of a full journal are recycled.
        let voids = std::mem::take(&mut shared.queue().voids);
        let begun = shared.env.clock().now();
        let covered = shared.requests.swap(0, Ordering::SeqCst);
        self.take_queued(journal.is_some(), &voids);

        if let Some(journal) = journal
            && !(voids.is_empty() && self.covered.is_empty())
            && let Err(error) = self.write(journal, &voids).await
        {
            shared.go_offline(error);
        }

        // The responses bring new requests, which this flush has not missed.
        let missed = shared.requests.load(Ordering::SeqCst);
        let flushed = Flushed { covered, missed, begun, ended: shared.env.clock().now() };
        let has_journaled = !self.covered.is_empty();

        self.frame.clear();
        self.segments.clear();
        for CoveredLog { log, end } in self.covered.drain(..) {
            shared.finish(log, Some(end), FLUSHING);
        }
        has_journaled.then_some(flushed)
    }

    /// Sends each queued log its way, until the frame is full.
    fn take_queued(&mut self, has_room: bool, voids: &Voids) {
        let shared = self.shared;
        let mut taken = std::mem::take(&mut self.taken);
        taken.append(&mut shared.queue().queued);

        let mut logs = taken.drain(..);
        for log in logs.by_ref() {
            let flags = log.flush_flags();
            flags.begin_flush();

            let is_admitted = |id| {
                let queue = shared.queue();
                let is_leaving = voids.contains(&id) || queue.leaving.contains_key(&id);
                !is_leaving && queue.journaled.admits(id, queue.journaled_logs_max)
            };
            let may_use_journal =
                has_room && !flags.has(WRITE_BACK) && log.journal_id().is_none_or(is_admitted);
            match if may_use_journal { log.begin_small_flush() } else { Unflushed::InPlace } {
                Unflushed::Nothing => shared.finish(log, None, FLUSHING),
                Unflushed::InPlace => shared.flush_in_place(log),
                Unflushed::Small(flush) => self.add(log, flush),
            }
            if shared.env.reaches(Bound::JournalFrameBytes, self.frame.size_bytes()) {
                break;
            }
        }

        shared.queue().queued.splice(..0, logs);
        self.taken = taken;
    }

    fn add(&mut self, log: Arc<dyn Flushable>, flush: SmallFlush<DynFile>) {
        let SmallFlush { dir, segment, file, copy, end } = flush;
        let id = log.journal_id().expect("only a partition has small flushes");
        let name = dir.file_name().and_then(|name| name.to_str());

        self.frame.push_append(&Append {
            log: id,
            name: name.expect("the directory of a log is named after its partition"),
            segment,
            position: copy.position,
            follows: copy.follows,
            batches: &copy.bytes,
        });
        self.shared.queue().journaled.on_append(id, &log);
        self.segments.add_file(file);
        self.covered.push(CoveredLog { log, end });
    }

    /// Makes the covered logs durable.
    async fn write(&mut self, journal: &mut JournalFile, voids: &Voids) -> io::Result<()> {
        let shared = self.shared;
        voids.iter().for_each(|void| self.frame.push_void(*void));

        match shared.timed_flush(journal.append(&mut self.frame)).await {
            Ok(()) => {
                self.on_written(journal.used_bytes(), voids);
                Ok(())
            }
            // The segments have found room for these records.
            Err(WriteError::DiskFull(_)) => {
                self.on_written(usize::MAX, &Voids::new());

                let flags: Vec<_> =
                    self.covered.iter().map(|each| each.log.flush_flags()).collect();
                let sync = sync_batch(&shared.env, &shared.directory, &self.segments);
                shared.sync_alone(&flags, shared.timed_flush(sync)).await;
                Ok(())
            }
            Err(WriteError::Failed(error)) => Err(journal.named(error)),
        }
    }

    fn on_written(&self, used_bytes: usize, voids: &Voids) {
        let env = &self.shared.env;
        env.note_amount(Bound::JournalFileBytes, used_bytes);

        let journaled = &mut self.shared.queue().journaled;
        let switch_at = journaled.switch_at();
        journaled.on_written(used_bytes, env.clock().now());
        voids.iter().for_each(|void| journaled.on_void(*void));

        if journaled.switch_at() != switch_at || !voids.is_empty() {
            self.shared.changed.notify_waiters();
        }
    }
}
