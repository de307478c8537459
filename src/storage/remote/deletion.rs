//! Decides what is deleted in the store. Pure.
//!
//! **Invariant.** An object goes at once only for a recorded reason: the start of the log has passed it, a confirmed
//! copy has replaced it, its writer has given it up, or the metadata has deleted its topic. Whatever else nothing names
//! stays for the time of the quarantine. A broker forgets reasons and times when it stops, which only keeps objects longer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::types::Instant;
use ottla_base::types::cold::ColdCollect;
use serde::{Deserialize, Serialize};

use super::format::ObjectId;
use super::manifest::{Manifest, RemoteSegment};
use super::pages::PageRef;
use super::point::{PointId, RestorePoint};

/// What is in the store for no known reason, and when it may go. No wall clock can shorten that.
#[derive(Clone, Debug, Default)]
pub struct Quarantine<K>(BTreeMap<K, Instant>);

/// What the leader of a partition knows about uploads that its manifest does not name, or soon will not.
#[derive(Clone, Debug, Default)]
pub struct Deletions {
    justified: BTreeSet<ObjectId>,
    quarantine: Quarantine<ObjectId>,
}

/// The revisions of a manifest that restore points have.
#[derive(Clone, Copy, Debug)]
pub struct KeptRevisions {
    pub oldest: u64,
    pub newest: u64,
}

/// Which restore points the brokers want to keep.
#[derive(Clone, Copy, Debug)]
pub struct PointRetention {
    pub ms: i64,
    /// So many points stay, so that a wrong clock deletes nothing early.
    pub count: u64,
}

/// Which of the points within the retention they want to keep.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Thinning {
    pub after_ms: i64,
    pub interval_ms: i64,
}

impl<K: Copy + Ord> Quarantine<K> {
    /// `strays` are all that there are now. Returns those whose time is over.
    pub fn on_listed(&mut self, strays: &BTreeSet<K>, now: Instant, time: Duration) -> BTreeSet<K> {
        self.0.retain(|key, _| strays.contains(key));
        let is_over = |key: &K| *self.0.entry(*key).or_insert(now.after(time)) <= now;
        strays.iter().copied().filter(is_over).cold_collect()
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }
}

impl KeptRevisions {
    pub const ALL: KeptRevisions = KeptRevisions { oldest: 0, newest: u64::MAX };
    pub const NONE: KeptRevisions = KeptRevisions { oldest: u64::MAX, newest: 0 };

    /// Whether `prune` removes some of its segments once it is opened.
    pub fn releases_part_of(self, page: &PageRef, unread: u64) -> bool {
        *page.retired.end() <= unread
            && (*page.retired.start() <= self.oldest || *page.added.end() > self.newest)
    }

    /// The next revision, without the retired segments that no point needs. Reads may still use those that were retired
    /// after the revision `unread`. `None` if all stay. A page that could not be opened goes when no point needs any of it.
    pub fn prune(self, manifest: &Manifest, unread: u64) -> Option<Manifest> {
        let mut next = manifest.next();
        next.retired.retain(|retired| {
            let is_in_point =
                retired.revision > self.oldest && retired.segment.added <= self.newest;
            is_in_point || retired.revision > unread
        });
        next.pages.retain(|page| {
            let is_in_point =
                *page.retired.end() > self.oldest && *page.added.start() <= self.newest;
            is_in_point || *page.retired.end() > unread
        });

        let is_shorter =
            next.retired.len() < manifest.retired.len() || next.pages.len() < manifest.pages.len();
        is_shorter.then_some(next)
    }
}

impl Deletions {
    /// For an upload that has just begun, and for one whose records the disk has, too.
    pub fn on_redundant(&mut self, upload: ObjectId) {
        self.justified.insert(upload);
    }

    /// A merged segment has all its records. A restore that has begun may still read it `until` then.
    pub fn on_merged(&mut self, upload: ObjectId, until: Instant) {
        self.quarantine.0.insert(upload, until);
    }

    /// To be called before the swap from `old` to `next`, which may land although it fails.
    pub fn on_swap(&mut self, old: &Manifest, next: &Manifest) {
        let is_paging = next.pages.iter().any(|page| page.object.serial == next.revision);
        if next.retired.len() < old.retired.len() && !is_paging {
            let mut expired = uploads(old.retired.iter().map(|retired| &retired.segment));
            // The rest of a segment that an election has cut shares its objects with the part that was cut off.
            for retired in old.retired.iter().filter(|retired| !retired.is_expired) {
                expired.remove(&retired.segment.upload());
            }
            self.justified.extend(expired.difference(&uploads(next.all_segments())));
        }
        for live in &next.segments {
            self.justified.remove(&live.upload());
        }
    }

    /// Returns the `listed` objects that are to be deleted. The store has confirmed `manifest`, whose pages are opened.
    pub fn on_listed(
        &mut self,
        manifest: &Manifest,
        listed: &BTreeSet<ObjectId>,
        now: Instant,
        quarantine: Duration,
    ) -> Vec<ObjectId> {
        assert!(manifest.pages.is_empty(), "all that it names is known");
        let named = uploads(manifest.all_segments());
        let present: BTreeSet<_> = listed.iter().map(|object| object.upload()).cold_collect();
        self.justified.retain(|upload| present.contains(upload));

        // A later revision may still name an upload with its number.
        let unnamed =
            present.difference(&named).filter(|upload| upload.serial <= manifest.revision);
        let (mut deleted, strays): (BTreeSet<ObjectId>, BTreeSet<ObjectId>) =
            unnamed.partition(|upload| self.justified.contains(upload));
        deleted.extend(self.quarantine.on_listed(&strays, now, quarantine));

        listed.iter().copied().filter(|object| deleted.contains(&object.upload())).collect()
    }

    pub fn is_due(&self, now: Instant) -> bool {
        self.quarantine.0.values().any(|end| *end <= now)
    }
}

impl PointRetention {
    /// The first point that stays. `old` is the last one that is older than the retention, and `complete` the last
    /// complete one up to that. So the last point never expires, nor the last complete one.
    pub fn first_kept(self, old: PointId, complete: Option<PointId>, end: u64) -> u64 {
        complete.unwrap_or(old).number.min(end.saturating_sub(self.count))
    }
}

impl Thinning {
    /// Keeps as much as either of the two.
    pub fn gentler(self, other: Thinning) -> Thinning {
        Thinning {
            after_ms: self.after_ms.max(other.after_ms),
            interval_ms: self.interval_ms.min(other.interval_ms),
        }
    }

    pub fn is_same_interval(self, a: PointId, b: PointId) -> bool {
        a.time_ms / self.interval_ms == b.time_ms / self.interval_ms
    }

    /// Whether `point` is the next one after `kept` that stays: the first of an interval, its first complete one, or the
    /// last complete one of all.
    pub fn keeps(
        self,
        kept: &RestorePoint,
        point: &RestorePoint,
        last_complete: Option<PointId>,
    ) -> bool {
        !self.is_same_interval(kept.id, point.id)
            || (point.stale.is_empty() && !kept.stale.is_empty())
            || Some(point.id) == last_complete
    }
}

fn uploads<'a>(segments: impl Iterator<Item = &'a RemoteSegment>) -> BTreeSet<ObjectId> {
    segments.map(RemoteSegment::upload).cold_collect()
}
