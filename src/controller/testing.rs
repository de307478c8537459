//! A controller without a log, for tests and exhaustive searches of what it decides.

#![allow(clippy::unwrap_used, reason = "what fails here fails a test")]

use std::sync::Arc;
use std::time::Duration;

use ottla_base::types::{BrokerEpoch, DirectoryId, IncarnationId, Instant, NodeId, Offset};
use ottla_config::layers::Layers;
use ottla_metadata::authorizer::Access;
use ottla_metadata::image::{BrokerRegistration, ConfigResource, MetadataImage};
use ottla_metadata::record::{MetadataVersion, encode};
use ottla_metadata::topic::{PartitionRegistration, Topic};
use ottla_protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use ottla_protocol::messages::broker_heartbeat_response::BrokerHeartbeatResponse;
use ottla_protocol::messages::broker_registration_request::{BrokerRegistrationRequest, Listener};
use ottla_protocol::messages::config_record::ConfigRecord;
use ottla_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreateTopicsRequest,
};
use ottla_protocol::messages::feature_level_record::FeatureLevelRecord;
use ottla_protocol::messages::{MetadataRecord, decode_metadata_record};
use ottla_protocol::wire::Text;

use crate::context::{Context, Rng, Settings};
use crate::heartbeat_scans::HeartbeatScans;
use crate::mutation_quota::MutationQuota;
use crate::quorum::raft::voter_changes::KRaftVersion;
use crate::request::{ControllerRequest, ControllerResult};
use crate::sessions::{Heartbeat, Sessions};
use crate::topic_index::TopicIndex;
use crate::{broker_heartbeat, features, min_isr};

pub fn broker(id: i32) -> BrokerRegistration {
    BrokerRegistration {
        id: NodeId(id),
        epoch: BrokerEpoch(i64::from(id)),
        incarnation: IncarnationId([id as u8; 16]),
        endpoints: vec![],
        features: Default::default(),
        rack: None,
        fenced: false,
        in_controlled_shutdown: false,
        is_migrating_zk: false,
        directories: vec![DirectoryId([100 + id as u8; 16])],
        cordoned_directories: None,
    }
}

const SESSION_TIMEOUT: Duration = Duration::from_secs(9);

/// A controller on node 1.
#[derive(Clone)]
pub struct TestController {
    pub image: MetadataImage,
    pub settings: Settings,
    pub rng: Rng,
    pub sessions: Sessions,
    scans: HeartbeatScans,
    index: TopicIndex,
    pub now: Instant,
    pub kraft_version: KRaftVersion,
    pub other_voters: Vec<NodeId>,
}

impl TestController {
    /// An image at the level of a new cluster, without brokers.
    pub fn empty() -> TestController {
        let settings = Settings {
            node: NodeId(1),
            cluster_id: String::new(),
            layers: Layers::default(),
            num_partitions: 2,
            default_replication_factor: Some(1),
            delete_topics: true,
            balance_interval: Some(Duration::from_secs(300)),
            idle_interval: Some(Duration::from_millis(500)),
        };
        let (image, now) = (MetadataImage::default(), Instant::default());
        let sessions = Sessions::new(settings.node, SESSION_TIMEOUT, &image, now);
        let rng = Rng::new(1);
        let kraft_version = KRaftVersion { level: 1, obstacle: None };
        let scans = HeartbeatScans::default();
        let index = TopicIndex::default();
        let mut controller = TestController {
            image,
            settings,
            rng,
            sessions,
            scans,
            index,
            now,
            kraft_version,
            other_voters: Vec::new(),
        };
        for feature in features::FEATURES {
            let name = Text::new(feature.name);
            let record = FeatureLevelRecord { name, feature_level: feature.default_level };
            controller.image.apply(&record.into(), 0).unwrap();
        }
        controller
    }

    /// With broker 1, which is active.
    pub fn with_broker() -> TestController {
        TestController::with_brokers(1)
    }

    /// With active brokers from 1 on.
    pub fn with_brokers(count: i32) -> TestController {
        let mut controller = TestController::empty();
        (1..=count).for_each(|id| controller.start(id, 1));
        controller
    }

    pub fn registration(incarnation: u8) -> BrokerRegistrationRequest {
        TestController::registration_of(1, incarnation)
    }

    pub fn registration_of(id: i32, incarnation: u8) -> BrokerRegistrationRequest {
        let (name, host, port) = (Text::new("PLAINTEXT"), Text::new("localhost"), 9091 + id as u16);
        BrokerRegistrationRequest {
            broker_id: id,
            incarnation_id: IncarnationId([incarnation; 16]),
            listeners: vec![Listener { name, host, port, security_protocol: 0 }],
            features: features::of_broker(),
            log_dirs: vec![DirectoryId([100 + id as u8; 16])],
            flush_messages: 1,
            ..BrokerRegistrationRequest::default()
        }
    }

    /// Broker 1 of this epoch wants to serve.
    pub fn heartbeat(broker_epoch: i64) -> BrokerHeartbeatRequest {
        BrokerHeartbeatRequest {
            broker_id: 1,
            broker_epoch,
            current_metadata_offset: broker_epoch,
            ..BrokerHeartbeatRequest::default()
        }
    }

    /// This broker has read everything and wants to serve.
    pub fn heartbeat_of(&self, id: i32) -> BrokerHeartbeatRequest {
        BrokerHeartbeatRequest {
            broker_id: id,
            broker_epoch: self.epoch(id),
            current_metadata_offset: self.image.provenance.end.0 - 1,
            ..BrokerHeartbeatRequest::default()
        }
    }

    pub fn epoch(&self, id: i32) -> i64 {
        self.image.broker(NodeId(id)).unwrap().epoch.0
    }

    /// Registers after a crash, and serves.
    pub fn start(&mut self, id: i32, incarnation: u8) {
        let registered = self.handle(&TestController::registration_of(id, incarnation));
        assert_eq!(registered.error_code, 0);
        assert!(!self.beat(id).is_fenced);
    }

    pub fn beat(&mut self, id: i32) -> BrokerHeartbeatResponse {
        self.handle(&self.heartbeat_of(id))
    }

    pub fn beat_all(&mut self, ids: &[i32]) {
        for &id in ids {
            self.beat(id);
        }
    }

    /// Moves the time forward, and fences brokers whose sessions end.
    pub fn pass(&mut self, secs: u64) {
        self.now = self.now.after(Duration::from_secs(secs));
        let silent = self.sessions.take_ended(self.now);
        let records = self.with_context(|context| broker_heartbeat::fence(context, &silent));
        self.apply(&records);
    }

    /// Begins the term of another controller, which has no heartbeats yet.
    pub fn begin_term(&mut self) {
        self.sessions = Sessions::new(self.settings.node, SESSION_TIMEOUT, &self.image, self.now);
    }

    /// Every active broker was heard just now. For images that were made by hand.
    pub fn hear_all(&mut self) {
        self.sessions.follow(&self.image, self.now);
        for broker in self.image.brokers.values() {
            let (id, epoch) = (broker.id, broker.epoch);
            let heartbeat = Heartbeat {
                broker: id,
                epoch,
                metadata_offset: 0,
                cordoned_directories: 0,
                report: Arc::default(),
            };
            self.sessions.on_heartbeat(&heartbeat, self.now);
        }
    }

    pub fn with_context<T>(&mut self, decide: impl FnOnce(&mut Context<'_>) -> T) -> T {
        self.index.follow(&self.image);

        let layers = self.settings.layers_at(&self.image);
        decide(&mut Context {
            caller: None,
            access: Access::ALL,
            has_authorizer: true,
            image: &self.image,
            index: &self.index,
            next_offset: self.image.provenance.end,
            settings: &self.settings,
            layers: &layers,
            sessions: &self.sessions,
            now: self.now,
            wall_ms: self.now.0.as_millis() as i64,
            mutations: &mut MutationQuota::with_window(Duration::from_secs(11)),
            scans: &mut self.scans,
            kraft_version: self.kraft_version.clone(),
            other_voters: &self.other_voters,
            rng: &mut self.rng,
            first_values: super::context::FirstValues::default(),
        })
    }

    /// Decides, and applies the records as they come out of a log.
    pub fn handle<R: ControllerRequest>(&mut self, request: &R) -> R::Response {
        let ControllerResult { records, response, .. } =
            self.with_context(|context| request.decide(context));
        if let Some(heartbeat) = request.heartbeat() {
            self.sessions.on_heartbeat(&heartbeat, self.now);
        }
        let before = self.image.clone();
        self.apply(&records);
        if records.iter().any(min_isr::is_affected_by) {
            let following =
                self.with_context(|context| min_isr::follow_decision(context, &before, &records));
            self.apply(&following);
        }
        response
    }

    pub fn apply(&mut self, records: &[MetadataRecord]) {
        let level = MetadataVersion::of(&self.image);
        let mut next = self.image.clone();
        for record in records {
            let (read, version) = decode_metadata_record(encode(record, level).unwrap()).unwrap();
            next.apply(&read, version).unwrap();
            next.provenance.end = Offset(next.provenance.end.0 + 1);
        }
        self.image = next;
        self.sessions.follow(&self.image, self.now);
    }

    /// A topic with these replicas, a list for each partition.
    pub fn create(&mut self, name: &str, replicas: &[&[i32]]) {
        let assignment = |(partition_index, ids): (i32, &&[i32])| CreatableReplicaAssignment {
            partition_index,
            broker_ids: ids.to_vec(),
        };
        let topic = CreatableTopic {
            name: Text::new(name),
            num_partitions: -1,
            replication_factor: -1,
            assignments: (0..).zip(replicas).map(assignment).collect(),
            ..CreatableTopic::default()
        };
        let request =
            CreateTopicsRequest { topics: vec![topic], timeout_ms: 1, validate_only: false };
        let response = self.handle(&request);
        assert_eq!(response.topics[0].error_code, 0, "{:?}", response.topics[0].error_message);
    }

    pub fn configure(&mut self, topic: &str, name: &str, value: &str) {
        let record = ConfigRecord {
            resource_type: ConfigResource::TOPIC,
            resource_name: Text::new(topic),
            name: Text::new(name),
            value: Some(Text::new(value)),
        };
        self.apply(&[record.into()]);
    }

    pub fn topic(&self, name: &str) -> &Arc<Topic> {
        self.image.topic(name).unwrap()
    }

    pub fn partition(&self, topic: &str, index: i32) -> PartitionRegistration {
        (**self.topic(topic).partition(index).unwrap()).clone()
    }
}
