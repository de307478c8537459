//! Ottla never destroys the last good copy of a committed record (`LastCopyKept`).
//!
//! Whenever a broker removes, truncates, renames or overwrites a segment or an object, each committed
//! record that was intact in it must still be intact in a place that Ottla reads (`places`), or a
//! client must have requested its loss (`requests`). What a fault destroys is not held against the
//! broker, so this holds under any number of faults.
//!
//! Probes say only what was written and committed (`ledger`). They never justify a removal.
//!
//! A budget allows only the faults that the design expects to survive. `LastCopyKept` needs none,
//! because it holds only the broker's own acts against it. The simulated disk reports each call
//! that removes, renames, truncates or overwrites a segment, and the store each change of a
//! manifest or of its objects. Each committed record that was intact there must still be intact in
//! a partition's directory on some node, or in a live segment of the manifest. Only an operator
//! reads a `-stray` directory, so it counts only for a damaged log that could not be opened.
//!
//! The checker reads the requests from the options of the plan and from the wire. These records may
//! go:
//!
//! - `retention.ms`, `retention.bytes`: those that are older by their own timestamps, or have so
//!   many bytes after them.
//! - `cleanup.policy=compact`: all but the latest committed value of each key.
//! - DeleteRecords, DeleteTopics: those that the request names.
//! - `remote.log.delete.on.disable`: those in the store, and on a replica those that the store and
//!   another replica have dropped.
//! - A reassignment: those of a removed replica, if an unfenced replica that stayed had written
//!   them. That one may be damaged.
//! - `unclean.leader.election.enable`, an unclean ElectLeaders: those of earlier leader epochs.
//! - `flush.messages` above 1: any, after a power loss or a failed sync. If only one node has that
//!   option, only those that this node removes.
//!
//! `docs/durability.md` has the cases in which the rule cannot hold. `check/last_copy/limits.rs`
//! recognizes them, and `--json` counts them under `coverage`. The metadata log, the pruning of
//! share states and restore points have invariants of their own. Drills are not checked.
//!
//! Every run is checked. One with a budget reports a violation at its end, because the other
//! invariants name a cause more exactly.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::probe::Event;
use ottla_base::types::{TopicId, TopicIdPartition};
use ottla_metadata::image::MetadataImage;
use ottla_protocol::records::batch::Batch;
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_plan::Plan;
use ottla_sim_world::disk::removals::{Call, Removal};
use ottla_sim_world::store::Objects;
use ottla_sim_world::world::World;
use ottla_storage::directory::name::TopicPartition;

use self::ledger::{Ledger, Records};
use self::limits::Limit;
use self::places::StoredSegments;
use self::reasons::Circumstances;
use self::requests::Requests;
use super::objects::{Key, StoreReader};
use crate::budget::Budget;

mod compaction;
mod ledger;
mod limits;
mod places;
mod reasons;
mod requests;

#[cfg(test)]
mod tests;

const CHECKED: &str = "removals of committed records checked";
const DAMAGED_OBJECTS: &str = "objects damaged";

pub struct LastCopyChecker {
    world: World,
    nodes: usize,
    /// The node whose own file has it sync no topic for each record.
    relaxed_node: Option<usize>,
    budget: Budget,
    /// With a budget the run goes on, because the other invariants name a cause more exactly.
    ends_run: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    requests: Requests,
    ledgers: BTreeMap<TopicIdPartition, Ledger>,
    stored: StoredSegments,
    /// The committed metadata.
    image: Arc<MetadataImage>,
    /// The latest time that any node's clock has shown.
    wall_ms: i64,
    /// How many removals were checked, and how often each limit was met.
    counts: BTreeMap<String, u64>,
    first_violation: Option<Violation>,
}

/// Where records were taken away.
#[derive(Clone, Copy)]
enum Source<'a> {
    Disk { node: usize, removal: &'a Removal },
    Store { url: &'a str },
}

impl LastCopyChecker {
    pub fn new(world: &World, plan: &Plan, budget: &Budget) -> Arc<LastCopyChecker> {
        Arc::new(LastCopyChecker {
            world: world.clone(),
            nodes: plan.nodes.len(),
            relaxed_node: plan.relaxed_node(),
            budget: budget.clone(),
            ends_run: plan.has_no_budget,
            state: Mutex::new(State { requests: Requests::of(plan), ..State::default() }),
        })
    }

    pub fn watch_disk(self: &Arc<Self>, node: usize) {
        let checker = self.clone();
        let observer = move |removal: &Removal| checker.on_removal(node, removal);
        self.world.disk(node).set_removal_observer(Arc::new(observer));
    }

    /// A node has received this frame, which begins after its length.
    pub fn on_request(&self, frame: &[u8]) {
        self.state().requests.on_frame(frame);
    }

    pub fn on_image(&self, image: Arc<MetadataImage>) {
        let state = &mut *self.state();
        let before = std::mem::replace(&mut state.image, image);

        for (&(topic, index), ledger) in &mut state.ledgers {
            if let Some(old) = before.partition(topic, index)
                && let Some(new) = state.image.partition(topic, index)
                && old.partition_epoch != new.partition_epoch
            {
                ledger.on_reassigned(old, new, &state.image);
                ledger.note_short_leader(new);
            }
        }
    }

    pub fn observe(&self, node: usize, event: &Event) {
        let Some(id) = event.log().filter(|(topic, _)| *topic != TopicId::METADATA) else { return };
        let state = &mut *self.state();
        state.wall_ms = state.wall_ms.max(self.world.clock(node).wall_ms());

        if let Event::LogOpened { dir, .. } = event
            && let Some(name) = places::log_name(dir)
        {
            state.ledgers.entry(id).or_insert_with(|| Ledger::new(name));
        }
        let Some(ledger) = state.ledgers.get_mut(&id) else { return };
        ledger.observe(&self.world, node, event);

        match *event {
            Event::LogOpened { .. } => {
                state.image.partition(id.0, id.1).inspect(|known| ledger.note_short_leader(known));
            }
            // A request has only a name. The probe says which topic of that name it has reached.
            Event::DeleteRecordsRequested { start, .. }
                if state.requests.deletes_records(&ledger.name, start) =>
            {
                ledger.on_records_deleted(start);
            }
            _ => {}
        }
    }

    /// The object at `url` was written or deleted.
    pub fn observe_store(&self, url: &str, objects: &Objects) {
        let Some(key @ (Key::Manifest(id) | Key::Segment(id, _))) = Key::parse(url) else { return };
        let state = &mut *self.state();

        let dropped = state.stored.on_changed(id, key, StoreReader(objects));
        if let Some(ledger) = state.ledgers.get_mut(&id)
            && state.requests.about(id.0, &ledger.name).deletion_from_store
        {
            let ends = dropped.iter().map(|batch| batch.next_offset());
            ledger.unstored_end = ends.fold(ledger.unstored_end, Ord::max);
        }

        self.check(state, id, &dropped, Source::Store { url });
    }

    /// A fault has damaged the object at `url`, which had these contents.
    pub fn on_object_damaged(&self, url: String, contents: Bytes) {
        let state = &mut *self.state();
        state.stored.originals.entry(url).or_insert(contents);
        *state.counts.entry(DAMAGED_OBJECTS.to_owned()).or_default() += 1;
    }

    /// The first violation so far.
    pub fn verdict(&self) -> Result<(), Violation> {
        self.state().first_violation.clone().map_or(Ok(()), Err)
    }

    pub fn coverage(&self) -> BTreeMap<String, u64> {
        let mut counts = self.state().counts.clone();
        counts.entry(CHECKED.to_owned()).or_default();
        counts
    }

    /// The number of records that were ever committed.
    pub fn committed_records(&self) -> u64 {
        self.state().ledgers.values().map(Ledger::committed_records).sum()
    }

    fn on_removal(&self, node: usize, removal: &Removal) {
        // A file in any other directory was checked when that directory got its name.
        let Some(name) = removal.path.parent().and_then(places::log_name) else { return };
        let state = &mut *self.state();
        let named = state.ledgers.iter().filter(|(_, ledger)| ledger.name == name);
        let ids: Vec<TopicIdPartition> = named.map(|(id, _)| *id).collect();

        // The topic id in the directory may be damaged, so the batches say whose they are.
        let batches = places::intact_batches(removal.content.clone());
        for id in ids {
            self.check(state, id, &batches, Source::Disk { node, removal });
        }
    }

    fn check(&self, state: &mut State, id: TopicIdPartition, batches: &[Batch], source: Source) {
        let Some(ledger) = state.ledgers.get_mut(&id) else { return };
        let mut lost = ledger.committed_in(batches);
        if lost.is_empty() || state.first_violation.is_some() {
            return;
        }
        *state.counts.entry(CHECKED.to_owned()).or_default() += 1;

        let mut requested = state.requests.about(id.0, &ledger.name);
        requested.relaxed_syncs |=
            self.relaxed_node.is_some_and(|node| source.node() == Some(node));

        let clocks = (0..self.nodes).map(|node| self.world.clock(node).wall_ms());
        let circumstances = Circumstances {
            requested,
            registration: state.image.partition(id.0, id.1).map(Arc::as_ref),
            node: source.node(),
            wall_ms: clocks.fold(state.wall_ms, i64::max),
            has_lost_unsynced: (0..self.nodes).any(|node| self.world.disk(node).losses() > 0),
        };
        circumstances.subtract_requested(ledger, &mut lost);

        ledger.subtract_copies(&mut lost, |offsets| state.stored.batches(id, &offsets));
        for disk in (0..self.nodes).map(|node| self.world.disk(node)) {
            ledger.subtract_copies(&mut lost, |offsets| {
                disk.with_volume(|volume| places::on_disk(volume, &ledger.name, &offsets))
            });
        }
        if let Source::Disk { node, removal: Removal { call: Call::Rename { to }, .. } } = source
            && ledger.is_unopened(&self.world, node)
            && self.budget.is_copy_damaged(node, &ledger.name.topic, id.1 as u32)
        {
            let disk = self.world.disk(node);
            ledger.subtract_copies(&mut lost, |offsets| {
                disk.with_volume(|volume| places::in_stray(volume, to, id.0, &offsets))
            });
        }
        if lost.is_empty() {
            return;
        }

        match Limit::of(&self.world, &self.budget, ledger, &lost, source) {
            Some(limit) => *state.counts.entry(limit.name().to_owned()).or_default() += 1,
            None => state.first_violation = Some(self.report(&ledger.name, &lost, source)),
        }
    }

    fn report(&self, name: &TopicPartition, lost: &Records, source: Source) -> Violation {
        let act = match source {
            Source::Store { url } => format!("a broker changes {url}"),
            Source::Disk { node, removal } => {
                let path = removal.path.display();
                let call = match &removal.call {
                    Call::Remove => format!("removes {path}"),
                    Call::Truncate => format!("truncates {path}"),
                    Call::Overwrite => format!("overwrites {path}"),
                    Call::Rename { to } => format!("moves {path} to {}", to.display()),
                };
                format!("{} {call}", self.world.name(node))
            }
        };
        let offsets = ledger::span(lost).expect("a record is lost");
        let evidence = format!(
            "at {:.3?} {act}, and with it the last intact copy of {} committed records of {name}, \
             from offset {} to {}; nobody has requested that",
            self.world.now(),
            lost.len(),
            offsets.start,
            offsets.end,
        );

        let violation = Violation::new(Invariant::LastCopyKept, evidence);
        if self.ends_run {
            // The call may come from a destructor, which must not panic.
            let raised = violation.clone();
            self.world.scheduler.run_after(Duration::ZERO, move || raised.raise());
        }
        violation
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Source<'_> {
    fn node(self) -> Option<usize> {
        match self {
            Source::Disk { node, .. } => Some(node),
            Source::Store { .. } => None,
        }
    }
}
