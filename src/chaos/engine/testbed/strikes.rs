//! Changes the real cluster, which then gives its clients the errors by itself.

use ottla_admin::groups::description;
use ottla_admin::{Error, check, cluster, groups, only, quotas, transactions};
use ottla_metadata::quotas::QuotaEntity;
use ottla_protocol::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use ottla_protocol::messages::elect_leaders_request::{ElectLeadersRequest, TopicPartitions};
use ottla_protocol::wire::Text;

use super::{CLIENT_ID, Testbed};
use crate::engine::members::Members;
use crate::fault::Action;
use crate::history::{Call, Place, ProcessNumber};
use crate::proxy::{Stage, Strike, Target};

/// A request of a few records then waits for about a second.
const THROTTLED_BYTES_PER_SECOND: f64 = 512.0;

impl Testbed {
    /// The part of a fault that is done to the cluster.
    pub async fn strike(&self, strike: &Strike, members: &Members) -> Result<(), Error> {
        let target = &strike.target;
        match (strike.action, strike.stage) {
            (Action::Throttle, Stage::Start) => {
                self.set_quota(Some(THROTTLED_BYTES_PER_SECOND)).await
            }
            (Action::Throttle, Stage::End) => self.set_quota(None).await,
            (Action::MoveLeader, _) => self.move_leader(&leading_place(target)).await,
            (Action::RestartBroker, _) => {
                let node = self.cluster.node(target.node.0);
                node.kill();
                node.restart().map_err(|error| Error::Unavailable(error.to_string()))
            }
            (Action::Rebalance, _) => match self.remove_members(members, target.process).await? {
                0 => Err(Error::NotFound("the process is in no group".to_owned())),
                _ => Ok(()),
            },
            (Action::Zombie, Stage::Start) => {
                self.remove_members(members, target.process).await.map(drop)
            }
            (Action::Fence, _) => {
                let id = target.call.as_deref().and_then(Call::transaction);
                let described = transactions::describe(&self.admin, id.unwrap_or_default()).await?;
                transactions::abort(&self.admin, &described).await.map(drop)
            }
            _ => Ok(()),
        }
    }

    /// Does at once what the timeouts of its sessions and transactions would do.
    pub async fn expire(
        &self,
        members: &Members,
        process: Option<ProcessNumber>,
    ) -> Result<(), Error> {
        self.remove_members(members, process).await?;

        for id in members.transactions_of(process) {
            let described = transactions::describe(&self.admin, id).await?;
            if described.check_abortable().is_ok() {
                transactions::abort(&self.admin, &described).await?;
            }
        }
        Ok(())
    }

    async fn remove_members(
        &self,
        members: &Members,
        process: Option<ProcessNumber>,
    ) -> Result<usize, Error> {
        let mut count = 0;
        for known in members.of(process) {
            let group = description::describe(&self.admin, &known.group).await?;
            if let Some(member) = group.members.iter().find(|member| member.id == *known.id) {
                groups::remove_member(&self.admin, &group, member).await?;
                count += 1;
            }
        }
        Ok(count)
    }

    async fn set_quota(&self, bytes_per_second: Option<f64>) -> Result<(), Error> {
        let set = async |client_id: Option<&str>, rate: Option<f64>| {
            let changes = [("producer_byte_rate", rate), ("consumer_byte_rate", rate)];
            quotas::alter(&self.admin, &QuotaEntity::new([("client-id", client_id)]), &changes)
                .await
        };

        set(Some(CLIENT_ID), Some(u32::MAX.into())).await?;
        set(None, bytes_per_second).await
    }

    async fn move_leader(&self, place: &Place) -> Result<(), Error> {
        let partitions =
            cluster::partitions(&self.admin, Some(std::slice::from_ref(&place.topic))).await?;
        let partition = only(partitions.into_iter().filter(|each| each.index == place.partition))?;
        let next = partition.isr.iter().find(|node| Some(**node) != partition.leader);
        let next =
            *next.ok_or_else(|| Error::Conflict(format!("{place} has one replica in sync")))?;

        let others = partition.replicas.iter().copied().filter(|node| *node != next);
        let replicas = Some([next].into_iter().chain(others).collect());
        let partitions = vec![ReassignablePartition { partition_index: place.partition, replicas }];
        let topics = vec![ReassignableTopic { name: Text::new(&place.topic), partitions }];
        let request = AlterPartitionReassignmentsRequest { topics, ..Default::default() };
        check(self.admin.ask(None, &request).await?.error_code, None)?;

        let topic =
            TopicPartitions { topic: Text::new(&place.topic), partitions: vec![place.partition] };
        let request =
            ElectLeadersRequest { topic_partitions: Some(vec![topic]), ..Default::default() };
        let elected = only(self.admin.ask(None, &request).await?.replica_election_results)?;
        check(only(elected.partition_result)?.error_code, None)
    }
}

/// The partition whose leader serves the exchange. Each internal topic has one.
fn leading_place(target: &Target) -> Place {
    let internal = |topic: &str| Place { topic: topic.to_owned(), partition: 0 };
    match (target.call.as_deref(), &target.place) {
        (Some(Call::EndTransaction { .. }), _) => internal("__transaction_state"),
        (Some(Call::Commit(_)), _) | (_, None) => internal("__consumer_offsets"),
        (_, Some(place)) => place.clone(),
    }
}
