//! Whether a response has an excuse, for the clients that judge it at once.

use std::sync::MutexGuard;

use ottla_base::types::NodeId;
use ottla_coordinator::group;
use ottla_coordinator::runtime::partition_of;
use ottla_protocol::error::ErrorCode;
use ottla_sim_invariants::Violation;
use ottla_sim_invariants::cases::{Cases, Rule};
use ottla_sim_invariants::causes::{Causes, LogName, Standing};
use ottla_sim_invariants::fatal_errors::Instance;
use ottla_sim_world::history::{Entry, HistoryEvent};

use super::Workload;

#[derive(Default)]
pub struct Excuses {
    causes: Causes,
    cases: Cases,
    /// How many ids of dynamic members their clients have given up. A group may still have each.
    abandoned_ids: usize,
}

impl Workload {
    /// Something befell this node, or the cluster.
    pub fn add_cause(&self, node: Option<NodeId>, what: HistoryEvent) {
        let node = node.map(|id| id.0);
        let entry = Entry { at: self.now(), process: "cluster".to_string(), node, what };
        self.excuses().causes.observe(&entry);
        self.history.push(entry);
    }

    pub fn cases(&self) -> Cases {
        self.excuses().cases.clone()
    }

    /// Counts a case, and returns whether the rule applies to it.
    pub(super) fn judges(&self, rule: Rule, is_excused: bool) -> bool {
        self.excuses().cases.judges(rule, is_excused)
    }

    /// Of the node that has just responded to what `process` has `asked` about this log.
    pub(super) fn standing(&self, process: &str, log: LogName, asked: u64) -> Standing {
        let node = self.harness.responder(process).map(|id| id.0);
        if node.is_some() && self.plan.nodes.len() == 1 {
            return Standing::Leader { term: 0 };
        }
        self.excuses().causes.standing(node, log, asked..=self.now())
    }

    /// If a former leader of this log may have responded since then: when its term ended.
    pub(super) fn first_handover(&self, log: LogName, since: u64) -> Option<u64> {
        self.excuses().causes.first_handover(log, since..=self.now())
    }

    /// As `standing`, for a request about a group.
    pub(super) fn coordinator_standing(&self, process: &str, group: &str, asked: u64) -> Standing {
        let (topic, count) = self.excuses().causes.latest_topic(group::TOPIC).unwrap_or_default();
        let partition = partition_of(group, count.max(1) as i32) as u32;
        self.standing(process, (&topic, partition), asked)
    }

    /// A former coordinator has old offsets. Real processes do not say which one it is, so there a client that
    /// `asks_again` waits for the right ones.
    pub(super) fn check_offsets(
        &self,
        verdict: Result<(), Violation>,
        coordinator: Standing,
        asks_again: bool,
    ) -> Result<(), Violation> {
        let is_excused =
            coordinator == Standing::Outdated || coordinator == Standing::Unknown && asks_again;
        if self.judges(Rule::CommittedOffsets, is_excused) { verdict } else { Ok(()) }
    }

    /// Whether this response to a member has an error that ends a real client, and a cause for it. `instance` is that
    /// of a static member. A group that never had an offset expires when it is empty.
    pub(super) fn has_cause(
        &self,
        code: i16,
        coordinator: Standing,
        instance: Option<&Instance>,
        may_expire: bool,
    ) -> bool {
        let is_outdated = coordinator == Standing::Outdated;
        let may_be_missing = !self.judges(Rule::GroupNotFound, may_expire || is_outdated);
        let may_be_fenced = instance.is_some_and(|instance| {
            let is_current = matches!(coordinator, Standing::Leader { .. } | Standing::Follower);
            !self.judges(Rule::InstanceFenced, instance.has_rival() || !is_current)
        });

        match ErrorCode::from_code(code) {
            Some(ErrorCode::GroupIdNotFound) => may_be_missing,
            Some(ErrorCode::FencedInstanceId | ErrorCode::UnreleasedInstanceId) => may_be_fenced,
            Some(ErrorCode::GroupMaxSizeReached) => self.may_fill_group(),
            _ => false,
        }
    }

    pub(super) fn on_member_id_abandoned(&self) {
        self.excuses().abandoned_ids += 1;
    }

    /// Whether a group can be full without the member that asks.
    fn may_fill_group(&self) -> bool {
        let members = self.plan.members.len().max(self.plan.consumer_members.len());
        members + self.excuses().abandoned_ids > self.plan.group_size_max()
    }

    fn excuses(&self) -> MutexGuard<'_, Excuses> {
        // A run that has failed still reports its cases.
        self.excuses.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}
