//! Watches both clusters of a mirror from inside, and holds them to MI1 to MI9.
//!
//! `logs` reads each batch from the disk of its leader, and `appends` compares those of the copy
//! with those of the source. The mirror's own code is asked for nothing but what it tells the
//! operator. The copy also has a `StateChecker`. That of the source follows only the metadata,
//! because a source may lose committed records.
//!
//! A consumer cannot see everything, so there are excuses. `invariants/causes.rs` lists them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use ottla_admin::cluster::PartitionId;
use ottla_admin::mirror::promotion::OpenTransaction;
use ottla_base::env::probe::Event;
use ottla_base::types::{TopicId, TopicIdPartition};
use ottla_metadata::image::MetadataImage;
use ottla_sim_invariants::Invariant::{
    AcknowledgedNeverLost, FailoverTearsNothing, MirrorDestroysNothing, MirroredIdsApart,
    OffsetsFollowRecords, OnlyMirrorAppends, PromotionIsWhole,
};
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_plan::Plan;
use ottla_sim_plan::mirror::{MirrorPlan, Side, TOMBSTONE_TIME};
use ottla_sim_world::world::{World, node_of};

use self::appends::{Append, CopyState, Listed, continues};
use self::logs::{Partition, Replica, records};
use self::transactions::{Part, TransactionBatch};
use crate::state::StateChecker;

mod appends;
mod logs;
pub mod transactions;

/// The keys of the producers at the copy begin so.
pub const OWN_KEY: &str = "own";
/// The metadata of a commit at the source begins so, and goes on with six digits.
const COMMIT_MARK: &str = "commit-";
const GROUP_TOPIC: &str = "__consumer_offsets";

/// What should come about in some run of a batch.
const REACHED: [&str; 11] = [
    "mirror: batch copied",
    "mirror: gap filled",
    "mirror: offset copied",
    "mirror: transaction listed as aborted",
    "mirror: transaction left out whole",
    "mirror: start of a queue copied",
    "mirror: loss accepted",
    "mirror: source lost records",
    "mirror: promoted",
    "mirror: failed over",
    "mirror: written after the promotion",
];

type Verdict = Result<(), Violation>;
/// Committed ends of the source.
type Ends = BTreeMap<TopicIdPartition, i64>;

pub struct MirrorChecker {
    world: World,
    plan: MirrorPlan,
    source: StateChecker,
    copy: StateChecker,
    state: Mutex<State>,
}

/// A partition of the source that its copy has not caught up with.
#[derive(Debug)]
pub struct Lag {
    pub partition: PartitionId,
    pub why: String,
    /// The run has a cause for which the mirror may stop the partition.
    pub may_stop: bool,
}

#[derive(Default)]
struct State {
    source_image: Arc<MetadataImage>,
    copy_image: Arc<MetadataImage>,
    /// Of both clusters.
    partitions: BTreeMap<TopicIdPartition, Partition>,
    /// The id at the source of each topic of the copy.
    origins: BTreeMap<TopicId, TopicId>,
    listed: BTreeMap<PartitionId, Listed>,
    /// A mirror has said that it copies offsets without waiting for these topics.
    left_out: BTreeSet<String>,
    /// A promotion has said that the source has deleted these topics. They may have come again.
    promoted_as_deleted: BTreeSet<String>,
    own_ids: BTreeSet<i64>,
    mirrored_ids: BTreeSet<i64>,
    /// What the source had before each commit of an offset, by the number in its metadata.
    commits: Vec<Ends>,
    /// The transactions of the source whose producers have asked for the commit.
    transactions: Vec<Vec<Part>>,
    /// The highest start that a worker has asked the source to give its queue.
    queue_starts: BTreeMap<PartitionId, i64>,
    /// A failover has said that it may tear transactions.
    has_doubt: bool,
    /// What the source had before the last check of a promotion.
    due: Ends,
    /// A promotion or a failover has succeeded, so no more mirrored batches may be committed.
    is_over: bool,
    reached: BTreeMap<&'static str, u64>,
}

fn broken<T>(invariant: Invariant, evidence: impl Into<String>) -> Result<T, Violation> {
    Err(Violation::new(invariant, evidence.into()))
}

impl MirrorChecker {
    pub fn new(world: &World, plan: &Plan) -> MirrorChecker {
        MirrorChecker {
            world: world.clone(),
            plan: plan.mirror.clone().expect("it is made for a plan with a mirror"),
            source: StateChecker::of(&Plan { has_no_budget: true, ..plan.of_side(Side::Source) }),
            copy: StateChecker::of(&plan.of_side(Side::Copy)),
            state: Mutex::default(),
        }
    }

    pub fn cluster(&self, side: Side) -> &StateChecker {
        if side == Side::Source { &self.source } else { &self.copy }
    }

    pub fn observe(&self, node: usize, event: &Event) {
        let side = self.plan.side_of(node);
        let log = event.log().filter(|(topic, _)| *topic != TopicId::METADATA);
        if side == Side::Copy || log.is_none() {
            self.cluster(side).observe(&self.world, node, event);
        }

        let mut state = self.state();
        let verdict = match (log, event, side) {
            (Some(id), ..) => self.on_log_event(&mut state, id, node, event),
            (_, Event::ProducerIdAllocated { id }, Side::Copy) => {
                state.own_ids.insert(id.0);
                state.check_id(id.0)
            }
            (_, Event::MetadataCommitted { .. }, _) => {
                self.on_images(&mut state);
                Ok(())
            }
            _ => Ok(()),
        };
        drop(state);

        if let Err(Violation { invariant, evidence }) = verdict {
            Violation::new(invariant, format!("{}: {evidence}", self.world.name(node))).raise();
        }
    }

    fn on_images(&self, state: &mut State) {
        let image = self.source.image();
        let before = std::mem::replace(&mut state.source_image, image.clone());
        for topic in image.topics.values() {
            for (&index, new) in topic.partitions.iter() {
                let old = before.partition(topic.id, index);
                if old.is_none_or(|old| old.leader_epoch != new.leader_epoch) {
                    let partition = state.partitions.entry((topic.id, index)).or_default();
                    partition.topic = topic.name.to_string();
                    partition.elected_at = image.provenance.end;
                    new.leader.into_iter().for_each(|id| partition.on_leader(node_of(id)));
                }
            }
        }

        let image = self.copy.image();
        let before = std::mem::replace(&mut state.copy_image, image.clone());
        for topic in image.topics.values() {
            if let Some(option) = image.mirror_source(&topic.name) {
                let mut ids = state.partitions.keys().map(|(id, _)| *id);
                let origin = ids.find(|id| option.ends_with(&format!("/{id}")));
                state.origins.extend(origin.map(|origin| (topic.id, origin)));
            } else if before.mirror_source(&topic.name).is_some() {
                state.due = self.source_ends(state);
            }
        }
    }

    fn on_log_event(
        &self,
        state: &mut State,
        id: TopicIdPartition,
        node: usize,
        event: &Event,
    ) -> Verdict {
        let side = self.plan.side_of(node);
        let image = self.cluster(side).image();
        // A leader may still commit records when its topic is deleted already.
        let known = state.partitions.get(&id).map(|partition| partition.topic.clone());
        let name = known.or_else(|| Some(image.topic_by_id(id.0)?.name.to_string()));
        let Some(name) = name.as_deref() else { return Ok(()) };
        if name.starts_with("__") && (side, name) != (Side::Copy, GROUP_TOPIC) {
            return Ok(());
        }

        let partition = state.partitions.entry(id).or_default();
        name.clone_into(&mut partition.topic);
        let mirrored_end = partition.state().end;
        let appended = partition.observe(&self.world.disk(node), node, event);

        let verdict = match (side, appended, event) {
            (Side::Source, _, Event::LogOpened { .. }) => {
                let leader = image.partition(id.0, id.1).and_then(|known| known.leader);
                leader.into_iter().for_each(|leader| partition.on_leader(node_of(leader)));
                Ok(())
            }
            (Side::Source, ..) => Ok(()),
            (_, Some(at), _) if name == GROUP_TOPIC => state.on_offsets(id, at),
            _ if name == GROUP_TOPIC => Ok(()),
            (_, Some(at), _) => state.on_appended(id, at),
            _ if state.is_over && partition.state().end > mirrored_end => {
                broken(OnlyMirrorAppends, "commits a mirrored batch after the promotion")
            }
            (.., Event::LogStartMoved { start, .. }) if start.0 > state.source_of(id).start => {
                let evidence = format!("deletes the records below {start}, and the source has not");
                broken(MirrorDestroysNothing, evidence)
            }
            _ => Ok(()),
        };
        verdict.or_else(|why| broken(why.invariant, format!("{name}-{} {}", id.1, why.evidence)))
    }

    /// The committed ends that every node of the source answers with, or with later ones.
    fn source_ends(&self, state: &State) -> Ends {
        let running = (0..self.plan.source_nodes).filter(|node| self.world.is_running(*node));
        let known = running.map(|node| self.source.published(node)).min();

        let ends = state.originals().filter_map(|(id, partition)| {
            let is_known = known.is_none_or(|known| known >= partition.elected_at);
            is_known.then(|| (id, partition.committed_end()))
        });
        ends.collect()
    }

    /// A client is about to commit an offset at the source. Returns the metadata for it.
    pub fn on_commit(&self) -> String {
        let mut state = self.state();
        let ends = self.source_ends(&state);
        state.commits.push(ends);
        format!("{COMMIT_MARK}{:06}", state.commits.len() - 1)
    }

    /// A producer of the source is about to ask for the commit of these batches.
    pub fn on_commit_requested(&self, batches: &[TransactionBatch]) {
        let mut state = self.state();
        let binding = self.source_ends(&state);
        let part = |batch: &TransactionBatch| {
            let (topic, index) = &batch.partition;
            let source = (state.source_image.topic(topic)?.id, *index);
            let partition = state.partitions.get(&source)?;

            // The topic may have been created again since the batch was written.
            let has_batch = binding.get(&source).is_some_and(|end| *end > batch.offset);
            has_batch.then(|| Part {
                source,
                batch: batch.clone(),
                elected_at: partition.elected_at,
            })
        };
        let parts = batches.iter().filter_map(part).collect();
        state.transactions.push(parts);
    }

    /// A worker of the source is about to move the start of its queue.
    pub fn on_jobs_done(&self, partition: PartitionId, start: i64) {
        let mut state = self.state();
        let highest = state.queue_starts.entry(partition).or_default();
        *highest = start.max(*highest);
    }

    /// After a cut-over, the queue of the copy begins at `start`.
    pub fn on_queue_start(&self, partition: &PartitionId, start: i64) {
        let mut state = self.state();
        state.count("mirror: start of a queue copied");
        let done = state.queue_starts.get(partition).copied().unwrap_or(0);
        drop(state);

        if start > done {
            let evidence = format!("the queue skips the jobs {:?} of {partition:?}", done..start);
            Violation::new(OffsetsFollowRecords, evidence).raise();
        }
    }

    /// A failover has said that it may tear transactions. The loss of the source is no cause for that.
    pub fn on_doubt(&self, why: &str, has_cause: bool) {
        let mut state = self.state();
        state.has_doubt = true;

        // Before the first round only a commit of records leaves a note. Without any, the command
        // suspects an older mirror.
        let has_commit = state.partitions.iter().any(|((topic, _), partition)| {
            state.origins.contains_key(topic) && transactions::commits_records(partition)
        });
        drop(state);

        if has_commit && !has_cause {
            Violation::new(FailoverTearsNothing, format!("it doubts without a cause: {why}"))
                .raise();
        }
    }

    /// A producer at the copy has got the offset of a batch whose first record has this value.
    pub fn on_acknowledged(&self, (topic, index): &PartitionId, offset: i64, value: &Bytes) {
        let mut state = self.state();
        state.count("mirror: written after the promotion");

        let id = state.copy_image.topic(topic).map(|topic| (topic.id, *index));
        let batches = id.into_iter().flat_map(|id| state.partitions[&id].committed());
        let found = batches.filter(|written| written.base() == offset);
        let first = found.flat_map(|written| records(&written.batch)).next();
        drop(state);

        if first.as_ref().is_none_or(|first| first.value.as_ref() != Some(value)) {
            let evidence = format!("{topic}-{index} acknowledges {value:?}, and has {first:?}");
            Violation::new(AcknowledgedNeverLost, evidence).raise();
        }
    }

    pub fn on_listed_abort(&self, transaction: &OpenTransaction) {
        let mut state = self.state();
        state.count("mirror: transaction listed as aborted");

        let partition = (transaction.topic.clone(), transaction.partition);
        state.listed.entry(partition).or_default().aborted.push(transaction.clone());
    }

    pub fn on_listed_loss(&self, partition: PartitionId, offsets: Range<i64>) {
        let mut state = self.state();
        state.count("mirror: loss accepted");
        state.listed.entry(partition).or_default().losses.push(offsets);
    }

    pub fn on_left_out(&self, topic: String) {
        self.state().left_out.insert(topic);
    }

    /// A promotion is about to make its last checks. It takes the topics `deleted` for deleted.
    pub fn on_promoting(&self, deleted: &[String]) {
        let mut state = self.state();
        state.promoted_as_deleted.extend(deleted.iter().cloned());
        state.due = self.source_ends(&state);
    }

    /// A promotion or failover has ended. With `is_whole` it has said that the copy lacks nothing.
    pub fn on_cut_over(&self, is_whole: bool) {
        let mut state = self.state();
        state.is_over = true;
        state.count(if is_whole { "mirror: promoted" } else { "mirror: failed over" });

        let mut verdict = state.check_cut_over(is_whole);
        if !state.has_doubt {
            verdict = verdict.and_then(|()| state.check_transactions());
        }
        drop(state);
        verdict.unwrap_or_else(|violation| violation.raise());
    }

    /// Whether some topic of the copy is no mirror any more.
    pub fn is_promoted(&self) -> bool {
        let state = self.state();
        let mut topics = state.origins.keys().filter_map(|id| state.copy_image.topic_by_id(*id));
        topics.any(|topic| state.copy_image.mirror_source(&topic.name).is_none())
    }

    /// Whether the topic has stopped being a mirror before it got its first batch.
    pub fn was_promoted_empty(&self, topic: &str) -> bool {
        let state = self.state();
        let mut all = state.partitions.values();
        state.copy_image.topic(topic).is_some()
            && state.copy_image.mirror_source(topic).is_none()
            && all.all(|partition| partition.topic != topic || partition.state().end == 0)
    }

    /// Such a source may have lost markers, and offsets of groups may lie behind its ends.
    pub fn has_source_lost_records(&self) -> bool {
        self.state().originals().any(|(_, partition)| partition.has_lost_records)
    }

    /// Whether a leader of the source was deposed before its followers had heard of its deletion.
    pub fn has_start_gone_back(&self, (topic, index): &PartitionId) -> bool {
        let state = self.state();
        let mut named =
            state.originals().filter(|(id, source)| source.topic == *topic && id.1 == *index);
        named.any(|(id, source)| state.leader(id).is_some_and(|leader| leader.start < source.start))
    }

    pub fn lags(&self) -> Vec<Lag> {
        let state = self.state();
        state.originals().filter_map(|(id, _)| state.lag(id, self.plan.accepts_loss)).collect()
    }

    /// Of a partition that the source has now.
    pub fn committed_end(&self, (topic, index): &PartitionId) -> i64 {
        let state = self.state();
        let mut all = state.originals();
        let found = all.find(|(id, partition)| partition.topic == *topic && id.1 == *index);
        found.map_or(0, |(_, partition)| partition.committed_end())
    }

    /// The offsets that the mirror has filled in all partitions.
    pub fn copied_records(&self) -> u64 {
        self.state().partitions.values().map(|partition| partition.state().end as u64).sum()
    }

    pub fn coverage(&self) -> BTreeMap<String, u64> {
        let has_lost = self.has_source_lost_records();
        let mut state = self.state();
        state.reached.insert("mirror: source lost records", has_lost.into());

        let count = |name: &str| state.reached.get(name).copied().unwrap_or(0);
        REACHED.into_iter().map(|name| (name.to_owned(), count(name))).collect()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Partition {
    /// Of a partition of the copy, behind its last committed batch.
    fn state(&self) -> CopyState {
        self.committed().next().map(|last| last.state.clone()).unwrap_or_default()
    }
}

impl State {
    fn count(&mut self, name: &'static str) {
        *self.reached.entry(name).or_default() += 1;
    }

    /// The partitions that the source has now, without the internal ones.
    fn originals(&self) -> impl Iterator<Item = (TopicIdPartition, &Partition)> {
        let all = self.partitions.iter().map(|(id, partition)| (*id, partition));
        all.filter(|((topic, _), partition)| {
            self.source_image.topic_by_id(*topic).is_some() && !partition.topic.starts_with("__")
        })
    }

    fn source_of(&self, (topic, index): TopicIdPartition) -> &Partition {
        &self.partitions[&(self.origins[&topic], index)]
    }

    /// Of a partition of the source.
    fn leader(&self, id: TopicIdPartition) -> Option<&Replica> {
        let leader = self.source_image.partition(id.0, id.1)?.leader?;
        self.partitions[&id].replicas.get(&node_of(leader))
    }

    fn copy_of(&self, (topic, index): TopicIdPartition) -> Option<&Partition> {
        let (copy, _) = self.origins.iter().find(|(_, origin)| **origin == topic)?;
        self.partitions.get(&(*copy, index))
    }

    fn check_id(&self, id: i64) -> Verdict {
        if self.own_ids.contains(&id) && self.mirrored_ids.contains(&id) {
            let evidence = format!("has the producer id {id} twice: given out here, and mirrored");
            return broken(MirroredIdsApart, evidence);
        }
        Ok(())
    }

    fn on_appended(&mut self, id: TopicIdPartition, at: usize) -> Verdict {
        let copy = &self.partitions[&id];
        let written = &copy.batches[at];
        let batch = written.batch.clone();
        let producer = batch.producer_id().map(|producer| producer.0);
        let is_mirror = self.copy_image.mirror_source(&copy.topic).is_some();

        let has_own_key = |key: Bytes| key.starts_with(OWN_KEY.as_bytes());
        let is_own = match batch.is_control() {
            true => producer.is_some_and(|producer| self.own_ids.contains(&producer)),
            false => records(&batch).into_iter().filter_map(|record| record.key).any(has_own_key),
        };
        let checked = if is_own && is_mirror {
            broken(OnlyMirrorAppends, "it is of the copy's own cluster, and the topic is a mirror")
        } else if is_own {
            Ok(CopyState { has_own: true, ..written.state.clone() })
        } else {
            let nothing = Listed::default();
            let listed = self.listed.get(&(copy.topic.clone(), id.1)).unwrap_or(&nothing);
            Append { source: self.source_of(id), copy, written, listed, is_mirror }.check()
        };

        let state = checked.or_else(|Violation { invariant, evidence }| {
            let offsets = written.base()..written.end();
            broken(invariant, format!("appends {offsets:?} of producer {producer:?}: {evidence}"))
        })?;
        self.partitions.get_mut(&id).expect("it was just read").batches[at].state = state;

        if is_own {
            return Ok(());
        }
        let is_gap = batch.record_count() == 0;
        self.count(if is_gap { "mirror: gap filled" } else { "mirror: batch copied" });
        self.mirrored_ids.extend(producer);
        producer.map_or(Ok(()), |producer| self.check_id(producer))
    }

    /// A coordinator of the copy has written a batch.
    fn on_offsets(&mut self, id: TopicIdPartition, at: usize) -> Verdict {
        let written = records(&self.partitions[&id].batches[at].batch);
        for value in written.into_iter().filter_map(|record| record.value) {
            let text = String::from_utf8_lossy(&value);
            let Some((_, rest)) = text.split_once(COMMIT_MARK) else { continue };
            let number: usize = rest[..6].parse().expect("the metadata has six digits");

            self.count("mirror: offset copied");
            if let Some(lacking) = self.first_lacking(&self.commits[number], &self.left_out) {
                let evidence = format!("takes the offset of {COMMIT_MARK}{number}, and {lacking}");
                return broken(OffsetsFollowRecords, evidence);
            }
        }
        Ok(())
    }

    /// Describes a partition whose copy is not stable up to its end among `ends`.
    fn first_lacking(&self, ends: &Ends, excused: &BTreeSet<String>) -> Option<String> {
        let mut intact = self
            .originals()
            .filter(|(_, source)| !source.has_lost_records && !excused.contains(&source.topic));
        intact.find_map(|(id, source)| {
            let end = *ends.get(&id)?;
            let stable_end =
                self.copy_of(id).map_or(0, |copy| copy.state().stable_end.max(copy.start));
            (stable_end < end).then(|| {
                let name = format!("{}-{}", source.topic, id.1);
                format!("{name} is stable below {stable_end}, where the source had {end} before")
            })
        })
    }

    fn check_cut_over(&self, is_whole: bool) -> Verdict {
        for (id, copy) in self.partitions.iter().filter(|(id, _)| self.origins.contains_key(&id.0))
        {
            let state = copy.state();
            let source = self.source_of(*id);
            let why = if self.copy_image.mirror_source(&copy.topic).is_some() {
                "is still a mirror".to_owned()
            } else if !state.open.is_empty() {
                format!("has the open transactions {:?}", state.open)
            } else if is_whole
                && !self.promoted_as_deleted.contains(&copy.topic)
                && !continues(source, source.last_committed, &state)
            {
                "ends with a batch that the source does not have".to_owned()
            } else {
                continue;
            };
            return broken(PromotionIsWhole, format!("{}-{} {why}", copy.topic, id.1));
        }

        match self.first_lacking(&self.due, &self.promoted_as_deleted).filter(|_| is_whole) {
            Some(lacking) => broken(PromotionIsWhole, format!("it is promoted, and {lacking}")),
            None => Ok(()),
        }
    }

    fn lag(&self, id: TopicIdPartition, accepts_loss: bool) -> Option<Lag> {
        let source = &self.partitions[&id];
        let partition = (source.topic.clone(), id.1);
        let Some((leader, copy)) = self.leader(id).zip(self.copy_of(id)) else {
            let namesake = self.copy_image.topic(&source.topic);
            let may_stop = namesake.is_some_and(|topic| self.origins.get(&topic.id) != Some(&id.0));
            return Some(Lag {
                partition,
                why: "it has no copy, or no leader".to_owned(),
                may_stop,
            });
        };

        let state = copy.state();
        let in_source =
            leader.start..source.branch(leader.last).next().map_or(0, |last| last.end());
        let in_copy = copy.start..state.end;
        let is_equal = in_copy.end == in_source.end && in_copy.start >= in_source.start;
        if is_equal && continues(source, leader.last, &state) {
            return None;
        }

        // A loss is passed by one marker for each open transaction, and those need offsets.
        let first = source.committed().find(|batch| batch.base() <= source.start);
        let first = first.filter(|batch| batch.end() > source.start);
        let gap = first.map_or(source.start, |batch| batch.base()) - state.end;
        let is_deleted =
            state.end > 0 && gap > 0 && (!accepts_loss || gap < state.open.len() as i64);
        let may_lack_tombstones = source.cleaned_end > state.end
            && self.source_image.topic_config(&source.topic, TOMBSTONE_TIME).is_some();

        let may_stop = source.has_lost_records || is_deleted || may_lack_tombstones;
        let why = format!("the source has {in_source:?}, and the copy {in_copy:?}");
        Some(Lag { partition, why, may_stop })
    }
}
