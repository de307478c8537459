//! Drills at the border between what one node has written and what it has synced.
//!
//! Random faults seldom hit the few milliseconds between the two. Here the disk is slow, and the faults are aimed.

use bytes::Bytes;
use ottla_base::types::Offset;
use ottla_client::fetch::{EARLIEST, FetchOptions, FetchTarget, LATEST};
use ottla_client::fetch_session::request_without_session;
use ottla_protocol::error::ErrorCode::{self, InvalidProducerEpoch, OutOfOrderSequenceNumber};
use ottla_protocol::messages::describe_producers_request::{
    DescribeProducersRequest, TopicRequest,
};
use ottla_protocol::messages::describe_producers_response::ProducerState;
use ottla_protocol::messages::fetch_request::FetchRequest;
use ottla_protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use ottla_protocol::messages::metadata_request::MetadataRequest;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord, Producer};
use ottla_sim_check::state::image::segment_path;
use ottla_sim_plan::EARLY_SNAPSHOTS;
use ottla_sim_world::disk::faults::Fault;
use ottla_sim_world::disk::power_loss::SurvivingWrites;
use ottla_sim_world::world::Kill;

use super::refusals::Target;
use super::{
    Drills, FREQUENT_RETENTION, Outcome, PROMPT_MS, SMALL_SEGMENTS, batch, expect, expect_code,
    text,
};

const SYNC_MS: u64 = 5;
const ROUNDS: usize = 12;
const POWER_CUT: Kill = Kill::Power(SurvivingWrites::Scattered);

impl Drills {
    /// What is not synced is not read, listed or deleted, and its response holds up those after it.
    pub(super) async fn stalled_sync(&mut self) -> Outcome {
        const COMMITTED: Offset = Offset(8);
        self.restart_with(&FREQUENT_RETENTION).await?;
        self.create(&[0], &SMALL_SEGMENTS).await?;
        self.fill(0, COMMITTED.0 as usize, 1000).await?;
        let mut client = self.client(0);
        let topic = client.topic(&self.topic).await.map_err(text)?;
        // A closed segment does not grow, so nobody waits for more of it.
        let hungry = FetchOptions { wait_ms_max: 5000, bytes_min: 1 << 20, bytes_max: 1 << 20 };
        within!(self, PROMPT_MS, client.fetch(&topic, 0, Offset(0), &hungry).await.is_ok());
        client.delete_records(&topic, 0, Some(Offset(1))).await.map_err(text)?;
        let deleted = client.fetch(&topic, 0, Offset(0), &FetchOptions::default()).await;
        expect("a deleted record is served", deleted.is_ok(), false)?;
        self.set_topic_option(0, "retention.bytes", "4000").await?;
        within!(self, 3000, self.offset(0, EARLIEST).await > Some(Offset(1)));

        self.set_sync_ms(&[0], Some(3000));
        let (mut connection, mut writes) = (self.connect().await?, vec![]);
        for _ in 0..12 {
            let request = self.produce_request(0, batch(None, 1, 1000))?;
            writes.push(connection.send(&request).await.map_err(text)?);
        }
        let last = connection.send(&MetadataRequest::default()).await.map_err(text)?;
        self.sleep(100).await;
        for isolation_level in [0, 1] {
            let partitions = vec![ListOffsetsPartition { timestamp: LATEST, ..Default::default() }];
            let topics = vec![ListOffsetsTopic { name: self.topic.clone(), partitions }];
            let list = ListOffsetsRequest {
                replica_id: -1,
                isolation_level,
                topics,
                ..Default::default()
            };
            let listed = self.call(0, &list).await?.topics.into_iter().flat_map(|it| it.partitions);
            expect("end", listed.map(|it| it.offset).collect(), vec![COMMITTED.0])?;
            let at_once = FetchOptions { wait_ms_max: 0, ..FetchOptions::default() };
            let fetch =
                request_without_session(&[FetchTarget::new(&topic, 0, COMMITTED)], &at_once);
            let topics = self.call(0, &FetchRequest { isolation_level, ..fetch }).await?.responses;
            let mut served = topics.iter().flat_map(|it| &it.partitions).flat_map(|it| &it.records);
            expect("an uncommitted record is served", served.any(|it| !it.is_empty()), false)?;
        }
        let beyond = client.delete_records(&topic, 0, Some(Offset(COMMITTED.0 + 1))).await;
        expect("an uncommitted record is deleted", beyond.is_ok(), false)?;
        self.sleep(1500).await;
        self.set_sync_ms(&[0], None);
        for write in writes {
            connection.receive(write).await.map_err(text)?;
        }
        connection.receive(last).await.map_err(text)?;
        self.restart_with(&[]).await
    }

    /// Retention waits for the sync of a record, and a sync that failed is not tried again.
    pub(super) async fn failed_syncs(&mut self) -> Outcome {
        self.restart_with(&FREQUENT_RETENTION).await?;
        self.create(&[0], &[("retention.ms", "1")]).await?;
        self.set_sync_ms(&[0], Some(1200));
        self.send(0, 0, batch(None, 1, 10)).await?;
        self.set_sync_ms(&[0], None);
        within!(self, 10_000, self.offset(0, EARLIEST).await == Some(Offset(1)));
        self.set_topic_option(0, "retention.ms", "-1").await?;
        self.fill(0, 1, 10).await?;
        let (disk, node) = (self.world.disk(0), &self.plan.nodes[0]);
        let log = segment_path(&disk.with_volume(|volume| self.dir_of_log(volume)), Offset(1));
        disk.arm(Fault::FailSync, Some(&log), self.prng.fork(1));
        let is_taken = self.takes_records(0).await;
        expect(
            "acknowledged after a failed sync",
            is_taken && !disk.failed_syncs().is_empty(),
            false,
        )?;
        disk.heal(node.latency.clone(), node.hardware.disk_bytes);
        self.operator.set_options(&[]);
        self.world.kill(0, POWER_CUT);
        self.world.start(0);
        Ok(())
    }

    /// A stop cannot sync the last entry of a time index. The entries of the next process must not follow a hole.
    pub(super) async fn failed_index_sync(&mut self) -> Outcome {
        const CHECKPOINTED_MS: u64 = 2500;
        self.restart_with(&[("log.flush.offset.checkpoint.interval.ms", "500")]).await?;
        self.create(&[0], &[("segment.index.bytes", "120"), ("index.interval.bytes", "500")])
            .await?;
        let disk = self.world.disk(0);
        let dir = disk.with_volume(|volume| self.dir_of_log(volume));
        let index = segment_path(&dir, Offset(0)).with_extension("timeindex");
        for round in 0..3 {
            self.fill(0, 1, 1000).await?;
            self.fill(0, 2, 10).await?;
            self.sleep(CHECKPOINTED_MS).await;
            disk.arm(Fault::FailSync, Some(&index), self.prng.fork(round));
            self.stopped(0).await?;
            self.mend_and_restart(0, Kill::Process).await?;
        }
        self.fill(0, 12, 1000).await?;
        self.sleep(CHECKPOINTED_MS).await;
        self.mend_and_restart(0, POWER_CUT).await?;
        // The indexes are checked at a checkpoint.
        self.fill(0, 1, 10).await?;
        self.sleep(CHECKPOINTED_MS).await;
        self.restart_with(&[]).await
    }

    /// The process ends at some step of a replacement of segments, and the power fails when the next start has begun
    /// to complete it. The state checkers judge each recovery.
    pub(super) async fn interrupted_cleaning(&mut self) -> Outcome {
        let often = [
            ("log.cleaner.enable", "true"),
            ("log.cleaner.backoff.ms", "200"),
            ("log.flush.offset.checkpoint.interval.ms", "500"),
            EARLY_SNAPSHOTS,
        ];
        self.restart_with(&often).await?;
        let configs = [
            ("cleanup.policy", "compact"),
            ("min.cleanable.dirty.ratio", "0"),
            ("segment.ms", "1"),
        ];
        self.create(&[0], &configs).await?;
        let disk = self.world.disk(0);
        let dir = disk.with_volume(|volume| self.dir_of_log(volume));
        let names = || disk.with_volume(|it| Vec::from_iter(it.names(&dir).map(str::to_owned)));
        let mut keys = 1..=u8::MAX;
        for round in 0..ROUNDS as u64 {
            self.set_sync_ms(&[0], Some(SYNC_MS));
            while !self.comes_about(|| names().iter().any(|it| it.ends_with(".swap"))).await {
                // One record that the next batch replaces, and one that must stay.
                self.write_keys([0, keys.next().ok_or("the log is not compacted")?]).await?;
            }
            self.sleep((round % 4).saturating_sub(1) * SYNC_MS).await;
            self.world.kill(0, Kill::Process);
            let left = names();
            self.world.start(0);
            self.comes_about(|| names() != left).await;
            self.mend_and_restart(0, POWER_CUT).await?;
        }
        self.restart_with(&[]).await
    }

    /// Watches for a second, and so closely that no sync passes unseen.
    async fn comes_about(&self, condition: impl Fn() -> bool) -> bool {
        let begun_ms = self.now_ms();
        while !condition() && self.now_ms() - begun_ms < 1000 {
            self.sleep(SYNC_MS / 2).await;
        }
        condition()
    }

    async fn write_keys(&self, keys: [u8; 2]) -> Outcome {
        let mut batch = BatchBuilder::new(BatchOptions::default());
        let timestamp_ms = self.world.clock(0).wall_ms();
        for key in keys.map(|key| Some(Bytes::from(vec![key]))) {
            batch.push(NewRecord { timestamp_ms, value: key.clone(), key, ..NewRecord::default() });
        }
        expect_code("Produce", self.send(0, 0, batch.build()).await?.error_code, ErrorCode::None)
    }

    /// No batch overtakes the first one of a producer. Sequence numbers wrap around, and a new epoch begins at 0
    /// and fences the old one.
    pub(super) async fn sequences(&mut self) -> Outcome {
        let node = self.any_broker();
        // An index without room for one entry: each batch has a segment of its own.
        self.create(&[node], &[("segment.index.bytes", "4")]).await?;
        let id = self.new_producer(node).await?;
        for (epoch, base_sequence, code) in [
            (0, 1, ErrorCode::NotEnoughReplicas),
            (0, i32::MAX, ErrorCode::NotEnoughReplicas),
            (0, i32::MAX, ErrorCode::None),
            (0, 1, OutOfOrderSequenceNumber),
            (0, 0, ErrorCode::None),
            (1, 1, OutOfOrderSequenceNumber),
            (1, 0, ErrorCode::None),
            (0, 1, InvalidProducerEpoch),
        ] {
            let (producer, now_ms) =
                (Producer { id, epoch, base_sequence }, self.world.clock(node).wall_ms());
            let response = self.send(node, 0, batch(Some(producer), now_ms, 10)).await?;
            expect_code(&format!("{producer:?}"), response.error_code, code)?;
        }
        // No coordinator has ever written a marker for it.
        let known = self.producers(node).await?.into_iter();
        let known = known.map(|it| (it.producer_epoch, it.last_sequence, it.coordinator_epoch));
        expect("epoch, sequence and coordinator epoch", known.collect(), vec![(1, 0, -1)])
    }

    /// What DescribeProducers says of the first partition.
    pub(super) async fn producers(&self, node: usize) -> Outcome<Vec<ProducerState>> {
        let topics = vec![TopicRequest { name: self.topic.clone(), partition_indexes: vec![0] }];
        let response =
            self.expect_ok(Target::broker(node), &DescribeProducersRequest { topics }).await?;
        let partitions = response.topics.into_iter().flat_map(|topic| topic.partitions);
        Ok(partitions.flat_map(|partition| partition.active_producers).collect())
    }
}
