//! Reads records from the store for a fetch. A read never waits: it begins the download that it lacks, whose end
//! wakes the readers of the partition. So a slow store holds up no other partition of the request.
//!
//! The first read takes one block. A reader that goes on from there gets whole objects, some of them ahead.
//! A queue takes so little at a time that these would leave the cache unread, so it gets one block ahead.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::Offset;
use ottla_protocol::records::batch::{BatchHeader, HEADER_BYTES};
use ottla_protocol::records::build::{BatchBuilder, BatchOptions};
use ottla_storage::log::txn_index::AbortedTxn;
use ottla_storage::partition::Partition;
use ottla_storage::partition::fetch::FetchParams;
use ottla_storage::partition::tier::TieredRead;
use ottla_storage::remote::block::{BLOCK_BYTES, Extent, RemoteBlock, RemoteIndex, runs_of};
use ottla_storage::remote::bucket::RemoteError;
use ottla_storage::remote::format::folder_of;
use ottla_storage::remote::manifest::RemoteSegment;

use crate::tiers::tiering::cache::{Download, DownloadCache};
use crate::tiers::tiering::leader::LedManifest;
use crate::tiers::tiering::{TierError, Tiering};

const OBJECTS_AHEAD: usize = 3;

/// Whole batches.
#[derive(Default)]
pub(crate) struct RemoteRecords {
    pub bytes: Bytes,
    pub aborted: Vec<AbortedTxn>,
}

/// What a queue will use of a read. The rest is neither charged nor taken for read.
#[derive(Clone, Copy)]
pub(crate) struct Wanted {
    pub end: Offset,
    /// If not, it also uses the rest of the last batch.
    pub is_exact: bool,
}

/// The downloads for one partition.
struct Downloads<'a> {
    tiering: &'a Arc<Tiering>,
    led: &'a Arc<LedManifest>,
    cache: MutexGuard<'a, DownloadCache>,
}

impl Tiering {
    /// `None` if the records are not here yet.
    pub fn try_read(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        log: &TieredRead,
        params: &FetchParams,
    ) -> Result<Option<RemoteRecords>, TierError> {
        self.try_read_part(partition, log, params, None)
    }

    pub fn try_read_part(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        log: &TieredRead,
        params: &FetchParams,
        wanted: Option<Wanted>,
    ) -> Result<Option<RemoteRecords>, TierError> {
        // A full response begins no download, which might leave the cache before it is read.
        if !params.at_least_one && (params.bytes_max as usize) < HEADER_BYTES {
            return Ok(Some(RemoteRecords::default()));
        }

        let led = &self.led(partition, log.leader_epoch);
        let manifest = self.try_manifest(led).inspect_err(|error| self.warn("reading", error))?;
        let (mut from, rate) = (
            params.fetch_offset,
            self.cluster.settings().config.remote_log_manager_fetch_max_bytes_per_second,
        );
        let rate = Some(rate).filter(|it| *it < i64::MAX);
        // Otherwise the next read of the partition finds the offset out of range.
        let manifest = manifest.filter(|it| log.log_start.is_some() && it.start <= from);
        let Some(manifest) =
            manifest.filter(|_| !self.fetch_throttle.is_exceeded(rate, self.now()))
        else {
            return Ok(None);
        };
        if from >= manifest.end
            && let Some(gap) = led.status().disagreement.clone()
        {
            return Err(gap);
        }
        let limit = if params.read_committed { log.last_stable_offset } else { log.high_watermark };
        let is_sequential = led.status().read_ends.contains(&Some(from));
        let mut downloads = Downloads { tiering: self, led, cache: self.cache() };
        for segment in manifest.segments_from(from) {
            let Some(index) = downloads.index(segment, false)? else { break };
            if is_sequential && wanted.is_some() {
                downloads.read_next_block(manifest.segments_from(from), from);
            } else if is_sequential {
                downloads.read_ahead(manifest.segments_from(from), from);
            }
            let Some((extent, bytes)) = downloads.bytes_from(segment, &index, from)? else { break };
            let Some((taken, end, is_last)) =
                take_batches(bytes, (from, segment.end, limit), params, wanted)
            else {
                // Compaction has removed the rest of this segment.
                from = segment.end;
                continue;
            };
            let spent = [is_last.then_some(extent), (end == segment.end).then_some(segment.index)];
            spent.into_iter().flatten().for_each(|it| downloads.cache.on_spent(it));
            drop(downloads);
            let ends = &mut led.status().read_ends;
            if !ends.contains(&Some(end)) && !taken.is_empty() {
                ends.rotate_right(1);
                ends[0] = Some(end);
            }
            self.fetch_throttle.record(
                charged_bytes(&taken, from, wanted),
                false,
                rate,
                self.now(),
            );
            let aborted = index
                .aborted
                .iter()
                .filter(|it| params.read_committed && it.last >= from && it.first < end);
            return Ok(Some(RemoteRecords { bytes: taken, aborted: aborted.copied().collect() }));
        }
        Ok((from >= manifest.end && from > params.fetch_offset)
            .then(|| gap_until(params.fetch_offset, from)))
    }

    /// Waits for the records, but not for long.
    pub async fn read(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        log: &TieredRead,
        params: &FetchParams,
        wanted: Wanted,
    ) -> Result<Bytes, TierError> {
        let wait =
            Duration::from_millis(self.cluster.settings().config.remote_fetch_max_wait_ms as u64);
        let read = self
            .cluster
            .env
            .clock()
            .timeout(wait, self.until(|| self.try_read_part(partition, log, params, Some(wanted))))
            .await;
        Ok(read.unwrap_or(Err(TierError::Slow))?.bytes)
    }
}

/// A batch without records, as compaction leaves them. It takes a consumer over a gap to the records on the disk.
fn gap_until(from: Offset, end: Offset) -> RemoteRecords {
    let mut batch = BatchBuilder::new(BatchOptions {
        base_offset: from.max(Offset(end.0 - 1)),
        ..BatchOptions::default()
    });
    batch.extend_to(0);
    RemoteRecords { bytes: batch.build(), aborted: Vec::new() }
}

/// The batches from `from` on that fit, how far they are used, and whether no others follow. `None` if the segment has none.
fn take_batches(
    bytes: Bytes,
    (from, segment_end, limit): (Offset, Offset, Offset),
    params: &FetchParams,
    wanted: Option<Wanted>,
) -> Option<(Bytes, Offset, bool)> {
    let (mut first, mut at, mut end) = (None, 0, from);
    let mut used_end = from;
    while let Ok(batch) = BatchHeader::parse(&bytes[at..])
        && batch.next_offset() <= segment_end
        && (first.is_none() || wanted.is_none_or(|wanted| end < wanted.end))
    {
        let next = at + batch.size_bytes() as usize;
        if batch.next_offset() > from {
            let first = *first.get_or_insert(at);
            let fits =
                next - first <= params.bytes_max as usize || (params.at_least_one && first == at);
            if !fits || batch.next_offset() > limit {
                break;
            }
            end = batch.next_offset();
            // After a gap the batch may begin beyond all that is wanted.
            used_end = match wanted.filter(|wanted| wanted.is_exact) {
                Some(wanted) => end.min(wanted.end.max(batch.base_offset().plus(1))),
                None => end,
            };
        }
        at = next;
    }
    let taken = bytes.slice(first?..at);
    // A small response that a slow client holds must not keep a whole object in memory.
    let taken =
        if taken.len() < BLOCK_BYTES as usize / 2 { Bytes::copy_from_slice(&taken) } else { taken };
    Some((taken, used_end, used_end == end && at == bytes.len()))
}

/// A queue may read a batch in many parts, and pays for it with the first one.
fn charged_bytes(taken: &Bytes, from: Offset, wanted: Option<Wanted>) -> u64 {
    let paid = BatchHeader::parse(taken)
        .ok()
        .filter(|first| wanted.is_some() && first.base_offset() < from);
    taken.len() as u64 - paid.map_or(0, |first| u64::from(first.size_bytes()))
}

impl Downloads<'_> {
    fn index(
        &mut self,
        segment: &RemoteSegment,
        is_ahead: bool,
    ) -> Result<Option<Arc<RemoteIndex>>, RemoteError> {
        match self.request(segment, &[], is_ahead) {
            Download::Index(index) => Ok(Some(index)),
            Download::Failed(error) => Err(error),
            _ => Ok(None),
        }
    }

    /// A download with this offset, and its bytes from that block on.
    fn bytes_from(
        &mut self,
        segment: &RemoteSegment,
        index: &RemoteIndex,
        from: Offset,
    ) -> Result<Option<(Extent, Bytes)>, RemoteError> {
        let found = runs_of(&index.blocks)
            .find_map(|run| Some((Extent::of_run(run), run.iter().find(|it| it.end > from)?)));
        let Some((run, block)) = found else { return Ok(Some(Default::default())) };
        let now = self.tiering.now();
        let alone = match self.cache.get(run, now) {
            Some(Download::Blocks(bytes)) => {
                return Ok(Some((run, bytes.slice((block.extent.at - run.at) as usize..))));
            }
            Some(Download::Running) => self.cache.get(block.extent, now),
            Some(failed) if run == block.extent => Some(failed),
            // The damage may be in another block of the object.
            _ => Some(self.request(segment, &[*block], false)),
        };
        match alone {
            Some(Download::Blocks(bytes)) => Ok(Some((block.extent, bytes))),
            Some(Download::Failed(error)) => Err(error),
            _ => Ok(None),
        }
    }

    fn read_ahead(&mut self, segments: &[RemoteSegment], from: Offset) {
        let mut remaining = 1 + OBJECTS_AHEAD;
        for segment in segments.iter().take(remaining) {
            let Ok(Some(index)) = self.index(segment, true) else { continue };
            for run in runs_of(&index.blocks).filter(|run| run[run.len() - 1].end > from) {
                // The reader must see the failure of its own block.
                if remaining <= OBJECTS_AHEAD || run.len() > 1 {
                    self.request(segment, run, true);
                }
                remaining -= 1;
                if remaining == 0 {
                    return;
                }
            }
        }
    }

    /// Begins the download of the block after the one with this offset.
    fn read_next_block(&mut self, segments: &[RemoteSegment], from: Offset) {
        // It is the second one from here, or the first one of the next segment.
        for (segment, position) in segments.iter().zip([1, 0]) {
            let Ok(Some(index)) = self.index(segment, true) else { return };
            if let Some(block) = index.blocks.iter().filter(|block| block.end > from).nth(position)
            {
                self.request(segment, &[*block], true);
                return;
            }
        }
    }

    /// Without blocks this is for the index.
    fn request(
        &mut self,
        segment: &RemoteSegment,
        run: &[RemoteBlock],
        is_ahead: bool,
    ) -> Download {
        let (extent, now) =
            (if run.is_empty() { segment.index } else { Extent::of_run(run) }, self.tiering.now());
        let found = self.cache.get(extent, now);
        if found.is_none() && self.cache.reserve(extent, is_ahead, now) {
            let (tiering, led, source, run) =
                (self.tiering.clone(), self.led.clone(), segment.source.clone(), run.to_vec());
            self.tiering.cluster.env.spawn("download", async move {
                let read = async {
                    let own = tiering.bucket.as_ref().expect("a manifest was read from it");
                    let (bucket, folder) = (own.of_source(source.as_deref())?, folder_of(led.id()));
                    match run.is_empty() {
                        true => {
                            bucket.index(&folder, extent).await.map(|it| Download::Index(it.into()))
                        }
                        false => bucket.blocks(&folder, run).await.map(Download::Blocks),
                    }
                };
                let read =
                    read.await.inspect_err(|error| tiering.warn("reading", &error.clone().into()));
                if let Err(error) = &read {
                    led.on_unreadable(extent.object.upload(), error);
                }
                tiering.cache().finish(
                    extent,
                    read.unwrap_or_else(Download::Failed),
                    tiering.now(),
                );
                led.partition.wake_readers();
                tiering.progress.notify_waiters();
            });
        }
        found.unwrap_or(Download::Running)
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::types::LeaderEpoch;

    use super::*;

    #[test]
    fn a_queue_takes_the_batches_that_it_wants_and_pays_for_each_once() {
        let batches = [10, 20].map(|base| {
            let mut batch = BatchBuilder::new(BatchOptions {
                base_offset: Offset(base),
                ..BatchOptions::default()
            });
            batch.extend_to(9);
            batch.build()
        });
        // The batches that are taken and charged, and whether the block is spent.
        let read = |from, end| {
            let from = Offset(from);
            let params = FetchParams {
                fetch_offset: from,
                bytes_max: u32::MAX,
                at_least_one: true,
                read_committed: false,
                from_follower: false,
                leader_only: true,
                current_epoch: LeaderEpoch(0),
                last_fetched_epoch: None,
            };
            let wanted = Some(Wanted { end: Offset(end), is_exact: true });
            let (taken, _, is_spent) = take_batches(
                batches.concat().into(),
                (from, Offset(30), Offset(30)),
                &params,
                wanted,
            )
            .unwrap();
            let size = batches[0].len();
            (taken.len() / size, charged_bytes(&taken, from, wanted) as usize / size, is_spent)
        };

        assert_eq!(read(10, 5), (1, 1, false), "all that it wanted was in an earlier segment");
        assert_eq!(read(15, 25), (2, 1, false));
        assert_eq!(read(25, 30), (1, 0, true));
    }
}
