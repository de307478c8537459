//! What the plan and the clients have requested that may cost records, read from the wire.
//!
//! A request counts from the moment a node receives it, because its response may be lost. An option
//! counts for good, because a broker may act on old metadata.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ottla_base::types::{Offset, TopicId};
use ottla_coordinator::{group, share, transaction};
use ottla_metadata::image::ConfigResource;
use ottla_protocol::api::ApiKey;
use ottla_protocol::frame::RequestFrame;
use ottla_protocol::messages::alter_configs_request::AlterConfigsRequest;
use ottla_protocol::messages::alter_partition_reassignments_request::AlterPartitionReassignmentsRequest;
use ottla_protocol::messages::create_topics_request::CreateTopicsRequest;
use ottla_protocol::messages::delete_records_request::DeleteRecordsRequest;
use ottla_protocol::messages::delete_topics_request::DeleteTopicsRequest;
use ottla_protocol::messages::elect_leaders_request::ElectLeadersRequest;
use ottla_protocol::messages::incremental_alter_configs_request::IncrementalAlterConfigsRequest;
use ottla_protocol::wire::DecodeError;
use ottla_sim_plan::Plan;
use ottla_storage::directory::name::TopicPartition;

const DEFAULT_RETENTION_MS: i64 = 7 * 24 * 3_600_000;

const UNCLEAN_ELECTION: i8 = 1;

/// In DeleteRecords: all that is committed.
const HIGH_WATERMARK: Offset = Offset(-1);

#[derive(Default)]
pub struct Requests {
    /// What the plan's options give every topic.
    defaults: Requested,
    topics: BTreeMap<String, Requested>,
    deleted_ids: BTreeSet<TopicId>,
    deleted_records: BTreeMap<TopicPartition, BTreeSet<Offset>>,
    reassigned: BTreeSet<TopicPartition>,
    elected_unclean: BTreeSet<TopicPartition>,
}

/// All that was ever requested of a partition.
#[derive(Clone, Copy, Default)]
pub struct Requested {
    pub retention_ms: Option<i64>,
    pub retention_bytes: Option<i64>,
    pub compaction: bool,
    /// Its coordinator deletes the records that later ones replace. `ShareStateKept` checks which.
    pub pruning: bool,
    pub deletion: bool,
    pub deletion_from_store: bool,
    pub reassignment: bool,
    pub unclean_election: bool,
    /// Records are committed before they are synced.
    pub relaxed_syncs: bool,
}

impl Requests {
    pub fn of(plan: &Plan) -> Requests {
        let mut requests = Requests::default();
        if !plan.options.contains_key("log.retention.ms") {
            requests.defaults.retention_ms = Some(DEFAULT_RETENTION_MS);
        }
        for (name, value) in &plan.options {
            requests.defaults.on_option(name.trim_start_matches("log."), Some(value));
        }

        for topic in [group::TOPIC, transaction::TOPIC, ottla_config::values::schemas::TOPIC] {
            requests.topic(topic).compaction = true;
        }
        requests.topic(share::TOPIC).pruning = true;
        requests
    }

    pub fn about(&self, topic: TopicId, name: &TopicPartition) -> Requested {
        let mut requested = self.topics.get(&name.topic).copied().unwrap_or(self.defaults);
        requested.deletion |= self.deleted_ids.contains(&topic);
        requested.reassignment = self.reassigned.contains(name);
        requested.unclean_election |= self.elected_unclean.contains(name);
        requested
    }

    pub fn deletes_records(&self, name: &TopicPartition, start: Offset) -> bool {
        let offsets = self.deleted_records.get(name);
        offsets.is_some_and(|offsets| offsets.contains(&start) || offsets.contains(&HIGH_WATERMARK))
    }

    pub fn on_frame(&mut self, frame: &[u8]) {
        // A request that cannot be decoded requests nothing.
        let frame = RequestFrame::decode(Bytes::copy_from_slice(frame));
        let _ = frame.and_then(|frame| self.on_request(frame));
    }

    fn on_request(&mut self, frame: RequestFrame) -> Result<(), DecodeError> {
        match frame.api {
            ApiKey::CreateTopics => self.on_create_topics(&frame.body()?),
            ApiKey::AlterConfigs => self.on_alter_configs(&frame.body()?),
            ApiKey::IncrementalAlterConfigs => self.on_incremental_alter_configs(&frame.body()?),
            ApiKey::ElectLeaders => self.on_elect_leaders(&frame.body()?),
            ApiKey::DeleteTopics => self.on_delete_topics(&frame.body()?),
            ApiKey::DeleteRecords => self.on_delete_records(&frame.body()?),
            ApiKey::AlterPartitionReassignments => self.on_reassignments(&frame.body()?),
            _ => {}
        }
        Ok(())
    }

    fn on_create_topics(&mut self, request: &CreateTopicsRequest) {
        for topic in request.topics.iter().filter(|_| !request.validate_only) {
            for config in &topic.configs {
                self.topic(&topic.name).on_option(&config.name, config.value.as_deref());
            }
        }
    }

    fn on_alter_configs(&mut self, request: &AlterConfigsRequest) {
        let resources = request.resources.iter().filter(|_| !request.validate_only);
        for topic in resources.filter(|resource| resource.resource_type == ConfigResource::TOPIC) {
            for config in &topic.configs {
                self.topic(&topic.resource_name).on_option(&config.name, config.value.as_deref());
            }
        }
    }

    fn on_incremental_alter_configs(&mut self, request: &IncrementalAlterConfigsRequest) {
        let resources = request.resources.iter().filter(|_| !request.validate_only);
        for topic in resources.filter(|resource| resource.resource_type == ConfigResource::TOPIC) {
            for config in &topic.configs {
                self.topic(&topic.resource_name).on_option(&config.name, config.value.as_deref());
            }
        }
    }

    fn on_delete_topics(&mut self, request: &DeleteTopicsRequest) {
        let names = request.topics.iter().filter_map(|topic| topic.name.as_ref());
        for name in names.chain(&request.topic_names) {
            self.topic(name).deletion = true;
        }
        self.deleted_ids.extend(request.topics.iter().map(|topic| topic.topic_id));
    }

    fn on_delete_records(&mut self, request: &DeleteRecordsRequest) {
        for topic in &request.topics {
            for partition in &topic.partitions {
                let name = TopicPartition::new(&*topic.name, partition.partition_index);
                self.deleted_records.entry(name).or_default().insert(Offset(partition.offset));
            }
        }
    }

    fn on_reassignments(&mut self, request: &AlterPartitionReassignmentsRequest) {
        for topic in &request.topics {
            for partition in &topic.partitions {
                self.reassigned
                    .insert(TopicPartition::new(&*topic.name, partition.partition_index));
            }
        }
    }

    fn on_elect_leaders(&mut self, request: &ElectLeadersRequest) {
        let topics = request.topic_partitions.iter().flatten();
        for topic in topics.filter(|_| request.election_type == UNCLEAN_ELECTION) {
            for &index in &topic.partitions {
                self.elected_unclean.insert(TopicPartition::new(&*topic.topic, index));
            }
        }
    }

    fn topic(&mut self, name: &str) -> &mut Requested {
        self.topics.entry(name.to_owned()).or_insert(self.defaults)
    }
}

impl Requested {
    fn on_option(&mut self, name: &str, value: Option<&str>) {
        let Some(value) = value.map(str::trim) else { return };
        let limit = value.parse::<i64>().ok().filter(|limit| *limit >= 0);
        let lowest = |earlier: Option<i64>| earlier.into_iter().chain(limit).min();

        match name {
            "retention.ms" => self.retention_ms = lowest(self.retention_ms),
            "retention.bytes" => self.retention_bytes = lowest(self.retention_bytes),
            "cleanup.policy" => self.compaction |= value.contains("compact"),
            "remote.log.delete.on.disable" => self.deletion_from_store |= value == "true",
            "unclean.leader.election.enable" => self.unclean_election |= value == "true",
            "flush.messages" | "flush.interval.messages" => self.relaxed_syncs |= value != "1",
            _ => {}
        }
    }
}
