//! The metrics of the groups that this broker coordinates: their offsets, and their lag in records and seconds.
//!
//! The end of a partition is the high watermark of its replica here, if that is in sync. Otherwise the leader is
//! asked. A partition whose end is unknown has no lag, and neither has the sum of its topic.

use std::collections::{BTreeMap, BTreeSet};

use super::delays::Position;
use super::replicas::Replica;
use super::uncommitted::{Assignment, Uncommitted};
use super::{Gathered, History};
use crate::admin::groups::lag::Rule;
use crate::broker::Broker;
use crate::coordinator::group::{Group, Groups};
use crate::coordinator::share::ShareKey;
use crate::metadata::image::MetadataImage;
use crate::metrics::exposition::{Exposition, Kind, Labels};
use crate::protocol::wire::Text;
use crate::queues::log_ends::Remote;
use crate::queues::share_groups::key;
use crate::types::{Instant, Offset, TopicId};

/// Each offset gives so many series.
const SERIES_PER_OFFSET: usize = 4;

const STATES: [&str; 7] = [
    "Empty",
    "Stable",
    "PreparingRebalance",
    "CompletingRebalance",
    "Assigning",
    "Reconciling",
    "NotReady",
];
const TYPES: [&str; 4] = ["classic", "consumer", "share", "streams"];

#[derive(Default)]
pub(super) struct GroupOffsets {
    by_state: BTreeMap<&'static str, usize>,
    by_type: BTreeMap<&'static str, usize>,
    /// The partitions of share groups, whose offsets other coordinators have.
    pub shares: BTreeMap<ShareKey, Labels>,
    pub uncommitted: Uncommitted,
    members: Vec<(Labels, usize)>,
    topics: Vec<TopicOffsets>,
    offsets: usize,
    /// Series that there was no room for.
    dropped: usize,
}

/// Of one group.
struct TopicOffsets {
    labels: Labels,
    group: Text,
    id: TopicId,
    committed: Commits,
}

/// By partition. `None` for one that is assigned, and has no commit.
type Commits = BTreeMap<i32, Option<i64>>;

/// What must be looked up for the lag.
#[derive(Default)]
pub(super) struct Wanted {
    pub starts: Remote,
    pub ends: Remote,
    /// Only those of commits.
    pub positions: BTreeSet<Position>,
}

/// One partition of one group.
struct Row {
    labels: Labels,
    committed: Option<i64>,
    lag: Option<i64>,
    seconds: Option<f64>,
}

pub(super) fn collect(broker: &Broker) -> (GroupOffsets, Wanted) {
    let (image, mut found) = (broker.image(), GroupOffsets::default());
    let series_max = broker.settings().config.metrics_series_max as usize;
    for shard in broker.groups().responsive() {
        // One that is loading has no series yet.
        let _ = broker.groups().read(Some(shard), |it, end| found.add(it, end, &image, series_max));
    }

    let mut wanted = Wanted::default();
    for topic in &found.topics {
        for (&index, &committed) in &topic.committed {
            if committed.is_some() {
                wanted.positions.insert(Position { partition: (topic.id, index), committed });
            }

            let elsewhere = image
                .partition(topic.id, index)
                .filter(|partition| !partition.isr.contains(&broker.cluster.node));
            let Some(leader) = elsewhere.and_then(|partition| partition.leader) else { continue };
            wanted.ends.entry(leader).or_default().entry(topic.id).or_default().insert(index);
            if committed.is_none() {
                wanted.starts.entry(leader).or_default().entry(topic.id).or_default().insert(index);
            }
        }
    }
    (found, wanted)
}

fn commits_of(
    groups: &Groups,
    group: &Group,
    end: Offset,
    image: &MetadataImage,
) -> BTreeMap<TopicId, Commits> {
    let mut topics = BTreeMap::<TopicId, Commits>::new();
    for (name, partitions) in groups.visible_offsets(&group.id, end).by_topic() {
        let Some(topic) = image.topic(name) else { continue };
        for (&index, commit) in partitions.iter() {
            if commit.offset >= 0 && [topic.id, TopicId::ZERO].contains(&commit.topic_id) {
                topics.entry(topic.id).or_default().insert(index, Some(commit.offset));
            }
        }
    }
    topics
}

impl GroupOffsets {
    fn add(&mut self, groups: &Groups, end: Offset, image: &MetadataImage, series_max: usize) {
        for group in groups.iter() {
            let (id, state, members) = (&group.id, group.state_name(), group.member_count());
            *self.by_type.entry(group.type_name()).or_default() += 1;
            *self.by_state.entry(state).or_default() += 1;
            if self.members.len() + SERIES_PER_OFFSET * self.offsets >= series_max {
                self.dropped += 1;
                continue;
            }
            let labels = Labels::new().with("consumergroup", id);
            let mut topics = commits_of(groups, group, end, image);
            for (partition @ (topic_id, index), client) in groups.assigned_partitions(group, image)
            {
                if topics.entry(topic_id).or_default().entry(index).or_default().is_none() {
                    self.uncommitted.insert(Assignment { group: id.clone(), partition }, client);
                }
            }

            for (topic_id, committed) in topics {
                let Some(topic) = image.topic_by_id(topic_id) else { continue };
                self.offsets += committed.len();
                let labels = labels.clone().with("topic", &topic.name);
                self.topics.push(TopicOffsets {
                    labels,
                    group: id.clone(),
                    id: topic.id,
                    committed,
                });
            }
            for partition in groups.share_partitions(id) {
                let Some(topic) = image.topic_by_id(partition.0) else { continue };
                let labels =
                    labels.clone().with("topic", &topic.name).with_number("partition", partition.1);
                self.shares.insert(key(id, partition), labels);
                self.offsets += 1;
            }
            self.members.push((labels, members));
        }
    }
}

pub(super) fn write_totals(groups: &GroupOffsets, out: &mut Exposition) {
    let name = "kafka_coordinator_group_groupmetadatamanager_numgroups";
    out.gauge(name, "Groups of this coordinator.", groups.by_state.values().sum::<usize>());
    for state in STATES {
        let count = groups.by_state.get(state).copied().unwrap_or(0);
        out.gauge(
            &format!("{name}{}", state.to_lowercase()),
            &format!("Groups of this coordinator in the state {state}."),
            count,
        );
    }
    out.family("ottla_groups", Kind::Gauge, "Groups of this coordinator, by their type.");
    for kind in TYPES {
        out.sample(
            &Labels::new().with("type", kind),
            groups.by_type.get(kind).copied().unwrap_or(0),
        );
    }
}

pub(super) fn write(
    gathered: &Gathered,
    replicas: &[Replica],
    history: &mut History,
    now: Instant,
    out: &mut Exposition,
) {
    let groups = &gathered.groups;
    let topics = Vec::from_iter(
        groups.topics.iter().map(|topic| topic.rows(gathered, replicas, history, now)),
    );

    out.add_dropped(groups.dropped);
    out.family("kafka_consumergroup_members", Kind::Gauge, "The members of a group.");
    groups.members.iter().for_each(|(labels, count)| out.sample(labels, *count));

    // The series of kafka_exporter know only partitions with a commit.
    let mut of_commits = |name: &str, help: &str, value: fn(&Row) -> Option<i64>| {
        out.family(&format!("{name}_sum"), Kind::Gauge, &format!("{help}, summed over a topic."));
        for (topic, rows) in groups.topics.iter().zip(&topics) {
            let values = rows.iter().filter(|row| row.committed.is_some()).map(value);
            let sum = values.reduce(|sum, value| Some(sum?.saturating_add(value?)));
            sum.flatten().into_iter().for_each(|sum| out.sample(&topic.labels, sum));
        }

        out.family(name, Kind::Gauge, &format!("{help}."));
        for row in topics.iter().flatten().filter(|row| row.committed.is_some()) {
            value(row).into_iter().for_each(|value| out.sample(&row.labels, value));
        }
    };
    of_commits("kafka_consumergroup_lag", "The high watermark minus the committed offset", |row| {
        row.lag
    });
    of_commits("kafka_consumergroup_current_offset", "The committed offset", |row| row.committed);

    let help = "How long the first record that the group has not committed has been in the log.";
    out.family("ottla_consumergroup_lag_seconds", Kind::Gauge, help);
    for row in topics.iter().flatten() {
        row.seconds.into_iter().for_each(|seconds| out.sample(&row.labels, seconds));
    }

    let help =
        "The lag as `ottla group lag` shows it: also of assigned partitions without a commit.";
    out.family("ottla_consumergroup_lag", Kind::Gauge, help);
    for row in topics.iter().flatten() {
        row.lag.into_iter().for_each(|lag| out.sample(&row.labels, lag));
    }
}

impl TopicOffsets {
    fn rows(
        &self,
        gathered: &Gathered,
        replicas: &[Replica],
        history: &mut History,
        now: Instant,
    ) -> Vec<Row> {
        let rows = self.committed.iter().map(|(&index, &committed)| {
            let partition = (self.id, index);
            let local = replicas
                .binary_search_by_key(&partition, |replica| replica.id)
                .ok()
                .map(|at| &replicas[at]);
            let local = local.filter(|replica| replica.is_in_sync).map(|replica| replica.gauges);
            let start = local
                .map(|log| log.start.0)
                .or_else(|| gathered.remote_starts.get(&partition).copied());
            let end = local
                .map(|log| log.high_watermark.0)
                .or_else(|| gathered.remote_ends.get(&partition).copied());

            let lag = Rule::Unread.lag(committed, start, end);

            // What a member has skipped at its beginning does not wait for it.
            let assignment = || Assignment { group: self.group.clone(), partition };
            let from = committed.or_else(|| history.begun.offset(&assignment()));
            let position = Position { partition, committed: from };
            let seconds = end
                .zip(Rule::Unread.lag(from, start, end))
                .map(|(end, waiting)| history.delays.seconds(position, end, waiting, now));
            Row {
                labels: self.labels.clone().with_number("partition", index),
                committed,
                lag,
                seconds,
            }
        });
        rows.collect()
    }
}

pub(super) fn write_shares(Gathered { groups, shares, .. }: &Gathered, out: &mut Exposition) {
    let known =
        groups.shares.iter().filter_map(|(key, labels)| Some((labels, shares.get(key)?.ok()?)));
    let known: Vec<_> = known.filter(|(_, it)| it.lag >= 0).collect();
    out.family("ottla_sharegroup_lag", Kind::Gauge, "Records that a share group has not finished.");
    known.iter().for_each(|(labels, it)| out.sample(labels, it.lag));
    out.family(
        "ottla_sharegroup_start_offset",
        Kind::Gauge,
        "The first record that a share group has not finished.",
    );
    known.iter().for_each(|(labels, it)| out.sample(labels, it.start_offset));
}
