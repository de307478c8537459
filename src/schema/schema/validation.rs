//! Whether the records of a batch have the schemas that their topic demands.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::content::{Resolved, SchemaKey};
use super::frame::{Frame, Part};
use super::model::quoted;
use crate::config::schemas::{NameStrategy, SchemaRules, ValidationMode};
use crate::protocol::records::batch::Batch;
use crate::protocol::records::record::Record;

/// One walk asks for no more schemas, and reports no more records.
const MISSING_MAX: usize = 16;
const REPORTED_MAX: usize = 100;
/// The batch has passed the limits of its topic.
const DECOMPRESSED_BYTES_MAX: usize = 256 << 20;

pub enum Lookup {
    /// Not known here. The registry must be asked.
    Missing,
    Absent,
    Found(Arc<Resolved>),
}

#[derive(Debug, Default)]
pub struct Report {
    pub missing: BTreeSet<SchemaKey>,
    /// The first ones.
    pub violations: Vec<Violation>,
    pub violation_count: u64,
}

#[derive(Debug)]
pub struct Violation {
    pub index: u32,
    pub why: String,
    /// The schema whose names `why` may quote. A producer that may not read it must not get `why`.
    pub reveals: Option<Arc<Resolved>>,
}

impl Report {
    pub fn is_clean(&self) -> bool {
        self.missing.is_empty() && self.violation_count == 0
    }

    fn add(&mut self, violation: Violation) {
        self.violation_count += 1;
        if self.violations.len() < REPORTED_MAX {
            self.violations.push(violation);
        }
    }
}

/// The check of the keys, or of the values.
struct PartCheck<'a> {
    topic: &'a str,
    part: Part,
    strategy: NameStrategy,
    checks_payload: bool,
    /// Most batches have one schema.
    last: Option<Accepted>,
}

struct Accepted {
    key: SchemaKey,
    path: Vec<u32>,
    resolved: Arc<Resolved>,
}

enum Refusal {
    Missing(SchemaKey),
    Invalid(String),
    Revealing(String, Arc<Resolved>),
}

pub fn check(
    batch: &Batch,
    topic: &str,
    rules: &SchemaRules,
    lookup: &mut dyn FnMut(SchemaKey) -> Lookup,
) -> Report {
    let checks_payload = rules.mode != ValidationMode::Id;
    let mut checks =
        [(Part::Key, rules.key), (Part::Value, rules.value)].map(|(part, strategy)| {
            Some(PartCheck { topic, part, strategy: strategy?, checks_payload, last: None })
        });

    let mut report = Report::default();
    for (index, record) in (0..).zip(batch.records(DECOMPRESSED_BYTES_MAX)) {
        let checked = match record {
            Ok(record) => {
                checks.iter_mut().flatten().try_for_each(|part| part.check(&record, lookup))
            }
            Err(error) => Err(Refusal::Invalid(error.to_string())),
        };
        match checked {
            Ok(()) => {}
            Err(Refusal::Missing(key)) => _ = report.missing.insert(key),
            Err(Refusal::Invalid(why)) => report.add(Violation { index, why, reveals: None }),
            Err(Refusal::Revealing(why, schema)) => {
                report.add(Violation { index, why, reveals: Some(schema) })
            }
        }
        if report.missing.len() >= MISSING_MAX {
            break;
        }
    }
    report
}

impl PartCheck<'_> {
    fn check(
        &mut self,
        record: &Record,
        lookup: &mut dyn FnMut(SchemaKey) -> Lookup,
    ) -> Result<(), Refusal> {
        if self.part.of(record).is_none() {
            return Ok(());
        }
        let part = self.part.name();
        let Some(frame) = Frame::find(record, self.part) else {
            let why =
                format!("the {part} names no schema: use a serializer of the schema registry");
            return Err(Refusal::Invalid(why));
        };

        let key = frame.schema;
        let needs_message = self.checks_payload || self.strategy != NameStrategy::Topic;
        let resolved = match self.last.as_ref().filter(|last| last.key == key) {
            Some(_) if !needs_message => return Ok(()),
            Some(last) => last.resolved.clone(),
            None => match lookup(key) {
                Lookup::Found(resolved) => resolved,
                Lookup::Missing => return Err(Refusal::Missing(key)),
                Lookup::Absent => {
                    let why =
                        format!("the {part} names schema {key}, which the registry does not have");
                    return Err(Refusal::Invalid(why));
                }
            },
        };

        let line = |why: String| format!("the {part} with schema {key}: {why}");
        let invalid = |why: String| Refusal::Revealing(line(why), resolved.clone());
        let message =
            frame.message(resolved.content.format).unwrap_or_else(|| frame.without_path());
        if self.last.as_ref().is_none_or(|last| last.key != key || last.path != message.path) {
            self.check_subject(&resolved, &message.path).map_err(|why| match self.strategy {
                NameStrategy::Topic => Refusal::Invalid(line(why)),
                NameStrategy::Record | NameStrategy::TopicRecord => invalid(why),
            })?;
            let path = message.path.clone();
            self.last = Some(Accepted { key, path, resolved: resolved.clone() });
        }

        if self.checks_payload {
            let schema = resolved.schema().map_err(|error| invalid(error.0))?;
            schema.validate(message.payload, &message.path).map_err(|error| invalid(error.0))?;
        }
        Ok(())
    }

    fn check_subject(&self, resolved: &Resolved, path: &[u32]) -> Result<(), String> {
        let record_name = || {
            let name = resolved.schema().map_err(|error| error.0)?.record_name(path);
            name.ok_or_else(|| "it has no name, which the strategy for subjects needs".to_owned())
        };
        let subject = match self.strategy {
            NameStrategy::Topic => format!("{}-{}", self.topic, self.part.name()),
            NameStrategy::Record => record_name()?,
            NameStrategy::TopicRecord => format!("{}-{}", self.topic, record_name()?),
        };

        match resolved.subjects.contains(&subject) {
            true => Ok(()),
            false => Err(format!("it is not registered under the subject {}", quoted(&subject))),
        }
    }
}
