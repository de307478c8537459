//! Elections and reassignments that have nothing to do, so every answer is known.

use ottla_base::env::Env;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use ottla_protocol::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use ottla_protocol::messages::elect_leaders_request::{ElectLeadersRequest, TopicPartitions};
use ottla_protocol::messages::list_partition_reassignments_request::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsTopics,
};
use ottla_protocol::messages::metadata_response::MetadataResponseTopic;

use super::{InspectError, Inspector, expect_equal};

const TIMEOUT_MS: u64 = 4_000;

/// Whom an election is to find: the first replica, or any that is there.
const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

impl<E: Env> Inspector<'_, E> {
    pub(super) async fn no_moves(
        &mut self,
        topics: &[MetadataResponseTopic],
    ) -> Result<(), InspectError> {
        let Some(topic) = topics.iter().find(|topic| !topic.is_internal) else { return Ok(()) };
        self.move_nowhere(topic).await?;
        self.elect(topic, PREFERRED).await?;
        self.elect(topic, UNCLEAN).await?;
        for partition in &topic.partitions {
            let (at, replicas) = (partition.partition_index, partition.replica_nodes.clone());
            self.reassign(topic, at, Some(replicas), ErrorCode::None).await?;
            self.reassign(topic, at, None, ErrorCode::NoReassignmentInProgress).await?;
        }
        let asked = ListPartitionReassignmentsTopics {
            name: topic.name.clone().unwrap_or_default(),
            partition_indexes: vec![0],
        };
        let request = ListPartitionReassignmentsRequest {
            timeout_ms: self.prng.between(1_000..TIMEOUT_MS) as i32,
            topics: self.random_bool().then_some(vec![asked]),
        };
        let answer = self.client.call(None, &request).await?;
        let got = (answer.error_code, &answer.error_message, answer.topics.len());
        expect_equal("answer of ListPartitionReassignments", got, (0, &None, 0))
    }

    /// The preferred replica leads already, or will from now on.
    async fn elect(
        &mut self,
        topic: &MetadataResponseTopic,
        election_type: i8,
    ) -> Result<(), InspectError> {
        let name = topic.name.clone().unwrap_or_default();
        let asked = TopicPartitions { topic: name.clone(), partitions: vec![0] };
        let request = ElectLeadersRequest {
            election_type,
            topic_partitions: Some(vec![asked]),
            timeout_ms: self.prng.between(1_000..TIMEOUT_MS) as i32,
        };
        let answer = self.client.call(None, &request).await?;
        expect_equal("error of ElectLeaders", answer.error_code, 0)?;
        let is_preferred = topic.partitions[0].leader_id == topic.partitions[0].replica_nodes[0];
        let is_needed = election_type == PREFERRED && !is_preferred;
        let code = if is_needed { ErrorCode::None } else { ErrorCode::ElectionNotNeeded };
        let got = answer.replica_election_results.iter().flat_map(|of| {
            let partitions = of.partition_result.iter();
            partitions.map(move |it| (&of.topic, it.partition_id, it.error_code))
        });
        expect_equal("elected leaders", got.collect::<Vec<_>>(), vec![(&name, 0, code.code())])
    }

    async fn reassign(
        &mut self,
        topic: &MetadataResponseTopic,
        partition_index: i32,
        replicas: Option<Vec<i32>>,
        code: ErrorCode,
    ) -> Result<(), InspectError> {
        let name = topic.name.clone().unwrap_or_default();
        let partitions = vec![ReassignablePartition { partition_index, replicas }];
        let request = AlterPartitionReassignmentsRequest {
            timeout_ms: self.prng.between(1_000..TIMEOUT_MS) as i32,
            allow_replication_factor_change: self.random_bool(),
            topics: vec![ReassignableTopic { name: name.clone(), partitions }],
        };
        let answer = self.client.call(None, &request).await?;
        let got = (answer.error_code, &answer.error_message);
        expect_equal("answer of AlterPartitionReassignments", got, (0, &None))?;
        let changes = answer.allow_replication_factor_change;
        expect_equal("change of the factor", changes, request.allow_replication_factor_change)?;
        let got = answer.responses.iter().flat_map(|of| {
            of.partitions.iter().map(move |it| (&of.name, it.partition_index, it.error_code))
        });
        let known = vec![(&name, partition_index, code.code())];
        expect_equal("reassigned partition", got.collect::<Vec<_>>(), known)
    }

    async fn move_nowhere(&mut self, topic: &MetadataResponseTopic) -> Result<(), InspectError> {
        let name = topic.name.clone().unwrap_or_default();
        let topics = vec![AlterReplicaLogDirTopic { name: name.clone(), partitions: vec![0] }];
        let dirs = vec![AlterReplicaLogDir { path: "/nowhere".into(), topics }];
        let answer = self.client.call(None, &AlterReplicaLogDirsRequest { dirs }).await?;
        let got = answer.results.iter().flat_map(|of| {
            of.partitions.iter().map(move |it| (&of.topic_name, it.partition_index, it.error_code))
        });
        let known = vec![(&name, 0, ErrorCode::LogDirNotFound.code())];
        expect_equal("move to an unknown directory", got.collect::<Vec<_>>(), known)
    }
}
