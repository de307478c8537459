//! The few events that explain a failure: those of the partitions and clients that its evidence names, and the faults.

use std::collections::{BTreeMap, BTreeSet};

use ottla::types::cold::{ColdCollect, ColdSort};
use serde_json::Value;

use super::events::{self, Kind};
use super::names::{Mentions, TopicNames};
use super::{clients, micros};
use crate::history;
use crate::invariants::Invariant;
use crate::run::{Failure, RunOutcome};
use crate::trace;

/// Lines about faults, about the brokers' logs, and about clients.
const FAULTS_MAX: usize = 6;
const LOGS_MAX: usize = 14;
const CLIENTS_MAX: usize = 8;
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
    let faults = entries().filter(|entry| is_fault(entry)).map(line);
    let mut of_logs: Vec<Line> = entries().filter(|entry| is_of_log(entry)).map(line).collect();
    if mentions.has_log_of(&failure.evidence, &names)
        || of_logs.iter().any(|line| mentions.has_log_of(&line.words, &names))
    {
        of_logs.retain(|line| mentions.has_log_of(&line.words, &names));
    } else if of_logs.iter().any(|line| mentions.has(&line.place)) {
        of_logs.retain(|line| mentions.has(&line.place));
    }

    let mut lines = nearest(faults.collect(), moment_us, FAULTS_MAX, FAULTS_MAX);
    lines.extend(nearest(of_logs, moment_us, 1, LOGS_MAX));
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

fn is_fault(entry: &trace::Entry) -> bool {
    match Kind::of(entry) {
        Kind::Fault => true,
        Kind::Process => entry.place.starts_with("broker-"),
        _ => false,
    }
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
        let kind = line.words.split([' ', ',']).next().unwrap_or_default();
        let count = counts.entry(format!("{} {kind}", line.place)).or_default();
        *count += 1;
        *count <= alike_max
    });
    lines.truncate(count_max);
    lines.reverse();
    lines
}

impl Line {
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
            kind: crate::invariants::Kind::Safety,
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
