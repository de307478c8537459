//! Drills with what logs remember, and what they cost.

use std::path::Path;

use ottla_base::types::{Offset, ProducerId};
use ottla_client::fetch::{EARLIEST, FetchOptions, LATEST};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::create_topics_request::CreatableTopic;
use ottla_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use ottla_protocol::messages::init_producer_id_request::InitProducerIdRequest;
use ottla_protocol::records::build::Producer;
use ottla_sim_check::state::image::newest_snapshot;
use ottla_sim_plan::DATA_DIR;
use ottla_sim_world::disk::files_below;
use ottla_sim_world::disk::volume::Volume;
use ottla_sim_world::world::Kill;

use super::{
    Drills, FREQUENT_RETENTION, Outcome, PATIENCE_MS, SMALL_SEGMENTS, batch, expect, expect_code,
    text,
};

/// Files that a checkpoint or a snapshot may have open beside a drill.
const FILES_BESIDE_MAX: usize = 16;

/// Longer than `log.flush.offset.checkpoint.interval.ms`.
const CHECKPOINT_MS: u64 = 70_000;

/// In ListOffsets: the record with the largest timestamp (KIP-734).
const MAX_TIMESTAMP: i64 = -3;

impl Drills {
    /// Append times follow the clock, also back from a time that was wrong.
    pub(super) async fn append_times(&mut self) -> Outcome {
        let node = self.any_broker();
        self.create(&[node], &[("message.timestamp.type", "LogAppendTime")]).await?;
        let mut times_ms = vec![];
        for jump_ms in [60_000, -60_000, 0] {
            times_ms.push(self.send(node, 0, batch(None, 1, 10)).await?.log_append_time_ms);
            self.world.clock(node).jump_wall(jump_ms);
        }
        let steps = (times_ms[1] > times_ms[0], times_ms[2] < times_ms[1]);
        expect("whether the time goes ahead with the clock, and back", steps, (true, true))
    }

    /// A retry is recognised after retention has deleted all records of its producer, and after a crash.
    pub(super) async fn retry_after_retention(&mut self) -> Outcome {
        self.restart_with(&FREQUENT_RETENTION).await?;
        self.create(&[0], &[("retention.ms", "1000")]).await?;
        let (first, now_ms) = ((self.new_producer(0).await?, 0), self.world.clock(0).wall_ms());
        self.produce_in_sequence(0, first, now_ms).await?;
        within!(self, 5000, self.offset(0, EARLIEST).await == Some(Offset(1)));
        self.operator.set_options(&[]);
        self.world.kill(0, Kill::Process);
        self.world.start(0);
        within!(self, PATIENCE_MS, self.offset(0, LATEST).await.is_some());
        expect("offset of the retry", self.produce_in_sequence(0, first, now_ms).await?, 0)?;
        // The same if a client has deleted them, before the usual checkpoint of the high watermark.
        self.set_topic_option(0, "retention.ms", "-1").await?;
        self.produce_in_sequence(0, (first.0, 1), now_ms).await?;
        let mut client = self.client(0);
        let topic = client.topic(&self.topic).await.map_err(text)?;
        client.delete_records(&topic, 0, None).await.map_err(text)?;
        self.mend_and_restart(0, Kill::Process).await?;
        within!(self, PATIENCE_MS, self.offset(0, LATEST).await.is_some());
        expect("offset of the retry", self.produce_in_sequence(0, (first.0, 1), now_ms).await?, 1)
    }

    /// A roll that finds no inode, at any of its steps, keeps no files open, and succeeds later.
    pub(super) async fn failing_rolls(&mut self) -> Outcome {
        let disk = self.world.disk(0);
        self.create(&[0], &SMALL_SEGMENTS).await?;
        self.fill(0, 3, 10).await?;
        for spare_files in 0..5 {
            let mut before = self.open_files();
            disk.limit_space(1 << 24, Some(spare_files));
            for _ in 0..3 * FILES_BESIDE_MAX {
                // Other logs may free inodes. A roll that succeeds keeps files open until the next checkpoint.
                if self.produce(0, 10).await? == 0 {
                    before = self.open_files();
                }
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
            let offset = self.send(0, partition_index, batch(None, 1, 10)).await?.base_offset;
            partitions.extend(
                (offset == 1).then_some(DeleteRecordsPartition { partition_index, offset }),
            );
        }
        let topics = vec![DeleteRecordsTopic { name: self.topic.clone(), partitions }];
        let request = DeleteRecordsRequest { topics, timeout_ms: 30_000 };
        self.set_sync_ms(&[0], Some(SYNC_MS));
        within!(self, PARTITIONS as u64 * SYNC_MS, {
            let topics = self.call(0, &request).await?.topics;
            let results = topics.iter().flat_map(|topic| &topic.partitions);
            results.filter(|result| result.low_watermark == 1).count() == PARTITIONS as usize
        });
        self.set_sync_ms(&[0], None);
        // So many logs are recovered with shared syncs, too.
        self.world.kill(0, Kill::Process);
        self.world.start(0);
        within!(self, PATIENCE_MS, self.offset(0, EARLIEST).await == Some(Offset(1)));
        Ok(())
    }

    /// A stop waits for no consumer. A start builds no index anew, and knows the timestamps that no index has.
    pub(super) async fn restarts(&mut self) -> Outcome {
        self.create(&[0], &SMALL_SEGMENTS).await?;
        for timestamp_ms in [900, 100, 200, 300, 400, 500] {
            self.send(0, 0, batch(None, timestamp_ms, 10)).await?;
        }
        expect("largest timestamp", self.offset(0, MAX_TIMESTAMP).await, Some(Offset(0)))?;
        self.set_topic_option(0, "index.interval.bytes", "4096").await?;
        self.set_topic_option(0, "segment.index.bytes", "4096").await?;
        let disk = self.world.disk(0);
        let index = disk.with_volume(|it| self.dir_of_log(it)).join(format!("{:020}.index", 0));
        let inode = disk.with_volume(|volume| volume.find(&index));
        for (last, is_killed) in [(7, true), (9, false)] {
            for offset in [last - 1, last] {
                self.send(0, 0, batch(None, 1000 * offset, 10)).await?;
            }
            self.sleep(CHECKPOINT_MS).await;
            match is_killed {
                true => self.world.kill(0, Kill::Process),
                false => self.stop_beside_waiting_fetch(Offset(last + 1)).await?,
            }
            self.world.start(0);
            within!(self, PATIENCE_MS, self.offset(0, LATEST).await.is_some());
            for timestamp_ms in [MAX_TIMESTAMP, 1000 * last] {
                expect("offset by time", self.offset(0, timestamp_ms).await, Some(Offset(last)))?;
            }
            expect("the first index", disk.with_volume(|volume| volume.find(&index)), inode)?;
        }
        // Neither the bytes nor the hour between two snapshots are reached.
        let bytes = self.option("metadata.log.max.record.bytes.between.snapshots");
        let interval_ms = self.option("metadata.log.max.snapshot.interval.ms");
        if bytes > Some(1 << 20) && interval_ms.unwrap_or(0) == 0 && self.now_ms() < 3_000_000 {
            let mut files = disk.with_volume(|volume| files_below(volume, Path::new(DATA_DIR)));
            files.retain(|path| path.extension().is_some_and(|kind| kind == "checkpoint"));
            // The one that the directory was formatted with.
            expect(&format!("metadata snapshots {files:?}"), files.len(), 1)?;
        }
        Ok(())
    }

    async fn stop_beside_waiting_fetch(&self, end: Offset) -> Outcome {
        let mut client = self.client(0);
        let topic = client.topic(&self.topic).await.map_err(text)?;
        let options = FetchOptions { wait_ms_max: 20_000, ..FetchOptions::default() };
        let stopping = async {
            self.sleep(100).await;
            self.stop(0);
            within!(self, 3000, !self.world.is_running(0));
            Ok(())
        };
        tokio::join!(biased; client.fetch(&topic, 0, end, &options), stopping).1
    }

    /// A large segment gets a producer snapshot, so that a start need not read all of it. Its files stay for
    /// `file.delete.delay.ms` after their deletion, because readers may still use them.
    pub(super) async fn large_log(&mut self) -> Outcome {
        let large = ("segment.bytes", "1000000000");
        let configs = [large, ("segment.index.bytes", "4096"), ("file.delete.delay.ms", "8000")];
        self.create(&[0], &configs).await?;
        self.fill(0, 5, 900_000).await?;
        let newest = |it: &Volume| newest_snapshot(it, &self.dir_of_log(it), Offset(5));
        within!(self, CHECKPOINT_MS, self.world.disk(0).with_volume(newest) == Offset(5));
        self.client(0).delete_topic(&self.topic).await.map_err(text)?;
        self.sleep(5000).await;
        expect("the files are still there", self.record_bytes() > 0, true)?;
        within!(self, 10_000, self.record_bytes() == 0);
        Ok(())
    }

    pub(super) fn open_files(&self) -> usize {
        self.world.disk(0).with_volume(Volume::open_files)
    }

    pub(super) fn expect_few_more_files(&self, before: usize) -> Outcome {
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
