//! Where a consumer without a commit has begun to read. Pure.
//!
//! No request tells `auto.offset.reset`. But such a consumer asks the leader for the start or the end of the log, with
//! the host and the client id that it also has in its group. So a leader remembers what it has told each client.
//! **Invariant.** The lowest answer counts. A client that looks at both ends, or shares its name with another one, is
//! so taken to want the old records.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_base::types::client_key::ClientKey;
use ottla_base::types::{Instant, TopicIdPartition};
use serde::{Deserialize, Serialize};

/// An answer is kept for one or two periods, in which a scrape fetches it. A period also ends when it is full.
const PERIOD: Duration = Duration::from_secs(300);
const PERIOD_ANSWERS_MAX: usize = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Reader {
    pub client: ClientKey,
    pub partition: TopicIdPartition,
}

#[derive(Default)]
pub struct Beginnings {
    current: BTreeMap<Reader, i64>,
    previous: BTreeMap<Reader, i64>,
    period_start: Instant,
}

impl Beginnings {
    pub fn on_listed(&mut self, reader: Reader, offset: i64, now: Instant) {
        self.expire(now);
        if self.current.len() >= PERIOD_ANSWERS_MAX {
            self.begin_period(now);
        }

        let lowest = self.current.entry(reader).or_insert(offset);
        *lowest = offset.min(*lowest);
    }

    pub fn of(&mut self, readers: &[Reader], now: Instant) -> Vec<Option<i64>> {
        self.expire(now);
        let lowest = |reader| {
            self.current.get(reader).into_iter().chain(self.previous.get(reader)).min().copied()
        };
        readers.iter().map(lowest).collect()
    }

    fn expire(&mut self, now: Instant) {
        let age = now.since(self.period_start);
        if age >= 2 * PERIOD {
            self.current.clear();
        }
        if age >= PERIOD {
            self.begin_period(now);
        }
    }

    fn begin_period(&mut self, now: Instant) {
        self.previous = std::mem::take(&mut self.current);
        self.period_start = now;
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::types::TopicId;

    use super::*;

    fn reader(host: &str, index: i32) -> Reader {
        Reader { client: ClientKey::new(host, "app"), partition: (TopicId([1; 16]), index) }
    }

    #[test]
    fn the_lowest_recent_answer_to_the_same_client_counts() {
        let mut beginnings = Beginnings::default();
        beginnings.on_listed(reader("10.0.0.7", 0), 3, Instant::default());
        beginnings.on_listed(reader("10.0.0.7", 0), 9, Instant::default());
        beginnings.on_listed(reader("10.0.0.7", 0), 12, Instant(PERIOD));

        let readers = [reader("/10.0.0.7", 0), reader("/10.0.0.7", 1), reader("/10.0.0.8", 0)];
        assert_eq!(beginnings.of(&readers, Instant(PERIOD)), [Some(3), None, None]);
        assert_eq!(beginnings.of(&readers, Instant(2 * PERIOD)), [Some(12), None, None]);
        assert_eq!(beginnings.of(&readers, Instant(3 * PERIOD)), [None; 3]);
    }

    #[test]
    fn a_flood_of_requests_takes_bounded_memory() {
        let mut beginnings = Beginnings::default();
        for index in 0..=2 * PERIOD_ANSWERS_MAX as i32 {
            beginnings.on_listed(reader("10.0.0.7", index), 0, Instant::default());
        }
        assert_eq!(beginnings.current.len() + beginnings.previous.len(), PERIOD_ANSWERS_MAX + 1);
    }
}
