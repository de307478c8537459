//! What the source has, and a mirror that has caught up still lacks. An operator may want that, so
//! it stops nothing. But no check passes it in silence.

use std::collections::BTreeMap;

use super::Clusters;
use super::following::SourceOptions;
use super::groups::{Commits, Note};
use super::layout::{Layout, Link, Options};
use super::requests::{self, all_of};
use super::trouble::{Failed, Step};
use crate::client::fetch::EARLIEST;
use crate::client::offsets::Isolation;
use crate::cluster::PartitionId;
use crate::words::examples;

/// The selected topics of the source that have never had a mirror, as sentences.
pub(super) struct Unmirrored {
    /// A topic of the same name exists here. A client that came too early may have created it.
    pub namesakes: Option<String>,
    pub absent: Option<String>,
}

impl Unmirrored {
    /// `own` are the offsets of the mirror's own group.
    pub(super) fn of(layout: &Layout, own: &Commits) -> Unmirrored {
        let sentence =
            |names: String, what: &str| (!names.is_empty()).then(|| format!("{what}: {names}"));

        let namesakes = layout.skipped.iter().filter(|name| Note::of_topic(own, name).is_none());
        let absent =
            layout.incomplete.iter().filter(|name| !layout.copy.by_name.contains_key(*name));
        Unmirrored {
            namesakes: sentence(
                examples(namesakes.cloned()),
                "these topics exist in both clusters, and are no mirrors of the source",
            ),
            absent: sentence(
                examples(absent.cloned()),
                "these topics of the source have no mirror",
            ),
        }
    }
}

/// A sentence for each copy that has deleted records which its source keeps. Two healthy logs delete
/// their segments at different times, so records that the source is about to delete do not count.
pub(super) async fn early_deletions(
    clusters: &Clusters,
    layout: &Layout,
    at_source: &SourceOptions,
) -> Result<BTreeMap<PartitionId, String>, Failed> {
    let Clusters { source, copy, .. } = clusters;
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
