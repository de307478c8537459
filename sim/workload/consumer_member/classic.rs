//! A member that speaks the older protocol: alone with others of its kind it may have to assign the
//! partitions, and among newer ones the coordinator does it for all.

use std::collections::BTreeMap;

use ottla_base::env::Env;
use ottla_base::types::cold::ColdCollect;
use ottla_client::CallError;
use ottla_client::group::Assignment;
use ottla_client::group::assignor::{
    RANGE, Subscriber, assign_ranges, decode_assignment, decode_subscription, encode_assignment,
    encode_subscription,
};
use ottla_protocol::api::ApiKey;
use ottla_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use ottla_protocol::messages::join_group_response::{JoinGroupResponse, JoinGroupResponseMember};
use ottla_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use ottla_protocol::wire::Text;

use super::Member;
use crate::group_member::GroupMember;

impl<E: Env> Member<'_, E> {
    pub(super) async fn join_classic(&mut self) -> Result<(), CallError> {
        let topic = self.topic().await?;
        // It gives everything up before it joins.
        self.owned.clear();
        self.workload.assignments().on_gone(self.name);
        let metadata = encode_subscription(std::slice::from_ref(&topic.name))?;
        let protocol = JoinGroupRequestProtocol { name: Text::from(RANGE), metadata };
        let Some(joined) = self.join_group(Text::from("consumer"), protocol).await? else {
            return Ok(());
        };

        if self.workload.skips(self.name, ApiKey::SyncGroup) {
            return Ok(());
        }

        let leads = joined.leader == joined.member_id && !joined.skip_assignment;
        let partitions = BTreeMap::from([(topic.name.clone(), topic.leaders.len() as u32)]);
        self.shared_out = leads.then_some(topic.leaders.len());
        if joined.skip_assignment {
            // A static leader that is back (KIP-814). The topic may have grown while it was away.
            self.shared_out = Some(self.workload.plan.topics[0].partitions as usize);
        }
        let sent = self.now();
        let assignments = if leads { share_out(&joined, &partitions)? } else { vec![] };
        let assignment = self.sync_group(&joined, assignments).await?;

        let assigned: Assignment = decode_assignment(&assignment)?;
        let partitions = assigned.get(&topic.name).into_iter().flatten();
        let assigned = partitions.map(|&partition| (topic.id, partition as i32)).cold_collect();
        self.epoch = Some(joined.generation_id);
        self.workload.note(self.name, format!("has {assigned:?} in {}", joined.generation_id));
        self.on_assigned(Some(assigned), sent, self.classic_rebalance_ms());
        Ok(())
    }
}

/// As the leader of a group without newer members.
fn share_out(
    joined: &JoinGroupResponse,
    partitions: &BTreeMap<String, u32>,
) -> Result<Vec<SyncGroupRequestAssignment>, CallError> {
    let subscriber = |member: &JoinGroupResponseMember| {
        Ok(Subscriber {
            member_id: member.member_id.clone(),
            instance_id: member.group_instance_id.clone(),
            topics: decode_subscription(&member.metadata)?,
        })
    };
    let members: Result<Vec<Subscriber>, CallError> =
        joined.members.iter().map(subscriber).collect();
    let assigned = assign_ranges(&members?, partitions).into_iter();
    let assigned = assigned.map(|(member_id, assignment)| {
        let assignment = encode_assignment(&assignment)?;
        Ok(SyncGroupRequestAssignment { member_id, assignment })
    });
    assigned.collect()
}
