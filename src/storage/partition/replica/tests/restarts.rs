use super::*;
use crate::partition::replica::confirmation::FollowerLog;

fn tip(epoch: i32, end: i64) -> LogTip {
    LogTip { last_epoch: (epoch >= 0).then_some(LeaderEpoch(epoch)), end: Offset(end) }
}

/// Ten records of epoch 3. It is elected in epoch 5, and `OTHER` is eligible.
fn elected(last_stop: LastStop, config: &TopicConfig) -> Replica {
    let mut replica = Replica::new(LOCAL, config, Offset(4), Offset(10));
    replica.on_restarted(last_stop);
    let state = PartitionRegistration { elr: vec![OTHER], ..registration(LOCAL, 5, &[LOCAL]) };
    let begun = effects(|it| replica.on_registration(&state, all_active, at(0), it));
    assert_eq!((begun, replica.awaited_peers()), (vec![Effect::Wake], &[OTHER][..]));
    replica
}

fn show_log(
    replica: &mut Replica,
    from: NodeId,
    process: i64,
    tip_of_follower: LogTip,
) -> Vec<Effect> {
    let (broker_epoch, leader_epoch) = (Some(BrokerEpoch(process)), replica.leader_epoch());
    let follower = FollowerLog { replica: from, broker_epoch, leader_epoch, tip: tip_of_follower };
    effects(|it| replica.on_follower_log(&follower, || tip(3, 10), at(1), it))
}

#[test]
fn a_peer_whose_log_reaches_no_further_confirms_the_leader() {
    for theirs in [tip(3, 10), tip(3, 9), tip(2, 50), tip(-1, 0), tip(-1, 10)] {
        let mut replica = elected(LastStop::Crash, &config(2, 1));
        assert!(replica.check_leader(LeaderEpoch(-1)).is_err());
        assert!(replica.check_confirmed(LeaderEpoch(-1)).is_err());
        assert_eq!(show_log(&mut replica, THIRD, 7, theirs), [], "that one may lack records, too");
        assert_eq!(show_log(&mut replica, OTHER, 6, theirs), [], "an earlier process");
        let confirmed = show_log(&mut replica, OTHER, 7, theirs);
        assert_eq!(confirmed[0], Effect::BeginEpoch(LeaderEpoch(5)), "{theirs:?}");
        assert!(replica.is_leader() && replica.unconfirmed().is_none());
    }
}

#[test]
fn a_peer_whose_log_reaches_further_is_proposed_as_the_successor() {
    for theirs in [tip(3, 11), tip(4, 8), tip(-1, 11)] {
        let mut replica = elected(LastStop::Clean, &config(2, 1));
        assert_eq!(show_log(&mut replica, OTHER, 7, theirs), [Effect::AlterPartition]);
        let proposal = replica.isr_proposal().unwrap();
        assert_eq!(proposal.successor, Some(OTHER));
        effects(|it| replica.on_isr_proposal_result(&proposal, &IsrProposalResult::NotApplied, it));
        effects(|it| replica.on_tick(LAG_MAX, at(1000), it));
        assert!(!replica.is_leader(), "it has seen that it may lack records");
        assert_eq!(show_log(&mut replica, OTHER, 7, theirs), [Effect::AlterPartition]);
    }
}

#[test]
fn a_leader_goes_on_under_a_controller_that_knows_no_successors() {
    let mut replica = elected(LastStop::Crash, &config(2, 1));
    show_log(&mut replica, OTHER, 7, tip(3, 11));
    let proposal = replica.isr_proposal().unwrap();
    let (leader_epoch, partition_epoch) = (LeaderEpoch(5), 5);
    let ignored = IsrProposalResult::Committed { leader_epoch, partition_epoch, isr: vec![LOCAL] };
    effects(|it| replica.on_isr_proposal_result(&proposal, &ignored, it));
    assert!(replica.is_leader());
}

#[test]
fn the_wait_is_unbounded_only_after_a_crash_in_a_topic_that_promises_two_copies() {
    let unclean = TopicConfig { unclean_leader_election_enable: true, ..config(2, 1) };
    let cases = [
        (LastStop::Crash, config(2, 1), false),
        (LastStop::Clean, config(2, 1), true),
        (LastStop::Crash, config(1, 1), true),
        (LastStop::Crash, unclean, true),
    ];
    for (last_stop, config, ends) in cases {
        let mut replica = elected(last_stop, &config);
        effects(|it| replica.on_tick(LAG_MAX, at(14), it));
        assert!(!replica.is_leader() && !replica.ignores_ticks());
        effects(|it| replica.on_tick(LAG_MAX, at(15), it));
        assert_eq!(replica.is_leader(), ends, "{last_stop:?}");
    }
}

#[test]
fn a_leader_goes_on_alone_when_no_other_replica_is_complete() {
    let mut replica = elected(LastStop::Crash, &config(2, 1));
    let alone = PartitionRegistration { partition_epoch: 6, ..registration(LOCAL, 5, &[LOCAL]) };
    let begun = effects(|it| replica.on_registration(&alone, all_active, at(1), it));
    assert_eq!(begun[..2], [Effect::BeginEpoch(LeaderEpoch(5)), Effect::HighWatermark(Offset(4))]);
}

#[test]
fn a_follower_is_confirmed_when_it_has_all_that_may_be_committed() {
    let mut epochs = LeaderEpochs::default();
    epochs.assign(LeaderEpoch(3), Offset(0));
    for (high_watermark, epoch_start, is_empty, confirms) in
        [(10, 0, true, true), (11, 0, true, false), (8, 11, true, false), (10, 0, false, false)]
    {
        let mut replica = Replica::new(LOCAL, &config(2, 1), Offset(0), Offset(10));
        replica.on_restarted(LastStop::Crash);
        let state = registration(OTHER, 5, &[LOCAL, OTHER]);
        effects(|it| replica.on_registration(&state, all_active, at(0), it));
        let fetch = replica.begin_fetch(Offset(0), &epochs, at(0)).unwrap();
        let (high_watermark, epoch_start) = (Offset(high_watermark), Offset(epoch_start));
        let log_start = Offset(0);
        let result =
            ReplicaFetchResult::Records { high_watermark, epoch_start, log_start, is_empty };
        effects(|it| replica.on_fetch_response(&fetch, &result, &epochs, at(0), it));
        assert_eq!(replica.unconfirmed().is_none(), confirms, "{result:?}");
    }
}

#[test]
fn a_member_that_restarts_below_the_high_watermark_leaves_the_isr_at_once() {
    let mut replica = leader_of(&[LOCAL, OTHER], &config(2, 1));
    append(&mut replica, 10);
    sync(&mut replica, 10);
    fetch(&mut replica, OTHER, 10, at(0));
    assert_eq!(show_log(&mut replica, OTHER, 7, tip(1, 4)), [], "a fetch that was overtaken");
    assert_eq!(show_log(&mut replica, OTHER, 8, tip(1, 4)), [Effect::AlterPartition]);
    assert_eq!(replica.isr_proposal().unwrap().isr, [(LOCAL, None)]);
}
