//! The manifest of one partition in one leader epoch, and each change of it.
//!
//! A swap that fails may still land. So it ends the claim, and the next claim fences it.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::store::ObjectVersion;
use ottla_base::types::{Instant, LeaderEpoch, Offset, TopicIdPartition};
use ottla_config::tables::topic::TopicConfig;
use ottla_storage::partition::Partition;
use ottla_storage::partition::gauges::Gauges;
use ottla_storage::partition::tier::Tier;
use ottla_storage::partition::upload::LocalLog;
use ottla_storage::remote::bucket::{Bucket, RemoteError};
use ottla_storage::remote::deletion::Deletions;
use ottla_storage::remote::format::manifest_key;
use ottla_storage::remote::inspect::DamagedSegments;
use ottla_storage::remote::listing::ListingDebt;
use ottla_storage::remote::manifest::Manifest;
use tokio::sync::Notify;

use crate::tiers::tiering::claim::GapAttempt;
use crate::tiers::tiering::{TierError, Tiering};

/// A client does not wait for a claim that has taken longer.
const CLAIM_WAIT_MAX: Duration = Duration::from_secs(2);
const RETRY_BACKOFF: Duration = Duration::from_millis(500);
/// Retention relies on metadata that was current this long ago.
const METADATA_AGE_MAX: Duration = Duration::from_secs(1);

pub(crate) struct LedManifest {
    pub partition: Arc<Partition>,
    pub epoch: LeaderEpoch,
    /// Held during a change. `None` until the manifest is claimed.
    pub(super) version: tokio::sync::Mutex<Option<ObjectVersion>>,
    status: Mutex<ManifestStatus>,
}

/// If none of these has changed, only time makes new work: the log, its options, the number of the sweep.
type Seen = (Gauges, Arc<TopicConfig>, u64);

#[derive(Default)]
pub(crate) struct ManifestStatus {
    /// The last one that the store has confirmed.
    pub manifest: Option<Arc<Manifest>>,
    /// The backup needs segments up to here.
    pub(super) wanted_end: Offset,
    /// The bytes and the number of closed segments that are not uploaded.
    pub(super) lag: (u64, usize),
    /// Where the last reads have ended.
    pub(super) read_ends: [Option<Offset>; 4],
    /// The number of the last sweep, and the revision then.
    pub(super) swept: (u64, u64),
    /// The number of the sweep in which this leader has last replaced an outdated copy.
    pub(super) replaced_in_sweep: u64,
    pub(super) may_have_orphans: bool,
    pub(super) listing: ListingDebt,
    pub(super) deletions: Deletions,
    /// Readers get this while no claim has succeeded.
    pub(super) unclaimed: Option<Arc<Manifest>>,
    /// Why the manifest cannot be claimed.
    pub(super) disagreement: Option<TierError>,
    pub(super) failed_gap: Option<GapAttempt>,
    /// When this leader first saw a gap between the store and the disk.
    pub(super) gap_seen_ms: Option<i64>,
    /// The tiered records that this leader has removed from the manifest, because its log has others.
    pub(super) cut_off: Option<Range<Offset>>,
    /// DeleteRecords or retention has let go of the records below.
    pub(super) deleted_end: Offset,
    /// Of the live ones.
    pub(super) damaged: DamagedSegments,
    pub(super) lost_page: Option<RemoteError>,
    pub(super) is_repair_due: bool,
    /// The records below may leave the disk.
    pub(super) checked_end: Offset,
    /// A restore point has this revision. A manifest with a lower one was put back.
    pub revision_min: u64,
    pub(super) failure: Option<(TierError, Instant)>,
    seen: Option<Seen>,
    due_at: Option<Instant>,
    is_working: bool,
    awaited_since: Option<Instant>,
    is_claiming: bool,
}

/// The right to change a manifest.
pub(super) struct Claim<'a> {
    pub led: &'a LedManifest,
    pub bucket: &'a Bucket,
    pub manifest: Arc<Manifest>,
    pub version: tokio::sync::MutexGuard<'a, Option<ObjectVersion>>,
    pub progress: &'a Notify,
}

impl LedManifest {
    pub(super) fn new(partition: Arc<Partition>, epoch: LeaderEpoch) -> LedManifest {
        LedManifest { partition, epoch, version: Default::default(), status: Mutex::default() }
    }

    pub fn id(&self) -> TopicIdPartition {
        (self.partition.topic_id, self.partition.index)
    }

    pub fn status(&self) -> MutexGuard<'_, ManifestStatus> {
        self.status.lock().expect("nothing panics while it holds the status")
    }

    pub(super) fn on_deleted(&self, end: Offset) {
        let mut status = self.status();
        status.deleted_end = status.deleted_end.max(end);
    }

    /// If this returns true, `Tiering::work` must follow.
    pub(super) fn begin_work(&self, seen: Seen, now: Instant) -> bool {
        let mut status = self.status();
        let is_same = status
            .seen
            .as_ref()
            .is_some_and(|it| (it.0, it.2) == (seen.0, seen.2) && Arc::ptr_eq(&it.1, &seen.1));
        let is_due = status.is_repair_due
            || status.failure.is_some()
            || status.due_at.is_some_and(|at| now >= at);
        if status.is_working || status.backs_off(now) || (is_same && !is_due) {
            return false;
        }
        (status.seen, status.is_working) = (Some(seen), true);
        true
    }
}

impl ManifestStatus {
    fn on_confirmed(&mut self, manifest: &Arc<Manifest>) {
        let mut damaged = std::mem::take(&mut self.damaged);
        self.damaged.extend(
            manifest.segments.iter().filter_map(|live| damaged.remove_entry(&live.upload())),
        );
        self.manifest = Some(manifest.clone());
        self.unclaimed = None;
        self.gap_seen_ms = None;
    }

    fn backs_off(&self, now: Instant) -> bool {
        self.failure.as_ref().is_some_and(|(_, at)| now.since(*at) < RETRY_BACKOFF)
    }
}

impl Claim<'_> {
    pub fn url(&self) -> String {
        format!("{}/{}", self.bucket.url(), manifest_key(self.led.id()))
    }

    /// For a change that retires only segments whose records are on the disk.
    pub async fn commit_replacement(&mut self, next: Manifest) -> Result<(), TierError> {
        self.commit(next).await?;
        let mut status = self.led.status();
        for retired in self
            .manifest
            .retired
            .iter()
            .filter(|retired| retired.revision == self.manifest.revision)
        {
            status.deletions.on_redundant(retired.segment.upload());
        }
        Ok(())
    }

    pub async fn commit(&mut self, next: Manifest) -> Result<(), TierError> {
        assert!(next.revision > self.manifest.revision, "a swap follows the last one");
        assert_eq!(next.leader_epoch, self.led.epoch, "a swap fences earlier leaders");
        self.led.status().deletions.on_swap(&self.manifest, &next);

        let (next, version) = (Arc::new(next), self.version.take());
        *self.version = Some(self.bucket.swap(&manifest_key(self.led.id()), &next, version).await?);
        self.led.partition.on_manifest(Tier::of(&next));
        self.led.status().on_confirmed(&next);
        self.led.partition.wake_readers();
        self.progress.notify_waiters();
        self.manifest = next;
        Ok(())
    }

    /// Has the manifest follow the start and the options of the log, and delete the records below `deleted_end`.
    pub async fn follow(&mut self, log: &LocalLog, deleted_end: Offset) -> Result<(), TierError> {
        let start = start_of(&self.manifest, log).max(deleted_end.min(log.committed_end));
        if start <= self.manifest.start && self.manifest.is_tiered == log.config.is_tiered() {
            self.led.partition.on_manifest(Tier::of(&self.manifest));
            return Ok(());
        }
        let mut next = Manifest { is_tiered: log.config.is_tiered(), ..self.manifest.next() };
        next.raise_start(start);
        self.commit(next).await
    }
}

fn start_of(manifest: &Manifest, log: &LocalLog) -> Offset {
    Tier::of(manifest).log_start(log.start).max(log.known_start.unwrap_or_default())
}

impl Tiering {
    /// For a reader, to whom a manifest is of use also if the store takes no claim.
    pub(super) fn try_manifest(
        self: &Arc<Self>,
        led: &Arc<LedManifest>,
    ) -> Result<Option<Arc<Manifest>>, TierError> {
        let claimed = self.try_claimed(led);
        led.status().unclaimed.clone().map_or(claimed, |unclaimed| Ok(Some(unclaimed)))
    }

    /// `None` while it is being claimed. The readers of the partition are woken afterwards.
    pub(in crate::tiers) fn try_claimed(
        self: &Arc<Self>,
        led: &Arc<LedManifest>,
    ) -> Result<Option<Arc<Manifest>>, TierError> {
        let (now, attached) = (self.now(), self.bucket().map(drop));
        let mut status = led.status();
        if status.manifest.is_some() {
            return Ok(status.manifest.clone());
        }
        if attached.is_ok()
            && !status.backs_off(now)
            && !std::mem::replace(&mut status.is_claiming, true)
        {
            let (this, led) = (self.clone(), led.clone());
            self.cluster.env.spawn("claim-manifest", async move {
                let _turn = this.lookups.acquire().await;
                let claimed = this.claim(&led).await.map(drop);
                this.on_outcome(&led, claimed.err());
                led.status().is_claiming = false;
            });
        }
        let failure = attached.err().or(status.failure.clone().map(|it| it.0));
        let is_late = now.since(*status.awaited_since.get_or_insert(now)) >= CLAIM_WAIT_MAX;
        match failure.unwrap_or(TierError::Slow) {
            TierError::Slow | TierError::Local(_) if !is_late => Ok(None),
            error => Err(error),
        }
    }

    /// Has the records below `end` uploaded, also if they are few.
    pub(in crate::tiers) fn request_upload(&self, led: &LedManifest, end: Offset) {
        let mut status = led.status();
        (status.wanted_end, status.seen) = (end, None);
        self.work_due.notify_one();
    }

    /// One turn of a partition: at most one upload, so that all take turns.
    pub(super) async fn work(&self, led: &LedManifest) {
        let done = self.try_work(led).await;
        let (now, has_retention) = (self.now(), led.partition.peek_config().remote_storage_enable);
        let due_at = match done {
            Ok(false) => has_retention.then(|| now.after(self.interval())),
            _ => Some(now),
        };
        let has_more = matches!(done, Ok(true));
        self.on_outcome(led, done.err());
        let mut status = led.status();
        (status.due_at, status.is_working) = (due_at, false);
        if has_more {
            self.work_due.notify_one();
        }
    }

    fn on_outcome(&self, led: &LedManifest, error: Option<TierError>) {
        led.status().failure = error.clone().map(|it| (it, self.now()));
        if let Some(error) = error {
            self.warn("uploading", &error);
            if !matches!(error, TierError::Compacted) {
                led.partition.release_cleaner();
            }
            led.partition.wake_readers();
        }
    }

    /// Returns whether there may be more to do.
    async fn try_work(&self, led: &LedManifest) -> Result<bool, TierError> {
        let (partition, epoch) = (&led.partition, led.epoch);
        self.measure_lag(led).await?;
        let mut claim = self.claim(led).await?;
        let revision_min = led.status().revision_min;
        if claim.manifest.revision < revision_min {
            claim.commit(Manifest { revision: revision_min + 1, ..claim.manifest.next() }).await?;
        }

        self.follow_start(led, claim.manifest.start).await;
        let log = partition.local_log(epoch).await?;
        let retained_start = self.retained_start(&claim, &log).await?;
        claim.follow(&log, retained_start.min(log.start)).await?;

        // Before the upload, which fails in a full store. A store that refuses deletions still gets uploads.
        if let Err(error) = Box::pin(self.collect_garbage(claim)).await {
            self.warn("collecting garbage", &error);
        }

        let mut claim = self.claim(led).await?;
        let log = partition.local_log(epoch).await?;
        claim.follow(&log, Offset(0)).await?;
        Box::pin(self.repair_segments(&mut claim, &log)).await?;
        self.check_before_offload(&claim, &log).await?;
        Box::pin(self.write_pages(&mut claim)).await?;
        if self.stores_records(partition, &log.config) {
            return Ok(self.upload(&mut claim, &log).await?
                || Box::pin(self.merge(&mut claim, &log)).await?);
        }

        if !claim.manifest.segments.is_empty() {
            let mut next = claim.manifest.next();
            next.restart_at(log.start);
            claim.commit_replacement(next).await?;
        }
        partition.release_cleaner();
        Ok(false)
    }

    /// Has the disk delete what the manifest has deleted.
    pub(super) async fn follow_start(&self, led: &LedManifest, start: Offset) {
        if led.partition.follow_manifest_start(led.epoch, start) {
            self.storage.make_log_starts_durable(std::slice::from_ref(&led.partition)).await;
        }
    }

    async fn retained_start(&self, claim: &Claim<'_>, log: &LocalLog) -> Result<Offset, TierError> {
        let (manifest, partition, now) = (&claim.manifest, &claim.led.partition, self.now());
        if !log.config.is_tiered() || manifest.start >= log.start {
            return Ok(manifest.start);
        }
        let later_bytes = partition.bytes_between(log, manifest.end..log.committed_end).await?;
        let start = || {
            manifest.retained_start(
                partition.config().total_retention(),
                later_bytes,
                self.cluster.env.clock().wall_ms(),
            )
        };
        let is_current =
            self.state().confirmed_at.is_some_and(|at| now.since(at) < METADATA_AGE_MAX);
        // This deletes the only copy, so a leader that is cut off must not do it by old options.
        if start() > manifest.start && !is_current {
            self.cluster.current_image().await?;
            self.state().confirmed_at = Some(now);
        }
        Ok(start())
    }
}
