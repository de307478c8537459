//! What the store has: the sums of each topic, for the metrics and the console, and the newest restore points.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_storage::remote::point::RestorePoint;
use serde::{Deserialize, Serialize};

use crate::tiers::tiering::{TierError, Tiering};

const POINTS_MAX: usize = 10;
/// Less than a console waits for a broker.
const POINTS_TIME_MAX: Duration = Duration::from_secs(2);

/// Of some partitions of a topic.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Usage {
    pub stored_bytes: u64,
    pub stored_segments: u64,
    /// Closed, and not uploaded.
    pub waiting_bytes: u64,
    pub waiting_segments: u64,
    /// They wait for their deletion, or restore points need them.
    pub retired_bytes: u64,
    pub retired_segments: u64,
    /// Their manifests are not read yet, so the sums lack them.
    pub unknown_partitions: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct BackupStatus {
    is_enabled: bool,
    url: Option<String>,
    interval_ms: i64,
    retention_ms: i64,
    oldest: Option<PointSummary>,
    /// The newest is first.
    points: Vec<PointSummary>,
    warnings: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
struct PointSummary {
    number: u64,
    time_ms: i64,
    stale_partitions: usize,
    offsets: i64,
}

impl Usage {
    pub fn include(&mut self, other: Usage) {
        self.stored_bytes += other.stored_bytes;
        self.stored_segments += other.stored_segments;
        self.waiting_bytes += other.waiting_bytes;
        self.waiting_segments += other.waiting_segments;
        self.retired_bytes += other.retired_bytes;
        self.retired_segments += other.retired_segments;
        self.unknown_partitions += other.unknown_partitions;
    }
}

impl PointSummary {
    fn of(point: &RestorePoint) -> PointSummary {
        PointSummary {
            number: point.id.number,
            time_ms: point.id.time_ms,
            stale_partitions: point.stale.len(),
            offsets: point.offset_count(),
        }
    }
}

impl Tiering {
    /// Of the partitions that this broker leads, by topic.
    pub(crate) fn usage(&self) -> BTreeMap<String, Usage> {
        let mut topics = BTreeMap::<String, Usage>::new();
        for led in self.all_led() {
            let is_stored = self.stores_records(&led.partition, &led.partition.peek_config());

            let status = led.status();
            let manifest = status.manifest.clone().unwrap_or_default();
            // A manifest outlives the tiers of its topic, but no segment waits for an upload then.
            let (waiting_bytes, waiting_segments) = if is_stored { status.lag } else { (0, 0) };
            let retired_bytes = manifest.retired.iter().map(|retired| retired.segment.bytes);
            let paged_segments: u64 = manifest.pages.iter().map(|page| page.segments).sum();

            topics.entry(led.partition.topic.to_string()).or_default().include(Usage {
                stored_bytes: manifest.bytes(),
                stored_segments: manifest.segments.len() as u64,
                waiting_bytes,
                waiting_segments: waiting_segments as u64,
                retired_bytes: retired_bytes
                    .chain(manifest.pages.iter().map(|page| page.bytes))
                    .sum(),
                retired_segments: manifest.retired.len() as u64 + paged_segments,
                unknown_partitions: status.manifest.is_none().into(),
            });
        }
        topics
    }

    pub(crate) async fn backup_status(&self) -> BackupStatus {
        let mut status = BackupStatus {
            is_enabled: self.has_backup(),
            url: self.bucket.as_ref().map(|bucket| bucket.url().to_owned()),
            interval_ms: self.cluster.settings().config.backup_interval_ms,
            retention_ms: self.cluster.settings().config.backup_retention_ms,
            oldest: None,
            points: Vec::new(),
            warnings: Vec::new(),
        };

        if status.is_enabled || self.bucket.is_some() {
            let reading = Box::pin(self.read_points(&mut status));
            let read = self.cluster.env.clock().timeout(POINTS_TIME_MAX, reading).await;
            if let Err(error) = read.unwrap_or(Err(TierError::Slow)) {
                status.warnings.push(format!("the list of restore points is incomplete: {error}"));
            }
        }
        status
    }

    async fn read_points(&self, status: &mut BackupStatus) -> Result<(), TierError> {
        let bucket = self.bucket()?;
        let (catalog, _) = bucket.own_catalog().await?;

        let mut numbers = (catalog.first..catalog.end).rev().take(POINTS_MAX);
        while let Some(point) = bucket.readable_point(&mut numbers).await? {
            status.points.push(PointSummary::of(&point));
        }

        let oldest = bucket.readable_point(&mut (catalog.first..catalog.end)).await?;
        status.oldest = oldest.as_ref().map(PointSummary::of);
        Ok(())
    }
}
