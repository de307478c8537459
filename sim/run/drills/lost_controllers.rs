//! Drills in which controllers lose their disks, or the space on them.

use std::time::Duration;

use ottla_base::types::cold::ColdSort;
use ottla_config::values::schemas;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use ottla_protocol::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use ottla_protocol::wire::Text;
use ottla_sim_world::disk::power_loss::SurvivingWrites;
use ottla_sim_world::disk::volume::Volume;
use ottla_sim_world::net::link::LinkFault;
use ottla_sim_world::world::Kill;

use super::{Drills, Outcome, PATIENCE_MS, expect, expect_code};
use crate::broker::{CLUSTER_ID, CLUSTER_ID_FLAG, RECOVER_QUORUM_FLAG};

/// A tick of the leader, a fetch timeout, and two rounds of an election.
const HANDOVER_MS: u64 = 10_000;

impl Drills {
    /// An active controller with a full disk hands over, and does not come back while its disk is full.
    pub(super) async fn full_controller(&mut self) -> Outcome {
        let full = self.controller();
        let disk = self.world.disk(full);
        // Another program takes all space that becomes free.
        let leads = || {
            disk.limit_space(0, None);
            self.controller() == full
        };
        within!(self, HANDOVER_MS, !leads());
        for _ in 0..100 {
            self.sleep(200).await;
            expect("the full node leads", leads(), false)?;
        }
        let (name, num_partitions, replication_factor) = (self.topic.clone(), 1, 1);
        let topic =
            CreatableTopic { name, num_partitions, replication_factor, ..Default::default() };
        let created =
            self.ask(&CreateTopicsRequest { topics: vec![topic], ..Default::default() }).await;
        disk.set_capacity(self.plan.nodes[full].hardware.disk_bytes);
        expect_code(
            "CreateTopics",
            created?.topics.pop().ok_or("no topic")?.error_code,
            ErrorCode::None,
        )
    }

    /// A voter that has lost its disk makes no majority with those that lack what it helped to commit.
    pub(super) async fn empty_voter(&mut self) -> Outcome {
        let broker = self.any_broker();
        self.create(&[broker], &[]).await?;
        let voters = self.all_voters().await?;
        let (committing, behind) = voters.split_at(voters.len() / 2 + 1);
        behind.iter().for_each(|node| self.world.kill(*node, Kill::Process));
        self.delete_all_topics().await?;
        let (&emptied, complete) = committing.split_last().expect("a majority");
        committing.iter().for_each(|node| self.world.kill(*node, Kill::Process));
        // With voters in the log it is formatted as the first time, and so has its old directory id.
        self.empty_disk(emptied);
        let elections = self.checker.controller_elections();
        behind.iter().chain([&emptied]).for_each(|node| self.world.start(*node));
        self.sleep(30_000).await;
        expect("elections", self.checker.controller_elections(), elections)?;
        complete.iter().for_each(|node| self.world.start(*node));
        within!(self, PATIENCE_MS, voters.iter().all(|node| self.world.is_serving(*node)));
        self.all_voters().await.map(drop)
    }

    /// The same for a voter that is back with a snapshot of its disk, when all have restarted.
    pub(super) async fn old_voter(&mut self) -> Outcome {
        let broker = self.any_broker();
        self.create(&[broker], &[]).await?;
        let voters = self.all_voters().await?;
        self.delete_all_topics().await?;
        self.sleep(5000).await;

        let (committing, behind) = voters.split_at(voters.len() / 2 + 1);
        let (&reverted, complete) = committing.split_last().expect("a majority");
        let logs = self.checker.all_logs_of(reverted);
        let mut snapshot = self.world.disk(reverted).with_volume(Volume::clone);
        snapshot.power_loss(SurvivingWrites::Everything, &mut self.prng);

        behind.iter().for_each(|node| self.world.kill(*node, Kill::Process));
        let known_end = self.checker.metadata_end();
        self.sleep(3000).await;
        if self.checker.metadata_end() == known_end {
            return self.skip("the controller writes nothing while it is idle");
        }

        committing
            .iter()
            .for_each(|node| self.world.kill(*node, Kill::Power(SurvivingWrites::Everything)));
        self.world.disk(reverted).restore(snapshot);
        self.world.disk(reverted).sync_everything();
        self.checker.roll_back(reverted, Some(logs), false);

        let elections = self.checker.controller_elections();
        self.operator.set_options(&[("controller.quorum.restart.wait.ms", "45000")]);
        behind.iter().chain([&reverted]).for_each(|node| self.world.start(*node));
        self.sleep(30_000).await;
        expect("elections", self.checker.controller_elections(), elections)?;

        complete.iter().for_each(|node| self.world.start(*node));
        within!(self, 5000, self.checker.controller_elections() > elections);
        within!(self, PATIENCE_MS, voters.iter().all(|node| self.world.is_serving(*node)));
        self.operator.set_options(&[]);
        Ok(())
    }

    /// A second process with the id of a voter ends at its start. If it cannot reach the first one, it runs, and
    /// makes no majority with a leader that is cut off from the real voters.
    pub(super) async fn twin_voter(&mut self) -> Outcome {
        let voters = self.all_voters().await?;
        let leader = voters[0];
        let hardware = &self.plan.nodes[voters[1]].hardware;
        let twin = self.world.add_node("twin-voter", hardware, self.world.program(voters[1]));
        self.world.set_watched(twin, false);

        self.world.start(twin);
        within!(self, PATIENCE_MS, !self.world.is_running(twin));
        let line = self.world.exits(twin).pop().and_then(Result::err).unwrap_or_default();
        expect(&format!("the reason in `{line}`"), line.contains("another running process"), true)?;

        // The leader must hear both before the twin acknowledges a record: until then it looks like a new disk.
        let cut = LinkFault::Cut { port: None };
        let distant =
            LinkFault::Slow { latency: Duration::from_millis(200), bytes_per_second: 1 << 20 };
        self.set_sync_ms(&voters, Some(1));
        self.world.network.with_links(|links| {
            for node in 0..self.plan.nodes.len() {
                let fault = if node == leader { &distant } else { &cut };
                links.add_fault(0, twin, node, fault.clone());
            }
        });
        self.world.start(twin);
        self.sleep(15_000).await;
        expect("the twin runs", self.world.is_running(twin), true)?;

        // The checkers see it if the former leader commits anything now.
        self.break_links(leader, &cut, true);
        within!(self, HANDOVER_MS, self.controller() != leader);
        self.sleep(5000).await;

        self.world.kill(twin, Kill::Process);
        self.heal_links();
        self.set_sync_ms(&voters, None);
        self.all_voters().await?;
        within!(self, PATIENCE_MS, self.is_healthy());
        Ok(())
    }

    /// Voters elect a leader although a vote takes longer than the election timeout.
    pub(super) async fn slow_election(&mut self) -> Outcome {
        let voters = self.all_voters().await?;
        self.set_sync_ms(&voters[1..], Some(450));
        let elections = self.checker.controller_elections();

        self.world.kill(voters[0], Kill::Process);
        within!(self, 2 * PATIENCE_MS, self.checker.controller_elections() > elections);
        let end = self.checker.metadata_end();
        within!(self, PATIENCE_MS, self.checker.metadata_end() > end);

        self.set_sync_ms(&voters[1..], None);
        self.world.start(voters[0]);
        within!(self, PATIENCE_MS, self.world.is_serving(voters[0]));
        Ok(())
    }

    /// A node with another cluster id ends with both ids, and disturbs no other node.
    pub(super) async fn wrong_cluster_id(&mut self) -> Outcome {
        let odd = self.all_voters().await?[1];
        self.delete_all_topics().await?;
        let elections = self.checker.controller_elections();
        self.operator.on_data_lost(odd);
        self.empty_disk(odd);
        self.operator.set_options(&[(CLUSTER_ID_FLAG, "a-typo")]);
        self.world.start(odd);
        within!(self, 10_000, !self.world.is_running(odd));
        self.operator.set_options(&[]);
        let line = self.world.exits(odd).pop().and_then(Result::err).unwrap_or_default();
        let has_both = line.contains("a-typo") && line.contains(CLUSTER_ID);
        expect(&format!("both ids in `{line}`"), has_both, true)?;
        expect("elections", self.checker.controller_elections(), elections)?;
        self.empty_disk(odd);
        self.world.start(odd);
        within!(self, PATIENCE_MS, self.world.is_serving(odd));
        self.all_voters().await.map(drop)
    }

    /// `ottla storage recover-quorum` makes a quorum of one controller, which the others then follow.
    pub(super) async fn quorum_recovery(&mut self) -> Outcome {
        let broker = self.any_broker();
        self.create(&[broker], &[]).await?;
        let voters = self.checker.voters();
        let (survivor, elections) = (self.controller(), self.checker.controller_elections());
        self.plan.controllers().for_each(|node| self.world.kill(node, Kill::Process));
        self.operator.set_options(&[(RECOVER_QUORUM_FLAG, "")]);
        self.world.start(survivor);
        within!(self, PATIENCE_MS, self.checker.controller_elections() > elections);
        self.operator.set_options(&[]);
        expect(&format!("voters after {voters:?}"), self.checker.voters(), vec![survivor])?;
        // One at a time: a majority of them would still go by the old voters.
        for node in self.plan.controllers().filter(|node| *node != survivor) {
            self.world.start(node);
            within!(self, PATIENCE_MS, self.world.is_serving(node));
        }
        within!(self, PATIENCE_MS, self.is_healthy());
        within!(self, PATIENCE_MS, self.takes_records(broker).await);
        Ok(())
    }

    /// Waits until each controller has its vote. Returns them, the leader first.
    async fn all_voters(&self) -> Outcome<Vec<usize>> {
        let mut controllers: Vec<usize> = self.plan.controllers().collect();
        // A new disk replaces the old voter in two steps, some seconds apart.
        self.sleep(20_000).await;
        within!(self, PATIENCE_MS, self.checker.voters() == controllers);
        let leader = self.controller();
        controllers.cold_sort_by_key(|node| *node != leader);
        Ok(controllers)
    }

    /// Afterwards no disk has the only copy of a partition.
    pub(super) async fn delete_all_topics(&self) -> Outcome {
        let image = self.checker.image();
        if image.topic(schemas::TOPIC).is_some() {
            // The registry protects its topic until it is handed back.
            let unset = [(schemas::OWNER.to_owned(), None)].into();
            let broker = self.plan.brokers().next().expect("each plan has one");
            let released = self.client(broker).alter_topic(schemas::TOPIC, &unset).await;
            released.map_err(|error| error.to_string())?;
        }

        let named = |name| DeleteTopicState { name: Some(Text::new(name)), ..Default::default() };
        let topics = image.topics.values().map(|topic| named(&topic.name)).collect();
        self.ask(&DeleteTopicsRequest { topics, timeout_ms: 30_000, ..Default::default() }).await?;
        expect("topics", self.checker.image().topics.len(), 0)
    }

    fn empty_disk(&self, node: usize) {
        self.world.kill(node, Kill::Power(SurvivingWrites::Nothing));
        self.world.disk(node).restore(Volume::new(self.plan.nodes[node].hardware.disk_bytes));
        self.checker.forget_node(node);
    }
}
