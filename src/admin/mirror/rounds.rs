//! A round copies the offsets of groups (MI6). It has four steps, and their order is its proof:
//!
//! 1. It reads the offsets of the groups at the source.
//! 2. It then reads the source's ends of all mirrored partitions. They lie behind all that was
//!    written before those offsets were committed.
//! 3. Its caller waits until the last stable offsets of the copy have reached these ends.
//! 4. It commits the offsets, and a note with its own time.
//!
//! So a program that reads one topic and writes another may repeat work after a failover, but it
//! skips none.

use std::collections::BTreeMap;

use super::following::SourceOptions;
use super::groups::{self, Commits, Group, GroupReader, Note, OWN_GROUP};
use super::layout::{Layout, Options, Place};
use super::requests::{self, all_of};
use super::translation::TOMBSTONE_TIME;
use super::trouble::{Failed, Step, Trouble};
use super::{Clusters, Settings};
use crate::client::fetch::LATEST;
use crate::client::offsets::Isolation;
use crate::offsets::Offsets;
use crate::protocol::error::ErrorCode;
use crate::{Admin, Error};

/// A coordinator answers so if the group has members, or is of a type without such offsets.
const GROUP_IN_USE: [ErrorCode; 5] = [
    ErrorCode::UnknownMemberId,
    ErrorCode::IllegalGeneration,
    ErrorCode::RebalanceInProgress,
    ErrorCode::StaleMemberEpoch,
    ErrorCode::GroupIdNotFound,
];

pub(super) struct Round {
    pub began_ms: i64,
    /// With their offsets in the mirrored partitions alone.
    pub groups: BTreeMap<String, Group>,
    pub layout: Layout,
    pub ends: Offsets,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Ordinary,
    /// Unchanged offsets are committed, too. Otherwise they would expire in the copy's empty groups.
    Renewal,
    /// The round before a promotion. It notes the end of each partition.
    Last,
}

/// What a round has done with the groups, by their names.
#[derive(Clone, Debug, Default)]
pub struct GroupOutcomes {
    /// These groups have the offsets of the source.
    pub copied: Vec<String>,
    /// These groups have members in the copy's cluster, and commit there by themselves.
    pub in_use: Vec<String>,
    /// These groups have no members, and a later offset than at the source. They keep it.
    pub ahead: Vec<String>,
}

impl Round {
    pub(super) async fn begin(
        clusters: &Clusters,
        settings: &Settings,
        purpose: Purpose,
    ) -> Result<Round, Failed> {
        let began_ms = clusters.copy.wall_ms();
        let reader = GroupReader {
            admin: &clusters.source,
            step: Step::ReadSourceGroups,
            topics: &settings.topics,
            require_stable: purpose == Purpose::Last,
        };

        let mut groups = reader.read(&settings.groups).await?;
        let layout = Layout::read(clusters, &settings.topics).await?;
        let ends = read_ends(&clusters.source, &layout).await?;

        // With an offset behind the end, consumers would begin again at the start of the copy.
        for group in groups.values_mut() {
            group
                .commits
                .retain(|id, commit| ends.get(id).is_some_and(|end| commit.offset <= *end));
        }
        groups.retain(|_, group| !group.commits.is_empty());
        Ok(Round { began_ms, groups, layout, ends })
    }

    /// The first of `copies` whose last stable offset is before the round's end.
    pub(super) async fn first_unstable<'a>(
        &self,
        copy: &Admin,
        copies: &[&'a Place],
    ) -> Result<Option<&'a Place>, Failed> {
        let committed = Isolation::ReadCommitted;
        let stable = requests::offsets(copy, Step::ReadCopy, copies, LATEST, committed).await;
        let mut stable = copies.iter().copied().zip(all_of(copies, stable)?);
        if let Some((place, _)) = stable.find(|(place, offset)| *offset < self.ends[&place.id()]) {
            return Ok(Some(place));
        }

        // After a failover the copy's own records reach the end, and they are other ones.
        let are_mirrors = all_of(copies, requests::are_mirrors(copy, copies).await)?;
        match copies.iter().zip(are_mirrors).find(|(_, is_mirror)| !is_mirror) {
            Some((place, _)) => Err(not_yet(format!("{place} has just been promoted"))),
            None => Ok(None),
        }
    }

    /// Offsets only move forward. A group that fails does not keep the others back.
    pub(super) async fn commit(
        &self,
        copy: &Admin,
        settings: &Settings,
        purpose: Purpose,
    ) -> Result<GroupOutcomes, Failed> {
        let reader = GroupReader::of_copy(copy, &settings.topics);
        let mut at_copy = reader.read(&settings.groups).await?;

        let mut outcomes = GroupOutcomes::default();
        let mut failure = None;
        for (name, original) in &self.groups {
            let listed = at_copy.remove(name);
            if listed.as_ref().is_some_and(|group| group.has_members) {
                outcomes.in_use.push(name.clone());
                continue;
            }

            let committed = async {
                // A list lacks the groups whose coordinator moves.
                let current = match listed {
                    Some(group) => group.commits,
                    None => reader.read_one(name).await?,
                };
                groups::commit(copy, name, &forward(&original.commits, &current, purpose)).await?;
                Ok::<Commits, Failed>(current)
            };
            let list = match committed.await {
                Ok(before) if is_ahead(&before, &original.commits) => &mut outcomes.ahead,
                Ok(_) => &mut outcomes.copied,
                Err(failed) if GROUP_IN_USE.iter().any(|code| failed.error.is(*code)) => {
                    &mut outcomes.in_use
                }
                Err(failed) => {
                    failure.get_or_insert(failed);
                    continue;
                }
            };
            list.push(name.clone());
        }
        failure.map_or(Ok(()), Err)?;

        // One note for each topic is enough, and a round comes every few seconds.
        let note = Note::Round { began_ms: self.began_ms };
        let noted =
            self.ends.iter().filter(|((_, index), _)| *index == 0 || purpose == Purpose::Last);
        let notes: Commits = noted.map(|(id, end)| (id.clone(), note.at(*end))).collect();
        groups::commit(copy, OWN_GROUP, &notes).await?;
        Ok(outcomes)
    }
}

/// The source's ends of all mirrored partitions. It fails while a selected one is not being copied.
pub(super) async fn read_ends(source: &Admin, layout: &Layout) -> Result<Offsets, Failed> {
    if let Some((name, stop)) = layout.stopped.first_key_value() {
        return Err(Trouble::from(stop.clone()).into_failed().of(name));
    }
    if let Some(name) = layout.incomplete.first() {
        return Err(not_yet(format!("the copy of {name} lacks partitions of the source")));
    }

    let places = layout.source_places();
    let all = Isolation::ReadUncommitted;
    let ends = requests::offsets(source, Step::ReadSource, &places, LATEST, all).await;
    Ok(places.iter().map(|place| place.id()).zip(all_of(&places, ends)?).collect())
}

/// A state that may pass by itself.
pub(super) fn not_yet(why: String) -> Failed {
    Step::ReadCopy.failed(Error::Unavailable(why))
}

fn forward(at_source: &Commits, at_copy: &Commits, purpose: Purpose) -> Commits {
    let mut commits = at_source.clone();
    commits.retain(|id, commit| match at_copy.get(id) {
        Some(current) if current == commit => purpose == Purpose::Renewal,
        Some(current) => commit.offset >= current.offset,
        None => true,
    });
    commits
}

fn is_ahead(at_copy: &Commits, at_source: &Commits) -> bool {
    at_source
        .iter()
        .any(|(id, commit)| at_copy.get(id).is_some_and(|own| own.offset > commit.offset))
}

/// For each topic, the time until which its source keeps all tombstones that the copy lacks.
#[derive(Default)]
pub(super) struct TombstoneDeadlines(BTreeMap<String, i64>);

impl TombstoneDeadlines {
    /// `own` are the offsets of the mirror's own group.
    pub(super) fn new(layout: &Layout, own: &Commits, at_source: &SourceOptions) -> Self {
        let kept_ms = |options: &Options| options.get(TOMBSTONE_TIME)?.parse::<i64>().ok();

        let mut deadlines = BTreeMap::new();
        for (name, copy) in &layout.copy.by_name {
            // A longer time may have come too late, so the copy gets it only after a later round.
            let current = at_source.get(name).and_then(|known| kept_ms(&known.as_ref()?.values));
            let shortest = current.into_iter().chain(kept_ms(&copy.options)).min();
            if let Some((note, kept_ms)) = Note::of_topic(own, name).zip(shortest) {
                deadlines.insert(name.clone(), note.time_ms().saturating_add(kept_ms));
            }
        }
        TombstoneDeadlines(deadlines)
    }

    /// Nothing is known of a topic without a note, so its deadline counts as passed.
    pub(super) fn has_passed(&self, topic: &str, now_ms: i64) -> bool {
        self.0.get(topic).is_none_or(|deadline_ms| now_ms > *deadline_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::super::groups::Commit;
    use super::*;

    fn commits(offsets: &[i64]) -> Commits {
        let commit = |offset: &i64| Commit { offset: *offset, metadata: "m".into() };
        (0..)
            .zip(offsets)
            .map(|(index, offset)| (("t".to_owned(), index), commit(offset)))
            .collect()
    }

    #[test]
    fn offsets_only_move_forward_and_a_renewal_repeats_the_unchanged_ones() {
        let at_source = commits(&[5, 5, 5, 5]);
        let at_copy = commits(&[4, 5, 6]);
        let partitions = |purpose| {
            Vec::from_iter(
                forward(&at_source, &at_copy, purpose).into_keys().map(|(_, index)| index),
            )
        };

        assert_eq!(partitions(Purpose::Ordinary), [0, 3]);
        assert_eq!(partitions(Purpose::Renewal), [0, 1, 3]);
        assert!(is_ahead(&at_copy, &at_source));
        assert!(!is_ahead(&commits(&[4, 5]), &at_source));
    }
}
