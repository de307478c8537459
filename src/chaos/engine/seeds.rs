//! The faults of each seed. The first seeds are the cells of the `coverage`, the next ones try one
//! of the other faults each, and later ones combine two or three. The seed also picks the records.
//! Pure.

use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::baseline::Baseline;
use super::coverage::{Cell, Coverage, Mishap};
use super::paths::Path;
use super::plan::{Comparison, Disturbance, Input, Planned, Promise, Setup};
use super::testbed::LOCK_MS;
use crate::fault::Action::{
    Crash, Delay, Deny, Disconnect, Fence, Late, MoveLeader, Rebalance, Refuse, RestartBroker,
    Terminate, Throttle, TimeOut, Trickle, Zombie,
};
use crate::fault::Moment::{Request, Response};
use crate::fault::Point::{Assignment, Commit, EndTransaction, Fetch, Produce};
use crate::fault::{Action, Fault, Moment, Point, Trigger, Until};

const SHORT_MS: u64 = 700;
/// A denial outlasts the few quick retries after which a program may drop a record.
const RETRIES_MS: u64 = 3000;
/// For another member to take over: a classic group learns of a rebalance by a heartbeat, every 3 s.
const TAKEOVER_MS: u64 = 6000;
const COMMIT_WAIT_MS_MAX: u64 = 8000;
/// A longer delay between a fetch and its commit means commits by a timer.
const PROMPT_COMMIT: Duration = Duration::from_secs(1);
const OUTAGE_MAX: Duration = Duration::from_secs(600);

pub struct Choices {
    pub outage: Duration,
    pub duplicates_input: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Template {
    Traffic(Action, Moment, Point, Lasts),
    /// A crash before anything is committed.
    FirstFetch,
    AbortedInput,
    DuplicateInput,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Lasts {
    Once,
    Briefly,
    UntilCommitted,
    UntilClosed,
    UntilRetried,
    SomeRetries,
    Outage,
    /// Until the transaction times out, or the locks of a share group expire.
    Expiry,
}

/// Each attempt is written, and the client may give up and have the record sent again.
const LASTING_TIMEOUT: Template = Template::Traffic(TimeOut, Response, Produce, Lasts::Outage);

/// The faults besides those of the coverage, with the most telling one first.
const SWEEP: [Template; 31] = {
    use Lasts::{Briefly, Expiry, Once, Outage, UntilClosed, UntilCommitted, UntilRetried};
    use Template::Traffic;
    [
        Traffic(Zombie, Request, Produce, UntilCommitted),
        Template::AbortedInput,
        Template::DuplicateInput,
        Template::FirstFetch,
        Traffic(Rebalance, Request, Commit, Once),
        // This denial names no topic, so it also reaches a write that only follows a failed one.
        Traffic(Deny, Request, Produce, Outage),
        Traffic(Refuse, Request, Produce, Outage),
        Traffic(Refuse, Request, Produce, Once),
        LASTING_TIMEOUT,
        Traffic(Terminate, Request, Produce, UntilClosed),
        Traffic(TimeOut, Response, EndTransaction, Outage),
        Traffic(Disconnect, Request, Produce, Once),
        Traffic(Delay, Request, Commit, Expiry),
        Traffic(Refuse, Request, Commit, Briefly),
        Traffic(Zombie, Response, Fetch, UntilCommitted),
        Traffic(MoveLeader, Request, Produce, Once),
        Traffic(Rebalance, Request, Produce, Once),
        Traffic(RestartBroker, Response, Produce, Once),
        Traffic(Late, Request, Produce, UntilRetried),
        Traffic(Crash, Response, Produce, Once),
        Traffic(Crash, Request, EndTransaction, Once),
        Traffic(Disconnect, Response, Commit, Once),
        Traffic(Disconnect, Response, Produce, UntilClosed),
        Traffic(TimeOut, Request, Produce, Once),
        Traffic(TimeOut, Request, Commit, Once),
        Traffic(MoveLeader, Request, Commit, Once),
        Traffic(Terminate, Response, Fetch, Once),
        Traffic(Delay, Response, Fetch, Briefly),
        Traffic(Trickle, Response, Fetch, Briefly),
        Traffic(Throttle, Response, Fetch, Briefly),
        Traffic(Crash, Response, Assignment, Once),
    ]
};

impl Choices {
    pub fn check(&self) -> Result<(), String> {
        (self.outage <= OUTAGE_MAX)
            .then_some(())
            .ok_or("--outage takes at most ten minutes".to_owned())
    }
}

pub struct Seeds<'a> {
    pub setup: &'a Setup,
    pub baseline: &'a Baseline,
    pub choices: &'a Choices,
}

/// A fault, and the path that it must strike if it has one.
#[derive(Clone, Copy)]
struct Entry<'a> {
    template: Template,
    path: Option<&'a Path>,
}

/// A record at which a fault can fire. The default is the first record that comes.
#[derive(Clone, Default)]
struct Aim {
    wave: usize,
    input: Option<String>,
    output: Option<String>,
}

impl Seeds<'_> {
    pub fn draw(&self, seed: u64) -> Vec<Planned> {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let coverage = Coverage::new(self.baseline);
        let mut sweep = Vec::from_iter(coverage.cells().iter().map(|cell| self.entry(cell)));
        sweep
            .extend(self.other_faults().into_iter().map(|template| Entry { template, path: None }));

        let single = seed.checked_sub(1).and_then(|index| sweep.get(index as usize));
        let entries: Vec<Entry<'_>> = match single {
            Some(entry) => vec![*entry],
            None => {
                let count = random.random_range(2..=3);
                sweep.sample(&mut random, count).copied().collect()
            }
        };

        let place = |entry: Entry<'_>| {
            let aim = self.aims(entry.path).choose(&mut random).cloned();
            self.place(entry, aim.unwrap_or_default())
        };
        let mut faults: Vec<Planned> = entries.into_iter().map(place).collect();
        faults.sort_by_key(|planned| planned.wave);
        faults
    }

    /// The fault of a cell at the first call of its path, for a seed whose record took another one.
    pub fn at_first_call(&self, cell: &Cell) -> Vec<Planned> {
        vec![self.place(self.entry(cell), Aim::default())]
    }

    fn entry<'c>(&self, cell: &'c Cell) -> Entry<'c> {
        use Template::Traffic;

        let template = match (cell.fault, cell.path.point) {
            (Mishap::KilledBefore, Produce) => {
                Traffic(Crash, Request, Produce, Lasts::UntilCommitted)
            }
            (Mishap::KilledBefore, point) => Traffic(Crash, Request, point, Lasts::Once),
            (Mishap::KilledAfter, point) => Traffic(Crash, Response, point, Lasts::Once),
            (Mishap::TimesOut, point) => Traffic(TimeOut, Response, point, Lasts::Once),
            (Mishap::Fails, Produce) if self.may_deny_again() => {
                Traffic(Deny, Request, Produce, Lasts::SomeRetries)
            }
            (Mishap::Fails, Produce) => Traffic(Deny, Request, Produce, Lasts::Once),
            (Mishap::Fails, point) => Traffic(Fence, Request, point, Lasts::Once),
        };
        Entry { template, path: Some(&cell.path) }
    }

    /// A share consumer that releases a record after each denial would use up its deliveries.
    fn may_deny_again(&self) -> bool {
        !self.baseline.habits.has_share_group
    }

    fn other_faults(&self) -> Vec<Template> {
        let mut templates =
            Vec::from_iter(SWEEP.into_iter().filter(|template| self.fits(*template)));

        // A lasting timeout is slow and finds duplicates, so it comes last where those do no harm.
        if self.setup.expect == Promise::AtLeastOnce
            || self.baseline.habits.points.contains(&EndTransaction)
        {
            templates.sort_by_key(|template| *template == LASTING_TIMEOUT);
        }
        templates
    }

    fn fits(&self, template: Template) -> bool {
        let habits = &self.baseline.habits;
        let has_input = !self.setup.waves.is_empty();
        let uses = |point: Point| habits.points.contains(&point);

        match template {
            Template::FirstFetch => has_input,
            // A share group's isolation is no setting of the program.
            Template::AbortedInput => {
                has_input && !habits.has_share_group && self.may_abort_input()
            }
            Template::DuplicateInput => self.choices.duplicates_input,
            Template::Traffic(_, _, point, _) if !uses(point) => false,
            // Nothing in Kafka hands the work of a frozen producer to another process.
            Template::Traffic(Zombie, ..) => has_input,
            Template::Traffic(Deny, ..) => self.may_deny_again(),
            Template::Traffic(Rebalance, ..) => uses(Assignment),
            Template::Traffic(Late, ..) => !uses(EndTransaction),
            Template::Traffic(Trickle, ..) => !habits.has_share_group,
            Template::Traffic(.., Lasts::Expiry) => self.expiry_ms().is_some(),
            Template::Traffic(..) => true,
        }
    }

    /// An aborted copy of a record is only a duplicate. But it shifts the offsets, of which outputs may be made.
    fn may_abort_input(&self) -> bool {
        let has_input_ids =
            self.setup.compare == Comparison::Counts && !self.baseline.matched_ids.is_empty();
        let ignores_offsets = self.setup.outputs.is_empty() || has_input_ids;

        match self.setup.expect {
            Promise::ExactlyOnce if self.baseline.habits.reads_uncommitted => true,
            Promise::AtMostOnce if self.baseline.habits.reads_uncommitted => false,
            _ => ignores_offsets,
        }
    }

    fn expiry_ms(&self) -> Option<u64> {
        let habits = &self.baseline.habits;
        let timeout = habits.transaction_timeout.filter(|timeout| *timeout <= self.choices.outage);
        let expiry_ms = habits
            .has_share_group
            .then_some(LOCK_MS)
            .or(timeout.map(|timeout| timeout.as_millis() as u64));
        expiry_ms.map(|ms| ms + SHORT_MS)
    }

    /// The records that take a path. It may be unknown which ones do.
    fn aims(&self, path: Option<&Path>) -> Vec<Aim> {
        let topic = path.and_then(|path| path.topic.as_ref());
        let is_commit = path.is_some_and(|path| path.point == Commit);

        if self.setup.waves.is_empty() {
            let outputs = self.baseline.outputs.iter();
            let outputs = outputs.filter(|output| topic.is_none_or(|topic| *topic == output.topic));
            return outputs
                .map(|output| Aim { output: Some(output.id.clone()), ..Aim::default() })
                .collect();
        }

        let with_any_output = |aim: Aim| {
            let output = aim.input.clone().filter(|id| self.baseline.matched_ids.contains_key(id));
            Aim { output, ..aim }
        };
        match topic {
            None => self.best_aims(&|_, aim| Some(with_any_output(aim))),
            Some(topic) if is_commit => {
                self.best_aims(&|input, aim| (input.topic == *topic).then(|| with_any_output(aim)))
            }
            Some(topic) => self.aims_of_writes(topic),
        }
    }

    fn aims_of_writes(&self, topic: &String) -> Vec<Aim> {
        let written = &self.baseline.calls.writes[topic].ids;
        let aims = self.best_aims(&|_, aim| {
            let output = aim.input.clone().filter(|id| written.contains(id))?;
            Some(Aim { output: Some(output), ..aim })
        });

        // The main output is most likely written in each wave, unlike the other topics.
        if aims.is_empty() && self.setup.outputs.first() == Some(topic) {
            return self.best_aims(&|_, aim| Some(aim));
        }
        aims
    }

    /// The best records that `select` takes: before the last wave, with an output, followed by
    /// their key if the order counts, and in a partition that the last wave reaches.
    fn best_aims(&self, select: &dyn Fn(&Input, Aim) -> Option<Aim>) -> Vec<Aim> {
        let waves = &self.setup.waves;
        let last_wave = waves.last().expect("the program has input");

        let mut ids = self.setup.ids();
        let mut best = Vec::new();
        let mut best_score = 0;
        for (wave, inputs) in waves.iter().enumerate() {
            for (index, input) in inputs.iter().enumerate() {
                let id = ids.of(&input.topic, &input.record());
                let Some(aim) = select(input, Aim { wave, input: Some(id), output: None }) else {
                    continue;
                };

                let is_followed = last_wave.iter().any(|later: &Input| {
                    later.topic == input.topic && later.partition == input.partition
                });
                let key = input.record().key;
                let has_order = self.setup.ordered
                    && inputs[index + 1..].iter().any(|later| later.record().key == key);
                let merits = [
                    wave + 1 < waves.len(),
                    aim.output.is_some(),
                    has_order,
                    is_followed,
                    wave > 0,
                ];
                let score = merits.into_iter().fold(0, |score, holds| 2 * score + u32::from(holds));

                if score > best_score {
                    best_score = score;
                    best.clear();
                }
                best.extend((score == best_score).then_some(aim));
            }
        }
        best
    }

    fn place(&self, Entry { template, path }: Entry<'_>, aim: Aim) -> Planned {
        let traffic = |wave: usize, action: Action, when: Trigger, lasts: Lasts| {
            let fault = Fault {
                action,
                when,
                until: lasts.until(),
                limit_ms: self.limit_ms(action, lasts),
            };
            Planned { wave, fault: Disturbance::Traffic(fault) }
        };
        let any = |point: Point| Trigger::any(Response, point);

        match template {
            Template::AbortedInput => Planned { wave: aim.wave, fault: Disturbance::AbortedInput },
            Template::DuplicateInput => {
                Planned { wave: aim.wave, fault: Disturbance::DuplicateInput }
            }
            Template::FirstFetch => traffic(0, Crash, any(Fetch), Lasts::Once),
            Template::Traffic(action, _, Assignment, lasts) => {
                traffic(0, action, any(Assignment), lasts)
            }
            Template::Traffic(action, moment, point, lasts) => {
                let when = Trigger {
                    topic: path.and_then(|path| path.topic.clone()),
                    group: path.and_then(|path| path.group.clone()),
                    input: aim.input,
                    output: aim.output.filter(|_| matches!(point, Produce | EndTransaction)),
                    ..Trigger::any(moment, point)
                };
                traffic(aim.wave, action, when, lasts)
            }
        }
    }

    /// Measured times are rounded coarsely, so that the same seed gives the same plan.
    fn limit_ms(&self, action: Action, lasts: Lasts) -> u64 {
        let commits_promptly = self.baseline.habits.commit_delay < PROMPT_COMMIT;
        match lasts {
            Lasts::Once => 0,
            Lasts::UntilCommitted if !commits_promptly => COMMIT_WAIT_MS_MAX,
            Lasts::UntilCommitted if action == Zombie => TAKEOVER_MS,
            Lasts::UntilRetried => TAKEOVER_MS,
            Lasts::Briefly => SHORT_MS,
            Lasts::UntilCommitted | Lasts::UntilClosed => {
                PROMPT_COMMIT.as_millis() as u64 + SHORT_MS
            }
            Lasts::SomeRetries => RETRIES_MS.min(self.choices.outage.as_millis() as u64),
            Lasts::Outage => self.choices.outage.as_millis() as u64,
            Lasts::Expiry => {
                self.expiry_ms().expect("the template fits").min(OUTAGE_MAX.as_millis() as u64)
            }
        }
    }
}

impl Lasts {
    fn until(self) -> Until {
        match self {
            Lasts::Once => Until::Now,
            Lasts::Briefly | Lasts::Expiry => Until::Limit,
            Lasts::UntilCommitted => Until::Committed,
            Lasts::UntilClosed => Until::ClientCloses,
            Lasts::UntilRetried => Until::RetrySucceeds,
            Lasts::SomeRetries | Lasts::Outage => Until::ClientGivesUp,
        }
    }
}
