//! What a program does to the cluster: its writes, its commits and the ends of its transactions.
//! Each of these is a path through its code, with error handling of its own. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::Serialize;

use super::plan::Setup;
use crate::fault::Point;
use crate::history::{Call, Event, Step};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Path {
    pub point: Point,
    /// The topic that is written or committed. `None` for transactions that only have offsets.
    pub topic: Option<String>,
    /// The group is named only if several groups commit the topic.
    pub group: Option<String>,
}

/// The calls of one run, by topic.
#[derive(Clone, Default)]
pub struct Calls {
    pub writes: BTreeMap<String, Writes>,
    /// The groups that commit each topic.
    commits: BTreeMap<String, BTreeSet<String>>,
    ends_transactions: bool,
}

#[derive(Clone, Default)]
pub struct Writes {
    pub ids: BTreeSet<String>,
    /// A write with `acks=0` has no response that a fault could strike.
    pub has_responses: bool,
    is_transactional: bool,
}

impl Calls {
    pub fn of(setup: &Setup, steps: &[Step]) -> Calls {
        // No fault fires after the last note, while the program is being stopped. An output that
        // is only written then is listed all the same, so that it shows as a gap.
        let stop = steps.iter().rposition(|step| matches!(step.event, Event::Note(_)));
        let outputs = setup.output_topics();
        let mut calls = Calls::default();

        for (index, step) in steps.iter().enumerate() {
            let Event::Sent(call) = &step.event else { continue };
            let is_output = call.point() == Point::Produce
                && call.place().is_some_and(|place| outputs.contains(place.topic.as_str()));

            if is_output || stop.is_none_or(|stop| index < stop) {
                calls.add(call);
            }
        }
        calls
    }

    fn add(&mut self, call: &Call) {
        match call {
            Call::Produce(produce) => {
                let writes = self.writes.entry(produce.place.topic.clone()).or_default();
                writes.ids.extend(produce.ids.iter().cloned());
                writes.has_responses |= produce.acks != 0;
                writes.is_transactional |= produce.transaction.is_some();
            }
            // Some clients also commit the partitions in which they have read nothing.
            Call::Commit(commit) if commit.offset <= 0 => {}
            Call::Commit(commit) => self.add_commit(&commit.place.topic, &commit.group),
            Call::Acknowledge(done) => self.add_commit(&done.place.topic, &done.group),
            Call::EndTransaction { is_commit, .. } => self.ends_transactions |= is_commit,
        }
    }

    fn add_commit(&mut self, topic: &str, group: &str) {
        self.commits.entry(topic.to_owned()).or_default().insert(group.to_owned());
    }

    /// The paths of both runs. No plan can name a topic or a group whose name is random.
    pub fn paths_shared_with(&self, other: &Calls) -> BTreeSet<Path> {
        let path =
            |point: Point, topic: &String| Path { point, topic: Some(topic.clone()), group: None };
        let ends_transactions = self.ends_transactions && other.ends_transactions;
        let mut paths = BTreeSet::new();

        for (topic, writes) in
            self.writes.iter().filter(|(topic, _)| other.writes.contains_key(*topic))
        {
            paths.insert(path(Point::Produce, topic));
            if writes.is_transactional && ends_transactions {
                paths.insert(path(Point::EndTransaction, topic));
            }
        }
        if ends_transactions && paths.iter().all(|path| path.point != Point::EndTransaction) {
            paths.insert(Path { point: Point::EndTransaction, topic: None, group: None });
        }

        for (topic, groups) in &self.commits {
            let Some(other_groups) = other.commits.get(topic) else { continue };
            let shared = groups & other_groups;
            let of_any_group = path(Point::Commit, topic);

            if shared.len() > 1 {
                let of_group = |group| Path { group: Some(group), ..of_any_group.clone() };
                paths.extend(shared.into_iter().map(of_group));
            } else {
                paths.insert(of_any_group);
            }
        }
        paths
    }

    /// The topics that only one of the two runs writes.
    pub fn irregular_topics(&self, other: &Calls) -> BTreeSet<String> {
        let topics = |calls: &Calls| BTreeSet::from_iter(calls.writes.keys().cloned());
        &topics(self) ^ &topics(other)
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.point, &self.topic, &self.group) {
            (_, None, _) => write!(f, "ends a transaction"),
            (Point::Produce, Some(topic), _) => write!(f, "writes to {topic}"),
            (Point::EndTransaction, Some(topic), _) => write!(f, "ends a transaction with {topic}"),
            (_, Some(topic), None) => write!(f, "commits {topic}"),
            (_, Some(topic), Some(group)) => write!(f, "commits {topic} as {group}"),
        }
    }
}
