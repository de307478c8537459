use ottla_base::types::DirectoryId;

use super::*;
use crate::quorum::raft::fetch::CommittedDiverges;
use crate::quorum::raft::messages::{FetchCheck, FetchRequest, VoteRequest};
use crate::quorum::voters::Voter;

mod catch_up;
mod cluster;
mod full_disk;
mod restart;
mod voter_changes;

const OPTIONS: Options = Options {
    election_timeout: Duration::from_secs(1),
    fetch_timeout: Duration::from_secs(2),
    election_backoff_max: Duration::from_secs(1),
    retry_backoff: Duration::from_millis(20),
    bootstrap_servers: 0,
};
const START: Instant = Instant(Duration::from_secs(100));
const LOG: LogEnd = LogEnd { end: Offset(10), durable_end: Offset(10), last_epoch: LeaderEpoch(4) };

fn key(id: i32) -> ReplicaKey {
    ReplicaKey { id: NodeId(id), directory: Some(DirectoryId([id as u8; 16])) }
}

fn voters(count: i32) -> VoterSet {
    let voter = |id| Voter { key: key(id), endpoints: vec![], kraft_versions: 0..=1 };
    (1..=count).map(voter).collect()
}

fn state(epoch: i32, leader: Option<i32>, voted: Option<i32>) -> QuorumState {
    QuorumState {
        epoch: LeaderEpoch(epoch),
        leader: leader.map(NodeId),
        voted: voted.map(key),
        is_catching_up: false,
    }
}

fn start(count: i32, state: QuorumState) -> (Raft, Vec<Effect>) {
    let control = ControlState::new(voters(count));
    let mut raft = Raft::new(key(1), OPTIONS, control, LOG, Offset(0), 42);
    let mut effects = vec![];
    raft.on_start(state, START, &mut effects);
    (raft, effects)
}

fn tick(raft: &mut Raft) -> (Instant, Vec<Effect>) {
    let now = raft.wake_at().expect("something is due");
    let mut effects = vec![];
    raft.on_tick(now, &mut effects);
    (now, effects)
}

/// Voter `from` answers the latest request for votes.
fn answer(raft: &mut Raft, from: i32, pre_vote: bool, granted: bool) -> Vec<Effect> {
    let (vote, mut effects) = (vote_of(raft, pre_vote), vec![]);
    raft.on_vote_response(NodeId(from), &vote, granted, START, &mut effects);
    effects
}

fn vote_of(raft: &Raft, pre_vote: bool) -> VoteRequest {
    let LogEnd { end: log_end, last_epoch, .. } = raft.log();
    VoteRequest { candidate: raft.me(), epoch: raft.epoch(), log_end, last_epoch, pre_vote }
}

fn sent(requests: impl Fn(i32) -> Request) -> Vec<Effect> {
    [2, 3].map(|to| Effect::Send { to: NodeId(to), request: requests(to) }).to_vec()
}

/// The response of a replica to request 7.
fn response(effects: &mut Vec<Effect>) -> Result<ResponseBody, RequestError> {
    match effects.pop() {
        Some(Effect::Respond { request: 7, response }) => response.result,
        other => panic!("{other:?} instead of a response"),
    }
}

/// A leader of epoch 5 among three, with its leader-change record written and not yet synced.
fn leader_of_three() -> Raft {
    let (mut raft, _) = start(3, state(4, None, None));
    tick(&mut raft);
    answer(&mut raft, 2, true, true);
    answer(&mut raft, 3, false, true);
    assert!(raft.is_leader());
    raft.on_appended(Offset(11), LeaderEpoch(5));
    raft
}

fn name(role: &Role) -> &'static str {
    match role {
        Role::Unattached { .. } => "unattached",
        Role::Prospective { .. } => "prospective",
        Role::Candidate { .. } => "candidate",
        Role::Leader { .. } => "leader",
        Role::Resigned { .. } => "resigned",
        Role::Follower { .. } => "follower",
    }
}

#[test]
fn starts_as_the_file_allows_and_never_as_leader() {
    let table = [
        (state(4, None, None), 4, "unattached"),
        (state(6, Some(1), None), 6, "resigned"),
        (state(6, None, Some(1)), 6, "candidate"),
        (state(6, None, Some(2)), 6, "unattached"),
        (state(6, Some(2), Some(3)), 6, "follower"),
        (state(6, Some(2), Some(1)), 6, "follower"),
        (state(6, Some(9), None), 6, "unattached"),
        (state(6, Some(9), Some(1)), 6, "unattached"),
        // The log knows of a later epoch than the file: its vote and leader are of the past.
        (state(3, Some(1), None), 4, "unattached"),
        (state(3, None, Some(1)), 4, "unattached"),
    ];
    for (state, epoch, role) in table {
        let (raft, _) = start(3, state.clone());
        assert_eq!((raft.epoch().0, name(raft.role())), (epoch, role), "{state:?}");
    }
}

#[test]
fn a_sole_voter_leads_the_next_epoch_at_once() {
    for (before, epoch) in
        [(state(4, Some(1), None), 5), (state(4, None, None), 5), (state(5, None, Some(1)), 5)]
    {
        let (raft, effects) = start(1, before);
        assert!(raft.is_leader());
        assert_eq!(raft.epoch(), LeaderEpoch(epoch));
        let granting = vec![NodeId(1)];
        let [Effect::Persist(persisted), lead] = effects.as_slice() else { panic!() };
        assert_eq!(*persisted, state(epoch, Some(1), None), "durable before it acts as leader");
        assert_eq!(*lead, Effect::BecomeLeader { epoch: LeaderEpoch(epoch), granting });
        assert_eq!(raft.wake_at(), None, "a sole voter needs no clock");
    }
}

#[test]
fn a_sole_voter_commits_what_its_disk_has_synced() {
    let (mut raft, _) = start(1, state(4, Some(1), None));
    let mut effects = vec![];
    assert!(!raft.accepts_records(), "the leader-change record comes first");
    raft.on_appended(Offset(11), LeaderEpoch(5));
    assert!(raft.accepts_records());
    assert_eq!(raft.advertised_high_watermark(), None);
    raft.on_durable(Offset(10), START, &mut effects);
    assert_eq!(effects, [], "nothing of this epoch is durable");
    raft.on_durable(Offset(11), START, &mut effects);
    assert_eq!(effects, [Effect::Commit { end: Offset(11) }]);
    assert_eq!(raft.advertised_high_watermark(), Some(Offset(11)));
}

#[test]
fn an_election_begins_with_a_pre_vote_that_disturbs_nobody() {
    let (mut raft, _) = start(3, state(4, None, None));
    let (_, effects) = tick(&mut raft);
    assert_eq!(name(raft.role()), "prospective");
    assert_eq!(raft.epoch(), LeaderEpoch(4), "a pre-vote raises no epoch");
    let pre_vote = vote_of(&raft, true);
    assert_eq!(effects, sent(|_| Request::Vote(pre_vote)));

    let effects = answer(&mut raft, 2, true, true);
    assert_eq!(name(raft.role()), "candidate");
    let vote = VoteRequest { epoch: LeaderEpoch(5), ..vote_of(&raft, false) };
    assert_eq!(effects[0], Effect::Persist(state(5, None, Some(1))), "the vote is durable first");
    assert_eq!(effects[1..], sent(|_| Request::Vote(vote)));

    assert_eq!(answer(&mut raft, 3, true, true), [], "an answer to the pre-vote is no vote");
    let effects = answer(&mut raft, 3, false, true);
    let granting = vec![NodeId(1), NodeId(3)];
    let lead = Effect::BecomeLeader { epoch: LeaderEpoch(5), granting };
    assert_eq!(effects[..2], [Effect::Persist(state(5, Some(1), None)), lead]);
    assert_eq!(effects[2..], sent(|_| announcement(1)), "who does not know of it hears of it");
}

fn announcement(leader: i32) -> Request {
    let (epoch, leader) = (LeaderEpoch(5), NodeId(leader));
    Request::BeginEpoch(BeginEpochRequest { epoch, leader, endpoints: vec![] })
}

#[test]
fn a_lost_pre_vote_and_a_lost_election_end_where_they_should() {
    let (mut raft, _) = start(3, state(6, Some(2), None));
    raft.on_fetch_failed(1, START);
    while name(raft.role()) == "follower" {
        tick(&mut raft);
    }
    answer(&mut raft, 2, true, false);
    assert_eq!(name(raft.role()), "prospective", "one answer is outstanding");
    answer(&mut raft, 3, true, false);
    assert_eq!(name(raft.role()), "follower", "others hear the leader");

    let (mut raft, _) = start(3, state(6, None, None));
    tick(&mut raft);
    answer(&mut raft, 2, true, false);
    answer(&mut raft, 3, true, false);
    assert_eq!(name(raft.role()), "unattached");

    let (mut raft, _) = start(3, state(6, None, Some(1)));
    answer(&mut raft, 2, false, false);
    answer(&mut raft, 3, false, false);
    assert_eq!(name(raft.role()), "candidate", "it waits before it asks again");
    let (now, _) = tick(&mut raft);
    assert!(now.since(START) <= OPTIONS.election_backoff_max);
    assert_eq!((name(raft.role()), raft.epoch()), ("prospective", LeaderEpoch(6)));
}

/// A replica of epoch 6 in each role, with a log that ends at (4, 10).
fn in_role(role: &str) -> Raft {
    let (mut raft, _) = match role {
        "leader" => start(3, state(5, None, Some(1))),
        "candidate" => start(3, state(6, None, Some(1))),
        "resigned" => start(3, state(6, Some(1), None)),
        "follower" | "follower that fetched" => start(3, state(6, Some(2), None)),
        "unattached, voted for 3" => start(3, state(6, None, Some(3))),
        "unattached" | "prospective" => start(3, state(6, None, None)),
        _ => panic!("{role}"),
    };
    match role {
        "leader" => {
            answer(&mut raft, 2, false, true);
            raft.epoch = LeaderEpoch(6);
        }
        "prospective" => drop(tick(&mut raft)),
        "follower that fetched" => raft.on_fetched(1, None, START, &mut vec![]),
        _ => {}
    }
    raft
}

#[test]
fn votes_by_the_table() {
    // Role, then: a vote for 3 with a complete log, with an incomplete one; the same as a pre-vote.
    let table = [
        ("leader", [false, false, false, false]),
        ("candidate", [false, false, true, false]),
        ("resigned", [false, false, true, false]),
        ("follower", [false, false, true, false]),
        ("follower that fetched", [false, false, false, false]),
        ("unattached", [true, false, true, false]),
        ("prospective", [true, false, true, false]),
        // A candidate that repeats its request with a shorter log has lost unsynced records.
        ("unattached, voted for 3", [true, false, true, false]),
    ];
    for (role, expected) in table {
        let asks = [(false, 10), (false, 9), (true, 10), (true, 9)];
        let granted = asks.map(|(pre_vote, log_end)| {
            let mut raft = in_role(role);
            let (epoch, last_epoch) = (LeaderEpoch(6), LeaderEpoch(4));
            let log_end = Offset(log_end);
            let vote = VoteRequest { candidate: key(3), epoch, log_end, last_epoch, pre_vote };
            let mut effects = vec![];
            raft.on_vote_request(7, vote, Some(key(1)), START, &mut effects);
            let Ok(ResponseBody::Vote { granted }) = response(&mut effects) else { panic!() };
            let persists = effects.contains(&Effect::Persist(state(6, None, Some(3))));
            let first = granted && !pre_vote && role != "unattached, voted for 3";
            assert_eq!(persists, first, "{role}: a new vote is durable before it is told");
            granted
        });
        assert_eq!(granted, expected, "{role}");
    }
}

#[test]
fn one_vote_in_an_epoch() {
    let mut raft = in_role("unattached");
    let vote = |id, epoch| VoteRequest {
        candidate: key(id),
        epoch: LeaderEpoch(epoch),
        log_end: Offset(20),
        last_epoch: LeaderEpoch(5),
        pre_vote: false,
    };
    let mut ask = |vote| {
        let mut effects = vec![];
        raft.on_vote_request(7, vote, None, START, &mut effects);
        response(&mut effects)
    };
    let answer = |granted| Ok(ResponseBody::Vote { granted });
    assert_eq!(ask(vote(3, 6)), answer(true));
    assert_eq!(ask(vote(2, 6)), answer(false));
    assert_eq!(ask(vote(3, 6)), answer(true), "a repeated request gets the same answer");
    assert_eq!(ask(vote(2, 7)), answer(true), "a new epoch, a new vote");
    let (theirs, ours) = (LeaderEpoch(6), LeaderEpoch(7));
    assert_eq!(ask(vote(3, 6)), Err(RequestError::FencedEpoch { theirs, ours }));
    let other = VoteRequest { candidate: ReplicaKey { directory: None, ..key(2) }, ..vote(2, 7) };
    assert_eq!(ask(other), answer(true), "an unrecorded directory is no difference");
    let moved = ReplicaKey { directory: Some(DirectoryId([9; 16])), ..key(2) };
    assert_eq!(ask(VoteRequest { candidate: moved, ..vote(2, 7) }), answer(false));
}

#[test]
fn refuses_votes_that_make_no_sense() {
    let mut raft = in_role("unattached");
    let good = VoteRequest {
        candidate: key(3),
        epoch: LeaderEpoch(6),
        log_end: Offset(10),
        last_epoch: LeaderEpoch(4),
        pre_vote: false,
    };
    let mut ask = |vote, voter| {
        let mut effects = vec![];
        raft.on_vote_request(7, vote, voter, START, &mut effects);
        response(&mut effects)
    };
    let bad = [
        VoteRequest { candidate: key(-1), ..good },
        VoteRequest { log_end: Offset(-1), ..good },
        VoteRequest { last_epoch: LeaderEpoch(-1), ..good },
        VoteRequest { last_epoch: LeaderEpoch(6), ..good },
        VoteRequest { last_epoch: LeaderEpoch(7), pre_vote: true, ..good },
    ];
    for vote in bad {
        let result = ask(vote, None);
        assert!(matches!(result, Err(RequestError::InvalidVote { .. })), "{vote:?}");
    }
    let legal = VoteRequest { last_epoch: LeaderEpoch(6), pre_vote: true, ..good };
    assert_eq!(ask(legal, None), Ok(ResponseBody::Vote { granted: true }));
    let (voter, me) = (key(2), key(1));
    assert_eq!(ask(good, Some(voter)), Err(RequestError::InvalidVoterKey { voter, me }));
}

#[test]
fn higher_epochs_end_a_leadership_and_older_news_change_nothing() {
    let mut raft = leader_of_three();
    let mut effects = vec![];
    raft.on_epoch(LeaderEpoch(4), Some(NodeId(2)), START, &mut effects);
    assert_eq!(effects, []);
    raft.on_epoch(LeaderEpoch(7), Some(NodeId(3)), START, &mut effects);
    assert_eq!(effects, [Effect::StopLeading, Effect::Persist(state(7, Some(3), None))]);
    assert_eq!(name(raft.role()), "follower");
    effects.clear();
    raft.on_epoch(LeaderEpoch(7), Some(NodeId(3)), START, &mut effects);
    assert_eq!(effects, [], "the same leader again is no news");
    raft.on_durable(Offset(11), START, &mut effects);
    assert_eq!(effects, [fetch_of(&raft, 3, 1)], "its log is durable before it asks for more");
}

/// The fetch that a follower of `leader` sends.
fn fetch_of(raft: &Raft, leader: i32, id: u64) -> Effect {
    let LogEnd { end: offset, last_epoch, .. } = raft.log();
    let (replica, epoch, high_watermark) = (raft.me(), raft.epoch(), raft.high_watermark());
    let fetch = FetchRequest { id, replica, epoch, offset, last_epoch, high_watermark };
    Effect::Send { to: NodeId(leader), request: Request::Fetch(fetch) }
}

#[test]
fn learning_the_leader_keeps_the_vote() {
    let mut raft = in_role("unattached, voted for 3");
    let mut effects = vec![];
    raft.on_epoch(LeaderEpoch(6), Some(NodeId(2)), START, &mut effects);
    assert_eq!(effects, [Effect::Persist(state(6, Some(2), Some(3))), fetch_of(&raft, 2, 1)]);
}

#[test]
fn a_stream_of_epochs_does_not_put_off_an_election() {
    let mut raft = in_role("unattached");
    let due = raft.wake_at();
    raft.on_epoch(LeaderEpoch(8), None, START.after(Duration::from_millis(900)), &mut vec![]);
    assert_eq!(raft.wake_at(), due);
}

/// Voter `id` has everything below `offset`, and asks in this epoch.
fn fetch(raft: &mut Raft, replica: ReplicaKey, epoch: i32, offset: i64) -> Vec<Effect> {
    let (epoch, offset) = (LeaderEpoch(epoch), Offset(offset));
    let (last_epoch, high_watermark) = (LeaderEpoch(4), Offset(0));
    let fetch = FetchRequest { id: 1, replica, epoch, offset, last_epoch, high_watermark };
    let mut effects = vec![];
    raft.on_fetch(7, fetch, FetchCheck::Agrees, (START, 0), &mut effects);
    effects
}

#[test]
fn commits_with_a_majority_that_holds_a_record_of_its_epoch() {
    let mut raft = leader_of_three();
    let commits = |mut effects: Vec<Effect>| {
        response(&mut effects).unwrap();
        effects
    };
    let none: [Effect; 0] = [];
    assert_eq!(commits(fetch(&mut raft, key(2), 5, 10)), none, "nothing of this epoch");
    assert_eq!(commits(fetch(&mut raft, key(2), 5, 11)), none, "we have not synced it ourselves");
    let committed = commits(fetch(&mut raft, key(3), 5, 11));
    assert_eq!(committed, [Effect::Commit { end: Offset(11) }], "without us");

    raft.on_appended(Offset(14), LeaderEpoch(5));
    let mut effects = vec![];
    raft.on_durable(Offset(14), START, &mut effects);
    assert_eq!(effects, none);
    let committed = commits(fetch(&mut raft, key(3), 5, 13));
    assert_eq!(committed, [Effect::Commit { end: Offset(13) }]);

    let imposter = ReplicaKey { directory: Some(DirectoryId([99; 16])), ..key(2) };
    let committed = commits(fetch(&mut raft, imposter, 5, 14));
    assert_eq!(committed, none, "the same node with another disk is not the voter");
}

#[test]
fn fetches_of_another_epoch_prove_nothing() {
    let mut raft = leader_of_three();
    let ours = LeaderEpoch(5);
    let mut ask = |epoch| response(&mut fetch(&mut raft, key(2), epoch, 11));
    assert_eq!(ask(4), Err(RequestError::FencedEpoch { theirs: LeaderEpoch(4), ours }));
    assert_eq!(ask(6), Err(RequestError::UnknownEpoch { theirs: LeaderEpoch(6), ours }));
    let refused = response(&mut fetch(&mut in_role("follower"), key(2), 6, 10));
    assert_eq!(refused, Err(RequestError::NotLeader { epoch: LeaderEpoch(6) }));
}

#[test]
fn a_leader_without_a_majority_resigns_and_never_leads_its_epoch_again() {
    let mut raft = leader_of_three();
    let (mut now, mut effects) = tick(&mut raft);
    while raft.is_leader() {
        assert_eq!(effects, sent(|_| announcement(1)), "who does not fetch is told again");
        (now, effects) = tick(&mut raft);
    }
    assert_eq!(now.since(START), OPTIONS.fetch_timeout.mul_f64(1.5));
    assert_eq!(effects[0], Effect::StopLeading);
    let end = EndEpochRequest {
        epoch: LeaderEpoch(5),
        leader: NodeId(1),
        successors: vec![key(2), key(3)],
    };
    assert_eq!(effects[1..], sent(|_| Request::EndEpoch(end.clone())));
    assert_eq!(name(raft.role()), "resigned");
    let (_, effects) = tick(&mut raft);
    assert_eq!(effects, [Effect::Persist(state(6, None, None))]);
    assert_eq!(name(raft.role()), "unattached");
}

#[test]
fn the_most_complete_replica_is_the_first_successor() {
    let mut raft = leader_of_three();
    fetch(&mut raft, key(2), 5, 10);
    fetch(&mut raft, key(3), 5, 11);
    let mut effects = vec![];
    raft.resign(START, &mut effects);
    let Some(Effect::Send { request: Request::EndEpoch(end), .. }) = effects.pop() else {
        panic!()
    };
    assert_eq!(end.successors, [key(3), key(2)]);
}

#[test]
fn a_follower_commits_what_it_has_and_its_leader_committed() {
    let mut raft = in_role("follower");
    let heard = START.after(Duration::from_secs(1));
    let mut fetched = |id, high_watermark| {
        let mut effects = vec![];
        raft.on_fetched(id, Some(Offset(high_watermark)), heard, &mut effects);
        (effects, raft.clone())
    };
    let (effects, raft) = fetched(1, 9);
    assert_eq!(effects, [Effect::Commit { end: Offset(9) }, fetch_of(&raft, 2, 2)]);
    assert_eq!(fetched(1, 10).0, [], "a response to an earlier fetch");
    let (effects, raft) = fetched(2, 8);
    assert_eq!(effects, [fetch_of(&raft, 2, 3)]);
    let (effects, mut raft) = fetched(3, 30);
    let no_further_than_its_log = Effect::Commit { end: Offset(10) };
    assert_eq!(effects, [no_further_than_its_log, fetch_of(&raft, 2, 4)]);
    assert_eq!(raft.wake_at(), Some(heard.after(OPTIONS.fetch_timeout)));
    tick(&mut raft);
    assert_eq!(name(raft.role()), "prospective");
}

#[test]
fn a_follower_cuts_what_the_leader_does_not_have_and_never_what_is_committed() {
    let mut raft = in_role("follower");
    let voters = ControlRecord::Voters(voters(5));
    raft.on_control_record(Offset(8), voters.clone(), START, &mut vec![]);
    raft.on_control_record(Offset(8), ControlRecord::KRaftVersion(1), START, &mut vec![]);
    assert_eq!((raft.voters().len(), raft.control().kraft_version()), (5, 1));
    raft.on_fetched(1, Some(Offset(6)), START, &mut vec![]);
    let mut effects = vec![];
    raft.on_diverging(2, Offset(7), LeaderEpoch(3), START, &mut effects).unwrap();
    assert_eq!(effects, [Effect::Truncate { end: Offset(7) }, fetch_of(&raft, 2, 3)]);
    assert_eq!((raft.log().end, raft.log().last_epoch), (Offset(7), LeaderEpoch(3)));
    assert_eq!((raft.voters().len(), raft.control().kraft_version()), (3, 0), "rolled back");
    let (end, committed) = (Offset(5), Offset(6));
    let refused = raft.on_diverging(3, end, LeaderEpoch(3), START, &mut vec![]);
    assert_eq!(refused, Err(CommittedDiverges { end, committed }));
}

#[test]
fn a_snapshot_replaces_the_log_and_its_epoch_counts_in_elections() {
    let mut raft = in_role("follower");
    let snapshot = SnapshotId { end: Offset(80), epoch: LeaderEpoch(5) };
    let (mut effects, mut control) = (vec![], ControlState::new(voters(3)));
    raft.on_snapshot_needed(1, snapshot, START, &mut effects).unwrap();
    assert_eq!(effects, [Effect::FetchSnapshot { from: NodeId(2), snapshot }]);
    effects.clear();
    control.restart(snapshot.end, vec![ControlRecord::Voters(voters(2))]);
    assert!(raft.on_snapshot_fetched(snapshot, control.clone(), START, &mut effects));
    let commit = Effect::Commit { end: snapshot.end };
    assert_eq!(effects, [Effect::RestartLog { snapshot }, commit, fetch_of(&raft, 2, 2)]);
    assert_eq!((raft.log().last_epoch, raft.voters().len()), (LeaderEpoch(5), 2));
    assert!(!raft.on_snapshot_fetched(snapshot, control, START, &mut effects), "it has it");
}

#[test]
fn successors_stand_one_after_another() {
    for (position, len, wait_ms) in [(0, 3, 0), (1, 3, 250), (2, 3, 500), (1, 2, 500)] {
        let mut raft = in_role("follower that fetched");
        let mut successors: Vec<ReplicaKey> = (2..2 + len - 1).map(key).collect();
        successors.insert(position, key(1));
        let end = EndEpochRequest { epoch: LeaderEpoch(6), leader: NodeId(2), successors };
        let mut effects = vec![];
        raft.on_end_epoch(7, end, START, &mut effects);
        assert_eq!(response(&mut effects), Ok(ResponseBody::EndEpoch));
        let due = START.after(Duration::from_millis(wait_ms));
        assert_eq!(raft.wake_at(), Some(due), "position {position} of {len}");
        let vote = VoteRequest { candidate: key(3), ..vote_of(&raft, true) };
        raft.on_vote_request(7, vote, None, START, &mut effects);
        assert_eq!(response(&mut effects), Ok(ResponseBody::Vote { granted: true }), "it is over");
    }
}

#[test]
fn a_leader_that_announces_itself_is_alive_and_says_where() {
    let mut raft = in_role("follower");
    let endpoint = VoterEndpoint { name: "CONTROLLER".into(), host: "moved".into(), port: 9093 };
    let endpoints = vec![endpoint];
    let begin = BeginEpochRequest { epoch: LeaderEpoch(6), leader: NodeId(2), endpoints };
    let later = START.after(Duration::from_secs(1));
    let mut effects = vec![];
    raft.on_begin_epoch(7, begin.clone(), Some(key(1)), later, &mut effects);
    assert_eq!(response(&mut effects), Ok(ResponseBody::BeginEpoch));
    let Role::Follower { elect_at, .. } = raft.role() else { panic!() };
    assert_eq!(*elect_at, later.after(OPTIONS.fetch_timeout));
    assert_eq!(raft.endpoints_of(NodeId(2)), begin.endpoints);
    raft.on_begin_epoch(7, begin, Some(key(3)), later, &mut effects);
    let (voter, me) = (key(3), key(1));
    assert_eq!(response(&mut effects), Err(RequestError::InvalidVoterKey { voter, me }));
}

#[test]
fn an_observer_asks_voters_for_the_leader_and_never_stands() {
    let observer = ReplicaKey { id: NodeId(9), directory: None };
    let control = ControlState::new(voters(3));
    let mut raft = Raft::new(observer, OPTIONS, control, LOG, Offset(0), 1);
    raft.on_start(state(6, None, None), START, &mut vec![]);
    for _ in 0..3 {
        let (_, effects) = tick(&mut raft);
        assert!(matches!(effects[..], [Effect::Send { request: Request::Fetch(_), .. }]));
    }
    raft.on_epoch(LeaderEpoch(6), Some(NodeId(2)), START, &mut vec![]);
    assert_eq!(name(raft.role()), "follower");
    while name(raft.role()) == "follower" {
        tick(&mut raft);
    }
    assert_eq!(name(raft.role()), "unattached");
}

#[test]
fn an_election_ends_when_the_voters_change_and_a_removed_leader_goes_when_all_agree() {
    let without_us: VoterSet = voters(3).iter().filter(|it| it.key != key(1)).cloned().collect();
    for role in ["prospective", "candidate"] {
        let mut raft = in_role(role);
        let record = ControlRecord::Voters(without_us.clone());
        raft.on_control_record(Offset(9), record, START, &mut vec![]);
        assert_eq!(name(raft.role()), "unattached", "{role}");
    }
    let mut raft = leader_of_three();
    raft.on_appended(Offset(12), LeaderEpoch(5));
    let record = ControlRecord::Voters(without_us);
    raft.on_control_record(Offset(11), record, START, &mut vec![]);
    fetch(&mut raft, key(2), 5, 12);
    assert!(raft.is_leader(), "until the others have agreed");
    let effects = fetch(&mut raft, key(3), 5, 12);
    assert_eq!(effects[..2], [Effect::Commit { end: Offset(12) }, Effect::StopLeading]);
    assert_eq!(name(raft.role()), "resigned");
}

#[test]
fn a_lost_election_draws_its_pause_once() {
    let (mut raft, _) = start(9, state(4, None, None));
    tick(&mut raft);
    (2..=5).for_each(|from| drop(answer(&mut raft, from, true, true)));
    (2..=6).for_each(|from| drop(answer(&mut raft, from, false, false)));
    assert!(matches!(raft.role(), Role::Candidate { lost: true, .. }));
    let again = raft.wake_at();
    (7..=9).for_each(|from| drop(answer(&mut raft, from, false, false)));
    assert_eq!(raft.wake_at(), again);
}

#[test]
fn a_follower_whose_leader_refuses_connections_supports_an_election() {
    let mut raft = in_role("follower that fetched");
    let fetch = (0..9).find(|id| raft.awaits_fetch(*id)).unwrap();
    raft.on_leader_lost(fetch, START);
    let (vote, mut effects) = (VoteRequest { candidate: key(3), ..vote_of(&raft, true) }, vec![]);
    raft.on_vote_request(7, vote, None, START, &mut effects);
    assert_eq!(response(&mut effects), Ok(ResponseBody::Vote { granted: true }));
}

#[test]
fn after_several_failed_elections_a_loser_leaves_the_winner_its_time() {
    let (mut raft, _) = start(5, state(8, None, Some(1)));
    for from in 2..=4 {
        answer(&mut raft, from, false, false);
    }

    let Role::Candidate { elect_at, .. } = raft.role() else { panic!("it still stands") };
    assert!(*elect_at >= START.after(4 * OPTIONS.election_timeout));
}

#[test]
fn after_several_failed_elections_a_voter_leaves_its_candidate_as_much_time() {
    let (mut raft, _) = start(5, state(7, None, None));
    let vote = VoteRequest { candidate: key(2), epoch: LeaderEpoch(8), ..vote_of(&raft, false) };
    let mut effects = vec![];
    raft.on_vote_request(7, vote, None, START, &mut effects);
    assert_eq!(response(&mut effects), Ok(ResponseBody::Vote { granted: true }));

    let Role::Unattached { elect_at } = raft.role() else { panic!("it knows no leader") };
    assert!(*elect_at >= START.after(4 * OPTIONS.election_timeout));
}

#[test]
fn a_candidate_tries_again_early_only_when_it_cannot_win() {
    let (mut raft, _) = start(3, state(6, None, Some(1)));
    let elect_at = |raft: &Raft| match raft.role() {
        Role::Candidate { elect_at, .. } => *elect_at,
        other => panic!("{}", name(other)),
    };
    let timeout = elect_at(&raft);
    answer(&mut raft, 2, false, false);
    assert_eq!(elect_at(&raft), timeout);
    answer(&mut raft, 3, false, false);
    assert!(elect_at(&raft) < START.after(OPTIONS.election_timeout / 2));
}

#[test]
fn the_first_election_has_the_shortest_backoff() {
    let (mut raft, _) = start(3, state(4, None, None));
    tick(&mut raft);
    assert!(matches!(raft.role(), Role::Prospective { retries: 0, .. }));
}

#[test]
fn a_leader_tells_no_high_watermark_that_stands_at_the_start_of_its_epoch() {
    let mut raft = Raft::new(key(1), OPTIONS, ControlState::new(voters(1)), LOG, LOG.end, 42);
    raft.on_start(state(4, None, None), START, &mut vec![]);
    assert_eq!((raft.is_leader(), raft.advertised_high_watermark()), (true, None));
}

#[test]
fn a_removed_leader_soon_asks_one_voter_after_another_for_its_successor() {
    let mut raft = leader_of_three();
    raft.on_appended(Offset(12), LeaderEpoch(5));
    let record = ControlRecord::Voters(voters(3).without(NodeId(1)));
    raft.on_control_record(Offset(11), record, START, &mut vec![]);
    fetch(&mut raft, key(2), 5, 12);
    fetch(&mut raft, key(3), 5, 12);
    raft.on_durable(Offset(12), START, &mut vec![]);
    assert_eq!(name(raft.role()), "resigned");
    tick(&mut raft);
    for voter in [2, 3] {
        let (now, effects) = tick(&mut raft);
        assert!(matches!(effects[..], [Effect::Send { to, .. }] if to == NodeId(voter)));
        assert!(now.since(START) < OPTIONS.fetch_timeout);
    }
}

#[test]
fn what_an_earlier_process_committed_is_not_truncated() {
    let follower = || {
        let mut raft = Raft::new(key(1), OPTIONS, ControlState::new(voters(3)), LOG, Offset(0), 42);
        raft.on_committed_before(Offset(8));
        raft.on_start(state(6, Some(2), None), START, &mut vec![]);
        raft
    };
    let refused = |end| Err(CommittedDiverges { end: Offset(end), committed: Offset(8) });
    for (end, expected) in [(7, refused(7)), (8, Ok(())), (10, refused(10))] {
        let (mut raft, mut effects) = (follower(), vec![]);
        let cut = raft.on_diverging(1, Offset(end), LeaderEpoch(3), START, &mut effects);
        assert_eq!(cut, expected);
        assert_eq!(effects.contains(&Effect::Truncate { end: Offset(end) }), cut.is_ok());
    }
    let snapshot = SnapshotId { end: Offset(7), epoch: LeaderEpoch(6) };
    assert_eq!(follower().on_snapshot_needed(1, snapshot, START, &mut vec![]), refused(7));
}

#[test]
fn a_log_has_an_id_once_its_first_batch_is_committed() {
    let (mut raft, _) = start(3, state(6, Some(2), None));
    raft.on_first_batch(LogId(77));
    assert_eq!(raft.log_id(), None);
    let mut replaced = raft.clone();
    raft.on_fetched(1, Some(Offset(1)), START, &mut vec![]);
    assert_eq!(raft.log_id(), Some(LogId(77)));
    replaced.on_diverging(1, Offset(0), LeaderEpoch(0), START, &mut vec![]).unwrap();
    assert_eq!(replaced.control().log_id(), None);
}

#[test]
fn elections_that_keep_timing_out_get_more_time() {
    let (mut raft, _) = start(3, state(4, None, None));
    for factor in [1, 1, 2, 4, 8, 8] {
        tick(&mut raft);
        answer(&mut raft, 2, true, true);

        let least = OPTIONS.election_timeout * factor;
        let timeout = raft.wake_at().unwrap().since(START);
        assert!((least..2 * least).contains(&timeout), "{timeout:?} with factor {factor}");
    }
}

#[test]
fn a_leader_that_has_seen_a_twin_elects_neither_process_as_its_successor() {
    let static_voter = |id| Voter {
        key: ReplicaKey { id: NodeId(id), directory: None },
        endpoints: vec![],
        kraft_versions: 0..=1,
    };
    let mut raft = leader_of_three();
    raft.control = ControlState::new((1..=3).map(static_voter).collect());

    let twin = ReplicaKey { id: NodeId(2), ..key(9) };
    for replica in [key(2), twin, key(2)] {
        let fetch = FetchRequest {
            id: 0,
            replica,
            epoch: raft.epoch(),
            offset: LOG.end,
            last_epoch: LOG.last_epoch,
            high_watermark: Offset(0),
        };
        raft.on_fetch(7, fetch, FetchCheck::Agrees, (START, 0), &mut vec![]);
    }

    for (candidate, granted) in [(twin, false), (key(2), false), (key(3), true)] {
        let vote = VoteRequest { candidate, epoch: LeaderEpoch(6), ..vote_of(&raft, false) };
        let mut effects = vec![];
        raft.on_vote_request(7, vote, None, START, &mut effects);
        assert_eq!(response(&mut effects), Ok(ResponseBody::Vote { granted }));
    }
}
