//! ShareAcknowledge (key 79), versions 1 and 2: a member of a share group accepts, releases or rejects records.
//!
//!    2  renews locks (KIP-1222)
//!
//! The ranges of one partition succeed or fail together. The response waits until the results are stored.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_base::types::TopicIdPartition;
use ottla_coordinator::delivery::acknowledgement::Acknowledgement;
use ottla_metadata::authorizer::Access;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::share_acknowledge_request::ShareAcknowledgeRequest;
use ottla_protocol::messages::share_acknowledge_response::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareAcknowledgeResponse,
    ShareAcknowledgeTopicResponse,
};

use crate::api::RequestContext;
use crate::api::share_member::{Acknowledgements, Failure, ShareMember};
use crate::queues::share_sessions::CLOSE;
use crate::to_code::ToCode;

pub async fn handle(
    ctx: RequestContext,
    request: ShareAcknowledgeRequest,
    access: Access,
) -> ShareAcknowledgeResponse {
    acknowledge(&ctx, request, &access).await.unwrap_or_else(|code| ShareAcknowledgeResponse {
        error_code: code.code(),
        ..ShareAcknowledgeResponse::default()
    })
}

async fn acknowledge(
    ctx: &RequestContext,
    request: ShareAcknowledgeRequest,
    access: &Access,
) -> Result<ShareAcknowledgeResponse, ErrorCode> {
    let names = (request.group_id.as_deref(), request.member_id.as_deref());
    let (sender, epoch) = (ShareMember::admit(ctx, access, names)?, request.share_session_epoch);
    let continued = ctx.broker.share_partitions().sessions().on_request(&sender.member, epoch);
    continued.map_err(|error| error.to_code())?;
    let mut all = Acknowledgements::new();
    for topic in request.topics {
        for partition in topic.partitions {
            let ranges = partition.acknowledgement_batches.into_iter().map(|it| Acknowledgement {
                first: it.first_offset,
                last: it.last_offset,
                types: it.acknowledge_types,
            });
            all.entry((topic.topic_id, partition.partition_index)).or_default().extend(ranges);
        }
    }
    let results = sender.acknowledge(access, all, request.is_renew_ack, epoch == CLOSE).await;
    Ok(respond(&sender, &results))
}

fn respond(
    sender: &ShareMember<'_>,
    results: &[(TopicIdPartition, Result<(), Failure>)],
) -> ShareAcknowledgeResponse {
    let mut leaders = BTreeSet::new();
    let mut partition = |(id, result): &(TopicIdPartition, Result<(), Failure>)| {
        let mut data = PartitionData { partition_index: id.1, ..PartitionData::default() };
        if let Err(Failure { code, message }) = result {
            (data.error_code, data.error_message) = (code.code(), message.clone());
        }
        if let Some((leader_id, leader_epoch)) = sender.leader_after(data.error_code, *id) {
            data.current_leader = LeaderIdAndEpoch { leader_id, leader_epoch };
            leaders.insert(leader_id);
        }
        data
    };
    let responses = Vec::from_iter(results.chunk_by(|a, b| a.0.0 == b.0.0).map(|all| {
        let partitions = all.iter().map(&mut partition).collect();
        ShareAcknowledgeTopicResponse { topic_id: all[0].0.0, partitions }
    }));
    let endpoint = |(node_id, host, port, rack)| NodeEndpoint { node_id, host, port, rack };
    ShareAcknowledgeResponse {
        throttle_time_ms: sender.impose_pause(Duration::ZERO),
        acquisition_lock_timeout_ms: sender.options.config.lock_duration_ms,
        responses,
        node_endpoints: sender.endpoints(&leaders).into_iter().map(endpoint).collect(),
        ..ShareAcknowledgeResponse::default()
    }
}
