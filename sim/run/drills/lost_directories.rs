//! Drills in which a broker cannot use a log directory, or has lost it, while its replicas change.

use std::path::Path;

use ottla_base::types::Offset;
use ottla_client::fetch::LATEST;
use ottla_sim_check::state::image::segment_path;
use ottla_sim_check::state::log_dir;
use ottla_sim_plan::{DATA_DIR, SECOND_DIR};
use ottla_sim_world::disk::faults::Fault;
use ottla_sim_world::disk::power_loss::SurvivingWrites;
use ottla_sim_world::disk::volume::Volume;
use ottla_sim_world::world::{Kill, id_of};

use super::{
    Drills, MOVE_REPORTED_MS, Outcome, PATIENCE_MS, PROMPT_MS, SMALL_SEGMENTS, batch, expect,
};
use crate::nemesis::replace_unneeded_disk;

impl Drills {
    /// A log disappears before the controller has heard that it moved. It does not begin empty in its old place.
    pub(super) async fn log_lost_after_move(&mut self) -> Outcome {
        let [leader, follower] = self.two_brokers();
        self.create(&[leader, follower], &[("min.insync.replicas", "2")]).await?;
        self.fill(leader, 4, 10).await?;
        self.move_topic(follower, &self.topic, DATA_DIR).await?;
        self.begin_move(follower, &self.topic, SECOND_DIR).await?;
        let (disk, log) = (self.world.disk(follower), format!("{}-0", self.topic));
        let is_moved = |volume: &Volume| {
            log_dir(volume, &log).starts_with(SECOND_DIR)
                && volume.list(&Path::new(DATA_DIR).join(&log)).is_err()
        };
        within!(self, PATIENCE_MS, disk.with_volume(is_moved));
        let dir = self.checker.give_up_replica(follower, &self.topic, Offset(4));
        self.stopped(follower).await?;
        disk.remove_dir(&dir.ok_or("the replica is needed")?);
        disk.sync_everything();
        self.world.start(follower);
        within!(self, PATIENCE_MS, self.is_healthy() && self.takes_records(leader).await);
        Ok(())
    }

    /// A replica leaves a broker that cannot write its checkpoints. The process ends when some of the files are
    /// removed, and the replica comes back. It is copied anew, from its first record.
    pub(super) async fn interrupted_deletion(&mut self) -> Outcome {
        let [leader, follower] = self.two_brokers();
        self.create(&[leader, follower], &SMALL_SEGMENTS).await?;
        self.fill(leader, 8, 10).await?;
        self.wait_for_checkpoints().await;
        let disk = self.world.disk(follower);
        let dir = disk.with_volume(|volume| self.dir_of_log(volume));
        let checkpoint = dir.with_file_name("recovery-point-offset-checkpoint.tmp");
        (0..100).for_each(|nth| disk.arm(Fault::NoSpace, Some(&checkpoint), self.prng.fork(nth)));
        self.reassign(leader, Some(&[leader])).await?;
        let first = segment_path(&dir, Offset(0));
        within!(self, PATIENCE_MS, !disk.with_volume(|volume| volume.exists(&first)));
        self.world.kill(follower, Kill::Power(SurvivingWrites::Scattered));
        within!(self, PATIENCE_MS, self.reassign(leader, Some(&[leader, follower])).await.is_ok());
        self.mend_and_restart(follower, Kill::Process).await?;
        expect("end of the copy", self.checker.durable_end(follower, &self.topic), Offset(8))
    }

    /// A replica leaves a broker whose directory has failed, and comes back. The next start finds one log of it.
    pub(super) async fn returning_replica(&mut self) -> Outcome {
        let [leader, follower] = self.two_brokers();
        self.create(&[leader, follower], &[]).await?;
        self.fill(leader, 2, 10).await?;
        self.move_topic(follower, &self.topic, SECOND_DIR).await?;
        self.fail_second_dir(follower);
        self.produce(leader, 10).await?;
        within!(self, PATIENCE_MS, self.partition().isr == [id_of(leader)]);
        for replicas in [&[leader][..], &[leader, follower]] {
            self.reassign(leader, Some(replicas)).await?;
            self.propagate().await?;
        }
        self.sleep(2000).await;
        self.mend_and_restart(follower, Kill::Process).await
    }

    /// A log has just moved, so the controller knows only its former directory. The next start cannot read it, and
    /// must not begin it anew there.
    pub(super) async fn unreadable_log(&mut self) -> Outcome {
        let node = self.any_broker();
        self.create(&[node], &[]).await?;
        self.fill(node, 2, 10).await?;
        self.move_topic(node, &self.topic, DATA_DIR).await?;
        self.move_unreported(node, SECOND_DIR).await?;
        self.world.kill(node, Kill::Process);
        let disk = self.world.disk(node);
        let log = disk.with_volume(|volume| self.dir_of_log(volume));
        disk.arm(Fault::FailRead, Some(&log), self.prng.fork(1));
        self.world.start(node);
        within!(self, PATIENCE_MS, self.world.is_serving(node));
        // A change of the partition makes the broker look at it again.
        self.set_topic_option(node, "flush.messages", "2").await?;
        self.set_topic_option(node, "flush.messages", "1").await?;
        self.sleep(2000).await;
        expect("end of a log in a failed directory", self.offset(node, LATEST).await, None)?;
        self.mend_and_restart(node, Kill::Process).await?;
        within!(self, PATIENCE_MS, self.offset(node, LATEST).await == Some(Offset(2)));
        Ok(())
    }

    /// A directory fails after a log has left it, and the old log's new name is not durable. After a power cut that
    /// log may be back, and must still have the mark of its move.
    pub(super) async fn failure_during_removal(&mut self) -> Outcome {
        let node = self.any_broker();
        self.create(&[node], &[("file.delete.delay.ms", "0")]).await?;
        self.fill(node, 2, 10).await?;
        // Each power cut keeps other changes.
        for _ in 0..8 {
            self.move_unreported(node, SECOND_DIR).await?;
            self.sleep(PROMPT_MS).await;
            self.set_sync_ms(&[node], Some(100));
            self.move_unreported(node, DATA_DIR).await?;
            let (disk, from) = (self.world.disk(node), Path::new(SECOND_DIR));
            // A later sync would make the new name durable after all.
            (0..3).for_each(|nth| disk.arm(Fault::FailSyncDir, Some(from), self.prng.fork(nth)));
            self.sleep(3000).await;
            self.mend_and_restart(node, Kill::Power(SurvivingWrites::Scattered)).await?;
            within!(self, PATIENCE_MS, self.offset(node, LATEST).await == Some(Offset(2)));
        }
        Ok(())
    }

    /// A move fails in its last step, while a fetch of the follower is answered. The follower goes on.
    pub(super) async fn abandoned_move(&mut self) -> Outcome {
        let [leader, follower] = self.two_brokers();
        self.create(&[leader, follower], &[]).await?;
        self.fill(leader, 2, 10).await?;
        self.move_topic(follower, &self.topic, DATA_DIR).await?;
        let disk = self.world.disk(follower);
        let log = disk.with_volume(|volume| self.dir_of_log(volume));
        disk.arm(
            Fault::FailRename,
            Some(&log.join("moved-to-another-log-directory.tmp")),
            self.prng.fork(1),
        );
        // An idle partition would not be in the fetch.
        self.fill(leader, 1, 10).await?;
        self.set_sync_ms(&[follower], Some(200));
        self.begin_move(follower, &self.topic, SECOND_DIR).await?;
        self.sleep(5000).await;
        self.set_sync_ms(&[follower], None);
        within!(self, 2 * PROMPT_MS, self.takes_records(leader).await);
        expect("size of the in-sync set", self.partition().isr.len(), 2)
    }

    /// The old log cannot be removed after a move. A move back must not take it for the copy.
    pub(super) async fn move_onto_old_log(&mut self) -> Outcome {
        let node = self.any_broker();
        self.create(&[node], &[]).await?;
        self.fill(node, 2, 10).await?;
        self.move_topic(node, &self.topic, DATA_DIR).await?;
        self.set_sync_ms(&[node], Some(100));
        self.move_unreported(node, SECOND_DIR).await?;
        let old = Path::new(DATA_DIR).join(format!("{}-0", self.topic));
        self.world.disk(node).arm(Fault::FailRename, Some(&old), self.prng.fork(1));
        self.sleep(3000).await;
        self.move_topic(node, &self.topic, DATA_DIR).await?;
        self.mend_and_restart(node, Kill::Process).await?;
        within!(self, PATIENCE_MS, self.offset(node, LATEST).await == Some(Offset(2)));
        Ok(())
    }

    /// A leader cannot create its logs in one directory. The controller does not know yet where they are.
    pub(super) async fn failing_creation(&mut self) -> Outcome {
        const PARTITIONS: i32 = 4;
        let [leader, follower] = self.two_brokers();
        for index in 0..PARTITIONS {
            let log = Path::new(SECOND_DIR).join(format!("{}-{index}", self.topic));
            self.world.disk(leader).arm(Fault::FailOpen, Some(&log), self.prng.fork(1));
        }
        self.create_partitions(PARTITIONS, &[leader, follower], &[]).await?;
        for index in 0..PARTITIONS {
            let takes = async |node| {
                let response = self.send(node, index, batch(None, 1, 10)).await;
                response.is_ok_and(|response| response.error_code == 0)
            };
            within!(self, 2 * MOVE_REPORTED_MS, takes(leader).await || takes(follower).await);
        }
        self.mend_and_restart(leader, Kill::Process).await
    }

    /// A broker that was eligible starts with an empty disk while the leader is down. It must not lead, and may be in
    /// sync again before it can report its new directory. It keeps its disk if another partition needs that.
    pub(super) async fn disk_replaced_without_leader(&mut self) -> Outcome {
        let [leader, follower, ..] = self.plan.pure_brokers()[..] else { unreachable!("it fits") };
        self.create(&[leader, follower], &[("min.insync.replicas", "2")]).await?;
        self.fill(leader, 1, 10).await?;
        self.stopped(follower).await?;
        replace_unneeded_disk(&self.world, &self.checker, follower);
        self.stopped(leader).await?;
        self.world.start(follower);
        within!(self, PATIENCE_MS, self.world.is_serving(follower));
        self.world.start(leader);
        within!(self, PATIENCE_MS, self.is_healthy());
        within!(self, PATIENCE_MS, self.offset(leader, LATEST).await == Some(Offset(1)));
        within!(self, MOVE_REPORTED_MS, self.is_directory_registered(follower));
        Ok(())
    }

    fn is_directory_registered(&self, node: usize) -> bool {
        let (image, directory) = (self.checker.image(), self.partition().directory_of(id_of(node)));
        let broker = image.broker(id_of(node));
        broker.zip(directory).is_some_and(|(broker, id)| broker.directories.contains(&id))
    }

    /// Returns as soon as the log has its name in `dir`.
    pub(super) async fn move_unreported(&self, node: usize, dir: &str) -> Outcome {
        self.begin_move(node, &self.topic, dir).await?;
        let moved = Path::new(dir).join(format!("{}-0", self.topic));
        let is_moved = |volume: &Volume| volume.exists(&moved);
        within!(self, PATIENCE_MS, self.world.disk(node).with_volume(is_moved));
        Ok(())
    }

    /// The next sync of a file there fails.
    pub(super) fn fail_second_dir(&self, node: usize) {
        let dir = Path::new(SECOND_DIR);
        self.world.disk(node).arm(Fault::FailSync, Some(dir), self.prng.fork(1));
    }
}
