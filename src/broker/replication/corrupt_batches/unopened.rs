//! Repairs the segment that keeps a log from opening. The sources need not be open either, so the
//! replicas become whole also when none of them could be opened.

use super::schedule::{Schedule, SegmentId};
use super::sources::Sources;
use super::{BatchRepair, log_repaired, log_unrepaired, prefetch};
use crate::directory::LogDirectory;
use crate::log::cleaner::CleanError;
use crate::log::patch::{Fit, Patch, PatchError};
use crate::log::segment::{FileKind, segment_path};
use crate::partition::corruption::Survey;
use crate::partition::repair::RepairError;
use crate::storage::open::LogToOpen;

impl BatchRepair {
    /// The attempt for a segment whose partition is not open in `directory`.
    pub(super) async fn attempt_unopened(
        &self,
        directory: &LogDirectory,
        segment: SegmentId,
        schedule: &mut Schedule,
    ) {
        let (id, base) = segment;
        let log = self.storage.damaged_log(id);
        let Some(log) = log.filter(|log| log.path().starts_with(directory.files.path())) else {
            return self.on_settled(segment, 0, schedule);
        };

        // The image is taken first: a failure says little if a peer came only during the attempt.
        let image = self.cluster.image();
        let Some(registration) = image.partition(id.0, id.1) else {
            // A start opens its logs before it publishes their image.
            schedule.on_failed(segment, 0, self.now());
            return;
        };

        let survey = self.storage.survey_unopened(&log, base).await;
        let Some(survey) = survey.ok().filter(|survey| !survey.holes.is_empty()) else {
            self.storage.on_refill_failed(&log).await;
            return self.on_settled(segment, 0, schedule);
        };

        let partition = format!("{}-{}", log.topic.name, log.index);
        let file = segment_path(&log.path(), base, FileKind::Log);
        let error = match self.refill(&log, &survey).await {
            Ok(fetched_bytes) => {
                log_repaired(&partition, &file.display(), &survey, fetched_bytes);
                return self.on_settled(segment, 0, schedule);
            }
            Err(error) => error,
        };

        if let RepairError::Rewrite(CleanError::Write(error)) = &error {
            directory.flusher.on_error(error, None);
        }
        let failure = schedule.on_failed(segment, survey.size_bytes, self.now());
        if failure.is_log_due {
            log_unrepaired(&partition, &file.display(), &survey.holes[0], &error);
        }
        let is_active_peer = |id| id != self.cluster.node && image.active_epoch(id).is_some();
        if failure.is_lasting && registration.complete_replicas().any(is_active_peer) {
            self.storage.on_refill_failed(&log).await;
        }
    }

    /// Fills at least one hole. Returns the bytes that it has fetched.
    async fn refill(&self, log: &LogToOpen, survey: &Survey) -> Result<u64, RepairError> {
        let mut sources = Sources::new(&self.cluster, &self.store, log.id());
        let mut patches = prefetch(survey, &mut sources).await?;

        patches.retain(|patch| {
            patch.missing().is_none() && matches!(patch.fit(&survey.rules), Ok(Fit::Exact))
        });
        if patches.is_empty() {
            return Err(PatchError::NoCopy(survey.holes[0].offsets.start).into());
        }

        let fetched_bytes = patches.iter().map(Patch::size_bytes).sum();
        self.storage.refill(log, survey, patches).await?;
        Ok(fetched_bytes)
    }
}
