//! Drills with the quorum of the controllers.

use std::path::Path;

use ottla_base::types::{NodeId, Offset};
use ottla_controller::quorum::raft::messages::{FetchCheck, FetchRequest};
use ottla_controller::quorum::snapshot::SnapshotId;
use ottla_controller::quorum::voters::ReplicaKey;
use ottla_controller::quorum::wire;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use ottla_protocol::messages::update_features_request::{FeatureUpdateKey, UpdateFeaturesRequest};
use ottla_sim_plan::DATA_DIR;
use ottla_sim_plan::fault::ReplicatedLog;
use ottla_sim_workload::voters;
use ottla_sim_world::net::link::LinkFault;
use ottla_sim_world::world::{Kill, id_of};
use ottla_storage::directory::name::METADATA_LOG;

use super::options::{SAFE_DOWNGRADE, UPGRADE};
use super::refusals::Target;
use super::{Drills, Outcome, PATIENCE_MS, PROMPT_MS, expect, expect_code, text};
use crate::broker::CLUSTER_ID;

/// Two rounds of an election: the votes of the first one may be split.
const ELECTION_MS: u64 = 5000;
/// A leader resigns after one and a half times `controller.quorum.fetch.timeout.ms` without a majority.
const CHECK_QUORUM_MS: u64 = 3000;

/// Less than any follower waits for a silent leader.
const QUICK_ELECTION_MS: u64 = 700;
/// A broker waits so long before it asks the leader again.
const RETRY_BACKOFF_MS: u64 = 50;
/// The votes of an attempt may be split, but not of so many.
const ATTEMPTS: usize = 8;

impl Drills {
    /// The quorum replaces a leader that is cut off, and that one gives up its requests. A voter that comes back
    /// causes no election (KIP-996).
    pub(super) async fn controller_failover(&mut self) -> Outcome {
        let voters = self.checker.nodes_by_role(&self.plan, ReplicatedLog::Metadata);
        let elections = self.checker.controller_elections();
        self.isolate(voters[1]);
        self.sleep(6000).await;
        self.heal_links();
        self.sleep(10_000).await;
        expect("elections", self.checker.controller_elections(), elections)?;
        self.isolate(voters[0]);
        let (name, num_partitions, replication_factor) = (self.topic.clone(), 1, 1);
        let topic =
            CreatableTopic { name, num_partitions, replication_factor, ..Default::default() };
        let request =
            CreateTopicsRequest { topics: vec![topic], timeout_ms: 20_000, ..Default::default() };
        let failover = async {
            within!(self, CHECK_QUORUM_MS + PROMPT_MS, {
                let code = self.ask(&request).await?.topics.pop().ok_or("no topic")?.error_code;
                expect_code("CreateTopics", code, ErrorCode::NotController).map(|()| true)?
            });
            within!(self, ELECTION_MS, self.controller() != voters[0]);
            self.heal_links();
            Ok(())
        };
        // The broker in the process of the former leader takes its requests to the new one.
        let retried = async {
            if self.plan.brokers().all(|broker| broker != voters[0]) {
                return Ok(());
            }
            let create = async || {
                let response = self.call(voters[0], &request).await;
                response.map(|response| response.topics[0].error_code)
            };

            // It closes its connections once if it finds that it reaches no other node.
            let code = match create().await {
                Ok(code) => code,
                Err(_) => match create().await? {
                    code if code == ErrorCode::TopicAlreadyExists.code() => return Ok(()),
                    code => code,
                },
            };
            expect_code("CreateTopics at the former leader", code, ErrorCode::None)
        };
        tokio::try_join!(biased; failover, retried).map(drop)
    }

    /// Nobody waits for a timeout when the leader's port refuses connections, or when the leader says that it goes.
    pub(super) async fn quick_elections(&mut self) -> Outcome {
        let controllers: Vec<usize> = self.plan.controllers().collect();
        self.set_sync_ms(&controllers, Some(1));
        let resigns = self.prng.happens(0.5);
        let mut took_ms = vec![];
        while took_ms.last().is_none_or(|ms| *ms > QUICK_ELECTION_MS) {
            if took_ms.len() == ATTEMPTS {
                return Err(format!("elections took {took_ms:?} ms; resigned: {resigns}"));
            }
            took_ms.push(self.replace_controller(resigns).await?);
        }
        self.set_sync_ms(&controllers, None);
        Ok(())
    }

    /// A broker notices that the controller has closed an idle connection before it sends a request on it.
    pub(super) async fn closed_connection(&mut self) -> Outcome {
        let leader = self.controller();
        let broker = self.plan.brokers().find(|it| *it != leader).ok_or("no other broker")?;
        let mut fastest_ms = u64::MAX;
        for _ in 0..ATTEMPTS {
            let mut client = self.client(broker);
            voters::describe(&mut client).await.map_err(text)?;
            self.world.network.reset_connections(leader, 1.0, &mut self.prng);
            self.sleep(1000).await;
            let begun_ms = self.now_ms();
            voters::describe(&mut client).await.map_err(text)?;
            fastest_ms = fastest_ms.min(self.now_ms() - begun_ms);
        }
        expect(&format!("{fastest_ms} ms are without a retry"), fastest_ms < RETRY_BACKOFF_MS, true)
    }

    /// A replica with a record of the former leader where the new one has its own gets no records, also not while
    /// the leader deletes the log up to there.
    pub(super) async fn diverged_replica(&mut self) -> Outcome {
        let former = self.controller();
        self.world.kill(former, Kill::Process);
        within!(self, PATIENCE_MS, self.controller() != former);
        let (leader, begun_ms) = (self.controller(), self.now_ms());
        self.set_sync_ms(&[leader], Some(50));
        self.world.start(former);
        let dir = Path::new(DATA_DIR).join(METADATA_LOG);
        while self.now_ms() - begun_ms < 8000 {
            self.sleep(10).await;
            let files = self.world.disk(leader).with_volume(|it| it.list(&dir)).map_err(text)?;
            let ids: Vec<_> = files.iter().filter_map(|it| SnapshotId::parse(&it.name)).collect();
            let [older, next, ..] = ids[..] else { continue };
            if older.epoch == next.epoch {
                continue;
            }
            let fetch = FetchRequest {
                id: 0,
                replica: ReplicaKey { id: NodeId(77), directory: None },
                epoch: next.epoch,
                offset: next.end,
                last_epoch: older.epoch,
                high_watermark: Offset(0),
            };
            let request = wire::fetch_request(CLUSTER_ID, &fetch, (0, 1000));
            let response = self.call_at(Target::controller(leader), &request).await?;
            let fetched = wire::read_fetch_response(response).ok_or("no partition")?.result;
            let agrees = fetched.is_ok_and(|fetched| fetched.check == FetchCheck::Agrees);
            expect(&format!("{next} continues epoch {}", older.epoch.0), agrees, false)?;
        }
        self.set_sync_ms(&[leader], None);
        Ok(())
    }

    /// Returns the milliseconds from the end of the process to the next leader.
    async fn replace_controller(&self, resigns: bool) -> Outcome<u64> {
        let leader = self.controller();
        if resigns {
            // As when the address goes with the process: nothing refuses a connection.
            self.break_links(leader, &LinkFault::ConnectsHang, false);
            self.stop(leader);
            within!(self, PATIENCE_MS, !self.world.is_running(leader));
        } else {
            self.world.kill(leader, Kill::Process);
        }
        let ended_ms = self.now_ms();
        let election = async {
            within!(self, CHECK_QUORUM_MS + ELECTION_MS, self.controller() != leader);
            Ok(self.now_ms() - ended_ms)
        };
        // A broker that is asked meanwhile waits for the new leader.
        let asked = self.plan.brokers().find(|broker| *broker != leader && !resigns);
        let description = async {
            let Some(broker) = asked else { return Ok(None) };
            voters::describe(&mut self.client(broker)).await.map(Some).map_err(text)
        };
        let (took_ms, described) = tokio::try_join!(election, description)?;
        if let Some(described) = described {
            expect("leader of the quorum", described.leader_id, id_of(self.controller()).0)?;
        }
        // One that resigns gives up its controlled shutdown if a lagging broker cannot connect to it.
        if !resigns && self.plan.brokers().any(|broker| broker == leader) {
            // The new controller needs one heartbeat of each other broker.
            within!(self, 2800, self.checker.is_fenced(leader));
        }
        self.heal_links();
        self.world.start(leader);
        within!(self, PATIENCE_MS, self.is_healthy());
        self.sleep(5000).await;
        Ok(took_ms)
    }

    /// The voters move from the options into the log (KIP-853). Then they outlive a crash of all, and can change.
    pub(super) async fn kraft_upgrade(&mut self) -> Outcome {
        let update = FeatureUpdateKey {
            feature: "kraft.version".into(),
            max_version_level: 1,
            upgrade_type: UPGRADE,
            allow_downgrade: false,
        };
        let request = UpdateFeaturesRequest { feature_updates: vec![update], ..Default::default() };
        let broker = self.any_broker();
        // The leader may not have heard yet what each voter supports.
        within!(self, 15_000, self.call(broker, &request).await?.error_code == 0);
        let mut back = request;
        (back.feature_updates[0].max_version_level, back.feature_updates[0].upgrade_type) =
            (0, SAFE_DOWNGRADE);
        expect_code(
            "downgrade",
            self.call(broker, &back).await?.error_code,
            ErrorCode::InvalidUpdateVersion,
        )?;
        let controllers: Vec<usize> = self.plan.controllers().collect();
        for &node in &controllers {
            self.world.kill(node, Kill::Process);
        }
        let elections = self.checker.controller_elections();
        controllers.iter().for_each(|node| self.world.start(*node));
        within!(self, 15_000, self.checker.controller_elections() > elections);
        within!(self, PATIENCE_MS, self.is_healthy());
        if controllers.len() >= 3 {
            let (voter, mut client) = (*self.prng.pick(&controllers), self.client(broker));
            let code = voters::remove(&mut client, id_of(voter).0).await.map_err(text)?;
            expect_code("RemoveRaftVoter", code.ok_or("it is no voter")?, ErrorCode::None)?;
            expect("it votes", self.checker.is_voter(voter), false)?;
        }
        within!(self, PATIENCE_MS, self.create(&[broker], &[]).await.is_ok());
        Ok(())
    }

    fn isolate(&self, node: usize) {
        self.break_links(node, &LinkFault::Cut { port: None }, true);
    }
}
