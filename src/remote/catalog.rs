//! Which restore points a store keeps. They are numbered without gaps, so finding one needs no listing.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::bucket::{Bucket, RemoteError};
use super::format::{POINTS, Stored, point_key};
use super::identity::{IDENTITY_KEY, StoreIdentity};
use super::point::RestorePoint;
use crate::env::Env;
use crate::env::store::ObjectVersion;
use crate::types::cold::ColdCollect;

pub const CATALOG_KEY: &str = "backup";

/// The points `first..end` can be restored. Both numbers only rise. Point `end` may be stored, too, and no later one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    pub first: u64,
    pub end: u64,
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

impl<E: Env> Bucket<E> {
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

    /// The newest points that follow each other without a gap.
    async fn rebuild_catalog(&self) -> Result<Catalog, RemoteError> {
        let listed: BTreeSet<u32> =
            self.list_all(POINTS).await?.iter().filter_map(|name| name.parse().ok()).cold_collect();
        // Point 0 is stored before the first catalog.
        let Some(&last) = listed.last().filter(|it| **it > 0) else {
            return Ok(Catalog::default());
        };
        let mut first = last;
        while let Some(earlier) = first.checked_sub(1)
            && (listed.contains(&earlier) || self.exists(&point_key(earlier.into())).await?)
        {
            first = earlier;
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

    pub async fn point(&self, number: u64) -> Result<RestorePoint, RemoteError> {
        self.load(&point_key(number)).await
    }

    /// The last point at or before this time.
    pub async fn point_at(
        &self,
        catalog: Catalog,
        time_ms: i64,
    ) -> Result<Option<RestorePoint>, RemoteError> {
        let (Catalog { mut first, mut end }, mut found) = (catalog, None);
        while first < end {
            let number = if end == catalog.end { end - 1 } else { first.midpoint(end) };
            let point = self.point(number).await?;
            match point.id.time_ms <= time_ms {
                true => (first, found) = (number + 1, Some(point)),
                false => end = number,
            }
        }
        Ok(found)
    }

    /// The last complete point up to this one.
    pub async fn complete_point(
        &self,
        catalog: Catalog,
        point: &RestorePoint,
    ) -> Result<Option<RestorePoint>, RemoteError> {
        match point.last_complete.filter(|it| it.number >= catalog.first) {
            Some(id) if id == point.id => Ok(Some(point.clone())),
            Some(id) => self.point(id.number).await.map(Some),
            None => Ok(None),
        }
    }
}
