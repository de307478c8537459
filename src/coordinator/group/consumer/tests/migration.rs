//! Groups that change their protocol while they have members.

use ottla_base::types::Uuid;
use ottla_protocol::messages::consumer_protocol_assignment::{
    ConsumerProtocolAssignment, TopicPartition,
};
use ottla_protocol::messages::heartbeat_request::HeartbeatRequest;
use ottla_protocol::messages::join_group_request::{JoinGroupRequest, JoinGroupRequestProtocol};
use ottla_protocol::messages::join_group_response::JoinGroupResponse;
use ottla_protocol::messages::sync_group_request::{SyncGroupRequest, SyncGroupRequestAssignment};
use ottla_protocol::wire::Message;
use ottla_protocol::wire::reader::Reader;
use ottla_protocol::wire::writer::Writer;

use super::*;
use crate::group::GroupResponse;
use crate::group::classic::State;
use crate::group::join::Joiner;

/// A member that speaks the older protocol, and gives up everything before it joins.
#[derive(Default)]
struct Classic(JoinGroupResponse);

impl Classic {
    fn join(&mut self, world: &mut World) {
        self.join_as(world, None);
    }

    fn join_as(&mut self, world: &mut World, group_instance_id: Option<Text>) {
        assert_eq!(self.try_join(world, group_instance_id, "consumer"), ErrorCode::None);
    }

    fn try_join(
        &mut self,
        world: &mut World,
        group_instance_id: Option<Text>,
        kind: &str,
    ) -> ErrorCode {
        let request = JoinGroupRequest {
            group_instance_id,
            group_id: Text::from(GROUP),
            session_timeout_ms: 45_000,
            rebalance_timeout_ms: REBALANCE_MS,
            member_id: self.0.member_id.clone(),
            protocol_type: Text::new(kind),
            protocols: vec![JoinGroupRequestProtocol {
                name: Text::from("range"),
                metadata: Bytes::from_static(&[0, 0, 0, 0, 0, 1, 0, 1, b'a', 255, 255, 255, 255]),
            }],
            ..JoinGroupRequest::default()
        };
        let joiner = Joiner {
            request: RequestId(1),
            version: 3,
            client_id: Text::from("app"),
            client_host: Text::from("/127.0.0.1"),
            unique: Uuid((u128::from_be_bytes([7; 16]) + world.log.appended as u128).to_be_bytes()),
        };
        world.on_event(|groups, ctx| groups.on_join(&request, &joiner, ctx));
        world.pass(0);
        let Some((_, GroupResponse::Join(joined))) = world.answers.pop() else {
            panic!("no answer")
        };
        self.0 = joined;
        ErrorCode::from_code(self.0.error_code).unwrap()
    }

    fn sync(&self, world: &mut World, assigned: Option<Bytes>) -> Vec<i32> {
        let member_id = self.0.member_id.clone();
        let assignment =
            |assignment| SyncGroupRequestAssignment { member_id: member_id.clone(), assignment };
        let request = SyncGroupRequest {
            group_id: Text::from(GROUP),
            generation_id: self.0.generation_id,
            member_id: self.0.member_id.clone(),
            assignments: assigned.into_iter().map(assignment).collect(),
            ..SyncGroupRequest::default()
        };
        world.on_event(|groups, ctx| groups.on_sync(&request, RequestId(2), ctx));
        let Some((_, GroupResponse::Sync(synced))) = world.answers.pop() else {
            panic!("no answer")
        };
        assert_eq!(synced.error_code, 0);
        let mut reader = Reader::new(synced.assignment);
        assert_eq!(reader.get::<i16>("version").unwrap(), 0);
        let read = ConsumerProtocolAssignment::decode(&mut reader, 0).unwrap();
        read.assigned_partitions.into_iter().flat_map(|topic| topic.partitions).collect()
    }

    fn beat(&self, world: &mut World) -> Result<(), ErrorCode> {
        let request = HeartbeatRequest {
            group_id: Text::from(GROUP),
            generation_id: self.0.generation_id,
            member_id: self.0.member_id.clone(),
            group_instance_id: None,
        };
        world.on_event(|groups, ctx| groups.on_heartbeat(&request, ctx))
    }
}

fn all_of_a() -> Bytes {
    all_of_a_with(None)
}

fn all_of_a_with(user_data: Option<Bytes>) -> Bytes {
    let topic = TopicPartition { topic: Text::from("a"), partitions: vec![0, 1, 2, 3] };
    let all = ConsumerProtocolAssignment { assigned_partitions: vec![topic], user_data };
    let mut writer = Writer::new();
    writer.put("version", &0i16).unwrap();
    all.encode(&mut writer, 0).unwrap();
    writer.finish().to_bytes()
}

#[test]
fn a_classic_group_is_updated_member_by_member_and_back() {
    let mut world = World::new(CONFIG);
    let (mut old, mut new) = (Classic::default(), Consumer::new("new", &["a"]));
    old.join(&mut world);
    assert_eq!(old.sync(&mut world, Some(all_of_a())), [0, 1, 2, 3]);

    new.beat(&mut world).unwrap();
    assert_eq!((new.epoch, new.told.len(), world.state()), (2, 0, "Reconciling"));
    world = world.fail_over();
    assert_eq!(old.beat(&mut world), Err(ErrorCode::RebalanceInProgress));
    old.join(&mut world);
    assert_eq!(old.sync(&mut world, None), [0, 1]);
    assert_eq!(old.beat(&mut world), Ok(()));
    new.beat(&mut world).unwrap();
    new.apply();
    assert_eq!((new.indexes(), world.state()), (vec![2, 3], "Stable"));

    new.leave(&mut world, -1).unwrap();
    assert!(world.group().is_none(), "its members are classic ones");
    assert_eq!(old.beat(&mut world), Err(ErrorCode::RebalanceInProgress));
    world = world.fail_over();
    assert_eq!(old.beat(&mut world), Err(ErrorCode::RebalanceInProgress), "2 and 3 have no owner");
    old.join(&mut world);
    assert_eq!((old.0.generation_id, &old.0.leader), (3, &old.0.member_id));
    assert_eq!(old.sync(&mut world, Some(all_of_a())), [0, 1, 2, 3]);
    world = world.fail_over();
    let group = world.shard.machine().get(GROUP).unwrap();
    assert!(group.classic().unwrap().state() == State::Stable);
}

#[test]
fn a_static_member_that_changes_its_protocol_in_a_rebalance_gets_partitions() {
    let mut world = World::new(CONFIG);
    let instance = Some(Text::from("i"));
    Classic::default().join_as(&mut world, instance.clone());
    let mut new = Consumer { instance, ..Consumer::new("new", &["a"]) };
    new.beat(&mut world).unwrap();
    new.apply();
    assert_eq!(new.indexes(), [0, 1, 2, 3]);
}

#[test]
fn a_classic_member_joins_a_consumer_group() {
    let mut world = World::new(CONFIG);
    let (mut old, mut new) = (Classic::default(), Consumer::new("new", &["a"]));
    new.beat(&mut world).unwrap();
    new.apply();
    old.join(&mut world);
    assert_eq!(old.sync(&mut world, None), [0i32; 0]);
    world.pass(1000);
    for _ in 0..2 {
        new.beat(&mut world).unwrap();
        new.apply();
    }
    assert_eq!(old.beat(&mut world), Err(ErrorCode::RebalanceInProgress));
    old.join(&mut world);
    assert_eq!(old.sync(&mut world, None), [2, 3]);
    assert_eq!(new.indexes(), [0, 1]);
}

/// Its client leaves it to the coordinator to watch the topics.
#[test]
fn a_classic_member_in_a_consumer_group_is_told_when_a_topic_grows() {
    let mut world = World::new(CONFIG);
    let (mut old, mut new) = (Classic::default(), Consumer::new("new", &["a"]));
    new.beat(&mut world).unwrap();
    old.join(&mut world);
    old.sync(&mut world, None);
    world.pass(1000);
    new.beat(&mut world).unwrap();
    new.apply();
    new.beat(&mut world).unwrap();
    old.join(&mut world);
    assert_eq!(old.sync(&mut world, None), [2, 3]);
    assert_eq!(old.beat(&mut world), Ok(()));
    let image = image(&[("a", A, 6)]);
    world.on_event(|groups, _| groups.on_metadata(&image));
    world.pass(1000);
    assert_eq!(old.beat(&mut world), Err(ErrorCode::RebalanceInProgress));
}

#[test]
fn a_classic_group_with_two_owners_of_a_partition_is_not_upgraded() {
    let mut world = World::new(CONFIG);
    let mut old = Classic::default();
    old.join(&mut world);
    old.sync(&mut world, Some(all_of_a()));
    world.on_event(|groups, _| {
        let members = &mut groups.classic(GROUP).unwrap().members;
        members.insert(Text::from("twin"), members[&old.0.member_id].clone());
    });
    assert_eq!(Consumer::new("new", &["a"]).beat(&mut world), Err(ErrorCode::GroupIdNotFound));
}

fn with_policy(upgrades: bool, downgrades: bool) -> GroupConfig {
    let migration = MigrationPolicy { upgrades, downgrades };
    GroupConfig { consumer: ConsumerConfig { migration, ..CONSUMERS }, ..CONFIG }
}

const POLICIES: [(bool, bool); 4] = [(true, true), (true, false), (false, true), (false, false)];

#[test]
fn an_empty_group_takes_the_protocol_of_its_first_member_and_keeps_its_offsets() {
    for (upgrades, downgrades) in POLICIES {
        for (kind, instance) in [("consumer", None), ("consumer", Some("i")), ("connect", None)] {
            let mut world = World::new(with_policy(upgrades, downgrades));
            let mut new = [Consumer::new("new", &["a"])];
            world.settle(&mut new);
            world.commit(&new[0], 0).unwrap();
            new[0].leave(&mut world, -1).unwrap();
            let mut unknown = Classic::default();
            unknown.0.member_id = Text::from("unknown");
            assert_eq!(unknown.try_join(&mut world, None, kind), ErrorCode::UnknownMemberId);
            assert_eq!(world.state(), "Empty");

            let mut old = Classic::default();
            assert_eq!(old.try_join(&mut world, instance.map(Text::new), kind), ErrorCode::None);
            assert_eq!((&old.0.leader, old.0.members.len()), (&old.0.member_id, 1));
            let replayed = world.clone().fail_over();
            assert!(replayed.group().is_none() && replayed.has_offsets());
            world.pass(60_000);
            world.settle(&mut new);
            assert!(new[0].held.len() == 4 && world.has_offsets());
        }
    }
}

#[test]
fn the_policy_decides_what_a_classic_member_does_to_a_group_with_members() {
    for (upgrades, downgrades) in POLICIES {
        for replaces in [false, true] {
            let mut world = World::new(with_policy(upgrades, downgrades));
            let instance = Some(Text::from("i"));
            let mut new = [Consumer { instance: instance.clone(), ..Consumer::new("new", &["a"]) }];
            world.settle(&mut new);
            new[0].leave(&mut world, LEFT_FOR_A_WHILE).unwrap();
            let mut old = Classic::default();
            let code = old.try_join(&mut world, instance.filter(|_| replaces), "consumer");
            let expected = match upgrades || downgrades {
                true => ErrorCode::None,
                false => ErrorCode::InconsistentGroupProtocol,
            };
            assert_eq!((code, world.group().is_none()), (expected, replaces && downgrades));
            if world.group().is_none() {
                assert_eq!(old.beat(&mut world), Err(ErrorCode::RebalanceInProgress));
                old.join(&mut world);
                assert_eq!(old.0.leader, old.0.member_id, "its own assignor is used");
            }
        }
    }
}

#[test]
fn a_downgrade_that_was_forbidden_or_refused_happens_later() {
    let mut world = World::new(with_policy(true, false));
    let (mut old, mut new) = (Classic::default(), Consumer::new("new", &["a"]));
    new.beat(&mut world).unwrap();
    old.join(&mut world);
    new.leave(&mut world, -1).unwrap();
    assert!(world.group().is_some() && world.clone().fail_over().group().is_none());
    world.log.refuses = true;
    world = world.fail_over();
    assert!(world.group().is_some());
    world.log.refuses = false;
    assert_eq!(old.beat(&mut world), Err(ErrorCode::RebalanceInProgress));
    assert!(world.group().is_none());
}

#[test]
fn a_static_classic_member_comes_back_to_a_full_consumer_group() {
    let consumer =
        ConsumerConfig { membership: MembershipConfig { size_max: 2, ..MEMBERSHIP }, ..CONSUMERS };
    let mut world = World::new(GroupConfig { consumer, ..CONFIG });
    Consumer::new("new", &["a"]).beat(&mut world).unwrap();
    let codes = ["i", "i", "j"]
        .map(|instance| Classic::default().try_join(&mut world, Some(instance.into()), "consumer"));
    assert_eq!(codes, [ErrorCode::None, ErrorCode::None, ErrorCode::GroupMaxSizeReached]);
}

#[test]
fn a_group_whose_assignments_the_coordinator_cannot_make_is_not_upgraded() {
    for (assignment, is_upgraded) in [
        (all_of_a_with(Some(Bytes::from("tasks"))), false),
        (Bytes::from("\0\0 no assignment"), false),
        (all_of_a_with(Some(Bytes::new())), true),
        (Bytes::new(), true),
    ] {
        let mut world = World::new(CONFIG);
        let mut old = Classic::default();
        old.join(&mut world);
        old.sync(&mut world, Some(all_of_a()));
        world.on_event(|groups, _| {
            let members = &mut groups.classic(GROUP).unwrap().members;
            members.get_mut(&old.0.member_id).unwrap().assignment = assignment;
        });
        let refusal = Consumer::new("new", &["a"]).beat(&mut world).err();
        assert_eq!(refusal, (!is_upgraded).then_some(ErrorCode::GroupIdNotFound));
        assert_eq!(world.group().is_some(), is_upgraded);
    }
}

#[test]
fn a_member_that_was_silent_while_its_group_became_classic_can_join_again() {
    let mut world = World::new(CONFIG);
    let mut new = Consumer::new("new", &["a"]);
    new.beat(&mut world).unwrap();
    world.pass(60_000);
    Classic::default().join(&mut world);
    assert_eq!(new.beat(&mut world), Err(ErrorCode::UnknownMemberId));
    assert_eq!(new.beat(&mut world), Ok(()));
}

#[test]
fn an_operator_removes_a_member_of_the_newer_protocol_with_leave_group() {
    use ottla_protocol::messages::leave_group_request::MemberIdentity;

    let mut world = World::new(CONFIG);
    let mut new = Consumer::new("new", &["a"]);
    new.beat(&mut world).unwrap();
    let leaving = [MemberIdentity { member_id: Text::from("new"), ..MemberIdentity::default() }];
    let responses = world.on_event(|groups, ctx| groups.on_leave(GROUP, &leaving, ctx));
    assert_eq!(responses[0].error_code, ErrorCode::None.code());
    assert_eq!(new.beat(&mut world), Err(ErrorCode::UnknownMemberId));
}
