//! Transactions over a log in memory that can refuse records.

use std::time::Duration;

use bytes::Bytes;
use ottla_base::types::{Instant, ProducerId, ProducerIdAndEpoch};
use ottla_storage::log::txn_marker::TxnMarker;

use super::admin::Filter;
use super::end::EndTransaction;
use super::init::InitProducer;
use super::state::{EPOCH_MAX, TransactionState};
use super::*;
use crate::runtime::{InTransaction, Journal, Moment, Shard};

mod walk;

const CONFIG: TransactionConfig = TransactionConfig {
    id_expiration_ms: 7 * 24 * 3_600_000,
    expiration_interval_ms: 3_600_000,
    timeout_interval_ms: 10_000,
    wait_for_end_ms: 100,
};
const TIMEOUT_MS: i32 = 60_000;

#[derive(Clone, Default)]
struct Memory {
    records: Vec<Record>,
    refuses: bool,
    batch_bytes_max: Option<usize>,
}

impl Memory {
    fn end(&self) -> Offset {
        Offset(self.records.len() as i64)
    }
}

impl Journal for Memory {
    fn append(
        &mut self,
        records: Vec<Record>,
        transaction: Option<InTransaction>,
    ) -> Result<Offset, WriteError> {
        assert_eq!(transaction, None, "a transaction is not kept in transactions");
        if self.refuses {
            return Err(WriteError::Unavailable);
        }
        let bytes: usize = records.iter().map(|record| record.key.len()).sum();
        if self.batch_bytes_max.is_some_and(|bytes_max| bytes > bytes_max) {
            return Err(WriteError::TooLarge);
        }
        self.records.extend(records);
        Ok(self.end())
    }

    fn append_marker(&mut self, _: &TxnMarker) -> Result<Offset, WriteError> {
        unreachable!("markers go to the partitions of transactions")
    }
}

#[derive(Clone)]
struct World {
    shard: Shard<Transactions>,
    log: Memory,
    config: TransactionConfig,
    now_ms: u64,
    version: i16,
    next_id: i64,
    requests: u64,
    answers: BTreeMap<RequestId, Result<(), ErrorCode>>,
}

fn moment(now_ms: u64) -> Moment {
    Moment { now: Instant(Duration::from_millis(now_ms)), wall_ms: now_ms as i64 }
}

fn id() -> Text {
    Text::from("id")
}

impl World {
    fn new(version: i16) -> World {
        World::load(Memory::default(), CONFIG, 1000, version, 0)
    }

    fn load(
        mut log: Memory,
        config: TransactionConfig,
        now_ms: u64,
        version: i16,
        next_id: i64,
    ) -> World {
        let mut shard = Shard::new(Transactions::default(), config);
        for (at, record) in log.records.iter().enumerate() {
            shard.replay(Offset(at as i64), record.clone(), None).unwrap();
        }
        shard.on_loaded(log.end(), moment(now_ms), &mut log);
        let answers = BTreeMap::new();
        World { shard, log, config, now_ms, version, next_id, requests: 0, answers }
    }

    fn fail_over(self) -> World {
        World::load(self.log, self.config, self.now_ms, self.version, self.next_id)
    }

    fn on_event<T>(
        &mut self,
        event: impl FnOnce(&mut Transactions, &mut TransactionContext<'_>) -> T,
    ) -> T {
        let version = self.version;
        let decided = self.shard.on_event(moment(self.now_ms), &mut self.log, |machine, ctx| {
            machine.set_version(version);
            event(machine, ctx)
        });
        self.answers.extend(decided.responses);
        decided.output
    }

    /// Asks again with a producer id when one is needed.
    fn decide<T>(
        &mut self,
        event: impl Fn(
            &mut Transactions,
            Option<ProducerId>,
            &mut TransactionContext<'_>,
        ) -> Result<T, Refusal>,
    ) -> Result<T, ErrorCode> {
        let mut spare = None;
        loop {
            match self.on_event(|machine, ctx| event(machine, spare, ctx)) {
                Ok(done) => return Ok(done),
                Err(Refusal::Code(code)) => return Err(code),
                Err(Refusal::NeedsProducerId) => {
                    assert_eq!(spare, None, "one is enough");
                    spare = Some(ProducerId(self.next_id));
                    self.next_id += 1;
                }
            }
        }
    }

    fn init(
        &mut self,
        expected: Option<ProducerIdAndEpoch>,
    ) -> Result<ProducerIdAndEpoch, ErrorCode> {
        let requested = InitProducer { id: id(), timeout_ms: TIMEOUT_MS, expected, first_epoch: 0 };
        self.decide(|machine, spare, ctx| machine.on_init(&requested, spare, ctx))
    }

    /// The answer comes at once, unless the transaction before still ends.
    fn begin_add(&mut self, producer: ProducerIdAndEpoch, partition: i32) -> RequestId {
        self.requests += 1;
        let request = RequestId(self.requests);
        let partitions = TopicPartitions::from([(Text::from("t"), BTreeSet::from([partition]))]);
        let requested = AddPartitions { id: id(), producer, partitions, version: self.version };
        self.on_event(|machine, ctx| machine.on_add_partitions(requested, request, ctx));
        request
    }

    fn add(&mut self, producer: ProducerIdAndEpoch, partition: i32) -> Result<(), ErrorCode> {
        let request = self.begin_add(producer, partition);
        self.answers.remove(&request).expect("the answer came at once")
    }

    fn end(
        &mut self,
        producer: ProducerIdAndEpoch,
        aborts: bool,
    ) -> Result<ProducerIdAndEpoch, ErrorCode> {
        let requested = EndTransaction { id: id(), producer, aborts, version: self.version };
        self.decide(|machine, spare, ctx| machine.on_end(&requested, spare, ctx))
    }

    /// Does what the machine leaves to others.
    fn work(&mut self) {
        while self.shard.machine().has_work() {
            for work in self.on_event(|machine, _| machine.take_work()) {
                self.carry_out(&work);
            }
        }
    }

    fn carry_out(&mut self, work: &Work) {
        match work {
            Work::End(id) => {
                let Some(ending) = self.shard.machine().ending(id) else { return };
                self.on_event(|machine, ctx| machine.on_ended(id, ending.producer, ctx)).unwrap();
            }
            Work::Abort(id) => {
                self.decide(|machine, spare, ctx| machine.on_timeout(id, spare, ctx)).unwrap();
            }
        }
    }

    fn pass(&mut self, ms: u64) {
        let until = self.now_ms + ms;
        while let Some(at) = self.shard.next_deadline() {
            let at_ms = at.0.as_millis() as u64;
            if at_ms > until {
                break;
            }
            self.now_ms = self.now_ms.max(at_ms);
            let decided = self.shard.on_time(moment(self.now_ms), &mut self.log);
            self.answers.extend(decided.responses);
            self.work();
        }
        self.now_ms = until;
    }

    fn known(&self) -> &Transaction {
        &self.shard.machine().by_id["id"]
    }

    fn state(&self) -> TransactionState {
        self.known().state
    }
}

fn next(producer: ProducerIdAndEpoch) -> ProducerIdAndEpoch {
    ProducerIdAndEpoch { epoch: producer.epoch + 1, ..producer }
}

#[test]
fn an_epoch_serves_many_transactions_or_one() {
    for version in [0, 1, 2] {
        let mut world = World::new(version);
        let mut producer = world.init(None).unwrap();
        assert_eq!(producer.epoch, 0);
        for aborts in [false, true, false] {
            world.add(producer, 0).unwrap();
            world.add(producer, 1).unwrap();
            assert_eq!(world.state(), TransactionState::Ongoing);
            let after = world.end(producer, aborts).unwrap();
            assert_eq!(after, if version == 2 { next(producer) } else { producer });
            let retried = world.end(producer, aborts);
            assert_eq!(retried, Err(ErrorCode::ConcurrentTransactions), "markers are missing");
            let opposite = match (version, aborts) {
                (2, true) => ErrorCode::ProducerFenced,
                _ => ErrorCode::InvalidTxnState,
            };
            assert_eq!(world.end(producer, !aborts), Err(opposite));
            world.work();
            assert_eq!(world.state().aborts(), aborts);
            assert_eq!(world.end(producer, aborts), Ok(after), "a retry");
            assert_eq!(world.end(producer, !aborts), Err(opposite));
            producer = after;
        }
    }
}

#[test]
fn a_new_producer_fences_the_one_before_and_aborts_its_transaction() {
    for version in [0, 2] {
        let mut world = World::new(version);
        let old = world.init(None).unwrap();
        world.add(old, 0).unwrap();
        assert_eq!(world.init(None), Err(ErrorCode::ConcurrentTransactions));
        assert_eq!(world.state(), TransactionState::PrepareAbort);
        world.work();
        let new = world.init(None).unwrap();
        assert_eq!((new.id, new.epoch), (old.id, 2));
        assert_eq!(world.add(old, 0), Err(ErrorCode::ProducerFenced));
        assert_eq!(world.end(old, false), Err(ErrorCode::ProducerFenced));
        assert_eq!(world.init(Some(old)), Err(ErrorCode::ProducerFenced));
        world.add(new, 0).unwrap();
        assert_eq!(world.init(Some(old)), Err(ErrorCode::ProducerFenced), "and it aborts nothing");
        assert_eq!(world.state(), TransactionState::Ongoing);
    }
}

/// The older one does not raise the epoch when its transaction ends, so the request of the newer one looks like
/// the retry of that end.
#[test]
fn a_fenced_producer_does_not_share_the_epoch_of_an_older_client() {
    let mut world = World::new(2);
    let fenced = world.init(None).unwrap();
    let older = world.init(None).unwrap();
    assert_eq!(older, next(fenced));
    world.add(older, 0).unwrap();
    world.version = 1;
    assert_eq!(world.end(older, true), Ok(older));
    world.work();
    world.version = 2;
    assert_eq!(world.end(fenced, true), Err(ErrorCode::ProducerFenced));
}

#[test]
fn a_producer_goes_on_after_an_error_and_after_a_lost_answer() {
    let mut world = World::new(0);
    let first = world.init(None).unwrap();
    let second = world.init(Some(first)).unwrap();
    assert_eq!(second, next(first));
    assert_eq!(world.init(Some(first)), Ok(second), "it did not get the answer");
    let stranger = world.init(None).unwrap();
    assert_eq!(stranger, next(second));
    assert_eq!(world.init(Some(first)), Err(ErrorCode::ProducerFenced));
    assert_eq!(world.init(Some(second)), Err(ErrorCode::ProducerFenced));
    let other = ProducerIdAndEpoch { id: ProducerId(99), ..stranger };
    assert_eq!(world.init(Some(other)), Err(ErrorCode::ProducerFenced));
    assert_eq!(world.add(other, 0), Err(ErrorCode::InvalidProducerIdMapping));
    assert_eq!(world.end(other, true), Err(ErrorCode::InvalidProducerIdMapping));
}

#[test]
fn what_takes_too_long_is_aborted() {
    for version in [0, 2] {
        let mut world = World::new(version);
        let producer = world.init(None).unwrap();
        world.add(producer, 0).unwrap();
        world.pass(TIMEOUT_MS as u64);
        assert_eq!(world.state(), TransactionState::Ongoing);
        world.pass(CONFIG.timeout_interval_ms + 1);
        assert_eq!(world.state(), TransactionState::CompleteAbort);
        let (commits, aborts) = (world.end(producer, false), world.end(producer, true));
        match version {
            2 => {
                assert_eq!(commits, Err(ErrorCode::ProducerFenced));
                assert_eq!(aborts, Ok(next(producer)), "it learns that it was aborted");
                world.add(next(producer), 0).unwrap();
            }
            _ => {
                assert_eq!(commits, Err(ErrorCode::ProducerFenced));
                assert_eq!(aborts, Err(ErrorCode::ProducerFenced));
                assert_eq!(world.init(Some(producer)), Err(ErrorCode::ProducerFenced));
            }
        }
    }
}

#[test]
fn a_clock_that_goes_back_keeps_no_transaction_open() {
    let mut shard = Shard::new(Transactions::default(), CONFIG);
    let (mut log, day_ms) = (Memory::default(), 24 * 3_600_000);
    let at = |now_ms: u64| Moment {
        now: Instant(Duration::from_millis(now_ms)),
        // The clock is set when the transaction has just begun.
        wall_ms: now_ms as i64 + if now_ms < 10 { day_ms } else { 0 },
    };
    shard.on_loaded(log.end(), at(0), &mut log);
    shard.on_event(at(1), &mut log, |machine, ctx| {
        let known = Transaction::new(ProducerId(1), TIMEOUT_MS, ctx.wall_ms);
        let partitions = TopicPartitions::from([(Text::from("t"), BTreeSet::from([0]))]);
        machine.by_id.insert(id(), known.with_partitions(&partitions, 2, ctx.wall_ms));
    });
    let timeout_ms = TIMEOUT_MS as u64;
    let mut work = |now_ms| {
        shard.on_time(at(now_ms), &mut log);
        shard.on_event(at(now_ms), &mut log, |machine, _| machine.take_work()).output
    };
    assert_eq!(work(CONFIG.timeout_interval_ms), BTreeSet::new(), "it is noticed");
    assert_eq!(work(timeout_ms), BTreeSet::new());
    assert_eq!(work(timeout_ms + 2 * CONFIG.timeout_interval_ms), [Work::Abort(id())].into());
}

#[test]
fn an_id_whose_epochs_are_used_up_is_exchanged() {
    for version in [0, 2] {
        let mut world = World::new(version);
        let mut producer = world.init(None).unwrap();
        while producer.epoch < EPOCH_MAX {
            producer = world.init(Some(producer)).unwrap();
        }
        world.add(producer, 0).unwrap();
        let after = world.end(producer, false).unwrap();
        if version == 2 {
            assert_eq!(after, ProducerIdAndEpoch { id: ProducerId(1), epoch: 0 });
            assert_eq!(world.end(after, true), Err(ErrorCode::ConcurrentTransactions));
            world.work();
            assert_eq!(world.end(producer, false), Ok(after), "a retry");
            world.add(after, 0).unwrap();
            assert_eq!(world.end(producer, false), Err(ErrorCode::InvalidProducerIdMapping));
        } else {
            world.work();
            let after = world.init(Some(producer)).unwrap();
            assert_eq!(after, ProducerIdAndEpoch { id: ProducerId(1), epoch: 0 });
            assert_eq!(world.init(Some(producer)), Ok(after), "a retry");
        }
    }
}

#[test]
fn a_producer_is_fenced_even_in_its_last_epoch() {
    for version in [0, 2] {
        let mut world = World::new(version);
        let mut producer = world.init(None).unwrap();
        while producer.epoch < EPOCH_MAX {
            producer = world.init(Some(producer)).unwrap();
        }
        world.add(producer, 0).unwrap();
        assert_eq!(world.init(None), Err(ErrorCode::ConcurrentTransactions));
        assert_eq!(
            world.known().producer,
            next(producer),
            "the markers have an epoch of their own"
        );
        world.work();
        let new = world.init(None).unwrap();
        assert_ne!(new.id, producer.id);
    }
}

#[test]
fn the_next_transaction_waits_for_the_end_of_the_last_one() {
    let mut world = World::new(2);
    let producer = world.init(None).unwrap();
    world.add(producer, 0).unwrap();
    let producer = world.end(producer, false).unwrap();
    let patient = world.begin_add(producer, 1);
    assert!(world.answers.is_empty());
    world.work();
    assert_eq!(world.answers.remove(&patient), Some(Ok(())));
    assert_eq!(world.state(), TransactionState::Ongoing);

    let producer = world.end(producer, false).unwrap();
    world.now_ms += 1;
    let unlucky = world.begin_add(producer, 1);
    world.now_ms += CONFIG.wait_for_end_ms - 1;
    let decided = world.shard.on_time(moment(world.now_ms), &mut world.log);
    assert_eq!(decided.responses, [], "the deadline of the first one is over, not its own");
    world.now_ms += 1;
    let decided = world.shard.on_time(moment(world.now_ms), &mut world.log);
    assert_eq!(decided.responses, [(unlucky, Err(ErrorCode::ConcurrentTransactions))]);
}

#[test]
fn the_next_coordinator_ends_what_was_decided() {
    for aborts in [false, true] {
        let mut world = World::new(2);
        let producer = world.init(None).unwrap();
        world.add(producer, 3).unwrap();
        world.end(producer, aborts).unwrap();
        let decided = world.shard.machine().ending("id");
        let mut world = world.fail_over();
        assert_eq!(world.shard.machine().ending("id"), decided);
        world.work();
        assert_eq!(world.state().aborts(), aborts);
        assert!(!world.state().is_prepared());
        assert_eq!(world.end(producer, aborts), Ok(next(producer)));
    }
}

#[test]
fn a_commit_ahead_of_its_records_may_be_repeated_and_never_succeeds_without_them() {
    let mut world = World::new(2);
    let mut producer = world.init(None).unwrap();
    for aborts in [false, true, false] {
        world.add(producer, 0).unwrap();
        producer = world.end(producer, aborts).unwrap();
        world.work();
        assert_eq!(world.end(producer, false), Err(ErrorCode::ConcurrentTransactions));
    }

    world.pass(5000);
    assert_eq!(world.end(producer, false), Err(ErrorCode::InvalidTxnState), "the retries end");
}

#[test]
fn an_abort_without_partitions_needs_no_markers() {
    let mut world = World::new(2);
    let producer = world.init(None).unwrap();
    assert_eq!(world.end(producer, false), Err(ErrorCode::InvalidTxnState));
    let after = world.end(producer, true).unwrap();
    assert_eq!((after, world.state()), (next(producer), TransactionState::CompleteAbort));
    assert!(!world.shard.machine().has_work());
    let mut old = World::new(0);
    let producer = old.init(None).unwrap();
    assert_eq!(old.end(producer, true), Err(ErrorCode::InvalidTxnState));
}

#[test]
fn what_the_log_refuses_did_not_happen() {
    let mut world = World::new(2);
    let producer = world.init(None).unwrap();
    world.log.refuses = true;
    assert_eq!(world.add(producer, 0), Err(ErrorCode::CoordinatorNotAvailable));
    assert_eq!(world.state(), TransactionState::Empty);
    world.log.refuses = false;
    world.add(producer, 0).unwrap();
    world.log.refuses = true;
    assert_eq!(world.end(producer, false), Err(ErrorCode::CoordinatorNotAvailable));
    assert_eq!(world.state(), TransactionState::Ongoing);
    world.log.refuses = false;
    assert_eq!(world.end(producer, false), Ok(next(producer)));
}

#[test]
fn an_id_that_nobody_uses_is_forgotten_but_not_within_a_transaction() {
    let mut world = World::new(2);
    let producer = world.init(None).unwrap();
    world.pass(CONFIG.id_expiration_ms as u64 + CONFIG.expiration_interval_ms);
    assert!(world.shard.machine().by_id.is_empty());
    assert_eq!(world.add(producer, 0), Err(ErrorCode::InvalidProducerIdMapping));
    let mut world = world.fail_over();
    assert!(world.shard.machine().by_id.is_empty());
    let producer = world.init(None).unwrap();
    world.add(producer, 0).unwrap();
    world.now_ms += CONFIG.id_expiration_ms as u64 * 2;
    world.on_event(|machine, ctx| machine.expire(ctx));
    assert_eq!(world.state(), TransactionState::Ongoing);
}

#[test]
fn ids_expire_in_batches_that_the_log_takes_and_a_failure_is_reported() {
    let mut world = World::new(2);
    let long = Text::from(format!("100-{}", "x".repeat(200)));
    for id in (0..500).map(|number| Text::from(number.to_string())).chain([long.clone()]) {
        let requested = InitProducer { id, timeout_ms: TIMEOUT_MS, expected: None, first_epoch: 0 };
        world.decide(|machine, spare, ctx| machine.on_init(&requested, spare, ctx)).unwrap();
    }
    world.now_ms += CONFIG.id_expiration_ms as u64;
    world.log.refuses = true;
    world.on_event(|machine, ctx| machine.expire(ctx));
    assert_eq!(world.shard.machine().by_id.len(), 501);
    assert_eq!(world.shard.take_failed_append().unwrap().error, WriteError::Unavailable);

    (world.log.refuses, world.log.batch_bytes_max) = (false, Some(100));
    world.on_event(|machine, ctx| machine.expire(ctx));
    let failed = world.shard.take_failed_append().unwrap();
    assert_eq!((failed.error, &failed.owner), (WriteError::TooLarge, &long));
    for world in [world.clone(), world.fail_over()] {
        assert_eq!(world.shard.machine().by_id.keys().collect::<Vec<_>>(), [&long]);
    }
}

#[test]
fn records_are_those_of_kafka() {
    let hex = |text: &str| {
        let digits = text.as_bytes().chunks(2);
        let bytes = digits.map(|it| u8::from_str_radix(str::from_utf8(it).unwrap(), 16).unwrap());
        Bytes::from(bytes.collect::<Vec<u8>>())
    };
    let golden = include_str!("../../../tests/golden/internal/transaction.txt");
    for line in golden.lines() {
        let (key, value) = line.split_once(' ').unwrap();
        let written = Record { key: hex(key), value: Some(hex(value)) };
        let (id, read) = record::decode(written.clone()).unwrap();
        let read = read.unwrap();
        let again = record::transaction(&id, &read, 2).unwrap();
        // Kafka lists topics in the order of their hashes.
        if read.partitions.len() < 2 {
            assert_eq!(again, written, "{line}");
        }
        assert_eq!(record::decode(again).unwrap(), (id, Some(read)));
    }
    assert!(golden.lines().count() > 5);
}

#[test]
fn operators_find_what_they_look_for() {
    let mut world = World::new(2);
    let producer = world.init(None).unwrap();
    let names = |world: &World, filter: &Filter| {
        let listed = world.shard.machine().list(filter, world.now_ms as i64);
        listed.into_iter().map(|it| it.transaction_state).collect::<Vec<Text>>()
    };
    assert_eq!(names(&world, &Filter::default()), ["Empty"]);
    world.add(producer, 4).unwrap();
    world.now_ms += 500;
    let states = |names: &[&'static str]| Filter {
        states: names.iter().map(|name| Text::from(*name)).collect(),
        ..Filter::default()
    };
    assert_eq!(names(&world, &states(&["Empty"])).len(), 0);
    assert_eq!(names(&world, &states(&["Empty", "Ongoing"])), ["Ongoing"]);
    assert_eq!(states(&["ongoing", "Dead"]).unknown_states(), ["ongoing"]);
    let of = |id: i64| Filter { producers: vec![ProducerId(id)], ..Filter::default() };
    assert_eq!((names(&world, &of(0)).len(), names(&world, &of(1)).len()), (1, 0));
    let open = |ms: i64| Filter { duration_ms: Some(ms), ..Filter::default() };
    assert_eq!((names(&world, &open(499)).len(), names(&world, &open(500)).len()), (1, 0));
    let described = world.shard.machine().describe(&id());
    assert_eq!((&*described.topics[0].topic, &described.topics[0].partitions[..]), ("t", &[4][..]));
    let unknown = world.shard.machine().describe(&Text::from("x")).error_code;
    assert_eq!(unknown, ErrorCode::TransactionalIdNotFound.code());
}

#[test]
fn a_transaction_that_began_without_partitions_ends_like_any_other() {
    for version in [0, 2] {
        for aborts in [Some(false), Some(true), None] {
            let mut world = World::new(version);
            let (producer, partitions) = (world.init(None).unwrap(), TopicPartitions::new());
            let requested = AddPartitions { id: id(), producer, partitions, version };
            world.on_event(|machine, ctx| machine.on_add_partitions(requested, RequestId(0), ctx));
            let mut world = world.fail_over();
            assert_eq!(world.state(), TransactionState::Ongoing);
            match aborts {
                Some(aborts) => drop(world.end(producer, aborts).unwrap()),
                None => world.pass(2 * TIMEOUT_MS as u64),
            }
            world.work();
            assert!(!world.state().is_prepared());
            assert_eq!(world.state().aborts(), aborts != Some(false));
        }
    }
}

#[test]
fn no_producer_gets_or_uses_the_epoch_that_fences_the_last_one() {
    for version in [0, 2] {
        let mut world = World::new(version);
        let mut producer = world.init(None).unwrap();
        while producer.epoch < EPOCH_MAX {
            producer = world.init(Some(producer)).unwrap();
        }
        world.add(producer, 0).unwrap();
        assert_eq!(world.init(Some(producer)), Err(ErrorCode::ConcurrentTransactions));
        world.begin_add(next(producer), 0);
        world.work();
        assert!(world.add(next(producer), 0).is_err());
        assert!(world.end(next(producer), false).is_err());
        let new = world.init(Some(producer)).unwrap();
        assert_eq!(new, ProducerIdAndEpoch { id: ProducerId(1), epoch: 0 });
    }
}
