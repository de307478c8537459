//! Makes a restore point every `backup.interval.ms` (decision 0062). One broker drives:
//!
//! 1. All brokers hold their high watermarks, and are released when all have answered. Clients carry causes from one
//!    partition to another, so offsets of different instants would not fit together.
//! 2. Each broker stores the records up to that instant which the store lacks (`pack`).
//! 3. The driver takes the current metadata, which shows whether the real leaders have answered.
//! 4. It stores the point unless one has that number, which fences another driver, and adds it to the catalog.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::store::{PutCondition, StoreError};
use ottla_base::limits::retry_warning::RetryWarning;
use ottla_base::metrics::exposition::Exposition;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{NodeId, TopicIdPartition};
use ottla_config::checks::lifetimes;
use ottla_metadata::image::MetadataImage;
use ottla_storage::log::parallel::try_at_once;
use ottla_storage::remote::bucket::{Bucket, RemoteError};
use ottla_storage::remote::catalog::Catalog;
use ottla_storage::remote::format::{ObjectId, PACKS, Stored, point_key};
use ottla_storage::remote::point::{
    PartitionPoint, PointId, REACH_MAX, RestorePoint, StoredMetadata,
};
use tracing::warn;

use crate::peers::cluster::ClusterView;
use crate::peers::peer_call::{BackupCall, PeerCall, PeerReply};
use crate::tiers::backup::audit::PackDamage;
use crate::tiers::backup::on_request::PointRequests;
use crate::tiers::tiering::{TierError, Tiering};

mod audit;
mod on_request;
mod pack;

/// A broker that does not answer in this time takes no part, so that no hold waits for it.
const ANNOUNCE_WAIT_MAX: Duration = Duration::from_secs(2);
/// No younger point is thinned out, whatever `backup.thin.after.ms` is.
const THINNED_AGE_MIN: Duration = Duration::from_secs(1);
/// The backup counts as behind after so many intervals, and at least this time.
const STALE_AFTER: (u32, Duration) = (6, Duration::from_secs(60));

pub struct Backup {
    cluster: Arc<ClusterView>,
    tiering: Arc<Tiering>,
    last_complete: Mutex<Option<PointId>>,
    damage: Mutex<PackDamage>,
    requests: PointRequests,
    /// This broker has asked for its last point.
    is_stopping: AtomicBool,
}

/// Why a point is made.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Occasion {
    Schedule,
    Request,
}

type Report = (TopicIdPartition, PartitionPoint);

/// The last metadata that this driver has stored.
type LastMetadata = Option<(MetadataImage, ObjectId)>;

impl Backup {
    pub(crate) fn new(tiering: &Arc<Tiering>) -> Arc<Backup> {
        Arc::new(Backup {
            cluster: tiering.cluster.clone(),
            tiering: tiering.clone(),
            last_complete: Mutex::default(),
            damage: Mutex::default(),
            requests: PointRequests::default(),
            is_stopping: AtomicBool::new(false),
        })
    }

    pub(crate) fn start(self: &Arc<Self>) {
        if self.cluster.settings().config.backup_enable {
            let this = self.clone();
            self.tiering.storage.track_task(self.cluster.env.spawn("backup", async move {
                tokio::join!(this.run(), this.audit_periodically());
            }));
        }
    }

    /// The age of the last complete point that this broker knows of, and whether the backup is behind. `None` if it is off.
    pub fn status(&self) -> Option<(Option<Duration>, bool)> {
        let (_, clock) = (
            self.tiering.storage.cuts.as_ref().filter(|_| self.cluster.epoch().0 >= 0)?,
            self.cluster.env.clock(),
        );
        let age = self.last_complete().map(|point| point.age(clock.wall_ms()));
        Some((
            age,
            age.unwrap_or(clock.now().0) > (self.interval() * STALE_AFTER.0).max(STALE_AFTER.1),
        ))
    }

    pub(crate) fn write_metrics(&self, out: &mut Exposition) {
        if let Some((age, _)) = self.status() {
            let help = "The age of the last complete restore point. While none is known: the time since the start.";
            out.gauge(
                "ottla_backup_age_seconds",
                help,
                age.unwrap_or(self.cluster.env.clock().now().0).as_secs_f64(),
            );
        }
    }

    pub async fn serve(&self, call: BackupCall) -> PeerReply {
        let Some(gate) = self.tiering.storage.cuts.clone() else { return PeerReply::Refused };
        let reply = match call {
            BackupCall::Announce(point) => {
                let mut last = self.last_complete();
                *last = point.max(*last);
                Some(PeerReply::Done)
            }
            BackupCall::Hold => gate.hold().map(|cut| {
                let (clock, hold_max) = (self.cluster.env.clock().clone(), self.hold_max());
                self.cluster.env.spawn("end-hold", async move {
                    clock.sleep(hold_max).await;
                    gate.release(cut);
                });
                PeerReply::Held { cut }
            }),
            BackupCall::Release { cut } => gate.release(cut).then_some(PeerReply::Done),
            BackupCall::ExcludedEnds => {
                Some(PeerReply::Packed(Box::pin(self.excluded_ends()).await))
            }
            BackupCall::Now => self.requests.wait_for_point().await.map(PeerReply::Point),
            BackupCall::Retention => {
                Some(PeerReply::RetentionMs(self.cluster.settings().config.backup_retention_ms))
            }
            BackupCall::Thinning => Some(PeerReply::Thinning(self.tiering.own_thinning())),
            BackupCall::FindLostSegments => {
                Box::pin(self.tiering.find_lost_segments()).await.ok().map(|()| PeerReply::Done)
            }
            // The check of the store has its own warning.
            BackupCall::Pack { .. } if self.tiering.bucket().is_err() => None,
            BackupCall::Pack { cut, catalog } => {
                let packed = Box::pin(self.pack(cut, catalog)).await;
                packed
                    .inspect_err(|error| self.tiering.warn("making a restore point", error))
                    .ok()
                    .map(PeerReply::Packed)
            }
        };
        reply.unwrap_or(PeerReply::Refused)
    }

    async fn run(&self) {
        let (clock, interval) = (self.cluster.env.clock(), self.interval());
        let (mut metadata, mut warning) = (None, RetryWarning::default());
        let first_backoff = (interval / 10).min(Duration::from_secs(1));
        let (mut next, mut backoff) = (clock.now(), first_backoff);
        loop {
            let requests = self.requests.take_by(clock, next).await;
            let begun = clock.now();
            let scheduled = next;
            let occasion = if begun < scheduled { Occasion::Request } else { Occasion::Schedule };
            next = begun.after(first_backoff);
            let Some(bucket) =
                self.tiering.writable_bucket().ok().filter(|_| self.tiering.is_driver())
            else {
                self.damage().has_own_packs = false;
                continue;
            };
            match self.make_point(bucket, &mut metadata, occasion).await {
                Ok(None) => {
                    next = if occasion == Occasion::Request { scheduled } else { next };
                    continue;
                }
                Ok(Some(point)) if point.stale.is_empty() => {
                    if !requests.is_empty() && Box::pin(self.has_all_objects(bucket, &point)).await
                    {
                        requests.into_iter().for_each(|request| _ = request.send(point.id));
                    }
                    warning.on_success();
                    (next, backoff) = (begun.after(interval), first_backoff);
                    continue;
                }
                Ok(Some(point)) => {
                    let (topic, index) = point.stale[0];
                    if let Some(time) = warning.on_failure(clock.now()) {
                        let topic =
                            self.cluster.image().topic_by_id(topic).map(|it| it.name.to_string());
                        warn!(
                            topic,
                            index,
                            partitions = point.stale.len(),
                            seconds = time.as_secs(),
                            "restore points are partial: partitions lack objects, or a leader that has backup.enable and keeps up"
                        );
                    }
                }
                Err(error) => self.tiering.warn("making a restore point", &error),
            }
            (next, backoff) = (begun.after(backoff), (backoff * 2).min(interval));
        }
    }

    /// `None` if the point is partial, and is not stored for that reason.
    async fn make_point(
        &self,
        bucket: &Bucket,
        metadata: &mut LastMetadata,
        occasion: Occasion,
    ) -> Result<Option<Arc<RestorePoint>>, TierError> {
        let begun = self.cluster.env.clock().now();
        let (catalog, previous) = self.read_previous(bucket).await?;
        let present = self.announce(previous.last_complete).await;
        let id = PointId { number: catalog.end, time_ms: self.cluster.env.clock().wall_ms() };
        let cuts = self.cut(present.clone()).await;

        let mut basis = catalog;
        if self.damage().take_repack() {
            // Without earlier points, the brokers pack all that their segments lack.
            basis.first = catalog.end;
            *metadata = None;
        }
        let packs =
            cuts.into_iter().map(|(node, cut)| (node, BackupCall::Pack { cut, catalog: basis }));
        let (mut reports, image) =
            tokio::join!(self.collect_reports(packs.collect()), self.cluster.current_image());
        let image = image?;
        self.damage().remove_spoiled(&mut reports);

        if image.backup_exclude_topics().is_some() {
            let calls = present.into_iter().map(|node| (node, BackupCall::ExcludedEnds)).collect();
            let mut ends = self.collect_reports(calls).await;
            ends.retain(|(id, _)| {
                image
                    .topic_by_id(id.0)
                    .is_some_and(|topic| image.is_excluded_from_backup(&topic.name))
            });
            reports.extend(ends);
        }

        let mut point = RestorePoint::new(id, &previous, (&image, previous.metadata), reports);
        point.lifetimes = Some(lifetimes::of(&self.cluster.settings().layers));
        if !point.stale.is_empty() && point.last_complete.is_some() {
            // While a cluster stops, its brokers ask for points after others have left. A restore
            // would refuse such a point, although the one before it is complete. If a partition
            // stays away, the next scheduled point records that.
            let may_be_last =
                occasion == Occasion::Request || self.is_stopping.load(Ordering::Relaxed);
            if may_be_last && previous.stale.is_empty() {
                return Ok(None);
            }

            // Such a point lets nothing expire, and would use up the reserve.
            self.tiering.check_room()?;
        }
        point.metadata =
            self.store_metadata(bucket, (&image, id.number), &previous, metadata).await?;

        if self.cluster.env.clock().now().since(begun) >= THINNED_AGE_MIN {
            check_number_unused(bucket, id.number).await?;
        }
        let point = Arc::new(point);
        store_point(bucket, &point).await?;
        self.announce(point.last_complete).await;
        Ok(Some(point))
    }

    async fn collect_reports(&self, calls: Vec<(NodeId, BackupCall)>) -> Vec<Report> {
        let mut reports = Vec::new();
        for reply in self.call_all(calls, 2 * self.pack_time_max()).await.into_values() {
            if let PeerReply::Packed(partitions) = reply {
                reports.extend(partitions);
            }
        }
        reports
    }

    /// Returns the brokers that have answered.
    async fn announce(&self, last_complete: Option<PointId>) -> Vec<NodeId> {
        let calls = self
            .tiering
            .brokers_with_store()
            .into_iter()
            .map(|node| (node, BackupCall::Announce(last_complete)))
            .collect();
        self.call_all(calls, ANNOUNCE_WAIT_MAX).await.into_keys().collect()
    }

    /// Returns the brokers that were held at one instant, each with its number of that cut.
    async fn cut(&self, brokers: Vec<NodeId>) -> BTreeMap<NodeId, u64> {
        let (holds, mut cuts) =
            (brokers.into_iter().map(|node| (node, BackupCall::Hold)).collect(), BTreeMap::new());
        for (node, reply) in self.call_all(holds, self.hold_max() * 2 / 3).await {
            if let PeerReply::Held { cut } = reply {
                cuts.insert(node, cut);
            }
        }
        let releases =
            cuts.iter().map(|(&node, &cut)| (node, BackupCall::Release { cut })).collect();
        let released = self.call_all(releases, ANNOUNCE_WAIT_MAX).await;
        cuts.retain(|node, _| released.contains_key(node));
        cuts
    }

    /// Without those that fail or refuse.
    async fn call_all(
        &self,
        calls: Vec<(NodeId, BackupCall)>,
        limit: Duration,
    ) -> BTreeMap<NodeId, PeerReply> {
        let call = |&(node, call): &(NodeId, BackupCall)| async move {
            let reply = match self.cluster.address_of(node) {
                _ if node == self.cluster.node => {
                    self.cluster.env.clock().timeout(limit, self.serve(call)).await.ok()
                }
                Some(peer) => self
                    .cluster
                    .call_peer(&peer, "backup", PeerCall::Backup(call), limit)
                    .await
                    .ok(),
                None => None,
            };
            Ok::<_, Infallible>(
                reply.filter(|it| !matches!(it, PeerReply::Refused)).map(|it| (node, it)),
            )
        };
        let Ok(replies) = try_at_once(usize::MAX, &calls, call).await;
        replies.into_iter().flatten().cold_collect()
    }

    async fn store_metadata(
        &self,
        bucket: &Bucket,
        (image, number): (&MetadataImage, u64),
        previous: &RestorePoint,
        last: &mut LastMetadata,
    ) -> Result<ObjectId, RemoteError> {
        let image = MetadataImage { next_producer_id: 0, ..image.clone() };
        let usable = last.clone().filter(|(_, object)| {
            *object == previous.metadata && number < object.serial + self.reach()
        });
        let stored = image.clone();
        let encode = move || {
            usable
                .is_none_or(|it| !it.0.has_same_contents(&stored))
                .then(|| StoredMetadata::of(&stored).to_object())
        };
        let Some(bytes) = self.cluster.env.offload(encode).await else {
            return Ok(previous.metadata);
        };
        let object = ObjectId { serial: number, random: self.cluster.env.random_u64(), part: 0 };
        bucket.put(&object.key(PACKS), vec![bytes], PutCondition::Always).await?;
        *last = Some((image, object));
        Ok(object)
    }

    fn reach(&self) -> u64 {
        let config = &self.cluster.settings().config;
        ((config.backup_retention_ms / config.backup_interval_ms) as u64).clamp(4, REACH_MAX)
    }

    fn interval(&self) -> Duration {
        Duration::from_millis(self.cluster.settings().config.backup_interval_ms as u64)
    }

    fn hold_max(&self) -> Duration {
        Duration::from_millis(self.cluster.settings().config.backup_hold_max_ms as u64)
    }

    fn pack_time_max(&self) -> Duration {
        2 * self.interval() + Duration::from_secs(5)
    }

    fn last_complete(&self) -> MutexGuard<'_, Option<PointId>> {
        self.last_complete.lock().expect("nothing panics while it holds the point")
    }
}

/// An empty one if there is none.
async fn last_point(bucket: &Bucket, catalog: Catalog) -> Result<RestorePoint, RemoteError> {
    match catalog.last() {
        Some(number) => bucket.point(number).await,
        None => Ok(RestorePoint::default()),
    }
}

/// Another driver may have taken over meanwhile. Its point of this number refuses ours only until it is thinned out.
async fn check_number_unused(bucket: &Bucket, number: u64) -> Result<(), RemoteError> {
    let (catalog, _) = bucket.own_catalog().await?;
    if catalog.end > number {
        return Err(bucket.error(&point_key(number), StoreError::PreconditionFailed));
    }
    Ok(())
}

async fn store_point(bucket: &Bucket, point: &Arc<RestorePoint>) -> Result<(), RemoteError> {
    let stored = bucket.swap(&point_key(point.id.number), point, None).await;
    let mut end = point.id.number + 1;
    match &stored {
        Ok(_) => {}
        // A driver that has died has stored the point and not the catalog, or an older catalog was put back.
        Err(error) if error.is(&StoreError::PreconditionFailed) => {
            end = end.max(bucket.checked_catalog().await?.end)
        }
        Err(error) => return Err(error.clone()),
    }

    bucket.raise_catalog(Catalog { first: 0, end }).await?;
    stored.map(drop)
}
