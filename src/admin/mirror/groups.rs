//! Reads and commits the offsets of groups, and the notes that the mirror keeps in a group of its own.

use std::collections::BTreeMap;

use super::Patterns;
use super::trouble::{Failed, Step};
use crate::client::CallError;
use crate::cluster::{self, PartitionId, by_topic};
use crate::coordinators::Coordinators;
use crate::groups::{self, Kind, Listed};
use crate::protocol::error::ErrorCode;
use crate::protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use crate::protocol::messages::offset_fetch_request::{
    OffsetFetchRequest, OffsetFetchRequestGroup,
};
use crate::protocol::messages::offset_fetch_response::OffsetFetchResponseGroup;
use crate::protocol::wire::Text;
use crate::words::examples;
use crate::{Admin, Error, check, only};

/// The group in the copy's cluster whose offsets are the ends of the last round. It has no members.
pub const OWN_GROUP: &str = "ottla.mirror";

const GROUPS_PER_REQUEST: usize = 100;
/// The offsets of one commit must fit into one batch of the coordinator.
const OFFSETS_PER_COMMIT: usize = 1000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Commit {
    pub offset: i64,
    pub metadata: Text,
}

pub(super) type Commits = BTreeMap<PartitionId, Commit>;

#[derive(Debug, Default)]
pub(super) struct Group {
    pub has_members: bool,
    pub commits: Commits,
}

/// The selected groups of one cluster.
#[derive(Debug, Default)]
pub(super) struct Groups {
    /// Without the share groups.
    pub by_name: BTreeMap<String, Group>,
    pub queues: Vec<Listed>,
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

/// What the metadata of an offset of the mirror's own group says about a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Note {
    /// The copy was still empty at this time.
    Created { at_ms: i64 },
    /// The copy has all that the source had at this time, and so have the groups.
    Round { began_ms: i64 },
}

impl Groups {
    /// Sentences on what `patterns` were meant to select at the source, and do not.
    pub(super) fn omissions(&self, patterns: &Patterns) -> Vec<String> {
        let mut omissions = self.unused_patterns(patterns);
        omissions.extend(self.forbidden_groups(patterns));
        omissions
    }

    pub(super) fn unused_patterns(&self, patterns: &Patterns) -> Vec<String> {
        let queues = self.queues.iter().map(|queue| &queue.name);
        let names = self.by_name.keys().chain(queues).chain(&self.forbidden);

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

        let mut by_coordinator = BTreeMap::<i32, Vec<String>>::new();
        for listed in listing.of_all_brokers().map_err(|error| self.step.failed(error))? {
            if listed.name == OWN_GROUP || !names.selects(&listed.name) {
                continue;
            }
            if listed.kind == Kind::Share {
                found.queues.push(listed);
                continue;
            }

            let has_members = !matches!(listed.state.as_str(), "" | "Empty" | "Dead");
            found.by_name.insert(listed.name.clone(), Group { has_members, ..Group::default() });
            by_coordinator.entry(listed.coordinator).or_default().push(listed.name);
        }

        for (node, names) in by_coordinator {
            for names in names.chunks(GROUPS_PER_REQUEST) {
                for fetched in self.fetch(node, names).await? {
                    let name = fetched.group_id.to_string();
                    match self.commits_of(fetched) {
                        Ok(commits) => found.by_name.entry(name).or_default().commits = commits,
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

    async fn fetch(
        self,
        node: i32,
        names: &[String],
    ) -> Result<Vec<OffsetFetchResponseGroup>, Failed> {
        let failed = |error| self.step.failed(error);
        match self.admin.call(Some(node), &self.request(names)).await {
            // Kafka before 3.0 takes one group in a request.
            Err(Error::Call { source: CallError::Encode(_), .. }) => {}
            response => return Ok(response.map_err(failed)?.groups),
        }

        let mut groups = Vec::new();
        for name in names.chunks(1) {
            let response = self.admin.call(Some(node), &self.request(name)).await;
            groups.extend(response.map_err(failed)?.groups);
        }
        Ok(groups)
    }

    /// The offsets of one group, from its coordinator.
    pub(super) async fn read_one(self, name: &str) -> Result<Commits, Failed> {
        let request = self.request(&[name.to_owned()]);
        let read = self.admin.retry(|| async {
            let coordinator = Coordinators::Groups.find(self.admin, name).await?;
            self.commits_of(only(self.admin.call(Some(coordinator), &request).await?.groups)?)
        });
        read.await.map_err(|error| self.step.failed(error).of(format!("group {name}")))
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
    GroupReader::of_copy(copy, &Patterns::all()).read_one(OWN_GROUP).await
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
