//! A plan: the program, its input, its promise and the faults of one run, as one file of JSON. Pure.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;
use ottla_commands::escape::quoted;
use ottla_commands::record_format::JsonBytes;
use ottla_protocol::records::record::{Header, Record};
use ottla_schema::content::Content;
use ottla_schema::frame::{Frame, Part};
use serde::{Deserialize, Serialize};

use crate::fault::Fault;
use crate::ids::Ids;

const FORMAT: u64 = 1;
const INSTANCES_MAX: u32 = 16;
const PARTITIONS_MAX: u32 = 100;
const PATIENCE_MS_MIN: u64 = 1000;
const PATIENCE_MS_MAX: u64 = 3_600_000;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    format: u64,
    pub seed: u64,
    pub faults: Vec<Planned>,
    pub setup: Setup,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Planned {
    /// It is armed just before this wave is fed.
    pub wave: usize,
    pub fault: Disturbance,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Disturbance {
    Traffic(Fault),
    /// The wave is first written in a transaction that aborts.
    AbortedInput,
    DuplicateInput,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Setup {
    pub command: Vec<String>,
    pub instances: u32,
    pub partitions: u32,
    pub port: Option<u16>,
    /// Of the brokers, as `KEY=VALUE`.
    pub options: Vec<String>,
    pub outputs: Vec<String>,
    pub dead_letters: Option<String>,
    pub expect: Promise,
    pub ordered: bool,
    pub compare: Comparison,
    pub input_id: Option<String>,
    pub output_id: Option<String>,
    pub reset: Option<String>,
    pub check: Option<String>,
    pub patience_ms: u64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignored_fields: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scram_password: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schemas: Vec<Schema>,
    /// False in the plans of earlier releases, whose faults name records by their encoded bytes.
    #[serde(default)]
    pub decodes_records: bool,
    /// The input. The last wave is fed after the faults, so that a skipped record is committed.
    pub waves: Vec<Vec<Input>>,
}

/// A schema of `--schema`. The plan has the input of its topic as JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Schema {
    pub subject: String,
    /// `None` if `--reset` registers the schema.
    pub content: Option<Content>,
    /// The message of a Protobuf file, if it is not the first one.
    pub message: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[expect(clippy::enum_variant_names, reason = "they are the field's words")]
pub enum Promise {
    /// No output is lost
    AtLeastOnce,
    /// No output is lost or doubled
    ExactlyOnce,
    /// No output is doubled
    AtMostOnce,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Comparison {
    /// How many outputs each id has
    Counts,
    /// The last value of each key, for aggregates and tables
    LastValue,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Input {
    pub topic: String,
    pub partition: u32,
    pub key: Option<Data>,
    pub value: Option<Data>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub headers: Vec<InputHeader>,
    /// Without it, the time of the feeding.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timestamp_ms: Option<i64>,
    /// The record after decoding, once a run has had a registry to ask.
    #[serde(skip)]
    pub decoded: Option<Record>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct InputHeader {
    pub key: Data,
    pub value: Option<Data>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "JsonBytes", into = "JsonBytes")]
pub struct Data(pub Bytes);

impl TryFrom<JsonBytes> for Data {
    type Error = String;

    fn try_from(json: JsonBytes) -> Result<Data, String> {
        json.into_bytes().map(Data)
    }
}

impl From<Data> for JsonBytes {
    fn from(data: Data) -> JsonBytes {
        JsonBytes::new(&data.0)
    }
}

impl Schema {
    /// The topic and the part of its records that the subject is named after.
    pub fn target(&self) -> Option<(&str, Part)> {
        let (topic, ending) = self.subject.rsplit_once('-')?;
        let part = [Part::Key, Part::Value].into_iter().find(|part| part.name() == ending)?;
        Some((topic, part))
    }
}

impl Input {
    /// The record as ids and reports see it.
    pub fn record(&self) -> Record {
        self.decoded.clone().unwrap_or_else(|| self.raw_record())
    }

    pub fn check_id(&self, ids: &mut Ids) -> Result<(), String> {
        let record = self.record();
        if ids.try_of(&self.topic, &record).is_some() {
            return Ok(());
        }

        let advice = if self.names_schema() && record == self.raw_record() {
            ". If it has a schema, register that in --reset"
        } else {
            ""
        };
        let shown = quoted(record.value.unwrap_or_default());
        Err(format!("--input-id has no value for the input {shown}{advice}"))
    }

    fn names_schema(&self) -> bool {
        let record = self.raw_record();
        [Part::Key, Part::Value].into_iter().any(|part| Frame::find(&record, part).is_some())
    }

    pub fn raw_record(&self) -> Record {
        let bytes = |data: &Option<Data>| data.as_ref().map(|data| data.0.clone());
        let headers = self.headers.iter();
        let headers =
            headers.map(|header| Header { key: header.key.0.clone(), value: bytes(&header.value) });

        Record {
            key: bytes(&self.key),
            value: bytes(&self.value),
            headers: Vec::from_iter(headers).into(),
            ..Record::default()
        }
    }
}

impl Promise {
    pub fn name(self) -> &'static str {
        match self {
            Promise::AtLeastOnce => "at-least-once",
            Promise::ExactlyOnce => "exactly-once",
            Promise::AtMostOnce => "at-most-once",
        }
    }
}

impl Plan {
    pub fn new(seed: u64, setup: Setup, faults: Vec<Planned>) -> Plan {
        Plan { format: FORMAT, seed, faults, setup }
    }

    pub fn parse(text: &str) -> Result<Plan, String> {
        let not_a_plan =
            |why: &dyn std::fmt::Display| format!("it is no plan of `ottla chaos run`: {why}");
        let json: serde_json::Value =
            serde_json::from_str(text).map_err(|error| not_a_plan(&error))?;
        let format = json.get("format").ok_or_else(|| not_a_plan(&"it has no `format`"))?;
        match format.as_u64() {
            Some(FORMAT) => {}
            Some(other) => {
                return Err(format!(
                    "the plan has format {other}, and this version reads {FORMAT}. Replay it with the version \
                     that has saved it, or search again with `ottla chaos run`"
                ));
            }
            None => {
                return Err(not_a_plan(&format!(
                    "`format` must be a whole number, such as {FORMAT}"
                )));
            }
        }

        let plan: Plan = serde_json::from_str(text).map_err(|error| not_a_plan(&error))?;
        plan.setup.check()?;
        for (index, planned) in plan.faults.iter().enumerate() {
            planned.check(&plan.setup).map_err(|why| format!("fault {}: {why}", index + 1))?;
        }
        Ok(plan)
    }
}

impl Planned {
    fn check(&self, setup: &Setup) -> Result<(), &'static str> {
        match &self.fault {
            Disturbance::Traffic(fault) if self.wave < setup.waves.len().max(1) => fault.check(),
            _ if self.wave < setup.waves.len() => Ok(()),
            _ => Err("the input has no such wave"),
        }
    }
}

impl Setup {
    /// A program with a database may keep an output there, and send it later.
    pub fn may_have_outbox(&self) -> bool {
        self.reset.is_some() && !self.outputs.is_empty()
    }

    pub fn patience(&self) -> Duration {
        Duration::from_millis(self.patience_ms)
    }

    /// A producer without state begins again when it is restarted, and so cannot avoid duplicates.
    pub fn excuses_restarts(&self) -> bool {
        self.waves.is_empty() && self.reset.is_none() && self.expect != Promise::AtLeastOnce
    }

    /// Whether each output must have the fields that it has without faults.
    pub fn compares_fields(&self) -> bool {
        self.expect == Promise::ExactlyOnce && self.compare == Comparison::Counts
    }

    /// The same input with a wave for each partition, in the reverse order of their first records.
    pub fn with_partitions_reversed(&self) -> Setup {
        let mut waves = Vec::<Vec<Input>>::new();
        for input in self.inputs() {
            let is_own = |wave: &&mut Vec<Input>| {
                wave[0].topic == input.topic && wave[0].partition == input.partition
            };
            match waves.iter_mut().find(is_own) {
                Some(wave) => wave.push(input.clone()),
                None => waves.insert(0, vec![input.clone()]),
            }
        }
        Setup { waves, ..self.clone() }
    }

    pub fn inputs(&self) -> impl Iterator<Item = &Input> {
        self.waves.iter().flatten()
    }

    pub fn input_topics(&self) -> BTreeSet<&str> {
        let mut topics = BTreeSet::new();
        topics.extend(self.inputs().map(|input| input.topic.as_str()));
        topics
    }

    /// With that of the dead letters.
    pub fn output_topics(&self) -> BTreeSet<&str> {
        let mut topics = BTreeSet::new();
        topics.extend(self.outputs.iter().chain(&self.dead_letters).map(String::as_str));
        topics
    }

    pub fn ids(&self) -> Ids {
        self.compile_ids().expect("`check` has compiled them")
    }

    fn compile_ids(&self) -> Result<Ids, String> {
        let mut ids = Ids::default();
        let mut set = |flag: &str, text: &Option<String>, topics: BTreeSet<&str>| {
            let Some(text) = text else { return Ok(()) };
            let compiled = topics.into_iter().try_for_each(|topic| ids.set_expression(topic, text));
            compiled.map_err(|error| format!("{flag} {}: {error}", quoted(text)))
        };

        set("--input-id", &self.input_id, self.input_topics())?;
        set("--output-id", &self.output_id, self.output_topics())?;
        Ok(ids)
    }

    pub fn check(&self) -> Result<(), String> {
        let require = |holds: bool, rule: String| holds.then_some(()).ok_or(rule);
        require(!self.command.is_empty(), "the command is empty".to_owned())?;
        require(
            (1..=INSTANCES_MAX).contains(&self.instances),
            format!("--instances takes 1 to {INSTANCES_MAX}"),
        )?;
        require(
            (1..=PARTITIONS_MAX).contains(&self.partitions),
            format!("--partitions takes 1 to {PARTITIONS_MAX}"),
        )?;
        require(
            (PATIENCE_MS_MIN..=PATIENCE_MS_MAX).contains(&self.patience_ms),
            "--patience takes one second to one hour".to_owned(),
        )?;
        require(
            !self.outputs.is_empty() || self.check.is_some(),
            "nothing would be checked: add --output or --check".to_owned(),
        )?;
        require(
            self.dead_letters.as_ref().is_none_or(|topic| !self.outputs.contains(topic)),
            "the topic of --dead-letters is also an --output: name it once".to_owned(),
        )?;
        require(
            self.compare == Comparison::Counts || self.expect != Promise::AtMostOnce,
            "a last value says nothing about at-most-once: leave out --compare".to_owned(),
        )?;

        if let Some(topic) = self.input_topics().intersection(&self.output_topics()).next() {
            return Err(format!("the topic {} is both input and output", quoted(topic)));
        }
        self.check_schemas()?;
        self.check_inputs()
    }

    fn check_schemas(&self) -> Result<(), String> {
        let topics = &self.input_topics() | &self.output_topics();
        let mut subjects = BTreeSet::new();

        for schema in &self.schemas {
            let subject = quoted(&schema.subject);
            if schema.target().is_none_or(|(topic, _)| !topics.contains(topic)) {
                return Err(format!(
                    "--schema {subject}: write TOPIC-value or TOPIC-key, for an input or an output"
                ));
            }
            if !subjects.insert(&schema.subject) {
                return Err(format!("--schema {subject} is given twice: name it once"));
            }
        }
        Ok(())
    }

    fn check_inputs(&self) -> Result<(), String> {
        let mut ids = self.compile_ids()?;
        for input in self.inputs() {
            let shown = || quoted(input.value.as_ref().map_or(&[][..], |value| &value.0));
            if input.partition >= self.partitions {
                let partition = input.partition;
                return Err(format!(
                    "the input {} is for partition {partition}: raise --partitions",
                    shown()
                ));
            }

            // The other inputs are checked in the run, where a registry can decode them.
            if self.schemas.is_empty() && !input.names_schema() {
                input.check_id(&mut ids)?;
            }
        }
        Ok(())
    }
}
