//! Applies the response of a leader to the replicas: appends, truncations and errors.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::clock::Clock;
use ottla_base::env::{Branches, Env};
use ottla_base::limits::bound::Bound;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{Offset, TopicIdPartition};
use ottla_client::CallError;
use ottla_client::pool::Peer;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::fetch_response::{FetchResponse, PartitionData};
use ottla_protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use ottla_protocol::records::batch::Batch;
use ottla_protocol::wire::Text;
use ottla_storage::log::append::AppendError;
use ottla_storage::partition::Partition;
use ottla_storage::partition::follower::{ReplicaFetch, ReplicaFetchResult};
use ottla_storage::partition::replication::ReplicaTruncation;
use tokio::sync::oneshot;
use tracing::{debug, warn};

use super::response::{
    PartitionError, has_gap, read_response, unaligned_start, unchanged, with_credible_offsets,
};
use super::session::FollowerSession;
use super::{Fetching, Followed, METADATA_BACKOFF, ReplicaFetchers};
use crate::peers::peer_call::{PeerCall, PeerReply};

/// The other partitions of the round wait meanwhile.
const VERIFICATION_WAIT_MAX: Duration = Duration::from_secs(2);

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const EARLIEST_LOCAL: i64 = -4;

/// What a response has for one partition.
struct Copied<'a> {
    partition: &'a Arc<Partition>,
    fetch: &'a ReplicaFetch,
    result: ReplicaFetchResult,
    batches: Vec<Batch>,
    has_gap: bool,
}

type Applied = Result<Option<ReplicaTruncation>, AppendError>;

impl ReplicaFetchers {
    pub(super) async fn apply_response(
        self: &Arc<Self>,
        (leader, followed): (&Peer, &Followed),
        session: &FollowerSession,
        response: FetchResponse,
        fetching: &Fetching,
    ) {
        let backoff = self.fetch_backoff();
        let answered = response.responses.into_iter().flat_map(|topic| {
            let id = topic.topic_id;
            topic.partitions.into_iter().map(move |data| ((id, data.partition_index), data))
        });
        let mut answered: BTreeMap<TopicIdPartition, PartitionData> = answered.cold_collect();
        let mut results = Vec::with_capacity(fetching.len());
        for (&id, (partition, fetch)) in fetching {
            let read = match answered.remove(&id) {
                Some(data) if data.error_code == ErrorCode::OffsetOutOfRange.code() => {
                    Ok((self.leader_range((leader, followed), partition, fetch).await, Vec::new()))
                }
                Some(data) => read_response(data).and_then(|(result, batches)| {
                    let may_have_gaps = || partition.may_have_gaps();
                    Ok((result, with_credible_offsets(batches, fetch.fetch_offset, may_have_gaps)?))
                }),
                None => Ok((unchanged(session.last_answer(id), backoff), Vec::new())),
            };
            let read = match read {
                Ok(read) => {
                    self.check_first_gap(leader, partition, fetch, &read.1).await.map(|()| read)
                }
                failed => failed,
            };
            let (result, batches) = match read {
                Ok(read) => read,
                Err(error) => {
                    partition.on_replica_fetch_failed(fetch, error.backoff(backoff));
                    self.on_partition_failed(followed, partition, fetch, &error);
                    continue;
                }
            };
            self.count_copied(partition, &batches);
            // For all partitions first, so that one checkpoint has them.
            let has_gap = has_gap(fetch, &batches);
            if has_gap {
                partition.allow_gaps();
            }
            results.push(Copied { partition, fetch, result, batches, has_gap });
        }
        self.append_all(followed, results).await;
    }

    async fn append_all(self: &Arc<Self>, followed: &Followed, results: Vec<Copied<'_>>) {
        let mut truncations = Vec::new();
        let mut on_applied = |partition, fetch, applied| {
            let truncation = self.on_applied(followed, partition, fetch, applied);
            truncations.extend(truncation.map(|truncation| (partition, fetch, truncation)));
        };
        let has_several_large =
            results.iter().filter(|copied| self.is_large(&copied.batches)).count() > 1;
        let mut appending = Vec::new();
        for Copied { partition, fetch, result, batches, has_gap } in results {
            if has_gap && !self.storage.checkpoint_gaps(partition).await {
                partition.on_replica_fetch_failed(fetch, self.fetch_backoff());
                continue;
            }
            let applied = match unaligned_start(fetch, &batches) {
                Some(base) => {
                    self.restart_replica(followed, partition, fetch, base, (&result, &batches))
                        .await
                }
                None if has_several_large && self.is_large(&batches) => {
                    appending.push((
                        partition,
                        fetch,
                        self.spawn_append(partition, *fetch, result, batches),
                    ));
                    continue;
                }
                None => partition.on_replica_fetched(fetch, &result, &batches),
            };
            on_applied(partition, fetch, applied);
        }
        for (partition, fetch, applied) in appending {
            // Its task is dropped only when the node ends.
            if let Ok(applied) = applied.await {
                on_applied(partition, fetch, applied);
            }
        }
        for (partition, fetch, truncation) in truncations {
            self.storage.keep_committed_records(partition, truncation).await;
            self.truncate_or_postpone(followed, partition, fetch, truncation).await;
        }
    }

    fn is_large(&self, batches: &[Batch]) -> bool {
        let bytes = batches.iter().map(|batch| batch.size_bytes() as usize).sum();
        self.cluster.env.reaches(Bound::InlineCopyBytes, bytes)
    }

    /// Checks and writes the batches on a task of their own, so that the partitions of one response use several cores.
    fn spawn_append(
        &self,
        partition: &Arc<Partition>,
        fetch: ReplicaFetch,
        result: ReplicaFetchResult,
        batches: Vec<Batch>,
    ) -> oneshot::Receiver<Applied> {
        let (sender, applied) = oneshot::channel();
        let partition = partition.clone();
        self.cluster.env.spawn("replica-append", async move {
            let applied = partition.on_replica_fetched(&fetch, &result, &batches);
            // The next response can have their buffer only when they are gone.
            drop(batches);
            let _ = sender.send(applied);
        });
        applied
    }

    fn on_applied(
        &self,
        followed: &Followed,
        partition: &Arc<Partition>,
        fetch: &ReplicaFetch,
        applied: Applied,
    ) -> Option<ReplicaTruncation> {
        match applied.map_err(PartitionError::Append) {
            Ok(truncation) => {
                followed.partitions().failed.remove((partition.topic_id, partition.index));
                truncation
            }
            Err(error) => {
                self.on_partition_failed(followed, partition, fetch, &error);
                None
            }
        }
    }

    /// A leader sends its files unread, so it learns of a corrupt batch from the follower.
    fn report_refusal(&self, id: TopicIdPartition, fetch: &ReplicaFetch) {
        let Some(leader) = self.cluster.address_of(fetch.leader) else { return };
        let cluster = self.cluster.clone();
        let call = PeerCall::Verify(id, fetch.fetch_offset);
        self.cluster.env.spawn("report-refusal", async move {
            // The next refusal repeats a call that is lost.
            _ = cluster.call_peer(&leader, "verify", call, VERIFICATION_WAIT_MAX).await;
        });
    }

    /// Only the leader can tell a gap that compaction has left from a flipped bit in the offset of a batch.
    async fn check_first_gap(
        &self,
        leader: &Peer,
        partition: &Partition,
        fetch: &ReplicaFetch,
        batches: &[Batch],
    ) -> Result<(), PartitionError> {
        let base = batches.first().map_or(fetch.fetch_offset, |batch| batch.base_offset());
        if base <= fetch.fetch_offset || partition.may_have_gaps() {
            return Ok(());
        }

        let call = PeerCall::Verify((partition.topic_id, partition.index), fetch.fetch_offset);
        match Box::pin(self.cluster.call_peer(leader, "verify", call, VERIFICATION_WAIT_MAX)).await
        {
            // Kafka does not know the call.
            Ok(PeerReply::Done)
            | Err(CallError::ErrorResponse { .. } | CallError::Unsupported { .. }) => Ok(()),
            Ok(_) | Err(_) => Err(PartitionError::Offset(base)),
        }
    }

    /// A replica that begins in the middle of a tiered log must recognize the retries of earlier batches. It asks
    /// before it fetches, because a fetch may add it to the ISR.
    pub(super) async fn copy_producers(
        &self,
        leader: &Peer,
        followed: &Followed,
    ) -> Result<(), CallError> {
        let active = followed.partitions().active.clone();
        for id in active {
            let Some((offset, partition)) =
                followed.get(id).and_then(|it| Some((it.lacks_producers()?, it)))
            else {
                continue;
            };
            let reply = self
                .cluster
                .call_peer(leader, "producers", PeerCall::Producers(id, offset), self.fetch_limit())
                .await?;
            if let PeerReply::Producers(snapshot) = reply
                && let Err(error) = partition.install_producers(offset, &snapshot).await
            {
                followed.partitions().failed.on_failure(
                    id,
                    self.fetch_backoff(),
                    self.cluster.env.clock().now(),
                );
                debug!(
                    %partition,
                    %error,
                    "cannot store the producers of a replica"
                );
            }
        }
        Ok(())
    }

    fn count_copied(&self, partition: &Partition, batches: &[Batch]) {
        let bytes = batches.iter().map(|batch| u64::from(batch.size_bytes())).sum();
        self.meters.replication_bytes_in.add(bytes);
        if partition.is_throttled_on(self.cluster.node) {
            let rate = self.cluster.settings().quotas.follower_replication_throttled_rate;
            let is_exempt = !partition.is_behind();
            self.follower_throttle.record(bytes, is_exempt, rate, self.cluster.env.clock().now());
        }
    }

    fn fetch_backoff(&self) -> Duration {
        Duration::from_millis(self.cluster.settings().config.replica_fetch_backoff_ms.max(0) as u64)
    }

    /// Leaves the partition out of the next rounds.
    fn on_partition_failed(
        &self,
        followed: &Followed,
        partition: &Partition,
        fetch: &ReplicaFetch,
        error: &PartitionError,
    ) {
        let (id, backoff) = ((partition.topic_id, partition.index), self.fetch_backoff());
        let (leader, offset) = (fetch.leader.0, fetch.fetch_offset);
        debug!(%partition, leader, %offset, %error, "cannot copy a partition");
        if error.is_corruption() {
            self.report_refusal(id, fetch);
        }

        let mut partitions = followed.partitions();
        if partitions.all.get(&id).is_some()
            && let Some(time) = partitions.failed.on_failure(
                id,
                error.backoff(backoff),
                self.cluster.env.clock().now(),
            )
        {
            warn!(%partition, leader, %offset, %error, seconds = time.as_secs(),
                failing_partitions = partitions.failed.count(),
                "cannot copy a partition from its leader: this replica falls behind");
        }
    }

    async fn truncate_or_postpone(
        &self,
        followed: &Followed,
        partition: &Arc<Partition>,
        fetch: &ReplicaFetch,
        truncation: ReplicaTruncation,
    ) {
        let Some(truncation) = self.storage.truncate_replica(partition, fetch, truncation).await
        else {
            return;
        };
        let (id, postponed) =
            ((partition.topic_id, partition.index), &mut followed.partitions().postponed);
        // The truncation for a later leader epoch replaces that for an earlier one.
        if postponed.get(&id).is_none_or(|(_, other, _)| other.leader_epoch <= fetch.leader_epoch) {
            postponed.insert(id, (partition.clone(), *fetch, truncation));
        }
        followed.truncation_postponed.notify_one();
    }

    /// Runs beside the rounds, because a disk may stay full for ever.
    pub(super) async fn retry_truncations(&self, followed: &Followed) {
        loop {
            followed.truncation_postponed.notified().await;
            self.cluster.env.clock().sleep(METADATA_BACKOFF).await;
            let postponed = std::mem::take(&mut followed.partitions().postponed);
            for (partition, fetch, truncation) in postponed.into_values() {
                self.truncate_or_postpone(followed, &partition, &fetch, truncation).await;
            }
        }
    }

    /// Asks the leader for the start and end of its log, when that does not contain the fetched offset.
    async fn leader_range(
        &self,
        (leader, followed): (&Peer, &Followed),
        partition: &Partition,
        fetch: &ReplicaFetch,
    ) -> ReplicaFetchResult {
        let offset = async |timestamp| {
            let params = ListOffsetsPartition {
                partition_index: partition.index,
                current_leader_epoch: fetch.leader_epoch.0,
                timestamp,
            };
            let name = Text::new(&partition.topic);
            let request = ListOffsetsRequest {
                replica_id: self.cluster.node.0,
                topics: vec![ListOffsetsTopic { name, partitions: vec![params] }],
                ..ListOffsetsRequest::default()
            };
            let answer = self.call_leader(leader, followed, &request).await;
            let answered = answer.ok()?.topics.into_iter().next()?.partitions.into_iter().next()?;
            (answered.error_code == 0 && answered.offset >= 0).then_some(Offset(answered.offset))
        };
        let earliest = if partition.config().is_tiered() { EARLIEST_LOCAL } else { EARLIEST };
        match (offset(earliest).await, offset(LATEST).await) {
            (Some(log_start), Some(log_end)) => {
                ReplicaFetchResult::OutOfRange { log_start, log_end }
            }
            _ => ReplicaFetchResult::Failed { retry_after: METADATA_BACKOFF },
        }
    }

    /// Starts an empty log where the first batch of the leader does, and appends the response. The leader
    /// would refuse a fetch from there, because its own log starts later.
    async fn restart_replica(
        &self,
        followed: &Followed,
        partition: &Arc<Partition>,
        fetch: &ReplicaFetch,
        batch_base: Offset,
        (result, batches): (&ReplicaFetchResult, &[Batch]),
    ) -> Applied {
        let unaligned = ReplicaFetchResult::UnalignedStart { batch_base };
        // There are no records yet, so the append cannot fail.
        if let Ok(Some(truncation)) = partition.on_replica_fetched(fetch, &unaligned, &[]) {
            self.truncate_or_postpone(followed, partition, fetch, truncation).await;
        }
        let Some((next, _)) = partition.begin_replica_fetch(false) else { return Ok(None) };
        let is_answered =
            next.leader_epoch == fetch.leader_epoch && next.fetch_offset == batch_base;
        let failed = ReplicaFetchResult::Failed { retry_after: METADATA_BACKOFF };
        let (result, batches) = if is_answered { (result, batches) } else { (&failed, &[][..]) };
        partition.on_replica_fetched(&next, result, batches)
    }
}
