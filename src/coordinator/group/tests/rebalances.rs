use super::*;

fn nobody() -> Text {
    Text::default()
}

#[test]
fn a_member_is_told_its_id_and_joins_with_it() {
    let mut world = World::new();
    let first = world.begin_join(join("", "topic"), 9);
    let told = world.joined(first);
    assert_eq!(told.error_code, ErrorCode::MemberIdRequired.code());
    assert_eq!(&*told.member_id, "app-00000000-0000-0000-0000-000000000001");
    let second = world.begin_join(join(&told.member_id, "topic"), 9);
    world.pass(2999);
    assert!(world.answers.is_empty(), "others may come");
    world.pass(1);
    let member = world.joined(second);
    assert_eq!((member.error_code, member.generation_id), (0, 1));
    assert_eq!((&member.leader, member.members.len()), (&member.member_id, 1));
}

#[test]
fn an_id_that_nobody_joins_with_is_forgotten() {
    let mut world = World::new();
    let first = world.begin_join(join("", "topic"), 9);
    let id = world.joined(first).member_id;
    world.pass(SESSION_MS as u64);
    let late = world.begin_join(join(&id, "topic"), 9);
    assert_eq!(world.joined(late).error_code, ErrorCode::UnknownMemberId.code());
}

#[test]
fn whoever_comes_during_the_first_delay_adds_one_more() {
    let mut world = World::new();
    let first = world.begin_join(join("", "topic"), 3);
    world.pass(2000);
    let second = world.begin_join(join("", "topic"), 3);
    world.pass(3999);
    assert!(world.answers.is_empty());
    world.pass(1);
    let (first, second) = (world.joined(first), world.joined(second));
    assert_eq!((first.generation_id, second.generation_id), (1, 1));
    assert_eq!(first.leader, first.member_id, "the first one leads");
    assert_eq!((first.members.len(), second.members.len()), (2, 0));
}

#[test]
fn all_get_their_assignment_once_the_leader_sent_it() {
    let mut world = World::new();
    let (first, second) = (world.begin_join(join("", "a"), 3), world.begin_join(join("", "a"), 3));
    world.pass(6000);
    let (leader, follower) = (world.joined(first), world.joined(second));
    let waiting = world.begin_sync(&follower, &[]);
    assert!(world.answers.is_empty());
    assert_eq!(world.heartbeat(&follower), Ok(()));
    let own = world.begin_sync(&leader, &[(&follower.member_id, "half")]);
    assert_eq!(world.synced(waiting).unwrap(), "half");
    assert_eq!(world.synced(own).unwrap(), "", "the leader forgot itself");
    assert_eq!(world.state(), State::Stable);
}

#[test]
fn only_a_change_or_the_leader_makes_a_stable_group_rebalance() {
    let mut world = World::new();
    let (first, second) = (world.begin_join(join("", "a"), 3), world.begin_join(join("", "a"), 3));
    world.pass(6000);
    let (leader, follower) = (world.joined(first), world.joined(second));
    world.begin_sync(&leader, &[]);
    let again = world.begin_join(join(&follower.member_id, "a"), 3);
    let again = world.joined(again);
    assert_eq!((again.error_code, again.generation_id), (0, 1));
    assert_eq!(world.state(), State::Stable);

    let leading = world.begin_join(join(&leader.member_id, "a"), 3);
    assert_eq!(world.heartbeat(&follower), Err(ErrorCode::RebalanceInProgress));
    let following = world.begin_join(join(&follower.member_id, "a"), 3);
    assert_eq!(world.joined(leading).generation_id, 2);
    assert_eq!(world.joined(following).generation_id, 2);
    assert_eq!(world.heartbeat(&leader), Err(ErrorCode::IllegalGeneration));
}

#[test]
fn a_silent_member_is_removed_and_the_others_share() {
    let mut world = World::new();
    let (first, second) = (world.begin_join(join("", "a"), 3), world.begin_join(join("", "a"), 3));
    world.pass(6000);
    let (leader, follower) = (world.joined(first), world.joined(second));
    let _ = (world.begin_sync(&leader, &[]), world.begin_sync(&follower, &[]));
    for _ in 0..3 {
        world.pass(4000);
        let _ = world.heartbeat(&leader);
    }
    assert_eq!(world.heartbeat(&leader), Err(ErrorCode::RebalanceInProgress));
    let alone = world.begin_join(join(&leader.member_id, "a"), 3);
    let alone = world.joined(alone);
    assert_eq!((alone.generation_id, alone.members.len()), (2, 1));
    assert_eq!(world.heartbeat(&follower), Err(ErrorCode::UnknownMemberId));
}

#[test]
fn a_session_begins_anew_when_the_member_gets_its_assignment() {
    let mut world = World::new();
    let member = world.settle_one();
    world.pass(9000);
    let late = world.begin_sync(&member, &[]);
    assert!(world.synced(late).is_ok());
    world.pass(9000);
    assert_eq!(world.heartbeat(&member), Ok(()));
}

#[test]
fn who_joins_and_never_asks_for_its_assignment_is_removed() {
    let mut world = World::new();
    let first = world.begin_join(join("", "a"), 3);
    world.pass(3000);
    let member = world.joined(first);
    for _ in 0..REBALANCE_MS / 5000 {
        assert_eq!(world.heartbeat(&member), Ok(()));
        world.pass(5000);
    }
    assert_eq!(world.heartbeat(&member), Err(ErrorCode::UnknownMemberId));
    assert_eq!(world.state(), State::Empty);
}

#[test]
fn a_static_member_comes_back_to_its_assignment() {
    let mut world = World::new();
    let named =
        |id: &str| JoinGroupRequest { group_instance_id: Some(Text::from("one")), ..join(id, "a") };
    let first = world.begin_join(named(""), 9);
    world.pass(3000);
    let before = world.joined(first);
    let sync = world.begin_sync(&before, &[(&before.member_id, "all")]);
    assert_eq!(world.synced(sync).unwrap(), "all");

    let back = world.begin_join(named(""), 9);
    let back = world.joined(back);
    assert_eq!((back.generation_id, back.skip_assignment), (1, true));
    assert_eq!(back.leader, back.member_id);
    let sync = world.begin_sync(&back, &[]);
    assert_eq!(world.synced(sync).unwrap(), "all");
    let zombie = world.begin_join(named(&before.member_id), 9);
    assert_eq!(world.joined(zombie).error_code, ErrorCode::FencedInstanceId.code());

    let mut world = world.fail_over();
    assert_eq!(world.heartbeat(&back), Ok(()), "the new id is in the log");
}

#[test]
fn a_static_member_that_cannot_be_stored_stays_who_it_was() {
    let mut world = World::new();
    let named = JoinGroupRequest { group_instance_id: Some(Text::from("one")), ..join("", "a") };
    let first = world.begin_join(named.clone(), 9);
    world.pass(3000);
    let before = world.joined(first);
    world.begin_sync(&before, &[(&before.member_id, "all")]);
    world.log.refuses = Some(WriteError::Unavailable);
    let back = world.begin_join(named, 9);
    assert_eq!(world.joined(back).error_code, ErrorCode::CoordinatorNotAvailable.code());
    assert_eq!(world.heartbeat(&before), Ok(()));
}

#[test]
fn an_assignment_that_is_not_stored_is_nobodys() {
    let mut world = World::new();
    let first = world.begin_join(join("", "a"), 3);
    world.pass(3000);
    let member = world.joined(first);
    world.log.refuses = Some(WriteError::TooLarge);
    let sync = world.begin_sync(&member, &[(&member.member_id, "all")]);
    assert_eq!(world.synced(sync), Err(ErrorCode::UnknownServerError));
    assert_eq!(world.heartbeat(&member), Err(ErrorCode::RebalanceInProgress));
}

#[test]
fn a_group_that_is_not_stored_does_not_exist() {
    let mut world = World::new();
    world.log.refuses = Some(WriteError::NotLeader);
    let first = world.begin_join(join("", "a"), 3);
    assert_eq!(world.joined(first).error_code, ErrorCode::NotCoordinator.code());
    assert!(world.shard.machine().get("g").is_none());
}

#[test]
fn members_of_another_kind_are_refused() {
    let mut world = World::new();
    world.settle_one();
    let connect = JoinGroupRequest { protocol_type: Text::from("connect"), ..join("", "a") };
    let other = world.begin_join(connect, 3);
    assert_eq!(world.joined(other).error_code, ErrorCode::InconsistentGroupProtocol.code());
}

#[test]
fn a_full_group_takes_nobody() {
    let config = GroupConfig { size_max: 1, ..CONFIG };
    let mut world = World::load(Memory::default(), 0, config);
    world.settle_one();
    let second = world.begin_join(join("", "a"), 3);
    assert_eq!(world.joined(second).error_code, ErrorCode::GroupMaxSizeReached.code());
}

#[test]
fn leaving_needs_the_right_name() {
    let mut world = World::new();
    let member = world.settle_one();
    let leave = |world: &mut World, member_id: &Text, instance: Option<&'static str>| {
        let group_instance_id = instance.map(Text::from);
        let leaving =
            MemberIdentity { member_id: member_id.clone(), group_instance_id, reason: None };
        world.on_event(|groups, ctx| groups.on_leave("g", &[leaving], ctx))[0].error_code
    };
    let unknown = ErrorCode::UnknownMemberId.code();
    assert_eq!(leave(&mut world, &Text::from("x"), None), unknown);
    assert_eq!(leave(&mut world, &nobody(), Some("one")), unknown);
    assert_eq!(leave(&mut world, &member.member_id, None), 0);
    assert_eq!(world.state(), State::Empty);
    let mut world = world.fail_over();
    assert_eq!(world.state(), State::Empty);
    assert_eq!(world.heartbeat(&member), Err(ErrorCode::UnknownMemberId));
}

#[test]
fn members_outlive_their_coordinator_for_one_session() {
    let mut world = World::new();
    let member = world.settle_one();
    let mut world = world.fail_over();
    world.pass(9000);
    assert_eq!(world.heartbeat(&member), Ok(()));
    world.pass(10_000);
    assert_eq!(world.heartbeat(&member), Err(ErrorCode::UnknownMemberId));
}

#[test]
fn the_wait_for_a_static_member_without_a_rebalance_timeout_takes_time() {
    let mut world = World::new();
    let group_instance_id = Some(Text::from("one"));
    let hasty = JoinGroupRequest { group_instance_id, rebalance_timeout_ms: 0, ..join("", "a") };
    let dynamic = world.begin_join(join("", "a"), 3);
    world.begin_join(hasty, 9);
    world.pass(6000);
    let member_id = world.joined(dynamic).member_id;
    let leaving = MemberIdentity { member_id, ..MemberIdentity::default() };
    world.on_event(|groups, ctx| groups.on_leave("g", &[leaving], ctx));
    // This would not return if the timer were set for the same moment again and again.
    world.pass(1000);
    assert_eq!(world.state(), State::PreparingRebalance(None));
}

#[test]
fn a_static_member_keeps_its_place_in_a_full_group() {
    let mut world = World::load(Memory::default(), 0, GroupConfig { size_max: 2, ..CONFIG });
    let named = |instance: &str| JoinGroupRequest {
        group_instance_id: Some(Text::new(instance)),
        ..join("", "topic")
    };
    let round = |world: &mut World, instances: &[&str]| {
        let joins: Vec<_> = instances.iter().map(|it| world.begin_join(named(it), 9)).collect();
        world.pass(6000);
        joins.into_iter().map(|it| world.joined(it).error_code).collect::<Vec<_>>()
    };
    let full = ErrorCode::GroupMaxSizeReached.code();
    assert_eq!(round(&mut world, &["a", "b", "c"]), [0, 0, full]);
    assert_eq!(round(&mut world, &["a", "c", "b"]), [0, full, 0], "all restart in a rebalance");
}

#[test]
fn a_group_that_is_too_large_for_the_log_is_reported_by_its_name() {
    let mut world = World::new();
    let joining = world.begin_join(join("", "topic"), 3);
    world.pass(3000);
    let member = world.joined(joining);
    world.log.batch_bytes_max = Some(1000);
    let sync = world.begin_sync(&member, &[(&member.member_id, &"x".repeat(1000))]);
    assert!(world.synced(sync).is_err());
    assert_eq!(world.shard.take_failed_append().unwrap().owner, "g");
}

#[test]
fn a_group_that_became_empty_while_the_log_refused_records_is_stored_later() {
    let mut world = World::new();
    world.settle_one();
    world.log.refuses = Some(WriteError::Unavailable);
    world.pass(30_000);
    world.log.refuses = None;
    world.pass(1000);
    assert_eq!(world.fail_over().state(), State::Empty);
}

#[test]
fn a_thousand_members_settle() {
    let mut world = World::new();
    let joins = Vec::from_iter((0..1000).map(|_| world.begin_join(join("", "topic"), 3)));
    world.pass(10_000);
    let members = Vec::from_iter(joins.into_iter().map(|request| world.joined(request)));

    let assigned =
        Vec::from_iter(members.iter().map(|member| (&member.member_id, &*member.member_id)));
    let syncs = Vec::from_iter(members.iter().map(|member| {
        world.begin_sync(member, if member.members.is_empty() { &[] } else { &assigned })
    }));

    for (member, sync) in members.iter().zip(syncs) {
        assert_eq!(world.synced(sync).unwrap(), member.member_id.as_bytes());
    }
    assert_eq!(world.state(), State::Stable);
}
