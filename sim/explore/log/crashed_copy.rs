//! Judges what a step of the log leaves for the next crash.
//!
//! A missing sync does harm only if the power fails in the right window, so a walk that waits for
//! its own crashes seldom sees it. Here the disk is copied after the step, and the copy loses what
//! is unsynced. It is then opened, and compared with the list and with a full scan of its files.
//!
//! Some copies are also damaged, or have no free space. A derived file must make no difference
//! then, and a damaged segment must cost no intact batch that was synced.

use std::fmt;
use std::path::{Path, PathBuf};

use ottla_base::env::erased::DynEnv;
use ottla_base::types::Offset;
use ottla_sim_check::state::image::{self, Batch, View};
use ottla_sim_check::state::indexes;
use ottla_sim_world::disk::damage::{FileDamage, FileKind};
use ottla_sim_world::disk::faults::Fault;
use ottla_sim_world::disk::power_loss::SurvivingWrites;
use ottla_sim_world::disk::volume::Volume;
use ottla_sim_world::disk::{DiskLatency, NodeDisk, files_below};
use ottla_sim_world::prng::Prng;
use ottla_storage::log::checksums::CHECKSUMS_FILE;
use ottla_storage::log::recovery::{OpenError, RecoveredLog};

use super::comparison::{compare_all_records, compare_state, expect_equal, mismatch};
use super::list::List;
use super::owner::{Durable, LOG_DIR, Outcome};

/// These are shares of the copies.
const IS_DAMAGED: f64 = 0.4;
const IS_FULL: f64 = 0.1;

#[derive(Clone)]
pub struct CrashedCopy {
    pub volume: Volume,
    pub durable: Durable,
    pub list: List,
    pub now_ms: i64,
    /// The step has promised that the whole log is durable, as a recovery or a truncation does.
    pub is_settled: bool,
    /// The number of steps that the walk had taken.
    pub steps: usize,
    pub harm: Harm,
}

/// What has befallen a copy beside the power cut.
#[derive(Clone)]
pub enum Harm {
    Nothing,
    FullDisk,
    /// A file that the log can derive from its batches.
    DerivedFile {
        path: PathBuf,
        damage: FileDamage,
    },
    /// The synced batches that the damage has spared must stay.
    Segment {
        path: PathBuf,
        damage: FileDamage,
        spared: Vec<Batch>,
    },
}

impl fmt::Display for Harm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Harm::Nothing => f.write_str("a sound disk"),
            Harm::FullDisk => f.write_str("a full disk"),
            Harm::DerivedFile { path, damage } | Harm::Segment { path, damage, .. } => {
                write!(f, "{damage:?} in {}", path.display())
            }
        }
    }
}

impl CrashedCopy {
    /// Puts the copy into `disk`, whose node is down, and lets it crash.
    pub fn crash_on(&mut self, disk: &NodeDisk, prng: &mut Prng) {
        let mut volume = self.volume.clone();
        let surviving = *prng.pick(&[SurvivingWrites::Nothing, SurvivingWrites::Scattered]);
        volume.power_loss(surviving, prng);
        disk.restore(volume);
        disk.heal(DiskLatency::default(), super::HARDWARE.disk_bytes);

        if prng.happens(IS_DAMAGED) {
            self.harm = self.damage(disk, prng).unwrap_or(Harm::Nothing);
        } else if prng.happens(IS_FULL) {
            disk.limit_space(0, None);
            self.harm = Harm::FullDisk;
        }

        // A node may have 200,000 logs, so one that was closed must open without a write or a sync.
        // Only below a start within a segment may an index have entries that are then removed.
        let bases = disk.with_volume(|volume| image::segments(volume, Path::new(LOG_DIR)));
        let starts_at_segment = bases.first() == Some(&self.list.start);
        let is_closed = self.durable.checkpoints.clean_shutdown;

        // A start must sync the directory before it removes what a failed removal has left.
        let paths = disk.with_volume(|volume| files_below(volume, Path::new(LOG_DIR)));
        let is_tidy = paths.iter().all(|path| path.extension().is_none_or(|end| end != "deleted"));

        if is_closed && is_tidy && starts_at_segment && matches!(self.harm, Harm::Nothing) {
            for fault in [Fault::FailWrite, Fault::FailSync, Fault::FailSyncDir] {
                disk.arm(fault, None, prng.fork(0));
            }
        }
    }

    /// `None` if the drawn file cannot be damaged in the drawn way.
    fn damage(&mut self, disk: &NodeDisk, prng: &mut Prng) -> Option<Harm> {
        let dir = Path::new(LOG_DIR);
        let kind = *prng.pick(&[
            FileKind::Segment,
            FileKind::Segment,
            FileKind::OffsetIndex,
            FileKind::TimeIndex,
            FileKind::TxnIndex,
            FileKind::LeaderEpochs,
            FileKind::LogChecksums,
        ]);

        // Recovery reads only the newest files, so these are hit most.
        let mut paths = disk.with_volume(|volume| files_below(volume, dir));
        paths.retain(|path| FileKind::of(path) == Some(kind));
        paths.sort();
        let among = paths.len().min(*prng.pick(&[1, 3, usize::MAX]));
        let path = paths.iter().rev().nth(prng.index(among.max(1)))?.clone();

        let damage = *prng.pick(&FileDamage::ALL);
        let mut spared = disk.with_volume(scan);
        let hit = disk.damage(&path, damage, prng)?;
        // The logs of Kafka and of old releases have no checksums for their transaction indexes.
        // The batches then show a wrong entry, unless a compaction may have removed some.
        let is_derivable = damage != FileDamage::Missing && !self.durable.config.cleanup_compact;
        if kind == FileKind::TxnIndex && is_derivable && self.steps.is_multiple_of(2) {
            disk.damage(&dir.join(CHECKSUMS_FILE), FileDamage::Missing, &mut prng.fork(0));
        }
        if kind != FileKind::Segment {
            self.list.has_lost_epochs |= kind == FileKind::LeaderEpochs;
            return Some(Harm::DerivedFile { path, damage });
        }

        // A start may complete a deletion or a compaction, which removes older batches.
        let kept_from = self.list.start.max(self.list.next_start).max(self.list.cleaned_end);
        spared.retain(|batch| {
            let is_hit = image::segment_path(dir, batch.segment) == path
                && batch.position < hit.end
                && hit.start < batch.position_end();
            !is_hit && kept_from <= batch.base && batch.end <= self.durable.synced_end
        });
        Some(Harm::Segment { path, damage, spared })
    }

    /// Runs as the process of the copy's node.
    pub async fn judge(mut self, env: DynEnv, disk: NodeDisk) -> Outcome {
        let opened = self.durable.open(env, false, self.now_ms).await;
        let RecoveredLog { log, report, .. } = match (opened, &self.harm) {
            (opened, Harm::Segment { spared, .. }) => {
                return self.judge_damaged_records(opened, spared, &disk);
            }
            // The broker opens such a log again when it has found space.
            (Err(OpenError::Io { .. }), Harm::FullDisk) if !disk.reasons().is_empty() => {
                return Ok(());
            }
            (opened, _) => opened?,
        };

        if self.is_settled {
            expect_equal("the end of a durable log", log.end(), self.list.end())?;
            expect_equal("the bytes that are cut again", report.truncated_bytes, 0)?;
            expect_equal("the segments that are removed again", &report.deleted_segments, &vec![])?;
        }
        if self.durable.checkpoints.clean_shutdown && matches!(self.harm, Harm::Nothing) {
            expect_equal("the bytes that are scanned after a clean stop", report.scanned_bytes, 0)?;
        }

        self.list.on_recovered(log.start(), log.end()).map_err(mismatch)?;
        self.list.expire_producers(self.now_ms - log.config().producer_id_expiration_ms);
        compare_state(&log, &self.list)?;

        // The partition rebuilds a wrong index when a read finds it, and a walk has no partition.
        let has_wrong_index = matches!(
            &self.harm,
            Harm::DerivedFile { path, damage }
                if *damage != FileDamage::Missing
                    && matches!(FileKind::of(path), Some(FileKind::OffsetIndex | FileKind::TimeIndex))
        );
        if has_wrong_index {
            return Ok(());
        }

        compare_all_records(&log, &self.list).await?;
        if matches!(self.harm, Harm::FullDisk) {
            return Ok(());
        }
        disk.with_volume(|volume| compare_files(volume, &self.list))
    }

    /// The log may be refused. Either way it must keep what a repair needs, and hide no loss.
    fn judge_damaged_records(
        &self,
        opened: Result<RecoveredLog, OpenError>,
        spared: &[Batch],
        disk: &NodeDisk,
    ) -> Outcome {
        let is_gone = |batch: &&Batch| {
            !disk.with_volume(|volume| batch.is_in(volume, View::Cache, Path::new(LOG_DIR)))
        };
        if let Some(batch) = spared.iter().find(is_gone) {
            return Err(mismatch(format!("the intact, synced batch at {} is gone", batch.base)));
        }

        let durable_end = self.durable.checkpoints.durable_end;
        match opened {
            Ok(RecoveredLog { log, .. }) if log.end() < durable_end => {
                Err(mismatch(format!("the log ends at {}, below {durable_end}", log.end())))
            }
            _ => Ok(()),
        }
    }
}

/// All batches of the segments, as far as each segment has valid ones.
fn scan(volume: &Volume) -> Vec<Batch> {
    let dir = Path::new(LOG_DIR);
    let mut batches = Vec::new();
    for base in image::segments(volume, dir) {
        let file = View::Cache.file(volume, &image::segment_path(dir, base)).expect("it is listed");
        let next = |batch: &Batch| image::read(file, base, batch.position_end());
        batches.extend(std::iter::successors(image::read(file, base, 0), next));
    }
    batches
}

/// Compares the files of a log that was just opened with a full scan, and that with the list.
fn compare_files(volume: &Volume, list: &List) -> Outcome {
    let dir = Path::new(LOG_DIR);
    let scanned = scan(volume);

    let uncleaned = list.start.max(list.cleaned_end);
    let found = scanned.iter().filter(|batch| batch.end > uncleaned);
    let found = found.map(|batch| (batch.base..batch.end, batch.epoch));
    let expected = list.batches_from(uncleaned).iter();
    let expected =
        expected.map(|batch| (batch.base_offset()..batch.next_offset(), batch.leader_epoch()));
    expect_equal("the batches in the files", Vec::from_iter(found), Vec::from_iter(expected))?;

    let bases = image::segments(volume, dir);
    let active = bases.last().copied().unwrap_or(Offset(0));
    for base in bases {
        let segment = Vec::from_iter(scanned.iter().filter(|batch| batch.segment == base));
        if base == active {
            let file = View::Cache.file(volume, &image::segment_path(dir, base));
            let batches_end = segment.last().map_or(0, |batch| batch.position_end());
            expect_equal(
                "the bytes of the last segment",
                file.map(|file| file.len()),
                Some(batches_end),
            )?;
        }

        if segment.last().is_some_and(|last| last.end > list.start) {
            indexes::check_segment(volume, dir, &segment, base != active, list.start)
                .map_err(|what| mismatch(format!("segment {base}: {what}")))?;
        }
    }
    Ok(())
}
