//! Topics of the model's own: created, described, grown, emptied, deleted.

use std::collections::BTreeMap;

use ottla_base::env::Env;
use ottla_base::types::TopicId;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::create_partitions_request::{
    CreatePartitionsRequest, CreatePartitionsTopic,
};
use ottla_protocol::messages::create_partitions_response::{
    CreatePartitionsResponse, CreatePartitionsTopicResult,
};
use ottla_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use ottla_protocol::messages::create_topics_response::{
    CreatableTopicResult, CreateTopicsResponse,
};
use ottla_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use ottla_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsResponse, DeleteRecordsTopicResult,
};
use ottla_protocol::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use ottla_protocol::messages::delete_topics_response::{
    DeletableTopicResult, DeleteTopicsResponse,
};
use ottla_protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use ottla_protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use ottla_protocol::messages::metadata_response::{
    MetadataResponse, MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use ottla_protocol::wire::Text;
use ottla_sim_world::net::address_of;
use ottla_sim_world::prng::Prng;

use super::call::{Failure, check_codes, compare};
use super::configs::{CONFIGS, SOURCE_TOPIC};
use super::log::Log;
use super::write::Sequences;
use super::{ModelClient, NODE, Topic};
use crate::BROKER_PORT;
use crate::inspect::{CLUSTER_OPERATIONS, NOT_ASKED, TOPIC_OPERATIONS};

const PARTITIONS_MAX: usize = 5;
const TIMEOUT_MS: i32 = 30_000;

impl<E: Env> ModelClient<'_, E> {
    pub async fn create_topic(&mut self, prng: &mut Prng) -> Result<(), Failure> {
        let name = format!("{}-{}", self.name, self.topics_created);
        self.topics_created += 1;
        self.create_named(name, prng).await
    }

    async fn create_named(&mut self, name: String, prng: &mut Prng) -> Result<(), Failure> {
        let version = prng.between(2..8) as i16;
        let count = prng.between(1..4) as usize;
        let mut configs = BTreeMap::new();
        for _ in 0..prng.between(0..4) {
            let (option, values) = *prng.pick(&CONFIGS);
            configs.insert(option.to_string(), prng.pick(values).to_string());
        }
        let assign = |partition_index| CreatableReplicaAssignment {
            partition_index,
            broker_ids: vec![NODE],
        };
        let by_hand = prng.happens(0.3);
        let config = |(name, value): (&String, &String)| CreatableTopicConfig {
            name: Text::new(name),
            value: Some(Text::new(value)),
        };
        let topic = CreatableTopic {
            name: Text::new(&name),
            num_partitions: if by_hand { -1 } else { count as i32 },
            replication_factor: if by_hand { -1 } else { *prng.pick(&[-1, 1]) },
            assignments: if by_hand { (0..count as i32).map(assign).collect() } else { vec![] },
            configs: configs.iter().map(config).collect(),
        };
        // Then nothing is created, and the next request is not refused.
        for validate_only in [true, false] {
            if validate_only && prng.happens(0.8) {
                continue;
            }
            let topics = vec![topic.clone()];
            let request = CreateTopicsRequest { topics, timeout_ms: TIMEOUT_MS, validate_only };
            let answer = self.caller.call(self.workload, &request, version, 0).await?;
            check_codes(answer.topics.iter().map(|topic| topic.error_code), &[])?;
            let got = answer.topics.first().cloned().unwrap_or_default();
            let shown = got.configs.iter().flatten();
            let set = shown.filter(|config| config.config_source == SOURCE_TOPIC);
            let set = set.map(|config| (config.name.to_string(), config.value.clone()));
            let wanted = configs.iter().map(|(name, value)| (name.clone(), Some(Text::new(value))));
            if version >= 5 && !set.eq(wanted) {
                return Err(Failure::Wrong(format!("{request:?} sets {:?}", got.configs)));
            }
            let wanted = CreatableTopicResult {
                name: topic.name.clone(),
                topic_id: got.topic_id,
                num_partitions: count as i32,
                replication_factor: 1,
                error_message: None,
                configs: got.configs,
                ..CreatableTopicResult::default()
            };
            let wanted = CreateTopicsResponse { topics: vec![wanted], throttle_time_ms: 0 };
            compare(&request, version, &answer, &wanted)?;
        }
        let logs = vec![Log::starting_at(self.workload.plan.first_values.offset(&name).0); count];
        self.topic = Some(Topic { name, id: TopicId::ZERO, configs, logs });
        self.sequences = Sequences::default();
        self.learn_leader_epochs().await
    }

    /// Asks by name as long as the id is not known.
    pub async fn learn_leader_epochs(&mut self) -> Result<(), Failure> {
        for (partition, epoch) in self.leader_epochs().await? {
            let log = self.log(partition);
            if epoch < log.leader_epoch() {
                let evidence = format!("epoch {epoch} of partition {partition} after {log:?}");
                return Err(Failure::Wrong(evidence));
            }
            log.begin_epoch(epoch);
        }
        self.is_leader_known = true;
        Ok(())
    }

    pub async fn has_new_leader_epochs(&mut self) -> Result<bool, Failure> {
        if self.topic.is_none() {
            return Ok(false);
        }
        let epochs = self.leader_epochs().await?;
        Ok(epochs.into_iter().any(|(at, epoch)| epoch != self.log(at).leader_epoch()))
    }

    async fn leader_epochs(&mut self) -> Result<Vec<(i32, i32)>, Failure> {
        let topic = self.topic();
        let asked = MetadataRequestTopic {
            name: (topic.id == TopicId::ZERO).then_some(Text::new(&topic.name)),
            topic_id: topic.id,
        };
        let request = MetadataRequest { topics: Some(vec![asked]), ..MetadataRequest::default() };
        let answer = self.caller.call(self.workload, &request, 12, 0).await?;
        let found = answer.topics.first().cloned().unwrap_or_default();
        let codes = found.partitions.iter().map(|partition| partition.error_code);
        check_codes(codes.chain([found.error_code]), &[])?;
        if found.error_code != 0 || found.partitions.len() != self.topic().logs.len() {
            return Err(Failure::Wrong(format!("{answer:?} for {request:?}")));
        }
        self.topic.as_mut().expect("it was asked for").id = found.topic_id;
        Ok(found.partitions.iter().map(|it| (it.partition_index, it.leader_epoch)).collect())
    }

    pub async fn metadata(&mut self, prng: &mut Prng) -> Result<(), Failure> {
        let version = prng.between(0..14) as i16;
        let topic = self.topic();
        let by_id = version >= 12 && prng.happens(0.5);
        let ours = MetadataRequestTopic {
            name: (!by_id).then_some(Text::new(&topic.name)),
            topic_id: if by_id { topic.id } else { TopicId::ZERO },
        };
        // Older versions would create it.
        let nothing = format!("{}-nothing", self.name);
        let unknown =
            MetadataRequestTopic { name: Some(Text::new(&nothing)), topic_id: TopicId::ZERO };
        let has_unknown = version >= 4 && !by_id && prng.happens(0.3);
        let request = MetadataRequest {
            topics: Some(if has_unknown { vec![unknown, ours] } else { vec![ours] }),
            allow_auto_topic_creation: version < 4 || (!has_unknown && prng.happens(0.5)),
            include_cluster_authorized_operations: (8..=10).contains(&version) && prng.happens(0.5),
            include_topic_authorized_operations: version >= 8 && prng.happens(0.5),
        };
        let answer = self.caller.call(self.workload, &request, version, 0).await?;
        let codes = answer.topics.iter().map(|topic| topic.error_code);
        check_codes(codes.chain([answer.error_code]), &[])?;
        if let Some(told) = &answer.cluster_id {
            // Whatever it is, it stays the same.
            self.cluster_id.get_or_insert(told.clone());
        }
        let topic_authorized_operations = match request.include_topic_authorized_operations {
            true => TOPIC_OPERATIONS,
            false => NOT_ASKED,
        };
        let topic = self.topic();
        let partition = |(partition_index, log): (i32, &Log)| MetadataResponsePartition {
            partition_index,
            leader_id: NODE,
            leader_epoch: log.leader_epoch(),
            replica_nodes: vec![NODE],
            isr_nodes: vec![NODE],
            ..MetadataResponsePartition::default()
        };
        let ours = MetadataResponseTopic {
            name: Some(Text::new(&topic.name)),
            topic_id: topic.id,
            partitions: (0..).zip(&topic.logs).map(partition).collect(),
            topic_authorized_operations,
            ..MetadataResponseTopic::default()
        };
        let unknown = MetadataResponseTopic {
            error_code: ErrorCode::UnknownTopicOrPartition.code(),
            name: Some(Text::new(&nothing)),
            topic_authorized_operations,
            ..MetadataResponseTopic::default()
        };
        let broker = MetadataResponseBroker {
            node_id: NODE,
            host: Text::new(&address_of(0).to_string()),
            port: BROKER_PORT.into(),
            rack: None,
        };
        let wanted = MetadataResponse {
            brokers: vec![broker],
            cluster_id: self.cluster_id.clone(),
            controller_id: NODE,
            topics: if has_unknown { vec![unknown, ours] } else { vec![ours] },
            cluster_authorized_operations: match request.include_cluster_authorized_operations {
                true => CLUSTER_OPERATIONS,
                false => NOT_ASKED,
            },
            ..MetadataResponse::default()
        };
        compare(&request, version, &answer, &wanted)
    }

    pub async fn create_partitions(&mut self, prng: &mut Prng) -> Result<(), Failure> {
        let (version, has) = (prng.between(0..4) as i16, self.topic().logs.len());
        let count = has + usize::from(has < PARTITIONS_MAX && prng.happens(0.8));
        let name = Text::new(&self.topic().name);
        let topic =
            CreatePartitionsTopic { name: name.clone(), count: count as i32, assignments: None };
        let validate_only = prng.happens(0.2);
        let request =
            CreatePartitionsRequest { topics: vec![topic], timeout_ms: TIMEOUT_MS, validate_only };
        self.is_changing = true;
        let answer = self.caller.call(self.workload, &request, version, 0).await?;
        check_codes(answer.results.iter().map(|it| it.error_code), &[])?;
        let mut result = CreatePartitionsTopicResult { name, ..Default::default() };
        if count == has {
            result.error_code = ErrorCode::InvalidPartitions.code();
            result.error_message =
                Some(Text::new(&format!("Topic already has {has} partition(s).")));
        }
        let wanted = CreatePartitionsResponse { results: vec![result], throttle_time_ms: 0 };
        compare(&request, version, &answer, &wanted)?;
        self.is_changing = false;
        if !validate_only {
            let topic = self.topic.as_mut().expect("it was asked for");
            let first = self.workload.plan.first_values.offset(&topic.name);
            topic.logs.resize(count, Log::starting_at(first.0));
        }
        self.learn_leader_epochs().await
    }

    pub async fn delete_records(&mut self, prng: &mut Prng) -> Result<(), Failure> {
        let version = prng.between(0..3) as i16;
        let name = Text::new(&self.topic().name);
        let mut ask = |partition_index: i32| {
            let end = self.topic().log(partition_index).map_or(0, |log| log.end);
            let offset = match prng.between(0..8) {
                0 => -1,
                1 => end + 1,
                2 => end,
                _ => prng.between(0..end as u64 + 1) as i64,
            };
            DeleteRecordsPartition { partition_index, offset }
        };
        let count = self.topic().logs.len() as i32;
        let partitions: Vec<_> = (count / 2..=count).map(&mut ask).collect();
        let topic = DeleteRecordsTopic { name: name.clone(), partitions: partitions.clone() };
        let request = DeleteRecordsRequest { topics: vec![topic], timeout_ms: TIMEOUT_MS };
        self.is_changing = true;
        let answer = self.caller.call(self.workload, &request, version, 0).await?;
        let got = answer.topics.iter().flat_map(|topic| &topic.partitions);
        check_codes(got.map(|it| it.error_code), &[])?;
        let mut results = vec![];
        for DeleteRecordsPartition { partition_index, offset } in partitions {
            let log = self.topic().log(partition_index);
            let start = log.map(|log| match offset {
                -1 => Ok(log.end),
                offset if offset > log.end => Err(ErrorCode::OffsetOutOfRange),
                offset => Ok(offset.max(log.start)),
            });
            let (low_watermark, code) = match start {
                Some(Ok(start)) => {
                    self.log(partition_index).delete_before(start);
                    (start, ErrorCode::None)
                }
                Some(Err(code)) => (-1, code),
                None => (-1, ErrorCode::UnknownTopicOrPartition),
            };
            let error_code = code.code();
            results.push(DeleteRecordsPartitionResult {
                partition_index,
                low_watermark,
                error_code,
            });
        }
        let topics = vec![DeleteRecordsTopicResult { name, partitions: results }];
        let wanted = DeleteRecordsResponse { topics, throttle_time_ms: 0 };
        compare(&request, version, &answer, &wanted)?;
        self.is_changing = false;
        Ok(())
    }

    /// Deletes the topic, and mostly makes another one of its name. Who knew the old one by its id
    /// is not given the new one.
    pub async fn recreate(&mut self, prng: &mut Prng) -> Result<(), Failure> {
        let version = prng.between(1..7) as i16;
        let (name, id) = (self.topic().name.clone(), self.topic().id);
        let by_id = prng.happens(0.5);
        let by_name = DeleteTopicState { name: Some(Text::new(&name)), topic_id: TopicId::ZERO };
        let state = if by_id { DeleteTopicState { name: None, topic_id: id } } else { by_name };
        let request = DeleteTopicsRequest {
            topics: if version >= 6 { vec![state] } else { vec![] },
            topic_names: if version >= 6 { vec![] } else { vec![Text::new(&name)] },
            timeout_ms: TIMEOUT_MS,
        };
        self.is_changing = true;
        let answer = self.caller.call(self.workload, &request, version, 0).await?;
        check_codes(answer.responses.iter().map(|it| it.error_code), &[])?;
        let result = DeletableTopicResult {
            name: Some(Text::new(&name)),
            topic_id: id,
            ..DeletableTopicResult::default()
        };
        let wanted = DeleteTopicsResponse { responses: vec![result], throttle_time_ms: 0 };
        compare(&request, version, &answer, &wanted)?;
        self.fetch_deleted(ErrorCode::UnknownTopicOrPartition).await?;
        let session = self.session.take();
        if prng.happens(0.3) {
            (self.topic, self.is_changing) = (None, false);
            return Ok(());
        }
        let old = self.topic.take();
        self.create_named(name, prng).await?;
        self.is_changing = false;
        let new = std::mem::replace(&mut self.topic, old);
        self.session = session;
        let fetched = self.fetch_deleted(ErrorCode::InconsistentTopicId).await;
        (self.topic, self.session) = (new, None);
        fetched
    }

    /// Whether everything that was written may be read.
    pub async fn is_readable(&mut self) -> Result<bool, Failure> {
        let ask = |partition_index| ListOffsetsPartition {
            partition_index,
            timestamp: -1,
            ..ListOffsetsPartition::default()
        };
        let partitions = (0..self.topic().logs.len() as i32).map(ask).collect();
        let topics = vec![ListOffsetsTopic { name: Text::new(&self.topic().name), partitions }];
        let request = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };
        let answer = self.caller.call(self.workload, &request, 7, 0).await?;
        let got = answer.topics.iter().flat_map(|topic| &topic.partitions);
        check_codes(got.clone().map(|it| it.error_code), &[])?;
        Ok(got.zip(&self.topic().logs).all(|(found, log)| found.offset == log.end))
    }
}
