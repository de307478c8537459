//! DescribeQuorum (key 55), versions 0 to 2: the leader of the metadata quorum, and the log end of each
//! voter.
//!
//!    1  when each replica fetched last and was last caught up
//!    2  directory ids, and where the voters listen
//!
//! Only the leader knows the log ends of the others. Another controller answers with the name of the
//! leader. A broker sends the request on to the leader.

use ottla_base::types::DirectoryId;
use ottla_config::values::listener::ListenerRole;
use ottla_controller::quorum::driver::{Description, ReplicaState};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_quorum_request::DescribeQuorumRequest;
use ottla_protocol::messages::describe_quorum_response::{
    self, DescribeQuorumResponse, Listener, Node, PartitionData, TopicData,
};
use ottla_protocol::wire::Text;
use ottla_storage::directory::name::METADATA_TOPIC;

use crate::api::RequestContext;

const DIRECTORY_IDS_SINCE: i16 = 2;

pub async fn handle(ctx: RequestContext, request: DescribeQuorumRequest) -> DescribeQuorumResponse {
    let [topic] = &request.topics[..] else { return unknown(&request) };
    let [partition] = &topic.partitions[..] else { return unknown(&request) };
    if *topic.topic_name != *METADATA_TOPIC || partition.partition_index != 0 {
        return unknown(&request);
    }
    let is_controller = ctx.client.listener.role == ListenerRole::Controller;
    if !is_controller
        && let Some(found) = ctx.broker.quorum().forward(&ctx.caller(), &request, error_code).await
    {
        return in_version(found, ctx.version);
    }
    let quorum = ctx.broker.quorum().describe();
    if quorum.leader != Some(ctx.broker.node()) {
        return not_leader(&quorum);
    }
    let nodes = quorum.endpoints.iter().map(|voter| {
        let listeners = voter.endpoints.iter().map(|endpoint| Listener {
            name: Text::new(&endpoint.name),
            host: Text::new(&endpoint.host),
            port: endpoint.port,
        });
        Node { node_id: voter.key.id.0, listeners: listeners.collect() }
    });
    let topics = vec![TopicData {
        topic_name: Text::new(METADATA_TOPIC),
        partitions: vec![describe(&quorum, ctx.version)],
    }];
    let nodes = if ctx.version >= DIRECTORY_IDS_SINCE { nodes.collect() } else { Vec::new() };
    DescribeQuorumResponse {
        topics,
        nodes,
        error_message: Some(Text::default()),
        ..Default::default()
    }
}

fn error_code(response: &DescribeQuorumResponse) -> i16 {
    let partition = response.topics.first().and_then(|topic| topic.partitions.first());
    partition.map_or(response.error_code, |partition| partition.error_code)
}

/// Converts a response of the newest version to the version of the client.
fn in_version(mut response: DescribeQuorumResponse, version: i16) -> DescribeQuorumResponse {
    if version < DIRECTORY_IDS_SINCE {
        response.nodes.clear();
        let partitions = response.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
        for partition in partitions {
            let replicas = partition.current_voters.iter_mut().chain(&mut partition.observers);
            replicas.for_each(|replica| replica.replica_directory_id = DirectoryId::ZERO);
        }
    }
    response
}

fn not_leader(quorum: &Description) -> DescribeQuorumResponse {
    let partition = PartitionData {
        error_code: ErrorCode::NotLeaderOrFollower.code(),
        leader_id: quorum.leader.map_or(-1, |leader| leader.0),
        leader_epoch: quorum.epoch.0,
        ..PartitionData::default()
    };
    let topic_name = Text::new(METADATA_TOPIC);
    let topics = vec![TopicData { topic_name, partitions: vec![partition] }];
    DescribeQuorumResponse { topics, ..DescribeQuorumResponse::default() }
}

fn describe(quorum: &Description, version: i16) -> PartitionData {
    let replica = |state| replica(state, version);
    PartitionData {
        partition_index: 0,
        leader_id: quorum.leader.map_or(-1, |leader| leader.0),
        leader_epoch: quorum.epoch.0,
        high_watermark: quorum.high_watermark.map_or(-1, |offset| offset.0),
        current_voters: quorum.voters.iter().map(replica).collect(),
        observers: quorum.observers.iter().map(replica).collect(),
        ..PartitionData::default()
    }
}

fn replica(state: &ReplicaState, version: i16) -> describe_quorum_response::ReplicaState {
    describe_quorum_response::ReplicaState {
        replica_id: state.key.id.0,
        replica_directory_id: match state.key.directory {
            Some(directory) if version >= DIRECTORY_IDS_SINCE => directory,
            _ => DirectoryId::ZERO,
        },
        log_end_offset: state.log_end,
        last_fetch_timestamp: state.fetched_ms,
        last_caught_up_timestamp: state.caught_up_ms,
    }
}

/// Only the metadata's partition has a quorum.
fn unknown(request: &DescribeQuorumRequest) -> DescribeQuorumResponse {
    let topics = request.topics.iter().map(|topic| TopicData {
        topic_name: Text::new(&topic.topic_name),
        partitions: topic
            .partitions
            .iter()
            .map(|partition| PartitionData {
                partition_index: partition.partition_index,
                error_code: ErrorCode::UnknownTopicOrPartition.code(),
                error_message: Some(Text::new("only the metadata's own partition has a quorum")),
                ..PartitionData::default()
            })
            .collect(),
    });
    DescribeQuorumResponse { topics: topics.collect(), ..DescribeQuorumResponse::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_former_leader_is_recognized_by_the_error_of_the_partition() {
        let mut response = DescribeQuorumResponse::default();
        response.topics.push(TopicData::default());
        response.topics[0].partitions.push(Default::default());
        response.topics[0].partitions[0].error_code = ErrorCode::NotLeaderOrFollower.code();
        assert_eq!(error_code(&response), ErrorCode::NotLeaderOrFollower.code());
    }
}
