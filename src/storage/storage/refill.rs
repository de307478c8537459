//! Repairs the segment that keeps a log from opening.
//!
//! | Durable step | A start after it finds |
//! |---|---|
//! | 1. A copy with the missing batches is written as `.log.tmp` | the damaged segment, and removes the copy |
//! | 2. The copy takes the name of the segment | the repaired segment |
//!
//! The log is then opened as any other. It is quarantined only after a repair has failed.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use crate::env::erased::DynEnv;
use crate::log::patch::Patch;
use crate::log::unopened::UnopenedLog;
use crate::log::unopened::refill::KnownOffsets;
use crate::partition::corruption::Survey;
use crate::partition::repair::{RepairError, check_room};
use crate::storage::Storage;
use crate::storage::open::LogToOpen;
use crate::storage::state::ReplicaEvent;
use crate::types::{Offset, TopicIdPartition};

impl LogToOpen {
    pub fn path(&self) -> PathBuf {
        self.located.directory.files.log_path(&self.name())
    }
}

impl Storage {
    /// The log of this partition, if recovery has refused it.
    pub fn damaged_log(&self, id: TopicIdPartition) -> Option<LogToOpen> {
        self.partitions.damaged().into_iter().find(|log| log.id() == id)
    }

    /// Finds the holes in the segment at `base` that copies from elsewhere can fill.
    pub async fn survey_unopened(&self, log: &LogToOpen, base: Offset) -> io::Result<Survey> {
        let image = self.image();
        let registration =
            image.partition(log.topic.id, log.index).ok_or(io::ErrorKind::NotFound)?;
        let checkpointed = log.located.directory.startup_offsets(&log.name()).unwrap_or_default();
        let known = KnownOffsets {
            recovery_point: checkpointed.recovery_point,
            synced_end: log.located.synced_end(&log.name()),
            epoch_max: registration.leader_epoch,
        };

        let found = self.list_unopened(log)?.survey(base, known).await?;
        Ok(Survey::of_unopened(base, found))
    }

    /// Puts `patches` in the place of their holes, and has the log opened again.
    pub async fn refill(
        &self,
        log: &LogToOpen,
        survey: &Survey,
        patches: Vec<Patch>,
    ) -> Result<(), RepairError> {
        let directory = &log.located.directory;
        let patch_bytes: u64 = patches.iter().map(Patch::size_bytes).sum();
        check_room(&self.env, &directory.flusher, survey.size_bytes + patch_bytes)?;

        // The copy may take long, so the metadata is applied meanwhile, and may remove the replica.
        let files = self.list_unopened(log).map_err(|_| RepairError::Busy)?;
        let written = files.write_copy(survey.base, patches).await;

        let _locked = self.lock_replicas().await;
        let Some(log) = self.still_damaged(log) else { return Err(RepairError::Busy) };
        if directory.flusher.offline().is_some() {
            return Err(RepairError::Busy);
        }
        written?;
        files.publish_copy(survey.base).await?;

        self.partitions.apply(directory, log.id(), ReplicaEvent::Repaired(Box::new(log)));
        Ok(())
    }

    /// Allows that a log whose repair has failed is reported as lost, and quarantined.
    pub async fn on_refill_failed(&self, log: &LogToOpen) {
        let _locked = self.lock_replicas().await;
        let Some(mut log) = self.still_damaged(log) else { return };

        log.awaits_repair = false;
        let directory = log.located.directory.clone();
        self.partitions.apply(&directory, log.id(), ReplicaEvent::DamageFound(Box::new(log)));
    }

    /// The present state of `log`, unless it has left its place. The caller holds `lock_replicas`.
    fn still_damaged(&self, log: &LogToOpen) -> Option<LogToOpen> {
        let current = self.damaged_log(log.id())?;
        Arc::ptr_eq(&current.located.directory, &log.located.directory).then_some(current)
    }

    fn list_unopened(&self, log: &LogToOpen) -> io::Result<UnopenedLog<DynEnv>> {
        let checkpointed = log.located.directory.startup_offsets(&log.name()).unwrap_or_default();
        let has_gaps = log.config.cleanup_policy.compact || checkpointed.cleaned_end.is_some();
        UnopenedLog::list(&self.env, &log.path(), has_gaps)
    }
}
