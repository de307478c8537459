//! What brokers before Kafka 4 need: the older forms of some requests, and topics without ids.
//!
//! Callers build the newest form of a request, and read the newest form of its response. The
//! connection converts both, because only it knows the version. Pure.

use ottla_base::types::TopicId;
use ottla_protocol::api::ApiKey;
use ottla_protocol::messages::delete_topics_request::DeleteTopicsRequest;
use ottla_protocol::messages::fetch_request::FetchRequest;
use ottla_protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use ottla_protocol::messages::find_coordinator_response::{Coordinator, FindCoordinatorResponse};
use ottla_protocol::messages::offset_fetch_request::{
    OffsetFetchRequest, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use ottla_protocol::messages::offset_fetch_response::{
    OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartition,
    OffsetFetchResponsePartitions, OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use ottla_protocol::wire::Text;

use super::any_request::{AnyRequest, AnyResponse};

/// The last versions with one key, with one group, and with the names of topics.
const FIND_COORDINATOR_SINGLE: i16 = 3;
const OFFSET_FETCH_SINGLE: i16 = 7;
const DELETE_TOPICS_NAMED: i16 = 5;
const FETCH_NAMED: i16 = 12;

/// The first bytes of each id that `stand_in_id` makes.
const STAND_IN: &[u8] = b"noid\0\0";

/// An id for a topic that has none, because consumers and producers tell topics apart by their ids.
/// It is a hash of the name (FNV-1a), and no broker gets it.
pub(crate) fn stand_in_id(name: &str) -> TopicId {
    const BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
    const PRIME: u128 = (1 << 88) + 0x13b;

    let hash = name.bytes().fold(BASIS, |hash, byte| (hash ^ u128::from(byte)).wrapping_mul(PRIME));
    let mut id = hash.to_be_bytes();
    id[..STAND_IN.len()].copy_from_slice(STAND_IN);
    TopicId(id)
}

/// Kafka 3 serves fetches by id also while `inter.broker.protocol.version` gives its topics none.
pub(crate) fn version_max(request: &dyn AnyRequest) -> i16 {
    let Some(fetch) = request.as_any().downcast_ref::<FetchRequest>() else { return i16::MAX };

    let wanted = fetch.topics.iter().map(|topic| topic.topic_id);
    let mut ids = wanted.chain(fetch.forgotten_topics_data.iter().map(|topic| topic.topic_id));
    if ids.any(|id| id.0.starts_with(STAND_IN)) { FETCH_NAMED } else { i16::MAX }
}

/// Whether a broker with ZooKeeper serves the API only while it is the controller.
pub(crate) fn needs_controller(api: ApiKey) -> bool {
    matches!(
        api,
        ApiKey::CreateTopics
            | ApiKey::DeleteTopics
            | ApiKey::CreatePartitions
            | ApiKey::ElectLeaders
            | ApiKey::AlterPartitionReassignments
            | ApiKey::ListPartitionReassignments
            | ApiKey::AlterUserScramCredentials
            | ApiKey::UpdateFeatures
    )
}

/// The request in the form that `version` has. `None` if it needs no other form, or has none.
pub(crate) fn downgrade(
    request: &dyn AnyRequest,
    version: i16,
) -> Option<Box<dyn AnyRequest + Send>> {
    let body = request.as_any();
    match request.api() {
        ApiKey::FindCoordinator if version <= FIND_COORDINATOR_SINGLE => {
            Some(Box::new(with_one_key(body.downcast_ref()?)?))
        }
        ApiKey::OffsetFetch if version <= OFFSET_FETCH_SINGLE => {
            Some(Box::new(with_one_group(body.downcast_ref()?)?))
        }
        ApiKey::DeleteTopics if version <= DELETE_TOPICS_NAMED => {
            Some(Box::new(with_names(body.downcast_ref()?)?))
        }
        _ => None,
    }
}

/// Gives the response to `older`, which `downgrade` has made, the form that the caller expects.
pub(crate) fn upgrade(older: &dyn AnyRequest, response: &mut AnyResponse) {
    if let Some(request) = older.as_any().downcast_ref::<FindCoordinatorRequest>()
        && let Some(response) = response.body_mut::<FindCoordinatorRequest>()
    {
        list_coordinator(&request.key, response);
    }

    if let Some(request) = older.as_any().downcast_ref::<OffsetFetchRequest>()
        && let Some(response) = response.body_mut::<OffsetFetchRequest>()
    {
        list_group(&request.group_id, response);
    }
}

fn with_one_key(request: &FindCoordinatorRequest) -> Option<FindCoordinatorRequest> {
    let [key] = &request.coordinator_keys[..] else { return None };
    Some(FindCoordinatorRequest {
        key: key.clone(),
        key_type: request.key_type,
        coordinator_keys: Vec::new(),
    })
}

fn with_one_group(request: &OffsetFetchRequest) -> Option<OffsetFetchRequest> {
    let [group] = &request.groups[..] else { return None };

    let topic = |topic: &OffsetFetchRequestTopics| OffsetFetchRequestTopic {
        name: topic.name.clone(),
        partition_indexes: topic.partition_indexes.clone(),
    };
    Some(OffsetFetchRequest {
        group_id: group.group_id.clone(),
        topics: group.topics.as_ref().map(|topics| topics.iter().map(topic).collect()),
        groups: Vec::new(),
        require_stable: request.require_stable,
    })
}

fn with_names(request: &DeleteTopicsRequest) -> Option<DeleteTopicsRequest> {
    if request.topics.is_empty() {
        return None;
    }

    let topic_names = request.topics.iter().map(|topic| topic.name.clone());
    Some(DeleteTopicsRequest {
        topics: Vec::new(),
        topic_names: topic_names.collect::<Option<_>>()?,
        timeout_ms: request.timeout_ms,
    })
}

fn list_coordinator(key: &Text, response: &mut FindCoordinatorResponse) {
    response.coordinators = vec![Coordinator {
        key: key.clone(),
        node_id: response.node_id,
        host: response.host.clone(),
        port: response.port,
        error_code: response.error_code,
        error_message: response.error_message.clone(),
    }];
}

fn list_group(group_id: &Text, response: &mut OffsetFetchResponse) {
    let partition = |partition: OffsetFetchResponsePartition| OffsetFetchResponsePartitions {
        partition_index: partition.partition_index,
        committed_offset: partition.committed_offset,
        committed_leader_epoch: partition.committed_leader_epoch,
        metadata: partition.metadata,
        error_code: partition.error_code,
    };
    let topic = |topic: OffsetFetchResponseTopic| OffsetFetchResponseTopics {
        name: topic.name,
        topic_id: TopicId::ZERO,
        partitions: topic.partitions.into_iter().map(partition).collect(),
    };

    response.groups = vec![OffsetFetchResponseGroup {
        group_id: group_id.clone(),
        topics: std::mem::take(&mut response.topics).into_iter().map(topic).collect(),
        error_code: response.error_code,
    }];
}

#[cfg(test)]
mod tests;
