//! Reads batches from the store for the repair of a local segment. Followers do that, too, so it
//! needs no claim of the manifest.

use std::ops::Range;
use std::sync::Arc;

use ottla_base::types::{Offset, TopicIdPartition};
use ottla_protocol::records::batch::Batch;
use ottla_storage::log::patch::Excerpt;
use ottla_storage::remote::format::{folder_of, manifest_key};
use ottla_storage::remote::manifest::Manifest;

use crate::replication::corrupt_batches::sources::StoreReader;
use crate::tiers::tiering::Tiering;

impl Tiering {
    pub(crate) fn store_reader(self: &Arc<Self>) -> StoreReader {
        let tiering = self.clone();
        Box::new(move |id, offsets| Box::pin(tiering.clone().read_excerpt(id, offsets)))
    }

    /// Reads one block. `None` if the store lacks it or fails: the repair reports that, and retries.
    async fn read_excerpt(
        self: Arc<Self>,
        id: TopicIdPartition,
        offsets: Range<Offset>,
    ) -> Option<Excerpt> {
        let own = self.bucket().ok()?;
        let manifest: Manifest = own.load(&manifest_key(id)).await.ok()?;
        let segment = manifest.segments_from(offsets.start).first();
        let segment = segment.filter(|segment| segment.start <= offsets.start)?;

        let bucket = own.of_source(segment.source.as_deref()).ok()?;
        let folder = folder_of(id);
        let index = bucket.index(&folder, segment.index).await.ok()?;
        let block = *index.blocks.iter().find(|block| block.end > offsets.start)?;
        let bytes = bucket.blocks(&folder, vec![block]).await.ok()?;

        // Nothing says how far the log was compacted at the upload, so the excerpt claims no compaction.
        let end = offsets.end.min(block.end).min(segment.end);
        let mut excerpt = Excerpt { end, ..Excerpt::default() };
        for batch in Batch::split_all(bytes).ok()? {
            if batch.next_offset() > offsets.start && batch.base_offset() < end {
                excerpt.batches.extend_from_slice(&batch.to_bytes());
            }
        }
        Some(excerpt)
    }
}
