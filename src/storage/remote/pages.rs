//! Moves the retired segments of a manifest into pages, which are objects of their own and never change. Pure.
//!
//! Each swap rewrites the manifest, and restore points keep segments for a long time. So the manifest lists only the
//! oldest and the newest of them. Pages have the others, and pages of higher levels have the references to those. A page
//! returns to the manifest when some of its segments may go, so pruning knows no pages.
//!
//! **Invariant.** A manifest with its pages opened has the same segments as without paging.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use ottla_base::types::cold::ColdSort;
use serde::{Deserialize, Serialize};

use super::format::{ObjectId, Stored};
use super::manifest::{Manifest, RetiredSegment};
use super::point::PartitionPoint;

/// A page of a higher level has so many references.
const FANOUT: usize = 4;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    pub retired: Vec<RetiredSegment>,
    pub pages: Vec<PageRef>,
}

/// What is known of a page, and of all pages below it, without reading them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageRef {
    pub object: ObjectId,
    /// 0 for a page of segments.
    pub(super) level: u8,
    /// The revisions that added its segments.
    pub(super) added: RangeInclusive<u64>,
    /// The revisions that retired them.
    pub(super) retired: RangeInclusive<u64>,
    pub segments: u64,
    pub bytes: u64,
}

/// The next revision of a manifest, and the pages that must be stored before it.
pub struct Paging {
    pub next: Manifest,
    pub pages: Vec<(ObjectId, Page)>,
}

impl Stored for Page {
    const KIND: u8 = b'g';
}

impl Page {
    /// `None` if it is empty.
    pub(super) fn reference(&self, object: ObjectId) -> Option<PageRef> {
        let of_segment = |retired: &RetiredSegment| PageRef {
            object,
            level: 0,
            added: retired.segment.added..=retired.segment.added,
            retired: retired.revision..=retired.revision,
            segments: 1,
            bytes: retired.segment.bytes,
        };
        let of_page = |page: &PageRef| PageRef {
            object,
            level: page.level.saturating_add(1),
            ..page.clone()
        };

        let parts = self.retired.iter().map(of_segment).chain(self.pages.iter().map(of_page));
        parts.reduce(|a, b| PageRef {
            object,
            level: a.level.max(b.level),
            added: span(&a.added, &b.added),
            retired: span(&a.retired, &b.retired),
            segments: a.segments.saturating_add(b.segments),
            bytes: a.bytes.saturating_add(b.bytes),
        })
    }
}

impl PageRef {
    /// Whether `Manifest::segments_at` may take one of its segments for this point.
    pub(super) fn serves(&self, point: &PartitionPoint) -> bool {
        let (since, revision) = point.revisions;
        *self.retired.end() > since.min(revision) && *self.added.start() <= revision
    }
}

impl Manifest {
    /// `None` until enough segments are retired. A page gets `page_segments` of them.
    pub fn paged(&self, page_segments: usize, random: &mut dyn FnMut() -> u64) -> Option<Paging> {
        assert!(page_segments > 0, "a page is not empty");
        if self.retired.len() < 3 * page_segments {
            return None;
        }

        // The oldest are pruned next, and a point that is being made may need the newest.
        let (mut pageable, mut retired) = self.partition_retired();
        pageable.cold_sort_by_key(|retired| retired.revision);
        retired.extend(pageable.drain(pageable.len().saturating_sub(page_segments)..));
        let groups = split_groups(&mut pageable, page_segments);
        if groups.is_empty() {
            return None;
        }
        pageable.extend(retired);

        let next = Manifest { retired: pageable, ..self.next() };
        let mut paging = Paging { next, pages: Vec::new() };
        for retired in groups {
            paging.add(Page { retired, pages: Vec::new() }, random());
        }
        paging.add_higher_levels(random);
        Some(paging)
    }

    /// Takes out the references to the pages that are to be opened.
    pub(crate) fn take_pages(&mut self, is_wanted: &dyn Fn(&PageRef) -> bool) -> Vec<PageRef> {
        let (wanted, others) = std::mem::take(&mut self.pages).into_iter().partition(is_wanted);
        self.pages = others;
        wanted
    }

    pub(crate) fn on_page_read(&mut self, page: Page) {
        self.retired.extend(page.retired);
        self.pages.extend(page.pages);
    }

    /// Those that a page may have, and those that the leader needs: a segment that is still to be copied, and one that
    /// was replaced among the live ones, which no merge may cross.
    fn partition_retired(&self) -> (Vec<RetiredSegment>, Vec<RetiredSegment>) {
        let live_since = self.segments.iter().map(|live| live.added).min().unwrap_or(u64::MAX);
        self.retired.iter().cloned().partition(|retired| {
            retired.segment.source.is_none()
                && (retired.is_expired || retired.revision <= live_since)
        })
    }
}

impl Paging {
    fn add(&mut self, page: Page, random: u64) {
        let object = ObjectId { serial: self.next.revision, random, part: 0 };
        self.next.pages.push(page.reference(object).expect("no group is empty"));
        self.pages.push((object, page));
    }

    fn add_higher_levels(&mut self, random: &mut dyn FnMut() -> u64) {
        let mut levels = BTreeMap::<u8, Vec<PageRef>>::new();
        let mut kept = Vec::new();
        loop {
            for page in self.next.pages.drain(..) {
                levels.entry(page.level).or_default().push(page);
            }
            let Some((_, mut lowest)) = levels.pop_first() else { break };

            lowest.cold_sort_by_key(|page| *page.retired.start());
            for pages in split_groups(&mut lowest, FANOUT) {
                self.add(Page { retired: Vec::new(), pages }, random());
            }
            kept.extend(lowest);
        }
        self.next.pages = kept;
    }
}

/// Takes whole groups from the end. At least one group's worth stays, so a page that was just opened is not written again.
fn split_groups<T>(items: &mut Vec<T>, size: usize) -> Vec<Vec<T>> {
    let mut groups = Vec::new();
    while items.len() >= 2 * size {
        groups.push(items.split_off(items.len() - size));
    }
    groups
}

fn span(a: &RangeInclusive<u64>, b: &RangeInclusive<u64>) -> RangeInclusive<u64> {
    *a.start().min(b.start())..=*a.end().max(b.end())
}
