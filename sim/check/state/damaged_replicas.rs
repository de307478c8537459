//! A replica that has lost synced records is not opened while it may be elected (`DamageReported`). All other
//! checks go on: its peers have the records.

use std::path::PathBuf;

use ottla_base::env::probe::Event;
use ottla_base::types::Offset;
use ottla_sim_invariants::Invariant::DamageReported;
use ottla_sim_world::triggers::Milestone;
use ottla_sim_world::world::id_of;

use super::{Log, State, StateChecker, Verdict, broken};

impl StateChecker {
    /// Allows that partition 0 of `topic` loses the record before `end` on `node`. Returns its directory, or
    /// `None` if it has no such record or the cluster cannot do without it.
    pub fn give_up_replica(&self, node: usize, topic: &str, end: Offset) -> Option<PathBuf> {
        let state = &mut *self.state.lock().unwrap();
        let topic = state.metadata.image().topic(topic)?;
        let (log, partition) = (Log { node, topic: topic.id, partition: 0 }, topic.partition(0)?);
        let has_peers = partition.isr.len() >= partition.replicas.len().max(2);
        let replica = &state.logs.get(&log)?.replica;
        // In a relaxed topic crashes of the peers may leave this replica as the only complete one.
        if !has_peers
            || !replica.flushes
            || !state.damaged.is_empty()
            || replica.deleted
            || end <= replica.latest_start()
        {
            return None;
        }
        state.give_up(log)
    }

    /// Whether the event is about such a replica.
    pub fn is_given_up(&self, node: usize, event: &Event) -> bool {
        let Some((topic, partition)) = event.log() else { return false };
        let log = Log { node, topic, partition };

        let state = &mut *self.state.lock().unwrap();
        state.give_up_if_flipped(log, event);
        state.damaged.contains(&log)
    }
}

impl State {
    /// Returns the directory of the replica.
    pub(super) fn give_up(&mut self, log: Log) -> Option<PathBuf> {
        let lost = self.logs.remove(&log)?.replica;
        self.lost_ends.insert(log, lost.acked_end());
        self.damaged.insert(log);
        Some(lost.dir)
    }

    /// To be called when a log was opened.
    pub(super) fn check_replaced(&mut self, log: Log) -> Verdict {
        if !self.damaged.remove(&log) {
            return Ok(());
        }
        self.on_reached(Milestone::DamagedReplicaReplaced);
        match self.metadata.image().partition(log.topic, log.partition) {
            Some(known) if known.isr.iter().chain(&known.elr).any(|id| *id == id_of(log.node)) => {
                broken(DamageReported, format!("{log} has lost records, and may lead: {known:?}"))
            }
            _ => Ok(()),
        }
    }
}
