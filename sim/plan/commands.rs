//! The commands with which an operator moves replicas during the faults, and asks about a stop.

use ottla_sim_world::prng::Prng;
use serde::{Deserialize, Serialize};

use super::{Move, Plan, PlannedMove};

/// Of the plans that have moves, those in which commands make them.
const WITH_COMMANDS: f64 = 0.5;

/// Of the small worlds without moves, those in which `can-stop` runs all the time.
const WITH_QUESTIONS: f64 = 0.5;
const QUESTION_EVERY_MS: usize = 400;

/// The coordinators' logs can only move if they are not on all brokers.
const INTERNAL_REPLICATION_FACTORS: [&str; 3] = [
    "offsets.topic.replication.factor",
    "transaction.state.log.replication.factor",
    "share.coordinator.state.topic.replication.factor",
];

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// Each partition goes to as many of these brokers as it has replicas. That replaces its move.
    Reassign {
        brokers: Vec<usize>,
    },
    Balance,
    CancelMoves,
    AwaitMoves,
    /// Moves the broker's replicas away under a throttle, and unregisters it if it is fenced soon
    /// afterwards. A restart then brings it back.
    Drain {
        node: usize,
    },
}

impl Plan {
    pub fn drains_brokers(&self) -> bool {
        self.moves.iter().any(|planned| {
            matches!(planned.what, Move::ByCommand { command: Command::Drain { .. }, .. })
        })
    }

    /// A wrong verdict lasts only until the controller fences a broker, so it is asked for often.
    pub(super) fn draw_questions(&mut self, prng: &mut Prng) {
        if !self.moves.is_empty() || !prng.happens(WITH_QUESTIONS) {
            return;
        }

        for at_ms in (0..self.lasts_ms).step_by(QUESTION_EVERY_MS) {
            self.moves.push(PlannedMove { at_ms, topic: 0, partition: 0, what: Move::AskToStop });
        }
    }

    /// Commands replace the single moves, whose client relies on being the only one that moves any.
    pub(super) fn draw_commands(&mut self, prng: &mut Prng) {
        if self.moves.is_empty() || !prng.happens(WITH_COMMANDS) {
            return;
        }

        self.moves.clear();
        for name in INTERNAL_REPLICATION_FACTORS {
            self.options.insert(name.to_owned(), "2".to_owned());
        }

        let mut at_ms = 1000;
        while at_ms < self.lasts_ms {
            let mut brokers: Vec<usize> = self.brokers().collect();
            let first = prng.index(brokers.len());
            brokers.rotate_left(first);

            let command = match prng.index(8) {
                0 => Command::Balance,
                1 => Command::CancelMoves,
                2 => Command::AwaitMoves,
                3 | 4 => Command::Drain { node: brokers[0] },
                _ => Command::Reassign { brokers },
            };
            let within_ms = *prng.pick(&[30, 300, 3000, 3000]);
            let what = Move::ByCommand { command, within_ms };
            self.moves.push(PlannedMove { at_ms, topic: 0, partition: 0, what });

            let asked_ms = at_ms + prng.between(0..500);
            let what = Move::AskToStop;
            self.moves.push(PlannedMove { at_ms: asked_ms, topic: 0, partition: 0, what });
            at_ms += prng.between(1..3000);
        }
    }
}
