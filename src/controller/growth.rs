//! The controller's table of growth: no decision costs the product of two sizes.
//!
//! Each row is counted in a small cluster, and in one with ten times the brokers, topics,
//! partitions, ACLs, moves and items of a request. Linear work then takes ten times the steps, and
//! a product a hundred times. A step is a visited entry of the image or a comparison of names.

use ottla_base::limits::steps;
use ottla_base::limits::work_count::WorkCount;
use ottla_metadata::image::ConfigResource;
use ottla_protocol::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use ottla_protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use ottla_protocol::messages::create_acls_request::{AclCreation, CreateAclsRequest};
use ottla_protocol::messages::create_partitions_request::{
    CreatePartitionsRequest, CreatePartitionsTopic,
};
use ottla_protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use ottla_protocol::messages::delete_acls_request::{DeleteAclsFilter, DeleteAclsRequest};
use ottla_protocol::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use ottla_protocol::messages::elect_leaders_request::ElectLeadersRequest;
use ottla_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use ottla_protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsRequest;
use ottla_protocol::wire::Text;
use ottla_security::acl::{Operation, PatternType, Permission, ResourceType};

use crate::testing::TestController;

/// The sizes of the small cluster. It has one ACL for each topic, and a request names all topics.
const BROKERS: i32 = 4;
const TOPICS: usize = 10;
const PARTITIONS_PER_TOPIC: i32 = 4;

/// Lookups in larger maps take somewhat more comparisons.
const LINEAR_FACTOR: u64 = 20;

type Work = fn(&mut Scene);

const TABLE: &[(&str, Work)] = &[
    ("new topics", |scene| scene.create_topics("new")),
    ("deleted topics", Scene::delete_topics),
    ("more partitions", Scene::add_partitions),
    ("min.insync.replicas of topics", |scene| scene.set_for_topics("min.insync.replicas")),
    ("flush.messages of topics", |scene| scene.set_for_topics("flush.messages")),
    ("new ACLs", |scene| scene.create_acls(Operation::Write)),
    ("deleted ACLs", Scene::delete_acls),
    ("an election of all leaders", Scene::elect_all),
    ("a failover", Scene::fail_over),
    ("an outage", Scene::restart_all_at_once),
    ("a rolling restart", Scene::restart_one_by_one),
    ("a reassignment of all partitions", Scene::move_all),
    ("a failover during that reassignment", |scene| {
        scene.move_all();
        scene.fail_over();
    }),
    (NOT_LINEAR, |scene| scene.brokers().for_each(|_| _ = scene.count_moves())),
];

/// This row shows that the table can fail.
const NOT_LINEAR: &str = "a list of all moves for each broker";

#[derive(Clone)]
struct Scene {
    controller: TestController,
    scale: usize,
}

impl Scene {
    fn new(scale: usize) -> Scene {
        let controller = TestController::with_brokers(BROKERS * scale as i32);
        let mut scene = Scene { controller, scale };
        scene.create_topics("old");
        scene.create_acls(Operation::Read);
        scene
    }

    fn brokers(&self) -> std::ops::RangeInclusive<i32> {
        1..=BROKERS * self.scale as i32
    }

    /// One item for each topic whose name begins with `prefix`.
    fn items<T>(&self, prefix: &str, item: impl Fn(Text) -> T) -> Vec<T> {
        (0..TOPICS * self.scale).map(|number| item(format!("{prefix}.{number}").into())).collect()
    }

    fn create_topics(&mut self, prefix: &str) {
        let topics = self.items(prefix, |name| CreatableTopic {
            name,
            num_partitions: PARTITIONS_PER_TOPIC,
            replication_factor: 3,
            ..CreatableTopic::default()
        });
        let response =
            self.controller.handle(&CreateTopicsRequest { topics, ..Default::default() });
        assert!(response.topics.iter().all(|topic| topic.error_code == 0));
    }

    fn delete_topics(&mut self) {
        let topics =
            self.items("old", |name| DeleteTopicState { name: Some(name), ..Default::default() });
        self.controller.handle(&DeleteTopicsRequest { topics, ..Default::default() });
        assert!(self.controller.image.topics.is_empty());
    }

    fn add_partitions(&mut self) {
        let count = 2 * PARTITIONS_PER_TOPIC;
        let topics =
            self.items("old", |name| CreatePartitionsTopic { name, count, assignments: None });
        let response =
            self.controller.handle(&CreatePartitionsRequest { topics, ..Default::default() });
        assert!(response.results.iter().all(|topic| topic.error_code == 0));
    }

    fn set_for_topics(&mut self, option: &'static str) {
        let change =
            AlterableConfig { name: option.into(), config_operation: 0, value: Some("2".into()) };
        let resources = self.items("old", |resource_name| AlterConfigsResource {
            resource_type: ConfigResource::TOPIC,
            resource_name,
            configs: vec![change.clone()],
        });
        let request = IncrementalAlterConfigsRequest { resources, validate_only: false };
        assert!(
            self.controller.handle(&request).responses.iter().all(|topic| topic.error_code == 0)
        );
    }

    fn create_acls(&mut self, operation: Operation) {
        let creations = self.items("old", |resource_name| AclCreation {
            resource_type: ResourceType::Topic.code(),
            resource_name,
            resource_pattern_type: PatternType::Literal.code(),
            principal: "User:app".into(),
            host: "*".into(),
            operation: operation.code(),
            permission_type: Permission::Allow.code(),
        });
        let response = self.controller.handle(&CreateAclsRequest { creations });
        assert!(response.results.iter().all(|acl| acl.error_code == 0));
    }

    fn delete_acls(&mut self) {
        let filters = self.items("old", |name| DeleteAclsFilter {
            resource_type_filter: ResourceType::Topic.code(),
            resource_name_filter: Some(name),
            pattern_type_filter: PatternType::Match.code(),
            principal_filter: None,
            host_filter: None,
            operation: Operation::Any.code(),
            permission_type: Permission::Any.code(),
        });
        self.controller.handle(&DeleteAclsRequest { filters });
        assert!(self.controller.image.acls.is_empty());
    }

    fn elect_all(&mut self) {
        let request = ElectLeadersRequest { topic_partitions: None, ..Default::default() };
        assert_eq!(self.controller.handle(&request).error_code, 0);
    }

    fn fail_over(&mut self) {
        self.controller.begin_term();
        self.brokers().for_each(|id| assert!(!self.controller.beat(id).is_fenced));
    }

    fn restart_all_at_once(&mut self) {
        self.controller.begin_term();
        self.controller.pass(60);
        assert_eq!(self.controller.image.brokers_alive().count(), 0);

        self.brokers().for_each(|id| self.controller.start(id, 2));
        self.assert_all_have_leaders();
    }

    fn restart_one_by_one(&mut self) {
        for id in self.brokers() {
            let may_stop = (0..3).any(|_| {
                let others = Vec::from_iter(self.brokers().filter(|&other| other != id));
                self.controller.beat_all(&others);

                let heartbeat = self.controller.heartbeat_of(id);
                let stop = BrokerHeartbeatRequest { want_shut_down: true, ..heartbeat };
                self.controller.handle(&stop).should_shut_down
            });
            assert!(may_stop, "broker {id}");
            self.controller.start(id, 2);
        }
        self.assert_all_have_leaders();
    }

    fn assert_all_have_leaders(&self) {
        let mut partitions =
            self.controller.image.topics.values().flat_map(|topic| topic.partitions.values());
        assert!(partitions.all(|partition| partition.leader.is_some()));
    }

    /// Each partition gets one more replica, which never catches up.
    fn move_all(&mut self) {
        let topics = self.items("old", |name| {
            let partitions = (0..PARTITIONS_PER_TOPIC).map(|partition_index| {
                let known = self.controller.partition(&name, partition_index).replicas;
                let mut replicas = Vec::from_iter(known.iter().map(|replica| replica.0));
                replicas.extend(self.brokers().find(|id| !replicas.contains(id)));
                ReassignablePartition { partition_index, replicas: Some(replicas) }
            });
            ReassignableTopic { partitions: partitions.collect(), name }
        });
        self.controller
            .handle(&AlterPartitionReassignmentsRequest { topics, ..Default::default() });
        assert_eq!(self.count_moves() as u64, self.controller.image.partition_count);
    }

    fn count_moves(&mut self) -> usize {
        let request = ListPartitionReassignmentsRequest { topics: None, ..Default::default() };
        self.controller.handle(&request).topics.iter().map(|topic| topic.partitions.len()).sum()
    }

    fn cost_of(&self, work: Work) -> u64 {
        let mut scene = self.clone();

        WorkCount::ScannedPartitions.take();
        let steps = steps::measure(|| work(&mut scene));
        steps + WorkCount::ScannedPartitions.take() as u64
    }
}

#[test]
fn only_the_row_that_is_a_product_of_two_sizes_grows_like_one() {
    let small = Scene::new(1);
    let large = Scene::new(10);

    let costs = TABLE.iter().map(|&(name, work)| (name, small.cost_of(work), large.cost_of(work)));
    let costs = Vec::from_iter(costs);

    let too_fast = costs.iter().filter(|(_, once, tenfold)| *tenfold > LINEAR_FACTOR * once);
    assert_eq!(Vec::from_iter(too_fast.map(|(name, ..)| *name)), [NOT_LINEAR], "{costs:?}");
}
