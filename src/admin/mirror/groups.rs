//! Reads and commits the offsets of groups, and the notes that the mirror keeps in a group of its own.
//!
//! The offset of a share group is its first job that is not done. The jobs behind it that are done
//! already come again after a cut-over.

use std::collections::BTreeMap;

use ottla_client::CallError;
use ottla_client::group::share_offsets::{alter_request, describe_request};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::describe_share_group_offsets_response::DescribeShareGroupOffsetsResponseGroup;
use ottla_protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ottla_protocol::messages::offset_fetch_request::{OffsetFetchRequest, OffsetFetchRequestGroup};
use ottla_protocol::messages::offset_fetch_response::OffsetFetchResponseGroup;
use ottla_protocol::wire::Text;

use super::Patterns;
use super::trouble::{Failed, Step};
use crate::cluster::{self, PartitionId, by_topic};
use crate::coordinators::Coordinators;
use crate::groups::{self, Kind};
use crate::words::examples;
use crate::{Admin, Error, check, only};

/// The group in the copy's cluster whose offsets are the ends of the last round. It has no members.
pub(super) const OWN_GROUP: &str = "ottla.mirror";
/// The group in the copy's cluster whose offsets are the `commit_notes`.
pub(super) const COMMITS_GROUP: &str = "ottla.mirror.commits";

const GROUPS_PER_REQUEST: usize = 100;
/// The offsets of one commit must fit into one batch of the coordinator.
const OFFSETS_PER_COMMIT: usize = 1000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Commit {
    pub offset: i64,
    pub metadata: Text,
}

pub(super) type Commits = BTreeMap<PartitionId, Commit>;

#[derive(Debug)]
pub(super) struct Group {
    pub kind: Kind,
    pub has_members: bool,
    pub commits: Commits,
}

/// The selected groups of one cluster.
#[derive(Debug, Default)]
pub(super) struct Groups {
    pub by_name: BTreeMap<String, Group>,
    /// The cluster lists these groups, and the user may not read their offsets.
    pub forbidden: Vec<String>,
    /// Whether a registered broker is down, and may coordinate other groups.
    pub may_lack_some: bool,
}

/// How to read the groups of one cluster.
#[derive(Clone, Copy)]
pub(super) struct GroupReader<'a> {
    pub admin: &'a Admin,
    pub step: Step,
    /// The offsets in other topics are left out, with their errors.
    pub topics: &'a Patterns,
    /// Whether it is an error if a group may be missing, or a transaction may still change an offset.
    pub require_stable: bool,
}

/// Who is asked for the offsets of some groups, and by which request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Recipient {
    /// The coordinator of the groups.
    node: i32,
    is_share: bool,
}

/// What the metadata of an offset of the mirror's own group says about a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Note {
    /// The copy was still empty at this time.
    Created { at_ms: i64 },
    /// The copy has all that the source had at this time, and so have the groups.
    Round { began_ms: i64 },
}

/// Whether the offsets of this group are notes of a mirror, behind which no consumer lags.
pub fn has_notes(group: &str) -> bool {
    [OWN_GROUP, COMMITS_GROUP].contains(&group)
}

impl Groups {
    /// Sentences on what `patterns` were meant to select at the source, and do not.
    pub(super) fn omissions(&self, patterns: &Patterns) -> Vec<String> {
        let mut omissions = self.unused_patterns(patterns);
        omissions.extend(self.forbidden_groups(patterns));
        omissions
    }

    pub(super) fn unused_patterns(&self, patterns: &Patterns) -> Vec<String> {
        let names = self.by_name.keys().chain(&self.forbidden);

        let mut omissions = Vec::new();
        for pattern in patterns.unused(names).iter().filter(|pattern| *pattern != "*") {
            omissions.push(format!(
                "no group of the source matches '{pattern}', or the user lacks Describe on it \
                 there. Only * stands for other text"
            ));
        }
        omissions
    }

    pub(super) fn forbidden_groups(&self, patterns: &Patterns) -> Option<String> {
        let forbidden =
            examples(self.forbidden.iter().filter(|name| patterns.selects(name)).cloned());
        (!forbidden.is_empty()).then(|| {
            format!(
                "the offsets of these groups are not copied, because the user lacks Describe on \
                 them at the source: {forbidden}. Allow that, or leave them out with --groups"
            )
        })
    }
}

impl<'a> GroupReader<'a> {
    pub(super) fn of_copy(admin: &'a Admin, topics: &'a Patterns) -> GroupReader<'a> {
        GroupReader { admin, step: Step::ReadCopyGroups, topics, require_stable: false }
    }

    /// The cluster may leave out the groups that the user may not describe, without an error.
    pub(super) async fn read(self, names: &Patterns) -> Result<Groups, Failed> {
        let listing = groups::list(self.admin).await.map_err(|error| self.step.failed(error))?;
        let mut found = Groups { may_lack_some: listing.offline.is_some(), ..Groups::default() };
        if let Some(why) = listing.offline.clone().filter(|_| self.require_stable)
            && self.sees_coordinators().await?
        {
            return Err(self.step.failed(Error::Unavailable(why)));
        }

        let mut by_coordinator = BTreeMap::<Recipient, Vec<String>>::new();
        for listed in listing.of_all_brokers().map_err(|error| self.step.failed(error))? {
            if has_notes(&listed.name) || !names.selects(&listed.name) {
                continue;
            }

            let has_members = !matches!(listed.state.as_str(), "" | "Empty" | "Dead");
            let group = Group { kind: listed.kind, has_members, commits: Commits::new() };
            found.by_name.insert(listed.name.clone(), group);

            let recipient =
                Recipient { node: listed.coordinator, is_share: listed.kind == Kind::Share };
            by_coordinator.entry(recipient).or_default().push(listed.name);
        }

        for (recipient, names) in by_coordinator {
            for names in names.chunks(GROUPS_PER_REQUEST) {
                let fetched = self.fetch(recipient, names).await;
                for (name, commits) in fetched.map_err(|error| self.step.failed(error))? {
                    match commits {
                        Ok(commits) => {
                            found.by_name.entry(name).and_modify(|group| group.commits = commits);
                        }
                        // A user with Describe on the cluster gets a list of all groups.
                        Err(error) if error.is(ErrorCode::GroupAuthorizationFailed) => {
                            found.by_name.remove(&name);
                            found.forbidden.push(name);
                        }
                        Err(error) => return Err(self.step.failed(error).of(&name)),
                    }
                }
            }
        }
        Ok(found)
    }

    /// Without this right, a broker that was retired looks like a coordinator that is down.
    async fn sees_coordinators(self) -> Result<bool, Failed> {
        let names = [Coordinators::Groups.topic().to_owned()];
        let metadata = cluster::metadata(self.admin, Some(&names)).await;
        let topics = metadata.map_err(|error| self.step.failed(error))?.topics;
        Ok(topics
            .iter()
            .all(|topic| topic.error_code != ErrorCode::TopicAuthorizationFailed.code()))
    }

    /// The offsets of each group, by its name.
    async fn fetch(
        self,
        Recipient { node, is_share }: Recipient,
        names: &[String],
    ) -> Result<Vec<(String, Result<Commits, Error>)>, Error> {
        if is_share {
            let request = describe_request(names.iter().map(|name| Text::new(name)));
            let groups = self.admin.call(Some(node), &request).await?.groups.into_iter();
            return Ok(groups
                .map(|group| (group.group_id.to_string(), self.starts_of(group)))
                .collect());
        }

        let groups = match self.admin.call(Some(node), &self.request(names)).await {
            // Kafka before 3.0 takes one group in a request.
            Err(Error::Call { source: CallError::Encode(_), .. }) => {
                let mut groups = Vec::new();
                for name in names.chunks(1) {
                    groups.extend(self.admin.call(Some(node), &self.request(name)).await?.groups);
                }
                groups
            }
            response => response?.groups,
        };
        Ok(groups
            .into_iter()
            .map(|group| (group.group_id.to_string(), self.commits_of(group)))
            .collect())
    }

    /// The offsets of one group, from its coordinator.
    pub(super) async fn read_one(self, name: &str, kind: Kind) -> Result<Commits, Failed> {
        let names = [name.to_owned()];
        let read = self.admin.retry(|| async {
            let node = Coordinators::Groups.find(self.admin, name).await?;
            let recipient = Recipient { node, is_share: kind == Kind::Share };
            let (_, commits) = only(self.fetch(recipient, &names).await?)?;
            commits
        });
        read.await.map_err(|error| self.step.failed(error).of(format!("group {name}")))
    }

    fn starts_of(self, group: DescribeShareGroupOffsetsResponseGroup) -> Result<Commits, Error> {
        let mut starts = Commits::new();
        if group.error_code == ErrorCode::GroupIdNotFound.code() {
            return Ok(starts);
        }
        check(group.error_code, group.error_message.as_ref())?;

        for topic in group.topics.into_iter().filter(|topic| self.topics.selects(&topic.topic_name))
        {
            for partition in topic.partitions {
                check(partition.error_code, None)?;
                if partition.start_offset >= 0 {
                    let start =
                        Commit { offset: partition.start_offset, metadata: Text::default() };
                    starts.insert((topic.topic_name.to_string(), partition.partition_index), start);
                }
            }
        }
        Ok(starts)
    }

    fn commits_of(self, group: OffsetFetchResponseGroup) -> Result<Commits, Error> {
        let mut commits = Commits::new();
        if group.error_code == ErrorCode::GroupIdNotFound.code() {
            return Ok(commits);
        }
        check(group.error_code, None)?;

        for topic in group.topics.into_iter().filter(|topic| self.topics.selects(&topic.name)) {
            for partition in topic.partitions {
                check(partition.error_code, None)?;
                if partition.committed_offset >= 0 {
                    let metadata =
                        partition.metadata.as_ref().map(Text::detach).unwrap_or_default();
                    let commit = Commit { offset: partition.committed_offset, metadata };
                    commits.insert((topic.name.to_string(), partition.partition_index), commit);
                }
            }
        }
        Ok(commits)
    }

    fn request(self, names: &[String]) -> OffsetFetchRequest {
        let group = |name: &String| OffsetFetchRequestGroup {
            group_id: Text::new(name),
            topics: None,
            ..Default::default()
        };
        OffsetFetchRequest {
            groups: names.iter().map(group).collect(),
            require_stable: self.require_stable,
            ..Default::default()
        }
    }
}

/// Commits without a leader epoch. With an epoch of the source, a consumer of Java would wait for
/// ever until the copy's leader had reached it.
pub(super) async fn commit(copy: &Admin, group: &str, commits: &Commits) -> Result<(), Failed> {
    for commits in Vec::from_iter(commits).chunks(OFFSETS_PER_COMMIT) {
        let partitions = commits.iter().map(|((topic, index), commit)| {
            let partition = OffsetCommitRequestPartition {
                partition_index: *index,
                committed_offset: commit.offset,
                committed_leader_epoch: -1,
                committed_metadata: Some(commit.metadata.clone()),
            };
            (topic.as_str(), partition)
        });
        let topics = by_topic(partitions).into_iter().map(|(name, partitions)| {
            OffsetCommitRequestTopic { name, partitions, ..Default::default() }
        });
        let request = OffsetCommitRequest {
            group_id: Text::new(group),
            topics: topics.collect(),
            ..Default::default()
        };

        // A retry comes with the next round, which looks again whether the offsets move forward.
        let committed = async {
            let coordinator = Coordinators::Groups.find(copy, group).await?;
            let response = copy.change(Some(coordinator), &request).await?;
            let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            partitions.try_for_each(|partition| check(partition.error_code, None))
        };
        committed.await.map_err(|error| Step::Commit.failed(error).of(format!("group {group}")))?;
    }
    Ok(())
}

/// Sets the start offsets of a share group, which must have no members.
pub(super) async fn set_starts(copy: &Admin, group: &str, starts: &Commits) -> Result<(), Failed> {
    for starts in Vec::from_iter(starts).chunks(OFFSETS_PER_COMMIT) {
        let offsets =
            starts.iter().map(|((topic, index), start)| (topic.as_str(), *index, start.offset));
        let request = alter_request(group, offsets);

        // A retry comes with the next round, as in `commit`.
        let altered = async {
            let coordinator = Coordinators::Groups.find(copy, group).await?;
            let response = copy.change(Some(coordinator), &request).await?;
            check(response.error_code, response.error_message.as_ref())?;
            let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
            partitions.try_for_each(|partition| check(partition.error_code, None))
        };
        altered.await.map_err(|error| Step::Commit.failed(error).of(format!("group {group}")))?;
    }
    Ok(())
}

pub(super) fn ahead_of_source(names: &str) -> String {
    format!(
        "these groups are further here than at the source, where they may have been reset: \
         {names}. They would skip records. After `ottla group delete` here, the next round copies \
         their offsets again"
    )
}

/// The offsets of the mirror's own group. Each topic has one in partition 0, and a promoted topic
/// in all partitions.
pub(super) async fn own_commits(copy: &Admin) -> Result<Commits, Failed> {
    GroupReader::of_copy(copy, &Patterns::all()).read_one(OWN_GROUP, Kind::Classic).await
}

impl Note {
    /// `own` are the offsets of the mirror's own group.
    pub(super) fn of_topic(own: &Commits, topic: &str) -> Option<Note> {
        let (kind, time) = own.get(&(topic.to_owned(), 0))?.metadata.split_once(' ')?;
        match (kind, time.parse().ok()?) {
            ("created", at_ms) => Some(Note::Created { at_ms }),
            ("round", began_ms) => Some(Note::Round { began_ms }),
            _ => None,
        }
    }

    pub(super) fn at(self, offset: i64) -> Commit {
        let metadata = match self {
            Note::Created { at_ms } => format!("created {at_ms}"),
            Note::Round { began_ms } => format!("round {began_ms}"),
        };
        Commit { offset, metadata: metadata.into() }
    }

    /// The copy lacks no tombstone that the source got before this time.
    pub(super) fn time_ms(self) -> i64 {
        match self {
            Note::Created { at_ms } => at_ms,
            Note::Round { began_ms } => began_ms,
        }
    }
}
