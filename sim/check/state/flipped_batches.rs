//! Follows a replica in whose batches bits have flipped, so that all other checks can go on.
//!
//! Each batch remembers its flipped bit, and the checkers read it as it was written. No probe tells of a
//! repair, so each new file of such a replica is read: it may have only what was committed at its
//! offsets, and lack only what compaction has removed somewhere (`CommittedNeverChanges`).
//!
//! A partition has one damaged replica at a time, and needs two replicas for a write. So an intact one is
//! always electable, and each repair must succeed in the end.

use std::collections::BTreeMap;
use std::path::Path;

use ottla_base::env::probe::Event;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{Offset, TopicId};
use ottla_coordinator::share;
use ottla_sim_invariants::Invariant::CommittedNeverChanges;
use ottla_sim_invariants::Violation;
use ottla_sim_plan::Plan;
use ottla_sim_world::disk::NodeDisk;
use ottla_sim_world::disk::volume::Volume;
use ottla_sim_world::prng::Prng;
use ottla_sim_world::world::World;

use super::background::cleaned_end;
use super::cleaning::CleanedSegment;
use super::committed_log::CommittedLog;
use super::compacted_logs::topic_option;
use super::image::{self, Batch, Flip, View, segment_path, segments};
use super::replica::Replica;
use super::{Log, State, StateChecker, Verdict, broken, raise};
use crate::damage::recovery_point;

/// Compacted logs are the hardest to repair, and most logs are not compacted.
const PREFERS_COMPACTED: f64 = 0.7;

/// The inode of each segment at the last look, by its base offset.
pub(super) type SegmentFiles = BTreeMap<Offset, u64>;

impl StateChecker {
    /// Flips a bit in a drawn batch of `node`, if it has one that another replica has intact. Says where.
    pub fn flip_batch(
        &self,
        world: &World,
        plan: &Plan,
        node: usize,
        prng: &mut Prng,
    ) -> Option<String> {
        let state = &mut *self.state.lock().unwrap();
        let disk = world.disk(node);

        let logs = state.logs.keys().filter(|log| log.node == node);
        let logs = logs.filter(|log| state.may_damage(world, plan, **log));
        let mut choices: Vec<_> = logs.map(|log| (*log, state.flippable(&disk, *log))).collect();
        choices.retain(|(_, batches)| !batches.is_empty());

        let is_compacted = |(log, _): &(Log, Vec<Batch>)| {
            let policy = topic_option(state.metadata.image(), log.topic, "cleanup.policy");
            policy == Some("compact")
        };
        if choices.iter().any(is_compacted) && prng.happens(PREFERS_COMPACTED) {
            choices.retain(is_compacted);
        }

        let (log, batches) = choices.get(prng.index(choices.len().max(1)))?;
        let replica = &mut state.logs.get_mut(log)?.replica;

        // The other replicas may compact a dirty batch before this one notices its damage.
        let dirty_from = disk.with_volume(|volume| cleaned_end(volume, replica));
        let dirty = &batches[batches.partition_point(|batch| batch.base < dirty_from)..];
        let is_aimed = !dirty.is_empty() && prng.happens(PREFERS_COMPACTED);
        let batch = prng.pick(if is_aimed { dirty } else { batches });
        let flip = Flip { at: prng.between(batch.records()), bit: prng.index(8) as u8 };

        let path = segment_path(&replica.dir, batch.segment);
        disk.flip_bit(&path, batch.position + flip.at, flip.bit);
        replica.batches.on_flipped(batch.base, flip);

        let files = disk.with_volume(|volume| segment_files(volume, &replica.dir));
        state.flipped.entry(*log).or_insert(files);
        Some(format!("a bit flips in the batch at {} of {}", batch.base, path.display()))
    }

    /// Describes a batch that is still damaged. Compares the replicas that are whole again.
    pub fn unrepaired(&self, world: &World) -> Option<String> {
        let state = &mut *self.state.lock().unwrap();
        for log in Vec::from_iter(state.flipped.keys().copied()) {
            let disk = world.disk(log.node);
            raise(world, log.node, state.follow_repairs(&disk, log));
            if let Some(base) = state.damaged_batch(&disk, log) {
                return Some(format!("{log} on node {} is damaged at offset {base}", log.node));
            }
            raise(world, log.node, state.check_contents(&disk, log));
        }
        None
    }

    /// Whether a bit has flipped in a replica that is repaired in place.
    pub fn has_flipped_batches(&self) -> bool {
        !self.state.lock().unwrap().flipped.is_empty()
    }
}

impl State {
    /// A replica whose damage keeps it from opening is replaced as a whole (`damaged_replicas`).
    pub(super) fn give_up_if_flipped(&mut self, log: Log, event: &Event) {
        if matches!(event, Event::LogNotOpened { is_damaged: true, .. })
            && self.flipped.remove(&log).is_some()
        {
            self.give_up(log);
        }
    }

    /// Whether a repair is putting new segments and their indexes in place, one file after the other.
    pub(super) fn is_swapping_repair(&self, disk: &NodeDisk, log: Log) -> bool {
        let Some(known) = self.logs.get(&log).filter(|_| self.flipped.contains_key(&log)) else {
            return false;
        };
        disk.with_volume(|volume| {
            volume.names(&known.replica.dir).any(|name| name.ends_with(".swap"))
        })
    }

    /// To be called before the other checkers look at the files of a log.
    pub(super) fn follow_repairs(&mut self, disk: &NodeDisk, log: Log) -> Verdict {
        if !self.flipped.contains_key(&log) {
            return Ok(());
        }
        self.read_new_segments(disk, log)?;

        let is_under_repair =
            self.is_swapping_repair(disk, log) || self.damaged_batch(disk, log).is_some();
        if let Some(known) = self.logs.get_mut(&log) {
            known.replica.is_under_repair = is_under_repair;
        }
        Ok(())
    }

    fn read_new_segments(&mut self, disk: &NodeDisk, log: Log) -> Verdict {
        let Some((files, known)) = self.flipped.get_mut(&log).zip(self.logs.get_mut(&log)) else {
            return Ok(());
        };
        let replica = &mut known.replica;
        let committed = self.committed_logs.entry((log.topic, log.partition)).or_default();

        disk.with_volume(|volume| {
            for (base, inode) in segment_files(volume, &replica.dir) {
                if !replica.batches.is_being_replaced(base)
                    && files.insert(base, inode).is_some_and(|before| before != inode)
                {
                    let batches = read_repaired(volume, replica, base);
                    let batches = check_repaired(log, replica, committed, base, batches)?;
                    replica.batches.replace(CleanedSegment { old: vec![base], batches });
                    replica.indexes_checked_end = replica.indexes_checked_end.min(base);
                }
            }
            Ok(())
        })
    }

    fn may_damage(&self, world: &World, plan: &Plan, log: Log) -> bool {
        let image = self.metadata.image();
        let Some(topic) = image.topic_by_id(log.topic).filter(|_| log.topic != TopicId::METADATA)
        else {
            return false;
        };

        // Where records are deleted, the intact copy may go first.
        let policy = topic_option(image, log.topic, "cleanup.policy").unwrap_or("delete");
        let deletes = match plan.topics.iter().position(|planned| *planned.name == *topic.name) {
            Some(index) => plan.expected(index).retention || plan.expected(index).records_deleted,
            None => {
                (policy.contains("delete") && policy != "delete") || *topic.name == *share::TOPIC
            }
        };
        let has_retention = ["retention.ms", "retention.bytes"]
            .iter()
            .any(|name| topic_option(image, log.topic, name).is_some_and(|value| value != "-1"));

        let is_intact = |(node, _): (usize, _)| {
            self.damaged_batch(&world.disk(node), Log { node, ..log }).is_none()
        };
        let is_given_up =
            |other: &Log| (other.topic, other.partition) == (log.topic, log.partition);
        !(deletes || (has_retention && policy != "compact"))
            && self.metadata.isr_min(log.topic) >= 2
            && self.replicas(log).all(is_intact)
            && !self.damaged.iter().any(is_given_up)
    }

    /// The committed batches below the recovery point. A start takes damage above it for a torn write.
    fn flippable(&self, disk: &NodeDisk, log: Log) -> Vec<Batch> {
        let replica = &self.logs[&log].replica;
        let copied_end = self.replicas(log).map(|(_, other)| other.replica.durable_end).max();
        let Some((topic, copied_end)) =
            self.metadata.image().topic_by_id(log.topic).zip(copied_end)
        else {
            return Vec::new();
        };

        disk.with_volume(|volume| {
            let synced_end = recovery_point(volume, &topic.name, log.partition);
            let end = replica.committed_end.min(synced_end).min(copied_end);
            let is_settled = |batch: &&Batch| {
                batch.end <= end
                    && batch.flip.is_none()
                    && !batch.records().is_empty()
                    && !replica.batches.is_being_replaced(batch.segment)
                    && batch.is_in(volume, View::Cache, &replica.dir)
            };
            replica.batches.iter().filter(is_settled).cloned().collect()
        })
    }

    /// The offset of the first batch of a replica whose bit is still flipped.
    fn damaged_batch(&self, disk: &NodeDisk, log: Log) -> Option<Offset> {
        let replica = &self.logs.get(&log)?.replica;
        let mut batches = replica.batches.after_offset(replica.start);
        disk.with_volume(|volume| batches.find(|batch| batch.is_damaged(volume, &replica.dir)))
            .map(|batch| batch.base)
    }
}

fn segment_files(volume: &Volume, dir: &Path) -> SegmentFiles {
    let file = |base| Some((base, volume.find(&segment_path(dir, base))?.0));
    segments(volume, dir).into_iter().filter_map(file).cold_collect()
}

/// The batches of a new file. It may have kept a damaged one, which then lies where it was.
fn read_repaired(volume: &Volume, replica: &Replica, segment: Offset) -> Vec<Batch> {
    let mut batches: Vec<Batch> = Vec::new();
    let Some(file) = View::Cache.file(volume, &segment_path(&replica.dir, segment)) else {
        return batches;
    };

    loop {
        let position = batches.last().map_or(0, Batch::position_end);
        let is_kept = |known: &&Batch| {
            (known.segment, known.position) == (segment, position)
                && known.is_damaged(volume, &replica.dir)
        };
        let kept = || replica.batches.iter().find(is_kept).cloned();
        match image::read(file, segment, position).or_else(kept) {
            Some(batch) => batches.push(batch),
            None => return batches,
        }
    }
}

/// Returns the batches that count as the segment's from now on.
fn check_repaired(
    log: Log,
    replica: &Replica,
    committed: &CommittedLog,
    segment: Offset,
    mut found: Vec<Batch>,
) -> Result<Vec<Batch>, Violation> {
    let known: Vec<&Batch> = replica.batches.iter().filter(|own| own.segment == segment).collect();
    let wrong = |what: String| {
        broken(CommittedNeverChanges, format!("{log} has a new segment {segment}, which {what}"))
    };

    // After a truncation a segment may begin again, with a batch whose probe is still to come.
    found.retain(|batch| batch.base < replica.end);

    let mut end = segment;
    for batch in found.iter().filter(|batch| batch.end > replica.latest_start()) {
        let is_known = known.iter().any(|own| (own.epoch, own.hash) == (batch.epoch, batch.hash));
        if batch.base < end || !(is_known || committed.has(batch)) {
            return wrong(format!("has something else than was written after {end}: {batch:?}"));
        }
        end = batch.end;
    }

    let is_missing = |own: &&Batch| {
        own.end > replica.latest_start()
            && found.iter().all(|batch| batch.base != own.base)
            && !(committed.has(own) && committed.has_gap(own.base, own.end))
    };
    let missing: Vec<Batch> = known.into_iter().filter(is_missing).cloned().collect();
    if let Some(lost) = missing.iter().find(|own| own.base < end) {
        return wrong(format!("lacks {lost:?}"));
    }

    // A truncation may be under way. If not, the next reading of these batches misses them.
    found.extend(missing);
    Ok(found)
}
