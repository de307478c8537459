//! Takes over the manifest of a partition, as `remote/reconcile` decides.
//!
//! A manifest that has gone back is brought forward from what is at hand: this leader's own copy, or the later objects.
//! If that fails, the partition uploads and deletes nothing, and serves what the manifest has.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::cause;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::store::ObjectVersion;
use ottla_base::types::{Instant, Offset, TopicIdPartition};
use ottla_storage::partition::fetch::FetchError;
use ottla_storage::partition::tier::Tier;
use ottla_storage::partition::upload::LocalLog;
use ottla_storage::remote::bucket::{Bucket, Inspected};
use ottla_storage::remote::format::manifest_key;
use ottla_storage::remote::identity::{IDENTITY_KEY, StoreIdentity};
use ottla_storage::remote::manifest::Manifest;
use ottla_storage::remote::reconcile::{LeaderLog, Reconciled, reconcile};
use tracing::{error, warn};

use crate::tiers::tiering::leader::{Claim, LedManifest};
use crate::tiers::tiering::schedule::gap_expiry_ms;
use crate::tiers::tiering::{TierError, Tiering};

const MARKS_AGE_MAX: Duration = Duration::from_secs(1);

/// The marks have all partitions, so the claims of one moment share one reading.
#[derive(Default)]
pub(super) struct CachedMarks {
    revisions: BTreeMap<TopicIdPartition, u64>,
    fresh_until: Instant,
}

/// What was there when a gap could not be closed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct GapAttempt {
    revision: u64,
    objects: usize,
    sweep: u64,
    is_expired: bool,
}

struct FoundManifest {
    manifest: Arc<Manifest>,
    /// Of the object that the claim replaces.
    version: Option<ObjectVersion>,
}

impl Tiering {
    pub(super) async fn claim<'a>(&'a self, led: &'a LedManifest) -> Result<Claim<'a>, TierError> {
        let bucket = self.bucket()?;
        let version = led.version.lock().await;
        let manifest = led.status().manifest.clone().unwrap_or_default();
        let mut claim = Claim { led, bucket, manifest, version, progress: &self.progress };
        if claim.version.is_some() {
            return Ok(claim);
        }

        let taken = Box::pin(self.take_over(&mut claim)).await;
        if taken.as_ref().err().is_none_or(TierError::is_disagreement) {
            led.status().disagreement = taken.clone().err();
        }
        taken.map(|()| claim)
    }

    async fn take_over(&self, claim: &mut Claim<'_>) -> Result<(), TierError> {
        let led = claim.led;
        led.partition.led_epoch(led.epoch)?;
        let FoundManifest { mut manifest, version } = self.read_manifest(claim.bucket, led).await?;
        if manifest.leader_epoch > led.epoch {
            self.confirm_leader(led).await?;
            led.partition.await_store();
            return Err(TierError::LaterEpoch {
                manifest: claim.url(),
                epoch: manifest.leader_epoch,
            });
        }

        let mut log = led.partition.local_log(led.epoch).await?;
        let may_be_gap = log.config.is_tiered() && !manifest.is_tiered && manifest.end < log.start;
        let is_long_tiered = self.state().long_tiered.contains(&led.partition.topic_id);
        if may_be_gap && (is_long_tiered || self.is_outdated(claim, &manifest).await?) {
            // It is from before the topic was tiered, or stands for a folder that is missing.
            Arc::make_mut(&mut manifest).is_tiered = true;
        }
        if let Reconciled::Gap(_) = compare(led, &manifest, &log, None) {
            manifest = self.close_gap(claim, manifest, &log).await?;
        }
        let diverges_at = self.compare_records(claim, &manifest, &log).await?;
        if let Reconciled::LogBehind(end) = compare(led, &manifest, &log, diverges_at) {
            self.skip_offsets(claim, &manifest, &log, end).await?;
            log = led.partition.local_log(led.epoch).await?;
        }

        let (next, cut_at) = match compare(led, &manifest, &log, diverges_at) {
            Reconciled::Claim { next, cut_at } => (next, cut_at),
            Reconciled::LogBehind(_) => return Err(FetchError::Damaged.into()),
            Reconciled::Gap(offsets) => {
                serve_unclaimed(led, manifest, &log);
                return Err(TierError::Gap { manifest: claim.url(), offsets });
            }
        };

        let end = manifest.end;
        led.status().may_have_orphans |= version.is_some();
        let swapped = async {
            self.writable_bucket()?;
            claim.manifest = manifest;
            *claim.version = version;
            claim.commit(next.clone()).await
        };
        swapped.await.inspect_err(|_| serve_unclaimed(led, Arc::new(next), &log))?;

        if let Some(from) = cut_at {
            led.status().cut_off = log.config.is_tiered().then_some(from..end);
            error!(name: cause::LOST_RELAXED_RECORDS, partition = %led.partition, %from, to = %end,
                "removing records from the object store that the leader lacks");
        }
        let mut state = self.state();
        state.known_topics.insert(led.partition.topic_id);
        state.is_mark_due = true;
        Ok(())
    }

    /// Before the disk gives up its records for those of the store, and in a cluster that has run on old disks.
    async fn compare_records(
        &self,
        claim: &Claim<'_>,
        manifest: &Manifest,
        log: &LocalLog,
    ) -> Result<Option<Offset>, TierError> {
        let is_behind = matches!(compare(claim.led, manifest, log, None), Reconciled::LogBehind(_));
        let is_first_claim = claim.led.status().manifest.is_none();
        let distrusts_epochs =
            is_first_claim && self.cluster.image().object_store_compare_records();
        if !is_behind && !distrusts_epochs {
            return Ok(None);
        }

        match self.find_divergence(claim, manifest, log).await {
            // The audit uploads that segment again from the disk.
            Err(TierError::Remote(error)) if error.is_damage() && !is_behind => Ok(None),
            found => found,
        }
    }

    /// A new manifest in place of a lost one would make consumers skip its records.
    async fn read_manifest(
        &self,
        bucket: &Bucket,
        led: &LedManifest,
    ) -> Result<FoundManifest, TierError> {
        let key = manifest_key(led.id());
        let Inspected { value, version } = bucket.inspect::<Manifest>(&key).await?;
        if version.is_none() {
            bucket.load::<StoreIdentity>(IDENTITY_KEY).await?;
        }

        let confirmed = led.status().manifest.clone();
        let manifest = match (value, confirmed) {
            (Ok(stored), None) => Arc::new(stored),
            (Ok(stored), Some(own)) if stored.revision >= own.revision => Arc::new(stored),
            (Ok(stored), Some(own)) if stored.was_given_up_for(&own) => {
                return Err(TierError::EarlierManifest(format!("{}/{key}", bucket.url())));
            }
            (stored, Some(own)) => {
                self.confirm_leader(led).await?;
                let error = stored.map_or_else(
                    |error| error.to_string(),
                    |_| format!("{key}: the object has gone back"),
                );
                warn!(partition = %led.partition, error, "the leader writes its manifest again");
                own
            }
            (Err(error), None) => {
                if version.is_some() || !bucket.list_objects(led.id()).await?.is_empty() {
                    return Err(TierError::NeedsRepair(error));
                }
                Arc::new(Manifest::empty(led.epoch))
            }
        };
        Ok(FoundManifest { manifest, version })
    }

    /// Adds the segments of later revisions. Without such, the total retention may explain the gap: it needs no store.
    async fn close_gap(
        &self,
        claim: &Claim<'_>,
        mut manifest: Arc<Manifest>,
        log: &LocalLog,
    ) -> Result<Arc<Manifest>, TierError> {
        let led = claim.led;
        let listed = claim.bucket.list_objects(led.id()).await?;
        let now_ms = self.cluster.env.clock().wall_ms();
        let seen_ms = *led.status().gap_seen_ms.get_or_insert(now_ms);
        // The claim is repeated often, and the objects may be large.
        let attempt = GapAttempt {
            revision: manifest.revision,
            objects: listed.len(),
            sweep: self.state().sweep.number,
            is_expired: gap_expiry_ms(log, seen_ms) <= now_ms,
        };
        if led.status().failed_gap == Some(attempt) {
            return Ok(manifest);
        }

        let later = claim.bucket.find_segments(led.id(), &listed, manifest.revision).await?;
        self.confirm_leader(led).await?;
        let retention = led.partition.config().total_retention();
        let local_bytes = log.segments.iter().map(|segment| segment.bytes).sum();
        let has_expired = |manifest: &Manifest| {
            retention != (None, None)
                && manifest.retained_start(retention, local_bytes, now_ms) == manifest.end
        };

        let rebuilt = manifest.rebuilt(later);
        if rebuilt.end > manifest.end
            && rebuilt.leader_epoch <= led.epoch
            && (rebuilt.start == manifest.start || has_expired(&manifest))
        {
            warn!(partition = %led.partition, from = %manifest.end, to = %rebuilt.end,
                "the manifest lacks segments that the object store has, and gets them back");
            manifest = Arc::new(rebuilt);
        }

        if manifest.end >= log.start {
            return Ok(manifest);
        }
        if !self.is_outdated(claim, &manifest).await?
            && has_expired(&manifest)
            && attempt.is_expired
        {
            warn!(partition = %led.partition, from = %manifest.end, to = %log.start,
                "neither the disk nor the object store has these records; they count as expired");
            led.on_deleted(log.start);
        } else {
            led.status().failed_gap = Some(attempt);
        }
        Ok(manifest)
    }

    /// Fails if the cluster has deposed this leader, or deleted its topic.
    async fn confirm_leader(&self, led: &LedManifest) -> Result<(), TierError> {
        self.cluster.current_image().await?;
        led.partition.led_epoch(led.epoch)?;
        Ok(())
    }

    async fn skip_offsets(
        &self,
        claim: &Claim<'_>,
        manifest: &Manifest,
        log: &LocalLog,
        to: Offset,
    ) -> Result<(), TierError> {
        let led = claim.led;
        let from = log.end;
        let later = manifest.segments_from(log.start);
        let on_disk = &later[..later.partition_point(|segment| segment.start < from)];
        if let Some((_, error)) = claim.bucket.missing_objects(led.id(), on_disk).await?.pop_first()
        {
            // The disk has the last copy.
            return Err(error.into());
        }
        warn!(partition = %led.partition, %from, %to,
            "the log is behind the object store, and goes on at its end");

        // In a task of its own, because a request that claims may be dropped at any time.
        let storage = self.storage.clone();
        let partition = led.partition.clone();
        let epoch = led.epoch;
        let (done, ended) = tokio::sync::oneshot::channel();
        self.cluster.env.spawn("skip-offsets", async move {
            storage.skip_offsets(&partition, epoch, from..to).await;
            let _ = done.send(());
        });
        let _ = ended.await;
        Ok(())
    }

    /// Whether the mark of a broker, or the name of an object, shows that there was a later manifest.
    async fn is_outdated(&self, claim: &Claim<'_>, manifest: &Manifest) -> Result<bool, TierError> {
        let id = claim.led.id();
        let is_new = manifest.revision == Manifest::empty(claim.led.epoch).revision;
        let revision = if is_new { 0 } else { manifest.revision };

        let last_serial =
            claim.bucket.list_objects(id).await?.last().map_or(0, |object| object.serial);
        if last_serial > revision + 1 {
            return Ok(true);
        }

        let mut marks = self.marks.lock().await;
        if marks.fresh_until <= self.now() {
            marks.revisions = claim.bucket.marked_revisions().await?;
            marks.fresh_until = self.now().after(MARKS_AGE_MAX);
        }
        Ok(marks.revisions.get(&id) > Some(&revision))
    }
}

fn compare(
    led: &LedManifest,
    manifest: &Manifest,
    log: &LocalLog,
    diverges_at: Option<Offset>,
) -> Reconciled {
    let own = LeaderLog {
        epoch: led.epoch,
        offsets: log.start..log.end,
        epochs: &log.epochs,
        is_tiered: log.config.is_tiered(),
        deleted_end: led.status().deleted_end.max(log.known_start.unwrap_or_default()),
        diverges_at,
    };
    reconcile(manifest, &own)
}

fn serve_unclaimed(led: &LedManifest, manifest: Arc<Manifest>, log: &LocalLog) {
    if log.config.is_tiered() && led.status().manifest.is_none() {
        led.partition.on_manifest(Tier::unclaimed(&manifest, led.epoch, log.start));
        led.status().unclaimed = Some(manifest);
    }
}
