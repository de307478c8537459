//! The sensitive moments of one node, and who waits for them.
//!
//! Disk and world say when a window opens. A fault that waits for one is carried out soon after, as
//! its plan says, so that faults meet syncs, rolls and recoveries far more often than by chance.

use std::sync::{Arc, Mutex};

use ottla_base::limits::bound::Bound;
use serde::{Deserialize, Serialize};

/// Faults wait for a step of this work.
pub const LONG_WORK: [Bound; 8] = [
    Bound::LogsPerCheckpoint,
    Bound::UnsyncedCleanedBytes,
    Bound::CopyStepBytes,
    Bound::ElectionRecords,
    Bound::CoordinatorBatchBytes,
    Bound::DeadLetters,
    Bound::BlockBytes,
    Bound::ObjectBytes,
];

/// What a broker may be in the middle of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Window {
    /// Bytes wait for a sync that has not begun.
    Unsynced,
    Syncing,
    /// From the start of a process until it serves.
    Recovering,
    /// Names were created, renamed or removed, and no sync covers that: a segment rolls, a topic
    /// comes or goes.
    Renaming,
    /// A small file is being replaced: a checkpoint, a snapshot, the vote.
    Replacing,
    /// A compacted segment takes the place of others.
    Swapping,
    /// A sync begins, of a kind that has been rare in this run (`disk/steps.rs`). Faults take these one at a time.
    RareStep,
    /// The node has received a request that changes something.
    Change,
    /// The node has received such a request once more, because the first attempt failed or got no response.
    Retry,
    /// Something has just happened on any node.
    After(Milestone),
    /// On any node a step of some work has reached this bound, and another step follows.
    Step(Bound),
}

/// What may come about in a cluster. Faults wait for these, and a batch says how many runs reached each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Milestone {
    /// A leader has written records of a client, and not synced them yet.
    RecordsAppended,
    /// The same of a follower.
    RecordsCopied,
    ReplicaTruncated,
    /// The controller has written a change of a partition, which is not committed yet.
    PartitionChangeWritten,
    /// The same of an option.
    ConfigWritten,
    LeaderChanged,
    LeaderLost,
    /// A broker appends as a leader, and another one was elected.
    TwoLeaders,
    EligibleReplicaElected,
    IsrGrown,
    IsrShrunk,
    ReassignmentBegun,
    PartitionMoved,
    DamagedReplicaReplaced,
    /// It has lost committed records, and nothing on its disk shows that.
    ShortReplicaElected,
    /// Not the first one.
    ControllerElected,
    MetadataTruncated,
    SnapshotInstalled,
    VotersChanged,
    LogCompacted,
}

impl Milestone {
    pub const ALL: [Milestone; 20] = [
        Milestone::RecordsAppended,
        Milestone::RecordsCopied,
        Milestone::ReplicaTruncated,
        Milestone::PartitionChangeWritten,
        Milestone::ConfigWritten,
        Milestone::LeaderChanged,
        Milestone::LeaderLost,
        Milestone::TwoLeaders,
        Milestone::EligibleReplicaElected,
        Milestone::IsrGrown,
        Milestone::IsrShrunk,
        Milestone::ReassignmentBegun,
        Milestone::PartitionMoved,
        Milestone::DamagedReplicaReplaced,
        Milestone::ShortReplicaElected,
        Milestone::ControllerElected,
        Milestone::MetadataTruncated,
        Milestone::SnapshotInstalled,
        Milestone::VotersChanged,
        Milestone::LogCompacted,
    ];

    /// Its name in the coverage of a report.
    pub fn name(self) -> String {
        format!("{self:?}")
    }
}

impl Window {
    /// Those that every run has.
    pub const ALL: [Window; 5] = [
        Window::Unsynced,
        Window::Syncing,
        Window::Recovering,
        Window::Renaming,
        Window::Replacing,
    ];
}

type Action = Box<dyn FnOnce() + Send>;

#[derive(Clone, Default)]
pub struct Triggers {
    waiting: Arc<Mutex<Vec<(Window, Action)>>>,
}

impl Triggers {
    /// Calls `then` when `window` opens next. It is called from within what opens the window: it
    /// may plan things, not do them.
    pub fn on_next(&self, window: Window, then: impl FnOnce() + Send + 'static) {
        self.waiting.lock().unwrap().push((window, Box::new(then)));
    }

    pub fn is_awaited(&self, window: Window) -> bool {
        self.waiting.lock().unwrap().iter().any(|(awaited, _)| *awaited == window)
    }

    pub fn fire(&self, window: Window) {
        let called: Vec<_> = {
            let mut waiting = self.waiting.lock().unwrap();
            let count = if window == Window::RareStep { 1 } else { usize::MAX };
            waiting.extract_if(.., |(awaited, _)| *awaited == window).take(count).collect()
        };
        called.into_iter().for_each(|(_, then)| then());
    }

    /// Nobody waits any more.
    pub fn clear(&self) {
        self.waiting.lock().unwrap().clear();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[test]
    fn who_waits_is_called_once_when_the_window_opens() {
        let (triggers, called) = (Triggers::default(), Arc::new(AtomicU32::new(0)));
        for window in [Window::Syncing, Window::Recovering] {
            let called = called.clone();
            triggers.on_next(window, move || {
                called.fetch_add(1, Ordering::Relaxed);
            });
        }
        for _ in 0..2 {
            triggers.fire(Window::Syncing);
            assert_eq!(called.load(Ordering::Relaxed), 1);
        }
        triggers.clear();
        triggers.fire(Window::Recovering);
        assert_eq!(called.load(Ordering::Relaxed), 1);
    }
}
