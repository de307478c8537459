//! The transaction coordinator, the producer states of two partitions, and producers that share one
//! transactional id. Each transaction writes to both partitions, and is committed or aborted.
//!
//! Requests, the questions of the partitions to the coordinator, and markers arrive in any order. What must
//! hold: a request decides only the transaction that it was sent for, each record ends as its transaction
//! was decided, and no record is left in a transaction that nobody will end.
//!
//! Before transaction version 2 all transactions of a producer have one epoch, so an EndTxn that
//! arrives late decides the next one (KAFKA-17754). No broker can prevent that. The search finds it
//! for versions 0 and 1, and shows that no order of events does it under version 2, for two
//! producers, two transactions and one repeated EndTxn, without timeouts or failovers (the test in
//! `explore/transactions.rs`). With the rule taken out it finds it there, too (`cargo sim mutants
//! --only late-end-decides-next`). Simulated producers of the older versions avoid the hole: they
//! take a new epoch after each request whose outcome they do not know.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ottla_base::types::{LeaderEpoch, ProducerId, ProducerIdAndEpoch, VerificationGuard};
use ottla_coordinator::runtime::RequestId;
use ottla_coordinator::transaction::end::EndTransaction;
use ottla_coordinator::transaction::init::InitProducer;
use ottla_coordinator::transaction::partitions::AddPartitions;
use ottla_coordinator::transaction::state::{EPOCH_MAX, EPOCHS_RAISED_SINCE};
use ottla_coordinator::transaction::{
    Refusal, TransactionConfig, TransactionContext, Transactions,
};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::records::build::{self, BatchBuilder, BatchOptions, NewRecord};
use ottla_protocol::wire::Text;
use ottla_sim_invariants::Invariant::{
    self, EndDecidesOwnTransaction, NoDuplicates, TransactionsAtomic, TransactionsEnd,
};
use ottla_storage::log::producer_state::{
    AppendOrigin, EndTxnMarker, ProducerCheck, ProducerStates,
};
use ottla_storage::log::txn_marker::TxnMarker;
use ottla_storage::partition::produce::{Acks, AppendTerms};
use ottla_storage::partition::verification::Verifications;

use super::coordinator::Coordinator;
use super::search::{Fingerprint, World};

scope! {
    pub struct Scope {
        /// The transaction version of the producers and of the cluster.
        pub version: u8,
        pub producers: u8,
        /// Of each producer.
        pub transactions: u8,
        /// Messages that arrive once more.
        pub repeats: u8,
        /// How often a producer aborts while its records are on their way.
        pub aborts: u8,
        pub timeouts: u8,
        /// Of the coordinator, or of the leader of a partition.
        pub failovers: u8,
        /// If not 0, the producer id has only so many epochs left.
        pub epochs: u8,
    }
}

const PARTITIONS: u8 = 2;
const ID: &str = "id";

/// The number of a producer, and how many transactions it has had before.
type Transaction = (u8, u8);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Request {
    of: Transaction,
    kind: Kind,
    producer: ProducerIdAndEpoch,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Init,
    AddPartitions,
    Produce { partition: u8 },
    End { aborts: bool },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Message {
    Request(Request),
    /// A partition asks the coordinator about the records of a request.
    Verify {
        request: Request,
        partition: u8,
        guard: u64,
    },
    Verified {
        request: Request,
        partition: u8,
        guard: u64,
    },
    Marker {
        partition: u8,
        producer: ProducerIdAndEpoch,
        aborts: bool,
        coordinator_epoch: i32,
    },
}

#[derive(Clone, Copy, Debug)]
pub enum Event {
    Arrive(Message),
    /// It arrives, and a copy stays on its way.
    Repeat {
        message: Message,
        response_lost: bool,
    },
    End {
        producer: u8,
        aborts: bool,
    },
    Timeout,
    CoordinatorFails,
    LeaderFails(u8),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Producer {
    WaitsFor(Request),
    /// The last records of a transaction were acknowledged.
    HasWritten(Request),
    Stopped,
}

#[derive(Clone, Debug, Default)]
struct Partition {
    leader_epoch: LeaderEpoch,
    producers: ProducerStates,
    verifications: Verifications,
    /// Transactions with a record here, and whether a marker has followed it.
    records: BTreeMap<Transaction, bool>,
}

#[derive(Clone)]
pub struct Cluster {
    coordinator: Coordinator<Transactions>,
    around: Around,
}

/// All but the coordinator.
#[derive(Clone, Debug, Default)]
struct Around {
    remaining: Scope,
    coordinator_epoch: i32,
    producer_ids: i64,
    producers: Vec<Producer>,
    partitions: [Partition; PARTITIONS as usize],
    network: BTreeSet<Message>,
    /// The markers that this coordinator waits for.
    unacknowledged: BTreeSet<Message>,
    open: Option<Transaction>,
    /// Whether each decided transaction was aborted.
    decided: BTreeMap<Transaction, bool>,
}

type Verdict = Result<(), String>;

/// For a producer: the id and epoch to go on with.
type Response = (Request, Result<ProducerIdAndEpoch, ErrorCode>);

fn ensure(holds: bool, invariant: Invariant, evidence: impl FnOnce() -> String) -> Verdict {
    if holds { Ok(()) } else { Err(format!("{invariant:?}: {}", evidence())) }
}

impl World for Cluster {
    type Event = Event;

    fn events(&self) -> Vec<Event> {
        let Around { remaining, network, producers, open, .. } = &self.around;
        let mut events = vec![];
        // The producers are alike, so the first one may as well be heard first.
        let is_first = self.around.producer_ids == 0;
        for &message in network.iter().take(if is_first { 1 } else { usize::MAX }) {
            events.push(Event::Arrive(message));
            if remaining.repeats > 0
                && matches!(message, Message::Request(_) | Message::Marker { .. })
            {
                events.extend(
                    [false, true].map(|response_lost| Event::Repeat { message, response_lost }),
                );
            }
        }
        for (producer, state) in (0..).zip(producers) {
            match state {
                Producer::HasWritten(_) => {
                    events.extend([false, true].map(|aborts| Event::End { producer, aborts }))
                }
                Producer::WaitsFor(Request { kind: Kind::Produce { .. }, .. })
                    if remaining.aborts > 0 =>
                {
                    events.push(Event::End { producer, aborts: true });
                }
                _ => {}
            }
        }
        events.extend(open.filter(|_| remaining.timeouts > 0).map(|_| Event::Timeout));
        if remaining.failovers > 0 {
            events.extend((0..PARTITIONS).map(Event::LeaderFails).chain([Event::CoordinatorFails]));
        }
        events
    }

    fn happen(&mut self, event: Event) -> Result<bool, String> {
        let around = &mut self.around;
        match event {
            Event::Arrive(message) => {
                around.network.remove(&message);
                self.arrive(message, false)?;
            }
            Event::Repeat { message, response_lost } => {
                around.remaining.repeats -= 1;
                self.arrive(message, response_lost)?;
            }
            Event::End { producer, aborts } => {
                let state = around.producers[usize::from(producer)];
                let (Producer::HasWritten(last) | Producer::WaitsFor(last)) = state else {
                    return Ok(false);
                };
                around.remaining.aborts -= u8::from(state == Producer::WaitsFor(last));
                around.send(Request { kind: Kind::End { aborts }, ..last });
            }
            Event::Timeout => {
                around.remaining.timeouts -= 1;
                let aborted =
                    self.decide(1, |it, spare, ctx| it.on_timeout(&Text::from(ID), spare, ctx));
                aborted.map_err(|code| format!("a timeout fails with {code}"))?;
            }
            Event::CoordinatorFails => {
                around.remaining.failovers -= 1;
                around.coordinator_epoch += 1;
                around.unacknowledged.clear();
                self.coordinator.fail_over();
            }
            Event::LeaderFails(partition) => {
                around.remaining.failovers -= 1;
                around.partitions[usize::from(partition)].leader_epoch.0 += 1;
            }
        }
        self.send_markers();
        self.check_open_records().map(|()| true)
    }

    fn fingerprint(&self, _: &mut Vec<u32>) -> u64 {
        let mut fingerprint = Fingerprint::default();
        fingerprint.add_debug(&(self.coordinator.machine(), &self.around));
        fingerprint.finish()
    }
}

impl Cluster {
    pub fn new(scope: Scope) -> Cluster {
        // A request that waits in the coordinator is the same as one that arrives later.
        let config = TransactionConfig {
            id_expiration_ms: i64::MAX,
            expiration_interval_ms: 1,
            timeout_interval_ms: 1,
            wait_for_end_ms: 0,
        };
        let producers = vec![Producer::Stopped; scope.producers.into()];
        let around = Around { remaining: scope, producers, ..Around::default() };
        let mut cluster = Cluster { coordinator: Coordinator::new(config), around };
        while scope.epochs > 0
            && cluster.init().is_ok_and(|it| it.epoch < EPOCH_MAX - i16::from(scope.epochs))
        {
        }
        for number in 0..scope.producers {
            let producer = ProducerIdAndEpoch { id: ProducerId(-1), epoch: -1 };
            cluster.around.send(Request { of: (number, 0), kind: Kind::Init, producer });
        }
        cluster
    }

    fn arrive(&mut self, message: Message, response_lost: bool) -> Verdict {
        let response = match message {
            Message::Request(request) => match request.kind {
                Kind::Init => Some((request, self.init())),
                Kind::AddPartitions => Some((request, self.join(request, 0..PARTITIONS, true)?)),
                Kind::Produce { partition } => self.around.produce(request, partition)?,
                Kind::End { aborts } => Some((request, self.end(request, aborts)?)),
            },
            Message::Verify { request, partition, guard } => {
                let joined =
                    self.join(request, partition..partition + 1, self.around.raises_epochs())?;
                let next = match joined {
                    Ok(_) => Some(Message::Verified { request, partition, guard }),
                    Err(ErrorCode::ConcurrentTransactions) => Some(message),
                    Err(_) => None,
                };
                self.around.network.extend(next);
                next.is_none().then(|| {
                    let verifications =
                        &mut self.around.partitions[usize::from(partition)].verifications;
                    verifications.end(request.producer.id, VerificationGuard(guard));
                    (request, joined)
                })
            }
            Message::Verified { request, partition, guard } => {
                Some(self.around.append(request, partition, Some(VerificationGuard(guard)))?)
            }
            Message::Marker { partition, producer, aborts, coordinator_epoch } => {
                let raises_epoch = self.around.raises_epochs();
                self.around.mark(
                    partition,
                    TxnMarker {
                        producer,
                        aborts,
                        coordinator_epoch,
                        raises_epoch,
                        decided_ms: None,
                    },
                )?;
                let waiting = &mut self.around.unacknowledged;
                if !response_lost && waiting.remove(&message) && waiting.is_empty() {
                    let ended = self
                        .decide(0, |it, _, ctx| Ok(it.on_ended(&Text::from(ID), producer, ctx)?));
                    ended.expect("the log takes all records");
                }
                None
            }
        };
        response.filter(|_| !response_lost).map_or(Ok(()), |it| self.around.on_response(it))
    }

    /// As the broker does it: once more with a new producer id, if the decision needs one.
    fn decide<T>(
        &mut self,
        hours: u32,
        decide: impl Fn(
            &mut Transactions,
            Option<ProducerId>,
            &mut TransactionContext<'_>,
        ) -> Result<T, Refusal>,
    ) -> Result<T, ErrorCode> {
        let (around, mut spare) = (&mut self.around, None);
        let result = loop {
            let decided = self.coordinator.decide_at(hours, |it, ctx| {
                it.set_version(around.remaining.version.into());
                decide(it, spare, ctx)
            });
            match decided.output {
                Ok(output) => break Ok(output),
                Err(Refusal::Code(code)) => break Err(code),
                Err(Refusal::NeedsProducerId) => {
                    around.producer_ids += 1;
                    spare = Some(ProducerId(around.producer_ids));
                }
            }
        };
        if self.coordinator.machine().ending(ID).is_some() {
            // Only its producer commits a transaction, and `end` says so.
            around.decided.extend(around.open.take().map(|open| (open, true)));
        }
        result
    }

    fn init(&mut self) -> Result<ProducerIdAndEpoch, ErrorCode> {
        let requested =
            InitProducer { id: Text::from(ID), timeout_ms: 1, expected: None, first_epoch: 0 };
        self.decide(0, |it, spare, ctx| it.on_init(&requested, spare, ctx))
    }

    /// Adds partitions to the transaction, or verifies that they are in it.
    fn join(
        &mut self,
        request: Request,
        partitions: std::ops::Range<u8>,
        adds: bool,
    ) -> Result<Result<ProducerIdAndEpoch, ErrorCode>, String> {
        let (producer, version) = (request.producer, self.around.remaining.version.into());
        let partitions = [(Text::from("topic"), partitions.map(i32::from).collect())].into();
        let requested = AddPartitions { id: Text::from(ID), producer, partitions, version };
        let joined = if adds {
            let decided = self.coordinator.decide(|it, ctx| {
                it.set_version(version);
                it.on_add_partitions(requested, RequestId(0), ctx);
            });
            decided.responses[0].1
        } else {
            let missing = self.coordinator.machine().missing_partitions(&requested);
            missing.and_then(|missing| {
                missing.is_empty().then_some(()).ok_or(ErrorCode::InvalidTxnState)
            })
        };
        // Before version 2 a late AddPartitionsToTxn begins the producer's next transaction.
        if joined.is_ok() && (request.kind != Kind::AddPartitions || self.around.waits_for(request))
        {
            let is_new = !self.around.decided.contains_key(&request.of);
            let open = *self.around.open.get_or_insert(request.of);
            let is_duplicate = self.around.has_records_of(request);
            if !is_new && open == request.of {
                self.around.open = None;
            }
            ensure(is_duplicate || is_new && open == request.of, TransactionsAtomic, || {
                format!("{request:?} joins another transaction")
            })?;
        }
        Ok(joined.map(|()| producer))
    }

    fn end(
        &mut self,
        request: Request,
        aborts: bool,
    ) -> Result<Result<ProducerIdAndEpoch, ErrorCode>, String> {
        let (open, version) = (self.around.open, self.around.remaining.version.into());
        let requested =
            EndTransaction { id: Text::from(ID), producer: request.producer, aborts, version };
        let result = self.decide(0, |it, spare, ctx| it.on_end(&requested, spare, ctx));
        if let Some(decided) = open.filter(|_| self.around.open.is_none()) {
            ensure(decided == request.of, EndDecidesOwnTransaction, || {
                format!("{request:?} decides {decided:?}")
            })?;
            self.around.decided.insert(decided, aborts);
        }
        Ok(result)
    }

    fn send_markers(&mut self) {
        let work = self.coordinator.decide(|it, _| it.take_work()).output;
        let Some(ending) = self.coordinator.machine().ending(ID).filter(|_| !work.is_empty())
        else {
            return;
        };
        let (producer, aborts, coordinator_epoch) =
            (ending.producer, ending.aborts, self.around.coordinator_epoch);
        for &partition in ending.partitions.values().flatten() {
            let marker =
                Message::Marker { partition: partition as u8, producer, aborts, coordinator_epoch };
            self.around.network.insert(marker);
            self.around.unacknowledged.insert(marker);
        }
    }

    /// A record without a marker belongs to the open transaction, or its marker is on its way.
    fn check_open_records(&self) -> Verdict {
        let described = self.coordinator.machine().describe(&Text::from(ID));
        for (index, partition) in (0..).zip(&self.around.partitions) {
            let is_added = described.topics.iter().any(|it| it.partitions.contains(&index.into()));
            let is_ours = |it: &Message| matches!(it, Message::Marker { partition, .. } if *partition == index);
            let gets_marker = self.around.unacknowledged.iter().any(is_ours);
            for (of, _) in partition.records.iter().filter(|(_, is_marked)| !**is_marked) {
                let will_end = gets_marker || is_added && self.around.open == Some(*of);
                ensure(will_end, TransactionsEnd, || format!("{of:?} hangs in partition {index}"))?;
            }
        }
        Ok(())
    }
}

impl Around {
    fn raises_epochs(&self) -> bool {
        i16::from(self.remaining.version) >= EPOCHS_RAISED_SINCE
    }

    fn waits_for(&self, request: Request) -> bool {
        self.producers[usize::from(request.of.0)] == Producer::WaitsFor(request)
    }

    fn has_records_of(&self, request: Request) -> bool {
        let Kind::Produce { partition } = request.kind else { return false };
        self.partitions[usize::from(partition)].records.contains_key(&request.of)
    }

    fn send(&mut self, request: Request) {
        self.producers[usize::from(request.of.0)] = Producer::WaitsFor(request);
        self.network.insert(Message::Request(request));
    }

    fn on_response(&mut self, (request, result): Response) -> Verdict {
        if !self.waits_for(request) {
            return Ok(());
        }
        let Request { of, kind, .. } = request;
        let first =
            if self.raises_epochs() { Kind::Produce { partition: 0 } } else { Kind::AddPartitions };
        self.producers[usize::from(of.0)] = Producer::Stopped;
        match (kind, result) {
            (_, Err(ErrorCode::ConcurrentTransactions)) => self.send(request),
            (Kind::Produce { .. }, Err(_)) => {
                self.send(Request { kind: Kind::End { aborts: true }, ..request })
            }
            (_, Err(_)) => {}
            (Kind::Init, Ok(producer)) => self.send(Request { of, kind: first, producer }),
            (Kind::AddPartitions, Ok(_)) => {
                self.send(Request { kind: Kind::Produce { partition: 0 }, ..request })
            }
            (Kind::Produce { partition: 0 }, Ok(_)) => {
                self.send(Request { kind: Kind::Produce { partition: 1 }, ..request })
            }
            (Kind::Produce { .. }, Ok(_)) => {
                self.producers[usize::from(of.0)] = Producer::HasWritten(request)
            }
            (Kind::End { aborts }, Ok(producer)) => {
                // The coordinator may not have heard of a transaction that is aborted.
                let is_aborted = *self.decided.entry(of).or_insert(true);
                ensure(is_aborted == aborts, TransactionsAtomic, || {
                    format!("{request:?} succeeds, against the decision")
                })?;
                if of.1 + 1 < self.remaining.transactions {
                    self.send(Request { of: (of.0, of.1 + 1), kind: first, producer });
                }
            }
        }
        Ok(())
    }

    fn sequence(&self, request: Request) -> i32 {
        if self.raises_epochs() { 0 } else { request.of.1.into() }
    }

    fn produce(&mut self, request: Request, index: u8) -> Result<Option<Response>, String> {
        let sequence = self.sequence(request);
        let partition = &mut self.partitions[usize::from(index)];
        if partition.producers.is_in_transaction(request.producer) {
            return self.append(request, index, None).map(Some);
        }
        let guard =
            partition.verifications.begin(partition.leader_epoch, request.producer, sequence);
        self.network.insert(Message::Verify { request, partition: index, guard: guard.0 });
        Ok(None)
    }

    fn append(
        &mut self,
        request: Request,
        index: u8,
        guard: Option<VerificationGuard>,
    ) -> Result<Response, String> {
        let ProducerIdAndEpoch { id, epoch } = request.producer;
        let producer = Some(build::Producer { id, epoch, base_sequence: self.sequence(request) });
        let mut batch = BatchBuilder::new(BatchOptions {
            producer,
            transactional: true,
            ..BatchOptions::default()
        });
        batch.push(NewRecord { value: Some(Bytes::new()), ..NewRecord::default() });
        let header = *batch.build_batch().header();
        let Partition { leader_epoch, producers, verifications, records } =
            &mut self.partitions[usize::from(index)];
        let verified = verifications.check(
            *leader_epoch,
            producers,
            &header,
            &AppendTerms::client(Acks::All, guard),
        );
        if let Some(guard) = guard {
            verifications.end(id, guard);
        }
        match (verified, producers.check(&header, AppendOrigin::Client)) {
            (Ok(()), Ok(ProducerCheck::Append)) => {
                producers.on_data_batch(&header);
                let is_new = records.insert(request.of, false).is_none();
                ensure(is_new, NoDuplicates, || format!("{request:?} is appended twice"))?;
            }
            (Ok(()), Ok(ProducerCheck::Duplicate(_))) => {}
            _ => return Ok((request, Err(ErrorCode::InvalidTxnState))),
        }
        Ok((request, Ok(request.producer)))
    }

    fn mark(&mut self, index: u8, marker: TxnMarker) -> Verdict {
        let Partition { producers, verifications, records, .. } =
            &mut self.partitions[usize::from(index)];
        let TxnMarker { producer, aborts, coordinator_epoch, raises_epoch, .. } = marker;
        let (header, end) =
            (*marker.to_batch(0).header(), EndTxnMarker { aborts, coordinator_epoch });
        verifications.on_marker(&marker);
        let is_refused = raises_epoch && producers.check_raises_epoch(producer).is_err()
            || producers.check_marker(&header, end, AppendOrigin::Coordinator).is_err();
        if is_refused || producers.on_marker(&header, end).is_none() {
            return Ok(());
        }
        for (of, is_marked) in records.iter_mut().filter(|(_, is_marked)| !**is_marked) {
            *is_marked = true;
            let is_decided = self.decided.get(of) == Some(&aborts);
            ensure(is_decided, TransactionsAtomic, || {
                format!("{marker:?} ends {of:?} in partition {index}, against the decision")
            })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::search::{Limits, search};
    use super::*;

    /// The only message that arrives twice is an EndTxn.
    #[derive(Clone)]
    struct LateEnd(Cluster);

    impl World for LateEnd {
        type Event = Event;

        fn events(&self) -> Vec<Event> {
            let is_end = |it: &Message| {
                matches!(it, Message::Request(Request { kind: Kind::End { .. }, .. }))
            };
            let mut events = self.0.events();
            events.retain(|it| !matches!(it, Event::Repeat { message, .. } if !is_end(message)));
            events
        }

        fn happen(&mut self, event: Event) -> Result<bool, String> {
            self.0.happen(event)
        }

        fn fingerprint(&self, choices: &mut Vec<u32>) -> u64 {
            self.0.fingerprint(choices)
        }
    }

    /// KAFKA-17754.
    #[test]
    fn a_late_end_decides_the_next_transaction_only_without_an_epoch_for_each() {
        for version in 0..=2 {
            let scope =
                Scope { version, producers: 2, transactions: 2, repeats: 1, ..Scope::default() };
            let limits = Limits { states_max: usize::MAX, states_min: 0, time_max: Duration::MAX };
            let outcome = search(LateEnd(Cluster::new(scope)), limits);
            let is_found =
                outcome.violation.is_some_and(|it| it.why.starts_with("EndDecidesOwnTransaction"));
            assert_eq!((is_found, outcome.is_complete), (version < 2, version == 2));
        }
    }
}
