//! The requests that ask both tiers: offsets by position, time and epoch, and DeleteRecords. For a topic without
//! tiers they are those of the partition.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::cold::ColdSort;
use ottla_base::types::{Instant, LeaderEpoch, Offset};
use ottla_protocol::records::batch::Batch;
use ottla_protocol::records::compression::demand;
use ottla_security::budget::Spender;
use ottla_storage::log::epochs::EpochEndOffset;
use ottla_storage::log::timestamp_lookup::first_record;
use ottla_storage::partition::Partition;
use ottla_storage::partition::fetch::FetchError;
use ottla_storage::partition::list_offsets::{ListOffsetsError, ListOffsetsParams, ListedOffset};
use ottla_storage::partition::replica::LeadershipError;
use ottla_storage::remote::format::folder_of;
use ottla_storage::remote::manifest::{Manifest, RemoteSegment};

use crate::tiers::tiering::leader::LedManifest;
use crate::tiers::tiering::{TierError, Tiering};

/// DeleteRecords waits so long for the store before it frees the disk.
const TRIM_WAIT_MAX: Duration = Duration::from_secs(2);

type Listed = Result<Option<ListedOffset>, ListOffsetsError>;

/// A client is told only that the storage has failed. Never that an offset is out of range: it would skip records.
impl From<TierError> for FetchError {
    fn from(error: TierError) -> FetchError {
        match error {
            TierError::Local(error @ (FetchError::Leadership(_) | FetchError::Unavailable(_))) => {
                error
            }
            _ => FetchError::Damaged,
        }
    }
}

impl Tiering {
    async fn manifest(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        current: LeaderEpoch,
    ) -> Result<Arc<Manifest>, FetchError> {
        let led = self.led(partition, partition.led_epoch(current)?);
        Ok(self
            .until(|| self.try_manifest(&led))
            .await
            .inspect_err(|error| self.warn("reading", error))?)
    }

    /// The manifest, the start and the local start, if there are records that only the store has.
    async fn remote_part(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        current: LeaderEpoch,
    ) -> Result<Option<(Arc<Manifest>, Offset, Offset)>, FetchError> {
        let (start, local) = partition.starts();
        if start == Some(local) {
            return Ok(None);
        }
        let manifest = self.manifest(partition, current).await?;
        let start =
            partition.starts().0.ok_or(LeadershipError::NotLeader(manifest.leader_epoch))?;
        Ok(Some((manifest, start, local)))
    }

    pub async fn earliest_offset(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        params: ListOffsetsParams,
    ) -> Result<ListedOffset, ListOffsetsError> {
        let local = partition.earliest_offset(params)?;
        let remote = self.remote_part(partition, params.current_epoch).await?;
        Ok(remote.map_or(local, |(manifest, start, _)| listed(partition, &manifest, start)))
    }

    /// The last offset in the store, and the first one that is not.
    pub async fn tiered_offsets(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        params: ListOffsetsParams,
    ) -> Result<[Option<ListedOffset>; 2], ListOffsetsError> {
        let local = partition.earliest_offset(params)?;
        if !partition.config().remote_storage_enable || partition.high_watermark() == Offset(0) {
            return Ok([None, None]);
        }
        let manifest = self.manifest(partition, params.current_epoch).await?;
        let last = manifest.segments.last().map(|it| Offset(it.end.0 - 1));
        Ok([last, Some(manifest.end.max(local.offset))]
            .map(|it| Some(listed(partition, &manifest, it?))))
    }

    /// Without a time: the first record with the largest one. The disk is searched first, so that records which leave
    /// it meanwhile are not missed.
    pub async fn offset_by_time(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        time_ms: Option<i64>,
        params: ListOffsetsParams,
        deadline: Instant,
    ) -> Listed {
        let memory = Some(&self.cluster.codec_memory);
        let local = partition.search_by_time_within(time_ms, params, memory).await?;
        let Some((manifest, start, local_start)) =
            self.remote_part(partition, params.current_epoch).await?
        else {
            return Ok(local);
        };
        let (limit, least_ms) = (
            partition.latest_offset(params)?.offset,
            time_ms.or(local.map(|it| it.timestamp_ms)).unwrap_or(0),
        );
        let remote = manifest.segments_from(start).iter().take_while(|it| it.start < local_start);
        let mut segments: Vec<_> =
            remote.filter(|it| it.largest_timestamp_ms >= least_ms).collect();
        if time_ms.is_none() {
            segments.cold_sort_by_key(|it| Reverse(it.largest_timestamp_ms));
        }
        let search = async {
            let _turn = self.lookups.acquire().await;
            for segment in segments {
                let time_ms = time_ms.unwrap_or(segment.largest_timestamp_ms);
                if let Some(found) = self.search(partition, segment, time_ms, start).await? {
                    return Ok(Some(found).filter(|it| it.offset < limit));
                }
            }
            // The record may be in a gap between the store and the disk.
            if manifest.end.max(start) < local_start {
                return Err(TierError::Local(FetchError::Damaged));
            }
            Ok(local)
        };
        let found =
            self.cluster.env.clock().timeout(deadline.since(self.now()), Box::pin(search)).await;
        Ok(found
            .unwrap_or(Err(TierError::Slow))
            .inspect_err(|error| self.warn("reading", error))
            .map_err(FetchError::from)?)
    }

    /// For a search whose request has no timeout.
    pub fn search_deadline(&self) -> Instant {
        self.now().after(Duration::from_millis(
            self.cluster.settings().config.remote_list_offsets_request_timeout_ms as u64,
        ))
    }

    async fn search(
        &self,
        partition: &Partition,
        segment: &RemoteSegment,
        time_ms: i64,
        start: Offset,
    ) -> Result<Option<ListedOffset>, TierError> {
        let (bucket, folder) = (
            self.bucket()?.of_source(segment.source.as_deref())?,
            folder_of((partition.topic_id, partition.index)),
        );
        let mut blocks = bucket.index(&folder, segment.index).await?.blocks;
        blocks.retain(|it| it.end > start && it.largest_timestamp_ms >= time_ms);
        for block in blocks {
            let mut batches = Batch::split_all(bucket.blocks(&folder, vec![block]).await?)
                .expect("they were checked");
            batches
                .retain(|it| it.max_timestamp_ms() >= time_ms && it.next_offset() <= segment.end);

            let turns = self.cluster.record_turns(Spender::Topic(partition.topic_id));
            let codec_bytes = batches.iter().map(demand::to_stream).max().unwrap_or_default();
            let search = move || batches.iter().find_map(|it| first_record(it, time_ms, start));
            if let Some(found) =
                turns.run_codec(&self.cluster.codec_memory, codec_bytes, search).await
            {
                return Ok(Some(found.into()));
            }
        }
        Ok(None)
    }

    /// Without the store the end of an old epoch is the local start. That may be too late, but makes no consumer go back.
    pub async fn end_offset_for(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        current: LeaderEpoch,
        requested: LeaderEpoch,
    ) -> Result<Option<EpochEndOffset>, FetchError> {
        let local = partition.end_offset_for(current, requested)?;
        let Some(old) = local.filter(|it| it.end <= partition.log_start()) else {
            return Ok(local);
        };
        let remote = self.remote_part(partition, current).await.ok().flatten();
        Ok(remote.map_or(local, |(manifest, ..)| {
            manifest.epochs(&partition.epochs()).end_offset_for(requested, old.end)
        }))
    }

    /// Whether the store may have records of this partition that count, or may count again.
    pub fn has_records(&self, partition: &Partition) -> bool {
        let config = partition.config();
        config.is_tiered() || (config.remote_log_delete_on_disable && self.bucket.is_some())
    }

    /// Deletes the records below `to` in the manifest, and then on this disk. Returns the start of the log.
    ///
    /// During an outage the disk is freed all the same, and the request fails. A leader that first reads the
    /// manifest afterwards reports a gap until the request is repeated.
    pub async fn delete_records(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        to: Offset,
    ) -> Result<Offset, FetchError> {
        let led = self.led(partition, partition.led_epoch(LeaderEpoch(-1))?);
        let mut swapping = Box::pin(async {
            self.manifest(partition, led.epoch).await?;
            led.on_deleted(to);

            let mut claim = self.claim(&led).await?;
            claim.follow(&partition.local_log(led.epoch).await?, to).await?;
            Ok::<Offset, TierError>(claim.manifest.start)
        });

        let early = self.cluster.env.clock().timeout(TRIM_WAIT_MAX, &mut swapping).await;
        // These offsets may be of another history than the store's, which the disk must still be compared with.
        let disagrees = self.is_behind_store() || led.status().disagreement.is_some();
        if !matches!(early, Ok(Ok(_))) && !disagrees {
            self.trim_disk(led.clone(), to).await?;
        }
        let swapped = match early {
            Ok(swapped) => swapped,
            Err(_) => swapping.await,
        };

        let start = swapped.inspect_err(|error| self.warn("deleting records", error))?;
        self.trim_disk(led.clone(), start).await
    }

    /// In a task of its own, because a request that times out must not interrupt the checkpoint.
    async fn trim_disk(
        self: &Arc<Self>,
        led: Arc<LedManifest>,
        start: Offset,
    ) -> Result<Offset, FetchError> {
        let this = self.clone();
        let (done, deleted) = tokio::sync::oneshot::channel();
        self.cluster.env.spawn("follow-manifest", async move {
            this.follow_start(&led, start).await;
            let _ = done.send(start);
        });
        deleted.await.map_err(|_| FetchError::Damaged)
    }
}

fn listed(partition: &Partition, manifest: &Manifest, offset: Offset) -> ListedOffset {
    ListedOffset {
        offset,
        timestamp_ms: -1,
        leader_epoch: manifest.epochs(&partition.epochs()).epoch_for_offset(offset),
    }
}
