//! The part of a partition in tiered storage (decision 0061).
//!
//! The log and its replication know only the disk: their start is the local one, and followers follow that of their
//! leader. Only the leader knows of the earlier records, from the manifest that it has claimed.
//!
//! **Invariant.** No offset below the local start is out of range before that claim.

use std::cmp::Ordering;
use std::io;
use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::disk::{Disk, File};
use ottla_base::types::{Instant, LeaderEpoch, NodeId, Offset};
use serde::{Deserialize, Serialize};

use crate::log::deletion::SegmentDeletion;
use crate::log::producer_state::ProducerStates;
use crate::log::read::{OffsetOutOfRange, ReadError};
use crate::log::write_error::WriteError;
use crate::log::{LogConfig, producer_snapshot, retention};
use crate::partition::fetch::{FetchError, FetchParams};
use crate::partition::{Partition, State};
use crate::remote::manifest::Manifest;
use crate::remote::point::CutOffsets;

/// Only the partitions of a broker with a store have it.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct RemoteState {
    pub tier: Option<Tier>,
    /// The number of the last cut, and the offsets then.
    pub cut: (u64, Option<CutOffsets>),
    /// Until then an unclean leader waits for the manifest (`store_end`).
    pub awaited_until: Option<Instant>,
}

/// What a partition needs of its manifest.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Tier {
    epoch: LeaderEpoch,
    pub(super) is_tiered: bool,
    start: Offset,
    end: Offset,
    largest_timestamp_ms: i64,
    /// Uploads work, and the cleaner waits for them. After a cleaning of other records all is uploaded again.
    holds_cleaner: bool,
    /// The store had the records below when they were about to leave the disk.
    checked_end: Offset,
}

/// A read of records that only the store can have.
#[derive(Clone, Copy, Debug)]
pub struct TieredRead {
    pub high_watermark: Offset,
    pub last_stable_offset: Offset,
    /// `None` before the claim.
    pub log_start: Option<Offset>,
    pub leader_epoch: LeaderEpoch,
    pub version: u64,
}

impl Tier {
    pub fn of(manifest: &Manifest) -> Tier {
        let &Manifest { leader_epoch: epoch, is_tiered, start, end, .. } = manifest;
        let largest_timestamp_ms =
            manifest.segments.iter().map(|it| it.largest_timestamp_ms).max().unwrap_or(i64::MIN);
        Tier {
            epoch,
            is_tiered,
            start,
            end,
            largest_timestamp_ms,
            holds_cleaner: true,
            checked_end: Offset(0),
        }
    }

    /// Of a manifest that the leader of `epoch` could not claim. It serves reads, and lets nothing leave the disk.
    pub fn unclaimed(manifest: &Manifest, epoch: LeaderEpoch, local_start: Offset) -> Tier {
        Tier { epoch, end: local_start, ..Tier::of(manifest) }
    }

    /// The log now begins where a later manifest ends. A gap after this manifest would pass for
    /// retention, and the next claim would drop all stored records.
    pub(super) fn on_skipped_to(&mut self, end: Offset) {
        self.end = end;
    }

    /// The claim has ruled out a gap. So one that is there now comes from this leader's own total retention.
    pub fn log_start(&self, local_start: Offset) -> Offset {
        if self.is_tiered && self.end >= local_start {
            self.start.min(local_start)
        } else {
            local_start
        }
    }
}

impl State {
    pub(super) fn tier(&self) -> Option<&Tier> {
        self.remote.as_ref()?.tier.as_ref().filter(|it| it.epoch == self.replica.leader_epoch())
    }

    pub(super) fn tier_mut(&mut self) -> Option<&mut Tier> {
        self.remote.as_mut()?.tier.as_mut()
    }

    /// The start of the log in both tiers.
    pub(super) fn known_start(&self) -> Option<Offset> {
        let local = self.log.start();
        match self.config.is_tiered() && local > Offset(0) {
            true => self.tier().map(|tier| tier.log_start(local)),
            false => Some(local),
        }
    }

    /// No replica needs the records below on its disk.
    fn tiered_end(&self) -> Offset {
        let tier = self.tier().filter(|it| it.is_tiered && it.end <= self.replica.high_watermark());
        tier.map_or(Offset(0), |it| it.end).max(self.log.start())
    }

    pub(super) fn cleaner_limit(&self) -> Offset {
        self.tier().filter(|it| it.holds_cleaner).map_or(Offset(i64::MAX), |it| it.end)
    }

    /// Fails if the disk is not the place to read this offset of a tiered topic.
    pub(super) fn check_local(&self, params: &FetchParams) -> Result<(), FetchError> {
        self.check_store_end()?;
        let (requested, leader_epoch) = (params.fetch_offset, self.replica.leader_epoch());
        if !self.config.is_tiered() || requested >= self.log.start() {
            return Ok(());
        }
        self.replica.check_leader(leader_epoch)?;
        let (log_start, high_watermark) = (self.known_start(), self.replica.high_watermark());
        let start = log_start.unwrap_or_default();
        if requested < start {
            return Err(OffsetOutOfRange { requested, start, end: self.log.end() }.into());
        }
        let (last_stable_offset, version) =
            (self.log.last_stable_offset(high_watermark), self.waiters.version());
        Err(FetchError::Tiered(TieredRead {
            high_watermark,
            last_stable_offset,
            log_start,
            leader_epoch,
            version,
        }))
    }

    /// A follower that is empty or too far behind copies only what the store lacks (KIP-1023).
    pub(super) fn check_copied(
        &self,
        follower: NodeId,
        fetch_offset: Offset,
        is_empty: bool,
    ) -> Result<(), FetchError> {
        if !self.config.is_tiered() {
            return Ok(());
        }
        self.check_store_end()?;
        let is_misplaced = match fetch_offset.cmp(&self.tiered_end()) {
            Ordering::Less => is_empty || fetch_offset < self.log.start(),
            Ordering::Equal => false,
            // An unclean election has removed what it had uploaded. As leader it would have a gap after the store.
            Ordering::Greater => {
                is_empty && self.replica.may_rewind(follower, fetch_offset, self.tier().is_some())
            }
        };
        if is_misplaced { Err(FetchError::MovedToTier(self.tiered_end())) } else { Ok(()) }
    }

    /// Retention of a tiered log on the disk. A follower deletes only what its leader has deleted.
    pub(super) fn begin_delete_tiered(
        &mut self,
        now_ms: i64,
    ) -> io::Result<Option<SegmentDeletion>> {
        let Some(segments) = self.log.checked_summaries() else { return Ok(None) };
        let (start, high_watermark) = (self.log.start(), self.replica.high_watermark());
        let expired = |(retention_ms, retention_bytes), limit| {
            let rules = LogConfig { retention_ms, retention_bytes, ..LogConfig::default() };
            retention::expired(&segments, &rules, start, limit, now_ms)
        };
        let local = self.config.local_retention();
        let checked_end = self.tier().map_or(start, |tier| tier.checked_end.max(start));
        let (mut count, mut rolls) = (expired(local, self.tiered_end().min(checked_end)), false);
        if self.replica.is_leader() {
            // The total retention needs no store, so that an outage does not fill the disk with expired records.
            let (ms, bytes) = self.config.total_retention();
            let has_expired = |ms: &u64| {
                self.known_start() == Some(start)
                    || self.tier().is_some_and(|it| {
                        now_ms.saturating_sub(it.largest_timestamp_ms) > *ms as i64
                    })
            };
            count = count.max(expired((ms.filter(has_expired), bytes), high_watermark));
            // Only closed segments are uploaded.
            rolls = expired(local, high_watermark) == segments.len() && !self.log.wants_flush();
        }
        self.log.begin_delete_segments(count, rolls || count == segments.len(), now_ms)
    }
}

impl Partition {
    /// The start of the log in both tiers, unless that needs a claim first, and the start on the disk.
    pub fn starts(&self) -> (Option<Offset>, Offset) {
        if let Some(gauges) = self.gauges_if_packed().filter(|gauges| gauges.is_start_local) {
            return (Some(gauges.start), gauges.start);
        }

        let state = self.lock();
        (state.known_start(), state.log.start())
    }

    /// To be called when the store has confirmed a manifest.
    pub fn on_manifest(self: &Arc<Self>, mut tier: Tier) {
        let mut state = self.lock();
        self.pass_gate(&mut state);
        if tier.epoch == state.replica.leader_epoch() {
            // The start that clients have seen stays, whatever was uploaded meanwhile.
            tier.start = tier.start.max(state.known_start().unwrap_or_default());
            tier.is_tiered &= state.config.is_tiered();
            tier.checked_end = state.tier().map_or(Offset(0), |known| known.checked_end);
            state.remote.get_or_insert_default().tier = Some(tier);
            state.waiters.wake_all();
        }
    }

    /// Local retention may delete the records below `end`, and no later ones.
    pub fn on_store_checked(&self, epoch: LeaderEpoch, end: Offset) {
        if let Some(tier) = self.lock().tier_mut().filter(|tier| tier.epoch == epoch) {
            tier.checked_end = end;
        }
    }

    /// The disk must not fill up because nothing is uploaded.
    pub fn release_cleaner(&self) {
        self.lock().tier_mut().into_iter().for_each(|tier| tier.holds_cleaner = false);
    }

    /// To be called when a download has ended.
    pub fn wake_readers(&self) {
        self.lock().waiters.wake_all();
    }

    /// The manifest has deleted the records below `start`. Returns whether a checkpoint is due.
    pub fn follow_manifest_start(self: &Arc<Self>, epoch: LeaderEpoch, start: Offset) -> bool {
        let mut state = self.lock();
        let local = state.log.start();
        let follows = state.check_readable(epoch).is_ok()
            && local < start
            && start <= state.replica.high_watermark();
        if follows {
            state.replica.on_delete_records(start, local);
            self.mark_changed(&mut state);
        }
        follows
    }

    /// The offset at which this follower needs the producers of its leader, before it fetches.
    pub fn lacks_producers(&self) -> Option<Offset> {
        let state = self.lock();
        let is_settled =
            state.unavailable.is_none() && !state.log.is_failed() && !state.replica.must_truncate();
        (state.config.is_tiered() && is_settled && state.log.lacks_producers())
            .then(|| state.log.end())
    }

    /// `None` if the disk does not have this offset.
    pub async fn producers_at(&self, offset: Offset) -> Option<Vec<u8>> {
        Some(producer_snapshot::encode(&self.read_producers(offset).await?.ok()?))
    }

    /// As `producers_at`, with the cause if the batches cannot be replayed.
    pub(crate) async fn read_producers(
        &self,
        offset: Offset,
    ) -> Option<Result<ProducerStates, ReadError>> {
        let _stays = self.hold_directory()?;
        let _alone = self.hold_segments().await;
        let reading = {
            let state = self.lock();
            let has_it = state.unavailable.is_none()
                && (state.log.first_base()..=state.log.end()).contains(&offset);
            has_it.then(|| state.log.producers_at(offset))?
        };
        Some(reading.await.map(|restored| restored.producers))
    }

    /// They are durable before the first record is appended. After an earlier crash the log lacks them again.
    pub async fn install_producers(
        self: &Arc<Self>,
        offset: Offset,
        snapshot: &[u8],
    ) -> Result<(), WriteError> {
        let (Some(_stays), Ok(producers)) =
            (self.hold_directory(), producer_snapshot::decode(snapshot))
        else {
            return Ok(());
        };
        let _alone = self.hold_segments().await;
        let is_wanted = |state: &State| {
            state.unavailable.is_none() && state.log.lacks_producers() && state.log.end() == offset
        };
        let written = async {
            let (file, dir) = match self.lock() {
                state if is_wanted(&state) => (
                    state.log.write_producers(snapshot).map_err(WriteError::of_write)?,
                    state.log.dir().to_owned(),
                ),
                _ => return Ok(None),
            };
            file.sync().await.map_err(WriteError::of_sync)?;
            self.env.disk().sync_dir(&dir).await.map_err(WriteError::of_sync).map(|()| Some(file))
        };
        let file = written.await.inspect_err(|error| _ = self.flusher.on_error(error, None))?;
        let mut state = self.lock();
        if let Some(file) = file.filter(|_| is_wanted(&state)) {
            state.log.on_producers_written(producers, file);
            self.report_installed(&state);
            self.mark_changed(&mut state);
        }
        Ok(())
    }
}
