//! Lookups and assignments that run beside the heartbeats, and what large groups cost.

use ottla_base::limits::steps;

use super::*;

fn by_regex(id: &str, regex: &str) -> Consumer {
    Consumer { regex: Some(Text::new(regex)), ..Consumer::new(id, &[]) }
}

/// More than a heartbeat would assign to.
fn many() -> Vec<Consumer> {
    let member = |n| Consumer::new(&format!("m{n}"), &["a", "b"]);
    (0..6).map(|n| Consumer { instance: Some(format!("i{n}").into()), ..member(n) }).collect()
}

/// All have joined, and their assignment is due.
fn joined(members: &mut [Consumer]) -> World {
    let mut world = World::new(CONFIG);
    members.iter_mut().for_each(|member| member.beat(&mut world).unwrap());
    world.pass(1000);
    members[0].beat(&mut world).unwrap();
    assert_eq!(world.state(), "Assigning", "no heartbeat computes it");
    world
}

#[test]
fn topics_are_found_by_regular_expressions_beside_the_heartbeats() {
    let (mut world, mut member) = (World::new(CONFIG), by_regex("m1", "a.*"));
    member.beat(&mut world).unwrap();
    let jobs = world.take_jobs();
    member.beat(&mut world).unwrap();
    assert_eq!((member.epoch, world.run_jobs(), world.finish(jobs)), (1, 0, 1));
    member.beat(&mut world).unwrap();
    assert_eq!((member.epoch, member.told.len()), (2, 4));
    world.image = image(&[("a", A, 4), ("ab", B, 1)]);
    for (passed_ms, lookups) in [(0, 0), (10_000, 1), (10_000, 0)] {
        world.pass(passed_ms);
        member.beat(&mut world).unwrap();
        assert_eq!(world.run_jobs(), lookups);
    }
    assert_eq!(member.told.len(), 5);
}

#[test]
fn a_lookup_that_the_log_refuses_is_repeated() {
    let (mut world, mut members) = (World::new(CONFIG), [by_regex("m1", "a.*")]);
    world.settle(&mut members);
    world.image = image(&[("a", A, 4), ("ab", B, 1)]);
    world.pass(10_000);
    world.log.refuses = true;
    for lookups in [1, 0] {
        members[0].beat(&mut world).unwrap();
        assert_eq!(world.run_jobs(), lookups);
    }
    world.log.refuses = false;
    world.settle(&mut members);
    assert_eq!(members[0].held.len(), 5);
}

#[test]
fn a_member_that_changes_its_regular_expression_all_the_time_costs_few_lookups() {
    let (mut world, mut member) = (World::new(CONFIG), by_regex("m1", ""));
    let mut lookups = 0;
    for n in 0..100 {
        member.regex = Some(Text::from(format!("b|{n}")));
        member.beat(&mut world).unwrap();
        lookups += world.run_jobs();
        assert!(world.group().unwrap().kind.subscriptions.resolved().len() <= 1, "unused ones go");
        world.pass(100);
    }
    assert_eq!(lookups, 10, "one a second");
    let mut members = [member];
    world.settle(&mut members);
    assert_eq!(members[0].held.len(), 2, "the last one is looked up, too");
}

#[test]
fn an_assignment_holds_for_those_who_are_still_there_when_it_is_done() {
    let mut members = many();
    let mut world = joined(&mut members);
    let (jobs, epoch) = (world.take_jobs(), world.group().unwrap().epoch);
    members.pop().unwrap().leave(&mut world, -1).unwrap();
    members[1].leave(&mut world, LEFT_FOR_A_WHILE).unwrap();
    members[1].id = Text::from("restarted");
    members[1].beat(&mut world).unwrap();
    assert_eq!((world.run_jobs(), world.finish(jobs)), (0, 1));
    let group = world.group().unwrap();
    assert_eq!((group.assignment_epoch, group.epoch), (epoch, epoch + 1));
    assert!(group.targets.keys().eq(group.members.keys()));
    assert!(group.targets.values().all(|target| target.len() == 1));
    world.settle(&mut members);
    assert_eq!(members.iter().map(|it| it.held.len()).sum::<usize>(), 6);
}

#[test]
fn an_assignment_is_discarded_if_a_later_one_was_made_or_the_group_is_another() {
    for is_deleted in [false, true] {
        let mut members = many();
        let mut world = joined(&mut members);
        let jobs = world.take_jobs();
        members.iter_mut().for_each(|member| member.leave(&mut world, -1).unwrap());
        if is_deleted {
            world.on_event(|groups, ctx| groups.on_delete(&GROUP.into(), ctx)).unwrap();
        }
        members.iter_mut().for_each(|member| member.beat(&mut world).unwrap());
        let appended = world.log.appended;
        assert_eq!((world.finish(jobs), world.log.appended), (1, appended));
        world.settle(&mut members);
    }
}

#[test]
fn an_assignment_takes_as_many_batches_as_it_needs() {
    let mut members = many();
    let mut world = joined(&mut members);
    world.log.batch_records_max = Some(2);
    world.settle(&mut members);
    assert!(members.iter().all(|member| member.held.len() == 1));
    assert_eq!(world.group().unwrap().records(), world.fail_over().group().unwrap().records());
}

/// Members join, get their partitions while another topic is created, and fall silent together.
fn steps_of_group(count: usize, member: fn(usize, &[String]) -> Consumer) -> u64 {
    let names: Vec<String> = (0..200).map(|n| format!("t{n}")).collect();
    let id = |n: usize| TopicId((n as u128).to_be_bytes());
    let topics: Vec<_> = names.iter().enumerate().map(|(n, name)| (&**name, id(n), 1)).collect();
    let consumer = ConsumerConfig {
        membership: MembershipConfig { size_max: count, ..MEMBERSHIP },
        ..CONSUMERS
    };
    let mut world = World::new(GroupConfig { consumer, ..CONFIG });
    world.image = image(&topics);
    let mut members: Vec<Consumer> = (0..count).map(|n| member(n, &names)).collect();
    steps::measure(|| {
        world.settle(&mut members);
        world.image = image(&[&topics[..], &[("other", A, 1)]].concat());
        world.settle(&mut members);
        world.pass(60_000);
        assert_eq!(world.state(), "Empty");
    })
}

#[test]
fn the_steps_grow_in_proportion_to_the_members() {
    fn named(n: usize, names: &[String]) -> Consumer {
        Consumer::new(&format!("m{n}"), &names.iter().map(|it| &**it).collect::<Vec<_>>())
    }
    let subscriptions: [fn(usize, &[String]) -> Consumer; 3] = [
        |n, _| by_regex(&format!("m{n}"), "t.*"),
        |n, names| named(n, &names[..if n % 2 == 0 { 20 } else { 2 }]),
        |n, names| named(n, &[names[0].clone(), names[n % 200].clone()]),
    ];
    // Ten times the members make each lookup in a map longer, too, and most where each has its own subscription.
    for (member, factor_max) in subscriptions.into_iter().zip([15, 15, 20]) {
        let [small, large] = [20, 200].map(|count| steps_of_group(count, member));
        assert!(small > 1000 && large <= factor_max * small, "{small} and {large} steps");
    }
}

#[test]
fn an_empty_group_keeps_nothing_of_the_image_of_its_last_heartbeat() {
    let mut world = World::new(CONFIG);
    world.settle(&mut [by_regex("m", "a|b")]);
    world.pass(60_000);
    let topic = Arc::downgrade(world.image.topic("a").unwrap());
    let name = Arc::downgrade(&world.image.topic("a").unwrap().name);

    let next = image(&[("a", A, 4), ("b", B, 2)]);
    world.on_event(|groups, _| groups.on_metadata(&next));
    world.image = next;

    assert_eq!(world.state(), "Empty");
    assert_eq!((topic.strong_count(), name.strong_count()), (0, 0));
}

#[test]
fn a_thousand_members_settle() {
    let membership = MembershipConfig { size_max: 1000, ..MEMBERSHIP };
    let mut world =
        World::new(GroupConfig { consumer: ConsumerConfig { membership, ..CONSUMERS }, ..CONFIG });
    world.image = image(&[("a", A, 2000)]);
    let mut members = Vec::from_iter((0..1000).map(|n| Consumer::new(&format!("m{n}"), &["a"])));

    world.settle(&mut members);

    assert!(members.iter().all(|member| member.held.len() == 2));
}
