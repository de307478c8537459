//! The clients' part of a plan: the topics, and what each client does with them.
//!
//! Every decision stands here; what is left to a run are the bytes of records and of garbage, which
//! come from streams of their own.

use std::collections::BTreeMap;

use ottla_sim_world::history::Expected;
use serde::{Deserialize, Serialize};

use super::Plan;
use super::fault::Fault;

/// The defaults of a broker.
const BATCH_BYTES_MAX: u32 = 1_048_588;
const PRODUCERS_EXPIRE_MS: i64 = 86_400_000;

/// How far the clocks of a broker and its clients may be apart before one of them jumps, and how
/// long a run goes on when its time is over.
const CLOCK_SLACK_MS: i64 = 10_000 + 600_000;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TopicPlan {
    pub name: String,
    pub partitions: u32,
    pub configs: BTreeMap<String, String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ProducerPlan {
    /// Index into the plan's topics.
    pub topic: usize,
    /// Its batches go to each of them in turn.
    pub partitions: Vec<u32>,
    pub acks: i16,
    pub idempotent: bool,
    pub retries: bool,
    /// When it gives up on a batch.
    pub delivery_ms: u64,
    pub in_flight: usize,
    /// Batches to different partitions share a request.
    pub together: bool,
    /// gzip, snappy, lz4, zstd or none.
    pub compression: String,
    pub shape: RecordShape,
    /// Of its first batch to each partition: those near 2^31 wrap.
    #[serde(default)]
    pub first_sequence: i32,
    /// Of each of its producer ids. After the last epoch it asks for another id.
    #[serde(default)]
    pub first_epoch: i16,
    pub bursts: Vec<Burst>,
}

/// What is in a record. Each says who wrote it, in its value or else in a header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecordShape {
    /// A key, a value, a header.
    Full,
    /// A value and nothing else.
    Bare,
    /// A key and no value.
    Tombstone,
    /// Neither key nor value, only headers, one of them without a value.
    Headers,
}

/// Batches that are handed to the producer at once.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Burst {
    /// After the burst before it was settled.
    pub after_ms: u64,
    /// The records of each batch.
    pub batches: Vec<u32>,
    pub value_bytes: u32,
    /// Afterwards an acknowledged batch is sent again: 1 is the last one, 2 the one before; 0 is
    /// none.
    #[serde(default)]
    pub resend: u32,
    /// Then it goes on in a new epoch; what is sent once more later is of an old one.
    #[serde(default)]
    pub renew: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ConsumerPlan {
    /// Indexes into the plan's topics.
    pub topics: Vec<usize>,
    pub sessions: bool,
    /// With sessions, it lets replicas in this rack serve it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rack: Option<String>,
    pub wait_ms: u32,
    pub bytes_min: u32,
    pub bytes_max: u32,
    /// Between two fetches.
    pub pause_ms: u64,
    /// It reads on, and has read everything when all is over. Others stop when nothing is broken
    /// any more.
    pub follows: bool,
    /// In the order of `at_ms`.
    pub turns: Vec<ScheduledSeek>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ScheduledSeek {
    pub at_ms: u64,
    pub to: Seek,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Seek {
    Start,
    End,
    /// To the records that are not older than that.
    Back {
        ms: u64,
    },
    /// So far between start and end.
    Between {
        percent: u32,
    },
    /// It restarts where it was.
    Restart,
    /// It asks for both ends of each log, as a monitor of lag does, and stays where it is.
    LookAtEnds,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AdminPlan {
    pub steps: Vec<AdminStep>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AdminStep {
    pub after_ms: u64,
    /// Index into the plan's topics.
    pub topic: usize,
    pub act: AdminAction,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AdminAction {
    Create {
        partitions: u32,
        configs: BTreeMap<String, String>,
    },
    Delete {
        by_id: bool,
    },
    /// To so many partitions.
    Grow {
        partitions: u32,
    },
    /// `None` removes a setting.
    Configure {
        changes: BTreeMap<String, Option<String>>,
    },
    /// The first part of a partition; 100 is all that is committed.
    DeleteRecords {
        partition: u32,
        percent: u32,
    },
    Describe,
    DescribeConfigs,
}

/// A member of a group that shares the first topic.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MemberPlan {
    /// It has an instance id, and comes back under it.
    pub is_static: bool,
    /// It keeps its partitions while it joins, and joins again when it has given some up (KIP-429).
    #[serde(default)]
    pub is_cooperative: bool,
    /// Between two heartbeats.
    pub pause_ms: u64,
    /// When, in milliseconds since the run began, and what.
    pub interruptions: Vec<(u64, Interruption)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Interruption {
    /// Perhaps for longer than its session.
    Silence {
        ms: u64,
    },
    /// It forgets who it was.
    Restart,
    Leave,
}

/// Of each topic that has transactions.
pub const TRANSACTION_PARTITIONS: u32 = 3;

/// A transactional producer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TransactorPlan {
    /// Those that do the same and have the same number share a transactional id, and fence one another.
    pub id: u32,
    /// Whether it copies what others have committed, instead of writing records of its own.
    pub copies: bool,
    /// The transaction version that it speaks. Up to 1 it adds partitions to its transactions by itself.
    pub version: i16,
    pub timeout_ms: i32,
    pub transactions: Vec<TransactionPlan>,
    /// How one that copies shares the partitions with the others. `None`: they share a transactional id.
    #[serde(default)]
    pub group_protocol: Option<GroupProtocol>,
    /// The epoch that the coordinator gives to its transactional id first.
    #[serde(default)]
    pub first_epoch: i16,
    /// By API: older versions than its transaction version allows.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub versions_max: BTreeMap<String, i16>,
    /// Of the topics, if it is the first to create them.
    #[serde(default)]
    pub configs: BTreeMap<String, String>,
    /// The same of the topic of balances. Without any there is no such topic.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub balance_configs: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GroupProtocol {
    Classic,
    Consumer,
}

/// A change of the offsets of a group without members, in a partition of the first topic.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CommitterStep {
    pub after_ms: u64,
    pub partition: u32,
    pub action: CommitterAction,
    /// The action happens while this is open.
    #[serde(default)]
    pub transaction: Option<CommitterTransaction>,
}

/// It commits an offset of the same partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitterTransaction {
    pub offset: i64,
    /// Its offset reaches the log before the action, and not after it.
    pub is_first: bool,
    pub commits: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CommitterAction {
    Commit { offset: i64 },
    DeleteOffset,
    DeleteGroup,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TransactionPlan {
    pub after_ms: u64,
    /// Partitions, and how many records come into each. Of one that copies the topic decides.
    pub batches: Vec<(u32, u32)>,
    /// How long it stays open when all is written, perhaps longer than it may.
    pub open_ms: u64,
    pub end: TransactionEnd,
    /// While it is open, the last Produce and the EndTxn of the transaction before it arrive once more.
    #[serde(default)]
    pub repeats_previous: bool,
    /// Batches for the topic of balances.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub updates: Vec<BalanceUpdate>,
}

/// A record for each of `count` keys, from `first_key` on.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct BalanceUpdate {
    pub first_key: u32,
    pub count: u32,
    pub are_tombstones: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TransactionEnd {
    #[default]
    Commit,
    Abort,
    /// The producer asks for the commit and restarts, perhaps without an answer.
    CommitUnheard,
    /// The producer restarts, and leaves the transaction to whoever comes next.
    Restart,
}

impl TransactionEnd {
    pub fn commits(self) -> bool {
        matches!(self, TransactionEnd::Commit | TransactionEnd::CommitUnheard)
    }
}

/// A client that is alone with its topics and knows what every answer must be.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ModelPlan {
    pub steps: Vec<ModelStep>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ModelStep {
    pub after_ms: u64,
    /// Names the stream that the details of the request come from.
    pub number: u64,
    pub action: ModelAction,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ModelAction {
    Produce,
    Fetch,
    FetchInSession,
    ListOffsets,
    OffsetForLeaderEpoch,
    DeleteRecords,
    Metadata,
    Configure,
    CreatePartitions,
    Recreate,
    /// A topic that is not there, or is there already.
    Unknown,
}

impl ModelAction {
    pub fn name(self) -> &'static str {
        match self {
            ModelAction::Produce => "produce",
            ModelAction::Fetch => "fetch",
            ModelAction::FetchInSession => "fetch_in_session",
            ModelAction::ListOffsets => "list_offsets",
            ModelAction::OffsetForLeaderEpoch => "offset_for_leader_epoch",
            ModelAction::DeleteRecords => "delete_records",
            ModelAction::Metadata => "metadata",
            ModelAction::Configure => "configure",
            ModelAction::CreatePartitions => "create_partitions",
            ModelAction::Recreate => "recreate",
            ModelAction::Unknown => "unknown",
        }
    }
}

/// A hostile or broken peer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PeerPlan {
    pub visits: Vec<PeerConnection>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PeerConnection {
    pub after_ms: u64,
    pub manner: PeerBehavior,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PeerBehavior {
    /// Noise.
    Garbage { bytes: u32 },
    /// A frame that says it is so long, and some of it.
    Oversized { length: i32 },
    /// A request whose frame is whole and whose body is not.
    Truncated { percent: u32 },
    /// Some of a request, then nothing.
    Half { percent: u32, ms: u64 },
    /// A connection and nothing else.
    Silent { ms: u64 },
    /// Asks for everything there is, again and again, and reads so much of it in a second.
    Greedy { requests: u32, bytes_per_second: u32, ms: u64 },
    /// Asks for much and breaks off in the middle of the answer.
    BreakOff { bytes: u32 },
    /// Announces a large Produce, sends some of it, and no more.
    Stall { bytes: u32, ms: u64 },
    /// Asks, says that it will say no more, and waits for all answers: good manners.
    LastWord { requests: u32 },
}

impl PeerBehavior {
    pub fn name(&self) -> &'static str {
        match self {
            PeerBehavior::Garbage { .. } => "garbage",
            PeerBehavior::Oversized { .. } => "oversized",
            PeerBehavior::Truncated { .. } => "truncated",
            PeerBehavior::Half { .. } => "half",
            PeerBehavior::Silent { .. } => "silent",
            PeerBehavior::Greedy { .. } => "greedy",
            PeerBehavior::BreakOff { .. } => "break_off",
            PeerBehavior::Stall { .. } => "stall",
            PeerBehavior::LastWord { .. } => "last_word",
        }
    }
}

impl Plan {
    /// What may become of the topics of a name.
    pub fn expected(&self, topic: usize) -> Expected {
        let acts = || self.admin_acts_on(topic);
        let sizes: Vec<u32> = self
            .settings(topic, "max.message.bytes")
            .map(|value| value.and_then(|text| text.parse().ok()).unwrap_or(BATCH_BYTES_MAX))
            .collect();
        let recompressed = self.settings(topic, "compression.type").any(|value| value.is_some());
        let taken = sizes.iter().min().copied().unwrap_or(BATCH_BYTES_MAX);
        let is_bound = |value: Option<&str>| value.is_some_and(|value| value != "-1");
        Expected {
            retention: ["retention.ms", "retention.bytes"]
                .iter()
                .any(|name| self.settings(topic, name).any(is_bound)),
            records_deleted: acts().any(|act| matches!(act, AdminAction::DeleteRecords { .. })),
            deleted: self.is_deleted(topic),
            append_time: self
                .settings(topic, "message.timestamp.type")
                .any(|value| value == Some("LogAppendTime")),
            // What a batch weighs after the broker compressed it anew nobody knows.
            batch_bytes_taken: if recompressed { 0 } else { taken },
            batch_bytes_max: if recompressed {
                u32::MAX
            } else {
                sizes.iter().max().copied().unwrap_or(BATCH_BYTES_MAX)
            },
            producers_expire: self.producers_expire(),
            first_offset: self.first_values.offset(&self.topics[topic].name).0,
        }
    }

    /// Is it deleted by anybody?
    pub fn is_deleted(&self, topic: usize) -> bool {
        self.admin_acts_on(topic).any(|act| matches!(act, AdminAction::Delete { .. }))
    }

    fn admin_acts_on(&self, topic: usize) -> impl Iterator<Item = &AdminAction> {
        let steps = self.admins.iter().flat_map(|admin| &admin.steps);
        steps.filter(move |step| step.topic == topic).map(|step| &step.act)
    }

    /// All that a setting of a topic may be in the run; none stands for the default.
    fn settings(&self, topic: usize, name: &str) -> impl Iterator<Item = Option<&str>> {
        let first = self.topics[topic].configs.get(name).map(String::as_str);
        let later = self.admin_acts_on(topic).filter_map(move |act| match act {
            AdminAction::Create { configs, .. } => Some(configs.get(name).map(String::as_str)),
            AdminAction::Configure { changes } => changes.get(name).map(Option::as_deref),
            _ => None,
        });
        std::iter::once(first).chain(later)
    }

    /// May a broker forget an idempotent producer? A start goes by the node's wall clock.
    pub fn producers_expire(&self) -> bool {
        let jumps = self.faults.iter().map(|planned| match planned.fault {
            Fault::WallJump { by_ms, .. } => by_ms.max(0),
            Fault::Leap { ms } => ms as i64,
            _ => 0,
        });
        let passes_ms = self.lasts_ms as i64 + jumps.sum::<i64>() + CLOCK_SLACK_MS;
        let told = (0..self.nodes.len()).map(|node| {
            let options = self.options_of(node);
            let text = options.get("producer.id.expiration.ms");
            text.and_then(|text| text.parse().ok()).unwrap_or(PRODUCERS_EXPIRE_MS)
        });
        told.min().unwrap_or(PRODUCERS_EXPIRE_MS) <= passes_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(steps: Vec<AdminAction>) -> Plan {
        let mut plan = Plan::draw(1, 10_000);
        plan.topics.truncate(1);
        plan.topics[0].configs.clear();
        let step = |act| AdminStep { after_ms: 1, topic: 0, act };
        plan.admins = vec![AdminPlan { steps: steps.into_iter().map(step).collect() }];
        plan
    }

    fn configure(name: &str, value: &str) -> AdminAction {
        AdminAction::Configure { changes: [(name.to_string(), Some(value.to_string()))].into() }
    }

    #[test]
    fn what_is_expected_of_a_topic_follows_from_who_touches_it() {
        let quiet = plan(vec![AdminAction::Describe]).expected(0);
        assert!(!quiet.retention && !quiet.deleted && !quiet.records_deleted);
        assert_eq!((quiet.batch_bytes_taken, quiet.batch_bytes_max), (1_048_588, 1_048_588));
        let deleting = || plan(vec![AdminAction::Delete { by_id: true }]);
        assert!(deleting().expected(0).deleted);
        let kept = plan(vec![configure("retention.ms", "-1")]);
        assert!(!kept.expected(0).retention);
        assert!(plan(vec![configure("retention.bytes", "100")]).expected(0).retention);
        let sized = plan(vec![configure("max.message.bytes", "5000")]).expected(0);
        assert_eq!((sized.batch_bytes_taken, sized.batch_bytes_max), (5000, 1_048_588));
    }

    #[test]
    fn producers_expire_when_the_clock_may_pass_their_time() {
        let mut plan = plan(vec![]);
        plan.faults.clear();
        plan.options.remove("producer.id.expiration.ms");
        assert!(!plan.producers_expire());
        plan.options.insert("producer.id.expiration.ms".to_string(), "5000".to_string());
        assert!(plan.producers_expire());
    }
}
