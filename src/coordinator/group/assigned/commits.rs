//! Which members may commit and read the offsets of their group.

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestTopic,
};
use ottla_protocol::wire::Text;

use crate::group::assigned::{AssignedGroup, Member, Protocol};

/// A kind of group that has offsets.
pub trait Commits: Protocol {
    /// What a member must hold to read a partition.
    fn unit_of(&self, topic: &OffsetCommitRequestTopic, partition: i32) -> Option<Self::Unit>;
}

impl<P: Protocol> Member<P> {
    pub fn is_classic(&self) -> bool {
        P::classic_session_timeout_ms(&self.about).is_some()
    }
}

impl<P: Commits> AssignedGroup<P> {
    pub fn on_commit(&self, request: &OffsetCommitRequest, version: i16) -> Result<(), ErrorCode> {
        /// Members of the newer protocol do not use older versions.
        const EPOCHS_SINCE: i16 = 9;
        let member = self.members.get(&request.member_id);
        if version < EPOCHS_SINCE && member.is_some_and(|member| !member.is_classic()) {
            return Err(ErrorCode::UnsupportedVersion);
        }
        self.check_commit(request)
    }

    /// Who says nothing of its membership is not asked for it, as in a classic group.
    pub fn on_txn_commit(&self, request: &OffsetCommitRequest) -> Result<(), ErrorCode> {
        let is_silent = request.generation_id_or_member_epoch == -1
            && request.member_id.is_empty()
            && request.group_instance_id.is_none();
        if is_silent { Ok(()) } else { self.check_commit(request) }
    }

    /// A member may be late with offsets of partitions that it had then already, and has not given up (KIP-1251).
    fn check_commit(&self, request: &OffsetCommitRequest) -> Result<(), ErrorCode> {
        let epoch = request.generation_id_or_member_epoch;
        if epoch < 0 && self.members.is_empty() {
            return Ok(());
        }
        let member = self.members.get(&request.member_id).ok_or(ErrorCode::UnknownMemberId)?;
        let named = request.topics.iter().map(|topic| {
            let indexes = topic.partitions.iter().map(|it| it.partition_index);
            indexes.map(|index| self.kind.unit_of(topic, index))
        });
        let since = |unit: Option<P::Unit>| member.current.held_since(&unit?);
        let had = |unit| since(unit).is_some_and(|since| since <= epoch);
        let known = member.current.epoch;
        if epoch == known || epoch < known && named.flatten().all(had) {
            return Ok(());
        }
        let is_classic = member.is_classic();
        Err(if is_classic { ErrorCode::IllegalGeneration } else { ErrorCode::StaleMemberEpoch })
    }

    /// Whether a member may read offsets. Who names none, as operators do, always may.
    pub fn check_fetch(&self, member: Option<&Text>, epoch: i32) -> Result<(), ErrorCode> {
        let Some(member_id) = member.filter(|id| epoch >= 0 || !id.is_empty()) else {
            return Ok(());
        };
        let member = self.members.get(member_id).ok_or(ErrorCode::UnknownMemberId)?;
        match member.current.epoch == epoch {
            true => Ok(()),
            false if member.is_classic() => Err(ErrorCode::IllegalGeneration),
            false => Err(ErrorCode::StaleMemberEpoch),
        }
    }
}
