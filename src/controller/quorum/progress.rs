//! The progress of each replica, as the leader knows it, and the committed offset that follows from it. Pure.
//!
//! The fetch offset of a replica is its acknowledgement: everything below it is durable there. The leader
//! counts itself only up to its own durable end. Its sync runs in parallel with the fetches of followers,
//! and if unsynced records counted, a power loss could remove committed records.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_base::types::{Instant, NodeId, Offset};

use crate::quorum::voters::{ReplicaKey, VoterSet};

/// An observer is forgotten when it has not fetched for this time.
const OBSERVER_IDLE_MAX: Duration = Duration::from_secs(300);
/// The most observers that are remembered, because any client may fetch with any id.
const OBSERVERS_MAX: usize = 256;

#[derive(Clone, Debug)]
pub struct Progress {
    /// The start of this leader's epoch. Earlier records are committed only together with one of this
    /// epoch.
    epoch_start: Offset,
    since: Instant,
    replicas: BTreeMap<ReplicaKey, ReplicaProgress>,
    /// For each voter that has come with another directory, its key before that.
    replaced: BTreeMap<NodeId, ReplicaKey>,
    /// Voters whose earlier directory has fetched again. Two processes have that id, and each could be part of
    /// another majority. Neither counts in this epoch, also when one falls silent: it may only be cut off.
    doubled: BTreeSet<NodeId>,
}

/// The progress of one replica. The times of the wall clock are only for DescribeQuorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaProgress {
    /// Everything below is durable at the replica. -1 until its log was compared with ours.
    pub end: Offset,
    pub fetched_at: Instant,
    pub fetched_wall_ms: i64,
    /// When the replica last had all records of the leader.
    pub caught_up_wall_ms: Option<i64>,
    /// The end of the leader's log at the previous fetch. When the replica reaches it, it was caught up at
    /// that time.
    pub leader_end: Offset,
}

impl Progress {
    pub fn new(epoch_start: Offset, now: Instant) -> Progress {
        Progress {
            epoch_start,
            since: now,
            replicas: BTreeMap::new(),
            replaced: BTreeMap::new(),
            doubled: BTreeSet::new(),
        }
    }

    pub fn epoch_start(&self) -> Offset {
        self.epoch_start
    }

    pub(crate) fn elected_at(&self) -> Instant {
        self.since
    }

    pub(crate) fn doubled_voters(&self) -> &BTreeSet<NodeId> {
        &self.doubled
    }

    /// Replicas that follow without a vote.
    pub fn observers(&self, voters: &VoterSet, now: Instant) -> impl Iterator<Item = ReplicaKey> {
        let observers = self.replicas.iter().filter(move |(key, replica)| {
            !voters.contains(**key) && now.since(replica.fetched_at) < OBSERVER_IDLE_MAX
        });
        observers.map(|(&key, _)| key)
    }

    /// Handles a fetch. `fetched` is the acknowledged offset, if the log was compared with ours.
    pub fn on_fetch(
        &mut self,
        key: ReplicaKey,
        fetched: Option<Offset>,
        leader_end: Offset,
        voters: &VoterSet,
        (now, wall_ms): (Instant, i64),
    ) {
        assert!(fetched <= Some(leader_end), "a fetch beyond the leader's end is diverging");
        if key.id.0 < 0 {
            return;
        }
        if self.replaced.get(&key.id) == Some(&key) {
            self.doubled.insert(key.id);
        }
        if self.doubled.contains(&key.id) {
            return self.replicas.retain(|other, _| other.id != key.id);
        }
        let before = self.replicas.get(&key).copied();
        if before.is_none() {
            self.make_room(key, voters, now);
        }
        let caught_up_before = before.and_then(|before| before.caught_up_wall_ms);
        let caught_up_wall_ms = match (fetched, before) {
            (Some(end), _) if end == leader_end => Some(wall_ms),
            (Some(end), Some(before)) if end >= before.leader_end => Some(before.fetched_wall_ms),
            _ => caught_up_before,
        };
        let replica = ReplicaProgress {
            end: fetched.or(before.map(|before| before.end)).unwrap_or(Offset(-1)),
            fetched_at: now,
            fetched_wall_ms: wall_ms,
            caught_up_wall_ms,
            leader_end,
        };
        self.replicas.insert(key, replica);
    }

    /// Makes room for a replica that fetches for the first time.
    fn make_room(&mut self, key: ReplicaKey, voters: &VoterSet, now: Instant) {
        if voters.contains(key) {
            // If the directories of the voters are not recorded, this replica may have a new disk. So its
            // earlier progress is not valid any more.
            for (other, _) in self.replicas.extract_if(.., |other, _| other.id == key.id) {
                if voters.contains(other) {
                    self.replaced.insert(key.id, other);
                }
            }
        }
        let active: Vec<ReplicaKey> = self.observers(voters, now).collect();
        self.replicas.retain(|key, _| voters.contains(*key) || active.contains(key));
        if active.len() >= OBSERVERS_MAX {
            let silent = active.iter().min_by_key(|key| self.replicas[key].fetched_at);
            let silent = *silent.expect("there are many");
            self.replicas.remove(&silent);
        }
    }

    /// The committed end: everything below is durable on a majority. `None` until a record of this epoch
    /// is.
    pub fn committed(
        &self,
        voters: &VoterSet,
        me: ReplicaKey,
        durable_end: Offset,
    ) -> Option<Offset> {
        let mut ends: Vec<Offset> =
            voters.keys().map(|voter| self.end_of(voter, me, durable_end)).collect();
        ends.sort_unstable_by(|a, b| b.cmp(a));
        let end = *ends.get(ends.len() / 2)?;
        (end > self.epoch_start).then_some(end)
    }

    /// The time when this leader will have heard no majority for `window`. `None` if it is a majority by
    /// itself.
    pub fn quorum_lost_at(
        &self,
        voters: &VoterSet,
        me: ReplicaKey,
        window: Duration,
    ) -> Option<Instant> {
        let needed = voters.majority() - usize::from(voters.contains(me));
        let others = voters.keys().filter(|voter| !voter.matches(me));
        let heard = |voter| self.find(voter).map_or(self.since, |replica| replica.fetched_at);
        let mut heard: Vec<Instant> = others.map(heard).collect();
        heard.sort_unstable_by(|a, b| b.cmp(a));
        let last_needed = heard.get(needed.checked_sub(1)?)?;
        Some(last_needed.after(window))
    }

    pub fn find(&self, voter: ReplicaKey) -> Option<&ReplicaProgress> {
        self.replicas.iter().find(|(key, _)| key.matches(voter)).map(|(_, replica)| replica)
    }

    fn end_of(&self, voter: ReplicaKey, me: ReplicaKey, durable_end: Offset) -> Offset {
        if voter.matches(me) {
            return durable_end;
        }
        self.find(voter).map_or(Offset(-1), |replica| replica.end)
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::types::DirectoryId;

    use super::*;
    use crate::quorum::voters::Voter;

    const NOW: Instant = Instant(Duration::from_secs(1));

    fn key(id: i32) -> ReplicaKey {
        ReplicaKey { id: NodeId(id), directory: None }
    }

    fn voters(count: i32) -> VoterSet {
        let voter = |id| Voter { key: key(id), endpoints: vec![], kraft_versions: 0..=1 };
        (1..=count).map(voter).collect()
    }

    fn fetch(progress: &mut Progress, id: i32, offset: i64, leader_end: i64) {
        fetch_at(progress, id, (offset, leader_end), (NOW, 0));
    }

    fn fetch_at(progress: &mut Progress, id: i32, ends: (i64, i64), now: (Instant, i64)) {
        let (offset, leader_end) = (Some(Offset(ends.0)), Offset(ends.1));
        progress.on_fetch(key(id), offset, leader_end, &voters(5), now);
    }

    #[test]
    fn commits_what_a_majority_holds_durably() {
        // Voters, our durable end, what the others fetched, what is committed; the epoch starts
        // at 10.
        type Case = (i32, i64, &'static [(i32, i64)], Option<i64>);
        let table: &[Case] = &[
            (1, 10, &[], None),
            (1, 11, &[], Some(11)),
            (2, 20, &[], None),
            (2, 20, &[(2, 15)], Some(15)),
            (2, 12, &[(2, 15)], Some(12)),
            (3, 20, &[], None),
            (3, 20, &[(2, 10)], None),
            (3, 20, &[(2, 11)], Some(11)),
            (3, 20, &[(2, 11), (3, 18)], Some(18)),
            (3, 9, &[(2, 15), (3, 18)], Some(15)),
            (3, 11, &[(2, 15)], Some(11)),
            (5, 20, &[(2, 19), (3, 18), (4, 17), (5, 16)], Some(18)),
        ];
        for &(count, durable_end, fetches, committed) in table {
            let mut progress = Progress::new(Offset(10), NOW);
            for &(id, offset) in fetches {
                fetch(&mut progress, id, offset, 20);
            }
            let end = progress.committed(&voters(count), key(1), Offset(durable_end));
            assert_eq!(end, committed.map(Offset), "{count} {durable_end} {fetches:?}");
        }
    }

    #[test]
    fn a_leader_outside_the_voters_does_not_count_itself() {
        let mut progress = Progress::new(Offset(10), NOW);
        fetch(&mut progress, 1, 12, 20);
        fetch(&mut progress, 2, 14, 20);
        assert_eq!(progress.committed(&voters(2), key(9), Offset(20)), Some(Offset(12)));
    }

    #[test]
    fn a_leader_that_hears_no_majority_knows() {
        let window = Duration::from_secs(3);
        let later = |secs| NOW.after(Duration::from_secs(secs));
        let mut progress = Progress::new(Offset(0), NOW);
        let lost_at =
            |progress: &Progress, count| progress.quorum_lost_at(&voters(count), key(1), window);
        assert_eq!(lost_at(&progress, 3), Some(later(3)), "a new leader has time");
        fetch_at(&mut progress, 3, (0, 1), (later(2), 0));
        assert_eq!(lost_at(&progress, 3), Some(later(5)));
        assert_eq!(lost_at(&progress, 5), Some(later(3)), "one of four others is too few");
        fetch_at(&mut progress, 2, (0, 1), (later(1), 0));
        assert_eq!(lost_at(&progress, 5), Some(later(4)), "the second latest decides");
        assert_eq!(lost_at(&progress, 1), None);
    }

    #[test]
    fn a_replica_caught_up_when_it_reached_the_end_of_its_last_fetch() {
        let mut progress = Progress::new(Offset(0), NOW);
        let caught_up =
            [((5, 8), 100, None), ((8, 12), 200, Some(100)), ((12, 12), 300, Some(300))];
        for (ends, wall_ms, expected) in caught_up {
            fetch_at(&mut progress, 2, ends, (NOW, wall_ms));
            assert_eq!(progress.find(key(2)).unwrap().caught_up_wall_ms, expected);
        }
    }

    #[test]
    fn a_voter_that_lost_its_disk_does_not_count_for_what_it_had() {
        let on_disk = |byte| ReplicaKey { directory: Some(DirectoryId([byte; 16])), ..key(2) };
        let mut progress = Progress::new(Offset(10), NOW);
        let at = (NOW, 0);
        progress.on_fetch(on_disk(7), Some(Offset(20)), Offset(20), &voters(2), at);
        assert_eq!(progress.committed(&voters(2), key(1), Offset(20)), Some(Offset(20)));
        progress.on_fetch(on_disk(8), None, Offset(20), &voters(2), at);
        assert_eq!(progress.committed(&voters(2), key(1), Offset(20)), None);
    }

    #[test]
    fn observers_are_bounded_and_voters_stay() {
        let mut progress = Progress::new(Offset(0), NOW);
        let later = NOW.after(Duration::from_secs(1));
        fetch(&mut progress, 2, 0, 1);
        fetch(&mut progress, 7, 0, 1);
        for id in 100..100 + 2 * OBSERVERS_MAX as i32 {
            fetch_at(&mut progress, id, (0, 1), (later, 0));
        }
        assert_eq!(progress.observers(&voters(5), later).count(), OBSERVERS_MAX);
        assert!(progress.find(key(2)).is_some() && progress.find(key(7)).is_none());
        let idle = later.after(OBSERVER_IDLE_MAX);
        assert_eq!(progress.observers(&voters(5), idle).count(), 0);
    }

    #[test]
    fn two_processes_with_the_id_of_one_voter_count_as_none() {
        let mut progress = Progress::new(Offset(10), NOW);
        let mut fetch_with_directory = |directory| {
            let process =
                ReplicaKey { id: NodeId(2), directory: Some(DirectoryId([directory; 16])) };
            progress.on_fetch(process, Some(Offset(20)), Offset(20), &voters(3), (NOW, 0));
            progress.committed(&voters(3), key(1), Offset(20))
        };

        assert_eq!(fetch_with_directory(1), Some(Offset(20)));
        assert_eq!(fetch_with_directory(2), Some(Offset(20)), "it may have a new disk");
        assert_eq!([1, 2, 2].map(fetch_with_directory), [None; 3]);
    }
}
