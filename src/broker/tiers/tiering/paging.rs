//! Keeps a manifest short, as `remote/pages` decides: first the pages are stored, then the manifest that names them.
//!
//! Nothing records why a page is no longer named, so it goes through the quarantine. A restore may still read it meanwhile.

use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::store::PutCondition;
use ottla_storage::log::parallel::try_each;
use ottla_storage::remote::deletion::KeptRevisions;
use ottla_storage::remote::format::{Stored, folder_of};
use ottla_storage::remote::manifest::Manifest;
use ottla_storage::remote::pages::{PageRef, Paging};

use crate::tiers::tiering::leader::Claim;
use crate::tiers::tiering::{TierError, Tiering};

impl Tiering {
    pub(super) async fn write_pages(&self, claim: &mut Claim<'_>) -> Result<(), TierError> {
        let Some(page_segments) = self.page_segments().filter(|_| self.check_room().is_ok()) else {
            return Ok(());
        };
        let paging = claim.manifest.paged(page_segments, &mut || self.cluster.env.random_u64());
        let Some(Paging { next, pages }) = paging else { return Ok(()) };

        let bucket = claim.bucket;
        let folder = &folder_of(claim.led.id());
        let written = try_each(&pages, |(object, page)| async move {
            bucket.put(&object.key(folder), vec![page.to_object()], PutCondition::Always).await
        });
        // The next claim makes the pages that were stored garbage.
        written.await.inspect_err(|_| *claim.version = None)?;
        claim.commit(next).await
    }

    /// Takes back the pages with segments that may go, or all if paging is off. Returns the next revision if any has changed.
    pub(super) async fn open_due_pages(
        &self,
        claim: &mut Claim<'_>,
        kept: KeptRevisions,
        unread: u64,
    ) -> Result<Option<Manifest>, TierError> {
        let takes_all = self.page_segments().is_none();
        let is_due = |page: &PageRef| takes_all || kept.releases_part_of(page, unread);
        if !claim.manifest.pages.iter().any(is_due) {
            return Ok(None);
        }

        let stored = Manifest::clone(&claim.manifest);
        let read = claim.bucket.open_pages(claim.led.id(), stored, &is_due).await?;
        claim.led.status().may_have_orphans = true;
        if read.opened.is_empty() {
            return Ok(None);
        }

        // The swap is compared with this, which tells why each segment has gone.
        claim.manifest = Arc::new(read.manifest);
        Ok(Some(claim.manifest.next()))
    }

    /// `None` if no manifest is to have pages.
    fn page_segments(&self) -> Option<usize> {
        let count = self.cluster.settings().config.object_store_page_segments as usize;
        (count > 0).then_some(count)
    }
}
