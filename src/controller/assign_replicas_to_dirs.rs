//! AssignReplicasToDirs (key 73), version 0: a broker reports which log directory has each replica
//! (KIP-858). A replica in no directory is lost: it leaves the in-sync set, if others have its records. Pure.

use std::collections::BTreeSet;

use ottla_base::types::{DirectoryId, NodeId, TopicIdPartition};
use ottla_metadata::apply::NO_LEADER_CHANGE;
use ottla_metadata::image::BrokerRegistration;
use ottla_metadata::record::MetadataVersion;
use ottla_metadata::topic::DIRECTORY_LOST;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::MetadataRecord;
use ottla_protocol::messages::assign_replicas_to_dirs_request::AssignReplicasToDirsRequest;
use ottla_protocol::messages::assign_replicas_to_dirs_response::{
    AssignReplicasToDirsResponse, DirectoryData, PartitionData, TopicData,
};

use crate::context::Context;
use crate::elections::BrokerPresence;
use crate::partition_change::Target;
use crate::request::{ControllerError, ControllerRequest, ControllerResult};
use crate::sessions::Presence;

impl ControllerRequest for AssignReplicasToDirsRequest {
    const ERROR_CODE: Option<fn(&Self::Response) -> i16> = Some(|it| it.error_code);

    fn decide(&self, context: &mut Context<'_>) -> ControllerResult<AssignReplicasToDirsResponse> {
        if !MetadataVersion::of(context.image).has_directories() {
            let why = "metadata.version is too low for log directories";
            return ControllerResult::refused(failed(ErrorCode::UnsupportedVersion), &why);
        }
        let &AssignReplicasToDirsRequest { broker_id, broker_epoch, .. } = self;
        let registered = context.image.broker(NodeId(broker_id));
        let Some(broker) = registered.filter(|broker| broker.epoch.0 == broker_epoch) else {
            let why = context.describe_stale_epoch(broker_id, broker_epoch);
            return ControllerResult::refused(failed(ErrorCode::StaleBrokerEpoch), &why);
        };
        let (mut records, mut seen) = (Vec::new(), BTreeSet::new());
        let mut directories = Vec::with_capacity(self.directories.len());
        for requested in &self.directories {
            let directory = DirectoryId(requested.id.0);
            let topics = requested.topics.iter().map(|topic| {
                let partitions = topic.partitions.iter().map(|partition| {
                    let id = (topic.topic_id, partition.partition_index);
                    let assigned = match seen.insert(id) {
                        true => assign(context, broker, directory, id, &mut records),
                        false => Err(ErrorCode::InvalidRequest),
                    };
                    let error_code = assigned.err().unwrap_or(ErrorCode::None).code();
                    PartitionData { partition_index: partition.partition_index, error_code }
                });
                TopicData { topic_id: topic.topic_id, partitions: partitions.collect() }
            });
            directories.push(DirectoryData { id: requested.id, topics: topics.collect() });
        }
        let response =
            AssignReplicasToDirsResponse { directories, ..AssignReplicasToDirsResponse::default() };
        ControllerResult::new(records, response)
    }

    fn error_response(&self, error: &ControllerError) -> AssignReplicasToDirsResponse {
        failed(error.code())
    }
}

fn failed(error: ErrorCode) -> AssignReplicasToDirsResponse {
    let error_code = error.code();
    AssignReplicasToDirsResponse { error_code, ..AssignReplicasToDirsResponse::default() }
}

/// Assigns a replica to a directory. If the directory has failed, the replica is offline.
fn assign(
    context: &Context<'_>,
    broker: &BrokerRegistration,
    directory: DirectoryId,
    (topic_id, index): TopicIdPartition,
    records: &mut Vec<MetadataRecord>,
) -> Result<(), ErrorCode> {
    let topic = context.image.topic_by_id(topic_id).ok_or(ErrorCode::UnknownTopicId)?;
    let partition = topic.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let place = partition.replicas.iter().position(|&replica| replica == broker.id);
    let place = place.ok_or(ErrorCode::NotLeaderOrFollower)?;
    let is_online = broker.directories.contains(&directory);
    let lost = [(broker.id, Presence::Absent)];
    let mut broker_presence = BrokerPresence::of(context, if is_online { &[] } else { &lost });
    broker_presence.relocated = is_online.then_some(broker.id);
    let others_have_all = partition.complete_replicas().any(|id| id != broker.id);
    let is_damaged = directory == DIRECTORY_LOST;
    if is_damaged && !others_have_all {
        // The others have left since the broker asked. It may still serve all but one batch.
        return Ok(());
    }
    if is_damaged {
        (broker_presence.restarted, broker_presence.has_lost_records) = (Some(broker.id), true);
    }
    let elections = broker_presence.topic(topic);
    let isr = match is_online {
        true => partition.isr.clone(),
        false => broker_presence.next_isr(partition, is_damaged.then_some(broker.id)),
    };
    let mut target = Target::with_isr(partition, isr);
    target.directories[place] = directory;
    let mut record = elections.change(index, partition, target, elections.election(partition));
    // A new leader epoch voids the fetches of the lost replica, for which it could be added again.
    if is_damaged
        && let Some(record) = record.as_mut().filter(|record| record.leader == NO_LEADER_CHANGE)
        && let Some(leader) = partition.leader
    {
        record.leader = leader.0;
    }
    records.extend(record.map(MetadataRecord::from));
    Ok(())
}

#[cfg(test)]
mod tests {
    use ottla_base::types::{TopicId, Uuid};
    use ottla_protocol::messages::assign_replicas_to_dirs_request as requested;

    use super::*;
    use crate::testing::TestController;

    fn assign_to(
        controller: &mut TestController,
        directory: [u8; 16],
        id: TopicIdPartition,
    ) -> i16 {
        let partitions = vec![requested::PartitionData { partition_index: id.1 }];
        let topics = vec![requested::TopicData { topic_id: id.0, partitions }];
        let request = AssignReplicasToDirsRequest {
            broker_id: 1,
            broker_epoch: controller.epoch(1),
            directories: vec![requested::DirectoryData { id: Uuid(directory), topics }],
        };
        let response = controller.handle(&request);
        response.directories[0].topics[0].partitions[0].error_code
    }

    #[test]
    fn a_replica_that_has_left_a_failed_directory_leads_at_once() {
        let mut controller = TestController::with_brokers(2);
        controller.create("t", &[&[1]]);
        let id = (controller.topic("t").id, 0);
        for (directory, leader) in [([77; 16], None), ([101; 16], Some(NodeId(1)))] {
            assert_eq!(assign_to(&mut controller, directory, id), 0);
            assert_eq!(controller.partition("t", 0).leader, leader);
        }
    }

    #[test]
    fn a_replica_moves_to_another_directory_and_is_gone_with_a_failed_one() {
        let mut controller = TestController::with_brokers(3);
        controller.create("t", &[&[1, 2], &[2, 3]]);
        let topic = controller.topic("t").id;
        assert_eq!(assign_to(&mut controller, [101; 16], (topic, 0)), 0);
        assert_eq!(controller.partition("t", 0).leader, Some(NodeId(1)));
        assert_eq!(assign_to(&mut controller, [77; 16], (topic, 0)), 0);
        let partition = controller.partition("t", 0);
        assert_eq!((partition.leader, &partition.isr[..]), (Some(NodeId(2)), &[NodeId(2)][..]));
        assert_eq!(partition.directory_of(NodeId(1)), Some(DirectoryId([77; 16])));

        controller.create("damaged", &[&[1, 2]]);
        // Below this a complete replica would stay eligible.
        controller.configure("damaged", "min.insync.replicas", "2");
        controller.create("only", &[&[1]]);
        for name in ["damaged", "only"] {
            let id = (controller.topic(name).id, 0);
            assert_eq!(assign_to(&mut controller, DIRECTORY_LOST.0, id), 0);
        }
        let mended = controller.partition("damaged", 0);
        assert_eq!((mended.leader, &mended.isr[..]), (Some(NodeId(2)), &[NodeId(2)][..]));
        assert_eq!(&mended.elr[..], &[]);
        let only = controller.partition("only", 0);
        assert_eq!(&only.isr[..], &[NodeId(1)][..], "nobody else has the records");
        assert_eq!(only.leader, Some(NodeId(1)));

        use ErrorCode::*;
        for (id, error) in [
            ((TopicId([9; 16]), 0), UnknownTopicId),
            ((topic, 9), UnknownTopicOrPartition),
            ((topic, 1), NotLeaderOrFollower),
        ] {
            assert_eq!(assign_to(&mut controller, [101; 16], id), error.code());
        }
    }
}
