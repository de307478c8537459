//! Groups and their offsets, through stops, deaths and deleted topics.

use bytes::Bytes;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use ottla_protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use ottla_protocol::messages::delete_groups_request::DeleteGroupsRequest;
use ottla_protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use ottla_protocol::messages::heartbeat_request::HeartbeatRequest;
use ottla_protocol::messages::init_producer_id_request::InitProducerIdRequest;
use ottla_protocol::messages::join_group_request::{JoinGroupRequest, JoinGroupRequestProtocol};
use ottla_protocol::messages::join_group_response::JoinGroupResponse;
use ottla_protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ottla_protocol::messages::offset_fetch_request::{OffsetFetchRequest, OffsetFetchRequestGroup};
use ottla_protocol::messages::offset_fetch_response::OffsetFetchResponsePartitions;
use ottla_protocol::messages::sync_group_request::{SyncGroupRequest, SyncGroupRequestAssignment};
use ottla_protocol::wire::Text;

use super::harness::calls::code;
use super::harness::node::Node;
use super::harness::wire::Wire;
use super::harness::{DRAIN_MAX, eventually};

const OPTIONS: &[(&str, &str)] =
    &[("group.initial.rebalance.delay.ms", "0"), ("offsets.topic.num.partitions", "4")];
const GROUP: &str = "g";

impl Wire {
    /// Until the coordinator has loaded the group.
    fn find_coordinator(&mut self) {
        eventually("the group has a coordinator", || {
            let request = FindCoordinatorRequest {
                coordinator_keys: vec![Text::from(GROUP)],
                ..FindCoordinatorRequest::default()
            };
            let found = self.call(&request, 4).coordinators[0].error_code;
            code(found) == ErrorCode::None && self.fetch_offsets().is_ok()
        });
    }

    fn join(&mut self, member_id: &Text) -> JoinGroupResponse {
        let protocol = JoinGroupRequestProtocol {
            name: Text::from("any"),
            metadata: Bytes::from_static(b"m"),
        };
        let request = JoinGroupRequest {
            group_id: Text::from(GROUP),
            session_timeout_ms: 600_000,
            rebalance_timeout_ms: 600_000,
            member_id: member_id.clone(),
            protocol_type: Text::from("test"),
            protocols: vec![protocol],
            ..JoinGroupRequest::default()
        };
        self.call(&request, 3)
    }

    fn sync(&mut self, member: &JoinGroupResponse, assignment: &'static [u8]) -> Bytes {
        let assignment = SyncGroupRequestAssignment {
            member_id: member.member_id.clone(),
            assignment: Bytes::from_static(assignment),
        };
        let request = SyncGroupRequest {
            group_id: Text::from(GROUP),
            generation_id: member.generation_id,
            member_id: member.member_id.clone(),
            assignments: vec![assignment],
            ..SyncGroupRequest::default()
        };
        let response = self.call(&request, 3);
        assert_eq!(code(response.error_code), ErrorCode::None);
        response.assignment
    }

    fn heartbeat(&mut self, member: &JoinGroupResponse) -> ErrorCode {
        let request = HeartbeatRequest {
            group_id: Text::from(GROUP),
            generation_id: member.generation_id,
            member_id: member.member_id.clone(),
            ..HeartbeatRequest::default()
        };
        code(self.call(&request, 3).error_code)
    }

    fn commit(&mut self, topic: &str, offset: i64, by: Option<&JoinGroupResponse>) -> ErrorCode {
        let partition =
            OffsetCommitRequestPartition { committed_offset: offset, ..Default::default() };
        let topic = OffsetCommitRequestTopic {
            name: Text::new(topic),
            partitions: vec![partition],
            ..OffsetCommitRequestTopic::default()
        };
        let request = OffsetCommitRequest {
            group_id: Text::from(GROUP),
            generation_id_or_member_epoch: by.map_or(-1, |member| member.generation_id),
            member_id: by.map_or_else(Text::default, |member| member.member_id.clone()),
            topics: vec![topic],
            ..OffsetCommitRequest::default()
        };
        code(self.call(&request, 9).topics[0].partitions[0].error_code)
    }

    /// All that the group committed.
    fn fetch_offsets(&mut self) -> Result<Vec<(String, i64)>, ErrorCode> {
        let group = OffsetFetchRequestGroup {
            group_id: Text::from(GROUP),
            topics: None,
            ..OffsetFetchRequestGroup::default()
        };
        let request = OffsetFetchRequest { groups: vec![group], ..OffsetFetchRequest::default() };
        let group = self.call(&request, 9).groups.remove(0);
        match code(group.error_code) {
            ErrorCode::None => {
                let topics = group.topics.iter();
                let offset = |partitions: &[OffsetFetchResponsePartitions]| match partitions {
                    [only] => only.committed_offset,
                    more => panic!("{} partitions of a topic that has one", more.len()),
                };
                let topics = topics.map(|it| (it.name.to_string(), offset(&it.partitions)));
                Ok(topics.collect())
            }
            error => Err(error),
        }
    }
}

#[test]
fn members_and_offsets_survive_stops_and_deaths() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::start(dir.path(), OPTIONS);
    let mut wire = node.connect();
    wire.create("t", 1, &[]);
    wire.find_coordinator();
    let member = wire.join(&Text::default());
    assert_eq!((code(member.error_code), member.generation_id), (ErrorCode::None, 1));
    assert_eq!(wire.sync(&member, b"all"), "all");
    for (round, clean) in [false, true, false, false].into_iter().enumerate() {
        let offset = round as i64;
        assert_eq!(wire.commit("t", offset, Some(&member)), ErrorCode::None);
        if clean {
            node.stop().unwrap();
        } else {
            node.kill();
        }
        node = Node::start(dir.path(), OPTIONS);
        wire = node.connect();
        wire.find_coordinator();
        assert_eq!(wire.fetch_offsets(), Ok(vec![("t".to_owned(), offset)]));
        assert_eq!(wire.heartbeat(&member), ErrorCode::None);
        assert_eq!(wire.sync(&member, b""), "all");
        assert_eq!(wire.commit("t", 99, None), ErrorCode::UnknownMemberId);
    }
    // The leader joins again: a new generation, and the old one is over.
    let next = wire.join(&member.member_id);
    assert_eq!(next.generation_id, 2);
    assert_eq!(wire.commit("t", 99, Some(&member)), ErrorCode::IllegalGeneration);
    node.stop().unwrap();
}

#[test]
fn a_stop_does_not_wait_for_those_who_wait_for_others() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::start(dir.path(), OPTIONS);
    let (mut first, mut second) = (node.connect(), node.connect());
    first.find_coordinator();
    let leader = first.join(&Text::default());
    first.sync(&leader, b"");
    // The leader does not come back to this rebalance.
    let waiting = std::thread::spawn(move || second.join(&Text::default()));
    eventually("the group rebalances", || {
        first.heartbeat(&leader) == ErrorCode::RebalanceInProgress
    });

    // The rest of the stop takes as long as the disk does.
    let begun = std::time::Instant::now();
    node.begin_stop();
    assert!(waiting.join().is_err(), "its connection is closed");
    assert!(begun.elapsed() < DRAIN_MAX, "closed after {:?}", begun.elapsed());
    node.ended().unwrap();
}

#[test]
fn a_topic_takes_its_offsets_with_it() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), OPTIONS);
    let mut wire = node.connect();
    wire.create("t", 1, &[]);
    wire.create("u", 1, &[]);
    wire.find_coordinator();
    assert_eq!(wire.commit("t", 5, None), ErrorCode::None);
    assert_eq!(wire.commit("u", 6, None), ErrorCode::None);
    wire.delete("t");
    assert_eq!(wire.commit("t", 7, None), ErrorCode::UnknownTopicOrPartition);
    wire.create("t", 1, &[]);
    assert_eq!(wire.fetch_offsets(), Ok(vec![("u".to_owned(), 6)]));
    node.stop().unwrap();
}

/// Creates a group or a transactional id of this name, and returns the error code.
type Create = fn(&mut Wire, Text) -> i16;

const BY_COMMIT: Create = |wire, group_id| {
    let partitions = vec![OffsetCommitRequestPartition::default()];
    let topics =
        vec![OffsetCommitRequestTopic { name: "t".into(), partitions, ..Default::default() }];
    let request = OffsetCommitRequest { group_id, topics, ..Default::default() };
    wire.call(&request, 8).topics[0].partitions[0].error_code
};

fn join_with(
    wire: &mut Wire,
    group_id: Text,
    protocols: impl Iterator<Item = u32>,
) -> JoinGroupResponse {
    let protocol =
        |it: u32| JoinGroupRequestProtocol { name: it.to_string().into(), ..Default::default() };
    let request = JoinGroupRequest {
        group_id,
        session_timeout_ms: 600_000,
        rebalance_timeout_ms: 600_000,
        protocol_type: Text::from("test"),
        protocols: protocols.map(protocol).collect(),
        ..JoinGroupRequest::default()
    };
    wire.call(&request, 3)
}

#[test]
fn a_flood_of_new_names_ends_at_the_memory_limit_and_known_groups_go_on() {
    let by_join: Create = |wire, group_id| join_with(wire, group_id, 0..1).error_code;
    let by_heartbeat: Create = |wire, group_id| {
        let request = ConsumerGroupHeartbeatRequest {
            group_id,
            rebalance_timeout_ms: 1,
            subscribed_topic_names: Some(vec![]),
            topic_partitions: Some(vec![]),
            ..Default::default()
        };
        wire.call(&request, 0).error_code
    };
    let by_init: Create = |wire, id| {
        wire.call(
            &FindCoordinatorRequest { key: id.clone(), key_type: 1, ..Default::default() },
            1,
        );
        let request = InitProducerIdRequest {
            transactional_id: Some(id),
            transaction_timeout_ms: 1,
            ..Default::default()
        };
        wire.call(&request, 4).error_code
    };
    let options = [
        ("coordinator.memory.max.bytes", "1048576"),
        ("group.initial.rebalance.delay.ms", "0"),
        ("offsets.topic.num.partitions", "1"),
        ("transaction.state.log.num.partitions", "1"),
    ];
    let name = |number: u32| Text::from(format!("{number:020000}"));
    for (create, is_deleted) in
        [(BY_COMMIT, true), (by_join, false), (by_heartbeat, false), (by_init, false)]
    {
        let dir = tempfile::tempdir().unwrap();
        let node = Node::start(dir.path(), &options);
        let mut wire = node.connect();
        wire.create("t", 1, &[]);
        wire.find_coordinator();
        assert_eq!(wire.commit("t", 1, None), ErrorCode::None);
        eventually("its coordinator is loaded", || create(&mut wire, name(0)) == 0);
        let codes: Vec<_> = (1..60).map(|number| code(create(&mut wire, name(number)))).collect();
        let accepted = codes.iter().filter(|code| **code == ErrorCode::None).count();
        assert!(
            (25..40).contains(&accepted) && codes.contains(&ErrorCode::CoordinatorNotAvailable),
            "{codes:?}"
        );
        assert_eq!(wire.commit("t", 2, None), ErrorCode::None);
        assert_eq!(code(wire.join(&Text::default()).error_code), ErrorCode::None);
        if is_deleted {
            wire.call(&DeleteGroupsRequest { groups_names: (0..5).map(name).collect() }, 2);
            eventually("there is room again", || create(&mut wire, name(60)) == 0);
        }
        node.stop().unwrap();
    }
}

/// Comparing each protocol with each other would take minutes, and the client would give up.
#[test]
fn a_member_may_have_many_thousands_of_protocols() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), OPTIONS);
    let mut wire = node.connect();
    wire.find_coordinator();
    assert_eq!(
        join_with(&mut wire, GROUP.into(), 100_000..150_000).protocol_name.as_deref(),
        Some("100000")
    );
    let refused = join_with(&mut wire, GROUP.into(), 150_000..200_000);
    assert_eq!(code(refused.error_code), ErrorCode::InconsistentGroupProtocol);
    node.stop().unwrap();
}

#[test]
fn a_coordinator_follows_its_log_into_another_directory() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let paths = dirs.each_ref().map(|dir| dir.path().to_str().unwrap());
    let options = [("log.dirs", &*paths.join(",")), ("offsets.topic.num.partitions", "1")];
    let node = Node::start(dirs[0].path(), &options);
    let mut wire = node.connect();
    wire.create("t", 1, &[]);
    wire.find_coordinator();
    for (offset, path) in (1..).zip(paths) {
        let topic =
            AlterReplicaLogDirTopic { name: "__consumer_offsets".into(), partitions: vec![0] };
        let dirs = vec![AlterReplicaLogDir { path: Text::new(path), topics: vec![topic] }];
        wire.call(&AlterReplicaLogDirsRequest { dirs }, 2);
        let moved = std::path::Path::new(path).join("__consumer_offsets-0");
        eventually("the log has moved", || moved.exists());
        eventually("a commit is taken", || wire.commit("t", offset, None) == ErrorCode::None);
        assert_eq!(wire.fetch_offsets(), Ok(vec![("t".to_string(), offset)]));
    }
}
