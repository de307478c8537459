//! Reads the pages of a manifest (`pages`).

use std::collections::BTreeSet;

use ottla_base::types::TopicIdPartition;

use super::bucket::{Bucket, RemoteError};
use super::format::{ObjectError, ObjectId, folder_of, manifest_key};
use super::manifest::{Manifest, RemoteSegment};
use super::pages::{Page, PageRef};
use super::point::PartitionPoint;
use crate::log::parallel::try_each;

/// A manifest at the same revision, with the contents of some pages in place of their references.
pub struct OpenedManifest {
    pub manifest: Manifest,
    pub opened: BTreeSet<ObjectId>,
    /// The manifest keeps their references.
    pub lost: Vec<LostPage>,
}

pub struct LostPage {
    pub page: PageRef,
    pub error: RemoteError,
}

impl Bucket {
    /// With the pages opened that these points need. The inner error is damage.
    pub(super) async fn manifest_for(
        &self,
        id: TopicIdPartition,
        points: &[&PartitionPoint],
    ) -> Result<Result<OpenedManifest, RemoteError>, RemoteError> {
        let is_needed = |page: &PageRef| points.iter().any(|point| page.serves(point));
        match self.inspect::<Manifest>(&manifest_key(id)).await?.value {
            Ok(manifest) => self.open_pages(id, manifest, &is_needed).await.map(Ok),
            Err(damage) => Ok(Err(damage)),
        }
    }

    /// The error names the page or the manifest that should have the missing ones.
    pub(super) fn segments_of(
        &self,
        id: TopicIdPartition,
        point: &PartitionPoint,
        opened: &OpenedManifest,
    ) -> Result<Vec<RemoteSegment>, RemoteError> {
        point.segments(&opened.manifest).ok_or_else(|| {
            match opened.lost.iter().find(|lost| lost.page.serves(point)) {
                Some(lost) => lost.error.clone(),
                None => self.error(&manifest_key(id), ObjectError::Corrupt),
            }
        })
    }

    pub async fn open_pages(
        &self,
        id: TopicIdPartition,
        mut manifest: Manifest,
        is_wanted: &(dyn Fn(&PageRef) -> bool + Sync),
    ) -> Result<OpenedManifest, RemoteError> {
        let mut opened = BTreeSet::new();
        let mut lost = Vec::new();
        loop {
            let wanted = manifest.take_pages(is_wanted);
            if wanted.is_empty() {
                break;
            }

            let pages = try_each(&wanted, |page| self.read_page(id, page)).await?;
            for (page, read) in wanted.into_iter().zip(pages) {
                match read {
                    Ok(contents) => {
                        opened.insert(page.object);
                        manifest.on_page_read(contents);
                    }
                    Err(error) => lost.push(LostPage { page, error }),
                }
            }
        }

        manifest.pages.extend(lost.iter().map(|lost| lost.page.clone()));
        Ok(OpenedManifest { manifest, opened, lost })
    }

    /// The inner error is damage. A page that fits its reference has only lower levels, so reading ends.
    async fn read_page(
        &self,
        id: TopicIdPartition,
        page: &PageRef,
    ) -> Result<Result<Page, RemoteError>, RemoteError> {
        let key = page.object.key(&folder_of(id));
        let found = self.inspect::<Page>(&key).await?.value;
        Ok(found.and_then(|contents| {
            let fits = contents.reference(page.object).as_ref() == Some(page);
            fits.then_some(contents).ok_or_else(|| self.error(&key, ObjectError::Corrupt))
        }))
    }
}
