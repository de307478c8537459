//! What a fetcher asks for next, by what its disk has still to sync. Pure.
//!
//! A fetcher keeps about two responses at its disk. While it has them, it does not simply wait,
//! because its live partitions would be neither fetched nor acknowledged. Every few milliseconds it
//! asks for the partitions that have little to send, whose records pass the bulk in the journal.
//!
//! The size of a response follows the time that its records take to become durable. All fetchers of
//! a directory meet the same queue, so together they keep it short, however many they are. That
//! time may be longer on a disk with a long latency, and with a distant leader.
//!
//! **Invariant.** Bulk does not starve: the responses with only little do not count against it.

use std::collections::VecDeque;
use std::time::Duration;

use ottla_base::types::Instant;

use super::syncing::Ahead;

/// The leader takes each fetch at its end for a sign that the follower keeps up. So a follower
/// whose disk hangs must stop fetching, or it would stay in the ISR.
const AHEAD_TIME_MAX: Duration = Duration::from_secs(1);

/// A response that takes longer to become durable was too large.
const SYNC_TIME_WANTED: Duration = Duration::from_millis(100);
/// On a disk with a long latency it may take this many of the disk's syncs. Any response needs
/// several, so a smaller one would be no quicker, and would only leave the disk idle.
const SYNCS_TOLERATED: u32 = 15;

/// A fetcher whose disk has enough bulk asks for little this often. The journal's syncs then take
/// longer, so more rounds would only cost CPU time.
const LITTLE_INTERVAL_MIN: Duration = Duration::from_millis(5);
/// The interval is also this fraction of the time that the oldest round has waited. So hundreds of
/// fetchers that share a disk do not all ask at the highest rate.
const LITTLE_INTERVAL_PARTS: u32 = 16;

/// `E` is the end of one log.
pub(super) struct Backlog<E> {
    /// The rounds that are not known to be durable, the oldest first.
    rounds: VecDeque<Round<E>>,
    /// The size of a response, before the limits apply.
    response_bytes: usize,
    /// When the fetcher last knew its rounds to be unsynced.
    unsynced_at: Instant,
    is_waiting: bool,
}

pub(super) struct Round<E> {
    /// The ends of all logs of the fetcher that have unsynced records, also from earlier rounds.
    pub ends: Vec<E>,
    pub bytes: usize,
    pub demand: Demand,
    pub begun_at: Instant,
    pub ended_at: Instant,
}

/// What a request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Demand {
    Any {
        bytes: usize,
    },
    /// Only the partitions that have little to send. The leader answers at once.
    Little {
        bytes: usize,
    },
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step<E> {
    /// Ask again when this end is durable, and at the latest after `time_max`.
    WaitFor {
        end: E,
        time_max: Option<Duration>,
    },
    Fetch(Demand),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct BacklogLimits {
    /// What one partition may get. Smaller responses would waste the time of a disk that seeks.
    pub partition_bytes: usize,
    /// No response is larger, whatever the disk takes.
    pub response_bytes: usize,
    /// How long one sync of the disk takes at present.
    pub sync_time: Duration,
    pub ahead: Ahead,
    /// Producers may wait for the fetcher's partitions.
    pub is_live: bool,
}

impl Demand {
    /// The `max_bytes` of the request. A negative number asks only for little, and is never
    /// sent to Kafka.
    pub fn to_max_bytes(self) -> i32 {
        let narrow = |bytes| i32::try_from(bytes).expect("an option bounds the response");
        match self {
            Demand::Any { bytes } => narrow(bytes),
            Demand::Little { bytes } => -narrow(bytes),
        }
    }
}

impl BacklogLimits {
    /// How long a response may take to become durable. The disk needs work for two round trips
    /// more: one for little that may be under way, and one for the next response. The time stays
    /// well below that after which the fetcher stops, because that also stops its live partitions.
    fn tolerated_time(self, round_trip: Duration) -> Duration {
        let without_distance = SYNC_TIME_WANTED.max(SYNCS_TOLERATED * self.sync_time);
        (without_distance + 2 * round_trip).min(AHEAD_TIME_MAX / 2)
    }
}

impl<E> Default for Backlog<E> {
    fn default() -> Backlog<E> {
        Backlog {
            rounds: VecDeque::new(),
            response_bytes: usize::MAX,
            unsynced_at: Instant::default(),
            is_waiting: false,
        }
    }
}

impl<E: Clone> Backlog<E> {
    pub fn is_empty(&self) -> bool {
        self.rounds.is_empty()
    }

    pub fn on_round(&mut self, round: Round<E>) {
        self.rounds.push_back(round);
    }

    /// To be called after each round, and again after each wait.
    pub fn next_step(
        &mut self,
        limits: BacklogLimits,
        is_durable: impl Fn(&E) -> bool,
        now: Instant,
    ) -> Step<E> {
        // A wait ends as soon as its end is durable, so the rounds were unsynced until now.
        if std::mem::take(&mut self.is_waiting) {
            self.unsynced_at = now;
        }
        self.forget_durable_rounds(is_durable, limits);
        self.unsynced_at = now;

        let bytes = match limits.ahead {
            Ahead::Freely => {
                self.response_bytes.max(limits.partition_bytes).min(limits.response_bytes)
            }
            // The disk is idle during such a round trip, so smaller responses would slow the copy.
            Ahead::Never | Ahead::OneRound => limits.response_bytes,
        };

        if self.is_too_far_ahead(limits, now) {
            return self.wait(None);
        }
        // One response in the sync leaves room for the next, and two leave none.
        if self.bulk_bytes(bytes) <= bytes + bytes / 2 || limits.ahead != Ahead::Freely {
            return Step::Fetch(Demand::Any { bytes });
        }
        if !limits.is_live {
            return self.wait(None);
        }

        match self.little_due().since(now) {
            Duration::ZERO => Step::Fetch(Demand::Little { bytes }),
            rest => self.wait(Some(rest)),
        }
    }

    fn is_too_far_ahead(&self, limits: BacklogLimits, now: Instant) -> bool {
        let Some(oldest) = self.rounds.front() else { return false };
        match limits.ahead {
            Ahead::Never => true,
            Ahead::OneRound => self.rounds.len() > 1,
            Ahead::Freely => {
                self.earlier_bytes() > 2 * limits.response_bytes
                    || now.since(oldest.ended_at) >= AHEAD_TIME_MAX
            }
        }
    }

    /// When the next request for little should be sent.
    fn little_due(&self) -> Instant {
        let oldest = self.rounds.front().expect("the bulk is in some round");
        let newest = self.rounds.back().expect("the bulk is in some round");

        let waited = newest.ended_at.since(oldest.ended_at);
        newest.ended_at.after(LITTLE_INTERVAL_MIN.max(waited / LITTLE_INTERVAL_PARTS))
    }

    fn wait(&mut self, time_max: Option<Duration>) -> Step<E> {
        let end = self.rounds.front().and_then(|oldest| oldest.ends.last());
        let end = end.expect("a fetcher waits only for a round that is not durable").clone();

        self.is_waiting = true;
        Step::WaitFor { end, time_max }
    }

    fn forget_durable_rounds(&mut self, is_durable: impl Fn(&E) -> bool, limits: BacklogLimits) {
        while let Some(oldest) = self.rounds.front_mut() {
            while oldest.ends.pop_if(|end| is_durable(end)).is_some() {}
            if !oldest.ends.is_empty() {
                return;
            }

            let durable = self.rounds.pop_front().expect("it was the oldest");
            self.learn_from(&durable, limits);
        }
    }

    /// Each step begins at the size that the round has asked for. So the rounds that have met the
    /// same queue change the size only once.
    fn learn_from(&mut self, round: &Round<E>, limits: BacklogLimits) {
        let Demand::Any { bytes: requested } = round.demand else { return };

        let tolerated = limits.tolerated_time(round.ended_at.since(round.begun_at));
        let is_late = self.unsynced_at.since(round.ended_at) > tolerated;
        if is_late {
            self.response_bytes = self.response_bytes.min(requested / 2);
        } else if round.bytes >= requested / 2 {
            self.response_bytes = self.response_bytes.max(requested + requested / 2);
        }
    }

    /// A round counts at most as one response of the present size, so the next one can overlap it.
    /// It may be larger by a batch, or because it was asked for before the size fell.
    fn bulk_bytes(&self, response_bytes: usize) -> usize {
        let bulk_of = |round: &Round<E>| match round.demand {
            Demand::Any { .. } => round.bytes.min(response_bytes),
            Demand::Little { .. } => 0,
        };
        self.rounds.iter().map(bulk_of).sum()
    }

    /// The unsynced bytes of all rounds but the newest.
    fn earlier_bytes(&self) -> usize {
        self.rounds.iter().rev().skip(1).map(|round| round.bytes).sum()
    }
}

#[cfg(test)]
mod tests;
