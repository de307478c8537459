//! Which restore points may be thinned out, and which objects the others need. It follows their blocks back by itself,
//! and asks no function of the broker.

use std::collections::{BTreeMap, BTreeSet};

use ottla_sim_invariants::Invariant::{ManifestFenced, StoredObjectsComplete};
use ottla_sim_plan::Plan;

use super::StoredLogs;
use crate::objects::format::{ObjectName, Point};
use crate::objects::{Key, StoreReader};
use crate::state::{StateChecker, Verdict, broken};

/// A deletion is compared with so many of the next points. Later ones build on those.
const CHECKED_POINTS: usize = 3;

#[derive(Default)]
pub(super) struct PointHistory {
    thinning: Option<Thinning>,
    /// Also those that have expired, but none that were thinned out.
    written: BTreeMap<u64, Point>,
    thinned: BTreeSet<u64>,
    /// Written under a number that was thinned out. No other point may depend on them.
    late: BTreeMap<u64, Point>,
}

#[derive(Clone, Copy)]
struct Thinning {
    after_ms: i64,
    interval_ms: i64,
}

impl StateChecker {
    pub fn allow_thinning(&self, plan: &Plan) {
        let option = |name: &str| plan.options.get(name)?.parse::<i64>().ok().filter(|ms| *ms > 0);
        let both = option("backup.thin.after.ms").zip(option("backup.thin.interval.ms"));

        let state = &mut *self.state.lock().unwrap();
        let stored = state.stored.as_mut().expect("the plan has a store");
        stored.history.thinning =
            both.map(|(after_ms, interval_ms)| Thinning { after_ms, interval_ms });
    }
}

impl PointHistory {
    /// A late point below `first` is only garbage.
    pub fn on_expired(&mut self, first: u64) {
        self.thinned = self.thinned.split_off(&first);
    }

    /// Only thinning replaces a point, and only by one with the same records.
    pub fn on_written(&mut self, point: Point, replaces: bool, store: StoreReader<'_>) -> Verdict {
        let number = point.id.number;
        if self.thinned.contains(&number) {
            self.late.insert(number, point);
            return Ok(());
        }

        let Some(old) = self.written.get(&number).filter(|_| replaces) else {
            self.written.insert(number, point);
            return Ok(());
        };

        let cuts = |point: &Point| {
            Vec::from_iter(point.partitions.values().map(|partition| partition.cut))
        };
        if self.thinning.is_none() || old.id != point.id || cuts(old) != cuts(&point) {
            return broken(ManifestFenced, "it is overwritten".to_string());
        }

        for partition in
            point.partitions.values().filter(|partition| partition.segments_end < partition.cut.end)
        {
            let end = partition.blocks.last().map(|block| block.end);
            if end != Some(partition.cut.end)
                || !partition.blocks.iter().all(|block| store.has(Key::Pack(block.extent.object)))
            {
                return broken(StoredObjectsComplete, format!("it lacks records: {partition:?}"));
            }
        }
        self.written.insert(number, point);
        Ok(())
    }

    /// Whether `point` needs the point with this number, or this pack of it.
    fn needs(&self, point: &Point, number: u64, pack: Option<ObjectName>) -> bool {
        for (id, own) in point.partitions.iter().filter(|(_, own)| own.segments_end < own.cut.end) {
            for (&at, earlier) in self.written.range(number..=point.id.number).rev() {
                let Some(listed) = earlier.partitions.get(id) else { break };
                let mut blocks = listed.blocks.iter().filter(|block| block.end > own.segments_end);
                if at == number
                    && pack.is_none_or(|pack| blocks.any(|block| block.extent.object == pack))
                {
                    return true;
                }
                if listed.packed_from <= own.segments_end {
                    break;
                }
            }
        }
        pack == Some(point.metadata)
    }
}

impl StoredLogs {
    pub(super) fn on_point_or_pack_deleted(
        &mut self,
        number: u64,
        pack: Option<ObjectName>,
    ) -> Verdict {
        let thinned = pack.is_none().then(|| self.points.remove(&number)).flatten();

        let mut later = self.points.range(number..).take(CHECKED_POINTS);
        if let Some((at, _)) = later.find(|(_, point)| self.history.needs(point, number, pack)) {
            return broken(
                StoredObjectsComplete,
                format!("it is deleted, and point {at} needs it"),
            );
        }

        let Some(thinned) = thinned else { return Ok(()) };
        self.history.written.remove(&number);
        self.history.thinned.insert(number);
        match self.may_thin(&thinned) {
            true => Ok(()),
            false => broken(StoredObjectsComplete, "the options keep this point".to_string()),
        }
    }

    fn may_thin(&self, point: &Point) -> bool {
        let Some(Thinning { after_ms, interval_ms }) = self.history.thinning else { return false };
        let stands_in = |earlier: &Point| {
            earlier.id.time_ms / interval_ms == point.id.time_ms / interval_ms
                && (earlier.stale.is_empty() || !point.stale.is_empty())
        };
        // Clocks jump, so a point is as old as any that was made after it.
        let mut later = self.history.written.range(point.id.number..);

        later.any(|(_, later)| later.id.time_ms + after_ms <= self.wall_ms)
            && self.instants.keys().next_back() != Some(&point.id.number)
            && [&self.history.written, &self.history.late]
                .iter()
                .flat_map(|points| points.range(..point.id.number).rev())
                .any(|(_, earlier)| stands_in(earlier))
    }
}
