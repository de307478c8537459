//! `ottla group lag`: how far groups are behind the high watermarks, once or repeatedly.

use std::pin::pin;
use std::time::Duration;

use ottla_admin::Admin;
use ottla_admin::groups::lag::{self, GroupLag};
use ottla_admin::words::age;
use serde::Serialize;

use super::list_groups;
use crate::escape::visible;
use crate::failure::Failure;
use crate::output;
use crate::refusal::{NO_ANSWER, OrFail, PARTLY_DONE, Tally};
use crate::session::Session;
use crate::table::Printer;

/// When a refresh takes longer, the user is told that the table on the screen is old.
const STALE_AFTER: Duration = Duration::from_secs(2);

#[derive(Serialize)]
struct Lag<'a> {
    topic: &'a str,
    partition: i32,
    /// `None` if there is no committed offset.
    committed: Option<i64>,
    /// The high watermark. `None` if no leader gave it.
    end: Option<i64>,
    lag: Option<i64>,
    member: Option<&'a str>,
    group: &'a str,
    #[serde(flatten)]
    time: Option<Time>,
}

/// The age of the first unread record. `None` if it is unknown.
#[derive(Serialize)]
struct Time {
    lag_ms: Option<i64>,
    /// `lag_ms` for people.
    behind: Option<String>,
}

#[derive(Clone, Copy)]
pub struct View {
    pub watch: Option<Duration>,
    pub has_times: bool,
}

pub async fn run(mut session: Session, names: &[String], view: View) -> Result<(), Failure> {
    let watch = view.watch;
    loop {
        let mut measuring = pin!(measure_all(&session.admin, names));
        let (mut groups, mut tally) = tokio::select! {
            biased;
            measured = &mut measuring => measured?,
            () = session.admin.sleep(STALE_AFTER), if watch.is_some() => {
                output::warn("waiting for a broker: the last table is out of date");
                measuring.await?
            }
        };
        for group in groups.iter_mut().filter(|_| view.has_times) {
            let what = format!("lag of group '{}' in time unknown", group.group.name);
            tally.add(lag::add_times(&session.admin, group).await.or_fail(&what));
        }

        if watch.is_some() && (!groups.is_empty() || names.is_empty()) {
            session.output.clear()?;
        }
        print(&mut session.output, &groups, view)?;
        groups.iter().for_each(|group| tally.add(check_ends(group)));

        let Some(interval) = watch else { return tally.finish() };
        match tally.finish() {
            // The next table may be whole again.
            Err(failure) if failure.code() == PARTLY_DONE => {
                failure.lines().iter().for_each(|line| output::warn(line));
            }
            finished => finished?,
        }
        session.admin.sleep(interval).await;
    }
}

fn check_ends(measured: &GroupLag) -> Result<(), Failure> {
    let unknown = measured.partitions().find(|(_, partition)| partition.end.is_none());
    let Some((topic, partition)) = unknown else { return Ok(()) };

    let line = format!(
        "lag of group '{}' incomplete: no leader gave the end offset of {topic}-{}. See `ottla \
         cluster health`",
        measured.group.name, partition.index
    );
    Err(Failure::Request { code: NO_ANSWER, line })
}

fn print(output: &mut Printer, groups: &[GroupLag], view: View) -> Result<(), Failure> {
    let mut columns = vec!["topic", "partition", "committed", "end", "lag", "behind", "member"];
    columns.retain(|column| view.has_times || *column != "behind");

    for (at, group) in groups.iter().enumerate() {
        output.text(&format!("{}{}", if at > 0 { "\n" } else { "" }, headline(group)))?;
        let rows = rows_of(group, view);
        output.rows(&columns, &rows)?;
        if let Some(line) = &group.omissions {
            output::warn(&format!("group '{}': {line}", group.group.name));
        }
    }
    // The top of a long table scrolls off the screen.
    if view.watch.is_some() && output.is_screen() {
        output.text("")?;
        groups.iter().try_for_each(|group| output.text(&headline(group)))?;
    }
    Ok(())
}

fn rows_of(measured: &GroupLag, view: View) -> Vec<Lag<'_>> {
    let rows = measured.partitions().map(|(topic, partition)| Lag {
        topic,
        partition: partition.index,
        committed: partition.progress.offset,
        end: partition.end,
        lag: partition.lag,
        member: measured.owner(partition).map(|member| member.id.as_str()),
        group: &measured.group.name,
        time: view.has_times.then(|| Time {
            lag_ms: partition.lag_ms,
            behind: partition.lag_ms.map(|lag_ms| age(lag_ms.unsigned_abs())),
        }),
    });
    rows.collect()
}

fn headline(measured: &GroupLag) -> String {
    let known: i64 = measured.partitions().filter_map(|(_, partition)| partition.lag).sum();
    let bound = if measured.total().is_some() { "" } else { "unknown, at least " };
    format!("group {}  {}  lag {bound}{known}", visible(&measured.group.name), measured.group.state)
}

/// Measures the groups in `names`, or all.
pub async fn measure_all(
    admin: &Admin,
    names: &[String],
) -> Result<(Vec<GroupLag>, Tally), Failure> {
    let mut tally = Tally::default();
    let mut results = Vec::new();
    for name in names {
        results.push((name.clone(), lag::of_group(admin, name).await));
    }
    if names.is_empty() {
        let listed = list_groups(admin, &mut tally).await?;
        results.extend(lag::of_groups(admin, &listed, None).await.or_fail("the lag is unknown")?);
    }

    let mut groups = Vec::new();
    for (name, measured) in results {
        let measured = measured.or_fail(&format!("lag of group '{name}' unknown"));
        tally.add(measured.map(|group| groups.push(group)));
    }
    Ok((groups, tally))
}
