//! Whether the records of a batch have the schemas that their topic demands.
//!
//! One pass checks which schemas the records name. Payloads are checked in a second pass, once all
//! schemas are at hand, so that a batch spends its budget once. A record that cannot be checked
//! does not pass: only the mode `report` admits it.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_config::values::schemas::{NameStrategy, SchemaRules, ValidationMode};
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::compression::demand;
use ottla_protocol::records::record::Record;

use super::budget::Budget;
use super::content::{Resolved, SchemaKey};
use super::frame::{Frame, Part};
use super::model::{DECODED_BYTES_MAX, Validity, quoted};

/// One walk asks for no more schemas, and reports no more records.
const MISSING_MAX: usize = 16;
const REPORTED_MAX: usize = 100;
/// The batch has passed the limits of its topic.
const DECOMPRESSED_BYTES_MAX: usize = 256 << 20;

/// A budget goes by the size of the records, but by no more than this multiple of the batch's own
/// size. Otherwise a small request that compresses well could buy many seconds.
const COMPRESSION_RATIO_MAX: usize = 16;
/// Up to this size of the records the ratio does not count, so the largest record is covered.
const ANY_RATIO_BYTES: usize = DECODED_BYTES_MAX;
/// What a payload takes of the budget beside its bytes, and what putting a violation into words takes.
const PAYLOAD_STEPS: usize = 10;
const VIOLATION_STEPS: usize = 150;
/// A shorter key or value counts as this long, because it may meet as many subschemas.
const BUDGET_BYTES_MIN: usize = 24;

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
    /// Whether a violation may go away with a newer state of the registry. An id never changes its
    /// schema, so a wrong payload stays wrong.
    pub depends_on_registry: bool,
    /// The records that the budget did not cover. In the mode `report`, also those whose schema
    /// cannot be evaluated, which are violations in the other modes.
    pub unchecked_count: u64,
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
        self.missing.is_empty() && self.violation_count == 0 && self.unchecked_count == 0
    }
}

/// The check of the keys, or of the values.
struct PartCheck<'a> {
    topic: &'a str,
    part: Part,
    strategy: NameStrategy,
    /// `None` for one that the registry does not have. Most batches have one schema.
    schemas: BTreeMap<SchemaKey, Option<Named>>,
}

/// A schema that the batch names.
struct Named {
    resolved: Arc<Resolved>,
    /// By the indexes of a message.
    memberships: BTreeMap<Vec<u32>, Membership>,
}

/// Whether a schema is registered under the subject that the strategy demands.
#[derive(Clone)]
enum Membership {
    Member,
    /// The strategy needs the name of the record, and the schema cannot be parsed.
    Unknown,
    /// With the reason.
    Outsider(Arc<str>),
}

/// What one key or value comes to. Violations are put into words only if they are reported.
enum Outcome {
    Passed,
    BeyondBudget,
    Missing(SchemaKey),
    Refused(Refusal),
}

enum Refusal {
    NoFrame,
    Absent(SchemaKey),
    Subject(SchemaKey, Arc<str>),
    Payload(SchemaKey, String),
    /// The verdict depends on a part of the schema that cannot be evaluated.
    Undecided(SchemaKey),
}

pub fn check(
    batch: &Batch,
    topic: &str,
    rules: &SchemaRules,
    lookup: &mut dyn FnMut(SchemaKey) -> Lookup,
) -> Report {
    let strategies = [(Part::Key, rules.key), (Part::Value, rules.value)];
    let mut checks = Vec::from_iter(strategies.into_iter().filter_map(|(part, strategy)| {
        Some(PartCheck { topic, part, strategy: strategy?, schemas: BTreeMap::new() })
    }));

    let mut record_bytes = 0;
    let report = walk(batch, rules.mode, &mut checks, |check, record| {
        record_bytes += check.budget_bytes(record);
        check.check(record, lookup, None)
    });

    let is_refused = report.violation_count > 0 && rules.mode != ValidationMode::Report;
    if rules.mode == ValidationMode::Id || is_refused || !report.missing.is_empty() {
        return report;
    }

    let sent_bytes = batch.size_bytes() as usize;
    let bytes_max = ANY_RATIO_BYTES.max(COMPRESSION_RATIO_MAX * sent_bytes);
    let mut budget = Budget::for_bytes(record_bytes.min(bytes_max));
    walk(batch, rules.mode, &mut checks, |check, record| {
        check.check(record, lookup, Some(&mut budget))
    })
}

/// The most memory that `check` needs to decompress the batch.
pub fn codec_bytes(batch: &Batch) -> usize {
    demand::to_decompress(batch, DECOMPRESSED_BYTES_MAX)
}

fn walk(
    batch: &Batch,
    mode: ValidationMode,
    checks: &mut [PartCheck<'_>],
    mut check_part: impl FnMut(&mut PartCheck<'_>, &Record) -> Outcome,
) -> Report {
    let mut report = Report::default();
    'records: for (index, record) in (0..).zip(batch.records(DECOMPRESSED_BYTES_MAX)) {
        let record = match record {
            Ok(record) => record,
            Err(error) => {
                report.violation_count += 1;
                report.violations.push(Violation { index, why: error.to_string(), reveals: None });
                break;
            }
        };

        let mut is_unchecked = false;
        for check in checks.iter_mut() {
            match check_part(check, &record) {
                Outcome::Passed => {}
                Outcome::BeyondBudget => is_unchecked = true,
                Outcome::Refused(Refusal::Undecided(_)) if mode == ValidationMode::Report => {
                    is_unchecked = true;
                }
                Outcome::Missing(key) => _ = report.missing.insert(key),
                Outcome::Refused(refusal) => {
                    report.violation_count += 1;
                    report.depends_on_registry |=
                        matches!(refusal, Refusal::Absent(_) | Refusal::Subject(..));
                    if report.violations.len() < REPORTED_MAX {
                        report.violations.push(check.violation(index, &refusal));
                    }
                    continue 'records;
                }
            }
        }

        report.unchecked_count += u64::from(is_unchecked);
        if report.missing.len() >= MISSING_MAX {
            break;
        }
    }
    report
}

impl PartCheck<'_> {
    /// What the record adds to the budget of its batch.
    fn budget_bytes(&self, record: &Record) -> usize {
        self.part.of(record).map_or(0, |bytes| bytes.len().max(BUDGET_BYTES_MIN))
    }

    /// Checks the payload, too, if it gets a budget.
    fn check(
        &mut self,
        record: &Record,
        lookup: &mut dyn FnMut(SchemaKey) -> Lookup,
        budget: Option<&mut Budget>,
    ) -> Outcome {
        if self.part.of(record).is_none() {
            return Outcome::Passed;
        }
        let Some(frame) = Frame::find(record, self.part) else {
            return Outcome::Refused(Refusal::NoFrame);
        };

        let key = frame.schema;
        let named = match self.schemas.entry(key) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(vacant) => vacant.insert(match lookup(key) {
                Lookup::Found(resolved) => Some(Named { resolved, memberships: BTreeMap::new() }),
                Lookup::Absent => None,
                Lookup::Missing => return Outcome::Missing(key),
            }),
        };
        let Some(named) = named else { return Outcome::Refused(Refusal::Absent(key)) };

        // The default strategy needs no parsed schema, so ids are checked without the parser.
        let path = match self.strategy {
            NameStrategy::Topic => Vec::new(),
            _ => {
                named.resolved.parsed().map(|schema| frame.message(schema).path).unwrap_or_default()
            }
        };
        let membership = named.memberships.entry(path).or_insert_with_key(|path| {
            membership(&named.resolved, path, self.strategy, self.topic, self.part)
        });

        match (membership, budget) {
            (Membership::Outsider(why), _) => Outcome::Refused(Refusal::Subject(key, why.clone())),
            (Membership::Unknown, _) => Outcome::Refused(Refusal::Undecided(key)),
            (Membership::Member, None) => Outcome::Passed,
            (Membership::Member, Some(budget)) => check_payload(&named.resolved, &frame, budget),
        }
    }

    fn violation(&self, index: u32, refusal: &Refusal) -> Violation {
        let part = self.part.name();
        let why = match refusal {
            Refusal::NoFrame => {
                format!("the {part} names no schema: use a serializer of the schema registry")
            }
            Refusal::Absent(key) => {
                format!("the {part} names schema {key}, which the registry does not have")
            }
            Refusal::Subject(key, why) => format!("the {part} with schema {key}: {why}"),
            Refusal::Payload(key, why) => format!("the {part} with schema {key}: {why}"),
            Refusal::Undecided(key) => format!(
                "the {part} cannot be checked against schema {key}: {}. Use a schema without that \
                 part, or set schema.validation.mode=report, which admits such records",
                undecided_part(self.resolved(key))
            ),
        };

        let reveals = match refusal {
            Refusal::NoFrame | Refusal::Absent(_) => None,
            Refusal::Subject(..) if self.strategy == NameStrategy::Topic => None,
            Refusal::Subject(key, _) | Refusal::Payload(key, _) | Refusal::Undecided(key) => {
                Some(self.resolved(key).clone())
            }
        };
        Violation { index, why, reveals }
    }

    fn resolved(&self, key: &SchemaKey) -> &Arc<Resolved> {
        &self.schemas[key].as_ref().expect("only a known schema gives such a refusal").resolved
    }
}

/// Why a schema gives no verdict on a record.
fn undecided_part(resolved: &Resolved) -> String {
    match resolved.schema() {
        Ok(schema) => {
            schema.validation_gap().unwrap_or("it nests subschemas too deeply").to_owned()
        }
        Err(why) => format!("it cannot be parsed: {why}"),
    }
}

fn membership(
    resolved: &Resolved,
    path: &[u32],
    strategy: NameStrategy,
    topic: &str,
    part: Part,
) -> Membership {
    let prefix = if strategy == NameStrategy::Record { String::new() } else { format!("{topic}-") };
    let name = match strategy {
        NameStrategy::Topic => Some(part.name().to_owned()),
        NameStrategy::Record | NameStrategy::TopicRecord => match resolved.parsed() {
            Some(schema) => schema.record_name(path),
            None if resolved.subjects.iter().any(|subject| subject.starts_with(&prefix)) => {
                return Membership::Unknown;
            }
            None => return Membership::Outsider("it has no subject of this topic".into()),
        },
    };

    let Some(name) = name else {
        return Membership::Outsider(
            "it has no name, which the strategy for subjects needs".into(),
        );
    };
    let subject = prefix + &name;
    if resolved.subjects.contains(&subject) {
        return Membership::Member;
    }
    Membership::Outsider(
        format!("it is not registered under the subject {}", quoted(&subject)).into(),
    )
}

fn check_payload(resolved: &Resolved, frame: &Frame<'_>, budget: &mut Budget) -> Outcome {
    let undecided = Outcome::Refused(Refusal::Undecided(frame.schema));
    let Some(schema) = resolved.parsed() else { return undecided };

    let message = frame.message(schema);
    if budget.spend(PAYLOAD_STEPS + message.payload.len()).is_err() {
        return Outcome::BeyondBudget;
    }

    match schema.check(message.payload, &message.path, budget) {
        Validity::Valid => Outcome::Passed,
        Validity::Unchecked if budget.is_spent() => Outcome::BeyondBudget,
        Validity::Unchecked => undecided,
        Validity::Invalid(why) => {
            // The violation stands, also if its words have taken the last steps.
            _ = budget.spend(VIOLATION_STEPS);
            Outcome::Refused(Refusal::Payload(frame.schema, why.0))
        }
    }
}

#[cfg(test)]
mod tests;
