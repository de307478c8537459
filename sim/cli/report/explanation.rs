//! The few events that explain a failure: those of the partitions and clients that its evidence names, and the faults.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::types::cold::{ColdCollect, ColdSort};
use ottla_sim_invariants::Invariant;
use ottla_sim_run::runner::{Failure, RunOutcome};
use ottla_sim_world::history;
use ottla_sim_world::trace::{self, TraceEvent};
use serde_json::Value;

use super::events::{self, Kind};
use super::names::{Mentions, TopicNames};
use super::{clients, micros};

/// Each of these subjects has its own lines, so that a common one cannot push out a rare one.
const ENDS_MAX: usize = 5;
const STARTS_MAX: usize = 3;
const FAULTS_MAX: usize = 5;
const COMMANDS_MAX: usize = 4;
const DISK_ERRORS_MAX: usize = 3;
const DISK_CALLS_MAX: usize = 4;
const LOGS_MAX: usize = 14;
const CLIENTS_MAX: usize = 8;

/// So many of the last calls of the disks are searched for those that concern the failure.
const DISK_CALLS_SEARCHED: usize = 2000;

/// The clients that change the cluster as an operator does, and the drills.
const OPERATORS: [&str; 4] = ["mover", "commands", "voter-admin", "drills"];

const WORDS_CHARS_MAX: usize = 170;

struct Line {
    at_us: u64,
    place: String,
    words: String,
}

/// Gives the report of a failed run the names of its topics, and the counts of its records so far.
pub fn complete(outcome: &mut RunOutcome) {
    let RunOutcome { report, history, topics, .. } = outcome;
    if let Some(failure) = &mut report.failure {
        failure.evidence = TopicNames::new(topics).replace_ids(&failure.evidence);
        [report.acknowledged, report.unknown, report.refused] = clients::records(history);
    }
}

/// Completes the report, and adds the explanation. That takes longer than a short run.
pub fn explain(outcome: &mut RunOutcome) {
    complete(outcome);
    let RunOutcome { report, history, trace, earlier, topics, .. } = outcome;
    let Some(failure) = &report.failure else { return };

    let names = TopicNames::new(topics);
    let mentions = Mentions::of(&failure.evidence);
    let moment_us = moment_us(failure).unwrap_or(report.simulated_ms * 1000 + 1000);
    let entries = || earlier.iter().chain(trace.iter());
    let line = |entry: &trace::Entry| Line {
        at_us: micros(entry.at),
        place: entry.place.to_string(),
        words: events::words(&names, &[], &entry.what),
    };
    let select = |is_wanted: fn(&trace::Entry) -> bool| -> Vec<Line> {
        entries().filter(|entry| is_wanted(entry)).map(line).collect()
    };
    let is_past_call = |entry: &&trace::Entry| is_disk_call(entry) && micros(entry.at) <= moment_us;
    let mut calls: Vec<Line> =
        entries().rev().filter(is_past_call).take(DISK_CALLS_SEARCHED).map(line).collect();
    calls.reverse();
    let concerning = |lines| concerning(lines, &failure.evidence, &names);

    let mut lines = nearest(select(is_end), moment_us, 2, ENDS_MAX);
    lines.extend(nearest(select(is_start), moment_us, 1, STARTS_MAX));
    lines.extend(nearest(select(is_fault), moment_us, 1, FAULTS_MAX));
    lines.extend(nearest(select(is_command), moment_us, 2, COMMANDS_MAX));
    lines.extend(nearest(select(is_disk_error), moment_us, 2, DISK_ERRORS_MAX));
    lines.extend(nearest(concerning(calls), moment_us, 1, DISK_CALLS_MAX));
    lines.extend(nearest(concerning(select(is_of_log)), moment_us, 1, LOGS_MAX));
    lines.extend(nearest(of_clients(history, &mentions, &names), moment_us, 2, CLIENTS_MAX));
    lines.cold_sort_by_key(|line| line.at_us);
    report.explanation = lines.iter().map(Line::text).collect();
}

/// When the wrong answer was given: the latest time in the evidence. `None` if the run ended at
/// the violation, or if a record is lost, whose evidence has only the time of its promise.
pub fn moment_us(failure: &Failure) -> Option<u64> {
    if failure.invariant == Some(Invariant::AcknowledgedNeverLost) {
        return None;
    }

    let evidence = &failure.evidence;
    let seconds = |text: &str| text.split_once(" s ")?.0.parse::<f64>().ok();
    evidence.split("at ").filter_map(seconds).map(|seconds| (seconds * 1e6).round() as u64).max()
}

/// Keeps the lines of the partitions that the evidence names, or else those of its nodes.
fn concerning(mut lines: Vec<Line>, evidence: &str, names: &TopicNames) -> Vec<Line> {
    let mentions = Mentions::of(evidence);
    let has_log = |line: &Line| mentions.has_log_of(&line.words, names);

    if mentions.has_log_of(evidence, names) || lines.iter().any(has_log) {
        lines.retain(has_log);
    } else if lines.iter().any(|line| mentions.has(&line.place)) {
        lines.retain(|line| mentions.has(&line.place));
    }
    lines
}

fn is_of_process(entry: &trace::Entry) -> bool {
    Kind::of(entry) == Kind::Process && entry.place.starts_with("broker-")
}

fn is_start(entry: &trace::Entry) -> bool {
    is_of_process(entry) && matches!(entry.what, TraceEvent::Start { .. } | TraceEvent::Resume)
}

/// A node is killed, stopped or paused.
fn is_end(entry: &trace::Entry) -> bool {
    is_of_process(entry) && !is_start(entry)
}

fn is_fault(entry: &trace::Entry) -> bool {
    Kind::of(entry) == Kind::Fault
}

fn is_command(entry: &trace::Entry) -> bool {
    Kind::of(entry) == Kind::Words && OPERATORS.contains(&&*entry.place)
}

fn is_disk_error(entry: &trace::Entry) -> bool {
    matches!(entry.what, TraceEvent::Failed { .. })
}

fn is_disk_call(entry: &trace::Entry) -> bool {
    let only_opens = matches!(entry.what, TraceEvent::Open { is_new: false, .. });
    Kind::of(entry) == Kind::Disk && !only_opens && !is_disk_error(entry)
}

fn is_of_log(entry: &trace::Entry) -> bool {
    Kind::of(entry) == Kind::Probe || matches!(&*entry.place, "controller" | "store")
}

/// What the named clients did with the named partitions. If only one of the two is named, that one decides.
fn of_clients(history: &[history::Entry], mentions: &Mentions, names: &TopicNames) -> Vec<Line> {
    let mut log_of_batch = BTreeMap::new();
    let mut lines = vec![];
    for entry in history {
        let Ok(Value::Object(mut fields)) = serde_json::to_value(&entry.what) else { continue };
        let mut take = |name| fields.remove(name).map(|value| plain(&value));
        let what = take("what").unwrap_or_default();
        let place = [take("topic"), take("partition")].into_iter().flatten();
        let mut log = names.replace_ids(&place.collect::<Vec<_>>().join("-"));
        if let Some(batch) = fields.get("batch").and_then(Value::as_u64) {
            log = log_of_batch.entry((&entry.process, batch)).or_insert(log).clone();
        }

        let shown = fields.iter().filter(|(name, _)| !matches!(name.as_str(), "asked" | "times"));
        let details = shown.map(|(name, value)| format!(", {name} {}", plain(value)));
        let words = format!("{what} {log}").trim_end().to_string() + &details.collect::<String>();
        lines.push((log, Line { at_us: entry.at / 1000, place: entry.process.clone(), words }));
    }

    let has_client = lines.iter().any(|(_, line)| mentions.has(&line.place));
    let logs: BTreeSet<&String> = lines.iter().map(|(log, _)| log).cold_collect();
    let has_log = logs.iter().any(|log| mentions.has_log_of(log, names));
    lines.retain(|(log, line)| match has_client {
        true => {
            mentions.has(&line.place)
                && (!has_log || log.is_empty() || mentions.has_log_of(log, names))
        }
        false => mentions.has_log_of(log, names),
    });
    lines.into_iter().map(|(_, line)| line).collect()
}

fn plain(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(elements) => elements.len().to_string(),
        other => other.to_string(),
    }
}

/// The last lines up to the moment. Of one kind and place only `alike_max`, so that common events hide no rare one.
fn nearest(mut lines: Vec<Line>, moment_us: u64, alike_max: usize, count_max: usize) -> Vec<Line> {
    lines.retain(|line| line.at_us <= moment_us);
    lines.reverse();
    lines.cold_sort_by_key(|line| moment_us - line.at_us);

    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    lines.retain(|line| {
        let count = counts.entry(line.kind()).or_default();
        *count += 1;
        *count <= alike_max
    });
    lines.truncate(count_max);
    lines.reverse();
    lines
}

impl Line {
    /// The place and the first word. The nemesis begins with numbers and nodes, so it gets three.
    fn kind(&self) -> String {
        let count = if self.place == "nemesis" { 3 } else { 1 };
        let words = self.words.split([' ', ',']).filter(|word| !word.contains(char::is_numeric));
        words.take(count).fold(self.place.clone(), |kind, word| kind + " " + word)
    }

    fn text(&self) -> String {
        let mut words: String = self.words.chars().take(WORDS_CHARS_MAX).collect();
        if words.len() < self.words.len() {
            words.push('…');
        }
        format!("{:11.6} s  {:<12} {words}", self.at_us as f64 / 1e6, self.place)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_after_the_wrong_answer_is_said_to_have_led_to_it() {
        let failure = Failure {
            kind: ottla_sim_invariants::Kind::Safety,
            invariant: Some(Invariant::HighWatermarkNeverFalls),
            evidence: "at 1.000000 s consumer-0: 7\nat 15.500001 s consumer-0: 5".to_owned(),
            events: vec![],
        };
        let line = |at_us| Line { at_us, place: String::new(), words: String::new() };
        let lines = [1, 2, 15_500_001, 15_500_002].map(line).into();

        let shown = nearest(lines, moment_us(&failure).unwrap(), 2, 2);

        assert_eq!(shown.iter().map(|line| line.at_us).collect::<Vec<_>>(), [2, 15_500_001]);
    }
}
