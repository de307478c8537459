//! The share coordinator with two partitions. Their states are initialized again, deleted, and
//! written by old leaders, their topics are deleted, and the log is pruned by the real timer.

use std::collections::BTreeMap;

use ottla_base::types::TopicId;
use ottla_coordinator::delivery::stored::{
    ACKNOWLEDGED, ARCHIVED, AVAILABLE, Outcome, StoredState, UNSET,
};
use ottla_coordinator::share::state::Epochs;
use ottla_coordinator::share::{ShareKey, ShareStateConfig, ShareStates};
use ottla_sim_world::prng::Prng;

use super::{REFUSES, Timed, Trace, Verdict, expect_equal};

const STEPS: usize = 150;
const CONFIG: ShareStateConfig =
    ShareStateConfig { updates_per_snapshot: 3, prune_interval_ms: 1000 };
const NO_LEADER: i32 = -1;

/// What the coordinator must know of a share partition.
#[derive(Clone, Debug, PartialEq)]
struct Known {
    epochs: Epochs,
    start: i64,
    outcomes: BTreeMap<i64, Outcome>,
}

struct Walk<'a> {
    timed: Timed<ShareStates>,
    prng: &'a mut Prng,
    trace: &'a mut Trace,
    known: BTreeMap<ShareKey, Known>,
}

pub(super) fn walk(prng: &mut Prng, trace: &mut Trace) -> Verdict {
    let keys =
        [1, 2].map(|id| ShareKey { group: "g".into(), topic: TopicId([id; 16]), partition: 0 });
    let timed = Timed::new(CONFIG, Vec::new());
    let mut walk = Walk { timed, prng, trace, known: BTreeMap::new() };

    for _ in 0..STEPS {
        let key = walk.prng.pick(&keys);
        walk.take_step(key)?;

        let replayed = walk.timed.replayed();
        for key in &keys {
            let known = walk.known.get(key);
            expect_equal("a share partition", view(walk.timed.machine(), key).as_ref(), known)?;
            expect_equal("after a reload", view(replayed.machine(), key).as_ref(), known)?;
        }
    }
    Ok(())
}

fn view(states: &ShareStates, key: &ShareKey) -> Option<Known> {
    let state = states.get(key)?;
    let outcomes = state.stored.outcomes();
    let outcomes = outcomes.flat_map(|(offsets, outcome)| offsets.map(move |at| (at, outcome)));
    Some(Known { epochs: state.epochs, start: state.stored.start(), outcomes: outcomes.collect() })
}

impl Walk<'_> {
    fn take_step(&mut self, key: &ShareKey) -> Verdict {
        let current =
            self.known.get(key).map_or(Epochs { state: 0, leader: 0 }, |known| known.epochs);
        let mut near = |epoch: i32| (epoch + *self.prng.pick(&[-1, 0, 0, 0, 0, 1])).max(0);
        let epochs = Epochs { state: near(current.state), leader: near(current.leader) };

        let before = self.known.clone();
        self.timed.log.set_refusing(self.prng.happens(REFUSES));
        self.trace.note(self.timed.wall_ms, format_args!("{key} {epochs:?}"));

        let (is_accepted, must_be_accepted) = match self.prng.index(20) {
            0..2 => self.initialize(key, epochs.state),
            2..6 => self.read(key, epochs.leader),
            6..16 => self.write(key, epochs),
            16 => {
                self.trace.note(self.timed.wall_ms, "deletion");
                self.known.remove(key);
                (self.timed.decide(|states, ctx| states.delete(key, ctx)).is_ok(), true)
            }
            17 => {
                self.trace.note(self.timed.wall_ms, "failover");
                self.timed.fail_over();
                return Ok(());
            }
            _ => return self.prune(key),
        };

        if self.timed.log.has_refused {
            self.known = before;
        }
        expect_equal("its success", is_accepted, must_be_accepted && !self.timed.log.has_refused)
    }

    /// Each request returns whether it has succeeded, and whether it had to.
    fn initialize(&mut self, key: &ShareKey, state_epoch: i32) -> (bool, bool) {
        let known_epoch = self.known.get(key).map_or(-1, |known| known.epochs.state);
        let start = match state_epoch == known_epoch {
            true => UNSET,
            false => *self.prng.pick(&[UNSET, 0, (1 << 31) - 5, (1 << 32) - 5]),
        };
        self.trace.note(self.timed.wall_ms, format_args!("initialization at {start}"));

        if state_epoch > known_epoch {
            let epochs = Epochs { state: state_epoch, leader: NO_LEADER };
            self.known.insert(key.clone(), Known { epochs, start, outcomes: BTreeMap::new() });
        }
        let result =
            self.timed.decide(|states, ctx| states.initialize(key, (state_epoch, start), ctx));
        (result.is_ok(), state_epoch >= known_epoch)
    }

    fn read(&mut self, key: &ShareKey, leader_epoch: i32) -> (bool, bool) {
        self.trace.note(self.timed.wall_ms, "read");
        let result = self.timed.decide(|states, ctx| states.read(key, leader_epoch, ctx));

        let known = self.known.get_mut(key).filter(|known| known.epochs.leader <= leader_epoch);
        let Some(known) = known else { return (result.is_ok(), false) };
        known.epochs.leader = leader_epoch;
        (result.is_ok(), true)
    }

    fn write(&mut self, key: &ShareKey, epochs: Epochs) -> (bool, bool) {
        let known_start = self.known.get(key).map_or(0, |known| known.start);
        let start = (known_start + *self.prng.pick(&[-2, 0, 0, 0, 1, 3])).max(0);
        let first = start + self.prng.index(6) as i64;
        let offsets = first..first + 1 + self.prng.index(4) as i64;
        let state = *self.prng.pick(&[AVAILABLE, ACKNOWLEDGED, ARCHIVED]);
        let outcome = Outcome { delivery_count: 1 + self.prng.index(3) as i16, state };

        let mut write = StoredState::new(start, 0);
        write.add(offsets.clone(), outcome);
        self.trace.note(self.timed.wall_ms, &write);
        let result = self.timed.decide(|states, ctx| states.write(key, epochs, &write, ctx));

        let known = self.known.get_mut(key).filter(|known| {
            known.epochs.state == epochs.state && (0..=epochs.leader).contains(&known.epochs.leader)
        });
        let Some(known) = known else { return (result.is_ok(), false) };
        for at in offsets {
            let latest = known.outcomes.entry(at).or_insert(outcome);
            *latest = outcome.max(*latest);
        }
        known.start = known.start.max(start);
        known.outcomes = known.outcomes.split_off(&known.start);
        (result.is_ok(), true)
    }

    /// The timer fires. Sometimes the topic of `key` was deleted before.
    fn prune(&mut self, key: &ShareKey) -> Verdict {
        let deleted = self.prng.happens(0.1).then_some(key.topic);
        self.trace.note(self.timed.wall_ms, format_args!("pruning without {deleted:?}"));
        self.timed.advance(i64::MAX, CONFIG.prune_interval_ms);

        let start = self.timed.decide(|states, ctx| states.prune(|id| Some(id) != deleted, ctx));
        expect_equal("whether it prunes", start.is_some(), !self.timed.log.has_refused)?;

        if let Some(start) = start {
            self.known.retain(|key, _| Some(key.topic) != deleted);
            self.timed.log.entries.retain(|(at, _)| *at >= start);
        }
        Ok(())
    }
}
