//! Share groups, with share coordinators that do what the test says.

use ottla_protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest;

use super::*;
use crate::group::assigned::membership::HeartbeatClient;
use crate::group::consumer::tests::image;
use crate::group::share::state::{StateChange, StateOutcome};

const A: TopicId = TopicId([1; 16]);

pub fn client() -> HeartbeatClient {
    HeartbeatClient {
        version: 1,
        client_id: "app".into(),
        client_host: "/::1".into(),
        new_member_id: "".into(),
    }
}

/// The topic has `size` partitions. Returns the member's epoch and its partitions.
fn beat(world: &mut World, member_epoch: i32, size: i32) -> Result<(i32, Vec<i32>), ErrorCode> {
    let request = ShareGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: "m".into(),
        member_epoch,
        subscribed_topic_names: Some(vec!["a".into()]),
        ..Default::default()
    };
    let image = image(&[("a", A, size)]);
    let response =
        world.on_event(|it, ctx| it.on_share_heartbeat(&request, &client(), &image, ctx))?;
    let topics = response.assignment.into_iter().flat_map(|it| it.topic_partitions);
    Ok((response.member_epoch, topics.flat_map(|it| it.partitions).collect()))
}

fn finish(world: &mut World, change: &StateChange, outcome: &StateOutcome) {
    world.on_event(|it, ctx| it.on_state_changed(change, outcome, ctx)).unwrap();
}

fn work(world: &mut World, outcome: &StateOutcome) -> StateChange {
    let change = world.on_event(Groups::take_state_changes).pop().unwrap();
    finish(world, &change, outcome);
    change
}

fn succeed(world: &mut World) -> StateChange {
    work(world, &StateOutcome::default())
}

fn reset(world: &mut World) -> Result<StateChange, ErrorCode> {
    let image = image(&[("a", A, 2)]);
    Ok(world
        .on_event(|it, ctx| it.begin_share_reset(&"g".into(), [((A, 0), 7)].into(), &image, ctx))?)
}

#[test]
fn a_partition_is_assigned_once_it_has_state_and_an_added_one_starts_at_0() {
    let world = &mut World::new();
    assert_eq!(beat(world, 0, 1), Ok((2, vec![])));
    assert_eq!(succeed(world).initialize, [((A, 0), -1)].into());
    assert_eq!(beat(world, 2, 1), Ok((3, vec![0])));
    assert_eq!(beat(world, 3, 2), Ok((3, vec![0])));
    assert_eq!(succeed(world).initialize, [((A, 1), 0)].into());
    world.pass(1000);
    for epoch in [3, 3, 0] {
        assert_eq!(beat(world, epoch, 2), Ok((5, vec![0, 1])));
    }
    assert_eq!(beat(world, 2, 2), Err(ErrorCode::FencedMemberEpoch));
}

#[test]
fn a_member_that_has_missed_a_response_gets_its_assignment_again() {
    let world = &mut World::new();
    assert_eq!(beat(world, 0, 1), Ok((2, vec![])));
    succeed(world);

    let image = image(&[("a", A, 1)]);
    let mut has_assignment = |member_epoch| {
        let request = ShareGroupHeartbeatRequest {
            group_id: "g".into(),
            member_id: "m".into(),
            member_epoch,
            subscribed_topic_names: None,
            ..Default::default()
        };
        let response =
            world.on_event(|it, ctx| it.on_share_heartbeat(&request, &client(), &image, ctx));
        response.unwrap().assignment.is_some()
    };

    assert_eq!([2, 2, 3].map(&mut has_assignment), [true, true, false]);
}

#[test]
fn a_failed_initialization_is_repeated_whole_and_above_the_epoch_that_fenced_it() {
    let world = &mut World::new();
    beat(world, 0, 2).unwrap();
    let errors = [((A, 1), ErrorCode::CoordinatorNotAvailable)].into();
    let first = work(world, &StateOutcome { errors, fenced_by: Some(40) });
    assert_eq!(beat(world, 2, 2), Ok((41, vec![])));
    assert!(!world.shard.machine().has_work());
    world.pass(1000);
    let second = succeed(world);
    assert_eq!((second.state_epoch, second.initialize), (41, first.initialize));
}

#[test]
fn resets_take_turns_and_each_has_a_higher_epoch() {
    let world = &mut World::new();
    let first = reset(world).unwrap();
    assert_eq!(reset(world), Err(ErrorCode::CoordinatorLoadInProgress));
    finish(world, &first, &StateOutcome::default());
    assert!(reset(world).unwrap().state_epoch > first.state_epoch);
    beat(world, 0, 2).unwrap();
    assert_eq!(reset(world), Err(ErrorCode::NonEmptyGroup));
}

#[test]
fn the_next_coordinator_finishes_a_deletion_before_it_initializes_again() {
    let (mut world, id) = (World::new(), Text::from("g"));
    beat(&mut world, 0, 2).unwrap();
    succeed(&mut world);
    world.pass(700_000);
    assert_eq!(
        world.on_event(|it, ctx| it.on_delete(&id, ctx)),
        Err(ErrorCode::CoordinatorNotAvailable)
    );
    world.on_event(|it, ctx| it.begin_share_deletion(&id, None, ctx)).unwrap();
    let world = &mut world.fail_over();
    assert!(beat(world, 0, 2).unwrap().1.is_empty());
    let deletion = succeed(world);
    assert_eq!((deletion.delete, deletion.initialize.len()), ([(A, 2)].into(), 0));
    assert_eq!(succeed(world).initialize.len(), 2);
}

#[test]
fn a_thousand_members_settle() {
    let mut config = CONFIG;
    config.share.size_max = 1000;
    let world = &mut World::load(Memory::default(), 0, config);
    let image = image(&[("a", A, 100)]);
    let mut members = Vec::from_iter((0..1000).map(|number| ShareGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: format!("m{number}").into(),
        subscribed_topic_names: Some(vec!["a".into()]),
        ..Default::default()
    }));

    let mut held = vec![0; members.len()];
    for _ in 0..5 {
        for (member, held) in members.iter_mut().zip(&mut held) {
            let response = world
                .on_event(|groups, ctx| groups.on_share_heartbeat(member, &client(), &image, ctx))
                .unwrap();
            member.member_epoch = response.member_epoch;
            if let Some(assignment) = response.assignment {
                *held =
                    assignment.topic_partitions.iter().map(|topic| topic.partitions.len()).sum();
            }
        }
        for change in world.on_event(Groups::take_state_changes) {
            finish(world, &change, &StateOutcome::default());
        }
        world.run_jobs();
        world.pass(3000);
    }

    assert_eq!(held, [1; 1000]);
    assert!(members.iter().all(|member| member.member_epoch == members[0].member_epoch));
}
