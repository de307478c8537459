//! `ottla mirror status`: finds out by itself what a running mirror would do next, and changes nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;

use super::batches::{self, Response};
use super::groups::{self, Commits, Note};
use super::layout::{Layout, Link, Topics};
use super::omissions::{self, Unmirrored};
use super::position::{self, BatchReader, Located, ReadBatch};
use super::requests::{self, Wanted};
use super::rounds::TombstoneDeadlines;
use super::trouble::{Failed, Step, Stop, Trouble};
use super::{Clusters, Patterns, following, retry};
use crate::Admin;
use crate::client::fetch::LATEST;
use crate::client::offsets::Isolation;

/// A mirror without a round for so long is in trouble, or does not run.
const ROUND_AGE_MAX_MS: i64 = 60_000;
/// A partition whose leader is being elected is looked at again for so long.
const PATIENCE: Duration = Duration::from_secs(5);
/// The source sends this much of each partition that is behind.
const NEXT_BYTES_MAX: u32 = 64 << 10;

#[derive(Clone, Debug, Serialize)]
pub struct TopicStatus {
    pub topic: String,
    /// The value of `mirror.source`.
    pub source: String,
    pub partitions: usize,
    /// The offsets that the copy lacks. `None` if the source was not asked, or has not answered.
    pub lag: Option<i64>,
    /// `None` before the first round.
    pub round_age_ms: Option<i64>,
    /// Each begins with the name of the topic, or of a partition.
    pub problems: Vec<String>,
    #[serde(skip)]
    is_late: bool,
}

pub struct Status {
    pub topics: Vec<TopicStatus>,
    pub warnings: Vec<String>,
}

/// What the copy's cluster knows by itself.
pub async fn of_copy(copy: &Admin, names: &Patterns) -> Result<Status, Failed> {
    let topics = retry(copy, || Topics::of_copy(copy, names)).await?;
    let (rows, _) = rows_of(copy, &topics).await?;
    Ok(Status { topics: rows.into_values().collect(), warnings: Vec::new() })
}

pub async fn of_both(clusters: &Clusters, names: &Patterns) -> Result<Status, Failed> {
    let patient = clusters.copy.within(PATIENCE);
    let mut retries = patient.retries();
    loop {
        let (status, may_pass) = inspect(clusters, names).await?;
        if !may_pass || !retries.pause().await {
            return Ok(status);
        }
    }
}

/// A row for each mirror, and the offsets of the mirror's own group.
async fn rows_of(
    copy: &Admin,
    topics: &Topics,
) -> Result<(BTreeMap<String, TopicStatus>, Commits), Failed> {
    let mut rows = BTreeMap::new();
    if topics.by_name.values().all(|topic| topic.mirrors().is_none()) {
        return Ok((rows, Commits::new()));
    }

    let own = groups::own_commits(copy).await?;
    for (name, topic) in &topics.by_name {
        let Some(source) = topic.mirrors() else { continue };
        let note = Note::of_topic(&own, name);
        let age_ms = note.map(|note| copy.wall_ms().saturating_sub(note.time_ms()).max(0));
        let is_late = age_ms.is_none_or(|age_ms| age_ms > ROUND_AGE_MAX_MS);

        let has_round = matches!(note, Some(Note::Round { .. }));
        let problem = (is_late || !has_round).then(|| {
            let when = if has_round { "within a minute" } else { "yet" };
            format!(
                "{name}: no round has ended {when}, so the copy and the offsets of groups are not \
                 current. `ottla mirror run` does not run, or waits for a partition"
            )
        });
        let row = TopicStatus {
            topic: name.clone(),
            source: source.to_owned(),
            partitions: topic.places.len(),
            lag: None,
            round_age_ms: age_ms.filter(|_| has_round),
            problems: problem.into_iter().collect(),
            is_late,
        };
        rows.insert(name.clone(), row);
    }
    Ok((rows, own))
}

/// Also returns whether a problem may pass in a moment.
async fn inspect(clusters: &Clusters, names: &Patterns) -> Result<(Status, bool), Failed> {
    let Clusters { source, copy, .. } = clusters;
    let layout = retry(copy, || Layout::read(clusters, names)).await?;
    let (mut rows, own) = rows_of(copy, &layout.copy).await?;

    let at_source = rows.keys().filter(|name| layout.source.by_name.contains_key(*name));
    let options =
        following::read_options(source, &Vec::from_iter(at_source.map(String::as_str))).await?;
    let mut warnings = following::differences(copy, &layout, &options).await?;
    let Unmirrored { namesakes, absent } = Unmirrored::of(&layout, &own);
    warnings.extend(namesakes.into_iter().chain(absent));
    match omissions::early_deletions(clusters, &layout, &options).await {
        Ok(found) => warnings.extend(found.into_values()),
        Err(failed) => warnings.push(format!("the starts of the logs are not compared: {failed}")),
    }

    let links = Vec::from_iter(&layout.links);
    let mut all = position::locate(source, copy, &links).await;
    let deadlines = TombstoneDeadlines::new(&layout, &own, &options);
    check_next_batches(source, &links, &deadlines, &mut all).await;

    let committed = Isolation::ReadCommitted;
    let stable =
        requests::offsets(copy, Step::ReadCopy, &layout.copy_places(), LATEST, committed).await;

    let mut may_pass = false;
    for ((link, located), stable) in links.iter().zip(all).zip(stable) {
        let row = rows.get_mut(&*link.copy.topic).expect("a link leads to a mirror");
        let sum = if link.copy.index == 0 { Some(0) } else { row.lag };
        row.lag = sum.zip(located.bounds).map(|(sum, bounds)| sum.saturating_add(bounds.lag()));

        match (located.position, stable) {
            (Err(trouble), _) => {
                row.problems.push(format!("{}: {trouble}", link.copy));
                let failed = trouble.into_failed();
                may_pass |= failed.is_transient() || failed.has_moved();
            }
            (Ok(position), Ok(stable)) if row.is_late && stable < position.end => {
                let place = &link.copy;
                row.problems.push(format!("{place}: a transaction is open from offset {stable}"));
            }
            (Ok(_), _) => {}
        }
    }

    for (name, row) in &mut rows {
        if layout.stopped.get(name) == Some(&Stop::Deleted) {
            row.problems.clear();
            warnings.push(format!("{name}: {}", Stop::Deleted));
        } else if let Some(stop) = layout.stopped.get(name) {
            row.problems.push(format!("{name}: {stop}"));
        } else if layout.incomplete.contains(name) {
            row.lag = None;
            warnings.push(format!("{name} has more partitions at the source"));
        } else if !layout.source.by_name.contains_key(name) {
            warnings.push(format!("{name} mirrors another cluster than that of --from"));
        }
    }
    Ok((Status { topics: rows.into_values().collect(), warnings }, may_pass))
}

/// Stops each position at which a mirror could not append the next batches of the source.
async fn check_next_batches(
    source: &Admin,
    links: &[&Link],
    deadlines: &TombstoneDeadlines,
    all: &mut [Located],
) {
    let check = |located: &mut Located, link: &Link, records: &Bytes| {
        let (Some(bounds), Ok(position)) = (located.bounds, &located.position) else { return };
        let may_lack_tombstones = deadlines.has_passed(&link.copy.topic, source.wall_ms());

        let response = Response { records, high_watermark: bounds.source_end, may_lack_tombstones };
        match batches::next_chunk(*position, &response) {
            Err(Stop::RecordsDeleted { .. }) if link.source.is_purged_by_streams() => {}
            Err(stop) => located.position = Err(Trouble::from(stop)),
            Ok(_) => {}
        }
    };

    let mut reader = BatchReader::new(Step::ReadSource);
    for (at, located) in all.iter_mut().enumerate() {
        let (Some(bounds), Ok(position)) = (located.bounds, &located.position) else { continue };
        let offset = position.fetch_offset;
        if offset < bounds.source_end {
            let place = &links[at].source;
            reader.waiting.insert(at, Wanted { place, offset, bytes_max: NEXT_BYTES_MAX });
        } else {
            check(located, links[at], &Bytes::new());
        }
    }

    while let Some(read) = reader.next(source).await {
        for ReadBatch { at, batch } in read {
            match batch {
                Ok(batch) => check(&mut all[at], links[at], &batch.to_bytes()),
                Err(trouble) => all[at].position = Err(trouble),
            }
        }
    }
}
