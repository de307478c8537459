//! What is in force in place of a stored value that would be refused as a new one.
//!
//! Kafka accepts some values that Ottla does not, and its metadata log keeps them. A substitute
//! never deletes records or weakens a guarantee, as the default of the option could.

use std::collections::BTreeSet;

use super::alter::ResourceType;
use crate::option::{Kind, Opt, Range, split_list};
use crate::sources::spelling::CONNECTION_LIMITS;
use crate::tables::tls::is_tls_key;
use crate::tables::topic::TOPIC_OPTIONS;
use crate::values::replicas::MIN_ISR;

const INT_MAX: &str = "2147483647";
const LONG_MAX: &str = "9223372036854775807";

/// The options that guard records, each with its safest value. The row of a topic option also
/// counts for the broker option that is its default.
const SAFEST: &[(&str, &str)] = &[
    ("cleanup.policy", ""),
    ("confluent.key.schema.validation", "true"),
    ("confluent.value.schema.validation", "true"),
    ("delete.retention.ms", LONG_MAX),
    ("errors.deadletterqueue.copy.record.enable", "true"),
    ("flush.messages", "1"),
    ("flush.ms", "0"),
    ("local.retention.bytes", "-2"),
    ("local.retention.ms", "-2"),
    ("log.retention.time.paused", "true"),
    ("max.compaction.lag.ms", LONG_MAX),
    ("min.compaction.lag.ms", LONG_MAX),
    // A partition needs no more replicas in sync than it has.
    (MIN_ISR, INT_MAX),
    ("object.store.compare.records", "true"),
    ("producer.id.expiration.ms", INT_MAX),
    ("remote.log.delete.on.disable", "false"),
    // Without tiers, the records that only the store has would be deleted.
    ("remote.storage.enable", "true"),
    ("retention.bytes", "-1"),
    ("retention.ms", "-1"),
    ("schema.validation.mode", "payload"),
    ("share.auto.offset.reset", "earliest"),
    ("share.delivery.count.limit", "10"),
    ("share.isolation.level", "read_committed"),
    ("transaction.partition.verification.enable", "true"),
    ("unclean.leader.election.enable", "false"),
];

/// These options stay as they are stored. Without them, a subscription would select other clients
/// or metrics, and a queue would drop its dead letters.
const KEPT: [&str; 3] = ["match", "metrics", "errors.deadletterqueue.topic.name"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Substitute {
    /// Why the stored value is not taken.
    pub reason: String,
    /// `None` if the option counts as not set.
    pub value: Option<String>,
}

impl Substitute {
    /// `None` if the stored value needs no substitute.
    pub fn of(owner: ResourceType, name: &str, stored: &str) -> Option<Substitute> {
        // No substitute for an option of TLS is safe. A node refuses to start with an invalid one.
        if is_tls_key(name) || owner.unsupported_reason(name).is_some() {
            return None;
        }

        let option = owner.option(name)?;
        if option.is_read_only() {
            let reason = "Only the configuration of a node can set it".to_owned();
            return Some(Substitute { reason, value: None });
        }

        let reason = option.check(stored).err()?.problem.to_string();
        Some(Substitute { reason, value: value_for(option, stored) })
    }
}

fn value_for(option: &Opt, stored: &str) -> Option<String> {
    if KEPT.contains(&option.name) {
        return Some(stored.to_owned());
    }

    if option.kind == Kind::List || option.name == CONNECTION_LIMITS {
        return list_for(option, stored);
    }

    // The nearest bound of a time may delete everything. That of a number of replicas asks for no
    // less than what is stored, and the safest value would stop the writes at each restart.
    match option.name {
        MIN_ISR => nearest_bound(option, stored).or_else(|| safest(option)),
        _ => safest(option).or_else(|| nearest_bound(option, stored)),
    }
}

fn list_for(option: &Opt, stored: &str) -> Option<String> {
    let mut items = split_list(stored);
    let mut seen = BTreeSet::new();
    items.retain(|item| !item.is_empty() && seen.insert(*item));
    if let Some(list) = option.check(&items.join(",")).ok().or_else(|| safest(option)) {
        return Some(list);
    }

    items.retain(|item| option.check(item).is_ok());
    option.check(&items.join(",")).ok().filter(|list| !list.is_empty())
}

fn safest(option: &Opt) -> Option<String> {
    let of_topics = TOPIC_OPTIONS.iter().find(|other| other.broker_name == Some(option.name));
    let name = of_topics.unwrap_or(option).name;
    SAFEST.iter().find(|(guard, _)| *guard == name).map(|(_, value)| (*value).to_owned())
}

fn nearest_bound(option: &Opt, stored: &str) -> Option<String> {
    let number: f64 = stored.trim().parse().ok()?;
    let type_max = if option.kind == Kind::Int { i32::MAX.into() } else { i64::MAX };

    let bound = match option.range {
        // A negative limit often stands for none, and a limit of 0 would let nothing pass.
        Range::Int { min: 0, .. } if number < 0.0 => return None,
        Range::Int { min, max } | Range::IntOr { min, max, .. } if !number.is_nan() => {
            (number.ceil() as i64).clamp(min, max.min(type_max)).to_string()
        }
        Range::Double { min, max } => number.clamp(min, max).to_string(),
        _ => return None,
    };
    option.check(&bound).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ResourceType::{Broker, ClientMetrics, Group, Topic};

    #[test]
    fn a_substitute_errs_on_the_safe_side() {
        for (owner, name, stored, expected) in [
            (Topic, "segment.bytes", "1000000", Some("1048576")),
            (Topic, "segment.bytes", "4294967296", Some(INT_MAX)),
            (Topic, "segment.bytes", "large", None),
            (Topic, "retention.ms", "1y", Some("-1")),
            (Topic, "delete.retention.ms", "-1", Some(LONG_MAX)),
            (Topic, "cleanup.policy", "archive,delete", Some("")),
            (Topic, "min.cleanable.dirty.ratio", "2", Some("1.0")),
            (Topic, MIN_ISR, "0", Some("1")),
            (Topic, MIN_ISR, "two", Some(INT_MAX)),
            (Broker, "log.retention.ms", "-2", Some("-1")),
            (Broker, "log.retention.ms", "0", Some("-1")),
            (Broker, "log.cleanup.policy", "compact,compact", Some("compact")),
            (Broker, "max.connections", "-1", None),
            (Broker, "num.partitions", "3", None),
            (Broker, CONNECTION_LIMITS, "gateway:5,10.0.0.1:7", Some("10.0.0.1:7")),
            (Group, "share.auto.offset.reset", "by_duration:P1Y", Some("earliest")),
            (ClientMetrics, "match", "client_id=(?!a).*", Some("client_id=(?!a).*")),
        ] {
            let substitute = Substitute::of(owner, name, stored).unwrap();
            assert_eq!(substitute.value.as_deref(), expected, "{name}={stored}");
        }
    }

    #[test]
    fn each_safest_value_is_one_that_its_option_takes() {
        for (name, value) in SAFEST {
            let option = [Topic, Broker, Group].iter().find_map(|owner| owner.option(name));
            assert!(option.unwrap().check(value).is_ok(), "{name}");
        }
    }
}
