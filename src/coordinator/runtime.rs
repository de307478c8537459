//! One partition of a coordinator: its state machine, its timers, and the end of its records.
//!
//! Pure: the time comes in with each event, responses go out. A decision appends its records before it
//! changes the state, so nothing has to be undone when the append fails. Appended records are not committed
//! yet, so a response must wait until everything below `end` is committed. When another broker becomes the
//! leader, the whole shard is dropped, and the new leader replays the log.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::limits::bound::Bound;
use ottla_base::types::{Instant, Offset, ProducerId, ProducerIdAndEpoch, VerificationGuard};
use ottla_metadata::image::MetadataImage;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::wire::reader::Reader;
use ottla_protocol::wire::{EncodeError, Text};
use ottla_storage::log::txn_marker::TxnMarker;

use crate::memory::Growth;
use crate::notice::Notice;

/// A record in a coordinator's partition. The last value of a key is valid. A record without a value
/// deletes the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub key: Bytes,
    pub value: Option<Bytes>,
}

impl Record {
    /// The group or the transactional id. Each key has it after its version.
    fn owner(&self) -> Option<Text> {
        let mut key = Reader::new(self.key.clone());
        key.get::<i16>("record version").ok()?;
        key.get("name").ok()
    }

    fn size_bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// Records that the log did not take. The driver reports them, also if the decision went on without them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedAppend {
    pub error: WriteError,
    /// The group or transactional id of the first record.
    pub owner: Text,
}

/// The log of the partition, for decisions.
pub trait Journal {
    /// Appends all records as one batch, or none. Returns the new end of the log.
    fn append(
        &mut self,
        records: Vec<Record>,
        transaction: Option<InTransaction>,
    ) -> Result<Offset, WriteError>;
    /// Ends a transaction in this partition. Returns the new end of the log.
    fn append_marker(&mut self, marker: &TxnMarker) -> Result<Offset, WriteError>;
    /// How many of these bytes one batch takes, if they need not be atomic.
    fn batch_bytes(&self, wanted: usize) -> usize {
        wanted.min(Bound::CoordinatorBatchBytes.in_production())
    }
    /// Whether the state may grow by so much.
    fn reserve(&mut self, _growth: Growth) -> bool {
        true
    }
    /// Everything below it is committed.
    fn high_watermark(&self) -> Offset {
        Offset(i64::MAX)
    }
    /// For the operator's log.
    fn report(&mut self, _notice: Notice<'_>) {}
}

/// The transaction of some records. They become valid when its marker commits them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InTransaction {
    pub producer: ProducerIdAndEpoch,
    /// `None`: the transaction has begun in this partition.
    pub guard: Option<VerificationGuard>,
}

/// Why records are not in the log, or not committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    #[error("this node does not lead the partition")]
    NotLeader,
    #[error("the partition cannot take records now")]
    Unavailable,
    #[error("the records are too large for one batch")]
    TooLarge,
    #[error("the coordinator has reached coordinator.memory.max.bytes")]
    MemoryFull,
    #[error("the records were not committed in time")]
    TimedOut,
    #[error("a later epoch of the producer has written")]
    ProducerFenced,
    #[error("a later coordinator of the transaction has written")]
    CoordinatorFenced,
    #[error("the transaction has ended")]
    NotInTransaction,
}

impl WriteError {
    /// The error code for the client.
    pub fn code(self) -> ErrorCode {
        match self {
            WriteError::NotLeader => ErrorCode::NotCoordinator,
            WriteError::Unavailable | WriteError::MemoryFull | WriteError::TimedOut => {
                ErrorCode::CoordinatorNotAvailable
            }
            WriteError::TooLarge => ErrorCode::UnknownServerError,
            WriteError::ProducerFenced => ErrorCode::InvalidProducerEpoch,
            WriteError::CoordinatorFenced => ErrorCode::TransactionCoordinatorFenced,
            WriteError::NotInTransaction => ErrorCode::InvalidTxnState,
        }
    }
}

impl From<EncodeError> for WriteError {
    /// Encoding fails only for values that are too long.
    fn from(_: EncodeError) -> WriteError {
        WriteError::TooLarge
    }
}

/// The partition of a coordinator's topic that stores this name. It is chosen by Java's hash of the name.
pub fn partition_of(name: &str, partitions: i32) -> i32 {
    let units = name.encode_utf16();
    let hash = units.fold(0i32, |hash, unit| hash.wrapping_mul(31).wrapping_add(i32::from(unit)));
    // Java has no positive twin of the smallest number, and takes 0.
    hash.checked_abs().unwrap_or(0) % partitions
}

/// Identifies a request that waits for its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// The state machine of one type of coordinator.
pub trait StateMachine: Send + 'static {
    /// The type of responses to requests that had to wait.
    type Response: Send + 'static;
    type Timer: Clone + Ord + Send + 'static;
    /// The options.
    type Config: Copy + Send + Sync + 'static;

    /// Whether some requests are answered without waiting for a commit. Then a shard is loaded even if the end
    /// of its log cannot be committed.
    const HAS_READS_WITHOUT_COMMIT: bool = false;

    /// Applies the next record of the log. After an error the state is unchanged.
    fn replay(&mut self, at: Offset, record: Record) -> Result<(), ReplayError>;
    /// Applies a record that becomes valid when its transaction is committed. Most coordinators have no
    /// such records.
    fn replay_in_transaction(
        &mut self,
        _producer: ProducerId,
        _at: Offset,
        _record: Record,
    ) -> Result<(), ReplayError> {
        Ok(())
    }
    fn on_transaction_end(&mut self, _producer: ProducerId, _aborts: bool) {}
    /// Called when the log is replayed. After this there are requests and timers.
    fn on_loaded(&mut self, ctx: &mut Context<'_, Self>);
    fn on_timer(&mut self, timer: Self::Timer, ctx: &mut Context<'_, Self>);
    /// Topics came, went or grew. Most kinds do not care.
    fn on_metadata(&mut self, _image: &Arc<MetadataImage>) {}
    /// An estimate of the memory that the state takes. It looks at all of it.
    fn size_bytes(&self) -> usize;
    /// Whether it waits for something to be done outside of it.
    fn has_work(&self) -> bool {
        false
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplayError {
    #[error("no record type {0}")]
    UnknownType(i16),
    #[error(transparent)]
    Decode(#[from] ottla_protocol::wire::DecodeError),
}

/// The current time, on both clocks.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    pub now: Instant,
    pub wall_ms: i64,
}

#[derive(Clone)]
pub struct Shard<S: StateMachine> {
    machine: S,
    config: S::Config,
    timers: BTreeSet<(Instant, S::Timer)>,
    /// The end offset of the records that the state depends on.
    end: Offset,
    failed_append: Option<FailedAppend>,
    /// The epoch or generation from which a new group counts on. It is 0 outside a simulation.
    pub(crate) first_group_epoch: i32,
}

/// What a decision may use, in addition to the state.
pub struct Context<'a, S: StateMachine + ?Sized> {
    pub now: Instant,
    pub wall_ms: i64,
    pub config: S::Config,
    pub(crate) first_group_epoch: i32,
    journal: &'a mut dyn Journal,
    end: &'a mut Offset,
    failed_append: &'a mut Option<FailedAppend>,
    timers: &'a mut BTreeSet<(Instant, S::Timer)>,
    responses: Vec<(RequestId, S::Response)>,
}

/// The result of an event.
pub struct Decided<S: StateMachine, T> {
    pub output: T,
    /// Responses to requests that had to wait.
    pub responses: Vec<(RequestId, S::Response)>,
    /// The result and the responses must not be sent before everything below this offset is committed.
    pub end: Offset,
}

impl<S: StateMachine> Shard<S> {
    pub fn new(machine: S, config: S::Config) -> Shard<S> {
        Shard {
            machine,
            config,
            timers: BTreeSet::new(),
            end: Offset(0),
            failed_append: None,
            first_group_epoch: 0,
        }
    }

    pub fn machine(&self) -> &S {
        &self.machine
    }

    /// Applies records of the log. Those of a `transaction` become valid when it is committed.
    pub fn replay(
        &mut self,
        at: Offset,
        record: Record,
        transaction: Option<ProducerId>,
    ) -> Result<(), ReplayError> {
        match transaction {
            Some(producer) => self.machine.replay_in_transaction(producer, at, record),
            None => self.machine.replay(at, record),
        }
    }

    pub fn replay_marker(&mut self, producer: ProducerId, aborts: bool) {
        self.machine.on_transaction_end(producer, aborts);
    }

    /// The log was replayed up to `end`.
    pub fn on_loaded(&mut self, end: Offset, moment: Moment, journal: &mut dyn Journal) {
        assert!(self.timers.is_empty(), "nothing happens before the log is replayed");
        self.end = end;
        let loaded = self.on_event(moment, journal, |machine, ctx| machine.on_loaded(ctx));
        assert!(loaded.responses.is_empty(), "nobody can have asked yet");
    }

    /// Handles one event with `decide`.
    pub fn on_event<T>(
        &mut self,
        moment: Moment,
        journal: &mut dyn Journal,
        decide: impl FnOnce(&mut S, &mut Context<'_, S>) -> T,
    ) -> Decided<S, T> {
        let before = self.end;
        let mut ctx = Context {
            now: moment.now,
            wall_ms: moment.wall_ms,
            config: self.config,
            first_group_epoch: self.first_group_epoch,
            journal,
            end: &mut self.end,
            failed_append: &mut self.failed_append,
            timers: &mut self.timers,
            responses: Vec::new(),
        };
        let output = decide(&mut self.machine, &mut ctx);
        let responses = ctx.responses;
        assert!(self.end >= before, "a log only grows while its leader stays");
        Decided { output, responses, end: self.end }
    }

    /// The last append that has failed since the last call.
    pub fn take_failed_append(&mut self) -> Option<FailedAppend> {
        self.failed_append.take()
    }

    /// The time at which `on_time` has something to do.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Runs the timers that are due, but not the ones that these timers set.
    pub fn on_time(&mut self, moment: Moment, journal: &mut dyn Journal) -> Decided<S, ()> {
        let mut due = Vec::new();
        while self.next_deadline().is_some_and(|at| at <= moment.now) {
            due.extend(self.timers.pop_first());
        }
        self.on_event(moment, journal, |machine, ctx| {
            for (_, timer) in due {
                machine.on_timer(timer, ctx);
            }
        })
    }
}

impl<S: StateMachine> Context<'_, S> {
    /// Appends `records` as one batch, or none. The caller may change the state only after this. Returns
    /// the offset of the first record.
    pub fn append(&mut self, records: Vec<Record>) -> Result<Offset, WriteError> {
        self.append_in(None, records)
    }

    /// As `append`, in a transaction if there is one.
    pub fn append_in(
        &mut self,
        transaction: Option<InTransaction>,
        records: Vec<Record>,
    ) -> Result<Offset, WriteError> {
        assert!(!records.is_empty(), "a batch has a record");
        let (count, first) = (records.len() as i64, records[0].clone());
        let appended = self.journal.append(records, transaction);
        *self.end = appended.inspect_err(|error| self.on_failed(*error, &first))?;
        Ok(Offset(self.end.0 - count))
    }

    /// Appends records that need not be in one batch, in as many batches as `max.message.bytes` requires.
    /// After an error it also returns how many records, from the first one on, are in the log.
    pub fn append_all(&mut self, records: &[Record]) -> Result<(), (usize, WriteError)> {
        let mut appended = 0;
        let mut bytes_max = self.journal.batch_bytes(records.iter().map(Record::size_bytes).sum());
        while let [first, others @ ..] = &records[appended..] {
            let mut bytes = first.size_bytes();
            let fitting = others.iter().take_while(|record| {
                bytes += record.size_bytes();
                bytes <= bytes_max
            });
            let batch = &records[appended..][..1 + fitting.count()];
            match self.journal.append(batch.to_vec(), None) {
                Ok(end) => (*self.end, appended) = (end, appended + batch.len()),
                Err(WriteError::TooLarge) if batch.len() > 1 => {
                    bytes_max = batch.iter().map(Record::size_bytes).sum::<usize>() / 2;
                }
                Err(error) => {
                    self.on_failed(error, first);
                    return Err((appended, error));
                }
            }
        }
        Ok(())
    }

    fn on_failed(&mut self, error: WriteError, first: &Record) {
        let owner = first.owner().unwrap_or_default();
        *self.failed_append = Some(FailedAppend { error, owner });
    }

    pub fn high_watermark(&self) -> Offset {
        self.journal.high_watermark()
    }

    pub fn report(&mut self, notice: Notice<'_>) {
        self.journal.report(notice);
    }

    pub fn log_end(&self) -> Offset {
        *self.end
    }

    pub fn append_marker(&mut self, marker: &TxnMarker) -> Result<(), WriteError> {
        *self.end = self.journal.append_marker(marker)?;
        Ok(())
    }

    /// To be called before a request makes the state larger.
    pub fn reserve(&mut self, growth: Growth) -> Result<(), WriteError> {
        self.journal.reserve(growth).then_some(()).ok_or(WriteError::MemoryFull)
    }

    pub fn after_ms(&self, wait_ms: u64) -> Instant {
        self.now.after(Duration::from_millis(wait_ms))
    }

    pub fn respond(&mut self, request: RequestId, response: S::Response) {
        self.responses.push((request, response));
    }

    pub fn schedule(&mut self, at: Instant, timer: S::Timer) {
        self.timers.insert((at, timer));
    }
}

/// A deadline that moves often, with one timer at most. Moving it later costs nothing: the timer checks the
/// deadline when it fires.
#[derive(Clone, Copy, Debug, Default)]
pub struct Alarm {
    due: Option<Instant>,
    timer: Option<Instant>,
}

impl Alarm {
    pub fn set<S: StateMachine>(&mut self, at: Instant, timer: S::Timer, ctx: &mut Context<'_, S>) {
        self.due = Some(at);
        if self.timer.is_some_and(|set| set <= at) {
            return;
        }
        self.remove_timer(&timer, ctx);
        ctx.timers.insert((at, timer));
        self.timer = Some(at);
    }

    pub fn is_set(&self) -> bool {
        self.due.is_some()
    }

    pub fn clear<S: StateMachine>(&mut self, timer: &S::Timer, ctx: &mut Context<'_, S>) {
        self.due = None;
        self.remove_timer(timer, ctx);
    }

    fn remove_timer<S: StateMachine>(&mut self, timer: &S::Timer, ctx: &mut Context<'_, S>) {
        if let Some(set) = self.timer.take() {
            ctx.timers.remove(&(set, timer.clone()));
        }
    }

    /// To be called when the timer fires. If the deadline has moved, this sets a new timer and returns
    /// false.
    pub fn is_due<S: StateMachine>(&mut self, timer: S::Timer, ctx: &mut Context<'_, S>) -> bool {
        self.timer = None;
        match self.due {
            Some(at) if at > ctx.now => {
                self.set(at, timer, ctx);
                false
            }
            due => {
                self.due = None;
                due.is_some()
            }
        }
    }
}
