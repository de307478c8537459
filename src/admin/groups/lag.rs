//! How far groups are behind. The commands, the console and the metrics all count by `Rule`.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use ottla_base::env::erased::Boxed;
use ottla_base::types::cold::ColdSort;
use ottla_client::fetch::{EARLIEST, LATEST};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::metadata_response::MetadataResponseTopic;
use ottla_protocol::wire::Text;

use super::description::{self, Group, Member};
use super::progress::{self, ByTopic, Progress};
use super::{Kind, Listed};
use crate::cluster::{self, PartitionId};
use crate::logs::Logs;
use crate::mirror::groups::has_notes;
use crate::offsets::Offsets;
use crate::words::{examples, plural};
use crate::{Admin, Error, offsets};

pub mod beginnings;

const GROUPS_PER_REQUEST: usize = 200;
/// No topic has a longer name.
const TOPIC_NAME_LEN_MAX: usize = 249;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A partition without a commit counts from the start of its log, so a consumer that never commits shows.
    /// In the metric of its delay, its place in `beginnings` stands for the commit.
    Unread,
    /// Kafka's tool: such a partition has no lag, and a commit beyond the end has a negative one.
    Kafka,
}

#[derive(Debug, Default)]
pub struct PartitionLag {
    pub index: i32,
    pub progress: Progress,
    /// The log start offset. With a commit, it may not be looked up.
    pub start: Option<i64>,
    /// The high watermark. `None` if no leader gave it.
    pub end: Option<i64>,
    /// By `Rule::Unread`. `None` if it is unknown.
    pub lag: Option<i64>,
    /// The age of the first unread record, after `add_times`. `None` if it is unknown.
    pub lag_ms: Option<i64>,
    /// An index into the members of the group.
    owner: Option<usize>,
}

#[derive(Debug)]
pub struct GroupLag {
    pub group: Group,
    /// Each partition that is assigned to a member, or has an offset. In the order of the indexes, and never empty.
    topics: BTreeMap<Text, Vec<PartitionLag>>,
    /// Names the other partitions of these topics that may have records. They are not counted,
    /// because the group may never read them.
    pub omissions: Option<String>,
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
    /// An assigned partition takes four bytes in a response. Its row is sorted with a copy of it.
    fn charged(admin: &Admin, group: Group, progress: ByTopic) -> Result<GroupLag, Error> {
        let assigned = group.members.iter().flat_map(|member| member.assignment.values());
        admin.charge(assigned.map(Vec::len).sum::<usize>() * 2 * size_of::<PartitionLag>())?;
        Ok(GroupLag::new(group, progress))
    }

    fn new(group: Group, progress: ByTopic) -> GroupLag {
        let mut topics = BTreeMap::<Text, Vec<PartitionLag>>::new();
        for (topic, partitions) in progress.into_iter().filter(|_| !has_notes(&group.name)) {
            let row =
                |(index, progress)| PartitionLag { index, progress, ..PartitionLag::default() };
            topics.insert(topic, partitions.into_iter().map(row).collect());
        }
        for (owner, member) in group.members.iter().enumerate() {
            let row =
                |&index| PartitionLag { index, owner: Some(owner), ..PartitionLag::default() };
            for (topic, indexes) in &member.assignment {
                topics.entry(topic.clone()).or_default().extend(indexes.iter().map(row));
            }
        }

        // The sort is stable, so the row with the progress is the one that stays.
        for partitions in topics.values_mut() {
            partitions.cold_sort_by_key(|partition| partition.index);
            partitions.dedup_by(|later, first| {
                let is_same = later.index == first.index;
                if is_same {
                    first.owner = later.owner;
                }
                is_same
            });
        }
        GroupLag { group, topics, omissions: None }
    }

    /// The leader of a classic group may assign anything. The partitions of a topic that the
    /// metadata does not describe stay, with an unknown lag.
    fn drop_absent(&mut self, known: &[MetadataResponseTopic]) {
        self.topics.retain(|name, partitions| {
            let Some(topic) = find_topic(known, name) else { return false };
            match ErrorCode::from_code(topic.error_code) {
                Some(ErrorCode::None) => {
                    let existing = 0..topic.partitions.len() as i32;
                    partitions.retain(|partition| existing.contains(&partition.index));
                    !partitions.is_empty()
                }
                Some(ErrorCode::UnknownTopicOrPartition | ErrorCode::InvalidTopicException) => {
                    false
                }
                _ => true,
            }
        });
    }

    /// With their topics, in order.
    pub fn partitions(&self) -> impl Iterator<Item = (&str, &PartitionLag)> {
        self.topics.iter().flat_map(|(topic, partitions)| {
            partitions.iter().map(|partition| (topic.as_str(), partition))
        })
    }

    /// `None` if that of a partition is unknown.
    pub fn total(&self) -> Option<i64> {
        self.topics.values().flatten().map(|partition| partition.lag).sum()
    }

    pub fn owner(&self, partition: &PartitionLag) -> Option<&Member> {
        self.group.members.get(partition.owner?)
    }

    pub fn topics(&self) -> Vec<String> {
        self.topics.keys().map(Text::to_string).collect()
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
        group.topics.retain(|name, _| topic.is_none_or(|topic| *name == topic));
    }
    measure(admin, groups).await?;
    Ok(lags)
}

/// Reads the first unread record of each partition. After an error the later ones stay unknown.
pub async fn add_times(admin: &Admin, measured: &mut GroupLag) -> Result<(), Error> {
    let mut logs = Logs::open(admin, &measured.topics(), None).await?;

    for (topic, partitions) in &mut measured.topics {
        for partition in partitions.iter_mut().filter(|partition| partition.lag.is_some()) {
            let id = (topic.to_string(), partition.index);
            let log = logs.range(&id)?;
            let next = partition.progress.offset.map_or(log.start, |next| next.max(log.start));
            let unread = next..partition.end.unwrap_or(log.end).min(log.end);

            partition.lag_ms = match logs.first_timestamp_ms(&id, unread).await? {
                None => Some(0),
                // The record has no timestamp.
                Some(..0) => None,
                Some(timestamp_ms) => Some((admin.wall_ms() - timestamp_ms).max(0)),
            };
        }
    }
    Ok(())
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
                lags.insert(group.name.clone(), GroupLag::charged(admin, group, progress));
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
    let progress = progress::read(admin, &group).await?;
    GroupLag::charged(admin, group, progress)
}

/// Fills in the offsets of the logs, and the lags. The ends are read last, so no commit has passed them.
async fn measure(admin: &Admin, mut groups: Vec<&mut GroupLag>) -> Result<(), Error> {
    let known = cluster::metadata(admin, Some(&topic_names(&groups))).await?.topics;
    for group in &mut groups {
        group.drop_absent(&known);
    }

    let of_partly_read = ids_of_partly_read(&groups, &known);
    let mut uncommitted = ids_of(&groups, &known, |partition| partition.progress.offset.is_none());
    uncommitted.extend(of_partly_read.iter().cloned());
    let starts = offsets::find_among(admin, &uncommitted, EARLIEST, &known).await?;

    let mut all = ids_of(&groups, &known, |_| true);
    all.extend(of_partly_read.iter().cloned());
    let ends = offsets::find_among(admin, &all, LATEST, &known).await?;

    let mut with_records = BTreeMap::<&str, Vec<i32>>::new();
    for id @ (topic, index) in &of_partly_read {
        let is_empty =
            starts.offsets.get(id).is_some_and(|start| ends.offsets.get(id) == Some(start));
        if !is_empty {
            with_records.entry(topic).or_default().push(*index);
        }
    }

    let starts_by_topic = by_topic(&starts.offsets);
    let ends_by_topic = by_topic(&ends.offsets);
    for GroupLag { group, topics, omissions } in groups {
        topics.retain(|topic, _| !ends.deleted.contains(topic.as_str()));
        *omissions = omissions_of(topics, &with_records);

        for (topic, partitions) in topics {
            let starts = starts_by_topic.get(topic.as_str());
            let ends = ends_by_topic.get(topic.as_str());

            for partition in partitions {
                partition.start = starts.and_then(|starts| starts.get(&partition.index).copied());
                partition.end = ends.and_then(|ends| ends.get(&partition.index).copied());
                partition.lag = match group.kind {
                    // Some records behind its start offset may be done.
                    Kind::Share => partition.progress.share_lag,
                    _ => {
                        Rule::Unread.lag(partition.progress.offset, partition.start, partition.end)
                    }
                };
            }
        }
    }
    Ok(())
}

/// All partitions of the topics in which some group lacks a row.
fn ids_of_partly_read(
    groups: &[&mut GroupLag],
    known: &[MetadataResponseTopic],
) -> BTreeSet<PartitionId> {
    let mut counts = BTreeMap::<&str, usize>::new();
    for (topic, rows) in groups.iter().flat_map(|group| &group.topics) {
        let count = find_topic(known, topic).map_or(0, |found| found.partitions.len());
        if rows.len() < count {
            counts.insert(topic, count);
        }
    }

    let mut ids = BTreeSet::new();
    for (topic, count) in counts {
        ids.extend((0..count as i32).map(|index| (topic.to_owned(), index)));
    }
    ids
}

/// Names the partitions of `with_records` that have no row. The work follows the rows, because many
/// groups may each read one partition of a large topic.
fn omissions_of(
    topics: &BTreeMap<Text, Vec<PartitionLag>>,
    with_records: &BTreeMap<&str, Vec<i32>>,
) -> Option<String> {
    let indexes_of = |topic: &str| with_records.get(topic).map_or(&[][..], Vec::as_slice);

    let mut count = 0;
    for (topic, rows) in topics {
        let indexes = indexes_of(topic);
        let included = rows.iter().filter(|row| indexes.binary_search(&row.index).is_ok());
        count += indexes.len() - included.count();
    }

    let names = topics.iter().flat_map(|(topic, rows)| {
        let has_row = move |index: &i32| rows.binary_search_by_key(index, |row| row.index).is_ok();
        let omitted = indexes_of(topic).iter().filter(move |index| !has_row(index));
        omitted.map(move |index| format!("{topic}-{index}"))
    });
    (count > 0).then(|| {
        format!(
            "the lag leaves out the records in {} without a committed offset or a member: {}",
            plural(count, "partition"),
            examples(names)
        )
    })
}

fn topic_names(groups: &[&mut GroupLag]) -> Vec<String> {
    let mut names = BTreeSet::new();
    names.extend(groups.iter().flat_map(|group| group.topics.keys()));
    names.into_iter().filter(|name| name.len() <= TOPIC_NAME_LEN_MAX).map(Text::to_string).collect()
}

/// `known` is sorted, as `cluster::metadata` gives it.
fn find_topic<'a>(
    known: &'a [MetadataResponseTopic],
    name: &str,
) -> Option<&'a MetadataResponseTopic> {
    let place = known.binary_search_by(|topic| topic.name.as_deref().cmp(&Some(name)));
    Some(&known[place.ok()?])
}

/// Only the partitions that the metadata confirms. Many groups read the same ones, so a name is
/// neither copied nor compared for each of their offsets.
fn ids_of(
    groups: &[&mut GroupLag],
    known: &[MetadataResponseTopic],
    is_wanted: fn(&PartitionLag) -> bool,
) -> BTreeSet<PartitionId> {
    let mut topics = BTreeMap::<&str, BTreeSet<i32>>::new();
    for (topic, partitions) in groups.iter().flat_map(|group| &group.topics) {
        let wanted = partitions.iter().filter(|partition| is_wanted(partition));
        topics.entry(topic).or_default().extend(wanted.map(|partition| partition.index));
    }

    let mut ids = BTreeSet::new();
    for (topic, indexes) in topics {
        let count = find_topic(known, topic).map_or(0, |found| found.partitions.len() as i32);
        ids.extend(indexes.range(0..count).map(|&index| (topic.to_owned(), index)));
    }
    ids
}

fn by_topic(offsets: &Offsets) -> BTreeMap<&str, BTreeMap<i32, i64>> {
    let mut topics = BTreeMap::<&str, BTreeMap<i32, i64>>::new();
    for ((topic, index), offset) in offsets {
        topics.entry(topic).or_default().insert(*index, *offset);
    }
    topics
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_with_a_commit_and_an_owner_has_one_row() {
        let member =
            |index| Member { assignment: [("t".into(), vec![index])].into(), ..Member::default() };
        let group = Group { members: vec![member(2), member(1)], ..Group::default() };
        let commit = |index| (index, Progress { offset: Some(7), ..Progress::default() });
        let lag = GroupLag::new(group, [("t".into(), vec![commit(2), commit(0)])].into());

        let rows = lag.partitions().map(|(_, row)| (row.index, row.progress.offset, row.owner));
        assert_eq!(
            Vec::from_iter(rows),
            [(0, Some(7), None), (1, None, Some(1)), (2, Some(7), Some(0))]
        );
    }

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

    #[test]
    fn partitions_that_do_not_exist_have_no_row_and_hidden_ones_are_not_asked_for() {
        let names = ["gone", "hidden", "orders", "unnamed"];
        let assignment = names.map(|name| (name.into(), vec![-1, 0, 1])).into();
        let members = vec![Member { assignment, ..Member::default() }];
        let mut lag = GroupLag::new(Group { members, ..Group::default() }, ByTopic::new());
        let topic = |name: &str, code: ErrorCode, count| MetadataResponseTopic {
            name: Some(Text::new(name)),
            error_code: code.code(),
            partitions: vec![Default::default(); count],
            ..MetadataResponseTopic::default()
        };
        let known = [
            topic("gone", ErrorCode::UnknownTopicOrPartition, 0),
            topic("hidden", ErrorCode::TopicAuthorizationFailed, 0),
            topic("orders", ErrorCode::None, 1),
        ];

        lag.drop_absent(&known);
        let rows = Vec::from_iter(lag.partitions().map(|(topic, row)| (topic, row.index)));
        assert_eq!(rows, [("hidden", -1), ("hidden", 0), ("hidden", 1), ("orders", 0)]);
        assert_eq!(ids_of(&[&mut lag], &known, |_| true), [("orders".to_owned(), 0)].into());
    }
}
