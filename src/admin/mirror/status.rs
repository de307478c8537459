//! `ottla mirror status`: finds out by itself what a running mirror would do next, and changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use ottla_client::fetch::LATEST;
use ottla_client::offsets::Isolation;
use ottla_protocol::error::ErrorCode;
use serde::Serialize;

use super::batches::{self, Response};
use super::findings::{self, Finding, Moment, Survey};
use super::groups::{self, Commits, GroupReader, Note};
use super::layout::{Layout, Link, Topics};
use super::position::{self, BatchReader, Located, ReadBatch};
use super::requests::{self, Wanted};
use super::rounds::TombstoneDeadlines;
use super::trouble::{Failed, SLOWED_BY_QUOTA, Step, Stop, Trouble};
use super::{Clusters, Patterns, creation, retry};
use crate::Admin;

/// A mirror without a round for so long is in trouble, or does not run.
const ROUND_AGE_MAX_MS: i64 = 60_000;
/// A partition whose leader is being elected is looked at again for so long.
const PATIENCE: Duration = Duration::from_secs(5);
/// The source sends this much of each partition that is behind.
const NEXT_BYTES_MAX: u32 = 64 << 10;
/// The creation of so many missing copies is tried out. More of them likely have the same cause.
const VALIDATED_TOPICS_MAX: usize = 3;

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
    /// The groups that have offsets in the copy. `None` if they cannot be read.
    pub groups: Option<Vec<String>>,
    #[serde(skip)]
    is_late: bool,
}

pub struct Status {
    pub topics: Vec<TopicStatus>,
    pub findings: Vec<Finding>,
}

/// By the name of the topic.
type Rows = BTreeMap<String, TopicStatus>;

/// One look at how the copying stands.
struct Inspection {
    rows: Rows,
    findings: Vec<Finding>,
    /// Whether a problem may pass in a moment.
    may_pass: bool,
}

/// What the copy's cluster knows by itself.
pub async fn of_copy(copy: &Admin, names: &Patterns) -> Result<Status, Failed> {
    let topics = retry(copy, || Topics::of_copy(copy, names)).await?;
    if topics.mirror_names().next().is_none() {
        return Ok(Status { topics: Vec::new(), findings: Vec::new() });
    }

    let own = groups::own_commits(copy).await?;
    let findings = findings::of_copy(copy, &topics, &own).await;
    Ok(Status::with_groups(copy, names, rows_of(copy, &topics, &own), findings).await)
}

pub async fn of_both(clusters: &Clusters, names: &Patterns) -> Result<Status, Failed> {
    let copy = &clusters.copy;
    let patient = copy.within(PATIENCE);
    let mut retries = patient.retries();
    loop {
        let survey = Survey::read(clusters, names).await?;
        let Inspection { rows, findings: own_findings, may_pass } =
            inspect(clusters, &survey).await;
        if may_pass && retries.pause().await {
            continue;
        }

        let mut findings = survey.findings(&Patterns::all(), Moment::Running, None).await;
        findings.extend(own_findings);
        return Ok(Status::with_groups(copy, names, rows, findings).await);
    }
}

impl Status {
    async fn with_groups(
        copy: &Admin,
        names: &Patterns,
        mut rows: Rows,
        mut findings: Vec<Finding>,
    ) -> Status {
        match GroupReader::of_copy(copy, names).read(&Patterns::all()).await {
            Ok(groups) => {
                rows.values_mut().for_each(|row| row.groups = Some(Vec::new()));
                for (name, group) in &groups.by_name {
                    for topic in BTreeSet::from_iter(group.commits.keys().map(|(topic, _)| topic)) {
                        let listed = rows.get_mut(topic).and_then(|row| row.groups.as_mut());
                        listed.into_iter().for_each(|listed| listed.push(name.clone()));
                    }
                }
            }
            Err(failed) => findings.push(Finding::unchecked(format!("the groups here: {failed}"))),
        }

        findings.sort_unstable();
        Status { topics: rows.into_values().collect(), findings }
    }
}

/// A row for each mirror. `own` are the offsets of the mirror's own group.
fn rows_of(copy: &Admin, topics: &Topics, own: &Commits) -> Rows {
    let mut rows = Rows::new();
    for (name, topic) in &topics.by_name {
        let Some(source) = topic.mirrors() else { continue };
        let note = Note::of_topic(own, name);
        let age_ms = note.map(|note| copy.wall_ms().saturating_sub(note.time_ms()).max(0));
        let is_late = age_ms.is_none_or(|age_ms| age_ms > ROUND_AGE_MAX_MS);

        let has_round = matches!(note, Some(Note::Round { .. }));
        let problem = (is_late || !has_round).then(|| {
            let when = if has_round { "within a minute" } else { "yet" };
            format!(
                "{name}: no round has ended {when}, so the copy and the offsets of groups are not \
                 current. `ottla mirror run` does not run, waits for a partition, or has left \
                 the topic out"
            )
        });
        let row = TopicStatus {
            topic: name.clone(),
            source: source.to_owned(),
            partitions: topic.places.len(),
            lag: None,
            round_age_ms: age_ms.filter(|_| has_round),
            problems: problem.into_iter().collect(),
            groups: None,
            is_late,
        };
        rows.insert(name.clone(), row);
    }
    rows
}

async fn inspect(clusters: &Clusters, survey: &Survey<'_>) -> Inspection {
    let Clusters { source, copy, .. } = clusters;
    let Survey { layout, own, options, .. } = survey;
    let mut rows = rows_of(copy, &layout.copy, own);
    let mut findings = Vec::new();

    let links = Vec::from_iter(&layout.links);
    let mut all = position::locate(source, copy, &links).await;
    let deadlines = TombstoneDeadlines::new(layout, own, options);
    if check_next_batches(source, &links, &deadlines, &mut all).await.is_throttled {
        findings.push(Finding::differs(SLOWED_BY_QUOTA.to_owned()));
    }
    check_appends(copy, &links, &rows, &mut all).await;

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

    findings.extend(check_topics(copy, layout, &mut rows).await);
    Inspection { rows, findings, may_pass }
}

/// Adds to `rows` what stops a whole topic.
async fn check_topics(copy: &Admin, layout: &Layout, rows: &mut Rows) -> Vec<Finding> {
    let mut warnings = Vec::new();
    for (name, row) in rows {
        if layout.stopped.get(name) == Some(&Stop::Deleted) {
            // No round waits for such a topic, and none notes it.
            row.problems.clear();
        } else if let Some(stop) = layout.stopped.get(name) {
            row.problems.push(format!("{name}: {stop}"));
        } else if layout.incomplete.contains(name) {
            row.lag = None;
            warnings.push(format!("{name} has more partitions at the source"));
        } else if !layout.source.by_name.contains_key(name) {
            warnings.push(format!("{name} mirrors another cluster than that of --from"));
        }
    }

    for name in layout.absent().take(VALIDATED_TOPICS_MAX) {
        let refusal = creation::validate(copy, layout, name).await.err();
        warnings.extend(
            refusal
                .filter(|failed| !failed.error.is(ErrorCode::TopicAlreadyExists))
                .map(|failed| failed.to_string()),
        );
    }
    warnings.into_iter().map(Finding::differs).collect()
}

/// Stops the position of each copy that is behind, has had no round for long, and takes no append.
async fn check_appends(copy: &Admin, links: &[&Link], rows: &Rows, all: &mut [Located]) {
    let mut stalled = Vec::from_iter(links.iter().zip(all));
    stalled.retain(|(link, located)| {
        let is_behind = located.bounds.is_some_and(|bounds| bounds.lag() > 0);
        is_behind && located.position.is_ok() && rows[&*link.copy.topic].is_late
    });

    let places = Vec::from_iter(stalled.iter().map(|(link, _)| &link.copy));
    for ((_, located), result) in
        stalled.into_iter().zip(requests::are_mirrors(copy, &places).await)
    {
        if let Err(failed) = result {
            located.position = Err(failed.into());
        }
    }
}

/// Stops each position at which a mirror could not append the next batches of the source. Returns
/// the reader, which has finished.
async fn check_next_batches<'a>(
    source: &Admin,
    links: &[&'a Link],
    deadlines: &TombstoneDeadlines,
    all: &mut [Located],
) -> BatchReader<'a> {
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
    reader
}
