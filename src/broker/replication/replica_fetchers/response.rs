//! Reads what a leader has sent for one partition. Pure.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_base::types::{LeaderEpoch, Offset, TopicIdPartition};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::fetch_response::{FetchResponse, PartitionData};
use ottla_protocol::records::batch::{Batch, BatchError};
use ottla_protocol::wire::Records;
use ottla_storage::log::append::AppendError;
use ottla_storage::log::epochs::EpochEndOffset;
use ottla_storage::partition::follower::{ReplicaFetch, ReplicaFetchResult};

use super::session::LeaderOffsets;
use super::{ACCEPTS_DURABLE_ENDS, METADATA_BACKOFF};

/// Why the fetch of one partition has brought nothing.
#[derive(Debug, thiserror::Error)]
pub(super) enum PartitionError {
    #[error("the leader responds with {0}")]
    Leader(ErrorCode),
    #[error("the leader sends a corrupt batch: {0}")]
    Corrupt(BatchError),
    #[error("the leader sends a batch with the impossible offset {0}")]
    Offset(Offset),
    #[error(transparent)]
    Append(AppendError),
}

impl PartitionError {
    /// Whether the leader has sent a batch that it cannot have written.
    pub(super) fn is_corruption(&self) -> bool {
        use AppendError::{OutOfOrder, StaleEpoch, UnknownEpoch};
        match self {
            PartitionError::Leader(_) => false,
            PartitionError::Corrupt(_) | PartitionError::Offset(_) => true,
            PartitionError::Append(error) => matches!(
                error,
                AppendError::Batch(_) | OutOfOrder { .. } | StaleEpoch(_) | UnknownEpoch { .. }
            ),
        }
    }

    /// `configured` is `replica.fetch.backoff.ms`.
    pub(super) fn backoff(&self, configured: Duration) -> Duration {
        match self {
            PartitionError::Leader(
                ErrorCode::NotLeaderOrFollower
                | ErrorCode::UnknownLeaderEpoch
                | ErrorCode::UnknownTopicId
                | ErrorCode::UnknownTopicOrPartition,
            ) => METADATA_BACKOFF,
            _ => configured,
        }
    }
}

/// The checksum does not cover the offset of a batch, so a gap may be corruption. This drops the batches from
/// such a gap on. The next fetch begins there, and the leader checks the offset of its first batch.
pub(super) fn with_credible_offsets(
    mut batches: Vec<Batch>,
    fetch_offset: Offset,
    may_have_gaps: impl Fn() -> bool,
) -> Result<Vec<Batch>, PartitionError> {
    let is_suspect = |at: usize| {
        let end = at.checked_sub(1).map_or(fetch_offset, |before| batches[before].next_offset());
        let overlaps = |next: &Batch| next.base_offset() < batches[at].next_offset();
        batches[at].base_offset() > end
            && (batches.get(at + 1).is_some_and(overlaps) || (at > 0 && !may_have_gaps()))
    };
    match (0..batches.len()).find(|at| is_suspect(*at)) {
        Some(0) => return Err(PartitionError::Offset(batches[0].base_offset())),
        Some(count) => batches.truncate(count),
        None => {}
    }
    Ok(batches)
}

/// Whether the leader's compaction has removed batches between these, or before them.
pub(super) fn has_gap(fetch: &ReplicaFetch, batches: &[Batch]) -> bool {
    let ends = std::iter::once(fetch.fetch_offset).chain(batches.iter().map(|it| it.next_offset()));
    batches.iter().zip(ends).any(|(batch, end)| batch.base_offset() > end)
}

/// The offset of the first batch, if it is before that of the fetch, and the log is empty.
pub(super) fn unaligned_start(fetch: &ReplicaFetch, batches: &[Batch]) -> Option<Offset> {
    let base = batches.first()?.header().base_offset();
    (fetch.log_start == fetch.fetch_offset && base < fetch.fetch_offset).then_some(base)
}

pub(super) fn leader_offsets(data: &PartitionData) -> LeaderOffsets {
    LeaderOffsets {
        high_watermark: Offset(data.high_watermark.max(0)),
        epoch_start: Offset(data.epoch_start_offset.max(0)),
        log_start: Offset(data.log_start_offset.max(0)),
    }
}

/// The result of a partition that the response of a fetch session leaves out.
pub(super) fn unchanged(last: Option<LeaderOffsets>, backoff: Duration) -> ReplicaFetchResult {
    match last {
        None => ReplicaFetchResult::Failed { retry_after: backoff },
        Some(LeaderOffsets { high_watermark, epoch_start, log_start }) => {
            ReplicaFetchResult::Records { high_watermark, epoch_start, log_start, is_empty: true }
        }
    }
}

pub(super) fn read_response(
    data: PartitionData,
) -> Result<(ReplicaFetchResult, Vec<Batch>), PartitionError> {
    match ErrorCode::from_code(data.error_code).unwrap_or(ErrorCode::UnknownServerError) {
        ErrorCode::None => {}
        ErrorCode::FencedLeaderEpoch => return Ok((ReplicaFetchResult::FencedEpoch, Vec::new())),
        ErrorCode::OffsetMovedToTieredStorage if data.log_start_offset >= 0 => {
            // The follower begins there, whether that is before or after its end.
            let [log_start, log_end] = [Offset(data.log_start_offset); 2];
            return Ok((ReplicaFetchResult::OutOfRange { log_start, log_end }, Vec::new()));
        }
        code => return Err(PartitionError::Leader(code)),
    }
    let LeaderOffsets { high_watermark, epoch_start, log_start } = leader_offsets(&data);
    let diverging = &data.diverging_epoch;
    if diverging.epoch >= 0 || diverging.end_offset >= 0 {
        let (epoch, end) = (LeaderEpoch(diverging.epoch), Offset(diverging.end_offset.max(0)));
        let epoch_end = EpochEndOffset { epoch, end };
        return Ok((ReplicaFetchResult::Diverging { epoch_end, log_start }, Vec::new()));
    }
    let Records::Bytes(mut bytes) = data.records.unwrap_or_default() else {
        unreachable!("what was decoded has its bytes")
    };
    let mut batches = Vec::new();
    // The last batch may be incomplete. A corrupt batch is the first one of the next fetch.
    batches.extend(Batch::split_complete(&mut bytes).map_err(PartitionError::Corrupt)?);
    while let Ok(Some(batch)) = Batch::split(&mut bytes) {
        batches.push(batch);
    }
    let result = ReplicaFetchResult::Records {
        high_watermark,
        epoch_start,
        log_start,
        is_empty: batches.is_empty(),
    };
    Ok((result, batches))
}

pub(super) fn partitions_of(response: &FetchResponse) -> impl Iterator<Item = &PartitionData> {
    response.responses.iter().flat_map(|topic| &topic.partitions)
}

/// The partitions that have more than `bytes` of records.
pub(super) fn large_partitions(
    response: &FetchResponse,
    bytes: usize,
) -> BTreeSet<TopicIdPartition> {
    let of_topics = response.responses.iter().flat_map(|topic| {
        let large = topic.partitions.iter().filter(|data| record_bytes(data) > bytes);
        large.map(|data| (topic.topic_id, data.partition_index))
    });
    of_topics.collect()
}

pub(super) fn accepts_durable_ends(data: &PartitionData) -> bool {
    data.accepts_unsynced && data.epoch_start_offset == ACCEPTS_DURABLE_ENDS
}

pub(super) fn record_bytes(data: &PartitionData) -> usize {
    match &data.records {
        Some(Records::Bytes(bytes)) => bytes.len(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use ottla_protocol::records::build::{BatchBuilder, BatchOptions, NewRecord};

    use super::*;

    #[test]
    fn a_gap_that_may_be_a_corrupt_offset_is_not_copied() {
        let copied = |bases: &[i64], may_have_gaps| {
            let batches = bases.iter().map(|base| {
                let options = BatchOptions { base_offset: Offset(*base), ..Default::default() };
                let mut batch = BatchBuilder::new(options);
                batch.push(NewRecord::default());
                batch.build_batch()
            });
            let credible = with_credible_offsets(batches.collect(), Offset(4), || may_have_gaps);
            credible.ok().map(|batches| batches.len())
        };
        assert_eq!(copied(&[4, 5, 6], false), Some(3));
        assert_eq!(copied(&[4, 5, 70], false), Some(2));
        assert_eq!(copied(&[4, 5, 70], true), Some(3), "compaction leaves gaps");
        assert_eq!(copied(&[68, 69], false), Some(2), "the leader has checked the first");
        assert_eq!(copied(&[4, 69, 6], true), Some(1));
        assert_eq!(copied(&[68, 5], true), None);
    }
}
