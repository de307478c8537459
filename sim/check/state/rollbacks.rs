//! One node may come back without records that it has acknowledged: its disk went back, or it does not sync.
//!
//! It may then be in the ISR and even be elected, but it must not act as a leader before it has every committed
//! record again (`AcknowledgedNeverLost`). All other checks go on.

use std::collections::BTreeMap;

use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{Offset, TopicId};
use ottla_sim_invariants::Invariant::AcknowledgedNeverLost;
use ottla_sim_world::world::id_of;

use super::{Log, LogState, State, StateChecker, Verdict, broken};

/// What the checkers knew of the logs of one node at some moment.
pub struct NodeLogs(BTreeMap<Log, LogState>);

impl StateChecker {
    /// `None` before the node has opened a partition.
    pub fn logs_of(&self, node: usize) -> Option<NodeLogs> {
        let logs = self.all_logs_of(node);
        logs.0.keys().any(|log| log.topic != TopicId::METADATA).then_some(logs)
    }

    pub fn all_logs_of(&self, node: usize) -> NodeLogs {
        let state = self.state.lock().unwrap();
        let logs = state.logs.iter().filter(|(log, _)| log.node == node);
        NodeLogs(logs.map(|(log, known)| (*log, known.clone())).cold_collect())
    }

    /// Whether each partition of the node needs two replicas for a write, and has another complete one.
    pub fn tolerates_rollback(&self, node: usize) -> bool {
        let metadata = &self.state.lock().unwrap().metadata;
        metadata.image().topics.values().all(|topic| {
            let mut hosted =
                topic.partitions.values().filter(|it| it.replicas.contains(&id_of(node)));
            hosted.all(|partition| {
                metadata.isr_min(topic.id) >= 2
                    && partition.complete_replicas().any(|id| id != id_of(node))
            })
        })
    }

    /// The disk of the node is as it was at `earlier`, or empty.
    pub fn roll_back(&self, node: usize, earlier: Option<NodeLogs>, keeps_metadata: bool) {
        let state = &mut *self.state.lock().unwrap();
        let goes_back =
            |log: &Log| log.node == node && !(keeps_metadata && log.topic == TopicId::METADATA);
        let mut earlier = earlier.map(|logs| logs.0).unwrap_or_default();
        earlier.retain(|log, _| goes_back(log));
        let lost: Vec<(Log, LogState)> =
            state.logs.extract_if(.., |log, _| goes_back(log)).collect();
        for (log, LogState { replica, .. }) in lost {
            state.on_rolled_back(log, replica.acked_end());
            if let Some(restored) = earlier.get_mut(&log) {
                restored.replica.on_start_of_others(replica.latest_start());
            }
        }
        state.logs.append(&mut earlier);
        if !keeps_metadata {
            state.quorum.forget(node);
            state.metadata.forget(node);
        }
    }
}

impl State {
    /// The log had acknowledged everything below `acked_end`, and may have lost any of it.
    pub(super) fn on_rolled_back(&mut self, log: Log, acked_end: Offset) {
        for ends in [&mut self.lost_ends, &mut self.rolled_back] {
            let end = ends.entry(log).or_default();
            *end = acked_end.max(*end);
        }
    }

    /// Whether the log had everything below `end` before it went back.
    pub(super) fn had_before_rollback(&self, log: Log, end: Offset) -> bool {
        self.rolled_back.get(&log).is_some_and(|had| *had >= end)
    }

    /// A leader appends at `base`.
    pub(super) fn check_leader_is_complete(&mut self, log: Log, base: Offset) -> Verdict {
        let is_leader = self.metadata.image().partition(log.topic, log.partition);
        let is_leader = is_leader.is_some_and(|it| it.leader == Some(id_of(log.node)));
        let end = self.committed_log(log).end();
        if is_leader && base < end && self.had_before_rollback(log, end) {
            let evidence =
                format!("{log} has lost records, and appends at {base}; committed is below {end}");
            return broken(AcknowledgedNeverLost, evidence);
        }
        Ok(())
    }
}
