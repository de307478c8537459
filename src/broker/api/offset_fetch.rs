//! OffsetFetch (key 9), versions 1 to 10: the committed offsets of groups.
//!
//!    2  all topics of the group, when none are named
//!    5  the leader epoch of the last record
//!    7  the client may wait for offsets that an open transaction may change
//!    8  several groups at once
//!    9  members of the newer protocol name themselves
//!   10  topics named by id
//!
//! A partition without a commit has offset -1, and no error.

use std::collections::BTreeMap;

use ottla_base::types::Offset;
use ottla_coordinator::driver::CoordinatorError;
use ottla_coordinator::group::offsets::CommittedOffset;
use ottla_coordinator::group::uncommitted::VisibleOffsets;
use ottla_coordinator::group::{Groups, record};
use ottla_coordinator::runtime::WriteError;
use ottla_metadata::authorizer::Access;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::offset_fetch_request::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use ottla_protocol::messages::offset_fetch_response::{
    OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartition,
    OffsetFetchResponsePartitions, OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use ottla_protocol::wire::Text;
use ottla_security::acl::Operation;

use crate::api::authorization::TopicRef;
use crate::api::{RequestContext, error};

const ERROR_SINCE: i16 = 2;
const GROUPS_SINCE: i16 = 8;
const IDS_SINCE: i16 = 10;

/// For each partition of the offsets topic that a request is about: whether this node is its latest leader.
type Confirmations = BTreeMap<Option<i32>, Result<(), CoordinatorError>>;

pub async fn handle(
    ctx: RequestContext,
    request: OffsetFetchRequest,
    access: Access,
) -> OffsetFetchResponse {
    let mut confirmations = Confirmations::new();
    if ctx.version >= GROUPS_SINCE {
        let mut groups = Vec::with_capacity(request.groups.len());
        for group in &request.groups {
            groups.push(
                fetch((&ctx, &access), group, request.require_stable, &mut confirmations).await,
            );
        }
        return OffsetFetchResponse { groups, ..OffsetFetchResponse::default() };
    }
    let topics = request.topics.map(|topics| {
        let topics = topics.into_iter().map(|topic| OffsetFetchRequestTopics {
            name: topic.name,
            partition_indexes: topic.partition_indexes,
            ..OffsetFetchRequestTopics::default()
        });
        topics.collect()
    });
    let group = OffsetFetchRequestGroup {
        group_id: request.group_id,
        topics,
        ..OffsetFetchRequestGroup::default()
    };
    let fetched = fetch((&ctx, &access), &group, request.require_stable, &mut confirmations).await;
    let error_code = fetched.error_code;
    // The oldest version has no error field for the group, only for each partition.
    let topics = match ctx.version {
        ..ERROR_SINCE if error_code != 0 => group
            .topics
            .iter()
            .flatten()
            .map(|topic| {
                let partitions = topic.partition_indexes.iter();
                let failed = partitions.map(|&i| partition(i, None, error_code));
                (topic.name.clone(), failed.collect())
            })
            .collect(),
        _ => fetched.topics.into_iter().map(|it| (it.name, it.partitions)).collect::<Vec<_>>(),
    };
    let topics = topics.into_iter().map(|(name, partitions)| OffsetFetchResponseTopic {
        name,
        partitions: partitions.into_iter().map(single).collect(),
    });
    OffsetFetchResponse { topics: topics.collect(), error_code, ..OffsetFetchResponse::default() }
}

async fn fetch(
    (ctx, access): (&RequestContext, &Access),
    requested: &OffsetFetchRequestGroup,
    require_stable: bool,
    confirmations: &mut Confirmations,
) -> OffsetFetchResponseGroup {
    let image = ctx.broker.image();
    let by_id = ctx.version >= IDS_SINCE;
    let partition = ctx.broker.partition_of_group(&requested.group_id);
    let read = |groups: &Groups, high_watermark: Offset| {
        if let Some(group) = groups.get(&requested.group_id) {
            group.check_fetch(requested.member_id.as_ref(), requested.member_epoch)?;
        }
        let offsets = groups.visible_offsets(&requested.group_id, high_watermark);
        let mut topics: Vec<_> = match &requested.topics {
            Some(topics) => {
                topics.iter().map(|topic| some_offsets(&image, &offsets, topic, by_id)).collect()
            }
            None => all_offsets(&image, &offsets, by_id),
        };
        if require_stable {
            hide_unstable(&image, &offsets, &mut topics, by_id);
        }
        hide_denied(&image, access, &mut topics, (by_id, requested.topics.is_some()));
        Ok(topics)
    };
    let fetched = async {
        if let Err(code) = access.check_group(Operation::Describe, &requested.group_id) {
            return Ok(Err(code));
        }
        if require_stable {
            confirm(ctx, partition, confirmations).await?;
        }
        ctx.broker.groups().read(partition, read)
    };
    let fetched =
        fetched.await.unwrap_or_else(|unavailable| Err(error::of_offset_fetch(&unavailable)));
    let error = fetched.as_ref().err().copied().unwrap_or(ErrorCode::None);
    OffsetFetchResponseGroup {
        group_id: requested.group_id.clone(),
        topics: fetched.unwrap_or_default(),
        error_code: error.code(),
    }
}

/// With the offsets of a former coordinator, a transaction would handle records twice.
async fn confirm(
    ctx: &RequestContext,
    partition: Option<i32>,
    confirmations: &mut Confirmations,
) -> Result<(), CoordinatorError> {
    if let Some(known) = confirmations.get(&partition) {
        return *known;
    }
    let confirmed =
        match ctx.broker.groups().confirm_leadership(partition, record::no_change()).await {
            // Consumers must be able to start while a disk is full, or too few replicas are in sync.
            Err(CoordinatorError::Write(WriteError::Unavailable)) => Ok(()),
            confirmed => confirmed,
        };
    confirmations.insert(partition, confirmed);
    confirmed
}

fn some_offsets(
    image: &MetadataImage,
    offsets: &VisibleOffsets<'_>,
    requested: &OffsetFetchRequestTopics,
    by_id: bool,
) -> OffsetFetchResponseTopics {
    let topic =
        if by_id { image.topic_by_id(requested.topic_id) } else { image.topic(&requested.name) };
    let is_unknown = by_id && topic.is_none();
    let code = if is_unknown { ErrorCode::UnknownTopicId } else { ErrorCode::None };
    let partitions = requested.partition_indexes.iter().map(|&i| {
        let committed = topic.and_then(|topic| {
            let committed = offsets.get(&topic.name, i)?;
            is_of(committed, topic.id).then_some(committed)
        });
        partition(i, committed, code.code())
    });
    OffsetFetchResponseTopics {
        name: requested.name.clone(),
        topic_id: requested.topic_id,
        partitions: partitions.collect(),
    }
}

fn all_offsets(
    image: &MetadataImage,
    offsets: &VisibleOffsets<'_>,
    by_id: bool,
) -> Vec<OffsetFetchResponseTopics> {
    let topics = offsets.by_topic().into_iter().filter_map(|(name, committed)| {
        let topic = image.topic(name);
        let topic_id = topic.map(|topic| topic.id);
        if by_id && topic_id.is_none() {
            return None;
        }
        let committed = committed.into_iter();
        let committed = committed.filter(|(_, it)| topic_id.is_none_or(|id| is_of(it, id)));
        Some(OffsetFetchResponseTopics {
            name: name.clone(),
            topic_id: topic_id.unwrap_or_default(),
            partitions: committed.map(|(i, it)| partition(i, Some(it), 0)).collect(),
        })
    });
    topics.filter(|topic| !topic.partitions.is_empty()).collect()
}

/// Replaces offsets that an open transaction may change by a retriable error.
fn hide_unstable(
    image: &MetadataImage,
    offsets: &VisibleOffsets<'_>,
    topics: &mut [OffsetFetchResponseTopics],
    by_id: bool,
) {
    for topic in topics {
        let named = image.topic_by_id(topic.topic_id).filter(|_| by_id);
        let name = named.map_or(&*topic.name, |named| &*named.name);
        let partitions = topic.partitions.iter_mut();
        for unstable in partitions.filter(|it| offsets.is_unstable(name, it.partition_index)) {
            let code = ErrorCode::UnstableOffsetCommit.code();
            *unstable = partition(unstable.partition_index, None, code);
        }
    }
}

/// A topic that the client may not describe gets an error if the request names it, and is left out otherwise.
fn hide_denied(
    image: &MetadataImage,
    access: &Access,
    topics: &mut Vec<OffsetFetchResponseTopics>,
    (by_id, are_named): (bool, bool),
) {
    if !are_named {
        return topics.retain(|topic| access.allows_topic(Operation::Describe, &topic.name));
    }
    for topic in topics {
        let named = TopicRef::new(by_id, topic.topic_id, &topic.name);
        if let Err(code @ ErrorCode::TopicAuthorizationFailed) =
            named.find(image, access, Operation::Describe)
        {
            for denied in &mut topic.partitions {
                *denied = partition(denied.partition_index, None, code.code());
            }
        }
    }
}

/// Whether the offset was committed for this topic, and not for an earlier one of the same name. Old
/// records have no topic id, and are accepted.
fn is_of(committed: &CommittedOffset, topic: ottla_base::types::TopicId) -> bool {
    committed.topic_id == topic || committed.topic_id == ottla_base::types::TopicId::ZERO
}

fn partition(
    partition_index: i32,
    committed: Option<&CommittedOffset>,
    error_code: i16,
) -> OffsetFetchResponsePartitions {
    OffsetFetchResponsePartitions {
        partition_index,
        committed_offset: committed.map_or(-1, |it| it.offset),
        committed_leader_epoch: committed.map_or(-1, |it| it.leader_epoch),
        metadata: Some(committed.map_or_else(Text::default, |it| it.metadata.clone())),
        error_code,
    }
}

/// Converts a result to the structure of versions with a single group.
fn single(partition: OffsetFetchResponsePartitions) -> OffsetFetchResponsePartition {
    OffsetFetchResponsePartition {
        partition_index: partition.partition_index,
        committed_offset: partition.committed_offset,
        committed_leader_epoch: partition.committed_leader_epoch,
        metadata: partition.metadata,
        error_code: partition.error_code,
    }
}
