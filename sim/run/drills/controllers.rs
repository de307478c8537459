//! Drills at the listener of the controllers: requests of nodes that are behind, or wrongly configured.

use ottla_base::types::{DirectoryId, Uuid};
use ottla_client::envelope::Caller;
use ottla_protocol::error::ErrorCode::{
    DuplicateBrokerRegistration, DuplicateVoter, FencedLeaderEpoch, InconsistentClusterId,
    InvalidRegistration, InvalidRequest, InvalidUpdateVersion, InvalidVoterKey, NotController,
    RequestTimedOut, SnapshotNotFound, StaleBrokerEpoch, UnknownLeaderEpoch, UnknownTopicId,
    UnknownTopicOrPartition, UnsupportedVersion, VoterNotFound,
};
use ottla_protocol::frame::decode_response;
use ottla_protocol::messages::add_raft_voter_request::{self as add_voter, AddRaftVoterRequest};
use ottla_protocol::messages::allocate_producer_ids_request::AllocateProducerIdsRequest;
use ottla_protocol::messages::alter_partition_request::{
    self as alter, AlterPartitionRequest, BrokerState,
};
use ottla_protocol::messages::assign_replicas_to_dirs_request::{
    self as assign, AssignReplicasToDirsRequest,
};
use ottla_protocol::messages::begin_quorum_epoch_request::BeginQuorumEpochRequest;
use ottla_protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use ottla_protocol::messages::broker_registration_request::{BrokerRegistrationRequest, Feature};
use ottla_protocol::messages::delete_topics_request::DeleteTopicsRequest;
use ottla_protocol::messages::describe_cluster_request::DescribeClusterRequest;
use ottla_protocol::messages::describe_quorum_request::{
    self as describe_quorum, DescribeQuorumRequest,
};
use ottla_protocol::messages::end_quorum_epoch_request::EndQuorumEpochRequest;
use ottla_protocol::messages::envelope_request::EnvelopeRequest;
use ottla_protocol::messages::fetch_request::FetchRequest;
use ottla_protocol::messages::fetch_snapshot_request::{
    FetchSnapshotRequest, PartitionSnapshot, TopicSnapshot,
};
use ottla_protocol::messages::metadata_request::MetadataRequest;
use ottla_protocol::messages::remove_raft_voter_request::RemoveRaftVoterRequest;
use ottla_protocol::messages::update_features_request::{FeatureUpdateKey, UpdateFeaturesRequest};
use ottla_protocol::messages::update_raft_voter_request::{
    self as update_voter, UpdateRaftVoterRequest,
};
use ottla_protocol::messages::vote_request::{self as vote, VoteRequest};
use ottla_protocol::wire::{Request, Text};
use ottla_sim_plan::CONTROLLER_PORT;
use ottla_sim_workload::voters;
use ottla_sim_world::net::address_of;
use ottla_sim_world::world::id_of;

use super::refusals::{Case, Target};
use super::{Drills, Outcome, PATIENCE_MS, expect, expect_code, text};
use crate::broker::CLUSTER_ID;

const STRANGER: i32 = 99;
const CONTROLLER_ENDPOINTS: i8 = 2;

impl Drills {
    /// Each gets Kafka's error code, and changes nothing.
    pub(super) async fn wrong_peers(&mut self) -> Outcome {
        let nodes = self.two_brokers();
        self.create(&nodes, &[]).await?;
        // Until the brokers have reported their directories.
        self.sleep(15_000).await;
        let state = || (self.partition(), self.checker.controller_elections(), self.is_healthy());
        let before = state();
        self.wrong_registrations(nodes[0]).await?;
        self.wrong_proposals(nodes).await?;
        self.wrong_votes().await?;
        self.wrong_assignments(nodes[0]).await?;
        let (broker_id, broker_epoch) = (id_of(nodes[0]).0, self.broker_epoch(nodes[0])? - 1);
        let fence = BrokerHeartbeatRequest {
            broker_id,
            broker_epoch,
            want_fence: true,
            ..Default::default()
        };
        expect_code("heartbeat", self.ask(&fence).await?.error_code, StaleBrokerEpoch)?;
        // A broker has caught up when it has read its own registration.
        for (current_metadata_offset, wanted) in [(broker_epoch, false), (broker_epoch + 1, true)] {
            let heartbeat = BrokerHeartbeatRequest {
                broker_epoch: broker_epoch + 1,
                want_fence: false,
                current_metadata_offset,
                ..fence.clone()
            };
            expect("caught up", self.ask(&heartbeat).await?.is_caught_up, wanted)?;
        }
        let ids = AllocateProducerIdsRequest { broker_id, broker_epoch };
        expect_code("producer ids", self.ask(&ids).await?.error_code, StaleBrokerEpoch)?;
        expect("partition, elections and health", state(), before)?;
        let fence = BrokerHeartbeatRequest { broker_epoch: broker_epoch + 1, ..fence };
        expect("fenced at its own wish", self.ask(&fence).await?.is_fenced, true)?;
        within!(self, PATIENCE_MS, self.is_healthy());
        self.describe_controllers().await?;
        self.envelopes().await
    }

    async fn wrong_registrations(&self, node: usize) -> Outcome {
        let image = self.checker.image();
        let known = image.broker(id_of(node)).ok_or("not registered")?;
        let features = known.features.iter().map(|(name, range)| Feature {
            name: Text::new(name),
            min_supported_version: range.min,
            max_supported_version: range.max,
        });
        let valid = BrokerRegistrationRequest {
            broker_id: STRANGER,
            cluster_id: CLUSTER_ID.into(),
            features: features.collect(),
            log_dirs: vec![DirectoryId([99; 16])],
            ..Default::default()
        };
        let cases: &[Case<'_, BrokerRegistrationRequest>] = &[
            (&|it| it.cluster_id = "other".into(), InconsistentClusterId),
            (&|it| it.broker_id = known.id.0, DuplicateBrokerRegistration),
            (&|it| it.features.clear(), UnsupportedVersion),
            (&|it| it.log_dirs.clear(), InvalidRegistration),
            (&|it| it.log_dirs.push(it.log_dirs[0]), InvalidRegistration),
            (&|it| it.log_dirs.push(DirectoryId::ZERO), InvalidRegistration),
            (&|it| it.log_dirs.push(known.directories[0]), InvalidRegistration),
        ];
        self.expect_errors(self.active(), &valid, cases).await
    }

    async fn wrong_proposals(&self, [leader, follower]: [usize; 2]) -> Outcome {
        fn proposal(request: &mut AlterPartitionRequest) -> &mut alter::PartitionData {
            &mut request.topics[0].partitions[0]
        }
        let member = |broker_id| BrokerState { broker_id, broker_epoch: -1 };
        let partitions = vec![alter::PartitionData {
            leader_epoch: self.partition().leader_epoch.0,
            partition_epoch: self.partition().partition_epoch,
            new_isr_with_epochs: vec![member(id_of(leader).0)],
            ..Default::default()
        }];
        let valid = AlterPartitionRequest {
            broker_id: id_of(leader).0,
            broker_epoch: self.broker_epoch(leader)?,
            topics: vec![alter::TopicData { topic_id: self.topic_id()?, partitions }],
        };
        let other = (id_of(follower).0, self.broker_epoch(follower)?);
        let cases: &[Case<'_, AlterPartitionRequest>] = &[
            (&|it| it.broker_epoch -= 1, StaleBrokerEpoch),
            (&|it| (it.broker_id, it.broker_epoch) = other, InvalidRequest),
            (&|it| it.topics[0].topic_id.0[0] ^= 1, UnknownTopicId),
            (&|it| proposal(it).partition_index = 1, UnknownTopicOrPartition),
            (&|it| proposal(it).leader_epoch -= 1, FencedLeaderEpoch),
            (&|it| proposal(it).leader_epoch += 1, NotController),
            (&|it| proposal(it).partition_epoch -= 1, InvalidUpdateVersion),
            (&|it| proposal(it).partition_epoch += 1, NotController),
            (&|it| proposal(it).leader_recovery_state = 1, InvalidRequest),
            (&|it| proposal(it).new_isr_with_epochs[0] = member(other.0), InvalidRequest),
            (&|it| proposal(it).new_isr_with_epochs.push(member(STRANGER)), InvalidRequest),
            (&|it| proposal(it).new_isr_with_epochs.extend_from_within(..), InvalidRequest),
        ];
        self.expect_errors(self.active(), &valid, cases).await?;
        // Before version 3 the members have no epochs.
        let mut old = valid;
        (proposal(&mut old).new_isr_with_epochs, proposal(&mut old).new_isr) =
            (vec![], vec![other.0]);
        self.expect_error(self.active().version(2), &old, InvalidRequest).await.map(drop)
    }

    async fn wrong_votes(&self) -> Outcome {
        fn ballot(request: &mut VoteRequest) -> &mut vote::PartitionData {
            &mut request.topics[0].partitions[0]
        }
        let asked =
            vote::PartitionData { replica_id: STRANGER, pre_vote: true, ..Default::default() };
        let topic =
            vote::TopicData { topic_name: "__cluster_metadata".into(), partitions: vec![asked] };
        let (cluster_id, voter_id) = (Some(CLUSTER_ID.into()), id_of(self.controller()).0);
        let mut valid =
            VoteRequest { cluster_id, voter_id, topics: vec![topic], ..Default::default() };
        let told = self.ask(&valid).await?.topics.pop().ok_or("no topic")?.partitions.remove(0);
        expect("leader and vote", (told.leader_id, told.vote_granted), (voter_id, false))?;
        ballot(&mut valid).replica_epoch = told.leader_epoch;
        let (last_offset_epoch, asked) = (told.leader_epoch, ballot(&mut valid).clone());
        let candidate = vote::PartitionData { pre_vote: false, last_offset_epoch, ..asked };
        let cases: &[Case<'_, VoteRequest>] = &[
            (&|it| it.cluster_id = Some("other".into()), InconsistentClusterId),
            (&|it| it.topics.extend_from_within(..), InvalidRequest),
            (&|it| it.voter_id = STRANGER, InvalidVoterKey),
            (&|it| ballot(it).partition_index = 1, InvalidRequest),
            (&|it| ballot(it).replica_epoch -= 1, FencedLeaderEpoch),
            (&|it| ballot(it).last_offset = -1, InvalidRequest),
            // A candidate has no records of the epoch that it wants to lead.
            (&|it| *ballot(it) = candidate.clone(), InvalidRequest),
            (&|it| ballot(it).last_offset_epoch = told.leader_epoch + 1, InvalidRequest),
        ];
        self.expect_errors(self.active(), &valid, cases).await?;
        self.wrong_snapshot_fetches(told.leader_epoch).await?;
        self.wrong_voters(told.leader_epoch).await?;
        let cluster_id = Some(Text::from("other"));
        let begin =
            BeginQuorumEpochRequest { cluster_id: cluster_id.clone(), ..Default::default() };
        self.expect_error(self.active(), &begin, InconsistentClusterId).await?;
        let end = EndQuorumEpochRequest { cluster_id: cluster_id.clone(), ..Default::default() };
        self.expect_error(self.active(), &end, InconsistentClusterId).await?;
        let fetch = FetchRequest { cluster_id, ..Default::default() };
        self.expect_error(self.active(), &fetch, InconsistentClusterId).await?;
        self.expect_error(self.active(), &FetchRequest::default(), InvalidRequest).await.map(drop)
    }

    async fn wrong_voters(&self, current_leader_epoch: i32) -> Outcome {
        // A sole voter that is a broker, too, founds its cluster as a single node does: with kraft.version 1.
        let is_sole = self.plan.controllers().count() == 1 && self.plan.brokers().any(|it| it == 0);
        let is_dynamic = self.plan.has_dynamic_voters() || is_sole;
        let code = |dynamic| if is_dynamic { dynamic } else { UnsupportedVersion };
        let (leader, voter_directory_id) = (self.controller(), DirectoryId([99; 16]));
        let (name, host) = (Text::from("CONTROLLER"), Text::new(&address_of(leader).to_string()));
        let listener =
            add_voter::Listener { name: name.clone(), host: host.clone(), port: CONTROLLER_PORT };
        let add = AddRaftVoterRequest {
            cluster_id: None,
            voter_id: STRANGER,
            voter_directory_id,
            listeners: vec![listener],
            ..Default::default()
        };
        let cases: &[Case<'_, AddRaftVoterRequest>] = &[
            (&|it| it.cluster_id = Some("other".into()), InconsistentClusterId),
            (&|it| it.voter_id = -1, InvalidRequest),
            (&|it| it.voter_directory_id = DirectoryId::ZERO, InvalidRequest),
            (&|it| it.listeners.clear(), InvalidRequest),
            (&|it| it.voter_id = id_of(leader).0, code(DuplicateVoter)),
            // It has never fetched.
            (&|_| (), code(RequestTimedOut)),
        ];
        self.expect_errors(self.active(), &add, cases).await?;
        let remove =
            RemoveRaftVoterRequest { cluster_id: None, voter_id: STRANGER, voter_directory_id };
        self.expect_error(self.active(), &remove, code(VoterNotFound)).await?;
        let mut update = UpdateRaftVoterRequest {
            cluster_id: None,
            current_leader_epoch,
            voter_id: STRANGER,
            voter_directory_id,
            listeners: vec![update_voter::Listener { name, host, port: CONTROLLER_PORT }],
            ..Default::default()
        };
        update.kraft_version_feature.max_supported_version = 1;
        let cases: &[Case<'_, UpdateRaftVoterRequest>] = &[
            (&|it| it.current_leader_epoch -= 1, FencedLeaderEpoch),
            (&|it| it.kraft_version_feature.min_supported_version = 2, InvalidRequest),
            (&|it| it.kraft_version_feature.min_supported_version = -1, InvalidRequest),
            (&|_| (), VoterNotFound),
        ];
        self.expect_errors(self.active(), &update, cases).await
    }

    async fn wrong_assignments(&self, node: usize) -> Outcome {
        fn topic(request: &mut AssignReplicasToDirsRequest) -> &mut assign::TopicData {
            &mut request.directories[0].topics[0]
        }
        let directory = self.partition().directory_of(id_of(node)).ok_or("no directory")?;
        let partitions = vec![assign::PartitionData { partition_index: 0 }];
        let topics = vec![assign::TopicData { topic_id: self.topic_id()?, partitions }];
        let valid = AssignReplicasToDirsRequest {
            broker_id: id_of(node).0,
            broker_epoch: self.broker_epoch(node)?,
            directories: vec![assign::DirectoryData { id: Uuid(directory.0), topics }],
        };
        let cases: &[Case<'_, AssignReplicasToDirsRequest>] = &[
            (&|it| it.broker_epoch -= 1, StaleBrokerEpoch),
            (&|it| topic(it).topic_id.0[0] ^= 1, UnknownTopicId),
            (&|it| topic(it).partitions[0].partition_index = 1, UnknownTopicOrPartition),
            (&|it| topic(it).partitions.extend_from_within(..), InvalidRequest),
        ];
        self.expect_errors(self.active(), &valid, cases).await
    }

    async fn wrong_snapshot_fetches(&self, current_leader_epoch: i32) -> Outcome {
        fn asked(request: &mut FetchSnapshotRequest) -> &mut PartitionSnapshot {
            &mut request.topics[0].partitions[0]
        }
        let partitions = vec![PartitionSnapshot { current_leader_epoch, ..Default::default() }];
        let topics = vec![TopicSnapshot { name: "__cluster_metadata".into(), partitions }];
        let valid = FetchSnapshotRequest { replica_id: STRANGER, topics, ..Default::default() };
        let cases: &[Case<'_, FetchSnapshotRequest>] = &[
            (&|it| it.cluster_id = Some("other".into()), InconsistentClusterId),
            (&|it| it.topics.extend_from_within(..), InvalidRequest),
            (&|it| it.topics[0].partitions.extend_from_within(..), InvalidRequest),
            (&|it| asked(it).partition = 1, UnknownTopicOrPartition),
            (&|it| asked(it).current_leader_epoch -= 1, FencedLeaderEpoch),
            (&|it| asked(it).current_leader_epoch += 1, UnknownLeaderEpoch),
            (&|it| asked(it).snapshot_id.end_offset = i64::MAX, SnapshotNotFound),
        ];
        self.expect_errors(self.active(), &valid, cases).await
    }

    /// As `--bootstrap-controller` does (KIP-919).
    async fn describe_controllers(&self) -> Outcome {
        let request =
            DescribeClusterRequest { endpoint_type: CONTROLLER_ENDPOINTS, ..Default::default() };
        let response = self.ask(&request).await?;
        // Versions before 2 have neither directories nor endpoints, also when a broker forwards the request.
        let partitions = vec![describe_quorum::PartitionData { partition_index: 0 }];
        let topics = vec![describe_quorum::TopicData {
            topic_name: "__cluster_metadata".into(),
            partitions,
        }];
        for node in self.plan.brokers() {
            let (to, topics) = (Target::broker(node).version(1), topics.clone());
            let quorum = self.expect_ok(to, &DescribeQuorumRequest { topics }).await?.topics;
            let voters =
                quorum.iter().flat_map(|it| &it.partitions).map(|it| it.current_voters.len());
            expect("voters", voters.collect(), vec![self.checker.voters().len()])?;
        }
        let twice = DescribeQuorumRequest { topics: [&topics[..], &topics].concat() };
        self.expect_error(self.active(), &twice, UnknownTopicOrPartition).await?;
        // Who fetches at the end of the log has caught up at that moment.
        let mut client = self.client(self.plan.brokers().next().ok_or("no broker")?);
        for _ in 0..3 {
            self.sleep(700).await;
            within!(self, 3000, {
                let quorum = voters::describe(&mut client).await.map_err(text)?;
                let mut replicas = quorum.current_voters.iter().chain(&quorum.observers);
                replicas.all(|it| {
                    it.replica_id == STRANGER
                        || it.last_caught_up_timestamp == it.last_fetch_timestamp
                })
            });
        }
        // Up to version 1 each feature has a result.
        let (feature, max_version_level) = ("group.version".into(), 1);
        let update = FeatureUpdateKey { feature, max_version_level, ..Default::default() };
        let request = UpdateFeaturesRequest { feature_updates: vec![update], ..Default::default() };
        expect(
            "results",
            self.expect_ok(self.active().version(1), &request).await?.results.len(),
            1,
        )?;
        expect("active controller", response.controller_id, id_of(self.controller()).0)?;
        let listed = response.brokers.iter().map(|it| (it.broker_id, it.host.to_string(), it.port));
        let endpoint = |node| (id_of(node).0, address_of(node).to_string(), CONTROLLER_PORT.into());
        expect(
            "controllers",
            listed.collect::<Vec<_>>(),
            self.plan.controllers().map(endpoint).collect(),
        )
    }

    /// As a broker of Kafka forwards requests (KIP-590).
    async fn envelopes(&self) -> Outcome {
        let topic_names = vec![self.topic.clone()];
        let deletion = envelope(
            &DeleteTopicsRequest { topic_names, timeout_ms: 5000, ..Default::default() },
            5,
        );
        for wrong in [envelope(&deletion, 0), envelope(&MetadataRequest::default(), 12)] {
            expect_code("Envelope", self.ask(&wrong).await?.error_code, InvalidRequest)?;
        }
        let garbled = EnvelopeRequest { request_data: vec![1].into(), ..Default::default() };
        self.expect_error(self.active(), &garbled, InvalidRequest).await?;
        for standby in self.plan.controllers().filter(|node| *node != self.controller()) {
            self.expect_error(Target::controller(standby), &deletion, NotController).await?;
        }
        let inner = self.ask(&deletion).await?.response_data.ok_or("no response")?;
        let (_, inner) = decode_response::<DeleteTopicsRequest>(inner, 5).map_err(text)?;
        expect("error codes", inner.responses.iter().map(|it| it.error_code).collect(), vec![0])?;
        expect("the topic exists", self.checker.has_topic(&self.topic), false)
    }

    fn broker_epoch(&self, node: usize) -> Outcome<i64> {
        Ok(self.checker.image().active_epoch(id_of(node)).ok_or("not active")?.0)
    }

    /// Asks the active controller.
    pub(super) async fn ask<R: Request>(&self, request: &R) -> Outcome<R::Response> {
        self.call_at(self.active(), request).await
    }

    fn active(&self) -> Target {
        Target::controller(self.controller())
    }
}

fn envelope<R: Request>(request: &R, version: i16) -> EnvelopeRequest {
    let caller = Caller::anonymous([10, 0, 0, 99].into(), None);
    caller.envelope(request, version).expect("it has the fields of its version")
}
