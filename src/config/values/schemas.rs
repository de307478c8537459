//! The options of the schema registry, and those by which a topic demands schemas.

use std::fmt;

use super::replicas::{FULL_FACTOR, MIN_ISR};
use crate::option::{Dynamic, Kind, Opt, OptionValue};

/// The topic with the state of the registry.
pub const TOPIC: &str = "_schemas";
pub const LISTENER: &str = "schema.registry.listener";
pub const OWNER: &str = "schema.registry.owner";
pub const EXTERNAL_URL: &str = "schema.registry.external.url";
pub const REPLICATION_FACTOR: &str = "schema.registry.replication.factor";

/// While the registry owns its topic, these keep an acknowledged id from being lost.
pub const PINNED: [(&str, &str); 3] = [
    ("cleanup.policy", "compact"),
    ("flush.messages", "1"),
    ("unclean.leader.election.enable", "false"),
];

/// What the registry sets when it creates or adopts its topic. An operator may change these.
pub fn initial_options(replicas: usize) -> Vec<(&'static str, &'static str)> {
    let mut options = vec![
        ("max.message.bytes", "4194304"),
        ("segment.bytes", "16777216"),
        // Ten years. A replica that has missed a tombstone would bring its schema back.
        ("delete.retention.ms", "315360000000"),
    ];
    options.extend((replicas >= FULL_FACTOR).then_some((MIN_ISR, "2")));
    options
}

const STRATEGIES: &[&str] = &[
    "io.confluent.kafka.serializers.subject.TopicNameStrategy",
    "io.confluent.kafka.serializers.subject.RecordNameStrategy",
    "io.confluent.kafka.serializers.subject.TopicRecordNameStrategy",
];

/// Kafka has none of these, so a topic shows them only if they are set.
pub const OF_TOPICS: &[Opt] = &[
    KEY_VALIDATION,
    KEY_STRATEGY,
    VALUE_VALIDATION,
    VALUE_STRATEGY,
    MODE,
    of_topic(OWNER, Kind::String, "null")
        .doc("Only on `_schemas`: while it has any value, the topic belongs to the built-in registry. When the value changes, new schema ids skip ahead."),
];

const KEY_VALIDATION: Opt = of_topic("confluent.key.schema.validation", Kind::Boolean, "false")
    .doc(
        "Whether each record's key must name a schema that is registered under the key's subject.",
    );
const VALUE_VALIDATION: Opt = of_topic("confluent.value.schema.validation", Kind::Boolean, "false")
    .doc("Whether each record's value must name a schema that is registered under the value's subject.");
const KEY_STRATEGY: Opt =
    of_topic("confluent.key.subject.name.strategy", Kind::String, STRATEGIES[0])
        .words(STRATEGIES)
        .doc("The subject that schema validation expects for keys: TOPIC-key, the name of the schema's record type, or the topic and that name.");
const VALUE_STRATEGY: Opt =
    of_topic("confluent.value.subject.name.strategy", Kind::String, STRATEGIES[0])
        .words(STRATEGIES)
        .doc("The subject that schema validation expects for values: TOPIC-value, the name of the schema's record type, or the topic and that name.");
const MODE: Opt = of_topic("schema.validation.mode", Kind::String, "id")
    .words(&["id", "payload", "report"])
    .doc("What schema validation checks. id: the schema id in each record. payload: also that the bytes fit the schema. report: as payload, but records that are invalid or cannot be checked are admitted and counted.");

const fn of_topic(name: &'static str, kind: Kind, default: &'static str) -> Opt {
    Opt::new(name, kind, default).dynamic(Dynamic::Topic)
}

/// What a topic demands. A part without a strategy is not checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SchemaRules {
    pub key: Option<NameStrategy>,
    pub value: Option<NameStrategy>,
    pub mode: ValidationMode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameStrategy {
    Topic,
    Record,
    TopicRecord,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValidationMode {
    Id,
    Payload,
    Report,
}

impl SchemaRules {
    /// `own` gives the overrides of a topic. `None` if it demands nothing.
    pub fn of<'a>(own: &dyn Fn(&str) -> Option<&'a str>) -> Option<SchemaRules> {
        let is = |option: &Opt, word: &str| {
            own(option.name).is_some_and(|value| value.trim().eq_ignore_ascii_case(word))
        };
        let strategy = |validation: &Opt, strategy: &Opt| match is(validation, "true") {
            false => None,
            true if is(strategy, STRATEGIES[1]) => Some(NameStrategy::Record),
            true if is(strategy, STRATEGIES[2]) => Some(NameStrategy::TopicRecord),
            true => Some(NameStrategy::Topic),
        };

        let key = strategy(&KEY_VALIDATION, &KEY_STRATEGY);
        let value = strategy(&VALUE_VALIDATION, &VALUE_STRATEGY);
        key.or(value)?;

        let mode = if is(&MODE, "payload") {
            ValidationMode::Payload
        } else if is(&MODE, "report") {
            ValidationMode::Report
        } else {
            ValidationMode::Id
        };
        Some(SchemaRules { key, value, mode })
    }
}

/// The address of another schema registry, which may have a password in it.
#[derive(Clone, PartialEq, Eq)]
pub struct RegistryUrl(pub String);

impl OptionValue for RegistryUrl {
    const KIND: Kind = Kind::Password;

    fn check_text(text: &str) -> Result<(), String> {
        match ["http://", "https://"].iter().any(|scheme| text.starts_with(scheme)) {
            true => Ok(()),
            false => Err("Write a URL that begins with https:// or http://".to_owned()),
        }
    }

    fn from_text(text: Option<&str>) -> Option<RegistryUrl> {
        Some(RegistryUrl(text?.to_owned()))
    }
}

impl fmt::Debug for RegistryUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}
