//! How the records of a share group are delivered: its own options, and else the broker's.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::text::date::iso_duration;

use crate::option::find;
use crate::tables::broker::BrokerConfig;
use crate::tables::group::GROUP_OPTIONS;

/// Where a group begins in a partition that is new to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetReset {
    Earliest,
    Latest,
    ByDuration(Duration),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeliveryConfig {
    pub offset_reset: OffsetReset,
    pub read_committed: bool,
    pub delivery_limit: i32,
    pub locks_max: i32,
    pub lock_duration_ms: i32,
    pub may_renew: bool,
    pub backoff_ms: i32,
    pub backoff_ms_max: i32,
    pub dead_letter_topic: Option<String>,
    pub copies_records: bool,
}

impl DeliveryConfig {
    /// The broker's bounds hold also for a value that was set when they were wider.
    pub fn resolve(own: &BTreeMap<Arc<str>, Arc<str>>, broker: &BrokerConfig) -> DeliveryConfig {
        let text = |name: &str| own.get(name).map(|value| value.trim());
        let is =
            |name: &str, word: &str| text(name).is_some_and(|it| it.eq_ignore_ascii_case(word));
        let number = |name: &str, default: i32, min: i32, max: i32| {
            let value = text(name).and_then(|it| it.parse::<i32>().ok());
            value.map_or(default, |it| it.max(min).min(max))
        };
        let own_number = |name: &str| {
            let value = text(name).or_else(|| find(GROUP_OPTIONS, name)?.default_text());
            value.and_then(|value| value.parse().ok()).unwrap_or(0)
        };
        let reset = text("share.auto.offset.reset").and_then(OffsetReset::parse);
        let topic = text("errors.deadletterqueue.topic.name").filter(|it| !it.is_empty());
        DeliveryConfig {
            offset_reset: reset.unwrap_or(OffsetReset::Latest),
            read_committed: is("share.isolation.level", "read_committed"),
            delivery_limit: number(
                "share.delivery.count.limit",
                broker.group_share_delivery_count_limit,
                broker.group_share_min_delivery_count_limit,
                broker.group_share_max_delivery_count_limit,
            ),
            locks_max: number(
                "share.partition.max.record.locks",
                broker.group_share_partition_max_record_locks,
                broker.group_share_min_partition_max_record_locks,
                broker.group_share_max_partition_max_record_locks,
            ),
            lock_duration_ms: number(
                "share.record.lock.duration.ms",
                broker.group_share_record_lock_duration_ms,
                broker.group_share_min_record_lock_duration_ms,
                broker.group_share_max_record_lock_duration_ms,
            ),
            backoff_ms: own_number("share.retry.backoff.ms"),
            backoff_ms_max: own_number("share.retry.backoff.max.ms"),
            may_renew: !is("share.renew.acknowledge.enable", "false"),
            dead_letter_topic: topic.map(str::to_owned),
            copies_records: is("errors.deadletterqueue.copy.record.enable", "true"),
        }
    }

    /// The options that the broker's bounds may have changed, with their values.
    pub fn bounded(&self) -> [(&'static str, i32); 3] {
        [
            ("share.delivery.count.limit", self.delivery_limit),
            ("share.partition.max.record.locks", self.locks_max),
            ("share.record.lock.duration.ms", self.lock_duration_ms),
        ]
    }
}

impl OffsetReset {
    fn parse(text: &str) -> Option<OffsetReset> {
        match text {
            "earliest" => Some(OffsetReset::Earliest),
            "latest" => Some(OffsetReset::Latest),
            _ => iso_duration(text.strip_prefix("by_duration:")?).map(OffsetReset::ByDuration),
        }
    }
}

pub(crate) fn check_offset_reset(text: &str) -> Result<(), String> {
    let known = OffsetReset::parse(text).map(drop);
    known.ok_or_else(|| "write earliest, latest or by_duration:PnDTnHnMnS".to_owned())
}

pub(crate) fn check_dead_letter_topic(text: &str) -> Result<(), String> {
    if text.starts_with("__") { Err("must not start with __".to_owned()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_count_from_days_to_seconds() {
        let good = ["PT1H", "P1DT2H", "PT0S", "P3D", "PT1H2M3S", "pt1.5s"];
        let seconds = good.map(|it| iso_duration(it).unwrap().as_secs_f64());
        assert_eq!(seconds, [3600.0, 93_600.0, 0.0, 259_200.0, 3723.0, 1.5]);
        for bad in ["", "P", "PT", "P1DT", "P1Y", "P1H", "-PT1H", "PT1S1H", "PT1", "1D", "PTH"] {
            assert_eq!(iso_duration(bad), None, "{bad}");
        }
    }
}
