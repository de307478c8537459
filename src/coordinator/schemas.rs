//! The state machine of the schema registry, on the leader of `_schemas`. Pure, with its submodules.
//!
//! `request` reads a call, `read` and `change` answer it from the `store`, and `record` is what the log has of that.
//! Parsing and comparing take long, so `examination` does them on a copy, outside the lock.
//!
//! **Invariant.** An id is given out once. A permanent deletion leaves a record of its id, and new ids skip ahead when
//! the log may lack some: after a restore, and after another registry or an operator had the topic.

use std::sync::Arc;

use ottla_base::types::Offset;
use ottla_config::values::schemas::TOPIC;
use ottla_metadata::authorizer::Access;
use ottla_metadata::image::MetadataImage;
use ottla_schema::rest::{Call, Error, Reply, code};
use ottla_security::audit::Change;

use self::examination::Examination;
use self::record::{Entry, Mark};
use self::request::{Request, Route};
use self::store::Store;
use crate::memory::Growth;
use crate::runtime::{Context, Record, ReplayError, StateMachine, WriteError};

pub mod access;
mod change;
pub mod examination;
mod problems;
pub mod read;
pub mod record;
mod registration;
pub mod request;
mod settings;
mod store;
#[cfg(test)]
mod tests;

/// The owner of a topic that the registry has created itself.
pub const FIRST_OWNER: &str = "ottla";

const GAP: i32 = 100_000;
/// Two restores of one point must not give out the same ids either, so ids also skip by the time since 2025.
const GAP_EPOCH_MS: i64 = 1_735_689_600_000;
const GAP_PER_MINUTE: i64 = 100;
/// A wrong clock must leave ids over.
const GAP_END_MAX: i64 = 2_000_000_000;

#[derive(Default)]
pub struct Registry {
    store: Store,
    /// The owner and the restore that the metadata names. Empty for a topic that has always been this cluster's.
    generation: String,
}

/// What a request needs next.
pub enum Step {
    Done(Answer),
    Examine(Examination),
}

pub struct Answer {
    pub json: read::Output,
    pub change: Option<Change>,
}

/// What the metrics show.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub subjects: usize,
    pub versions: usize,
    pub unreadable: u64,
}

type RegistryContext<'a> = Context<'a, Registry>;

impl Registry {
    pub fn begin(
        &mut self,
        request: &Request,
        access: &Access,
        ctx: &mut RegistryContext<'_>,
    ) -> Result<Step, Error> {
        match request {
            Request::Change(change) => self.change(change, access, ctx).map(Step::Done),
            _ => self.inspect(request, access),
        }
    }

    /// For all requests but `Request::Change`.
    pub fn inspect(&self, request: &Request, access: &Access) -> Result<Step, Error> {
        match request {
            Request::Read(read) => read::answer(&self.store, read, access).map(Step::from),
            Request::Submit(submission) => {
                Examination::new(&self.store, submission, access).map(Step::Examine)
            }
            Request::Change(change) => Err(change::refusal_without_log(change, access)),
        }
    }

    /// For a tool that has replayed a copy of the log.
    pub fn read_offline(&self, call: &Call) -> Reply {
        match request::route(call)? {
            Route::Request(Request::Read(read)) => {
                read::answer(&self.store, &read, &Access::ALL)?.render()
            }
            _ => Err(Error::new(code::NOT_PERMITTED, "a copy of the log can only be read")),
        }
    }

    pub fn counts(&self) -> Counts {
        self.store.counts()
    }

    /// Appends the entries as one batch, and applies them as a replay would.
    fn write(&mut self, entries: Vec<Entry>, ctx: &mut RegistryContext<'_>) -> Result<(), Error> {
        let records = Vec::from_iter(entries.iter().map(Entry::to_record));
        // A body within the limits may grow beyond them as a record.
        let is_readable = |record| Entry::parse(ctx.log_end(), record).is_some();
        if !records.iter().all(is_readable) {
            return Err(Error::new(
                code::TOO_LARGE,
                "the metadata or the rules have too many values: send fewer",
            ));
        }

        let bytes = records
            .iter()
            .filter_map(|record| record.value.as_ref())
            .map(|value| store::VERSION_BYTES + value.len());
        // An import also adds versions that are deleted already.
        let is_new_version = |entry: &Entry| matches!(entry, Entry::Schema(place, _) if self.store.version(place).is_none());
        if entries.iter().any(|entry| entry.is_growth() || is_new_version(entry)) {
            ctx.reserve(Growth { bytes: bytes.sum(), is_new: false }).map_err(not_stored)?;
        }

        ctx.append(records).map_err(not_stored)?;
        entries.into_iter().for_each(|entry| self.store.apply(entry));
        Ok(())
    }

    /// The mark that must be written before the next id, if the log may lack earlier ones.
    fn due_mark(&self, wall_ms: i64) -> Option<Mark> {
        let marked = self.store.mark.as_ref().map_or("", |mark| &mark.generation);
        let is_whole = marked == self.generation();
        if is_whole {
            return None;
        }
        Some(self.mark_beyond_all(wall_ms))
    }

    fn mark_beyond_all(&self, wall_ms: i64) -> Mark {
        let minutes = wall_ms.saturating_sub(GAP_EPOCH_MS) / 60_000;
        let by_time = (minutes * GAP_PER_MINUTE).clamp(0, GAP_END_MAX) as i32;
        let max_id = self.store.max_id().saturating_add(GAP).max(by_time);
        Mark { max_id, generation: self.generation() }
    }

    /// It changes whenever ids may have been lost, also with a record that cannot be read.
    fn generation(&self) -> String {
        match self.store.unreadable {
            0 => self.generation.clone(),
            count => format!("{} unreadable-{count}", self.generation),
        }
    }
}

impl From<read::Output> for Step {
    fn from(json: read::Output) -> Step {
        Step::Done(Answer { json, change: None })
    }
}

fn not_stored(error: WriteError) -> Error {
    match error {
        WriteError::TooLarge => Error::new(
            code::TOO_LARGE,
            format!(
                "the schema is above max.message.bytes of {TOPIC}: split it, and use references"
            ),
        ),
        WriteError::NotLeader => {
            Error::new(code::NO_LEADER, format!("the leader of {TOPIC} has changed: retry"))
        }
        WriteError::Unavailable => Error::new(
            code::STORE_FAILED,
            format!("{TOPIC} takes no records now: see `ottla cluster health`"),
        ),
        error => Error::new(code::STORE_FAILED, error.to_string()),
    }
}

impl StateMachine for Registry {
    type Response = ();
    type Timer = ();
    type Config = ();

    /// A record that cannot be read is counted, so that the others are served.
    fn replay(&mut self, at: Offset, record: Record) -> Result<(), ReplayError> {
        self.store.replay(at, &record);
        Ok(())
    }

    /// Another registry may have deleted only one spelling of a key, and compaction would bring the other back.
    fn on_loaded(&mut self, ctx: &mut RegistryContext<'_>) {
        let tombstones = self.store.stray_tombstones();
        if ctx.append_all(&tombstones).is_ok() {
            tombstones.iter().for_each(|record| self.store.replay(ctx.log_end(), record));
        }
    }

    fn on_timer(&mut self, (): (), _: &mut RegistryContext<'_>) {}

    fn on_metadata(&mut self, image: &Arc<MetadataImage>) {
        let owner = image.registry_owner(TOPIC).filter(|owner| *owner != FIRST_OWNER);
        self.generation = Vec::from_iter(owner.into_iter().chain(image.restore_id())).join(" ");
    }

    fn size_bytes(&self) -> usize {
        self.store.size_bytes()
    }
}
