//! Watches the broker from inside: compares every probe with the disk as it is at that moment.
//!
//! The broker says when something is appended, durable, committed or acknowledged. Here each such
//! word is sent to the checkers that it concerns. They know what was written, from the files alone
//! (`batches`), and derive the rest from that. A checker looks at what changed, never at all there
//! is; `finish` looks at everything once more when a run is over.
//!
//! The broker reports events (`src/base/env/probe.rs`), and the checkers do not trust them. They
//! compare each event at once with the page cache, with what would survive a power loss, and with
//! all earlier events. A checker looks only at the changes, so that the cost of a run grows only
//! with the written records. At the end `StateChecker::finish` checks everything once more.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use ottla_base::env::probe::Event;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{Offset, TopicId, TopicIdPartition};
use ottla_metadata::image::MetadataImage;
use ottla_protocol::mirror::is_mirrored_id;
use ottla_sim_invariants::Invariant::{
    self, AcknowledgedNeverLost, CommittedMetadataKept, CommittedNeverChanges, DurableBeforeAck,
    HighWatermarkNeverFalls, OffsetNeverChanges, RecoveryKeepsDurable,
};
use ottla_sim_invariants::Violation;
use ottla_sim_plan::{DATA_DIR, Plan, SECOND_DIR};
use ottla_sim_world::disk::NodeDisk;
use ottla_sim_world::disk::volume::Volume;
use ottla_sim_world::first_values::FirstValues;
use ottla_sim_world::triggers::{Milestone, Window};
use ottla_sim_world::world::World;

use self::committed_log::CommittedLog;
use self::compacted_logs::CompactedLogs;
use self::expected_producers::ExpectedProducers;
use self::expired_fetches::{ExpiredFetch as FetchExpired, Timing};
use self::fetches::FetchedRange;
use self::metadata::Metadata;
use self::quorum::{Quorum, VotersInForce};
use self::replica::Replica;
use self::retention::ExpiredSegments;
use self::segments::Segments;
use self::stored::StoredLogs;
use crate::budget::Copies;

pub mod advances;
mod background;
mod batches;
mod cleaning;
mod committed_log;
mod compacted_logs;
mod contents;
mod damaged_replicas;
mod deleted_records;
mod early_answers;
mod epochs;
mod expected_producers;
mod expired_fetches;
mod fetches;
mod files;
mod flipped_batches;
pub mod image;
pub mod indexes;
mod journal;
mod metadata;
mod milestones;
mod quorum;
mod replica;
pub mod replication;
mod retention;
mod rollbacks;
mod segments;
mod stored;

#[cfg(test)]
mod tests;

/// Where a log lies that has this name.
pub fn log_dir(volume: &Volume, name: &str) -> PathBuf {
    let second = Path::new(SECOND_DIR).join(name);
    let is_there = volume.list(&second).is_ok_and(|entries| !entries.is_empty());
    if is_there { second } else { Path::new(DATA_DIR).join(name) }
}

type Verdict = Result<(), Violation>;

fn broken<T>(invariant: Invariant, evidence: String) -> Result<T, Violation> {
    Err(Violation::new(invariant, evidence))
}

/// One partition on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Log {
    node: usize,
    topic: TopicId,
    partition: i32,
}

#[derive(Default)]
pub struct StateChecker {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    logs: BTreeMap<Log, LogState>,
    /// What nodes had acknowledged when their logs were lost or deleted. Their leaders may count it later.
    lost_ends: BTreeMap<Log, Offset>,
    /// The same of logs that went back, and may be in the ISR all the same.
    rolled_back: BTreeMap<Log, Offset>,
    /// The only node that does not sync, if there is such a one.
    relaxed_node: Option<usize>,
    first_values: FirstValues,
    /// One for each partition, whichever nodes hold it.
    committed_logs: BTreeMap<TopicIdPartition, CommittedLog>,
    compacted: CompactedLogs,
    /// Only with an object store.
    stored: Option<StoredLogs>,
    ignored: BTreeSet<TopicId>,
    metadata: Metadata,
    quorum: Quorum,
    /// The nodes that commit the metadata log; none stands for each node that has one.
    voters: BTreeSet<usize>,
    /// Records that producers were told are taken.
    acknowledged: i64,
    has_answered_early: bool,
    /// What befell the cluster, and how often.
    reached: BTreeMap<Milestone, u64>,
    /// The same by the last event, for the faults that wait.
    just_reached: Vec<Milestone>,
    nodes: usize,
    /// Replicas that have lost records, until they are opened anew.
    damaged: BTreeSet<Log>,
    /// Replicas in which bits have flipped, also after their repair.
    flipped: BTreeMap<Log, flipped_batches::SegmentFiles>,
    /// New leaders and in-sync sets, for the trace.
    elections: Vec<String>,
    /// When the last event happened.
    now: Timing,
}

#[derive(Clone)]
struct LogState {
    replica: Replica,
    sequences: ExpectedProducers,
    segments: Segments,
}

impl StateChecker {
    pub fn of(plan: &Plan) -> StateChecker {
        let state = State {
            metadata: Metadata::of(plan),
            relaxed_node: plan.relaxed_node(),
            first_values: plan.first_values.clone(),
            voters: plan.controllers().cold_collect(),
            nodes: plan.nodes.len(),
            stored: plan.store.as_ref().map(|_| StoredLogs::default()),
            ..State::default()
        };
        StateChecker { state: Mutex::new(state) }
    }

    pub fn observe(&self, world: &World, node: usize, event: &Event) {
        let disk = world.disk(node);
        let mut state = self.state.lock().unwrap();
        if event.log().is_some_and(|it| state.ignored.contains(&it.0)) {
            return;
        }
        let (runs_since, disk_usual_since) = (world.running_since(node), disk.healthy_since());
        state.now = Timing {
            at: world.now(),
            elapsed: world.now() + world.scheduler.leaped(),
            running_since: runs_since,
            disk_healthy_since: disk_usual_since,
            long_reads_until: disk.long_reads_until(),
            has_wall_jumped: world.clock(node).has_wall_jumped(),
        };
        let checked = state
            .check_policy(node, event)
            .and_then(|()| state.check_tiers(&disk, node, event))
            .and_then(|()| state.check(&disk, node, event))
            .and_then(|()| state.check_compacted_logs(world, node, event));
        state.count_milestones(&disk, node, event);
        let elections = std::mem::take(&mut state.elections);
        let (reached, nodes) = (std::mem::take(&mut state.just_reached), state.nodes);
        drop(state);
        for milestone in reached {
            (0..nodes).for_each(|node| world.disk(node).triggers().fire(Window::After(milestone)));
        }
        elections.into_iter().for_each(|election| world.record("controller", election));
        raise(world, node, checked);
    }

    /// The last copy of a log was destroyed: nothing is to be held against it any more, nor against an
    /// earlier one whose directory it has.
    pub fn forget(&self, node: usize, event: &Event) {
        let logs = &mut self.state.lock().unwrap().logs;
        if let Some((topic, partition)) = event.log() {
            logs.remove(&Log { node, topic, partition });
        }
        if let Event::LogOpened { dir, .. } = event {
            logs.retain(|log, watched| log.node != node || watched.replica.dir != *dir);
        }
    }

    /// Everything once more, when nothing moves any longer and all clients are gone.
    pub fn finish(&self, world: &World) {
        self.finish_compacted_logs(world);
        let state = self.state.lock().unwrap();
        for (log, watched) in &state.logs {
            let Replica { batches, dir, deleted, .. } = &watched.replica;
            // Retention may be about to take the first segments away.
            let start = watched.replica.complete_from();
            if *deleted || !state.metadata.has_topic(log.topic) {
                continue;
            }
            let look = |volume: &Volume| {
                batches.check_all(*log, volume, dir, start)?;
                indexes::check(*log, batches, (volume, dir), start)
            };
            let disk = world.disk(log.node);
            raise(world, log.node, disk.with_volume(look));
        }
    }

    /// The partitions of clients' topics that a node keeps, each with the nodes whose disks hold as
    /// much of it as any.
    pub fn copies(&self, node: usize) -> Vec<Copies> {
        let logs = &self.state.lock().unwrap().logs;
        let name = |state: &LogState| {
            let (topic, index) = state.replica.dir.file_name()?.to_str()?.rsplit_once('-')?;
            let is_internal = topic.starts_with("__");
            (!is_internal).then_some((topic.to_string(), index.parse().ok()?))
        };
        let is_kept = |state: &LogState| !state.replica.deleted;
        let of_node = logs.iter().filter(|(log, state)| log.node == node && is_kept(state));
        let copies = of_node.filter_map(|(log, state)| {
            let is_same =
                |other: &Log| (other.topic, other.partition) == (log.topic, log.partition);
            let all = || logs.iter().filter(|(other, state)| is_same(other) && is_kept(state));
            let durable_end = all().map(|(_, state)| state.replica.durable_end).max()?;
            let holders = all().filter(|(_, state)| state.replica.durable_end == durable_end);
            Some((name(state)?, holders.map(|(log, _)| log.node).cold_collect()))
        });
        copies.collect()
    }

    /// A node lost its disk, and starts from nothing.
    pub fn forget_node(&self, node: usize) {
        let state = &mut *self.state.lock().unwrap();
        for (log, lost) in state.logs.extract_if(.., |log, _| log.node == node) {
            state.lost_ends.insert(log, lost.replica.acked_end());
        }
        state.quorum.forget(node);
        state.metadata.forget(node);
    }

    /// What befell a cluster, and how often: a batch in which something never came about shows less than
    /// it seems to.
    pub fn reached(&self) -> BTreeMap<String, u64> {
        let state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let possible = if state.nodes > 1 {
            &Milestone::ALL[..]
        } else {
            &[Milestone::RecordsAppended, Milestone::LogCompacted]
        };
        let count =
            |it: &Milestone| (it.name(), state.reached.get(it).copied().unwrap_or_default());
        possible.iter().map(count).cold_collect()
    }

    /// Whether the leader of the quorum counts on this node.
    pub fn is_voter(&self, node: usize) -> bool {
        self.voters().contains(&node)
    }

    /// The nodes that have a vote, as the latest leader of the quorum says.
    pub fn voters(&self) -> Vec<usize> {
        let state = self.state.lock().unwrap();
        let known = state.quorum.latest_voters();
        known.unwrap_or_else(|| state.voters.iter().copied().collect())
    }

    pub fn voters_of_leaders(&self) -> Vec<BTreeSet<usize>> {
        self.state.lock().unwrap().quorum.voters_of_leaders.clone()
    }

    /// The committed metadata.
    pub fn image(&self) -> Arc<MetadataImage> {
        self.state.lock().unwrap().metadata.image().clone()
    }

    pub fn controller_elections(&self) -> usize {
        self.state.lock().unwrap().quorum.elections()
    }

    /// Whether each batch of the log with this name was found in a durable segment or journal.
    pub fn is_durable(&self, node: usize, name: &str) -> bool {
        let state = self.state.lock().unwrap();
        state.logs.iter().any(|(log, known)| {
            let Replica { dir, durable_end, end, .. } = &known.replica;
            log.node == node && dir.ends_with(name) && durable_end == end
        })
    }

    /// Partition 0 of the topic is on the disk of the node up to here.
    pub fn durable_end(&self, node: usize, topic: &str) -> Offset {
        let state = self.state.lock().unwrap();
        let log =
            state.metadata.image().topic(topic).map(|it| Log { node, topic: it.id, partition: 0 });
        log.and_then(|log| state.logs.get(&log)).map_or(Offset(0), |it| it.replica.durable_end)
    }

    pub fn has_topic(&self, name: &str) -> bool {
        self.state.lock().unwrap().metadata.image().topic(name).is_some()
    }

    /// The metadata below is committed.
    pub fn metadata_end(&self) -> Offset {
        self.state.lock().unwrap().metadata.end()
    }

    /// The broker on `node` has served the metadata below.
    pub fn published(&self, node: usize) -> Offset {
        self.state.lock().unwrap().metadata.published(node)
    }

    /// The committed image at `since`, and each later one with other ACLs or credentials.
    pub fn access_images(&self, since: Offset) -> Vec<Arc<MetadataImage>> {
        self.state.lock().unwrap().metadata.access_images(since)
    }

    pub fn quotas_changed(&self) -> Offset {
        self.state.lock().unwrap().metadata.quotas_changed
    }

    /// How many records were acknowledged: 0 means that a run tried nothing.
    pub fn acknowledged(&self) -> i64 {
        self.state.lock().unwrap().acknowledged
    }
}

/// What would be lost records of a topic is a lost decision there.
fn as_metadata_violation(log: Log, broken: Violation) -> Violation {
    let Violation { invariant, evidence } = broken;
    let is_loss = matches!(
        invariant,
        OffsetNeverChanges
            | CommittedNeverChanges
            | HighWatermarkNeverFalls
            | DurableBeforeAck
            | AcknowledgedNeverLost
    );
    let is_metadata = log.topic == TopicId::METADATA;
    Violation::new(if is_metadata && is_loss { CommittedMetadataKept } else { invariant }, evidence)
}

fn raise(world: &World, node: usize, checked: Verdict) {
    if let Err(Violation { invariant, evidence }) = checked {
        Violation::new(invariant, format!("{}: {evidence}", world.name(node))).raise();
    }
}

fn check_durable(disk: &NodeDisk, log: Log, replica: &mut Replica, end: Offset) -> Verdict {
    // After a failed sync the page cache may have a topic id that the disk never gets.
    let is_first = replica.durable_end <= replica.start && end > replica.start;
    if is_first && disk.losses() == 0 {
        disk.with_volume(|volume| files::check_topic_id(volume, log, &replica.dir))?;
    }
    disk.with_volume(|volume| replica.on_durable(volume, end))
}

fn check_indexes(disk: &NodeDisk, log: Log, replica: &mut Replica) -> Verdict {
    // A failed sync may garble any page that was not synced. The next start writes these anew.
    // A start does not complete the indexes of a damaged segment. Its repair does.
    if disk.has_failed_sync() || replica.is_under_repair {
        return Ok(());
    }
    let (batches, dir) = (&replica.batches, &replica.dir);
    let start = replica.complete_from().max(replica.indexes_checked_end);
    replica.indexes_checked_end = batches.iter().next_back().map_or(start, |last| last.segment);
    disk.with_volume(|volume| indexes::check(log, batches, (volume, dir), start))
}

fn check_retention(
    disk: &NodeDisk,
    log: Log,
    replica: &mut Replica,
    event: &Event,
    is_tiered: bool,
) -> Verdict {
    match event {
        Event::SegmentsExpired { first, rules, .. } => {
            let expired =
                ExpiredSegments { log, from: replica.start, first: *first, rules: *rules };
            // A tiered log keeps expired segments until they are uploaded. `stored/settled` demands that they go.
            let (batches, high_watermark) =
                (&replica.batches, if is_tiered { Offset(0) } else { replica.high_watermark });
            disk.with_volume(|v| expired.check(batches, v, &replica.dir, high_watermark))?;
            replica.on_segments_expired(*first)
        }
        Event::LogStartMoved { start, cause, .. } => {
            replica.on_start_moved(*start, cause)?;
            match log.topic == TopicId::METADATA {
                true => disk.with_volume(|v| metadata::check_start(v, &replica.dir, *start)),
                false => Ok(()),
            }
        }
        _ => Ok(()),
    }
}

fn check_fetch(log: Log, replica: &Replica, event: &Event, now: Timing) -> Verdict {
    let Replica { batches, high_watermark, last_advance: moved, .. } = replica;
    match *event {
        Event::Fetched { from, at, len, limit, .. } => {
            FetchedRange { from, at, len, limit }.check(log, batches, *high_watermark)
        }
        Event::FetchExpired { from, limit, bytes_min, bytes_max, waited, .. } => {
            let expired = FetchExpired { from, limit, bytes_min, bytes_max, waited };
            expired.check(log, batches, *moved, now)
        }
        _ => Ok(()),
    }
}

impl State {
    fn check(&mut self, disk: &NodeDisk, node: usize, event: &Event) -> Verdict {
        match event {
            // The clients of the queue have its model.
            Event::Share { .. } => Ok(()),
            Event::ProducerIdAllocated { id } => self.metadata.on_producer_id_allocated(*id),
            Event::MetadataPublished { end } => self.metadata.on_published(node, *end),
            Event::DecisionAnswered { end } => self.metadata.on_decision_answered(*end),
            Event::VotersInForce { at, log_end, leads, voters } => {
                let committed_end = self.metadata_log_end();
                let change =
                    VotersInForce { at: *at, voters: voters.iter().copied().cold_collect() };
                let count = self.quorum.voters_of(node).map(|before| before.len());
                if *leads && count.is_some_and(|count| count != voters.len()) {
                    self.on_reached(Milestone::VotersChanged);
                }
                self.quorum.on_voters(node, change, (*log_end, committed_end), *leads)
            }
            Event::VoteGranted { .. } | Event::QuorumLed { .. } => {
                self.check_quorum(disk, node, event)
            }
            _ => match event.log() {
                Some((topic, partition)) => {
                    let log = Log { node, topic, partition };
                    self.follow_repairs(disk, log)?;
                    self.check_log(disk, log, event)
                        .map_err(|broken| as_metadata_violation(log, broken))
                }
                None => Ok(()),
            },
        }
    }

    /// The partition may have moved away and come back. A broker that lags may learn that late.
    fn forget_if_returned(&mut self, log: Log) {
        let is_gone = self.logs.get(&log).is_some_and(|state| state.replica.deleted);
        if is_gone && !self.metadata.knows_of_deletion(log.node, log.topic) {
            self.logs.remove(&log);
        }
    }

    fn check_log(&mut self, disk: &NodeDisk, log: Log, event: &Event) -> Verdict {
        let now = self.now;
        if let Event::LogOpened { .. } = event {
            self.forget_if_returned(log);
            return self.recovered(disk, log, event);
        }
        if self.damaged.contains(&log) && !matches!(event, Event::LogDeleted { .. }) {
            // Its process has not ended yet.
            return Ok(());
        }
        let LogState { replica, sequences, segments } = self.log_state(log);
        if replica.deleted {
            return Ok(());
        }
        match event {
            Event::LogNotOpened { is_damaged: true, why, .. } => {
                let evidence = format!("{log} is refused, and its disk is sound: {why}");
                return broken(RecoveryKeepsDurable, evidence);
            }
            Event::Configured { synced, segment_ms, .. } => {
                replica.on_configured(*synced);
                segments.on_configured(*segment_ms);
            }
            Event::Appended { base, end, epoch, .. } => {
                let appended =
                    disk.with_volume(|v| replica.on_appended(v, *base, *end, *epoch).cloned())?;
                let is_mirrored = appended.sent.is_some_and(|sent| is_mirrored_id(sent.producer));
                match replica.is_internal() || is_mirrored {
                    // Coordinators write offsets in the name of a producer, and do not number them.
                    // The source of a mirror may have deleted some of a producer's batches.
                    true => sequences.apply(&appended),
                    false => sequences.on_appended(log, &appended)?,
                }
                sequences.note_time(&appended, now.elapsed);
                let (batches, durable_end) = (&replica.batches, replica.durable_end);
                segments.on_appended(log, &appended, batches, durable_end, now)?;
                self.check_leader_is_complete(log, *base)?;
                self.on_batch_written(disk, log, &appended)?;
            }
            Event::Replicated { base, end, epoch, .. } => {
                self.replicated(disk, log, (*base, *end), *epoch)?;
            }
            Event::Truncated { start, end, .. } => self.truncated(disk, log, (*start, *end))?,
            Event::DuplicateBatch { base, end, sent, .. } => {
                sequences.on_duplicate(log, sent, (*base, *end), &replica.batches)?;
            }
            Event::OutOfOrderSequence { sent, .. } => sequences.on_refused(log, sent)?,
            Event::ProducersChecked { producers, .. } => {
                sequences.on_check(producers, now.elapsed);
                sequences.on_producers(log, producers, &replica.batches)?;
                check_indexes(disk, log, replica)?;
            }
            Event::Durable { end, .. } => check_durable(disk, log, replica, *end)?,
            Event::Acknowledged { base, end, acks, .. } => {
                replica.on_acknowledged(*end, *acks)?;
                self.acknowledged += end.0 - base.0;
                self.check_answer(log, *end, *acks)?;
            }
            Event::RecordsDeleted { start, .. } => self.check_deletion(log, *start)?,
            Event::Fetched { from, .. } | Event::FetchExpired { from, .. }
                if *from >= replica.start =>
            {
                check_fetch(log, replica, event, now)?;
            }
            Event::LogDeleted { .. } => {
                let acked_end = replica.acked_end();
                replica.on_deleted();
                *sequences = ExpectedProducers::default();
                // The partition may come and go once more before a slow leader counts this.
                let lost_end = self.lost_ends.entry(log).or_default();
                *lost_end = acked_end.max(*lost_end);
            }
            _ => self.check_ends(disk, log, event)?,
        }
        Ok(())
    }

    /// How far a log reaches, and from where.
    fn check_ends(&mut self, disk: &NodeDisk, log: Log, event: &Event) -> Verdict {
        let is_tiered = self.was_tiered(log.topic);
        let LogState { replica, sequences, .. } = self.log_state(log);
        match event {
            Event::ProducersInstalled { producers, .. } => {
                *sequences = ExpectedProducers::default();
                sequences.on_recovered(log, producers, &replica.batches, replica.start)?;
            }
            Event::HighWatermark { offset, epoch, .. } => {
                replica.leader_epoch = *epoch;
                self.high_watermark(disk, log, *offset, *epoch)?
            }
            Event::MetadataCommitted { offset, epoch } => {
                replica.on_metadata_committed(*offset);
                self.high_watermark(disk, log, *offset, *epoch)?;
            }
            Event::SnapshotWritten { end, epoch } => {
                replica.end_at_snapshot = replica.end;
                let dir = replica.dir.clone();
                let State { metadata, .. } = self;
                disk.with_volume(|v| {
                    metadata.on_snapshot_written(log.node, (v, &dir), *end, *epoch)
                })?;
            }
            Event::DeleteRecordsRequested { start, .. } => {
                replica.on_delete_records_requested(*start)?;
                self.tell_others_of_start(log);
            }
            Event::SegmentsCleaned { old, rules, .. } => self.cleaned(disk, log, old, rules)?,
            Event::SegmentsReplaced { base, .. } => {
                replica.indexes_checked_end = replica.indexes_checked_end.min(*base);
                replica.batches.on_replaced();
            }
            Event::SegmentsExpired { .. } | Event::LogStartMoved { .. } => {
                check_retention(disk, log, replica, event, is_tiered)?;
                self.tell_others_of_start(log);
            }
            _ => {}
        }
        Ok(())
    }

    fn recovered(&mut self, disk: &NodeDisk, log: Log, event: &Event) -> Verdict {
        let Event::LogOpened { dir, start, end, epochs, producers, .. } = event else {
            return Ok(());
        };
        self.check_replaced(log)?;
        let span = (*start, *end);
        let losses = disk.losses();
        if log.topic == TopicId::METADATA {
            self.metadata.on_opened(log.node);
            self.process_started(disk, log.node, dir, *start)?;
        }
        self.forget_previous_logs(log, dir);

        // An old log is as if records had been committed up to its first offset, and then deleted.
        let first =
            self.first_values.offset(&dir.file_name().unwrap_or_default().to_string_lossy());
        self.log_state(log).replica.on_start_of_others(first);
        self.committed_log(log).on_high_watermark(first);

        let now = self.now;
        let LogState { replica, sequences, segments } = self.log_state(log);
        segments.on_recovered();
        sequences.on_start(producers, now.elapsed, now.has_wall_jumped);
        let acked_end = replica.acked_end();
        let change = disk.with_volume(|volume| replica.on_recovered(volume, dir, span, losses))?;
        disk.with_volume(|volume| files::check_epochs(volume, dir))?;
        epochs::recovered(log, epochs, &replica.batches, span)?;
        sequences.on_truncated(&change.lost, &replica.batches);
        change.found.iter().for_each(|batch| sequences.apply(batch));
        sequences.on_recovered(log, producers, &replica.batches, *start)?;
        // With the power on every replica keeps what it has.
        let relaxed = replica.without_flush && losses > 0;
        match self.relaxed_node {
            // The other replicas have synced.
            Some(node) if relaxed && node == log.node => self.on_rolled_back(log, acked_end),
            _ if relaxed => self.committed_log(log).forget_from(*end),
            _ => {}
        }
        let committed_log = self.committed_log(log);
        change.found.iter().try_for_each(|batch| committed_log.on_written(log, batch))?;
        Ok(())
    }

    /// A process has opened its metadata log, and written nothing yet.
    fn process_started(
        &self,
        disk: &NodeDisk,
        node: usize,
        metadata_dir: &Path,
        start: Offset,
    ) -> Verdict {
        let of_node = self.logs.iter().filter(|(log, _)| log.node == node);
        let replicas = of_node.map(|(_, watched)| &watched.replica);
        let epoch = self.quorum.epoch_of(node);
        disk.with_volume(|volume| {
            metadata::check_start(volume, metadata_dir, start)?;
            files::check(volume, metadata_dir, epoch, replicas)
        })
    }

    /// A log of the same name was there, of a topic that is gone by now.
    fn forget_previous_logs(&mut self, log: Log, dir: &Path) {
        let others = self.logs.iter_mut().filter(|(other, watched)| {
            other.node == log.node && **other != log && watched.replica.dir == dir
        });
        others.for_each(|(_, other)| other.replica.on_deleted());
    }

    fn log_state(&mut self, log: Log) -> &mut LogState {
        if !self.logs.contains_key(&log) {
            let mut state = LogState::new(log);
            let start = self.replicas(log).map(|(_, other)| other.replica.latest_start()).max();
            state.replica.on_start_of_others(start.unwrap_or_default());
            self.logs.insert(log, state);
            self.committed_log(log).contents.excuse_missed_deletions();
        }
        self.logs.get_mut(&log).expect("it was just inserted")
    }

    /// So much of the metadata log is committed, as anybody has said.
    fn metadata_log_end(&self) -> Offset {
        let committed = self.committed_logs.get(&(TopicId::METADATA, 0));
        committed.map_or(Offset(0), CommittedLog::end)
    }

    fn committed_log(&mut self, log: Log) -> &mut CommittedLog {
        self.committed_logs.entry((log.topic, log.partition)).or_default()
    }
}

impl LogState {
    fn new(log: Log) -> LogState {
        LogState {
            replica: Replica::new(log),
            sequences: ExpectedProducers::default(),
            segments: Segments::default(),
        }
    }
}

impl std::fmt::Display for Log {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "log {}-{}", self.topic, self.partition)
    }
}
