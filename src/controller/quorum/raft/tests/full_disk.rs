//! Voter 1 has a full disk.

use super::*;

const LATER: Instant = Instant(Duration::from_millis(100_500));

/// Ticks until the replica does not lead any more, while voter 2 keeps fetching. `None` after 100 s.
fn resigns_at(raft: &mut Raft) -> Option<Instant> {
    loop {
        let (now, effects) = tick(raft);
        if !raft.is_leader() {
            assert!(effects.contains(&Effect::StopLeading));
            return Some(now);
        }
        if now.since(START) > Duration::from_secs(100) {
            return None;
        }
        let (epoch, offset) = (raft.epoch(), raft.log().end);
        let high_watermark = Offset(0);
        let fetch = FetchRequest {
            id: 0,
            replica: key(2),
            epoch,
            offset,
            last_epoch: epoch,
            high_watermark,
        };
        raft.on_fetch(7, fetch, FetchCheck::Agrees, (now, 0), &mut vec![]);
    }
}

#[test]
fn a_leader_resigns_after_a_fetch_timeout_unless_there_is_space_again() {
    let deadline = Some(LATER.after(OPTIONS.fetch_timeout));
    let (mut failing, mut low) = (leader_of_three(), leader_of_three());
    failing.on_append_failed(LATER);
    low.on_free_space(false, LATER);
    assert_eq!(resigns_at(&mut failing.clone()), deadline);
    assert_eq!(resigns_at(&mut low.clone()), deadline);
    failing.on_appended(Offset(12), LeaderEpoch(5));
    low.on_free_space(true, LATER);
    assert_eq!((resigns_at(&mut failing), resigns_at(&mut low)), (None, None));
}

#[test]
fn a_leader_that_was_elected_with_a_full_disk_stays_long_enough_to_delete_topics() {
    let mut raft = leader_of_three();
    raft.on_free_space(false, START);
    assert_eq!(resigns_at(&mut raft), Some(START.after(Duration::from_secs(60))));
}

#[test]
fn a_sole_voter_never_resigns() {
    let (mut raft, _) = start(1, state(4, None, None));
    raft.on_append_failed(LATER);
    assert!(raft.is_leader() && raft.wake_at().is_none());
}

#[test]
fn a_full_follower_stands_late_also_when_its_leader_refuses_connections() {
    let (mut raft, _) = start(3, state(6, Some(2), None));
    raft.on_free_space(false, START);
    let mut now = START;
    while let Role::Follower { fetch, .. } = raft.role() {
        if let FetchState::Sent { id, .. } = *fetch {
            raft.on_leader_lost(id, now);
        }
        now = tick(&mut raft).0;
        assert!(now.since(START) < OPTIONS.election_timeout * 3, "it does stand");
    }
    assert_eq!(name(raft.role()), "prospective");
    assert!(now.since(START) >= OPTIONS.election_timeout * 2);
}

#[test]
fn a_follower_without_room_pauses_and_causes_no_election() {
    let (mut raft, _) = start(3, state(6, Some(2), None));
    let mut now = START;
    for _ in 0..20 {
        raft.on_no_room_for_fetched(now);
        let (next, effects) = tick(&mut raft);
        assert_eq!(next.since(now), OPTIONS.fetch_timeout / 4);
        assert!(matches!(effects[..], [Effect::Send { request: Request::Fetch(_), .. }]));
        now = next;
    }
}
