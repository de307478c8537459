//! Compares the records of restore points with the committed ones.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{Offset, TopicIdPartition};
use ottla_protocol::records::batch::Batch;
use ottla_sim_invariants::Invariant::RestoreIsConsistent;
use ottla_sim_world::store::Objects;

use super::load;
use crate::objects::format::{Catalog, Point};
use crate::objects::{Key, StoreReader};
use crate::state::{StateChecker, Verdict, broken};

impl StateChecker {
    /// The oldest of the kept points, one in the middle, and the newest.
    pub fn sample_points(&self, objects: &Objects) -> BTreeSet<u64> {
        let store = StoreReader(objects);
        let listed = store.load(Key::Catalog).map_or(0..0, |Catalog { first, end }| first..end);
        // The thinning was judged when it happened.
        let kept = Vec::from_iter(listed.filter(|number| store.has(Key::Point(*number))));

        let places = [0, kept.len() / 2, kept.len().saturating_sub(1)];
        places.into_iter().filter_map(|at| kept.get(at).copied()).cold_collect()
    }

    /// Reads these points whole.
    pub fn check_points(&self, objects: &Objects, numbers: &BTreeSet<u64>) -> Verdict {
        let store = StoreReader(objects);
        for &number in numbers {
            let point: Point = load(store, Key::Point(number))?;
            for (&id, partition) in &point.partitions {
                let batches = store.restored(&point, id).or_else(|evidence| {
                    broken(RestoreIsConsistent, format!("point {number} of {id:?}: {evidence}"))
                })?;
                self.check_restored(id, partition.cut.start..partition.cut.end, &batches)?;
            }
        }
        Ok(())
    }

    /// A restore point gives `batches` for these offsets of a log.
    pub fn check_restored(
        &self,
        id: TopicIdPartition,
        span: Range<Offset>,
        batches: &[Batch],
    ) -> Verdict {
        let state = self.state.lock().unwrap();
        let Some(model) = state.stored.as_ref().and_then(|stored| stored.logs.get(&id)) else {
            return Ok(());
        };

        let checked = model.compare(batches, span.clone());
        checked.and_then(|()| model.compare_tables(batches, span.clone())).or_else(|evidence| {
            broken(RestoreIsConsistent, format!("{id:?} at {span:?}: {evidence}"))
        })
    }

    /// The partitions that were always tiered and had no retention, each with the offset from which nobody has deleted records.
    pub fn lasting_partitions(&self) -> BTreeMap<TopicIdPartition, Offset> {
        let state = self.state.lock().unwrap();
        let stored = state.stored.as_ref().expect("the plan has a store");
        let lasts = |id: &TopicIdPartition| {
            let rules = stored.topics[&id.0];
            let has_retention = rules.retention_ms.or(rules.retention_bytes).is_some();
            rules.was_tiered
                && !rules.was_untiered
                && !has_retention
                && state.metadata.has_topic(id.0)
        };

        let lasting = stored.logs.iter().filter(|(id, _)| lasts(id));
        lasting.map(|(id, model)| (*id, model.deleted_end)).cold_collect()
    }
}
