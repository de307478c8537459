//! Keeps the manifests of the partitions that this broker leads, for tiers and for the backup.
//!
//! One task looks for work, and a few workers do it: `claim` takes a manifest over, `leader` changes it, `schedule` decides
//! what `upload` sends, `merge` joins small segments, `paging` keeps the manifest short, `garbage` deletes, and `audit` finds and
//! repairs damage. `read` and `lookup` serve clients. `attach`, `sweep`, `thinning` and `maintenance` look after the store as a whole, and `status` tells the operator.
//!
//! **Invariant.** Nothing waits for the store but a request for what only the store has.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::limits::bound::Bound;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{Instant, LeaderEpoch, NodeId, Offset, TopicId, TopicIdPartition};
use ottla_client::CallError;
use ottla_config::tables::topic::TopicConfig;
use ottla_controller::features::{BACKUP, OBJECT_STORE};
use ottla_metadata::image::BrokerRegistration;
use ottla_storage::partition::Partition;
use ottla_storage::partition::fetch::FetchError;
use ottla_storage::remote::bucket::{Bucket, RemoteError};
use ottla_storage::remote::buffers::BlockBuffers;
use ottla_storage::remote::deletion::Quarantine;
use ottla_storage::remote::listing::ListingDebt;
use ottla_storage::replicas::Storage;
use ottla_storage::replicas::throttle::ReplicationThrottle;
use tokio::sync::{Notify, Semaphore};
use tracing::{debug, warn};

use crate::peers::cluster::ClusterView;
use crate::tiers::tiering::cache::DownloadCache;
use crate::tiers::tiering::claim::CachedMarks;
use crate::tiers::tiering::leader::LedManifest;
use crate::tiers::tiering::sweep::Sweep;

mod attach;
mod audit;
mod cache;
mod claim;
mod divergence;
mod excerpt;
mod garbage;
pub(super) mod leader;
mod lookup;
mod maintenance;
mod merge;
mod metrics;
mod paging;
pub(crate) mod read;
pub(super) mod schedule;
mod status;
mod sweep;
mod thinning;
mod upload;
pub mod usage;

const TICK_MAX: Duration = Duration::from_secs(1);
const TICK_MIN: Duration = Duration::from_millis(20);
/// Each fills one object at a time.
const WORKERS: usize = 8;

pub(crate) struct Tiering {
    pub(super) cluster: Arc<ClusterView>,
    pub(super) storage: Arc<Storage>,
    cluster_id: String,
    bucket: Option<Bucket>,
    state: Mutex<TieringState>,
    cache: Mutex<DownloadCache>,
    marks: tokio::sync::Mutex<CachedMarks>,
    buffers: BlockBuffers,
    work_due: Notify,
    /// A manifest was stored, or a download has ended.
    progress: Notify,
    uploads: Arc<Semaphore>,
    lookups: Semaphore,
    copy_throttle: ReplicationThrottle,
    fetch_throttle: ReplicationThrottle,
}

struct TieringState {
    /// The id of the store, once it is known to be this cluster's.
    attached: Result<String, TierError>,
    /// Whether the store has shown that it honours conditions. Until then it is only read and freed.
    writable: Result<(), TierError>,
    /// Why no records are uploaded: the store takes deletions, and no writes.
    full: Option<RemoteError>,
    /// Why no restore point expires.
    catalog_damage: Option<TierError>,
    /// Why earlier points stay: the one that would be the oldest is damaged, and no complete ones are made.
    kept_point_damage: Option<RemoteError>,
    /// Those that the metadata has had, until their objects are deleted.
    known_topics: BTreeSet<TopicId>,
    unknown_topics: Quarantine<TopicId>,
    /// Of deleted topics: the last restore point that may have each.
    tombstones: BTreeMap<TopicId, u64>,
    /// Folders of topics that the store still lists without objects, each with the number of the
    /// sweep that looks into it next.
    empty_folders: BTreeMap<TopicId, u64>,
    /// These have been tiered, with this store, since before this process began.
    long_tiered: BTreeSet<TopicId>,
    /// The store may have objects of later metadata than this broker's mark shows.
    is_mark_due: bool,
    led: BTreeMap<TopicIdPartition, Arc<LedManifest>>,
    sweep: Arc<Sweep>,
    /// This broker has thinned out the restore points below.
    thinned_end: u64,
    /// Expiry and thinning list the points and their packs when some are thinned out.
    points_listing: ListingDebt,
    /// When a call began that has shown the metadata to be current.
    confirmed_at: Option<Instant>,
    warned_at: BTreeMap<&'static str, Instant>,
}

#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum TierError {
    #[error("this broker has no object.store.url")]
    NoStore,
    #[error("the object store has not answered yet")]
    Slow,
    #[error(transparent)]
    Remote(#[from] RemoteError),
    #[error(transparent)]
    Local(#[from] FetchError),
    #[error("the log was compacted meanwhile")]
    Compacted,
    #[error("the cluster does not confirm it: {0}")]
    Controller(String),
    #[error(
        "{0}; uploads wait until the store has room: enlarge it, lower a retention, or run `ottla backup delete`"
    )]
    Full(RemoteError),
    #[error("{0}; put it back, or run `ottla backup repair`")]
    NeedsRepair(RemoteError),
    #[error(
        "{manifest} ends at offset {}, and the disk begins at {}; nothing is deleted. Put the later objects back, or give up all earlier records with `ottla topic trim --before {}`",
        offsets.start, offsets.end, offsets.end
    )]
    Gap { manifest: String, offsets: Range<Offset> },
    #[error(
        "{manifest} has leader epoch {}, which the partition has not reached; nothing is deleted. Stop any clone of this cluster, and restart the leader until its epoch is higher",
        epoch.0
    )]
    LaterEpoch { manifest: String, epoch: LeaderEpoch },
    #[error(
        "{0} was put back after the leader had begun a new one; nothing is deleted. Restart the leader"
    )]
    EarlierManifest(String),
}

impl TierError {
    /// The store does not fit the cluster, and retries alone will not change that.
    fn is_disagreement(&self) -> bool {
        matches!(
            self,
            TierError::NeedsRepair(_)
                | TierError::EarlierManifest(_)
                | TierError::Gap { .. }
                | TierError::LaterEpoch { .. }
        )
    }
}

impl From<CallError> for TierError {
    fn from(error: CallError) -> TierError {
        TierError::Controller(error.to_string())
    }
}

impl Tiering {
    pub(crate) fn new(
        cluster: &Arc<ClusterView>,
        storage: &Arc<Storage>,
        cluster_id: &str,
    ) -> Arc<Tiering> {
        let config = &cluster.settings().config;
        let (led, sweep, confirmed_at, warned_at) = Default::default();
        Arc::new(Tiering {
            cluster: cluster.clone(),
            storage: storage.clone(),
            cluster_id: cluster_id.to_owned(),
            // An error has stopped the start already.
            bucket: Bucket::of_node(&cluster.env, config).ok().flatten(),
            state: Mutex::new(TieringState {
                attached: Err(TierError::Slow),
                writable: Err(TierError::Slow),
                full: None,
                catalog_damage: None,
                kept_point_damage: None,
                known_topics: BTreeSet::new(),
                unknown_topics: Quarantine::default(),
                tombstones: BTreeMap::new(),
                empty_folders: BTreeMap::new(),
                long_tiered: BTreeSet::new(),
                is_mark_due: true,
                thinned_end: 0,
                points_listing: ListingDebt::default(),
                led,
                sweep,
                confirmed_at,
                warned_at,
            }),
            cache: Mutex::new(DownloadCache::new(config.object_store_cache_bytes as u64)),
            marks: Default::default(),
            buffers: BlockBuffers::default(),
            work_due: Notify::new(),
            progress: Notify::new(),
            uploads: Arc::new(Semaphore::new(cluster.env.bound(Bound::UploadedObjects))),
            lookups: Semaphore::new(cluster.env.bound(Bound::StoreLookups)),
            copy_throttle: ReplicationThrottle::default(),
            fetch_throttle: ReplicationThrottle::default(),
        })
    }

    pub(crate) fn start(self: &Arc<Self>) {
        if self.bucket.is_some() {
            let image = self.cluster.image();
            let tiered =
                image.topics.values().filter(|topic| image.has_remote_storage(&topic.name));
            self.state().long_tiered = tiered.map(|topic| topic.id).cold_collect();

            self.storage.track_task(self.cluster.env.spawn("tiering", self.clone().run()));
            let this = self.clone();
            self.storage.track_task(self.cluster.env.spawn("sweep-store", async move {
                tokio::join!(this.sweep_periodically(), this.scrub_periodically(), this.maintain());
            }));
        }
    }

    async fn run(self: Arc<Self>) {
        let (clock, workers) = (self.cluster.env.clock(), Arc::new(Semaphore::new(WORKERS)));
        loop {
            let begun = clock.now();
            self.cache().remove_idle(self.cluster.env.duration(Bound::IdleDownload), begun);
            self.buffers.shrink();
            let due = if self.attach().await { self.find_work() } else { Vec::new() };
            // With very many partitions the search must not take much of a core.
            let pause = (clock.now().since(begun) * 50).clamp(TICK_MIN, TICK_MAX);
            for led in due {
                let (permit, this) = (workers.clone().acquire_owned().await, self.clone());
                self.cluster.env.spawn("tier-partition", async move {
                    this.work(&led).await;
                    drop(permit);
                });
            }
            clock.sleep(pause).await;
            let _ = clock.timeout(self.interval().min(TICK_MAX), self.work_due.notified()).await;
        }
    }

    /// Unpacks no idle partition.
    fn find_work(&self) -> Vec<Arc<LedManifest>> {
        let (sweep, has_backup, now) = (self.state().sweep.clone(), self.has_backup(), self.now());
        let (all, mut due) = (self.led_partitions(), Vec::new());
        let ids: BTreeSet<_> = all.iter().map(|(it, _)| (it.topic_id, it.index)).cold_collect();
        self.state().led.retain(|id, led| {
            ids.contains(id)
                || led.partition.disk().is_blocked()
                || led.partition.led_epoch(led.epoch).is_ok()
        });
        for (partition, epoch) in all {
            let config = partition.peek_config();
            // An empty log may be that of a new disk.
            let may_be_behind = config.is_tiered() && epoch > LeaderEpoch(0);
            let uses_store = has_backup
                || config.remote_storage_enable
                || sweep.topics.contains(&partition.topic_id);

            // Health reports a failed call until the partition's next turn. A reader may have made
            // that call, so even an empty log gets a turn then.
            let known = self.state().led.get(&(partition.topic_id, partition.index)).cloned();
            let failed = known.filter(|led| led.status().failure.is_some());
            if !uses_store {
                if let Some(led) = failed {
                    led.status().failure = None;
                }
                continue;
            }

            let may_be_empty = may_be_behind || failed.is_some();
            let gauges = partition.gauges(true);
            if let Some(gauges) = gauges.filter(|gauges| gauges.end > Offset(0) || may_be_empty) {
                let led = self.led(&partition, epoch);
                due.extend(led.begin_work((gauges, config, sweep.number), now).then_some(led));
            }
        }
        due
    }

    /// By the published metadata.
    pub(super) fn led_partitions(&self) -> Vec<(Arc<Partition>, LeaderEpoch)> {
        let (image, mut all) = (self.cluster.image(), Vec::new());
        for topic in image.topics.values() {
            let led =
                topic.partitions.iter().filter(|(_, it)| it.leader == Some(self.cluster.node));
            all.extend(led.filter_map(|(&index, it)| {
                Some((self.storage.partition(topic, index).ok()?, it.leader_epoch))
            }));
        }
        all
    }

    /// That of this epoch, or of a later one.
    pub(super) fn led(&self, partition: &Arc<Partition>, epoch: LeaderEpoch) -> Arc<LedManifest> {
        let new = || Arc::new(LedManifest::new(partition.clone(), epoch));
        let mut state = self.state();
        let led = state.led.entry((partition.topic_id, partition.index)).or_insert_with(new);
        if led.epoch < epoch || !Arc::ptr_eq(&led.partition, partition) {
            *led = new();
        }
        led.clone()
    }

    /// Calls `attempt` until it has a result. The caller bounds the time.
    pub(super) async fn until<T>(
        &self,
        attempt: impl Fn() -> Result<Option<T>, TierError>,
    ) -> Result<T, TierError> {
        loop {
            let progress = self.progress.notified();
            if let Some(done) = attempt()? {
                return Ok(done);
            }
            let _ = self.cluster.env.clock().timeout(TICK_MAX / 10, progress).await;
        }
    }

    /// One line a minute for each kind of work. A change of the log or of its leader is no trouble.
    pub(super) fn warn(&self, what: &'static str, error: &TierError) {
        let (now, mut state) = (self.now(), self.state());
        let is_due =
            state.warned_at.get(what).is_none_or(|at| now.since(*at) >= Duration::from_secs(60));
        if is_due && !matches!(error, TierError::Local(_) | TierError::Compacted) {
            state.warned_at.insert(what, now);
            warn!(
                what,
                %error,
                "a call to the object store failed, and is retried"
            );
        } else {
            debug!(what, %error, "work for the object store is retried");
        }
    }

    /// Whether this broker does the work that the cluster needs once. Two at a time do no harm.
    pub(super) fn is_driver(&self) -> bool {
        self.driver() == Some(self.cluster.node)
    }

    /// The broker with the lowest id, if possible among those with a backup.
    pub(super) fn driver(&self) -> Option<NodeId> {
        let image = self.cluster.image();
        let with_store =
            image.brokers_alive().filter(|broker| broker.features.contains_key(OBJECT_STORE));
        with_store
            .min_by_key(|broker| (backup_switch(broker) == Some(false), broker.id))
            .map(|broker| broker.id)
    }

    pub(super) fn brokers_with_store(&self) -> Vec<NodeId> {
        self.cluster
            .image()
            .brokers_alive()
            .filter(|it| it.features.contains_key(OBJECT_STORE))
            .map(|it| it.id)
            .collect()
    }

    /// One broker is enough, so that another one with a wrong file drops nothing.
    fn has_backup(&self) -> bool {
        self.cluster.settings().config.backup_enable
            || self
                .cluster
                .image()
                .brokers
                .values()
                .any(|broker| backup_switch(broker) == Some(true))
    }

    fn backs_up(&self, partition: &Partition) -> bool {
        self.has_backup() && !self.cluster.image().is_excluded_from_backup(&partition.topic)
    }

    /// Whether the records of a partition belong in the store, for its tiers or for the backup.
    fn stores_records(&self, partition: &Partition, config: &TopicConfig) -> bool {
        self.backs_up(partition) || config.remote_storage_enable
    }

    fn all_led(&self) -> Vec<Arc<LedManifest>> {
        self.state().led.values().cloned().collect()
    }

    pub(super) fn sweep_interval(&self) -> Duration {
        Duration::from_millis(self.cluster.settings().config.object_store_sweep_interval_ms as u64)
    }

    fn quarantine_time(&self) -> Duration {
        Duration::from_millis(self.cluster.settings().config.object_store_quarantine_ms as u64)
    }

    fn interval(&self) -> Duration {
        Duration::from_millis(
            self.cluster.settings().config.remote_log_manager_task_interval_ms as u64,
        )
    }

    fn now(&self) -> Instant {
        self.cluster.env.clock().now()
    }

    fn state(&self) -> MutexGuard<'_, TieringState> {
        self.state.lock().expect("nothing panics while it holds the state")
    }

    fn cache(&self) -> MutexGuard<'_, DownloadCache> {
        self.cache.lock().expect("nothing panics while it holds the cache")
    }
}

/// Its `backup.enable`, if it tells that.
fn backup_switch(broker: &BrokerRegistration) -> Option<bool> {
    broker.features.get(BACKUP).map(|levels| levels.max > 0)
}
