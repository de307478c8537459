//! How far each log got, as the broker said it: step lines for the page.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ottla_base::env::probe::Event;
use ottla_base::types::cold::ColdSort;
use ottla_base::types::{Offset, TopicId, TopicIdPartition};
use ottla_sim_world::trace::TraceEvent;
use serde::Serialize;

use super::names::Mentions;
use super::{Source, micros};

/// Points of a line; more cannot be seen.
const POINTS_MAX: usize = 6000;

/// Logs that get a lane, those of the evidence, then those that moved most. One that stayed empty gets none.
const SERIES_MAX: usize = 24;

/// One log on one node.
#[derive(Serialize)]
pub struct Series {
    pub node: String,
    name: String,
    lines: Vec<Line>,
}

/// `None` while nobody knows: no process runs.
#[derive(Serialize)]
struct Line {
    name: &'static str,
    at: Vec<u64>,
    value: Vec<Option<i64>>,
}

const LINES: [&str; 4] = ["log end", "durable", "high watermark", "start"];

type Points = Vec<(u64, Option<i64>)>;

pub fn series(source: &Source) -> Vec<Series> {
    let mut logs: BTreeMap<(&str, TopicId, i32), [Points; 4]> = BTreeMap::new();
    for entry in source.trace {
        let at = micros(entry.at);
        match &entry.what {
            TraceEvent::Kill(_) | TraceEvent::Exit(_) => {
                let of_node = logs.iter_mut().filter(|((node, ..), _)| *node == &*entry.place);
                of_node.flat_map(|(_, lines)| lines).for_each(|line| line.push((at, None)));
            }
            TraceEvent::Probe(event) => {
                let Some((topic, partition)) = log_of(event) else { continue };
                let lines = logs.entry((&entry.place, topic, partition)).or_default();
                for (line, value) in lines.iter_mut().zip(values(event)) {
                    line.extend(value.map(|offset| (at, Some(offset.0))));
                }
            }
            _ => {}
        }
    }
    // Topics come and go by the dozen, and most of their logs stay as they were.
    let moved =
        |lines: &[Points; 4]| lines.iter().flatten().any(|(_, value)| value.is_some_and(|v| v > 0));
    let mut busiest: Vec<_> = logs.into_iter().filter(|(_, lines)| moved(lines)).collect();
    let evidence = source.report.failure.as_ref().map_or("", |failure| &failure.evidence);
    let mentions = Mentions::of(evidence);
    busiest.cold_sort_by_key(|((_, topic, partition), lines)| {
        Reverse((mentions.has(&source.names.of_log(*topic, *partition)), lines[0].len()))
    });
    busiest.truncate(SERIES_MAX);
    let mut series: Vec<Series> = busiest
        .into_iter()
        .map(|((node, topic, partition), lines)| Series {
            node: node.to_string(),
            name: source.names.of_log(topic, partition),
            lines: LINES.into_iter().zip(lines).map(|(name, points)| line(name, points)).collect(),
        })
        .collect();
    series.cold_sort_by_key(|series| (!mentions.has(&series.name), series.name.clone()));
    series
}

/// What an event says of each of `LINES`.
fn values(event: &Event) -> [Option<Offset>; 4] {
    match *event {
        Event::LogOpened { start, end, .. } => [Some(end), Some(end), None, Some(start)],
        Event::Appended { end, .. } | Event::Replicated { end, .. } => {
            [Some(end), None, None, None]
        }
        Event::Truncated { start, end, .. } => [Some(end), None, None, Some(start)],
        Event::Durable { end, .. } => [None, Some(end), None, None],
        Event::HighWatermark { offset, .. } | Event::MetadataCommitted { offset, .. } => {
            [None, None, Some(offset), None]
        }
        Event::LogStartMoved { start, .. } => [None, None, None, Some(start)],
        _ => [None; 4],
    }
}

pub fn log_of(event: &Event) -> Option<TopicIdPartition> {
    match event {
        Event::Share { topic, partition, .. } => Some((*topic, *partition)),
        other => other.log(),
    }
}

/// Of the points that fall into one step of time the last one counts, and every gap.
fn line(name: &'static str, points: Points) -> Line {
    let last = points.last().map_or(0, |(at, _)| *at);
    let step = if points.len() > POINTS_MAX { last / POINTS_MAX as u64 + 1 } else { 1 };
    let mut line = Line { name, at: vec![], value: vec![] };
    for (index, (at, value)) in points.iter().enumerate() {
        let next = points.get(index + 1);
        let is_last = next.is_none_or(|(next, value)| next / step != at / step || value.is_none());
        if is_last || value.is_none() {
            line.at.push(*at);
            line.value.push(*value);
        }
    }
    line
}
