//! `ottla top`: the health of a cluster, its busiest topics and the lag of its groups, again and again.
//!
//! It uses Kafka's protocol alone. Rates are the growth of the logs between two looks.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use ottla::config::unit::duration;
use ottla::types::cold::{ColdCollect, ColdSort};
use serde::Serialize;
use tokio::time::{Instant, sleep_until};

use super::cluster::health;
use super::escape::visible;
use super::failure::Failure;
use super::fanout::Fanout;
use super::group::lag;
use super::log_dirs::LogDirs;
use super::partitions::{self, PartitionId};
use super::refusal::{NO_ANSWER, failed};
use super::session::{Flags, Session};
use super::survey::Survey;
use super::table::Printer;

#[derive(Args, Clone, Debug)]
#[command(after_help = "Examples:\n  ottla top\n  ottla top --interval 10s --count 1 --json")]
pub struct Arguments {
    #[command(flatten)]
    pub flags: Flags,
    /// The time between two looks
    #[arg(short, long, value_name = "DURATION", value_parser = duration, default_value = "2s")]
    interval: Duration,
    /// Exit after so many screens [default: run until Ctrl-C]
    #[arg(short, long, value_name = "N")]
    count: Option<u64>,
    /// The most topics, and the most groups, to show
    #[arg(short, long, value_name = "N", default_value = "10")]
    rows: usize,
}

#[derive(Serialize)]
struct Screen {
    summary: String,
    problems: Vec<String>,
    topics: Vec<Topic>,
    groups: Vec<Group>,
}

#[derive(Default, Serialize)]
struct Topic {
    topic: String,
    partitions: usize,
    records_per_second: u64,
    per_second_bytes: u64,
    size_bytes: u64,
}

#[derive(Serialize)]
struct Group {
    group: String,
    state: String,
    lag: Option<i64>,
}

/// The end offset and the size of each partition at one time.
struct Look {
    at: Instant,
    logs: BTreeMap<PartitionId, [Option<u64>; 2]>,
}

pub async fn run(mut session: Session, arguments: Arguments) -> Result<(), Failure> {
    let (fanout, mut shown) = (&mut Fanout::default(), 0);
    let (mut before, _) = look(&mut session, fanout).await?;
    let mut next = Instant::now();
    while arguments.count.is_none_or(|count| shown < count) {
        next = (next + arguments.interval).max(Instant::now());
        sleep_until(next).await;
        let mut screen = match look(&mut session, fanout).await {
            Ok((now, screen)) => {
                Screen { topics: topics(&std::mem::replace(&mut before, now), &before), ..screen }
            }
            Err(failure) if failure.code() == NO_ANSWER && arguments.count.is_none() => Screen {
                summary: failure.to_string(),
                problems: vec![],
                topics: vec![],
                groups: vec![],
            },
            Err(failure) => return Err(failure),
        };
        screen.topics.truncate(arguments.rows);
        screen.groups.truncate(arguments.rows);
        print(&mut session.output, &screen)?;
        shown += 1;
    }
    Ok(())
}

/// The screen has no topics yet.
async fn look(session: &mut Session, fanout: &mut Fanout) -> Result<(Look, Screen), Failure> {
    let (what, client) = ("the cluster cannot be watched", &mut session.client);
    let survey = Survey::take(client, fanout, session.timeout).await.map_err(failed(what))?;
    let (described, ranges) = client.describe_with_ranges(None).await.map_err(failed(what))?;
    let (at, all) = (Instant::now(), partitions::of_topics(&described));
    let dirs = LogDirs::describe(fanout, client, survey.up(), session.timeout).await;
    let logs = all.iter().map(|it| {
        let range = ranges.known.get(&(it.topic.clone(), it.index as u32));
        (it.id(), [range.map(|range| range.end.0 as u64), dirs.size(&it.id())])
    });
    let mut problems: Vec<_> =
        health::problems(&survey, &all).into_iter().map(|it| it.detail).collect();
    let (groups, tally) = lag::measure_all(client, &[]).await?;
    problems.extend(tally.finish().err().map(|failure| failure.to_string()));
    let groups =
        groups.into_iter().map(|it| Group { lag: it.total(), group: it.name, state: it.state });
    let mut groups: Vec<Group> = groups.collect();
    groups.cold_sort_by_key(|group| Reverse(group.lag.unwrap_or(i64::MAX)));
    let summary = health::summary(&survey, all.len());
    Ok((
        Look { at, logs: logs.cold_collect() },
        Screen { summary, problems, topics: vec![], groups },
    ))
}

/// The busiest first.
fn topics(before: &Look, now: &Look) -> Vec<Topic> {
    let mut topics: BTreeMap<&str, Topic> = BTreeMap::new();
    for (id, values) in &now.logs {
        let topic = topics
            .entry(&id.0)
            .or_insert_with(|| Topic { topic: id.0.clone(), ..Topic::default() });
        let growth = |at: usize| Some(values[at]?.saturating_sub(before.logs.get(id)?[at]?));
        topic.partitions += 1;
        topic.records_per_second += growth(0).unwrap_or(0);
        topic.per_second_bytes += growth(1).unwrap_or(0);
        topic.size_bytes += values[1].unwrap_or(0);
    }
    let rate = |growth: u64| (growth as f64 / (now.at - before.at).as_secs_f64()).round() as u64;
    let mut topics: Vec<Topic> = topics.into_values().collect();
    for topic in &mut topics {
        topic.records_per_second = rate(topic.records_per_second);
        topic.per_second_bytes = rate(topic.per_second_bytes);
    }
    topics.cold_sort_by_key(|it| {
        Reverse((it.per_second_bytes, it.records_per_second, it.size_bytes))
    });
    topics
}

fn print(output: &mut Printer, screen: &Screen) -> Result<(), Failure> {
    if output.json {
        return output.object(screen);
    }
    output.clear()?;
    [&screen.summary]
        .into_iter()
        .chain(&screen.problems)
        .try_for_each(|it| output.text(&visible(it)))?;
    output.text("")?;
    let columns = ["topic", "partitions", "records_per_second", "per_second_bytes", "size_bytes"];
    output.rows(&columns, &screen.topics)?;
    output.text("")?;
    output.rows(&["group", "state", "lag"], &screen.groups)
}
