//! Everything that a partition reports: log lines for operators, and probes for the simulator. In
//! production the probes compile to nothing.

use std::time::Duration;

use ottla_base::cause;
use ottla_base::env::Env;
use ottla_base::env::probe::{Cause, CleaningRules, Event, RetentionRules};
use ottla_base::types::{LeaderEpoch, Offset, TopicId};
use ottla_config::tables::topic::TopicConfig;
use ottla_protocol::records::batch::BatchHeader;
use tracing::error;

use crate::log::append::{AppendError, AppendInfo};
use crate::log::probes::probe_sequence;
use crate::log::producer_state::ProducerError;
use crate::log::read::{FileSlice, ReadError};
use crate::log::write_error::is_out_of_resources;
use crate::partition::fetch::FetchParams;
use crate::partition::{Partition, State};

impl Partition {
    fn probe(&self, event: impl FnOnce(TopicId, i32) -> Event) {
        self.env.probe(|| event(self.topic_id, self.index));
    }

    pub(super) fn report_configured(&self, config: &TopicConfig) {
        let (synced, segment_ms) = (config.flush_messages <= 1, config.segment_ms);
        self.probe(|topic, partition| Event::Configured { topic, partition, synced, segment_ms });
    }

    pub(super) fn report_appended(&self, info: &AppendInfo, epoch: LeaderEpoch) {
        let (base, end) = (info.base, info.end);
        self.probe(|topic, partition| Event::Appended { topic, partition, base, end, epoch });
    }

    /// A batch of the leader was appended.
    pub(super) fn report_replicated(&self, batch: &BatchHeader) {
        let (base, end, epoch) = (batch.base_offset(), batch.next_offset(), batch.leader_epoch());
        self.probe(|topic, partition| Event::Replicated { topic, partition, base, end, epoch });
    }

    /// Records that the leader does not have were cut off.
    pub(super) fn report_truncated(&self, (start, end): (Offset, Offset)) {
        self.probe(|topic, partition| Event::Truncated { topic, partition, start, end });
    }

    /// A batch was recognized as a duplicate.
    pub(super) fn report_duplicate(&self, batch: &BatchHeader, known: &AppendInfo) {
        let Some(sent) = probe_sequence(batch) else { return };
        let (base, end) = (known.base, known.end);
        self.probe(|topic, partition| Event::DuplicateBatch { topic, partition, base, end, sent });
    }

    pub(super) fn report_refused(&self, batch: &BatchHeader, error: &AppendError) {
        if let AppendError::Producer(ProducerError::OutOfOrderSequence { .. }) = error
            && let Some(sent) = probe_sequence(batch)
        {
            self.probe(|topic, partition| Event::OutOfOrderSequence { topic, partition, sent });
        }
    }

    pub(super) fn report_durable(&self, end: Offset) {
        self.probe(|topic, partition| Event::Durable { topic, partition, end });
    }

    pub(super) fn report_high_watermark(&self, epoch: LeaderEpoch, offset: Offset) {
        self.probe(|topic, partition| Event::HighWatermark { topic, partition, epoch, offset });
    }

    /// The response to a consumer's fetch has this slice.
    pub fn report_fetched(&self, params: &FetchParams, limit: Offset, found: &FileSlice) {
        if found.len > 0 && !params.from_follower {
            let (from, at, len) = (params.fetch_offset, found.at, found.len);
            self.probe(|topic, partition| Event::Fetched {
                topic,
                partition,
                from,
                at,
                len,
                limit,
            });
        }
    }

    /// The wait time of a fetch is over. It has waited since its last read, `waited` ago, for at least
    /// `bytes_min` in all its partitions.
    pub fn report_fetch_expired(
        &self,
        (from, bytes_max): (Offset, u32),
        limit: Offset,
        bytes_min: u64,
        waited: Duration,
    ) {
        self.probe(|topic, partition| Event::FetchExpired {
            topic,
            partition,
            from,
            limit,
            bytes_min,
            bytes_max,
            waited,
        });
    }

    pub(super) fn report_delete_records(&self, start: Offset) {
        self.probe(|topic, partition| Event::DeleteRecordsRequested { topic, partition, start });
    }

    pub(super) fn report_log_start(&self, start: Offset, cause: Cause) {
        self.probe(|topic, partition| Event::LogStartMoved { topic, partition, start, cause });
    }

    /// Segments before `first` will be deleted, by the options of the log.
    pub(super) fn report_segments_expired(&self, state: &State, first: Offset, now_ms: i64) {
        let config = state.log.config();
        let deletes = |limit: Option<u64>| limit.filter(|_| config.cleanup_delete);
        let retention_ms = deletes(config.retention_ms);
        let retention_bytes = deletes(config.retention_bytes);
        let (retention_ms, retention_bytes) = if state.config.is_tiered() {
            state.config.local_retention()
        } else {
            (retention_ms, retention_bytes)
        };
        let rules = RetentionRules { now_ms, retention_ms, retention_bytes };
        self.probe(|topic, partition| Event::SegmentsExpired { topic, partition, first, rules });
    }

    /// A cleaned segment is complete on the disk, and will replace the segments `old`.
    pub(super) fn report_cleaned(&self, old: &[Offset], rules: CleaningRules) {
        self.probe(|topic, partition| {
            let old = old.to_vec();
            Event::SegmentsCleaned { topic, partition, old, rules }
        });
    }

    pub(super) fn report_replaced(&self, base: Offset) {
        self.probe(|topic, partition| Event::SegmentsReplaced { topic, partition, base });
    }

    /// Reports the state of all producers. `expired_at_ms` is set if idle ones were removed just now.
    pub(super) fn report_producers(&self, state: &State, expired_at_ms: Option<i64>) {
        // While some indexes are only in memory, the log cannot be compared with the disk.
        if !state.log.has_unwritten_indexes() {
            self.probe(|topic, partition| Event::ProducersChecked {
                topic,
                partition,
                producers: state.log.probe_producers(expired_at_ms),
            });
        }
    }

    pub(super) fn report_installed(&self, state: &State) {
        self.probe(|topic, partition| Event::ProducersInstalled {
            topic,
            partition,
            producers: state.log.probe_producers(None),
        });
    }

    pub(super) fn report_deleted(&self) {
        self.probe(|topic, partition| Event::LogDeleted { topic, partition });
    }

    /// Has the segment of a failed read repaired, and logs that once.
    pub(super) fn report_damage(&self, state: &mut State, from: Offset, error: &ReadError) {
        // Too many files are open, which is no damage.
        if matches!(error, ReadError::Io(error) if is_out_of_resources(error)) {
            return;
        }

        // The directory may have lost its name during the read.
        if state.is_deleted() {
            return;
        }

        // A search may fail in a later segment than it began in.
        let from = match error {
            ReadError::Damaged { base, .. } => from.max(*base),
            _ => from,
        };
        self.queue_survey(state, from);

        // Only the survey can tell damage from old gaps, and the repair logs what it finds.
        if matches!(error, ReadError::Damaged { .. }) && !state.log.has_gaps() {
            return;
        }

        let (segment, next) = state.log.segment_of(from);
        if state.damage_reported.insert(segment) {
            let file = format!("{:020}.log", segment.0);
            error!(name: cause::FAILED_CALL, log = %self, %segment, %next, %file, %error,
                "records are missing or damaged, and reads \
                of them are refused until they are repaired from another copy: without one, put the \
                file back, or delete the records before the next one");
        }
    }
}
