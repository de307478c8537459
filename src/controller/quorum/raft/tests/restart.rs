//! Voter 1 of three has restarted.

use super::*;

const LIMIT: Duration = Duration::from_secs(45);

fn with_pre_vote_of_second() -> Raft {
    let mut raft = Raft::new(key(1), OPTIONS, ControlState::new(voters(3)), LOG, Offset(0), 42);
    raft.wait_after_restart(LIMIT);
    raft.on_start(state(4, None, None), START, &mut vec![]);
    tick(&mut raft);
    answer(&mut raft, 2, true, true);
    assert_eq!(raft.awaited_after_restart(), [NodeId(3)]);
    raft
}

#[test]
fn it_stands_only_if_the_last_voter_agrees() {
    for (granted, role) in [(true, "candidate"), (false, "prospective")] {
        let mut raft = with_pre_vote_of_second();
        answer(&mut raft, 3, true, granted);
        assert_eq!(name(raft.role()), role);
    }
}

#[test]
fn it_stands_beside_a_voter_that_has_kept_running() {
    let mut raft = with_pre_vote_of_second();
    raft.end_restart_wait(START, &mut vec![]);
    assert_eq!(name(raft.role()), "candidate");
}

#[test]
fn it_gives_the_last_voter_up_after_the_limit() {
    let mut raft = with_pre_vote_of_second();
    let mut now = START;
    while name(raft.role()) == "prospective" && now.since(START) <= LIMIT {
        now = tick(&mut raft).0;
        let vote = vote_of(&raft, true);
        raft.on_vote_response(NodeId(2), &vote, true, now, &mut vec![]);
    }
    assert_eq!((name(raft.role()), now.since(START)), ("candidate", LIMIT));
}

#[test]
fn a_voter_without_pre_vote_counts_as_granting_only_after_the_wait() {
    for (limit, waited) in [(Duration::ZERO, Duration::ZERO), (LIMIT, LIMIT)] {
        let mut raft = Raft::new(key(1), OPTIONS, ControlState::new(voters(3)), LOG, Offset(0), 42);
        raft.wait_after_restart(limit);
        raft.on_start(state(4, None, None), START, &mut vec![]);

        let first = raft.wake_at().unwrap();
        let mut now = first;
        while name(raft.role()) != "candidate" {
            assert!(now.since(first) < 2 * LIMIT, "it never stands");
            now = tick(&mut raft).0;
            let vote = vote_of(&raft, true);
            raft.on_pre_vote_unsupported(NodeId(2), &vote, now, &mut vec![]);
        }
        assert!((waited..waited + LIMIT / 4).contains(&now.since(first)));
    }
}
