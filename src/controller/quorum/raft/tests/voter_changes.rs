//! Which changes of the voters a leader allows, and when.

use super::*;
use crate::quorum::raft::voter_changes::{UpgradeError, VoterChange, VoterChangeError};

fn voter(id: i32, directory: u8) -> Voter {
    let directory = Some(DirectoryId([directory; 16]));
    Voter {
        key: ReplicaKey { id: NodeId(id), directory },
        endpoints: vec![],
        kraft_versions: 0..=1,
    }
}

/// The leader of three voters, with kraft.version 1 in its log, and a committed record of its epoch.
fn settled_leader() -> Raft {
    let mut raft = leader_of_three();
    let record = ControlRecord::KRaftVersion(1);
    raft.on_control_record(Offset(10), record, START, &mut vec![]);
    raft.on_durable(Offset(11), START, &mut vec![]);
    fetch(&mut raft, key(2), 5, 11);
    assert_eq!(raft.advertised_high_watermark(), Some(Offset(11)));
    raft
}

fn ids(voters: &VoterSet) -> Vec<i32> {
    voters.keys().map(|key| key.id.0).collect()
}

#[test]
fn a_change_is_checked_against_the_voters_and_the_progress_of_a_new_one() {
    let mut raft = settled_leader();
    let change = |change| raft.change_voters(&change, START);
    let old = VoterChange::Add(Voter { kraft_versions: 0..=0, ..voter(4, 4) });
    let level = 1;
    let too_old = VoterChangeError::UnsupportedLevel { voter: key(4), level };
    assert_eq!(change(old), Err(too_old));
    let duplicate = VoterChangeError::DuplicateVoter { id: NodeId(2) };
    assert_eq!(change(VoterChange::Add(voter(2, 9))), Err(duplicate));
    let behind = VoterChangeError::NotCaughtUp { voter: key(4) };
    assert_eq!(change(VoterChange::Add(voter(4, 4))), Err(behind));

    let replaced = voter(2, 9);
    let unknown = VoterChangeError::VoterNotFound { voter: replaced.key };
    assert_eq!(change(VoterChange::Remove(replaced.key)), Err(unknown.clone()));
    assert_eq!(change(VoterChange::Update(replaced)), Err(unknown));
    assert_eq!(ids(&change(VoterChange::Remove(key(2))).unwrap()), [1, 3]);
    let endpoint = VoterEndpoint { name: "CONTROLLER".into(), host: "moved".into(), port: 9093 };
    let moved = Voter { endpoints: vec![endpoint], ..voter(2, 2) };
    let voters = change(VoterChange::Update(moved.clone())).unwrap();
    assert_eq!(voters.get(NodeId(2)), Some(&moved));

    fetch(&mut raft, key(4), 5, 11);
    let voters = raft.change_voters(&VoterChange::Add(voter(4, 4)), START).unwrap();
    assert_eq!(ids(&voters), [1, 2, 3, 4]);
}

#[test]
fn one_change_at_a_time_and_none_before_the_epoch_has_a_committed_record() {
    let mut raft = leader_of_three();
    let change = VoterChange::Remove(key(3));
    let changed = |raft: &Raft| raft.change_voters(&change, START);
    assert_eq!(changed(&raft), Err(VoterChangeError::EpochNotCommitted));
    raft.on_durable(Offset(11), START, &mut vec![]);
    fetch(&mut raft, key(2), 5, 11);
    assert_eq!(changed(&raft), Err(VoterChangeError::FixedVoters { level: 0 }));

    let mut raft = settled_leader();
    let voters = changed(&raft).unwrap();
    raft.on_appended(Offset(12), LeaderEpoch(5));
    raft.on_control_record(Offset(11), ControlRecord::Voters(voters), START, &mut vec![]);
    assert_eq!(changed(&raft), Err(VoterChangeError::ChangePending { at: Offset(11) }));
    raft.on_durable(Offset(12), START, &mut vec![]);
    fetch(&mut raft, key(2), 5, 12);
    assert_eq!(changed(&raft), Err(VoterChangeError::VoterNotFound { voter: key(3) }));
    assert_eq!(changed(&in_role("follower")), Err(VoterChangeError::NotLeader));
}

#[test]
fn the_last_voter_stays() {
    let (mut raft, _) = start(1, state(4, None, None));
    raft.on_appended(Offset(11), LeaderEpoch(5));
    raft.on_control_record(Offset(10), ControlRecord::KRaftVersion(1), START, &mut vec![]);
    raft.on_durable(Offset(11), START, &mut vec![]);
    let removed = raft.change_voters(&VoterChange::Remove(key(1)), START);
    assert_eq!(removed, Err(VoterChangeError::LastVoter { voter: key(1) }));
}

#[test]
fn a_removed_voter_stands_while_maybe_nobody_else_knows_of_its_removal() {
    let mut control = ControlState::new(voters(2));
    let without_us: VoterSet = voters(2).without(NodeId(1));
    control.add(Offset(9), ControlRecord::Voters(without_us));
    let mut raft = Raft::new(key(1), OPTIONS, control.clone(), LOG, Offset(0), 1);
    raft.on_start(state(4, None, None), START, &mut vec![]);
    tick(&mut raft);
    assert_eq!(name(raft.role()), "prospective");
    answer(&mut raft, 2, true, true);
    assert_eq!(name(raft.role()), "candidate", "its own vote does not count");
    answer(&mut raft, 2, false, true);
    assert!(raft.is_leader());

    let mut raft = Raft::new(key(1), OPTIONS, control, LOG, Offset(10), 1);
    raft.on_start(state(4, None, None), START, &mut vec![]);
    tick(&mut raft);
    assert_eq!(name(raft.role()), "unattached", "its removal is committed");
}

#[test]
fn a_removed_voter_that_wins_announces_its_address() {
    let endpoints =
        vec![VoterEndpoint { name: "CONTROLLER".into(), host: "one".into(), port: 9093 }];
    let me = Voter { key: key(1), endpoints: endpoints.clone(), kraft_versions: 0..=1 };
    let mut control = ControlState::new(voters(2).with(me));
    control.add(Offset(9), ControlRecord::Voters(voters(2).without(NodeId(1))));
    let mut raft = Raft::new(key(1), OPTIONS, control, LOG, Offset(0), 1);
    raft.on_start(state(4, None, None), START, &mut vec![]);

    tick(&mut raft);
    answer(&mut raft, 2, true, true);
    let effects = answer(&mut raft, 2, false, true);

    let begin = BeginEpochRequest { epoch: LeaderEpoch(5), leader: NodeId(1), endpoints };
    assert!(effects.contains(&Effect::Send { to: NodeId(2), request: Request::BeginEpoch(begin) }));
}

#[test]
fn kraft_version_is_raised_when_every_voter_has_described_itself() {
    let mut raft = leader_of_three();
    let me = voter(1, 1);
    assert_eq!(raft.upgraded_voters(&me, 1), Err(UpgradeError::UnknownDirectory { id: NodeId(2) }));
    raft.on_voter_described(voter(2, 7)).unwrap();
    raft.on_voter_described(Voter { kraft_versions: 0..=0, ..voter(3, 8) }).unwrap();
    let stranger = voter(4, 4);
    let unknown = VoterChangeError::VoterNotFound { voter: stranger.key };
    assert_eq!(raft.on_voter_described(stranger), Err(unknown));
    let old = UpgradeError::UnsupportedLevel { voter: voter(3, 8).key, level: 1 };
    assert_eq!(raft.upgraded_voters(&me, 1), Err(old));
    raft.on_voter_described(voter(3, 8)).unwrap();
    let upgraded = raft.upgraded_voters(&me, 1).unwrap();
    assert!(upgraded.iter().eq([&me, &voter(2, 7), &voter(3, 8)]));
}

#[test]
fn a_follower_asks_for_what_makes_the_voters_true() {
    let mut raft = in_role("follower");
    let me = voter(1, 1);
    let update = Some(VoterChange::Update(me.clone()));
    assert_eq!(raft.own_change(&me, false), update, "the leader must learn its directory");
    raft.on_control_record(Offset(9), ControlRecord::KRaftVersion(1), START, &mut vec![]);
    assert_eq!(raft.own_change(&me, true), None);
    let newer = Voter { kraft_versions: 0..=2, ..me.clone() };
    assert_eq!(raft.own_change(&newer, false), Some(VoterChange::Update(newer.clone())));

    let with_new_disk = voter(1, 9);
    assert_eq!(raft.own_change(&with_new_disk, false), None);
    assert_eq!(raft.own_change(&with_new_disk, true), Some(VoterChange::Remove(me.key)));
    let without_us = ControlRecord::Voters(voters(3).without(NodeId(1)));
    raft.on_control_record(Offset(9), without_us, START, &mut vec![]);
    assert_eq!(raft.own_change(&me, true), Some(VoterChange::Add(me.clone())));
    assert_eq!(leader_of_three().own_change(&me, true), None);
}

#[test]
fn a_leader_that_is_removed_is_reached_until_it_resigns() {
    let (leader, endpoint) =
        (NodeId(2), VoterEndpoint { name: "CONTROLLER".into(), host: "two".into(), port: 9093 });
    let mut raft = in_role("follower");
    let with_address = Voter { endpoints: vec![endpoint.clone()], ..voter(2, 2) };
    let voters = ControlRecord::Voters(voters(3).with(with_address));
    raft.on_control_record(Offset(8), voters, START, &mut vec![]);
    assert_eq!(raft.endpoints_of(leader), std::slice::from_ref(&endpoint));
    let without = ControlRecord::Voters(raft.voters().without(leader));
    raft.on_control_record(Offset(9), without, START, &mut vec![]);
    assert_eq!(raft.endpoints_of(leader), [endpoint]);
}
