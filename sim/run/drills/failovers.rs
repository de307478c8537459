//! Drills in which the leaders of partitions change.

use std::path::Path;

use ottla_base::types::{LeaderEpoch, Offset};
use ottla_client::fetch::{FetchOptions, FetchTarget, LATEST};
use ottla_client::fetch_session::request_without_session;
use ottla_metadata::topic::LeaderRecoveryState;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_log_dirs_request::DescribeLogDirsRequest;
use ottla_protocol::messages::elect_leaders_request::{ElectLeadersRequest, TopicPartitions};
use ottla_protocol::messages::fetch_request::ReplicaState;
use ottla_protocol::messages::metadata_request::MetadataRequest;
use ottla_protocol::messages::unregister_broker_request::UnregisterBrokerRequest;
use ottla_sim_check::state::log_dir;
use ottla_sim_plan::{DATA_DIR, SECOND_DIR};
use ottla_sim_world::disk::faults::Fault;
use ottla_sim_world::disk::power_loss::SurvivingWrites;
use ottla_sim_world::disk::volume::Volume;
use ottla_sim_world::world::{Kill, id_of};

use super::refusals::Target;
use super::{
    Drills, MOVE_REPORTED_MS, Outcome, PATIENCE_MS, PROMPT_MS, batch, expect, expect_code, text,
};

/// The controller looks every five minutes for leaders that are missing or not the preferred ones.
const PERIODIC_ELECTION_MS: u64 = 360_000;

const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

impl Drills {
    /// A broker hands its partitions over before it stops, and gets them back later.
    pub(super) async fn controlled_shutdown(&mut self) -> Outcome {
        let [leader, follower] = self.two_brokers();
        self.create(&[leader, follower], &[]).await?;
        self.fill(leader, 1, 10).await?;
        self.stop(leader);
        within!(self, PROMPT_MS, self.takes_records(follower).await);
        within!(self, 10_000, !self.world.is_running(leader));
        let image = self.checker.image();
        let state = image.broker(id_of(leader)).map(|it| (it.in_controlled_shutdown, it.fenced));
        expect("handed over and fenced when it ends", state, Some((true, true)))?;
        let code = self.elect(follower, PREFERRED).await?;
        expect_code("ElectLeaders", code, ErrorCode::PreferredLeaderNotAvailable)?;
        self.world.start(leader);
        within!(self, PATIENCE_MS, self.is_healthy());
        let is_asked = self.prng.happens(0.8);
        if is_asked {
            self.elect(follower, PREFERRED).await?;
        }
        let limit_ms = if is_asked { PROMPT_MS } else { PERIODIC_ELECTION_MS };
        within!(self, limit_ms, self.leader() == Some(leader));
        Ok(())
    }

    /// The partitions of a directory that fails get other leaders, and its broker goes on.
    pub(super) async fn directory_failure(&mut self) -> Outcome {
        let [leader, follower] = self.two_brokers();
        self.create(&[leader, follower], &[]).await?;
        self.fill(leader, 2, 10).await?;
        self.move_topic(leader, &self.topic, SECOND_DIR).await?;
        let (disk, log) = (self.world.disk(leader), format!("{}-0", self.topic));
        let dir = disk.with_volume(|volume| log_dir(volume, &log));
        expect("directory", &dir, &Path::new(SECOND_DIR).join(log))?;
        if self.prng.fork(2).happens(0.5) {
            self.fail_second_dir(leader);
        } else {
            // Only writes fail, and all syncs succeed.
            let failing = Some(Path::new(SECOND_DIR));
            (3..9).for_each(|nth| disk.arm(Fault::FailWrite, failing, self.prng.fork(nth)));
            self.produce(leader, 10).await?;
            self.sleep(1100).await;
        }
        self.produce(leader, 10).await?;
        within!(self, 3000 + PROMPT_MS, self.takes_records(follower).await);
        let directories = self.checker.image().broker(id_of(leader)).map(|it| it.directories.len());
        expect(
            "directories and fencing",
            (directories, self.checker.is_fenced(leader)),
            (Some(1), false),
        )?;
        let described = DescribeLogDirsRequest { topics: None };
        self.expect_error(Target::broker(leader), &described, ErrorCode::KafkaStorageError).await?;
        self.mend_and_restart(leader, Kill::Process).await
    }

    /// A replica has just left a directory that fails. It leads again when the controller hears where it is.
    pub(super) async fn failure_after_move(&mut self) -> Outcome {
        let (node, moving) = (self.any_broker(), self.topic.clone());
        let disk = self.world.disk(node);
        for topic in [moving.clone(), "StaysBehind".into()] {
            self.topic = topic;
            self.create(&[node], &[]).await?;
            self.fill(node, 1, 10).await?;
            self.move_topic(node, &self.topic, SECOND_DIR).await?;
        }
        self.begin_move(node, &moving, DATA_DIR).await?;
        let is_moved =
            |volume: &Volume| log_dir(volume, &format!("{moving}-0")).starts_with(DATA_DIR);
        within!(self, PATIENCE_MS, disk.with_volume(is_moved));
        self.fail_second_dir(node);
        self.produce(node, 10).await?;
        expect("end of a log in a failed directory", self.offset(node, LATEST).await, None)?;
        expect("its producers are listed", self.producers(node).await.is_ok(), false)?;
        self.topic = moving;
        // The next heartbeat tells of the failure.
        self.sleep(3000).await;
        within!(self, MOVE_REPORTED_MS, self.takes_records(node).await);
        self.world.kill(node, Kill::Process);
        self.world.start(node);
        within!(self, PATIENCE_MS, self.is_healthy());
        Ok(())
    }

    /// A replica outside the in-sync set leads only when that is allowed.
    pub(super) async fn unclean_election(&mut self) -> Outcome {
        let [leader, follower] = self.two_brokers();
        self.create(&[leader, follower], &[]).await?;
        self.fill(leader, 1, 10).await?;
        self.world.kill(follower, Kill::Process);
        within!(self, PATIENCE_MS, self.partition().isr == [id_of(leader)]);
        self.world.kill(leader, Kill::Process);
        self.world.start(follower);
        within!(
            self,
            PATIENCE_MS,
            self.world.is_serving(follower) && self.checker.is_fenced(leader)
        );
        self.sleep(10_000).await;
        expect("leader", self.leader(), None)?;
        self.set_topic_option(follower, "unclean.leader.election.enable", "true").await?;
        let is_asked = self.prng.happens(0.8);
        if is_asked {
            self.elect(follower, UNCLEAN).await?;
        }
        let limit_ms = if is_asked { PROMPT_MS } else { PERIODIC_ELECTION_MS };
        within!(self, limit_ms, self.leader() == Some(follower));
        within!(self, PROMPT_MS, self.takes_records(follower).await);
        // Later drills must not lose that record.
        self.set_topic_option(follower, "unclean.leader.election.enable", "false").await?;
        self.world.start(leader);
        within!(self, PATIENCE_MS, self.is_healthy());
        expect("recovery", self.partition().leader_recovery_state, LeaderRecoveryState::Recovered)
    }

    /// After a power cut of all nodes a partition has a leader soon, and its in-sync set never was smaller.
    pub(super) async fn power_cut_of_all(&mut self) -> Outcome {
        let nodes = self.two_brokers();
        self.create(&nodes, &[]).await?;
        self.fill(nodes[0], 1, 10).await?;
        for node in 0..self.plan.nodes.len() {
            self.world.kill(node, Kill::Power(SurvivingWrites::Scattered));
        }
        (0..self.plan.nodes.len()).for_each(|node| self.world.start(node));
        within!(self, 15_000, {
            expect("size of the in-sync set", self.partition().isr.len(), 2)?;
            self.is_healthy() && self.takes_records(self.leader().unwrap_or(nodes[0])).await
        });
        Ok(())
    }

    /// A machine that lost its power has closed no connection. When it leads again, its follower must not
    /// still wait for a response of the former process.
    pub(super) async fn power_cut_of_leader(&mut self) -> Outcome {
        let [leader, follower] = self.two_brokers();
        self.create(&[leader, follower], &[]).await?;
        self.fill(leader, 1, 10).await?;
        // The next fetch is waiting at the leader by then.
        self.sleep(200).await;
        let epoch_of_leader = |drills: &Drills| drills.checker.image().active_epoch(id_of(leader));
        let before = epoch_of_leader(self);
        self.world.kill(leader, Kill::Power(SurvivingWrites::Scattered));
        self.world.start(leader);
        within!(self, PATIENCE_MS, epoch_of_leader(self).is_some_and(|it| Some(it) != before));
        within!(self, PATIENCE_MS, self.world.is_serving(leader));
        self.client(follower).delete_topic(&self.topic).await.map_err(text)?;
        self.topic = "AfterPowerCut".into();
        self.create(&[leader, follower], &[]).await?;
        within!(self, 3 * PROMPT_MS, self.takes_records(leader).await);
        expect("size of the in-sync set", self.partition().isr.len(), 2)
    }

    /// A dead broker is listed for a moment after its partitions have moved. It can be removed, and come back.
    pub(super) async fn unregistration(&mut self) -> Outcome {
        let [dead, other] = self.two_brokers();
        self.create(&[dead, other], &[]).await?;
        // Its port refuses connections, so nobody waits until its session of up to nine seconds has ended.
        let limit_ms = if dead == self.controller() { 15_000 } else { 6000 };
        self.world.kill(dead, Kill::Process);
        within!(self, limit_ms, self.takes_records(other).await);
        expect("listed at first", self.lists(other, dead).await?, true)?;
        within!(self, 3000, !self.lists(other, dead).await?);
        let request = UnregisterBrokerRequest { broker_id: id_of(dead).0 };
        expect_code(
            "UnregisterBroker",
            self.call(other, &request).await?.error_code,
            ErrorCode::None,
        )?;
        expect("registered", self.checker.image().broker(id_of(dead)).is_some(), false)?;
        self.world.start(dead);
        within!(self, PATIENCE_MS, self.is_healthy());
        Ok(())
    }

    /// A client that has missed a change of the leader, or is ahead of the brokers, is served nothing (KIP-320).
    pub(super) async fn stale_client(&mut self) -> Outcome {
        let [former, leader] = self.two_brokers();
        self.create(&[former, leader], &[]).await?;
        self.fill(former, 1, 10).await?;
        let mut client = self.client(former);
        let known = client.topic(&self.topic).await.map_err(text)?;
        self.reassign(leader, Some(&[leader, former])).await?;
        let before = self.partition().partition_epoch;
        self.elect(leader, PREFERRED).await?;
        if !self.plan.has_second_dir() {
            expect(
                "partition epoch after one change",
                self.partition().partition_epoch,
                before + 1,
            )?;
        }
        self.propagate().await?;
        self.fill(leader, 1, 10).await?;
        let epoch = self.partition().leader_epoch.0;
        let refused = self.send(former, 0, batch(None, 1, 10)).await?;
        expect_code("Produce", refused.error_code, ErrorCode::NotLeaderOrFollower)?;
        let hint = (refused.current_leader.leader_id, refused.current_leader.leader_epoch);
        expect("current leader", hint, (id_of(leader).0, epoch))?;
        // The fetch of a follower's earlier process says nothing of what the present one has.
        let epoch_of_broker =
            self.checker.image().active_epoch(id_of(former)).ok_or("not active")?;
        let target = FetchTarget {
            leader_epoch: LeaderEpoch(epoch),
            ..FetchTarget::new(&known, 0, Offset(0))
        };
        let mut late = request_without_session(&[target], &FetchOptions::default());
        late.replica_state =
            ReplicaState { replica_id: id_of(former).0, replica_epoch: epoch_of_broker.0 - 1 };
        self.expect_error(Target::broker(leader), &late, ErrorCode::NotLeaderOrFollower).await?;
        for (sent, error) in [
            (epoch - 1, Some(ErrorCode::FencedLeaderEpoch)),
            (epoch, None),
            (epoch + 1, Some(ErrorCode::UnknownLeaderEpoch)),
        ] {
            let first = FetchTarget::new(&known, 0, Offset(0));
            let targets = [FetchTarget { leader_epoch: LeaderEpoch(sent), ..first }];
            for node in [former, leader] {
                let options = FetchOptions::default();
                let served =
                    client.fetch_partitions(Some(id_of(node)), &targets, &options, None).await;
                let served = served.map_err(text)?.pop().ok_or("no partition")?;
                expect(&format!("fetch in epoch {sent} of {epoch}"), served.fetched.err(), error)?;
            }
        }
        Ok(())
    }

    async fn lists(&self, node: usize, broker: usize) -> Outcome<bool> {
        let response = self.call(node, &MetadataRequest::default()).await?;
        Ok(response.brokers.iter().any(|listed| listed.node_id == id_of(broker).0))
    }

    /// The same replicas in another order, and the first one leads.
    pub(super) async fn elect_first_of(&self, nodes: &[usize]) -> Outcome {
        self.reassign(nodes[0], Some(nodes)).await?;
        self.elect(nodes[0], PREFERRED).await.map(drop)
    }

    async fn elect(&self, node: usize, election_type: i8) -> Outcome<i16> {
        let topic =
            TopicPartitions { topic: self.topic.clone(), partitions: self.indexes().collect() };
        let request = ElectLeadersRequest {
            election_type,
            topic_partitions: Some(vec![topic]),
            ..Default::default()
        };
        let results = self.call(node, &request).await?.replica_election_results;
        let mut partitions = results.iter().flat_map(|topic| &topic.partition_result);
        Ok(partitions.next().ok_or("no partition")?.error_code)
    }
}
