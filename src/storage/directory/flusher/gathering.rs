//! What a flush of the journal waits for before it begins. Pure.
//!
//! A client with five requests in flight sends the next one for each response. Left alone, its
//! requests fall into two groups that take turns, and each waits for the flush of the other. One
//! short wait joins the groups. The same wait only delays clients that send at their own pace, so
//! it goes on only while it catches every request, and is otherwise tried ever more seldom.

use std::ops::RangeInclusive;
use std::time::Duration;

use ottla_base::types::Instant;

/// Two requests could also come from a client that sends at a steady rate. A flush of many has
/// enough already.
const REQUESTS: RangeInclusive<usize> = 3..=32;

/// A quicker flush costs less than a timer that fires late.
const FLUSH_TIME_MIN: Duration = Duration::from_micros(250);
/// The wait lasts for two flushes, and no longer than this.
const WAIT_MAX: Duration = Duration::from_millis(4);

/// A wait that catches every request earns one point, and another one loses some.
const POINTS_FIRST: u32 = 3;
const POINTS_MAX: u32 = 32;
const POINTS_OF_EXPIRY: u32 = 3;

/// The flushes without a wait when the points are used up. Each further time they are twice as many.
const REST_MIN: u32 = 8;
const REST_MAX: u32 = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wait {
    /// The last request was alone, and a look for others would wake a second thread.
    Nothing,
    /// Connections that are ready may append first, because a sync costs as much CPU time as many
    /// appends.
    ReadyTasks,
    Requests {
        count: usize,
        deadline: Instant,
    },
}

/// One flush of the journal. Each append of a log is a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flushed {
    pub covered: usize,
    /// The requests that came during the flush.
    pub missed: usize,
    pub begun: Instant,
    pub ended: Instant,
}

#[derive(Debug)]
pub(super) struct Gathering {
    next: Wait,
    points: u32,
    resting: u32,
    next_rest: u32,
}

impl Gathering {
    pub fn new() -> Gathering {
        Gathering { next: Wait::Nothing, points: POINTS_FIRST, resting: 0, next_rest: REST_MIN }
    }

    pub fn next_wait(&self) -> Wait {
        self.next
    }

    pub fn on_flushed(&mut self, flush: Flushed) {
        let has_waited = matches!(self.next, Wait::Requests { .. });
        self.resting = self.resting.saturating_sub(1);
        if let Wait::Requests { count, deadline } = self.next {
            self.score_wait(count, deadline, &flush);
        }

        let count = flush.covered + flush.missed;
        let flush_time = flush.ended.since(flush.begun);
        let is_worth_trying = (has_waited || flush.missed > 0)
            && self.resting == 0
            && REQUESTS.contains(&count)
            && flush_time >= FLUSH_TIME_MIN;

        self.next = match count {
            _ if is_worth_trying => {
                let deadline = flush.ended.after(WAIT_MAX.min(2 * flush_time));
                Wait::Requests { count, deadline }
            }
            0 | 1 => Wait::Nothing,
            _ => Wait::ReadyTasks,
        };
    }

    fn score_wait(&mut self, count: usize, deadline: Instant, flush: &Flushed) {
        let has_expired = flush.covered < count || flush.begun > deadline;
        self.points = match flush.missed {
            _ if has_expired => self.points.saturating_sub(POINTS_OF_EXPIRY),
            0 => POINTS_MAX.min(self.points + 1),
            _ => self.points - 1,
        };

        if self.points == POINTS_MAX {
            self.next_rest = REST_MIN;
        } else if self.points == 0 {
            self.points = POINTS_FIRST;
            self.resting = self.next_rest;
            self.next_rest = REST_MAX.min(2 * self.next_rest);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use ottla_protocol::records::crc;

    use super::*;

    const FLUSH_TIME: Duration = Duration::from_millis(1);
    const FLUSHES: usize = 20_000;

    #[derive(Default)]
    struct Outcome {
        requests: usize,
        waits: usize,
    }

    fn at(micros: u64) -> Instant {
        Instant(Duration::from_micros(micros))
    }

    /// `arrivals` is ascending. With `turnaround`, each response brings another request that much later.
    fn run(mut arrivals: VecDeque<Instant>, turnaround: Option<Duration>) -> Outcome {
        let mut gathering = Gathering::new();
        let mut outcome = Outcome::default();
        let mut now = at(0);

        for _ in 0..FLUSHES {
            now = now.max(arrivals[0]);
            if let Wait::Requests { count, deadline } = gathering.next_wait() {
                let whole = arrivals.get(count - 1).map_or(deadline, |last| deadline.min(*last));
                outcome.waits += usize::from(whole > now);
                now = now.max(whole);
            }

            let begun = now;
            now = now.after(FLUSH_TIME);
            let covered = arrivals.partition_point(|arrival| *arrival <= begun);
            arrivals.drain(..covered);
            let missed = arrivals.partition_point(|arrival| *arrival <= now);
            gathering.on_flushed(Flushed { covered, missed, begun, ended: now });

            outcome.requests += covered;
            if let Some(turnaround) = turnaround {
                arrivals.extend((1..=covered as u32).map(|nth| now.after(turnaround * nth)));
                arrivals.make_contiguous().sort();
            }
        }
        outcome
    }

    #[test]
    fn the_five_requests_of_a_client_share_a_flush() {
        for turnaround in [20, 100, 250].map(Duration::from_micros) {
            let outcome = run((0..5).map(|nth| at(30 * nth)).collect(), Some(turnaround));
            assert!(outcome.requests > FLUSHES * 49 / 10, "{turnaround:?}: {}", outcome.requests);
        }
    }

    #[test]
    fn one_request_after_another_never_waits() {
        let outcome = run([at(0)].into(), Some(Duration::from_micros(100)));
        assert_eq!((outcome.requests, outcome.waits), (FLUSHES, 0));
    }

    #[test]
    fn clients_with_their_own_pace_wait_in_less_than_one_flush_of_a_hundred() {
        for interval in [100, 200, 450, 700, 1100, 1600, 5000] {
            let steady = (0..11 * FLUSHES as u64).map(|nth| at(nth * interval));
            // The checksum stands for a random number.
            let jitter = |nth: u64| u64::from(crc(0, &nth.to_be_bytes())) % (8 * interval);
            let mut uneven: Vec<_> =
                (0..11 * FLUSHES as u64).map(|nth| at(nth * interval + jitter(nth))).collect();
            uneven.sort();

            for arrivals in [steady.collect(), uneven.into()] {
                let waits = run(arrivals, None).waits;
                assert!(waits < FLUSHES / 100, "every {interval} microseconds: {waits}");
            }
        }
    }
}
