//! `ottla mirror run`: watches the topics, keeps a copier for each leader at the source, and makes
//! the rounds and the releases of commits. All of that is one future, which may be dropped at any time.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::future::poll_fn;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;
use std::time::Duration;

use ottla_base::env::erased::Boxed;
use ottla_base::types::{Instant, TopicIdPartition};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::fetch_response::PartitionData;

use self::groups::RoundMaker;
use self::release::Releaser;
use self::topics::TopicWatch;
use super::copier::Copier;
use super::held::Held;
use super::layout::{Layout, Link};
use super::position::Bounds;
use super::promotion::OpenTransaction;
use super::rounds::TombstoneDeadlines;
use super::trouble::{Failed, SLOWED_BY_QUOTA, Step, Stop, Trouble};
use super::{Clusters, Settings};
use crate::cluster::PartitionId;
use crate::options::Changes;

mod groups;
mod release;
mod topics;

/// A failure that may pass by itself is shown after this time. An election takes less.
const PATIENCE: Duration = Duration::from_secs(15);
/// A round that waits is shown after this time.
const ROUND_PATIENCE: Duration = Duration::from_secs(60);
/// The fetch from one leader. A larger one is no faster.
const FETCH_BYTES_MAX: u32 = 4 << 20;
/// The batches that wait with a commit may take the memory of so many fetches of all leaders.
const HELD_FETCHES_MAX: usize = 8;

pub struct Mirror {
    pub(super) clusters: Clusters,
    pub(super) settings: Settings,
    on_event: Box<dyn Fn(Event) + Send + Sync>,
    state: Mutex<State>,
}

/// What the operator should know of, once.
#[derive(Clone, Debug)]
pub enum Event {
    /// A copy was created, or has got more partitions.
    Created {
        topic: String,
        partitions: usize,
    },
    /// A copy has got the options that its source has now.
    OptionsChanged {
        topic: String,
        changes: Changes,
    },
    /// Rounds are about to copy offsets without waiting for this topic.
    LeftOut {
        topic: String,
        why: String,
    },
    Warning(String),
    /// The copy is about to pass offsets that the source has deleted.
    LossAccepted {
        partition: PartitionId,
        offsets: Range<i64>,
        aborted: Vec<OpenTransaction>,
    },
}

/// The state of a running mirror.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    pub partitions: usize,
    /// By topic, the offsets that the copy lacks. `None` until all its partitions have answered.
    pub lags: BTreeMap<String, Option<i64>>,
    pub copied_bytes: u64,
    /// When the last round of this process began that has left out only deleted topics.
    pub round_ms: Option<i64>,
    /// The topics and partitions that are not being copied, by the reason.
    pub stopped: BTreeMap<String, Vec<String>>,
    /// What keeps the mirror from reading the topics, following the starts or finishing a round.
    pub failures: Vec<String>,
}

/// The work that is not that of one partition.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    Topics,
    NewCopies,
    Options,
    Starts,
    Rounds,
    Commits,
}

#[derive(Default)]
struct State {
    layout: Option<Arc<Layout>>,
    /// Counts the layouts from 1.
    layout_number: u64,
    /// The nodes that lead a partition of the layout at the source.
    leaders: Vec<i32>,
    /// A request has failed in a way that a newer layout may cure.
    wants_layout: bool,
    tombstone_deadlines: TombstoneDeadlines,
    /// Has an entry for each link of the layout, and for no other.
    partitions: BTreeMap<TopicIdPartition, Tracked>,
    held: Held,
    /// The copy may have commits from before this time without the rest of their transactions.
    forced_at: Option<Instant>,
    failures: BTreeMap<Job, Lasting>,
    copied_bytes: u64,
    /// With a limit of bytes, no fetch begins before this.
    next_fetch: Option<Instant>,
    has_warned_of_quota: bool,
    round_ms: Option<i64>,
}

#[derive(Default)]
struct Tracked {
    bounds: Option<Bounds>,
    /// `None` after a stop.
    confirmed: Option<Confirmed>,
    trouble: Option<Lasting>,
}

/// The last fetch whose response has continued the copy. Its offsets are of the same log as the copy.
#[derive(Clone, Copy)]
struct Confirmed {
    sent_at: Instant,
    source_start: i64,
    source_end: i64,
}

/// The latest trouble of an unbroken series.
struct Lasting {
    since: Instant,
    trouble: Trouble,
}

/// The warnings of one job's last pass.
#[derive(Default)]
struct Warnings(BTreeSet<String>);

impl Warnings {
    /// Reports each warning once, when it appears.
    fn report(&mut self, mirror: &Mirror, current: BTreeSet<String>) {
        for warning in current.difference(&self.0) {
            mirror.report(Event::Warning(warning.clone()));
        }
        self.0 = current;
    }
}

impl Lasting {
    fn after(earlier: Option<Lasting>, trouble: Trouble, now: Instant) -> Lasting {
        Lasting { since: earlier.map_or(now, |earlier| earlier.since), trouble }
    }

    fn text(&self, patience: Duration, now: Instant) -> Option<String> {
        let may_pass = match &self.trouble {
            Trouble::Failed(failed) => failed.is_transient() || failed.has_moved(),
            Trouble::Stopped(stop) => matches!(stop, Stop::EndsEarly { .. }),
        };
        (!may_pass || now.since(self.since) >= patience).then(|| self.trouble.to_string())
    }
}

impl Mirror {
    pub fn new(
        clusters: Clusters,
        settings: Settings,
        on_event: Box<dyn Fn(Event) + Send + Sync>,
    ) -> Mirror {
        let held = Held::new(settings.fetch_bytes_max as usize * HELD_FETCHES_MAX);
        let state = Mutex::new(State { held, ..State::default() });
        Mirror { clusters, settings, on_event, state }
    }

    /// It fails only at its start, for a reason that will not pass. Afterwards it retries for ever,
    /// and `progress` says what fails.
    pub fn run(&self) -> Boxed<'_, Result<Infallible, Failed>> {
        Box::pin(async move {
            let mut watch = TopicWatch::new(self);
            match watch.refresh().await {
                Err(failed) if !failed.is_transient() => return Err(failed),
                result => self.on_job(Job::Topics, result),
            }

            let mut jobs: [Boxed<'_, Infallible>; 5] = [
                Box::pin(watch.run()),
                Box::pin(topics::follow_starts(self)),
                Box::pin(RoundMaker::new(self).run()),
                Box::pin(Releaser::new(self).run()),
                Box::pin(release::question_source(self)),
            ];
            let mut copiers = BTreeMap::<i32, Boxed<'_, ()>>::new();
            let driven = poll_fn(|cx| {
                for job in &mut jobs {
                    let Poll::Pending = job.as_mut().poll(cx);
                }

                let leaders = self.state().leaders.clone();
                for node in leaders {
                    copiers.entry(node).or_insert_with(|| Box::pin(Copier::new(self, node).run()));
                }
                copiers.retain(|_, copier| copier.as_mut().poll(cx).is_pending());
                Poll::Pending
            });
            driven.await
        })
    }

    pub fn progress(&self) -> Progress {
        let now = self.clusters.copy.now();
        let state = self.state();
        let mut progress = Progress {
            partitions: state.partitions.len(),
            copied_bytes: state.copied_bytes,
            round_ms: state.round_ms,
            ..Progress::default()
        };

        for (job, failure) in &state.failures {
            let patience = if *job == Job::Rounds { ROUND_PATIENCE } else { PATIENCE };
            progress.failures.extend(failure.text(patience, now).map(|text| match job {
                Job::Rounds => format!("the offsets of groups are not copied: {text}"),
                Job::Commits => format!("commits are not copied: {text}"),
                Job::Topics | Job::NewCopies | Job::Options | Job::Starts => text,
            }));
        }

        let Some(layout) = &state.layout else { return progress };
        for (topic, stop) in &layout.stopped {
            progress.stopped.entry(stop.to_string()).or_default().push(topic.clone());
        }
        for link in &layout.links {
            let tracked = &state.partitions[&link.key()];
            let lag = progress.lags.entry(link.copy.topic.to_string()).or_insert(Some(0));
            *lag = lag.zip(tracked.bounds).map(|(sum, bounds)| sum.saturating_add(bounds.lag()));

            if let Some(text) = tracked.trouble.as_ref().and_then(|last| last.text(PATIENCE, now)) {
                progress.stopped.entry(text).or_default().push(link.copy.to_string());
            }
        }
        progress
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it holds the state")
    }

    fn on_job(&self, job: Job, result: Result<(), Failed>) {
        let now = self.clusters.copy.now();
        let mut state = self.state();
        let earlier = state.failures.remove(&job);
        if let Err(failed) = result {
            state.failures.insert(job, Lasting::after(earlier, failed.into(), now));
        }
    }

    fn publish(&self, layout: Layout, tombstone_deadlines: TombstoneDeadlines) {
        let now = self.clusters.copy.now();
        let mut state = self.state();

        let mut before = std::mem::take(&mut state.partitions);
        for link in &layout.links {
            let mut tracked = before.remove(&link.key()).unwrap_or_default();
            // No copier has such a partition, so none would report it.
            if link.source.leader.is_none() && !tracked.has_diverged() {
                let failed = Step::ReadSource.refused(ErrorCode::LeaderNotAvailable);
                tracked.trouble = Some(Lasting::after(tracked.trouble, failed.into(), now));
                state.wants_layout = true;
            }
            state.partitions.insert(link.key(), tracked);
        }

        state.held.on_layout(layout.links.iter().map(Link::key));
        state.leaders = layout.links.iter().filter_map(|link| link.source.leader).collect();
        state.leaders.sort_unstable();
        state.leaders.dedup();

        state.layout = Some(Arc::new(layout));
        state.layout_number += 1;
        state.tombstone_deadlines = tombstone_deadlines;
    }
}

impl State {
    /// Whether a selected topic or partition of the source will not be copied until a person comes.
    fn has_stop(&self) -> bool {
        let Some(layout) = &self.layout else { return false };
        let is_stop = |last: &Lasting| match &last.trouble {
            Trouble::Stopped(_) => true,
            Trouble::Failed(failed) => !failed.is_transient() && !failed.has_moved(),
        };

        layout.stopped.values().any(|stop| *stop != Stop::Deleted)
            || !layout.incomplete.is_empty()
            || self.partitions.values().any(|tracked| tracked.trouble.as_ref().is_some_and(is_stop))
    }
}

impl Tracked {
    fn on_progress(&mut self) {
        if !self.has_diverged() {
            self.trouble = None;
        }
    }

    fn has_diverged(&self) -> bool {
        let trouble = self.trouble.as_ref().map(|last| &last.trouble);
        matches!(trouble, Some(Trouble::Stopped(Stop::OtherRecords { .. })))
    }
}

/// What the copiers read and report.
impl Mirror {
    pub(super) fn report(&self, event: Event) {
        (self.on_event)(event);
    }

    pub(super) fn with_held<T>(&self, act: impl FnOnce(&mut Held) -> T) -> T {
        act(&mut self.state().held)
    }

    /// The layout and its number, if it is newer than the one with `number`.
    pub(super) fn layout_after(&self, number: u64) -> Option<(u64, Arc<Layout>)> {
        let state = self.state();
        let layout = state.layout.clone().filter(|_| state.layout_number > number)?;
        Some((state.layout_number, layout))
    }

    /// Such a partition is not compared again: the source may compact the batch that shows it.
    pub(super) fn has_diverged(&self, key: TopicIdPartition) -> bool {
        self.state().partitions.get(&key).is_some_and(Tracked::has_diverged)
    }

    /// Whether a quota has refused the partition's next batch before.
    pub(super) fn is_held_by_quota(&self, key: TopicIdPartition) -> bool {
        let state = self.state();
        let last = state.partitions.get(&key).and_then(|known| known.trouble.as_ref());
        matches!(last, Some(Lasting { trouble: Trouble::Failed(failed), .. }) if failed.is_throttled())
    }

    pub(super) fn may_lack_tombstones(&self, link: &Link) -> bool {
        let now_ms = self.clusters.copy.wall_ms();
        self.state().tombstone_deadlines.has_passed(&link.copy.topic, now_ms)
    }

    /// Waits as the limit of bytes demands. Returns how much the next fetch may bring.
    pub(super) async fn wait_for_turn(&self) -> u32 {
        let copy = &self.clusters.copy;
        let next_fetch = self.state().next_fetch;
        if let Some(at) = next_fetch.filter(|at| *at > copy.now()) {
            copy.sleep(at.since(copy.now())).await;
        }

        // All copiers together fetch for a quarter of a second ahead of the limit, at most.
        let ahead = self.settings.bytes_per_second_max.map_or(u64::MAX, |rate| rate / 4);
        let all = u64::from(self.settings.fetch_bytes_max).min(ahead);
        let share = all / self.state().leaders.len().max(1) as u64;
        (share as u32).clamp(2, FETCH_BYTES_MAX)
    }

    /// Counts fetched bytes for the limit.
    pub(super) fn charge(&self, bytes: usize) {
        let Some(rate) = self.settings.bytes_per_second_max.filter(|_| bytes > 0) else { return };
        let now = self.clusters.copy.now();
        let mut state = self.state();

        let from = state.next_fetch.map_or(now, |at| at.max(now));
        state.next_fetch = Some(from.after(Duration::from_secs_f64(bytes as f64 / rate as f64)));
    }

    pub(super) fn on_throttled(&self) {
        let has_warned = std::mem::replace(&mut self.state().has_warned_of_quota, true);
        if !has_warned {
            self.report(Event::Warning(SLOWED_BY_QUOTA.to_owned()));
        }
    }

    pub(super) fn on_located(&self, key: TopicIdPartition, bounds: Option<Bounds>) {
        let mut state = self.state();
        let (Some(tracked), Some(bounds)) = (state.partitions.get_mut(&key), bounds) else {
            return;
        };

        // Another mirror has appended, so the partition is being copied.
        let before = tracked.bounds.replace(bounds);
        if before.is_some_and(|before| before.copy_end < bounds.copy_end) {
            tracked.on_progress();
        }
    }

    /// To be called for a response that continues the copy. With `is_idle`, no append follows.
    pub(super) fn on_fetched(
        &self,
        key: TopicIdPartition,
        data: &PartitionData,
        sent_at: Instant,
        is_idle: bool,
    ) {
        let mut state = self.state();
        let Some(tracked) = state.partitions.get_mut(&key) else { return };
        let Some(bounds) = &mut tracked.bounds else { return };

        let source_start = data.log_start_offset;
        let source_end = data.high_watermark;
        *bounds = Bounds { source_start, source_end, ..*bounds };

        if source_end >= bounds.copy_end {
            tracked.confirmed = Some(Confirmed { sent_at, source_start, source_end });
        }
        if is_idle && source_end == bounds.copy_end {
            tracked.on_progress();
        }
    }

    pub(super) fn on_appended(&self, key: TopicIdPartition, end: i64, bytes: usize) {
        let mut state = self.state();
        state.copied_bytes += bytes as u64;

        let Some(tracked) = state.partitions.get_mut(&key) else { return };
        tracked.bounds.iter_mut().for_each(|bounds| bounds.copy_end = end);
        tracked.on_progress();
    }

    pub(super) fn on_trouble(&self, key: TopicIdPartition, trouble: Trouble) {
        let now = self.clusters.copy.now();
        let mut state = self.state();
        state.wants_layout |= matches!(&trouble, Trouble::Failed(failed) if failed.is_transient());

        if let Some(tracked) = state.partitions.get_mut(&key).filter(|known| !known.has_diverged())
        {
            tracked.confirmed.take_if(|_| matches!(trouble, Trouble::Stopped(_)));
            tracked.trouble = Some(Lasting::after(tracked.trouble.take(), trouble, now));
        }
    }
}
