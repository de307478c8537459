//! Consumer groups with clients that obey, or that are gone; over a log that can refuse records.

use std::time::Duration;

use ottla_base::types::{Instant, NodeId, Offset, TopicId};
use ottla_metadata::map::CowMap;
use ottla_metadata::topic::{PartitionRegistration, Topic};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::consumer_group_heartbeat_request::{
    ConsumerGroupHeartbeatRequest, TopicPartitions,
};
use ottla_protocol::messages::consumer_group_heartbeat_response::ConsumerGroupHeartbeatResponse;
use ottla_protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ottla_storage::log::txn_marker::TxnMarker;

use super::settings::{ConsumerConfig, MigrationPolicy};
use super::*;
use crate::group::assigned::membership::HeartbeatClient;
use crate::group::assigned::reconcile::{LEFT_FOR_A_WHILE, PartitionSet, by_topic};
use crate::group::assigned::settings::MembershipConfig;
use crate::group::job::Job;
use crate::group::streams::settings::StreamsConfig;
use crate::group::{GroupConfig, GroupContext, GroupError, Groups};
use crate::runtime::{
    InTransaction, Journal, Moment, Record, RequestId, Shard, StateMachine, WriteError,
};

mod expiration;
mod jobs;
mod migration;
mod static_members;
mod walk;

pub const MEMBERSHIP: MembershipConfig = MembershipConfig {
    node: NodeId(1),
    session_timeout_ms: 45_000,
    heartbeat_interval_ms: 5000,
    assignment_interval_ms: 1000,
    size_max: 100,
};

pub const STREAMS: StreamsConfig =
    StreamsConfig { membership: MEMBERSHIP, initial_rebalance_delay_ms: 3000, standby_replicas: 1 };

pub const CONSUMERS: ConsumerConfig = ConsumerConfig {
    has_authorizer: false,
    membership: MEMBERSHIP,
    assignors: [Some(Assignor::Uniform), Some(Assignor::Range)],
    migration: MigrationPolicy { upgrades: true, downgrades: true },
};

const CONFIG: GroupConfig = GroupConfig {
    session_timeout_min_ms: 6000,
    session_timeout_max_ms: 1_800_000,
    initial_rebalance_delay_ms: 0,
    size_max: 100,
    offset_metadata_max: 4096,
    offsets_retention_ms: 7 * 24 * 3_600_000,
    expiration_interval_ms: 600_000,
    consumer: CONSUMERS,
    share: MEMBERSHIP,
    streams: STREAMS,
};

const GROUP: &str = "g";
const REBALANCE_MS: i32 = 10_000;

/// Topic "a" has four partitions, "b" two.
const A: TopicId = TopicId([1; 16]);
const B: TopicId = TopicId([2; 16]);

pub fn image(topics: &[(&str, TopicId, i32)]) -> Arc<MetadataImage> {
    let mut image = MetadataImage::default();
    for &(name, id, count) in topics {
        let name: Arc<str> = name.into();
        let mut partitions = CowMap::default();
        for index in 0..count {
            partitions.insert(index, Arc::new(PartitionRegistration::default()));
        }
        image.topics.insert(id, Arc::new(Topic { id, name: name.clone(), partitions }));
        image.topic_ids.insert(name, id);
    }
    Arc::new(image)
}

#[derive(Clone, Default)]
struct Memory {
    records: Vec<Record>,
    appended: i64,
    refuses: bool,
    batch_records_max: Option<usize>,
}

impl Journal for Memory {
    fn append(
        &mut self,
        records: Vec<Record>,
        _transaction: Option<InTransaction>,
    ) -> Result<Offset, WriteError> {
        if self.refuses {
            return Err(WriteError::Unavailable);
        }
        if self.batch_records_max.is_some_and(|max| records.len() > max) {
            return Err(WriteError::TooLarge);
        }
        self.appended += records.len() as i64;
        self.records.extend(records);
        Ok(Offset(self.appended))
    }

    fn append_marker(&mut self, _marker: &TxnMarker) -> Result<Offset, WriteError> {
        unreachable!("there are no transactions here")
    }
}

#[derive(Clone)]
struct World {
    shard: Shard<Groups>,
    log: Memory,
    image: Arc<MetadataImage>,
    now_ms: u64,
    answers: Vec<(RequestId, crate::group::GroupResponse)>,
}

fn moment(now_ms: u64) -> Moment {
    // The wall clock is far from 0, as it is outside of tests.
    Moment { now: Instant(Duration::from_millis(now_ms)), wall_ms: 1_000_000 + now_ms as i64 }
}

impl World {
    fn new(config: GroupConfig) -> World {
        let log = Memory::default();
        World::load(log, 0, config)
    }

    fn load(mut log: Memory, now_ms: u64, config: GroupConfig) -> World {
        let mut shard = Shard::new(Groups::default(), config);
        for (at, record) in (0..).map(Offset).zip(&log.records) {
            shard.replay(at, record.clone(), None).unwrap();
        }
        let image = image(&[("a", A, 4), ("b", B, 2)]);
        shard.on_event(moment(now_ms), &mut log, |groups, _| groups.on_metadata(&image));
        shard.on_loaded(Offset(log.appended), moment(now_ms), &mut log);
        World { shard, log, image, now_ms, answers: Vec::new() }
    }

    fn take_jobs(&mut self) -> Vec<Job> {
        self.on_event(Groups::take_jobs)
    }

    fn finish(&mut self, jobs: Vec<Job>) -> usize {
        let count = jobs.len();
        for job in jobs {
            self.on_event(|groups, ctx| groups.on_job_finished(job.run(), ctx));
        }
        count
    }

    /// Returns how many there were.
    fn run_jobs(&mut self) -> usize {
        let jobs = self.take_jobs();
        self.finish(jobs)
    }

    /// Lets the members send heartbeats until the group is stable.
    fn settle(&mut self, members: &mut [Consumer]) {
        for _ in 0..6 {
            self.pass(1000);
            for member in &mut *members {
                member.beat(self).unwrap();
                member.apply();
            }
            self.run_jobs();
        }
        assert_eq!(self.state(), "Stable");
    }

    fn commit(&mut self, member: &Consumer, partition_index: i32) -> Result<(), ErrorCode> {
        let partitions =
            vec![OffsetCommitRequestPartition { partition_index, ..Default::default() }];
        let request = OffsetCommitRequest {
            group_id: Text::from(GROUP),
            member_id: member.id.clone(),
            generation_id_or_member_epoch: member.epoch,
            topics: vec![OffsetCommitRequestTopic { name: "a".into(), topic_id: A, partitions }],
            ..OffsetCommitRequest::default()
        };
        self.on_event(|groups, ctx| groups.on_commit(&request, 9, ctx)).map(drop)
    }

    fn has_offsets(&self) -> bool {
        self.shard.machine().get(GROUP).is_some_and(|group| !group.offsets.is_empty())
    }

    fn fail_over(self) -> World {
        World::load(self.log, self.now_ms, CONFIG)
    }

    fn on_event<T>(&mut self, event: impl FnOnce(&mut Groups, &mut GroupContext<'_>) -> T) -> T {
        let decided = self.shard.on_event(moment(self.now_ms), &mut self.log, event);
        self.answers.extend(decided.responses);
        decided.output
    }

    fn pass(&mut self, ms: u64) {
        let until = self.now_ms + ms;
        while let Some(at) = self.shard.next_deadline() {
            let at_ms = at.0.as_millis() as u64;
            if at_ms > until {
                break;
            }
            self.now_ms = self.now_ms.max(at_ms);
            let decided = self.shard.on_time(moment(self.now_ms), &mut self.log);
            self.answers.extend(decided.responses);
        }
        self.now_ms = until;
    }

    fn beat(
        &mut self,
        request: &ConsumerGroupHeartbeatRequest,
    ) -> Result<ConsumerGroupHeartbeatResponse, GroupError> {
        let client = HeartbeatClient {
            version: 1,
            client_id: Text::from("app"),
            client_host: Text::from("/127.0.0.1"),
            new_member_id: Text::from("new"),
        };
        let image = self.image.clone();
        self.on_event(|groups, ctx| groups.on_consumer_heartbeat(request, &client, &image, ctx))
    }

    fn group(&self) -> Option<&ConsumerGroup> {
        let kind = &self.shard.machine().get(GROUP)?.kind;
        if let GroupKind::Consumer(group) = kind { Some(group) } else { None }
    }

    fn knows(&self, member: &Consumer) -> bool {
        self.group().is_some_and(|group| group.members.contains_key(&member.id))
    }

    fn state(&self) -> &str {
        self.group().map_or("none", |group| group.state().name())
    }
}

/// A client as it should be: it gives up first, and takes what is new when that is done.
#[derive(Clone, Debug, Default)]
struct Consumer {
    id: Text,
    instance: Option<Text>,
    topics: Vec<Text>,
    regex: Option<Text>,
    assignor: Option<Text>,
    /// 0: it is no member.
    epoch: i32,
    told: PartitionSet,
    held: PartitionSet,
}

impl Consumer {
    fn new(id: &str, topics: &[&str]) -> Consumer {
        let topics = topics.iter().map(|name| Text::new(name)).collect();
        Consumer { id: Text::new(id), topics, ..Consumer::default() }
    }

    /// Says what it has when it has what it was told, or when it does not know what was heard.
    fn request(&self) -> ConsumerGroupHeartbeatRequest {
        let owned = by_topic(&self.held).into_iter();
        let owned = owned.map(|(topic_id, partitions)| TopicPartitions { topic_id, partitions });
        let says = self.epoch == 0 || self.held == self.told;
        ConsumerGroupHeartbeatRequest {
            group_id: Text::from(GROUP),
            member_id: self.id.clone(),
            member_epoch: self.epoch,
            instance_id: self.instance.clone(),
            rebalance_timeout_ms: REBALANCE_MS,
            subscribed_topic_names: Some(self.topics.clone()),
            subscribed_topic_regex: self.regex.clone(),
            server_assignor: self.assignor.clone(),
            topic_partitions: says.then(|| owned.collect()),
            ..ConsumerGroupHeartbeatRequest::default()
        }
    }

    fn beat(&mut self, world: &mut World) -> Result<(), ErrorCode> {
        match world.beat(&self.request()) {
            Ok(response) => {
                self.epoch = response.member_epoch;
                if let Some(assignment) = response.assignment {
                    let topics = assignment.topic_partitions.into_iter();
                    let told = topics.flat_map(|it| {
                        it.partitions.into_iter().map(move |index| (it.topic_id, index))
                    });
                    self.told = told.collect();
                }
                Ok(())
            }
            Err(error) => {
                if error.code != ErrorCode::CoordinatorNotAvailable {
                    // It abandons everything, and joins anew.
                    (self.epoch, self.told, self.held) = Default::default();
                }
                Err(error.code)
            }
        }
    }

    fn apply(&mut self) {
        match self.held.is_subset(&self.told) {
            true => self.held = self.told.clone(),
            false => self.held.retain(|partition| self.told.contains(partition)),
        }
    }

    fn leave(&mut self, world: &mut World, epoch: i32) -> Result<(), ErrorCode> {
        let request = ConsumerGroupHeartbeatRequest { member_epoch: epoch, ..self.request() };
        (self.epoch, self.told, self.held) = Default::default();
        world.beat(&request).map(drop).map_err(|error| error.code)
    }

    fn indexes(&self) -> Vec<i32> {
        self.held.iter().map(|it| it.1).collect()
    }
}

#[test]
fn an_assignment_is_repeated_until_its_member_confirms_it() {
    let mut world = World::new(CONFIG);
    let [mut first, mut second] = ["first", "second"].map(|id| Consumer::new(id, &["a"]));
    world.settle(std::slice::from_mut(&mut first));
    second.beat(&mut world).unwrap();
    world.pass(1000);

    // As librdkafka, the member says only what has changed. It also misses a response.
    let short_request = |member: &Consumer, has_news: bool| ConsumerGroupHeartbeatRequest {
        rebalance_timeout_ms: -1,
        subscribed_topic_names: None,
        topic_partitions: member.request().topic_partitions.filter(|_| has_news),
        ..member.request()
    };
    let miss_and_catch_up = |world: &mut World, member: &mut Consumer| {
        let missed = world.beat(&short_request(member, true)).unwrap();
        assert!(missed.assignment.is_some());
        member.epoch = missed.member_epoch;

        for has_news in [false, true] {
            let repeated = world.beat(&short_request(member, has_news)).unwrap();
            assert_eq!(repeated.assignment, missed.assignment);
        }

        member.beat(world).unwrap();
        member.apply();
        for has_news in [true, false] {
            let response = world.beat(&short_request(member, has_news)).unwrap();
            member.epoch = response.member_epoch;
            assert_eq!(response.assignment, None);
        }
    };

    miss_and_catch_up(&mut world, &mut first);
    miss_and_catch_up(&mut world, &mut second);
    assert_eq!((first.indexes().len(), second.indexes().len()), (2, 2));

    // A member that leaves before it confirms leaves nothing behind.
    second.leave(&mut world, -1).unwrap();
    world.pass(1000);
    first.beat(&mut world).unwrap();
    assert!(!world.group().unwrap().kind.unconfirmed.is_empty());
    first.leave(&mut world, -1).unwrap();
    assert!(world.group().is_none_or(|group| group.kind.unconfirmed.is_empty()));
}

#[test]
fn a_new_coordinator_repeats_each_assignment_until_it_is_confirmed() {
    let mut world = World::new(CONFIG);
    let mut member = Consumer::new("m", &["a"]);
    world.settle(std::slice::from_mut(&mut member));
    let mut world = world.fail_over();

    let mut has_assignment = |reports_partitions: bool| {
        let request = ConsumerGroupHeartbeatRequest {
            rebalance_timeout_ms: -1,
            subscribed_topic_names: None,
            topic_partitions: member.request().topic_partitions.filter(|_| reports_partitions),
            ..member.request()
        };
        world.beat(&request).unwrap().assignment.is_some()
    };

    assert_eq!([false, false, true, false].map(&mut has_assignment), [true, true, false, false]);
}

#[test]
fn heartbeats_are_frequent_after_a_change_and_slow_down_to_the_configured_interval() {
    let mut world = World::new(CONFIG);
    let mut member = Consumer::new("m1", &["a"]);
    member.beat(&mut world).unwrap();
    let intervals_ms = [0, 999, 1, 1000, 6000, 8000].map(|passed_ms| {
        world.pass(passed_ms);
        world.beat(&member.request()).unwrap().heartbeat_interval_ms
    });
    assert_eq!(intervals_ms, [250, 250, 500, 1000, 4000, 5000]);
    let joined = world.beat(&Consumer::new("m2", &["a"]).request()).unwrap();
    assert_eq!(joined.heartbeat_interval_ms, 250);
}

#[test]
fn the_first_member_gets_all_and_shares_with_the_second() {
    let mut world = World::new(CONFIG);
    let (mut first, mut second) = (Consumer::new("m1", &["a"]), Consumer::new("m2", &["a"]));
    first.beat(&mut world).unwrap();
    first.apply();
    assert_eq!((first.epoch, first.indexes()), (2, vec![0, 1, 2, 3]));
    second.beat(&mut world).unwrap();
    assert_eq!((second.epoch, world.state()), (2, "Assigning"), "others may come as well");
    world.pass(1000);
    first.beat(&mut world).unwrap();
    second.beat(&mut world).unwrap();
    assert_eq!((first.epoch, first.told.len(), second.epoch), (2, 2, 3));
    assert_eq!((second.told.len(), world.state()), (0, "Reconciling"));
    first.apply();
    first.beat(&mut world).unwrap();
    second.beat(&mut world).unwrap();
    second.apply();
    assert_eq!((first.epoch, first.indexes(), second.indexes()), (3, vec![0, 1], vec![2, 3]));
    assert_eq!(world.state(), "Stable");
}

#[test]
fn a_member_that_keeps_what_others_are_to_have_is_fenced() {
    let mut world = World::new(CONFIG);
    let (mut first, mut second) = (Consumer::new("m1", &["a"]), Consumer::new("m2", &["a"]));
    first.beat(&mut world).unwrap();
    first.apply();
    second.beat(&mut world).unwrap();
    for _ in 0..9 {
        world.pass(1000);
        first.beat(&mut world).unwrap();
        second.beat(&mut world).unwrap();
        assert!(second.told.is_empty());
    }
    world.pass(2000);
    assert_eq!(first.beat(&mut world), Err(ErrorCode::UnknownMemberId));
    second.beat(&mut world).unwrap();
    assert_eq!(second.told.len(), 4);
}

#[test]
fn a_lost_response_is_forgiven_to_who_has_nothing_of_others() {
    let mut world = World::new(CONFIG);
    let mut member = Consumer::new("m1", &["a"]);
    member.beat(&mut world).unwrap();
    member.apply();
    member.topics = vec![Text::from("a"), Text::from("b")];
    world.pass(1000);
    let before = member.clone();
    member.beat(&mut world).unwrap();
    assert_eq!((before.epoch, member.epoch), (2, 3));
    let mut late = before.clone();
    late.beat(&mut world).unwrap();
    assert_eq!((late.epoch, late.told.len()), (3, 6));
    let mut liar = before;
    liar.held.insert((B, 7));
    assert_eq!(liar.beat(&mut world), Err(ErrorCode::FencedMemberEpoch));
}

#[test]
fn a_static_member_comes_back_to_what_it_had() {
    let mut world = World::new(CONFIG);
    let instance = Some(Text::from("i"));
    let named = |id| Consumer { instance: instance.clone(), ..Consumer::new(id, &["a"]) };
    let (mut first, mut second) = (named("s1"), named("s2"));
    first.beat(&mut world).unwrap();
    first.apply();
    assert_eq!(second.beat(&mut world), Err(ErrorCode::UnreleasedInstanceId));
    let before = first.clone();
    first.leave(&mut world, LEFT_FOR_A_WHILE).unwrap();
    assert_eq!(world.state(), "Reconciling");
    world = world.fail_over();
    second.beat(&mut world).unwrap();
    assert_eq!((second.epoch, second.told.len(), world.state()), (2, 4, "Stable"));
    assert_eq!(before.clone().beat(&mut world), Err(ErrorCode::FencedInstanceId));
    second.leave(&mut world, -1).unwrap();
    assert_eq!(world.state(), "Empty");
}

#[test]
fn commits_count_for_partitions_that_were_held_since() {
    let mut world = World::new(CONFIG);
    let mut member = Consumer::new("m1", &["a"]);
    member.beat(&mut world).unwrap();
    member.apply();
    member.topics.push(Text::from("b"));
    world.pass(1000);
    member.beat(&mut world).unwrap();
    let check = |epoch, (topic_id, partition_index), version| {
        let partition = OffsetCommitRequestPartition { partition_index, ..Default::default() };
        let partitions = vec![partition];
        let topic = OffsetCommitRequestTopic { topic_id, partitions, ..Default::default() };
        let request = OffsetCommitRequest {
            member_id: member.id.clone(),
            generation_id_or_member_epoch: epoch,
            topics: vec![topic],
            ..OffsetCommitRequest::default()
        };
        world.group().unwrap().on_commit(&request, version)
    };
    assert_eq!(check(3, (B, 0), 9), Ok(()));
    assert_eq!(check(2, (A, 0), 9), Ok(()));
    assert_eq!(check(2, (B, 0), 9), Err(ErrorCode::StaleMemberEpoch));
    assert_eq!(check(4, (A, 0), 9), Err(ErrorCode::StaleMemberEpoch));
    assert_eq!(check(3, (A, 0), 8), Err(ErrorCode::UnsupportedVersion));
}

#[test]
fn a_late_commit_counts_until_the_member_has_given_the_partition_up() {
    let mut world = World::new(CONFIG);
    let mut members = vec![Consumer::new("m1", &["a"])];
    world.settle(&mut members);
    let polled = members[0].clone();
    members.push(Consumer::new("m2", &["b"]));
    world.settle(&mut members);
    Consumer::new("m3", &["a"]).beat(&mut world).unwrap();
    let first = &mut members[0];
    first.beat(&mut world).unwrap();
    assert!(first.epoch > polled.epoch && !first.told.contains(&(A, 3)));
    assert_eq!(world.commit(&polled, 3), Ok(()));
    first.apply();
    first.beat(&mut world).unwrap();
    assert_eq!(world.commit(&polled, 3), Err(ErrorCode::StaleMemberEpoch));
}

#[test]
fn a_removal_that_the_log_refuses_is_repeated_soon() {
    let mut world = World::new(CONFIG);
    world.settle(&mut [Consumer::new("m1", &["a"])]);
    world.log.refuses = true;
    world.pass(50_000);
    assert_eq!(world.state(), "Stable");
    world.log.refuses = false;
    world.pass(1000);
    assert_eq!(world.state(), "Empty");
}

#[test]
fn a_topic_that_grows_is_assigned_anew() {
    let mut world = World::new(CONFIG);
    let mut member = Consumer::new("m1", &["a"]);
    member.beat(&mut world).unwrap();
    world.image = image(&[("a", A, 6)]);
    world.pass(1000);
    member.apply();
    member.beat(&mut world).unwrap();
    assert_eq!(member.told.len(), 6);
}

#[test]
fn a_static_member_may_repeat_its_join() {
    let mut world = World::new(CONFIG);
    let mut member = Consumer { instance: Some("i".into()), ..Consumer::new("s", &["a"]) };
    member.clone().beat(&mut world).unwrap();

    member.beat(&mut world).unwrap();
    assert_eq!((member.epoch, member.told.len(), world.state()), (2, 4, "Stable"));
}
