//! Finds the newest matches of a topic, although a log is only read forward. Pure.
//!
//! Each partition is searched in growing windows from its end, and only the places of its matches are kept. These are
//! merged by time. Those that are certain to be on the page are then read again, with their content.
//! **Invariant.** What has been delivered of a partition is all its matches from some offset on, each once.

use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use ottla_broker::api::console::scan::Range;
use serde::{Deserialize, Serialize};

/// The first window also has room for the marker of a transaction.
const SPAN_MIN: i64 = 4;
const SPAN_MAX: i64 = 1 << 18;
/// The state travels in the cursor.
const MATCHES_MAX: usize = 20_000;
const PARTITION_MATCHES_MAX: usize = 256;

/// It comes back from a client, so no number in it is trusted.
#[derive(Clone, Deserialize, Serialize)]
pub(super) struct Newest {
    /// What the page still lacks.
    pub wanted: usize,
    pub pass: Pass,
    partitions: BTreeMap<i32, Backlog>,
}

/// Why the present ranges are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) enum Pass {
    Locate,
    /// For matches that did not fit into the state. These records are counted already.
    LocateAgain,
    Deliver,
}

#[derive(Clone, Deserialize, Serialize)]
struct Backlog {
    start: i64,
    /// The matches from here on are in `matches`, or delivered.
    end: i64,
    /// No record before it has been read.
    unread_end: i64,
    /// The length of the next window.
    span: i64,
    /// The latest time in the last window. The records before `end` count as no later.
    window_ms: Option<i64>,
    matches: VecDeque<Match>,
}

#[derive(Clone, Copy, Deserialize, Serialize)]
struct Match {
    offset: i64,
    /// No less than that of the match before, so that one late record does not hide its partition.
    time_ms: i64,
}

impl Newest {
    pub fn new(ranges: &[Range], wanted: usize) -> Newest {
        let span = SPAN_MIN + (wanted / ranges.len().max(1)).min(PARTITION_MATCHES_MAX) as i64;

        let mut partitions = BTreeMap::new();
        for range in ranges {
            let end = range.end.unwrap_or(range.offset);
            let backlog = Backlog {
                start: range.offset,
                end,
                unread_end: end,
                span,
                window_ms: None,
                matches: VecDeque::new(),
            };
            partitions.insert(range.partition, backlog);
        }
        Newest { wanted, pass: Pass::Locate, partitions }
    }

    /// To be called when the previous ranges are read. Empty if the page is complete.
    pub fn next_ranges(&mut self) -> Vec<Range> {
        self.partitions
            .retain(|_, backlog| backlog.start < backlog.end || !backlog.matches.is_empty());

        let certain = self.take_certain();
        if !certain.is_empty() || self.wanted == 0 {
            self.pass = Pass::Deliver;
            return certain;
        }

        let best_ms = self.partitions.values().filter_map(Backlog::last_match_ms).max();
        let is_needed = |backlog: &Backlog| backlog.unknown_ms() > best_ms;
        let repeats = self
            .partitions
            .values()
            .any(|backlog| is_needed(backlog) && backlog.has_dropped_matches());
        self.pass = if repeats { Pass::LocateAgain } else { Pass::Locate };

        let mut windows = Vec::new();
        for (partition, backlog) in &mut self.partitions {
            if is_needed(backlog) && backlog.has_dropped_matches() == repeats {
                windows.push(backlog.next_window(*partition));
            }
        }
        windows
    }

    /// A record of the present window has this time.
    pub fn on_time(&mut self, partition: i32, time_ms: i64) {
        if let Some(backlog) = self.partitions.get_mut(&partition) {
            backlog.window_ms = backlog.window_ms.max(Some(time_ms));
        }
    }

    /// In the order of the offsets.
    pub fn on_match(&mut self, partition: i32, offset: i64, time_ms: i64) {
        self.on_time(partition, time_ms);
        let kept_max = (MATCHES_MAX / self.partitions.len().max(1)).clamp(1, PARTITION_MATCHES_MAX);
        let Some(backlog) = self.partitions.get_mut(&partition) else { return };

        let time_ms = backlog.last_match_ms().map_or(time_ms, |before| before.max(time_ms));
        backlog.matches.push_back(Match { offset, time_ms });

        if backlog.matches.len() > kept_max
            && let Some(dropped) = backlog.matches.pop_front()
        {
            backlog.end = dropped.offset.saturating_add(1);
            backlog.span = offset.saturating_sub(dropped.offset);
        }
    }

    pub fn leave_out(&mut self, partition: i32) {
        self.partitions.remove(&partition);
    }

    /// The offsets that may have older matches.
    pub fn remaining(&self) -> i64 {
        let of = |backlog: &Backlog| {
            backlog.end.saturating_sub(backlog.start).saturating_add(backlog.matches.len() as i64)
        };
        self.partitions.values().map(of).fold(0, i64::saturating_add)
    }

    /// Takes the newest matches, as long as no partition may have a newer one.
    fn take_certain(&mut self) -> Vec<Range> {
        let mut unknown_ms = self.partitions.values().filter_map(Backlog::unknown_ms).max();
        let heads = self
            .partitions
            .iter()
            .filter_map(|(partition, backlog)| Some((backlog.last_match_ms()?, *partition)));
        let mut heads = BinaryHeap::from_iter(heads);

        let mut ranges = BTreeMap::new();
        while self.wanted > 0
            && let Some((time_ms, partition)) = heads.pop()
            && Some(time_ms) >= unknown_ms
        {
            let backlog = self.partitions.get_mut(&partition).expect("each head has its partition");
            let offset = backlog.matches.pop_back().expect("a head is a match").offset;
            let end = Some(offset.saturating_add(1));
            ranges.entry(partition).or_insert(Range { partition, offset, end }).offset = offset;
            self.wanted -= 1;

            heads.extend(backlog.last_match_ms().map(|time_ms| (time_ms, partition)));
            unknown_ms = unknown_ms.max(backlog.unknown_ms());
        }
        ranges.into_values().collect()
    }
}

impl Backlog {
    fn last_match_ms(&self) -> Option<i64> {
        self.matches.back().map(|found| found.time_ms)
    }

    /// How new its next match can be, if that is still to be found.
    fn unknown_ms(&self) -> Option<i64> {
        (self.matches.is_empty() && self.start < self.end)
            .then_some(self.window_ms.unwrap_or(i64::MAX))
    }

    fn has_dropped_matches(&self) -> bool {
        self.unread_end < self.end
    }

    fn next_window(&mut self, partition: i32) -> Range {
        let floor = if self.has_dropped_matches() { self.unread_end } else { self.start };
        let span = self.span.clamp(1, SPAN_MAX);
        let window = Range {
            partition,
            offset: self.end.saturating_sub(span).max(floor),
            end: Some(self.end),
        };

        self.end = window.offset;
        self.unread_end = self.unread_end.min(window.offset);
        self.span = 3 * span;
        self.window_ms = None;
        window
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::proptest;

    use super::*;

    #[derive(Clone, Copy, PartialEq)]
    enum Kind {
        Marker,
        Other,
        Matching,
    }

    /// The time and the kind at each offset.
    type Log = Vec<(i64, Kind)>;

    fn over(logs: &[Log]) -> Newest {
        let ranges = logs.iter().zip(0..).map(|(log, partition)| Range {
            partition,
            offset: 0,
            end: Some(log.len() as i64),
        });
        Newest::new(&Vec::from_iter(ranges), 1)
    }

    /// The times of the next page, ascending.
    fn page(newest: &mut Newest, logs: &[Log], size: usize, counted: &mut usize) -> Vec<i64> {
        newest.wanted = size;
        let mut times = Vec::new();
        loop {
            let ranges = newest.next_ranges();
            if ranges.is_empty() {
                times.sort_unstable();
                return times;
            }

            for Range { partition, offset, end } in ranges {
                for offset in offset..end.unwrap() {
                    let (time_ms, kind) = logs[partition as usize][offset as usize];
                    *counted += usize::from(newest.pass == Pass::Locate);
                    match (newest.pass, kind) {
                        (Pass::Deliver, Kind::Matching) => times.push(time_ms),
                        (Pass::Deliver, _) | (_, Kind::Marker) => {}
                        (_, Kind::Other) => newest.on_time(partition, time_ms),
                        (_, Kind::Matching) => newest.on_match(partition, offset, time_ms),
                    }
                }
            }
        }
    }

    proptest! {
        #[test]
        fn the_pages_have_all_matches_from_the_newest_back(
            runs in vec((0..4_usize, 0..3_usize, 1..400_usize), 0..12), size in 1..150_usize,
        ) {
            let mut logs = vec![Log::new(); 4];
            let mut matching = Vec::new();
            let records = runs.iter().flat_map(|run| std::iter::repeat_n(*run, run.2));
            for ((partition, kind, _), time_ms) in records.zip(0_i64..) {
                let kind = [Kind::Marker, Kind::Other, Kind::Matching][kind];
                logs[partition].push((time_ms, kind));
                matching.extend((kind == Kind::Matching).then_some(time_ms));
            }

            let mut newest = over(&logs);
            let mut counted = 0;
            for expected in matching.rchunks(size) {
                assert_eq!(page(&mut newest, &logs, size, &mut counted), expected);
            }
            assert!(page(&mut newest, &logs, size, &mut counted).is_empty());
            assert_eq!(counted, logs.iter().map(Vec::len).sum::<usize>());
        }
    }

    #[test]
    fn a_late_record_does_not_hide_its_partition_and_an_old_partition_is_hardly_read() {
        let logs = [
            vec![(8, Kind::Matching), (9, Kind::Matching), (1, Kind::Matching)],
            vec![(5, Kind::Other); 1000],
        ];
        let mut counted = 0;
        assert_eq!(page(&mut over(&logs), &logs, 3, &mut counted), [1, 8, 9]);
        assert!(counted < 10);
    }
}
