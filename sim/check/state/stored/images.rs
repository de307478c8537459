//! The metadata of a restore point must be one that was committed since the point before: with all its topics, options,
//! users, ACLs and quotas.

use std::sync::Arc;

use bytes::Bytes;
use ottla_metadata::image::{MetadataImage, Provenance};
use ottla_metadata::replay::Replay;
use ottla_sim_invariants::Invariant::RestoreIsConsistent;
use ottla_sim_invariants::Violation;

use crate::objects::format::{Point, PointMetadata};
use crate::state::broken;
use crate::state::metadata::Metadata;

/// The committed image when the last point was added, and all later ones.
#[derive(Default)]
pub(super) struct RecentImages(Vec<Arc<MetadataImage>>);

impl RecentImages {
    /// To be called before `metadata` forgets any.
    pub fn follow(&mut self, metadata: &Metadata) {
        let end = self.0.last().map(|image| image.provenance.end).unwrap_or_default();
        self.0.extend(metadata.images_after(end).cloned());
    }

    /// Returns the committed image that the new point has.
    pub fn take_image_of(
        &mut self,
        point: &Point,
        PointMetadata(values): PointMetadata,
    ) -> Result<Arc<MetadataImage>, Violation> {
        let number = point.id.number;
        let replayed =
            Replay::from_snapshot(values.into_iter().map(Bytes::from), Provenance::default());
        let mut stored = replayed.map(Replay::into_image).or_else(|error| {
            broken(RestoreIsConsistent, format!("the metadata of point {number}: {error}"))
        })?;
        stored.next_producer_id = point.next_producer_id;

        let Some(found) = self.0.iter().rfind(|image| image.has_same_contents(&stored)).cloned()
        else {
            let ends = Vec::from_iter(self.0.iter().map(|image| image.provenance.end));
            let evidence =
                format!("point {number} has none of the metadata that was committed at {ends:?}");
            return broken(RestoreIsConsistent, evidence);
        };
        self.0.drain(..self.0.len() - 1);
        Ok(found)
    }
}
