//! The manifest of one partition in one leader epoch: its claim, and each later change.
//!
//! A swap that fails may still land. So it ends the claim, and the next claim fences it.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;
use tracing::error;

use crate::config::topic::TopicConfig;
use crate::env::Env;
use crate::env::clock::Clock;
use crate::env::store::{ObjectVersion, StoreError};
use crate::partition::Partition;
use crate::partition::fetch::FetchError;
use crate::partition::gauges::Gauges;
use crate::partition::replica::LeadershipError;
use crate::partition::tier::Tier;
use crate::partition::upload::LocalLog;
use crate::remote::bucket::{Bucket, RemoteError};
use crate::remote::format::{folder_of, manifest_key};
use crate::remote::identity::{IDENTITY_KEY, StoreIdentity};
use crate::remote::manifest::Manifest;
use crate::tiers::tiering::{TierError, Tiering};
use crate::types::{Instant, LeaderEpoch, Offset, TopicIdPartition};

const LOG_TARGET: &str = "ottla::broker::tiering::leader";

/// A client does not wait for a claim that has taken longer.
const CLAIM_WAIT_MAX: Duration = Duration::from_secs(2);
const RETRY_BACKOFF: Duration = Duration::from_millis(500);
/// Retention relies on metadata that was current this long ago.
const METADATA_AGE_MAX: Duration = Duration::from_secs(1);

pub(crate) struct LedManifest<E: Env> {
    pub partition: Arc<Partition<E>>,
    pub epoch: LeaderEpoch,
    /// Held during a change. `None` until the manifest is claimed.
    version: tokio::sync::Mutex<Option<ObjectVersion>>,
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
    pub(super) may_have_orphans: bool,
    /// The store lacks the manifest or a live object.
    pub(super) is_damaged: bool,
    pub(super) failure: Option<(TierError, Instant)>,
    seen: Option<Seen>,
    due_at: Option<Instant>,
    is_working: bool,
    awaited_since: Option<Instant>,
    is_claiming: bool,
}

/// The right to change a manifest.
pub(super) struct Claim<'a, E: Env> {
    pub led: &'a LedManifest<E>,
    pub bucket: &'a Bucket<E>,
    pub manifest: Arc<Manifest>,
    pub version: tokio::sync::MutexGuard<'a, Option<ObjectVersion>>,
    progress: &'a Notify,
}

impl<E: Env> LedManifest<E> {
    pub(super) fn new(partition: Arc<Partition<E>>, epoch: LeaderEpoch) -> LedManifest<E> {
        LedManifest { partition, epoch, version: Default::default(), status: Mutex::default() }
    }

    pub fn id(&self) -> TopicIdPartition {
        (self.partition.topic_id, self.partition.index)
    }

    pub fn status(&self) -> MutexGuard<'_, ManifestStatus> {
        self.status.lock().expect("nothing panics while it holds the status")
    }

    /// If this returns true, `Tiering::work` must follow.
    pub(super) fn begin_work(&self, seen: Seen, now: Instant) -> bool {
        let mut status = self.status();
        let is_same = status
            .seen
            .as_ref()
            .is_some_and(|it| (it.0, it.2) == (seen.0, seen.2) && Arc::ptr_eq(&it.1, &seen.1));
        if status.is_working
            || status.backs_off(now)
            || (is_same && status.due_at.is_none_or(|at| now < at))
        {
            return false;
        }
        (status.seen, status.is_working) = (Some(seen), true);
        true
    }
}

impl ManifestStatus {
    fn backs_off(&self, now: Instant) -> bool {
        self.failure.as_ref().is_some_and(|(_, at)| now.since(*at) < RETRY_BACKOFF)
    }
}

impl<E: Env> Claim<'_, E> {
    pub async fn commit(&mut self, next: Manifest) -> Result<(), TierError> {
        assert_eq!(
            (next.revision, next.leader_epoch),
            (self.manifest.revision + 1, self.led.epoch),
            "a swap follows the last one"
        );
        let (next, version) = (Arc::new(next), self.version.take());
        *self.version = Some(self.bucket.swap(&manifest_key(self.led.id()), &next, version).await?);
        self.led.partition.on_manifest(Tier::of(&next));
        self.led.status().manifest = Some(next.clone());
        self.led.partition.wake_readers();
        self.progress.notify_waiters();
        self.manifest = next;
        Ok(())
    }

    /// Has the manifest follow the start and the options of the log, and delete the records below `deleted_end`.
    pub async fn follow(&mut self, log: &LocalLog, deleted_end: Offset) -> Result<(), TierError> {
        let start = start_of(&self.manifest, log).max(deleted_end.min(log.start));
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

impl<E: Env> Tiering<E> {
    pub(super) async fn claim<'a>(
        &'a self,
        led: &'a LedManifest<E>,
    ) -> Result<Claim<'a, E>, TierError> {
        let (bucket, mut version) = (self.bucket()?, led.version.lock().await);
        let (known, progress) = (led.status().manifest.clone(), &self.progress);
        if let Some(manifest) = known.filter(|_| version.is_some()) {
            return Ok(Claim { led, bucket, manifest, version, progress });
        }
        led.partition.led_epoch(led.epoch)?;
        let (manifest, found) = self
            .read_manifest(bucket, led)
            .await
            .inspect_err(|error| led.status().is_damaged |= error.is_damage())?;
        if manifest.leader_epoch > led.epoch {
            return Err(FetchError::from(LeadershipError::NotLeader(led.epoch)).into());
        }
        let (log, mut next) = (led.partition.local_log(led.epoch).await?, manifest.next());
        if let Some(from) = next.claim(led.epoch, (log.start, log.end), &log.epochs) {
            error!(
                target: LOG_TARGET,
                partition = %led.partition,
                %from,
                to = %manifest.end,
                "removing records from the object store that the leader lacks"
            );
        }
        next.raise_start(start_of(&next, &log));
        next.is_tiered = log.config.is_tiered();
        led.status().may_have_orphans |= found.is_some();
        *version = found;
        let mut claim = Claim { led, bucket, manifest: Arc::new(manifest), version, progress };
        claim.commit(next).await.map(|()| claim)
    }

    /// A new manifest in place of a lost one would make consumers skip its records.
    async fn read_manifest(
        &self,
        bucket: &Bucket<E>,
        led: &LedManifest<E>,
    ) -> Result<(Manifest, Option<ObjectVersion>), RemoteError> {
        if let Some((manifest, version)) = bucket.find(&manifest_key(led.id())).await? {
            return Ok((manifest, Some(version)));
        }
        bucket.load::<StoreIdentity>(IDENTITY_KEY).await?;
        let has_objects = !bucket.list(&folder_of(led.id()), None).await?.names.is_empty();
        match has_objects || led.status().manifest.is_some() {
            true => Err(bucket.error(&manifest_key(led.id()), StoreError::NotFound)),
            false => Ok((Manifest::empty(led.epoch), None)),
        }
    }

    /// `None` while it is being claimed. The readers of the partition are woken afterwards.
    pub(in crate::tiers) fn try_manifest(
        self: &Arc<Self>,
        led: &Arc<LedManifest<E>>,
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
    pub(in crate::tiers) fn request_upload(&self, led: &LedManifest<E>, end: Offset) {
        let mut status = led.status();
        (status.wanted_end, status.seen) = (end, None);
        self.work_due.notify_one();
    }

    /// One turn of a partition: at most one upload, so that all take turns.
    pub(super) async fn work(&self, led: &LedManifest<E>) {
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

    fn on_outcome(&self, led: &LedManifest<E>, error: Option<TierError>) {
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
    async fn try_work(&self, led: &LedManifest<E>) -> Result<bool, TierError> {
        let (partition, epoch) = (&led.partition, led.epoch);
        self.measure_lag(led).await?;
        let mut claim = self.claim(led).await?;
        if partition.follow_manifest_start(epoch, claim.manifest.start) {
            self.storage.make_log_starts_durable(std::slice::from_ref(partition)).await;
        }
        let log = partition.local_log(epoch).await?;
        let retained_start = self.retained_start(&claim, &log).await?;
        claim.follow(&log, retained_start).await?;
        let mut has_more = false;
        if self.has_backup() || log.config.remote_storage_enable {
            has_more = self.upload(&mut claim, &log).await?;
        } else {
            if !claim.manifest.segments.is_empty() {
                let mut next = claim.manifest.next();
                next.restart_at(log.start);
                claim.commit(next).await?;
            }
            partition.release_cleaner();
        }
        self.collect_garbage(claim).await.map(|()| has_more)
    }

    async fn retained_start(
        &self,
        claim: &Claim<'_, E>,
        log: &LocalLog,
    ) -> Result<Offset, TierError> {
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
