//! What a start does with the journal of one directory. Pure.

use ottla_base::types::DirectoryId;

use super::scan::Damage;
use crate::directory::startup::Copies;

/// Whether the file `unsynced-segments` says that the journal is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Marker {
    Present,
    /// The journal was being created or removed, or the operator accepts a loss.
    Absent,
}

/// The state of the journal's files.
#[derive(Debug)]
pub(super) enum Found {
    Nothing,
    Whole,
    /// The last frame fails its CRC, and nothing says whether it was acknowledged.
    TornEnd,
    Damaged(Damage),
    Unreadable(Unreadable),
    Misplaced(Misplaced),
}

#[derive(Debug, thiserror::Error)]
#[error("cannot read journal-{generation:020}: {error}")]
pub(super) struct Unreadable {
    pub generation: u64,
    pub error: String,
}

/// Files that somebody has copied into this directory.
#[derive(Debug, thiserror::Error)]
pub(super) enum Misplaced {
    #[error(
        "journal-{generation:020} belongs to directory.id={directory}. Move it to that log \
         directory, and put this directory's own journal back"
    )]
    Foreign { generation: u64, directory: DirectoryId },
    #[error(
        "a journal has two files, and a copy of a running node may leave more. Keep \
         journal-{:020} and journal-{:020}, and move the journal's other files away",
        newest[0],
        newest[1]
    )]
    Surplus { newest: [u64; 2] },
}

#[derive(Debug)]
pub(super) enum Action {
    Skip,
    /// Write all intact frames into the segments, and remove the journal.
    Replay(Loss),
    /// Change nothing.
    Refuse(Refusal),
}

/// What a replay must say about acknowledged records.
#[derive(Debug)]
pub(super) enum Loss {
    NotReported,
    LastFlush,
    AnyRecords(Damage),
}

#[derive(Debug)]
pub(super) enum Refusal {
    Damaged(Damage),
    Unreadable(Unreadable),
    Misplaced(Misplaced),
}

pub(super) fn decide(marker: Marker, found: Found, copies: Copies) -> Action {
    use Action::{Refuse, Replay, Skip};
    use Copies::{OnOtherNodes, OnlyHere};
    use Marker::{Absent, Present};

    match (marker, found, copies) {
        (_, Found::Whole, _) => Replay(Loss::NotReported),
        (_, Found::TornEnd, _) => Replay(Loss::LastFlush),
        // A replay would remove files that another directory may need.
        (_, Found::Misplaced(files), _) => Refuse(Refusal::Misplaced(files)),

        (Absent, Found::Nothing, _) => Skip,
        (Absent, Found::Damaged(_) | Found::Unreadable(_), _) => Replay(Loss::NotReported),

        // A read error may pass, so the journal stays.
        (Present, Found::Unreadable(file), _) => Refuse(Refusal::Unreadable(file)),
        (Present, Found::Nothing, OnlyHere) => Refuse(Refusal::Damaged(Damage::BothMissing)),
        (Present, Found::Damaged(damage), OnlyHere) => Refuse(Refusal::Damaged(damage)),
        // After a crash, each replica waits for a peer to confirm its log.
        (Present, Found::Nothing, OnOtherNodes) => Replay(Loss::AnyRecords(Damage::BothMissing)),
        (Present, Found::Damaged(damage), OnOtherNodes) => Replay(Loss::AnyRecords(damage)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn incomplete() -> [Found; 3] {
        let unreadable = Unreadable { generation: 1, error: "EIO".to_owned() };
        let damage = Damage::OneMissing { beside: 1 };
        [Found::Nothing, Found::Damaged(damage), Found::Unreadable(unreadable)]
    }

    #[test]
    fn a_needed_journal_is_never_incomplete_in_silence() {
        for found in incomplete() {
            let action = decide(Marker::Present, found, Copies::OnlyHere);
            assert!(matches!(action, Action::Refuse(_)), "{action:?}");
        }

        for found in incomplete() {
            let action = decide(Marker::Present, found, Copies::OnOtherNodes);
            assert!(matches!(action, Action::Refuse(_) | Action::Replay(Loss::AnyRecords(_))));
        }
    }

    #[test]
    fn without_the_marker_no_damage_stops_a_start() {
        for copies in [Copies::OnlyHere, Copies::OnOtherNodes] {
            for found in incomplete() {
                let action = decide(Marker::Absent, found, copies);
                assert!(!matches!(action, Action::Refuse(_)), "{action:?}");
            }
        }
    }
}
