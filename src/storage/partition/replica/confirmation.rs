//! A replica that has restarted is unconfirmed: its disk may have lost records without any sign of it.
//!
//! Every committed record is on every in-sync or eligible replica. So of two of them, the one whose log reaches
//! further has all committed records, if at most one has lost any. A follower's fetch says how far its log reaches.
//!
//! - A follower is confirmed when it has everything that its leader may have committed, or when it cannot be
//!   elected.
//! - A leader serves nothing until one such peer has fetched. If the peer's log reaches further, the peer is
//!   elected instead.
//!
//! Invariant: an unconfirmed replica appends nothing, answers no read, and makes no follower truncate.

use std::time::Duration;

use ottla_base::types::{BrokerEpoch, Instant, LeaderEpoch, NodeId, Offset};
use ottla_metadata::topic::PartitionRegistration;
use serde::{Deserialize, Serialize};

use super::{Effect, IsrProposal, IsrProposalResult, Replica, Role};
use crate::log::epochs::LeaderEpochs;
use crate::partition::isr::IsrChange;
use crate::partition::leader::Leader;

/// How the previous process of this broker ended, by the word of its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LastStop {
    Clean,
    /// Also a clean stop before the replicas were confirmed after a crash.
    Crash,
}

/// How far a log reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogTip {
    /// The epoch of the last record; `None` if there are no records.
    pub last_epoch: Option<LeaderEpoch>,
    pub end: Offset,
}

/// The fetch of a follower, before its log is compared with ours.
#[derive(Clone, Copy, Debug)]
pub struct FollowerLog {
    pub replica: NodeId,
    pub broker_epoch: Option<BrokerEpoch>,
    /// The leader epoch of the request; -1 for any.
    pub leader_epoch: LeaderEpoch,
    pub tip: LogTip,
}

/// A replica that was elected, and waits for a peer.
#[derive(Clone, Debug, Hash, Serialize, Deserialize)]
pub(super) struct UnconfirmedLeader {
    /// Its state when it is confirmed.
    pub leader: Leader,
    /// The other in-sync and eligible replicas. Never empty.
    peers: Vec<NodeId>,
    since: Instant,
    /// The log of some replica reaches further.
    is_behind: bool,
    /// The controller is asked to elect this peer.
    successor: Option<NodeId>,
}

impl LogTip {
    pub fn of(start: Offset, end: Offset, epochs: &LeaderEpochs) -> LogTip {
        let last = (end > start).then(|| Offset(end.0 - 1));
        LogTip { last_epoch: last.and_then(|last| epochs.epoch_for_offset(last)), end }
    }

    fn is_ahead_of(self, other: LogTip) -> bool {
        match (self.last_epoch, other.last_epoch) {
            (Some(own), Some(theirs)) => (own, self.end) > (theirs, other.end),
            _ => self.end > other.end,
        }
    }
}

impl UnconfirmedLeader {
    pub(super) fn proposal(&self, replica: &Replica) -> Option<IsrProposal> {
        Some(IsrProposal {
            successor: Some(self.successor?),
            leader_epoch: replica.leader_epoch,
            partition_epoch: replica.partition_epoch,
            isr: self.leader.isr().committed().iter().map(|id| (*id, None)).collect(),
        })
    }
}

impl Replica {
    /// To be called before the first registration, if an earlier process had this replica.
    pub fn on_restarted(&mut self, last_stop: LastStop) {
        assert!(matches!(self.role, Role::Leaderless), "it has no role yet");
        self.unconfirmed = Some(last_stop);
    }

    /// `None` once the replica is confirmed.
    pub fn unconfirmed(&self) -> Option<LastStop> {
        self.unconfirmed
    }

    /// The replicas of which one must fetch before this leader serves. Empty if it waits for none.
    pub fn awaited_peers(&self) -> &[NodeId] {
        match &self.role {
            Role::Unconfirmed(waiting) => &waiting.peers,
            _ => &[],
        }
    }

    /// Confirms a replica that cannot be elected before it has caught up, and a leader without peers.
    pub(super) fn confirm_by_metadata(&mut self, registration: &PartitionRegistration) {
        let is_electable = registration.complete_replicas().any(|id| id == self.local_id);
        let is_alone = registration.complete_replicas().all(|id| id == self.local_id);
        if !is_electable || is_alone {
            self.unconfirmed = None;
        }
    }

    /// The role of this replica when it is elected before it is confirmed.
    pub(super) fn unconfirmed_leader(
        &self,
        leader: Leader,
        registration: &PartitionRegistration,
        (is_new_epoch, is_new_isr): (bool, bool),
        now: Instant,
    ) -> Role {
        let peers: Vec<NodeId> =
            registration.complete_replicas().filter(|id| *id != self.local_id).collect();
        assert!(!peers.is_empty(), "a leader without peers is confirmed");
        let (since, is_behind, successor) = match &self.role {
            Role::Unconfirmed(before) if !is_new_epoch => {
                (before.since, before.is_behind, before.successor.filter(|_| !is_new_isr))
            }
            _ => (now, false, None),
        };
        Role::Unconfirmed(Box::new(UnconfirmedLeader {
            leader,
            peers,
            since,
            is_behind,
            successor,
        }))
    }

    /// To be called for each fetch of a follower, before anything else. `own` is the tip of this log.
    pub fn on_follower_log(
        &mut self,
        follower: &FollowerLog,
        own: impl FnOnce() -> LogTip,
        now: Instant,
        effects: &mut Vec<Effect>,
    ) {
        let &FollowerLog { replica, broker_epoch, leader_epoch, tip } = follower;
        if self.check_epoch(leader_epoch).is_err() {
            return;
        }
        let is_stale =
            |leader: &Leader| broker_epoch.is_some_and(|it| leader.is_stale(replica, it));
        if let Role::Unconfirmed(waiting) = &mut self.role
            && waiting.leader.has_follower(replica)
            && !is_stale(&waiting.leader)
        {
            let is_ahead = tip.is_ahead_of(own());
            waiting.is_behind |= is_ahead;
            let decides = waiting.peers.contains(&replica) && waiting.successor.is_none();
            if decides && !is_ahead {
                self.confirm_leader(now, effects);
            } else if decides && waiting.leader.is_active(replica) {
                waiting.successor = Some(replica);
                effects.push(Effect::AlterPartition);
            }
        }
        if let Role::Leader(leader) = &mut self.role
            && tip.end < self.high_watermark
            && !is_stale(leader)
            && leader.on_fetch_below_high_watermark(replica, broker_epoch)
            && !leader.isr().is_pending()
        {
            leader.isr_mut().propose(IsrChange::Shrink(vec![replica]));
            effects.push(Effect::AlterPartition);
        }
    }

    /// Ends the wait of an unconfirmed leader where it is bounded. After a crash it is not, unless the topic
    /// prefers availability to its records.
    pub(super) fn on_unconfirmed_tick(
        &mut self,
        wait_max: Duration,
        now: Instant,
        effects: &mut Vec<Effect>,
    ) {
        let Role::Unconfirmed(waiting) = &self.role else { return };
        let keeps_records = self.config.min_insync_replicas > 1 && !self.config.allows_unclean;
        let is_suspect = self.unconfirmed == Some(LastStop::Crash) || waiting.is_behind;
        if !(keeps_records && is_suspect) && now.since(waiting.since) >= wait_max {
            self.confirm_leader(now, effects);
        }
    }

    /// Handles the response to the proposal of a successor. If it is elected, the metadata log says so.
    pub(super) fn on_successor_result(
        &mut self,
        result: &IsrProposalResult,
        effects: &mut Vec<Effect>,
    ) {
        let Role::Unconfirmed(waiting) = &mut self.role else { return };
        match result {
            // The controller is Kafka's or an older one, and has ignored the successor. No other leader will come.
            IsrProposalResult::Committed { .. } => {
                let since = waiting.since;
                self.confirm_leader(since, effects);
            }
            IsrProposalResult::NotApplied => waiting.successor = None,
            IsrProposalResult::Outdated => {}
            IsrProposalResult::Unknown => effects.push(Effect::AlterPartition),
        }
    }

    fn confirm_leader(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let Role::Unconfirmed(waiting) = std::mem::replace(&mut self.role, Role::Leaderless) else {
            unreachable!("only an unconfirmed leader waits")
        };
        let mut leader = waiting.leader;
        assert_eq!(leader.epoch_start_offset(), self.log_end, "it has appended nothing");
        leader.begin_serving(now);
        (self.role, self.unconfirmed) = (Role::Leader(leader), None);
        effects.push(Effect::BeginEpoch(self.leader_epoch));
        if !self.advance(effects) {
            effects.push(Effect::HighWatermark(self.high_watermark));
        }
        effects.push(Effect::Wake);
    }
}
