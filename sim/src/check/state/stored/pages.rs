//! Each manifest with the segments of its pages. It reads those by itself, and remembers what a drill removes.

use std::collections::BTreeMap;

use ottla::remote::format::{ObjectId, folder_of};
use ottla::remote::manifest::{Manifest, RemoteSegment};
use ottla::remote::pages::Page;
use ottla::types::TopicIdPartition;

use super::decoded;
use crate::check::Invariant::StoredObjectsComplete;
use crate::check::state::{Verdict, broken};
use crate::store::Objects;

#[derive(Default)]
pub(super) struct WholeManifest {
    /// It has the retired segments of all pages, and the references to all of them.
    pub manifest: Manifest,
    /// Also those that it no longer names, because an older manifest may be put back.
    seen: BTreeMap<ObjectId, Page>,
}

impl WholeManifest {
    pub fn on_written(
        &mut self,
        id: TopicIdPartition,
        new: &Manifest,
        objects: &Objects,
    ) -> Verdict {
        self.manifest = new.clone();
        let mut at = 0;
        while let Some(object) = self.manifest.pages.get(at).map(|page| page.object) {
            let known = self.seen.get(&object).cloned();
            let Some(page) = known.or_else(|| decoded(objects, &object.key(&folder_of(id)))) else {
                return broken(StoredObjectsComplete, format!("its page {object} is missing"));
            };

            self.manifest.retired.extend_from_slice(&page.retired);
            self.manifest.pages.extend_from_slice(&page.pages);
            self.seen.insert(object, page);
            at += 1;
        }
        Ok(())
    }

    pub fn names(&self, object: ObjectId) -> bool {
        let pages = self.manifest.pages.iter().map(|page| page.object);
        let mut named = self.manifest.all_segments().flat_map(RemoteSegment::objects).chain(pages);
        named.any(|named| named == object)
    }
}
