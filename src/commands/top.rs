//! `ottla top`: the health of a cluster, its busiest topics and the lag of its groups, again and again.
//!
//! Rates are the growth of the logs between two looks.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use ottla_admin::cluster::PartitionId;
use ottla_admin::disks::LogDirs;
use ottla_admin::health::Health;
use ottla_admin::survey::Survey;
use ottla_admin::{Admin, offsets};
use ottla_base::types::cold::{ColdCollect, ColdSort};
use ottla_client::fetch::LATEST;
use ottla_client::offsets::Isolation;
use ottla_config::values::unit::duration;
use serde::Serialize;
use tokio::time::{Instant, sleep_until};

use super::escape::visible;
use super::failure::Failure;
use super::group::lag;
use super::refusal::{NO_ANSWER, OrFail};
use super::session::{Flags, Session};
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

#[derive(Default, Serialize)]
struct Screen {
    summary: String,
    problems: Vec<String>,
    /// What was not checked.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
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
    let mut shown = 0;
    let (mut before, _) = look(&session.admin).await?;
    let mut next = Instant::now();
    while arguments.count.is_none_or(|count| shown < count) {
        next = (next + arguments.interval).max(Instant::now());
        sleep_until(next).await;
        let mut screen = match look(&session.admin).await {
            Ok((now, screen)) => {
                Screen { topics: topics(&std::mem::replace(&mut before, now), &before), ..screen }
            }
            Err(failure) if failure.code() == NO_ANSWER && arguments.count.is_none() => {
                Screen { summary: failure.to_string(), ..Screen::default() }
            }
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
async fn look(admin: &Admin) -> Result<(Look, Screen), Failure> {
    let what = "the cluster cannot be watched";
    let survey = Survey::take(admin).await.or_fail(what)?;
    let health = Health::check(admin, survey).await.or_fail(what)?;

    let mut leaders = offsets::by_leader(&health.partitions);
    leaders.retain(|&leader, _| health.survey.is_up(leader));
    let ends = offsets::list(admin, &leaders, LATEST, Isolation::ReadUncommitted).await.offsets;
    let at = Instant::now();
    let dirs = LogDirs::describe(admin, &Vec::from_iter(health.survey.up()), None).await;
    let logs = health.partitions.iter().map(|partition| {
        let end = ends.get(&partition.id()).map(|&end| end as u64);
        (partition.id(), [end, dirs.size(&partition.id())])
    });
    let look = Look { at, logs: logs.cold_collect() };

    let (lags, tally) = lag::measure_all(admin, &[]).await?;
    let mut groups = Vec::from_iter(lags.into_iter().map(|measured| Group {
        lag: measured.total(),
        state: measured.group.state.to_string(),
        group: measured.group.name,
    }));
    groups.cold_sort_by_key(|group| Reverse(group.lag.unwrap_or(i64::MAX)));

    let summary = health.summary();
    let mut problems = Vec::from_iter(health.troubles.into_iter().map(|trouble| trouble.detail));
    problems.extend(tally.finish().err().map(|failure| failure.to_string()));
    Ok((look, Screen { summary, problems, warnings: health.warnings, topics: vec![], groups }))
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
        .chain(&screen.warnings)
        .try_for_each(|it| output.text(&visible(it)))?;
    output.text("")?;
    let columns = ["topic", "partitions", "records_per_second", "per_second_bytes", "size_bytes"];
    output.rows(&columns, &screen.topics)?;
    output.text("")?;
    output.rows(&["group", "state", "lag"], &screen.groups)
}
