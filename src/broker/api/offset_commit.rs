//! OffsetCommit (key 8), versions 2 to 10: a group, or a consumer without a group, stores how far it has
//! read.
//!
//!    2  up to version 4 the request may have a retention time
//!    6  the leader epoch of the last record
//!    7  static members
//!    9  a group that is not there has an error of its own
//!   10  topics named by id

use ottla_coordinator::runtime::InTransaction;
use ottla_metadata::authorizer::Access;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::offset_commit_request::OffsetCommitRequest;
use ottla_protocol::messages::offset_commit_response::{
    OffsetCommitResponse, OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use ottla_protocol::wire::Text;
use ottla_security::acl::Operation;

use crate::api::RequestContext;
use crate::api::authorization::TopicRef;
use crate::api::error::versions;

const IDS_SINCE: i16 = 10;

/// How offsets are committed.
pub enum Commit {
    /// Version of OffsetCommit.
    AtOnce(i16),
    InTransaction(InTransaction),
    /// Nothing is committed, and the partitions that exist get this error.
    Refused(ErrorCode),
}

pub async fn handle(
    ctx: RequestContext,
    request: OffsetCommitRequest,
    access: Access,
) -> OffsetCommitResponse {
    let (by_id, by) = (ctx.version >= IDS_SINCE, Commit::AtOnce(ctx.version));
    let allowed = access.check_group(Operation::Read, &request.group_id).map(|()| &access);
    let mut topics = commit(&ctx, request, (by_id, allowed), by).await;
    for partition in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        versions::translate(ApiKey::OffsetCommit, ctx.version, &mut partition.error_code);
    }
    OffsetCommitResponse { topics, ..OffsetCommitResponse::default() }
}

/// With an error in `allowed` all partitions get it, also those that do not exist.
pub async fn commit(
    ctx: &RequestContext,
    mut request: OffsetCommitRequest,
    (by_id, allowed): (bool, Result<&Access, ErrorCode>),
    by: Commit,
) -> Vec<OffsetCommitResponseTopic> {
    let image = ctx.broker.image();
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in &mut request.topics {
        let named = TopicRef::new(by_id, topic.topic_id, &topic.name);
        let found = allowed.and_then(|access| named.find(&image, access, Operation::Read));
        let partitions = topic.partitions.iter().map(|partition| {
            let index = partition.partition_index;
            let exists = found
                .and_then(|topic| topic.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition));
            let error_code = exists.err().unwrap_or(ErrorCode::None).code();
            OffsetCommitResponsePartition { partition_index: index, error_code }
        });
        topics.push(OffsetCommitResponseTopic {
            name: topic.name.clone(),
            topic_id: topic.topic_id,
            partitions: partitions.collect(),
        });
        let Ok(found) = found else {
            topic.partitions.clear();
            continue;
        };
        topic.partitions.retain(|partition| found.partition(partition.partition_index).is_some());
        topic.topic_id = found.id;
        topic.name = Text::new(&found.name);
    }
    request.topics.retain(|topic| !topic.partitions.is_empty());
    if request.topics.is_empty() {
        return topics;
    }
    ctx.client.record.on_group(&request.group_id);
    let partition = ctx.broker.partition_of_group(&request.group_id);
    let committed = ctx.broker.groups().decide(partition, |groups, ctx| match by {
        Commit::AtOnce(version) => groups.on_commit(&request, version, ctx),
        Commit::InTransaction(transaction) => groups.on_txn_commit(&request, transaction, ctx),
        Commit::Refused(code) => Err(code),
    });
    let committed = committed.await.unwrap_or_else(|unavailable| Err(unavailable.to_code()));
    let mut codes = committed.iter().flatten();
    let known = topics.iter_mut().flat_map(|topic| &mut topic.partitions);
    for partition in known.filter(|partition| partition.error_code == 0) {
        let code = match &committed {
            Ok(_) => codes.next().expect("each known partition has its code"),
            Err(error) => error,
        };
        partition.error_code = code.code();
    }
    topics
}
