//! The errors that a member of a group survives (`MembersSurvive`). Java's consumer hands any other to its
//! application, which ends then. So a simulated member must not just try again.

use ottla::protocol::api::ApiKey;
use ottla::protocol::error::ErrorCode::{
    self, CoordinatorLoadInProgress, CoordinatorNotAvailable, FencedInstanceId, FencedMemberEpoch,
    IllegalGeneration, MemberIdRequired, NotCoordinator, RebalanceInProgress, StaleMemberEpoch,
    UnknownMemberId, UnknownTopicId, UnknownTopicOrPartition, UnreleasedInstanceId,
};

use super::{Invariant, Violation};

#[derive(Clone, Copy, Debug)]
pub struct MemberKind {
    pub is_classic: bool,
    pub is_static: bool,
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
        // These are fatal, and rightly so: an earlier process of a static member may still be known or be heard.
        (_, FencedInstanceId) | (ApiKey::ConsumerGroupHeartbeat, UnreleasedInstanceId) => {
            member.is_static
        }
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
        let survives = |api, code: ErrorCode, is_classic, is_static| {
            check(api, code.code(), MemberKind { is_classic, is_static }).is_ok()
        };
        assert!(survives(ApiKey::OffsetCommit, StaleMemberEpoch, false, false));
        assert!(!survives(ApiKey::OffsetCommit, StaleMemberEpoch, true, false));
        assert!(survives(ApiKey::SyncGroup, IllegalGeneration, true, false));
        assert!(!survives(ApiKey::JoinGroup, IllegalGeneration, true, false));
        assert!(survives(ApiKey::Heartbeat, FencedInstanceId, true, true));
        assert!(!survives(ApiKey::Heartbeat, FencedInstanceId, true, false));
        assert!(!survives(ApiKey::ConsumerGroupHeartbeat, ErrorCode::GroupIdNotFound, false, true));
    }
}
