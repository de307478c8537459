//! Merges small segments in the store, as `remote/merge` decides. A quiet partition gets one about every 45 minutes.
//!
//! 1. The sources are read and checked. 2. The merged segment is written, and read back. 3. The manifest names it.
//! 4. The sources are deleted some hours later, because a restore may be reading them.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_base::types::Offset;
use ottla_base::types::cold::ColdSort;
use ottla_protocol::records::batch::Batch;
use ottla_storage::log::parallel::try_each;
use ottla_storage::log::txn_index::AbortedTxn;
use ottla_storage::partition::upload::LocalLog;
use ottla_storage::remote::block::{MergedFooter, RemoteIndex, SegmentFooter};
use ottla_storage::remote::bucket::RemoteError;
use ottla_storage::remote::format::{ObjectError, ObjectId, Stored, folder_of};
use ottla_storage::remote::manifest::RemoteSegment;
use ottla_storage::remote::merge::{MergeRules, bytes_of};
use ottla_storage::remote::writer::ObjectWriter;
use tracing::warn;

use crate::tiers::tiering::garbage::FULL_SWEEP_EVERY;
use crate::tiers::tiering::leader::Claim;
use crate::tiers::tiering::schedule::{eager_bytes, rewrites_max};
use crate::tiers::tiering::{TierError, Tiering};

struct SourceContents {
    batches: Vec<Batch>,
    aborted: Vec<AbortedTxn>,
    /// Its object has later records, which an election or a restore has cut off.
    is_cut: bool,
}

struct Merged {
    segment: RemoteSegment,
    /// The sources whose objects have no other records.
    redundant: Vec<ObjectId>,
}

impl Tiering {
    /// Returns whether something was due.
    pub(super) async fn merge(
        &self,
        claim: &mut Claim<'_>,
        log: &LocalLog,
    ) -> Result<bool, TierError> {
        let led = claim.led;
        let manifest = claim.manifest.clone();
        let due = self.merge_rules(log).map(|rules| rules.plan(&manifest)).unwrap_or_default();
        if due.is_empty() || self.is_damaged(led.id()) {
            return Ok(false);
        }

        let mut next = manifest.next();
        let mut redundant = Vec::new();
        let mut bytes = 0;
        for sources in due {
            let written = self.write_merged(claim, sources, next.revision).await;
            // The next claim makes the objects of a failed merge garbage.
            let merged = written.inspect_err(|_| *claim.version = None)?;
            next.on_merged(&merged.segment);
            redundant.extend(merged.redundant);

            bytes += bytes_of(sources);
            if bytes >= eager_bytes(&manifest) || redundant.len() >= rewrites_max(&manifest) {
                break;
            }
        }
        self.copy_throttle.record(bytes, false, self.copy_rate(), self.now());
        claim.commit(next).await?;

        let grace = self.sweep_interval().saturating_mul(FULL_SWEEP_EVERY as u32);
        let until = self.now().after(grace.min(self.quarantine_time()));
        for upload in redundant {
            led.status().deletions.on_merged(upload, until);
        }
        Ok(true)
    }

    fn merge_rules(&self, log: &LocalLog) -> Option<MergeRules> {
        let settings = self.cluster.settings();
        let segments_min = settings.config.object_store_merge_segments as usize;
        if segments_min == 0 || log.config.remote_log_copy_disable {
            return None;
        }

        let (mut retention_ms, retention_bytes) = log.config.total_retention();
        if !log.config.is_tiered() {
            // No consumer reads this copy, and restore points keep it so long anyway.
            retention_ms =
                retention_ms.map(|ms| ms.max(settings.config.backup_retention_ms as u64));
        }
        Some(MergeRules { segments_min, retention_ms, retention_bytes })
    }

    async fn write_merged(
        &self,
        claim: &Claim<'_>,
        sources: &[RemoteSegment],
        revision: u64,
    ) -> Result<Merged, RemoteError> {
        let contents = try_each(sources, |source| read_source(claim, source)).await?;
        let mut batches = Vec::new();
        let mut aborted = BTreeMap::new();
        let mut redundant = Vec::new();
        for (source, read) in sources.iter().zip(contents) {
            batches.extend(read.batches);
            // Each source lists all transactions that overlap it.
            aborted.extend(read.aborted.into_iter().map(|txn| ((txn.producer, txn.first), txn)));
            redundant.extend((!read.is_cut).then_some(source.upload()));
        }
        let mut aborted = Vec::from_iter(aborted.into_values());
        aborted.cold_sort_by_key(|txn| txn.last);

        let id = claim.led.id();
        let mut writer =
            ObjectWriter::new(claim.bucket, folder_of(id), revision, self.uploads.clone());
        claim.led.status().deletions.on_redundant(writer.upload());
        let index = RemoteIndex { blocks: writer.add_batches(&batches).await?, aborted };
        drop(batches);

        let offsets = sources[0].start..sources[sources.len() - 1].end;
        let footer =
            MergedFooter { footer: SegmentFooter { index, offsets }, added: sources[0].added };
        let segment = RemoteSegment::merged(sources, writer.add_to_last(footer.to_object()));
        writer.finish().await?;

        claim.bucket.read_segment(id, &segment, None).await?;
        Ok(Merged { segment, redundant })
    }

    /// A manifest that was put back may name sources that are deleted, and lack the segment that they were merged into.
    pub(super) async fn adopt_merged(&self, claim: &mut Claim<'_>) -> Result<(), TierError> {
        let led = claim.led;
        let first_damaged = led.status().damaged.keys().next().copied();
        let Some(first_damaged) = first_damaged else { return Ok(()) };

        let mut unnamed = claim.bucket.list_objects(led.id()).await?;
        let large: Vec<ObjectId> =
            unnamed.iter().copied().filter(|object| object.part > 0).collect();
        for object in claim.manifest.all_segments().map(RemoteSegment::upload).chain(large) {
            unnamed.remove(&object.upload());
        }

        let found = claim.bucket.find_segments(led.id(), &unnamed, first_damaged.serial).await?;
        let mut next = claim.manifest.next();
        found
            .iter()
            .filter(|segment| segment.is_rewritten())
            .for_each(|merged| next.on_merged(merged));
        if next.segments == claim.manifest.segments {
            return Ok(());
        }

        warn!(partition = %led.partition,
            "the manifest lacks segments that the object store has, and gets them back");
        claim.commit(next).await
    }
}

async fn read_source(
    claim: &Claim<'_>,
    source: &RemoteSegment,
) -> Result<SourceContents, RemoteError> {
    assert_eq!(source.index.object.part, 0, "a small segment is one object");
    let key = source.index.object.key(&folder_of(claim.led.id()));
    let owned = source.clone();
    let decode = move |whole: Bytes| SourceContents::of(&owned, &whole);

    let read = claim.bucket.get(&key, Some(0..source.index.range().end), decode).await;
    let (contents, _) =
        read.inspect_err(|error| claim.led.on_unreadable(source.upload(), error))?;
    Ok(contents)
}

impl SourceContents {
    fn of(source: &RemoteSegment, whole: &Bytes) -> Result<SourceContents, ObjectError> {
        let RemoteIndex { blocks, mut aborted } =
            RemoteIndex::from_object(&source.index.slice(0, whole)?)?;
        let mut batches = Vec::new();
        for block in &blocks {
            batches.extend(block.batches(0, whole)?);
        }

        let is_cut = blocks.last().is_some_and(|last| last.end > source.end);
        if is_cut {
            batches.retain(|batch| batch.next_offset() <= source.end);
            aborted.retain(|txn| txn.first < source.end);
            aborted.iter_mut().for_each(|txn| txn.last = txn.last.min(Offset(source.end.0 - 1)));
        }
        Ok(SourceContents { batches, aborted, is_cut })
    }
}
