//! `ottla group lag`: how far groups are behind the high watermarks, once or repeatedly.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use crate::cli::escape::visible;
use ottla::client::{CallError, Client};
use ottla::env::Env;
use ottla::env::clock::Clock;
use ottla::env::tokio::TokioEnv;
use ottla::protocol::error::ErrorCode;
use ottla::types::cold::ColdCollect;
use serde::Serialize;

use super::description::{SHARE, describe_group};
use super::list_groups;
use crate::cli::failure::Failure;
use crate::cli::output;
use crate::cli::refusal::{Tally, failed};
use crate::cli::session::Session;
use crate::cli::table::Printer;

/// When a refresh takes longer, the user is told that the table on the screen is old.
const STALE_AFTER: Duration = Duration::from_secs(2);

pub struct GroupLag {
    pub name: String,
    pub state: String,
    rows: Vec<Lag>,
}

#[derive(Serialize)]
struct Lag {
    topic: String,
    partition: u32,
    /// `None` if there is no committed offset.
    committed: Option<i64>,
    /// The high watermark. `None` if no leader gave it.
    end: Option<i64>,
    lag: Option<i64>,
    member: Option<String>,
    group: String,
}

pub async fn run(
    mut session: Session,
    names: &[String],
    watch: Option<Duration>,
) -> Result<(), Failure> {
    let clock = session.client.env().clock().clone();
    loop {
        let mut measuring = pin!(measure_all(&mut session.client, names));
        let (groups, tally) = tokio::select! {
            biased;
            measured = &mut measuring => measured?,
            () = clock.sleep(STALE_AFTER), if watch.is_some() => {
                output::warn("waiting for a broker: the last table is out of date");
                measuring.await?
            }
        };
        if watch.is_some() && (!groups.is_empty() || names.is_empty()) {
            session.output.clear()?;
        }
        print(&mut session.output, &groups, watch.is_some())?;
        tally.finish()?;
        let Some(interval) = watch else { return Ok(()) };
        clock.sleep(interval).await;
    }
}

fn print(output: &mut Printer, groups: &[GroupLag], is_watched: bool) -> Result<(), Failure> {
    for (at, group) in groups.iter().enumerate() {
        output.text(&format!("{}{}", if at > 0 { "\n" } else { "" }, group.headline()))?;
        output.rows(&["topic", "partition", "committed", "end", "lag", "member"], &group.rows)?;
        if let Some(row) = group.rows.iter().find(|row| row.end.is_none()) {
            let (topic, partition) = (&row.topic, row.partition);
            output::warn(&format!("no leader gave the end offset of {topic}-{partition}"));
        }
    }
    // The top of a long table scrolls off the screen.
    if is_watched && output.is_screen() {
        output.text("")?;
        groups.iter().try_for_each(|group| output.text(&group.headline()))?;
    }
    Ok(())
}

impl GroupLag {
    /// `None` if that of a partition is unknown.
    pub fn total(&self) -> Option<i64> {
        self.rows.iter().map(|row| row.lag).sum()
    }

    fn headline(&self) -> String {
        let total: i64 = self.rows.iter().filter_map(|row| row.lag).sum();
        let is_known = self.rows.iter().all(|row| row.lag.is_some());
        let bound = if is_known { "" } else { "unknown, at least " };
        format!("group {}  {}  lag {bound}{total}", visible(&self.name), self.state)
    }
}

/// Measures the groups in `names`, or all.
pub async fn measure_all(
    client: &mut Client<TokioEnv>,
    names: &[String],
) -> Result<(Vec<GroupLag>, Tally), Failure> {
    let (mut wanted, mut tally) = (names.to_vec(), Tally::default());
    if names.is_empty() {
        let listed;
        (listed, tally) = list_groups(client).await?;
        wanted.extend(listed.into_iter().map(|group| group.group));
    }
    let mut groups = Vec::new();
    for name in wanted {
        match measure(client, &name).await {
            // It was deleted after it was listed.
            Err(CallError::ErrorResponse { code: ErrorCode::GroupIdNotFound })
                if names.is_empty() => {}
            measured => {
                let measured = measured.map_err(failed(&format!("lag of group '{name}' unknown")));
                tally.add(measured.map(|group| groups.push(group)));
            }
        }
    }
    Ok((groups, tally))
}

/// A row for each partition that is assigned to a member, or has a committed offset.
async fn measure(client: &mut Client<TokioEnv>, name: &str) -> Result<GroupLag, CallError> {
    let group = describe_group(client, name).await?;
    let mut found: BTreeMap<(String, u32), (Option<i64>, Option<String>)> = BTreeMap::new();
    for member in &group.members {
        for (topic, partitions) in &member.partitions {
            for &index in partitions {
                found.entry((topic.clone(), index)).or_default().1 = Some(member.member.clone());
            }
        }
    }
    let committed = client.retry(async |client| client.committed_offsets(name, None).await).await?;
    for (topic, offsets) in committed {
        for (index, offset) in offsets {
            found.entry((topic.name.clone(), index)).or_default().0 = Some(offset.0);
        }
    }
    // A share group has start offsets instead, and some records behind them may be done.
    let mut share_lags = BTreeMap::new();
    if group.r#type == SHARE {
        for ((topic, index), it) in
            client.retry(async |client| client.share_offsets(name).await).await?
        {
            let key = (topic.to_string(), index as u32);
            found.entry(key.clone()).or_default().0 = it.start_offset;
            share_lags.insert(key, it.lag);
        }
    }
    let topics: BTreeSet<&String> = found.keys().map(|(topic, _)| topic).cold_collect();
    let topics: Vec<String> = topics.into_iter().cloned().collect();
    let (_, ranges) = client.describe_with_ranges(Some(&topics)).await?;
    let rows = found.into_iter().map(|(key, (committed, member))| {
        let range = ranges.known.get(&key);
        let lag = match group.r#type {
            SHARE => share_lags.get(&key).copied().flatten(),
            _ => range.map(|range| (range.end.0 - committed.unwrap_or(range.start.0)).max(0)),
        };
        Lag {
            topic: key.0,
            partition: key.1,
            committed,
            end: range.map(|range| range.end.0),
            lag,
            member,
            group: name.to_owned(),
        }
    });
    Ok(GroupLag { name: name.to_owned(), state: group.state, rows: rows.collect() })
}
