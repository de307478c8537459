//! The metrics of the groups that this broker coordinates: their offsets, and their lag in records and seconds.
//!
//! The end of a partition is the high watermark of its replica here, if that is in sync. Otherwise the leader is
//! asked. A partition whose end is unknown has no lag, and neither has the sum of its topic.

use std::collections::BTreeMap;

use super::Gathered;
use super::replicas::Replica;
use crate::broker::Broker;
use crate::coordinator::group::Groups;
use crate::coordinator::share::ShareKey;
use crate::env::Env;
use crate::metadata::image::MetadataImage;
use crate::metrics::exposition::{Exposition, Kind, Labels};
use crate::metrics::log_growth::LogGrowth;
use crate::queues::log_ends::Remote;
use crate::queues::share_groups::key;
use crate::types::{Instant, Offset, TopicId, TopicIdPartition};

/// Each offset gives so many series.
const SERIES_PER_OFFSET: usize = 3;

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
    members: Vec<(Labels, usize)>,
    topics: Vec<TopicOffsets>,
    offsets: usize,
    /// Series that there was no room for.
    dropped: usize,
}

/// Of one group.
struct TopicOffsets {
    labels: Labels,
    id: TopicId,
    committed: Vec<(i32, i64)>,
}

pub(super) fn collect<E: Env>(broker: &Broker<E>) -> (GroupOffsets, Remote) {
    let (image, mut found) = (broker.image(), GroupOffsets::default());
    let series_max = broker.settings().config.metrics_series_max as usize;
    for shard in broker.groups().responsive() {
        // One that is loading has no series yet.
        let _ = broker.groups().read(Some(shard), |it, end| found.add(it, end, &image, series_max));
    }
    let mut remote = Remote::new();
    for TopicOffsets { id, committed, .. } in &found.topics {
        for &(index, _) in committed {
            let elsewhere =
                image.partition(*id, index).filter(|it| !it.isr.contains(&broker.cluster.node));
            if let Some(leader) = elsewhere.and_then(|partition| partition.leader) {
                remote.entry(leader).or_default().entry(*id).or_default().insert(index);
            }
        }
    }
    (found, remote)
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
            for (name, partitions) in groups.visible_offsets(id, end).by_topic() {
                let Some(topic) = image.topic(name) else { continue };
                let is_current = |id: TopicId| id == topic.id || id == TopicId::ZERO;
                let valid =
                    partitions.iter().filter(|(_, it)| it.offset >= 0 && is_current(it.topic_id));
                let committed: Vec<_> = valid.map(|(&index, it)| (index, it.offset)).collect();
                self.offsets += committed.len();
                let labels = labels.clone().with("topic", name);
                self.topics.push(TopicOffsets { labels, id: topic.id, committed });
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
        out.gauge(&format!("{name}{}", state.to_lowercase()), "Those in this state.", count);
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
    Gathered { groups, remote_ends, .. }: &Gathered,
    replicas: &[Replica],
    growth: &mut BTreeMap<TopicIdPartition, LogGrowth>,
    Instant(now): Instant,
    out: &mut Exposition,
) {
    let end_of = |id: TopicIdPartition| {
        let local = replicas.binary_search_by_key(&id, |it| it.id).ok().map(|at| &replicas[at]);
        let local = local.filter(|it| it.is_in_sync).map(|it| it.gauges.high_watermark.0);
        local.or_else(|| remote_ends.get(&id).copied())
    };
    let mut earlier = std::mem::take(growth);
    let mut rows = Vec::with_capacity(groups.offsets);
    let mut sums = Vec::with_capacity(groups.topics.len());
    for topic in groups.topics.iter().filter(|it| !it.committed.is_empty()) {
        let mut sum = [Some(0_i64); 2];
        for &(index, offset) in &topic.committed {
            let (id, end) = ((topic.id, index), end_of((topic.id, index)));
            let log = growth.entry(id).or_insert_with(|| {
                let mut log = earlier.remove(&id).unwrap_or_default();
                end.into_iter().for_each(|end| log.observe(end, now));
                log
            });
            let values = [Some(offset), end.map(|end| end.saturating_sub(offset).max(0))];
            sum = [0, 1].map(|at| Some(sum[at]?.saturating_add(values[at]?)));
            let seconds = end.map(|_| (log.age_seconds(offset, now) * 1e3).round() / 1e3);
            rows.push((topic.labels.clone().with_number("partition", index), values, seconds));
        }
        sums.push((&topic.labels, sum));
    }
    out.add_dropped(groups.dropped);
    out.family("kafka_consumergroup_members", Kind::Gauge, "The members of a group.");
    groups.members.iter().for_each(|(labels, count)| out.sample(labels, *count));
    for (at, name, help) in [
        (1, "lag", "Records behind the high watermark."),
        (0, "current_offset", "The committed offset."),
    ] {
        out.family(&format!("kafka_consumergroup_{name}_sum"), Kind::Gauge, "Over a topic.");
        sums.iter().filter_map(|it| Some((it.0, it.1[at]?))).for_each(|it| out.sample(it.0, it.1));
        out.family(&format!("kafka_consumergroup_{name}"), Kind::Gauge, help);
        rows.iter().filter_map(|it| Some((&it.0, it.1[at]?))).for_each(|it| out.sample(it.0, it.1));
    }
    let help = "How long the first record that the group has not committed has been in the log.";
    out.family("ottla_consumergroup_lag_seconds", Kind::Gauge, help);
    rows.iter().filter_map(|it| Some((&it.0, it.2?))).for_each(|it| out.sample(it.0, it.1));
}

pub(super) fn write_shares(Gathered { groups, shares, .. }: &Gathered, out: &mut Exposition) {
    let known =
        groups.shares.iter().filter_map(|(key, labels)| Some((labels, shares.get(key)?.ok()?)));
    let known: Vec<_> = known.filter(|(_, it)| it.lag >= 0).collect();
    out.family("ottla_sharegroup_lag", Kind::Gauge, "Records that a share group has not finished.");
    known.iter().for_each(|(labels, it)| out.sample(labels, it.lag));
    out.family("ottla_sharegroup_start_offset", Kind::Gauge, "The first of these records.");
    known.iter().for_each(|(labels, it)| out.sample(labels, it.start_offset));
}
