//! Drills with followers whose fetches are full.

use std::time::Duration;

use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::produce_request::{PartitionProduceData, ProduceRequest};
use ottla_sim_workload::BROKER_PORT;
use ottla_sim_world::net::link::LinkFault;
use ottla_sim_world::world::{Kill, id_of};

use super::{Drills, Outcome, PATIENCE_MS, PROMPT_MS, batch, expect_code};

/// One batch fills the response for its partition.
const SMALL_FETCHES: [(&str, &str); 2] =
    [("replica.fetch.max.bytes", "1000"), ("replica.fetch.response.max.bytes", "10000")];
const VALUE_BYTES: usize = 800;

const BULK_PARTITIONS: i32 = 16;
const BULK_VALUE_BYTES: usize = 12_000;
const LIVE_VALUE_BYTES: usize = 10;
const ROUND_TRIP: Duration = Duration::from_millis(30);
/// A record waits for the next fetch, travels, and is acknowledged by one of the next two. The
/// turns of the bulk partitions would take three times as long.
const LIVE_ROUNDS_MAX: u32 = 5;

impl Drills {
    /// A follower that is far behind gains on a load that it could carry in sync, over a distant and narrow link.
    pub(super) async fn catching_up(&mut self) -> Outcome {
        const PARTITIONS: i32 = 8;
        const BACKLOG: i64 = 40;
        let [leader, follower] = self.two_brokers();
        self.create_partitions(PARTITIONS, &[leader, follower], &[("min.insync.replicas", "1")])
            .await?;
        self.world.kill(follower, Kill::Process);
        within!(self, PATIENCE_MS, self.partition().isr == [id_of(leader)]);

        let request = self.batch_for_each_partition(VALUE_BYTES)?;
        for _ in 0..BACKLOG {
            self.call(leader, &request).await?;
        }

        let link =
            LinkFault::Slow { latency: Duration::from_millis(150), bytes_per_second: 200_000 };
        self.world.network.with_links(|links| links.add_fault(0, leader, follower, link));
        self.start_with_small_fetches(follower).await?;

        within!(self, 30_000, {
            self.append(leader, &request, 0).await?;
            self.sleep(500).await;
            self.is_healthy()
        });
        self.heal_links();
        Ok(())
    }

    /// A live partition shares its fetcher with partitions whose batches each exceed a response.
    /// Its commits do not wait for their turns, and they do not starve behind its steady records.
    pub(super) async fn busy_neighbour(&mut self) -> Outcome {
        let [leader, follower] = self.two_brokers();
        self.world.kill(follower, Kill::Process);
        self.start_with_small_fetches(follower).await?;
        within!(self, PATIENCE_MS, self.is_healthy());

        let configs = [("min.insync.replicas", "2"), ("max.message.bytes", "100000")];
        self.create_partitions(1 + BULK_PARTITIONS, &[leader, follower], &configs).await?;
        self.fill(leader, 2, LIVE_VALUE_BYTES).await?;

        let link = LinkFault::Slow { latency: ROUND_TRIP, bytes_per_second: 100_000_000 };
        self.world.network.with_links(|links| links.add_fault(0, leader, follower, link));
        self.set_sync_ms(&[leader, follower], Some(1));

        let outcome = tokio::select! {
            biased;
            committed = self.commit_bulk(leader) => committed,
            failed = self.append_steadily(leader) => failed,
            failed = self.commit_promptly(leader) => failed,
        };

        self.set_sync_ms(&[leader, follower], None);
        self.heal_links();
        outcome
    }

    /// Commits two large batches in each partition but the first.
    async fn commit_bulk(&self, leader: usize) -> Outcome {
        let mut request = self.batch_for_each_partition(BULK_VALUE_BYTES)?;
        request.topic_data[0].partition_data.remove(0);
        self.append(leader, &request, 0).await?;

        let response = self.call(leader, &request).await?;
        let mut partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
        partitions.try_for_each(|partition| {
            expect_code("Produce of a bulk partition", partition.error_code, ErrorCode::None)
        })
    }

    /// Gives the first partition records for each response to the follower. Only a failure ends it.
    async fn append_steadily(&self, leader: usize) -> Outcome {
        loop {
            let records = batch(None, self.now_ms() as i64, LIVE_VALUE_BYTES);
            self.append(leader, &self.produce_request(0, records)?, 0).await?;
            self.sleep(ROUND_TRIP.as_millis() as u64 / 3).await;
        }
    }

    /// Commits one record after another in the first partition. Only a failure or a delay ends it.
    async fn commit_promptly(&self, leader: usize) -> Outcome {
        loop {
            let begun = self.world.now();
            self.fill(leader, 1, LIVE_VALUE_BYTES).await?;

            let took = self.world.now() - begun;
            if took > LIVE_ROUNDS_MAX * ROUND_TRIP {
                return Err(format!("a live record has waited {took:?} behind bulk partitions"));
            }
        }
    }

    /// A follower is cut off when it has fetched a batch, and not yet synced it. No further record comes.
    pub(super) async fn unsynced_follower(&mut self) -> Outcome {
        let [leader, follower] = self.two_brokers();
        self.world.kill(follower, Kill::Process);
        self.start_with_small_fetches(follower).await?;
        within!(self, PATIENCE_MS, self.is_healthy());
        self.create(&[leader, follower], &[("flush.messages", "1")]).await?;
        self.fill(leader, 1, 10).await?;

        self.set_sync_ms(&[follower], Some(800));
        self.append(leader, &self.batch_for_each_partition(VALUE_BYTES)?, 0).await?;
        self.sleep(100).await;
        self.break_links(leader, &LinkFault::Cut { port: Some(BROKER_PORT) }, true);
        self.set_sync_ms(&[follower], None);

        let lag_ms = self.option("replica.lag.time.max.ms").ok_or("no lag time")?;
        within!(self, 2 * lag_ms + PROMPT_MS, self.partition().isr == [id_of(leader)]);
        self.heal_links();
        Ok(())
    }

    async fn start_with_small_fetches(&self, node: usize) -> Outcome {
        self.operator.set_options(&SMALL_FETCHES);
        self.world.start(node);
        within!(self, PATIENCE_MS, self.world.is_serving(node));
        self.operator.set_options(&[]);
        Ok(())
    }

    fn batch_for_each_partition(&self, value_bytes: usize) -> Outcome<ProduceRequest> {
        let mut request =
            self.produce_request(0, batch(None, self.now_ms() as i64, value_bytes))?;
        let partitions = &mut request.topic_data[0].partition_data;
        let first = partitions.remove(0);
        partitions
            .extend(self.indexes().map(|index| PartitionProduceData { index, ..first.clone() }));
        Ok(request)
    }
}
