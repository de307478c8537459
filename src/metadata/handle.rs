//! The published image of this node, and the committed images that follow it.
//!
//! The controller commits an image. The broker opens the partitions of the image, and then
//! publishes it. Clients see only published images, so each leader in a Metadata response is ready
//! to serve.

use std::sync::Arc;

use arc_swap::ArcSwap;
use ottla_base::types::Offset;
use tokio::sync::watch;

use crate::delta::MetadataDelta;
use crate::image::MetadataImage;

/// Reads the published image. This is cheap enough for each request.
#[derive(Clone)]
pub struct MetadataHandle {
    current: Arc<ArcSwap<MetadataImage>>,
    published: watch::Receiver<Offset>,
}

/// Used by the broker to publish an image that it has applied.
pub struct Publisher {
    current: Arc<ArcSwap<MetadataImage>>,
    published: watch::Sender<Offset>,
}

/// Committed images, in order. A slow reader skips some images, and gets all changes in one delta.
pub struct Subscription {
    committed: watch::Receiver<Arc<MetadataImage>>,
    last: Arc<MetadataImage>,
}

pub fn metadata_channel(first: Arc<MetadataImage>) -> (Publisher, MetadataHandle) {
    let (sender, receiver) = watch::channel(first.provenance.end);
    let current = Arc::new(ArcSwap::new(first));
    let publisher = Publisher { current: current.clone(), published: sender };
    (publisher, MetadataHandle { current, published: receiver })
}

impl MetadataHandle {
    pub fn image(&self) -> Arc<MetadataImage> {
        self.current.load_full()
    }

    /// The end offset of the published image.
    pub fn published_end(&self) -> Offset {
        *self.published.borrow()
    }

    /// Waits until everything below `end` is published. False when the broker stopped first.
    pub async fn wait_until_published(&self, end: Offset) -> bool {
        let mut published = self.published.clone();
        published.wait_for(|&at| at >= end).await.is_ok()
    }
}

impl Publisher {
    /// Publishes `image`. The broker must have applied it already.
    pub fn publish(&self, image: Arc<MetadataImage>) {
        let end = image.provenance.end;
        assert!(end >= *self.published.borrow(), "metadata never goes back");
        self.current.store(image);
        self.published.send_replace(end);
    }
}

impl Subscription {
    /// Starts from an empty image, so the first delta contains everything.
    pub fn new(committed: watch::Receiver<Arc<MetadataImage>>) -> Subscription {
        Subscription { committed, last: Arc::default() }
    }

    /// Returns when everything below `end` is committed here. False when the controller stopped first.
    pub async fn wait_until_committed(&mut self, end: Offset) -> bool {
        self.committed.wait_for(|image| image.provenance.end >= end).await.is_ok()
    }

    /// The committed image, as soon as it has the first records of the cluster. A follower may catch
    /// up before the first active controller has written them. `None` if the controller has stopped.
    pub async fn wait_for_first_records(&mut self) -> Option<Arc<MetadataImage>> {
        let image = self.committed.wait_for(|image| !image.features.is_empty()).await.ok()?;
        Some(image.clone())
    }

    /// The next image, and its changes since the previous one. `None` if the controller has stopped.
    pub async fn next(&mut self) -> Option<(MetadataDelta, Arc<MetadataImage>)> {
        let last = &self.last;
        let ahead = |image: &Arc<MetadataImage>| image.provenance.end > last.provenance.end;
        let image = self.committed.wait_for(ahead).await.ok()?.clone();
        let delta = MetadataDelta::between(&self.last, &image);
        self.last = image.clone();
        Some((delta, image))
    }
}
