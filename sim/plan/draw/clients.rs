//! What the clients of a run will do.
//!
//! How many records there are in a minute is drawn once for all producers, so that a long run costs
//! no more than it is worth; how they come is each producer's own.

use std::collections::BTreeMap;

use ottla_sim_world::prng::Prng;

use super::Plan;
use crate::clients::{
    AdminAction, AdminPlan, AdminStep, Burst, CommitterAction, CommitterStep, CommitterTransaction,
    ConsumerPlan, Interruption, MemberPlan, ModelAction, ModelPlan, ModelStep, PeerBehavior,
    PeerConnection, PeerPlan, ProducerPlan, RecordShape, ScheduledSeek, Seek, TopicPlan,
};
use crate::features::Feature;

/// Of all producers together.
const RECORDS_PER_MINUTE: [u64; 3] = [300, 1000, 2000];

/// At least so many, however large they are.
const BURSTS_PER_MINUTE: u64 = 6;

/// A batch that no broker takes has a value of so many times what it does take.
const TOO_LARGE: u32 = 3;

/// A client that asks all the time needs no more to see everything.
const MODEL_STEPS_MAX: usize = 1500;

/// Numbered: 0 for what concerns all clients of a kind, then one for each of them. So a longer run
/// does more of the same.
pub type PrngStreams<'a> = &'a dyn Fn(u64) -> Prng;

/// The classes of work that a run has besides plain producing and reading.
pub struct Swarm {
    pub retention: bool,
    pub expiry: bool,
    pub admins: bool,
    pub deletes: bool,
    pub peers: bool,
    pub odd: bool,
}

impl Swarm {
    pub fn draw(prng: &mut Prng) -> Swarm {
        Swarm {
            retention: prng.happens(0.3),
            expiry: prng.happens(0.15),
            admins: prng.happens(0.5),
            deletes: prng.happens(0.6),
            peers: prng.happens(0.4),
            odd: prng.happens(0.5),
        }
    }

    /// What the broker is told for this sort of work.
    pub fn options(&self, prng: &mut Prng) -> BTreeMap<String, String> {
        let mut options = BTreeMap::new();
        if self.retention {
            set(&mut options, "log.retention.check.interval.ms", prng.pick(&[300, 2000, 10_000]));
        }
        if self.expiry {
            set(&mut options, "producer.id.expiration.ms", prng.pick(&[1000, 10_000]));
        }
        options
    }

    /// The first one is there as long as the run.
    pub fn topics(&self, prng: &mut Prng) -> Vec<TopicPlan> {
        let count = *prng.pick(&[1, 1, 2, 3]);
        let topic = |index| TopicPlan {
            name: format!("orders-{index}"),
            partitions: prng.between(1..4) as u32,
            configs: self.configs(prng),
        };
        (0..count).map(topic).collect()
    }

    fn configs(&self, prng: &mut Prng) -> BTreeMap<String, String> {
        let mut configs = BTreeMap::new();
        if self.retention && prng.happens(0.7) {
            for (name, value) in retention(prng) {
                set(&mut configs, name, value);
            }
            set(&mut configs, "segment.index.bytes", prng.pick(&[24, 120]));
            set(&mut configs, "segment.ms", prng.pick(&[500, 5000, 604_800_000]));
        }
        if self.odd && prng.happens(0.3) {
            set(&mut configs, "max.message.bytes", prng.pick(&[3000, 20_000]));
        }
        if self.odd && prng.happens(0.2) {
            set(&mut configs, "message.timestamp.type", "LogAppendTime");
        }
        if self.odd && prng.happens(0.2) {
            let types = ["uncompressed", "gzip", "snappy", "lz4", "zstd"];
            set(&mut configs, "compression.type", prng.pick(&types));
        }
        set(&mut configs, "file.delete.delay.ms", prng.pick(&[0, 500, 60_000]));
        configs
    }

    pub fn admins(&self, streams: PrngStreams, plan: &Plan) -> Vec<AdminPlan> {
        let count = if self.admins { streams(0).between(1..4) } else { 0 };
        (1..=count).map(|number| self.admin(&mut streams(number), plan)).collect()
    }

    fn admin(&self, prng: &mut Prng, plan: &Plan) -> AdminPlan {
        let pause_ms_max = *prng.pick(&[500, 4000, 20_000]);
        let (mut steps, mut at_ms) = (vec![], 0);
        while at_ms < plan.lasts_ms {
            let after_ms = prng.between(1..pause_ms_max);
            let topic = prng.index(plan.topics.len());
            steps.push(AdminStep { after_ms, topic, act: self.act(prng, plan, topic) });
            at_ms += after_ms + 10;
        }
        AdminPlan { steps }
    }

    fn act(&self, prng: &mut Prng, plan: &Plan, topic: usize) -> AdminAction {
        let partitions = plan.topics[topic].partitions;
        let comes_and_goes = topic > 0 && self.deletes;
        match prng.between(0..10) {
            0..=2 if comes_and_goes => {
                let partitions = prng.between(1..4) as u32;
                AdminAction::Create { partitions, configs: self.configs(prng) }
            }
            3 if comes_and_goes => AdminAction::Delete { by_id: prng.happens(0.5) },
            0..=2 => AdminAction::Configure { changes: self.changes(prng) },
            4 | 5 if self.deletes => {
                // Beyond what consumers may read, too.
                let percent = *prng.pick(&[0, 30, 100, 150]);
                AdminAction::DeleteRecords {
                    partition: prng.between(0..partitions.into()) as u32,
                    percent,
                }
            }
            6 | 7 => AdminAction::DescribeConfigs,
            8 => AdminAction::Grow { partitions: partitions + prng.between(0..3) as u32 },
            _ => AdminAction::Describe,
        }
    }

    fn changes(&self, prng: &mut Prng) -> BTreeMap<String, Option<String>> {
        let mut changes = BTreeMap::new();
        let (name, value) = match prng.between(0..5) {
            0 if self.retention => retention(prng).swap_remove(0),
            0 | 1 => ("segment.bytes", prng.pick(&[1 << 20, 1 << 24]).to_string()),
            2 if self.odd => ("max.message.bytes", prng.pick(&[3000, 100_000]).to_string()),
            2 | 3 => ("segment.index.bytes", prng.pick(&[24, 1200]).to_string()),
            _ => ("segment.ms", prng.pick(&[1000, 60_000]).to_string()),
        };
        changes.insert(name.to_string(), (!prng.happens(0.2)).then_some(value));
        changes
    }

    pub fn peers(&self, streams: PrngStreams, plan: &Plan) -> Vec<PeerPlan> {
        let count = if self.peers { *streams(0).pick(&[1, 1, 2, 2, 20]) } else { 0 };
        (1..=count).map(|number| peer(&mut streams(number), plan)).collect()
    }
}

fn set(configs: &mut BTreeMap<String, String>, name: &str, value: impl ToString) {
    configs.insert(name.to_string(), value.to_string());
}

fn retention(prng: &mut Prng) -> Vec<(&'static str, String)> {
    let by_age = ("retention.ms", prng.pick(&[500, 5000, 30_000]).to_string());
    let by_size = ("retention.bytes", prng.pick(&[0, 2000, 50_000]).to_string());
    match prng.between(0..3) {
        0 => vec![by_age],
        1 => vec![by_size],
        _ => vec![by_age, by_size],
    }
}

pub fn producers(streams: PrngStreams, plan: &Plan) -> Vec<ProducerPlan> {
    let prng = &mut streams(0);
    let count = prng.between(1..5);
    let each = *prng.pick(&RECORDS_PER_MINUTE) / count;
    // The first one makes sure that something is acknowledged.
    (1..=count).map(|number| producer(&mut streams(number), plan, number == 1, each)).collect()
}

fn producer(prng: &mut Prng, plan: &Plan, reliable: bool, each: u64) -> ProducerPlan {
    let topic = if reliable { 0 } else { prng.index(plan.topics.len()) };
    let mut partitions: Vec<u32> = (0..plan.topics[topic].partitions).collect();
    let (first, count) = (prng.index(partitions.len()), 1 + prng.index(partitions.len()));
    partitions.rotate_left(first);
    partitions.truncate(count);
    let idempotent = prng.happens(0.7);
    let acks = match (reliable, idempotent) {
        (true, _) => -1,
        (false, true) => *prng.pick(&[-1, -1, -1, 1]),
        (false, false) => *prng.pick(&[-1, 0, 1]),
    };
    let patient = reliable || prng.happens(0.5);
    ProducerPlan {
        topic,
        partitions,
        acks,
        idempotent,
        retries: reliable || prng.happens(0.8),
        delivery_ms: if patient { 60_000 } else { *prng.pick(&[500, 3000, 10_000]) },
        in_flight: prng.between(1..6) as usize,
        together: prng.happens(0.4),
        compression: prng.pick(&["none", "none", "gzip", "snappy", "lz4", "zstd"]).to_string(),
        shape: *prng.pick(&[
            RecordShape::Full,
            RecordShape::Full,
            RecordShape::Bare,
            RecordShape::Tombstone,
            RecordShape::Headers,
        ]),
        first_sequence: match prng.happens(0.2) {
            true => i32::MAX - prng.between(0..100) as i32,
            false => 0,
        },
        first_epoch: 0,
        bursts: bursts(prng, plan, topic, idempotent, each),
    }
}

/// `each` records a minute.
fn bursts(prng: &mut Prng, plan: &Plan, topic: usize, idempotent: bool, each: u64) -> Vec<Burst> {
    let value_bytes_max = *prng.pick(&[20, 200, 2000]);
    let batches_max = *prng.pick(&[2, 8]);
    let records_max = *prng.pick(&[2, 6, 60]);
    let taken = plan.topics[topic].configs.get("max.message.bytes");
    let taken: Option<u32> = taken.and_then(|size| size.parse().ok());
    let (mut bursts, mut at_ms) = (vec![], 0);
    while at_ms < plan.lasts_ms {
        // One that is too large is alone, or those behind it would be out of order.
        let too_large = taken.filter(|_| prng.happens(0.05)).map(|size| size * TOO_LARGE);
        let count = if too_large.is_some() { 1 } else { prng.between(1..batches_max) };
        let mut left = each / BURSTS_PER_MINUTE;
        let mut batches = vec![];
        for _ in 0..count {
            let records = prng.between(1..records_max).min(left.max(1));
            left = left.saturating_sub(records);
            batches.push(if too_large.is_some() { 1 } else { records as u32 });
            if left == 0 {
                break;
            }
        }
        let value_bytes = too_large.unwrap_or(prng.between(1..value_bytes_max) as u32);
        let again = idempotent && prng.happens(0.1);
        let resend = if again { prng.between(1..8) as u32 } else { 0 };
        let records: u64 = batches.iter().map(|count| u64::from(*count)).sum();
        // Pauses vary between none and twice the average, so that the average stays.
        let after_ms = prng.between(1..2 * records * 60_000 / each + 2);
        at_ms += after_ms;
        let renew = idempotent && prng.happens(0.05);
        bursts.push(Burst { after_ms, batches, value_bytes, resend, renew });
    }
    bursts
}

pub fn consumers(streams: PrngStreams, plan: &Plan) -> Vec<ConsumerPlan> {
    let count = streams(0).between(1..4);
    (1..=count).map(|number| consumer(&mut streams(number), plan, number == 1)).collect()
}

fn consumer(prng: &mut Prng, plan: &Plan, follows: bool) -> ConsumerPlan {
    let all = 0..plan.topics.len();
    let mut consumer = ConsumerPlan {
        topics: all.filter(|_| follows || prng.happens(0.7)).collect(),
        sessions: prng.happens(0.6),
        rack: None,
        wait_ms: *prng.pick(&[0, 100, 500, 2000]),
        bytes_min: *prng.pick(&[0, 1, 1, 1000]),
        // Who follows must be faster than those who write.
        bytes_max: if follows { 64 << 10 } else { *prng.pick(&[1, 1000, 64 << 10]) },
        pause_ms: *prng.pick(&[50, 200, 1000]),
        follows,
        turns: vec![],
    };
    let pause_ms_max = *prng.pick(&[1000, 5000, 30_000]);
    let mut at_ms = 0;
    while !follows && at_ms < plan.lasts_ms {
        at_ms += prng.between(10..pause_ms_max);
        let to = match prng.between(0..5) {
            0 => Seek::Start,
            1 => Seek::End,
            2 => Seek::Back { ms: prng.between(1..pause_ms_max) },
            3 => Seek::Between { percent: prng.between(0..101) as u32 },
            _ => Seek::Restart,
        };
        consumer.turns.push(ScheduledSeek { at_ms, to });
    }
    consumer
}

/// Only where nothing damages data: what was committed may be gone then.
pub fn members(streams: PrngStreams, plan: &Plan) -> Vec<MemberPlan> {
    let is_damaged = plan.may_destroy_last_copy();
    let prng = &mut streams(0);
    let count =
        if !is_damaged && plan.draws(Feature::Groups, 0.5, prng) { prng.between(1..5) } else { 0 };
    (1..=count).map(|number| member(&mut streams(number), plan)).collect()
}

fn member(prng: &mut Prng, plan: &Plan) -> MemberPlan {
    let pause_ms_max = *prng.pick(&[2000, 10_000, 60_000]);
    let (mut interruptions, mut at_ms) = (vec![], 0);
    while at_ms < plan.lasts_ms {
        at_ms += prng.between(100..pause_ms_max);
        let silent_ms = prng.between(100..15_000);
        let (what, takes_ms) = match prng.between(0..4) {
            0 | 1 => (Interruption::Silence { ms: silent_ms }, silent_ms),
            2 => (Interruption::Restart, 0),
            _ => (Interruption::Leave, 0),
        };
        interruptions.push((at_ms, what));
        at_ms += takes_ms;
    }
    let (is_static, pause_ms) = (prng.happens(0.3), *prng.pick(&[100, 500, 2000]));
    MemberPlan { is_static, is_cooperative: prng.happens(0.4), pause_ms, interruptions }
}

pub fn committer(prng: &mut Prng, plan: &Plan) -> Vec<CommitterStep> {
    let pause_ms = *prng.pick(&[200, 1000, 3000]);
    let step = |_| {
        let action = match prng.index(8) {
            0 => CommitterAction::DeleteGroup,
            1 | 2 => CommitterAction::DeleteOffset,
            _ => CommitterAction::Commit { offset: prng.between(0..1 << 40) as i64 },
        };
        let partition = prng.index(plan.topics[0].partitions as usize) as u32;
        CommitterStep {
            after_ms: prng.between(1..2 * pause_ms),
            partition,
            action,
            transaction: None,
        }
    };
    (0..plan.lasts_ms / pause_ms).map(step).collect()
}

pub fn committer_transactions(prng: &mut Prng, steps: &mut [CommitterStep]) {
    for step in steps {
        let offset = prng.between(0..1 << 40) as i64;
        let (is_first, commits) = (prng.happens(0.5), prng.happens(0.7));
        step.transaction =
            prng.happens(0.5).then_some(CommitterTransaction { offset, is_first, commits });
    }
}

/// Offsets never expire: clocks jump by days.
pub fn group_options(prng: &mut Prng) -> BTreeMap<String, String> {
    let mut options = BTreeMap::new();
    set(&mut options, "group.initial.rebalance.delay.ms", prng.pick(&[0, 300, 3000]));
    set(&mut options, "offsets.topic.num.partitions", prng.pick(&[1, 3]));
    set(&mut options, "offsets.retention.minutes", i32::MAX);
    options
}

/// They know what one node answers that is alone.
pub fn models(streams: PrngStreams, plan: &Plan) -> Vec<ModelPlan> {
    let count = if plan.nodes.len() == 1 { *streams(0).pick(&[0, 1, 1, 1, 2]) } else { 0 };
    (1..=count).map(|number| model(&mut streams(number), plan)).collect()
}

pub fn model(prng: &mut Prng, plan: &Plan) -> ModelPlan {
    const ACTIONS: [(ModelAction, usize); 11] = [
        (ModelAction::Produce, 8),
        (ModelAction::Fetch, 6),
        (ModelAction::FetchInSession, 6),
        (ModelAction::ListOffsets, 4),
        (ModelAction::OffsetForLeaderEpoch, 2),
        (ModelAction::DeleteRecords, 1),
        (ModelAction::Metadata, 1),
        (ModelAction::Configure, 1),
        (ModelAction::CreatePartitions, 1),
        (ModelAction::Recreate, 1),
        (ModelAction::Unknown, 1),
    ];
    let actions: Vec<ModelAction> =
        ACTIONS.iter().flat_map(|(action, weight)| vec![*action; *weight]).collect();
    let pause_ms_max = *prng.pick(&[50, 500, 3000]);
    let (mut steps, mut at_ms) = (vec![], 0);
    while at_ms < plan.lasts_ms && steps.len() < MODEL_STEPS_MAX {
        let after_ms = prng.between(1..pause_ms_max);
        let number = steps.len() as u64;
        steps.push(ModelStep { after_ms, number, action: *prng.pick(&actions) });
        at_ms += after_ms + 10;
    }
    ModelPlan { steps }
}

fn peer(prng: &mut Prng, plan: &Plan) -> PeerPlan {
    let pause_ms_max = *prng.pick(&[500, 5000]);
    let (mut visits, mut at_ms) = (vec![], 0);
    while at_ms < plan.lasts_ms {
        let after_ms = prng.between(10..pause_ms_max);
        let (manner, takes_ms) = manner(prng);
        visits.push(PeerConnection { after_ms, manner });
        at_ms += after_ms + takes_ms;
    }
    PeerPlan { visits }
}

/// And how long it takes.
fn manner(prng: &mut Prng) -> (PeerBehavior, u64) {
    let percent = prng.between(1..100) as u32;
    let ms = prng.between(10..10_000);
    match prng.between(0..9) {
        0 => (PeerBehavior::Garbage { bytes: prng.between(1..2000) as u32 }, 1000),
        1 => {
            let length = *prng.pick(&[0, 3, -1, i32::MIN, i32::MAX, 104_857_601, 100_000_000]);
            (PeerBehavior::Oversized { length }, 1000)
        }
        2 => (PeerBehavior::Truncated { percent }, 1000),
        3 => (PeerBehavior::Half { percent, ms }, ms),
        4 => (PeerBehavior::Silent { ms }, ms),
        5 => {
            let requests = prng.between(1..20) as u32;
            let bytes_per_second = *prng.pick(&[0, 100, 5000]);
            (PeerBehavior::Greedy { requests, bytes_per_second, ms }, ms)
        }
        6 => (PeerBehavior::Stall { bytes: prng.between(1..300_000) as u32, ms }, ms),
        7 => (PeerBehavior::LastWord { requests: prng.between(1..10) as u32 }, 1000),
        _ => (PeerBehavior::BreakOff { bytes: prng.between(1..500) as u32 }, 1000),
    }
}
