//! Drills in which somebody changes the files of a node that does not run.
//!
//! The state checkers cannot follow a disk that goes back in time. So they do not watch the node meanwhile,
//! and it gets its true disk back afterwards.

use std::path::{Path, PathBuf};

use ottla_base::types::{Offset, ProducerId};
use ottla_client::fetch::{FetchOptions, LATEST};
use ottla_protocol::error::ErrorCode;
use ottla_sim_check::state::image::{segment_path, segments};
use ottla_sim_check::state::log_dir;
use ottla_sim_plan::{DATA_DIR, SECOND_DIR};
use ottla_sim_world::disk::files_below;
use ottla_sim_world::disk::volume::Volume;
use ottla_sim_world::world::Kill;
use ottla_storage::log::txn_index::AbortedTxn;

use super::{Drills, Outcome, PATIENCE_MS, SMALL_SEGMENTS, batch, expect, expect_code, text};

const THREE_VOTERS: &str = r#"{"leaderId":2,"leaderEpoch":7000,"votedId":-1,"data_version":0,
    "currentVoters":[{"voterId":1},{"voterId":2},{"voterId":3}]}"#;

/// The last batch of a metadata snapshot.
const FOOTER_BYTES: usize = 75;

pub type Change<'a> = &'a (dyn Fn(&mut Volume) + Sync);

/// What is done to a disk, and words of the error that it must cause.
type Mistake<'a> = (Change<'a>, &'a str);

pub fn remove_files(volume: &mut Volume, dir: &Path, ending: &str) {
    for path in files_below(volume, dir).iter().filter(|it| ends_with(it, ending)) {
        volume.remove(path).expect("it was listed");
    }
}

fn ends_with(path: &Path, ending: &str) -> bool {
    path.to_string_lossy().ends_with(ending)
}

fn restore_dir(volume: &mut Volume, backup: &Volume, dir: &Path) {
    remove_files(volume, dir, "");
    files_below(backup, dir).iter().for_each(|path| volume.put(path, backup.get(path)));
}

impl Drills {
    /// A node does not serve a directory that is not its own, or not whole, and says why.
    pub(super) async fn wrong_directory(&mut self) -> Outcome {
        self.create(&[0], &[]).await?;
        let backup = self.stopped(0).await?;
        // Each start begins a leader epoch.
        for _ in 0..3 {
            self.world.start(0);
            within!(self, PATIENCE_MS, self.takes_records(0).await);
            self.stopped(0).await?;
        }
        let (disk, root) = (self.stopped(0).await?, Path::new(DATA_DIR));
        let (metadata, log) = (root.join("__cluster_metadata-0"), self.dir_of_log(&disk));
        let identity = root.join("meta.properties");
        let written = String::from_utf8_lossy(&disk.get(&identity)).into_owned();
        let edit = |old, new| {
            let (identity, edited) = (&identity, written.replace(old, new));
            move |it: &mut Volume| it.put(identity, edited.clone())
        };
        let mut snapshots = files_below(&disk, &metadata);
        snapshots.retain(|path| ends_with(path, ".checkpoint"));
        let in_snapshots = |change: fn(&mut Vec<u8>)| {
            let snapshots = &snapshots;
            move |it: &mut Volume| {
                for path in snapshots {
                    let mut contents = it.get(path).to_vec();
                    change(&mut contents);
                    it.put(path, contents);
                }
            }
        };
        let mistakes: [Mistake<'_>; 19] = [
            (&|it| remove_files(it, &metadata, ""), "there is no metadata log"),
            (&|it| restore_dir(it, &backup, &metadata), "metadata log"),
            (&|it| it.put(&metadata.join("quorum-state"), THREE_VOTERS), "voters"),
            (&|it| it.put(&metadata.join("quorum-state"), "{"), "quorum-state"),
            (&in_snapshots(|it| it.truncate(100)), "is damaged at byte"),
            (&in_snapshots(|it| it.truncate(it.len() - FOOTER_BYTES)), "without a footer"),
            (&in_snapshots(|it| it.extend_from_within(..)), "after the footer"),
            (&in_snapshots(|it| it[70] ^= 1), "is damaged at byte 0"),
            (&edit("version=1", ""), "ends without version"),
            (&edit("directory.id=", "directory.id=AAAAAAAAAAAAAAAAAAAAAQ\nother="), "Kafka keeps"),
            (
                &|it| it.create_dir_all(&root.join("photos")).expect("it has room"),
                "is no name of a log",
            ),
            (&edit("node.id=1", "# a comment\nnode.id=\\\n  \\u0032"), "belongs to node.id 2"),
            (&edit("node.id=1", "node.id=one"), "is no node"),
            (&edit("node.id=1", ""), "ends without node.id"),
            (&edit("version=1", "version=0"), "ZooKeeper"),
            (&edit("cluster.id=", "cluster.id=\nother="), "is empty"),
            (&edit("directory.id=", "directory.id=x"), "is no id"),
            (&|it| remove_files(it, root, "meta.properties"), "has no meta.properties"),
            (&|it| it.mounts.push(log.clone()), "another file system"),
        ];
        for (mistake, words) in mistakes {
            let mut volume = disk.clone();
            mistake(&mut volume);
            self.start_unwatched(0, volume);
            within!(self, PATIENCE_MS, !self.world.is_running(0) || self.world.is_serving(0));
            let exit = self.world.exits(0).pop().filter(|_| !self.world.is_serving(0));
            let is_named = matches!(&exit, Some(Err(why)) if why.contains(words));
            expect(&format!("{words:?} in {exit:?}"), is_named, true)?;
        }
        // Only the records can tell that this metadata is old.
        let mut volume = backup.clone();
        restore_dir(&mut volume, &disk, &log);
        self.start_unwatched(0, volume);
        within!(self, PATIENCE_MS, self.world.is_serving(0));
        expect("written in an older epoch", self.takes_records(0).await, false)?;
        self.start_watched(0, disk);
        Ok(())
    }

    /// The records are enough: all other files of a log are rebuilt from them.
    pub(super) async fn derived_files_lost(&mut self) -> Outcome {
        const RECORDS: i32 = 14;
        self.create(&[0], &[("segment.index.bytes", "60"), ("index.interval.bytes", "1")]).await?;
        let (producer, first_ms) = (self.new_producer(0).await?, self.world.clock(0).wall_ms());
        let time_of = |sequence| first_ms + i64::from(sequence);
        for sequence in 0..RECORDS {
            self.produce_in_sequence(0, (producer, sequence), time_of(sequence)).await?;
        }
        if self.prng.happens(0.5) {
            self.sleep(self.prng.fork(3).between(0..90_000)).await;
            self.world.kill(0, Kill::Process);
        }
        let disk = self.stopped(0).await?;
        let mut derived = files_below(&disk, &self.dir_of_log(&disk));
        derived.retain(|path| !ends_with(path, ".log"));
        let checkpoints = files_below(&disk, Path::new(DATA_DIR)).into_iter();
        derived
            .extend(checkpoints.filter(|path| ends_with(path, "recovery-point-offset-checkpoint")));
        for share in [0.2, 0.5, 1.0] {
            let mut volume = disk.clone();
            for path in &derived {
                match self.prng.happens(share) {
                    // Indexes have no checksum, so a start cannot notice damage in them.
                    true if !ends_with(path, "index") && self.prng.happens(0.5) => {
                        let mut contents = volume.get(path).to_vec();
                        match self.prng.index(3) {
                            0 => contents = b"damaged".to_vec(),
                            1 if ends_with(path, ".snapshot") => {
                                *contents.last_mut().ok_or("empty")? ^= 1
                            }
                            _ => contents.extend(b"0 0\n"),
                        }
                        volume.put(path, contents);
                    }
                    true => volume.remove(path).expect("it was listed"),
                    false => {}
                }
            }
            self.start_unwatched(0, volume);
            within!(
                self,
                PATIENCE_MS,
                self.offset(0, LATEST).await == Some(Offset(RECORDS.into()))
            );
            for sequence in 0..RECORDS {
                let offset = Some(Offset(sequence.into()));
                expect("offset by time", self.offset(0, time_of(sequence)).await, offset)?;
                expect("first batch", self.first_batch(0, sequence.into()).await, offset)?;
            }
            for sequence in [RECORDS - 1, RECORDS] {
                let offset = self.produce_in_sequence(0, (producer, sequence), time_of(sequence));
                expect("offset of a batch", offset.await?, sequence.into())?;
            }
        }
        self.start_watched(0, disk);
        Ok(())
    }

    /// A start removes what an interrupted compaction has left. A log that has lost records is not served, and
    /// can be deleted.
    pub(super) async fn damaged_log(&mut self) -> Outcome {
        self.create(&[0], &[]).await?;
        self.fill(0, 4, 10).await?;
        let disk = self.stopped(0).await?;
        let (dir, mut volume) = (self.dir_of_log(&disk), disk.clone());
        let log = segment_path(&dir, Offset(0));
        let endings = ["log.swap", "index.cleaned", "timeindex.tmp", "log.deleted"];
        let leftovers = endings.map(|ending| log.with_extension(ending));
        leftovers.iter().for_each(|path| volume.put(path, "left over"));
        self.start_unwatched(0, volume);
        within!(self, PATIENCE_MS, self.first_batch(0, 3).await == Some(Offset(3)));
        within!(self, 5000, !leftovers.iter().any(|path| self.exists(path)));

        let mut volume = disk.clone();
        let last = segment_path(&dir, *segments(&disk, &dir).last().ok_or("no segment")?);
        volume.lose_second_half(volume.find(&last).ok_or("no segment")?);
        self.start_unwatched(0, volume);
        within!(self, PATIENCE_MS, self.world.is_serving(0));
        expect_code("Produce", self.produce(0, 10).await?, ErrorCode::KafkaStorageError)?;
        // Nobody knows the state of the log, so the next start must look at it again.
        let is_marked = self.stopped(0).await?.exists(&dir.with_file_name(".kafka_cleanshutdown"));
        expect("the stop is marked as clean", is_marked, false)?;
        self.world.start(0);
        within!(self, PATIENCE_MS, self.world.is_serving(0));
        self.client(0).delete_topic(&self.topic).await.map_err(text)?;
        within!(self, 5000, !self.exists(&dir) && self.record_bytes() == 0);
        self.start_watched(0, disk);
        Ok(())
    }

    /// An entry of the transaction index is written before its marker. A start removes it if the marker is lost.
    pub(super) async fn lost_marker(&mut self) -> Outcome {
        self.create(&[0], &[]).await?;
        self.fill(0, 1, 10).await?;
        let disk = self.stopped(0).await?;
        let (dir, mut volume) = (self.dir_of_log(&disk), disk.clone());
        let last_segment = segment_path(&dir, *segments(&disk, &dir).last().ok_or("no segment")?);
        let (index, first, last) = (last_segment.with_extension("txnindex"), Offset(0), Offset(1));
        let entry = AbortedTxn { producer: ProducerId(1), first, last, last_stable_offset: last };
        volume.put(&index, entry.encode().to_vec());
        remove_files(&mut volume, dir.parent().ok_or("no log directory")?, ".kafka_cleanshutdown");
        self.start_unwatched(0, volume);
        within!(self, PATIENCE_MS, self.offset(0, LATEST).await == Some(last));
        let is_kept = |volume: &Volume| volume.exists(&index) && !volume.get(&index).is_empty();
        expect("the entry is kept", self.world.disk(0).with_volume(is_kept), false)?;
        self.start_watched(0, disk);
        Ok(())
    }

    /// A log of the same name was begun in the other directory, and a power cut has torn its topic id.
    pub(super) async fn torn_topic_id(&mut self) -> Outcome {
        self.create(&[0], &[]).await?;
        self.fill(0, 1, 10).await?;
        let disk = self.stopped(0).await?;
        let (dir, mut volume) = (self.dir_of_log(&disk), disk.clone());
        let other = if dir.starts_with(DATA_DIR) { SECOND_DIR } else { DATA_DIR };
        let begun = Path::new(other).join(dir.file_name().ok_or("no name")?);
        volume.create_dir_all(&begun).map_err(text)?;
        volume.put(&begun.join("partition.metadata"), "version: 0\ntopic_");
        self.start_unwatched(0, volume);
        within!(self, PATIENCE_MS, self.first_batch(0, 0).await == Some(Offset(0)));
        self.start_watched(0, disk);
        Ok(())
    }

    /// Indexes that were rebuilt on a full disk serve reads from memory, and are written when there is space.
    pub(super) async fn indexes_without_space(&mut self) -> Outcome {
        const RECORDS: i64 = 12;
        self.create(&[0], &SMALL_SEGMENTS).await?;
        let first_ms = self.world.clock(0).wall_ms();
        for offset in 0..RECORDS {
            self.send(0, 0, batch(None, first_ms + offset, 10)).await?;
        }
        let disk = self.stopped(0).await?;
        let (dir, mut volume) = (self.dir_of_log(&disk), disk.clone());
        let mut indexes = files_below(&disk, &dir);
        indexes.retain(|path| ends_with(path, "index"));
        remove_files(&mut volume, &dir, "index");
        volume.finish_sync_all(volume.begin_sync());
        volume.limit_files(Some(0));
        self.start_unwatched(0, volume);
        within!(self, PATIENCE_MS, self.offset(0, LATEST).await == Some(Offset(RECORDS)));
        for has_space in [false, true] {
            if has_space {
                self.world.disk(0).set_capacity(self.plan.nodes[0].hardware.disk_bytes);
                within!(self, 10_000, self.takes_records(0).await);
                expect("a missing index", indexes.iter().find(|path| !self.exists(path)), None)?;
            }
            for offset in 0..RECORDS {
                expect("first batch", self.first_batch(0, offset).await, Some(Offset(offset)))?;
                expect("by time", self.offset(0, first_ms + offset).await, Some(Offset(offset)))?;
            }
        }
        self.start_watched(0, disk);
        Ok(())
    }

    fn exists(&self, path: &Path) -> bool {
        self.world.disk(0).with_volume(|volume| volume.exists(path))
    }

    /// The last replica in sync has lost records. An eligible one takes over, although it comes back later.
    pub(super) async fn damaged_leader(&mut self) -> Outcome {
        let [damaged, whole, ..] = self.plan.pure_brokers()[..] else { unreachable!("it fits") };
        self.create(&[damaged, whole], &[("min.insync.replicas", "2")]).await?;
        self.fill(damaged, 4, 10).await?;
        self.stopped(whole).await?;
        let mut volume = self.stopped(damaged).await?;
        let log = segment_path(&self.dir_of_log(&volume), Offset(0));
        volume.lose_second_half(volume.find(&log).ok_or("no segment")?);
        self.start_unwatched(damaged, volume);
        within!(self, PATIENCE_MS, self.leader() == Some(damaged));
        self.world.start(whole);
        within!(self, PATIENCE_MS, self.first_batch(whole, 3).await == Some(Offset(3)));
        within!(self, PATIENCE_MS, self.partition().isr.len() == 2);
        Ok(())
    }

    /// A broker with the disk of another one does not start. With a backup of its own it is not elected.
    pub(super) async fn restored_broker(&mut self) -> Outcome {
        let [restored, other, ..] = self.plan.pure_brokers()[..] else { unreachable!("it fits") };
        self.create(&[other, restored], &[("min.insync.replicas", "2")]).await?;
        let backup = self.stopped(restored).await?;
        self.world.start(restored);
        within!(self, PATIENCE_MS, self.is_healthy() && self.takes_records(other).await);
        self.stopped(restored).await?;
        let foreign = self.stopped(other).await?;
        self.start_unwatched(restored, foreign);
        within!(self, PATIENCE_MS, !self.world.is_running(restored));
        self.start_unwatched(restored, backup);
        within!(self, PATIENCE_MS, !self.checker.is_fenced(restored));
        self.sleep(10_000).await;
        expect("leader", self.leader(), None)
    }

    /// Stops the node in order, if it runs, and copies its disk.
    pub(super) async fn stopped(&self, node: usize) -> Outcome<Volume> {
        self.stop(node);
        within!(self, PATIENCE_MS, !self.world.is_running(node));
        Ok(self.world.disk(node).with_volume(Volume::clone))
    }

    pub(super) fn start_unwatched(&self, node: usize, volume: Volume) {
        self.world.set_watched(node, false);
        self.start_with(node, volume);
    }

    pub(super) fn start_watched(&self, node: usize, volume: Volume) {
        self.start_with(node, volume);
        self.world.set_watched(node, true);
    }

    fn start_with(&self, node: usize, volume: Volume) {
        self.world.kill(node, Kill::Process);
        self.world.disk(node).restore(volume);
        self.world.start(node);
    }

    pub(super) fn dir_of_log(&self, volume: &Volume) -> PathBuf {
        log_dir(volume, &format!("{}-0", self.topic))
    }

    /// Where the first batch of a fetch begins.
    pub(super) async fn first_batch(&self, node: usize, from: i64) -> Option<Offset> {
        let mut client = self.client(node);
        let topic = client.topic(&self.topic).await.ok()?;
        let fetched = client.fetch(&topic, 0, Offset(from), &FetchOptions::default()).await.ok()?;
        Some(fetched.batches().ok()?.first()?.base_offset())
    }
}
