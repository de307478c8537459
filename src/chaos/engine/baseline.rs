//! What the program does without faults: its outputs, which later runs must have, and the requests that it uses. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_admin::groups::Kind;
use ottla_base::types::Instant;
use ottla_commands::escape::quoted;
use ottla_protocol::records::record::Record;

use super::hazards::{self, Hazard};
use super::paths::{Calls, Path};
use super::plan::{Comparison, Setup};
use super::run::{Ending, Outcome, Output};
use super::values::{Fields, StablePart, fields};
use super::verdict::{by_id, by_key};
use crate::fault::Point;
use crate::history::{Call, Event, Place, Position, Step};
use crate::ids::Ids;

/// Of a JSON record, so many fields are tried as its id.
const FIELDS_MAX: usize = 20;

#[derive(Clone)]
pub struct Baseline {
    pub outputs: Vec<Output>,
    pub stable_part: StablePart,
    /// Whether both runs have written the outputs of each key in the same order.
    pub has_stable_order: bool,
    /// How many inputs have each id that an output has, too. Empty if the two do not correspond.
    pub matched_ids: BTreeMap<String, usize>,
    /// Whether the run has shown its end, by a commit of all input or by an exit.
    pub commits_all: bool,
    /// Whether the program has a database, and writes outputs after the commit of their input.
    pub has_outbox: bool,
    pub groups: BTreeMap<String, BTreeSet<String>>,
    pub habits: Habits,
    pub calls: Calls,
    pub paths: BTreeSet<Path>,
    /// The topics that only one of the runs has written.
    pub irregular_topics: BTreeSet<String>,
}

#[derive(Clone, Default)]
pub struct Habits {
    /// Where a fault can fire.
    pub points: BTreeSet<Point>,
    pub has_share_group: bool,
    pub reads_uncommitted: bool,
    /// The longest time from the fetch of a record to its commit.
    pub commit_delay: Duration,
    pub transaction_timeout: Option<Duration>,
}

impl Baseline {
    /// Of two runs without faults. The error says how they differ.
    pub fn new(setup: &Setup, first: &Outcome, second: &Outcome) -> Result<Baseline, String> {
        compare(setup, &first.outputs, &second.outputs)?;
        let stable_part =
            StablePart::between(&first.outputs, &second.outputs, &setup.ignored_fields);

        let order = |outputs: &[Output]| -> Vec<Mark> {
            by_key(outputs)
                .into_values()
                .flatten()
                .map(|output| Mark::of(output, &stable_part))
                .collect()
        };
        let has_stable_order = order(&first.outputs) == order(&second.outputs);

        let output_ids: BTreeSet<&String> =
            second.outputs.iter().map(|output| &output.id).collect();
        let mut matched_ids = BTreeMap::<String, usize>::new();
        for fed in second.inputs.iter().filter(|fed| output_ids.contains(&fed.id)) {
            *matched_ids.entry(fed.id.clone()).or_default() += 1;
        }

        let earlier_calls = Calls::of(setup, &first.steps);
        let calls = Calls::of(setup, &second.steps);
        Ok(Baseline {
            outputs: second.outputs.clone(),
            stable_part,
            has_stable_order,
            matched_ids,
            commits_all: second.ending == Ending::Finished,
            has_outbox: setup.may_have_outbox() && writes_after_commit(setup, second),
            groups: second.groups.clone(),
            habits: Habits::of(setup, &second.steps),
            paths: calls.paths_shared_with(&earlier_calls),
            irregular_topics: calls.irregular_topics(&earlier_calls),
            calls,
        })
    }
}

/// The hazard needs outputs with the ids of their inputs. The order of the last calls does not.
fn writes_after_commit(setup: &Setup, run: &Outcome) -> bool {
    let last = |is_wanted: &dyn Fn(&Call) -> bool| {
        run.steps
            .iter()
            .rposition(|step| matches!(&step.event, Event::Sent(call) if is_wanted(call)))
    };
    let commit = last(&|call| matches!(call.point(), Point::Commit | Point::EndTransaction));
    let output = last(
        &|call| matches!(call, Call::Produce(produce) if setup.outputs.contains(&produce.place.topic)),
    );

    let ends_with_output = run.ending == Ending::Finished && commit.is_some() && output > commit;
    ends_with_output || hazards::find(&run.steps).contains_key(&Hazard::EarlyCommit)
}

/// What tells an output from the others of its key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark {
    id: String,
    value: Fields,
}

impl Mark {
    pub fn of(output: &Output, stable_part: &StablePart) -> Mark {
        Mark { id: output.id.clone(), value: stable_part.of(output) }
    }
}

fn compare(setup: &Setup, first: &[Output], second: &[Output]) -> Result<(), String> {
    let group = if setup.compare == Comparison::Counts { by_id } else { by_key };
    let earlier = group(first);
    let later = group(second);

    for name in earlier.keys().chain(later.keys()) {
        let once = earlier.get(name).map_or(&[][..], Vec::as_slice);
        let again = later.get(name).map_or(&[][..], Vec::as_slice);
        let last_value = |outputs: &[&Output]| {
            outputs.last().map(|output| fields(output, &setup.ignored_fields))
        };
        let shown = quoted(&name.id);

        match setup.compare {
            Comparison::Counts if once.len() != again.len() => {
                return Err(format!(
                    "{} has {} and then {} records with the id {shown}. Name what identifies an output with \
                     --output-id, or for aggregates add --compare last-value",
                    name.topic,
                    once.len(),
                    again.len()
                ));
            }
            Comparison::LastValue if last_value(once) != last_value(again) => {
                return Err(format!(
                    "the key {shown} of {} ends with another value. Name a field that may change with --ignore-field",
                    name.topic
                ));
            }
            _ => {}
        }
    }
    Ok(())
}

impl Habits {
    fn of(setup: &Setup, steps: &[Step]) -> Habits {
        let mut habits = Habits::default();
        let input_topics = setup.input_topics();
        let mut waiting: BTreeMap<Place, Vec<Waiting>> = BTreeMap::new();

        for step in steps {
            match &step.event {
                Event::Sent(call) => {
                    habits.points.insert(call.point());
                    let records = call.place().and_then(|place| waiting.get_mut(place));
                    let passed = records
                        .into_iter()
                        .flat_map(|all| all.extract_if(.., |each| call.passes(&each.position)));
                    let delay = passed.map(|each| step.at.since(each.since)).max();
                    habits.commit_delay = habits.commit_delay.max(delay.unwrap_or_default());
                }
                Event::Delivered(delivery) => {
                    habits.points.insert(Point::Fetch);
                    let place = delivery.place.clone();
                    let first = delivery
                        .records
                        .first()
                        .map(|record| Position { place, offset: record.offset });
                    let first = first.map(|position| Waiting { position, since: step.at });
                    waiting.entry(delivery.place.clone()).or_default().extend(first);
                }
                Event::Assigned { .. } => drop(habits.points.insert(Point::Assignment)),
                Event::Joined { kind, .. } => habits.has_share_group |= *kind == Kind::Share,
                Event::Reading { place, is_read_committed: false, .. } => {
                    habits.reads_uncommitted |= input_topics.contains(place.topic.as_str());
                }
                Event::InitProducer { transaction: Some(_), timeout_ms } => {
                    habits.transaction_timeout =
                        u64::try_from(*timeout_ms).ok().map(Duration::from_millis);
                }
                _ => {}
            }
        }

        habits
    }
}

struct Waiting {
    position: Position,
    since: Instant,
}

/// Expressions for the ids of inputs and outputs. `None` is the key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IdExpressions {
    pub input: Option<String>,
    pub output: Option<String>,
}

/// Chooses, for each side that the user has left open, the key or the field of JSON under which each output has the
/// id of an input, and most ids differ.
pub fn find_ids(setup: &Setup, outputs: &[Output]) -> IdExpressions {
    let given = IdExpressions { input: setup.input_id.clone(), output: setup.output_id.clone() };
    let inputs: Vec<Record> = setup.inputs().map(|input| input.record()).collect();
    let outputs =
        outputs.iter().filter(|output| Some(&output.topic) != setup.dead_letters.as_ref());
    let outputs: Vec<Record> = outputs.map(|output| output.record.clone()).collect();
    if setup.compare == Comparison::LastValue {
        return given;
    }

    let mut best = given.clone();
    let mut best_count = 0;
    let of_inputs = candidates(&given.input, &inputs);
    for output in candidates(&given.output, &outputs) {
        for input in &of_inputs {
            // A counter of the program may happen to have the values of some numeric field.
            let is_plausible = output.expression == input.expression
                || output.expression == given.output
                || output.ids.iter().all(|id| id.parse::<f64>().is_err());

            if is_plausible && output.ids.len() > best_count && output.ids.is_subset(&input.ids) {
                best_count = output.ids.len();
                best = IdExpressions {
                    input: input.expression.clone(),
                    output: output.expression.clone(),
                };
            }
        }
    }
    best
}

struct Candidate {
    expression: Option<String>,
    ids: BTreeSet<String>,
}

/// Only those that have a value for each record.
fn candidates(given: &Option<String>, records: &[Record]) -> Vec<Candidate> {
    let first = records.first().and_then(|record| record.value.as_deref()).unwrap_or_default();
    let object: serde_json::Map<String, serde_json::Value> =
        serde_json::from_slice(first).unwrap_or_default();
    let fields = object
        .iter()
        .filter(|(_, value)| given.is_none() && (value.is_string() || value.is_number()));
    let fields = fields.take(FIELDS_MAX).map(|(name, _)| {
        match name.chars().all(|c| c.is_ascii_alphabetic() || c == '_') {
            true => Some(format!("value.{name}")),
            false => Some(format!("value[{}]", serde_json::Value::from(name.as_str()))),
        }
    });

    let evaluate = |expression: Option<String>| {
        let mut ids = Ids::default();
        if let Some(text) = &expression {
            ids.set_expression("", text).ok()?;
        }
        let ids = records.iter().map(|record| ids.try_of("", record)).collect::<Option<_>>()?;
        Some(Candidate { expression, ids })
    };
    [given.clone()].into_iter().chain(fields).filter_map(evaluate).collect()
}
