//! The response to DescribeConfigs for an option: its value, the source of the value, and the values of all
//! sources.
//!
//! Synonyms are in order of precedence, the effective one first. As in Kafka, a broker option that is null
//! has no synonyms. So a topic option in milliseconds whose value comes from the broker's minutes or hours
//! has none either.

use std::collections::BTreeMap;

use ottla_base::types::cold::ColdSort;

use super::checks::alter::ResourceType;
use super::layers::{Layers, Source};
use super::option::{Kind, Opt, find};
use super::per_listener;
use super::tables::broker::BROKER_OPTIONS;
use super::tables::topic::{TOPIC_OPTIONS, fallbacks, inherited};
use super::values::replicas::{MIN_ISR_OF_FILES, is_derived};

#[derive(Clone, Debug, PartialEq)]
pub struct ConfigEntry {
    pub name: String,
    /// `None` if the value is null or secret.
    pub value: Option<String>,
    pub source: Source,
    pub is_read_only: bool,
    pub is_sensitive: bool,
    /// `None` if no option has this name.
    pub kind: Option<Kind>,
    pub doc: String,
    pub synonyms: Vec<Synonym>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Synonym {
    pub name: String,
    pub value: Option<String>,
    pub source: Source,
}

/// All options of this broker, and unknown keys that are set dynamically, sorted by name.
pub fn describe_broker(layers: &Layers) -> Vec<ConfigEntry> {
    let options = || BROKER_OPTIONS.iter().chain(per_listener::all_tables().flatten());
    let mut entries: Vec<ConfigEntry> =
        options().map(|option| broker_entry(option, layers)).collect();
    let dynamic =
        [(Source::DynamicBroker, layers.broker()), (Source::DynamicCluster, layers.cluster())];
    let mut others: BTreeMap<&str, Vec<Synonym>> = BTreeMap::new();
    for (source, values) in dynamic {
        for (name, value) in values {
            if name != MIN_ISR_OF_FILES && options().all(|option| option.name != name) {
                others.entry(name).or_default().push(redacted_synonym(name, value, source));
            }
        }
    }
    for (name, setting) in layers.startup_settings() {
        if per_listener::split(name).is_some() {
            let synonym = redacted_synonym(name, &setting.value, Source::StaticBroker);
            others.entry(name).or_default().push(synonym);
        }
    }
    entries.extend(others.into_iter().map(|(name, mut synonyms)| {
        match ResourceType::Broker.option(name) {
            // It is the value of one listener.
            Some(option) if option.name != name => {
                let value = synonyms[0].value.clone();
                synonyms.extend(broker_synonyms(option.name, layers));
                ConfigEntry { name: name.to_owned(), ..entry_of(option, value, synonyms) }
            }
            Some(option) => broker_entry(option, layers),
            None => unknown_entry(name, synonyms),
        }
    }));
    entries.cold_sort_by(|a, b| a.name.cmp(&b.name));
    entries
}

/// The options that are set for all brokers: the resource with the empty name.
pub fn describe_cluster(layers: &Layers) -> Vec<ConfigEntry> {
    let entry = |(name, value): (&String, &String)| {
        let synonyms = vec![redacted_synonym(name, value, Source::DynamicCluster)];
        match ResourceType::Broker.option(name) {
            Some(option) => ConfigEntry {
                name: name.clone(),
                ..entry_of(option, Some(value.clone()), synonyms)
            },
            None => unknown_entry(name, synonyms),
        }
    };
    layers.cluster().iter().filter(|(name, _)| *name != MIN_ISR_OF_FILES).map(entry).collect()
}

/// The options that are set for a group, or for a subscription to client metrics.
pub fn describe_stored(owner: ResourceType, stored: &BTreeMap<String, String>) -> Vec<ConfigEntry> {
    let source = if owner == ResourceType::Group { Source::Group } else { Source::ClientMetrics };
    let entry = |(name, value): (&String, &String)| {
        let synonym = |name: &str, value: String, source| Synonym {
            name: name.to_owned(),
            value: Some(value),
            source,
        };
        let Some(option) = owner.option(name) else {
            return unknown_entry(name, vec![synonym(name, value.clone(), source)]);
        };
        let value = canonical(option, value);
        let mut synonyms = vec![synonym(name, value.clone(), source)];
        if owner == ResourceType::Group {
            let default = option.default_text().unwrap_or_default().to_owned();
            synonyms.push(synonym(option.broker_name.unwrap_or(name), default, Source::Default));
        }
        entry_of(option, Some(value), synonyms)
    };
    stored.iter().map(entry).collect()
}

/// All options of a topic, and the unknown keys that it stores, sorted by name.
pub fn describe_topic(overrides: &BTreeMap<String, String>, layers: &Layers) -> Vec<ConfigEntry> {
    let mut entries: Vec<ConfigEntry> =
        TOPIC_OPTIONS.iter().map(|option| topic_entry(option, overrides, layers)).collect();
    for (name, value) in overrides {
        if find(TOPIC_OPTIONS, name).is_some() {
            continue;
        }
        let synonyms =
            vec![Synonym { name: name.clone(), value: Some(value.clone()), source: Source::Topic }];
        entries.push(match ResourceType::Topic.option(name) {
            Some(option) => entry_of(option, Some(canonical(option, value)), synonyms),
            None => unknown_entry(name, synonyms),
        });
    }
    entries.cold_sort_by(|a, b| a.name.cmp(&b.name));
    entries
}

fn broker_entry(option: &'static Opt, layers: &Layers) -> ConfigEntry {
    let value = layers.values(option).first().map(|(_, text)| canonical(option, text));
    entry_of(option, value, broker_synonyms(option.name, layers))
}

fn topic_entry(
    option: &'static Opt,
    overrides: &BTreeMap<String, String>,
    layers: &Layers,
) -> ConfigEntry {
    let stored = overrides.get(option.name);
    let mut own = stored.map(|text| canonical(option, text));
    // A derived value shows as a default. Tools that keep a topic's options in step with a file would
    // remove one that the topic sets.
    if stored.is_some_and(|text| is_derived(option.name, text)) {
        let derived = own.take();
        if inherited(option, layers).ok().flatten() != derived {
            let name = option.name.to_owned();
            let default = Synonym { name, value: derived.clone(), source: Source::Default };
            return entry_of(option, derived, vec![default]);
        }
    }

    let mut synonyms = Vec::new();
    if let Some(value) = &own {
        let (name, value) = (option.name.to_owned(), Some(value.clone()));
        synonyms.push(Synonym { name, value, source: Source::Topic });
    }
    if let Some(name) = option.broker_name {
        synonyms.extend(broker_synonyms(name, layers));
    }
    let value = own.or_else(|| match inherited(option, layers) {
        Ok(value) => value,
        Err(_) => option.default_text().map(str::to_owned),
    });
    entry_of(option, value, synonyms)
}

/// The values of a broker option in all layers, then those of its fallback options.
fn broker_synonyms(name: &'static str, layers: &Layers) -> Vec<Synonym> {
    let mut synonyms = Vec::new();
    for (name, _) in fallbacks(name) {
        let Some(option) = ResourceType::Broker.option(name) else { continue };
        let values = layers.values(option);
        if values.is_empty() && synonyms.is_empty() {
            return synonyms;
        }
        synonyms.extend(values.into_iter().map(|(source, text)| Synonym {
            name: name.to_owned(),
            value: (!option.is_sensitive()).then(|| canonical(option, text)),
            source,
        }));
    }
    synonyms
}

fn entry_of(option: &Opt, value: Option<String>, synonyms: Vec<Synonym>) -> ConfigEntry {
    ConfigEntry {
        name: option.name.to_owned(),
        value: if option.is_sensitive() { None } else { value },
        source: synonyms.first().map_or(Source::Default, |synonym| synonym.source),
        is_read_only: option.is_read_only(),
        is_sensitive: option.is_sensitive(),
        kind: Some(option.kind),
        doc: option.doc_text().to_owned(),
        synonyms,
    }
}

/// A key that is set, but is not a known option.
fn unknown_entry(name: &str, synonyms: Vec<Synonym>) -> ConfigEntry {
    ConfigEntry {
        name: name.to_owned(),
        value: synonyms.first().and_then(|synonym| synonym.value.clone()),
        source: synonyms.first().map_or(Source::Default, |synonym| synonym.source),
        is_read_only: true,
        is_sensitive: synonyms.first().is_some_and(|synonym| synonym.value.is_none()),
        kind: None,
        doc: "Kept, but not honoured: no option has this name.".to_owned(),
        synonyms,
    }
}

/// The value of an unknown key may be a secret, so it is not shown.
fn redacted_synonym(name: &str, value: &str, source: Source) -> Synonym {
    let visible = ResourceType::Broker.option(name).is_some_and(|option| !option.is_sensitive());
    Synonym { name: name.to_owned(), value: visible.then(|| value.to_owned()), source }
}

/// The value as Kafka prints it. A stored value that is invalid now is shown unchanged.
fn canonical(option: &Opt, text: &str) -> String {
    option.check(text).unwrap_or_else(|_| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::super::layers::{Origin, Setting};
    use super::*;

    fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    /// The settings of a real Kafka whose answers the tests below were compared with.
    fn layers() -> Layers {
        let fixed = map(&[
            ("log.retention.minutes", "600"),
            ("log.roll.ms", "7200000"),
            ("message.max.bytes", "2000000"),
        ]);
        let setting = |value| Setting { value, origin: Origin::CommandLine };
        let mut layers =
            Layers::new(fixed.into_iter().map(|(name, value)| (name, setting(value))).collect());
        layers.set_cluster(map(&[("message.max.bytes", "3000000"), ("log.cleaner.threads", "2")]));
        layers.set_broker(map(&[("log.segment.bytes", "2000000"), ("bogus", "1")]));
        layers
    }

    fn line(entries: &[ConfigEntry], name: &str) -> String {
        let entry = entries.iter().find(|entry| entry.name == name).unwrap();
        let show = |value: &Option<String>| value.clone().unwrap_or_else(|| "null".to_owned());
        let synonyms: Vec<_> = entry
            .synonyms
            .iter()
            .map(|synonym| {
                format!("{:?}:{}={}", synonym.source, synonym.name, show(&synonym.value))
            })
            .collect();
        format!("{} {{{}}}", show(&entry.value), synonyms.join(", "))
    }

    #[test]
    fn a_topic_shows_its_override_and_then_every_layer_of_the_broker() {
        let overrides = map(&[("retention.ms", "1000"), ("max.message.bytes", "5000")]);
        let entries = describe_topic(&overrides, &layers());
        assert_eq!(
            line(&entries, "max.message.bytes"),
            "5000 {Topic:max.message.bytes=5000, DynamicCluster:message.max.bytes=3000000, \
             StaticBroker:message.max.bytes=2000000, Default:message.max.bytes=1048588}"
        );
        assert_eq!(line(&entries, "retention.ms"), "1000 {Topic:retention.ms=1000}");
        assert_eq!(
            line(&entries, "segment.ms"),
            "7200000 {StaticBroker:log.roll.ms=7200000, Default:log.roll.hours=168}"
        );
        assert_eq!(
            line(&entries, "segment.bytes"),
            "2000000 {DynamicBroker:log.segment.bytes=2000000, \
             Default:log.segment.bytes=1073741824}"
        );
        assert_eq!(line(&entries, "flush.ms"), "9223372036854775807 {}");
        assert_eq!(
            line(&describe_topic(&BTreeMap::new(), &layers()), "retention.ms"),
            "36000000 {}",
            "the value comes from the minutes, which Kafka does not name"
        );
    }

    #[test]
    fn a_broker_shows_coarser_units_as_synonyms() {
        let entries = describe_broker(&layers());
        assert_eq!(line(&entries, "log.retention.ms"), "null {}");
        assert_eq!(
            line(&entries, "log.retention.minutes"),
            "600 {StaticBroker:log.retention.minutes=600, Default:log.retention.hours=168}"
        );
        assert_eq!(line(&entries, "log.retention.hours"), "168 {Default:log.retention.hours=168}");
        assert!(entries.is_sorted_by(|a, b| a.name < b.name));
    }

    #[test]
    fn what_no_option_honours_is_shown_only_when_it_cannot_be_a_secret() {
        let entries = describe_broker(&layers());
        assert_eq!(
            line(&entries, "log.cleaner.threads"),
            "2 {DynamicCluster:log.cleaner.threads=2, Default:log.cleaner.threads=1}"
        );
        assert_eq!(line(&entries, "bogus"), "null {DynamicBroker:bogus=null}");
        let bogus = entries.iter().find(|entry| entry.name == "bogus").unwrap();
        assert!(bogus.is_sensitive);
        let names: Vec<_> =
            describe_cluster(&layers()).into_iter().map(|entry| entry.name).collect();
        assert_eq!(names, ["log.cleaner.threads", "message.max.bytes"]);
    }

    #[test]
    fn a_topic_shows_what_it_stores_for_kafkas_sake() {
        let entries = describe_topic(&map(&[("preallocate", "true")]), &layers());
        let entry = entries.iter().find(|entry| entry.name == "preallocate").unwrap();
        assert_eq!((entry.kind, entry.value.as_deref()), (Some(Kind::Boolean), Some("true")));
        assert!(!entries.iter().any(|entry| entry.name == "compression.lz4.level"));
    }
}
