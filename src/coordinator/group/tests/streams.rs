//! Streams groups whose application reads "in", and keeps its state in "log".

use ottla_protocol::messages::streams_group_heartbeat_request::{
    self as request, StreamsGroupHeartbeatRequest as Request, Subtopology, TaskIds, TopicInfo,
};
use ottla_protocol::messages::streams_group_heartbeat_response::StreamsGroupHeartbeatResponse as Response;

use super::share::client;
use super::*;
use crate::group::consumer::tests::image;
use crate::group::streams::Streams;
use crate::group::streams::heartbeat::Heartbeat;
use crate::group::streams::topology::Topology;

/// The partitions of both topics. 0: it is missing.
type Sizes = [i32; 2];
const FITTING: Sizes = [2, 2];

fn topic(name: &str) -> TopicInfo {
    TopicInfo { name: Text::new(name), ..Default::default() }
}

fn member(id: &'static str, process: &'static str) -> Request {
    let subtopology = Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec!["in".into()],
        state_changelog_topics: vec![topic("log")],
        ..Default::default()
    };
    Request {
        group_id: "g".into(),
        member_id: id.into(),
        process_id: Some(process.into()),
        rebalance_timeout_ms: REBALANCE_MS,
        topology: Some(request::Topology { epoch: 0, subtopologies: vec![subtopology] }),
        active_tasks: Some(vec![]),
        standby_tasks: Some(vec![]),
        warmup_tasks: Some(vec![]),
        ..Default::default()
    }
}

/// Makes the member's next request of this one.
fn beat(world: &mut World, member: &mut Request, sizes: Sizes) -> Result<Response, ErrorCode> {
    let topics = [("in", TopicId([1; 16]), sizes[0]), ("log", TopicId([2; 16]), sizes[1])];
    beat_in(world, member, &image(&Vec::from_iter(topics.into_iter().filter(|it| it.2 > 0))))
}

fn beat_in(
    world: &mut World,
    member: &mut Request,
    image: &Arc<MetadataImage>,
) -> Result<Response, ErrorCode> {
    let client = client();
    let heartbeat =
        Heartbeat::new(member, member.topology.as_ref().map(Topology::from_request), &client, &[])?;
    let response = world.on_event(|it, ctx| it.on_streams_heartbeat(&heartbeat, image, ctx))?;
    (member.member_epoch, member.topology) = (response.member_epoch, None);
    for (own, new) in [
        (&mut member.active_tasks, &response.active_tasks),
        (&mut member.standby_tasks, &response.standby_tasks),
    ] {
        let Some(new) = new.clone() else { continue };
        *own = Some(
            new.into_iter()
                .map(|it| TaskIds { subtopology_id: it.subtopology_id, partitions: it.partitions })
                .collect(),
        );
    }
    Ok(response)
}

fn statuses(world: &mut World, member: &mut Request, sizes: Sizes) -> Vec<i8> {
    beat(world, member, sizes).unwrap().status.unwrap().iter().map(|it| it.status_code).collect()
}

/// Active and standby tasks.
fn counts(member: &Request) -> [usize; 2] {
    [&member.active_tasks, &member.standby_tasks]
        .map(|it| it.iter().flatten().map(|it| it.partitions.len()).sum())
}

fn state(world: &World) -> &'static str {
    world.shard.machine().get("g").map_or("none", Group::state_name)
}

fn settle(world: &mut World, members: &mut [Request]) {
    for _ in 0..5 {
        members.iter_mut().for_each(|it| drop(beat(world, it, FITTING).unwrap()));
        world.pass(3000);
    }
    assert_eq!(state(world), "Stable");
}

#[test]
fn there_are_tasks_only_while_all_topics_fit() {
    let (world, one) = (&mut World::new(), &mut member("a", "p"));
    assert_eq!(statuses(world, one, [0, 0]), [5, 1]);
    assert_eq!(statuses(world, one, [2, 0]), [5, 3]);
    let mut take = || world.on_event(|it, ctx| it.take_internal_topics("g", ctx));
    assert_eq!((take()[0].num_partitions, take().len()), (2, 0), "one creation at a time");
    world.pass(3000);
    assert_eq!((statuses(world, one, FITTING), counts(one)), (vec![], [2, 0]));
    assert_eq!((statuses(world, one, [3, 2]), counts(one)), (vec![2], [0, 0]));
    assert_eq!(state(world), "NotReady");
}

#[test]
fn what_the_log_refuses_leaves_no_trace() {
    let (mut world, mut members) = (World::new(), [member("a", "p"), member("b", "q")]);
    world.log.refuses = Some(WriteError::Unavailable);
    let deadline = world.shard.next_deadline();
    assert!(beat(&mut world, &mut members[0], FITTING).is_err());
    assert_eq!((state(&world), world.shard.next_deadline()), ("none", deadline));
    world.log.refuses = None;
    settle(&mut world, &mut members);
    world.log.refuses = Some(WriteError::Unavailable);
    assert!(beat(&mut world, &mut member("c", "r"), [0, 0]).is_err());
    let records =
        |world: &mut World| world.on_event(|it, _| it.find::<Streams>("g").unwrap().records());
    let (live, mut next) = (records(&mut world), world.fail_over());
    assert_eq!((records(&mut next), state(&next)), (live, "Stable"));
}

#[test]
fn a_static_member_keeps_its_tasks_unless_its_new_process_has_copies() {
    for (process, kept) in [("p", [1, 1]), ("q", [0, 0])] {
        let fixed = |id, process| Request { instance_id: Some("i".into()), ..member(id, process) };
        let (world, mut members) = (&mut World::new(), [fixed("a", "p"), member("b", "q")]);
        settle(world, &mut members);
        let successor = &mut fixed("c", process);
        assert_eq!(beat(world, successor, FITTING), Err(ErrorCode::UnreleasedInstanceId));
        members[0].member_epoch = -2;
        beat(world, &mut members[0], FITTING).unwrap();
        beat(world, successor, FITTING).unwrap();
        assert_eq!(counts(successor), kept);
    }
}

#[test]
fn a_cycle_of_thousands_of_subtopologies_is_valid_only_with_a_source() {
    const COUNT: usize = 5000;
    let link = |at: usize| Subtopology {
        subtopology_id: at.to_string().into(),
        repartition_source_topics: vec![topic(&format!("r{}", (at + 1) % COUNT))],
        repartition_sink_topics: vec![format!("r{at}").into()],
        ..Default::default()
    };
    let (world, one) = (&mut World::new(), &mut member("a", "p"));
    one.topology.as_mut().unwrap().subtopologies = (0..COUNT).map(link).collect();
    assert_eq!(beat(world, one, FITTING), Err(ErrorCode::StreamsInvalidTopology));
    one.topology.as_mut().unwrap().subtopologies[7].source_topics.push("in".into());
    assert_eq!(statuses(world, one, [20, 0]), [5, 2], "too many tasks");
    assert_eq!(statuses(world, one, [3, 0]), [5, 3]);
    let topics = world.on_event(|it, ctx| it.take_internal_topics("g", ctx));
    assert!(topics.len() == COUNT && topics.iter().all(|it| it.num_partitions == 3));
}

#[test]
fn a_missing_description_is_requested_less_and_less_often() {
    let (world, one) = (&mut World::new(), &mut member("a", "p"));
    let requested = (0..9).filter(|_| {
        world.pass(30_000);
        beat(world, one, FITTING).unwrap().topology_description_required
    });
    assert_eq!(Vec::from_iter(requested), [0, 1, 3, 7]);
}

fn static_member(id: &'static str, instance: &'static str) -> Request {
    Request { instance_id: Some(instance.into()), ..member(id, instance) }
}

#[test]
fn a_static_member_that_repeats_its_join_gets_its_tasks_again() {
    let world = &mut World::new();
    settle(world, &mut [static_member("a", "p")]);

    let again = &mut static_member("a", "p");
    beat(world, again, FITTING).unwrap();
    assert_eq!(counts(again), [2, 0]);
}

#[test]
fn a_shutdown_ends_when_its_members_have_left_although_some_are_back_already() {
    const SHUTDOWN: i8 = 4;
    let world = &mut World::new();
    let mut members = [static_member("a", "p"), static_member("b", "q")];
    settle(world, &mut members);
    members[0].shutdown_application = true;

    let mut must_stop_after_restart = |old: &mut Request, mut new: Request| {
        old.member_epoch = -2;
        beat(world, old, FITTING).unwrap();
        statuses(world, &mut new, FITTING).contains(&SHUTDOWN)
    };
    assert!(must_stop_after_restart(&mut members[0], static_member("c", "p")));
    assert!(!must_stop_after_restart(&mut members[1], static_member("d", "q")));
}

#[test]
fn a_thousand_members_settle() {
    let mut config = CONFIG;
    config.streams.membership.size_max = 1000;
    let world = &mut World::load(Memory::default(), 0, config);
    let image = image(&[("in", TopicId([1; 16]), 1000), ("log", TopicId([2; 16]), 1000)]);
    let mut members = Vec::from_iter((0..1000).map(|number| Request {
        member_id: format!("m{number}").into(),
        process_id: Some(format!("p{number}").into()),
        ..member("", "")
    }));

    for _ in 0..5 {
        members.iter_mut().for_each(|member| drop(beat_in(world, member, &image).unwrap()));
        world.run_jobs();
        world.pass(3000);
    }

    assert_eq!(state(world), "Stable");
    assert!(members.iter().all(|member| counts(member)[0] == 1));
}
