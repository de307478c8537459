//! Decides which small segments become one, and puts that into a manifest. Pure.
//!
//! A merged segment stands for its sources in earlier revisions, too. So the sources are not retired, and a restore
//! point from between two of them reads the beginning of the merged one.
//!
//! **Invariant.** No segment was replaced between the first source and the last. So in each revision that a point has,
//! the log within the merged offsets is a prefix of the merged segment.

use std::collections::BTreeSet;

use ottla_base::types::cold::ColdCollect;

use super::block::{BLOCK_BYTES, Extent};
use super::manifest::{Manifest, RemoteSegment};
use super::writer::OBJECT_BYTES;

const SOURCES_MAX: usize = 256;
/// A segment expires with its newest record. This is the default of `segment.ms`.
const WINDOW_MS_MAX: u64 = 7 * 86_400_000;
/// A merge keeps records beyond their retention by at most one such part of it.
const RETENTION_PARTS: u64 = 8;

#[derive(Clone, Copy, Debug)]
pub struct MergeRules {
    pub segments_min: usize,
    pub retention_ms: Option<u64>,
    pub retention_bytes: Option<u64>,
}

impl MergeRules {
    /// The sources of each merge that is due, in the order of their offsets.
    pub fn plan(self, manifest: &Manifest) -> Vec<&[RemoteSegment]> {
        if manifest.segments.len() < self.segments_min {
            return Vec::new();
        }

        let replaced = manifest.retired.iter().filter(|retired| !retired.is_expired);
        let replacements: BTreeSet<u64> = replaced.map(|retired| retired.revision).cold_collect();
        let is_small = |segment: &RemoteSegment| {
            segment.bytes < u64::from(BLOCK_BYTES).min(self.bytes_max() / 2)
                && segment.index.object.part == 0
                && segment.index.object.serial <= manifest.revision
                && segment.source.is_none()
                && segment.start >= manifest.start
        };
        let joins = |a: &RemoteSegment, b: &RemoteSegment| {
            is_small(a)
                && is_small(b)
                && self.window_of(a) == self.window_of(b)
                && a.added <= b.added
                && replacements.range(a.added + 1..).next().is_none_or(|next| *next > b.added)
        };

        let mut merges = Vec::new();
        for mut row in manifest.segments.chunk_by(joins) {
            while row.len() > 1 {
                let sources = self.fitting(row);
                let may_grow = sources[sources.len() - 1].end == manifest.end;
                // A segment is written again only if that doubles it, or for the last time.
                let doubles = 2 * sources[0].bytes <= bytes_of(sources);
                if !may_grow || (sources.len() >= self.segments_min && doubles) {
                    merges.push(sources);
                    row = &row[sources.len()..];
                } else {
                    row = &row[1..];
                }
            }
        }
        merges
    }

    fn fitting(self, row: &[RemoteSegment]) -> &[RemoteSegment] {
        let mut bytes = 0;
        let fitting = row.iter().take(SOURCES_MAX).take_while(|segment| {
            bytes += segment.bytes;
            bytes <= self.bytes_max()
        });
        &row[..fitting.count()]
    }

    /// A merged segment is one object.
    fn bytes_max(self) -> u64 {
        (self.retention_bytes.unwrap_or(u64::MAX) / RETENTION_PARTS).min(OBJECT_BYTES.into())
    }

    fn window_of(self, segment: &RemoteSegment) -> i64 {
        let ms = (self.retention_ms.unwrap_or(u64::MAX) / RETENTION_PARTS).clamp(1, WINDOW_MS_MAX);
        segment.largest_timestamp_ms / ms as i64
    }
}

pub fn bytes_of(segments: &[RemoteSegment]) -> u64 {
    segments.iter().map(|segment| segment.bytes).sum()
}

impl RemoteSegment {
    pub fn merged(sources: &[RemoteSegment], index: Extent) -> RemoteSegment {
        let mut merged = RemoteSegment { index, bytes: bytes_of(sources), ..sources[0].clone() };
        for source in &sources[1..] {
            assert_eq!(merged.end, source.start, "the sources follow each other");
            merged.end = source.end;
            merged.largest_timestamp_ms =
                merged.largest_timestamp_ms.max(source.largest_timestamp_ms);
            merged.epochs.extend(&source.epochs);
        }
        merged.epochs.dedup_by_key(|entry| entry.epoch);
        merged
    }

    /// A merge or a repair has written it, in place of segments of earlier revisions.
    pub fn is_rewritten(&self) -> bool {
        self.added < self.index.object.serial
    }

    /// Whether `other` is one of its sources, or of theirs.
    pub(crate) fn supersedes(&self, other: &RemoteSegment) -> bool {
        self.start <= other.start
            && other.end <= self.end
            && self.added <= other.added
            && other.index.object.serial < self.index.object.serial
            && self.epoch_before(other.end) == other.epoch_before(other.end)
    }
}

impl Manifest {
    /// Replaces the live segments that `merged` supersedes. A manifest that was put back may have only some, or none.
    pub fn on_merged(&mut self, merged: &RemoteSegment) {
        let first = self.segments.partition_point(|segment| segment.end <= merged.start);
        let count =
            self.segments[first..].iter().take_while(|live| merged.supersedes(live)).count();
        if count == 0 {
            return;
        }

        self.segments[first] = merged.cut_at(self.segments[first + count - 1].end);
        self.segments.drain(first + 1..first + count);
        self.revision = self.revision.max(merged.index.object.serial);
    }
}
