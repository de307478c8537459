//! Metadata (key 3), versions 0 to 13: brokers, topics, and the leader of each partition.
//!
//!    0  an empty list asks for all topics; from 1 on a null list does, an empty one for none
//!    4  the client says whether an unknown topic may be created
//!   10  topic ids in the answer; asking by id works from 12 on
//!
//! A topic that is being created on demand gets the error for unknown topics, and the client retries.

use std::collections::BTreeSet;
use std::ops::Bound;

use ottla_admin::visibility::ANY_TOPIC;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::TopicId;
use ottla_controller::topics::check_name;
use ottla_metadata::authorizer::Access;
use ottla_metadata::image::MetadataImage;
use ottla_metadata::topic::{PartitionRegistration, Topic};
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use ottla_protocol::messages::metadata_response::{
    MetadataResponse, MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use ottla_protocol::wire::Text;
use ottla_security::acl::{Operation, ResourceType};

use crate::api::RequestContext;
use crate::api::authorization::TopicRef;
use crate::api::clients::TopicError;
use crate::api::error::versions;

pub async fn handle(
    ctx: RequestContext,
    request: MetadataRequest,
    access: Access,
) -> MetadataResponse {
    if let Some(refused) = reject_topic_ids(&ctx, &request) {
        return refused;
    }
    let image = ctx.broker.image();
    let mut topics = match &request.topics {
        Some(topics) if topics.is_empty() && ctx.version == 0 => all_topics(&ctx, &image, &access),
        Some(topics) => {
            some_topics(&ctx, (&image, &access), topics, request.allow_auto_topic_creation)
        }
        None => all_topics(&ctx, &image, &access),
    };
    if request.include_topic_authorized_operations {
        let refused = ErrorCode::TopicAuthorizationFailed.code();
        for topic in topics.iter_mut().filter(|topic| topic.error_code != refused) {
            let name = topic.name.as_deref().unwrap_or_default();
            topic.topic_authorized_operations =
                access.authorized_operations(ResourceType::Topic, name);
        }
    }
    let now = ctx.broker.env().clock().now();
    let listed = image.brokers.values().filter(|broker| {
        !broker.fenced || ctx.broker.recently_fenced().contains(broker.id, broker.epoch, now)
    });
    let brokers = listed.filter_map(|broker| {
        let endpoint = broker.endpoint(&ctx.client.listener.name)?;
        Some(MetadataResponseBroker {
            node_id: broker.id.0,
            host: Text::new(&endpoint.host),
            port: i32::from(endpoint.port),
            rack: broker.rack.as_deref().map(Text::new),
        })
    });
    let mut response = MetadataResponse {
        brokers: brokers.collect(),
        cluster_id: Some(Text::new(ctx.broker.cluster_id())),
        controller_id: ctx.any_broker(&image),
        topics,
        ..MetadataResponse::default()
    };
    if request.include_cluster_authorized_operations {
        response.cluster_authorized_operations = access.cluster_operations();
    }
    response
}

fn all_topics(
    ctx: &RequestContext,
    image: &MetadataImage,
    access: &Access,
) -> Vec<MetadataResponseTopic> {
    let all = image.topics_by_name(Bound::Unbounded);
    all.filter(|topic| access.allows_topic(Operation::Describe, &topic.name))
        .map(|topic| describe_topic(ctx, image, topic))
        .collect()
}

fn some_topics(
    ctx: &RequestContext,
    (image, access): (&MetadataImage, &Access),
    requested: &[MetadataRequestTopic],
    may_create: bool,
) -> Vec<MetadataResponseTopic> {
    if requested.iter().any(|topic| topic.topic_id != TopicId::ZERO) {
        let mut seen = BTreeSet::from([TopicId::ZERO]);
        let ids = requested.iter().map(|topic| topic.topic_id).filter(|&id| seen.insert(id));
        return ids.map(|id| by_id(ctx, image, access, id)).collect();
    }
    let mut seen = BTreeSet::new();
    let names = requested.iter().filter_map(|topic| topic.name.as_deref());
    let names: Vec<&str> = names.filter(|&name| seen.insert(name)).collect();
    let may_create =
        (may_create || ctx.version < 4) && ctx.broker.settings().config.auto_create_topics_enable;
    let mut answers = Vec::with_capacity(names.len());
    let mut missing = Vec::new();
    for name in names {
        let may_not_create = || {
            !access.allows_cluster(Operation::Create)
                && access.check_topic(Operation::Create, name).is_err()
        };
        match TopicRef::Name(name).find(image, access, Operation::Describe) {
            Ok(topic) => answers.push(describe_topic(ctx, image, topic)),
            Err(ErrorCode::TopicAuthorizationFailed) => answers.push(refused_topic(name, false)),
            Err(_) if may_create && may_not_create() => {
                answers.push(refused_topic(name, Topic::is_internal(name)));
            }
            Err(_) => {
                answers.push(unknown_topic(name));
                missing.push(name);
            }
        }
    }
    if may_create {
        let missing = missing.into_iter().filter(|name| check_name(name).is_ok());
        ctx.create_missing_topics(missing);
    } else if let Some(&topic) = missing.last().filter(|&&name| name != ANY_TOPIC) {
        // A client of a mistyped or deleted topic never gets further than this request. The commands
        // ask for `ANY_TOPIC` on purpose.
        let code = ErrorCode::UnknownTopicOrPartition;
        ctx.on_refused(
            ApiKey::Metadata,
            TopicError { topic, partition: None, code, message: None },
        );
    }
    answers
}

fn by_id(
    ctx: &RequestContext,
    image: &MetadataImage,
    access: &Access,
    id: TopicId,
) -> MetadataResponseTopic {
    match TopicRef::Id(id).find(image, access, Operation::Describe) {
        Ok(topic) => describe_topic(ctx, image, topic),
        Err(code) => MetadataResponseTopic {
            error_code: code.code(),
            name: None,
            topic_id: id,
            ..MetadataResponseTopic::default()
        },
    }
}

/// Versions 10 and 11 have topic ids in responses only.
fn reject_topic_ids(ctx: &RequestContext, request: &MetadataRequest) -> Option<MetadataResponse> {
    let requested = request.topics.as_deref().unwrap_or_default();
    let named =
        |topic: &MetadataRequestTopic| topic.name.is_some() && topic.topic_id == TopicId::ZERO;
    if ctx.version >= 12 || requested.iter().all(named) {
        return None;
    }
    let topics = requested.iter().map(|requested| MetadataResponseTopic {
        error_code: ErrorCode::InvalidRequest.code(),
        name: Some(requested.name.clone().unwrap_or_default()),
        topic_id: requested.topic_id,
        ..MetadataResponseTopic::default()
    });
    let topics = topics.collect();
    Some(MetadataResponse { topics, cluster_id: None, ..MetadataResponse::default() })
}

fn refused_topic(name: &str, is_internal: bool) -> MetadataResponseTopic {
    let (error_code, name) = (ErrorCode::TopicAuthorizationFailed.code(), Some(Text::new(name)));
    MetadataResponseTopic { error_code, name, is_internal, ..MetadataResponseTopic::default() }
}

fn unknown_topic(name: &str) -> MetadataResponseTopic {
    let error = match check_name(name) {
        Ok(()) => ErrorCode::UnknownTopicOrPartition,
        Err(_) => ErrorCode::InvalidTopicException,
    };
    MetadataResponseTopic {
        error_code: error.code(),
        name: Some(Text::new(name)),
        is_internal: Topic::is_internal(name),
        ..MetadataResponseTopic::default()
    }
}

fn describe_topic(
    ctx: &RequestContext,
    image: &MetadataImage,
    topic: &Topic,
) -> MetadataResponseTopic {
    let partitions = topic
        .partitions
        .iter()
        .map(|(&index, partition)| describe_partition(ctx, image, index, partition));
    MetadataResponseTopic {
        name: Some(Text::new(&topic.name)),
        topic_id: topic.id,
        is_internal: Topic::is_internal(&topic.name),
        partitions: partitions.collect(),
        ..MetadataResponseTopic::default()
    }
}

fn describe_partition(
    ctx: &RequestContext,
    image: &MetadataImage,
    index: i32,
    partition: &PartitionRegistration,
) -> MetadataResponsePartition {
    let (leader, error) = match ctx.leader(image, partition) {
        Ok(leader) => (leader.0, ErrorCode::None),
        Err(error) => (-1, versions::for_version(ApiKey::Metadata, ctx.version, error)),
    };
    MetadataResponsePartition {
        error_code: error.code(),
        partition_index: index,
        leader_id: leader,
        leader_epoch: partition.leader_epoch.0,
        replica_nodes: partition.replicas.iter().map(|node| node.0).collect(),
        isr_nodes: partition.isr.iter().map(|node| node.0).collect(),
        offline_replicas: ctx.offline_replicas(image, partition),
    }
}
