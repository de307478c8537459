//! Voter 1 of three starts with an empty log.

use super::*;

fn empty_voter() -> Raft {
    let control = ControlState::new(voters(3));
    let mut raft = Raft::new(key(1), OPTIONS, control, LogEnd::default(), Offset(0), 42);
    let state = QuorumState { is_catching_up: true, ..QuorumState::default() };
    raft.on_start(state, START, &mut vec![]);
    raft
}

/// Whether the replica grants the request of a candidate whose log ends at `end`.
fn grants(raft: &mut Raft, from: i32, end: i64, pre_vote: bool) -> bool {
    let (epoch, last_epoch) = (LeaderEpoch(5), LeaderEpoch(if end == 0 { 0 } else { 4 }));
    let vote =
        VoteRequest { candidate: key(from), epoch, log_end: Offset(end), last_epoch, pre_vote };
    let mut effects = vec![];
    raft.on_vote_request(7, vote, None, START, &mut effects);
    response(&mut effects) == Ok(ResponseBody::Vote { granted: true })
}

#[test]
fn it_votes_only_for_the_best_of_all_other_logs() {
    for pre_vote in [true, false] {
        let mut raft = empty_voter();
        assert!(!grants(&mut raft, 2, 10, pre_vote), "3 may have more");
        assert_eq!(raft.awaited_voters(), Some((vec![NodeId(3)], START)));
        assert!(grants(&mut raft.clone(), 3, 12, pre_vote));
        assert!(grants(&mut raft, 3, 12, true));
        assert!(!grants(&mut raft, 2, 10, pre_vote), "3 has more");
        assert!(raft.state().is_catching_up);
    }
}

#[test]
fn two_empty_voters_elect_the_survivor_and_not_each_other() {
    let mut raft = empty_voter();
    assert!(!grants(&mut raft, 2, 10, true));
    assert!(!grants(&mut raft, 3, 0, true) && !grants(&mut raft, 3, 0, false));
    tick(&mut raft);
    answer(&mut raft, 3, true, true);
    tick(&mut raft);
    assert_eq!(name(raft.role()), "unattached");
    assert!(grants(&mut raft, 2, 10, false));
}

#[test]
fn a_cluster_is_founded_at_once_by_all_and_by_a_majority_after_the_timeout() {
    let mut raft = empty_voter();
    tick(&mut raft);
    answer(&mut raft, 2, true, true);
    assert_eq!(name(raft.role()), "prospective");
    for (third, role) in
        [(Some(true), "candidate"), (None, "candidate"), (Some(false), "unattached")]
    {
        let mut raft = raft.clone();
        if let Some(granted) = third {
            answer(&mut raft, 3, true, granted);
        }
        if third != Some(true) {
            tick(&mut raft);
        }
        assert_eq!(name(raft.role()), role, "{third:?}");
    }
    let mut founder = empty_voter();
    assert!(grants(&mut founder, 2, 0, false));
    assert!(!founder.state().is_catching_up);
}

#[test]
fn it_has_caught_up_when_the_first_high_watermark_is_durable() {
    let (mut raft, mut effects) = (empty_voter(), vec![]);
    raft.on_epoch(LeaderEpoch(4), Some(NodeId(2)), START, &mut effects);
    assert!(matches!(&effects[0], Effect::Persist(state) if state.is_catching_up));
    for (fetch, end, told) in [(1, 5, 9), (2, 9, 20)] {
        raft.on_appended(Offset(end), LeaderEpoch(4));
        raft.on_fetched(fetch, Some(Offset(told)), START, &mut effects);
        assert!(raft.state().is_catching_up);
        raft.on_durable(Offset(end), START, &mut effects);
    }
    assert!(effects.contains(&Effect::Persist(state(4, Some(2), None))));
}

#[test]
fn the_wait_for_a_voter_can_be_ended() {
    let mut raft = empty_voter();
    assert!(!grants(&mut raft, 2, 10, true));
    raft.end_wait_for_voters();
    assert!(grants(&mut raft, 2, 10, false));
}
