//! How far groups are behind. The commands, the console and the metrics all count by `Rule`.

use std::collections::{BTreeMap, BTreeSet};

use super::description::{self, Group, Member};
use super::progress::{self, GroupProgress, Progress};
use super::{Kind, Listed};
use crate::admin::cluster::PartitionId;
use crate::admin::words::{examples, plural};
use crate::admin::{Admin, Error, join_all, offsets};
use crate::client::fetch::{EARLIEST, LATEST};
use crate::env::erased::Boxed;
use crate::protocol::error::ErrorCode;
use crate::protocol::wire::Text;

const GROUPS_PER_REQUEST: usize = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A partition without a commit counts from the start of its log, so a consumer that never commits shows.
    Unread,
    /// Kafka's tool: such a partition has no lag, and a commit beyond the end has a negative one.
    Kafka,
}

#[derive(Debug, Default)]
pub struct PartitionLag {
    pub progress: Progress,
    /// The log start offset. It is looked up only without a commit.
    pub start: Option<i64>,
    /// The high watermark. `None` if no leader gave it.
    pub end: Option<i64>,
    /// By `Rule::Unread`. `None` if it is unknown.
    pub lag: Option<i64>,
    /// An index into the members of the group.
    owner: Option<usize>,
}

#[derive(Debug)]
pub struct GroupLag {
    pub group: Group,
    /// Each partition that is assigned to a member, or has an offset.
    pub partitions: BTreeMap<PartitionId, PartitionLag>,
}

/// By the name of the group.
pub type Lags = BTreeMap<String, Result<GroupLag, Error>>;

impl Rule {
    pub fn lag(self, committed: Option<i64>, start: Option<i64>, end: Option<i64>) -> Option<i64> {
        match self {
            Rule::Unread => Some(end?.saturating_sub(committed.or(start)?).max(0)),
            Rule::Kafka => Some(end?.saturating_sub(committed?)),
        }
    }
}

impl GroupLag {
    fn new(group: Group, progress: GroupProgress) -> GroupLag {
        let mut partitions = BTreeMap::<PartitionId, PartitionLag>::new();
        for (id, progress) in progress {
            partitions.entry(id).or_default().progress = progress;
        }
        for (index, member) in group.members.iter().enumerate() {
            for id in member.partitions() {
                partitions.entry(id).or_default().owner = Some(index);
            }
        }
        GroupLag { group, partitions }
    }

    /// `None` if that of a partition is unknown.
    pub fn total(&self) -> Option<i64> {
        self.partitions.values().map(|partition| partition.lag).sum()
    }

    pub fn owner(&self, partition: &PartitionLag) -> Option<&Member> {
        self.group.members.get(partition.owner?)
    }

    pub fn topics(&self) -> Vec<String> {
        let mut topics = Vec::from_iter(self.partitions.keys().map(|(topic, _)| topic));
        topics.dedup();
        topics.into_iter().cloned().collect()
    }
}

pub async fn of_group(admin: &Admin, name: &str) -> Result<GroupLag, Error> {
    let mut group = read_one(admin, name).await?;
    measure(admin, vec![&mut group]).await?;
    Ok(group)
}

/// With a few requests to each broker, however many groups there are. Groups that were deleted meanwhile are left
/// out. With `topic`, the groups have only their partitions of it.
pub async fn of_groups(
    admin: &Admin,
    listed: &[Listed],
    topic: Option<&str>,
) -> Result<Lags, Error> {
    let mut batches = BTreeMap::<(i32, Kind), Vec<Text>>::new();
    for group in listed {
        batches.entry((group.coordinator, group.kind)).or_default().push(Text::new(&group.name));
    }

    let mut reads: Vec<Boxed<'_, Lags>> = Vec::new();
    for ((coordinator, kind), names) in batches {
        reads.push(Box::pin(read_many(admin, coordinator, kind, names)));
    }
    let read = join_all(reads).await;
    let mut lags = Lags::new();
    lags.extend(read.into_iter().flatten());

    let mut groups = Vec::from_iter(lags.values_mut().flatten());
    for group in &mut groups {
        group.partitions.retain(|(name, _), _| topic.is_none_or(|topic| topic == name));
    }
    measure(admin, groups).await?;
    Ok(lags)
}

/// Names the groups whose lag is unknown, if there are any.
pub fn unknown(lags: &Lags) -> Option<String> {
    let unknown = lags
        .iter()
        .filter(|(_, measured)| measured.as_ref().ok().and_then(GroupLag::total).is_none());
    let names = Vec::from_iter(unknown.map(|(name, _)| name.clone()));
    let count = plural(names.len(), "group");
    (!names.is_empty()).then(|| format!("the lag of {count} is unknown: {}", examples(names)))
}

async fn read_many(admin: &Admin, coordinator: i32, kind: Kind, names: Vec<Text>) -> Lags {
    let mut lags = Lags::new();
    for batch in names.chunks(GROUPS_PER_REQUEST) {
        let Ok(groups) = description::describe_at(admin, coordinator, kind, batch.to_vec()).await
        else {
            continue;
        };
        let Ok(mut found) = progress::read_at(admin, coordinator, kind, batch.to_vec()).await
        else {
            continue;
        };
        for group in groups {
            if let Some(progress) = found.remove(group.name.as_str()) {
                lags.insert(group.name.clone(), Ok(GroupLag::new(group, progress)));
            }
        }
    }

    // The groups of a batch that failed may have moved, or changed their type. Each gets its own error.
    let mut has_timed_out = false;
    for name in names {
        if lags.contains_key(name.as_str()) {
            continue;
        }

        // A coordinator that is away must not cost a whole timeout for each of its groups.
        let began = admin.now();
        let read = match has_timed_out {
            true => Err(Error::refused(ErrorCode::CoordinatorNotAvailable)),
            false => read_one(admin, &name).await,
        };
        has_timed_out |= read.is_err() && admin.now().since(began) >= admin.limits.read;

        if !read.as_ref().is_err_and(|error| error.is(ErrorCode::GroupIdNotFound)) {
            lags.insert(name.to_string(), read);
        }
    }
    lags
}

async fn read_one(admin: &Admin, name: &str) -> Result<GroupLag, Error> {
    let group = description::describe(admin, name).await?;
    let progress = progress::of_group(admin, &group).await?;
    Ok(GroupLag::new(group, progress))
}

/// Fills in the offsets of the logs, and the lags. The ends are read last, so no commit has passed them.
async fn measure(admin: &Admin, groups: Vec<&mut GroupLag>) -> Result<(), Error> {
    let mut all = BTreeSet::<PartitionId>::new();
    let mut uncommitted = BTreeSet::new();
    for (id, partition) in groups.iter().flat_map(|group| &group.partitions) {
        if !all.contains(id) {
            all.insert(id.clone());
        }
        if partition.progress.offset.is_none() {
            uncommitted.insert(id.clone());
        }
    }

    let starts = offsets::find(admin, &uncommitted, EARLIEST).await?;
    let ends = offsets::find(admin, &all, LATEST).await?;

    for GroupLag { group, partitions } in groups {
        partitions.retain(|(topic, _), _| !ends.deleted.contains(topic));
        for (id, partition) in partitions {
            partition.start = starts.offsets.get(id).copied();
            partition.end = ends.offsets.get(id).copied();
            partition.lag = match group.kind {
                // Some records behind its start offset may be done.
                Kind::Share => partition.progress.share_lag,
                _ => Rule::Unread.lag(partition.progress.offset, partition.start, partition.end),
            };
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rules_differ_only_without_a_commit_and_beyond_the_end() {
        let both = |committed, start, end| {
            [Rule::Unread, Rule::Kafka].map(|rule| rule.lag(committed, start, end))
        };

        assert_eq!(both(Some(7), None, Some(10)), [Some(3), Some(3)]);
        assert_eq!(both(None, Some(4), Some(10)), [Some(6), None]);
        assert_eq!(both(Some(12), None, Some(10)), [Some(0), Some(-2)]);
        assert_eq!(both(Some(7), Some(4), None), [None, None]);
        assert_eq!(both(None, None, Some(10)), [None, None]);
    }
}
