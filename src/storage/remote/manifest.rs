//! Which segments of one partition are in the store. Pure.
//!
//! Only the leader changes a manifest, by compare-and-swap. Its first change is a claim, after which no swap of an
//! earlier leader succeeds. A segment that is removed stays as a retired one, so a restore point finds the manifest
//! as it was at its revision. Most retired segments of a long history are in `pages`.
//!
//! **Invariant.** The live segments cover `start..end` without a gap or an overlap.

use std::collections::BTreeSet;
use std::ops::Range;

use ottla_base::types::{LeaderEpoch, Offset};
use ottla_protocol::records::batch::BatchHeader;
use serde::{Deserialize, Serialize};

use super::block::Extent;
use super::format::{FIRST_FORMAT, ObjectId, Stored, append_encoded};
use super::pages::PageRef;
use crate::log::epochs::{EpochEntry, LeaderEpochs};

/// The references to its pages follow the manifest. A release without pages must refuse it, or it would delete their segments.
const PAGED_FORMAT: u16 = 2;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// Each swap adds 1, and a repair more.
    pub revision: u64,
    pub leader_epoch: LeaderEpoch,
    /// Its records are a part of the log also where the disks do not have them. Otherwise they are only a copy.
    pub is_tiered: bool,
    pub start: Offset,
    pub end: Offset,
    /// Records may be missing because of later ones below this offset, so no restore point may end earlier.
    pub compacted_to: Offset,
    pub segments: Vec<RemoteSegment>,
    pub retired: Vec<RetiredSegment>,
    /// They have more retired segments.
    #[serde(skip)]
    pub pages: Vec<PageRef>,
}

/// A range of offsets. It need not match a segment on any disk, and its objects may have later batches.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteSegment {
    pub start: Offset,
    pub end: Offset,
    pub bytes: u64,
    /// The time of the upload, if no record has one.
    pub largest_timestamp_ms: i64,
    pub epochs: Vec<EpochEntry>,
    /// In the last of its objects.
    pub index: Extent,
    /// The revision that added it.
    pub added: u64,
    /// After a restore: the store that has its objects, until they are copied.
    pub source: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetiredSegment {
    pub segment: RemoteSegment,
    pub revision: u64,
    /// The start of the log has passed it. Otherwise other records have its offsets.
    pub is_expired: bool,
}

impl Stored for Manifest {
    const KIND: u8 = b'm';
    const FORMAT_MAX: u16 = PAGED_FORMAT;

    fn format(&self) -> u16 {
        if self.pages.is_empty() { FIRST_FORMAT } else { PAGED_FORMAT }
    }

    fn encode(&self) -> Vec<u8> {
        let plain = append_encoded(self, Vec::new());
        if self.format() == PAGED_FORMAT { append_encoded(&self.pages, plain) } else { plain }
    }

    fn decode(format: u16, plain: &[u8]) -> Option<Manifest> {
        let (mut manifest, rest) = postcard::take_from_bytes::<Manifest>(plain).ok()?;
        if format == PAGED_FORMAT {
            manifest.pages = postcard::from_bytes(rest).ok()?;
        }
        Some(manifest)
    }

    fn is_valid(&self) -> bool {
        self.segments.is_sorted_by(|a, b| a.end == b.start && b.start < b.end)
            && self.segments.first().is_none_or(|it| (it.start..it.end).contains(&self.start))
            && self.segments.last().map_or(self.start, |it| it.end) == self.end
    }
}

impl RemoteSegment {
    pub fn objects(&self) -> impl Iterator<Item = ObjectId> + use<> {
        let last = self.index.object;
        (0..=last.part).map(move |part| ObjectId { part, ..last })
    }

    pub fn upload(&self) -> ObjectId {
        self.index.object.upload()
    }

    /// The epoch of its last record below `end`.
    pub(super) fn epoch_before(&self, end: Offset) -> Option<LeaderEpoch> {
        self.epochs.iter().rfind(|entry| entry.start < end).map(|entry| entry.epoch)
    }

    pub fn add_batches(&mut self, headers: &[BatchHeader]) {
        for header in headers {
            let epoch = header.leader_epoch();
            if self.epochs.last().is_none_or(|last| last.epoch < epoch) {
                self.epochs.push(EpochEntry { epoch, start: header.base_offset().max(self.start) });
            }
            self.end = header.next_offset();
            self.bytes += u64::from(header.size_bytes());
        }
    }

    pub fn cut_at(&self, end: Offset) -> RemoteSegment {
        let epochs = self.epochs.iter().copied().filter(|it| it.start < end).collect();
        RemoteSegment { end: end.min(self.end), epochs, ..self.clone() }
    }
}

impl Manifest {
    /// Its revisions are above those of a manifest that was given up in an earlier epoch, which restore points still have.
    pub fn empty(epoch: LeaderEpoch) -> Manifest {
        Manifest { revision: u64::from(epoch.0.unsigned_abs()) << 32, ..Manifest::default() }
    }

    /// Whether `later` began empty in place of this one, and lacks records that only the store has.
    pub fn was_given_up_for(&self, later: &Manifest) -> bool {
        self.is_tiered
            && self.revision >> 32 < later.revision >> 32
            && self.start < later.start.min(self.end)
    }

    /// The copy that the next swap writes.
    pub fn next(&self) -> Manifest {
        Manifest { revision: self.revision + 1, ..self.clone() }
    }

    /// Makes it fit the log of a new leader, which has `start..end` on its disk. Returns where records were removed
    /// that this leader lacks.
    pub fn claim(
        &mut self,
        epoch: LeaderEpoch,
        (start, end): (Offset, Offset),
        epochs: &LeaderEpochs,
    ) -> Option<Offset> {
        assert!(epoch >= self.leader_epoch, "an earlier leader does not claim");
        self.leader_epoch = epoch;
        let common_end = self.common_end((start, end), epochs);
        let is_cut = common_end < self.end && !self.segments.is_empty();
        if is_cut {
            self.truncate(common_end);
        }
        if self.segments.is_empty() {
            self.restart_at(start);
        }
        is_cut.then_some(common_end)
    }

    /// Two logs with the same epoch at one offset are equal up to there.
    pub(super) fn common_end(
        &self,
        (start, end): (Offset, Offset),
        local: &LeaderEpochs,
    ) -> Offset {
        if self.end <= start {
            return self.end;
        }
        let mut epoch_end = self.end;
        for entry in self.segments.iter().flat_map(|it| &it.epochs).rev() {
            if let Some(own) =
                local.end_offset_for(entry.epoch, end).filter(|it| it.epoch == entry.epoch)
                && own.end > entry.start
            {
                return own.end.min(epoch_end);
            }
            epoch_end = entry.start;
        }
        if local.entries().is_empty() { start.min(self.end) } else { self.start }
    }

    pub(super) fn truncate(&mut self, end: Offset) {
        let kept = self.segments.partition_point(|it| it.end <= end);
        let removed = self.segments.split_off(kept);
        let rest = removed.first().filter(|it| it.start.max(self.start) < end);
        self.segments
            .extend(rest.map(|it| RemoteSegment { added: self.revision, ..it.cut_at(end) }));
        self.retire(removed, false);
        self.end = end.max(self.start);
        self.compacted_to = self.compacted_to.min(end);
    }

    /// Removes all segments, for a log that is uploaded again.
    pub fn restart_at(&mut self, start: Offset) {
        let removed = std::mem::take(&mut self.segments);
        self.retire(removed, false);
        (self.start, self.end, self.compacted_to) = (start, start, Offset(0));
    }

    pub fn raise_start(&mut self, start: Offset) {
        let expired = self.segments.partition_point(|it| it.end <= start);
        let removed = self.segments.drain(..expired).collect();
        self.retire(removed, true);
        (self.start, self.end) = (self.start.max(start), self.end.max(start));
    }

    fn retire(&mut self, segments: Vec<RemoteSegment>, is_expired: bool) {
        let revision = self.revision;
        self.retired.extend(segments.into_iter().map(|segment| RetiredSegment {
            segment,
            revision,
            is_expired,
        }));
    }

    pub fn append(&mut self, segment: RemoteSegment) {
        assert_eq!(segment.start, self.end, "segments neither overlap nor leave a gap");
        assert_eq!(
            segment.index.object.serial, self.revision,
            "any other revision takes it for garbage"
        );
        self.end = segment.end;
        self.segments.push(RemoteSegment { added: self.revision, ..segment });
    }

    /// The live segments from the one with `offset` on.
    pub fn segments_from(&self, offset: Offset) -> &[RemoteSegment] {
        &self.segments[self.segments.partition_point(|it| it.end <= offset)..]
    }

    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|it| it.bytes).sum()
    }

    /// The epochs of its records, and then the `local` ones.
    pub fn epochs(&self, local: &LeaderEpochs) -> LeaderEpochs {
        let mut all = LeaderEpochs::default();
        for entry in self.segments.iter().flat_map(|it| &it.epochs).chain(local.entries()) {
            if all.latest() < Some(entry.epoch) {
                all.assign(entry.epoch, entry.start);
            }
        }
        all.truncate_start(self.start);
        all
    }

    /// Where retention lets the log start. `later_bytes` follow the last segment, so each byte counts once.
    pub fn retained_start(
        &self,
        (ms, bytes): (Option<u64>, Option<u64>),
        later_bytes: u64,
        now_ms: i64,
    ) -> Offset {
        let mut rest = self.bytes() + later_bytes;
        let expired = self.segments.iter().take_while(|it| {
            rest -= it.bytes;
            bytes.is_some_and(|max| rest >= max)
                || ms.is_some_and(|max| now_ms.saturating_sub(it.largest_timestamp_ms) > max as i64)
        });
        expired.last().map_or(self.start, |it| it.end)
    }

    /// The segments with `start..end` as they were at `revision`, when the manifest ended at `end`. Those that
    /// expired after the revision `since` count, too. `None` if some are missing. The last one goes on after `end`
    /// if it was merged since. The pages that may have some must be opened.
    pub fn segments_at(
        &self,
        (since, revision): (u64, u64),
        (start, end): (Offset, Offset),
    ) -> Option<Vec<&RemoteSegment>> {
        let retired = self
            .retired
            .iter()
            .filter(|it| it.revision > revision || (it.is_expired && it.revision > since));
        let mut all: Vec<_> = retired
            .map(|it| &it.segment)
            .chain(&self.segments)
            .filter(|it| it.added <= revision)
            .collect();
        all.sort_by_key(|it| (it.end, it.added));

        let has_end = |segment: &RemoteSegment| {
            segment.end == end
                || (segment.is_rewritten() && segment.start < end && end < segment.end)
        };
        let last = all.iter().find(|segment| start < end && has_end(segment));
        let mut next = last.map_or(end, |segment| segment.end);
        let mut found = Vec::new();
        for segment in all.into_iter().rev() {
            if next > start && segment.end == next {
                next = segment.start;
                found.push(segment);
            }
        }
        found.reverse();
        (next <= start).then_some(found)
    }

    /// Any segments with these offsets as the leader of `epoch` had them, for a point whose own are gone. Not for a
    /// compacted log, whose later uploads lack records.
    pub(super) fn substitutes(
        &self,
        offsets: Range<Offset>,
        epoch: LeaderEpoch,
    ) -> Option<Vec<&RemoteSegment>> {
        let later = self.segments_from(offsets.start).iter();
        let found: Vec<_> = later.take_while(|segment| segment.start < offsets.end).collect();
        let last = found.last()?;

        // Other records at these offsets would be those of a later leader.
        let is_same_log = last.epoch_before(offsets.end) <= Some(epoch);
        let is_whole = self.compacted_to <= offsets.end || self.is_rebuilt();
        (is_same_log && is_whole && found[0].start <= offsets.start && offsets.end <= last.end)
            .then_some(found)
    }

    /// `copy` has the records of the live segment with this index. It takes its place in earlier revisions, too.
    pub fn on_repaired(&mut self, index: Extent, copy: RemoteSegment) {
        let damaged = self.segments.iter_mut().find(|segment| segment.index == index);
        let damaged = damaged.expect("only live segments are repaired");
        assert_eq!(copy.end, damaged.end, "a copy leaves no gap");
        *damaged = RemoteSegment { added: damaged.added, ..copy };
    }

    /// The live and the retired ones, without those in pages.
    pub fn all_segments(&self) -> impl Iterator<Item = &RemoteSegment> {
        self.segments.iter().chain(self.retired.iter().map(|it| &it.segment))
    }

    /// Of `all_segments`.
    pub fn object_count(&self) -> usize {
        self.all_segments().map(|segment| segment.index.object.part as usize + 1).sum()
    }

    /// The objects of the segments with these indexes are in the own store now.
    pub fn on_copied(&mut self, indexes: &BTreeSet<Extent>) {
        let all = self.segments.iter_mut().chain(self.retired.iter_mut().map(|it| &mut it.segment));
        all.filter(|it| indexes.contains(&it.index)).for_each(|it| it.source = None);
    }
}
