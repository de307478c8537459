//! The metrics of the groups that this broker coordinates: their offsets, and their lag in records and seconds.
//!
//! The end of a partition is the high watermark of its replica here, if that is in sync. Otherwise the leader is
//! asked. A partition whose end is unknown has no lag, and neither has the sum of its topic.
//!
//! Groups with members get their series first. Groups without members get only a part of
//! `metrics.series.max`. Abandoned ones stay for a week, and beyond a smaller part have only sums.

use std::collections::{BTreeMap, BTreeSet};

use ottla_admin::groups::lag::Rule;
use ottla_admin::mirror::groups::has_notes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::metrics::exposition::{Exposition, Kind, Labels};
use ottla_base::types::cold::ColdSort;
use ottla_base::types::{Instant, Offset, TopicId};
use ottla_coordinator::group::{Group, Groups};
use ottla_coordinator::share::ShareKey;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::wire::Text;

use super::delays::Position;
use super::replicas::Replica;
use super::uncommitted::{Assignment, Uncommitted};
use super::{Gathered, History};
use crate::Broker;
use crate::queues::log_ends::Remote;
use crate::queues::share_groups::key;

/// Each offset gives so many series.
const SERIES_PER_OFFSET: usize = 4;
const SERIES_PER_SHARE_PARTITION: usize = 2;
const SUMS_PER_TOPIC: usize = 2;

/// Groups without members get one of so many parts of the series that the other groups leave. The
/// rest is for the replicas, which are written later.
const EMPTY_GROUP_PARTS: usize = 2;
/// The partitions of abandoned groups get one of so many parts of all series.
const ABANDONED_PARTS: usize = 5;
/// A group without members counts as abandoned so long after its last commit. The alert
/// `OttlaConsumerGone` gives it up then, too.
const ABANDONED_AFTER_MS: i64 = 24 * 3_600_000;
/// Commits within this time count as equally old, so that programs that commit without being
/// members, such as Flink, do not displace each other from scrape to scrape.
const COMMIT_AGE_STEP_MS: i64 = 300_000;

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
    /// Series that there was no room for.
    dropped: usize,
}

/// The series that further groups may have.
struct Room {
    series: usize,
    /// Those of them that may be about single partitions of abandoned groups.
    abandoned_series: usize,
    /// Series that there was no room for. Abandoned groups beyond their part are no reason for an
    /// alert, and do not count.
    dropped: usize,
}

/// The series that one group would have.
#[derive(Clone, Copy)]
struct Demand {
    sums: usize,
    of_partitions: usize,
    is_abandoned: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Granted {
    All,
    Sums,
    Nothing,
}

impl Room {
    fn take(&mut self, demand: Demand) -> Granted {
        let Demand { sums, of_partitions, is_abandoned } = demand;
        if sums > self.series {
            self.dropped += sums + of_partitions;
            return Granted::Nothing;
        }
        self.series -= sums;

        if is_abandoned && of_partitions > self.abandoned_series {
            return Granted::Sums;
        }
        if of_partitions > self.series {
            self.dropped += of_partitions;
            return Granted::Sums;
        }

        self.series -= of_partitions;
        self.abandoned_series -= if is_abandoned { of_partitions } else { 0 };
        Granted::All
    }
}

/// A group without members, which waits until the others have their series.
struct EmptyGroup {
    shard: i32,
    id: Text,
    /// Of its last commit, in steps of `COMMIT_AGE_STEP_MS`.
    age: i64,
}

/// Of one group.
struct TopicOffsets {
    labels: Labels,
    group: Text,
    id: TopicId,
    committed: Vec<(i32, Option<i64>)>,
    has_only_sums: bool,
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

/// One topic of one group. A sum is unknown if one of its parts is.
#[derive(Default)]
struct TopicSeries {
    lag_sum: Option<i64>,
    committed_sum: Option<i64>,
    rows: Vec<Row>,
}

type Sum = fn(&TopicSeries) -> Option<i64>;

/// One partition of one group.
struct Row {
    labels: Labels,
    committed: Option<i64>,
    lag: Option<i64>,
    seconds: Option<f64>,
}

pub(super) fn collect(broker: &Broker) -> (GroupOffsets, Wanted) {
    let image = broker.image();
    let found = collect_offsets(broker, &image);

    let mut wanted = Wanted::default();
    for topic in &found.topics {
        for &(index, committed) in &topic.committed {
            if committed.is_some() && !topic.has_only_sums {
                wanted.positions.insert(Position { partition: (topic.id, index), committed });
            }

            let elsewhere = image
                .partition(topic.id, index)
                .filter(|partition| !partition.isr.contains(&broker.cluster.node));
            let Some(leader) = elsewhere.and_then(|partition| partition.leader) else { continue };
            wanted.ends.entry(leader).or_default().entry(topic.id).or_default().insert(index);
            if committed.is_none() && !topic.has_only_sums {
                wanted.starts.entry(leader).or_default().entry(topic.id).or_default().insert(index);
            }
        }
    }
    (found, wanted)
}

fn collect_offsets(broker: &Broker, image: &MetadataImage) -> GroupOffsets {
    let series_max = broker.settings().config.metrics_series_max as usize;
    let now_ms = broker.env().clock().wall_ms();
    let mut found = GroupOffsets::default();
    let mut empty_groups = Vec::new();

    let mut room =
        Room { series: series_max, abandoned_series: series_max / ABANDONED_PARTS, dropped: 0 };
    for shard in broker.groups().responsive() {
        // A shard that is loading has no series yet.
        let _ = broker.groups().read(Some(shard), |groups, end| {
            for group in groups.iter() {
                *found.by_type.entry(group.type_name()).or_default() += 1;
                *found.by_state.entry(group.state_name()).or_default() += 1;

                if group.member_count() == 0 {
                    let age = commit_age(group, now_ms);
                    empty_groups.push(EmptyGroup { shard, id: group.id.clone(), age });
                } else {
                    found.add(groups, group, end, image, |demand| room.take(demand));
                }
            }
        });
    }

    room.series /= EMPTY_GROUP_PARTS;
    empty_groups.cold_sort_by(|one, other| (one.age, &one.id).cmp(&(other.age, &other.id)));
    for EmptyGroup { shard, id, age } in empty_groups {
        let is_abandoned = age >= ABANDONED_AFTER_MS / COMMIT_AGE_STEP_MS;
        let take = |demand| room.take(Demand { is_abandoned, ..demand });
        // The group or its shard may have gone meanwhile.
        let _ = broker.groups().read(Some(shard), |groups, end| {
            if let Some(group) = groups.get(&id) {
                found.add(groups, group, end, image, take);
            }
        });
    }

    found.dropped += room.dropped;
    found
}

/// A share group has no commits, and counts as young: a queue may well wait for its workers.
fn commit_age(group: &Group, now_ms: i64) -> i64 {
    let last_ms = group.offsets.iter().map(|(.., commit)| commit.committed_ms).max();
    now_ms.saturating_sub(last_ms.unwrap_or(now_ms)).max(0) / COMMIT_AGE_STEP_MS
}

fn commits_of(
    groups: &Groups,
    group: &Group,
    end: Offset,
    image: &MetadataImage,
) -> BTreeMap<TopicId, Commits> {
    let mut topics = BTreeMap::<TopicId, Commits>::new();
    if has_notes(&group.id) {
        return topics;
    }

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
    /// Adds all series of the group, only its members and sums, or nothing, as `take` allows.
    fn add(
        &mut self,
        groups: &Groups,
        group: &Group,
        end: Offset,
        image: &MetadataImage,
        take: impl FnOnce(Demand) -> Granted,
    ) {
        let id = &group.id;
        let mut topics = commits_of(groups, group, end, image);
        let mut uncommitted = groups.assigned_partitions(group, image);
        uncommitted.retain(|&(topic_id, index), _| {
            topics.entry(topic_id).or_default().entry(index).or_default().is_none()
        });
        let shares = groups.share_partitions(id);

        let sums = 1 + SUMS_PER_TOPIC * topics.len();
        let offsets: usize = topics.values().map(Commits::len).sum();
        let of_partitions = SERIES_PER_OFFSET * offsets + SERIES_PER_SHARE_PARTITION * shares.len();
        let granted = take(Demand { sums, of_partitions, is_abandoned: false });
        if granted == Granted::Nothing {
            return;
        }

        let labels = Labels::new().with("consumergroup", id);
        let has_only_sums = granted == Granted::Sums;
        if !has_only_sums {
            for (partition, client) in uncommitted {
                self.uncommitted.insert(Assignment { group: id.clone(), partition }, client);
            }
            for partition in shares {
                let Some(topic) = image.topic_by_id(partition.0) else { continue };
                let labels =
                    labels.clone().with("topic", &topic.name).with_number("partition", partition.1);
                self.shares.insert(key(id, partition), labels);
            }
        }

        for (topic_id, committed) in topics {
            let Some(topic) = image.topic_by_id(topic_id) else { continue };
            self.topics.push(TopicOffsets {
                labels: labels.clone().with("topic", &topic.name),
                group: id.clone(),
                id: topic.id,
                committed: Vec::from_iter(committed),
                has_only_sums,
            });
        }
        self.members.push((labels, group.member_count()));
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
        groups.topics.iter().map(|topic| topic.series(gathered, replicas, history, now)),
    );
    let rows = || topics.iter().flat_map(|topic| &topic.rows);

    out.add_dropped(groups.dropped);
    out.family("kafka_consumergroup_members", Kind::Gauge, "The members of a group.");
    groups.members.iter().for_each(|(labels, count)| out.sample(labels, *count));

    // The series of kafka_exporter know only partitions with a commit.
    let mut of_commits = |name: &str, help: &str, sum: Sum, value: fn(&Row) -> Option<i64>| {
        out.family(&format!("{name}_sum"), Kind::Gauge, &format!("{help}, summed over a topic."));
        for (topic, series) in groups.topics.iter().zip(&topics) {
            sum(series).into_iter().for_each(|sum| out.sample(&topic.labels, sum));
        }

        out.family(name, Kind::Gauge, &format!("{help}."));
        for row in rows().filter(|row| row.committed.is_some()) {
            value(row).into_iter().for_each(|value| out.sample(&row.labels, value));
        }
    };
    let help = "The high watermark minus the committed offset";
    of_commits("kafka_consumergroup_lag", help, |topic| topic.lag_sum, |row| row.lag);
    let name = "kafka_consumergroup_current_offset";
    of_commits(name, "The committed offset", |topic| topic.committed_sum, |row| row.committed);

    let help = "How long the first record that the group has not committed has been in the log.";
    out.family("ottla_consumergroup_lag_seconds", Kind::Gauge, help);
    for row in rows() {
        row.seconds.into_iter().for_each(|seconds| out.sample(&row.labels, seconds));
    }

    let help =
        "The lag as `ottla group lag` shows it: also of assigned partitions without a commit.";
    out.family("ottla_consumergroup_lag", Kind::Gauge, help);
    for row in rows() {
        row.lag.into_iter().for_each(|lag| out.sample(&row.labels, lag));
    }
}

impl TopicOffsets {
    fn series(
        &self,
        gathered: &Gathered,
        replicas: &[Replica],
        history: &mut History,
        now: Instant,
    ) -> TopicSeries {
        let mut series = TopicSeries::default();
        if self.committed.iter().any(|(_, committed)| committed.is_some()) {
            series.lag_sum = Some(0);
            series.committed_sum = Some(0);
        }

        for &(index, committed) in &self.committed {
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
            if committed.is_some() {
                series.lag_sum = add(series.lag_sum, lag);
                series.committed_sum = add(series.committed_sum, committed);
            }
            if self.has_only_sums {
                continue;
            }

            // What a member has skipped at its beginning does not wait for it.
            let assignment = || Assignment { group: self.group.clone(), partition };
            let from = committed.or_else(|| history.begun.offset(&assignment()));
            let position = Position { partition, committed: from };
            let seconds = end
                .zip(Rule::Unread.lag(from, start, end))
                .map(|(end, waiting)| history.delays.seconds(position, end, waiting, now));
            let labels = self.labels.clone().with_number("partition", index);
            series.rows.push(Row { labels, committed, lag, seconds });
        }
        series
    }
}

fn add(sum: Option<i64>, part: Option<i64>) -> Option<i64> {
    Some(sum?.saturating_add(part?))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abandoned_groups_beyond_their_part_keep_their_sums_and_raise_no_alert() {
        let mut room = Room { series: 1000, abandoned_series: 200, dropped: 0 };
        let abandoned = Demand { sums: 3, of_partitions: 150, is_abandoned: true };
        let recent = Demand { is_abandoned: false, ..abandoned };

        let granted = [recent, recent, abandoned, abandoned].map(|demand| room.take(demand));
        assert_eq!(granted, [Granted::All, Granted::All, Granted::All, Granted::Sums]);
        assert_eq!(room.dropped, 0);
    }
}
