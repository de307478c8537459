//! A round copies the offsets of groups (MI6). It has four steps, and their order is its proof:
//!
//! 1. It reads the offsets of the groups at the source.
//! 2. It then reads the source's ends of all mirrored partitions. They lie behind all that was
//!    written before those offsets were committed.
//! 3. Its caller waits until the last stable offsets of the copy have reached these ends.
//! 4. It commits the offsets, and a note with its own time.
//!
//! So a program that reads one topic and writes another may repeat work after a failover, but it
//! skips none. That does not hold for a topic which the round leaves out, because it was deleted or
//! is in lasting trouble. Such a topic keeps its older note, by which the commands name it.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_client::fetch::LATEST;
use ottla_client::offsets::Isolation;
use ottla_protocol::error::ErrorCode;

use super::following::SourceOptions;
use super::groups::{self, Commits, Group, GroupReader, Note, OWN_GROUP};
use super::layout::{Layout, Options, Place};
use super::requests::{self, Results};
use super::translation::TOMBSTONE_TIME;
use super::trouble::{Failed, Step, Stop, Trouble};
use super::{Clusters, Settings};
use crate::groups::Kind;
use crate::offsets::Offsets;
use crate::{Admin, Error};

/// Rounds leave a topic out when it has been in trouble for so long. An election takes less.
pub(super) const TROUBLE_PATIENCE: Duration = Duration::from_secs(20);

/// A coordinator answers so if the group has members, or is of a type without such offsets.
const GROUP_IN_USE: [ErrorCode; 6] = [
    ErrorCode::NonEmptyGroup,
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
    /// Sentences on the groups that were selected in vain.
    pub omissions: Vec<String>,
    pub may_lack_groups: bool,
    pub layout: Layout,
    pub ends: Offsets,
    /// The topics whose ends are unknown. The round must not be committed with any of them.
    pub unread: BTreeMap<String, Failed>,
}

/// The source's ends of the mirrored partitions.
pub(super) struct Ends {
    pub offsets: Offsets,
    /// The selected topics that are not being copied, or that have a partition without a known end.
    unread: BTreeMap<String, Failed>,
}

/// Whether a partition of the copy has all that a round waits for.
pub(super) enum Stability {
    Stable,
    /// Its last stable offset is before the round's end.
    Until(i64),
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

        let listed = reader.read(&settings.groups).await?;
        let layout = Layout::read(clusters, &settings.topics).await?;
        let Ends { offsets: ends, unread } = Ends::read(&clusters.source, &layout).await;

        let omissions = listed.omissions(&settings.groups);
        let may_lack_groups = listed.may_lack_some;
        let mut groups = listed.by_name;

        // With an offset behind the end, consumers would begin again at the start of the copy.
        for group in groups.values_mut() {
            group
                .commits
                .retain(|id, commit| ends.get(id).is_some_and(|end| commit.offset <= *end));
        }
        groups.retain(|_, group| !group.commits.is_empty());
        Ok(Round { began_ms, groups, omissions, may_lack_groups, layout, ends, unread })
    }

    /// The round then neither waits for the topic, nor copies offsets in it.
    pub(super) fn leave_out(&mut self, name: &str) {
        self.unread.remove(name);
        self.layout.links.retain(|link| link.copy.topic != name);
        self.ends.retain(|(topic, _), _| topic != name);

        for group in self.groups.values_mut() {
            group.commits.retain(|(topic, _), _| topic != name);
        }
        self.groups.retain(|_, group| !group.commits.is_empty());
    }

    /// One result for each of `copies`. The round may be committed only if all are stable.
    pub(super) async fn stability(&self, copy: &Admin, copies: &[&Place]) -> Results<Stability> {
        let committed = Isolation::ReadCommitted;
        let offsets = requests::offsets(copy, Step::ReadCopy, copies, LATEST, committed).await;
        let compare = |(place, offset): (&&Place, Result<i64, Failed>)| match offset? {
            offset if offset < self.ends[&place.id()] => Ok(Stability::Until(offset)),
            _ => Ok(Stability::Stable),
        };
        let all = Vec::from_iter(copies.iter().zip(offsets).map(compare));
        if !all.iter().all(|stability| matches!(stability, Ok(Stability::Stable))) {
            return all;
        }

        // After a failover the copy's own records reach the end, and they are other ones.
        let check = |is_mirror: Result<bool, Failed>| match is_mirror? {
            true => Ok(Stability::Stable),
            false => Err(not_yet("it has just been promoted".to_owned())),
        };
        requests::are_mirrors(copy, copies).await.into_iter().map(check).collect()
    }

    /// Puts each queue at the beginning of the partitions in which the copy has no start for it yet.
    /// Without a start it would begin at the end, and step 3 can take long.
    pub(super) async fn begin_queues(&self, copy: &Admin, settings: &Settings) {
        let reader = GroupReader::of_copy(copy, &settings.topics);
        for (name, queue) in self.groups.iter().filter(|(_, group)| group.kind == Kind::Share) {
            // `commit` meets the same failures, and reports them.
            let Ok(current) = reader.read_one(name, Kind::Share).await else { continue };
            let mut starts = queue.commits.clone();
            starts.retain(|id, _| !current.contains_key(id));
            starts.values_mut().for_each(|start| start.offset = 0);
            let _ = groups::set_starts(copy, name, &starts).await;
        }
    }

    /// The offsets of groups only move forward. A queue also follows a reset at the source, because it
    /// would otherwise skip the jobs that wait there again.
    ///
    /// A group that fails does not keep the others back.
    pub(super) async fn commit(
        &self,
        copy: &Admin,
        settings: &Settings,
        purpose: Purpose,
    ) -> Result<GroupOutcomes, Failed> {
        assert!(self.unread.is_empty(), "a round has the ends of all its topics");

        let reader = GroupReader::of_copy(copy, &settings.topics);
        let mut at_copy = reader.read(&settings.groups).await?.by_name;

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
                    None => reader.read_one(name, original.kind).await?,
                };
                if original.kind == Kind::Share {
                    // The starts do not expire, and setting one again would forget the jobs done here.
                    let mut starts = original.commits.clone();
                    starts.retain(|id, start| current.get(id) != Some(start));
                    groups::set_starts(copy, name, &starts).await?;
                } else {
                    groups::commit(copy, name, &forward(&original.commits, &current, purpose))
                        .await?;
                }
                Ok::<Commits, Failed>(current)
            };
            let list = match committed.await {
                Ok(_) if original.kind == Kind::Share => &mut outcomes.copied,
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

impl Ends {
    pub(super) async fn read(source: &Admin, layout: &Layout) -> Ends {
        let mut unread = BTreeMap::new();
        for (name, stop) in layout.stopped.iter().filter(|(_, stop)| **stop != Stop::Deleted) {
            unread.insert(name.clone(), Trouble::from(stop.clone()).into_failed().of(name));
        }
        for name in &layout.incomplete {
            let why = format!("the copy of {name} lacks partitions of the source");
            unread.insert(name.clone(), not_yet(why));
        }

        let places = layout.source_places();
        let all = Isolation::ReadUncommitted;
        let ends = requests::offsets(source, Step::ReadSource, &places, LATEST, all).await;

        let mut offsets = Offsets::new();
        for (place, end) in places.iter().zip(ends) {
            match end {
                Ok(end) => _ = offsets.insert(place.id(), end),
                Err(failed) => {
                    _ = unread.entry(place.topic.to_string()).or_insert(failed.of(place))
                }
            }
        }
        Ends { offsets, unread }
    }

    /// Fails while a selected topic is not being copied.
    pub(super) fn of_all(mut self) -> Result<Offsets, Failed> {
        self.unread.pop_first().map_or(Ok(self.offsets), |(_, failed)| Err(failed))
    }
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
