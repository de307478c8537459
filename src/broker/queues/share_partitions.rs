//! The share partitions that this broker leads: one for each group and partition that is being fetched.
//!
//! Each lives for one unbroken leadership and one state epoch, and has a `task`, which loads its window, writes the
//! changes, ends the locks and writes the `dead_letters`. Requests change the window under a short lock.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Poll, Waker};
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::env::erased::DynEnv;
use ottla_base::env::probe::{Event, ShareEvent};
use ottla_base::limits::bound::Bound;
use ottla_base::metrics::Counter;
use ottla_base::types::{Instant, LeaderEpoch, NodeId, TopicId};
use ottla_config::values::share::DeliveryConfig;
use ottla_coordinator::delivery::acknowledgement::{AcknowledgeError, Acknowledgement};
use ottla_coordinator::delivery::window::{Backoff, Rules, Window, WriteId};
use ottla_coordinator::share::{FEATURE, ShareKey};
use ottla_metadata::image::{ConfigResource, MetadataImage};
use ottla_protocol::acknowledge::AcknowledgeType;
use ottla_protocol::wire::Text;
use ottla_storage::partition::waiters::{WaiterId, Waiters};
use tokio::sync::Notify;

use self::losses::LossLog;
use crate::queues::Queues;
use crate::queues::share_sessions::{Member, ShareSessions};

mod dead_letters;
mod losses;
mod metrics;
pub mod probes;
pub(crate) mod read;
mod task;
mod trim;

/// The level of `share.version` that has dead letters (KIP-1191).
const DEAD_LETTERS_SINCE: i16 = 2;

/// Locks are taken in this order: the sessions, the table, a share partition.
#[derive(Default)]
pub(crate) struct SharePartitions {
    sessions: Mutex<ShareSessions>,
    by_key: Mutex<BTreeMap<ShareKey, Arc<SharePartition>>>,
    /// Each load holds a clone.
    loads: Arc<()>,
    meters: Arc<Meters>,
}

/// Numbers of records.
#[derive(Default)]
struct Meters {
    acknowledged: [Counter; 5],
    expired: Counter,
    dropped: Counter,
    deleted: Counter,
    compacted: Counter,
    dead_letters: Counter,
    omitted_copies: Counter,
}

/// The options of a group at one moment.
pub(crate) struct GroupOptions {
    pub config: DeliveryConfig,
    pub rules: Rules,
}

/// Why a share partition has no window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Inactive {
    #[error("the state of the group is not loaded")]
    NotLoaded,
    #[error("another broker leads the partition")]
    NotLeader,
    /// The group was reset, or had no session. The next fetch loads the state again.
    #[error("the state of the group has changed")]
    Replaced,
    #[error("the group has no state for the partition")]
    NoState,
}

/// Who has ended a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndedBy {
    /// It may have died of a record, so the attempts count.
    Member,
    /// The member had no chance to finish.
    Broker,
}

pub(crate) struct SharePartition {
    key: ShareKey,
    /// Of the load. The coordinator takes its writes until another leader reads the state.
    epoch: LeaderEpoch,
    /// A reassignment begins a leader epoch also if the leader stays.
    latest_epoch: AtomicI32,
    state: Mutex<State>,
    /// Fetches read in turn. Otherwise all would read the batches that only the first one gets.
    reading: tokio::sync::Mutex<()>,
    write_due: Notify,
    letters_due: Notify,
    check_due: Notify,
    meters: Arc<Meters>,
}

struct State {
    window: Result<Window, Inactive>,
    fetches: Waiters,
    acknowledgements: Waiters,
    written: WriteId,
    /// When the task looks at the locks by itself.
    checks_at: Instant,
    losses: LossLog,
    /// The log has said that the window is beyond its end.
    is_beyond_log: bool,
}

/// A fetch is woken once when a share partition may have more for it, unless this is dropped.
pub(crate) struct WatchedWindow {
    partition: Arc<SharePartition>,
    waiter: WaiterId,
}

impl GroupOptions {
    pub fn of(queues: &Queues, group: &str) -> GroupOptions {
        let image = queues.cluster.image();
        let own = image.config(&ConfigResource::new(ConfigResource::GROUP, group));
        let mut config = DeliveryConfig::resolve(own, &queues.cluster.settings().config);
        config.dead_letter_topic.take_if(|_| image.feature(FEATURE) < DEAD_LETTERS_SINCE);
        let rules = Rules {
            delivery_limit: config.delivery_limit as i16,
            locks_max: config.locks_max.into(),
            lock_duration: Duration::from_millis(config.lock_duration_ms as u64),
            may_renew: config.may_renew,
            has_dead_letters: config.dead_letter_topic.is_some(),
            backoff: (config.backoff_ms > 0).then(|| Backoff {
                first: Duration::from_millis(config.backoff_ms as u64),
                max: Duration::from_millis(config.backoff_ms_max.max(config.backoff_ms) as u64),
            }),
        };
        GroupOptions { config, rules }
    }
}

impl SharePartitions {
    pub fn sessions(&self) -> MutexGuard<'_, ShareSessions> {
        self.sessions.lock().expect("nobody panics while holding the sessions")
    }

    pub fn get(&self, key: &ShareKey, epoch: LeaderEpoch) -> Option<Arc<SharePartition>> {
        self.table().get(key).filter(|known| known.latest_epoch() >= epoch).cloned()
    }

    /// `None` while too many are being loaded. `epoch` is one in which this broker leads the partition.
    pub fn get_or_load(
        &self,
        queues: &Arc<Queues>,
        key: &ShareKey,
        epoch: LeaderEpoch,
    ) -> Option<Arc<SharePartition>> {
        let mut table = self.table();
        if let Some(known) = table.get(key).filter(|known| known.latest_epoch() >= epoch) {
            return Some(known.clone());
        }
        let loads_max = queues.env().bound(Bound::SharePartitionLoads);
        let load = (Arc::strong_count(&self.loads) <= loads_max).then(|| self.loads.clone())?;
        let topic = queues.cluster.image().topic_by_id(key.topic)?.name.to_string();
        let partition =
            Arc::new(SharePartition::new(key.clone(), topic.clone(), epoch, self.meters.clone()));
        if let Some(earlier) = table.insert(key.clone(), partition.clone()) {
            earlier.check_due.notify_one();
        }
        let task = task::Task { queues: queues.clone(), share: partition.clone(), topic };
        queues.env().spawn("share-partition", task::run(task, load));
        Some(partition)
    }

    /// To be called before an image is published. Locks outlast an epoch if no other broker can have led in between.
    pub fn on_image(&self, image: &MetadataImage, node: NodeId) {
        for (key, share) in self.table().iter() {
            let Some(partition) = image.partition(key.topic, key.partition) else { continue };
            if partition.leader == Some(node)
                && partition.leader_epoch.0 - 1 == share.latest_epoch().0
            {
                share.latest_epoch.store(partition.leader_epoch.0, Ordering::Release);
            }
        }
    }

    /// Releases the locks of a member, unless it has a session.
    pub fn release(&self, queues: &Queues, member: &Member, rules: &Rules, by: EndedBy) {
        let sessions = self.sessions();
        if sessions.contains(member) {
            return;
        }

        let is_last = !sessions.has_group(&member.group);
        let image = queues.cluster.image();
        for partition in self.of_group(&member.group) {
            // Members leave a former leader, whose writes are stored until the next one reads the state.
            let by = if partition.is_led(&image) { by } else { EndedBy::Broker };
            // Without a window there are no locks.
            let _ = partition.on_session_ended(queues.env(), &member.id, rules, by);
            if is_last {
                partition.check_due.notify_one();
            }
        }
    }

    pub fn extend_locks(&self, member: &Member, by: Duration, rules: &Rules) {
        for partition in self.of_group(&member.group) {
            // Without a window there are no locks.
            let _ = partition.change(rules, |window| window.extend_locks(&member.id, by));
        }
    }

    fn of_group(&self, group: &Text) -> Vec<Arc<SharePartition>> {
        let first = ShareKey { group: group.clone(), topic: TopicId::ZERO, partition: 0 };
        let table = self.table();
        let found = table.range(first..).take_while(|(key, _)| key.group == *group);
        found.map(|(_, it)| it.clone()).collect()
    }

    fn remove(&self, partition: &Arc<SharePartition>, why: Inactive) {
        let mut table = self.table();
        if table.get(&partition.key).is_some_and(|it| Arc::ptr_eq(it, partition)) {
            table.remove(&partition.key);
        }
        partition.set_window(Err(why));
    }

    fn table(&self) -> MutexGuard<'_, BTreeMap<ShareKey, Arc<SharePartition>>> {
        self.by_key.lock().expect("nobody panics while holding the table")
    }
}

impl SharePartition {
    fn new(
        key: ShareKey,
        topic: String,
        epoch: LeaderEpoch,
        meters: Arc<Meters>,
    ) -> SharePartition {
        let state = Mutex::new(State {
            window: Err(Inactive::NotLoaded),
            fetches: Waiters::default(),
            acknowledgements: Waiters::default(),
            written: WriteId::default(),
            checks_at: Instant::default(),
            losses: LossLog::new(key.clone(), topic),
            is_beyond_log: false,
        });
        let (reading, write_due, letters_due, check_due) = Default::default();
        let latest_epoch = AtomicI32::new(epoch.0);
        SharePartition {
            key,
            epoch,
            latest_epoch,
            state,
            reading,
            write_due,
            letters_due,
            check_due,
            meters,
        }
    }

    /// Gives the window an event, and wakes whoever has something to do after it.
    pub fn change<T>(
        &self,
        rules: &Rules,
        event: impl FnOnce(&mut Window) -> T,
    ) -> Result<T, Inactive> {
        let state = &mut *self.lock();
        let window = state.window.as_mut().map_err(|why| *why)?;
        let next_offset = |window: &Window| window.wanted(1, rules).map_or(i64::MAX, |it| it.start);
        let before = next_offset(window);
        let output = event(window);
        if next_offset(window) < before {
            state.fetches.wake_all();
        }
        if std::mem::replace(&mut state.written, window.written()) < window.written() {
            state.acknowledgements.wake_all();
            if window.due_letters().next().is_some() {
                self.letters_due.notify_one();
            }
        }
        if window.wants_write() {
            self.write_due.notify_one();
        }
        if window.next_deadline(rules).is_some_and(|at| at < state.checks_at) {
            self.check_due.notify_one();
        }
        let counts = window.take_counts();
        self.meters.acknowledged.iter().zip(counts.acknowledged).for_each(|(it, n)| it.add(n));
        self.meters.expired.add(counts.expired);
        self.meters.dropped.add(counts.dropped.records);
        self.meters.deleted.add(counts.deleted.records);
        self.meters.compacted.add(counts.compacted.records);
        state.losses.add(&counts);
        Ok(output)
    }

    pub fn acknowledge(
        &self,
        env: &DynEnv,
        member: &Text,
        all: &[Acknowledgement],
        rules: &Rules,
    ) -> Result<Result<WriteId, AcknowledgeError>, Inactive> {
        let now = env.clock().now();
        let (start, write) =
            self.change(rules, |it| (it.start(), it.acknowledge(member, all, rules, now)))?;
        self.report(env, || probes::acknowledged(member, all, (start, write.is_ok()), rules, now));
        Ok(write)
    }

    fn on_session_ended(
        &self,
        env: &DynEnv,
        member: &Text,
        rules: &Rules,
        by: EndedBy,
    ) -> Result<(), Inactive> {
        let now = env.clock().now();
        self.change(rules, |window| {
            let give_back = |offsets| Acknowledgement::new(offsets, AcknowledgeType::GiveBack);
            let held = Vec::from_iter(window.held_by(member).map(give_back));
            if by == EndedBy::Broker && !held.is_empty() {
                self.report(env, || {
                    probes::acknowledged(member, &held, (window.start(), true), rules, now)
                });
                window.acknowledge(member, &held, rules, now).expect("the member holds them");
            }
            window.on_session_ended(member, rules, now);
        })?;

        // The broker may be stopping.
        self.lock().losses.flush();
        self.report(env, || ShareEvent::SessionEnded { member: member.to_string() });
        Ok(())
    }

    /// Whether this broker has led the partition ever since the load.
    fn is_led(&self, image: &MetadataImage) -> bool {
        let partition = image.partition(self.key.topic, self.key.partition);
        partition.is_some_and(|partition| partition.leader_epoch <= self.latest_epoch())
    }

    fn latest_epoch(&self) -> LeaderEpoch {
        LeaderEpoch(self.latest_epoch.load(Ordering::Acquire))
    }

    /// Returns when the coordinator has committed `write`, or when the window is dropped.
    pub async fn written(&self, write: WriteId) -> Result<(), Inactive> {
        let mut waiting = AwaitedWrite { partition: self, waiter: WaiterId::default() };
        poll_fn(|cx| {
            let mut state = self.lock();
            // The window may have been dropped since the write.
            if write <= state.written {
                return Poll::Ready(Ok(()));
            }
            state.window.as_ref().map_err(|why| *why)?;
            state.acknowledgements.register(&mut waiting.waiter, cx.waker());
            Poll::Pending
        })
        .await
    }

    pub fn watch(self: &Arc<Self>, waker: &Waker) -> WatchedWindow {
        let mut waiter = WaiterId::default();
        self.lock().fetches.register(&mut waiter, waker);
        WatchedWindow { partition: self.clone(), waiter }
    }

    fn report(&self, env: &DynEnv, what: impl FnOnce() -> ShareEvent) {
        let (&ShareKey { topic, partition, ref group }, epoch) = (&self.key, self.epoch);
        env.probe(|| Event::Share {
            group: group.to_string(),
            topic,
            partition,
            epoch,
            what: what(),
        });
    }

    fn view<T>(&self, view: impl FnOnce(&Window) -> T) -> Result<T, Inactive> {
        self.lock().window.as_ref().map(view).map_err(|why| *why)
    }

    fn set_window(&self, window: Result<Window, Inactive>) {
        let mut state = self.lock();
        state.window = window;
        state.fetches.wake_all();
        state.acknowledgements.wake_all();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic under the lock ends the process")
    }
}

impl Drop for WatchedWindow {
    fn drop(&mut self) {
        self.partition.lock().fetches.remove(self.waiter);
    }
}

/// Requests time out while a coordinator is down, and must leave nothing behind.
struct AwaitedWrite<'a> {
    partition: &'a SharePartition,
    waiter: WaiterId,
}

impl Drop for AwaitedWrite<'_> {
    fn drop(&mut self) {
        self.partition.lock().acknowledgements.remove(self.waiter);
    }
}
