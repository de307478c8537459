//! Which replicas of a partition are in sync, and which one leads, after a decision of the
//! controller about its brokers.

use std::collections::BTreeSet;

use ottla_base::types::NodeId;
use ottla_controller::sessions::Presence::{self, Absent, Expected, Present};
use ottla_metadata::topic::{LeaderRecoveryState, PartitionRegistration};

use super::BROKERS;
use crate::specification::{Verdict, expect, require};

#[derive(Clone, Copy)]
pub struct TopicOptions {
    pub isr_min: usize,
    pub allows_unclean: bool,
    /// Records count before they are synced.
    pub is_relaxed: bool,
}

/// Why the controller looks at the partitions.
pub enum Occasion {
    Nothing,
    /// A heartbeat that tells only of the broker's disk.
    Report(NodeId),
    /// The broker is present again.
    Returned(NodeId),
    /// The broker wants to stop, and still leads.
    HandOver(NodeId),
    /// The sessions of these brokers have ended.
    Gone(Vec<NodeId>),
    Restarted {
        id: NodeId,
        has_crashed: bool,
        has_old_disk: bool,
    },
    /// The search for missing leaders.
    Periodic,
    /// The election of preferred leaders.
    Balance,
}

pub struct Decision<'a> {
    pub old: &'a PartitionRegistration,
    pub new: &'a PartitionRegistration,
    pub occasion: &'a Occasion,
    /// These three are by the ids of the brokers.
    pub presences: [Presence; BROKERS.len()],
    pub impaired: [bool; BROKERS.len()],
    pub lagging: [bool; BROKERS.len()],
    /// If the occasion is a heartbeat: what it says of its broker's disk.
    pub reports_impaired: bool,
    pub options: TopicOptions,
}

impl Decision<'_> {
    pub fn check(&self) -> Verdict {
        let Decision { old, new, .. } = *self;
        let has_new_epoch = new.leader_epoch > old.leader_epoch;
        expect("whether the leader epoch rises", has_new_epoch, new.leader != old.leader)?;

        match *self.occasion {
            Occasion::Balance => self.check_balance()?,
            _ if self.is_due() && new != old => self.check_election()?,
            // Other records of the same heartbeat may put the relief off, so it is not due here.
            Occasion::Returned(id) | Occasion::HandOver(id) if new != old => {
                self.check_relief(id)?
            }
            Occasion::Report(id) => self.check_relief(id)?,
            _ if self.is_due() => self.check_election()?,
            _ => require(new == old, "a partition changes only for a reason")?,
        }
        check_eligible(old, new, self.lost(), self.options)
    }

    fn is(&self, presence: Presence, id: NodeId) -> bool {
        self.presences[id.0 as usize - 1] == presence
    }

    fn is_impaired(&self, id: NodeId) -> bool {
        self.impaired[id.0 as usize - 1]
    }

    fn is_healthy(&self, id: NodeId) -> bool {
        self.is(Present, id) && !self.is_impaired(id)
    }

    /// Whether the occasion concerns this partition.
    fn is_due(&self) -> bool {
        let old = self.old;
        let is_complete = |id: &NodeId| old.complete_replicas().any(|other| other == *id);
        let waits = old.leader.is_none() || old.isr.iter().any(|id| self.is(Absent, *id));

        match self.occasion {
            Occasion::Returned(id) => old.replicas.contains(id) && waits,
            Occasion::HandOver(id) | Occasion::Restarted { id, .. } => is_complete(id),
            Occasion::Gone(ids) => ids.iter().any(is_complete),
            Occasion::Periodic => old.leader.is_none(),
            Occasion::Nothing | Occasion::Report(_) | Occasion::Balance => false,
        }
    }

    /// The replica that may have lost records. The last two compare their logs instead.
    fn lost(&self) -> Option<NodeId> {
        let Occasion::Restarted { id, has_crashed, has_old_disk } = *self.occasion else {
            return None;
        };

        let is_one_of_last = self.options.isr_min > 1 && self.old.complete_replicas().count() == 2;
        let lacks_unsynced = has_crashed && self.options.is_relaxed && !is_one_of_last;
        (has_old_disk || lacks_unsynced).then_some(id)
    }

    fn check_election(&self) -> Verdict {
        let Decision { old, new, .. } = *self;
        let complete = |ids: &[NodeId]| -> Vec<NodeId> {
            ids.iter().copied().filter(|id| Some(*id) != self.lost()).collect()
        };
        let having = |presence, ids: &[NodeId]| -> Vec<NodeId> {
            ids.iter().copied().filter(|id| self.is(presence, *id)).collect()
        };
        let members = complete(&old.isr);
        let present = having(Present, &members);
        let expected = having(Expected, &members);

        // A leader that stops waits for a successor that is on its way.
        if matches!(*self.occasion, Occasion::HandOver(id) if old.leader == Some(id))
            && present.is_empty()
            && !expected.is_empty()
        {
            return require(new == old, "a leader that stops waits for an expected successor");
        }

        // An absent member leaves only if another one can lead. Until then nobody falls behind.
        let mut isr = members.clone();
        isr.retain(|id| present.is_empty() || !self.is(Absent, *id));

        // A leader that was not heard lately stays, unless it has restarted.
        let has_restarted =
            |id| matches!(*self.occasion, Occasion::Restarted { id: new, .. } if new == id);
        let stays = |id: &NodeId| !self.is(Absent, *id) && !has_restarted(*id) && isr.contains(id);
        if let Some(leader) = old.leader.filter(stays) {
            return self.expect(Some(leader), &isr);
        }

        let first_of = |ids: &[NodeId]| old.replicas.iter().copied().find(|id| ids.contains(id));
        let healthy = Vec::from_iter(present.iter().copied().filter(|id| self.is_healthy(*id)));
        if let Some(leader) = first_of(&healthy).or(first_of(&present)) {
            return self.expect(Some(leader), &isr);
        }

        // An eligible replica leads only when no member is expected any more.
        let eligible = complete(&old.elr);
        if let Some(leader) = first_of(&having(Present, &eligible)).filter(|_| expected.is_empty())
        {
            return self.expect(Some(leader), &[leader]);
        }

        // If no replica is complete, the last leader is the best one.
        let last = old.last_known_elr.first().copied().filter(|id| self.is(Present, *id));
        let last = last.filter(|_| members.is_empty() && eligible.is_empty());
        let is_hopeless = !old.complete_replicas().any(|id| self.is(Expected, id));
        let any = first_of(&having(Present, &old.replicas));
        match last.or(any.filter(|_| self.options.allows_unclean && is_hopeless)) {
            Some(leader) => {
                require(is_recovering(new), "an unclean leader is marked as such")?;
                self.expect(Some(leader), &[leader])
            }
            None => self.expect(None, &isr),
        }
    }

    /// An impaired replica gives up its leadership and its membership, as far as healthy members
    /// can do without it.
    fn check_relief(&self, id: NodeId) -> Verdict {
        let old = self.old;
        let is_successor =
            |other: &NodeId| *other != id && old.isr.contains(other) && self.is_healthy(*other);
        let healthy = Vec::from_iter(old.replicas.iter().copied().filter(is_successor));

        let leader = if old.leader == Some(id) { healthy.first().copied() } else { old.leader };
        if !self.reports_impaired || !old.isr.contains(&id) || leader.is_none() {
            return self.expect(old.leader, &old.isr);
        }

        let mut isr = old.isr.clone();
        let is_spare = healthy.len() >= self.options.isr_min.max(2);
        isr.retain(|member| *member != id || !is_spare);
        self.expect(leader, &isr)
    }

    /// The first replica gets its partition back when it is in sync and healthy.
    fn check_balance(&self) -> Verdict {
        let old = self.old;
        let preferred = old.replicas[0];

        // A broker that lags in the metadata may be passed over.
        if self.lagging[preferred.0 as usize - 1] && self.new == old {
            return Ok(());
        }

        let has_healthy_member = old.isr.iter().any(|id| self.is_healthy(*id));
        let may_lead = old.isr.contains(&preferred)
            && self.is(Present, preferred)
            && (self.is_healthy(preferred) || !has_healthy_member);

        self.expect(old.leader.map(|leader| if may_lead { preferred } else { leader }), &old.isr)
    }

    fn expect(&self, leader: Option<NodeId>, isr: &[NodeId]) -> Verdict {
        expect("the leader", self.new.leader, leader)?;
        expect("the ISR", &self.new.isr[..], isr)
    }
}

pub fn is_recovering(partition: &PartitionRegistration) -> bool {
    partition.leader_recovery_state == LeaderRecoveryState::Recovering
}

/// While nothing can be committed, each replica that was complete stays eligible.
pub fn check_eligible(
    old: &PartitionRegistration,
    new: &PartitionRegistration,
    lost: Option<NodeId>,
    options: TopicOptions,
) -> Verdict {
    if new.isr == old.isr && new.leader == old.leader && new.elr == old.elr && lost.is_none() {
        return Ok(());
    }

    let was_complete = |id: NodeId| old.complete_replicas().any(|other| other == id);
    let is_unclean = new.leader.is_some_and(|id| !was_complete(id) || Some(id) == lost);
    let commits = new.leader.is_some() && new.isr.len() >= options.isr_min;

    let mut eligible = BTreeSet::from_iter(old.complete_replicas());
    eligible.retain(|id| !commits && !is_unclean && !new.isr.contains(id) && Some(*id) != lost);
    expect("the eligible replicas", BTreeSet::from_iter(new.elr.iter().copied()), eligible)
}
