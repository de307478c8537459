//! Drills with the segments of one node: their compaction, and damage in them.

use std::path::Path;

use bytes::Bytes;
use ottla_base::types::Offset;
use ottla_client::fetch::LATEST;
use ottla_controller::quorum::snapshot::SnapshotId;
use ottla_metadata::image::ConfigResource;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_log_dirs_request::DescribeLogDirsRequest;
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};
use ottla_sim_check::state::image::{segment_path, segments};
use ottla_sim_plan::DATA_DIR;
use ottla_sim_world::disk::faults::Fault;
use ottla_sim_world::disk::volume::Volume;
use ottla_sim_world::world::Kill;

use super::directories::{Change, remove_files};
use super::options::SET;
use super::refusals::errors;
use super::{
    Drills, FREQUENT_RETENTION, Outcome, PATIENCE_MS, PROMPT_MS, batch, expect, expect_code, text,
};

/// Where the fields of a batch are that its checksum does not cover.
const BASE_OFFSET_AT: usize = 0;
const LEADER_EPOCH_AT: usize = 12;
const MAGIC_AT: usize = 16;

const BYTES_BETWEEN_SNAPSHOTS: &str = "metadata.log.max.record.bytes.between.snapshots";

/// Replaces bytes of a file.
fn overwrite(volume: &mut Volume, path: &Path, at: usize, bytes: &[u8]) {
    let mut contents = volume.get(path).to_vec();
    contents[at..at + bytes.len()].copy_from_slice(bytes);
    volume.put(path, contents);
}

impl Drills {
    /// A log is compacted when it is dirtier than allowed, at the allowed rate, and not if it is damaged.
    pub(super) async fn compaction_limits(&mut self) -> Outcome {
        const BYTES: usize = 10_000;
        let rate = ("log.cleaner.io.max.bytes.per.second", "20000");
        let often = [("log.cleaner.enable", "true"), ("log.cleaner.backoff.ms", "200"), rate];
        self.restart_with(&often).await?;
        let configs = [
            ("cleanup.policy", "compact"),
            ("min.cleanable.dirty.ratio", "1"),
            ("segment.bytes", "1048576"),
            ("segment.index.bytes", "4096"),
            ("segment.ms", "1000000"),
            ("file.delete.delay.ms", "0"),
        ];
        self.create(&[0], &configs).await?;
        // Only the first record is replaced. The last one begins a segment.
        for (key, offset) in [0, 1, 2, 3, 4, 5, 6, 7, 8, 0, 9].into_iter().zip(0..) {
            self.send_keyed(key, BYTES, offset / 10 * 2_000_000).await?;
        }
        self.sleep(20_000).await;
        expect("first record at a ratio of 1", self.first_batch(0, 0).await, Some(Offset(0)))?;

        let disk = self.stopped(0).await?;
        let (first, mut volume) = (segment_path(&self.dir_of_log(&disk), Offset(0)), disk.clone());
        overwrite(&mut volume, &first, 5 * BYTES + BYTES / 2, &[8]);
        let damaged = volume.get(&first);
        self.start_unwatched(0, volume);
        within!(self, PATIENCE_MS, self.offset(0, LATEST).await.is_some());
        self.set_topic_option(0, "min.cleanable.dirty.ratio", "0.5").await?;
        self.sleep(30_000).await;
        let is_kept = self.world.disk(0).with_volume(|volume| volume.get(&first) == damaged);
        expect("the damaged segment is as it was", is_kept, true)?;

        self.start_watched(0, disk);
        within!(self, PATIENCE_MS, self.offset(0, LATEST).await.is_some());
        // As if an earlier cleaning had failed to remove it.
        let leftover = segment_path(first.parent().ok_or("no log")?, Offset(1));
        self.world.disk(0).put_empty_file(&leftover.with_extension("log.cleaned"));
        let begun_ms = self.now_ms();
        self.set_topic_option(0, "min.cleanable.dirty.ratio", "0.5").await?;
        while self.first_batch(0, 0).await != Some(Offset(1)) {
            // Other logs may come first.
            expect("compacted in time", self.now_ms() - begun_ms < 10 * PATIENCE_MS, true)?;
            self.sleep(500).await;
        }
        // Ten records are read for their keys, read again, and nine are written.
        let took_ms = self.now_ms() - begun_ms;
        expect(&format!("{took_ms} ms are enough for 290 KB"), took_ms >= 13_000, true)?;
        // Reads that have begun may still open the old files.
        expect("the old segment is still there", self.record_bytes() > 20 * BYTES as u64, true)?;
        within!(self, 6000, self.record_bytes() < 11 * BYTES as u64);
        self.restart_with(&[]).await
    }

    /// A cleaning changes nothing in a segment, and cannot remove its copy. The broker must not go on as if it had.
    pub(super) async fn failing_discard(&mut self) -> Outcome {
        let often = [("log.cleaner.enable", "true"), ("log.cleaner.backoff.ms", "200")];
        self.restart_with(&often).await?;
        let configs = [
            ("cleanup.policy", "compact"),
            ("min.cleanable.dirty.ratio", "0.5"),
            ("segment.ms", "1000000"),
        ];
        self.create(&[0], &configs).await?;
        let disk = self.world.disk(0);
        let dir = disk.with_volume(|volume| self.dir_of_log(volume));
        let copy = segment_path(&dir, Offset(0)).with_extension("log.cleaned");
        disk.arm(Fault::FailRemove, Some(&copy), self.prng.fork(1));
        let incarnation = self.world.incarnation(0);
        self.send_keyed(0, 10, 0).await?;
        self.send_keyed(1, 10, 2_000_000).await?;
        // Without its only directory, the node stops.
        within!(self, 2 * PATIENCE_MS, {
            self.offset(0, LATEST).await.is_none() || self.world.incarnation(0) > incarnation
        });
        self.mend_and_restart(0, Kill::Process).await?;
        self.restart_with(&[]).await
    }

    /// Appends a record whose timestamp is `after_ms` in the future.
    async fn send_keyed(&self, key: u8, bytes: usize, after_ms: i64) -> Outcome {
        let mut batch = BatchBuilder::new(BatchOptions::default());
        let (key, value) = (Some(Bytes::from(vec![key])), Some(Bytes::from(vec![7; bytes])));
        let timestamp_ms = self.world.clock(0).wall_ms() + after_ms;
        batch.push(NewRecord { timestamp_ms, key, value, ..NewRecord::default() });
        expect_code("Produce", self.send(0, 0, batch.build()).await?.error_code, ErrorCode::None)
    }

    /// A segment begins at the recovery point, and the process dies before the next checkpoint. No later checkpoint
    /// knows of its producer snapshot, so the start must sync it.
    pub(super) async fn crash_after_roll(&mut self) -> Outcome {
        self.restart_with(&[("log.flush.offset.checkpoint.interval.ms", "20000")]).await?;
        self.create(&[0], &[("segment.ms", "1000000")]).await?;
        let records = |after_ms| batch(None, self.world.clock(0).wall_ms() + after_ms, 10);
        expect_code("Produce", self.send(0, 0, records(0)).await?.error_code, ErrorCode::None)?;
        self.sleep(25_000).await;
        // The roll may also end after its snapshot.
        let (disk, fails) = (self.world.disk(0), self.prng.fork(1).happens(0.5));
        if fails {
            let next = disk.with_volume(|volume| segment_path(&self.dir_of_log(volume), Offset(1)));
            disk.arm(Fault::FailOpen, Some(&next), self.prng.fork(2));
            disk.arm(Fault::FailRemove, Some(&next.with_extension("snapshot")), self.prng.fork(3));
        }
        let is_taken = self.send(0, 0, records(2_000_000)).await.is_ok_and(|it| it.error_code == 0);
        expect("the record is taken", is_taken, !fails)?;
        self.mend_and_restart(0, Kill::Process).await?;
        within!(self, PATIENCE_MS, self.offset(0, LATEST).await.is_some());
        let is_unsynced = self.world.disk(0).with_volume(|volume| {
            let snapshot = segment_path(&self.dir_of_log(volume), Offset(1));
            volume.has_unsynced_writes(&snapshot.with_extension("snapshot"))
        });
        expect("the snapshot is unsynced", is_unsynced, false)?;
        self.restart_with(&[]).await
    }

    /// Closed segments of the metadata log keep no files open, however far away the next snapshot is.
    pub(super) async fn metadata_segments(&mut self) -> Outcome {
        let never = [
            (BYTES_BETWEEN_SNAPSHOTS, "1000000000"),
            ("metadata.log.max.snapshot.interval.ms", "0"),
        ];
        self.restart_with(&[&never[..], &[("metadata.log.segment.ms", "100")]].concat()).await?;
        self.create(&[0], &[]).await?;
        let before = self.open_files();
        for hours in 1..=20 {
            self.sleep(150).await;
            self.set_topic_option(0, "retention.ms", &(hours * 3_600_000).to_string()).await?;
        }
        self.expect_few_more_files(before)?;
        self.restart_with(&[]).await
    }

    /// A snapshot does not wait until the controller has nothing to do.
    pub(super) async fn busy_controller(&mut self) -> Outcome {
        self.restart_with(&[(BYTES_BETWEEN_SNAPSHOTS, "1")]).await?;
        self.create(&[0], &[]).await?;
        let (end, dir) =
            (self.checker.metadata_end(), Path::new(DATA_DIR).join("__cluster_metadata-0"));
        for hours in 1..=40 {
            self.sleep(100).await;
            self.set_topic_option(0, "retention.ms", &(hours * 3_600_000).to_string()).await?;
        }
        let files = self.world.disk(0).with_volume(|volume| volume.list(&dir)).map_err(text)?;
        let newest = files.iter().filter_map(|file| SnapshotId::parse(&file.name)).max();
        expect(
            &format!("{newest:?} is beyond {end}"),
            newest.is_some_and(|it| it.end > end),
            true,
        )?;
        self.restart_with(&[]).await
    }

    /// The deletion of each segment is synced by itself. Other logs do not wait for all of them.
    pub(super) async fn slow_deletion(&mut self) -> Outcome {
        const SYNC_MS: u64 = 100;
        self.restart_with(&FREQUENT_RETENTION).await?;
        self.create(&[0], &[("segment.index.bytes", "4")]).await?;
        let now_ms = self.world.clock(0).wall_ms();
        for _ in 0..25 {
            self.send(0, 0, batch(None, now_ms, 10)).await?;
        }
        let expiring = std::mem::replace(&mut self.topic, "BesideDeletion".into());
        self.create(&[0], &[]).await?;
        self.fill(0, 1, 10).await?;
        self.set_sync_ms(&[0], Some(SYNC_MS));
        self.alter(0, &ConfigResource::topic(&expiring), (SET, "retention.bytes", "1")).await?;
        for _ in 0..10 {
            self.sleep(300).await;
            within!(self, 10 * SYNC_MS, self.takes_records(0).await);
        }
        self.set_sync_ms(&[0], None);
        self.client(0).delete_topic(&expiring).await.map_err(text)?;
        self.restart_with(&[]).await
    }

    /// Whatever a closed segment has lost, no read skips the loss or returns other records for it.
    pub(super) async fn damaged_segments(&mut self) -> Outcome {
        const RECORDS: i64 = 14;
        let intervals = [("segment.index.bytes", "48"), ("index.interval.bytes", "1")];
        self.create(&[0], &intervals).await?;
        let first_ms = self.world.clock(0).wall_ms();
        for offset in 0..RECORDS {
            self.send(0, 0, batch(None, first_ms + offset, 10)).await?;
        }
        let disk = self.stopped(0).await?;
        let (dir, len) = (self.dir_of_log(&disk), batch(None, first_ms, 10).len());
        let bases = segments(&disk, &dir);
        // Without the first one the log just starts later.
        let at = 1 + self.prng.index(bases.len() - 2);
        let (log, last) = (segment_path(&dir, bases[at]), bases[at + 1].0 - 1);
        let last_at = disk.get(&log).len() - len;
        let changes: [Change<'_>; 5] = [
            &|it| it.remove(&log).expect("it is there"),
            &|it| it.put(&log, it.get(&log).slice(..last_at)),
            &|it| it.put(&log, it.get(&log).slice(..last_at + len - 1)),
            &|it| overwrite(it, &log, last_at + MAGIC_AT, &[9]),
            &|it| overwrite(it, &log, last_at + BASE_OFFSET_AT, &(last + 1).to_be_bytes()),
        ];
        for (nth, change) in changes.into_iter().enumerate() {
            let mut volume = disk.clone();
            change(&mut volume);
            let lost = *self.prng.pick(&["nothing", "index", ".snapshot"]);
            remove_files(&mut volume, &dir, lost);
            self.start_unwatched(0, volume);
            within!(self, PATIENCE_MS, self.world.is_serving(0));
            // A start may notice the damage. Otherwise the records before it are served.
            let is_served = self.offset(0, LATEST).await.is_some();
            expect(
                "the first record",
                self.first_batch(0, 0).await,
                is_served.then_some(Offset(0)),
            )?;
            for offset in 0..RECORDS {
                let found =
                    [self.first_batch(0, offset).await, self.offset(0, first_ms + offset).await];
                let is_right = |it: &Offset| it.0 == offset && offset != last;
                let what =
                    format!("damage {nth} at {last}, without {lost}: {found:?} for {offset}");
                expect(&what, found.iter().flatten().all(is_right), true)?;
            }
        }
        self.start_watched(0, disk);
        Ok(())
    }

    /// A start removes what follows the last whole batch. If it cannot sync that, it does not serve the log.
    pub(super) async fn torn_tails(&mut self) -> Outcome {
        self.create(&[0], &[]).await?;
        // This begins a leader epoch.
        self.restart_with(&[]).await?;
        self.fill(0, 1, 10).await?;
        self.world.kill(0, Kill::Process);
        let disk = self.stopped(0).await?;
        let log = segment_path(&self.dir_of_log(&disk), Offset(0));
        let (whole, mut volume) = (disk.get(&log), disk.clone());
        volume.put(&log, [&whole[..], &whole].concat());
        overwrite(&mut volume, &log, whole.len() + BASE_OFFSET_AT, &1_i64.to_be_bytes());
        let changes: [Change<'_>; 3] = [
            // A truncation that was not synced may leave records of an older leader behind newer ones.
            &|it| overwrite(it, &log, whole.len() + LEADER_EPOCH_AT, &0_i32.to_be_bytes()),
            &|it| overwrite(it, &log, 2 * whole.len() - 2, &[8]),
            &|it| it.put(&log, it.get(&log).slice(..=whole.len())),
        ];
        for change in changes {
            let mut volume = volume.clone();
            change(&mut volume);
            self.start_unwatched(0, volume);
            within!(self, PATIENCE_MS, self.offset(0, LATEST).await.is_some());
            let bytes = self.world.disk(0).with_volume(|volume| volume.get(&log).len());
            let end = (self.offset(0, LATEST).await, bytes);
            expect("end and bytes", end, (Some(Offset(1)), whole.len()))?;
        }
        changes[2](&mut volume);
        self.start_unwatched(0, volume);
        self.world.disk(0).arm(Fault::FailSync, Some(&log), self.prng.fork(1));
        self.sleep(2 * PROMPT_MS).await;
        // The directory is offline, so no other log in it is served either.
        let dirs = self.call(0, &DescribeLogDirsRequest { topics: None }).await;
        expect("all directories are online", dirs.is_ok_and(|it| errors(&it).is_empty()), false)?;
        self.start_watched(0, disk);
        Ok(())
    }
}
