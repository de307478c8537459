//! Writes metadata snapshots in a task of its own, while the controller continues to decide.
//!
//! An image never changes once it is committed, so each one can become a snapshot. The task looks
//! for work only after a commit, so an idle controller does not write to its disk.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::limits::bound::Bound;
use ottla_base::types::Instant;
use ottla_metadata::image::{MetadataImage, Provenance};
use ottla_metadata::image_writer;
use ottla_metadata::record::{MetadataVersion, encode};
use tokio::sync::watch;
use tracing::{info, warn};

use crate::driver::StartError;
use crate::quorum::driver::Quorum;
use crate::quorum::snapshot::SnapshotId;

pub struct SnapshotGenerator {
    pub env: DynEnv,
    pub quorum: Quorum,
    /// Committed images.
    pub images: watch::Receiver<Arc<MetadataImage>>,
    /// `metadata.log.max.record.bytes.between.snapshots`
    pub after_bytes: u64,
    /// `metadata.log.max.snapshot.interval.ms`; `None`: no bound.
    pub interval: Option<Duration>,
}

impl SnapshotGenerator {
    /// Ends with the controller.
    pub async fn run(mut self) {
        let retry = self.env.duration(Bound::SnapshotRetry);
        let mut last = self.env.clock().now();
        let mut has_failed = false;
        loop {
            tokio::select! {
                biased;
                changed = self.images.changed() => if changed.is_err() { return },
                () = self.env.clock().sleep(retry), if has_failed => {}
            }
            has_failed = false;
            let now = self.env.clock().now();
            if !self.is_due(last, now) {
                if let Err(error) = self.quorum.release_closed_segments().await
                    && !error.is_disk_full()
                {
                    warn!(%error, "cannot checkpoint the metadata log");
                }
                continue;
            }
            let image = self.images.borrow_and_update().clone();
            let written = write_snapshot(&self.env, &self.quorum, image).await;
            has_failed = written.is_err();
            match written {
                Ok(()) => last = now,
                // Nothing is lost, because the log still has every record.
                Err(StartError::Quorum(error)) if error.is_disk_full() => {}
                Err(error) => {
                    last = now;
                    warn!(%error, "cannot write a metadata snapshot");
                }
            }
        }
    }

    fn is_due(&self, last: Instant, now: Instant) -> bool {
        let bytes = self.quorum.bytes_since_snapshot();
        let old = self.interval.is_some_and(|interval| now.since(last) >= interval);
        bytes >= self.after_bytes || (old && bytes > 0)
    }
}

/// Writes `image` as a snapshot, and deletes old snapshots and log segments.
pub async fn write_snapshot(
    env: &DynEnv,
    quorum: &Quorum,
    image: Arc<MetadataImage>,
) -> Result<(), StartError> {
    let Provenance { end, epoch, timestamp_ms } = image.provenance;
    let encoded = move || {
        let level = MetadataVersion::of(&image);
        image_writer::lazy_records(&image).map(|record| encode(&record, level)).collect()
    };
    let values: Result<Vec<Bytes>, _> = env.offload(encoded).await;
    quorum.write_snapshot(SnapshotId { end, epoch }, timestamp_ms, values?).await?;
    info!(offset = end.0, epoch = epoch.0, "metadata snapshot");
    Ok(())
}
