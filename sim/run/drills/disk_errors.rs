//! Drills in which one call of the disk fails in the middle of work that has many steps.
//!
//! A random fault nearly always strikes the first step of whatever comes next. Here the seed chooses the step. The
//! node may give up its directory or stop; after a restart the work must be completed, and nothing be lost.

use std::path::Path;

use ottla_base::types::Offset;
use ottla_client::fetch::{EARLIEST, LATEST};
use ottla_metadata::image::ConfigResource;
use ottla_protocol::messages::describe_log_dirs_request::DescribeLogDirsRequest;
use ottla_protocol::records::build::Producer;
use ottla_sim_check::state::image::{View, segment_path};
use ottla_sim_plan::{DATA_DIR, SECOND_DIR};
use ottla_sim_workload::BROKER_PORT;
use ottla_sim_world::disk::faults::Fault;
use ottla_sim_world::disk::power_loss::SurvivingWrites;
use ottla_sim_world::disk::volume::Volume;
use ottla_sim_world::net::link::LinkFault;
use ottla_sim_world::world::{Kill, id_of};
use ottla_storage::directory::name::METADATA_LOG;

use super::options::{DELETE, SET};
use super::{
    Drills, FREQUENT_RETENTION, MOVE_REPORTED_MS, Outcome, PATIENCE_MS, SMALL_SEGMENTS, batch,
    expect, text,
};

const RECORDS: i64 = 8;
const SYNCED_WITHIN_MS: i32 = 100;
/// Up to so many calls succeed before the one that fails.
const CALLS_BEFORE_MAX: u64 = 12;
const MOVE_RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";

impl Drills {
    /// The leader changes again while a follower prepares to truncate its logs. No checkpoint may vouch for the
    /// records that are gone.
    pub(super) async fn leader_change_in_truncation(&mut self) -> Outcome {
        let [former, second] = self.two_brokers();
        let third = self.third_broker([former, second])?;
        self.create_partitions(2, &[former, second, third], &[]).await?;
        self.fill(former, 1, 10).await?;
        self.break_links(former, &LinkFault::Cut { port: Some(BROKER_PORT) }, true);
        for index in [0, 1] {
            let request = self.produce_request(index, batch(None, 1, 10))?;
            self.append(former, &request, SYNCED_WITHIN_MS).await?;
        }
        self.elect_first_of(&[second, third, former]).await?;
        // Until the recovery points are beyond the uncommitted records.
        self.wait_for_checkpoints().await;
        let disk = self.world.disk(former);
        let dir = disk.with_volume(|volume| self.dir_of_log(volume));
        let checkpoint = dir.with_file_name("recovery-point-offset-checkpoint.tmp");
        self.set_sync_ms(&[former], Some(500));
        self.heal_links();
        let is_truncated = || self.checker.durable_end(former, &self.topic) < Offset(2);
        within!(self, PATIENCE_MS, is_truncated() || disk.with_volume(|it| it.exists(&checkpoint)));
        self.elect_first_of(&[third, second, former]).await?;
        within!(self, PATIENCE_MS, is_truncated());
        let (checkpoint, too_far) = (checkpoint.with_extension(""), format!("{} 0 2", self.topic));
        for _ in 0..30 {
            self.sleep(100).await;
            let contents = disk.with_volume(|volume| volume.get(&checkpoint));
            let is_too_far = String::from_utf8_lossy(&contents).lines().any(|line| line == too_far);
            expect("the recovery point is beyond the end", is_too_far, false)?;
        }
        self.mend_and_restart(former, Kill::Process).await
    }

    /// A former leader has diverged where the new one has deleted its records, and crashes before it has removed its
    /// own. It must not be in sync with these, nor remember their producers.
    pub(super) async fn interrupted_full_truncation(&mut self) -> Outcome {
        let [former, leader] = self.two_brokers();
        self.create(&[former, leader], &[]).await?;
        self.fill(former, 1, 10).await?;
        let id = self.new_producer(former).await?;
        self.break_links(former, &LinkFault::Cut { port: Some(BROKER_PORT) }, true);
        // Its log ends before the start of the leader's, there, or after it.
        for base_sequence in 0..*self.prng.pick(&[1, 2, 2, 2, 3]) {
            let producer = Producer { id, epoch: 0, base_sequence };
            let request = self.produce_request(
                0,
                batch(Some(producer), self.world.clock(former).wall_ms(), 10),
            )?;
            self.append(former, &request, SYNCED_WITHIN_MS).await?;
        }
        self.elect_first_of(&[leader, former]).await?;
        self.world.kill(former, Kill::Process);
        within!(self, PATIENCE_MS, self.partition().isr.len() == 1);
        self.fill(leader, 2, 10).await?;
        let mut client = self.client(leader);
        let topic = client.topic(&self.topic).await.map_err(text)?;
        client.delete_records(&topic, 0, None).await.map_err(text)?;
        let disk = self.world.disk(former);
        let dir = disk.with_volume(|volume| self.dir_of_log(volume));
        let starts = dir.with_file_name("log-start-offset-checkpoint");
        let has_start = |volume: &Volume| {
            let entry = format!("{} 0 ", self.topic);
            volume.exists(&starts) && String::from_utf8_lossy(&volume.get(&starts)).contains(&entry)
        };
        // A fenced broker could not join anyway.
        within!(self, PATIENCE_MS, self.checker.is_fenced(former));
        self.world.start(former);
        within!(self, PATIENCE_MS, !self.checker.is_fenced(former));
        self.sleep(1000).await;
        self.set_sync_ms(&[former], Some(200));
        self.heal_links();
        let is_in_sync = || self.partition().isr.len() == 2;
        within!(self, 2 * PATIENCE_MS, disk.with_volume(has_start) || is_in_sync());
        let has_records = disk.with_volume(|volume| volume.exists(&segment_path(&dir, Offset(0))));
        expect("in sync with diverged records", is_in_sync() && has_records, false)?;
        self.mend_and_restart(former, Kill::Process).await?;
        self.elect_first_of(&[former, leader]).await?;
        within!(self, PATIENCE_MS, self.takes_records(former).await);
        expect("producers of diverged records", self.producers(former).await?.len(), 0)
    }

    /// A truncation leaves all entries of an index. The next checkpoint must sync them.
    pub(super) async fn index_after_truncation(&mut self) -> Outcome {
        let [former, leader] = self.diverge().await?;
        self.heal_links();
        within!(self, PATIENCE_MS, self.takes_records(leader).await);
        let is_synced = |volume: &Volume| {
            let first = segment_path(&self.dir_of_log(volume), Offset(0));
            !volume.has_unsynced_writes(&first.with_extension("timeindex"))
        };
        within!(self, 60_000 + PATIENCE_MS, self.world.disk(former).with_volume(is_synced));
        Ok(())
    }

    /// The sync of a truncation to the recovery point fails. After a restart no power loss may bring the records back.
    pub(super) async fn failed_truncation_sync(&mut self) -> Outcome {
        let [former, _] = self.diverge().await?;
        self.wait_for_checkpoints().await;
        let disk = self.world.disk(former);
        let path = disk.with_volume(|volume| segment_path(&self.dir_of_log(volume), Offset(0)));
        disk.arm(Fault::FailSync, Some(&path), self.prng.fork(1));
        self.heal_links();
        within!(self, PATIENCE_MS, self.checker.durable_end(former, &self.topic) < Offset(3));
        self.sleep(1000).await;
        self.mend_and_restart(former, Kill::Process).await?;
        let len = |view: View| disk.with_volume(|it| view.file(it, &path).map(|file| file.len()));
        within!(self, 10_000, len(View::Disk) == len(View::Cache));
        Ok(())
    }

    /// The first broker has led, and is cut off. It has two committed records, the second with index entries, and
    /// one that the other broker lacks.
    async fn diverge(&mut self) -> Outcome<[usize; 2]> {
        let [former, leader] = self.two_brokers();
        self.create(&[former, leader], &[("index.interval.bytes", "500")]).await?;
        self.fill(former, 1, 600).await?;
        self.fill(former, 1, 10).await?;
        self.break_links(former, &LinkFault::Cut { port: Some(BROKER_PORT) }, true);
        let request = self.produce_request(0, batch(None, 1, 10))?;
        self.append(former, &request, SYNCED_WITHIN_MS).await?;
        self.elect_first_of(&[leader, former]).await?;
        Ok([former, leader])
    }

    /// A follower cannot begin the next segment of its metadata log until the leader has deleted these records. It
    /// goes on from a snapshot, and its next start must not take the failed segment for a part of the log.
    pub(super) async fn failing_metadata_roll(&mut self) -> Outcome {
        self.restart_with(&[
            ("metadata.log.max.record.bytes.between.snapshots", "1"),
            ("metadata.max.retention.bytes", "1"),
            ("metadata.max.idle.interval.ms", "0"),
            ("metadata.log.segment.ms", "100"),
        ])
        .await?;
        let leader = self.controller();
        let follower = self.plan.spare_brokers().into_iter().find(|it| *it != leader);
        let follower = follower.ok_or("no follower")?;
        let broker = self.plan.brokers().find(|it| *it != follower).ok_or("no other broker")?;
        self.create(&[broker], &[]).await?;
        self.sleep(MOVE_REPORTED_MS).await;
        let next =
            segment_path(&Path::new(DATA_DIR).join(METADATA_LOG), self.checker.metadata_end());
        let disk = self.world.disk(follower);
        (0..500).for_each(|nth| disk.arm(Fault::FailOpen, Some(&next), self.prng.fork(nth)));
        for hours in 1..=5 {
            self.set_topic_option(broker, "retention.ms", &(hours * 3_600_000).to_string()).await?;
            self.sleep(200).await;
        }
        self.propagate().await?;
        self.mend_and_restart(follower, Kill::Process).await?;
        self.restart_with(&[]).await
    }

    /// Deleted files that cannot be removed at first do not keep their disk space until the next start.
    pub(super) async fn failing_removals(&mut self) -> Outcome {
        let configs = [&SMALL_SEGMENTS[..], &[("file.delete.delay.ms", "3000")]].concat();
        self.restart_with(&FREQUENT_RETENTION).await?;
        self.create(&[0], &configs).await?;
        self.fill(0, RECORDS as usize, 1000).await?;
        let dir = self.world.disk(0).with_volume(|volume| self.dir_of_log(volume));
        let mut client = self.client(0);
        let topic = client.topic(&self.topic).await.map_err(text)?;
        client.delete_records(&topic, 0, Some(Offset(RECORDS - 1))).await.map_err(text)?;
        self.fail_removal(&dir, |name| name.ends_with(".log.deleted")).await?;
        client.delete_topic(&self.topic).await.map_err(text)?;
        let is_deleted = |name: &str| name.starts_with(&topic.name) && name.ends_with("-delete");
        self.fail_removal(dir.parent().ok_or("no log directory")?, is_deleted).await?;
        self.restart_with(&[]).await
    }

    /// Waits for an entry of `dir`, lets its first removal fail, and waits until it is gone.
    async fn fail_removal(&self, dir: &Path, is_meant: impl Fn(&str) -> bool) -> Outcome {
        let disk = self.world.disk(0);
        let find = || {
            let entries = disk.with_volume(|volume| volume.list(dir)).ok()?;
            entries.iter().find(|entry| is_meant(&entry.name)).map(|entry| dir.join(&entry.name))
        };
        within!(self, PATIENCE_MS, find().is_some());
        disk.arm(Fault::FailRemove, find().as_deref(), self.prng.fork(1));
        within!(self, 20_000, find().is_none());
        Ok(())
    }

    /// A log moves to the other directory: slowly, so that it can be watched, and back with an error.
    pub(super) async fn failing_move(&mut self) -> Outcome {
        let node = self.any_broker();
        self.create(&[node], &SMALL_SEGMENTS).await?;
        self.move_topic(node, &self.topic, DATA_DIR).await?;
        self.fill(node, RECORDS as usize, 1000).await?;
        let broker = ConfigResource::broker(id_of(node));
        self.alter(node, &broker, (SET, MOVE_RATE, "1000")).await?;
        self.begin_move(node, &self.topic, SECOND_DIR).await?;
        self.sleep(500).await;
        // A move to where the log is cancels the other one.
        self.begin_move(node, &self.topic, DATA_DIR).await?;
        let names = || self.world.disk(node).with_volume(|it| it.list(Path::new(SECOND_DIR)));
        let is_copy = |name: &str| name.starts_with(&*self.topic) && name.ends_with("-future");
        within!(self, 2500, !names().map_err(text)?.iter().any(|entry| is_copy(&entry.name)));
        self.begin_move(node, &self.topic, SECOND_DIR).await?;
        self.sleep(3000).await;
        let copies = self.copies(node).await?;
        let is_under_way = matches!(copies[..], [(false, 0), (true, 1..RECORDS)]);
        expect(&format!("a log and a part of its copy in {copies:?}"), is_under_way, true)?;
        self.alter(node, &broker, (DELETE, MOVE_RATE, "")).await?;
        within!(self, 5000, self.copies(node).await? == [(false, 0)]);
        // The last steps of a move are syncs of directories, and renames.
        let dir = Path::new(*self.prng.pick(&[DATA_DIR, SECOND_DIR]));
        if self.prng.happens(0.5) {
            let (calls_before, prng) = (self.prng.between(0..6) as u32, self.prng.fork(2));
            self.world.disk(node).arm_later(Fault::FailSyncDir, Some(dir), calls_before, prng);
        } else {
            self.fail_a_call(node, dir);
        }
        let _ = self.begin_move(node, &self.topic, DATA_DIR).await;
        self.sleep(2000).await;
        let end = Offset(RECORDS + i64::from(self.takes_records(node).await));
        self.recover(node, 1000).await?;
        within!(self, PATIENCE_MS, self.offset(node, LATEST).await >= Some(end));
        expect("start", self.offset(node, EARLIEST).await, Some(Offset(0)))?;
        within!(self, PATIENCE_MS, self.copies(node).await? == [(false, 0)]);
        Ok(())
    }

    /// For each directory that has the log: whether it is a future one, and by how many records it lags.
    async fn copies(&self, node: usize) -> Outcome<Vec<(bool, i64)>> {
        let dirs = self.call(node, &DescribeLogDirsRequest { topics: None }).await?.results;
        let topics = dirs.iter().flat_map(|dir| &dir.topics).filter(|it| it.name == self.topic);
        let partitions = topics.flat_map(|topic| &topic.partitions);
        Ok(partitions.map(|it| (it.is_future_key, it.offset_lag)).collect())
    }

    fn fail_a_call(&mut self, node: usize, below: &Path) {
        let (fault, most) =
            (*self.prng.pick(&Fault::ERRORS), self.prng.between(1..CALLS_BEFORE_MAX));
        let (calls_before, prng) = (self.prng.between(0..most) as u32, self.prng.fork(1));
        self.world.disk(node).arm_later(fault, Some(below), calls_before, prng);
    }

    /// After some time the disk is mended, and the node is started anew.
    async fn recover(&mut self, node: usize, after_ms: u64) -> Outcome {
        self.sleep(after_ms).await;
        let how = *self.prng.pick(&[Kill::Process, Kill::Power(SurvivingWrites::Scattered)]);
        self.mend_and_restart(node, how).await
    }

    /// Mends the disk, kills the node, and waits until the cluster is whole again.
    pub(super) async fn mend_and_restart(&self, node: usize, how: Kill) -> Outcome {
        let planned = &self.plan.nodes[node];
        self.world.disk(node).heal(planned.latency.clone(), planned.hardware.disk_bytes);
        self.world.kill(node, how);
        self.world.start(node);
        within!(self, PATIENCE_MS, self.is_healthy());
        Ok(())
    }
}
