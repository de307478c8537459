//! Ends the mirroring of topics (MI7): `promote` with a source that has stopped, and `fail_over`
//! without one. Both can be repeated after an interruption.
//!
//! Unsetting `mirror.source` is the step that cannot be undone. A topic without the option that has
//! a note in the mirror's own group is a former mirror, whose later steps may still be missing.

use std::collections::BTreeSet;

use ottla_base::types::ProducerId;
use ottla_client::fetch::LATEST;
use ottla_client::offsets::Isolation;
use ottla_config::values::mirror::SOURCE;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_producers_response::ProducerState;
use ottla_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use ottla_protocol::mirror::is_mirrored_id;
use serde::Serialize;

use super::commit_notes::{Fence, OnDoubt};
use super::findings::{Finding, Moment, Survey};
use super::following::{self, Differences};
use super::group_options::GroupOptions;
use super::groups::{self, Commits, GroupReader};
use super::layout::{Layout, Place, Topics};
use super::position::{self, Located};
use super::requests::{self, all_of};
use super::rounds::{Ends, GroupOutcomes, Purpose, Round, Stability, not_yet};
use super::trouble::{Failed, Step};
use super::{Clusters, Patterns, Settings, retry};
use crate::offsets::Offsets;
use crate::options::{self, Changes};
use crate::words::examples;
use crate::{Admin, Error, check, only};

/// A promotion looks at the ends of the source so often within `Settings::idle_time`.
const LOOKS: u32 = 20;

/// A mirrored transaction whose marker has not come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct OpenTransaction {
    pub topic: String,
    pub partition: i32,
    /// Its first offset in the partition.
    pub offset: i64,
    /// In the copy.
    pub producer_id: i64,
}

/// Is called before each transaction is aborted, so that an interrupted command has listed it.
pub type OnAbort<'a> = &'a (dyn Fn(&OpenTransaction) + Sync);

/// The topics that a command names.
pub struct Selection {
    pub mirrors: Vec<String>,
    /// These topics have been promoted, perhaps by a command that was interrupted.
    pub former_mirrors: Vec<String>,
    own: Commits,
}

/// A promotion whose checks have passed, and whose groups have their last offsets.
pub struct Promotion {
    pub selection: Selection,
    pub groups: GroupOutcomes,
    /// The source has deleted these topics, so nothing shows whether their copies are whole.
    pub deleted: Vec<String>,
    /// The operator must accept those that lose or double data before the promotion is executed.
    pub findings: Vec<Finding>,
    /// Those of the source, and of the copy, at the last round.
    ends: Offsets,
}

impl OpenTransaction {
    pub(super) fn of(place: &Place, producer: &ProducerState) -> OpenTransaction {
        OpenTransaction {
            topic: place.topic.to_string(),
            partition: place.index,
            offset: producer.current_txn_start_offset,
            producer_id: producer.producer_id,
        }
    }
}

impl Selection {
    /// Each pattern must select a mirror, or a former one.
    pub async fn read(copy: &Admin, names: &Patterns) -> Result<Selection, Failed> {
        let topics = retry(copy, || Topics::of_copy(copy, names)).await?;
        let mut selection =
            Selection { mirrors: Vec::new(), former_mirrors: Vec::new(), own: Commits::new() };
        // A failover must not need more of the cluster than it has to.
        if topics.by_name.values().any(|topic| topic.mirrors().is_none()) {
            selection.own = groups::own_commits(copy).await?;
        }

        for (name, topic) in &topics.by_name {
            if topic.mirrors().is_some() {
                selection.mirrors.push(name.clone());
            } else if selection.own.contains_key(&(name.clone(), 0)) {
                selection.former_mirrors.push(name.clone());
            }
        }

        match names.unused(selection.all().iter()).first() {
            Some(pattern) => {
                let why =
                    format!("no mirror matches '{pattern}'. `ottla mirror status` lists them");
                Err(Step::ReadCopy.failed(Error::NotFound(why)))
            }
            None => Ok(selection),
        }
    }

    pub fn all(&self) -> Vec<String> {
        [&self.mirrors[..], &self.former_mirrors].concat()
    }

    /// Ends the mirroring at a moment at which the copy has only whole transactions (MI9).
    pub async fn fail_over(
        &self,
        copy: &Admin,
        on_abort: OnAbort<'_>,
        on_doubt: OnDoubt<'_>,
    ) -> Result<(), Failed> {
        let fence = Fence::raise(copy, &self.mirrors, on_doubt).await;
        let ended = self.end_mirroring(copy, on_abort).await;
        fence.lower().await;
        ended
    }

    /// Lets producers write to the topics, and aborts the mirrored transactions that are open.
    async fn end_mirroring(&self, copy: &Admin, on_abort: OnAbort<'_>) -> Result<(), Failed> {
        let unset = Changes::from([(SOURCE.to_owned(), None)]);
        let changes = Vec::from_iter(self.mirrors.iter().map(|name| (name.clone(), unset.clone())));
        let unset = || async {
            options::alter_topics(copy, &changes).await.map_err(|error| Step::Promote.failed(error))
        };
        retry(copy, unset).await?;

        let names = Patterns(self.all());
        retry(copy, || abort_mirrored_transactions(copy, &names, on_abort)).await
    }
}

async fn abort_mirrored_transactions(
    copy: &Admin,
    names: &Patterns,
    on_abort: OnAbort<'_>,
) -> Result<(), Failed> {
    let topics = Topics::read(copy, Step::ReadCopy, names).await?;
    if let Some(name) = names.unused(topics.by_name.keys()).first() {
        return Err(not_yet(format!("the broker does not know the topic {name}")));
    }

    let places = topics.places();
    let are_mirrors = all_of(&places, requests::are_mirrors(copy, &places).await)?;
    if let Some((place, _)) = places.iter().zip(are_mirrors).find(|(_, is_mirror)| *is_mirror) {
        return Err(not_yet(format!("the leader of {place} does not know of the promotion yet")));
    }

    // The last stable offset would not show a transaction whose records have been deleted.
    let open = all_of(&places, requests::open_transactions(copy, &places).await)?;
    for (place, producers) in places.iter().zip(open) {
        for producer in producers {
            if is_mirrored_id(ProducerId(producer.producer_id)) {
                on_abort(&OpenTransaction::of(place, &producer));
                let aborted = abort(copy, place, &producer).await;
                aborted.map_err(|error| Step::Abort.failed(error).of(place))?;
            }
        }
    }
    Ok(())
}

/// The marker is safe to repeat, because its producer never writes here again.
async fn abort(copy: &Admin, place: &Place, producer: &ProducerState) -> Result<(), Error> {
    let topic =
        WritableTxnMarkerTopic { name: place.topic.clone(), partition_indexes: vec![place.index] };
    let markers = vec![WritableTxnMarker {
        producer_id: producer.producer_id,
        producer_epoch: producer.producer_epoch as i16,
        transaction_result: false,
        topics: vec![topic],
        coordinator_epoch: producer.coordinator_epoch.max(0),
        ..WritableTxnMarker::default()
    }];

    let request = WriteTxnMarkersRequest { markers };
    let response = copy.change(Some(place.known_leader()?), &request).await?;
    check(only(only(only(response.markers)?.topics)?.partitions)?.error_code, None)
}

impl Promotion {
    /// Checks that the copies of `settings.topics` are whole, and makes the last round. The topics
    /// stay mirrors.
    pub async fn prepare(clusters: &Clusters, settings: &Settings) -> Result<Promotion, Failed> {
        let selection = Selection::read(&clusters.copy, &settings.topics).await?;

        let mut ends = Offsets::new();
        let former = BTreeSet::from_iter(&selection.former_mirrors);
        let noted = selection.own.iter().filter(|((topic, _), _)| former.contains(topic));
        ends.extend(noted.map(|(id, commit)| (id.clone(), commit.offset)));

        let mut promotion = Promotion {
            selection,
            groups: GroupOutcomes::default(),
            deleted: Vec::new(),
            findings: Vec::new(),
            ends,
        };
        if promotion.selection.mirrors.is_empty() {
            return Ok(promotion);
        }

        let topics = Patterns(promotion.selection.mirrors.clone());
        let of_mirrors = Settings { topics, ..settings.clone() };
        let idle_ends = wait_until_idle(clusters, &of_mirrors).await?;
        let last_round = || last_round(clusters, &of_mirrors, &idle_ends);
        let (round, groups) = retry(&clusters.copy, last_round).await.map_err(into_refusal)?;

        let survey = Survey::read(clusters, &settings.topics).await?;
        let of_options =
            retry(&clusters.copy, || follow_options(&clusters.copy, &round, &survey)).await?;
        promotion.findings = survey.findings(&settings.groups, Moment::AfterLastRound, None).await;
        promotion.findings.extend(of_options);

        let follow = || async { GroupOptions::default().follow(clusters, settings, &round).await };
        let uncopied = retry(&clusters.copy, follow).await?;
        promotion.findings.extend(uncopied.into_iter().map(Finding::differs));

        promotion.groups = groups;
        promotion.deleted = round.layout.deleted().cloned().collect();
        promotion.ends.extend(idle_ends);
        Ok(promotion)
    }

    /// Returns the partitions whose ends at the source are not those of the last round. A consumer
    /// cannot fence the producers there.
    pub async fn execute(
        &self,
        clusters: &Clusters,
        on_abort: OnAbort<'_>,
    ) -> Result<Vec<String>, Failed> {
        // The operator may have taken a while to confirm.
        let moved =
            retry(&clusters.source, || self.moved(clusters, &self.selection.mirrors)).await?;
        if !moved.is_empty() {
            return Err(still_written(moved));
        }

        self.selection.end_mirroring(&clusters.copy, on_abort).await?;

        let all = self.selection.all();
        retry(&clusters.source, || self.moved(clusters, &all)).await
    }

    async fn moved(&self, clusters: &Clusters, names: &[String]) -> Result<Vec<String>, Failed> {
        let source = &clusters.source;
        let topics = Topics::read(source, Step::ReadSource, &Patterns(names.to_vec())).await?;
        let is_missing =
            |name: &&String| !topics.by_name.contains_key(*name) && !self.deleted.contains(name);
        if let Some(name) = self.selection.mirrors.iter().find(is_missing) {
            return Err(not_yet(format!("the source no longer shows the topic {name}")));
        }

        let places = topics.places();
        let all = Isolation::ReadUncommitted;
        let ends = requests::offsets(source, Step::ReadSource, &places, LATEST, all).await;

        // A partition without a known end is new at the source.
        let ends = places.iter().zip(all_of(&places, ends)?);
        let moved = ends.filter(|(place, end)| *end != *self.ends.get(&place.id()).unwrap_or(&0));
        Ok(moved.map(|(place, _)| place.to_string()).collect())
    }
}

/// Returns the ends of the source when they have stood still for long enough. The last records of
/// producers that have just been stopped begin that time again.
async fn wait_until_idle(clusters: &Clusters, settings: &Settings) -> Result<Offsets, Failed> {
    let source = &clusters.source;
    let read =
        || async { Ends::read(source, &whole_layout(clusters, settings).await?).await.of_all() };

    let began = source.now();
    let mut ends = retry(source, read).await.map_err(into_refusal)?;
    let mut idle_since = source.now();
    while source.now().since(idle_since) < settings.idle_time {
        source.sleep(settings.idle_time / LOOKS).await;

        let current = retry(source, read).await.map_err(into_refusal)?;
        let moved = differing(&ends, &current);
        if !moved.is_empty() {
            if source.now().since(began) >= settings.idle_time {
                return Err(still_written(moved));
            }
            ends = current;
            idle_since = source.now();
        }
    }
    Ok(ends)
}

/// The layout, if each selected mirror is one of this source.
async fn whole_layout(clusters: &Clusters, settings: &Settings) -> Result<Layout, Failed> {
    let layout = Layout::read(clusters, &settings.topics).await?;
    check_selected(&layout, settings)?;
    Ok(layout)
}

fn check_selected(layout: &Layout, settings: &Settings) -> Result<(), Failed> {
    let linked = layout.linked_topics();
    let is_unknown = |name: &&String| {
        !linked.contains(name.as_str()) && !layout.stopped.contains_key(name.as_str())
    };
    match settings.topics.0.iter().find(is_unknown) {
        Some(name) => Err(refusal(format!("{name} is no mirror of this source. Check --from"))),
        None => Ok(()),
    }
}

async fn last_round(
    clusters: &Clusters,
    settings: &Settings,
    idle_ends: &Offsets,
) -> Result<(Round, GroupOutcomes), Failed> {
    let round = Round::begin(clusters, settings, Purpose::Last).await?;
    check_selected(&round.layout, settings)?;
    if let Some(failed) = round.unread.values().next() {
        return Err(failed.clone());
    }
    let moved = differing(idle_ends, &round.ends);
    if !moved.is_empty() {
        return Err(still_written(moved));
    }

    let active = round.groups.iter().filter(|(_, group)| group.has_members);
    let active = examples(active.map(|(name, _)| name.clone()));
    if !active.is_empty() {
        return Err(not_yet(format!(
            "these groups have members at the source: {active}. Stop them, or leave them out with --groups"
        )));
    }

    if round.may_lack_groups {
        check_unlisted_groups(clusters, settings, &round).await?;
    }

    let links = Vec::from_iter(&round.layout.links);
    let all = position::locate(&clusters.source, &clusters.copy, &links).await;
    for (link, Located { position, .. }) in links.iter().zip(all) {
        let end = position.map_err(|trouble| trouble.into_failed().of(&link.copy))?.end;
        let source_end = round.ends[&link.source.id()];
        if end != source_end {
            return Err(not_yet(format!(
                "{} ends at {end} here, and at {source_end} at the source. See `ottla mirror status`",
                link.copy
            )));
        }
    }

    let copies = round.layout.copy_places();
    let stability = all_of(&copies, round.stability(&clusters.copy, &copies).await)?;
    for (place, stability) in copies.iter().zip(stability) {
        if let Stability::Until(_) = stability {
            return Err(not_yet(format!("{place} has an open transaction. End it at the source")));
        }
    }

    let groups = round.commit(&clusters.copy, settings, Purpose::Last).await?;
    Ok((round, groups))
}

/// The retention of a copy begins with its promotion, so it must be that of the source by then.
/// Returns a finding for each change, and for each that the copy refuses.
async fn follow_options(
    copy: &Admin,
    round: &Round,
    survey: &Survey<'_>,
) -> Result<Vec<Finding>, Failed> {
    let mut findings = Vec::new();
    for (topic, changes) in Differences::read(copy, &round.layout, &survey.options).await?.changes {
        let applied = following::apply(copy, &round.layout, &topic, changes).await;
        if !applied.changes.is_empty() {
            findings.push(Finding::differs(format!(
                "{topic} has got these options of its source: {}. Set your own values after the \
                 promotion",
                following::listed(&applied.changes)
            )));
        }

        for failed in applied.failures {
            if failed.is_transient() {
                return Err(failed);
            }
            findings.push(Finding::differs(failed.to_string()));
        }
    }
    Ok(findings)
}

/// A broker of the source is down or retired. Earlier rounds have copied the groups that it may
/// coordinate, so each of the copy's groups that the list lacks is looked up by its name.
async fn check_unlisted_groups(
    clusters: &Clusters,
    settings: &Settings,
    round: &Round,
) -> Result<(), Failed> {
    let of_copy = GroupReader::of_copy(&clusters.copy, &settings.topics);
    let of_source =
        GroupReader { admin: &clusters.source, step: Step::ReadSourceGroups, ..of_copy };

    for (name, group) in of_copy.read(&settings.groups).await?.by_name {
        if group.commits.is_empty() || round.groups.contains_key(&name) {
            continue;
        }
        match of_source.read_one(&name, group.kind).await {
            Err(failed) if !failed.error.is(ErrorCode::GroupAuthorizationFailed) => {
                return Err(failed);
            }
            Ok(commits) if commits.keys().any(|id| round.ends.contains_key(id)) => {
                return Err(not_yet(format!("the source does not list the group {name}")));
            }
            Ok(_) | Err(_) => {}
        }
    }
    Ok(())
}

fn differing(before: &Offsets, after: &Offsets) -> Vec<String> {
    let moved = after.iter().filter(|(id, end)| before.get(*id) != Some(end));
    moved.map(|((topic, index), _)| format!("{topic}-{index}")).collect()
}

fn still_written(partitions: Vec<String>) -> Failed {
    let partitions = examples(partitions);
    refusal(format!("the source still gets records, in {partitions}. Stop its producers first"))
}

fn refusal(why: String) -> Failed {
    Step::Promote.failed(Error::Conflict(why))
}

/// A state that has not passed in time is a reason to refuse, and no broker's failure.
fn into_refusal(failed: Failed) -> Failed {
    match &*failed.error {
        Error::Unavailable(_) => refusal(failed.to_string()),
        _ => failed,
    }
}
