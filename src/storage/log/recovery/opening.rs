//! Leads a log through the rounds of its opening. Each observes, asks for a plan, and carries it out.

use std::io;
use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::disk::Disk;
use ottla_base::env::erased::disk::DynFile;
use ottla_base::types::{Offset, TopicId};

use super::cut::Reason;
use super::epochs::{self, Bases, FoundEpochs};
use super::execute::{Outcome, execute};
use super::facts::{Damage, EpochFile, LoadedSegment, LogFacts, LogFiles, SegmentFiles};
use super::plan::end::{FirstLook, Verdict};
use super::plan::names::Names;
use super::plan::pending::SmallFiles;
use super::plan::snapshots::{Extent, Reading};
use super::plan::txn_index::{Assessment, Derived, TxnIndexPlan};
use super::replay::{Replay, ReplayRange, RestoredProducers};
use super::step::{FileName, Role, Step};
use super::txn_indexes::{self, TxnIndexReader};
use super::{LogLocation, RecoveryReport, observe, plan};
use crate::log::active_segment::ActiveSegment;
use crate::log::checkpoint::PendingCheckpoint;
use crate::log::checksums::LogChecksums;
use crate::log::epochs::LeaderEpochs;
use crate::log::offsets::LogOffsets;
use crate::log::pending_flush::PendingFlush;
use crate::log::producer_state::ProducerStates;
use crate::log::read::ReadError;
use crate::log::segment::{ClosedSegment, FileKind};
use crate::log::segments::Segments;
use crate::log::txn_index::TxnChecksum;
use crate::log::{Log, producer_snapshot};

pub struct Opening<'a> {
    place: LogLocation<'a>,
    known: LogFacts,
    now_ms: i64,
    mode: Mode,
    pub report: RecoveryReport,
    /// The segments that are missing, or in which a batch with a wrong checksum was kept.
    pub corrupt_segments: Vec<Offset>,
    /// The steps so far, in a mode that describes them.
    pub described: Vec<DescribedStep>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Execute,
    /// The steps are only described, and no file changes.
    Preview,
    #[cfg(test)]
    ExecuteAndDescribe,
}

pub struct DescribedStep {
    pub text: String,
    pub is_notable: bool,
    pub is_cut: bool,
}

/// Why no log was opened.
pub enum Failure {
    Io(io::Error),
    Damaged(Damage),
    OtherTopic(TopicId),
    Deleted,
    /// A preview cannot go on, because it would have to read what a step changes.
    Undecided,
}

/// The end of a log, after the steps of `plan::end`.
struct SettledEnd<F> {
    last: LoadedSegment,
    reading: Reading,
    /// The segments below this offset were not read.
    unread_end: Offset,
    /// The next checkpoint syncs these before the recovery point rises.
    index_files: Vec<F>,
    /// See `plan::closed::take_late_steps`.
    late_steps: Vec<Step>,
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure::Io(error)
    }
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Failure {
        let damaged = |segment: Offset, position: u64, what: String| {
            Failure::Damaged(Damage { offset: segment, segment, position, what })
        };
        match error {
            ReadError::Io(error) => Failure::Io(error),
            ReadError::SegmentMissing => Failure::Io(io::ErrorKind::NotFound.into()),
            ReadError::TxnIndex { base } => damaged(base, 0, error.to_string()),
            ReadError::Damaged { base, at } => {
                damaged(base, at, "no batch where one must be".to_owned())
            }
        }
    }
}

impl<'a> Opening<'a> {
    pub fn new(place: LogLocation<'a>, known: LogFacts, now_ms: i64, mode: Mode) -> Opening<'a> {
        Opening {
            place,
            known,
            now_ms,
            mode,
            report: RecoveryReport::default(),
            corrupt_segments: Vec::new(),
            described: Vec::new(),
        }
    }

    pub async fn open(&mut self) -> Result<Log, Failure> {
        let names = match observe::names(&self.place) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return self.create().await,
            listed => listed?,
        };
        if names.is_deleted() {
            return Err(Failure::Deleted);
        }
        let topic_id = observe::topic_id(&self.place).await?;
        if let Some(other) = topic_id.filter(|found| *found != self.known.topic_id) {
            return Err(Failure::OtherTopic(other));
        }

        let mut files = self.recover_names(names).await?;
        self.known = plan::end::with_segments(&self.known, &files);
        if files.segments.is_empty() {
            return self.create().await;
        }
        if topic_id.is_none() {
            self.carry_out(&[Step::WriteTopicId, Step::Sync(vec![FileName::topic_id()])]).await?;
        }

        let recorded = observe::checksums(&self.place, &files).await?;
        let (mut end, epochs) = self.recover_end(&mut files, &recorded).await?;
        if let Some(steps) = plan::start::below_start(&self.known, &files, &end.last) {
            return self.begin_empty(&steps).await;
        }

        let start = self.recover_start(&mut files, &epochs.epochs).await?;
        let unread_end = end.unread_end;
        let late_steps = std::mem::take(&mut end.late_steps);
        let mut log = self.assemble(&files, &recorded, start, end, epochs).await?;

        self.recover_indexes(&mut log.segments, &files, unread_end, &late_steps).await?;
        Ok(log)
    }

    /// Creates an empty log in the place of whatever the directory has.
    pub async fn replace(&mut self) -> Result<Log, Failure> {
        let files = self.recover_names(observe::names(&self.place)?).await?;
        self.begin_empty(&plan::start::on_request(&self.known, &files)).await
    }

    async fn carry_out(&mut self, steps: &[Step]) -> Result<Outcome<DynFile>, Failure> {
        if self.mode != Mode::Execute {
            let describe = |step: &Step| DescribedStep {
                text: step.to_string(),
                is_notable: step.is_notable(),
                is_cut: matches!(step, Step::Cut(_)),
            };
            self.described.extend(steps.iter().map(describe));
        }
        steps.iter().for_each(|step| self.count_cut(step));

        if self.mode == Mode::Preview && steps.iter().any(Step::changes_what_is_read) {
            return Err(Failure::Undecided);
        }
        if self.mode == Mode::Preview || steps.is_empty() {
            return Ok(Outcome::default());
        }

        // The box keeps the executor out of the future of each round.
        let mut outcome = Box::pin(execute(&self.place, &self.known, steps)).await?;
        if !outcome.in_memory.is_empty() {
            Arc::make_mut(&mut self.report.unwritten_indexes).append(&mut outcome.in_memory);
        }
        Ok(outcome)
    }

    /// Replaced segments are left out of the report, because their records stay in the log.
    fn count_cut(&mut self, step: &Step) {
        let Step::Cut(cut) = step else { return };
        if !matches!(cut.reason, Reason::Replaced { .. }) {
            let bytes = cut.shortened().map_or(0, |file| file.file_bytes - file.position);
            self.report.truncated_bytes += bytes;
            self.report.deleted_segments.splice(..0, cut.segments.iter().copied());
        }
    }

    async fn create(&mut self) -> Result<Log, Failure> {
        let steps = plan::start::without_segments(&self.known).map_err(Failure::Damaged)?;
        self.begin_empty(&steps).await
    }

    /// The first flush of the log makes its directory durable.
    async fn begin_empty(&mut self, steps: &[Step]) -> Result<Log, Failure> {
        self.carry_out(steps).await?;

        let start = self.known.log_start;
        self.report.created = true;
        self.report.start = start;
        self.report.end = start;

        let LogLocation { env, dir, config } = &self.place;
        let active = ActiveSegment::new(start, self.now_ms);
        Ok(Log {
            config: Arc::clone(config),
            segments: Segments::new(env, dir, Vec::new(), active, Arc::default()),
            offsets: LogOffsets::empty(start),
            epochs: LeaderEpochs::default(),
            producers: ProducerStates::default(),
            pending_flush: PendingFlush::created(),
            pending_checkpoint: PendingCheckpoint::created(),
            cleaned_end: None,
            failed: false,
            appends_fail_since: None,
        })
    }

    async fn recover_names(&mut self, names: Names) -> Result<LogFiles, Failure> {
        let mut swaps = Vec::new();
        for base in names.ready_swaps() {
            swaps.push(observe::swap(&self.place, base).await?);
        }

        let planned = plan::names::plan(&self.known, names, swaps).map_err(Failure::Damaged)?;
        self.carry_out(&planned.steps).await?;
        Ok(planned.files)
    }

    /// Afterwards `files` has only the segments that stay, and all their records are durable.
    async fn recover_end(
        &mut self,
        files: &mut LogFiles,
        recorded: &LogChecksums,
    ) -> Result<(SettledEnd<DynFile>, FoundEpochs), Failure> {
        let all = Vec::from_iter(files.segments.keys().copied());
        let (&newest, closed) = all.split_last().expect("a log without segments is created");
        let is_newest_empty = self.records_bytes(newest)? == 0;

        let bases = Bases { all: &all, with_records: if is_newest_empty { closed } else { &all } };
        let mut epochs = epochs::read(&self.place, &self.known, files, recorded, bases).await?;
        if epochs.file == EpochFile::Contradicted {
            self.carry_out(&[Step::ReportCorrupt(FileName::epochs())]).await?;
        }

        if let FirstLook::Tail { limit } = plan::end::first_look(&self.known, newest) {
            let newest_files = files.segments[&newest];
            let tail = if is_newest_empty {
                LoadedSegment::empty(newest)
            } else {
                observe::tail(&self.place, newest, newest_files, limit).await?
            };

            if let Some(mut steps) = plan::end::after_tail(&self.known, &tail, newest_files) {
                self.report.rebuilt_indexes.extend(tail.index.has_pending().then_some(newest));
                let late_steps = plan::closed::take_late_steps(&mut steps, files);
                let outcome = self.carry_out(&steps).await?;
                let end = SettledEnd {
                    last: self.settled(tail, &steps, &outcome),
                    reading: Reading::Tail,
                    unread_end: newest,
                    index_files: Vec::new(),
                    late_steps,
                };
                return Ok((end, epochs));
            }
        }

        let end = self.recover_by_scan(files, &all, &mut epochs.epochs).await?;
        Ok((end, epochs))
    }

    async fn recover_by_scan(
        &mut self,
        files: &mut LogFiles,
        all: &[Offset],
        epochs: &mut LeaderEpochs,
    ) -> Result<SettledEnd<DynFile>, Failure> {
        let bases = &all[plan::end::unscanned_count(&self.known, all)..];
        self.carry_out(&plan::end::before_scan(&self.known, bases)).await?;

        epochs.truncate_end(self.known.recovery_point);
        let mut learned = plan::epochs::before_scan(&self.known, epochs, all[0]);
        let mut scan = observe::scan(&self.place, &self.known, files, bases, &mut learned).await?;
        if learned.latest().is_some() {
            *epochs = learned;
        }

        let mut steps = loop {
            match plan::end::after_scan(&self.known, &scan) {
                Verdict::Open(steps) => break steps,
                Verdict::Refuse(damage) => return Err(Failure::Damaged(damage)),
                Verdict::SearchBehind => {
                    scan.behind = observe::behind(&self.place, &self.known, &scan).await?;
                }
            }
        };
        let late_steps = plan::closed::take_late_steps(&mut steps, files);
        let outcome = self.carry_out(&steps).await?;

        for segment in &scan.segments {
            self.report.scanned_bytes += segment.scanned_bytes;
            self.corrupt_segments.extend(segment.has_corrupt_batch.then_some(segment.base));
        }
        files.segments.retain(|base, _| *base <= scan.last().base);

        let last = scan.segments.pop().expect("a scan has a segment");
        let last = self.settled(last, &steps, &outcome);
        let indexes = outcome.written.into_iter().filter(|(name, _)| !name.has_live_records());
        let index_files = indexes.map(|(_, file)| file).collect();
        Ok(SettledEnd {
            last,
            reading: Reading::Scan,
            unread_end: bases[0],
            index_files,
            late_steps,
        })
    }

    /// The newest segment as `steps` have left it.
    fn settled(
        &self,
        mut last: LoadedSegment,
        steps: &[Step],
        outcome: &Outcome<DynFile>,
    ) -> LoadedSegment {
        if self.has_written_indexes(last.base, steps, outcome) {
            last.index.on_written();
        }

        LoadedSegment { file_bytes: last.size, flaw: None, ..last }
    }

    fn has_written_indexes(
        &self,
        base: Offset,
        steps: &[Step],
        outcome: &Outcome<DynFile>,
    ) -> bool {
        self.mode != Mode::Preview
            && steps.iter().any(|step| step.writes_indexes_of(base))
            && !outcome.without_room.contains(&FileName::live(base, FileKind::Index))
    }

    /// Takes one closed segment at a time, because the indexes of all may not fit into memory.
    async fn recover_indexes(
        &mut self,
        segments: &mut Segments,
        files: &LogFiles,
        unread_end: Offset,
        late_steps: &[Step],
    ) -> Result<(), Failure> {
        let next_bases = files.segments.keys().skip(1);
        for ((&base, &found), &next) in files.segments.range(..unread_end).zip(next_bases) {
            let Some(need) = plan::closed::need(&self.known, found, next) else { continue };
            let segment =
                observe::closed_segment(&self.place, &self.known, need, base, found, next).await?;

            let steps = plan::closed::plan(&self.known, need, &segment, next);
            if !steps.is_empty() {
                self.carry_out(&steps).await?;
                segments.set_found_bytes(base, segment.size);
                self.report.rebuilt_indexes.push(base);
            }
        }

        let outcome = self.carry_out(late_steps).await?;
        if self.has_written_indexes(segments.active().base(), late_steps, &outcome) {
            segments.on_active_index_written();
        }

        segments.set_unwritten_indexes(self.report.unwritten_indexes.clone());
        self.report.rebuilt_indexes.sort_unstable();
        Ok(())
    }

    /// Returns the start of the log. Afterwards a segment begins at or below it.
    async fn recover_start(
        &mut self,
        files: &mut LogFiles,
        epochs: &LeaderEpochs,
    ) -> Result<Offset, Failure> {
        let first_base = *files.segments.keys().next().expect("the log has a segment");
        let start = plan::start::start(&self.known, first_base, epochs);
        let Some(base) = plan::start::lost_base(&self.known, start, first_base) else {
            return Ok(start);
        };

        let first_path = self.place.path(&FileName::records(first_base));
        let written_ms = self.place.env.disk().modified_ms(&first_path)?;
        self.carry_out(&plan::start::mark_lost(base, first_base, written_ms)).await?;

        let created = SegmentFiles { log: true, index: true, time_index: true, txn_index: false };
        files.segments.insert(base, created);
        self.corrupt_segments.push(base);
        Ok(start)
    }

    /// Restores the producers and the transaction indexes, and builds the log.
    async fn assemble(
        &mut self,
        files: &LogFiles,
        recorded: &LogChecksums,
        start: Offset,
        SettledEnd { last, reading, index_files, .. }: SettledEnd<DynFile>,
        FoundEpochs { mut epochs, file: epoch_file }: FoundEpochs,
    ) -> Result<Log, Failure> {
        let end = last.end;
        let mut segments = self.segments(files, recorded, last);
        let extent = Extent { first_base: segments.first_base(), end, reading };
        let planned = plan::snapshots::plan(&self.known, extent, &files.snapshots);
        self.carry_out(&planned.steps).await?;

        let range = ReplayRange {
            end,
            rewrite_from: planned.rewrite_from,
            now_ms: Some(self.now_ms),
            expiration_ms: self.place.config.producer_id_expiration_ms,
        };
        let restored = self.recover_producers(&segments, &planned.usable, &range).await?;
        self.recover_txn_indexes(&mut segments, files, recorded, &restored, &range).await?;

        let has_empty_epoch = epochs.truncate_end(end);
        let has_epochs_below_start = epochs.truncate_start(start);
        let small_files = SmallFiles {
            epochs: epoch_file,
            has_empty_epoch,
            has_epochs_below_start,
            has_checksums: files.has_checksums,
            are_checksums_outdated: segments.checksums(&epochs) != *recorded,
        };
        let pending = plan::pending::plan(&self.known, start, extent, small_files);

        let mut pending_checkpoint =
            PendingCheckpoint::recovered(index_files, restored.snapshots, restored.replayed_bytes);
        if pending.keeps_empty_epoch {
            pending_checkpoint.on_empty_epoch_in_file();
        }
        if pending.writes_epochs {
            pending_checkpoint.on_epochs_changed();
        }
        if pending.has_checksums {
            pending_checkpoint.on_checksums_found();
        }
        if pending.writes_checksums {
            pending_checkpoint.on_checksums_changed();
        }

        self.report.start = start;
        self.report.end = end;
        Ok(Log {
            config: Arc::clone(self.place.config),
            segments,
            offsets: LogOffsets::recovered(start, end, pending.recovery_point),
            epochs,
            producers: restored.producers,
            pending_flush: PendingFlush::recovered(pending.syncs_directory, pending.syncs_parent),
            pending_checkpoint,
            cleaned_end: self.known.cleaned_end,
            failed: false,
            appends_fail_since: None,
        })
    }

    fn segments(&self, files: &LogFiles, recorded: &LogChecksums, last: LoadedSegment) -> Segments {
        let found = |&base: &Offset| ClosedSegment {
            expected_timestamp_ms: recorded.largest_timestamps.get(&base.0).copied(),
            found_bytes: self.records_bytes(base).ok(),
            ..ClosedSegment::found(base)
        };
        let closed = files.segments.range(..last.base).map(|(base, _)| found(base)).collect();

        let active = ActiveSegment::reopened(last, None, self.now_ms);
        let unwritten = self.report.unwritten_indexes.clone();
        Segments::new(&self.place.env, self.place.dir, closed, active, unwritten)
    }

    /// Takes one roll at a time, because the snapshots of all may not fit into memory.
    async fn recover_producers(
        &mut self,
        segments: &Segments,
        snapshots: &[Offset],
        range: &ReplayRange,
    ) -> Result<RestoredProducers, Failure> {
        let view = segments.view(range.end, [range.end; 2]);
        let mut replay = Replay::begin(&view, snapshots, range).await?;
        self.carry_out(&plan::snapshots::remove(&replay.restored.invalid_snapshots)).await?;

        while let Some(base) = replay.next_roll().await? {
            if range.rewrite_from.is_some() {
                let bytes = producer_snapshot::encode(&replay.restored.producers);
                let steps = plan::snapshots::at_roll(&self.known, base, bytes);
                if self.carry_out(&steps).await?.without_room.is_empty() {
                    replay.restored.snapshots.push(base);
                }
            }
        }
        Ok(replay.finish())
    }

    async fn recover_txn_indexes(
        &mut self,
        segments: &mut Segments,
        files: &LogFiles,
        recorded: &LogChecksums,
        restored: &RestoredProducers,
        range: &ReplayRange,
    ) -> Result<(), Failure> {
        let view = segments.view(range.end, [range.end; 2]);
        let mut reader = TxnIndexReader::new(&self.place, &self.known, &view, &restored.snapshots);

        for at in 0..=view.closed.len() {
            let part = view.segment(at);
            let closed = view.closed.get(at);
            let segment = plan::txn_index::Segment {
                base: part.base,
                end: part.end,
                role: if part.is_active { Role::Active } else { Role::Closed },
                size_bytes: closed.map_or(Some(view.active.size.into()), ClosedSegment::size_bytes),
                files: files.segments[&part.base],
                recorded: recorded.txn_indexes.get(&part.base.0).copied(),
                replayed_from: range.rewrite_from.unwrap_or(Offset(i64::MAX)),
            };

            if let Some(checksum) = segment.checksum_left_to_readers()
                && txn_indexes::has_length_of(&self.place, part.base, checksum)
            {
                segments.set_txn_index(part.base, checksum);
                continue;
            }

            let stored = txn_indexes::stored(&self.place, &segment).await?;
            let assessment = Assessment::new(segment, stored, &restored.producers);
            let mut derived = Derived::NotRead;
            if assessment.needs_batches() {
                derived = reader.derive(&part, segment.replayed_from).await?;
            }

            match assessment.plan(&self.known, derived, &restored.aborted) {
                TxnIndexPlan::Absent => {}
                TxnIndexPlan::Unknown => segments.set_txn_index(part.base, TxnChecksum::UNKNOWN),
                TxnIndexPlan::Present { bytes, steps } => {
                    self.carry_out(&steps).await?;
                    view.txn_blocks.learn(part.base, TxnChecksum::default(), &bytes);
                    segments.set_txn_index(part.base, TxnChecksum::of(&bytes));
                }
            }
        }
        Ok(())
    }

    fn records_bytes(&self, base: Offset) -> io::Result<u64> {
        self.place.env.disk().len(&self.place.path(&FileName::records(base)))
    }
}
