//! The cluster of the table of growth: its sizes, and the work of each row.
//!
//! Node 1 leads all partitions, and so coordinates all groups and transactions. Nodes 2 and 3 have
//! a replica of each.

use std::collections::BTreeMap;

use ottla_base::types::Instant;
use ottla_client::connection::Connection;
use ottla_client::fetch_session::{FetchSession, request_without_session};
use ottla_client::group::Committer;
use ottla_client::share::{Acknowledge, ShareConsumer};
use ottla_protocol::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use ottla_protocol::messages::create_acls_request::{AclCreation, CreateAclsRequest};
use ottla_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopicConfig,
};
use ottla_protocol::messages::describe_acls_request::DescribeAclsRequest;
use ottla_protocol::messages::describe_cluster_request::DescribeClusterRequest;
use ottla_protocol::messages::describe_log_dirs_request::{
    DescribableLogDirTopic, DescribeLogDirsRequest,
};
use ottla_protocol::messages::describe_producers_request::{
    DescribeProducersRequest, TopicRequest,
};
use ottla_protocol::messages::describe_topic_partitions_request::DescribeTopicPartitionsRequest;
use ottla_protocol::messages::elect_leaders_request::ElectLeadersRequest;
use ottla_protocol::messages::list_groups_request::ListGroupsRequest;
use ottla_protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsRequest;
use ottla_protocol::messages::list_transactions_request::ListTransactionsRequest;
use ottla_protocol::messages::metadata_request::MetadataRequest;
use ottla_security::acl::{Operation, PatternType, Permission, ResourceType};

use super::super::transactions::Transactional;
use super::meter::{Cost, Meter};
use super::played::{FIRST_PLAYED, PlayedBroker};
use super::*;

const LEADER: Option<NodeId> = Some(NodeId(1));
/// The time at which the clock of a test begins.
const START_MS: i64 = 1_767_225_600_000;
const MINUTE_MS: i64 = 60_000;

/// A background task is measured for so long, and all periodic calls between nodes fit into it.
const TASK_TIME: Duration = Duration::from_secs(2);
/// All nodes have applied a change of the metadata so long after its response.
const METADATA_DELAY: Duration = Duration::from_millis(100);
/// A stop, a start and a failover are over after this time.
const EVENT_TIME: Duration = Duration::from_secs(4);

/// The intervals give each background task a time of its own, before any of them comes again.
const OPTIONS: [(&str, &str); 21] = [
    ("log.flush.offset.checkpoint.interval.ms", "14000"),
    ("replica.high.watermark.checkpoint.interval.ms", "14000"),
    ("log.retention.check.interval.ms", "16000"),
    ("log.cleaner.backoff.ms", "18000"),
    ("log.scrub.interval.ms", "20000"),
    ("offsets.retention.check.interval.ms", "22000"),
    ("transaction.remove.expired.transaction.cleanup.interval.ms", "22000"),
    ("transaction.abort.timed.out.transaction.cleanup.interval.ms", "22000"),
    ("replica.lag.time.max.ms", "48000"),
    ("log.scrub.io.max.bytes.per.second", "1000000000"),
    ("log.cleaner.min.cleanable.ratio", "0"),
    ("group.share.assignment.interval.ms", "0"),
    ("group.consumer.assignment.interval.ms", "0"),
    // Nodes at rest call each other seldom, which makes the table cheap and its figures steady.
    ("metadata.max.idle.interval.ms", "0"),
    ("controller.quorum.fetch.timeout.ms", "2000"),
    ("replica.fetch.wait.max.ms", "2000"),
    ("broker.heartbeat.interval.ms", "500"),
    ("broker.session.timeout.ms", "3000"),
    ("auto.leader.rebalance.enable", "false"),
    ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
    ("super.users", "User:ANONYMOUS"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// Topics with one partition and one record.
    Partitions,
    /// Groups with an offset. Half of them have a member.
    Groups,
    /// Consumers that have a fetch session, and wait for records of another topic.
    Connections,
    /// Transactional ids, whose producers have written to the partition that the requests use.
    Producers,
    /// Of the partition that the requests use, and of the one that is compacted.
    Segments,
    /// Registered ones that are fenced, so that no heartbeats of theirs fall into other rows.
    Brokers,
    /// Each for one of the topics that `Partitions` adds, whether that exists or not. The nodes keep
    /// and list them, but check none: the clients share the nodes' user, which is a super user.
    Acls,
    /// Of all the topics that `Partitions` adds, to a broker that never catches up.
    Moves,
}

/// The value is the second after the start in which the task first runs, by `OPTIONS`.
#[derive(Clone, Copy, Debug)]
pub enum Task {
    Checkpoint = 14,
    Retention = 16,
    Compaction = 18,
    Scrubber = 20,
    Expiry = 22,
    FollowerCheck = 24,
    None = 26,
}

impl Task {
    pub fn uses_disk(self) -> bool {
        matches!(self, Task::Checkpoint | Task::Retention | Task::Compaction | Task::Scrubber)
    }
}

pub struct Scene {
    pub meter: Meter,
    cluster: Cluster,
    started_at: Instant,
    first_disk: MemoryDisk,
    client: Client<MemoryEnv>,
    /// The topic that the requests use.
    busy: Topic,
    jobs: Topic,
    writer: Appender,
    transactional: Transactional,
    worker: ShareConsumer<MemoryEnv>,
    idle_topics: usize,
    consumers: Vec<Connection<MemoryEnv>>,
    /// Makes names and timestamps differ.
    serial: i64,
    /// The time of the last old segment of `busy`.
    searched_ms: i64,
}

fn new_topic(name: &str, options: &[(&str, &str)]) -> CreatableTopic {
    let option = |(name, value): &(&str, &str)| CreatableTopicConfig {
        name: Text::new(name),
        value: Some(Text::new(value)),
    };
    let assignment = CreatableReplicaAssignment { partition_index: 0, broker_ids: vec![1, 2, 3] };
    CreatableTopic {
        name: Text::new(name),
        num_partitions: -1,
        replication_factor: -1,
        assignments: vec![assignment],
        configs: options.iter().map(option).collect(),
    }
}

fn idle_names(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("idle-{number}"))
}

async fn create(client: &mut Client<MemoryEnv>, topics: Vec<CreatableTopic>) {
    let request = CreateTopicsRequest { topics, timeout_ms: 5000, validate_only: false };
    let created = client.call(LEADER, &request).await.unwrap();
    assert!(created.topics.iter().all(|topic| topic.error_code == 0), "{created:?}");
}

/// The sizes.
impl Scene {
    pub async fn new(sizes: &[Size], scale: usize) -> Scene {
        let mut scene = Scene::smallest().await;
        for size in sizes {
            match size {
                Size::Partitions => scene.add_partitions(10 * scale).await,
                Size::Groups => scene.add_groups(4 * scale).await,
                Size::Connections => scene.add_connections(10 * scale).await,
                Size::Producers => scene.add_producers(3 * scale).await,
                Size::Segments => scene.add_segments(3 * scale).await,
                Size::Brokers => scene.add_brokers(10 * scale).await,
                Size::Acls => scene.add_acls(10 * scale).await,
                Size::Moves => scene.add_moves().await,
            }
        }

        // The partitions that the sizes have used are packed by then.
        scene.sleep_until(Duration::from_secs(8)).await;
        scene
    }

    async fn smallest() -> Scene {
        let mut cluster = Cluster::new(OPTIONS.to_vec());
        let disks = vec![empty_disk(), empty_disk(), empty_disk()];
        cluster.start_with_metrics(disks[0].clone());
        (2..=3).for_each(|id| cluster.start_node(id, disks[id - 1].clone()));
        cluster.wait_until_ready().await;
        let started_at = now();

        let mut client = cluster.client();
        client.topics().await.unwrap();
        let internal = ["__consumer_offsets", "__transaction_state", "__share_group_state"];
        let plain = internal.into_iter().chain(["jobs", "quiet"]);
        let mut topics: Vec<_> = plain.map(|name| new_topic(name, &[])).collect();
        topics.push(new_topic("busy", &[("segment.ms", "300000")]));
        topics.push(new_topic("table", &[("segment.ms", "300000"), ("cleanup.policy", "compact")]));
        topics.push(new_topic("brief", &[("retention.ms", "1")]));
        create(&mut client, topics).await;

        let mut scene = Scene {
            first_disk: disks[0].clone(),
            meter: Meter::new(disks),
            started_at,
            busy: client.topic("busy").await.unwrap(),
            jobs: client.topic("jobs").await.unwrap(),
            writer: Appender::new(&cluster).await,
            transactional: Transactional::begin(&cluster, "measured").await,
            worker: ShareConsumer::new(cluster.client(), "workers", &["jobs".to_owned()]),
            client,
            cluster,
            idle_topics: 0,
            consumers: Vec::new(),
            serial: 0,
            searched_ms: 0,
        };
        scene.append("brief").await;
        scene.add_segments(3).await;
        // A share group begins at the end of the log, which its first fetch fixes.
        scene.worker.poll(SECOND, 1).await.unwrap();
        scene
    }

    async fn add_partitions(&mut self, count: usize) {
        let names = Vec::from_iter(idle_names(count));
        create(&mut self.client, names.iter().map(|name| new_topic(name, &[])).collect()).await;
        for name in &names {
            self.append(name).await;
        }
        self.idle_topics = count;
    }

    async fn add_groups(&mut self, pairs: usize) {
        for number in 0..pairs {
            self.commit_as(&format!("empty-{number}"), &Committer::administrator()).await;

            let group = format!("live-{number}");
            let member = group_metrics::heartbeat(&mut self.client, &group, "busy", 0).await;
            self.commit_as(&group, &member).await;
        }
    }

    async fn add_connections(&mut self, count: usize) {
        let quiet = [FetchTarget::new(&self.client.topic("quiet").await.unwrap(), 0, Offset(0))];
        let options = FetchOptions { wait_ms_max: 60_000, ..FetchOptions::default() };
        for _ in 0..count {
            self.open_fetch_session().await;

            let mut connection = self.client.take_connection(LEADER).await.unwrap();
            let request = request_without_session(&quiet, &options);
            let _waiting = connection.send(&request).await.unwrap();
            self.consumers.push(connection);
        }
    }

    async fn add_producers(&mut self, count: usize) {
        for number in 0..count {
            let mut producer = Transactional::begin(&self.cluster, &format!("id-{number}")).await;
            producer.produce(&self.busy, "value").await;
            producer.end(number % 2 == 0).await;
        }
    }

    async fn add_segments(&mut self, count: usize) {
        for _ in 0..count {
            self.append("busy").await;
            self.searched_ms = self.timestamp_ms();
            self.append("table").await;
        }
    }

    async fn add_brokers(&mut self, count: usize) {
        for id in (FIRST_PLAYED + 1..).take(count) {
            PlayedBroker::register(&self.cluster, id, 0).await;
        }
    }

    async fn add_acls(&mut self, count: usize) {
        let creations = idle_names(count).map(|name| AclCreation {
            resource_type: ResourceType::Topic.code(),
            resource_name: Text::new(&name),
            resource_pattern_type: PatternType::Literal.code(),
            principal: "User:*".into(),
            host: "*".into(),
            operation: Operation::All.code(),
            permission_type: Permission::Allow.code(),
        });

        let request = CreateAclsRequest { creations: creations.collect() };
        let created = self.client.call(LEADER, &request).await.unwrap();
        assert!(created.results.iter().all(|acl| acl.error_code == 0), "{created:?}");
    }

    async fn add_moves(&mut self) {
        PlayedBroker::register(&self.cluster, FIRST_PLAYED, 0).await;
        self.reassign(idle_names(self.idle_topics), &[1, 2, 3, FIRST_PLAYED]).await;
        assert_eq!(self.count_moves().await, self.idle_topics);
    }

    async fn reassign(&self, names: impl Iterator<Item = String>, replicas: &[i32]) {
        let partition =
            ReassignablePartition { partition_index: 0, replicas: Some(replicas.to_vec()) };
        let topics = names.map(|name| ReassignableTopic {
            name: Text::new(&name),
            partitions: vec![partition.clone()],
        });

        let request =
            AlterPartitionReassignmentsRequest { topics: topics.collect(), ..Default::default() };
        let altered = self.cluster.client().call(None, &request).await.unwrap();
        let mut results = altered.responses.iter().flat_map(|topic| &topic.partitions);
        assert!(results.all(|partition| partition.error_code == 0), "{altered:?}");
    }

    async fn count_moves(&mut self) -> usize {
        let request = ListPartitionReassignmentsRequest::default();
        self.client.call(LEADER, &request).await.unwrap().topics.len()
    }

    /// The record is ten minutes younger than the last one, so in `busy` and `table` it begins a
    /// segment. Records and markers of the present all share one segment.
    async fn append(&mut self, topic: &str) {
        self.serial += 1;
        let topic = self.client.topic(topic).await.unwrap();
        let record = NewRecord {
            timestamp_ms: self.timestamp_ms(),
            key: Some("key".into()),
            value: Some("value".into()),
            headers: vec![],
        };

        let mut requests = [vec![self.writer.producer.build_batch(&topic, 0, vec![record])]];
        self.writer.producer.deliver(&mut requests).await;
        assert!(matches!(requests[0][0].outcome(), Some(Outcome::Acknowledged { .. })));
    }

    fn timestamp_ms(&self) -> i64 {
        START_MS - (500 - self.serial) * 10 * MINUTE_MS
    }

    async fn commit_as(&mut self, group: &str, committer: &Committer) {
        let offsets = [(self.busy.clone(), BTreeMap::from([(0, Offset(0))]))];
        self.client.commit_offsets(group, committer, &offsets).await.unwrap();
    }

    async fn sleep_until(&self, after_start: Duration) {
        let elapsed = now().since(self.started_at);
        assert!(elapsed < after_start + SECOND / 10, "the earlier steps took until {elapsed:?}");
        sleep(after_start.saturating_sub(elapsed)).await;
    }
}

/// The requests.
impl Scene {
    pub async fn connect(&mut self) {
        self.client.duplicate().take_connection(LEADER).await.unwrap();
    }

    pub async fn produce(&mut self) {
        self.writer.write(&self.busy, 1).await;
    }

    pub async fn fetch(&mut self) {
        self.fetch_first_batch(None).await;
    }

    pub async fn open_fetch_session(&mut self) {
        let mut session = FetchSession::default();
        self.fetch_first_batch(Some(&mut session)).await;
        assert!(session.is_established());
    }

    async fn fetch_first_batch(&mut self, session: Option<&mut FetchSession>) {
        let first = [FetchTarget::new(&self.busy, 0, Offset(0))];
        let options = FetchOptions { bytes_max: 1, ..FetchOptions::default() };
        let fetched = self.client.fetch_partitions(LEADER, &first, &options, session).await;
        assert!(!fetched.unwrap().remove(0).fetched.unwrap().records.is_empty());
    }

    pub async fn search_by_time(&mut self) {
        let found = self.client.list_offset(&self.busy, 0, self.searched_ms).await;
        assert!(found.unwrap().is_some());
    }

    pub async fn run_transaction(&mut self) {
        self.transactional.node = LEADER;
        self.transactional.produce(&self.busy, "value").await;
        self.transactional.end(true).await;
        // The markers are written after the response.
        sleep(SECOND / 50).await;
    }

    pub async fn pass_through_queue(&mut self) {
        self.writer.write(&self.jobs, 1).await;
        let records = self.worker.poll(PATIENCE, 1).await.unwrap();
        self.worker.acknowledge(&records[0], Acknowledge::Accept);
        self.worker.commit().await.unwrap();
    }

    pub async fn commit(&mut self) {
        self.commit_as("measured", &Committer::administrator()).await;
    }

    pub async fn fetch_offsets(&mut self) {
        assert_eq!(self.client.committed_offsets("measured", None).await.unwrap().len(), 1);
    }

    pub async fn join_and_leave(&mut self) {
        for epoch in [0, -1] {
            group_metrics::heartbeat(&mut self.client, "measured", "busy", epoch).await;
        }
    }

    pub async fn describe_topic(&mut self) {
        self.client.topic("busy").await.unwrap();
    }

    pub async fn describe_first_partition(&mut self) {
        let request =
            DescribeTopicPartitionsRequest { response_partition_limit: 1, ..Default::default() };
        assert!(self.client.call(LEADER, &request).await.unwrap().next_cursor.is_some());
    }

    pub async fn describe_log(&mut self) {
        let topic = DescribableLogDirTopic { topic: "busy".into(), partitions: vec![0] };
        let request = DescribeLogDirsRequest { topics: Some(vec![topic]) };
        assert_eq!(self.client.call(LEADER, &request).await.unwrap().results[0].topics.len(), 1);
    }

    pub async fn describe_all_logs(&mut self) {
        self.client.call(LEADER, &DescribeLogDirsRequest { topics: None }).await.unwrap();
    }

    pub async fn describe_options(&mut self) {
        self.client.topic_configs("busy").await.unwrap();
    }

    pub async fn alter_option(&mut self) {
        self.serial += 1;
        let value = Some((1_000_000 + self.serial).to_string());
        let change = BTreeMap::from([("max.message.bytes".to_owned(), value)]);
        self.client.alter_topic("jobs", &change).await.unwrap();
        sleep(METADATA_DELAY).await;
    }

    pub async fn list_topics(&mut self) {
        self.client.topics().await.unwrap();
    }

    pub async fn list_topics_for_each_topic(&mut self) {
        for _ in 0..self.idle_topics / 5 {
            self.list_topics().await;
        }
    }

    pub async fn list_groups(&mut self) {
        let listed = self.client.call(LEADER, &ListGroupsRequest::default()).await;
        assert!(!listed.unwrap().groups.is_empty());
    }

    pub async fn list_transactions(&mut self) {
        let listed = self.client.call(LEADER, &ListTransactionsRequest::default()).await;
        assert!(!listed.unwrap().transaction_states.is_empty());
    }

    pub async fn list_brokers(&mut self) {
        let request = DescribeClusterRequest { include_fenced_brokers: true, ..Default::default() };
        assert!(self.client.call(LEADER, &request).await.unwrap().brokers.len() >= 3);
    }

    pub async fn list_acls(&mut self) {
        let request = DescribeAclsRequest {
            resource_type_filter: ResourceType::Topic.code(),
            resource_name_filter: None,
            pattern_type_filter: PatternType::Literal.code(),
            principal_filter: None,
            host_filter: None,
            operation: Operation::Any.code(),
            permission_type: Permission::Any.code(),
        };
        assert_eq!(self.client.call(LEADER, &request).await.unwrap().error_code, 0);
    }

    pub async fn list_moves(&mut self) {
        self.count_moves().await;
    }

    pub async fn describe_producers(&mut self) {
        let topics = vec![TopicRequest { name: "busy".into(), partition_indexes: vec![0] }];
        let described = self.client.call(LEADER, &DescribeProducersRequest { topics }).await;
        assert!(!described.unwrap().topics[0].partitions[0].active_producers.is_empty());
    }

    pub async fn scrape(&mut self) {
        self.cluster.scrape().await;
    }

    pub async fn create_and_delete_topic(&mut self) {
        create(&mut self.client, vec![new_topic("passing", &[])]).await;
        self.client.delete_topic("passing").await.unwrap();
        sleep(METADATA_DELAY).await;
    }
}

/// The background tasks and the events.
impl Scene {
    pub async fn measure_task(&mut self, task: Task) -> Cost {
        self.sleep_until(SECOND * task as u32 - SECOND / 2).await;
        self.meter.take();
        self.sleep_until(SECOND * task as u32 - SECOND / 2 + TASK_TIME).await;
        self.meter.take()
    }

    /// If node 1 runs, it gets its partitions back, and a write that no checkpoint has.
    pub async fn wait_for_preferred_leaders(&mut self) {
        let mut client = self.cluster.client();
        let everything = MetadataRequest { topics: None, ..MetadataRequest::default() };
        let described = client.call(None, &everything).await.unwrap();

        let is_running = self.cluster.nodes[0].is_some();
        for partition in described.topics.iter().flat_map(|topic| &topic.partitions) {
            assert_eq!(partition.isr_nodes.contains(&1), is_running, "the last event is over");
        }

        if is_running {
            let elect = ElectLeadersRequest {
                topic_partitions: None,
                timeout_ms: 5000,
                ..ElectLeadersRequest::default()
            };
            client.call(None, &elect).await.unwrap();
            self.produce().await;
            sleep(SECOND).await;
            assert_eq!(self.cluster.leader(&self.busy).await, 1);
        }
    }

    pub async fn stop(&mut self) {
        tokio::join!(self.cluster.stop(1), sleep(EVENT_TIME));
    }

    pub async fn kill(&mut self) {
        self.cluster.kill(1);
        sleep(EVENT_TIME).await;
    }

    pub async fn start(&mut self) {
        self.cluster.start_node(1, self.first_disk.clone());
        tokio::join!(self.cluster.wait_until_ready(), sleep(EVENT_TIME));
    }

    /// Node 1 runs on, without a controller and without its followers.
    pub async fn lose_quorum(&mut self) {
        let disks = [2, 3].map(|id| (id, self.cluster.kill(id)));
        sleep(EVENT_TIME).await;

        disks.into_iter().for_each(|(id, disk)| self.cluster.start_node(id, disk));
        tokio::join!(self.cluster.wait_until_ready(), sleep(EVENT_TIME));
    }

    pub async fn restart_in_turn(&mut self) {
        for id in 1..=3 {
            let disk = self.cluster.stop(id).await;
            self.cluster.start_node(id, disk);
            tokio::join!(self.cluster.wait_until_ready(), sleep(EVENT_TIME));
        }
    }

    /// Node 3 gives up its replicas of `busy` and of the idle topics, and then copies them again.
    pub async fn move_away_and_back(&mut self) {
        for replicas in [&[1, 2][..], &[1, 2, 3]] {
            let names = idle_names(self.idle_topics).chain(["busy".to_owned()]);
            self.reassign(names, replicas).await;
            sleep(EVENT_TIME).await;
        }

        let request = ListPartitionReassignmentsRequest::default();
        assert_eq!(self.cluster.client().call(None, &request).await.unwrap().topics, []);
    }
}
