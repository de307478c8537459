//! Checks changes of the options of one resource, from the alter requests and CreateTopics.
//!
//! Pure. The input is the stored overrides and the changes, the output is the new text or Kafka's error.
//! Only new values are checked, so invalid overrides of an older data directory may stay. Any override can
//! be removed.

use std::collections::BTreeMap;

use ottla_base::types::cold::ColdCollect;

use crate::layers::Layers;
use crate::option::{InvalidValue, Kind, Opt, Problem, find};
use crate::per_listener;
use crate::tables::broker::BROKER_OPTIONS;
use crate::tables::client_metrics::CLIENT_METRICS_OPTIONS;
use crate::tables::group::{GROUP_OPTIONS, check_bounds};
use crate::tables::quota::QUOTA_OPTIONS;
use crate::tables::stored::{
    self, STORED_BY_BROKERS, STORED_BY_CLIENT_METRICS, STORED_BY_GROUPS, STORED_BY_TOPICS,
};
use crate::tables::tls::is_tls_key;
use crate::tables::topic::{TOPIC_OPTIONS, inherited};
use crate::tables::unsupported;
use crate::values::mirror::OF_MIRRORS;
use crate::values::store::check_tiers;

/// The types of resources that have options.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ResourceType {
    Topic,
    /// One broker, or all of them.
    Broker,
    ClientMetrics,
    Group,
}

/// Why a change is refused, in Kafka's words where it has some.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum AlterError {
    /// Kafka's INVALID_CONFIG.
    #[error("{0}")]
    InvalidConfig(String),
    /// Kafka's INVALID_REQUEST.
    #[error("{0}")]
    InvalidRequest(String),
}

use AlterError::{InvalidConfig, InvalidRequest};

/// The overrides of one resource as they will be; `None` removes one.
pub type Changes = BTreeMap<String, Option<String>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListEdit {
    Append,
    Subtract,
}

impl ResourceType {
    /// The option with this name, also one that is only stored.
    pub fn option(self, name: &str) -> Option<&'static Opt> {
        let (honoured, kept): (&[Opt], _) = match self {
            ResourceType::Topic => (TOPIC_OPTIONS, STORED_BY_TOPICS),
            ResourceType::Broker => (BROKER_OPTIONS, STORED_BY_BROKERS),
            ResourceType::ClientMetrics => (CLIENT_METRICS_OPTIONS, STORED_BY_CLIENT_METRICS),
            ResourceType::Group => (GROUP_OPTIONS, STORED_BY_GROUPS),
        };
        let others: &[Opt] = match self {
            ResourceType::Broker => QUOTA_OPTIONS,
            ResourceType::Topic => crate::values::schemas::OF_TOPICS,
            ResourceType::ClientMetrics | ResourceType::Group => &[],
        };
        let of_listener = || per_listener::option(name).filter(|_| self == ResourceType::Broker);
        let of_mirror = || find(OF_MIRRORS, name).filter(|_| self == ResourceType::Topic);
        let honoured = find(honoured, name).or_else(|| find(others, name));
        let honoured = honoured.or_else(of_listener).or_else(of_mirror);
        honoured.or_else(|| stored::find(kept, name))
    }

    /// The reason why the option `name` has no effect, for the log. `None` if it has one.
    pub fn unsupported_reason(self, name: &str) -> Option<&'static str> {
        let kept = match self {
            ResourceType::Topic => STORED_BY_TOPICS,
            ResourceType::Broker => STORED_BY_BROKERS,
            ResourceType::ClientMetrics => STORED_BY_CLIENT_METRICS,
            ResourceType::Group => STORED_BY_GROUPS,
        };
        match kept.iter().find(|stored| stored.option.name == name) {
            Some(stored) => Some(stored.reason),
            None if self.option(name).is_some() => None,
            None => Some("no option has this name"),
        }
    }
}

/// The list option `name` after items were appended or removed. If the resource has no value of its own,
/// the list starts from the effective value.
pub fn edit_list(
    (owner, name): (ResourceType, &str),
    held: Option<&str>,
    (edit, edits): (ListEdit, &str),
    layers: &Layers,
) -> Result<String, AlterError> {
    let is_list = |option: &&Opt| option.kind == Kind::List;
    let option = match owner {
        ResourceType::Topic | ResourceType::Broker => owner.option(name).filter(is_list),
        // Kafka has no list options for these.
        ResourceType::ClientMetrics | ResourceType::Group => None,
    };
    let Some(option) = option else {
        let edit = if edit == ListEdit::Append { "APPEND to" } else { "SUBTRACT from" };
        return Err(InvalidConfig(format!(
            "Can't {edit} key {name} because its type is not LIST."
        )));
    };
    let held = held.map(str::to_owned).or_else(|| match owner {
        ResourceType::Topic => inherited(option, layers).ok().flatten(),
        _ => layers.effective(option).ok().flatten(),
    });
    let held = held.unwrap_or_default();
    let mut items: Vec<&str> = held.split(',').filter(|item| !item.is_empty()).collect();
    for item in split_edits(edits) {
        let at = items.iter().position(|held| *held == item);
        match (edit, at) {
            (ListEdit::Append, None) => items.push(item),
            (ListEdit::Subtract, Some(at)) => drop(items.remove(at)),
            _ => {}
        }
    }
    Ok(items.join(","))
}

/// Splits like Java: empty items at the end are dropped, unless all items are empty.
fn split_edits(edits: &str) -> Vec<&str> {
    let mut items: Vec<&str> = edits.split(',').collect();
    while items.last().is_some_and(|last| last.is_empty()) && edits.contains(',') {
        items.pop();
    }
    items
}

/// Checks each new value, and the combinations of new and stored ones (`held`).
pub fn check(
    owner: ResourceType,
    changes: &Changes,
    held: &BTreeMap<String, String>,
    layers: &Layers,
) -> Result<(), AlterError> {
    for (name, value) in changes {
        let Some(value) = value else { continue };
        match owner {
            ResourceType::Topic => check_option("topic config", owner, name, value)?,
            ResourceType::Group => {
                check_option("group config", owner, name, value)?;
                check_bounds(name, value, layers).map_err(InvalidConfig)?;
            }
            ResourceType::Broker => check_broker(name, value, layers)?,
            ResourceType::ClientMetrics => check_metrics(name, value)?,
        }
    }
    let after = |name: &str| match changes.get(name) {
        Some(change) => change.as_deref(),
        None => held.get(name).map(String::as_str),
    };
    match owner {
        ResourceType::Topic => {
            let before = |name: &str| held.get(name).map(String::as_str);
            unless_stored(check_compaction_lag(after), || check_compaction_lag(before))?;

            let all = held
                .keys()
                .chain(changes.keys())
                .filter_map(|name| Some((name.clone(), after(name)?.to_owned())));
            let tiers = check_tiers(held, &all.cold_collect(), layers);
            unless_stored(tiers, || check_tiers(held, held, layers)).map_err(InvalidConfig)
        }
        ResourceType::Broker => check_connections(changes, after),
        ResourceType::ClientMetrics | ResourceType::Group => Ok(()),
    }
}

/// A conflict that the stored options have already must not block a change of the others.
fn unless_stored<E: PartialEq>(
    after: Result<(), E>,
    before: impl FnOnce() -> Result<(), E>,
) -> Result<(), E> {
    if after.is_err() && after == before() { Ok(()) } else { after }
}

fn check_option(
    what: &str,
    owner: ResourceType,
    name: &str,
    value: &str,
) -> Result<(), AlterError> {
    let Some(option) = owner.option(name) else {
        return Err(InvalidConfig(format!("Unknown {what} name: {name}")));
    };
    option.check(value).map(drop).map_err(|invalid| InvalidConfig(invalid.to_string()))
}

fn check_metrics(name: &str, value: &str) -> Result<(), AlterError> {
    const INTERVAL_MS: std::ops::RangeInclusive<i64> = 100..=3_600_000;
    if ResourceType::ClientMetrics.option(name).is_none() {
        return Err(InvalidRequest(format!("Unknown client metrics configuration: {name}")));
    }
    check_option("", ResourceType::ClientMetrics, name, value)?;
    if name == "interval.ms" && !number(Some(value)).is_some_and(|ms| INTERVAL_MS.contains(&ms)) {
        let (min, max) = (INTERVAL_MS.start(), INTERVAL_MS.end());
        return Err(InvalidRequest(format!(
            "Invalid value {value} for interval.ms, interval must be between {min} and {max}"
        )));
    }
    Ok(())
}

fn check_broker(name: &str, value: &str, layers: &Layers) -> Result<(), AlterError> {
    let refused =
        |why: &str| InvalidRequest(format!("Cannot update these configs dynamically: [{why}]"));
    let Some(option) = ResourceType::Broker.option(name) else {
        return match unsupported::find(name) {
            _ if name == "broker.id" => Err(refused("broker.id: it is the old name of node.id")),
            Some(key) => Err(refused(&format!("{name}: {}", key.reason))),
            None if super::security::is_mistyped_option(name, value) => {
                Err(refused(&format!("{name}: no option of TLS or SASL has this name")))
            }
            // As in Kafka, unknown options are accepted, because a plug-in may use them.
            None => Ok(()),
        };
    };
    if option.is_read_only() {
        return Err(refused(name));
    }
    if is_tls_key(name) && name == option.name {
        return Err(InvalidRequest(format!(
            "These security configs can be dynamically updated only per-listener using the listener prefix: [{name}]"
        )));
    }
    let invalid = |invalid: InvalidValue| InvalidRequest(invalid.to_string());
    option.check(value).map_err(invalid)?;
    let stops_clients = name == "max.connections" || name.ends_with("max.connection.creation.rate");
    if stops_clients && number(Some(value)) == Some(0) {
        // No client could connect to change it back.
        let (name, value, problem) =
            (name.to_owned(), value.to_owned(), Problem::Below("1".into()));
        return Err(invalid(InvalidValue { name, value, problem }));
    }
    if let Some(of_groups) = name.strip_prefix("group.") {
        check_bounds(of_groups, value, layers).map_err(InvalidRequest)?;
    }
    if name.contains("threads") || name == "num.replica.fetchers" {
        let now = layers.effective(option).ok().flatten();
        check_threads(name, number(now.as_deref()), number(Some(value)))?;
    }
    Ok(())
}

/// Kafka changes its numbers of threads by a factor of two at most. A Kafka that opens our data directory
/// would not accept other values.
fn check_threads(name: &str, now: Option<i64>, requested: Option<i64>) -> Result<(), AlterError> {
    let (Some(now), Some(requested)) = (now, requested) else { return Ok(()) };
    if (now / 2..=now * 2).contains(&requested) {
        return Ok(());
    }
    Err(InvalidRequest(format!(
        "{name} is {now}: it changes to no less than half and no more than twice as many, not to \
         {requested}"
    )))
}

fn check_compaction_lag<'a>(after: impl Fn(&str) -> Option<&'a str>) -> Result<(), AlterError> {
    let (min, max) = ("min.compaction.lag.ms", "max.compaction.lag.ms");
    let (shortest, longest) =
        (number(after(min)).unwrap_or(0), number(after(max)).unwrap_or(i64::MAX));
    if shortest <= longest {
        return Ok(());
    }
    Err(InvalidConfig(format!(
        "conflict topic config setting {min} ({shortest}) > {max} ({longest})"
    )))
}

/// With no connections allowed at all, nobody could change the option back.
fn check_connections<'a>(
    changes: &Changes,
    after: impl Fn(&str) -> Option<&'a str>,
) -> Result<(), AlterError> {
    let (limit, exceptions) = ("max.connections.per.ip", "max.connections.per.ip.overrides");
    let is_changed = changes.contains_key(limit) || changes.contains_key(exceptions);
    if is_changed && number(after(limit)) == Some(0) && after(exceptions).is_none_or(str::is_empty)
    {
        return Err(InvalidRequest(format!("{limit} can be 0 only where {exceptions} is set")));
    }
    Ok(())
}

fn number(text: Option<&str>) -> Option<i64> {
    text?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(owner: ResourceType, pairs: &[(&str, &str)]) -> Result<(), AlterError> {
        let changes = pairs.iter().map(|(name, value)| (name.to_string(), Some(value.to_string())));
        check(owner, &changes.collect(), &BTreeMap::new(), &Layers::default())
    }

    fn policy(held: Option<&str>, edit: ListEdit, edits: &str) -> String {
        let layers = Layers::default();
        edit_list((ResourceType::Topic, "cleanup.policy"), held, (edit, edits), &layers).unwrap()
    }

    #[test]
    fn lists_grow_and_shrink_from_what_is_held_or_the_default() {
        assert_eq!(policy(None, ListEdit::Append, "compact"), "delete,compact");
        assert_eq!(policy(Some("compact"), ListEdit::Append, "compact"), "compact");
        assert_eq!(policy(Some("compact,delete"), ListEdit::Subtract, "delete"), "compact");
        assert_eq!(policy(Some("compact"), ListEdit::Subtract, "delete"), "compact");
        assert_eq!(policy(None, ListEdit::Append, ","), "delete");
        assert_eq!(policy(None, ListEdit::Append, ""), "delete,", "refused by the check behind it");
        assert!(set(ResourceType::Topic, &[("cleanup.policy", "delete,")]).is_err());
    }

    #[test]
    fn only_lists_are_appended_to() {
        let layers = Layers::default();
        for key in [
            (ResourceType::Topic, "retention.ms"),
            (ResourceType::Broker, "bogus"),
            (ResourceType::ClientMetrics, "match"),
        ] {
            let error = edit_list(key, None, (ListEdit::Append, "5"), &layers).unwrap_err();
            assert!(matches!(error, InvalidConfig(_)), "{key:?}");
        }
    }

    #[test]
    fn a_broker_takes_what_it_honours_and_what_it_stores_and_no_more() {
        let refused =
            |name, value| set(ResourceType::Broker, &[(name, value)]).unwrap_err().to_string();
        assert_eq!(set(ResourceType::Broker, &[("message.max.bytes", "5")]), Ok(()));
        assert_eq!(set(ResourceType::Broker, &[("log.cleaner.threads", "2")]), Ok(()));
        assert_eq!(set(ResourceType::Broker, &[("org.example.plug.in", "2")]), Ok(()));
        assert!(refused("log.cleaner.threads", "zz").contains("Not a number"));
        assert!(refused("num.partitions", "3").contains("[num.partitions]"));
        let interval = "group.consumer.assignment.interval.ms";
        assert!(refused(interval, "15001").contains("group.consumer.max.assignment.interval.ms"));
        assert!(refused("ssl.keystore.location", "/x").contains("listener"));
        assert!(refused("broker.session.timeout.ms", "1").contains("dynamically"));
    }

    #[test]
    fn threads_double_or_halve_at_most() {
        let set = |value| set(ResourceType::Broker, &[("num.io.threads", value)]).is_ok();
        assert_eq!(["3", "4", "16", "17"].map(set), [false, true, true, false]);
    }

    #[test]
    fn nobody_is_shut_out_altogether() {
        let (limit, exceptions) = ("max.connections.per.ip", "max.connections.per.ip.overrides");
        assert!(set(ResourceType::Broker, &[(limit, "0")]).is_err());
        assert_eq!(set(ResourceType::Broker, &[(limit, "0"), (exceptions, "127.0.0.1:5")]), Ok(()));
    }

    #[test]
    fn what_changes_nothing_has_a_reason() {
        let why = |owner: ResourceType, name| owner.unsupported_reason(name);
        assert_eq!(why(ResourceType::Topic, "retention.ms"), None);
        assert_eq!(
            why(ResourceType::Broker, "log.preallocate"),
            Some("files grow as they are written")
        );
        assert_eq!(why(ResourceType::Broker, "message.max.bytes"), None);
        assert_eq!(
            why(ResourceType::Broker, "org.example.plug.in"),
            Some("no option has this name")
        );
        assert!(why(ResourceType::Group, "share.isolation.level").is_none());
    }

    #[test]
    fn a_running_broker_cannot_be_closed_to_all_clients() {
        let refused = set(ResourceType::Broker, &[("max.connections", "0")]).unwrap_err();
        assert!(refused.to_string().ends_with("Value must be at least 1"), "{refused}");
        assert_eq!(set(ResourceType::Broker, &[("max.connections", "1")]), Ok(()));
    }
}
