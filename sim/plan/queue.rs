//! A queue: a topic of its own, the members of a share group, and an operator who writes the records and changes the
//! group.

use std::collections::BTreeMap;

use ottla_base::types::cold::{ColdCollect, ColdSort};
use ottla_sim_world::prng::Prng;
use serde::{Deserialize, Serialize};

use super::Plan;
use super::drills::Drill;
use super::fault::Fault;
use super::features::Feature;
use super::library::LibraryPlan;

pub const TOPIC: &str = "jobs";
pub const LETTERS_TOPIC: &str = "dlq.jobs";
pub const GROUP: &str = "workers";
pub const LOCK_MS: u64 = 2000;
pub const BACKOFF_MS_MAX: u64 = 2000;
pub const HEARTBEAT_MS: u64 = 1000;

const WITH_QUEUE: f64 = 0.3;
const WITH_LIBRARY: f64 = 0.6;
/// After a late reset all records are delivered again, within the time for healing.
const STEPS_MAX: u64 = 120;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct QueuePlan {
    pub partitions: u32,
    /// Of the topic.
    pub configs: BTreeMap<String, String>,
    pub offset_reset: String,
    pub read_committed: bool,
    pub has_dead_letters: bool,
    pub copies_records: bool,
    /// Each after a pause of so many milliseconds.
    pub steps: Vec<(u64, QueueStep)>,
    pub workers: Vec<WorkerPlan>,
    /// Before the first retry. It doubles up to `BACKOFF_MS_MAX`.
    #[serde(default)]
    pub backoff_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub library: Option<LibraryPlan>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QueueStep {
    Write {
        partition: u32,
        records: u32,
    },
    Transact {
        partition: u32,
        records: u32,
        open_ms: u64,
        commits: bool,
    },
    /// All but so many.
    DeleteRecords {
        partition: u32,
        kept: u32,
    },
    SetLimits {
        deliveries: u8,
        locks: u32,
    },
    /// To so many offsets before the end. The members leave the group for it, and keep their sessions.
    Reset {
        partition: u32,
        back: u32,
    },
    DeleteOffsets,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WorkerPlan {
    /// It has version 1 of ShareFetch and ShareAcknowledge.
    pub is_old: bool,
    pub rack: Option<String>,
    /// Repeated until the faults are over.
    pub polls: Vec<PlannedPoll>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PlannedPoll {
    /// Before it, while the records of earlier ones are held.
    pub pause_ms: u64,
    pub wait_ms: i32,
    pub bytes_min: i32,
    pub bytes_max: i32,
    pub records_max: i32,
    pub batch_size: i32,
    pub is_exact: bool,
    /// The types of acknowledgement for the held records, in turn. Without any they stay held.
    pub answers: Vec<i8>,
    /// These go with the fetch, and not in a ShareAcknowledge.
    pub piggybacks: bool,
    pub oddity: Option<Oddity>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Oddity {
    Disconnect,
    CloseSession,
    ReplaceSession,
    WrongSessionEpoch,
    WrongMemberEpoch,
    ForgetPartition,
    /// It also accepts so many offsets after its own.
    Overreach(u32),
    /// The last range comes twice.
    Overlap,
}

impl Plan {
    pub(super) fn draw_queue(&mut self, prng: &mut Prng) {
        if !self.may_destroy_last_copy() && self.draws(Feature::Queues, WITH_QUEUE, prng) {
            self.add_queue(prng);
            if !self.drills.is_empty() && Drill::QueueTraps.fits(self) && prng.happens(0.5) {
                self.drills.push(Drill::QueueTraps);
                self.drills.cold_sort();
            }

            let library = prng.happens(WITH_LIBRARY).then(|| LibraryPlan::draw(prng, self));
            let queue = self.queue.as_mut().expect("it was added");
            queue.library = library;
            queue.backoff_ms = *prng.pick(&[0, 0, 300]);
        }
    }

    pub(super) fn add_queue(&mut self, prng: &mut Prng) {
        // The cluster is formatted with the newest feature levels.
        self.drills.retain(|drill| *drill != Drill::MetadataUpgrade);
        // An old disk still has the records that the others have deleted.
        let may_delete = self.relaxed_node().is_none()
            && !self.faults.iter().any(|it| matches!(it.fault, Fault::RollBack { .. }));
        let replicas = self.brokers().count().min(3) as u64;
        let prune_ms =
            if may_delete { *prng.pick(&[1000, 5000, 300_000]) } else { i32::MAX as u64 };
        for (name, value) in [
            ("share.coordinator.state.topic.num.partitions", *prng.pick(&[1, 3])),
            ("share.coordinator.state.topic.replication.factor", replicas),
            ("share.coordinator.state.topic.min.isr", replicas.min(2)),
            ("share.coordinator.state.topic.compression.codec", prng.between(0..5)),
            ("share.coordinator.state.topic.prune.interval.ms", prune_ms),
            ("share.coordinator.snapshot.update.records.per.snapshot", *prng.pick(&[0, 5, 500])),
            ("share.coordinator.load.buffer.size", *prng.pick(&[300, 1 << 20])),
            ("group.share.min.record.lock.duration.ms", LOCK_MS),
            ("group.share.min.heartbeat.interval.ms", HEARTBEAT_MS),
            ("group.share.heartbeat.interval.ms", HEARTBEAT_MS),
            ("group.share.min.session.timeout.ms", 6 * HEARTBEAT_MS),
            ("group.share.session.timeout.ms", 6 * HEARTBEAT_MS),
        ] {
            self.options.insert(name.to_string(), value.to_string());
        }
        self.draw_transaction_options(prng);
        let partitions = prng.between(1..4) as u32;
        let count = (self.lasts_ms / 400).clamp(1, STEPS_MAX);
        let pause_ms_max = 2 * self.lasts_ms / count + 1;
        let draw = |_| (prng.between(0..pause_ms_max), step(prng, partitions));
        let mut steps = Vec::from_iter((0..count).map(draw));
        let policy = *prng.pick(&["delete", "compact,delete"]);
        let mut configs = BTreeMap::from([("segment.index.bytes", "48"), ("retention.ms", "-1")]);
        if may_delete && prng.happens(0.6) {
            configs.extend([("index.interval.bytes", "0"), ("cleanup.policy", policy)]);
            configs.insert("retention.bytes", *prng.pick(&["-1", "-1", "3000"]));
        } else {
            steps.retain(|it| !matches!(it.1, QueueStep::DeleteRecords { .. }));
        }
        self.queue = Some(QueuePlan {
            partitions,
            configs: configs
                .into_iter()
                .map(|it| (it.0.to_string(), it.1.to_string()))
                .cold_collect(),
            offset_reset: prng.pick(&["earliest", "latest", "by_duration:PT5S"]).to_string(),
            read_committed: prng.happens(0.5),
            has_dead_letters: prng.happens(0.7),
            copies_records: prng.happens(0.7),
            steps,
            workers: (0..prng.between(1..5)).map(|_| worker(prng)).collect(),
            backoff_ms: 0,
            library: None,
        });
    }

    /// The operator and the members.
    pub fn queue_clients(&self) -> usize {
        self.queue.as_ref().map_or(0, |queue| 1 + queue.workers.len())
    }
}

fn step(prng: &mut Prng, partitions: u32) -> QueueStep {
    let partition = prng.between(0..partitions.into()) as u32;
    let (records, some) = (*prng.pick(&[1, 2, 5, 10, 40]), prng.between(0..30) as u32);
    match prng.between(0..100) {
        0 => QueueStep::DeleteOffsets,
        1..3 => QueueStep::Reset { partition, back: some },
        3..5 => QueueStep::SetLimits {
            deliveries: prng.between(2..8) as u8,
            locks: *prng.pick(&[100, 2000]),
        },
        5..8 => QueueStep::DeleteRecords { partition, kept: some },
        8..30 => {
            let (open_ms, commits) = (prng.between(0..500), prng.happens(0.5));
            QueueStep::Transact { partition, records, open_ms, commits }
        }
        _ => QueueStep::Write { partition, records },
    }
}

fn worker(prng: &mut Prng) -> WorkerPlan {
    let oddities = [
        Oddity::Disconnect,
        Oddity::CloseSession,
        Oddity::ReplaceSession,
        Oddity::WrongSessionEpoch,
        Oddity::WrongMemberEpoch,
        Oddity::ForgetPartition,
        Oddity::Overreach(1),
        Oddity::Overreach(500),
        Oddity::Overlap,
    ];
    let (is_old, rack) = (prng.happens(0.3), prng.happens(0.3).then(|| "here".to_string()));
    let types = &[1, 1, 1, 2, 2, 2, 3, 4][..if is_old { 7 } else { 8 }];
    let polls = (0..prng.between(3..16)).map(|_| PlannedPoll {
        pause_ms: *prng.pick(&[20, 20, 50, 50, 100, 100, 300, 300, LOCK_MS - 5, LOCK_MS + 500]),
        wait_ms: *prng.pick(&[0, 100, 500]),
        bytes_min: *prng.pick(&[0, 1, 1, 500]),
        bytes_max: *prng.pick(&[1, 300, 1 << 20]),
        records_max: *prng.pick(&[1, 3, 20, 500]),
        batch_size: *prng.pick(&[1, 10, 500]),
        is_exact: !is_old && prng.happens(0.5),
        answers: (0..*prng.pick(&[0, 1, 1, 1, 2, 5])).map(|_| *prng.pick(types)).collect(),
        piggybacks: prng.happens(0.6),
        oddity: prng.happens(0.2).then(|| *prng.pick(&oddities)),
    });
    WorkerPlan { is_old, rack, polls: polls.collect() }
}
