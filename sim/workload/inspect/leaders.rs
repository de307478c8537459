//! A topic of the inspector's own, and brokers that are asked for what another one leads.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::cold::{ColdFromIter, ColdSort};
use ottla_base::types::{NodeId, TopicId};
use ottla_client::CallError;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsRequest, CreatePartitionsTopic,
};
use ottla_protocol::messages::create_topics_request::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use ottla_protocol::messages::create_topics_response::CreatableTopicResult;
use ottla_protocol::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use ottla_protocol::messages::describe_configs_request::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use ottla_protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use ottla_protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use ottla_protocol::messages::metadata_response::{
    MetadataResponsePartition, MetadataResponseTopic,
};
use ottla_protocol::messages::produce_request::{
    PartitionProduceData, ProduceRequest, TopicProduceData,
};
use ottla_protocol::messages::produce_response::PartitionProduceResponse;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
use ottla_protocol::wire::{Records, Text};

use super::{BROKER, BROKER_PORT, InspectError, Inspector, TOPIC, address_of, expect_equal, id_of};

/// How often the leader of a new topic is looked for.
const LOOKS_MAX: u32 = 100;
const LOOK_PAUSE: Duration = Duration::from_millis(50);

const TIMEOUT_MS: u64 = 4_000;

/// Options of every topic, and the types that DescribeConfigs gives them.
const CONFIG_TYPES: [(&str, i8); 4] = [
    ("unclean.leader.election.enable", 1),
    ("retention.ms", 5),
    ("max.message.bytes", 3),
    ("cleanup.policy", 7),
];

/// Where a broker says another one is: id, host, port, rack.
type Endpoint<'a> = (i32, String, i32, Option<&'a str>);

/// A partition that had another leader, or the same one in an earlier epoch.
fn led_before(topics: &[MetadataResponseTopic]) -> Option<(TopicId, &MetadataResponsePartition)> {
    let topics = topics.iter().filter(|topic| !topic.is_internal);
    let mut partitions = topics.flat_map(|topic| {
        topic.partitions.iter().map(move |partition| (topic.topic_id, partition))
    });
    partitions.find(|(_, partition)| partition.leader_epoch > 0)
}

impl<E: Env> Inspector<'_, E> {
    pub(super) async fn wrong_leaders(
        &mut self,
        env: &E,
        topics: &[MetadataResponseTopic],
    ) -> Result<(), InspectError> {
        self.fetch_from_fenced_leader(topics).await?;
        let name = Text::new(&format!("inspected-{}", self.prng.next_u64()));
        let id = self.create_compacted(env, &name).await?;
        let mut looks = 0;
        let leader = loop {
            let topic = self.client.topic(&name).await;
            match topic.ok().and_then(|topic| *topic.leaders.first()?) {
                Some(leader) => break leader,
                None if looks == LOOKS_MAX => return Err(CallError::IncompleteResponse.into()),
                None => looks += 1,
            }
            env.clock().sleep(LOOK_PAUSE).await;
        };
        self.produce_without_key(leader, &name, id).await?;
        self.grow(&name).await?;
        self.delete_topic(&name, id).await
    }

    async fn delete_topic(&mut self, name: &Text, id: TopicId) -> Result<(), InspectError> {
        const IDS_SINCE: i16 = 6;
        let timeout_ms = self.prng.between(1_000..TIMEOUT_MS) as i32;
        let mut request = DeleteTopicsRequest { timeout_ms, ..DeleteTopicsRequest::default() };
        let has_ids = self.version(ApiKey::DeleteTopics) >= IDS_SINCE;
        match has_ids {
            true => request.topics = vec![DeleteTopicState { name: None, topic_id: id }],
            false => request.topic_names = vec![name.clone()],
        }
        let answer = self.client.call(None, &request).await?;
        let got = answer.responses.iter();
        let got = got.map(|it| (it.name.as_ref(), it.topic_id, it.error_code));
        let known = vec![(Some(name), if has_ids { id } else { TopicId::ZERO }, 0)];
        expect_equal("deleted topic", got.collect::<Vec<_>>(), known)
    }

    fn endpoint(&self, id: i32) -> Endpoint<'_> {
        let node = id as usize - 1;
        let rack = self.workload.plan.nodes[node].rack.as_deref();
        (id, address_of(node).to_string(), i32::from(BROKER_PORT), rack)
    }

    /// A client that knows an earlier epoch learns the current leader from the error (KIP-951).
    async fn fetch_from_fenced_leader(
        &mut self,
        topics: &[MetadataResponseTopic],
    ) -> Result<(), InspectError> {
        let Some((topic_id, partition)) = led_before(topics) else { return Ok(()) };
        let asked = FetchPartition {
            partition: partition.partition_index,
            current_leader_epoch: partition.leader_epoch - 1,
            last_fetched_epoch: -1,
            log_start_offset: -1,
            partition_max_bytes: 1000,
            ..FetchPartition::default()
        };
        let topic = FetchTopic { topic_id, partitions: vec![asked], ..FetchTopic::default() };
        let request = FetchRequest {
            replica_id: -1,
            max_wait_ms: 10,
            max_bytes: 1000,
            session_epoch: -1,
            topics: vec![topic],
            ..FetchRequest::default()
        };
        let leader = partition.leader_id;
        let answer = self.client.call(Some(NodeId(leader)), &request).await?;
        let got = answer.responses.iter().flat_map(|topic| &topic.partitions).map(|it| {
            let leader = (it.current_leader.leader_id, it.current_leader.leader_epoch);
            (it.partition_index, it.error_code, leader)
        });
        let code = ErrorCode::FencedLeaderEpoch.code();
        let known = vec![(partition.partition_index, code, (leader, partition.leader_epoch))];
        expect_equal("answer with an earlier epoch", got.collect::<Vec<_>>(), known)?;
        let endpoints = answer.node_endpoints.iter();
        let endpoints =
            endpoints.map(|it| (it.node_id, it.host.to_string(), it.port, it.rack.as_deref()));
        let known = vec![self.endpoint(leader)];
        expect_equal("where the leader is", endpoints.collect::<Vec<_>>(), known)
    }

    /// The answer tells the whole configuration, as DescribeConfigs does afterwards.
    async fn create_compacted(&mut self, env: &E, name: &Text) -> Result<TopicId, InspectError> {
        let config = CreatableTopicConfig {
            name: Text::from("cleanup.policy"),
            value: Some(Text::from("compact")),
        };
        let topic = CreatableTopic {
            name: name.clone(),
            num_partitions: 1,
            replication_factor: 1,
            configs: vec![config],
            ..CreatableTopic::default()
        };
        let timeout_ms = self.prng.between(1_000..TIMEOUT_MS) as i32;
        let request = CreateTopicsRequest { topics: vec![topic], timeout_ms, validate_only: false };
        let answer = self.client.call(None, &request).await?;
        let [created] = &answer.topics[..] else {
            return Err(CallError::IncompleteResponse.into());
        };
        let about = (&created.name, created.error_code, created.topic_config_error_code);
        expect_equal("created topic", about, (name, 0, 0))?;
        let counts = (created.num_partitions, created.replication_factor);
        expect_equal("partitions and replicas", counts, (1, 1))?;
        for broker in self.brokers() {
            self.wait_for_topic(env, NodeId(broker), name).await?;
        }
        self.compare_configs(created).await?;
        Ok(created.topic_id)
    }

    /// A broker with a slow disk hears of each new topic later than the others.
    async fn wait_for_topic(
        &mut self,
        env: &E,
        broker: NodeId,
        name: &Text,
    ) -> Result<(), InspectError> {
        let topics =
            Some(vec![MetadataRequestTopic { name: Some(name.clone()), ..Default::default() }]);
        let request =
            MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() };
        for _ in 0..LOOKS_MAX {
            let answer = self.client.call(Some(broker), &request).await?;
            if answer.topics.iter().any(|topic| topic.error_code == 0) {
                return Ok(());
            }
            env.clock().sleep(LOOK_PAUSE).await;
        }
        Err(InspectError::Mismatch(format!("{broker:?} does not know the new topic {name}")))
    }

    async fn compare_configs(
        &mut self,
        created: &CreatableTopicResult,
    ) -> Result<(), InspectError> {
        let include_documentation = self.random_bool();
        let resource = DescribeConfigsResource {
            resource_type: TOPIC,
            resource_name: created.name.clone(),
            configuration_keys: None,
        };
        let broker = *self.prng.pick(&self.brokers());
        let broker_id = Text::new(&broker.to_string());
        let of_broker = DescribeConfigsResource {
            resource_type: BROKER,
            resource_name: broker_id.clone(),
            configuration_keys: Some(vec![Text::from("log.retention.ms")]),
        };
        let request = DescribeConfigsRequest {
            resources: vec![resource, of_broker],
            include_synonyms: self.random_bool(),
            include_documentation,
        };
        // Each broker knows its own configuration.
        let answer = self.client.call(Some(NodeId(broker)), &request).await?;
        let [described, broker] = &answer.results[..] else {
            return Err(CallError::IncompleteResponse.into());
        };
        let about = (broker.error_code, broker.resource_type, &broker.resource_name);
        expect_equal("described broker", about, (0, BROKER, &broker_id))?;
        expect_equal("error of DescribeConfigs", described.error_code, 0)?;
        let configs = described.configs.iter();
        let configs = configs
            .map(|it| (&it.name, &it.value, it.config_source, it.read_only, it.is_sensitive));
        let known = created.configs.iter().flatten();
        let known =
            known.map(|it| (&it.name, &it.value, it.config_source, it.read_only, it.is_sensitive));
        let (configs, known) = (BTreeSet::cold_from_iter(configs), BTreeSet::cold_from_iter(known));
        // Options without an effect are listed in the first answer only.
        let (configs, known) = (BTreeSet::cold_from_iter(configs), BTreeSet::cold_from_iter(known));
        let others = configs.difference(&known).collect::<Vec<_>>();
        expect_equal("configuration of a new topic", others, vec![])?;
        let flags = described.configs.iter().map(|it| (it.read_only, it.is_sensitive));
        expect_equal("what may be changed", flags.max(), Some((false, false)))?;
        for (name, config_type) in CONFIG_TYPES {
            let found = described.configs.iter().find(|it| &*it.name == name);
            let found = found.map(|it| (it.config_type, it.documentation.is_some()));
            expect_equal(name, found, Some((config_type, include_documentation)))?;
        }
        Ok(())
    }

    /// Compaction has no use for such a record, and other brokers do not take it.
    async fn produce_without_key(
        &mut self,
        leader: NodeId,
        name: &Text,
        topic_id: TopicId,
    ) -> Result<(), InspectError> {
        let mut brokers = self.brokers();
        brokers.cold_sort_by_key(|broker| *broker != leader.0);
        for broker in brokers.into_iter().take(2) {
            let mut batch = BatchBuilder::new(BatchOptions::default());
            for key in [Some(Bytes::from_static(b"key")), None] {
                batch.push(NewRecord { key, ..NewRecord::default() });
            }
            let records = Some(Records::Bytes(batch.build()));
            let partition_data = vec![PartitionProduceData { index: 0, records }];
            let request = ProduceRequest {
                acks: -1,
                timeout_ms: TIMEOUT_MS as i32,
                topic_data: vec![TopicProduceData { name: name.clone(), topic_id, partition_data }],
                ..ProduceRequest::default()
            };
            let answer = self.client.call(Some(NodeId(broker)), &request).await?;
            let got = answer.responses.iter().flat_map(|topic| &topic.partition_responses);
            let [got] = &got.collect::<Vec<_>>()[..] else {
                return Err(CallError::IncompleteResponse.into());
            };
            let endpoints = answer.node_endpoints.iter();
            let endpoints =
                endpoints.map(|it| (it.node_id, it.host.to_string(), it.port, it.rack.as_deref()));
            let endpoints = endpoints.collect::<Vec<_>>();
            self.check_refusal(got, endpoints, broker, leader.0)?;
        }
        Ok(())
    }

    fn check_refusal(
        &self,
        got: &PartitionProduceResponse,
        endpoints: Vec<Endpoint<'_>>,
        broker: i32,
        leader: i32,
    ) -> Result<(), InspectError> {
        let is_leader = broker == leader;
        let code =
            if is_leader { ErrorCode::InvalidRecord } else { ErrorCode::NotLeaderOrFollower };
        expect_equal("error of Produce", got.error_code, code.code())?;
        let errors = got.record_errors.iter();
        let errors = errors.map(|it| (it.batch_index, it.batch_index_error_message.is_some()));
        let known = Vec::from_iter(is_leader.then_some((1, true)));
        expect_equal("records that are refused", errors.collect::<Vec<_>>(), known)?;
        let current = (got.current_leader.leader_id, got.current_leader.leader_epoch);
        let first_epoch = self.workload.plan.first_values.leader_epoch;
        let known = if is_leader { (-1, -1) } else { (leader, first_epoch) };
        expect_equal("current leader", current, known)?;
        let known = if is_leader { vec![] } else { vec![self.endpoint(leader)] };
        expect_equal("where the leader is", endpoints, known)
    }

    /// With replicas that the request names.
    async fn grow(&mut self, name: &Text) -> Result<(), InspectError> {
        let brokers: Vec<usize> = self.workload.plan.brokers().collect();
        let replica = id_of(*self.prng.pick(&brokers));
        let topic = CreatePartitionsTopic {
            name: name.clone(),
            count: 2,
            assignments: Some(vec![CreatePartitionsAssignment { broker_ids: vec![replica] }]),
        };
        let request = CreatePartitionsRequest {
            topics: vec![topic],
            timeout_ms: self.prng.between(1_000..TIMEOUT_MS) as i32,
            validate_only: false,
        };
        let answer = self.client.call(None, &request).await?;
        let got = answer.results.iter().map(|it| (&it.name, it.error_code));
        expect_equal("answer of CreatePartitions", got.collect::<Vec<_>>(), vec![(name, 0)])
    }
}
