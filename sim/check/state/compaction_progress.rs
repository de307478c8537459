//! Compaction goes on while clients write (`CompactionMakesProgress`): a log that is worth cleaning is cleaned
//! before any other one has had many turns, and the cleaner does not rest while there is such a log.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla::types::Offset;

use super::{Log, Verdict, broken};
use crate::check::Invariant::CompactionMakesProgress;

/// A fair cleaner gives another log two turns at most. A segment also waits a moment for its checkpoint.
const TURNS_OF_ANOTHER_MAX: u32 = 6;

/// One compacted log of a node, at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Backlog {
    pub start: Offset,
    pub end: Offset,
    pub truncations: u64,
    /// Its entry in the cleaner's checkpoint.
    pub cleaned_end: Offset,
    /// Set if the options of the topic ask for a cleaning, up to here.
    pub cleanable_end: Option<Offset>,
}

/// The cleaner of one node, since it last had an excuse.
#[derive(Default)]
pub struct CleanerWatch {
    logs: BTreeMap<Log, Backlog>,
    waiting: BTreeMap<Log, Waiting>,
    last_cleaning_at: Duration,
}

struct Waiting {
    since: Duration,
    cleanable_end: Offset,
    turns_of_others: BTreeMap<Log, u32>,
}

impl CleanerWatch {
    /// `cleaning_max`: how long the cleaner may take to finish some log.
    pub fn on_backlogs(
        &mut self,
        logs: BTreeMap<Log, Backlog>,
        cleaning_max: Duration,
        now: Duration,
    ) -> Verdict {
        let before = std::mem::replace(&mut self.logs, logs);
        let pairs = || self.logs.iter().filter_map(|(log, it)| Some((*log, before.get(log)?, it)));
        let cleaned = pairs().filter(|(_, old, new)| old.cleaned_end != new.cleaned_end);
        let cleaned: Vec<Log> = cleaned.map(|(log, ..)| log).collect();
        if !cleaned.is_empty() {
            self.last_cleaning_at = now;
        }
        let mut waited = std::mem::take(&mut self.waiting);
        for (log, old, new) in pairs() {
            let Some(cleanable_end) = new.cleanable_end else { continue };
            if cleaned.contains(&log) || old.truncations != new.truncations {
                continue;
            }
            // Retention may have deleted what waited.
            let mut waiting = match waited.remove(&log).filter(|it| it.cleanable_end > new.start) {
                Some(waiting) => waiting,
                None if old.end == new.end => continue,
                None => Waiting { since: now, cleanable_end, turns_of_others: BTreeMap::new() },
            };
            cleaned.iter().for_each(|it| *waiting.turns_of_others.entry(*it).or_default() += 1);
            let turns = waiting.turns_of_others.values().copied().max().unwrap_or(0);
            let rest = now - waiting.since.max(self.last_cleaning_at);
            if turns > TURNS_OF_ANOTHER_MAX || rest > cleaning_max {
                let evidence = format!(
                    "{log} waits for its compaction since {:?}: {new:?}; another log has had {turns} \
                     turns, and none has had one for {rest:?}",
                    waiting.since
                );
                return broken(CompactionMakesProgress, evidence);
            }
            self.waiting.insert(log, waiting);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::LOG;
    use super::*;

    /// Two logs grow by one offset a second. Each is cleaned at the given interval. Returns when that is caught.
    fn caught_at(intervals: [i64; 2]) -> Option<i64> {
        let mut watch = CleanerWatch::default();
        (1..100).find(|&second| {
            let backlog = |(partition, interval): (i32, i64)| {
                let (start, end) = (Offset(0), Offset(second));
                let (cleaned_end, cleanable_end) =
                    (Offset(second / interval * interval), Some(end));
                (
                    Log { partition, ..LOG },
                    Backlog { start, end, truncations: 0, cleaned_end, cleanable_end },
                )
            };
            let logs = (0..).zip(intervals).map(backlog).collect();
            let now = Duration::from_secs(second as u64);
            watch.on_backlogs(logs, Duration::from_secs(20), now).is_err()
        })
    }

    #[test]
    fn a_cleaner_that_rests_or_starves_a_log_is_caught() {
        assert_eq!(caught_at([1, 3]), None);
        assert_eq!(caught_at([15, 15]), None);
        assert_eq!(caught_at([1000, 1000]), Some(23));
        assert_eq!(caught_at([1, 1000]), Some(8));
    }
}
