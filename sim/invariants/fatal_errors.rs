//! The errors that a member of a group survives (`MembersSurvive`). Java's consumer hands any other to its
//! application, which ends then. So a simulated member must not just try again.

use ottla_client::CallError;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode::{
    self, CoordinatorLoadInProgress, CoordinatorNotAvailable, FencedMemberEpoch, IllegalGeneration,
    MemberIdRequired, NotCoordinator, RebalanceInProgress, StaleMemberEpoch, UnknownMemberId,
    UnknownTopicId, UnknownTopicOrPartition,
};
use ottla_protocol::wire::Text;

use super::{Invariant, Violation};

#[derive(Clone, Copy, Debug)]
pub struct MemberKind {
    pub is_classic: bool,
}

/// The processes of a static member, each with a member id of its own. FENCED_INSTANCE_ID and
/// UNRELEASED_INSTANCE_ID are fatal, and right only while an earlier process may be known or be heard.
#[derive(Debug, Default)]
pub struct Instance {
    /// The id of the last process that has joined and not left. It is empty if the coordinator makes it.
    joined: Option<Text>,
    /// The log of the group may still name an earlier one.
    has_predecessor: bool,
    /// A join had no response, and may arrive at any time.
    has_lost_join: bool,
}

impl Instance {
    pub fn on_join(&mut self, id: &Text, error: Option<&CallError>) {
        let before = self.joined.replace(id.clone());
        self.has_predecessor |= before.is_some_and(|before| id.is_empty() || before != *id);
        self.has_lost_join |= error.is_some_and(|error| !error.is_definite());
    }

    /// The present process has an assignment, so the log has its id.
    pub fn on_assigned(&mut self) {
        self.has_predecessor = false;
    }

    /// The coordinator has confirmed it.
    pub fn on_left(&mut self) {
        self.joined = None;
    }

    pub fn has_rival(&self) -> bool {
        self.has_predecessor || self.has_lost_join
    }
}

pub fn check(api: ApiKey, code: i16, member: MemberKind) -> Result<(), Violation> {
    match ErrorCode::from_code(code) {
        Some(code) if is_survived(api, code, member) => Ok(()),
        known => {
            let name = known.map_or(code.to_string(), |code| code.to_string());
            let evidence = format!("{api} fails with {name}, which ends a real {member:?}");
            Err(Violation::new(Invariant::MembersSurvive, evidence))
        }
    }
}

fn is_survived(api: ApiKey, code: ErrorCode, member: MemberKind) -> bool {
    match (api, code) {
        (
            _,
            ErrorCode::None | CoordinatorNotAvailable | NotCoordinator | CoordinatorLoadInProgress,
        ) => true,
        (ApiKey::FindCoordinator, code) => code.is_retriable(),
        (_, UnknownMemberId) | (ApiKey::JoinGroup, MemberIdRequired) => true,
        (ApiKey::ConsumerGroupHeartbeat, code) => code == FencedMemberEpoch,
        (ApiKey::JoinGroup, code) => code == RebalanceInProgress,
        (_, RebalanceInProgress | IllegalGeneration) => member.is_classic,
        (ApiKey::OffsetCommit | ApiKey::OffsetFetch, StaleMemberEpoch) => !member.is_classic,
        (ApiKey::OffsetCommit, UnknownTopicId | UnknownTopicOrPartition) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_member_survives_depends_on_the_request_and_on_its_kind() {
        let survives = |api, code: ErrorCode, is_classic| {
            check(api, code.code(), MemberKind { is_classic }).is_ok()
        };
        assert!(survives(ApiKey::OffsetCommit, StaleMemberEpoch, false));
        assert!(!survives(ApiKey::OffsetCommit, StaleMemberEpoch, true));
        assert!(survives(ApiKey::SyncGroup, IllegalGeneration, true));
        assert!(!survives(ApiKey::JoinGroup, IllegalGeneration, true));
        assert!(!survives(ApiKey::Heartbeat, ErrorCode::FencedInstanceId, true));
        assert!(!survives(ApiKey::ConsumerGroupHeartbeat, ErrorCode::GroupIdNotFound, false));
    }

    #[test]
    fn a_static_member_has_a_rival_only_after_a_restart_or_a_lost_join() {
        let mut instance = Instance::default();
        let mut join = |id: &'static str| {
            instance.on_join(&id.into(), None);
            let has_rival = instance.has_rival();
            instance.on_assigned();
            has_rival
        };
        assert_eq!(
            ["a", "a", "b", "b", "", ""].map(&mut join),
            [false, false, true, false, true, true]
        );

        instance.on_left();
        instance.on_join(&"c".into(), None);
        assert!(!instance.has_rival());

        instance.on_join(&"c".into(), Some(&CallError::Io(std::io::ErrorKind::TimedOut.into())));
        instance.on_assigned();
        assert!(instance.has_rival());
    }
}
