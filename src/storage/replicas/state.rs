//! The state of a replica in one log directory, and its transitions. Pure.
//!
//! A replica without a state has no files there. `P` is the open partition, `L` what it takes to open the log,
//! and `M` a move to another directory.

use ottla_base::types::Instant;

use crate::directory::name::{LogState, TopicPartition};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ReplicaState<P, L, M> {
    /// It is opened when the disk allows that.
    Waiting(L),
    /// It lacks synced records, and stays as it is until another broker has them all.
    Damaged(L),
    /// It could not be opened. The next change of its metadata causes another attempt.
    Failed,
    Open(P),
    /// It is served while it is copied to another directory.
    Moving(P, M),
    /// It has left, and its log still has its name.
    Deleting,
    /// The same after an error.
    Undeleted(Box<UndeletedLog>),
}

/// A log that has to lose its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct UndeletedLog {
    pub name: TopicPartition,
    pub rename_to: LogState,
    pub failed_at: Instant,
}

#[derive(Clone, Debug)]
pub(super) enum ReplicaEvent<P, L, M> {
    Opened(P),
    Postponed(L),
    OpenFailed,
    DamageFound(L),
    /// The damaged files were set aside.
    Quarantined(L),
    MoveBegun(M),
    MoveAbandoned,
    /// It belongs on another broker, in another directory, or nowhere.
    Removed,
    Deleted,
    DeletionFailed(Box<UndeletedLog>),
}

impl<P, L, M> ReplicaState<P, L, M> {
    /// The state after `event`. Panics if the event cannot happen in `state`.
    pub fn next(state: Option<Self>, event: ReplicaEvent<P, L, M>) -> Option<Self> {
        use ReplicaEvent as On;
        use ReplicaState::{Damaged, Deleting, Failed, Moving, Open, Undeleted, Waiting};
        // Two logs on the same files would overwrite each other, and a damaged one must not be served.
        let may_open = matches!(state, None | Some(Waiting(_) | Failed | Undeleted(_)));
        Some(match (state, event) {
            (_, On::Opened(partition)) if may_open => Open(partition),
            (_, On::Postponed(log)) if may_open => Waiting(log),
            (_, On::OpenFailed) if may_open => Failed,
            (_, On::DamageFound(log)) if may_open => Damaged(log),
            (Some(Damaged(_)), On::DamageFound(log)) => Damaged(log),
            (Some(Damaged(_)), On::Quarantined(log)) => Waiting(log),
            (Some(Open(partition) | Moving(partition, _)), On::MoveBegun(to)) => {
                Moving(partition, to)
            }
            (Some(Moving(partition, _)), On::MoveAbandoned) => Open(partition),
            (Some(_), On::Removed) => Deleting,
            // It has come back during its deletion, and waits for the end of that.
            (Some(Deleting), On::Postponed(log))
            | (Some(Waiting(log)), On::Deleted | On::DeletionFailed(_)) => Waiting(log),
            (None | Some(Deleting | Undeleted(_)), On::Deleted) => return None,
            (None | Some(Deleting | Undeleted(_)), On::DeletionFailed(log)) => Undeleted(log),
            (state, event) => panic!(
                "no transition from state {:?} by event {:?}",
                state.as_ref().map(std::mem::discriminant),
                std::mem::discriminant(&event)
            ),
        })
    }

    pub fn partition(&self) -> Option<&P> {
        match self {
            ReplicaState::Open(partition) | ReplicaState::Moving(partition, _) => Some(partition),
            _ => None,
        }
    }

    /// Whether the replica belongs here, and is not served.
    pub fn is_unopened(&self) -> bool {
        matches!(self, ReplicaState::Waiting(_) | ReplicaState::Damaged(_) | ReplicaState::Failed)
    }

    /// Whether the replica belongs here. That holds in at most one directory.
    pub fn is_assigned(&self) -> bool {
        self.is_unopened() || self.partition().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::ReplicaEvent::{
        DamageFound, Deleted, MoveBegun, Opened, Postponed, Quarantined, Removed,
    };
    use super::*;

    fn after(events: &[ReplicaEvent<u8, (), ()>]) -> Option<ReplicaState<u8, (), ()>> {
        events.iter().cloned().fold(None, ReplicaState::next)
    }

    #[test]
    fn a_replica_that_comes_back_outlives_its_deletion() {
        assert_eq!(after(&[Opened(1), MoveBegun(()), Removed, Deleted]), None);
        assert_eq!(
            after(&[Opened(1), Removed, Postponed(()), Deleted]),
            Some(ReplicaState::Waiting(()))
        );
    }

    #[test]
    fn files_that_are_in_use_damaged_or_being_deleted_are_not_opened() {
        for before in [MoveBegun(()), Removed] {
            assert!(std::panic::catch_unwind(|| after(&[Opened(1), before, Opened(2)])).is_err());
        }
        assert!(std::panic::catch_unwind(|| after(&[DamageFound(()), Opened(2)])).is_err());
        assert_eq!(
            after(&[DamageFound(()), Quarantined(()), Opened(2)]),
            Some(ReplicaState::Open(2))
        );
    }
}
