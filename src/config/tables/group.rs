//! Options that a group has of its own. Where it says nothing, the broker's count.

use std::ops::RangeInclusive;

use super::broker::BrokerConfig;
use crate::layers::Layers;
use crate::option::{Dynamic, Kind, Opt, at_least};
use crate::values::share::{check_dead_letter_topic, check_offset_reset};

const fn option(name: &'static str, default: &'static str, broker_name: &'static str) -> Opt {
    let option = Opt::new(name, Kind::Int, default).range(at_least(0));
    option.dynamic(Dynamic::ClusterWide).broker_name(broker_name)
}

/// An option for which the broker has no default.
const fn own(name: &'static str, kind: Kind, default: &'static str) -> Opt {
    Opt::new(name, kind, default).dynamic(Dynamic::ClusterWide)
}

pub const GROUP_OPTIONS: &[Opt] = &[
    option("consumer.assignment.interval.ms", "1000", "group.consumer.assignment.interval.ms")
        .doc("The shortest time between two assignments of a consumer group that changes."),
    option("consumer.heartbeat.interval.ms", "5000", "group.consumer.heartbeat.interval.ms")
        .doc("How often a member of a consumer group sends a heartbeat."),
    option("consumer.session.timeout.ms", "45000", "group.consumer.session.timeout.ms")
        .doc("After this time without a heartbeat, a member is removed from its consumer group."),
    option("share.assignment.interval.ms", "1000", "group.share.assignment.interval.ms")
        .doc("The shortest time between two assignments of a share group that changes."),
    option("share.heartbeat.interval.ms", "5000", "group.share.heartbeat.interval.ms")
        .doc("How often a member of a share group sends a heartbeat."),
    option("share.session.timeout.ms", "45000", "group.share.session.timeout.ms")
        .doc("After this time without a heartbeat, a member is removed from its share group."),
    own("share.auto.offset.reset", Kind::String, "latest")
        .verify(check_offset_reset)
        .doc("Where a share group begins in a new topic: latest, earliest or by_duration:PT1H."),
    own("share.isolation.level", Kind::String, "read_uncommitted")
        .words(&["read_committed", "read_uncommitted"])
        .doc("Whether a share group gets the records of open and aborted transactions."),
    option("share.delivery.count.limit", "5", "group.share.delivery.count.limit")
        .doc("How many times a share group delivers a record before it gives the record up."),
    option("share.partition.max.record.locks", "2000", "group.share.partition.max.record.locks")
        .doc("How many records a share group may read ahead of the first unfinished record of a partition."),
    option("share.record.lock.duration.ms", "30000", "group.share.record.lock.duration.ms")
        .doc("How long a member of a share group holds a record before it is delivered again."),
    own("share.renew.acknowledge.enable", Kind::Boolean, "true")
        .doc("Whether the members of a share group may renew their locks on records."),
    own("share.retry.backoff.ms", Kind::Int, "0")
        .range(at_least(0))
        .doc("How long a share group waits before it delivers a record again after its first failure. The delay doubles with each further failure, up to share.retry.backoff.max.ms."),
    own("share.retry.backoff.max.ms", Kind::Int, "900000")
        .range(at_least(0))
        .doc("The longest delay before a share group delivers a failed record again. The delay begins at share.retry.backoff.ms, and doubles with each failure."),
    own("errors.deadletterqueue.topic.name", Kind::String, "")
        .verify(check_dead_letter_topic)
        .doc("The dead-letter topic of a share group, for records that were rejected or have reached the delivery limit."),
    own("errors.deadletterqueue.copy.record.enable", Kind::Boolean, "false")
        .doc("Whether a dead letter has the key, the value and the headers of its record."),
    option("streams.assignment.interval.ms", "1000", "group.streams.assignment.interval.ms")
        .doc("The shortest time between two assignments of a streams group that changes."),
    option("streams.heartbeat.interval.ms", "5000", "group.streams.heartbeat.interval.ms")
        .doc("How often a member of a streams group sends a heartbeat."),
    option("streams.session.timeout.ms", "45000", "group.streams.session.timeout.ms")
        .doc("After this time without a heartbeat, a member is removed from its streams group."),
    option(
        "streams.initial.rebalance.delay.ms",
        "3000",
        "group.streams.initial.rebalance.delay.ms",
    )
    .doc("How long an empty streams group waits for more members after the first one."),
    option("streams.num.standby.replicas", "0", "group.streams.num.standby.replicas")
        .doc("How many other processes of a streams group keep a copy of the state of each task."),
    Opt::new("streams.rack.aware.assignment.tags", Kind::List, "")
        .dynamic(Dynamic::ClusterWide)
        .broker_name("group.streams.rack.aware.assignment.tags")
        .doc("The client tags that each member of a streams group should have. A member that lacks one is told so in the response to its heartbeat. The tags do not change the assignment of tasks."),
    Opt::new("streams.assignor.name", Kind::String, "sticky")
        .words(&["sticky"])
        .dynamic(Dynamic::ClusterWide)
        .broker_name("group.streams.assignors")
        .doc("The assignor of a streams group. The only one is sticky."),
];

type Bounds = fn(&BrokerConfig) -> RangeInclusive<i32>;

/// The values that the broker lets groups have. For `KIND.NAME` its options are `group.KIND.min.NAME` and
/// `group.KIND.max.NAME`.
const BOUNDS: &[(&str, Bounds)] = &[
    ("consumer.assignment.interval.ms", |it| {
        it.group_consumer_min_assignment_interval_ms..=it.group_consumer_max_assignment_interval_ms
    }),
    ("consumer.heartbeat.interval.ms", |it| {
        it.group_consumer_min_heartbeat_interval_ms..=it.group_consumer_max_heartbeat_interval_ms
    }),
    ("consumer.session.timeout.ms", |it| {
        it.group_consumer_min_session_timeout_ms..=it.group_consumer_max_session_timeout_ms
    }),
    ("share.assignment.interval.ms", |it| {
        it.group_share_min_assignment_interval_ms..=it.group_share_max_assignment_interval_ms
    }),
    ("share.heartbeat.interval.ms", |it| {
        it.group_share_min_heartbeat_interval_ms..=it.group_share_max_heartbeat_interval_ms
    }),
    ("share.session.timeout.ms", |it| {
        it.group_share_min_session_timeout_ms..=it.group_share_max_session_timeout_ms
    }),
    ("share.delivery.count.limit", |it| {
        it.group_share_min_delivery_count_limit..=it.group_share_max_delivery_count_limit
    }),
    ("share.partition.max.record.locks", |it| {
        it.group_share_min_partition_max_record_locks
            ..=it.group_share_max_partition_max_record_locks
    }),
    ("share.record.lock.duration.ms", |it| {
        it.group_share_min_record_lock_duration_ms..=it.group_share_max_record_lock_duration_ms
    }),
    ("streams.assignment.interval.ms", |it| {
        it.group_streams_min_assignment_interval_ms..=it.group_streams_max_assignment_interval_ms
    }),
    ("streams.heartbeat.interval.ms", |it| {
        it.group_streams_min_heartbeat_interval_ms..=it.group_streams_max_heartbeat_interval_ms
    }),
    ("streams.session.timeout.ms", |it| {
        it.group_streams_min_session_timeout_ms..=it.group_streams_max_session_timeout_ms
    }),
    ("streams.num.standby.replicas", |it| 0..=it.group_streams_max_standby_replicas),
];

/// Whether the broker lets groups have this value, be it of one group or of all. The error is a sentence.
pub fn check_bounds(name: &str, value: &str, layers: &Layers) -> Result<(), String> {
    let Some((_, bounds)) = BOUNDS.iter().find(|(known, _)| *known == name) else { return Ok(()) };
    let Ok(bounds) = BrokerConfig::resolve(layers).map(|it| bounds(&it)) else { return Ok(()) };
    let (order, bound) = match value.trim().parse::<i32>() {
        Ok(value) if value < *bounds.start() => ("greater", ".min."),
        Ok(value) if value > *bounds.end() => ("less", ".max."),
        _ => return Ok(()),
    };
    let limit = name.replace(".num.", ".").replacen('.', bound, 1);
    Err(format!("{name} must be {order} than or equal to group.{limit}"))
}
