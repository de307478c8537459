//! Chooses the records for a fetch, and locks them. The lowest available offsets come first.

use std::ops::Range;

use ottla_base::types::Instant;
use ottla_protocol::wire::Text;

use super::{Absence, Delivery, Progress, Rules, State, Window};

/// How far the rest of a batch may take the window beyond its limit. So its state always fits into one record of
/// the coordinator.
const OVERSHOOT_MAX: i64 = 20_000;

/// A batch of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogBatch {
    pub offsets: Range<i64>,
    /// It has nothing for the group: it is a transaction marker, or aborted under `read_committed`.
    pub is_skipped: bool,
}

/// What a fetch wants of a partition.
#[derive(Clone, Debug)]
pub struct Demand {
    pub member: Text,
    pub records_max: i64,
    /// If not, `records_max` is rounded up to the end of a batch (KIP-1206).
    pub is_exact: bool,
    /// A range that has this many records ends with its batch, unless `is_exact`.
    pub range_records: i64,
    /// The response has records of another partition, so it gets none that keep failing.
    pub has_others: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acquired {
    pub offsets: Range<i64>,
    /// With this delivery.
    pub delivery_count: i16,
}

/// The records that a fetch has got so far.
struct Selection<'a> {
    demand: &'a Demand,
    ranges: Vec<Acquired>,
    room: i64,
    is_exact: bool,
}

impl Acquired {
    /// Whether the records keep failing. Then their response gets no others.
    pub fn is_suspect(&self, rules: &Rules) -> bool {
        self.delivery_count > rules.suspect_after()
    }
}

impl Rules {
    /// The failures that make a record a suspect. It is one at its last attempt in any case.
    fn suspect_after(&self) -> i16 {
        (self.delivery_limit + 1) / 2
    }
}

impl Window {
    /// The part of the log that has the next `records_max` available offsets. `None` if the window is full.
    pub fn wanted(&self, records_max: i64, rules: &Rules) -> Option<Range<i64>> {
        let (mut wanted, mut room) = (None::<Range<i64>>, records_max);
        for (part, _) in self.available(self.start..self.limit(rules)) {
            if room <= 0 {
                break;
            }
            // All batches in between would be read and sent.
            if wanted.as_ref().is_some_and(|wanted| part.start - wanted.start > rules.locks_max) {
                break;
            }
            let end = part.end.min(part.start.saturating_add(room));
            room -= end - part.start;
            wanted.get_or_insert(part).end = end;
        }
        wanted
    }

    /// As `wanted`, but `None` also if the next record must not join the others of the response.
    pub fn wanted_by(&self, demand: &Demand, rules: &Rules) -> Option<Range<i64>> {
        let wanted = self.wanted(demand.records_max, rules)?;
        let (_, failures) = self.available(wanted.clone()).next()?;
        (!demand.has_others || failures < rules.suspect_after()).then_some(wanted)
    }

    /// `batches` are what a read at `from` has found, in order and with none left out.
    pub fn acquire(
        &mut self,
        demand: &Demand,
        (from, batches): (i64, &[LogBatch]),
        rules: &Rules,
        now: Instant,
    ) -> Vec<Acquired> {
        // The delivery limit may have been lowered.
        let is_exhausted =
            |it: &Delivery| it.state == State::Available && it.count >= rules.delivery_limit;
        self.release(is_exhausted, rules, now);
        let (room, is_exact) = (demand.records_max, demand.is_exact);
        let mut selection = Selection { demand, ranges: Vec::new(), room, is_exact };
        let limit = self.limit(rules);
        let overshoot = if is_exact { 0 } else { OVERSHOOT_MAX };
        let end_max = limit.max(self.room_end(rules).saturating_add(overshoot));
        let mut at = from;
        for LogBatch { offsets, is_skipped } in batches {
            if selection.room <= 0 || at >= limit {
                break;
            }
            if at < offsets.start {
                self.skip(at..offsets.start, Absence::Compacted);
            }
            let first = at.max(offsets.start);
            if *is_skipped {
                self.skip(first..offsets.end, Absence::NoRecord);
            } else if first < limit {
                self.select(first..offsets.end.min(end_max), &mut selection, rules);
            }
            at = offsets.end;
        }
        for Acquired { offsets, delivery_count } in &selection.ranges {
            self.set(offsets.clone(), Window::lock(&demand.member, rules, now), *delivery_count);
        }
        selection.ranges
    }

    /// No batch is begun from here on. The stored start counts, so a failover repeats one window at most.
    fn limit(&self, rules: &Rules) -> i64 {
        self.end().max(self.room_end(rules))
    }

    /// A delayed record holds the start for long, and must not stop the records behind it.
    fn room_end(&self, rules: &Rules) -> i64 {
        let Progress { start, exempt } = self.written_progress;
        let exempt = if rules.backoff.is_some() { exempt } else { 0 };
        start.saturating_add(rules.locks_max).saturating_add_unsigned(exempt)
    }

    /// Takes the available records of one batch.
    fn select(&self, offsets: Range<i64>, selection: &mut Selection<'_>, rules: &Rules) {
        for (part, count) in self.available(offsets) {
            if let Some(records_max) = self.suspects_max(part.start, count, rules) {
                let continues =
                    |it: &Acquired| (it.offsets.end, it.delivery_count) == (part.start, count + 1);
                selection.is_exact = true;
                match selection.ranges.last() {
                    None if selection.demand.has_others => selection.room = 0,
                    None => selection.room = selection.room.min(records_max),
                    Some(last) if continues(last) => {}
                    Some(_) => selection.room = 0,
                }
            }
            selection.push(part, count + 1);
        }
    }

    /// Records that keep failing come in ever smaller numbers, and alone at their last attempt. So one bad record
    /// does not take its neighbours to the delivery limit. `None` if the record at `first` is no suspect.
    fn suspects_max(&self, first: i64, count: i16, rules: &Rules) -> Option<i64> {
        let threshold = rules.suspect_after();
        if count < threshold {
            return None;
        }
        let (alike, _) = self.available(first..self.end()).next()?;
        let is_last = count + 1 >= rules.delivery_limit;
        Some(if is_last { 1 } else { ((alike.end - first) >> (count - threshold + 1)).max(1) })
    }
}

impl Selection<'_> {
    fn push(&mut self, mut offsets: Range<i64>, delivery_count: i16) {
        if self.is_exact {
            offsets.end = offsets.end.min(offsets.start.saturating_add(self.room));
        }
        if offsets.is_empty() {
            return;
        }
        self.room -= offsets.end - offsets.start;
        let records_max = if self.is_exact { i64::MAX } else { self.demand.range_records };
        match self.ranges.last_mut() {
            Some(last)
                if (last.offsets.end, last.delivery_count) == (offsets.start, delivery_count)
                    && last.offsets.end - last.offsets.start < records_max =>
            {
                last.offsets.end = offsets.end;
            }
            _ => self.ranges.push(Acquired { offsets, delivery_count }),
        }
    }
}
