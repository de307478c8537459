//! Every order in which a coordinator and one partition can learn of a producer's transactions: records that wait
//! for permission, are late or come twice, timeouts, markers and their retries, and a producer that takes over.
//!
//! No transaction stays open in the partition when its coordinator has forgotten it. With an epoch for each
//! transaction, each record also ends as its producer decided.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::Hash;
use std::time::Duration;

use ottla_base::types::{Instant, LeaderEpoch, Offset, ProducerIdAndEpoch, VerificationGuard};
use ottla_coordinator::runtime::{
    InTransaction, Journal, Moment, Record, RequestId, Shard, WriteError,
};
use ottla_coordinator::transaction::end::EndTransaction;
use ottla_coordinator::transaction::init::InitProducer;
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord, Producer};
use ottla_storage::log::producer_state::{AppendOrigin, ProducerCheck, ProducerStates};
use ottla_storage::log::txn_index;
use ottla_storage::log::txn_marker::TxnMarker;
use ottla_storage::partition::produce::{Acks, AppendTerms};
use ottla_storage::partition::verification::Verifications;

use super::*;

const EPOCH: LeaderEpoch = LeaderEpoch(0);
const SITUATIONS_MAX: usize = 300_000;
/// How many transactions each producer wants to finish.
const TRANSACTIONS: [u8; 2] = [2, 1];

/// A transaction as its producer counts it.
type Number = (usize, u8);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum What {
    Init,
    /// By the rules before version 2.
    Add,
    Produce,
    End,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Message {
    of: Number,
    what: What,
    producer: ProducerIdAndEpoch,
}

/// Records that wait for the coordinator, or have its permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Waiting {
    message: Message,
    guard: VerificationGuard,
    is_allowed: bool,
}

#[derive(Clone, Copy)]
struct Rules {
    version: i16,
    /// The marker takes back the permission to begin a transaction.
    takes_back: bool,
}

#[derive(Clone)]
struct Log(i64);

impl Journal for Log {
    fn append(
        &mut self,
        records: Vec<Record>,
        _: Option<InTransaction>,
    ) -> Result<Offset, WriteError> {
        self.0 += records.len() as i64;
        Ok(Offset(self.0))
    }

    fn append_marker(&mut self, _: &TxnMarker) -> Result<Offset, WriteError> {
        unreachable!("no offsets are committed here")
    }
}

#[derive(Clone)]
struct Step {
    rules: Rules,
    shard: Shard<Transactions>,
    coordinators_log: Log,
    producers: ProducerStates,
    verifications: Verifications,
    end: i64,
    /// What each producer has to be answered before it goes on.
    asks: [Option<Message>; 2],
    /// Requests that may still arrive, and how often.
    sent: BTreeMap<Message, u8>,
    waiting: Vec<Waiting>,
    /// The transaction that the coordinator has open.
    open: Option<Number>,
    aborted: BTreeMap<Number, bool>,
    /// Whose records are in the open transaction of the partition.
    records: BTreeSet<Number>,
    /// Markers of the decided transaction.
    markers: u8,
}

fn id() -> Text {
    Text::from("id")
}

fn partitions() -> TopicPartitions {
    TopicPartitions::from([(Text::from("t"), BTreeSet::from([0]))])
}

/// The first transaction of a producer is committed, the second one aborted.
fn aborts((_, number): Number) -> bool {
    number == 1
}

impl Step {
    fn first(rules: Rules) -> Step {
        let config = TransactionConfig {
            id_expiration_ms: i64::MAX,
            expiration_interval_ms: 1 << 40,
            timeout_interval_ms: 1 << 40,
            wait_for_end_ms: 0,
        };
        let (mut shard, mut log) = (Shard::new(Transactions::default(), config), Log(0));
        shard.on_loaded(Offset(0), Step::moment(0), &mut log);
        let mut first = Step {
            rules,
            shard,
            coordinators_log: log,
            producers: ProducerStates::default(),
            verifications: Verifications::default(),
            end: 0,
            asks: [None; 2],
            sent: BTreeMap::new(),
            waiting: Vec::new(),
            open: None,
            aborted: BTreeMap::new(),
            records: BTreeSet::new(),
            markers: 0,
        };
        let producer = ProducerIdAndEpoch::default();
        (0..2)
            .for_each(|client| first.ask(Message { of: (client, 0), what: What::Init, producer }));
        first
    }

    fn moment(now_ms: u64) -> Moment {
        Moment { now: Instant(Duration::from_millis(now_ms)), wall_ms: now_ms as i64 }
    }

    fn ask(&mut self, message: Message) {
        // The records of one producer may come twice. More would only take longer.
        let times = if message.what == What::Produce && message.of.0 == 0 { 2 } else { 1 };
        self.sent.insert(message, times);
        self.asks[message.of.0] = Some(message);
    }

    fn decide<T>(
        &mut self,
        now_ms: u64,
        event: impl FnOnce(&mut Transactions, &mut TransactionContext<'_>) -> T,
    ) -> T {
        let version = self.rules.version;
        let decided = self.shard.on_event(
            Step::moment(now_ms),
            &mut self.coordinators_log,
            |machine, ctx| {
                machine.set_version(version);
                event(machine, ctx)
            },
        );
        decided.output
    }

    fn described(&self) -> (String, ProducerIdAndEpoch) {
        let known = self.shard.machine().describe(&id());
        let producer =
            ProducerIdAndEpoch { id: ProducerId(known.producer_id), epoch: known.producer_epoch };
        (known.transaction_state.to_string(), producer)
    }

    fn is_open(&self) -> bool {
        self.described().0 == "Ongoing"
    }

    /// Without what only grows.
    fn key(&self) -> impl Eq + Hash + use<> {
        let known = self.producers.get(ProducerId(1)).map(|it| {
            let last = it.last().map(|last| last.last_sequence);
            (it.epoch(), last, it.current_txn_first_offset().is_some())
        });
        let (asks, sent, waiting) = (self.asks, self.sent.clone(), self.waiting.clone());
        let decided = (self.open, self.aborted.clone(), self.records.clone(), self.markers);
        (self.described(), known, asks, sent, waiting, decided)
    }

    fn next(&self) -> Result<Vec<Step>, String> {
        let mut next = Vec::new();
        for (&message, &times) in self.sent.iter().filter(|(_, times)| **times > 0) {
            let mut delivered = self.clone();
            delivered.sent.insert(message, times - 1);
            if delivered.deliver(message)? {
                next.push(delivered);
            }
        }
        for at in 0..self.waiting.len() {
            let mut moved = self.clone();
            if moved.go_on(at)? {
                next.push(moved);
            }
        }
        for message in self.asks.into_iter().flatten() {
            if message.what == What::Produce && aborts(message.of) {
                let mut impatient = self.clone();
                impatient.ask(Message { what: What::End, ..message });
                next.push(impatient);
            }
        }
        if self.is_open() {
            let mut late = self.clone();
            late.decide(10, |machine, ctx| machine.on_timeout(&id(), None, ctx)).unwrap();
            late.on_decided(true);
            next.push(late);
        }
        if self.shard.machine().ending("id").is_some() {
            if self.markers < 2 {
                let mut marked = self.clone();
                marked.mark()?;
                next.push(marked);
            }
            if self.markers > 0 {
                let mut ended = self.clone();
                let (_, producer) = ended.described();
                ended.decide(0, |machine, ctx| machine.on_ended(&id(), producer, ctx)).unwrap();
                ended.markers = 0;
                next.push(ended);
            }
        } else if !self.is_open() && self.waiting.is_empty() && !self.records.is_empty() {
            return Err(format!("{:?} hang", self.records));
        }
        Ok(next)
    }

    /// False: nothing came of it, and it may come again.
    fn deliver(&mut self, message: Message) -> Result<bool, String> {
        let Message { of, what, producer } = message;
        let was_open = self.is_open();
        let answer = match what {
            What::Init => {
                let requested =
                    InitProducer { id: id(), timeout_ms: 5, expected: None, first_epoch: 0 };
                self.decide(0, |machine, ctx| machine.on_init(&requested, Some(ProducerId(1)), ctx))
            }
            What::Add => self.add(message).map(|()| producer).map_err(Refusal::Code),
            What::End => {
                let (version, aborts) = (self.rules.version, aborts(of));
                let requested = EndTransaction { id: id(), producer, aborts, version };
                self.decide(0, |machine, ctx| machine.on_end(&requested, None, ctx))
            }
            What::Produce if self.producers.is_in_transaction(producer) => {
                self.append(message, None)?;
                return Ok(true);
            }
            What::Produce => {
                let sequence = if self.rules.version == 2 { 0 } else { i32::from(of.1) };
                let guard = self.verifications.begin(EPOCH, producer, sequence);
                self.waiting.push(Waiting { message, guard, is_allowed: false });
                self.waiting.sort();
                return Ok(true);
            }
        };
        if was_open && !self.is_open() {
            self.on_decided(what == What::Init || aborts(of));
        }
        match answer {
            // The next attempt is the same request.
            Err(Refusal::Code(ErrorCode::ConcurrentTransactions)) => {
                self.sent.insert(message, 1);
                return Ok(was_open && !self.is_open());
            }
            Err(_) => self.give_up(message),
            Ok(told) => self.answer(message, told),
        }
        Ok(true)
    }

    fn add(&mut self, message: Message) -> Result<(), ErrorCode> {
        let (version, was_open) = (self.rules.version, self.is_open());
        let Message { of, producer, .. } = message;
        let requested = AddPartitions { id: id(), producer, partitions: partitions(), version };
        let log = &mut self.coordinators_log;
        let mut decided = self.shard.on_event(Step::moment(0), log, |machine, ctx| {
            machine.set_version(version);
            machine.on_add_partitions(requested, RequestId(0), ctx);
        });
        if !was_open && self.is_open() {
            self.open = Some(of);
        }
        decided.responses.remove(0).1
    }

    /// Records that wait are allowed, refused or appended.
    fn go_on(&mut self, at: usize) -> Result<bool, String> {
        let Waiting { message, guard, is_allowed } = self.waiting[at];
        if is_allowed {
            self.waiting.remove(at);
            self.append(message, Some(guard))?;
            self.verifications.end(message.producer.id, guard);
            return Ok(true);
        }
        let (version, producer) = (self.rules.version, message.producer);
        let joined = match Join::by(version) {
            Join::Add => self.add(message),
            Join::Verify => {
                let requested =
                    AddPartitions { id: id(), producer, partitions: partitions(), version };
                let missing = self.shard.machine().missing_partitions(&requested);
                missing.and_then(|missing| match missing.is_empty() {
                    true => Ok(()),
                    false => Err(ErrorCode::TransactionAbortable),
                })
            }
        };
        match joined {
            Err(ErrorCode::ConcurrentTransactions) => return Ok(false),
            Ok(()) => self.waiting[at].is_allowed = true,
            Err(_) => {
                self.waiting.remove(at);
                self.verifications.end(producer.id, guard);
                self.give_up(message);
            }
        }
        Ok(true)
    }

    fn batch(&self, message: Message) -> Batch {
        let ProducerIdAndEpoch { id, epoch } = message.producer;
        let base_sequence = if self.rules.version == 2 { 0 } else { i32::from(message.of.1) };
        let mut batch = BatchBuilder::new(BatchOptions {
            base_offset: Offset(self.end),
            producer: Some(Producer { id, epoch, base_sequence }),
            transactional: true,
            ..BatchOptions::default()
        });
        batch.push(NewRecord::default());
        batch.build_batch()
    }

    fn append(&mut self, message: Message, guard: Option<VerificationGuard>) -> Result<(), String> {
        let batch = self.batch(message);
        let terms = AppendTerms {
            epoch: EPOCH,
            acks: Acks::All,
            origin: AppendOrigin::Client,
            guard,
            restarts_sequences: false,
        };
        let checked = self.verifications.check(EPOCH, &self.producers, &batch, &terms);
        let checked = checked.is_ok().then(|| self.producers.check(&batch, AppendOrigin::Client));
        match checked {
            Some(Ok(ProducerCheck::Append)) => {
                self.producers.on_data_batch(&batch);
                self.end += 1;
                self.records.insert(message.of);
                self.answer(message, message.producer);
            }
            Some(Ok(ProducerCheck::Duplicate(_))) => self.answer(message, message.producer),
            _ => self.give_up(message),
        }
        Ok(())
    }

    fn mark(&mut self) -> Result<(), String> {
        let ending = self.shard.machine().ending("id").expect("it was seen");
        let marker = TxnMarker {
            producer: ending.producer,
            aborts: ending.aborts,
            coordinator_epoch: 0,
            raises_epoch: ending.raises_epoch,
            decided_ms: None,
        };
        self.markers += 1;
        if self.rules.takes_back {
            self.verifications.on_marker(&marker);
        }
        if marker.raises_epoch && self.producers.check_raises_epoch(marker.producer).is_err() {
            return Ok(());
        }
        let batch = marker.to_batch(0).at_offset(Offset(self.end), EPOCH);
        let known = txn_index::marker(&marker.to_batch(0)).expect("it is one");
        self.producers.on_marker(&batch, known);
        self.end += 1;
        for of in std::mem::take(&mut self.records) {
            if self.rules.version == 2 && self.aborted.get(&of) != Some(&ending.aborts) {
                let aborted = self.aborted.get(&of);
                return Err(format!("{of:?} ends by {marker:?}, and aborted: {aborted:?}"));
            }
        }
        Ok(())
    }

    fn on_decided(&mut self, aborts: bool) {
        if let Some(open) = self.open.take() {
            self.aborted.insert(open, aborts);
        }
    }

    fn give_up(&mut self, message: Message) {
        if self.asks[message.of.0] == Some(message) {
            self.asks[message.of.0] = None;
        }
    }

    /// The producer goes on, if it still waits for that.
    fn answer(&mut self, message: Message, told: ProducerIdAndEpoch) {
        let (client, number) = message.of;
        if self.asks[client] != Some(message) {
            return;
        }
        let begins = if self.rules.version == 2 { What::Produce } else { What::Add };
        let (number, what) = match message.what {
            What::Init => (number, begins),
            What::Add => (number, What::Produce),
            What::Produce => (number, What::End),
            What::End if number + 1 < TRANSACTIONS[client] => (number + 1, begins),
            What::End => {
                self.asks[client] = None;
                return;
            }
        };
        self.ask(Message { of: (client, number), what, producer: told });
    }
}

/// The number of different situations, or what went wrong in one.
fn search(rules: Rules) -> Result<usize, String> {
    let (mut seen, mut left) = (HashSet::new(), vec![Step::first(rules)]);
    while let Some(step) = left.pop() {
        for next in step.next()? {
            if seen.insert(next.key()) {
                assert!(seen.len() < SITUATIONS_MAX, "this search does not end");
                left.push(next);
            }
        }
    }
    Ok(seen.len())
}

#[test]
fn no_record_outlives_its_transaction() {
    for version in [1, 2] {
        let situations = search(Rules { version, takes_back: true }).unwrap();
        assert!(situations > 1000, "only {situations}");
    }
}

#[test]
fn a_permission_that_outlives_its_transaction_leaves_records_that_hang() {
    let found = search(Rules { version: 1, takes_back: false }).unwrap_err();
    assert!(found.contains("hang"), "{found}");
}
