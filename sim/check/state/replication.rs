//! What the replicas of a partition have together: what counts as committed is on all that may lead
//! (`HighWatermarkNeverFalls`, `DurableBeforeAck`, `InSyncReplicasComplete`), and stays there
//! (`TruncationKeepsCommitted`).
//!
//! Who leads and who is in sync is what the metadata log says, whatever the leader believes. The
//! metadata log itself is committed by a majority of its voters (`CommittedMetadataKept`).
//!
//! A replica may cut off a committed record in one case: it is neither in sync nor eligible, does
//! not know of the commit, and still follows a leader of an earlier epoch, which lacks the record
//! (`TruncationKeepsCommitted`). What retention had deleted on such a replica does not count as cut
//! off.

use std::collections::BTreeSet;

use ottla_base::env::probe::Event;
use ottla_base::types::{LeaderEpoch, NodeId, Offset, TopicId, TopicIdPartition};
use ottla_metadata::topic::PartitionRegistration;
use ottla_protocol::records::batch::Batch;
use ottla_sim_invariants::Invariant::{
    DurableBeforeAck, HighWatermarkNeverFalls, InSyncReplicasComplete, TruncationKeepsCommitted,
};
use ottla_sim_invariants::coordinators::ReplicaLog;
use ottla_sim_plan::Plan;
use ottla_sim_plan::fault::ReplicatedLog;
use ottla_sim_world::disk::NodeDisk;
use ottla_sim_world::disk::faults::FailureReason;
use ottla_sim_world::triggers::Milestone;
use ottla_sim_world::world::{World, id_of, node_of};

use super::committed_log::CommittedLog;
use super::compacted_logs::topic_option;
use super::image::{self, View};
use super::replica::Replica;
use super::{Log, LogState, State, StateChecker, Verdict, broken};
use crate::state::expected_producers::ExpectedProducers;

impl State {
    /// A node has appended the batch, and it reads back with the right checksum.
    pub(super) fn on_batch_written(
        &mut self,
        disk: &NodeDisk,
        log: Log,
        batch: &image::Batch,
    ) -> Verdict {
        if log.topic == TopicId::METADATA
            && let Some(whole) =
                disk.with_volume(|v| batch.whole(v, View::Cache, &self.logs[&log].replica.dir))
        {
            self.metadata.on_written(whole);
        }
        self.committed_log(log).on_written(log, batch)
    }

    /// What it covers joins what is committed.
    pub(super) fn high_watermark(
        &mut self,
        disk: &NodeDisk,
        log: Log,
        offset: Offset,
        epoch: LeaderEpoch,
    ) -> Verdict {
        // A follower that has begun anew at the start of its leader says nothing about any record.
        let replica = &self.log_state(log).replica;
        let is_empty = replica.has_followed && offset == replica.start;
        if offset > self.committed_log(log).end()
            && !is_empty
            && !self.was_committed(log, offset, epoch)
        {
            self.check_replicated(log, offset, epoch)?;
            self.committed_log(log).on_high_watermark(offset);
        }
        let leads = log.topic != TopicId::METADATA && self.leads(log, epoch);
        let State { logs, committed_logs, metadata, now, stored, .. } = self;
        let mut model = stored.as_mut().and_then(|it| it.logs.get_mut(&(log.topic, log.partition)));
        model.iter_mut().for_each(|it| it.on_high_watermark(offset, now.at));
        let LogState { replica, .. } = logs.entry(log).or_insert_with(|| LogState::new(log));
        let counted = if leads { replica.acked_end() } else { replica.end };
        replica.on_high_watermark(offset, counted, now.at)?;
        let committed_log = committed_logs.entry((log.topic, log.partition)).or_default();
        // The leader cannot compare what it has deleted. A follower with other records there deletes them,
        // too, before it is in sync.
        let deleted_end = if leads { Offset(0) } else { replica.latest_start() };
        for batch in replica.batches.after_offset(replica.compared_end) {
            if batch.end > offset {
                break;
            }
            replica.compared_end = batch.end;
            if batch.end <= deleted_end && log.topic != TopicId::METADATA {
                continue;
            }
            committed_log.on_committed(log, batch)?;
            if let Some(model) = &mut model {
                model.on_committed(batch.base, || {
                    disk.with_volume(|v| batch.whole(v, View::Cache, &replica.dir))
                });
            }
            if topic_option(metadata.image(), log.topic, "cleanup.policy").is_some() {
                let read = || disk.with_volume(|v| batch.whole(v, View::Cache, &replica.dir));
                committed_log.contents.on_committed(batch.base, read);
            }
            if log.topic == TopicId::METADATA {
                // Others may have synced it, and a failed sync may have garbled it here. Only what
                // recovery has found was not seen when it was written.
                let read = || disk.with_volume(|v| batch.whole(v, View::Cache, &replica.dir));
                let whole = metadata.take_written(batch.base, batch.epoch).or_else(read);
                whole.map_or(Ok(()), |whole| metadata.on_committed(log, &whole))?;
            }
        }
        self.check_members()
    }

    /// The node or its leader has said so before. A power loss may have taken the records from another
    /// replica since, in a topic that does not sync.
    fn was_committed(&self, log: Log, offset: Offset, epoch: LeaderEpoch) -> bool {
        let known = self.metadata.partition((log.topic, log.partition), epoch);
        let leader = known.and_then(|partition| partition.leader).map(node_of);
        let said = |node| self.logs.get(&Log { node, ..log }).map(|it| it.replica.committed_end);
        [Some(log.node), leader].into_iter().flatten().filter_map(said).any(|said| said >= offset)
    }

    fn leads(&self, log: Log, epoch: LeaderEpoch) -> bool {
        let known = self.metadata.partition((log.topic, log.partition), epoch);
        known.is_some_and(|partition| partition.leader == Some(id_of(log.node)))
    }

    /// The replicas of a log on other nodes.
    pub(super) fn replicas(&self, log: Log) -> impl Iterator<Item = (usize, &LogState)> {
        let is_other = move |other: &Log| {
            (other.topic, other.partition) == (log.topic, log.partition) && other.node != log.node
        };
        self.logs.iter().filter(move |(other, _)| is_other(other)).map(|(log, it)| (log.node, it))
    }

    /// Nobody has said before that so much is committed.
    fn check_replicated(&self, log: Log, offset: Offset, epoch: LeaderEpoch) -> Verdict {
        if log.topic == TopicId::METADATA {
            let alone = BTreeSet::from([log.node]);
            let configured = if self.voters.is_empty() { &alone } else { &self.voters };
            let in_force = self.quorum.voters_of(log.node).filter(|it| !it.is_empty());
            let voters = in_force.as_ref().unwrap_or(configured);
            let holders: Vec<usize> =
                voters.iter().copied().filter(|voter| self.holds(*voter, log, offset)).collect();
            if holders.len() > voters.len() / 2 {
                return Ok(());
            }
            let evidence = format!(
                "{log} is committed below {offset}; of the voters {voters:?} only {holders:?} hold it"
            );
            return broken(HighWatermarkNeverFalls, evidence);
        }
        let known = self.metadata.partition((log.topic, log.partition), epoch);
        // A test without metadata.
        let Some(partition) = known else { return Ok(()) };
        if partition.leader != Some(id_of(log.node)) {
            let evidence = format!(
                "{log} is committed below {offset} in epoch {}, says one who does not lead it: \
                 {partition:?}",
                epoch.0
            );
            return broken(HighWatermarkNeverFalls, evidence);
        }
        let lacks = |member: &&NodeId| !self.holds(node_of(**member), log, offset);
        if let Some(lacking) = partition.isr.iter().find(lacks) {
            let end = self.acked_end(node_of(*lacking), log);
            let evidence = format!(
                "{log} is committed below {offset} in epoch {}, and {lacking:?} has it below {end:?}: \
                 {partition:?}",
                epoch.0
            );
            return broken(HighWatermarkNeverFalls, evidence);
        }
        Ok(())
    }

    fn acked_end(&self, node: usize, log: Log) -> Option<Offset> {
        Some(self.logs.get(&Log { node, ..log })?.replica.acked_end())
    }

    /// Does the node keep everything below `end`, as `log` has it?
    fn holds(&self, node: usize, log: Log, end: Offset) -> bool {
        if self.lost_ends.get(&Log { node, ..log }).is_some_and(|lost| *lost >= end) {
            return true;
        }
        let Some(other) = self.logs.get(&Log { node, ..log }) else { return end == Offset(0) };
        if other.replica.deleted {
            // That node has heard earlier that the topic is gone, or the partition has moved away from it.
            return !self.metadata.has_topic(log.topic) || end == Offset(0);
        }
        let last = |state: &LogState| {
            let last = state.replica.batches.after_offset(Offset(end.0 - 1)).next()?;
            (last.base < end).then_some((last.base, last.end, last.epoch, last.hash))
        };
        let is_same = match (self.logs.get(&log).and_then(last), last(other)) {
            (Some((base, end, epoch, hash)), Some(theirs)) => {
                let id = (log.topic, log.partition);
                let is_same = |it: &CommittedLog| it.is_same(base, hash, theirs.3);
                (base, end, epoch) == (theirs.0, theirs.1, theirs.2)
                    && (hash == theirs.3 || self.committed_logs.get(&id).is_some_and(is_same))
            }
            // Deleted on one of them.
            _ => true,
        };
        is_same && other.replica.acked_end() >= end
    }

    /// So many replicas keep the records that a producer is told about.
    pub(super) fn check_acknowledged(&self, log: Log, end: Offset) -> Verdict {
        let id = (log.topic, log.partition);
        let Some(partition) = self.metadata.image().partition(id.0, id.1) else { return Ok(()) };
        let known = self.metadata.replica_count_min(log, self.logs[&log].replica.leader_epoch);
        let needed = self.metadata.isr_min(log.topic).min(partition.replicas.len()).min(known);
        let holders = partition.replicas.iter().filter(|id| self.holds(node_of(**id), log, end));
        let holders: Vec<_> = holders.collect();
        if holders.len() < needed {
            let evidence = format!(
                "{log} acknowledges below {end}; {needed} replicas are to have it, and {holders:?} do"
            );
            return broken(DurableBeforeAck, evidence);
        }
        Ok(())
    }

    /// Whoever may lead next has everything that anybody was told of.
    fn check_members(&mut self) -> Verdict {
        for ((topic, partition), old, new) in self.metadata.take_changed() {
            if let Some(old) = old {
                self.count_change(&old, &new);
            }
            let PartitionRegistration { leader, isr, elr, leader_epoch, .. } = &*new;
            let epoch = leader_epoch.0;
            self.elections.push(format!(
                "{topic}-{partition}: leader {leader:?} in epoch {epoch}, in sync {isr:?}, eligible {elr:?}"
            ));
            let Some(end) = self.committed_logs.get(&(topic, partition)).map(CommittedLog::end)
            else {
                continue;
            };
            // An old log that has no records yet is complete on a replica that has not created it.
            let name = self.metadata.image().topic_by_id(topic).map(|topic| &*topic.name);
            if name.is_some_and(|name| end <= self.first_values.offset(name)) {
                continue;
            }

            for member in new.isr.iter().chain(&new.elr) {
                let log = Log { node: node_of(*member), topic, partition };
                // Without one its last copy was destroyed, or the partition is new there.
                let Some(kept) = self.acked_end(log.node, log) else { continue };
                if kept < end && self.had_before_rollback(log, end) {
                    if new.leader == Some(*member) {
                        self.on_reached(Milestone::ShortReplicaElected);
                    }
                } else if kept < end {
                    let evidence = format!(
                        "{log} is committed below {end}, and {member:?}, which has it below {kept}, \
                         may lead: {new:?}"
                    );
                    return broken(InSyncReplicasComplete, evidence);
                }
            }
        }
        Ok(())
    }

    /// A replica has written a batch of its leader. Compaction may have removed those before it.
    pub(super) fn replicated(
        &mut self,
        disk: &NodeDisk,
        log: Log,
        (base, end): (Offset, Offset),
        epoch: LeaderEpoch,
    ) -> Verdict {
        let before = self.log_state(log).replica.end;
        let has_gap = before < base && self.committed_log(log).has_gap(before, base);
        let now = self.now;
        let LogState { replica, sequences, .. } = self.log_state(log);
        replica.has_followed = true;
        if has_gap {
            replica.on_gap(base);
        }
        let appended = disk.with_volume(|v| replica.on_appended(v, base, end, epoch).cloned())?;
        sequences.apply(&appended);
        sequences.note_time(&appended, now.elapsed);
        self.committed_log(log).on_written(log, &appended)
    }

    /// A replica has cut off what its leader does not have.
    pub(super) fn truncated(
        &mut self,
        disk: &NodeDisk,
        log: Log,
        (start, end): (Offset, Offset),
    ) -> Verdict {
        let registered = self.metadata.image().partition(log.topic, log.partition).cloned();
        let LogState { replica, sequences, segments } = self.log_state(log);
        replica.has_followed = true;
        // A later leader may have committed what an earlier one lacked. A replica that nobody counts on may
        // still follow the earlier one, and copies these records again.
        let dispensable =
            registered.filter(|now| now.complete_replicas().all(|id| id != id_of(log.node)));
        let follows_former = dispensable.as_ref().is_some_and(|now| {
            replica.leader_epoch < now.leader_epoch && replica.committed_end <= end
        });
        // Such a replica may also begin again before its start, where the store ends. It had deleted those records already.
        let kept_from = if dispensable.is_some() { replica.start } else { Offset(0) };
        let first = disk.with_volume(|v| image::segments(v, &replica.dir).first().copied());
        let lost = replica.on_truncated(first.unwrap_or(start), (start, end));
        sequences.on_truncated(&lost, &replica.batches);
        if start == end {
            sequences.on_restarted();
        }
        sequences.on_rebuilt(start);
        segments.on_recovered();
        if start == end && self.was_tiered(log.topic) {
            // It begins where the store ends, with the producers of its leader. If it leads, the others follow that start.
            self.log_state(log).sequences = ExpectedProducers::default();
            self.tell_others_of_start(log);
        }
        let committed_log = self.committed_log(log);
        let mut removed = lost.iter().filter(|batch| batch.end > kept_from && !follows_former);
        if let Some(batch) = removed.find(|batch| committed_log.has(batch)) {
            let evidence = format!("{log} is cut at {end}, and this is committed: {batch:?}");
            return broken(TruncationKeepsCommitted, evidence);
        }
        Ok(())
    }

    /// Replicas follow each other in where they begin.
    pub(super) fn tell_others_of_start(&mut self, log: Log) {
        let Some(start) = self.logs.get(&log).map(|it| it.replica.latest_start()) else { return };
        let others = self.logs.iter_mut().filter(|(other, _)| {
            (other.topic, other.partition) == (log.topic, log.partition) && other.node != log.node
        });
        others.for_each(|(_, other)| other.replica.on_start_of_others(start));
    }

    /// Somebody votes, or leads.
    pub(super) fn check_quorum(&mut self, disk: &NodeDisk, node: usize, event: &Event) -> Verdict {
        let log = Log { node, topic: TopicId::METADATA, partition: 0 };
        let Some(dir) = self.logs.get(&log).map(|state| state.replica.dir.clone()) else {
            return Ok(());
        };
        let quorum = &mut self.quorum;
        disk.with_volume(|volume| match event {
            Event::VoteGranted { epoch, candidate } => {
                quorum.on_vote(node, (volume, &dir), *epoch, *candidate)
            }
            Event::QuorumLed { epoch, .. } => quorum.on_led(node, (volume, &dir), *epoch),
            _ => Ok(()),
        })
    }

    /// Adds nodes to `core` until it can serve every partition: somebody complete, and as many
    /// replicas as writers ask for.
    fn complete_core(&self, core: &mut BTreeSet<usize>) {
        for topic in self.metadata.image().topics.values() {
            let isr_min = self.metadata.isr_min(topic.id);
            for (&index, partition) in topic.partitions.iter() {
                // When nobody is known to be complete, the last leader is elected once it is back.
                let is_known = !partition.isr.is_empty() || !partition.elr.is_empty();
                let last = if is_known { &[][..] } else { &partition.last_known_elr };
                let eligible = partition.isr.iter().chain(&partition.elr).chain(last);
                let mut eligible = eligible.map(|id| node_of(*id));
                let first = eligible.clone().next();
                if !eligible.any(|node| core.contains(&node)) {
                    core.extend(first);
                }
                let replicas = || partition.replicas.iter().map(|id| node_of(*id));
                // A leader that has restarted serves only after another complete replica has fetched.
                let has_not_begun = |node| {
                    let log = Log { node, topic: topic.id, partition: index };
                    self.logs
                        .get(&log)
                        .is_some_and(|it| it.replica.leader_epoch < partition.leader_epoch)
                };
                if let Some(leader) = partition.leader.map(node_of).filter(|it| has_not_begun(*it))
                {
                    let peers =
                        || partition.complete_replicas().map(node_of).filter(|it| *it != leader);
                    if !peers().any(|node| core.contains(&node)) {
                        core.extend(peers().next());
                    }
                }
                for node in replicas() {
                    if replicas().filter(|node| core.contains(node)).count() < isr_min {
                        core.insert(node);
                    }
                }
            }
        }
    }
}

fn read_batches(disk: &NodeDisk, replica: &Replica, from: Offset) -> Option<Vec<Batch>> {
    disk.with_volume(|volume| {
        let read = |batch: &image::Batch| {
            let is_intact = batch.is_in(volume, View::Cache, &replica.dir);
            batch.whole(volume, View::Cache, &replica.dir).filter(|_| is_intact)
        };
        replica.batches.after_offset(from.max(replica.start)).map(read).collect()
    })
}

impl StateChecker {
    /// All nodes: the leader of the log, its followers, and then the others.
    pub fn nodes_by_role(&self, plan: &Plan, of: ReplicatedLog) -> Vec<usize> {
        let state = self.state.lock().unwrap();
        let first: Vec<usize> = match of {
            ReplicatedLog::Metadata => {
                state.quorum.latest_leader.into_iter().chain(plan.controllers()).collect()
            }
            ReplicatedLog::FirstPartition => {
                let topic = state.metadata.image().topic(&plan.topics[0].name);
                let partition = topic.and_then(|topic| topic.partition(0)).into_iter();
                let ids = partition.flat_map(|it| it.leader.iter().chain(&it.replicas));
                ids.map(|id| node_of(*id)).collect()
            }
        };
        let mut seen = BTreeSet::new();
        first.into_iter().chain(0..plan.nodes.len()).filter(|node| seen.insert(*node)).collect()
    }

    /// See `Harness::replica_log`.
    pub fn replica_log(
        &self,
        world: &World,
        node: usize,
        (topic, partition): TopicIdPartition,
        from: Offset,
    ) -> Option<ReplicaLog> {
        let state = self.state.lock().unwrap();
        let image = state.metadata.image().clone();
        let replica = &state.logs.get(&Log { node, topic, partition })?.replica;
        if replica.deleted || state.metadata.published(node) < image.provenance.end {
            return None;
        }

        // A directory that goes offline fails an append after its write, and the coordinator rolls that back.
        let has_disk_error = world.disk(node).reasons().contains(&FailureReason::Error);
        if has_disk_error && replica.high_watermark < replica.end {
            return None;
        }

        Some(ReplicaLog {
            batches: read_batches(&world.disk(node), replica, from)?,
            end: replica.end,
            high_watermark: replica.high_watermark,
            image,
        })
    }

    /// The batches of a replica from an offset on. `None` while its files are being replaced.
    pub fn batches(
        &self,
        world: &World,
        node: usize,
        (topic, partition): TopicIdPartition,
        from: Offset,
    ) -> Option<Vec<Batch>> {
        let state = self.state.lock().unwrap();
        let replica = &state.logs.get(&Log { node, topic, partition })?.replica;
        read_batches(&world.disk(node), replica, from)
    }

    /// Whether all partitions go on without this node.
    pub fn is_replaceable(&self, node: usize) -> bool {
        let state = self.state.lock().unwrap();
        let mut partitions =
            state.metadata.image().topics.values().flat_map(|it| it.partitions.values());
        partitions.all(|it| it.leader.is_some() && !it.isr.contains(&id_of(node)))
    }

    pub fn is_fenced(&self, node: usize) -> bool {
        self.state.lock().unwrap().metadata.image().broker(id_of(node)).is_some_and(|it| it.fenced)
    }

    /// Describes a partition that has a replica out of sync, or is being reassigned.
    pub fn under_replicated(&self) -> Option<String> {
        let state = self.state.lock().unwrap();
        // A reassignment may have taken the damaged replica away.
        let is_assigned = |log: &&Log| {
            let partition = state.metadata.image().partition(log.topic, log.partition);
            partition.is_some_and(|it| it.replicas.contains(&id_of(log.node)))
        };
        if let Some(log) = state.damaged.iter().find(is_assigned) {
            return Some(format!("{log} is damaged on node {}", log.node));
        }
        state.metadata.image().topics.values().find_map(|topic| {
            let (index, partition) = topic
                .partitions
                .iter()
                .find(|(_, it)| it.is_reassigning() || it.isr.len() < it.replicas.len())?;
            Some(format!("{}-{index} is {partition:?}", topic.name))
        })
    }

    /// The nodes that are to be enough, with `core` among them.
    pub fn core_with(&self, mut core: BTreeSet<usize>) -> BTreeSet<usize> {
        self.state.lock().unwrap().complete_core(&mut core);
        core
    }
}
