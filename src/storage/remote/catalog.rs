//! Which restore points a store keeps. They are numbered in a row, so finding one needs no listing. Only where points
//! are thinned out, lost or corrupt, a listing shows the next one.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use ottla_base::env::store::ObjectVersion;
use ottla_base::types::cold::{ColdCollect, ColdSort};
use serde::{Deserialize, Serialize};

use super::bucket::{Bucket, RemoteError, split_damage};
use super::format::{ObjectId, PACKS, POINTS, Stored, point_key};
use super::identity::{IDENTITY_KEY, StoreIdentity};
use super::point::{PointId, RestorePoint};
use crate::log::parallel::try_each;

pub const CATALOG_KEY: &str = "backup";
/// After so many absent points in a row, a listing is cheaper than more tries.
const MISSES_MAX: usize = 3;
/// So many points behind the result of a search by time are read, in case a clock went back.
const LATER_POINTS_MAX: usize = 32;

/// The points `first..end` can be restored, unless they are thinned out. Both numbers only rise. Point `end` may be stored, too, and no later one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    pub first: u64,
    pub end: u64,
}

/// A point that a time may mean, although a later one stands before it.
#[derive(Debug, PartialEq, Eq)]
pub enum HiddenPoint {
    /// The point is intact, and its time is not after the wanted one.
    InTime(PointId),
    /// These points are lost, and their times with them.
    Lost(Range<u64>),
}

struct TimeSearch {
    found: Option<RestorePoint>,
    /// The points after `found` and below this number are gone, or were made while a clock was ahead.
    passed_end: u64,
}

impl Stored for Catalog {
    const KIND: u8 = b'b';

    fn is_valid(&self) -> bool {
        self.first <= self.end
    }
}

impl Catalog {
    pub fn last(self) -> Option<u64> {
        (self.first..self.end).next_back()
    }
}

impl Bucket {
    /// A lost catalog is rebuilt from the points. It has no version until the next point stores it.
    pub async fn catalog(&self) -> Result<(Catalog, Option<ObjectVersion>), RemoteError> {
        let mut found = self.find(CATALOG_KEY).await?;
        let mut rebuilt = Catalog::default();
        if found.is_none() {
            rebuilt = self.rebuild_catalog().await?;
        }
        if rebuilt.last().is_some() {
            // The backup may just have begun.
            found = self.find(CATALOG_KEY).await?;
        }
        Ok(found.map_or((rebuilt, None), |(catalog, version)| (catalog, Some(version))))
    }

    /// For a broker. A store that was emptied or unmounted must not pass for one without points.
    pub async fn own_catalog(&self) -> Result<(Catalog, Option<ObjectVersion>), RemoteError> {
        let (catalog, version) = self.catalog().await?;
        if version.is_none() {
            self.load::<StoreIdentity>(IDENTITY_KEY).await?;
        }
        Ok((catalog, version))
    }

    /// For a command. It also has the points that a corrupt catalog lacks, or one that was put back.
    pub async fn checked_catalog(&self) -> Result<Catalog, RemoteError> {
        let Ok((stored, _)) = split_damage(self.catalog().await)? else {
            return self.rebuild_catalog().await;
        };
        // In an old catalog the first point may have expired, and the last ones may be thinned out.
        let mut has_ends = true;
        for number in
            (stored.first..stored.end).take(1).chain((stored.first..stored.end).rev().take(2))
        {
            has_ends &= self.exists(&point_key(number)).await?;
        }
        let mut catalog = stored;
        if !has_ends || self.exists(&point_key(stored.end + 1)).await? {
            let listed = self.rebuild_catalog().await?;
            catalog =
                Catalog { first: stored.first.max(listed.first), end: stored.end.max(listed.end) };
        }

        // A cache before the store may answer with the catalog, or the listing, from before the last point.
        if catalog.last().is_some() && self.exists(&point_key(catalog.end)).await? {
            catalog.end += 1;
        }
        Ok(catalog)
    }

    /// All points that the store has, also before a gap.
    async fn rebuild_catalog(&self) -> Result<Catalog, RemoteError> {
        let listed: BTreeSet<u32> =
            self.list_all(POINTS).await?.iter().filter_map(|name| name.parse().ok()).cold_collect();
        // Point 0 is stored before the first catalog.
        let Some(&last) = listed.last().filter(|it| **it > 0) else {
            return Ok(Catalog::default());
        };

        // The listing may have deleted points, and lack others.
        let mut first = last;
        for &number in &listed {
            if self.exists(&point_key(number.into())).await? {
                first = number;
                break;
            }
        }
        while first > 0 && self.exists(&point_key(u64::from(first) - 1)).await? {
            first -= 1;
        }
        Ok(Catalog { first: first.into(), end: u64::from(last) + 1 })
    }

    pub async fn swap_catalog(
        &self,
        catalog: Catalog,
        old: Option<ObjectVersion>,
    ) -> Result<(), RemoteError> {
        self.swap(CATALOG_KEY, &Arc::new(catalog), old).await.map(drop)
    }

    /// Raises the numbers of the catalog to at least these.
    pub async fn raise_catalog(&self, least: Catalog) -> Result<(), RemoteError> {
        // New points and the expiry of old ones may meet.
        let mut raised = Ok(());
        for _ in 0..2 {
            let (now, version) = self.own_catalog().await?;
            let next = Catalog { first: now.first.max(least.first), end: now.end.max(least.end) };
            if next == now && version.is_some() {
                return Ok(());
            }

            raised = self.swap_catalog(next, version).await;
            if raised.is_ok() {
                break;
            }
        }
        raised
    }

    pub async fn point(&self, number: u64) -> Result<RestorePoint, RemoteError> {
        self.load(&point_key(number)).await
    }

    /// For one command or sweep: it lists the points at most once.
    pub fn with_one_listing(&self) -> Bucket {
        let mut bucket = self.clone();
        bucket.listed_points.get_or_insert_default();
        bucket
    }

    /// In order.
    pub async fn list_points(&self) -> Result<Arc<[u64]>, RemoteError> {
        let listed = self.listed_points.clone().unwrap_or_default();
        let list = || async {
            let names = self.list_all(POINTS).await?;
            let mut numbers: Vec<u64> = names.iter().filter_map(|name| name.parse().ok()).collect();
            numbers.cold_sort();
            Ok::<Arc<[u64]>, RemoteError>(numbers.into())
        };
        listed.get_or_try_init(list).await.cloned()
    }

    /// The length of the one listing, or 0 if nothing has needed it.
    pub fn listed_point_count(&self) -> usize {
        self.listed_points.as_ref().and_then(|cell| cell.get()).map_or(0, |listed| listed.len())
    }

    /// How many points of the catalog are left. Thinning begins with the oldest, so those show whether it takes a listing.
    pub async fn count_points(&self, catalog: Catalog) -> Result<usize, RemoteError> {
        let numbers = catalog.first..catalog.end;
        for number in numbers.clone().skip(1).take(MISSES_MAX) {
            if !self.exists(&point_key(number)).await? {
                let listed = self.list_points().await?;
                return Ok(listed.iter().filter(|&number| numbers.contains(number)).count());
            }
        }
        Ok((catalog.end - catalog.first) as usize)
    }

    /// The first of these points that can be read.
    pub async fn readable_point(
        &self,
        numbers: &mut (dyn Iterator<Item = u64> + Send),
    ) -> Result<Option<RestorePoint>, RemoteError> {
        let mut listed = None;
        for (misses, number) in numbers.enumerate() {
            if misses == MISSES_MAX {
                listed = Some(self.list_points().await?);
            }
            if listed.as_ref().is_some_and(|listed| listed.binary_search(&number).is_err()) {
                continue;
            }

            if let Ok(point) = self.inspect(&point_key(number)).await?.value {
                return Ok(Some(point));
            }
        }
        Ok(None)
    }

    /// The last point of the catalog below this number that can be read.
    pub async fn point_before(
        &self,
        catalog: Catalog,
        end: u64,
    ) -> Result<Option<RestorePoint>, RemoteError> {
        self.readable_point(&mut (catalog.first..end).rev()).await
    }

    /// The last point at or before this time.
    pub async fn point_at(
        &self,
        catalog: Catalog,
        time_ms: i64,
    ) -> Result<Option<RestorePoint>, RemoteError> {
        Ok(self.search_time(catalog, time_ms).await?.found)
    }

    /// The first lost points that `point_at` has passed over. Their times are lost with them, so
    /// one of them may be the last point at or before this time.
    pub async fn lost_points_at(
        &self,
        catalog: Catalog,
        time_ms: i64,
    ) -> Result<Range<u64>, RemoteError> {
        let TimeSearch { mut found, passed_end } = self.search_time(catalog, time_ms).await?;
        while let Some(point) = found {
            let lost = self.lost_points_after(catalog, point.id.number).await?;
            if !lost.is_empty() {
                return Ok(lost);
            }
            found = self.readable_point(&mut (point.id.number + 1..passed_end)).await?;
        }
        Ok(Range::default())
    }

    /// Looks behind the point that `point_at` has found, for one that its search cannot see.
    ///
    /// That search relies on the order of the times. A clock that went back breaks the order, and
    /// if the point after the jump is lost, no other point need show that.
    pub async fn hidden_point(
        &self,
        catalog: Catalog,
        found: u64,
        time_ms: i64,
    ) -> Result<Option<HiddenPoint>, RemoteError> {
        let mut last = found;
        for _ in 0..LATER_POINTS_MAX {
            let next = self.readable_point(&mut (last + 1..catalog.end)).await?;
            if next.as_ref().is_none_or(|next| next.id.number > last + 1) {
                let lost = self.lost_points_after(catalog, last).await?;
                if !lost.is_empty() {
                    return Ok(Some(HiddenPoint::Lost(lost)));
                }
            }

            match next {
                Some(next) if next.id.time_ms <= time_ms => {
                    return Ok(Some(HiddenPoint::InTime(next.id)));
                }
                Some(next) => last = next.id.number,
                None => break,
            }
        }
        Ok(None)
    }

    async fn search_time(&self, catalog: Catalog, time_ms: i64) -> Result<TimeSearch, RemoteError> {
        let mut later = match self.point_before(catalog, catalog.end).await? {
            Some(newest) if newest.id.time_ms > time_ms => newest.id,
            found => return Ok(TimeSearch { found, passed_end: catalog.end }),
        };

        let bucket = self.with_one_listing();
        let mut first = catalog.first;
        let mut found = None;
        let mut passed_end = later.number;
        while first < later.number {
            let middle = first.midpoint(later.number);
            match bucket.point_in_order(middle, later).await? {
                Some(point) if point.id.time_ms <= time_ms => {
                    first = point.id.number + 1;
                    found = Some(point);
                }
                Some(point) => {
                    later = point.id;
                    passed_end = later.number;
                }
                None => later.number = middle,
            }
        }
        Ok(TimeSearch { found, passed_end })
    }

    /// A point from `first` on that is before `later` by its number and its time. Growing steps pass over those that are
    /// lost, or were made while a clock was ahead.
    async fn point_in_order(
        &self,
        first: u64,
        later: PointId,
    ) -> Result<Option<RestorePoint>, RemoteError> {
        let is_earlier = |point: &RestorePoint| point.id.time_ms <= later.time_ms;
        if let Some(point) = self.readable_point(&mut (first..=first)).await?.filter(is_earlier) {
            return Ok(Some(point));
        }

        let listed = self.list_points().await?;
        let from = listed.partition_point(|number| *number <= first);
        let between = &listed[from..listed.partition_point(|number| *number < later.number)];
        let numbers: Vec<u64> = (0..u32::BITS)
            .map_while(|power| between.get((1_usize << power) - 1))
            .chain(between.last())
            .copied()
            .collect();

        let mut numbers = numbers.into_iter();
        while let Some(point) = self.readable_point(&mut numbers).await? {
            if is_earlier(&point) {
                return Ok(Some(point));
            }
        }
        Ok(None)
    }

    /// The points right after this number that are missing or corrupt, and were not thinned out.
    pub async fn lost_points_after(
        &self,
        catalog: Catalog,
        number: u64,
    ) -> Result<Range<u64>, RemoteError> {
        let Some(next) = self.readable_point(&mut (number + 1..catalog.end)).await? else {
            return Ok(number + 1..catalog.end);
        };

        let gap = next.unexplained_gap(number);
        if !gap.is_empty() && next.thinned_from.is_none() && self.looks_thinned(&gap, &next).await?
        {
            return Ok(Range::default());
        }
        Ok(gap)
    }

    /// An earlier release has not recorded its thinning. That has made the point after the gap
    /// self-contained, and has deleted the others with their packs.
    async fn looks_thinned(
        &self,
        gap: &Range<u64>,
        next: &RestorePoint,
    ) -> Result<bool, RemoteError> {
        let has_corrupt_point = self.list_points().await?.iter().any(|number| gap.contains(number));
        if has_corrupt_point || !next.is_self_contained() {
            return Ok(false);
        }

        let packs = self.packs_below(gap.end).await?;
        Ok(packs.iter().all(|pack| pack.serial < gap.start || *pack == next.metadata))
    }

    /// The last complete point up to this one that can be read.
    pub async fn complete_point(
        &self,
        catalog: Catalog,
        point: &RestorePoint,
    ) -> Result<Option<RestorePoint>, RemoteError> {
        let mut found = Some(point.clone());
        while let Some(partial) = found.take_if(|point| !point.stale.is_empty()) {
            let end = partial.last_complete.map_or(0, |complete| complete.number + 1);
            found = self.point_before(catalog, end.min(partial.id.number)).await?;
        }
        Ok(found)
    }

    /// Deletes the points below this number, and their packs.
    pub async fn delete_points_below(&self, end: u64) -> Result<(), RemoteError> {
        for folder in [POINTS, PACKS] {
            let mut keys = self.list_below(folder, end).await?;
            keys.iter_mut().for_each(|name| *name = format!("{folder}/{name}"));
            try_each(&keys, |key| self.delete(key)).await?;
        }
        Ok(())
    }

    /// The names of the points or packs below this number. A store that lists in order is not asked for the later ones.
    pub(super) async fn list_below(
        &self,
        folder: &str,
        end: u64,
    ) -> Result<Vec<String>, RemoteError> {
        let number =
            |name: &String| ObjectId::parse(name).map(|pack| pack.serial).or(name.parse().ok());
        let mut names = Vec::new();
        let mut next = None;
        loop {
            let page = self.list(folder, next).await?;
            let has_passed =
                page.names.is_sorted() && page.names.last().and_then(number) >= Some(end);
            names.extend(
                page.names.into_iter().filter(|name| number(name).is_some_and(|own| own < end)),
            );

            next = page.next;
            if has_passed || next.is_none() {
                return Ok(names);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::env::erased::DynEnv;
    use ottla_base::env::store::PutCondition;
    use ottla_config::tables::broker::BrokerConfig;
    use ottla_os::TokioEnv;

    use super::*;

    fn bucket_in(dir: &tempfile::TempDir) -> Bucket {
        let env = DynEnv::new(TokioEnv::new(tokio::runtime::Handle::current()));
        let url = format!("file://{}", dir.path().display());
        Bucket::open(&env, &url, &BrokerConfig::default()).unwrap()
    }

    #[tokio::test]
    async fn a_gap_is_a_loss_unless_thinning_explains_it() {
        let dir = tempfile::tempdir().unwrap();
        let bucket = bucket_in(&dir);
        let points = [(0, Some(0)), (3, Some(1)), (6, Some(5)), (9, None), (12, None), (15, None)];
        for (number, thinned_from) in points {
            let id = PointId { number, time_ms: 0 };
            let point = RestorePoint { id, thinned_from, ..RestorePoint::default() };
            bucket.swap(&point_key(number), &Arc::new(point), None).await.unwrap();
        }
        let pack_of_lost_point = ObjectId { serial: 10, ..ObjectId::default() }.key(PACKS);
        for key in [pack_of_lost_point, point_key(13)] {
            bucket.put(&key, vec!["garbage".into()], PutCondition::Always).await.unwrap();
        }

        let catalog = Catalog { first: 0, end: 17 };
        let expected: [(u64, &[u64]); 6] =
            [(0, &[]), (3, &[4]), (6, &[]), (9, &[10, 11]), (12, &[13, 14]), (15, &[16])];
        for (number, lost) in expected {
            let found = bucket.lost_points_after(catalog, number).await.unwrap();
            assert_eq!(Vec::from_iter(found), lost, "after {number}");
        }
    }

    #[tokio::test]
    async fn lost_points_and_a_clock_that_was_ahead_hide_no_other_point() {
        let dir = tempfile::tempdir().unwrap();
        let bucket = bucket_in(&dir);
        for (number, time_ms) in
            [(0, 0), (1, 10), (3, 30), (4, 9000), (5, 9010), (6, 60), (8, 80), (9, 90)]
        {
            let point = RestorePoint { id: PointId { number, time_ms }, ..RestorePoint::default() };
            bucket.swap(&point_key(number), &Arc::new(point), None).await.unwrap();
        }

        let catalog = bucket.checked_catalog().await.unwrap();
        assert_eq!(catalog, Catalog { first: 0, end: 10 });
        for (time_ms, expected) in
            [(-1, None), (25, Some(1)), (55, Some(3)), (75, Some(6)), (85, Some(8))]
        {
            let found = bucket.point_at(catalog, time_ms).await.unwrap();
            assert_eq!(found.map(|point| point.id.number), expected, "at {time_ms}");
        }
    }

    #[tokio::test]
    async fn a_point_behind_a_later_one_is_seen_whether_it_is_intact_or_lost() {
        let dir = tempfile::tempdir().unwrap();
        let bucket = bucket_in(&dir);
        for (number, time_ms) in [(0, 0), (1, 10), (2, 9005), (3, 9000), (4, 9020)] {
            let id = PointId { number, time_ms };
            let point = RestorePoint { id, thinned_from: Some(number), ..RestorePoint::default() };
            bucket.swap(&point_key(number), &Arc::new(point), None).await.unwrap();
        }
        let catalog = Catalog { first: 0, end: 5 };
        let hidden = async |time_ms| bucket.hidden_point(catalog, 1, time_ms).await.unwrap();

        let in_time = HiddenPoint::InTime(PointId { number: 3, time_ms: 9000 });
        assert_eq!(hidden(9000).await, Some(in_time));
        assert_eq!(hidden(8000).await, None);

        bucket.delete(&point_key(3)).await.unwrap();
        assert_eq!(bucket.point_at(catalog, 9000).await.unwrap().unwrap().id.number, 1);
        assert_eq!(bucket.lost_points_at(catalog, 9000).await.unwrap(), 0..0);
        assert_eq!(hidden(9000).await, Some(HiddenPoint::Lost(3..4)));
    }

    #[tokio::test]
    async fn a_clock_that_was_ahead_hides_no_lost_point() {
        let dir = tempfile::tempdir().unwrap();
        let bucket = bucket_in(&dir);
        for (number, time_ms) in [(0, 0), (1, 10), (2, 9000), (3, 9010), (5, 50), (6, 60)] {
            let id = PointId { number, time_ms };
            let point = RestorePoint { id, thinned_from: Some(number), ..RestorePoint::default() };
            bucket.swap(&point_key(number), &Arc::new(point), None).await.unwrap();
        }

        let catalog = Catalog { first: 0, end: 7 };
        assert!(bucket.lost_points_after(catalog, 1).await.unwrap().is_empty());
        for (time_ms, lost) in [(5, None), (45, Some(4)), (55, None), (65, None)] {
            let mut found = bucket.lost_points_at(catalog, time_ms).await.unwrap();
            assert_eq!(found.next(), lost, "at {time_ms}");
        }
    }
}
