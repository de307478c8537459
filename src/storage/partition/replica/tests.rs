use super::*;
use crate::log::epochs::EpochEndOffset;
use crate::partition::follower::ReplicaFetchResult;
use crate::partition::leader::{FollowerAck, FollowerState};

mod cluster;
mod restarts;

const LOCAL: NodeId = NodeId(1);
const OTHER: NodeId = NodeId(2);
const THIRD: NodeId = NodeId(3);
const LAG_MAX: Duration = Duration::from_secs(30);

fn config(min_insync_replicas: i32, flush_messages: i64) -> TopicConfig {
    TopicConfig { min_insync_replicas, flush_messages, ..TopicConfig::default() }
}

fn registration(leader: NodeId, epoch: i32, isr: &[NodeId]) -> PartitionRegistration {
    PartitionRegistration {
        replicas: vec![LOCAL, OTHER, THIRD],
        isr: isr.to_vec(),
        leader: Some(leader),
        leader_epoch: LeaderEpoch(epoch),
        partition_epoch: epoch,
        ..PartitionRegistration::default()
    }
}

fn all_active(_: NodeId) -> Option<BrokerEpoch> {
    Some(BrokerEpoch(7))
}

fn at(secs: u64) -> Instant {
    Instant(Duration::from_secs(secs))
}

/// The effects of one event.
fn effects(event: impl FnOnce(&mut Vec<Effect>)) -> Vec<Effect> {
    let mut effects = Vec::new();
    event(&mut effects);
    effects
}

fn leader_of(isr: &[NodeId], config: &TopicConfig) -> Replica {
    let mut replica = Replica::new(LOCAL, config, Offset(0), Offset(0));
    let begun =
        effects(|it| replica.on_registration(&registration(LOCAL, 1, isr), all_active, at(0), it));
    let shown = Effect::HighWatermark(Offset(0));
    assert_eq!(begun, [Effect::BeginEpoch(LeaderEpoch(1)), shown, Effect::Wake]);
    replica
}

fn alone() -> Replica {
    leader_of(&[LOCAL], &config(1, 1))
}

fn append(replica: &mut Replica, end: i64) -> Vec<Effect> {
    effects(|it| replica.on_appended(Offset(end), false, at(0), it))
}

fn sync(replica: &mut Replica, end: i64) -> Vec<Effect> {
    effects(|it| replica.on_durable(Offset(end), it))
}

fn fetch(replica: &mut Replica, from: NodeId, offset: i64, now: Instant) -> Vec<Effect> {
    let (fetch_offset, durable_end) = (Offset(offset), Offset(offset));
    let broker_epoch = Some(BrokerEpoch(7));
    let log_start = Offset(0);
    let state = FollowerState { replica: from, broker_epoch, fetch_offset, durable_end, log_start };
    effects(|it| replica.on_follower_fetch(&state, LAG_MAX, now, it))
}

#[test]
fn a_follower_of_an_idle_partition_lags_from_the_next_append_on() {
    let mut replica = leader_of(&[LOCAL, OTHER], &config(1, 1));
    fetch(&mut replica, OTHER, 0, at(0));
    effects(|it| replica.on_appended(Offset(1), false, at(1000), it));
    effects(|it| replica.on_appended(Offset(2), false, at(1020), it));
    assert_eq!(effects(|it| replica.on_tick(LAG_MAX, at(1030), it)), []);
    assert_eq!(effects(|it| replica.on_tick(LAG_MAX, at(1031), it)), [Effect::AlterPartition]);
}

/// The leader appends a record each second, and the follower fetches each one `behind` seconds late.
fn leaves_isr(behind: u64) -> bool {
    let mut replica = leader_of(&[LOCAL, OTHER], &config(1, 1));
    (1..200).any(|second| {
        replica.on_appended(Offset(second as i64), false, at(second), &mut vec![]);
        fetch(&mut replica, OTHER, second.saturating_sub(behind) as i64, at(second));
        effects(|out| replica.on_tick(LAG_MAX, at(second), out)).contains(&Effect::AlterPartition)
    })
}

#[test]
fn a_member_that_is_always_several_fetches_behind_stays_unless_that_is_long() {
    assert_eq!([1, 3, 7, 10, 40].map(leaves_isr), [false, false, false, true, true]);
}

#[test]
fn a_follower_that_has_fetched_everything_lags_until_it_has_synced_it() {
    let mut replica = leader_of(&[LOCAL, OTHER], &config(1, 1));
    append(&mut replica, 3);
    let ahead = FollowerState {
        replica: OTHER,
        broker_epoch: Some(BrokerEpoch(7)),
        fetch_offset: Offset(3),
        durable_end: Offset(0),
        log_start: Offset(0),
    };
    replica.on_follower_fetch(&ahead, LAG_MAX, at(0), &mut vec![]);

    assert!(!replica.ignores_ticks());
    assert_eq!(effects(|out| replica.on_tick(LAG_MAX, at(30), out)), []);
    assert_eq!(effects(|out| replica.on_tick(LAG_MAX, at(31), out)), [Effect::AlterPartition]);
}

#[test]
fn shows_consumers_only_what_is_durable() {
    let mut replica = alone();
    assert_eq!(append(&mut replica, 3), [Effect::Flush, Effect::Wake]);
    assert_eq!(replica.high_watermark(), Offset(0));
    assert_eq!(sync(&mut replica, 2), [Effect::HighWatermark(Offset(2)), Effect::Wake]);
    assert_eq!(sync(&mut replica, 2), []);
    assert_eq!(sync(&mut replica, 3), [Effect::HighWatermark(Offset(3)), Effect::Wake]);
}

#[test]
fn relaxed_mode_counts_what_is_written() {
    let mut replica = leader_of(&[LOCAL], &config(1, 1000));
    assert_eq!(append(&mut replica, 3), [Effect::HighWatermark(Offset(3)), Effect::Wake]);
    assert_eq!(replica.acked_end(), Offset(3));
}

#[test]
fn relaxed_mode_flushes_when_enough_has_gathered_or_after_a_time() {
    let relaxed = TopicConfig { flush_ms: 50, ..config(1, 10) };
    let mut replica = leader_of(&[LOCAL], &relaxed);
    let wait = Duration::from_millis(50);
    assert!(append(&mut replica, 9).contains(&Effect::FlushWithin(wait)));
    assert!(append(&mut replica, 10).contains(&Effect::Flush));
}

#[test]
fn tightening_durability_never_moves_the_high_watermark_back() {
    let mut replica = leader_of(&[LOCAL], &config(1, 1000));
    append(&mut replica, 3);
    let tightened = effects(|it| replica.on_configured(&config(1, 1), it));
    assert_eq!(tightened, [Effect::Flush, Effect::Wake]);
    assert_eq!((replica.high_watermark(), replica.acked_end()), (Offset(3), Offset(0)));
    sync(&mut replica, 3);
    assert_eq!(replica.acked_end(), Offset(3));
}

#[test]
fn stands_still_below_the_minimum_of_in_sync_replicas() {
    let mut replica = leader_of(&[LOCAL], &config(2, 1));
    let (isr_len, isr_min) = (1, 2);
    let too_few = LeadershipError::NotEnoughReplicas { isr_len, isr_min };
    assert_eq!(replica.check_isr(), Err(too_few));
    let after = LeadershipError::NotEnoughReplicasAfterAppend { isr_len, isr_min };
    assert_eq!(replica.check_isr_after_append(), Err(after));
    append(&mut replica, 1);
    sync(&mut replica, 1);
    assert_eq!(replica.high_watermark(), Offset(0));
}

#[test]
fn a_topic_with_one_replica_needs_no_more_in_sync() {
    let mut replica = Replica::new(LOCAL, &config(2, 1), Offset(0), Offset(0));
    let mut registration = registration(LOCAL, 1, &[LOCAL]);
    registration.replicas = vec![LOCAL];
    effects(|it| replica.on_registration(&registration, all_active, at(0), it));
    assert_eq!(replica.check_isr(), Ok(()));
}

#[test]
fn the_high_watermark_waits_for_every_replica_in_sync() {
    let mut replica = leader_of(&[LOCAL, OTHER], &config(1, 1));
    append(&mut replica, 5);
    sync(&mut replica, 5);
    assert_eq!(replica.high_watermark(), Offset(0));
    let moved = fetch(&mut replica, OTHER, 4, at(1));
    assert_eq!(moved, [Effect::HighWatermark(Offset(4)), Effect::Wake]);
}

#[test]
fn a_follower_joins_once_it_has_what_may_be_committed() {
    let mut replica = leader_of(&[LOCAL, OTHER], &config(1, 1));
    append(&mut replica, 5);
    sync(&mut replica, 5);
    fetch(&mut replica, OTHER, 5, at(1));
    assert_eq!(fetch(&mut replica, THIRD, 4, at(1)), [], "it lacks a committed record");
    append(&mut replica, 6);
    sync(&mut replica, 6);
    assert_eq!(fetch(&mut replica, THIRD, 5, at(2)), [Effect::AlterPartition]);
    assert_eq!(fetch(&mut replica, OTHER, 6, at(2)), [], "the proposed member counts already");
    let proposal = replica.isr_proposal().unwrap();
    let members: Vec<NodeId> = proposal.isr.iter().map(|(id, _)| *id).collect();
    assert_eq!(members, [LOCAL, OTHER, THIRD]);
    assert_eq!(proposal.isr[2].1, Some(BrokerEpoch(7)), "the epoch that it fetched in (KIP-903)");
    let not_applied = IsrProposalResult::NotApplied;
    effects(|it| replica.on_isr_proposal_result(&proposal, &not_applied, it));
    assert_eq!(replica.isr_proposal(), None);
}

#[test]
fn a_new_leader_takes_nobody_who_may_lack_what_the_last_one_committed() {
    let mut replica = Replica::new(LOCAL, &config(1, 1), Offset(0), Offset(5));
    let news = registration(LOCAL, 1, &[LOCAL, OTHER]);
    effects(|it| replica.on_registration(&news, all_active, at(0), it));
    assert_eq!(fetch(&mut replica, THIRD, 4, at(1)), []);
    assert_eq!(fetch(&mut replica, THIRD, 5, at(1)), [Effect::AlterPartition]);
}

#[test]
fn a_fenced_or_restarted_broker_does_not_join() {
    let mut replica = leader_of(&[LOCAL, OTHER], &config(1, 1));
    effects(|it| replica.on_brokers(|id| (id != THIRD).then_some(BrokerEpoch(7)), it));
    assert_eq!(fetch(&mut replica, THIRD, 0, at(1)), []);
    effects(|it| replica.on_brokers(|_| Some(BrokerEpoch(8)), it));
    assert_eq!(fetch(&mut replica, THIRD, 0, at(1)), [], "its fetch is of an earlier start");
    let stale = replica.check_follower(THIRD, Some(BrokerEpoch(7)), LeaderEpoch(1));
    assert_eq!(stale, Err(LeadershipError::StaleBroker(THIRD)));
    let unknown = replica.check_follower(NodeId(9), None, LeaderEpoch(1));
    assert_eq!(unknown, Err(LeadershipError::UnknownReplica(NodeId(9))));
}

#[test]
fn the_high_watermark_does_not_wait_for_a_broker_that_comes_back_behind() {
    let mut replica = leader_of(&[LOCAL, OTHER], &config(1, 1));
    let alone = PartitionRegistration { partition_epoch: 2, ..registration(LOCAL, 1, &[LOCAL]) };
    fetch(&mut replica, OTHER, 0, at(1));
    effects(|out| replica.on_registration(&alone, |_| None, at(2), out));
    append(&mut replica, 100);
    sync(&mut replica, 100);

    effects(|out| replica.on_brokers(all_active, out));
    fetch(&mut replica, OTHER, 0, at(10));
    append(&mut replica, 101);
    sync(&mut replica, 101);
    assert_eq!(replica.high_watermark(), Offset(101));

    // Once it has all that was there at its last fetch, it gets its chance to join.
    fetch(&mut replica, OTHER, 100, at(11));
    append(&mut replica, 102);
    sync(&mut replica, 102);
    assert_eq!(replica.high_watermark(), Offset(101));
}

/// A leader with ten records, and one other member.
fn waiting_for_other() -> Replica {
    let mut replica = leader_of(&[LOCAL, OTHER], &config(1, 1));
    append(&mut replica, 10);
    sync(&mut replica, 10);
    replica
}

fn fetch_ahead(replica: &mut Replica, offset: i64, durable_end: i64) {
    let state = FollowerState {
        replica: OTHER,
        broker_epoch: Some(BrokerEpoch(7)),
        fetch_offset: Offset(offset),
        durable_end: Offset(durable_end),
        log_start: Offset(0),
    };
    effects(|out| replica.on_follower_fetch(&state, LAG_MAX, at(1), out));
}

const ACK: FollowerAck = FollowerAck {
    replica: OTHER,
    broker_epoch: BrokerEpoch(7),
    leader_epoch: LeaderEpoch(1),
    end: Offset(10),
};

#[test]
fn an_acknowledgement_between_fetches_counts_only_from_this_process_in_this_epoch() {
    let mut replica = waiting_for_other();
    fetch_ahead(&mut replica, 10, 2);

    let of_earlier_process = FollowerAck { broker_epoch: BrokerEpoch(6), ..ACK };
    let of_earlier_leader = FollowerAck { leader_epoch: LeaderEpoch(0), ..ACK };
    for stale in [of_earlier_process, of_earlier_leader] {
        assert_eq!(effects(|out| replica.on_follower_durable(&stale, out)), []);
    }

    let committed = [Effect::HighWatermark(Offset(10)), Effect::Wake];
    assert_eq!(effects(|out| replica.on_follower_durable(&ACK, out)), committed);
}

#[test]
fn an_acknowledgement_that_overtakes_its_fetch_counts_when_that_has_come() {
    let mut replica = waiting_for_other();
    fetch_ahead(&mut replica, 4, 2);
    effects(|out| replica.on_follower_durable(&ACK, out));
    assert_eq!(replica.high_watermark(), Offset(4));

    fetch_ahead(&mut replica, 10, 2);
    assert_eq!(replica.high_watermark(), Offset(10));
}

#[test]
fn an_acknowledgement_does_not_count_for_records_that_were_lost_and_copied_again() {
    let mut replica = waiting_for_other();
    fetch_ahead(&mut replica, 4, 2);
    effects(|out| replica.on_follower_durable(&ACK, out));

    fetch_ahead(&mut replica, 0, 0);
    fetch_ahead(&mut replica, 10, 0);
    assert_eq!(replica.high_watermark(), Offset(4));
}

#[test]
fn a_follower_that_cannot_join_is_idle_until_a_wake() {
    let mut replica = leader_of(&[LOCAL, OTHER], &config(2, 1));
    assert!(replica.may_admit(THIRD, false) && !replica.may_admit(OTHER, false));

    effects(|out| replica.on_brokers(|id| (id != THIRD).then_some(BrokerEpoch(7)), out));
    assert!(!replica.may_admit(THIRD, false), "it is fenced");
    assert_eq!(effects(|out| replica.on_brokers(all_active, out)), [Effect::Wake]);

    replica.on_follower_health(THIRD, true);
    assert!(!replica.may_admit(THIRD, true), "it is kept out");

    let shrunk = PartitionRegistration { partition_epoch: 2, ..registration(LOCAL, 1, &[LOCAL]) };
    assert!(
        effects(|out| replica.on_registration(&shrunk, all_active, at(1), out))
            .contains(&Effect::Wake)
    );
    assert!(replica.may_admit(THIRD, true), "the ISR is too small without it");
}

#[test]
fn a_silent_member_is_dropped_and_counts_until_the_controller_agrees() {
    let mut replica = leader_of(&[LOCAL, OTHER], &config(1, 1));
    append(&mut replica, 5);
    sync(&mut replica, 5);
    assert_eq!(effects(|it| replica.on_tick(LAG_MAX, at(30), it)), []);
    assert_eq!(effects(|it| replica.on_tick(LAG_MAX, at(31), it)), [Effect::AlterPartition]);
    assert_eq!(replica.high_watermark(), Offset(0));
    let proposal = replica.isr_proposal().unwrap();
    assert_eq!(proposal.isr, [(LOCAL, None)]);
    let (leader_epoch, partition_epoch, isr) = (LeaderEpoch(1), 2, vec![LOCAL]);
    let committed = IsrProposalResult::Committed { leader_epoch, partition_epoch, isr };
    let moved = effects(|it| replica.on_isr_proposal_result(&proposal, &committed, it));
    assert_eq!(moved, [Effect::HighWatermark(Offset(5)), Effect::Wake]);
}

#[test]
fn a_change_that_may_have_been_applied_stays_possible() {
    let mut replica = leader_of(&[LOCAL, OTHER], &config(1, 1));
    fetch(&mut replica, OTHER, 0, at(1));
    assert_eq!(fetch(&mut replica, THIRD, 0, at(1)), [Effect::AlterPartition]);
    let proposal = replica.isr_proposal().unwrap();
    let outdated = IsrProposalResult::Outdated;
    assert_eq!(effects(|it| replica.on_isr_proposal_result(&proposal, &outdated, it)), []);
    let unknown = IsrProposalResult::Unknown;
    let again = effects(|it| replica.on_isr_proposal_result(&proposal, &unknown, it));
    assert_eq!(again, [Effect::AlterPartition]);
    append(&mut replica, 1);
    sync(&mut replica, 1);
    fetch(&mut replica, OTHER, 1, at(1));
    assert_eq!(replica.high_watermark(), Offset(0), "the third may be a member");
    let news = registration(LOCAL, 1, &[LOCAL, OTHER]);
    let news = PartitionRegistration { partition_epoch: 2, ..news };
    effects(|it| replica.on_brokers(|id| (id != THIRD).then_some(BrokerEpoch(7)), it));
    effects(|it| replica.on_registration(&news, |_| None, at(2), it));
    assert_eq!(replica.high_watermark(), Offset(1));
}

#[test]
fn an_in_sync_set_is_settled_when_the_metadata_has_it() {
    let mut replica = leader_of(&[NodeId(1)], &config(1, 1));
    let known = replica.partition_epoch;
    assert!(replica.is_isr_settled(known) && !replica.is_isr_settled(known - 1));
    let end = replica.log_end.0;
    fetch(&mut replica, NodeId(2), end, at(1));
    assert!(replica.isr_proposal().is_some() && !replica.is_isr_settled(known));
}

#[test]
fn fences_requests_of_other_epochs() {
    let replica = alone();
    assert_eq!(replica.check_leader(LeaderEpoch(-1)), Ok(()));
    assert_eq!(replica.check_leader(LeaderEpoch(1)), Ok(()));
    let (requested, current) = (LeaderEpoch(0), LeaderEpoch(1));
    assert_eq!(
        replica.check_leader(requested),
        Err(LeadershipError::FencedEpoch { requested, current })
    );
    let requested = LeaderEpoch(2);
    assert_eq!(
        replica.check_leader(requested),
        Err(LeadershipError::UnknownEpoch { requested, current })
    );
}

#[test]
fn stale_news_changes_nothing() {
    let mut replica = alone();
    let older = registration(OTHER, 0, &[OTHER]);
    assert_eq!(effects(|it| replica.on_registration(&older, all_active, at(0), it)), []);
    assert!(replica.is_leader());
    let newer = registration(OTHER, 2, &[OTHER]);
    let follows = effects(|it| replica.on_registration(&newer, all_active, at(0), it));
    let shown = Effect::HighWatermark(Offset(0));
    assert_eq!(follows, [Effect::ForgetEmptyEpoch, shown, Effect::Wake]);
    let refused = replica.check_leader(LeaderEpoch(-1));
    assert_eq!(refused, Err(LeadershipError::NotLeader(LeaderEpoch(2))));
}

#[test]
fn a_follower_takes_only_the_answer_to_its_fetch() {
    let mut replica = Replica::new(LOCAL, &config(1, 1), Offset(0), Offset(3));
    let epochs = LeaderEpochs::default();
    let follow = |replica: &mut Replica, leader, epoch| {
        let news = registration(leader, epoch, &[leader]);
        effects(|it| replica.on_registration(&news, all_active, at(0), it));
        replica.begin_fetch(Offset(0), &epochs, at(0)).unwrap()
    };
    let first = follow(&mut replica, OTHER, 1);
    assert_eq!(replica.begin_fetch(Offset(0), &epochs, at(0)), None, "one at a time");
    follow(&mut replica, THIRD, 2);
    let again = follow(&mut replica, OTHER, 3);
    let (high_watermark, log_start, is_empty) = (Offset(9), Offset(0), false);
    let records =
        ReplicaFetchResult::Records { high_watermark, epoch_start: Offset(0), log_start, is_empty };
    let mut answer =
        |fetch| effects(|it| replica.on_fetch_response(fetch, &records, &epochs, at(0), it));
    assert_eq!(answer(&first), [], "of an earlier epoch of the same leader");
    let expected = [Effect::Append, Effect::HighWatermark(Offset(3)), Effect::Wake];
    assert_eq!(answer(&again), expected);
    assert_eq!(answer(&again), [], "it came twice");
}

#[test]
fn a_follower_fetches_on_when_its_records_are_durable() {
    let mut replica = Replica::new(LOCAL, &config(1, 1), Offset(0), Offset(0));
    let epochs = LeaderEpochs::default();
    let news = registration(OTHER, 1, &[OTHER]);
    effects(|it| replica.on_registration(&news, all_active, at(0), it));
    let fetch = replica.begin_fetch(Offset(0), &epochs, at(0)).unwrap();
    let (high_watermark, log_start, is_empty) = (Offset(1), Offset(0), false);
    let records =
        ReplicaFetchResult::Records { high_watermark, epoch_start: Offset(0), log_start, is_empty };
    effects(|it| replica.on_fetch_response(&fetch, &records, &epochs, at(0), it));
    assert_eq!(append(&mut replica, 2), [Effect::Flush]);
    assert_eq!(replica.begin_fetch(Offset(0), &epochs, at(0)), None);
    assert_eq!(sync(&mut replica, 2), [Effect::HighWatermark(Offset(1)), Effect::Wake]);
    assert!(replica.begin_fetch(Offset(0), &epochs, at(0)).is_some());
}

#[test]
fn a_log_start_counts_when_a_checkpoint_has_it() {
    let mut replica = alone();
    append(&mut replica, 9);
    sync(&mut replica, 9);
    assert_eq!(replica.on_delete_records(Offset(4), Offset(0)), Offset(4));
    assert_eq!(
        replica.on_delete_records(Offset(2), Offset(0)),
        Offset(2),
        "answered by the former"
    );
    assert_eq!(replica.pending_log_start(), Some(Offset(4)));
    assert_eq!(replica.on_delete_records(Offset(6), Offset(0)), Offset(6));
    let checkpointed = |replica: &mut Replica, start| {
        effects(|it| replica.on_log_start_checkpointed(Offset(start), it))
    };
    let raised = checkpointed(&mut replica, 4);
    assert_eq!(raised, [Effect::RaiseLogStart(Offset(4)), Effect::Wake]);
    assert_eq!(replica.pending_log_start(), Some(Offset(6)), "asked for while it was written");
    checkpointed(&mut replica, 6);
    assert_eq!(checkpointed(&mut replica, 6), []);
}

#[test]
fn a_follower_moves_its_start_only_as_far_as_it_has_synced() {
    let epochs = LeaderEpochs::default();
    let mut replica = Replica::new(LOCAL, &config(1, 1), Offset(0), Offset(0));
    let news = registration(OTHER, 1, &[OTHER]);
    effects(|it| replica.on_registration(&news, all_active, at(0), it));
    let fetch = replica.begin_fetch(Offset(0), &epochs, at(0)).unwrap();

    append(&mut replica, 10);
    let records = ReplicaFetchResult::Records {
        high_watermark: Offset(10),
        epoch_start: Offset(0),
        log_start: Offset(10),
        is_empty: false,
    };
    effects(|it| replica.on_fetch_response(&fetch, &records, &epochs, at(0), it));
    assert_eq!(replica.pending_log_start(), None);

    sync(&mut replica, 10);
    assert_eq!(replica.pending_log_start(), Some(Offset(10)));
}

#[test]
fn a_follower_keeps_no_records_that_the_leader_has_deleted_and_cannot_compare() {
    let mut epochs = LeaderEpochs::default();
    epochs.assign(LeaderEpoch(2), Offset(7));
    let truncation = |log_start| {
        let mut replica = Replica::new(LOCAL, &config(1, 1), Offset(7), Offset(37));
        let news = registration(OTHER, 5, &[OTHER]);
        effects(|it| replica.on_registration(&news, all_active, at(0), it));
        let fetch = replica.begin_fetch(Offset(7), &epochs, at(0)).unwrap();
        let epoch_end = EpochEndOffset { epoch: LeaderEpoch(2), end: Offset(10) };
        let diverging = ReplicaFetchResult::Diverging { epoch_end, log_start: Offset(log_start) };
        effects(|it| replica.on_fetch_response(&fetch, &diverging, &epochs, at(0), it))
    };
    assert_eq!(truncation(10), [Effect::TruncateFullyAndStartAt(Offset(10))]);
    assert_eq!(truncation(9), [Effect::Truncate(Offset(10))]);
    assert_eq!(truncation(0), [Effect::Truncate(Offset(10))]);
}

#[test]
fn a_follower_fetches_at_once_after_a_truncation_and_learns_that_it_is_behind() {
    let mut replica = Replica::new(LOCAL, &config(1, 1), Offset(0), Offset(5));
    effects(|it| replica.on_registration(&registration(OTHER, 1, &[OTHER]), all_active, at(0), it));
    let (epochs, log_start) = (LeaderEpochs::default(), Offset(0));
    let answer = |replica: &mut Replica, result| {
        let fetch = replica.begin_fetch(log_start, &epochs, at(0)).unwrap();
        effects(|it| replica.on_fetch_response(&fetch, &result, &epochs, at(0), it))
    };
    answer(&mut replica, ReplicaFetchResult::OutOfRange { log_start, log_end: Offset(3) });
    assert_eq!(effects(|it| replica.on_truncated(log_start, Offset(3), it)), [Effect::Wake]);
    for (high_watermark, is_behind) in [(Offset(3), false), (Offset(4), true)] {
        answer(
            &mut replica,
            ReplicaFetchResult::Records {
                high_watermark,
                epoch_start: Offset(0),
                log_start,
                is_empty: true,
            },
        );
        assert_eq!(replica.is_behind(), is_behind);
    }
}

#[test]
fn a_follower_that_has_caught_up_once_has_its_full_time_from_then_on() {
    let mut replica = leader_of(&[LOCAL, OTHER], &config(1, 1));
    append(&mut replica, 1);
    fetch(&mut replica, OTHER, 1, at(20));
    effects(|it| replica.on_appended(Offset(5), false, at(20), it));
    // It keeps fetching, and never reaches an end that the leader had before.
    fetch(&mut replica, OTHER, 1, at(21));
    fetch(&mut replica, OTHER, 2, at(22));
    assert_eq!(effects(|it| replica.on_tick(LAG_MAX, at(50), it)), []);
    assert_eq!(effects(|it| replica.on_tick(LAG_MAX, at(51), it)), [Effect::AlterPartition]);
}

#[test]
fn a_committed_in_sync_set_counts_only_if_it_is_of_this_leader_and_not_older() {
    for (epoch, partition_epoch, counts) in [(1, 2, true), (2, 2, false), (1, 0, false)] {
        let mut replica = leader_of(&[LOCAL, OTHER], &config(1, 1));
        assert_eq!(fetch(&mut replica, THIRD, 0, at(1)), [Effect::AlterPartition]);
        let proposal = replica.isr_proposal().unwrap();
        let (leader_epoch, isr) = (LeaderEpoch(epoch), vec![LOCAL, OTHER, THIRD]);
        let committed = IsrProposalResult::Committed { leader_epoch, partition_epoch, isr };
        effects(|it| replica.on_isr_proposal_result(&proposal, &committed, it));
        let state = (replica.isr_proposal().is_none(), replica.partition_epoch);
        assert_eq!(state, (counts, if counts { 2 } else { 1 }));
    }
}

#[test]
fn a_follower_that_has_not_fetched_may_still_have_every_record() {
    assert_eq!(leader_of(&[LOCAL, OTHER], &config(1, 1)).low_watermark(Offset(4)), Offset(0));
}

#[test]
fn a_follower_without_epochs_truncates_to_the_end_that_the_leader_names() {
    let mut replica = Replica::new(LOCAL, &config(1, 1), Offset(0), Offset(9));
    effects(|it| replica.on_registration(&registration(OTHER, 5, &[OTHER]), all_active, at(0), it));
    let (epochs, log_start) = (LeaderEpochs::default(), Offset(0));
    let fetch = replica.begin_fetch(log_start, &epochs, at(0)).unwrap();
    let epoch_end = EpochEndOffset { epoch: LeaderEpoch(2), end: Offset(4) };
    let diverging = ReplicaFetchResult::Diverging { epoch_end, log_start };
    let done = effects(|it| replica.on_fetch_response(&fetch, &diverging, &epochs, at(0), it));
    assert_eq!(done, [Effect::Truncate(Offset(4))]);
}

#[test]
fn a_repeated_proposal_names_the_process_that_had_caught_up() {
    let mut replica = leader_of(&[LOCAL, OTHER], &config(1, 1));
    assert_eq!(fetch(&mut replica, THIRD, 0, at(1)), [Effect::AlterPartition]);
    let restarted = FollowerState {
        replica: THIRD,
        broker_epoch: Some(BrokerEpoch(8)),
        fetch_offset: Offset(0),
        durable_end: Offset(0),
        log_start: Offset(0),
    };
    effects(|it| replica.on_follower_fetch(&restarted, LAG_MAX, at(2), it));
    assert!(replica.isr_proposal().unwrap().isr.contains(&(THIRD, Some(BrokerEpoch(7)))));
}

#[test]
fn a_leader_that_does_not_sync_waits_for_the_sync_of_a_follower_that_does() {
    let mut replica = leader_of(&[LOCAL, OTHER], &config(1, i64::MAX));
    append(&mut replica, 5);
    let ahead = FollowerState {
        replica: OTHER,
        broker_epoch: Some(BrokerEpoch(7)),
        fetch_offset: Offset(5),
        durable_end: Offset(2),
        log_start: Offset(0),
    };
    effects(|it| replica.on_follower_fetch(&ahead, LAG_MAX, at(1), it));
    assert_eq!(replica.high_watermark(), Offset(2));
}

#[test]
fn a_late_fetch_wakes_the_current_one() {
    let mut replica = leader_of(&[LOCAL, OTHER], &config(1, 1));
    append(&mut replica, 2);
    assert_eq!(fetch(&mut replica, OTHER, 2, at(1)), []);
    assert_eq!(fetch(&mut replica, OTHER, 2, at(1)), []);
    assert_eq!(fetch(&mut replica, OTHER, 1, at(1)), [Effect::Wake]);
}

#[test]
fn uncommitted_records_that_end_where_the_leader_starts_count_as_diverging() {
    let is_emptied = |epoch_of_records, own_high_watermark, log_start| {
        let mut epochs = LeaderEpochs::default();
        epochs.assign(LeaderEpoch(epoch_of_records), Offset(0));
        let mut replica =
            Replica::new(LOCAL, &config(1, 1), Offset(own_high_watermark), Offset(10));
        let news = registration(OTHER, 5, &[OTHER]);
        effects(|it| replica.on_registration(&news, all_active, at(0), it));
        let fetch = replica.begin_fetch(Offset(0), &epochs, at(0)).unwrap();
        let (high_watermark, log_start) = (Offset(10), Offset(log_start));
        let agrees = ReplicaFetchResult::Records {
            high_watermark,
            epoch_start: Offset(0),
            log_start,
            is_empty: true,
        };
        effects(|it| replica.on_fetch_response(&fetch, &agrees, &epochs, at(0), it))
            == [Effect::TruncateFullyAndStartAt(Offset(10))]
    };
    assert!(is_emptied(2, 5, 10));
    assert!(!is_emptied(5, 5, 10), "they are from this leader");
    assert!(!is_emptied(2, 10, 10), "they are committed");
    assert!(!is_emptied(2, 5, 9), "the leader has compared them");
}
