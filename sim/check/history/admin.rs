//! Topics as administrators see them: one order of their requests explains every answer.
//!
//! One topic's name is one object: it bears an incarnation or none, which has partitions and
//! settings. Requests on different names need no common order, so each name is searched for itself.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::types::cold::ColdSort;
use ottla_sim_invariants::Invariant::AdminLinearizable;
use ottla_sim_invariants::Violation;
use ottla_sim_invariants::cases::{Cases, Rule};
use ottla_sim_world::history::{Answer, Entry, HistoryEvent, Operation, topic_name};

use super::history_index::HistoryIndex;
use super::linearizability::{Model, TimedCall, Verdict, explain};
use super::{Conditions, Excuse, Summary};

/// Beginnings of orders that are tried for a name before its requests count as undecided.
const ORDERS_MAX: usize = 200_000;

/// How old an answer may be under the excuse for it, in nanoseconds.
const STALE_NS_MAX: u64 = 5_000_000_000;

/// The pause before a broker sends a request to the controller again, because their connection broke, in
/// nanoseconds.
const FAILOVER_NS_MIN: u64 = 20_000_000;

const UNKNOWN_TOPIC: i16 = 3;
const TOPIC_ALREADY_EXISTS: i16 = 36;
const INVALID_PARTITIONS: i16 = 37;
const UNKNOWN_TOPIC_ID: i16 = 100;

pub fn check(
    tables: &HistoryIndex,
    rules: &Conditions,
    summary: &mut Summary,
) -> Result<(), Violation> {
    for (name, requests) in requests(tables, rules, &mut summary.cases) {
        let begin = Topic::default();
        match explain(&Names, begin, &requests, ORDERS_MAX) {
            Verdict::Explained => summary.administered += requests.len() as u64,
            Verdict::Undecided => summary.undecided += 1,
            Verdict::Impossible { explained, state, open } => {
                let open = open.iter().map(|&call| requests[call].call.quote(tables));
                let evidence = format!(
                    "no order of the requests on {name} explains the answers. {explained} of {} \
                     can be explained, which leads to {state:?}; none of these can come next:\n{}",
                    requests.len(),
                    open.collect::<Vec<_>>().join("\n")
                );
                return Err(Violation::new(AdminLinearizable, evidence));
            }
        }
    }
    Ok(())
}

/// A request with what is known of its answer.
struct Request<'a> {
    claim: Claim<'a>,
    asked: usize,
    answered: Option<usize>,
}

impl Request<'_> {
    fn quote(&self, tables: &HistoryIndex) -> String {
        let answer =
            self.answered.map_or("without an answer".to_string(), |at| tables.describe_entry(at));
        format!("{}\n  {answer}", tables.describe_entry(self.asked))
    }
}

/// What an answer says of a topic, or a request without one might do to it.
#[derive(Clone, Debug)]
enum Claim<'a> {
    Created { id: Option<&'a str>, partitions: u32, configs: &'a BTreeMap<String, String> },
    Deleted,
    DeletedThat { id: &'a str },
    Grown { to: u32 },
    Configured { changes: &'a BTreeMap<String, Option<String>> },
    IsThere,
    IsNotThere,
    IsNotThat { id: &'a str },
    HasAtLeast { partitions: u32 },
    Is { id: &'a str, partitions: u32 },
    Has { configs: &'a BTreeMap<String, String> },
}

type Requests<'a> = BTreeMap<&'a str, Vec<TimedCall<Request<'a>>>>;

/// By name, in the order of asking.
fn requests<'a>(tables: &HistoryIndex<'a>, rules: &Conditions, cases: &mut Cases) -> Requests<'a> {
    let mut answers: BTreeMap<(&str, u64), usize> = BTreeMap::new();
    for (place, entry) in tables.history.iter().enumerate() {
        match entry.what {
            HistoryEvent::Answered { op, .. } | HistoryEvent::Denied { op, .. } => {
                answers.insert((&entry.process, op), place);
            }
            _ => {}
        }
    }
    let mut requests: Requests = BTreeMap::new();
    for (asked, entry) in tables.history.iter().enumerate() {
        let HistoryEvent::Ask { op, operation } = &entry.what else { continue };
        let answered = answers.get(&(entry.process.as_str(), *op)).copied();
        let is_repeated = answered.is_some_and(|answered| {
            is_change(operation)
                && !cases
                    .judges(Rule::AdminChanges, may_be_sent_again(tables, rules, asked, answered))
        });
        let answered =
            answered.filter(|&place| !(is_repeated && may_find_itself(tables.what(place))));
        let told = answered.map(|place| tables.what(place));
        let Some((name, says)) = claim_of(operation, told) else { continue };
        let mut began = asked;
        if let Some(answered) = answered.filter(|_| says.is_read_only()) {
            let as_of = metadata_as_of(tables, rules, asked, answered);
            if !cases.judges(Rule::AdminReads, as_of != Some(entry.at)) {
                let Some(as_of) = as_of else { continue };
                began = tables.history.partition_point(|earlier| earlier.at < as_of);
            }
        }
        let (began, ended) = (began as u64, answered.map(|place| place as u64));
        let requests = requests.entry(name).or_default();
        if matches!(says, Claim::Deleted) && answered.is_some() && is_repeated {
            // The first one may have deleted the topic that another one has replaced since.
            let call = Request { claim: Claim::Deleted, asked, answered: None };
            requests.push(TimedCall { started: began, ended: None, call });
        }
        let call = Request { claim: says, asked, answered };
        requests.push(TimedCall { started: began, ended, call });
    }
    for spans in requests.values_mut() {
        spans.cold_sort_by_key(|span| span.started);
    }
    requests
}

/// When the metadata that this answer shows was the latest. `None`: it may be of any age.
fn metadata_as_of(
    tables: &HistoryIndex,
    rules: &Conditions,
    asked: usize,
    answered: usize,
) -> Option<u64> {
    if rules.excuses.contains(&Excuse::CutOff) {
        return None;
    }
    let at = tables.history[asked].at;
    // The controller that a node forwards to knows no less than that node.
    let node = tables.history[answered].node;
    let as_of = node.map_or(at, |node| tables.causes.metadata_as_of(node, at));
    let age_max = if rules.excuses.contains(&Excuse::StaleMetadata) { STALE_NS_MAX } else { 0 };
    Some(as_of.min(at.saturating_sub(age_max)))
}

/// Whether the controller decides it.
fn is_change(operation: &Operation) -> bool {
    use Operation::{DeleteRecords, DescribeConfigs, DescribeTopic};
    !matches!(operation, DeleteRecords { .. } | DescribeTopic { .. } | DescribeConfigs { .. })
}

/// A second attempt may be refused because it finds what the first one has done.
fn may_find_itself(answer: &HistoryEvent) -> bool {
    let done = [UNKNOWN_TOPIC, TOPIC_ALREADY_EXISTS, INVALID_PARTITIONS, UNKNOWN_TOPIC_ID];
    matches!(answer, HistoryEvent::Denied { code, .. } if done.contains(code))
}

/// A broker sends a request once more when the controller is gone before it answers.
fn may_be_sent_again(
    tables: &HistoryIndex,
    rules: &Conditions,
    asked: usize,
    answered: usize,
) -> bool {
    let Entry { at, node, .. } = tables.history[answered];
    let sent = tables.history[asked].at;
    let has_cause = rules.leaders_change
        || rules.excuses.contains(&Excuse::CutOff)
        || node.is_some_and(|node| tables.causes.may_forward_again(node, sent..=at));
    has_cause && at - sent >= FAILOVER_NS_MIN
}

/// None: it says nothing about the topic.
fn claim_of<'a>(
    operation: &'a Operation,
    told: Option<&'a HistoryEvent>,
) -> Option<(&'a str, Claim<'a>)> {
    let answer = match told {
        Some(HistoryEvent::Answered { answer, .. }) => Some(answer),
        Some(HistoryEvent::Denied { code, .. }) => return denied(operation, *code),
        _ => None,
    };
    Some(match operation {
        Operation::CreateTopic { name, partitions, configs } => {
            let id = match answer {
                Some(Answer::Created { topic }) => Some(topic.as_str()),
                _ => None,
            };
            (name, Claim::Created { id, partitions: *partitions, configs })
        }
        Operation::DeleteTopic { name } => (name, Claim::Deleted),
        Operation::DeleteIncarnation { topic } => {
            (topic_name(topic), Claim::DeletedThat { id: topic })
        }
        Operation::Grow { name, partitions } => (name, Claim::Grown { to: *partitions }),
        Operation::Configure { name, changes } => (name, Claim::Configured { changes }),
        Operation::DescribeTopic { name } => match answer? {
            Answer::Topic { topic, partitions } => {
                (name, Claim::Is { id: topic, partitions: *partitions })
            }
            _ => return None,
        },
        Operation::DescribeConfigs { name } => match answer? {
            Answer::Configs { values } => (name, Claim::Has { configs: values }),
            _ => return None,
        },
        Operation::DeleteRecords { .. } => return None,
    })
}

fn denied(operation: &Operation, code: i16) -> Option<(&str, Claim<'_>)> {
    Some(match (operation, code) {
        (Operation::CreateTopic { name, .. }, TOPIC_ALREADY_EXISTS) => (name, Claim::IsThere),
        (Operation::Grow { name, partitions }, INVALID_PARTITIONS) => {
            (name, Claim::HasAtLeast { partitions: *partitions })
        }
        (Operation::DeleteIncarnation { topic }, UNKNOWN_TOPIC_ID) => {
            (topic_name(topic), Claim::IsNotThat { id: topic })
        }
        (
            Operation::DeleteTopic { name }
            | Operation::Grow { name, .. }
            | Operation::Configure { name, .. }
            | Operation::DescribeTopic { name }
            | Operation::DescribeConfigs { name },
            UNKNOWN_TOPIC,
        ) => (name, Claim::IsNotThere),
        _ => return None,
    })
}

impl Claim<'_> {
    fn is_read_only(&self) -> bool {
        !matches!(
            self,
            Claim::Created { .. }
                | Claim::Deleted
                | Claim::DeletedThat { .. }
                | Claim::Grown { .. }
                | Claim::Configured { .. }
        )
    }
}

/// What a name bears.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Topic {
    now: Option<Incarnation>,
    /// Ids that never come back.
    gone: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Incarnation {
    /// None until somebody is told.
    id: Option<String>,
    partitions: u32,
    configs: BTreeMap<String, String>,
}

struct Names;

impl Model<Request<'_>> for Names {
    type State = Topic;

    fn step(&self, topic: &Topic, request: &Request) -> Option<Topic> {
        let mut topic = topic.clone();
        match (&request.claim, topic.now.is_some()) {
            (Claim::IsNotThere, false) => {}
            (Claim::IsNotThat { id }, _) => {
                let now = topic.now.as_ref().and_then(|now| now.id.as_deref());
                if now == Some(id) {
                    return None;
                }
            }
            (Claim::Created { id, partitions, configs }, false) => {
                if id.is_some_and(|id| topic.gone.contains(id)) {
                    return None;
                }
                let (id, partitions) = (id.map(str::to_string), *partitions);
                let configs = (*configs).clone();
                topic.now = Some(Incarnation { id, partitions, configs });
            }
            (Claim::Created { .. } | Claim::IsNotThere, _) | (_, false) => return None,
            (says, true) => return topic.apply_to_existing(says),
        }
        Some(topic)
    }

    fn is_read_only(&self, request: &Request) -> bool {
        request.claim.is_read_only()
    }
}

impl Topic {
    fn apply_to_existing(mut self, says: &Claim) -> Option<Topic> {
        let now = self.now.as_mut()?;
        match says {
            Claim::IsThere => {}
            Claim::HasAtLeast { partitions } if now.partitions >= *partitions => {}
            Claim::Has { configs } if now.configs == **configs => {}
            Claim::Is { id, partitions } if now.partitions == *partitions => {
                return self.learn(id);
            }
            Claim::Grown { to } if now.partitions < *to => now.partitions = *to,
            Claim::Configured { changes } => {
                for (key, value) in *changes {
                    match value {
                        Some(value) => now.configs.insert(key.clone(), value.clone()),
                        None => now.configs.remove(key),
                    };
                }
            }
            Claim::Deleted => self.delete(),
            Claim::DeletedThat { id } => {
                self = self.learn(id)?;
                self.delete();
            }
            _ => return None,
        }
        Some(self)
    }

    /// The incarnation that is there has this id.
    fn learn(mut self, id: &str) -> Option<Topic> {
        let now = self.now.as_mut()?;
        match &now.id {
            Some(known) if known != id => None,
            Some(_) => Some(self),
            None if self.gone.contains(id) => None,
            None => {
                now.id = Some(id.to_string());
                Some(self)
            }
        }
    }

    fn delete(&mut self) {
        let gone = self.now.take().and_then(|now| now.id);
        self.gone.extend(gone);
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::HistoryBuilder;
    use super::*;

    fn name() -> String {
        "orders".to_string()
    }

    fn create() -> Operation {
        let configs = BTreeMap::from([("retention.ms".to_string(), "1".to_string())]);
        Operation::CreateTopic { name: name(), partitions: 1, configs }
    }

    fn id(number: u32) -> String {
        format!("orders#{number}")
    }

    fn created(number: u32) -> HistoryBuilder {
        HistoryBuilder::new().ask("a", create()).answer("a", Answer::Created { topic: id(number) })
    }

    fn describe() -> Operation {
        Operation::DescribeTopic { name: name() }
    }

    fn topic(number: u32, partitions: u32) -> Answer {
        Answer::Topic { topic: id(number), partitions }
    }

    fn delete() -> Operation {
        Operation::DeleteTopic { name: name() }
    }

    #[test]
    fn a_topic_is_there_from_its_creation_to_its_deletion() {
        let seen = |number, partitions| {
            created(1).ask("b", describe()).answer("b", topic(number, partitions)).log(&[])
        };
        assert_eq!(seen(1, 1).passes().administered, 2);
        seen(2, 1).breaks(AdminLinearizable);
        seen(1, 2).breaks(AdminLinearizable);
        created(1)
            .ask("b", describe())
            .denied("b", UNKNOWN_TOPIC)
            .log(&[])
            .breaks(AdminLinearizable);
        created(1).ask("b", create()).denied("b", TOPIC_ALREADY_EXISTS).log(&[]).passes();
        let twice = created(1).ask("b", create()).answer("b", Answer::Created { topic: id(2) });
        twice.log(&[]).breaks(AdminLinearizable);
        let deleted = || created(1).ask("b", delete()).answer("b", Answer::Done);
        deleted().ask("b", describe()).denied("b", UNKNOWN_TOPIC).log(&[]).passes();
        deleted().ask("b", describe()).answer("b", topic(1, 1)).log(&[]).breaks(AdminLinearizable);
        deleted().ask("b", delete()).answer("b", Answer::Done).log(&[]).breaks(AdminLinearizable);
    }

    #[test]
    fn requests_that_overlap_may_come_in_either_order() {
        let both = || HistoryBuilder::new().ask("a", create()).ask("b", describe());
        let told =
            |story: HistoryBuilder| story.answer_to(1, "a", Answer::Created { topic: id(1) });
        told(both().answer_to(2, "b", topic(1, 1))).log(&[]).passes();
        told(both().denied("b", UNKNOWN_TOPIC)).log(&[]).passes();
        told(both().answer_to(2, "b", topic(2, 1))).log(&[]).breaks(AdminLinearizable);
    }

    #[test]
    fn an_id_never_comes_back() {
        let again = |number| {
            let story = created(1).ask("b", delete()).answer("b", Answer::Done).ask("b", create());
            story.answer("b", Answer::Created { topic: id(number) }).log(&[])
        };
        again(2).passes();
        again(1).breaks(AdminLinearizable);
        let unanswered = created(1).ask("b", delete()).answer("b", Answer::Done).ask("b", create());
        unanswered.ask("c", describe()).answer("c", topic(1, 1)).log(&[]).breaks(AdminLinearizable);
    }

    #[test]
    fn a_request_without_an_answer_may_take_effect_late_or_never() {
        let unanswered = || created(1).ask("b", delete());
        unanswered().ask("c", describe()).answer("c", topic(1, 1)).log(&[]).passes();
        let late = unanswered().ask("c", describe()).answer("c", topic(1, 1)).ask("c", describe());
        late.denied("c", UNKNOWN_TOPIC).log(&[]).passes();
        let back =
            unanswered().ask("c", describe()).denied("c", UNKNOWN_TOPIC).ask("c", describe());
        back.answer("c", topic(1, 1)).log(&[]).breaks(AdminLinearizable);
    }

    #[test]
    fn a_deletion_that_is_sent_again_may_delete_two_topics() {
        let told = |number| Answer::Created { topic: id(number) };
        let found = || {
            let overtaken = created(1).ask("b", delete()).ask("a", create());
            let deleted = overtaken.answer_to(3, "a", told(2)).answer_to(2, "b", Answer::Done);
            deleted.ask("c", create()).answer("c", told(3))
        };
        found().log(&[]).breaks(AdminLinearizable);
        found().with_excuse(Excuse::CutOff).log(&[]).passes();
    }

    #[test]
    fn partitions_only_grow() {
        let grow = |partitions| Operation::Grow { name: name(), partitions };
        let grown = || created(1).ask("b", grow(3)).answer("b", Answer::Done);
        grown().ask("b", describe()).answer("b", topic(1, 3)).log(&[]).passes();
        grown().ask("b", describe()).answer("b", topic(1, 1)).log(&[]).breaks(AdminLinearizable);
        grown().ask("b", grow(2)).denied("b", INVALID_PARTITIONS).log(&[]).passes();
        grown().ask("b", grow(2)).answer("b", Answer::Done).log(&[]).breaks(AdminLinearizable);
        grown()
            .ask("b", grow(4))
            .denied("b", INVALID_PARTITIONS)
            .log(&[])
            .breaks(AdminLinearizable);
    }

    #[test]
    fn settings_are_registers() {
        let change = |value: Option<&str>| {
            let changes = [("retention.ms".to_string(), value.map(str::to_string))];
            Operation::Configure { name: name(), changes: BTreeMap::from(changes) }
        };
        let seen = |value: Option<&str>| {
            let values = value.map(|value| ("retention.ms".to_string(), value.to_string()));
            Answer::Configs { values: values.into_iter().collect() }
        };
        let look = || Operation::DescribeConfigs { name: name() };
        created(1).ask("b", look()).answer("b", seen(Some("1"))).log(&[]).passes();
        created(1).ask("b", look()).answer("b", seen(None)).log(&[]).breaks(AdminLinearizable);
        let changed = |to| created(1).ask("b", change(to)).answer("b", Answer::Done);
        changed(Some("2")).ask("b", look()).answer("b", seen(Some("2"))).log(&[]).passes();
        changed(Some("2"))
            .ask("b", look())
            .answer("b", seen(Some("1")))
            .log(&[])
            .breaks(AdminLinearizable);
        changed(None).ask("b", look()).answer("b", seen(None)).log(&[]).passes();
    }

    #[test]
    fn a_request_may_find_what_its_first_attempt_did() {
        let found = || {
            let story = HistoryBuilder::new().ask("a", create()).denied("a", TOPIC_ALREADY_EXISTS);
            story.ask("a", delete()).answer("a", Answer::Done)
        };
        found().with_excuse(Excuse::CutOff).log(&[]).passes();
        found().log(&[]).breaks(AdminLinearizable);
    }

    #[test]
    fn a_request_finds_itself_only_if_its_node_lost_the_controller_meanwhile() {
        let asked = |story: HistoryBuilder| story.ask("a", create());
        let found = |story: HistoryBuilder| story.denied("a", TOPIC_ALREADY_EXISTS).by(1).log(&[]);
        let lost = |story: HistoryBuilder, node| story.cause(HistoryEvent::Disconnected, node);
        let begin = HistoryBuilder::new;
        found(lost(asked(begin()), 1)).passes();
        found(asked(begin()).cause(HistoryEvent::ControllerElected, 2)).passes();
        found(lost(asked(begin()), 2)).breaks(AdminLinearizable);
        found(asked(lost(begin(), 1))).breaks(AdminLinearizable);
    }

    #[test]
    fn an_answer_is_as_old_as_the_metadata_of_its_node() {
        let creation = || HistoryBuilder::new().ask("a", create()).commit().publish(1);
        let created = || creation().answer("a", Answer::Created { topic: id(1) });
        let misses = |story: HistoryBuilder, node| {
            story.ask("b", describe()).denied("b", UNKNOWN_TOPIC).by(node).log(&[])
        };
        misses(created(), 2).passes();
        misses(created(), 1).breaks(AdminLinearizable);
        misses(created().publish(2).commit(), 2).breaks(AdminLinearizable);
    }

    #[test]
    fn an_answer_may_be_old_under_the_excuse_but_not_too_old() {
        let old = |waits| {
            let mut story = created(1).with_excuse(Excuse::StaleMetadata);
            for _ in 0..waits {
                story = story.add("z", HistoryEvent::Note { text: "a second".to_string() });
            }
            story.ask("b", describe()).denied("b", UNKNOWN_TOPIC).log(&[])
        };
        old(1).passes();
        old(9).breaks(AdminLinearizable);
    }
}
