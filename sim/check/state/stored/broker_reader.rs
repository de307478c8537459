//! A restore uses the broker's own search for segments. That must find them for every kept point, too.

use ottla_base::types::TopicIdPartition;
use ottla_sim_invariants::Invariant::StoredObjectsComplete;

use crate::objects::format::{Manifest, Point};
use crate::state::{Verdict, broken};

pub(super) fn check_finds_segments<'a>(
    id: TopicIdPartition,
    manifest: &Manifest,
    points: impl IntoIterator<Item = &'a Point>,
) -> Verdict {
    let encoded = postcard::to_vec(manifest).expect("a vector takes all");
    let manifest: ottla_storage::remote::manifest::Manifest =
        postcard::from_bytes(&encoded).expect("both have the fields of the format");

    for point in points {
        let Some(own) = point.partitions.get(&id) else { continue };
        let revisions = (own.previous_revision, own.revision);
        if manifest.segments_at(revisions, (own.cut.start, own.segments_end)).is_none() {
            let evidence =
                format!("point {} lacks segments: {own:?} in {manifest:?}", point.id.number);
            return broken(StoredObjectsComplete, evidence);
        }
    }
    Ok(())
}
