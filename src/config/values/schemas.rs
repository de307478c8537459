//! The options of the schema registry, and those by which a topic demands schemas.

use super::http::HttpListener;
use super::replicas::{FULL_FACTOR, MIN_ISR};
use crate::layers::Layers;
use crate::option::{Dynamic, Kind, Opt, OptionValue, between};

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

pub(crate) const OF_BROKERS: [Opt; 3] = [
    Opt::new(LISTENER, Kind::String, "off")
        .verify(HttpListener::check_text)
        .doc("Where this node serves the REST API of the schema registry: HOST:PORT, https://HOST:PORT, or off."),
    Opt::new(REPLICATION_FACTOR, Kind::Int, "3")
        .range(between(1, i16::MAX as i64))
        .doc("The replication factor of the schema registry's topic `_schemas`, which is created with the first schema. If it is not set, a cluster of fewer than three brokers has one replica on each."),
    Opt::new(EXTERNAL_URL, Kind::Password, "null")
        .verify(check_url)
        .doc("Another schema registry, from which the console and validation take their schemas: https://USER:PASSWORD@HOST:PORT."),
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

impl Layers {
    pub fn schema_registry_listener(&self) -> HttpListener {
        let text = self.effective(&OF_BROKERS[0]).ok().flatten();
        text.and_then(|text| HttpListener::parse(&text)).unwrap_or(HttpListener::Off)
    }

    pub fn schema_registry_replication_factor(&self) -> i16 {
        let text = self.effective(&OF_BROKERS[1]).ok().flatten();
        text.and_then(|text| text.parse().ok()).expect("the start has checked it")
    }

    pub fn schema_registry_external_url(&self) -> Option<String> {
        self.effective(&OF_BROKERS[2]).ok().flatten()
    }
}

fn check_url(text: &str) -> Result<(), String> {
    match ["http://", "https://"].iter().any(|scheme| text.starts_with(scheme)) {
        true => Ok(()),
        false => Err("Write a URL that begins with https:// or http://".to_owned()),
    }
}
