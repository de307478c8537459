//! When the offsets of a consumer group expire.

use ottla_config::values::store::RETENTION_PAUSED;
use ottla_metadata::image::{ConfigOverrides, ConfigResource};

use super::*;

const RETENTION_MS: u64 = 100_000;
const SHORT: GroupConfig = GroupConfig {
    offsets_retention_ms: RETENTION_MS as i64,
    expiration_interval_ms: 1000,
    ..CONFIG
};

/// An empty group whose last member has just left, long after its last commit.
fn quiet_group() -> World {
    let mut world = World::new(SHORT);
    let mut members = [Consumer::new("m1", &["a"])];
    world.settle(&mut members);
    world.commit(&members[0], 0).unwrap();
    (0..30).for_each(|_| world.settle(&mut members));
    members[0].leave(&mut world, -1).unwrap();
    world
}

/// The retention has just begun, and a failover does not begin it again.
fn assert_expires_in_time(mut world: World) {
    world.pass(RETENTION_MS / 2);
    world = World::load(world.log, world.now_ms, SHORT);
    world.pass(RETENTION_MS / 2 - 1000);
    assert!(world.has_offsets());
    world.pass(3000);
    assert!(world.fail_over().shard.machine().get(GROUP).is_none());
}

#[test]
fn retention_begins_when_the_last_member_leaves() {
    assert_expires_in_time(quiet_group());
}

#[test]
fn retention_begins_with_the_first_check_if_the_log_does_not_say_when_the_group_was_left() {
    let mut world = quiet_group();
    let record = ConsumerRecord::target_epoch(world.group().unwrap().epoch, 0);
    world.log.append(vec![record.encode(&GROUP.into()).unwrap()], None).unwrap();
    assert_expires_in_time(World::load(world.log, world.now_ms + 9 * RETENTION_MS, SHORT));
}

#[test]
fn a_commit_to_an_empty_group_has_its_whole_retention() {
    let mut world = quiet_group();
    world.pass(RETENTION_MS / 2);
    world.commit(&Consumer { epoch: -1, ..Consumer::default() }, 0).unwrap();
    assert_expires_in_time(world);
}

#[test]
fn offsets_stay_while_the_topics_of_a_new_member_are_looked_up() {
    let mut world = quiet_group();
    Consumer { regex: Some("a.*".into()), ..Consumer::new("m2", &[]) }.beat(&mut world).unwrap();
    world.pass(5000);
    assert!(world.has_offsets());
}

#[test]
fn offsets_stay_while_retention_is_paused() {
    let mut world = quiet_group();
    let mut image = (*world.image).clone();
    let paused = ConfigOverrides::from([(RETENTION_PAUSED.into(), "true".into())]);
    image.configs.insert(ConfigResource::all_brokers(), paused.into());
    world.shard.on_event(moment(world.now_ms), &mut world.log, |groups, _| {
        groups.on_metadata(&image.into())
    });

    world.pass(2 * RETENTION_MS);
    assert!(world.has_offsets());
}
