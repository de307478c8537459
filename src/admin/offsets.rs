//! The offsets of many partitions, from their leaders.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::fetch::{EARLIEST, EARLIEST_LOCAL};
use ottla_client::offsets::{Isolation, Position};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use ottla_protocol::messages::metadata_response::MetadataResponseTopic;
use ottla_protocol::wire::Text;

use super::cluster::{self, PartitionId, by_topic};
use super::{Admin, Error, check};

/// How often `find` asks while some leader gives no offsets. This outlasts an election.
const ATTEMPTS_MAX: u32 = 4;

pub type Offsets = BTreeMap<PartitionId, i64>;

/// The partitions of each leader.
pub type ByLeader = BTreeMap<i32, Vec<PartitionId>>;

/// Where a command shall go in each partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Position(Position),
    /// So many records further. The command says from where.
    Skip(u64),
}

impl Target {
    /// The error for an offset beyond `end_max` that is a time of these years, in any unit from
    /// seconds to nanoseconds. Other tools take timestamps in that form, and here it would mean the end.
    pub fn mistaken_time(self, end_max: i64, now_ms: i64) -> Option<String> {
        const YEAR_MS: i64 = 365 * 24 * 3_600_000;

        let Target::Position(Position::At(offset)) = self else { return None };
        let these_years = now_ms - 20 * YEAR_MS..now_ms + YEAR_MS;
        let readings =
            [offset.0.saturating_mul(1000), offset.0, offset.0 / 1000, offset.0 / 1_000_000];
        let time_ms = readings.into_iter().find(|time_ms| these_years.contains(time_ms))?;

        (offset.0 > end_max).then(|| {
            format!(
                "the offset {offset} is beyond the end, and looks like a time: write @{time_ms} \
                 for that time, or `end`"
            )
        })
    }
}

#[derive(Default)]
pub struct Found {
    /// -1 where all records are older than the requested time.
    pub offsets: Offsets,
    /// The requested topics that do not exist.
    pub deleted: BTreeSet<String>,
    /// Why a partition has no offset although it has a leader.
    pub error: Option<Error>,
}

/// Asks each leader once for the offsets at a timestamp of ListOffsets.
pub async fn list(
    admin: &Admin,
    leaders: &ByLeader,
    timestamp: i64,
    isolation: Isolation,
) -> Found {
    let requests = Vec::from_iter(
        leaders.iter().map(|(leader, led)| (*leader, request(led, timestamp, isolation))),
    );

    let mut found = Found::default();
    for response in admin.call_each(requests).await.into_values() {
        let topics = response.map(|response| response.topics).unwrap_or_else(|error| {
            found.error = Some(error);
            Vec::new()
        });
        for topic in topics {
            for partition in topic.partitions {
                let id = (topic.name.to_string(), partition.partition_index);
                match check(partition.error_code, None) {
                    Ok(()) => _ = found.offsets.insert(id, partition.offset),
                    Err(error) => found.error = Some(error),
                }
            }
        }
    }
    found
}

fn request(ids: &[PartitionId], timestamp: i64, isolation: Isolation) -> ListOffsetsRequest {
    let partition = |partition_index| ListOffsetsPartition {
        partition_index,
        current_leader_epoch: -1,
        timestamp,
    };
    let topics = by_topic(ids.iter().map(|(topic, index)| (topic.as_str(), partition(*index))));

    ListOffsetsRequest {
        replica_id: -1,
        isolation_level: (isolation == Isolation::ReadCommitted).into(),
        topics: topics
            .into_iter()
            .map(|(name, partitions)| ListOffsetsTopic { name, partitions })
            .collect(),
        ..Default::default()
    }
}

/// Partitions without a leader are left out.
pub fn by_leader(partitions: &[cluster::Partition]) -> ByLeader {
    let mut leaders = ByLeader::new();
    for partition in partitions {
        if let Some(leader) = partition.leader {
            leaders.entry(leader).or_default().push(partition.id());
        }
    }
    leaders
}

/// As `list`, for a reader of uncommitted records. It looks for the leaders, and again if one gives no offsets.
pub async fn find(
    admin: &Admin,
    ids: &BTreeSet<PartitionId>,
    timestamp: i64,
) -> Result<Found, Error> {
    find_among(admin, ids, timestamp, &topics_of(admin, ids).await?).await
}

/// As `find`, for a caller that has just got the topics from `cluster::metadata`.
pub(crate) async fn find_among(
    admin: &Admin,
    ids: &BTreeSet<PartitionId>,
    timestamp: i64,
    known: &[MetadataResponseTopic],
) -> Result<Found, Error> {
    let mut refreshed = None;
    let mut retries = admin.retries();
    let mut attempts = 1;
    loop {
        let topics = refreshed.as_deref().unwrap_or(known);
        let leaders = leaders_of(ids, topics);

        let mut found = list(admin, &leaders, timestamp, Isolation::ReadUncommitted).await;
        if found.error.is_none() || attempts == ATTEMPTS_MAX || !retries.pause().await {
            let deleted = topics
                .iter()
                .filter(|topic| topic.error_code == ErrorCode::UnknownTopicOrPartition.code());
            found
                .deleted
                .extend(deleted.filter_map(|topic| topic.name.as_ref().map(Text::to_string)));
            return Ok(found);
        }

        attempts += 1;
        refreshed = Some(topics_of(admin, ids).await?);
    }
}

async fn topics_of(
    admin: &Admin,
    ids: &BTreeSet<PartitionId>,
) -> Result<Vec<MetadataResponseTopic>, Error> {
    let mut names = Vec::from_iter(ids.iter().map(|(topic, _)| topic));
    names.dedup();

    let names = Vec::from_iter(names.into_iter().cloned());
    Ok(cluster::metadata(admin, Some(&names)).await?.topics)
}

/// `topics` are sorted, as `cluster::metadata` gives them.
fn leaders_of(ids: &BTreeSet<PartitionId>, topics: &[MetadataResponseTopic]) -> ByLeader {
    let mut leaders = ByLeader::new();
    for topic in topics {
        let name = topic.name.as_deref().unwrap_or_default();
        for id @ (_, index) in ids.range((name.to_owned(), 0)..=(name.to_owned(), i32::MAX)) {
            let found =
                topic.partitions.binary_search_by_key(index, |partition| partition.partition_index);
            if let Ok(leader @ 0..) = found.map(|at| topic.partitions[at].leader_id) {
                leaders.entry(leader).or_default().push(id.clone());
            }
        }
    }
    leaders
}

/// As `find`, but every partition has an offset.
pub async fn find_all(
    admin: &Admin,
    ids: &BTreeSet<PartitionId>,
    timestamp: i64,
) -> Result<Offsets, Error> {
    let found = find(admin, ids, timestamp).await?;
    let Some((topic, index)) = ids.iter().find(|id| !found.offsets.contains_key(*id)) else {
        return Ok(found.offsets);
    };

    let code = match found.deleted.contains(topic) {
        true => ErrorCode::UnknownTopicOrPartition,
        false => ErrorCode::LeaderNotAvailable,
    };
    let message = Some(Text::from(format!("no leader of {topic}-{index} answers")));
    Err(found.error.unwrap_or(Error::Refused { code, message }))
}

/// The offset at `position` in each partition of `ends`, never outside of its log.
pub async fn resolve(admin: &Admin, ends: &Offsets, position: Position) -> Result<Offsets, Error> {
    let mut ids = BTreeSet::new();
    ids.extend(ends.keys().cloned());

    let mut wanted = match position {
        Position::Start => return find_all(admin, &ids, EARLIEST).await,
        Position::End => return Ok(ends.clone()),
        Position::Time { timestamp_ms } => find_all(admin, &ids, timestamp_ms).await?,
        Position::At(_) | Position::BeforeEnd(_) => ends.clone(),
    };
    let mut unknown_start = None;
    let starts = match find_all(admin, &ids, EARLIEST).await {
        // The object store may be away. The offsets on the disks are known without it.
        Err(error) if error.is(ErrorCode::KafkaStorageError) => {
            unknown_start = Some(error);
            find_all(admin, &ids, EARLIEST_LOCAL).await?
        }
        starts => starts?,
    };

    for (id, &end) in ends {
        let offset = match position {
            Position::At(offset) => offset.0,
            Position::BeforeEnd(count) => end.saturating_sub_unsigned(count),
            _ if wanted[id] < 0 => end,
            _ => wanted[id],
        };
        if let Some(error) = unknown_start.take_if(|_| offset < starts[id]) {
            return Err(error);
        }
        wanted.insert(id.clone(), offset.min(end).max(starts[id]));
    }
    Ok(wanted)
}

#[cfg(test)]
mod tests {
    use ottla_base::types::Offset;

    use super::*;

    #[test]
    fn only_a_recent_time_beyond_the_end_is_taken_for_a_mistake() {
        const NOW_MS: i64 = 1_800_000_000_000;
        let advice =
            |offset, end| Target::Position(Position::At(Offset(offset))).mistaken_time(end, NOW_MS);

        assert!(advice(NOW_MS - 5, 100).unwrap().contains("@1799999999995"));
        assert!(advice(1_799_999_999, 100).unwrap().contains("@1799999999000"));
        assert!(advice(NOW_MS * 1_000_000, 100).unwrap().contains("@1800000000000 "));
        assert_eq!(advice(1_799_999_999, 1_799_999_999), None, "the log has that offset");
        for far_end in [101, 999_999_999, i64::from(i32::MAX), 9_999_999_999, i64::MAX] {
            assert_eq!(advice(far_end, 100), None, "{far_end}");
        }
    }
}
