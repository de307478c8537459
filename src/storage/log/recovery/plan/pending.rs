//! Decides what the first flush and the first checkpoint after an opening must make durable, and
//! the recovery point until then.

use ottla_base::types::Offset;

use super::snapshots::{Extent, Reading};
use crate::log::recovery::facts::{EpochFile, LastStop, LogFacts};

/// How the small files beside the segments compare with the recovered log.
#[derive(Clone, Copy, Debug)]
pub struct SmallFiles {
    pub epochs: EpochFile,
    /// The file of the leader epochs has an epoch at the end of the log, without a record.
    pub has_empty_epoch: bool,
    /// The file of the leader epochs has epochs below the start of the log.
    pub has_epochs_below_start: bool,
    /// The directory has a file of checksums.
    pub has_checksums: bool,
    /// The recorded checksums are not those of the recovered segments and epochs.
    pub are_checksums_outdated: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingWork {
    pub recovery_point: Offset,
    /// The first flush syncs the directory of the log.
    pub syncs_directory: bool,
    /// The first flush syncs the log directory, which has the name of the log.
    pub syncs_parent: bool,
    /// The file of the leader epochs keeps an epoch that the log has forgotten.
    pub keeps_empty_epoch: bool,
    /// The first checkpoint writes the leader epochs.
    pub writes_epochs: bool,
    /// A file of checksums exists, which each checkpoint must keep true.
    pub has_checksums: bool,
    /// The first checkpoint writes the checksums.
    pub writes_checksums: bool,
}

pub fn plan(known: &LogFacts, start: Offset, extent: Extent, files: SmallFiles) -> PendingWork {
    let recovery_point = match extent.reading {
        Reading::Tail => extent.end,
        // The next checkpoint must cover what the scan has rebuilt, before the point may rise.
        Reading::Scan => known.recovery_point.clamp(start, extent.end),
    };

    // After a crash the names of the newest files may not be durable, nor the removal of truncated
    // ones. If no segment lies below the recovery point, the name of the log itself may be new.
    let syncs_directory = known.stop == LastStop::Crash;
    let syncs_parent = syncs_directory && extent.first_base >= known.recovery_point;

    // An epoch without records is forgotten, as in Kafka. The file need not be written for that.
    let writes_epochs = files.has_epochs_below_start
        || files.epochs != EpochFile::Right
        || extent.reading == Reading::Scan;

    PendingWork {
        recovery_point,
        syncs_directory,
        syncs_parent,
        keeps_empty_epoch: files.has_empty_epoch,
        writes_epochs,
        has_checksums: files.has_checksums,
        writes_checksums: files.are_checksums_outdated,
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::types::TopicId;

    use super::*;
    use crate::log::LogConfig;
    use crate::log::recovery::CheckpointState;

    const INTACT: SmallFiles = SmallFiles {
        epochs: EpochFile::Right,
        has_empty_epoch: false,
        has_epochs_below_start: false,
        has_checksums: true,
        are_checksums_outdated: false,
    };

    /// The log has the offsets from 2 up to 9.
    fn planned(recovery_point: i64, reading: Reading, files: SmallFiles) -> PendingWork {
        let state = CheckpointState {
            clean_shutdown: reading == Reading::Tail,
            recovery_point: Offset(recovery_point),
            ..CheckpointState::default()
        };
        let known = LogFacts::new(TopicId([7; 16]), &LogConfig::default(), state);
        plan(&known, Offset(2), Extent { first_base: Offset(2), end: Offset(9), reading }, files)
    }

    #[test]
    fn a_clean_start_leaves_no_work() {
        let work = planned(9, Reading::Tail, SmallFiles { has_empty_epoch: true, ..INTACT });

        assert_eq!(work.recovery_point, Offset(9));
        assert!(!work.syncs_directory && !work.writes_epochs && !work.writes_checksums);
    }

    #[test]
    fn after_a_crash_the_recovery_point_stays_and_new_names_are_synced() {
        let old_log = planned(5, Reading::Scan, INTACT);
        assert_eq!(old_log.recovery_point, Offset(5));
        assert!(old_log.syncs_directory && !old_log.syncs_parent && old_log.writes_epochs);

        let new_log = planned(0, Reading::Scan, INTACT);
        assert_eq!(new_log.recovery_point, Offset(2));
        assert!(new_log.syncs_parent);
    }

    #[test]
    fn a_file_of_epochs_that_differs_is_written_again() {
        let incomplete = SmallFiles { epochs: EpochFile::Incomplete, ..INTACT };
        let too_long = SmallFiles { has_epochs_below_start: true, ..INTACT };

        assert!(planned(9, Reading::Tail, incomplete).writes_epochs);
        assert!(planned(9, Reading::Tail, too_long).writes_epochs);
    }
}
