//! Drills that place, copy and move replicas.

use std::collections::BTreeSet;

use ottla_base::types::Offset;
use ottla_base::types::cold::ColdCollect;
use ottla_client::fetch::{EARLIEST, LATEST};
use ottla_metadata::image::ConfigResource;
use ottla_metadata::topic::LeaderRecoveryState;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use ottla_protocol::messages::create_topics_request::CreatableTopic;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
use ottla_sim_workload::BROKER_PORT;
use ottla_sim_world::net::link::LinkFault;
use ottla_sim_world::world::{Kill, id_of, node_of};

use super::options::{DELETE, SET};
use super::{
    Drills, Outcome, PATIENCE_MS, PROMPT_MS, SMALL_SEGMENTS, batch, expect, expect_code, text,
};

/// Less than `replica.fetch.wait.max.ms`.
const COMMIT_MS: u64 = 400;

impl Drills {
    /// Replicas are on different brokers and racks, and without racks all brokers lead equally many.
    pub(super) async fn placement(&mut self) -> Outcome {
        let (node, brokers) = (self.any_broker(), self.plan.brokers().count());
        for (num_partitions, replication_factor, code) in [
            (0, 1, ErrorCode::InvalidPartitions),
            (1, 0, ErrorCode::InvalidReplicationFactor),
            (1, brokers as i16 + 1, ErrorCode::InvalidReplicationFactor),
            (2 * brokers as i32, 2, ErrorCode::None),
            (1, 1, ErrorCode::TopicAlreadyExists),
        ] {
            let name = self.topic.clone();
            let topic =
                CreatableTopic { name, num_partitions, replication_factor, ..Default::default() };
            expect_code("CreateTopics", self.try_create(node, topic).await?, code)?;
        }
        let rack = |node: usize| &self.plan.nodes[node].rack;
        let racks = self.plan.brokers().map(rack).cold_collect::<BTreeSet<_>>().len();
        let image = self.checker.image();
        let partitions = &image.topic(&self.topic).ok_or("no topic")?.partitions;
        for partition in partitions.values() {
            let nodes: BTreeSet<usize> =
                partition.replicas.iter().map(|id| node_of(*id)).cold_collect();
            let used = nodes.iter().map(|node| rack(*node)).cold_collect::<BTreeSet<_>>().len();
            expect("brokers and racks", (nodes.len(), used), (2, racks.min(2)))?;
            expect("in-sync set", &partition.isr, &partition.replicas)?;
        }
        let led = partitions.values().filter(|it| it.leader == Some(id_of(node))).count();
        if racks == 1 { expect("partitions that a broker leads", led, 2) } else { Ok(()) }
    }

    /// A partition commits at once, whether it is new or was idle for longer than a follower may lag. Its
    /// followers also delete records at once.
    pub(super) async fn idle_partition(&mut self) -> Outcome {
        let [leader, follower] = self.two_brokers();
        self.create(&[leader, follower], &[]).await?;
        within!(self, COMMIT_MS, self.takes_records(leader).await);
        self.sleep(12_000).await;
        let before = self.partition();

        // The follower lacks a record for less than `replica.lag.time.max.ms`. A stalled disk would
        // not hold it up, because it fetches while it syncs.
        self.break_links(leader, &LinkFault::Cut { port: Some(BROKER_PORT) }, true);
        let request = self.produce_request(0, batch(None, 1, 10))?;
        self.append(leader, &request, 0).await?;
        self.sleep(1000).await;
        self.heal_links();

        self.sleep(3000).await;
        within!(self, COMMIT_MS, self.takes_records(leader).await);
        expect("leader epoch and in-sync set", (before.leader_epoch.0, before.isr.len()), (0, 2))?;
        expect("partition", self.partition(), before)?;
        self.sleep(3000).await;
        let mut client = self.client(leader);
        let topic = client.topic(&self.topic).await.map_err(text)?;
        let start = Some(Offset(2));
        within!(self, 2 * PROMPT_MS, {
            let deleted = client.delete_records(&topic, 0, start).await;
            expect("low watermark", deleted.ok(), start).map(|()| true)?
        });
        Ok(())
    }

    /// Leader and follower sync at the same time, so a commit takes one sync. No throttle holds up a replica that is
    /// in sync.
    pub(super) async fn commit_latency(&mut self) -> Outcome {
        const SYNC_MS: u64 = 20;
        let nodes = self.two_brokers();
        self.create(&nodes, &[]).await?;
        self.set_sync_ms(&nodes, Some(SYNC_MS));
        // Other logs share the disks, so only the fastest commit counts.
        let mut fastest_ms = u64::MAX;
        for _ in 0..10 {
            self.sleep(130).await;
            let begun_ms = self.now_ms();
            self.fill(nodes[0], 1, 10).await?;
            fastest_ms = fastest_ms.min(self.now_ms() - begun_ms);
        }
        expect(&format!("{fastest_ms} ms are one sync"), fastest_ms < 2 * SYNC_MS, true)?;
        let (role, node) = *self.prng.pick(&[("leader", nodes[0]), ("follower", nodes[1])]);
        self.set_throttle(role, node, Some("1000")).await?;
        within!(self, 2 * PROMPT_MS, self.fill(nodes[0], 20, 1000).await.map(|()| true)?);
        self.set_sync_ms(&nodes, None);
        self.set_throttle(role, node, None).await
    }

    /// A follower that does not fetch leaves the in-sync set after `replica.lag.time.max.ms`, however often records
    /// come. It stays eligible until a lower `min.insync.replicas` lets the leader commit without it (KIP-966).
    pub(super) async fn lagging_follower(&mut self) -> Outcome {
        let [leader, follower] = self.two_brokers();
        self.create(&[leader, follower], &[("min.insync.replicas", "2")]).await?;
        self.fill(leader, 1, 10).await?;
        self.break_links(leader, &LinkFault::Cut { port: Some(BROKER_PORT) }, true);
        let request = self.produce_request(0, batch(None, 1, 10))?;
        let lag_ms = self.option("replica.lag.time.max.ms").ok_or("no lag time")?;
        let begun_ms = self.now_ms();
        // The leader looks twice in that time.
        within!(self, 2 * lag_ms + PROMPT_MS, {
            self.append(leader, &request, 0).await?;
            self.partition().isr == [id_of(leader)]
        });
        expect("it had its time", self.now_ms() - begun_ms > lag_ms * 9 / 10, true)?;
        expect("eligible replicas", &self.partition().elr[..], &[id_of(follower)])?;
        self.set_topic_option(leader, "min.insync.replicas", "1").await?;
        expect("eligible replicas", &self.partition().elr[..], &[])?;
        within!(self, PROMPT_MS, self.takes_records(leader).await);
        self.heal_links();
        Ok(())
    }

    /// A follower that has never fetched leaves the in-sync set, although the partition is idle.
    pub(super) async fn absent_follower(&mut self) -> Outcome {
        let [leader, follower] = self.two_brokers();
        self.break_links(leader, &LinkFault::Cut { port: Some(BROKER_PORT) }, true);
        self.create(&[leader, follower], &[]).await?;
        let lag_ms = self.option("replica.lag.time.max.ms").ok_or("no lag time")?;
        within!(self, 2 * lag_ms + PROMPT_MS, self.partition().isr == [id_of(leader)]);
        self.heal_links();
        Ok(())
    }

    /// A follower that is never at the end, but keeps up, stays in the in-sync set.
    pub(super) async fn distant_follower(&mut self) -> Outcome {
        let [leader, follower] = self.two_brokers();
        self.create(&[leader, follower], &[]).await?;
        self.fill(leader, 1, 10).await?;
        let (latency, bytes_per_second) = (std::time::Duration::from_millis(150), 1 << 30);
        self.world.network.with_links(|links| {
            links.add_fault(0, leader, follower, LinkFault::Slow { latency, bytes_per_second });
        });
        let request = self.produce_request(0, batch(None, 1, 10))?;
        for _ in 0..self.option("replica.lag.time.max.ms").ok_or("no lag time")?.min(10_000) / 60 {
            self.append(leader, &request, 0).await?;
            self.sleep(100).await;
            expect("size of the in-sync set", self.partition().isr.len(), 2)?;
        }
        self.heal_links();
        Ok(())
    }

    /// Limits the bytes a second that the node copies of the topic, as `leader` or `follower`.
    async fn set_throttle(&self, role: &str, node: usize, rate: Option<&str>) -> Outcome {
        let option = |name| format!("{role}.replication.throttled.{name}");
        self.set_topic_option(node, &option("replicas"), "*").await?;
        let (operation, value) = rate.map_or((DELETE, ""), |rate| (SET, rate));
        let broker = ConfigResource::broker(id_of(node));
        self.alter(node, &broker, (operation, &option("rate"), value)).await
    }

    /// A new replica is copied at the rate of the throttle, and a reassignment can be taken back meanwhile.
    pub(super) async fn throttle(&mut self) -> Outcome {
        let [source, target] = self.two_brokers();
        let (role, node) = *self.prng.pick(&[("leader", source), ("follower", target)]);
        self.create(&[source], &SMALL_SEGMENTS).await?;
        self.fill(source, 12, 1000).await?;
        self.set_throttle(role, node, Some("1000")).await?;
        let invalid = ErrorCode::InvalidReplicaAssignment;
        for nodes in [&[][..], &[target, target], &[99]] {
            expect_code("invalid replicas", self.reassign(source, Some(nodes)).await?, invalid)?;
        }
        expect_code(
            "reassignment",
            self.reassign(source, Some(&[target])).await?,
            ErrorCode::None,
        )?;
        self.sleep(5000).await;
        expect("leader after half of the records", self.leader(), Some(source))?;
        let end = *self.prng.pick(&[source, target]);
        if end == source {
            expect_code("cancellation", self.reassign(source, None).await?, ErrorCode::None)?;
        }
        within!(
            self,
            15_000,
            self.partition().replicas == [id_of(end)] && self.takes_records(end).await
        );
        self.set_throttle(role, node, None).await
    }

    /// A new replica of a log that starts within a batch gets the whole batch, and can lead.
    pub(super) async fn start_within_batch(&mut self) -> Outcome {
        let [source, target] = self.two_brokers();
        self.create(&[source], &[]).await?;
        self.fill(source, 1, 10).await?;
        let mut three = BatchBuilder::new(BatchOptions::default());
        let timestamp_ms = self.world.clock(source).wall_ms();
        (0..3).for_each(|_| three.push(NewRecord { timestamp_ms, ..NewRecord::default() }));
        self.send(source, 0, three.build()).await?;
        let (mut client, start) = (self.client(source), Some(Offset(2)));
        let topic = client.topic(&self.topic).await.map_err(text)?;
        client.delete_records(&topic, 0, start).await.map_err(text)?;
        self.reassign(source, Some(&[source, target])).await?;
        within!(self, 10_000, self.partition().isr.len() == 2);
        self.fill(source, 1, 10).await?;
        self.reassign(source, Some(&[target])).await?;
        within!(self, 10_000, self.offset(target, LATEST).await == Some(Offset(5)));
        expect(
            "leader and start",
            (self.leader(), self.offset(target, EARLIEST).await),
            (Some(target), start),
        )?;
        expect("first batch", self.first_batch(target, 2).await, Some(Offset(1)))
    }

    /// A reassignment whose original replica is gone can be cancelled only if unclean elections are allowed.
    pub(super) async fn unclean_cancellation(&mut self) -> Outcome {
        let [source, quick] = self.two_brokers();
        let slow = self.third_broker([source, quick])?;
        self.create(&[source], &[&SMALL_SEGMENTS[..], &[("min.insync.replicas", "1")]].concat())
            .await?;
        self.fill(source, 12, 1000).await?;
        self.set_throttle("follower", slow, Some("1")).await?;
        self.reassign(source, Some(&[quick, slow])).await?;
        within!(self, 10_000, self.partition().isr.contains(&id_of(quick)));
        self.world.kill(source, Kill::Process);
        within!(self, PATIENCE_MS, self.partition().isr == [id_of(quick)]);
        let refused = self.reassign(quick, None).await?;
        expect_code("cancellation", refused, ErrorCode::InvalidReplicaAssignment)?;
        self.set_topic_option(quick, "unclean.leader.election.enable", "true").await?;
        expect_code("unclean cancellation", self.reassign(quick, None).await?, ErrorCode::None)?;
        let state = (self.leader(), self.partition().leader_recovery_state);
        expect("leader and recovery", state, (None, LeaderRecoveryState::Recovering))?;
        self.set_topic_option(quick, "unclean.leader.election.enable", "false").await?;
        self.world.start(source);
        within!(self, PATIENCE_MS, self.offset(source, LATEST).await == Some(Offset(12)));
        self.set_throttle("follower", slow, None).await
    }

    /// Reassigns all partitions of the topic. Returns the error code of the first one.
    pub(super) async fn reassign(&self, node: usize, to: Option<&[usize]>) -> Outcome<i16> {
        let partition = |partition_index| ReassignablePartition {
            partition_index,
            replicas: to.map(|nodes| nodes.iter().map(|node| id_of(*node).0).collect()),
        };
        let partitions = self.indexes().map(partition).collect();
        let topics = vec![ReassignableTopic { name: self.topic.clone(), partitions }];
        let request = AlterPartitionReassignmentsRequest { topics, ..Default::default() };
        let response = self.call(node, &request).await?;
        let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        Ok(partitions.next().ok_or("no partition")?.error_code)
    }
}
