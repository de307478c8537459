//! The inspector: asks for everything that a broker can describe, when all is over and nothing
//! changes any more, and compares every field with what is known or what another question gives.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{DirectoryId, NodeId, TopicId};
use ottla_broker::api::table::APIS;
use ottla_client::{CallError, Client, ClientOptions};
use ottla_metadata::image::ConfigResource;
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_cluster_request::DescribeClusterRequest;
use ottla_protocol::messages::describe_log_dirs_request::{
    DescribableLogDirTopic, DescribeLogDirsRequest,
};
use ottla_protocol::messages::describe_quorum_request::{
    DescribeQuorumRequest, PartitionData, TopicData,
};
use ottla_protocol::messages::describe_quorum_response::ReplicaState;
use ottla_protocol::messages::describe_topic_partitions_request::{
    Cursor, DescribeTopicPartitionsRequest, TopicRequest,
};
use ottla_protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use ottla_protocol::messages::list_config_resources_request::ListConfigResourcesRequest;
use ottla_protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use ottla_protocol::messages::metadata_response::{MetadataResponse, MetadataResponseTopic};
use ottla_protocol::wire::Text;
use ottla_sim_invariants::Invariant::DescriptionsMatchCluster;
use ottla_sim_plan::{CONTROLLER_PORT, DATA_DIR, SECOND_DIR, library, queue};
use ottla_sim_world::net::address_of;
use ottla_sim_world::prng::{Prng, Subsystem};

use super::{BROKER_PORT, Workload};

mod changes;
mod consumer_group;
pub(super) mod group;
mod leaders;
mod moves;
mod transaction;

const METADATA_TOPIC: &str = "__cluster_metadata";

/// In a data directory.
const QUORUM_STATE: &str = "__cluster_metadata-0/quorum-state";
const META_PROPERTIES: &str = "meta.properties";

/// Everything that may be done to a topic, and to the cluster, a bit for each (KIP-430).
pub(super) const TOPIC_OPERATIONS: i32 = 0b1101_1111_1000;
pub(super) const CLUSTER_OPERATIONS: i32 = 0b1_1111_1010_0000;
pub(super) const NOT_ASKED: i32 = i32::MIN;

/// A mismatch counts when it is still there after so many attempts with this pause. In a cluster replicas
/// have a minute to be in sync again.
const MISMATCHES_MAX: u32 = 3;
const MISMATCHES_MAX_CLUSTER: u32 = 90;
const MISMATCH_WAIT: Duration = Duration::from_millis(700);

/// Older versions of these have other fields. Each inspector draws one, as if it were an older client.
const DRAWN_VERSIONS: [ApiKey; 8] = [
    ApiKey::DeleteTopics,
    ApiKey::FindCoordinator,
    ApiKey::OffsetCommit,
    ApiKey::OffsetFetch,
    ApiKey::LeaveGroup,
    ApiKey::AddPartitionsToTxn,
    ApiKey::TxnOffsetCommit,
    ApiKey::UpdateFeatures,
];

/// Of resources with a configuration.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const BROKER_LOGGER: i8 = 8;

pub async fn run<E: Env>(env: &E, workload: &Workload, name: &str) {
    let mut prng = Prng::stream(workload.plan.seed, Subsystem::Workload, u64::MAX, 0);
    let versions = draw_versions(&mut prng);
    let options = ClientOptions { versions_max: versions.clone(), ..ClientOptions::default() };
    let client = workload.client_with(env, name, options);
    let mut inspector = Inspector { workload, name, client, versions, address: None, prng };
    let is_cluster = workload.plan.nodes.len() > 1;
    let mismatches_max = if is_cluster { MISMATCHES_MAX_CLUSTER } else { MISMATCHES_MAX };
    let mut wrong = 0;
    while let Err(error) = inspector.inspect(env).await {
        match error {
            InspectError::Call(error) => workload.back_off(env, name, &error).await,
            // Retention may have removed a file that the log still counts.
            InspectError::Mismatch(evidence) if wrong < mismatches_max => {
                workload.note(name, format!("looks again: {evidence}"));
                wrong += 1;
                env.clock().sleep(MISMATCH_WAIT).await;
            }
            InspectError::Mismatch(evidence) => {
                return workload.broken(DescriptionsMatchCluster, evidence);
            }
        }
    }
}

fn draw_versions(prng: &mut Prng) -> BTreeMap<ApiKey, i16> {
    let drawn = APIS.iter().filter(|api| DRAWN_VERSIONS.contains(&api.key)).map(|api| {
        // In version 0 only groups have a coordinator.
        let is_for_groups = api.key == ApiKey::FindCoordinator;
        let oldest = if is_for_groups { 1 } else { *api.versions.start() };
        let newest = *api.versions.end();
        let version = match prng.happens(0.5) {
            true => newest,
            false => prng.between(oldest as u64..newest as u64 + 1) as i16,
        };
        (api.key, version)
    });
    drawn.cold_collect()
}

enum InspectError {
    Call(CallError),
    Mismatch(String),
}

impl From<CallError> for InspectError {
    fn from(error: CallError) -> InspectError {
        InspectError::Call(error)
    }
}

fn id_of(node: usize) -> i32 {
    node as i32 + 1
}

/// The topic that keeps groups.
fn is_internal(name: Option<&Text>) -> bool {
    name.is_some_and(|name| name.starts_with("__"))
}

/// `Err` when `got` is not `wanted`.
fn expect_equal<T: PartialEq + Debug>(what: &str, got: T, wanted: T) -> Result<(), InspectError> {
    match got == wanted {
        true => Ok(()),
        false => Err(InspectError::Mismatch(format!("{what}: {got:?} instead of {wanted:?}"))),
    }
}

/// The coordinator may still be loading, or have moved.
fn check_coordinator(code: i16) -> Result<(), InspectError> {
    let code = ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError);
    let is_moving = [
        ErrorCode::NotCoordinator,
        ErrorCode::CoordinatorNotAvailable,
        ErrorCode::CoordinatorLoadInProgress,
    ];
    match is_moving.contains(&code) {
        true => Err(CallError::ErrorResponse { code }.into()),
        false => Ok(()),
    }
}

struct Inspector<'a, E: Env> {
    workload: &'a Workload,
    name: &'a str,
    client: Client<E>,
    versions: BTreeMap<ApiKey, i16>,
    /// Where brokers see this client.
    address: Option<Text>,
    prng: Prng,
}

impl<E: Env> Inspector<'_, E> {
    async fn inspect(&mut self, env: &E) -> Result<(), InspectError> {
        // So the addresses of the brokers are known.
        self.client.topics().await?;
        let all = self.metadata(None).await?;
        self.topics_by_name_and_id(&all.topics).await?;
        self.topic_partitions(&all.topics).await?;
        self.cluster(&all).await?;
        self.log_dirs(&all.topics).await?;
        self.quorum().await?;
        self.no_quorum(&all.topics).await?;
        self.config_resources(&all.topics).await?;
        let keeps_voters = self.versions(&all).await?;
        self.refused_changes(keeps_voters).await?;
        self.wrong_leaders(env, &all.topics).await?;
        self.no_moves(&all.topics).await?;
        self.own_group(&all.topics).await?;
        self.own_consumer_group(env, &all.topics).await?;
        if self.workload.plan.transactors.is_empty() {
            return Ok(());
        }
        self.own_transaction(env, &all.topics).await
    }

    /// Of the APIs whose versions are drawn.
    fn version(&self, api: ApiKey) -> i16 {
        self.versions[&api]
    }

    /// Every broker sees the client at the same address.
    fn check_address(&mut self, seen: &Text) -> Result<(), InspectError> {
        let known = self.address.get_or_insert_with(|| seen.clone()).clone();
        expect_equal("address of this client", (seen, seen.starts_with('/')), (&known, true))
    }

    /// The coordinator of a group or a transaction.
    async fn coordinator(&mut self, key: &Text, key_type: i8) -> Result<NodeId, InspectError> {
        const SEVERAL_SINCE: i16 = 4;
        let is_older = self.version(ApiKey::FindCoordinator) < SEVERAL_SINCE;
        let mut request = FindCoordinatorRequest { key_type, ..Default::default() };
        match is_older {
            true => request.key = key.clone(),
            false => request.coordinator_keys = vec![key.clone()],
        }
        let answer = self.client.call(None, &request).await?;
        let (code, id, host, port) = match (is_older, &answer.coordinators[..]) {
            (true, _) => (answer.error_code, answer.node_id, &answer.host, answer.port),
            (false, [found]) => {
                expect_equal("key of a coordinator", &found.key, key)?;
                (found.error_code, found.node_id, &found.host, found.port)
            }
            _ => return Err(CallError::IncompleteResponse.into()),
        };
        check_coordinator(code)?;
        expect_equal("error of FindCoordinator", code, 0)?;
        expect_equal("coordinator", self.brokers().contains(&id), true)?;
        let address = address_of(id as usize - 1).to_string();
        let known = (&*address, i32::from(BROKER_PORT));
        expect_equal("address of a coordinator", (&**host, port), known)?;
        Ok(NodeId(id))
    }

    /// The ids of all brokers.
    fn brokers(&self) -> Vec<i32> {
        self.workload.plan.brokers().map(id_of).collect()
    }

    /// All replicas are there, one of them leads, and all are in sync.
    fn check_replicas(
        &self,
        leader: i32,
        replicas: &[i32],
        isr: &[i32],
    ) -> Result<(), InspectError> {
        let sorted = |ids: &[i32]| ids.iter().copied().cold_collect::<BTreeSet<i32>>();
        expect_equal("leader", replicas.contains(&leader), true)?;
        expect_equal("replicas", sorted(&self.brokers()).is_superset(&sorted(replicas)), true)?;
        expect_equal("in-sync replicas", sorted(isr), sorted(replicas))
    }

    fn random_bool(&mut self) -> bool {
        self.prng.happens(0.5)
    }

    async fn metadata(
        &mut self,
        topics: Option<Vec<MetadataRequestTopic>>,
    ) -> Result<MetadataResponse, InspectError> {
        let request = MetadataRequest {
            topics,
            allow_auto_topic_creation: self.random_bool(),
            include_topic_authorized_operations: self.random_bool(),
            ..MetadataRequest::default()
        };
        let answer = self.client.call(None, &request).await?;
        expect_equal("error of Metadata", answer.error_code, 0)?;
        let is_broker = self.brokers().contains(&answer.controller_id);
        expect_equal("controller of Metadata", is_broker, true)?;
        let brokers = answer.brokers.iter();
        let brokers = brokers.map(|broker| {
            (broker.node_id, broker.host.to_string(), broker.port, broker.rack.as_deref())
        });
        let ours = self.workload.plan.brokers().map(|node| {
            let rack = self.workload.plan.nodes[node].rack.as_deref();
            (id_of(node), address_of(node).to_string(), i32::from(BROKER_PORT), rack)
        });
        let known = ours.collect::<Vec<_>>();
        expect_equal("brokers of Metadata", brokers.collect::<Vec<_>>(), known)?;
        let operations = match request.include_topic_authorized_operations {
            true => TOPIC_OPERATIONS,
            false => NOT_ASKED,
        };
        for topic in &answer.topics {
            expect_equal("error of a topic", topic.error_code, 0)?;
            expect_equal("internal", topic.is_internal, is_internal(topic.name.as_ref()))?;
            expect_equal("operations on a topic", topic.topic_authorized_operations, operations)?;
            for (at, partition) in (0..).zip(&topic.partitions) {
                expect_equal("error of a partition", partition.error_code, 0)?;
                expect_equal("index of a partition", partition.partition_index, at)?;
                let (replicas, isr) = (&partition.replica_nodes, &partition.isr_nodes);
                self.check_replicas(partition.leader_id, replicas, isr)?;
                expect_equal("offline replicas", &partition.offline_replicas[..], &[])?;
            }
        }
        Ok(answer)
    }

    async fn topics_by_name_and_id(
        &mut self,
        topics: &[MetadataResponseTopic],
    ) -> Result<(), InspectError> {
        for known in topics {
            let by_id = self.random_bool();
            let asked = MetadataRequestTopic {
                name: known.name.clone().filter(|_| !by_id),
                topic_id: if by_id { known.topic_id } else { TopicId::ZERO },
            };
            let answer = self.metadata(Some(vec![asked])).await?;
            let plain = |topic: &MetadataResponseTopic| MetadataResponseTopic {
                topic_authorized_operations: NOT_ASKED,
                ..topic.clone()
            };
            let got: Vec<_> = answer.topics.iter().map(plain).collect();
            expect_equal("a topic by itself", got, vec![plain(known)])?;
        }
        Ok(())
    }

    /// Page after page.
    async fn topic_partitions(
        &mut self,
        topics: &[MetadataResponseTopic],
    ) -> Result<(), InspectError> {
        let names = topics.iter().flat_map(|topic| topic.name.clone());
        let names: Vec<TopicRequest> = names.map(|name| TopicRequest { name }).collect();
        let (mut cursor, mut got) = (None, BTreeMap::new());
        loop {
            let request = DescribeTopicPartitionsRequest {
                topics: if self.random_bool() { names.clone() } else { vec![] },
                response_partition_limit: self.prng.between(1..5) as i32,
                cursor,
            };
            let answer = self.client.call(None, &request).await?;
            for topic in &answer.topics {
                expect_equal("error of a described topic", topic.error_code, 0)?;
                expect_equal("internal", topic.is_internal, is_internal(topic.name.as_ref()))?;
                expect_equal("operations", topic.topic_authorized_operations, TOPIC_OPERATIONS)?;
                for partition in &topic.partitions {
                    expect_equal("error of a described partition", partition.error_code, 0)?;
                    let (replicas, isr) = (&partition.replica_nodes, &partition.isr_nodes);
                    self.check_replicas(partition.leader_id, replicas, isr)?;
                    expect_equal(
                        "eligible",
                        partition.eligible_leader_replicas.as_deref(),
                        Some(&[]),
                    )?;
                    expect_equal(
                        "last known eligible",
                        partition.last_known_elr.as_deref(),
                        Some(&[]),
                    )?;
                    expect_equal("offline replicas", &partition.offline_replicas[..], &[])?;
                    let key = (topic.name.clone(), topic.topic_id, partition.partition_index);
                    let twice = got.insert(key, partition.leader_epoch);
                    expect_equal("a partition on two pages", twice, None)?;
                }
            }
            let Some(next) = answer.next_cursor else { break };
            cursor =
                Some(Cursor { topic_name: next.topic_name, partition_index: next.partition_index });
        }
        let known = topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|partition| {
                let key = (topic.name.clone(), topic.topic_id, partition.partition_index);
                (key, partition.leader_epoch)
            })
        });
        expect_equal("partitions, page after page", got, known.cold_collect())
    }

    async fn cluster(&mut self, metadata: &MetadataResponse) -> Result<(), InspectError> {
        let request = DescribeClusterRequest {
            include_cluster_authorized_operations: self.random_bool(),
            include_fenced_brokers: self.random_bool(),
            ..DescribeClusterRequest::default()
        };
        let answer = self.client.call(None, &request).await?;
        expect_equal(
            "error of DescribeCluster",
            (answer.error_code, &answer.error_message),
            (0, &None),
        )?;
        expect_equal("endpoint type", answer.endpoint_type, request.endpoint_type)?;
        expect_equal("cluster id", Some(&answer.cluster_id), metadata.cluster_id.as_ref())?;
        let is_broker = self.brokers().contains(&answer.controller_id);
        expect_equal("controller of DescribeCluster", is_broker, true)?;
        let operations = match request.include_cluster_authorized_operations {
            true => CLUSTER_OPERATIONS,
            false => NOT_ASKED,
        };
        expect_equal(
            "operations on the cluster",
            answer.cluster_authorized_operations,
            operations,
        )?;
        let brokers = answer.brokers.iter().map(|broker| {
            let place = (broker.broker_id, broker.host.to_string(), broker.port);
            (place, broker.rack.as_deref(), broker.is_fenced)
        });
        let ours = self.workload.plan.brokers().map(|node| {
            let place = (id_of(node), address_of(node).to_string(), i32::from(BROKER_PORT));
            (place, self.workload.plan.nodes[node].rack.as_deref(), false)
        });
        let known = ours.collect::<Vec<_>>();
        expect_equal("brokers of DescribeCluster", brokers.collect::<Vec<_>>(), known)
    }

    async fn log_dirs(&mut self, topics: &[MetadataResponseTopic]) -> Result<(), InspectError> {
        for node in self.workload.plan.brokers() {
            self.log_dirs_of(node, topics).await?;
        }
        Ok(())
    }

    async fn log_dirs_of(
        &mut self,
        node: usize,
        topics: &[MetadataResponseTopic],
    ) -> Result<(), InspectError> {
        let asked = topics.iter().map(|topic| DescribableLogDirTopic {
            topic: topic.name.clone().unwrap_or_default(),
            partitions: topic.partitions.iter().map(|each| each.partition_index).collect(),
        });
        let asked: Vec<_> = asked.collect();
        let is_named = self.random_bool();
        let request = DescribeLogDirsRequest { topics: is_named.then_some(asked) };
        let harness = &self.workload.harness;
        let (before, space) = (harness.log_bytes(node), harness.disk_bytes(node));
        let answer = self.client.call(Some(NodeId(id_of(node))), &request).await?;
        let mut bytes = self.workload.harness.log_bytes(node);
        // Retention goes on.
        bytes.retain(|log, bytes| before.get(log) == Some(bytes));
        expect_equal("error of DescribeLogDirs", answer.error_code, 0)?;
        let mut dirs: Vec<&str> = answer.results.iter().map(|dir| &*dir.log_dir).collect();
        dirs.sort_unstable();
        let known = [DATA_DIR, SECOND_DIR];
        let count = 1 + usize::from(self.workload.plan.has_second_dir());
        expect_equal("log directories", dirs, known[..count].to_vec())?;
        let mut got = BTreeSet::new();
        for dir in &answer.results {
            expect_equal("error of a log directory", dir.error_code, 0)?;
            // Somebody may write in between.
            if space.is_some() && self.workload.harness.disk_bytes(node) == space {
                let got = Some((dir.total_bytes, dir.usable_bytes));
                expect_equal("room in a directory", got, space)?;
            }
            expect_equal("cordoned", dir.is_cordoned, false)?;
            for topic in &dir.topics {
                for partition in &topic.partitions {
                    expect_equal("lag of a log", partition.offset_lag, 0)?;
                    expect_equal("a log of the future", partition.is_future_key, false)?;
                    let name = format!("{}-{}", topic.name, partition.partition_index);
                    if let Some(bytes) = bytes.get(&name) {
                        expect_equal(
                            &format!("bytes of {name}"),
                            partition.partition_size,
                            *bytes,
                        )?;
                    }
                    got.insert((topic.name.clone(), partition.partition_index));
                }
            }
        }
        let known = topics.iter().flat_map(|topic| {
            let name = topic.name.clone().unwrap_or_default();
            let here = topic.partitions.iter();
            let here = here.filter(|each| each.replica_nodes.contains(&id_of(node)));
            here.map(move |each| (name.clone(), each.partition_index))
        });
        let known: BTreeSet<(Text, i32)> = known.cold_collect();
        expect_equal("logs in all directories", got.is_superset(&known), true)
    }

    async fn quorum(&mut self) -> Result<(), InspectError> {
        let partitions = vec![PartitionData { partition_index: 0 }];
        let topics = vec![TopicData { topic_name: Text::new(METADATA_TOPIC), partitions }];
        let answer = self.client.call(None, &DescribeQuorumRequest { topics }).await?;
        expect_equal("error of DescribeQuorum", answer.error_code, 0)?;
        let known: Vec<i32> = self.workload.plan.controllers().map(id_of).collect();
        let nodes: Vec<i32> = answer.nodes.iter().map(|node| node.node_id).collect();
        expect_equal("nodes of the quorum", nodes, known.clone())?;
        let listeners = answer.nodes.iter().flat_map(|node| &node.listeners);
        let listeners = listeners.map(|it| (&*it.name, it.host.to_string(), it.port));
        // Without a configuration, a node is reached by itself only.
        let is_alone = self.workload.plan.nodes.len() == 1;
        let host = |it| if is_alone { "localhost".to_string() } else { address_of(it).to_string() };
        let controllers = self.workload.plan.controllers();
        let ours = controllers.map(|it| ("CONTROLLER", host(it), CONTROLLER_PORT));
        expect_equal("listeners", listeners.collect::<Vec<_>>(), ours.collect())?;
        expect_equal("topics of the quorum", answer.topics.len(), 1)?;
        let topic = &answer.topics[0];
        expect_equal("topic of the quorum", &*topic.topic_name, METADATA_TOPIC)?;
        expect_equal("partitions of the quorum", topic.partitions.len(), 1)?;
        let quorum = &topic.partitions[0];
        expect_equal("index and error", (quorum.partition_index, quorum.error_code), (0, 0))?;
        expect_equal("leader of the quorum", known.contains(&quorum.leader_id), true)?;
        let leader = quorum.leader_id as usize - 1;
        if let Some(state) = self.workload.harness.file(leader, QUORUM_STATE) {
            let epoch = format!("\"leaderEpoch\":{},", quorum.leader_epoch);
            expect_equal(&format!("{epoch} is in {state}"), state.contains(&epoch), true)?;
        }
        let voters = &quorum.current_voters;
        expect_equal("voters", &voters.iter().map(|it| it.replica_id).collect(), &known)?;
        let observers = current_observers(&quorum.observers, voters);
        let ids: BTreeSet<_> = observers.iter().map(|observer| observer.replica_id).cold_collect();
        let others = self.brokers().into_iter().filter(|broker| !known.contains(broker));
        expect_equal("observers", ids, others.cold_collect())?;
        let is_leader = |it: &&ReplicaState| it.replica_id == quorum.leader_id;
        let leader = quorum.current_voters.iter().find(is_leader).expect("it was found above");
        for replica in quorum.current_voters.iter().chain(observers) {
            let is_ahead = replica.log_end_offset > leader.log_end_offset;
            expect_equal("a replica is ahead of the leader", is_ahead, false)?;
            let is_later = replica.last_caught_up_timestamp > replica.last_fetch_timestamp;
            expect_equal("caught up after the last fetch", is_later, false)?;
            // An observer with a new disk is listed with the old one, too, for some minutes.
            let mut same = quorum.observers.iter().filter(|it| it.replica_id == replica.replica_id);
            if same.any(|it| it.last_fetch_timestamp > replica.last_fetch_timestamp) {
                continue;
            }
            let node = replica.replica_id as usize - 1;
            let is_told = replica.replica_directory_id != DirectoryId::ZERO;
            expect_equal(
                "directory of a replica",
                is_told || !self.workload.plan.has_dynamic_voters(),
                true,
            )?;
            if let Some(properties) = self.workload.harness.file(node, META_PROPERTIES)
                && is_told
            {
                let id = format!("directory.id={}", replica.replica_directory_id);
                let is_its_own = properties.lines().any(|line| line == id);
                expect_equal(&format!("{id} is in {properties}"), is_its_own, true)?;
            }
        }
        if self.workload.plan.nodes.len() > 1 {
            return Ok(());
        }
        // Nothing is on its way: all that is written is committed.
        expect_equal("log end of the only voter", leader.log_end_offset, quorum.high_watermark)
    }

    /// Only the metadata has a quorum.
    async fn no_quorum(&mut self, topics: &[MetadataResponseTopic]) -> Result<(), InspectError> {
        let name = |topic: &MetadataResponseTopic| topic.name.clone().unwrap_or_default();
        let asked = topics.iter().map(|topic| (name(topic), self.prng.between(0..9) as i32));
        for (topic_name, partition_index) in asked.collect::<Vec<_>>() {
            let partitions = vec![PartitionData { partition_index }];
            let topics = vec![TopicData { topic_name: topic_name.clone(), partitions }];
            let answer = self.client.call(None, &DescribeQuorumRequest { topics }).await?;
            let got = answer.topics.iter().flat_map(|topic| {
                let partitions = topic.partitions.iter();
                partitions.map(|it| (topic.topic_name.clone(), it.partition_index, it.error_code))
            });
            let code = ErrorCode::UnknownTopicOrPartition.code();
            let known = vec![(topic_name, partition_index, code)];
            expect_equal("quorum of a topic", got.collect::<Vec<_>>(), known)?;
        }
        Ok(())
    }

    async fn config_resources(
        &mut self,
        topics: &[MetadataResponseTopic],
    ) -> Result<(), InspectError> {
        let kinds = match self.random_bool() {
            true => vec![],
            false => vec![TOPIC, BROKER, BROKER_LOGGER],
        };
        let request = ListConfigResourcesRequest { resource_types: kinds };
        let answer = self.client.call(None, &request).await?;
        expect_equal("error of ListConfigResources", answer.error_code, 0)?;
        let got = answer.config_resources.iter();
        let got = got.map(|found| (found.resource_type, found.resource_name.to_string()));
        let of_topics = topics.iter().flat_map(|topic| &topic.name);
        let of_topics = of_topics.map(|name| (TOPIC, name.to_string()));
        let of_brokers = self
            .brokers()
            .into_iter()
            .flat_map(|broker| [BROKER, BROKER_LOGGER].map(|kind| (kind, broker.to_string())));
        let has_group = request.resource_types.is_empty() && self.workload.plan.queue.is_some();
        let of_library = self.workload.plan.library().map_or(&[][..], |_| &library::SHARE_GROUPS);
        let groups = Vec::from_iter(of_library.iter().chain([&queue::GROUP]).filter(|_| has_group));
        let of_group = groups.into_iter().map(|group| (ConfigResource::GROUP, group.to_string()));
        let known: BTreeSet<(i8, String)> =
            of_topics.chain(of_brokers).chain(of_group).cold_collect();
        expect_equal("resources with a configuration", got.cold_collect::<BTreeSet<_>>(), known)
    }
}

/// A voter with a new disk is listed with the old one, too, for some minutes.
fn current_observers<'a>(
    all: &'a [ReplicaState],
    voters: &[ReplicaState],
) -> Vec<&'a ReplicaState> {
    let is_former_voter = |observer: &ReplicaState| {
        let mut same = voters.iter().filter(|voter| voter.replica_id == observer.replica_id);
        same.any(|voter| voter.replica_directory_id != observer.replica_directory_id)
    };
    all.iter().filter(|observer| !is_former_voter(observer)).collect()
}
