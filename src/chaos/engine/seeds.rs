//! The faults of each seed. The first seeds try one fault each, the most telling first; later ones combine two or
//! three. The seed also picks the records. Pure.

use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::baseline::Baseline;
use super::plan::{Comparison, Disturbance, Input, Planned, Promise, Setup};
use super::testbed::LOCK_MS;
use crate::fault::Action::{
    Crash, Delay, Disconnect, Fence, Late, MoveLeader, Rebalance, Refuse, RestartBroker, Terminate,
    Throttle, TimeOut, Trickle, Zombie,
};
use crate::fault::Moment::{Request, Response};
use crate::fault::Point::{Assignment, Commit, EndTransaction, Fetch, Produce};
use crate::fault::{Action, Fault, Moment, Point, Trigger, Until};

const SHORT_MS: u64 = 700;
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

#[derive(Clone, Copy)]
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
    Outage,
    /// Until the transaction times out, or the locks of a share group expire.
    Expiry,
}

const SWEEP: [Template; 36] = {
    use Lasts::{Briefly, Expiry, Once, Outage, UntilClosed, UntilCommitted, UntilRetried};
    use Template::Traffic;
    [
        Traffic(Crash, Request, Produce, UntilCommitted),
        Traffic(Crash, Request, Commit, Once),
        Traffic(Refuse, Request, Produce, Outage),
        Traffic(TimeOut, Response, Produce, Once),
        Traffic(Crash, Response, Commit, Once),
        Traffic(Zombie, Request, Produce, UntilCommitted),
        Template::AbortedInput,
        Template::DuplicateInput,
        Template::FirstFetch,
        Traffic(Rebalance, Request, Commit, Once),
        Traffic(Crash, Response, EndTransaction, Once),
        Traffic(Refuse, Request, Produce, Once),
        Traffic(TimeOut, Response, Produce, Outage),
        Traffic(Terminate, Request, Produce, UntilClosed),
        Traffic(Fence, Request, EndTransaction, Once),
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

/// A record at which a fault can fire.
#[derive(Clone)]
struct Aim {
    wave: usize,
    input: Option<String>,
    output: Option<String>,
}

impl Seeds<'_> {
    pub fn draw(&self, seed: u64) -> Vec<Planned> {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let sweep: Vec<Template> =
            SWEEP.into_iter().filter(|template| self.fits(*template)).collect();
        let aims = self.aims();

        let single = seed.checked_sub(1).and_then(|index| sweep.get(index as usize));
        let templates: Vec<Template> = match single {
            Some(template) => vec![*template],
            None => {
                let count = random.random_range(2..=3);
                sweep.sample(&mut random, count).copied().collect()
            }
        };

        let place =
            |template: Template| Some(self.place(template, aims.choose(&mut random)?.clone()));
        let mut faults: Vec<Planned> = templates.into_iter().filter_map(place).collect();
        faults.sort_by_key(|planned| planned.wave);
        faults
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
            // A producer without input has no way to learn where it was.
            Template::Traffic(action, ..) if action.signals_process() => has_input,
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

    /// The best records: before the last wave, with an output, followed by their key if the order counts, and in a
    /// partition that the last wave reaches.
    fn aims(&self) -> Vec<Aim> {
        let waves = &self.setup.waves;
        let Some(last_wave) = waves.last() else {
            let outputs = self.baseline.outputs.iter().map(|output| Some(output.id.clone()));
            let outputs = outputs.chain(self.baseline.outputs.is_empty().then_some(None));
            return outputs.map(|output| Aim { wave: 0, input: None, output }).collect();
        };

        let mut ids = self.setup.ids();
        let mut best = Vec::new();
        let mut best_score = 0;
        for (wave, inputs) in waves.iter().enumerate() {
            for (index, input) in inputs.iter().enumerate() {
                let id = ids.of(&input.topic, &input.record());
                let output = self.baseline.matched_ids.contains_key(&id).then(|| id.clone());
                let is_followed = last_wave.iter().any(|later: &Input| {
                    later.topic == input.topic && later.partition == input.partition
                });
                let key = input.record().key;
                let has_order = self.setup.ordered
                    && inputs[index + 1..].iter().any(|later| later.record().key == key);
                let merits =
                    [wave + 1 < waves.len(), output.is_some(), has_order, is_followed, wave > 0];
                let score = merits.into_iter().fold(0, |score, holds| 2 * score + u32::from(holds));

                if score > best_score {
                    best_score = score;
                    best.clear();
                }
                best.extend((score == best_score).then_some(Aim { wave, input: Some(id), output }));
            }
        }
        best
    }

    fn place(&self, template: Template, aim: Aim) -> Planned {
        let traffic = |wave: usize, action: Action, when: Trigger, lasts: Lasts| {
            let fault = Fault {
                action,
                when,
                until: lasts.until(),
                limit_ms: self.limit_ms(action, lasts),
            };
            Planned { wave, fault: Disturbance::Traffic(fault) }
        };
        let any = |point: Point| Trigger {
            moment: Response,
            point,
            input: None,
            output: None,
            sample: None,
        };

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
                let output = aim.output.filter(|_| matches!(point, Produce | EndTransaction));
                traffic(
                    aim.wave,
                    action,
                    Trigger { moment, point, input: aim.input, output, sample: None },
                    lasts,
                )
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
            Lasts::Outage => Until::ClientGivesUp,
        }
    }
}
