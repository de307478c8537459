//! Drills with the mistakes of administrators. Each gets Kafka's error code, and changes nothing.

use ottla_base::types::TopicId;
use ottla_metadata::image::ConfigResource;
use ottla_protocol::error::ErrorCode::{
    self, ElectionNotNeeded, InvalidConfig, InvalidPartitions, InvalidReplicaAssignment,
    InvalidReplicationFactor, InvalidRequest, InvalidTopicException, NoReassignmentInProgress,
    PolicyViolation, UnknownTopicId, UnknownTopicOrPartition, UnsupportedEndpointType,
    UnsupportedVersion,
};
use ottla_protocol::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use ottla_protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsRequest, CreatePartitionsTopic,
};
use ottla_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use ottla_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use ottla_protocol::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use ottla_protocol::messages::describe_cluster_request::DescribeClusterRequest;
use ottla_protocol::messages::describe_configs_request::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use ottla_protocol::messages::describe_producers_request::{self, DescribeProducersRequest};
use ottla_protocol::messages::describe_topic_partitions_request::{
    Cursor, DescribeTopicPartitionsRequest, TopicRequest,
};
use ottla_protocol::messages::elect_leaders_request::{ElectLeadersRequest, TopicPartitions};
use ottla_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use ottla_protocol::messages::list_config_resources_request::ListConfigResourcesRequest;
use ottla_protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use ottla_protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use ottla_protocol::wire::Text;
use ottla_sim_world::world::id_of;

use super::options::{DELETE, SET};
use super::refusals::{Case, Target, errors};
use super::{Drills, Outcome, expect};

const STRANGER: i32 = 99;

impl Drills {
    pub(super) async fn wrong_admins(&mut self) -> Outcome {
        let node = self.any_broker();
        self.topic = "wrong.admins".into();
        self.create(&[node], &[("cleanup.policy", "compact")]).await?;
        let state = || {
            let image = self.checker.image();
            let partitions = image.topic(&self.topic).map(|topic| topic.partition_count());
            (image.topics.len(), partitions, image.configs.clone(), self.partition().leader_epoch)
        };
        let before = state();
        self.wrong_creations(node).await?;
        self.wrong_growth(node).await?;
        self.wrong_deletions(node).await?;
        self.wrong_moves(node).await?;
        self.wrong_options(node).await?;
        self.wrong_descriptions(node).await?;
        expect("topics, partitions, options and leader are unchanged", state() == before, true)?;
        // Who names no partitions hears only of those that needed an election.
        let all = ElectLeadersRequest { topic_partitions: None, ..Default::default() };
        self.expect_ok(Target::broker(node), &all).await?;
        self.described_options(node).await
    }

    async fn wrong_creations(&self, node: usize) -> Outcome {
        type R = CreateTopicsRequest;
        let on = |partition_index, broker_ids: &[i32]| CreatableReplicaAssignment {
            partition_index,
            broker_ids: broker_ids.to_vec(),
        };
        let id = id_of(node).0;
        let topic = CreatableTopic {
            name: "new".into(),
            num_partitions: -1,
            replication_factor: -1,
            assignments: vec![on(0, &[id])],
            configs: vec![],
        };
        let valid = R { topics: vec![topic], ..Default::default() };
        let named = |name: String| move |it: &mut R| it.topics[0].name = Text::new(&name);
        let null = CreatableTopicConfig { name: "retention.ms".into(), value: None };
        let unknown = CreatableTopicConfig { name: "nonsense".into(), value: Some("1".into()) };
        let huge = CreatableTopic {
            num_partitions: i32::MAX,
            assignments: vec![],
            ..valid.topics[0].clone()
        };
        let cases: &[Case<'_, R>] = &[
            (&|it| it.validate_only = true, ErrorCode::None),
            (&named(String::new()), InvalidTopicException),
            (&named("..".into()), InvalidTopicException),
            (&named("a/b".into()), InvalidTopicException),
            (&named("a".repeat(250)), InvalidTopicException),
            (&named("wrong_admins".into()), InvalidTopicException),
            (&named("__cluster_metadata".into()), InvalidRequest),
            (&|it| it.topics.extend_from_within(..), InvalidRequest),
            (&|it| it.topics[0] = huge.clone(), PolicyViolation),
            (&|it| it.topics[0].configs.push(null.clone()), InvalidConfig),
            (&|it| it.topics[0].configs.push(unknown.clone()), InvalidConfig),
            (&|it| it.topics[0].num_partitions = 1, InvalidRequest),
            (&|it| it.topics[0].replication_factor = 1, InvalidRequest),
            (&|it| it.topics[0].assignments.push(on(0, &[id])), InvalidReplicaAssignment),
            (&|it| it.topics[0].assignments.push(on(2, &[id])), InvalidReplicaAssignment),
            (&|it| it.topics[0].assignments.push(on(1, &[id, id])), InvalidReplicaAssignment),
            (&|it| it.topics[0].assignments.push(on(1, &[STRANGER])), InvalidReplicaAssignment),
        ];
        self.expect_errors(Target::broker(node), &valid, cases).await?;
        // A request may ask for 10,000 partitions, whether or not it gets them.
        let both = [InvalidTopicException, InvalidPartitions];
        for (count, codes) in [(10_000, &both[..]), (10_001, &[PolicyViolation])] {
            let most = CreatableTopic { name: "a/b".into(), num_partitions: count, ..huge.clone() };
            let topics = vec![most, CreatableTopic { num_partitions: 0, ..huge.clone() }];
            let response = self.call(node, &R { topics, ..valid.clone() }).await?;
            expect("errors", &errors(&response)[..], codes)?;
        }
        let longest = Text::new(&format!("A-9_.{}", "a".repeat(244)));
        let topics = vec![CreatableTopic { name: longest, ..valid.topics[0].clone() }];
        self.expect_ok(Target::broker(node), &R { topics, validate_only: true, ..valid }).await?;
        Ok(())
    }

    async fn wrong_growth(&self, node: usize) -> Outcome {
        let topic = CreatePartitionsTopic { name: self.topic.clone(), count: 2, assignments: None };
        let valid =
            CreatePartitionsRequest { topics: vec![topic], timeout_ms: 5000, validate_only: false };
        let on = |each: Vec<Vec<i32>>| {
            let each = each.into_iter().map(|broker_ids| CreatePartitionsAssignment { broker_ids });
            let each: Vec<_> = each.collect();
            move |it: &mut CreatePartitionsRequest| it.topics[0].assignments = Some(each.clone())
        };
        let id = id_of(node).0;
        let all = self.plan.brokers().map(|node| id_of(node).0).chain([STRANGER]).take(2);
        let cases: &[Case<'_, CreatePartitionsRequest>] = &[
            (&|it| it.topics.extend_from_within(..), InvalidRequest),
            (&|it| it.topics[0].count = 1, InvalidPartitions),
            (&|it| it.topics[0].count = i32::MAX, PolicyViolation),
            (&on(vec![vec![id], vec![id]]), InvalidReplicaAssignment),
            (&on(vec![all.collect()]), InvalidReplicaAssignment),
        ];
        self.expect_errors(Target::broker(node), &valid, cases).await
    }

    async fn wrong_deletions(&self, node: usize) -> Outcome {
        let by_name = DeleteTopicState { name: Some(self.topic.clone()), topic_id: TopicId::ZERO };
        let by_id = DeleteTopicState { name: None, topic_id: self.topic_id()? };
        let valid =
            DeleteTopicsRequest { topics: vec![by_name], timeout_ms: 5000, ..Default::default() };
        let unknown = DeleteTopicState { name: None, topic_id: TopicId([7; 16]) };
        let cases: &[Case<'_, DeleteTopicsRequest>] = &[
            (&|it| it.topics.extend_from_within(..), InvalidRequest),
            (&|it| it.topics = vec![by_id.clone(); 2], InvalidRequest),
            (&|it| it.topics.push(by_id.clone()), InvalidRequest),
            (&|it| it.topics[0].topic_id = by_id.topic_id, InvalidRequest),
            (&|it| it.topics[0].name = None, InvalidRequest),
            (&|it| it.topics[0] = unknown.clone(), UnknownTopicId),
        ];
        self.expect_errors(Target::broker(node), &valid, cases).await?;
        // The topic is compacted.
        let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset: 0 }];
        let topics = vec![DeleteRecordsTopic { name: self.topic.clone(), partitions }];
        let request = DeleteRecordsRequest { topics, timeout_ms: 1000 };
        self.expect_error(Target::broker(node), &request, PolicyViolation).await.map(drop)
    }

    async fn wrong_moves(&self, node: usize) -> Outcome {
        fn elected(request: &mut ElectLeadersRequest) -> &mut TopicPartitions {
            &mut request.topic_partitions.as_mut().expect("it names a topic")[0]
        }
        let topic = TopicPartitions { topic: self.topic.clone(), partitions: vec![0] };
        let valid =
            ElectLeadersRequest { topic_partitions: Some(vec![topic]), ..Default::default() };
        let cases: &[Case<'_, ElectLeadersRequest>] = &[
            (&|it| it.election_type = 0, ElectionNotNeeded),
            (&|it| it.election_type = 1, ElectionNotNeeded),
            (&|it| it.election_type = 2, InvalidRequest),
            (&|it| elected(it).topic = "none".into(), UnknownTopicOrPartition),
            (&|it| elected(it).partitions = vec![1], UnknownTopicOrPartition),
        ];
        self.expect_errors(Target::broker(node), &valid, cases).await?;

        type R = AlterPartitionReassignmentsRequest;
        let replicas = Some(vec![id_of(node).0]);
        let partitions = vec![ReassignablePartition { partition_index: 0, replicas }];
        let topics = vec![ReassignableTopic { name: self.topic.clone(), partitions }];
        let valid = R { topics, allow_replication_factor_change: false, ..Default::default() };
        let all: Vec<i32> = self.plan.brokers().map(|node| id_of(node).0).collect();
        let to_all = if all.len() > 1 { InvalidReplicationFactor } else { ErrorCode::None };
        let cases: &[Case<'_, R>] = &[
            (&|it| it.topics[0].name = "none".into(), UnknownTopicOrPartition),
            (&|it| it.topics[0].partitions[0].partition_index = 1, UnknownTopicOrPartition),
            (&|it| it.topics[0].partitions[0].replicas = None, NoReassignmentInProgress),
            (&|it| it.topics[0].partitions[0].replicas = Some(all.clone()), to_all),
            (&|it| it.topics[0].partitions.extend_from_within(..), InvalidRequest),
        ];
        self.expect_errors(Target::broker(node), &valid, cases).await
    }

    async fn wrong_options(&self, node: usize) -> Outcome {
        type R = IncrementalAlterConfigsRequest;
        let (name, value) = ("retention.ms".into(), Some("1".into()));
        let resource = AlterConfigsResource {
            resource_type: ConfigResource::TOPIC,
            resource_name: self.topic.clone(),
            configs: vec![AlterableConfig { name, config_operation: SET, value }],
        };
        let valid = R { resources: vec![resource], validate_only: false };
        let of = |kind, name: &'static str| {
            move |it: &mut R| {
                (it.resources[0].resource_type, it.resources[0].resource_name) =
                    (kind, name.into());
            }
        };
        let cases: &[Case<'_, R>] = &[
            (&|it| it.validate_only = true, ErrorCode::None),
            (&|it| it.resources.extend_from_within(..), InvalidRequest),
            (&|it| it.resources[0].configs.extend_from_within(..), InvalidRequest),
            (&|it| it.resources[0].configs[0].value = None, InvalidRequest),
            (&|it| it.resources[0].configs[0].config_operation = 4, ErrorCode::UnknownServerError),
            (&of(ConfigResource::TOPIC, ""), InvalidRequest),
            (&of(ConfigResource::BROKER, "one"), InvalidRequest),
            (&of(ConfigResource::BROKER, "99"), InvalidRequest),
            (&of(ConfigResource::GROUP, ""), InvalidRequest),
            (&of(ConfigResource::CLIENT_METRICS, ""), InvalidRequest),
            (&of(99, "any"), InvalidRequest),
        ];
        self.expect_errors(Target::broker(node), &valid, cases).await?;
        for (kind, name, code) in [
            (ConfigResource::TOPIC, "a/b", InvalidTopicException),
            (ConfigResource::BROKER, "one", InvalidRequest),
            (ConfigResource::BROKER, "99", InvalidRequest),
            (ConfigResource::BROKER_LOGGER, "99", InvalidRequest),
            (ConfigResource::GROUP, "", InvalidRequest),
            (99, "any", InvalidRequest),
        ] {
            self.expect_error(Target::broker(node), &describe(kind, name, None), code).await?;
        }
        Ok(())
    }

    /// What is set for all brokers, a group or a subscription is described and listed.
    async fn described_options(&self, node: usize) -> Outcome {
        for (kind, name, option, value) in [
            (ConfigResource::BROKER, "", "log.cleaner.backoff.ms", "1234"),
            (ConfigResource::GROUP, "described", "consumer.session.timeout.ms", "46000"),
            (ConfigResource::CLIENT_METRICS, "described", "interval.ms", "1234"),
        ] {
            let resource = ConfigResource::new(kind, name);
            self.alter(node, &resource, (SET, option, value)).await?;
            let request = describe(kind, name, Some(option));
            let results = self.expect_ok(Target::broker(node), &request).await?.results;
            let values = results.iter().flat_map(|it| &it.configs).map(|it| it.value.as_deref());
            expect(option, values.collect(), vec![Some(value)])?;
            if kind == ConfigResource::CLIENT_METRICS {
                // Version 0 lists nothing else.
                let (to, request) = (Target::broker(node).version(0), Default::default());
                let listed = self.expect_ok::<ListConfigResourcesRequest>(to, &request).await?;
                let names = listed.config_resources.iter().map(|it| &*it.resource_name);
                expect("subscriptions", names.collect(), vec![name])?;
            }
            self.alter(node, &resource, (DELETE, option, "")).await?;
        }
        Ok(())
    }

    async fn wrong_descriptions(&self, node: usize) -> Outcome {
        let to = Target::broker(node);
        let topics = vec![TopicRequest { name: self.topic.clone() }];
        let valid = DescribeTopicPartitionsRequest { topics, ..Default::default() };
        let at = |topic_name, partition_index| Some(Cursor { topic_name, partition_index });
        let cases: &[Case<'_, DescribeTopicPartitionsRequest>] = &[
            (&|it| it.cursor = at(self.topic.clone(), 0), ErrorCode::None),
            (&|it| it.cursor = at(self.topic.clone(), -1), InvalidRequest),
            (&|it| it.cursor = at("none".into(), 0), InvalidRequest),
            (&|it| it.topics[0].name = "none".into(), UnknownTopicOrPartition),
            (&|it| it.topics[0].name = "a/b".into(), InvalidTopicException),
        ];
        self.expect_errors(to, &valid, cases).await?;

        let metadata = |name: &str, topic_id| MetadataRequest {
            topics: Some(vec![MetadataRequestTopic { name: Some(Text::new(name)), topic_id }]),
            ..Default::default()
        };
        self.expect_error(to, &metadata("a/b", TopicId::ZERO), InvalidTopicException).await?;
        let with_id = metadata(&self.topic, self.topic_id()?);
        self.expect_error(to.version(11), &with_id, InvalidRequest).await?;
        // In version 0 no topics are all topics.
        let none = MetadataRequest { topics: Some(vec![]), ..Default::default() };
        for (version, count) in [(0, self.checker.image().topics.len()), (1, 0)] {
            expect("topics", self.call_at(to.version(version), &none).await?.topics.len(), count)?;
        }

        let partitions = vec![ListOffsetsPartition { timestamp: -1, ..Default::default() }; 2];
        let topics = vec![ListOffsetsTopic { name: self.topic.clone(), partitions }];
        let twice = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };
        self.expect_error(to, &twice, InvalidRequest).await?;
        let (name, partition_indexes) = ("none".into(), vec![0]);
        let topics = vec![describe_producers_request::TopicRequest { name, partition_indexes }];
        self.expect_error(to, &DescribeProducersRequest { topics }, UnknownTopicOrPartition)
            .await?;
        let cluster = DescribeClusterRequest { endpoint_type: 3, ..Default::default() };
        self.expect_error(to, &cluster, UnsupportedEndpointType).await?;
        let resources = ListConfigResourcesRequest { resource_types: vec![99] };
        self.expect_error(to, &resources, UnsupportedVersion).await.map(drop)
    }
}

pub fn describe(resource_type: i8, name: &str, option: Option<&str>) -> DescribeConfigsRequest {
    let configuration_keys = option.map(|option| vec![Text::new(option)]);
    let resource_name = Text::new(name);
    let resource = DescribeConfigsResource { resource_type, resource_name, configuration_keys };
    DescribeConfigsRequest { resources: vec![resource], ..Default::default() }
}
