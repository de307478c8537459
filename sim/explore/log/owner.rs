//! One life of the process that owns the log: it opens the log, and takes random steps.
//!
//! The steps keep the order that `partition` and `storage` keep. The checkpoint files of the log
//! directory are a value in `Memory`, so a change of them is atomic and durable at once.

use std::collections::BTreeMap;
use std::error::Error;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::disk::Disk;
use ottla_base::env::erased::DynEnv;
use ottla_base::types::{LeaderEpoch, Offset, ProducerId, ProducerIdAndEpoch, TopicId};
use ottla_protocol::records::batch::{Batch, sequence_plus};
use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord, Producer};
use ottla_sim_world::disk::NodeDisk;
use ottla_sim_world::disk::faults::FailureReason;
use ottla_sim_world::disk::volume::Volume;
use ottla_sim_world::prng::{Prng, Subsystem};
use ottla_storage::log::checkpoint::{LogCheckpoint, write_checkpoints};
use ottla_storage::log::cleaner::CleanerOptions;
use ottla_storage::log::cleaner::throttle::Throttle;
use ottla_storage::log::flush_batch::FlushBatch;
use ottla_storage::log::producer_state::AppendOrigin;
use ottla_storage::log::recovery::{CheckpointState, OpenError, RecoveredLog};
use ottla_storage::log::txn_marker::TxnMarker;
use ottla_storage::log::{Log, LogConfig};

use super::comparison::{Mismatch, compare_records, compare_state, expect_equal, mismatch};
use super::crashed_copy::{CrashedCopy, Harm};
use super::list::List;

const DIRECTORY: &str = "/data";
pub const LOG_DIR: &str = "/data/orders-0";
const TOPIC: TopicId = TopicId([7; 16]);

/// The first one is only idempotent, and the others are transactional.
pub const PRODUCERS: Range<i64> = 1..4;
const KEYS: usize = 8;

/// The share of the walks whose log is that of the metadata.
const IS_METADATA: f64 = 0.15;
/// The share of the starts at which the owner syncs the whole directory, and the log nothing.
const SYNCED_BY_OWNER: f64 = 0.2;
/// The share of the other steps that make something durable, after which the disk is copied.
const IS_COPIED: f64 = 0.1;

/// The log's clock advances so far with each step.
const STEP_MS: i64 = 10;
const DAY_MS: i64 = 86_400_000;

/// Indexes hold offsets in 32 bits, relative to their segment.
const FIRST_OFFSETS: [i64; 4] = [0, 0, (1 << 31) - 100, (1 << 32) - 100];

pub type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Append,
    Flush,
    Commit,
    Checkpoint,
    Elect,
    Truncate,
    DeleteRecords,
    Retain,
    Compact,
    Release,
    Leap,
    ExpireProducers,
    Compare,
    Stop,
}

/// Each walk draws the weight of a step from its range.
const WEIGHTS: [(Step, Range<u64>); 14] = [
    (Step::Append, 10..40),
    (Step::Flush, 2..10),
    (Step::Commit, 1..8),
    (Step::Checkpoint, 1..8),
    (Step::Elect, 0..4),
    (Step::Truncate, 0..6),
    (Step::DeleteRecords, 0..2),
    (Step::Retain, 0..4),
    (Step::Compact, 1..6),
    (Step::Release, 0..3),
    (Step::Leap, 0..2),
    (Step::ExpireProducers, 0..3),
    (Step::Compare, 1..2),
    (Step::Stop, 0..3),
];

/// All that a start knows of the log, beside its files.
#[derive(Clone)]
pub struct Durable {
    topic: TopicId,
    pub config: Arc<LogConfig>,
    pub checkpoints: CheckpointState,
    /// From the checkpoint of the high watermark.
    pub synced_end: Offset,
}

/// All that outlives a process, beside the disk.
pub struct Memory {
    pub durable: Durable,
    weighted_steps: Vec<Step>,
    list: List,
    epoch: LeaderEpoch,
    /// The sum of the clock's leaps.
    leaps_ms: i64,
    /// The copies of the disk that wait for their judgement.
    pub copies: Vec<CrashedCopy>,
    pub steps: Vec<String>,
    pub counts: BTreeMap<&'static str, usize>,
}

#[derive(Clone)]
pub struct Shared(pub Arc<Mutex<Memory>>);

struct Owner {
    log: Log,
    disk: NodeDisk,
    shared: Shared,
    prng: Prng,
}

impl Durable {
    pub async fn open(
        &self,
        env: DynEnv,
        synced_by_owner: bool,
        now_ms: i64,
    ) -> Result<RecoveredLog, OpenError> {
        let known =
            CheckpointState { synced_by_owner, synced_end: self.synced_end, ..self.checkpoints };
        let config = self.config.clone();
        Log::open(env, Path::new(LOG_DIR), self.topic, config, known, now_ms).await
    }

    fn is_metadata(&self) -> bool {
        self.topic == TopicId::METADATA
    }
}

impl Memory {
    pub fn draw(seed: u64) -> Memory {
        let prng = &mut Prng::stream(seed, Subsystem::Plan, 0, 0);
        let mut config = LogConfig {
            segment_bytes: *prng.pick(&[1000, 2000, 8000]),
            segment_ms: *prng.pick(&[100, 1 << 40]),
            segment_index_bytes: *prng.pick(&[48, 4000]),
            index_interval_bytes: *prng.pick(&[1, 300]),
            retention_ms: *prng.pick(&[None, None, Some(300)]),
            retention_bytes: *prng.pick(&[None, Some(0), Some(5000)]),
            producer_id_expiration_ms: *prng.pick(&[10 * STEP_MS, DAY_MS]),
            cleanup_compact: prng.happens(0.5),
            ..LogConfig::default()
        };
        let mut first_offset = Offset(*prng.pick(&FIRST_OFFSETS));
        let repeated = |(step, weights)| vec![step; prng.between(weights) as usize];
        let mut weighted_steps = Vec::from_iter(WEIGHTS.into_iter().flat_map(repeated));

        let mut topic = TOPIC;
        if prng.happens(IS_METADATA) {
            // Only its snapshots let the metadata log delete records, and a walk has none.
            let deleting = [Step::DeleteRecords, Step::Retain, Step::Compact];
            weighted_steps.retain(|step| !deleting.contains(step));
            config.cleanup_compact = false;
            first_offset = Offset(0);
            topic = TopicId::METADATA;
        }

        let config = Arc::new(config);
        let checkpoints = CheckpointState::default();
        Memory {
            durable: Durable { topic, config, checkpoints, synced_end: Offset(0) },
            weighted_steps,
            list: List::starting_at(first_offset),
            epoch: LeaderEpoch(0),
            leaps_ms: 0,
            copies: Vec::new(),
            steps: Vec::new(),
            counts: BTreeMap::new(),
        }
    }
}

impl Shared {
    /// The steps are still printed after a panic of the log.
    pub fn lock(&self) -> MutexGuard<'_, Memory> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now_ms(&self) -> i64 {
        let memory = self.lock();
        memory.leaps_ms + memory.steps.len() as i64 * STEP_MS
    }

    pub fn count(&self, what: &'static str) {
        *self.lock().counts.entry(what).or_default() += 1;
    }
}

/// Returns after a clean stop or a fault of the disk, or with a violation.
pub async fn run(env: DynEnv, disk: NodeDisk, shared: Shared) -> Result<(), String> {
    let life = async { Owner::open(env, disk.clone(), shared.clone()).await?.take_steps().await };
    let Err(error) = life.await else { return Ok(()) };

    let is_refused = error.downcast_ref().is_some_and(OpenError::is_damaged);
    if error.is::<Mismatch>() || is_refused || disk.reasons().is_empty() {
        return Err(error.to_string());
    }

    shared.lock().steps.push(format!("the process ends: {error}"));
    shared.count("errors of the disk");
    Ok(())
}

impl Owner {
    async fn open(env: DynEnv, disk: NodeDisk, shared: Shared) -> Outcome<Owner> {
        env.disk().create_dir_all(Path::new(DIRECTORY))?;
        env.disk().sync_dir(Path::new("/")).await?;

        // A start removes the mark of a clean stop before it changes anything.
        let durable = shared.lock().durable.clone();
        shared.lock().durable.checkpoints.clean_shutdown = false;

        let mut prng = Prng::stream(env.random_u64(), Subsystem::Workload, 0, 0);
        let synced_by_owner = !durable.checkpoints.clean_shutdown && prng.happens(SYNCED_BY_OWNER);
        let sync_all = async || match synced_by_owner {
            true => env.disk().sync_all(Path::new(DIRECTORY)).await,
            false => Ok(()),
        };

        let now_ms = shared.now_ms();
        sync_all().await?;
        let opened = durable.open(env.clone(), synced_by_owner, now_ms).await;

        // A derived file that cannot be read is rebuilt. A failed sync must end the start.
        shared.lock().list.has_lost_epochs |= disk.reasons().contains(&FailureReason::Error);
        let mut log = opened?.log;
        if disk.has_failed_sync() {
            return Err(mismatch("the recovery has gone on after a failed sync".to_owned()));
        }
        sync_all().await?;

        let base = shared.lock().list.base;
        if log.start() < base && shared.lock().list.batches.is_empty() {
            log.truncate_fully_and_start_at(base, now_ms)?;
            log.flush().await?;
        }

        shared.count("recoveries");
        shared.lock().list.on_recovered(log.start(), log.end()).map_err(mismatch)?;
        shared.lock().list.expire_producers(now_ms - log.config().producer_id_expiration_ms);

        let owner = Owner { log, disk, shared, prng };
        owner.copy_disk(true);
        Ok(owner)
    }

    /// `is_settled`: the last step has promised that the whole log is durable.
    fn copy_disk(&self, is_settled: bool) {
        let now_ms = self.shared.now_ms();
        let memory = &mut *self.shared.lock();

        // An empty log that was never flushed may vanish, and with it its first offset.
        if memory.list.batches.is_empty() {
            return;
        }
        memory.copies.push(CrashedCopy {
            volume: self.disk.with_volume(Volume::clone),
            durable: memory.durable.clone(),
            list: memory.list.clone(),
            now_ms,
            is_settled,
            steps: memory.steps.len(),
            harm: Harm::Nothing,
        });
    }

    async fn take_steps(mut self) -> Outcome {
        let mut step = *self.prng.pick(&[Step::Compare, Step::Append]);
        loop {
            self.record(step);
            compare_state(&self.log, &self.shared.lock().list)?;

            match step {
                Step::Append => self.append()?,
                Step::Flush => self.flush_beside_appends().await?,
                Step::Commit => self.commit(),
                Step::Checkpoint => self.checkpoint_beside_appends().await?,
                Step::Elect => self.shared.lock().epoch.0 += 1,
                Step::Truncate => self.truncate().await?,
                Step::DeleteRecords => self.delete_records(),
                Step::Retain => self.retain().await?,
                Step::Compact => self.compact().await?,
                Step::Release => self.log.release(),
                Step::Leap => self.shared.lock().leaps_ms += *self.prng.pick(&[300, DAY_MS]),
                Step::ExpireProducers => self.expire_producers()?,
                Step::Compare => self.compare().await?,
                Step::Stop => return self.stop().await,
            }

            let syncs = matches!(step, Step::Checkpoint | Step::Retain | Step::Compact);
            if syncs && self.prng.happens(IS_COPIED) {
                self.copy_disk(false);
            }
            step = *self.prng.pick(&self.shared.lock().weighted_steps);
        }
    }

    fn record(&self, step: Step) {
        let log = &self.log;
        let mut memory = self.shared.lock();
        let line = format!(
            "{step:?}, with {}..{} in {} segments; durable {}, committed {}, recovery point {}",
            log.start(),
            log.end(),
            log.segment_count(),
            log.durable_end(),
            memory.list.high_watermark,
            memory.durable.checkpoints.recovery_point,
        );
        memory.steps.push(line);
    }

    async fn compare(&mut self) -> Outcome {
        let list = self.shared.lock().list.clone();
        compare_records(&self.log, &list, &mut self.prng).await
    }

    fn expire_producers(&mut self) -> Outcome {
        // All producers are idle between these two checks, whatever their timestamps are.
        let idle_ms = 10 * STEP_MS;
        self.log.expire_producers(Duration::ZERO);
        self.log.expire_producers(Duration::from_millis(idle_ms as u64));
        if idle_ms < self.log.config().producer_id_expiration_ms {
            return Ok(());
        }

        let expired = self.shared.lock().list.expire_producers(i64::MAX);
        for producer in expired {
            expect_equal("an expired producer", self.log.producers().get(producer), None)?;
            expect_equal("whether it is new", self.log.producers().is_new(producer), false)?;
            self.shared.count("expiries");
        }
        Ok(())
    }

    /// Appends one batch as a leader, or some as a follower.
    fn append(&mut self) -> Outcome {
        let now_ms = self.shared.now_ms();
        let Memory { list, epoch, .. } = &mut *self.shared.lock();
        let is_leader = self.prng.happens(0.6);

        let first = list.batches.len();
        for _ in 0..if is_leader { 1 } else { self.prng.between(1..4) } {
            let batch = draw_batch(list, *epoch, now_ms, &mut self.prng);
            list.batches.push(batch.at_offset(list.end(), *epoch));
        }

        let new = &list.batches[first..];
        if is_leader {
            let is_marker = new[0].is_control();
            let origin = if is_marker { AppendOrigin::Coordinator } else { AppendOrigin::Client };
            self.log.append_as_leader(&new[0], *epoch, origin, now_ms)?;
        } else {
            self.log.append_as_follower(new, *epoch, now_ms)?;
        }
        Ok(())
    }

    /// Syncs run outside the lock of the log, so appends may come between their steps.
    fn append_sometimes(&mut self) -> Outcome {
        if self.prng.happens(0.3) { self.append() } else { Ok(()) }
    }

    async fn flush_beside_appends(&mut self) -> Outcome {
        let mut files = FlushBatch::default();
        let Some(end) = self.log.begin_flush(&mut files) else { return Ok(()) };

        self.append_sometimes()?;
        files.sync(self.log.env().disk(), Path::new(DIRECTORY)).await?;
        self.append_sometimes()?;

        self.shared.lock().list.durable_end = self.log.on_flushed(end);
        Ok(())
    }

    fn commit(&mut self) {
        let list = &mut self.shared.lock().list;
        let ends = list.batch_ends(list.high_watermark..=list.durable_end);

        if !ends.is_empty() {
            list.high_watermark = *self.prng.pick(&ends);
            self.log.on_high_watermark(list.high_watermark);
        }
    }

    async fn checkpoint_beside_appends(&mut self) -> Outcome {
        let checkpoint = self.log.begin_checkpoint()?;
        self.append_sometimes()?;
        self.finish_checkpoint(checkpoint).await
    }

    async fn finish_checkpoint(&mut self, checkpoint: Option<LogCheckpoint>) -> Outcome {
        let mut begun = Vec::from_iter(checkpoint);
        for done in write_checkpoints(self.log.env(), Path::new(DIRECTORY), &mut begun).await? {
            self.log.on_checkpointed(done);
        }

        self.write_checkpoint_files(self.log.recovery_point());
        Ok(())
    }

    fn write_checkpoint_files(&self, recovery_point: Offset) {
        let Memory { durable, list, .. } = &mut *self.shared.lock();
        if durable.is_metadata() {
            // Its recovery point is a snapshot of committed records, which no truncation lowers.
            let snapshot_end = recovery_point.min(list.high_watermark);
            let checkpoints = &mut durable.checkpoints;
            checkpoints.recovery_point = checkpoints.recovery_point.max(snapshot_end);
            checkpoints.durable_end = list.high_watermark;
            return;
        }

        durable.synced_end = recovery_point.max(list.high_watermark);
        durable.checkpoints = CheckpointState {
            recovery_point,
            durable_end: recovery_point,
            log_start: self.log.start_to_checkpoint().unwrap_or_default(),
            cleaned_end: self.log.cleaned_end(),
            ..CheckpointState::default()
        };
    }

    async fn truncate(&mut self) -> Outcome {
        let high_watermark = self.shared.lock().list.high_watermark;
        let ends = self.shared.lock().list.batch_ends(high_watermark..=self.log.end());
        let Some(&end) = ends.get(self.prng.index(ends.len().max(1))) else { return Ok(()) };

        // A crash after such a cut may cost the snapshot of a cleaning that was interrupted.
        if end <= self.shared.lock().list.cleaned_end {
            return Ok(());
        }
        let Some(truncation) = self.log.begin_truncate(end)? else { return Ok(()) };

        self.write_checkpoint_files(self.log.recovery_point().min(Offset(end.0 - 1)));
        self.shared.lock().list.durable_end = self.log.durable_end().min(end);
        self.shared.lock().epoch.0 += 1;

        let cut = truncation.resolve().await?;
        self.log.truncate(cut, self.shared.now_ms())?;
        self.log.flush().await?;

        // Until that flush a crash could bring the truncated batches back.
        self.shared.lock().list.truncate(end);
        self.shared.count("truncations");
        self.copy_disk(true);
        Ok(())
    }

    fn delete_records(&mut self) {
        let Memory { list, durable, .. } = &mut *self.shared.lock();
        let start = self.prng.between(list.start.0 as u64..list.high_watermark.0 as u64 + 1);

        list.start = Offset(start as i64);
        durable.checkpoints.log_start = list.start;
        self.log.raise_start(list.start);
    }

    async fn measure(&mut self) -> Outcome {
        let Some(measurement) = self.log.begin_measure() else { return Ok(()) };

        let damaged = self.log.on_measured(measurement.execute().await?).pop();
        damaged.map_or(Ok(()), |(_, damage)| Err(mismatch(damage.to_string())))
    }

    async fn retain(&mut self) -> Outcome {
        self.measure().await?;
        let high_watermark = self.shared.lock().list.high_watermark;
        let now_ms = self.shared.now_ms();
        let mut bounds = vec![self.log.first_base()];
        for place in 0..self.log.segment_count() {
            bounds.push(self.log.segment_of(bounds[place]).1);
        }

        let deletion = self.log.begin_delete_old_segments(high_watermark, now_ms)?;
        // On a full disk the open segment may stay, because no new one can begin.
        if !self.log.config().cleanup_compact && self.disk.reasons().is_empty() {
            let found = deletion.as_ref().map_or(bounds[0], |deletion| deletion.next());
            let expected =
                self.shared.lock().list.retained_base(&bounds, self.log.config(), now_ms);
            expect_equal("the first segment after retention", found, expected)?;
        }

        let Some(deletion) = deletion else { return Ok(()) };
        if deletion.next() > high_watermark {
            let next = deletion.next();
            return Err(mismatch(format!("retention deletes uncommitted records below {next}")));
        }

        let start = self.log.start().max(deletion.next());
        self.shared.lock().list.next_start = start;
        deletion.rename_files().await?;
        self.log.on_segments_deleted(&deletion);
        self.shared.lock().list.start = start;
        self.shared.count("deletions");

        deletion.remove_files().await;
        Ok(())
    }

    async fn compact(&mut self) -> Outcome {
        self.measure().await?;
        let stable_end = self.shared.lock().list.stable_end();
        let range = self.log.cleanable(stable_end, None);
        let Some(range) = range.filter(|_| self.log.config().cleanup_compact) else {
            return Ok(());
        };

        self.log.allow_gaps();
        self.write_checkpoint_files(self.log.recovery_point());
        self.shared.lock().list.cleaned_end = stable_end;

        let options = CleanerOptions {
            dedupe_bytes: *self.prng.pick(&[200, 4000]),
            load_factor: 0.9,
            io_bytes: *self.prng.pick(&[100, 4000]),
            delete_retention_ms: 10 * STEP_MS,
            keeps_tombstones: false,
        };
        let throttle = Throttle::new(self.log.env(), f64::MAX, Arc::new(|| true));
        let mut cleaning = self.log.begin_cleaning(range, options, throttle, self.shared.now_ms());

        while let Some(segment) = cleaning.next_segment().await? {
            segment.prepare().await?;
            segment.publish().await?;
            self.log.on_replaced(&segment);
            self.shared.count("swaps");

            self.append_sometimes()?;
            segment.remove_old().await;
        }
        self.log.on_cleaned(&cleaning);
        Ok(())
    }

    async fn stop(&mut self) -> Outcome {
        self.log.flush().await?;
        self.shared.lock().list.durable_end = self.log.end();

        let checkpoint = self.log.begin_close(false)?;
        self.finish_checkpoint(checkpoint).await?;
        self.shared.lock().durable.checkpoints.clean_shutdown = true;
        self.shared.count("clean stops");
        self.copy_disk(true);
        Ok(())
    }
}

/// The next batch of some producer, or the end of its transaction.
fn draw_batch(list: &List, leader_epoch: LeaderEpoch, now_ms: i64, prng: &mut Prng) -> Batch {
    let id = ProducerId(prng.between(0..PRODUCERS.end as u64) as i64);
    let last = list.batches_of(id).next();
    let is_open = last.is_some_and(|batch| batch.is_transactional() && !batch.is_control());
    let ends = is_open && prng.happens(0.6);
    let raises_epoch = (ends || !is_open) && prng.happens(0.15);
    let epoch = last.map_or(0, |batch| batch.producer_epoch()) + i16::from(raises_epoch);

    if ends {
        let producer = ProducerIdAndEpoch { id, epoch };
        let aborts = prng.happens(0.5);
        let coordinator_epoch = leader_epoch.0;
        return TxnMarker { producer, aborts, coordinator_epoch, raises_epoch, decided_ms: None }
            .to_batch(now_ms);
    }

    let base_sequence = match list.data_of(id).next() {
        Some(batch) if !raises_epoch => sequence_plus(batch.last_sequence(), 1),
        // A log takes any sequence from a producer that it does not know.
        None if last.is_none() => i32::MAX - prng.index(6) as i32,
        _ => 0,
    };
    let mut builder = BatchBuilder::new(BatchOptions {
        producer: PRODUCERS.contains(&id.0).then_some(Producer { id, epoch, base_sequence }),
        transactional: id.0 > PRODUCERS.start,
        ..BatchOptions::default()
    });

    for _ in 0..prng.between(1..4) {
        let mut value = vec![0; 1 + prng.index(200)];
        prng.fill(&mut value);
        builder.push(NewRecord {
            timestamp_ms: now_ms + prng.between(0..5 * STEP_MS as u64) as i64,
            key: Some(vec![prng.index(KEYS) as u8].into()),
            value: prng.happens(0.8).then(|| value.into()),
            headers: Vec::new(),
        });
    }
    builder.build_batch()
}
