//! Finds the topics and records that only one of the clusters has, although the mirror has caught up.

use std::collections::BTreeMap;

use ottla_client::fetch::EARLIEST;
use ottla_client::offsets::Isolation;

use super::{Finding, Moment, Survey};
use crate::cluster::PartitionId;
use crate::mirror::Clusters;
use crate::mirror::groups::Note;
use crate::mirror::layout::{Link, Options};
use crate::mirror::requests::{self, all_of};
use crate::mirror::trouble::{Failed, Step, Stop};
use crate::words::examples;

pub(super) fn of_topics(Survey { layout, own, .. }: &Survey<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();

    // A client that came too early may have created such a topic.
    let namesakes = layout.skipped.iter().filter(|name| Note::of_topic(own, name).is_none());
    let namesakes = examples(namesakes.cloned());
    if !namesakes.is_empty() {
        findings.push(Finding::loses(format!(
            "these topics exist in both clusters, and are no mirrors of the source: {namesakes}. \
             If you have promoted them earlier, name only the other topics. Delete one here only if \
             you need none of its records, and the mirror copies it"
        )));
    }

    let absent = examples(layout.absent().cloned());
    if !absent.is_empty() {
        findings.push(Finding::differs(format!(
            "these topics of the source have no mirror: {absent}. Add them to --topics of `ottla \
             mirror run` if you need them"
        )));
    }

    let deleted = examples(layout.deleted().cloned());
    if !deleted.is_empty() {
        findings.push(Finding::differs(format!("{deleted}: {}", Stop::Deleted)));
    }
    findings
}

pub(super) async fn of_starts(survey: &Survey<'_>, moment: Moment) -> Result<Vec<Finding>, Failed> {
    let mut findings = Vec::new();
    for sentence in early_deletions(survey).await?.into_values() {
        findings.push(Finding::loses(format!(
            "{sentence}. Delete the copy, and the mirror copies it again"
        )));
    }

    let late = examples(late_deletions(survey, moment).await?);
    if !late.is_empty() {
        findings.push(Finding::differs(format!(
            "the copies of {late} have records that the source has deleted. `ottla mirror run` \
             deletes them, if its user has Delete on the topic"
        )));
    }
    Ok(findings)
}

/// The copies that start before their source. While the mirror runs, the source's retention always
/// leaves some, so only topics without retention count then.
async fn late_deletions(survey: &Survey<'_>, moment: Moment) -> Result<Vec<String>, Failed> {
    let Survey { clusters: Clusters { source, copy, .. }, layout, .. } = survey;
    let counts = |link: &&Link| {
        let policy = layout.copy.by_name[&*link.copy.topic].options.get("cleanup.policy");
        moment == Moment::AfterLastRound || policy.is_some_and(|policy| !policy.contains("delete"))
    };
    let (originals, copies): (Vec<_>, Vec<_>) =
        layout.links.iter().filter(counts).map(|link| (&link.source, &link.copy)).unzip();

    let all = Isolation::ReadUncommitted;
    let starts = requests::offsets(source, Step::ReadSource, &originals, EARLIEST, all).await;
    let copy_starts = requests::offsets(copy, Step::ReadCopy, &copies, EARLIEST, all).await;
    let starts = all_of(&originals, starts)?.into_iter().zip(all_of(&copies, copy_starts)?);

    let late = copies.iter().zip(starts).filter(|(_, (start, copy_start))| copy_start < start);
    Ok(late.map(|(place, _)| place.to_string()).collect())
}

/// A sentence for each copy that has deleted records which its source keeps. An operator may have
/// trimmed it, and earlier releases applied its retention. Records that the source is about to delete
/// do not count.
pub(in crate::mirror) async fn early_deletions(
    survey: &Survey<'_>,
) -> Result<BTreeMap<PartitionId, String>, Failed> {
    let Survey { clusters: Clusters { source, copy, .. }, layout, options: at_source, .. } = survey;
    let all = Isolation::ReadUncommitted;

    // In this order a copy that follows its source never seems to be ahead.
    let copies = layout.copy_places();
    let copy_starts = requests::offsets(copy, Step::ReadCopy, &copies, EARLIEST, all).await;
    let copy_starts = all_of(&copies, copy_starts)?;

    // By the time before which the source deletes records.
    let mut suspects = BTreeMap::<i64, Vec<(&Link, i64)>>::new();
    let now_ms = copy.wall_ms();
    for (link, copy_start) in layout.links.iter().zip(copy_starts).filter(|(_, start)| *start > 0) {
        let original =
            at_source.get(&*link.source.topic).and_then(|known| Some(&known.as_ref()?.values));
        let own = &layout.copy.by_name[&*link.copy.topic].options;
        let bytes = original.and_then(|options| limit(options, "retention.bytes"));
        if bytes.is_some() && bytes == limit(own, "retention.bytes") {
            continue;
        }

        let time_ms = original.and_then(|options| limit(options, "retention.ms"));
        let oldest = time_ms.map(|time_ms| now_ms - time_ms).filter(|oldest_ms| *oldest_ms > 0);
        suspects.entry(oldest.unwrap_or(EARLIEST)).or_default().push((link, copy_start));
    }

    let mut found = BTreeMap::new();
    for (timestamp, suspects) in suspects {
        let places = Vec::from_iter(suspects.iter().map(|(link, _)| &link.source));
        let kept = requests::offsets(source, Step::ReadSource, &places, timestamp, all).await;

        // The offset is -1 if all records are older.
        for ((link, copy_start), kept) in suspects.iter().zip(all_of(&places, kept)?) {
            if (0..*copy_start).contains(&kept) {
                let sentence = format!(
                    "the copy of {} has deleted the offsets from {kept} to {copy_start}, which the source keeps",
                    link.copy
                );
                found.insert(link.copy.id(), sentence);
            }
        }
    }
    Ok(found)
}

/// The value of a limit of retention, if it deletes records.
fn limit(options: &Options, name: &str) -> Option<i64> {
    let deletes = options.get("cleanup.policy")?.contains("delete");
    options.get(name)?.parse().ok().filter(|limit| deletes && *limit >= 0)
}
