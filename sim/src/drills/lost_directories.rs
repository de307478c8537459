//! Drills in which a broker cannot use a log directory, or has lost it, while its replicas change.

use std::path::Path;

use ottla::client::fetch::LATEST;
use ottla::types::Offset;

use super::{Drills, MOVE_REPORTED_MS, Outcome, PATIENCE_MS, PROMPT_MS, expect};
use crate::check::state::replication::id_of;
use crate::disk::faults::Fault;
use crate::disk::power_loss::SurvivingWrites;
use crate::disk::volume::Volume;
use crate::nemesis::replace_unneeded_disk;
use crate::plan::{DATA_DIR, SECOND_DIR};
use crate::world::Kill;

impl Drills {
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
