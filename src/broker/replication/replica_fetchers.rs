//! Copies partitions from their leaders on other brokers: `num.replica.fetchers` tasks for each leader and log
//! directory, so that no disk waits for another.
//!
//! Each round fetches all partitions of one task and appends their records, which share one flush.
//! The next round runs during that sync, and `syncing` acknowledges the records when they are
//! durable. Replicas that are behind have a task of their own (`fetcher_id`).
//!
//! A partition that neither the request nor the response has named is idle. It stays in the fetch session,
//! and costs nothing until it changes here or the leader has news of it.
//!
//! **Invariant.** The task never pauses for one partition. One that fails is left out of the next rounds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::task::Context;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::counter::Counter;
use ottla_base::env::nonblocking::{NodeGuard, NodeMutex};
use ottla_base::limits::retry_warning::RetryWarning;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::partition_map::PartitionMap;
use ottla_base::types::{NodeId, Offset, TopicIdPartition};
use ottla_client::CallError;
use ottla_client::pool::Peer;
use ottla_config::settings::Settings;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::fetch_request::{
    FetchPartition, FetchRequest, ReplicaState, Unsynced,
};
use ottla_protocol::messages::fetch_response::FetchResponse;
use ottla_protocol::wire::Request;
use ottla_storage::partition::Partition;
use ottla_storage::partition::follower::ReplicaFetch;
use ottla_storage::partition::replication::ReplicaTruncation;
use ottla_storage::replicas::Storage;
use ottla_storage::replicas::throttle::ReplicationThrottle;
use tokio::sync::Notify;
use tracing::{debug, info, warn};

use self::backlog::{Backlog, BacklogLimits, Demand, Round, Step};
use self::failures::FailedPartitions;
use self::fetcher_id::{FetcherId, Progress, choose_lane, fetchers_by_default};
use self::lane_shares::{LaneShares, ResponseLimits};
use self::response::{
    accepts_durable_ends, large_partitions, leader_offsets, partitions_of, record_bytes,
};
use self::session::FollowerSession;
use self::syncing::{Acknowledgements, Ahead};
use crate::peers::cluster::ClusterView;
use crate::peers::meters::Meters;

mod apply;
mod backlog;
mod failures;
mod fetcher_id;
mod lane_shares;
mod response;
mod session;
mod syncing;

/// As a response's `epoch_start_offset`, this says that the leader takes acknowledgements while a
/// fetch waits. Kafka reads any negative offset as none.
pub(crate) const ACCEPTS_DURABLE_ENDS: i64 = -2;

/// Of its connections.
const PURPOSE: &str = "replica-fetch";

/// The pause after an error that ends as soon as all brokers have the newest metadata.
const METADATA_BACKOFF: Duration = Duration::from_millis(50);

pub(crate) struct ReplicaFetchers {
    cluster: Arc<ClusterView>,
    storage: Arc<Storage>,
    meters: Arc<Meters>,
    /// What the replicas that are behind get from other brokers.
    follower_throttle: ReplicationThrottle,
    fetchers: NodeMutex<Fetchers>,
}

/// The partitions of one task. They follow the same leader.
struct Followed {
    id: FetcherId,
    /// Set as soon as that task exists.
    twin: OnceLock<Weak<Followed>>,
    /// Shared with the tasks whose ids differ only in the lane.
    shares: Arc<Mutex<LaneShares>>,
    partitions: Mutex<FollowedPartitions>,
    changed: Notify,
    /// A truncation was added to `FollowedPartitions::postponed`.
    truncation_postponed: Notify,
}

struct FollowedPartitions {
    all: PartitionMap<TopicIdPartition, Arc<Partition>>,
    /// The next round looks at these: they are not idle, or not followed any more.
    active: BTreeSet<TopicIdPartition>,
    failed: FailedPartitions,
    /// Truncations that wait for disk space.
    postponed: BTreeMap<TopicIdPartition, (Arc<Partition>, ReplicaFetch, ReplicaTruncation)>,
}

/// The active partitions of one round, with their fetch parameters.
type Fetching = BTreeMap<TopicIdPartition, (Arc<Partition>, ReplicaFetch)>;

/// Where a round has left a replica whose records are not all durable.
#[derive(Clone)]
struct LogEnd {
    partition: Arc<Partition>,
    end: Offset,
}

/// What a task keeps from one round to the next.
#[derive(Default)]
struct Rounds {
    session: FollowerSession,
    backlog: Backlog<LogEnd>,
    /// What the last round has found for the next one.
    demand: Option<Demand>,
}

struct Fetchers {
    tasks: BTreeMap<FetcherId, Arc<Followed>>,
    /// The one task that has the partition.
    assigned: PartitionMap<TopicIdPartition, Arc<Followed>>,
}

fn is_count_set(settings: &Settings) -> bool {
    const OPTION: &str = "num.replica.fetchers";
    let layers = &settings.layers;
    layers.startup(OPTION).is_some()
        || layers.cluster().contains_key(OPTION)
        || layers.broker().contains_key(OPTION)
}

impl Followed {
    fn new(id: FetcherId, shares: Arc<Mutex<LaneShares>>) -> Followed {
        let partitions = Mutex::new(FollowedPartitions {
            all: PartitionMap::new(),
            active: BTreeSet::new(),
            failed: FailedPartitions::default(),
            postponed: BTreeMap::new(),
        });
        Followed {
            id,
            twin: OnceLock::new(),
            shares,
            partitions,
            changed: Notify::new(),
            truncation_postponed: Notify::new(),
        }
    }

    fn partitions(&self) -> MutexGuard<'_, FollowedPartitions> {
        self.partitions.lock().expect("nothing panics while it holds the partitions")
    }

    fn shares(&self) -> MutexGuard<'_, LaneShares> {
        self.shares.lock().expect("nothing panics while it holds the shares")
    }

    fn get(&self, id: TopicIdPartition) -> Option<Arc<Partition>> {
        self.partitions().all.get(&id).cloned()
    }

    fn take_active(&self, is_new_session: bool) -> BTreeSet<TopicIdPartition> {
        let mut partitions = self.partitions();
        let active = std::mem::take(&mut partitions.active);
        if is_new_session { partitions.all.keys().cold_collect() } else { active }
    }
}

impl Fetchers {
    /// The task for a partition that follows `leader`, if there are `count` lanes.
    fn choose(
        &self,
        id: TopicIdPartition,
        leader: NodeId,
        directory: usize,
        count: i32,
    ) -> FetcherId {
        let live = |lane| FetcherId { leader, directory, lane, catches_up: false };
        let current = self.assigned.get(&id).map(|followed| followed.id);
        let current = current.filter(|task| task.leader == leader && task.directory == directory);
        let current = current.map(|task| task.lane);

        let others_in = |lane| {
            let twins = [live(lane), live(lane).twin()];
            let tasks = twins.iter().filter_map(|task| self.tasks.get(task));
            let all: usize = tasks.map(|followed| followed.partitions().all.len()).sum();
            all - usize::from(current == Some(lane))
        };
        live(choose_lane(count, current, others_in))
    }

    /// The shares of the lanes beside that of `id`, or new ones for the first lane.
    fn shares_for(&self, id: FetcherId) -> Arc<Mutex<LaneShares>> {
        let first = FetcherId { lane: 0, catches_up: false, ..id };
        let last = FetcherId { lane: u8::MAX, catches_up: true, ..id };
        let mut tasks = self.tasks.range(first..=last).map(|(_, followed)| followed);

        let sibling = tasks.find(|followed| followed.id.catches_up == id.catches_up);
        sibling.map_or_else(Arc::default, |followed| followed.shares.clone())
    }
}

impl ReplicaFetchers {
    pub fn new(cluster: Arc<ClusterView>, storage: Arc<Storage>, meters: Arc<Meters>) -> Arc<Self> {
        let fetchers = Fetchers { tasks: BTreeMap::new(), assigned: PartitionMap::new() };
        Arc::new(ReplicaFetchers {
            cluster,
            storage,
            meters,
            follower_throttle: ReplicationThrottle::default(),
            fetchers: NodeMutex::new(fetchers),
        })
    }

    /// Assigns the partition to a task of its current leader. To be called when its leader or the number of
    /// tasks changed, or when it was removed.
    pub(crate) fn update_fetcher(self: &Arc<Self>, partition: &Arc<Partition>) {
        let id = (partition.topic_id, partition.index);
        let leader = partition.followed_leader();
        let directory = self
            .storage
            .directories
            .iter()
            .position(|it| std::ptr::eq(it.condition(), partition.disk()));
        let directory = directory.expect("the directory is one of the broker's");
        let count = self.count(&self.cluster.settings());

        let mut fetchers = self.fetchers();
        let fetcher = leader.map(|leader| fetchers.choose(id, leader, directory, count));
        self.assign(&mut fetchers, partition, fetcher);
    }

    /// The tasks for each leader and log directory.
    pub(crate) fn count(&self, settings: &Settings) -> i32 {
        match is_count_set(settings) {
            true => settings.config.num_replica_fetchers,
            false => fetchers_by_default(self.cluster.env.cores()),
        }
    }

    /// The most bytes that the options allow for the task's next response. As in Kafka, each task
    /// that the user has asked for may get a whole one.
    fn response_bytes_max(&self, followed: &Followed, settings: &Settings) -> usize {
        let config = &settings.config;
        if is_count_set(settings) {
            return config.replica_fetch_response_max_bytes as usize;
        }

        let limits = ResponseLimits {
            total_bytes: config.replica_fetch_response_max_bytes as usize,
            partition_bytes: config.replica_fetch_max_bytes as usize,
            lanes: self.count(settings) as usize,
        };
        followed.shares().bytes_max(followed.id.lane, limits)
    }

    fn fetchers(&self) -> NodeGuard<'_, Fetchers> {
        self.fetchers.lock()
    }

    fn assign(
        self: &Arc<Self>,
        fetchers: &mut Fetchers,
        partition: &Arc<Partition>,
        fetcher: Option<FetcherId>,
    ) {
        let id = (partition.topic_id, partition.index);
        let other = fetchers.assigned.get(&id).filter(|other| Some(other.id) != fetcher).cloned();
        if let Some(other) = other {
            let mut partitions = other.partitions();
            // After a move the same replica has a new partition, which the old one must not take away.
            let is_concerned = |known: &Arc<_>| fetcher.is_some() || Arc::ptr_eq(known, partition);
            if partitions.all.get(&id).is_some_and(is_concerned) {
                partitions.all.remove(&id);
                partitions.failed.remove(id);
                partitions.active.insert(id);
                fetchers.assigned.remove(&id);
                debug!(%partition, leader = other.id.leader.0, "no longer fetched");
            }
        }
        let Some(fetcher) = fetcher else { return };

        let followed = self.task(fetchers, fetcher);
        fetchers.assigned.insert(&id, followed.clone());
        let mut partitions = followed.partitions();
        partitions.all.insert(&id, partition.clone());
        partitions.failed.remove(id);
        partitions.active.insert(id);
        followed.changed.notify_one();
    }

    /// Starts the task if it does not run yet.
    fn task(self: &Arc<Self>, fetchers: &mut Fetchers, id: FetcherId) -> Arc<Followed> {
        if let Some(followed) = fetchers.tasks.get(&id) {
            return followed.clone();
        }

        let followed = Arc::new(Followed::new(id, fetchers.shares_for(id)));
        if let Some(twin) = fetchers.tasks.get(&id.twin()) {
            twin.twin.get_or_init(|| Arc::downgrade(&followed));
            followed.twin.get_or_init(|| Arc::downgrade(twin));
        }
        fetchers.tasks.insert(id, followed.clone());

        let this = self.clone();
        let shared = followed.clone();
        let fetching = async move {
            tokio::select! {
                biased;
                () = this.fetch_from(id.leader, &shared) => {}
                () = this.retry_truncations(&shared) => {}
            }
        };
        self.storage.track_task(self.cluster.env.spawn("replica-fetcher", fetching));
        followed
    }

    /// Hands a partition to the twin of its task, unless it was assigned elsewhere meanwhile.
    fn hand_to_twin(self: &Arc<Self>, followed: &Followed, partition: &Arc<Partition>) {
        let mut fetchers = self.fetchers();
        if followed
            .get((partition.topic_id, partition.index))
            .is_some_and(|it| Arc::ptr_eq(&it, partition))
        {
            self.assign(&mut fetchers, partition, Some(followed.id.twin()));
        }
    }

    /// How long the leader may hold the next request.
    fn wait_max_ms(&self, followed: &Followed, ahead: Ahead) -> i32 {
        let configured = self.cluster.settings().config.replica_fetch_wait_max_ms;
        let has_busy_twin = || {
            let twin = followed.twin.get().and_then(Weak::upgrade);
            twin.is_some_and(|twin| !twin.partitions().all.is_empty())
        };
        match ahead {
            Ahead::OneRound => 0,
            // A partition that comes from there can be added only by the next request.
            _ if has_busy_twin() => configured.min(METADATA_BACKOFF.as_millis() as i32),
            Ahead::Never | Ahead::Freely => configured,
        }
    }

    /// To be called when retention has deleted records: the leader must not send consumers here for them.
    pub(crate) fn send_log_start_to_leader(&self, partition: &Partition) {
        let id = (partition.topic_id, partition.index);
        if let Some(followed) = self.fetchers().assigned.get(&id) {
            followed.partitions().active.insert(id);
        }
    }

    async fn fetch_from(self: &Arc<Self>, leader: NodeId, followed: &Followed) {
        let clock = self.cluster.env.clock().clone();
        let mut rounds = Rounds::default();
        let mut warning = RetryWarning::default();
        loop {
            if followed.partitions().all.is_empty() {
                rounds.backlog = Backlog::default();
                followed.shares().on_stopped(followed.id.lane);
                rounds.session.reset();
                warning.on_success();
                self.cluster.peers.free_buffer(leader, PURPOSE, followed.id.connection());
                followed.changed.notified().await;
                continue;
            }
            let begun = clock.now();
            // A round must not be cancelled: each partition that began a fetch needs its result.
            let round = match self.cluster.address_of(leader) {
                Some(address) => {
                    let round = self.fetch_round((leader, &address), &mut rounds, followed).await;
                    round.map_err(|error| format!("{address}: {error}"))
                }
                None => {
                    Err("it advertises no listener named inter.broker.listener.name".to_owned())
                }
            };
            let pause = match round {
                Ok(pause) => {
                    if pause.is_none() && warning.on_success() {
                        info!(leader = leader.0, "fetching from the leader works again");
                    }
                    pause
                }
                Err(error) => {
                    match warning.on_failed_attempt(begun, clock.now()) {
                        Some(time) => warn!(
                            leader = leader.0,
                            %error,
                            seconds = time.as_secs(),
                            "cannot fetch from a leader: the replicas on this broker fall behind"
                        ),
                        None => debug!(
                            leader = leader.0,
                            %error,
                            "cannot fetch from a leader"
                        ),
                    }
                    Some(METADATA_BACKOFF)
                }
            };
            if let Some(pause) = pause {
                tokio::select! {
                    biased;
                    () = followed.changed.notified() => {}
                    () = clock.sleep(pause) => {}
                }
            }
        }
    }

    fn begin_fetch(
        &self,
        partition: &Partition,
        is_ahead: bool,
    ) -> Option<(ReplicaFetch, FetchPartition)> {
        let (fetch, high_watermark) = partition.begin_replica_fetch(is_ahead)?;
        let params = FetchPartition {
            partition: partition.index,
            current_leader_epoch: fetch.leader_epoch.0,
            fetch_offset: fetch.fetch_offset.0,
            last_fetched_epoch: fetch.last_fetched_epoch.map_or(-1, |epoch| epoch.0),
            log_start_offset: fetch.log_start.0,
            partition_max_bytes: self.cluster.settings().config.replica_fetch_max_bytes,
            high_watermark: high_watermark.0,
            ..FetchPartition::default()
        };
        Some((fetch, params))
    }

    /// Builds the request for all partitions that can take records now.
    fn begin_round(
        &self,
        leader: NodeId,
        session: &mut FollowerSession,
        followed: &Followed,
        ahead: Ahead,
        demand: Demand,
    ) -> (FetchRequest, Fetching) {
        let settings = self.cluster.settings();
        let (config, (session_id, session_epoch)) = (&settings.config, session.next_request());
        let mut request = FetchRequest {
            replica_state: ReplicaState {
                replica_id: self.cluster.node.0,
                replica_epoch: self.cluster.epoch().0,
            },
            max_wait_ms: match demand {
                Demand::Any { .. } => self.wait_max_ms(followed, ahead),
                Demand::Little { .. } => 0,
            },
            is_impaired: self.storage.is_impaired(&self.storage.directories[followed.id.directory]),
            min_bytes: config.replica_fetch_min_bytes,
            max_bytes: demand.to_max_bytes(),
            session_id,
            session_epoch,
            ..FetchRequest::default()
        };
        let rate = settings.quotas.follower_replication_throttled_rate;
        let now = self.cluster.env.clock().now();
        let must_wait = self.follower_throttle.is_exceeded(rate, now);
        let (mut fetching, mut active) = (Fetching::new(), Vec::new());
        for id in followed.take_active(session.is_empty()) {
            let Some(partition) = followed.get(id) else {
                session.forget(id, &mut request);
                continue;
            };
            let is_deleting = partition.has_pending_log_start();
            // A replica that is in sync must remain so.
            let waits =
                must_wait && partition.is_throttled_on(self.cluster.node) && partition.is_behind();
            let waits = waits || followed.partitions().failed.is_delayed(id, now);
            // A replica that comes from catching up is synced first, or its bulk would hold up the
            // backlog of the live ones.
            let is_ahead =
                ahead != Ahead::Never && (followed.id.catches_up || session.contains(id));
            let begun = if waits { None } else { self.begin_fetch(&partition, is_ahead) };
            let begun = begun.filter(|(fetch, _)| {
                // The partition is about to move to another fetcher, which must not wait for the old leader.
                let has_moved = fetch.leader != leader;
                if has_moved {
                    partition.on_replica_fetch_failed(fetch, Duration::ZERO);
                }
                !has_moved
            });
            let Some((fetch, params)) = begun else {
                // It may be ready again long before the others have news.
                request.max_wait_ms = request.max_wait_ms.min(METADATA_BACKOFF.as_millis() as i32);
                session.forget(id, &mut request);
                active.push(id);
                continue;
            };
            let is_unsynced = is_ahead && fetch.durable_end < fetch.fetch_offset;
            if is_unsynced {
                request.unsynced.push(Unsynced {
                    topic_id: id.0,
                    partition: id.1,
                    durable_offset: fetch.durable_end.0,
                });
            }
            // The leader takes the acknowledgement only of a partition that is named.
            let was_unsynced = session.set_unsynced(id, is_unsynced);
            if is_deleting || is_unsynced || was_unsynced || !session.has(id, &params) {
                session.set(partition.topic_id, params, &mut request);
                active.push(id);
            }
            fetching.insert(id, (partition, fetch));
        }
        followed.partitions().active.extend(active);
        (request, fetching)
    }

    /// Adds the idle partitions to the round that the response has news of.
    fn activate_answered(
        &self,
        response: &FetchResponse,
        session: &mut FollowerSession,
        followed: &Followed,
        fetching: &mut Fetching,
    ) {
        for topic in &response.responses {
            for data in &topic.partitions {
                let id = (topic.topic_id, data.partition_index);
                followed.partitions().active.insert(id);
                // The leader says this once, whether or not the replica can take it now.
                session.on_answered(id, leader_offsets(data));
                if !fetching.contains_key(&id)
                    && let Some(partition) = followed.get(id)
                    && let Some((fetch, params)) = self.begin_fetch(&partition, false)
                {
                    // A replica that has changed since would have asked something else.
                    if session.has(id, &params) {
                        fetching.insert(id, (partition, fetch));
                    } else {
                        partition.on_replica_fetch_failed(&fetch, Duration::ZERO);
                    }
                }
            }
        }
    }

    /// Runs one round. Returns the pause before the next one, if there was nothing to fetch.
    async fn fetch_round(
        self: &Arc<Self>,
        (leader_id, leader): (NodeId, &Peer),
        Rounds { session, backlog, demand: next_demand }: &mut Rounds,
        followed: &Followed,
    ) -> Result<Option<Duration>, String> {
        if self.cluster.settings().config.object_store_url.is_some() {
            Box::pin(self.copy_producers(leader, followed))
                .await
                .map_err(|error| error.to_string())?;
        }

        // Only the process that has the session is known to read `unsynced`. Another one refuses the request.
        let ahead = match session.is_empty() {
            false if session.accepts_durable_ends => Ahead::Freely,
            false if !backlog.is_empty() => Ahead::OneRound,
            _ => Ahead::Never,
        };

        // The leader of a new session may be another program, which would not understand `Little`.
        let demand = next_demand.take().filter(|_| ahead == Ahead::Freely).unwrap_or_else(|| {
            Demand::Any { bytes: self.response_bytes_max(followed, &self.cluster.settings()) }
        });
        let (request, mut fetching) = self.begin_round(leader_id, session, followed, ahead, demand);
        if session.is_empty() {
            session.reset();
            followed.shares().on_stopped(followed.id.lane);
            return Ok(Some(METADATA_BACKOFF));
        }

        let begun_at = self.cluster.env.clock().now();
        let error = match self.send_fetch(leader, followed, &request, &fetching, ahead).await {
            Ok(response) if response.error_code == 0 => {
                self.cluster.on_heard(leader_id);
                session.accepts_durable_ends |= partitions_of(&response).any(accepts_durable_ends);
                session.first_epoch = self.cluster.env.first_value(Counter::SessionEpoch) as i32;
                session.on_response(response.session_id);
                let bytes = partitions_of(&response).map(record_bytes).sum();
                if let Demand::Any { .. } = demand {
                    followed.shares().on_response(followed.id.lane, bytes);
                }
                let ahead = self.ahead_after(&response, session, bytes);
                let large = large_partitions(&response, self.large_bytes());

                self.activate_answered(&response, session, followed, &mut fetching);
                self.apply_response((leader, followed), session, response, &fetching).await;
                let ends = self.sort_partitions(followed, &fetching, &large);
                let ended_at = self.cluster.env.clock().now();
                backlog.on_round(Round { ends, bytes, demand, begun_at, ended_at });

                *next_demand = Some(self.wait_for_disk(followed, backlog, ahead).await);
                self.make_log_starts_durable(&fetching).await;
                return Ok(None);
            }
            Ok(response) => {
                let code = ErrorCode::from_code(response.error_code);
                code.unwrap_or(ErrorCode::UnknownServerError).to_string()
            }
            Err(error) => error.to_string(),
        };
        session.reset();
        followed.shares().on_stopped(followed.id.lane);
        for (partition, fetch) in fetching.values() {
            partition.on_replica_fetch_failed(fetch, METADATA_BACKOFF);
        }
        Err(error)
    }

    async fn send_fetch(
        &self,
        leader: &Peer,
        followed: &Followed,
        request: &FetchRequest,
        fetching: &Fetching,
        ahead: Ahead,
    ) -> Result<FetchResponse, CallError> {
        let mut acks = Acknowledgements::new(self.cluster.node, self.cluster.epoch(), fetching);
        let mut next_ack = |cx: &mut Context<'_>| acks.poll_next(cx);
        let notices = (ahead == Ahead::Freely).then_some(&mut next_ack as _);

        let lane = followed.id.connection();
        let limit = self.fetch_limit();
        self.cluster.peers.call_with_notices(leader, PURPOSE, lane, request, notices, limit).await
    }

    /// How the fetcher may go on while it syncs the `bytes` of this response.
    fn ahead_after(
        &self,
        response: &FetchResponse,
        session: &FollowerSession,
        bytes: usize,
    ) -> Ahead {
        if session.accepts_durable_ends {
            return Ahead::Freely;
        }

        // After a small response, another round would only delay the acknowledgement.
        let is_large = bytes > self.large_bytes();
        let accepts_unsynced = partitions_of(response).any(|data| data.accepts_unsynced);
        match is_large && accepts_unsynced && response.session_id != 0 {
            true => Ahead::OneRound,
            false => Ahead::Never,
        }
    }

    /// A response with no more bytes shows that the leader has little else.
    fn large_bytes(&self) -> usize {
        self.cluster.settings().config.replica_fetch_max_bytes as usize / 2
    }

    /// Hands the partitions over that belong to the twin now. Returns the unsynced ends of the others.
    fn sort_partitions(
        self: &Arc<Self>,
        followed: &Followed,
        fetching: &Fetching,
        large: &BTreeSet<TopicIdPartition>,
    ) -> Vec<LogEnd> {
        let is_in_isr = |&(topic, index): &TopicIdPartition| {
            let image = self.cluster.image();
            let known = image.topic_by_id(topic).and_then(|topic| topic.partition(index));
            known.is_some_and(|partition| partition.isr.contains(&self.cluster.node))
        };

        let mut unsynced = Vec::new();
        for (id, (partition, fetch)) in fetching {
            let (end, lag) = partition.follower_progress();
            let progress = match lag {
                1.. => Progress::Behind,
                _ if large.contains(id) && !is_in_isr(id) => Progress::Nearing,
                _ => Progress::CaughtUp,
            };

            if !followed.id.keeps(progress) {
                self.hand_to_twin(followed, partition);
            } else if fetch.durable_end < end {
                unsynced.push(LogEnd { partition: partition.clone(), end });
            }
        }
        unsynced
    }

    /// Waits until the next round may begin, and returns what it should ask for.
    async fn wait_for_disk(
        &self,
        followed: &Followed,
        backlog: &mut Backlog<LogEnd>,
        ahead: Ahead,
    ) -> Demand {
        let settings = self.cluster.settings();
        let limits = BacklogLimits {
            partition_bytes: settings.config.replica_fetch_max_bytes as usize,
            response_bytes: self.response_bytes_max(followed, &settings),
            sync_time: self.storage.directories[followed.id.directory].flusher.latest_sync_time(),
            ahead,
            is_live: !followed.id.catches_up,
        };

        let clock = self.cluster.env.clock();
        let is_durable = |log: &LogEnd| log.partition.is_acked_to(log.end);
        loop {
            let (log, time_max) = match backlog.next_step(limits, is_durable, clock.now()) {
                Step::Fetch(demand) => return demand,
                Step::WaitFor { end, time_max } => (end, time_max),
            };

            let durable = log.partition.wait_until_acked_to(log.end);
            match time_max {
                Some(time_max) => _ = clock.timeout(time_max, durable).await,
                None => durable.await,
            }
        }
    }

    async fn make_log_starts_durable(&self, fetching: &Fetching) {
        let replicas = fetching.values().map(|(partition, _)| partition);
        let deleted: Vec<_> = replicas.filter(|it| it.has_pending_log_start()).cloned().collect();
        if !deleted.is_empty() {
            self.storage.make_log_starts_durable(&deleted).await;
        }
    }

    async fn call_leader<R: Request>(
        &self,
        leader: &Peer,
        followed: &Followed,
        request: &R,
    ) -> Result<R::Response, CallError> {
        let (pool, limit) = (&self.cluster.peers, self.fetch_limit());
        Ok(pool.call_in_lane(leader, PURPOSE, followed.id.connection(), request, limit).await?.1)
    }

    fn fetch_limit(&self) -> Duration {
        let settings = self.cluster.settings();
        let config = &settings.config;
        let wait =
            config.replica_fetch_wait_max_ms.saturating_add(config.replica_socket_timeout_ms);
        Duration::from_millis(wait.max(0) as u64)
    }
}
