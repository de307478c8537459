//! Rebuilds the indexes of a log in use: when a read finds one corrupt, and behind the scrubber.

use std::ops::Range;
use std::sync::Arc;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::Offset;

use crate::log::index_check::{IndexCheck, IndexFault, SegmentToCheck};
use crate::log::read::ReadError;
use crate::log::write_error::WriteError;
use crate::partition::Partition;
use crate::partition::corruption::LayoutVersion;

/// How often a check of the active segment reads on, because more transactions were aborted.
const CATCH_UPS_MAX: usize = 16;

/// What the scrubber keeps between two steps in a segment.
#[derive(Default)]
pub struct IndexScrub(Option<(SegmentVersion, IndexCheck)>);

/// While this stays the same, so do the batches of a closed segment.
#[derive(Clone, Copy, PartialEq, Eq)]
struct SegmentVersion {
    base: Offset,
    truncations: u32,
    replacements: u64,
}

impl Partition {
    /// Follows the scrubber, whose last step has left the batches at `verified` in the page cache.
    /// At the end of a closed segment, wrong indexes are replaced.
    pub async fn scrub_indexes(&self, scrub: &mut IndexScrub, verified: Range<Offset>) {
        let Some(_stays) = self.hold_directory() else { return };
        let _alone = self.hold_segments().await;
        let version = {
            let state = self.lock();
            let (base, _) = state.log.segment_of(Offset(verified.end.0 - 1).max(verified.start));
            let truncations = state.log.truncations();
            SegmentVersion { base, truncations, replacements: state.replacements }
        };
        let Some(segment) = self.segment_to_check(version.base) else { return };
        if segment.is_active() {
            return;
        }

        // The scrubber reports corrupt batches itself, and its next pass checks these indexes.
        let begun = match scrub.0.take() {
            Some((earlier, check)) if earlier == version => Ok(check),
            _ => segment.begin().await,
        };
        let Ok(mut check) = begun else { return };
        if verified.end >= segment.end() {
            let _ = self.finish_index_check(segment, check).await;
        } else {
            let _ = segment.read(&mut check, verified.end).await;
            scrub.0 = Some((version, check));
        }
    }

    /// Reads the segment at `base`, and replaces those of its indexes that are wrong.
    pub async fn rebuild_indexes(self: &Arc<Self>, base: Offset) {
        let Some(_stays) = self.hold_directory() else { return };
        let _alone = self.hold_segments().await;

        self.roll_for_index_fault(base);
        // The caller knows of the corrupt batches.
        let _ = self.check_indexes(base).await;
    }

    /// To be called when a search that began at `version` has done without an index. The fault may
    /// be that of a batch, so the segment is surveyed before `rebuild_indexes`.
    pub(super) fn report_index_fault(&self, fault: IndexFault, version: LayoutVersion) {
        let mut state = self.lock();
        if state.layout_version() != version || state.unavailable.is_some() {
            return;
        }

        if let Some(base) = state.log.on_index_fault(fault) {
            self.queue_survey(&mut state, base);
        }
    }

    /// Only the indexes of a closed segment can be replaced. If the log cannot roll now, they wait
    /// for the scrubber.
    fn roll_for_index_fault(self: &Arc<Self>, base: Offset) {
        let now_ms = self.env.clock().wall_ms();
        let mut state = self.lock();
        let may_roll = state.unavailable.is_none() && state.truncation.is_none();
        if !may_roll || !state.log.has_active_index_fault(base) {
            return;
        }

        if let Err(error) = state.log.roll_for_cleaning(now_ms) {
            return self.take_offline_if_failed(&state, &error);
        }

        // If the flush is refused, the directory is offline, which it reports itself.
        self.mark_changed(&mut state);
        let _ = self.flusher.request_flush(self);
    }

    /// As `repair_index_after`, for a read that may pass several wrong indexes. `repaired` is the
    /// segment of the last one. A read meets them in order, so each is repaired at most once.
    pub(super) async fn repair_next_index(
        &self,
        error: &ReadError,
        repaired: &mut Option<Offset>,
    ) -> bool {
        let &ReadError::TxnIndex { base } = error else { return false };
        repaired.replace(base) < Some(base) && self.repair_index_after(error).await
    }

    /// Whether a read has failed because of an index that is right now, and can be retried.
    pub(super) async fn repair_index_after(&self, error: &ReadError) -> bool {
        let &ReadError::TxnIndex { base } = error else { return false };
        let Some(_stays) = self.hold_directory() else { return false };
        let _alone = self.hold_segments().await;

        // Another reader may have come first.
        if self.is_txn_index_intact(base).await {
            return true;
        }
        if let Err(error @ ReadError::Damaged { base, .. }) = self.check_indexes(base).await {
            self.report_damage(&mut self.lock(), base, &error);
        }
        self.is_txn_index_intact(base).await
    }

    async fn is_txn_index_intact(&self, base: Offset) -> bool {
        let Some(segment) = self.segment_to_check(base) else { return false };
        segment.txn_index_matches_checksum().await
    }

    fn segment_to_check(&self, base: Offset) -> Option<SegmentToCheck> {
        let state = self.lock();
        state.log.segment_to_check(base).filter(|_| state.unavailable.is_none())
    }

    async fn check_indexes(&self, base: Offset) -> Result<(), ReadError> {
        let Some(segment) = self.segment_to_check(base) else { return Ok(()) };
        let check = segment.begin().await?;
        self.finish_index_check(segment, check).await
    }

    async fn finish_index_check(
        &self,
        mut segment: SegmentToCheck,
        mut check: IndexCheck,
    ) -> Result<(), ReadError> {
        let base = segment.base();
        let was_closed = !segment.is_active();
        for _ in 0..CATCH_UPS_MAX {
            segment.read(&mut check, segment.end()).await?;
            let is_right = segment.txn_index_matches(&mut check).await?;

            let mut state = self.lock();
            if state.unavailable.is_some() {
                return Ok(());
            }
            if is_right {
                break;
            }
            if state.log.has_aborted_since(&segment) {
                segment = state.log.segment_to_check(base).ok_or(ReadError::SegmentMissing)?;
                continue;
            }

            let written = state.log.rewrite_txn_index(&check, base);
            drop(state);
            if let Err(error) = written {
                self.flusher.on_error(&WriteError::of_write(error), None);
                return Ok(());
            }
            break;
        }

        if was_closed {
            match segment.replace_sparse_indexes(check).await {
                Ok(None) => {}
                Ok(Some(largest_ms)) => {
                    self.lock().log.on_sparse_indexes_replaced(base, largest_ms)
                }
                Err(error) => _ = self.flusher.on_error(&error, None),
            }
        }
        Ok(())
    }
}
