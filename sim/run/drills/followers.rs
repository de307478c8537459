//! Drills with followers whose fetches are full.

use std::time::Duration;

use ottla::protocol::messages::produce_request::{PartitionProduceData, ProduceRequest};

use super::{Drills, Outcome, PATIENCE_MS, PROMPT_MS, batch};
use crate::net::link::LinkFault;
use crate::workload::BROKER_PORT;
use crate::world::{Kill, id_of};

/// One batch fills the response for its partition.
const SMALL_FETCHES: [(&str, &str); 2] =
    [("replica.fetch.max.bytes", "1000"), ("replica.fetch.response.max.bytes", "10000")];
const VALUE_BYTES: usize = 800;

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

        let request = self.batch_for_each_partition()?;
        for _ in 0..BACKLOG {
            self.call(leader, &request).await?;
        }

        let link =
            LinkFault::Slow { latency: Duration::from_millis(150), bytes_per_second: 200_000 };
        self.world.network.with_links(|links| links.add_fault(0, leader, follower, link));
        self.start_with_small_fetches(follower).await?;

        within!(self, 30_000, {
            self.call(leader, &request).await?;
            self.sleep(500).await;
            self.is_healthy()
        });
        self.heal_links();
        Ok(())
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
        self.call(leader, &self.batch_for_each_partition()?).await?;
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

    fn batch_for_each_partition(&self) -> Outcome<ProduceRequest> {
        let mut request =
            self.produce_request(0, batch(None, self.now_ms() as i64, VALUE_BYTES))?;
        let partitions = &mut request.topic_data[0].partition_data;
        let first = partitions.remove(0);
        partitions
            .extend(self.indexes().map(|index| PartitionProduceData { index, ..first.clone() }));
        Ok(ProduceRequest { acks: 1, ..request })
    }
}
