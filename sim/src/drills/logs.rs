//! Drills with what logs remember, and what they cost.

use ottla::client::fetch::{EARLIEST, LATEST};
use ottla::protocol::error::ErrorCode;
use ottla::protocol::messages::create_topics_request::CreatableTopic;
use ottla::protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use ottla::protocol::messages::init_producer_id_request::InitProducerIdRequest;
use ottla::protocol::records::build::Producer;
use ottla::types::{Offset, ProducerId};

use super::{
    Drills, Outcome, PATIENCE_MS, RETENTION_PASS_MS, SMALL_SEGMENTS, batch, expect, expect_code,
};
use crate::disk::DiskLatency;
use crate::disk::volume::Volume;
use crate::world::Kill;

/// Files that a checkpoint or a snapshot may have open beside a drill.
const FILES_BESIDE_MAX: usize = 16;

impl Drills {
    /// Append times do not go back with the clock.
    pub(super) async fn append_times(&mut self) -> Outcome {
        let node = self.any_broker();
        self.create(&[node], &[("message.timestamp.type", "LogAppendTime")]).await?;
        let mut times_ms = vec![];
        for jump_ms in [-5000, 6000, 0] {
            times_ms.push(self.send(node, 0, batch(None, 0, 10)).await?.log_append_time_ms);
            self.world.clock(node).jump_wall(jump_ms);
        }
        let steps = (times_ms[1] - times_ms[0], times_ms[2] > times_ms[0]);
        expect("step with the clock behind, and whether it goes on", steps, (0, true))
    }

    /// A retry is recognised after retention has deleted all records of its producer, and after a crash.
    pub(super) async fn retry_after_retention(&mut self) -> Outcome {
        self.create(&[0], &[("retention.ms", "1000")]).await?;
        let (first, now_ms) = ((self.new_producer(0).await?, 0), self.world.clock(0).wall_ms());
        self.produce_in_sequence(0, first, now_ms).await?;
        within!(self, RETENTION_PASS_MS, self.offset(0, EARLIEST).await == Some(Offset(1)));
        self.world.kill(0, Kill::Process);
        self.world.start(0);
        within!(self, PATIENCE_MS, self.offset(0, LATEST).await.is_some());
        expect("offset of the retry", self.produce_in_sequence(0, first, now_ms).await?, 0)
    }

    /// A roll that finds no inode, at any of its steps, keeps no files open, and succeeds later.
    pub(super) async fn failing_rolls(&mut self) -> Outcome {
        let disk = self.world.disk(0);
        self.create(&[0], &SMALL_SEGMENTS).await?;
        self.fill(0, 3, 10).await?;
        for spare_files in 0..5 {
            let before = self.open_files();
            disk.limit_space(1 << 24, Some(spare_files));
            for _ in 0..3 * FILES_BESIDE_MAX {
                self.produce(0, 10).await?;
            }
            self.expect_few_more_files(before)?;
            disk.set_capacity(self.plan.nodes[0].hardware.disk_bytes);
            within!(self, 10_000, self.takes_records(0).await);
        }
        Ok(())
    }

    /// An empty partition holds no file open, and the partitions of a DeleteRecords share their syncs.
    pub(super) async fn many_partitions(&mut self) -> Outcome {
        const PARTITIONS: i32 = 40;
        const SYNC_MS: u64 = 50;
        let (before, name) = (self.open_files(), self.topic.clone());
        let (num_partitions, replication_factor) = (PARTITIONS, 1);
        let topic =
            CreatableTopic { name, num_partitions, replication_factor, ..Default::default() };
        expect_code("CreateTopics", self.try_create(0, topic).await?, ErrorCode::None)?;
        self.expect_few_more_files(before)?;
        let mut partitions = vec![];
        for partition_index in (0..PARTITIONS).chain(0..PARTITIONS) {
            let offset = self.send(0, partition_index, batch(None, 0, 10)).await?.base_offset;
            partitions.extend(
                (offset == 1).then_some(DeleteRecordsPartition { partition_index, offset }),
            );
        }
        let topics = vec![DeleteRecordsTopic { name: self.topic.clone(), partitions }];
        let request = DeleteRecordsRequest { topics, timeout_ms: 30_000 };
        let sync_micros = SYNC_MS * 1000..SYNC_MS * 1000 + 1;
        self.world.disk(0).set_latency(DiskLatency { sync_micros, ..DiskLatency::default() });
        within!(self, PARTITIONS as u64 * SYNC_MS, {
            let topics = self.call(0, &request).await?.topics;
            let results = topics.iter().flat_map(|topic| &topic.partitions);
            results.filter(|result| result.low_watermark == 1).count() == PARTITIONS as usize
        });
        self.world.disk(0).set_latency(self.plan.nodes[0].latency.clone());
        // So many logs are recovered with shared syncs, too.
        self.world.kill(0, Kill::Process);
        self.world.start(0);
        within!(self, PATIENCE_MS, self.offset(0, EARLIEST).await == Some(Offset(1)));
        Ok(())
    }

    fn open_files(&self) -> usize {
        self.world.disk(0).with_volume(Volume::open_files)
    }

    fn expect_few_more_files(&self, before: usize) -> Outcome {
        match self.open_files() {
            open if open > before + FILES_BESIDE_MAX => Err(format!("{open} files after {before}")),
            _ => Ok(()),
        }
    }

    pub(super) async fn new_producer(&self, node: usize) -> Outcome<ProducerId> {
        let request = InitProducerIdRequest { transactional_id: None, ..Default::default() };
        let response = self.call(node, &request).await?;
        expect_code("InitProducerId", response.error_code, ErrorCode::None)?;
        Ok(ProducerId(response.producer_id))
    }

    /// Sends the record with this sequence number, and returns its offset.
    pub(super) async fn produce_in_sequence(
        &self,
        node: usize,
        (id, base_sequence): (ProducerId, i32),
        timestamp_ms: i64,
    ) -> Outcome<i64> {
        let producer = Producer { id, epoch: 0, base_sequence };
        let response = self.send(node, 0, batch(Some(producer), timestamp_ms, 10)).await?;
        expect_code("Produce", response.error_code, ErrorCode::None)?;
        Ok(response.base_offset)
    }
}
