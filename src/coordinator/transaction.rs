//! The transactions of one partition of `__transaction_state`. Pure, with its submodules.
//!
//! A producer has a transactional id, and one transaction at a time:
//!
//!   Empty -> Ongoing -> PrepareCommit or PrepareAbort -> CompleteCommit or CompleteAbort -> Ongoing
//!
//! Once a Prepare record is committed, the decision about the transaction is final. Then each of its
//! partitions needs a marker. The broker writes the markers (`take_work`), and reports when all are written
//! (`on_ended`). The next coordinator finds the decision in the log, and has the markers written again.
//!
//! `state` has the states of a transaction; `init`, `partitions` and `end` handle the requests of
//! producers, `admin` those of operators; `record` has the format in the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{Instant, Offset, ProducerIdAndEpoch};
use ottla_metadata::image::MetadataImage;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::wire::Text;

use self::partitions::AddPartitions;
use self::state::{Transaction, TransactionState};
use crate::memory::Growth;
use crate::runtime::{Alarm, Context, Record, ReplayError, RequestId, StateMachine, WriteError};

pub mod admin;
pub mod end;
pub mod init;
pub mod partitions;
pub mod record;
pub mod state;
#[cfg(test)]
mod tests;

/// The topic that keeps transactions.
pub const TOPIC: &str = "__transaction_state";

pub type TransactionContext<'a> = Context<'a, Transactions>;
pub type TopicPartitions = BTreeMap<Text, BTreeSet<i32>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionConfig {
    /// A transactional id is deleted when it was not used for this time.
    pub id_expiration_ms: i64,
    pub expiration_interval_ms: u64,
    /// The interval of the check for transactions that take too long.
    pub timeout_interval_ms: u64,
    /// How long a request for the next transaction waits for the end of the last one.
    pub wait_for_end_ms: u64,
}

#[derive(Clone, Debug, Default)]
pub struct Transactions {
    by_id: BTreeMap<Text, Transaction>,
    work: BTreeSet<Work>,
    /// Requests that wait because the previous transaction of the same id has not ended yet.
    waiting: BTreeMap<Text, Waiting>,
    /// `transaction.version` of the cluster.
    version: i16,
    /// Open transactions by their start, and when this coordinator first noticed them. The wall clock may
    /// go back, and then it says for a long time that a transaction has just begun.
    open_since: BTreeMap<Text, (i64, Instant)>,
    /// Lower ids are from before a restore, which may have dropped acknowledged records of their transactions.
    producer_id_min: i64,
}

#[derive(Clone, Debug, Default)]
struct Waiting {
    requests: Vec<(RequestId, AddPartitions)>,
    deadline: Alarm,
}

/// Work that the broker has to do.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    /// Write the markers of a decided transaction, then call `on_ended`.
    End(Text),
    /// Call `on_timeout`, with a new producer id if it needs one.
    Abort(Text),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TransactionTimer {
    Timeouts,
    Expiration,
    /// The requests that wait for the end of a transaction must get a response now.
    WaitForEnd(Text),
}

/// Why a request fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    Code(ErrorCode),
    /// The request must be repeated with a new producer id.
    NeedsProducerId,
}

impl From<ErrorCode> for Refusal {
    fn from(code: ErrorCode) -> Refusal {
        Refusal::Code(code)
    }
}

impl From<WriteError> for Refusal {
    fn from(error: WriteError) -> Refusal {
        Refusal::Code(error.code())
    }
}

impl StateMachine for Transactions {
    type Response = Result<(), ErrorCode>;
    type Timer = TransactionTimer;
    type Config = TransactionConfig;

    fn replay(&mut self, _at: Offset, record: Record) -> Result<(), ReplayError> {
        let (id, transaction) = record::decode(record)?;
        match transaction {
            Some(transaction) => drop(self.by_id.insert(id.detach(), transaction)),
            None => drop(self.by_id.remove(&id)),
        }
        Ok(())
    }

    fn on_metadata(&mut self, image: &Arc<MetadataImage>) {
        self.producer_id_min = image.restore_producer_id_min();
    }

    fn on_loaded(&mut self, ctx: &mut TransactionContext<'_>) {
        let decided = self.by_id.iter().filter(|(_, it)| it.state.is_prepared());
        self.work.extend(decided.map(|(id, _)| Work::End(id.clone())));

        let orphaned = self.by_id.iter().filter(|(_, known)| self.was_open_at_restore(known));
        let aborts: Vec<Work> = orphaned.map(|(id, _)| Work::Abort(id.clone())).collect();
        self.work.extend(aborts);

        let TransactionConfig { timeout_interval_ms, expiration_interval_ms, .. } = ctx.config;
        ctx.schedule(ctx.after_ms(timeout_interval_ms), TransactionTimer::Timeouts);
        ctx.schedule(ctx.after_ms(expiration_interval_ms), TransactionTimer::Expiration);
    }

    fn on_timer(&mut self, timer: TransactionTimer, ctx: &mut TransactionContext<'_>) {
        match timer {
            TransactionTimer::Timeouts => {
                self.notice_open(ctx.now);
                let late = self.by_id.iter().filter(|(id, it)| self.is_late(id, it, ctx));
                let late: Vec<Work> = late.map(|(id, _)| Work::Abort(id.clone())).collect();
                self.work.extend(late);
                let next = ctx.after_ms(ctx.config.timeout_interval_ms);
                ctx.schedule(next, TransactionTimer::Timeouts);
            }
            TransactionTimer::Expiration => {
                self.expire(ctx);
                let next = ctx.after_ms(ctx.config.expiration_interval_ms);
                ctx.schedule(next, TransactionTimer::Expiration);
            }
            TransactionTimer::WaitForEnd(id) => {
                for (request, _) in self.waiting.remove(&id).unwrap_or_default().requests {
                    ctx.respond(request, Err(ErrorCode::ConcurrentTransactions));
                }
            }
        }
    }

    fn size_bytes(&self) -> usize {
        self.by_id.iter().map(|(id, transaction)| transaction.size_bytes(id)).sum()
    }

    fn has_work(&self) -> bool {
        !self.work.is_empty()
    }
}

impl Transactions {
    /// The level of `transaction.version` decides how records are written, and whether the end of a
    /// transaction that no client asked for raises the epoch.
    pub fn set_version(&mut self, version: i16) {
        self.version = version;
    }

    fn notice_open(&mut self, now: Instant) {
        let before = std::mem::take(&mut self.open_since);
        let open = self.by_id.iter().filter(|(_, it)| it.state == TransactionState::Ongoing);
        let noticed = open.map(|(id, it)| {
            let known = before.get(id).filter(|(started_ms, _)| *started_ms == it.started_ms);
            (id.clone(), known.copied().unwrap_or((it.started_ms, now)))
        });
        self.open_since = noticed.cold_collect();
    }

    /// Whether a transaction takes too long, by either clock.
    fn is_late(&self, id: &str, open: &Transaction, ctx: &TransactionContext<'_>) -> bool {
        let timeout = Duration::from_millis(open.timeout_ms.max(0) as u64);
        let noticed = self.open_since.get(id).filter(|(started_ms, _)| {
            open.state == TransactionState::Ongoing && *started_ms == open.started_ms
        });
        self.was_open_at_restore(open)
            || open.is_late(ctx.wall_ms)
            || noticed.is_some_and(|(_, at)| ctx.now.since(*at) > timeout)
    }

    fn predates_restore(&self, producer: ProducerIdAndEpoch) -> bool {
        (0..self.producer_id_min).contains(&producer.id.0)
    }

    fn was_open_at_restore(&self, known: &Transaction) -> bool {
        known.state == TransactionState::Ongoing && self.predates_restore(known.producer)
    }

    /// A higher epoch would not fence such a producer: it may have any epoch from after the restore point.
    fn check_restore(&self, producer: ProducerIdAndEpoch) -> Result<(), ErrorCode> {
        if self.predates_restore(producer) { Err(ErrorCode::ProducerFenced) } else { Ok(()) }
    }

    pub fn take_work(&mut self) -> BTreeSet<Work> {
        std::mem::take(&mut self.work)
    }

    /// Appends the new state of a transaction to the log, then changes it in memory.
    fn store(
        &mut self,
        id: &Text,
        next: Transaction,
        ctx: &mut TransactionContext<'_>,
    ) -> Result<(), WriteError> {
        let before = self.by_id.get(id);
        let bytes = next.size_bytes(id).saturating_sub(before.map_or(0, |it| it.size_bytes(id)));
        ctx.reserve(Growth { bytes, is_new: before.is_none() })?;
        let before = before.map(|before| before.state);
        assert!(next.state.follows(before), "{id}: {:?} after {before:?}", next.state);
        ctx.append(vec![record::transaction(id, &next, self.version)?])?;
        if next.state.is_prepared() {
            self.work.insert(Work::End(id.detach()));
        }
        match self.by_id.get_mut(id) {
            Some(known) => *known = next,
            None => drop(self.by_id.insert(id.detach(), next)),
        }
        Ok(())
    }

    /// Deletes the ids that were not used for long. The next check finds those that the log refuses now.
    fn expire(&mut self, ctx: &mut TransactionContext<'_>) {
        let before_ms = ctx.wall_ms.saturating_sub(ctx.config.id_expiration_ms);
        let unused = self.by_id.iter().filter(|(_, it)| it.is_unused_since(before_ms));
        let deletions = unused.map(|(id, _)| {
            (id.clone(), record::deletion(id).expect("the same key was written before"))
        });
        let (ids, records): (Vec<Text>, Vec<Record>) = deletions.unzip();
        let mut next = 0;
        while next < ids.len() {
            let appended = ctx.append_all(&records[next..]);
            let deleted = appended.map_or_else(|(count, _)| count, |()| ids.len() - next);
            ids[next..][..deleted].iter().for_each(|id| drop(self.by_id.remove(id)));
            if !matches!(appended, Err((_, WriteError::TooLarge))) {
                return;
            }
            // An id that is longer than a batch may be does not keep the others.
            next += deleted + 1;
        }
    }
}
