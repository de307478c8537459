//! Finds where the log of a leader and the store have different batches. Usually their epochs show that. But a cluster
//! on old disks uses epochs a second time, for other records.

use ottla_base::types::Offset;
use ottla_protocol::records::batch::Batch;
use ottla_storage::partition::upload::LocalLog;
use ottla_storage::remote::format::folder_of;
use ottla_storage::remote::manifest::Manifest;

use crate::tiers::tiering::leader::Claim;
use crate::tiers::tiering::{TierError, Tiering};

impl Tiering {
    /// Logs that have diverged stay different, so equal ones take a single look, at their last common offset.
    pub(super) async fn find_divergence(
        &self,
        claim: &Claim<'_>,
        manifest: &Manifest,
        log: &LocalLog,
    ) -> Result<Option<Offset>, TierError> {
        let mut equal_end = log.start.max(manifest.start);
        let mut differing = Offset(log.end.min(manifest.end).0 - 1);
        if differing < equal_end || !self.differs_at(claim, manifest, log, differing).await? {
            return Ok(None);
        }
        if !manifest.is_tiered {
            // It is only a copy, and compaction may have changed any batch of it.
            return Ok(Some(equal_end));
        }

        while equal_end < differing {
            let middle = Offset(equal_end.0.midpoint(differing.0));
            match self.differs_at(claim, manifest, log, middle).await? {
                true => differing = middle,
                false => equal_end = middle.plus(1),
            }
        }
        Ok(Some(differing))
    }

    /// A header has the checksum of its records.
    async fn differs_at(
        &self,
        claim: &Claim<'_>,
        manifest: &Manifest,
        log: &LocalLog,
        offset: Offset,
    ) -> Result<bool, TierError> {
        let local = self.read_block(claim.led, offset..log.end).await?;
        if local.is_compacted {
            // That proves nothing. A copy is cheap to replace, and a tier is not.
            return Ok(!manifest.is_tiered);
        }

        let segment = &manifest.segments_from(offset)[0];
        let bucket = claim.bucket.of_source(segment.source.as_deref())?;
        let folder = folder_of(claim.led.id());
        let blocks = bucket.index(&folder, segment.index).await?.blocks;
        let Some(block) = blocks.into_iter().find(|block| block.end > offset) else {
            return Ok(true);
        };

        let batches = Batch::split_all(bucket.blocks(&folder, vec![block]).await?)
            .expect("they were checked");
        let stored = batches.iter().find(|batch| batch.next_offset() > offset);
        Ok(stored.map(Batch::header) != local.headers.first())
    }
}
