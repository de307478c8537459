//! The group coordinator, and members of both protocols that share two partitions.
//!
//! Members join, send heartbeats, commit and leave. Sessions end without their members knowing, responses are
//! lost, and the coordinator fails over. What must hold: a commit is accepted only from the member that got
//! the partition last, a committed offset stays, the log alone gives the same group, and from each state the
//! group comes to rest with one owner for each partition.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use ottla_base::types::{NodeId, TopicId, Uuid};
use ottla_client::group::assignor::{
    RANGE, decode_assignment, encode_assignment, encode_subscription,
};
use ottla_coordinator::group::assigned::membership::HeartbeatClient;
use ottla_coordinator::group::assigned::settings::MembershipConfig;
use ottla_coordinator::group::consumer::assignor::Assignor;
use ottla_coordinator::group::consumer::settings::{ConsumerConfig, MigrationPolicy};
use ottla_coordinator::group::join::Joiner;
use ottla_coordinator::group::streams::settings::StreamsConfig;
use ottla_coordinator::group::{GroupConfig, GroupContext, GroupResponse, GroupTimer, Groups};
use ottla_coordinator::runtime::{RequestId, StateMachine};
use ottla_metadata::image::MetadataImage;
use ottla_metadata::map::CowMap;
use ottla_metadata::topic::Topic;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::consumer_group_heartbeat_request::{
    ConsumerGroupHeartbeatRequest, TopicPartitions,
};
use ottla_protocol::messages::heartbeat_request::HeartbeatRequest;
use ottla_protocol::messages::join_group_request::{JoinGroupRequest, JoinGroupRequestProtocol};
use ottla_protocol::messages::leave_group_request::MemberIdentity;
use ottla_protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ottla_protocol::messages::sync_group_request::{SyncGroupRequest, SyncGroupRequestAssignment};
use ottla_protocol::wire::Text;
use ottla_sim_invariants::Invariant::{
    CommittedOffsetKept, CoordinatorMatchesLog, GroupTypeFollowsMembers, ServesOnceHealed,
    SingleOwner,
};

use super::coordinator::Coordinator;
use super::search::{Fingerprint, World};

scope! {
    pub struct Scope {
        /// Members of the classic protocol.
        pub classic: u8,
        /// Members of the consumer protocol (KIP-848).
        pub consumers: u8,
        pub leaves: u8,
        /// Sessions and deadlines of rebalances that end.
        pub timeouts: u8,
        /// Responses that are lost.
        pub losses: u8,
        /// Commits that stay. Whether one would be accepted is checked in each state.
        pub commits: u8,
        pub failovers: u8,
    }
}

const GROUP: &str = "group";
const TOPIC: &str = "topic";
const TOPIC_ID: TopicId = TopicId([1; 16]);
const PARTITIONS: i32 = 2;
const TIMEOUT_MS: i32 = 10_000;
/// The type of a member in ConsumerGroupDescribe.
const CLASSIC_MEMBER: i8 = 0;

/// Each member gets so many turns to come to rest.
const ROUNDS_MAX: u32 = 30;

const MEMBERSHIP: MembershipConfig = MembershipConfig {
    node: NodeId(1),
    session_timeout_ms: TIMEOUT_MS,
    heartbeat_interval_ms: 1,
    assignment_interval_ms: 0,
    size_max: 100,
};

pub const CONFIG: GroupConfig = GroupConfig {
    session_timeout_min_ms: TIMEOUT_MS,
    session_timeout_max_ms: TIMEOUT_MS,
    initial_rebalance_delay_ms: 0,
    size_max: 100,
    offset_metadata_max: 0,
    offsets_retention_ms: i64::MAX,
    expiration_interval_ms: 1,
    share: MEMBERSHIP,
    streams: StreamsConfig {
        membership: MEMBERSHIP,
        initial_rebalance_delay_ms: 0,
        standby_replicas: 0,
    },
    consumer: ConsumerConfig {
        membership: MEMBERSHIP,
        has_authorizer: false,
        assignors: [Some(Assignor::Uniform), None],
        migration: MigrationPolicy { upgrades: true, downgrades: true },
    },
};

static IMAGE: LazyLock<Arc<MetadataImage>> = LazyLock::new(|| {
    let (mut image, mut partitions) = (MetadataImage::default(), CowMap::default());
    for index in 0..PARTITIONS {
        partitions.insert(index, Arc::default());
    }
    image.topics.insert(TOPIC_ID, Arc::new(Topic { id: TOPIC_ID, name: TOPIC.into(), partitions }));
    image.topic_ids.insert(TOPIC.into(), TOPIC_ID);
    Arc::new(image)
});

#[derive(Clone, Copy, Debug)]
pub enum Event {
    /// A member sends the request that is next for it.
    Send {
        member: usize,
        response_lost: bool,
    },
    /// It gives up the partitions that it was told to.
    Revoke(usize),
    Commit {
        member: usize,
        partition: i32,
    },
    Leave(usize),
    SessionEnds(usize),
    InitialDelayEnds,
    RebalanceTimesOut,
    CoordinatorFails,
    /// Nothing goes wrong any more.
    Settle,
    /// The same, but the last member is never heard again.
    SettleWithoutLast,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Member {
    is_classic: bool,
    /// The ids that it has had.
    ids: u8,
    id: Text,
    /// Its generation or member epoch.
    epoch: i32,
    phase: Phase,
    assigned: BTreeSet<i32>,
    owned: BTreeSet<i32>,
}

#[derive(Clone, Debug, Default, PartialEq)]
enum Phase {
    #[default]
    Join,
    /// The leader knows the members.
    Sync(Vec<Text>),
    Wait,
    Heartbeat,
}

#[derive(Clone)]
pub struct Group {
    coordinator: Coordinator<Groups>,
    remaining: Scope,
    /// Each timeout is an hour after the last one.
    hours: u32,
    members: Vec<Member>,
    /// Member ids that nobody uses any more. The coordinator may still know them.
    abandoned: BTreeSet<Text>,
    /// The member that got each partition last.
    owners: BTreeMap<i32, usize>,
    committed: BTreeMap<i32, i64>,
}

impl World for Group {
    type Event = Event;

    fn events(&self) -> Vec<Event> {
        let Scope { leaves, timeouts, losses, failovers, .. } = self.remaining;
        let mut events = vec![Event::Settle];
        let mut add = |may: bool, event| events.extend(may.then_some(event));
        for (member, state) in self.members.iter().enumerate() {
            let (is_free, has_id) = (state.phase != Phase::Wait, !state.id.is_empty());
            add(is_free, Event::Send { member, response_lost: false });
            add(is_free && has_id && losses > 0, Event::Send { member, response_lost: true });
            add(state.owned != state.assigned, Event::Revoke(member));
            add(is_free && has_id && leaves > 0, Event::Leave(member));
            add(has_id && timeouts > 0, Event::SessionEnds(member));
            state
                .owned
                .iter()
                .for_each(|&partition| add(true, Event::Commit { member, partition }));
        }
        add(timeouts > 0 && !self.coordinator.is_timer_due(), Event::RebalanceTimesOut);
        add(self.coordinator.is_timer_due(), Event::InitialDelayEnds);
        add(self.members.len() > 1 && self.remaining.consumers > 0, Event::SettleWithoutLast);
        add(failovers > 0, Event::CoordinatorFails);
        events
    }

    fn happen(&mut self, event: Event) -> Result<bool, String> {
        match event {
            Event::Send { member, response_lost } => {
                self.remaining.losses -= u8::from(response_lost);
                self.send(member, response_lost);
            }
            Event::Revoke(member) => self.revoke(member),
            Event::Commit { member, partition } => {
                if !self.commit(member, partition)? || self.remaining.commits == 0 {
                    return Ok(false);
                }
                self.remaining.commits -= 1;
            }
            Event::Leave(member) => {
                self.remaining.leaves -= 1;
                self.leave(member);
            }
            Event::SessionEnds(member) => {
                self.remaining.timeouts -= 1;
                self.time_out([GroupTimer::Session(GROUP.into(), self.members[member].id.clone())]);
            }
            Event::RebalanceTimesOut => {
                self.remaining.timeouts -= 1;
                let of_members = self
                    .members
                    .iter()
                    .map(|it| GroupTimer::Rebalance(GROUP.into(), it.id.clone()));
                let of_group = [GroupTimer::Join(GROUP.into()), GroupTimer::Sync(GROUP.into())];
                self.time_out(of_members.chain(of_group).collect::<Vec<_>>());
            }
            Event::InitialDelayEnds => self.end_initial_delay(),
            Event::CoordinatorFails => self.fail_over()?,
            Event::SettleWithoutLast => {
                self.abandoned.insert(Text::from((self.members.len() - 1).to_string()));
                self.members.pop();
                return self.settle().map(|()| false);
            }
            Event::Settle => return self.settle().map(|()| false),
        }
        let groups = self.coordinator.machine();
        let members = groups.describe_consumer(&GROUP.into(), &IMAGE, Assignor::Uniform).members;
        if !members.is_empty() && members.iter().all(|member| member.member_type == CLASSIC_MEMBER)
        {
            return Err(format!("{GroupTypeFollowsMembers:?}: a consumer group has {members:?}"));
        }
        let offsets =
            self.coordinator.machine().get(GROUP).into_iter().flat_map(|it| it.offsets.iter());
        let offsets: BTreeMap<i32, i64> =
            offsets.map(|(_, partition, it)| (partition, it.offset)).collect();
        match offsets == self.committed {
            true => Ok(true),
            false => {
                Err(format!("{CommittedOffsetKept:?}: {offsets:?} instead of {:?}", self.committed))
            }
        }
    }

    fn fingerprint(&self, _: &mut Vec<u32>) -> u64 {
        let Group { coordinator, remaining, members, abandoned, owners, committed, .. } = self;
        let mut fingerprint = Fingerprint::default();
        // The log has all of a consumer group, and only the last generation of a classic one.
        coordinator.add_log_to(&mut fingerprint);
        let classic = coordinator.machine().get(GROUP).map(|group| group.classic());
        fingerprint.add_debug(&(classic, remaining, members, abandoned, owners, committed));
        fingerprint.finish()
    }
}

impl Group {
    pub fn new(scope: Scope) -> Group {
        let member = |number| Member { is_classic: number < scope.classic, ..Member::default() };
        Group {
            coordinator: Coordinator::new(CONFIG),
            remaining: scope,
            hours: 0,
            members: (0..scope.classic.saturating_add(scope.consumers)).map(member).collect(),
            abandoned: BTreeSet::new(),
            owners: BTreeMap::new(),
            committed: BTreeMap::new(),
        }
    }

    /// The jobs that follow from an event end before the next one.
    fn decide<T>(&mut self, decide: impl FnOnce(&mut Groups, &mut GroupContext<'_>) -> T) -> T {
        let decided = self.coordinator.decide(|groups, ctx| {
            let output = decide(groups, ctx);
            for job in groups.take_jobs(ctx) {
                groups.on_job_finished(job.run(), ctx);
            }
            output
        });
        self.on_responses(decided.responses);
        decided.output
    }

    fn end_initial_delay(&mut self) {
        let decided = self.coordinator.run_due_timers();
        self.on_responses(decided.responses);
    }

    fn time_out(&mut self, timers: impl IntoIterator<Item = GroupTimer>) {
        self.hours += 1;
        let decided = self.coordinator.decide_at(self.hours, |groups, ctx| {
            timers.into_iter().for_each(|timer| groups.on_timer(timer, ctx));
        });
        self.on_responses(decided.responses);
    }

    fn send(&mut self, at: usize, response_lost: bool) {
        let Member { is_classic, ids, id: member_id, epoch, phase, .. } = self.members[at].clone();
        if !is_classic {
            return self.consumer_heartbeat(at, epoch, response_lost);
        }
        let group_id = Text::from(GROUP);
        let waiting = RequestId(if response_lost { u64::MAX } else { at as u64 });
        if phase != Phase::Heartbeat {
            self.members[at].phase = if response_lost { Phase::Join } else { Phase::Wait };
        }
        match phase {
            Phase::Join => {
                self.assign(at, BTreeSet::new());
                self.revoke(at);
                let metadata = encode_subscription(&[TOPIC.to_string()]).expect("it is short");
                let request = JoinGroupRequest {
                    group_id,
                    member_id,
                    session_timeout_ms: TIMEOUT_MS,
                    rebalance_timeout_ms: TIMEOUT_MS,
                    protocol_type: Text::from("consumer"),
                    protocols: vec![JoinGroupRequestProtocol { name: Text::from(RANGE), metadata }],
                    ..JoinGroupRequest::default()
                };
                let (client_id, client_host) = (Text::from(at.to_string()), Text::default());
                let joiner = Joiner {
                    request: waiting,
                    version: 9,
                    client_id,
                    client_host,
                    unique: Uuid(((at as u128) << 8 | u128::from(ids)).to_be_bytes()),
                };
                self.decide(|groups, ctx| groups.on_join(&request, &joiner, ctx));
            }
            Phase::Sync(members) => {
                let assignments = assignments(TOPIC, &members, epoch);
                let request = SyncGroupRequest {
                    group_id,
                    member_id,
                    generation_id: epoch,
                    assignments,
                    ..SyncGroupRequest::default()
                };
                self.decide(|groups, ctx| groups.on_sync(&request, waiting, ctx));
            }
            Phase::Heartbeat => {
                let request = HeartbeatRequest {
                    group_id,
                    member_id,
                    generation_id: epoch,
                    group_instance_id: None,
                };
                if let Err(code) = self.decide(|groups, ctx| groups.on_heartbeat(&request, ctx))
                    && !response_lost
                {
                    self.on_error(at, code.code());
                }
            }
            Phase::Wait => {}
        }
    }

    fn on_responses(&mut self, responses: Vec<(RequestId, GroupResponse)>) {
        for (RequestId(at), response) in responses {
            let at = at as usize;
            let Some(member) = self.members.get_mut(at) else { continue };
            match response {
                GroupResponse::Join(joined)
                    if joined.error_code == ErrorCode::MemberIdRequired.code() =>
                {
                    (member.id, member.phase) = (joined.member_id, Phase::Join);
                }
                GroupResponse::Join(joined) if joined.error_code == 0 => {
                    (member.id, member.epoch) = (joined.member_id, joined.generation_id);
                    member.phase =
                        Phase::Sync(joined.members.into_iter().map(|it| it.member_id).collect());
                }
                GroupResponse::Sync(synced) if synced.error_code == 0 => {
                    let topics = decode_assignment(&synced.assignment).expect("it can be read");
                    member.phase = Phase::Heartbeat;
                    self.assign(at, topics.values().flatten().map(|&it| it as i32).collect());
                }
                GroupResponse::Join(joined) => self.on_error(at, joined.error_code),
                GroupResponse::Sync(synced) => self.on_error(at, synced.error_code),
            }
        }
    }

    fn consumer_heartbeat(&mut self, at: usize, member_epoch: i32, response_lost: bool) {
        let member = &mut self.members[at];
        member.id = Text::from(at.to_string());
        let owned = TopicPartitions {
            topic_id: TOPIC_ID,
            partitions: member.owned.iter().copied().collect(),
        };
        let request = ConsumerGroupHeartbeatRequest {
            group_id: Text::from(GROUP),
            member_id: member.id.clone(),
            member_epoch,
            rebalance_timeout_ms: TIMEOUT_MS,
            subscribed_topic_names: Some(vec![Text::from(TOPIC)]),
            topic_partitions: Some(if member_epoch > 0 { vec![owned] } else { vec![] }),
            ..ConsumerGroupHeartbeatRequest::default()
        };
        let [client_id, client_host, new_member_id] = Default::default();
        let client = HeartbeatClient { version: 1, client_id, client_host, new_member_id };
        match self
            .decide(|groups, ctx| groups.on_consumer_heartbeat(&request, &client, &IMAGE, ctx))
        {
            _ if response_lost => {}
            Ok(response) => {
                let member = &mut self.members[at];
                (member.epoch, member.phase) = (response.member_epoch, Phase::Heartbeat);
                let topics = response.assignment.expect("a full request gets one").topic_partitions;
                self.assign(at, topics.into_iter().flat_map(|it| it.partitions).collect());
            }
            Err(_) => self.restart(at),
        }
    }

    fn on_error(&mut self, at: usize, code: i16) {
        self.members[at].phase = Phase::Join;
        if code == ErrorCode::UnknownMemberId.code() {
            self.restart(at);
        }
    }

    /// A member of the consumer protocol comes back with the same id.
    fn restart(&mut self, at: usize) {
        let Member { is_classic, ids, id, .. } = std::mem::take(&mut self.members[at]);
        self.members[at] =
            Member { is_classic, ids: ids + u8::from(is_classic), ..Member::default() };
        self.abandoned.extend(is_classic.then_some(id));
    }

    /// The member reads new partitions at once, and gives up others later.
    fn assign(&mut self, at: usize, assigned: BTreeSet<i32>) {
        self.owners.extend(assigned.iter().map(|&partition| (partition, at)));
        self.members[at].owned.extend(&assigned);
        self.members[at].assigned = assigned;
    }

    fn revoke(&mut self, at: usize) {
        self.members[at].owned = self.members[at].assigned.clone();
    }

    fn leave(&mut self, at: usize) {
        if self.members[at].is_classic {
            let leaving = [MemberIdentity {
                member_id: self.members[at].id.clone(),
                ..MemberIdentity::default()
            }];
            self.decide(|groups, ctx| groups.on_leave(GROUP, &leaving, ctx));
        } else {
            self.consumer_heartbeat(at, -1, true);
        }
        self.restart(at);
    }

    /// Whether the commit is accepted. A member commits its own number.
    fn commit(&mut self, at: usize, partition: i32) -> Result<bool, String> {
        let committed = OffsetCommitRequestPartition {
            partition_index: partition,
            committed_offset: at as i64,
            ..Default::default()
        };
        let request = OffsetCommitRequest {
            group_id: Text::from(GROUP),
            member_id: self.members[at].id.clone(),
            generation_id_or_member_epoch: self.members[at].epoch,
            topics: vec![OffsetCommitRequestTopic {
                name: Text::from(TOPIC),
                topic_id: TOPIC_ID,
                partitions: vec![committed],
            }],
            ..OffsetCommitRequest::default()
        };
        if self.decide(|groups, ctx| groups.on_commit(&request, 9, ctx)).is_err() {
            return Ok(false);
        }
        self.committed.insert(partition, at as i64);
        match self.owners[&partition] {
            owner if owner == at => Ok(true),
            owner => Err(format!(
                "{SingleOwner:?}: member {at} commits partition {partition}, which member {owner} got"
            )),
        }
    }

    fn fail_over(&mut self) -> Result<(), String> {
        // Of a classic group the log has only stable generations.
        let described = |groups: &Groups| {
            let consumer = groups.describe_consumer(&GROUP.into(), &IMAGE, Assignor::Uniform);
            (Some(consumer).filter(|it| it.error_code == 0), groups.describe(&GROUP.into(), 5))
        };
        let before = described(self.coordinator.machine());
        self.remaining.failovers -= 1;
        self.coordinator.fail_over();
        self.decide(|groups, _| groups.on_metadata(&IMAGE));
        for member in self.members.iter_mut().filter(|member| member.phase == Phase::Wait) {
            member.phase = Phase::Join;
        }
        let after = described(self.coordinator.machine());
        match before.0 == after.0 && (&*before.1.group_state != "Stable" || before.1 == after.1) {
            true => Ok(()),
            false => Err(format!("{CoordinatorMatchesLog:?}: {before:?} becomes {after:?}")),
        }
    }

    fn settle(&mut self) -> Result<(), String> {
        for _ in 0..ROUNDS_MAX {
            let before = self.members.clone();
            self.end_initial_delay();
            self.time_out(
                self.abandoned.clone().into_iter().map(|id| GroupTimer::Session(GROUP.into(), id)),
            );
            for at in 0..self.members.len() {
                self.revoke(at);
                self.send(at, false);
            }
            let mut owned: Vec<i32> =
                self.members.iter().flat_map(|it| &it.owned).copied().collect();
            owned.sort_unstable();
            let is_at_rest =
                self.members == before && before.iter().all(|it| it.phase == Phase::Heartbeat);
            if is_at_rest && (before.is_empty() || owned.into_iter().eq(0..PARTITIONS)) {
                return Ok(());
            }
        }
        Err(format!("{ServesOnceHealed:?}: the group does not come to rest: {:?}", self.members))
    }
}

/// What a classic leader assigns: the partitions move on with each generation.
pub fn assignments(
    topic: &str,
    members: &[Text],
    generation: i32,
) -> Vec<SyncGroupRequestAssignment> {
    let assignment = |(member_id, at): (&Text, i32)| {
        let share = (0..PARTITIONS).filter(|it| (it + generation) % members.len() as i32 == at);
        let topics = [(topic.to_string(), share.map(|it| it as u32).collect())].into();
        SyncGroupRequestAssignment {
            member_id: member_id.clone(),
            assignment: encode_assignment(&topics).expect("it is short"),
        }
    };
    members.iter().zip(0..).map(assignment).collect()
}
