//! One share partition: its window on a leader and on that leader's successor, its coordinator, and two members.
//!
//! A deposed leader goes on until a write of it is refused. A write reaches the coordinator in one event, and its
//! response comes in another, or never. `invariants/queues` judges each event. In each state the log of the coordinator
//! must give its state again, and the latest leader must be able to deliver all that remains.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_base::env::probe::ShareEvent;
use ottla_base::types::{Instant, Offset, TopicId};
use ottla_broker::queues::share_partitions::probes;
use ottla_coordinator::delivery::acknowledgement::Acknowledgement;
use ottla_coordinator::delivery::stored::{ACKNOWLEDGED, ARCHIVED, StoredState};
use ottla_coordinator::delivery::window::acquire::{Acquired, Demand, LogBatch};
use ottla_coordinator::delivery::window::{Rules, Window, WriteId};
use ottla_coordinator::runtime::{
    InTransaction, Journal, Moment, Record, Shard, StateMachine, WriteError,
};
use ottla_coordinator::share::state::Epochs;
use ottla_coordinator::share::{ShareContext, ShareKey, ShareStateConfig, ShareStates};
use ottla_protocol::acknowledge::AcknowledgeType::{self, Accept, Reject, Release};
use ottla_protocol::wire::Text;
use ottla_sim_invariants::Violation;
use ottla_sim_invariants::queues::QueueModel;
use ottla_storage::log::txn_marker::TxnMarker;

use super::search::{Fingerprint, World, add_faults_left};

scope! {
    pub struct Scope {
        pub records: u8,
        pub releases: u8,
        pub rejects: u8,
        /// All locks of a leader run out.
        pub timeouts: u8,
        pub failovers: u8,
        /// The first record is compacted away.
        pub compactions: u8,
        pub prunings: u8,
    }
}

const MEMBERS: [&str; 2] = ["a", "b"];
const STATE_EPOCH: i32 = 1;
const CONFIG: ShareStateConfig = ShareStateConfig { updates_per_snapshot: 3, prune_interval_ms: 1 };
const RULES: Rules = Rules {
    delivery_limit: 2,
    locks_max: 2,
    lock_duration: Duration::from_secs(1),
    may_renew: true,
    has_dead_letters: true,
    backoff: None,
};

#[derive(Clone, Copy, Debug)]
pub enum Event {
    At { epoch: u8, step: Step },
    FailOver,
    Compact,
    Prune,
}

#[derive(Clone, Copy, Debug)]
pub enum Step {
    Fetch { member: u8 },
    Acknowledge { member: u8, offset: u8, kind: AcknowledgeType },
    TimeOut,
    SendWrite,
    HearOfWrite,
    WriteLetter,
}

#[derive(Clone)]
pub struct Queue {
    left: Scope,
    records: BTreeSet<i64>,
    letters: BTreeSet<i64>,
    coordinator: Shard<ShareStates>,
    log: StateLog,
    /// By leader epoch. `None` once it was fenced.
    leaders: Vec<Option<Leader>>,
    model: QueueModel,
}

#[derive(Clone, Hash)]
struct Leader {
    window: Window,
    now: Instant,
    /// It is stored, and the response is on its way.
    write: Option<StoredState>,
    /// The acknowledgement of each member that waits for its response.
    waiting: [Option<(WriteId, i64, AcknowledgeType)>; 2],
}

#[derive(Clone, Default)]
struct StateLog {
    records: Vec<Record>,
    start: usize,
}

impl Journal for StateLog {
    fn append(&mut self, new: Vec<Record>, _: Option<InTransaction>) -> Result<Offset, WriteError> {
        self.records.extend(new);
        Ok(Offset(self.records.len() as i64))
    }

    fn append_marker(&mut self, _: &TxnMarker) -> Result<Offset, WriteError> {
        unreachable!("the share coordinator has no transactions")
    }
}

fn key() -> ShareKey {
    ShareKey { group: "g".into(), topic: TopicId::ZERO, partition: 0 }
}

fn text(Violation { invariant, evidence }: Violation) -> String {
    format!("{invariant}: {evidence}")
}

impl Queue {
    pub fn new(left: Scope) -> Queue {
        let (records, coordinator) =
            ((0..left.records.into()).collect(), Shard::new(ShareStates::default(), CONFIG));
        let (letters, log, leaders, model) = Default::default();
        let mut queue = Queue { left, records, letters, coordinator, log, leaders, model };
        queue.model.high_watermark = left.records.into();
        let initialized = queue.decide(|it, ctx| it.initialize(&key(), (STATE_EPOCH, 0), ctx));
        initialized.expect("there is no state yet");
        queue.elect().expect("the first leader finds the state");
        queue
    }

    fn decide<T>(
        &mut self,
        decide: impl FnOnce(&mut ShareStates, &mut ShareContext<'_>) -> T,
    ) -> T {
        let moment = Moment { now: Instant::default(), wall_ms: 0 };
        self.coordinator.on_event(moment, &mut self.log, decide).output
    }

    fn elect(&mut self) -> Result<(), String> {
        let epoch = self.leaders.len() as i32;
        let read = self.decide(|it, ctx| it.read(&key(), epoch, ctx));
        let (state_epoch, stored) = read.map_err(|code| code.to_string())?;
        let (window, now) = (Window::load(&stored, &RULES, Instant::default()), Instant::default());
        self.leaders.push(Some(Leader { window, now, write: None, waiting: [None; 2] }));
        let loaded = ShareEvent::Loaded { state_epoch, state: probes::state(&stored) };
        self.model.observe(epoch, &loaded).map_err(text)
    }

    fn fetch(&self, leader: &mut Leader, member: &str) -> Vec<Acquired> {
        let Some(wanted) = leader.window.wanted(1, &RULES) else { return vec![] };
        let batch = |at: &i64| LogBatch { offsets: *at..at + 1, is_skipped: false };
        let batches = Vec::from_iter(self.records.range(wanted.start..).map(batch));
        let demand = Demand {
            member: Text::new(member),
            records_max: 1,
            is_exact: true,
            range_records: 1,
            has_others: false,
        };
        leader.window.acquire(&demand, (wanted.start, &batches), &RULES, leader.now)
    }

    /// Returns whether the leader goes on.
    fn step(&mut self, epoch: i32, leader: &mut Leader, step: Step) -> Result<bool, Violation> {
        match step {
            Step::Fetch { member } => {
                let name = MEMBERS[usize::from(member)];
                let ranges = self.fetch(leader, name);
                self.model.observe(epoch, &probes::acquired(name, &ranges, &RULES, leader.now))?;
            }
            Step::Acknowledge { member, offset, kind } => {
                let (name, offset) = (Text::from(MEMBERS[usize::from(member)]), i64::from(offset));
                let (all, start) =
                    ([Acknowledgement::new(offset..offset + 1, kind)], leader.window.start());
                let write = leader.window.acknowledge(&name, &all, &RULES, leader.now).ok();
                let outcome = (start, write.is_some());
                self.model.observe(
                    epoch,
                    &probes::acknowledged(&name, &all, outcome, &RULES, leader.now),
                )?;
                // A member that turns to one leader has given up on the other.
                self.leaders
                    .iter_mut()
                    .flatten()
                    .for_each(|it| it.waiting[usize::from(member)] = None);
                leader.waiting[usize::from(member)] = write.map(|write| (write, offset, kind));
                self.left.releases -= u8::from(kind == Release);
                self.left.rejects -= u8::from(kind == Reject);
            }
            Step::TimeOut => {
                self.left.timeouts -= 1;
                leader.time_out();
            }
            Step::SendWrite => {
                let write =
                    leader.write.insert(leader.window.begin_write().expect("one is wanted"));
                let epochs = Epochs { state: STATE_EPOCH, leader: epoch };
                return Ok(self.decide(|it, ctx| it.write(&key(), epochs, write, ctx)).is_ok());
            }
            Step::HearOfWrite => {
                let state = probes::state(&leader.write.take().expect("one was sent"));
                leader.window.on_written();
                self.model.observe(epoch, &ShareEvent::Written { state })?;
            }
            Step::WriteLetter => self.letters.extend(leader.write_letter()),
        }
        for (name, waiting) in MEMBERS.iter().zip(&mut leader.waiting) {
            if let Some((_, at, kind)) = waiting.take_if(|it| it.0 <= leader.window.written()) {
                self.model.on_confirmed(name, &vec![(at..at + 1, kind as i8)])?;
            }
        }
        leader.window.take_counts();
        Ok(true)
    }

    fn check_coordinator(&self) -> Result<(), String> {
        let mut replayed = ShareStates::default();
        for record in &self.log.records[self.log.start..] {
            replayed.replay(Offset(0), record.clone()).map_err(|error| error.to_string())?;
        }
        let view =
            |states: &ShareStates| states.get(&key()).map(|it| (it.epochs, it.stored.clone()));
        let (live, replayed) = (view(self.coordinator.machine()), view(&replayed));
        let Some((_, stored)) = live.as_ref().filter(|_| live == replayed) else {
            return Err(format!("the coordinator has {live:?}, and its log gives {replayed:?}"));
        };
        let complete =
            stored.outcomes().filter(|it| [ACKNOWLEDGED, ARCHIVED].contains(&it.1.state));
        match complete.flat_map(|it| it.0).count() as i32 == stored.complete_count() {
            true => Ok(()),
            false => Err(format!("the count of complete records is wrong in {stored:?}")),
        }
    }

    /// A member that accepts everything must get to the end of the log.
    fn check_drains(&self) -> Result<(), String> {
        let mut leader = self.leaders.last().cloned().flatten().ok_or("the leader was fenced")?;
        leader.time_out();
        for _ in 0..3 * self.left.records + 3 {
            if leader.write.take().or_else(|| leader.window.begin_write()).is_some() {
                leader.window.on_written();
            }
            leader.write_letter();
            for Acquired { offsets, .. } in self.fetch(&mut leader, "a") {
                let all = [Acknowledgement::new(offsets, Accept)];
                let accepted = leader.window.acknowledge(&"a".into(), &all, &RULES, leader.now);
                accepted.map_err(|error| error.to_string())?;
            }
            if leader.window.start() == i64::from(self.left.records) {
                return Ok(());
            }
        }
        Err(format!("the queue does not drain: {:?}", leader.window))
    }
}

impl Leader {
    fn time_out(&mut self) {
        self.now = self.now.after(RULES.lock_duration);
        self.window.on_time(&RULES, self.now);
    }

    fn write_letter(&mut self) -> std::ops::Range<i64> {
        let due = self.window.due_letters().next();
        due.inspect(|it| self.window.on_letters_written(it)).map_or(0..0, |it| it.offsets)
    }

    fn steps(&self, left: Scope) -> Vec<Step> {
        let Leader { window, write, waiting, .. } = self;
        let mut steps = vec![
            (Step::TimeOut, left.timeouts > 0 && window.next_deadline(&RULES).is_some()),
            (Step::SendWrite, window.wants_write()),
            (Step::HearOfWrite, write.is_some()),
            (Step::WriteLetter, window.due_letters().next().is_some()),
        ];
        for member in (0..2).filter(|it| waiting[usize::from(*it)].is_none()) {
            steps.push((Step::Fetch { member }, true));
            for offset in window.start() as u8..window.end() as u8 {
                let kinds = [(Accept, 1), (Release, left.releases), (Reject, left.rejects)];
                steps.extend(
                    kinds.map(|(kind, n)| (Step::Acknowledge { member, offset, kind }, n > 0)),
                );
            }
        }
        steps.into_iter().filter_map(|(step, is_possible)| is_possible.then_some(step)).collect()
    }
}

impl World for Queue {
    type Event = Event;

    fn events(&self) -> Vec<Event> {
        let mut events = vec![];
        for (epoch, leader) in (0..).zip(&self.leaders) {
            let steps = leader.iter().flat_map(|it| it.steps(self.left));
            events.extend(steps.map(|step| Event::At { epoch, step }));
        }
        events.extend((self.left.failovers > 0).then_some(Event::FailOver));
        events.extend(
            (self.left.compactions > 0 && self.records.len() > 1).then_some(Event::Compact),
        );
        events.extend((self.left.prunings > 0).then_some(Event::Prune));
        events
    }

    fn happen(&mut self, event: Event) -> Result<bool, String> {
        let before = (self.log.records.len(), self.log.start);
        match event {
            Event::At { epoch, step } => {
                let mut leader = self.leaders[usize::from(epoch)].take().expect("it has steps");
                let window = leader.window.clone();
                let goes_on = self.step(epoch.into(), &mut leader, step).map_err(text)?;
                if leader.window == window {
                    return Ok(false);
                }
                self.leaders[usize::from(epoch)] = goes_on.then_some(leader);
            }
            Event::FailOver => {
                self.left.failovers -= 1;
                self.elect()?;
            }
            Event::Compact => {
                self.left.compactions -= 1;
                self.records.pop_first();
            }
            Event::Prune => {
                self.left.prunings -= 1;
                self.decide(|it, ctx| it.on_timer((), ctx));
                self.log.start =
                    self.decide(|it, ctx| it.prune(|_| true, ctx)).ok_or("not pruned")?.0 as usize;
            }
        }
        if before != (self.log.records.len(), self.log.start) {
            self.check_coordinator()?;
        }
        self.model
            .check_log(&self.records, Some(&self.letters), RULES.delivery_limit)
            .map_err(text)?;
        self.check_drains().map(|()| true)
    }

    /// A successor must load all that was written, and drain the queue from there.
    fn check_reload(&self) -> Result<(), String> {
        let mut successor = self.clone();
        successor.elect()?;
        successor.check_coordinator()?;
        successor.check_drains()
    }

    fn fingerprint(&self, choices: &mut Vec<u32>) -> u64 {
        let Scope { releases, rejects, timeouts, failovers, compactions, prunings, .. } = self.left;
        add_faults_left(choices, &[releases, rejects, timeouts, failovers, compactions]);
        let coordinator = (self.coordinator.machine().get(&key()), prunings, self.log.start);
        Fingerprint::of(&(&self.records, &self.letters, &self.leaders, &self.model, coordinator))
    }

    fn counts(&self) -> Vec<(&'static str, usize)> {
        let start = self.coordinator.machine().summary(&key()).start_offset as usize;
        vec![("start offset", start), ("dead letters", self.letters.len())]
    }
}
