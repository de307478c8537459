//! The layers in which options are set, and their order of precedence.
//!
//! default < file < environment < `-D` < dynamic for the cluster < dynamic for this broker; over
//! them all, for topics, the topic's own override. The first four are fixed while the process
//! lives; the dynamic ones follow the metadata log.

use std::collections::BTreeMap;
use std::fmt;

use super::option::{InvalidValue, Opt, Problem};
use super::per_listener::{PREFIX, is_same};
use super::tables::topic::{TOPIC_OPTIONS, fallbacks};

/// Kafka's name for a layer, with the number that DescribeConfigs sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    Topic = 1,
    DynamicBroker = 2,
    DynamicCluster = 3,
    StaticBroker = 4,
    Default = 5,
    ClientMetrics = 7,
    Group = 8,
}

/// The static layer that set a value, for messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    File { path: String, line: Option<u32> },
    Environment { variable: String },
    CommandLine,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    pub value: String,
    pub origin: Origin,
}

/// All layers of one broker, by Kafka's names.
#[derive(Clone, Debug, Default)]
pub struct Layers {
    startup: BTreeMap<String, Setting>,
    cluster: BTreeMap<String, String>,
    broker: BTreeMap<String, String>,
}

/// An invalid value, with its source and the allowed values.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{invalid} (set by {place}; allowed: {allowed}; default: {default})")]
pub struct ConfigError {
    pub invalid: Box<InvalidValue>,
    pub place: String,
    pub allowed: String,
    pub default: &'static str,
}

impl Layers {
    pub fn new(startup: BTreeMap<String, Setting>) -> Layers {
        Layers { startup, cluster: BTreeMap::new(), broker: BTreeMap::new() }
    }

    /// Replaces the dynamic options for all brokers.
    pub fn set_cluster(&mut self, values: BTreeMap<String, String>) {
        self.cluster = values;
    }

    /// Replaces the dynamic options for this broker.
    pub fn set_broker(&mut self, values: BTreeMap<String, String>) {
        self.broker = values;
    }

    pub fn cluster(&self) -> &BTreeMap<String, String> {
        &self.cluster
    }

    pub fn broker(&self) -> &BTreeMap<String, String> {
        &self.broker
    }

    pub fn startup(&self, name: &str) -> Option<&Setting> {
        self.startup.get(name)
    }

    pub fn startup_settings(&self) -> &BTreeMap<String, Setting> {
        &self.startup
    }

    /// Replaces one setting of the start, or removes it.
    pub fn set_startup(&mut self, name: &str, setting: Option<Setting>) {
        match setting {
            Some(setting) => drop(self.startup.insert(name.to_owned(), setting)),
            None => drop(self.startup.remove(name)),
        }
    }

    /// The value that `listener.name.LISTENER.KEY` or else `KEY` is set to. Defaults are the caller's.
    pub fn of_listener(&self, listener: &str, key: &str) -> Option<&str> {
        self.prefixed(listener, key).or_else(|| Some(&self.startup.get(key)?.value))
    }

    /// The value that `listener.name.LISTENER.KEY` is set to.
    pub fn prefixed(&self, listener: &str, key: &str) -> Option<&str> {
        let name = format!("{PREFIX}{}.{key}", listener.to_ascii_lowercase());
        let similar = || self.startup.iter().find(|(set, _)| is_same(set, &name)).map(|it| it.1);
        let at_start = || self.startup.get(&name).or_else(similar).map(|setting| &setting.value);
        let dynamic =
            || self.broker.iter().find(|(set, _)| is_same(set, &name)).map(|(_, value)| value);
        self.broker.get(&name).or_else(dynamic).or_else(at_start).map(String::as_str)
    }

    /// The values of `option` in all layers, the effective one first and the default last. A read-only
    /// option ignores the dynamic layers.
    pub fn values(&self, option: &Opt) -> Vec<(Source, &str)> {
        let mut found = Vec::new();
        if !option.is_read_only() {
            found.extend(self.broker.get(option.name).map(|v| (Source::DynamicBroker, v.as_str())));
            found.extend(
                self.cluster.get(option.name).map(|v| (Source::DynamicCluster, v.as_str())),
            );
        }
        found.extend(
            self.startup.get(option.name).map(|set| (Source::StaticBroker, set.value.as_str())),
        );
        found.extend(option.default_text().map(|text| (Source::Default, text)));
        found
    }

    /// The effective value, checked. `None` is Kafka's null.
    pub fn effective(&self, option: &'static Opt) -> Result<Option<String>, ConfigError> {
        let Some((source, text)) = self.values(option).into_iter().next() else { return Ok(None) };
        match option.check(text) {
            Ok(checked) => Ok(Some(checked)),
            Err(InvalidValue { problem: Problem::Below(_), .. }) if self.is_hidden(option) => {
                Ok(Some(text.trim().to_owned()))
            }
            Err(invalid) => Err(ConfigError {
                invalid: Box::new(invalid),
                place: self.place(option, source),
                allowed: option.allowed(),
                default: option.default_text().unwrap_or("not set"),
            }),
        }
    }

    /// Whether the same time is set in a finer unit, so that `option` never counts. A dynamic
    /// value hides nothing, because it can be removed.
    fn is_hidden(&self, option: &Opt) -> bool {
        let chains = TOPIC_OPTIONS.iter().filter_map(|of_topics| of_topics.broker_name);
        chains.map(fallbacks).any(|chain| {
            let place = chain.iter().position(|&(name, unit)| name == option.name && unit > 1);
            let finer = &chain[..place.unwrap_or(0)];
            finer.iter().any(|(name, _)| self.startup.contains_key(*name))
        })
    }

    fn place(&self, option: &Opt, source: Source) -> String {
        match self.startup.get(option.name) {
            Some(setting) if source == Source::StaticBroker => setting.origin.to_string(),
            _ => source.to_string(),
        }
    }
}

impl From<InvalidValue> for ConfigError {
    fn from(invalid: InvalidValue) -> ConfigError {
        ConfigError {
            invalid: Box::new(invalid),
            place: "the configuration".to_owned(),
            allowed: "a value of the option's type".to_owned(),
            default: "not known",
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Source::Topic => "the topic",
            Source::DynamicBroker => "dynamic configuration of this broker",
            Source::DynamicCluster => "dynamic configuration of all brokers",
            Source::StaticBroker => "the start-up configuration",
            Source::Default => "the default",
            Source::ClientMetrics => "the subscription to client metrics",
            Source::Group => "the group",
        })
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::File { path, line: Some(line) } => write!(f, "{path} line {line}"),
            Origin::File { path, line: None } => f.write_str(path),
            Origin::Environment { variable } => write!(f, "environment variable {variable}"),
            Origin::CommandLine => f.write_str("the command line"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::option::{Dynamic, Kind, at_least};
    use super::*;

    const SIZE: Opt = Opt::new("message.max.bytes", Kind::Int, "1048588")
        .range(at_least(0))
        .dynamic(Dynamic::ClusterWide);
    const COUNT: Opt = Opt::new("num.partitions", Kind::Int, "1").range(at_least(1));

    fn one(name: &str, value: &str) -> BTreeMap<String, String> {
        BTreeMap::from([(name.to_owned(), value.to_owned())])
    }

    fn fixed(name: &str, value: &str, origin: Origin) -> Layers {
        let setting = Setting { value: value.to_owned(), origin };
        Layers::new(BTreeMap::from([(name.to_owned(), setting)]))
    }

    #[test]
    fn the_strongest_layer_that_speaks_wins() {
        let mut layers = Layers::default();
        assert_eq!(layers.effective(&SIZE).unwrap().unwrap(), "1048588");
        layers = fixed("message.max.bytes", "1", Origin::CommandLine);
        assert_eq!(layers.effective(&SIZE).unwrap().unwrap(), "1");
        layers.set_cluster(one("message.max.bytes", "2"));
        assert_eq!(layers.effective(&SIZE).unwrap().unwrap(), "2");
        layers.set_broker(one("message.max.bytes", "3"));
        assert_eq!(layers.effective(&SIZE).unwrap().unwrap(), "3");
        let sources: Vec<_> = layers.values(&SIZE).into_iter().map(|(source, _)| source).collect();
        use Source::*;
        assert_eq!(sources, [DynamicBroker, DynamicCluster, StaticBroker, Default]);
    }

    #[test]
    fn a_read_only_option_is_deaf_to_the_dynamic_layers() {
        let mut layers = Layers::default();
        layers.set_broker(one("num.partitions", "9"));
        assert_eq!(layers.effective(&COUNT).unwrap().unwrap(), "1");
    }

    #[test]
    fn a_bad_value_is_named_with_its_place_and_what_is_allowed() {
        let origin = Origin::File { path: "server.properties".to_owned(), line: Some(12) };
        let error = fixed("num.partitions", "0", origin).effective(&COUNT).unwrap_err();
        assert_eq!(
            error.to_string(),
            "Invalid value 0 for configuration num.partitions: Value must be at least 1 \
             (set by server.properties line 12; allowed: 1 or more; default: 1)"
        );
    }
}
