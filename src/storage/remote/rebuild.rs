//! Makes a manifest of the segments that were found in a partition's folder. Pure.

use std::collections::{BTreeSet, BinaryHeap};

use ottla_base::types::Offset;
use ottla_base::types::cold::{ColdCollect, ColdSort};

use super::manifest::{Manifest, RemoteSegment, RetiredSegment};

/// As `compacted_to`: nothing is known of the log but its segments.
const UNKNOWN: Offset = Offset(i64::MAX);

impl Manifest {
    /// Its start and its kind are guesses, until a leader has compared it with its log.
    pub fn is_rebuilt(&self) -> bool {
        self.compacted_to == UNKNOWN
    }

    /// This manifest with the segments that were `found`, at the revision of the last one. Those that do not lead up to
    /// the newest without a gap are retired, so restore points still find them.
    pub fn rebuilt(&self, found: Vec<RemoteSegment>) -> Manifest {
        let revision =
            found.iter().map(|segment| segment.index.object.serial).fold(self.revision, u64::max);
        let mut all = [self.segments.clone(), found].concat();
        all.cold_sort_by_key(|segment| segment.end);
        remove_merged_sources(&mut all);

        let mut next = Manifest {
            revision,
            is_tiered: true,
            segments: chain(&all, self.start),
            ..self.clone()
        };
        if let (Some(first), Some(last)) = (next.segments.first(), next.segments.last()) {
            next.start = self.start.max(first.start);
            next.end = last.end;
            next.leader_epoch =
                self.leader_epoch.max(last.epoch_before(last.end).unwrap_or_default());
        }
        if !self.is_tiered || next.start > self.start {
            next.compacted_to = UNKNOWN;
        }

        all.retain(|segment| next.segments_from(segment.start).first() != Some(segment));
        next.retire_found(all);
        next
    }

    /// This manifest without its pages, which are lost. The segments that were `found` stand in for theirs.
    pub(super) fn without_lost_pages(&self, mut found: Vec<RemoteSegment>) -> Manifest {
        let named: BTreeSet<_> = self.all_segments().map(RemoteSegment::upload).cold_collect();
        found.extend(self.all_segments().cloned());
        found.cold_sort_by_key(|segment| segment.end);
        remove_merged_sources(&mut found);
        found.retain(|segment| !named.contains(&segment.upload()));

        let mut next = Manifest { pages: Vec::new(), ..self.clone() };
        next.retire_found(found);
        next
    }

    /// Nothing tells when they were removed, so all points up to now may have them.
    fn retire_found(&mut self, found: Vec<RemoteSegment>) {
        let revision = self.revision + 1;
        let retire = |segment| RetiredSegment { segment, revision, is_expired: false };
        self.retired.extend(found.into_iter().map(retire));
    }
}

/// Their objects may be gone, so no restore point must find them. `all` are sorted by their ends.
fn remove_merged_sources(all: &mut Vec<RemoteSegment>) {
    let mut sources = BTreeSet::new();
    for merged in all.iter().filter(|segment| segment.is_rewritten()) {
        let later = &all[all.partition_point(|segment| segment.end <= merged.start)..];
        let within = later.iter().take_while(|segment| segment.end <= merged.end);
        sources
            .extend(within.filter(|segment| merged.supersedes(segment)).map(RemoteSegment::upload));
    }
    all.retain(|segment| !sources.contains(&segment.upload()));
}

/// Goes back from the last record of the latest epoch. Where segments overlap, the later upload counts: its leader has
/// compared the earlier one with its log. `all` are sorted by their ends.
fn chain(all: &[RemoteSegment], start: Offset) -> Vec<RemoteSegment> {
    let newest = all.iter().max_by_key(|segment| (segment.epoch_before(segment.end), segment.end));
    let mut end = newest.map_or(start, |segment| segment.end);
    let mut earlier = all.iter().enumerate().rev().peekable();
    let mut reaching = BinaryHeap::new();

    let mut chain = Vec::new();
    while end > start {
        while let Some((at, segment)) = earlier.next_if(|(_, segment)| segment.end >= end) {
            reaching.push((segment.index.object.serial, at));
        }
        let Some((_, at)) = reaching.pop() else { break };
        if all[at].start < end {
            chain.push(all[at].cut_at(end));
            end = all[at].start;
        }
    }
    chain.reverse();
    chain
}
