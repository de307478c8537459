//! Notices and locates corrupt batches, and reads intact ones for other replicas.
//!
//! Each way of noticing ends in `report_corruption`. A report is only a suspicion: `survey` reads
//! the whole segment, and `partition/repair` fills the holes that it finds.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use ottla_base::env::Branches;
use ottla_base::limits::bound::Bound;
use ottla_base::types::Offset;
use serde::{Deserialize, Serialize};

use crate::log::patch::{Excerpt, PatchRules};
use crate::log::read::{FileSlice, ReadError};
use crate::log::verify::{Hole, Piece, SegmentVerifier};
use crate::partition::changes::ChangedPartitions;
use crate::partition::fetch::FetchError;
use crate::partition::follower::ReplicaFetch;
use crate::partition::replication::ReplicaTruncation;
use crate::partition::{Partition, State};

/// Of one survey. Later holes wait for the next one.
const HOLES_MAX: usize = 10_000;

/// The segments of a replica that were reported, and not found intact since.
#[derive(Default)]
pub(super) struct ReportedSegments {
    /// By the base of their segment: the holes whose bytes are not sent. A read error would close
    /// the connection for all its partitions, and no reader would notice a wrong offset.
    withheld: BTreeMap<Offset, Vec<Hole>>,
    blocked_truncation: Option<Box<BlockedTruncation>>,
}

/// A truncation that has to read a damaged segment.
struct BlockedTruncation {
    fetch: ReplicaFetch,
    to: Offset,
    segment: Offset,
}

/// Positions in the files of a log are valid while this stays the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LayoutVersion {
    truncations: u32,
    replacements: u64,
}

/// The damage of one segment.
pub struct Survey {
    pub base: Offset,
    pub size_bytes: u64,
    pub holes: Vec<Hole>,
    pub rules: PatchRules,
    pub(super) version: LayoutVersion,
}

/// The answer to another replica that asks for batches.
#[derive(Debug, Serialize, Deserialize)]
pub struct ReplicaExcerpt {
    pub excerpt: Excerpt,
    pub log_end: Offset,
    /// The replica knows of no damage of its own.
    pub is_whole: bool,
}

/// How far the scrubber has read a log.
pub struct ScrubCursor {
    pub offset: Offset,
    /// Of `offset` in its segment.
    position: u64,
    version: LayoutVersion,
}

pub struct ScrubStep {
    pub bytes: u64,
    pub is_intact: bool,
}

impl ScrubCursor {
    pub fn at(offset: Offset) -> ScrubCursor {
        ScrubCursor { offset, position: 0, version: LayoutVersion::default() }
    }
}

impl ReportedSegments {
    pub fn is_empty(&self) -> bool {
        self.withheld.is_empty()
    }

    /// To be called when the files with these offsets were truncated or replaced.
    pub fn forget_holes(&mut self, offsets: Range<Offset>) {
        for holes in self.withheld.values_mut() {
            holes.retain(|hole| !offsets.contains(&hole.offsets.start));
        }
    }
}

impl State {
    pub(super) fn layout_version(&self) -> LayoutVersion {
        LayoutVersion { truncations: self.log.truncations(), replacements: self.replacements }
    }

    /// The position at which a read from `from` must end. Fails if it would begin in a hole.
    pub(super) fn readable_end(&self, from: Offset) -> Result<Option<u64>, FetchError> {
        if self.reported.is_empty() {
            return Ok(None);
        }

        let holes = self.reported.withheld.get(&self.log.segment_of(from).0);
        match holes.into_iter().flatten().find(|hole| hole.offsets.end > from) {
            Some(hole) if hole.offsets.start <= from => Err(FetchError::Damaged),
            next => Ok(next.map(|hole| hole.bytes.start)),
        }
    }

    /// Where the log is truncated as soon as it is repaired.
    pub(super) fn blocked_truncation(&self) -> Option<Offset> {
        let blocked = self.reported.blocked_truncation.as_ref()?;
        let is_blocked = self.replica.is_truncating(&blocked.fetch)
            && self.reported.withheld.contains_key(&blocked.segment);
        is_blocked.then_some(blocked.to)
    }
}

/// Applies the result of `readable_end`.
pub(super) fn cut_before_hole(mut slice: FileSlice, end: Option<u64>) -> FileSlice {
    if let Some(len) = end.and_then(|end| u32::try_from(end.checked_sub(slice.at)?).ok()) {
        slice.len = slice.len.min(len);
    }
    slice
}

impl Partition {
    /// Has the segment with `offset` verified, and repaired if it is damaged.
    pub fn report_corruption(&self, offset: Offset) {
        self.queue_survey(&mut self.lock(), offset);
    }

    /// To be called when a read that began at `version` has met a hole. A truncation since then
    /// has changed the bytes under it, and a replacement has taken them out of the log.
    fn report_hole(&self, offset: Offset, version: LayoutVersion) {
        let mut state = self.lock();
        if state.layout_version() == version {
            self.queue_survey(&mut state, offset);
        }
    }

    /// To be called when the records from `offset` on could not be sent.
    pub fn on_send_failed(&self, offset: Offset, error: &io::Error) {
        // Only a replica that does not lead is truncated, which ends the file under the send.
        let may_be_truncated =
            error.kind() == io::ErrorKind::UnexpectedEof && !self.is_serving_leader();
        if !may_be_truncated {
            self.report_corruption(offset);
        }
    }

    pub(super) fn queue_survey(&self, state: &mut State, offset: Offset) {
        let (base, _) = state.log.segment_of(offset);
        if let Entry::Vacant(entry) = state.reported.withheld.entry(base) {
            entry.insert(Vec::new());
            if let Some(changes) = &state.changes {
                changes.add_reported((self.topic_id, self.index), base);
            }
        }
    }

    /// Passes on what was reported while the log was opened.
    pub(super) fn queue_early_surveys(&self, state: &State, changes: &ChangedPartitions) {
        for &base in state.reported.withheld.keys() {
            changes.add_reported((self.topic_id, self.index), base);
        }
    }

    /// To be called when a truncation cannot read the batches that it keeps.
    pub(crate) fn on_truncation_blocked(
        &self,
        fetch: &ReplicaFetch,
        truncation: ReplicaTruncation,
        error: &ReadError,
    ) {
        let (to, last_read) = match truncation {
            ReplicaTruncation::To(to) => (to, Offset(to.0 - 1)),
            ReplicaTruncation::FullyAndStartAt(start) => (Offset(0), start),
        };
        let damaged = if let ReadError::Damaged { base, .. } = error { *base } else { last_read };

        let mut state = self.lock();
        let (segment, _) = state.log.segment_of(damaged);
        let blocked = BlockedTruncation { fetch: *fetch, to, segment };
        state.reported.blocked_truncation = Some(Box::new(blocked));
        self.queue_survey(&mut state, damaged);
    }

    pub(crate) fn is_truncation_blocked(&self) -> bool {
        let state = self.lock();
        state.unavailable.is_none() && state.blocked_truncation().is_some()
    }

    /// Reads the segment at `base`. Its report ends if it has no holes, or if it is gone (`None`).
    pub async fn survey(self: &Arc<Self>, base: Offset) -> io::Result<Option<Survey>> {
        loop {
            let opened = self.open_verifier(base)?;
            let Some((mut verifier, version)) =
                opened.filter(|(verifier, _)| verifier.expected.segment.start == base)
            else {
                self.lock().reported.withheld.remove(&base);
                return Ok(None);
            };

            let mut holes = Vec::new();
            while holes.len() < HOLES_MAX {
                match verifier.next_piece().await? {
                    Some(Piece::Batch(_)) => {}
                    Some(Piece::Hole(hole)) => holes.push(hole),
                    None => break,
                }
            }

            let mut state = self.lock();
            if state.layout_version() != version || state.log.first_base() > base {
                continue;
            }

            // Kafka's followers copy the gaps of a formerly compacted topic without a checkpoint.
            // Our own repair leaves a gap only for a truncation, which may have been called off.
            if !verifier.expected.has_gaps
                && holes.iter().any(|hole| hole.is_gap)
                && state.reported.blocked_truncation.is_none()
            {
                state.log.allow_gaps();
                self.mark_changed(&mut state);
                continue;
            }

            let size_bytes = verifier.size_bytes();
            let rules = PatchRules {
                expected: verifier.expected,
                needed_end: state.blocked_truncation().unwrap_or(state.log.end()),
                cleaned_end: state.log.cleaned_end().unwrap_or_default(),
            };
            holes.retain(|hole| !rules.is_harmless(hole));

            let withheld = holes.iter().filter(|hole| !hole.may_be_sent).cloned();
            match holes.is_empty() {
                true => state.reported.withheld.remove(&base),
                false => state.reported.withheld.insert(base, withheld.collect()),
            };
            return Ok(Some(Survey { base, size_bytes, holes, rules, version }));
        }
    }

    /// To be called when no other copy has the records that the end of a surveyed segment lacks.
    /// Returns whether the log has gaps now. What a repair has left for a truncation is no gap.
    pub fn accept_gap(self: &Arc<Self>, survey: &Survey) -> bool {
        let mut state = self.lock();
        let is_accepted = state.check_unchanged_since(survey).is_ok()
            && state.reported.blocked_truncation.is_none();
        if is_accepted {
            state.log.allow_gaps();
            self.mark_changed(&mut state);
        }
        is_accepted
    }

    /// Whether `survey` still describes its segment. This reads only the first hole, which a read
    /// error that has passed, or a restored file, has closed.
    pub async fn is_survey_current(&self, survey: &Survey) -> bool {
        let Some(known) = survey.holes.first() else { return false };
        let Ok(Some((mut verifier, _))) = self.open_verifier(survey.base) else {
            return false;
        };

        verifier.resume(known.bytes.start, known.offsets.start);
        let Ok(Some(Piece::Hole(found))) = verifier.next_piece().await else { return false };

        let state = self.lock();
        let expected = &survey.rules.expected;
        found.bytes == known.bytes
            && found.offsets == known.offsets
            && state.check_unchanged_since(survey).is_ok()
            && state.blocked_truncation().is_none_or(|to| to == survey.rules.needed_end)
            && state.log.start() == expected.log_start
            && state.log.has_gaps() == expected.has_gaps
            && state.log.cleaned_end().unwrap_or_default() == survey.rules.cleaned_end
    }

    /// The first intact batches of `offsets`, whether they are committed or not. They end at a hole,
    /// which is reported. `None` if the replica cannot be read now.
    pub async fn read_intact(&self, offsets: Range<Offset>) -> Option<ReplicaExcerpt> {
        let (mut verifier, version) = self.open_verifier(offsets.start).ok()??;
        let is_in_log = verifier.expected.segment.contains(&offsets.start)
            && verifier.expected.log_start <= offsets.start;

        let mut excerpt = Excerpt::default();
        if is_in_log {
            let report = || self.report_hole(offsets.start, version);
            excerpt = verifier.read_excerpt(offsets.clone(), &report).await.ok()?;
        }

        let state = self.lock();
        excerpt.last_epoch = state.log.epochs().epoch_for_offset(Offset(excerpt.end.0 - 1));
        excerpt.cleaned_end = state.log.cleaned_end().unwrap_or_default();
        (state.layout_version() == version).then(|| ReplicaExcerpt {
            excerpt,
            log_end: state.log.end(),
            is_whole: state.reported.is_empty(),
        })
    }

    /// Whether this replica leads, and its batch at `offset` is intact. A follower may have refused
    /// a later batch of the same response, so the next ones are verified, too.
    pub async fn verify_for_follower(&self, offset: Offset) -> bool {
        let read = self.read_intact(offset..Offset(i64::MAX)).await;
        read.is_some_and(|read| read.excerpt.end > offset) && self.is_serving_leader()
    }

    /// Verifies the next batches, and reports a hole. `None` if the replica cannot be read now.
    pub async fn scrub(&self, cursor: &mut ScrubCursor) -> Option<ScrubStep> {
        let was_packed = self.gauges_if_packed().is_some();
        let step = self.scrub_step(cursor).await;
        if was_packed {
            self.pack();
        }
        step
    }

    async fn scrub_step(&self, cursor: &mut ScrubCursor) -> Option<ScrubStep> {
        let (mut verifier, version) = self.open_verifier(cursor.offset).ok()??;
        let segment = verifier.expected.segment.clone();
        if cursor.offset >= segment.end {
            return None;
        } else if cursor.offset > segment.start && cursor.position > 0 && cursor.version == version
        {
            verifier.resume(cursor.position, cursor.offset);
        } else {
            verifier.seek(cursor.offset).await;
        }

        let mut step = ScrubStep { bytes: 0, is_intact: true };
        loop {
            match verifier.next_piece().await.ok()? {
                Some(Piece::Batch(batch)) if batch.next_offset() <= cursor.offset => {}
                Some(Piece::Batch(batch)) => {
                    step.bytes += u64::from(batch.size_bytes());
                    if self.env.reaches(Bound::ScrubStepBytes, step.bytes as usize) {
                        let position = verifier.position();
                        *cursor = ScrubCursor { offset: batch.next_offset(), position, version };
                        return Some(step);
                    }
                }
                Some(Piece::Hole(_)) => {
                    self.report_hole(segment.start, version);
                    step.is_intact = false;
                    break;
                }
                None => break,
            }
        }

        *cursor = ScrubCursor { offset: segment.end, position: 0, version };
        Some(step)
    }

    /// `None` if the partition is not served. The verifier holds no lock, so what it finds counts only
    /// if the layout is the same afterwards.
    fn open_verifier(
        &self,
        offset: Offset,
    ) -> io::Result<Option<(SegmentVerifier, LayoutVersion)>> {
        let Some(_stays) = self.hold_directory() else { return Ok(None) };

        let state = self.lock();
        if state.unavailable.is_some() || state.log.is_failed() {
            return Ok(None);
        }
        Ok(Some((state.log.verifier(offset)?, state.layout_version())))
    }
}
