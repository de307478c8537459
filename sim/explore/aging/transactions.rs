//! The transaction coordinator with two transactional ids. A request may name any producer id and
//! epoch that was ever given out, and the model knows the outcome of each request.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ottla_base::types::{ProducerId, ProducerIdAndEpoch};
use ottla_coordinator::runtime::RequestId;
use ottla_coordinator::transaction::end::{EndTransaction, Ending};
use ottla_coordinator::transaction::init::InitProducer;
use ottla_coordinator::transaction::partitions::AddPartitions;
use ottla_coordinator::transaction::state::TransactionState::{
    self, CompleteAbort, CompleteCommit, Empty, Ongoing, PrepareAbort, PrepareCommit,
};
use ottla_coordinator::transaction::state::{EPOCH_MAX, EPOCHS_RAISED_SINCE};
use ottla_coordinator::transaction::{TopicPartitions, TransactionConfig, Transactions, Work};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::wire::Text;
use ottla_sim_world::prng::Prng;

use super::{REFUSES, Timed, Trace, Verdict, draw_weighted, ensure, expect_equal};

const STEPS: usize = 250;
const IDS: [&str; 2] = ["a", "b"];

const CONFIG: TransactionConfig = TransactionConfig {
    id_expiration_ms: 6000,
    expiration_interval_ms: 2000,
    timeout_interval_ms: 1000,
    wait_for_end_ms: 500,
};

#[derive(Clone, Copy, Debug)]
enum Step {
    Init {
        is_new: bool,
    },
    Add,
    End {
        aborts: bool,
    },
    /// The broker does the work that the coordinator has asked for.
    Work,
    Pass,
    FailOver,
}

const WEIGHTS: [(Step, Range<u64>); 8] = [
    (Step::Init { is_new: true }, 1..4),
    (Step::Init { is_new: false }, 0..4),
    (Step::Add, 3..12),
    (Step::End { aborts: false }, 1..8),
    (Step::End { aborts: true }, 1..4),
    (Step::Work, 2..10),
    (Step::Pass, 1..6),
    (Step::FailOver, 0..3),
];

/// What the coordinator must know of a transactional id.
#[derive(Clone, Debug)]
struct Known {
    state: TransactionState,
    producer: ProducerIdAndEpoch,
    /// The id and epoch of the producer when the markers are written.
    next: ProducerIdAndEpoch,
    /// A client may not have heard that this producer was replaced, and ask for its successor.
    replaced: Option<ProducerIdAndEpoch>,
    /// The producer before the last decision.
    decided_for: Option<ProducerIdAndEpoch>,
    raises_epoch: bool,
    partitions: TopicPartitions,
    timeout_ms: i32,
    started_ms: i64,
    updated_ms: i64,
}

struct Walk<'a> {
    timed: Timed<Transactions>,
    prng: &'a mut Prng,
    trace: &'a mut Trace,
    cluster_version: i16,
    client_version: i16,
    known: BTreeMap<Text, Known>,
    /// The producers that each id has had, the latest last.
    producers: BTreeMap<Text, Vec<ProducerIdAndEpoch>>,
    /// The unused producer id of this step.
    spare: ProducerId,
    work: BTreeSet<Work>,
    /// The requests without a response, each with the time at which it was sent.
    adding: BTreeMap<RequestId, (AddPartitions, i64)>,
}

pub(super) fn walk(prng: &mut Prng, trace: &mut Trace) -> Verdict {
    let steps = draw_weighted(&WEIGHTS, prng);
    let (cluster_version, client_version) = *prng.pick(&[(1, 1), (2, 1), (2, 2), (2, 2)]);
    let mut walk = Walk {
        timed: Timed::new(CONFIG, Vec::new()),
        prng,
        trace,
        cluster_version,
        client_version,
        known: BTreeMap::new(),
        producers: BTreeMap::new(),
        spare: ProducerId(0),
        work: BTreeSet::new(),
        adding: BTreeMap::new(),
    };

    for _ in 0..STEPS {
        let step = *walk.prng.pick(&steps);
        walk.take(step)?;
        walk.compare()?;
    }
    Ok(())
}

impl Walk<'_> {
    fn take(&mut self, step: Step) -> Verdict {
        let id = Text::from(*self.prng.pick(&IDS));
        let given = self.producers.get(&id).map_or(&[][..], Vec::as_slice);
        let age = *self.prng.pick(&[0, 0, 0, 0, 1, 1, 2]);
        let producer = given.iter().rev().nth(age).copied();
        let is_request = !matches!(step, Step::Pass | Step::FailOver);
        let refuses = is_request && self.prng.happens(REFUSES);

        let refusal = if refuses { ", and the log refuses" } else { "" };
        self.trace.note(self.timed.wall_ms, format_args!("{step:?} {id} {producer:?}{refusal}"));
        self.timed.log.set_refusing(refuses);
        self.timed.decide(|machine, _| machine.set_version(self.cluster_version));
        self.spare.0 += 1;

        let before = self.known.clone();
        match (step, producer) {
            (Step::Init { is_new }, _) => self.init(&id, producer.filter(|_| !is_new))?,
            (Step::Add, Some(producer)) => self.add(id, producer),
            (Step::End { aborts }, Some(producer)) => self.end(&id, producer, aborts)?,
            (Step::Add | Step::End { .. }, None) => {}
            (Step::Work, _) => self.do_work(),
            (Step::Pass, _) => self.pass()?,
            (Step::FailOver, _) => self.fail_over(),
        }

        if self.timed.log.has_refused {
            self.known = before;
        }
        self.on_responses()
    }

    fn init(&mut self, id: &Text, expected: Option<ProducerIdAndEpoch>) -> Verdict {
        let timeout_ms = *self.prng.pick(&[1000, 2500, 20_000]);
        let first_epoch = *self.prng.pick(&[0, EPOCH_MAX - 3, EPOCH_MAX]);
        let request = InitProducer { id: id.clone(), timeout_ms, expected, first_epoch };
        let result =
            self.timed.decide(|machine, ctx| machine.on_init(&request, Some(self.spare), ctx));

        let now_ms = self.timed.wall_ms;
        let fresh = ProducerIdAndEpoch { id: self.spare, epoch: 0 };
        let Some(known) = self.known.get_mut(id) else {
            let producer = ProducerIdAndEpoch { epoch: first_epoch, ..fresh };
            self.known.insert(id.clone(), Known::new(producer, None, timeout_ms, now_ms));
            return self.on_producer(id, result.ok(), Some(producer));
        };

        let current = known.producer;
        let is_owner = expected.is_none_or(|expected| expected == current);
        let given = if known.state == Ongoing && is_owner {
            known.decide(true, self.cluster_version, true, self.spare, now_ms);
            known.replaced = expected;
            None
        } else if !known.is_over() || !is_owner && expected != known.replaced {
            None
        } else if !is_owner && current.epoch <= EPOCH_MAX {
            Some(current)
        } else if current.epoch < EPOCH_MAX {
            Some(ProducerIdAndEpoch { epoch: current.epoch + 1, ..current })
        } else {
            Some(fresh)
        };

        if let Some(producer) = given {
            // The coordinator keeps only one former producer id, until its next record.
            let is_kept = |replaced: &ProducerIdAndEpoch| replaced.id == current.id;
            *known = Known::new(producer, expected.filter(is_kept), timeout_ms, now_ms);
        }
        self.on_producer(id, result.ok(), given)
    }

    fn add(&mut self, id: Text, producer: ProducerIdAndEpoch) {
        let topic = Text::from(*self.prng.pick(&["orders", "refunds"]));
        let partitions = [(topic, [self.prng.index(2) as i32].into())].into();
        let request = AddPartitions { id, producer, partitions, version: self.client_version };
        let number = RequestId(self.spare.0 as u64);

        self.adding.insert(number, (request.clone(), self.timed.wall_ms));
        self.timed.decide(|machine, ctx| machine.on_add_partitions(request, number, ctx));
    }

    fn on_responses(&mut self) -> Verdict {
        let now_ms = self.timed.wall_ms;
        for (number, result) in std::mem::take(&mut self.timed.responses) {
            let (request, _) = self.adding.remove(&number).ok_or("a request is answered twice")?;
            let known = self.known.get_mut(&request.id);
            let open = known.filter(|known| known.producer == request.producer);
            let open = open.filter(|known| !known.state.is_prepared());

            if result != Err(ErrorCode::CoordinatorNotAvailable) || !self.timed.log.has_refused {
                expect_equal("whether partitions are added", result.is_ok(), open.is_some())?;
                if let Some(known) = open {
                    known.add(&request.partitions, now_ms);
                }
            }
        }

        let is_late = |sent_ms: i64| now_ms - sent_ms > CONFIG.wait_for_end_ms as i64;
        let late = self.adding.values().find(|(_, sent_ms)| is_late(*sent_ms));
        ensure(late.is_none(), || format!("{late:?} gets no response"))
    }

    fn end(&mut self, id: &Text, producer: ProducerIdAndEpoch, aborts: bool) -> Verdict {
        let version = self.client_version;
        let request = EndTransaction { id: id.clone(), producer, aborts, version };
        let result =
            self.timed.decide(|machine, ctx| machine.on_end(&request, Some(self.spare), ctx));
        let Some(known) = self.known.get_mut(id) else {
            return self.on_producer(id, result.ok(), None);
        };

        let raises_epoch = version >= EPOCHS_RAISED_SINCE;
        let aborts_nothing = raises_epoch && aborts && known.is_over();
        let ended_for = if raises_epoch { known.decided_for } else { Some(known.producer) };
        let ended_state = if aborts { CompleteAbort } else { CompleteCommit };

        let given = if producer == known.producer && (known.state == Ongoing || aborts_nothing) {
            known.decide(aborts, version, raises_epoch, self.spare, self.timed.wall_ms);
            known.replaced = if raises_epoch { Some(producer) } else { known.replaced };
            Some(known.next)
        } else {
            (known.state == ended_state && ended_for == Some(producer)).then_some(known.producer)
        };
        self.on_producer(id, result.ok(), given)
    }

    fn on_producer(
        &mut self,
        id: &Text,
        given: Option<ProducerIdAndEpoch>,
        expected: Option<ProducerIdAndEpoch>,
    ) -> Verdict {
        let producers = self.producers.entry(id.clone()).or_default();
        producers.extend(given.filter(|given| producers.last() != Some(given)));

        let expected = expected.filter(|_| !self.timed.log.has_refused);
        expect_equal("the producer in a response", given, expected)
    }

    fn do_work(&mut self) {
        let place = self.prng.index(self.work.len().max(1));
        let Some(work) = self.work.iter().nth(place).cloned() else { return };
        let (Work::End(id) | Work::Abort(id)) = &work;
        let now_ms = self.timed.wall_ms;
        let known = self.known.get_mut(id);

        if matches!(work, Work::Abort(_)) {
            _ = self.timed.decide(|machine, ctx| machine.on_timeout(id, Some(self.spare), ctx));
            if let Some(known) = known.filter(|known| known.is_late(now_ms)) {
                let may_go_on = self.cluster_version >= EPOCHS_RAISED_SINCE;
                known.replaced = may_go_on.then_some(known.producer);
                known.decide(true, self.cluster_version, true, self.spare, now_ms);
                self.trace.count("late transactions", 1);
            }
        } else if let Some(known) = known {
            _ = self.timed.decide(|machine, ctx| machine.on_ended(id, known.producer, ctx));
            known.complete(now_ms);
        }

        if !self.timed.log.has_refused {
            self.work.remove(&work);
        }
    }

    fn pass(&mut self) -> Verdict {
        let end_ms = self.timed.wall_ms + *self.prng.pick(&[1, 499, 500, 1000, 3000, 9000]);
        while self.timed.wall_ms < end_ms {
            self.timed.advance(end_ms, CONFIG.timeout_interval_ms);
            self.on_responses()?;

            let now_ms = self.timed.wall_ms;
            let checks_timeouts = self.timed.is_due(CONFIG.timeout_interval_ms);
            let late =
                self.known.iter().filter(|(_, known)| checks_timeouts && known.is_late(now_ms));
            let aborts = BTreeSet::from_iter(late.map(|(id, _)| Work::Abort(id.clone())));
            let work = self.timed.decide(|machine, _| machine.take_work());
            expect_equal("the late transactions", &work, &aborts)?;
            self.work.extend(work);

            if self.timed.is_due(CONFIG.expiration_interval_ms) {
                let expired = self.known.extract_if(.., |_, known| {
                    known.is_over() && now_ms - known.updated_ms >= CONFIG.id_expiration_ms
                });
                self.trace.count("expired ids", expired.count());
            }
        }
        Ok(())
    }

    fn fail_over(&mut self) {
        self.timed.log.compact(self.prng.happens(0.5));
        self.timed.fail_over();
        self.work.clear();
        self.adding.clear();
        self.known.values_mut().for_each(|known| known.replaced = None);
    }

    fn compare(&mut self) -> Verdict {
        self.work.extend(self.timed.decide(|machine, _| machine.take_work()));
        if self.timed.log.entries.len() > 10 {
            self.timed.log.compact(true);
        }

        let live = self.timed.machine();
        for id in IDS.map(Text::from) {
            let known = self.known.get(&id);
            let found = live.describe(&id);
            expect_equal("whether an id exists", found.error_code == 0, known.is_some())?;
            let Some(known) = known else { continue };

            let producer = ProducerIdAndEpoch {
                id: ProducerId(found.producer_id),
                epoch: found.producer_epoch,
            };
            let topics = found.topics.into_iter();
            let partitions =
                topics.map(|topic| (topic.topic, BTreeSet::from_iter(topic.partitions)));
            expect_equal("the state", &*found.transaction_state, known.state.name())?;
            expect_equal("the producer", producer, known.producer)?;
            expect_equal("the partitions", &partitions.collect(), &known.partitions)?;
            expect_equal("the timeout", found.transaction_timeout_ms, known.timeout_ms)?;
            expect_equal("the start", found.transaction_start_time_ms, known.started_ms)?;
            expect_equal("the markers", live.ending(&id), known.ending())?;

            let gets_markers = self.work.contains(&Work::End(id));
            expect_equal("whether markers are due", gets_markers, known.state.is_prepared())?;
        }
        expect_equal("after a reload", stored(self.timed.replayed().machine()), stored(live))
    }
}

/// Each field of each transaction, but the one that the log has no place for.
fn stored(machine: &Transactions) -> String {
    let text = format!("{machine:?}");
    let (by_id, _) = text.split_once(", work:").expect("the transactions are the first field");
    by_id.split_inclusive(',').filter(|field| !field.starts_with(" last_epoch:")).collect()
}

impl Known {
    fn new(
        producer: ProducerIdAndEpoch,
        replaced: Option<ProducerIdAndEpoch>,
        timeout_ms: i32,
        now_ms: i64,
    ) -> Known {
        Known {
            state: Empty,
            producer,
            next: producer,
            replaced,
            decided_for: None,
            raises_epoch: false,
            partitions: TopicPartitions::new(),
            timeout_ms,
            started_ms: -1,
            updated_ms: now_ms,
        }
    }

    fn is_over(&self) -> bool {
        matches!(self.state, Empty | CompleteCommit | CompleteAbort)
    }

    fn is_late(&self, now_ms: i64) -> bool {
        self.state == Ongoing && now_ms - self.started_ms > self.timeout_ms.into()
    }

    fn add(&mut self, added: &TopicPartitions, now_ms: i64) {
        if self.state != Ongoing {
            self.state = Ongoing;
            self.started_ms = now_ms;
            self.replaced.take_if(|replaced| replaced.id != self.producer.id);
        }
        for (topic, partitions) in added {
            self.partitions.entry(topic.clone()).or_default().extend(partitions);
        }
    }

    fn decide(&mut self, aborts: bool, version: i16, raises: bool, spare: ProducerId, now_ms: i64) {
        let was_open = self.state == Ongoing;
        self.state = if aborts { PrepareAbort } else { PrepareCommit };
        self.updated_ms = now_ms;
        self.decided_for = Some(self.producer);
        self.raises_epoch = version >= EPOCHS_RAISED_SINCE;
        self.producer.epoch += i16::from(raises);
        self.next = match self.raises_epoch && self.producer.epoch > EPOCH_MAX {
            true => ProducerIdAndEpoch { id: spare, epoch: 0 },
            false => self.producer,
        };

        if !was_open {
            self.started_ms = now_ms;
            self.complete(now_ms);
        }
    }

    fn complete(&mut self, now_ms: i64) {
        self.state = if self.state == PrepareAbort { CompleteAbort } else { CompleteCommit };
        self.producer = self.next;
        self.partitions.clear();
        self.updated_ms = now_ms;
    }

    fn ending(&self) -> Option<Ending> {
        matches!(self.state, PrepareCommit | PrepareAbort).then(|| Ending {
            producer: self.producer,
            aborts: self.state == PrepareAbort,
            raises_epoch: self.raises_epoch,
            decided_ms: self.updated_ms,
            partitions: self.partitions.clone(),
        })
    }
}
