//! The voters of the metadata log: whom they vote for, and who leads (`OneVotePerEpoch`,
//! `OneLeaderPerEpoch`, `QuorumEpochNeverFalls`), and how they change (`VotersChangeOneByOne`).
//!
//! A vote that is told is on the disk, so that the same voter cannot give another one after a crash.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{DirectoryId, LeaderEpoch, NodeId, Offset};
use ottla_controller::quorum::state::{FILE_NAME, QuorumState};
use ottla_sim_invariants::Invariant::{OneLeaderPerEpoch, OneVotePerEpoch, VotersChangeOneByOne};
use ottla_sim_world::disk::volume::Volume;

use super::image::View;
use super::{Verdict, broken};

/// The voters that a node holds for valid, and where its log names them.
#[derive(Clone, Debug, PartialEq)]
pub struct VotersInForce {
    pub at: Offset,
    pub voters: BTreeSet<(NodeId, DirectoryId)>,
}

#[derive(Default)]
pub struct Quorum {
    leaders: BTreeMap<LeaderEpoch, usize>,
    votes: BTreeMap<(usize, LeaderEpoch), NodeId>,
    /// The latest epoch in which others were told something by a node.
    epochs: BTreeMap<usize, LeaderEpoch>,
    voters: BTreeMap<usize, VotersInForce>,
    /// Each set of voters that a leader has had in force, the oldest first.
    pub voters_of_leaders: Vec<BTreeSet<usize>>,
    /// The node that led the latest epoch.
    pub latest_leader: Option<usize>,
}

impl Quorum {
    /// The number of epochs that had a leader.
    pub fn elections(&self) -> usize {
        self.leaders.len()
    }

    /// A node is to come back in this epoch, or in a later one.
    pub fn epoch_of(&self, node: usize) -> LeaderEpoch {
        self.epochs.get(&node).copied().unwrap_or_default()
    }

    /// A node holds others for the voters now. Its log ends at `log_end`, and everybody's is committed below
    /// `committed_end`.
    pub fn on_voters(
        &mut self,
        node: usize,
        now: VotersInForce,
        (log_end, committed_end): (Offset, Offset),
        leads: bool,
    ) -> Verdict {
        if now.at >= log_end {
            let evidence = format!("its log ends at {log_end}, and it goes by {now:?}");
            return broken(VotersChangeOneByOne, evidence);
        }
        let before = self.voters.insert(node, now.clone());
        self.voters_of_leaders.extend(self.voters_of(node).filter(|_| leads));
        let Some(before) = before.filter(|before| leads && before.voters != now.voters) else {
            return Ok(());
        };
        // With kraft.version 0 nobody knows the directories.
        let is_first = before.voters.iter().all(|(_, directory)| *directory == DirectoryId::ZERO);
        if is_first || (before.at < committed_end && majorities_meet(&before.voters, &now.voters)) {
            return Ok(());
        }
        let evidence = format!(
            "it changes the voters from {before:?} to {now:?}; all is committed below {committed_end}"
        );
        broken(VotersChangeOneByOne, evidence)
    }

    /// The nodes that this one holds for the voters.
    pub fn voters_of(&self, node: usize) -> Option<BTreeSet<usize>> {
        let voters = &self.voters.get(&node)?.voters;
        Some(voters.iter().map(|(id, _)| id.0 as usize - 1).cold_collect())
    }

    pub fn latest_voters(&self) -> Option<Vec<usize>> {
        Some(self.voters_of(self.latest_leader?)?.into_iter().collect())
    }

    /// A node has told somebody something that belongs to `epoch`.
    pub fn on_epoch(&mut self, node: usize, epoch: LeaderEpoch) {
        let known = self.epochs.entry(node).or_default();
        *known = epoch.max(*known);
    }

    /// `disk` has what the node keeps of the quorum, in `dir`.
    pub fn on_vote(
        &mut self,
        node: usize,
        (disk, dir): (&Volume, &Path),
        epoch: LeaderEpoch,
        candidate: NodeId,
    ) -> Verdict {
        let first = *self.votes.entry((node, epoch)).or_insert(candidate);
        if first != candidate {
            let evidence = format!(
                "it votes for {} in epoch {}, and has voted for {}",
                candidate.0, epoch.0, first.0
            );
            return broken(OneVotePerEpoch, evidence);
        }
        let file = View::Disk.file(disk, &dir.join(FILE_NAME)).map(|image| image.to_vec());
        let kept = file.and_then(|bytes| Some(QuorumState::decode(&bytes).ok()?.0));
        let is_kept = kept.as_ref().is_some_and(|kept| {
            let is_it = kept.voted.is_some_and(|voted| voted.id == candidate);
            kept.epoch > epoch || (kept.epoch == epoch && (is_it || kept.leader == Some(candidate)))
        });
        if !is_kept {
            let evidence = format!(
                "it votes for {} in epoch {}, and its disk has {kept:?}",
                candidate.0, epoch.0
            );
            return broken(OneVotePerEpoch, evidence);
        }
        self.on_epoch(node, epoch);
        Ok(())
    }

    pub fn on_led(&mut self, node: usize, disk: (&Volume, &Path), epoch: LeaderEpoch) -> Verdict {
        if self.leaders.last_key_value().is_none_or(|(latest, _)| *latest < epoch) {
            self.latest_leader = Some(node);
        }
        let first = *self.leaders.entry(epoch).or_insert(node);
        if first != node {
            let evidence = format!("it leads epoch {}, which node {first} has led", epoch.0);
            return broken(OneLeaderPerEpoch, evidence);
        }
        self.on_vote(node, disk, epoch, NodeId(node as i32 + 1))
    }

    /// Its disk is another one now, and another voter.
    pub fn forget(&mut self, node: usize) {
        self.votes.retain(|(voter, _), _| *voter != node);
        self.epochs.remove(&node);
        self.voters.remove(&node);
    }
}

/// Whether every majority of one set has a member in every majority of the other.
fn majorities_meet<T: Ord>(a: &BTreeSet<T>, b: &BTreeSet<T>) -> bool {
    let common = a.intersection(b).count();
    // Each majority takes as few common members as it can.
    let taken = |set: &BTreeSet<T>| (set.len() / 2 + 1).saturating_sub(set.len() - common);
    taken(a) + taken(b) > common
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ottla_base::env::disk::Open;

    use super::super::tests::broke;
    use super::*;

    const DIR: &str = "/data/__cluster_metadata-0";

    fn disk(epoch: i32, leader: i32, voted: i32) -> Volume {
        let mut volume = Volume::new(1 << 20);
        volume.create_dir_all(Path::new(DIR)).unwrap();
        let state = format!(
            r#"{{"leaderId":{leader},"leaderEpoch":{epoch},"votedId":{voted},"data_version":1}}"#
        );
        let ino = volume.open(&Path::new(DIR).join(FILE_NAME), Open::OrCreate, 0).unwrap();
        volume.write(ino, 0, Bytes::from(state), 0);
        let upto = volume.begin_sync();
        volume.finish_sync_all(upto);
        volume
    }

    fn vote(quorum: &mut Quorum, disk: &Volume, epoch: i32, candidate: i32) -> Verdict {
        quorum.on_vote(0, (disk, Path::new(DIR)), LeaderEpoch(epoch), NodeId(candidate))
    }

    #[test]
    fn a_voter_repeats_its_vote_and_gives_no_other() {
        let mut quorum = Quorum::default();
        vote(&mut quorum, &disk(3, -1, 2), 3, 2).unwrap();
        vote(&mut quorum, &disk(3, 2, -1), 3, 2).unwrap();
        vote(&mut quorum, &disk(4, -1, 1), 4, 1).unwrap();
        assert_eq!(broke(vote(&mut quorum, &disk(4, -1, 3), 4, 3)), Some(OneVotePerEpoch));
        assert_eq!(quorum.epoch_of(0), LeaderEpoch(4));
    }

    #[test]
    fn a_vote_that_a_power_loss_takes_back_is_caught() {
        for kept in [disk(2, -1, -1), disk(3, -1, -1), disk(3, -1, 1)] {
            let verdict = vote(&mut Quorum::default(), &kept, 3, 2);
            assert_eq!(broke(verdict), Some(OneVotePerEpoch));
        }
    }

    #[test]
    fn one_voter_changes_at_a_time() {
        let voters = |directories: &[(i32, u8)]| {
            let voter = |&(id, byte): &(i32, u8)| (NodeId(id), DirectoryId([byte; 16]));
            directories.iter().map(voter).collect::<BTreeSet<_>>()
        };
        let three = [(1, 1), (2, 2), (3, 3)];
        let change = |to: &[(i32, u8)], committed_end: i64| {
            let mut quorum = Quorum::default();
            let ends = (Offset(20), Offset(committed_end));
            let before = VotersInForce { at: Offset(5), voters: voters(&three) };
            quorum.on_voters(0, before, ends, true).unwrap();
            let now = VotersInForce { at: Offset(10), voters: voters(to) };
            broke(quorum.on_voters(0, now, ends, true))
        };
        assert_eq!(change(&three[..2], 6), None);
        assert_eq!(change(&[(1, 1), (2, 2), (3, 3), (4, 4)], 6), None);
        let broken = Some(VotersChangeOneByOne);
        assert_eq!(change(&three[..2], 5), broken, "the last change is not committed");
        assert_eq!(change(&[(1, 1), (2, 2), (3, 9)], 6), broken, "one goes, another comes");
        assert_eq!(change(&three[..1], 6), broken);
        let cut = VotersInForce { at: Offset(10), voters: voters(&three) };
        let ends = (Offset(10), Offset(6));
        assert_eq!(broke(Quorum::default().on_voters(0, cut, ends, false)), broken);
    }

    #[test]
    fn two_leaders_of_an_epoch_are_caught() {
        let mut quorum = Quorum::default();
        let led = |quorum: &mut Quorum, node, disk: Volume| {
            quorum.on_led(node, (&disk, Path::new(DIR)), LeaderEpoch(3))
        };
        led(&mut quorum, 0, disk(3, 1, -1)).unwrap();
        assert_eq!(broke(led(&mut quorum, 1, disk(3, 2, -1))), Some(OneLeaderPerEpoch));
    }
}
