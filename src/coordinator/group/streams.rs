//! A streams group (KIP-1071): the coordinator assigns the tasks of a Kafka Streams application.
//!
//! The first member brings the `topology`. `layout` applies it to the topics of the cluster, and `internal_topics`
//! has the missing ones created. Until all of them fit, the group is not ready, and `status` tells the members why.
//! A task has one active owner, and a process has one copy of it, because its members share their state directory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_metadata::image::MetadataImage;
use ottla_protocol::messages::offset_commit_request::OffsetCommitRequestTopic;
use ottla_protocol::messages::streams_group_member_metadata_value::StreamsGroupMemberMetadataValue;
use ottla_protocol::messages::streams_group_metadata_value::{
    LastAssignmentConfig, StreamsGroupMetadataValue,
};
use ottla_protocol::wire::{EncodeError, Text};

use self::assignor::Candidate;
use self::description::Description;
use self::internal_topics::Creation;
use self::layout::Layout;
use self::task::{Role, Task};
use self::topology::Topology;
use crate::group::assigned::change::Change;
use crate::group::assigned::commits::Commits;
use crate::group::assigned::settings::GroupSettings;
use crate::group::assigned::subscriptions::{Subscription, Subscriptions};
use crate::group::assigned::target::{Assignment, NewTarget};
use crate::group::assigned::{AssignedGroup, Member, Protocol};
use crate::group::kind::GroupKind;
use crate::group::{GroupConfig, GroupContext, GroupTimer, size};
use crate::runtime::{Alarm, Record};

mod assignor;
mod describe;
pub mod description;
mod endpoints;
pub mod heartbeat;
mod internal_topics;
mod layout;
pub(super) mod record;
pub mod settings;
mod status;
pub mod task;
pub mod topology;

/// Streams groups are there from level 1 on.
pub const FEATURE: &str = "streams.version";

const NO_TOPOLOGY_EPOCH: i32 = -1;

pub type StreamsGroup = AssignedGroup<Streams>;

/// The topology and the holders follow from the log. A new coordinator begins without the rest.
#[derive(Clone, Debug, Default)]
pub struct Streams {
    topology: Option<Arc<Topology>>,
    /// The topics of the topology, to notice when they change.
    topics: Subscriptions,
    /// Who has each task, or may still have it. During a replay a task may have two active owners (KAFKA-19862).
    holders: BTreeSet<(Task, Role, Text)>,
    /// With the hash of the topics that it was computed for.
    layout: Option<(i64, Arc<Layout>)>,
    creation: Creation,
    description: Description,
    /// For each member, how far it has the changelogs of tasks, and where these end.
    task_offsets: BTreeMap<Text, [Vec<(Task, i64)>; 2]>,
    initial_delay: Alarm,
    shutdown: Option<Shutdown>,
    /// Changes with the endpoints of the members, or with the tasks and topics behind them.
    endpoint_epoch: i32,
}

/// A request that the whole application shuts down.
#[derive(Clone, Debug)]
struct Shutdown {
    requester: Text,
    /// The members that ran at the request, and still do. Those that a supervisor has started since do not prolong it.
    running: BTreeSet<Text>,
}

impl Streams {
    /// The member has left, for good or for a while.
    fn on_stopped(&mut self, id: &Text) {
        if let Some(shutdown) = &mut self.shutdown {
            shutdown.running.remove(id);
        }
        self.shutdown.take_if(|shutdown| shutdown.running.is_empty());
    }

    fn topology_epoch(&self) -> i32 {
        self.topology.as_ref().map_or(NO_TOPOLOGY_EPOCH, |it| it.value.epoch)
    }

    fn layout(&self) -> Option<&Arc<Layout>> {
        self.layout.as_ref().map(|(_, layout)| layout)
    }

    /// `None` while there are no tasks.
    fn runnable(&self) -> Option<(Arc<Topology>, Arc<Layout>)> {
        self.topology.clone().zip(self.layout().filter(|it| it.problem.is_none()).cloned())
    }
}

impl StreamsGroup {
    pub fn is_subscribed(&self, topic: &str) -> bool {
        !self.is_empty()
            && self.kind.topology.as_ref().is_some_and(|it| it.reader_of(topic).is_some())
    }

    /// An estimate of its memory.
    pub(super) fn size_bytes(&self) -> usize {
        let Streams { topology, topics, holders, description, task_offsets, .. } = &self.kind;
        let offsets = task_offsets.values().flatten().flatten();
        self.members.iter().map(|(id, it)| member_bytes(id, &it.about)).sum::<usize>()
            + topology.as_ref().map_or(0, |it| it.size_bytes)
            + topics.size_bytes()
            + description.size_bytes
            + size::of_names(offsets.map(|((id, _), _)| id))
            + size::ENTRY_BYTES
                * (holders.len() + self.targets.values().map(BTreeSet::len).sum::<usize>())
    }

    /// What its members began ends with the last of them.
    fn reset_if_empty(&mut self, ctx: &mut GroupContext<'_>) {
        if self.is_empty() {
            self.kind.initial_delay.clear(&GroupTimer::InitialDelay(self.id.clone()), ctx);
        }
    }
}

fn member_bytes(id: &Text, about: &StreamsGroupMemberMetadataValue) -> usize {
    let optional = about.instance_id.iter().chain(&about.rack_id);
    let host = about.user_endpoint.iter().map(|it| &it.host);
    size::MEMBER_BYTES
        + size::of_names(optional.chain(host).chain([id, &about.client_id, &about.process_id]))
        + size::of_names(about.client_tags.iter().flat_map(|it| [&it.key, &it.value]))
}

/// All tasks in ascending order, each with whether it has state.
fn tasks(topology: &Topology, layout: &Layout) -> Vec<(Task, bool)> {
    let tasks = topology.subtopologies().iter().zip(&layout.tasks).flat_map(|(it, &count)| {
        (0..count).map(|i| ((it.subtopology_id.clone(), i), !it.state_changelog_topics.is_empty()))
    });
    tasks.collect()
}

impl Protocol for Streams {
    const NAME: &'static str = "streams";

    type Unit = (Role, Task);
    type Metadata = StreamsGroupMemberMetadataValue;
    type Subscription = ();
    /// With 0 for its epoch.
    type Inputs = StreamsGroupMetadataValue;
    type Key = ();
    type Value = Arc<Topology>;

    fn of(kind: &mut GroupKind) -> Option<&mut StreamsGroup> {
        if let GroupKind::Streams(group) = kind { Some(group) } else { None }
    }

    fn into_kind(group: StreamsGroup) -> GroupKind {
        GroupKind::Streams(Box::new(group))
    }

    fn encode(change: &Change<Streams>, group_id: Text) -> Result<Record, EncodeError> {
        record::encode(change, group_id)
    }

    fn keys(&self) -> Vec<()> {
        vec![()]
    }

    fn get(&self, (): &()) -> Option<Arc<Topology>> {
        self.topology.clone()
    }

    fn set(&mut self, (): &(), topology: Option<Arc<Topology>>) {
        let names = topology.iter().flat_map(|it| it.topics()).cloned().collect();
        (self.topology, self.topics, self.layout) = (topology, Subscriptions::default(), None);
        self.topics.add(&Subscription::new(names, None));
    }

    fn empty_metadata() -> Self::Metadata {
        Self::Metadata { instance_id: None, rack_id: None, ..Default::default() }
    }

    /// Heartbeats and the replay have copied its names already.
    fn add_member(&mut self, about: Self::Metadata) -> (Self::Metadata, ()) {
        (about, ())
    }

    fn remove_member(&mut self, _: &Member<Streams>) {}

    fn metadata(member: &Member<Streams>) -> Self::Metadata {
        member.about.clone()
    }

    fn instance_id(about: &Self::Metadata) -> Option<&Text> {
        about.instance_id.as_ref()
    }

    fn rebalance_timeout_ms(about: &Self::Metadata) -> i32 {
        about.rebalance_timeout_ms
    }

    fn on_removed(group: &mut StreamsGroup, id: &Text, ctx: &mut GroupContext<'_>) {
        group.kind.task_offsets.remove(id);
        group.kind.on_stopped(id);
        // At 0 no member has ever had an endpoint.
        if group.kind.endpoint_epoch != 0 {
            group.raise_endpoint_epoch();
        }
        group.reset_if_empty(ctx);
    }

    fn set_held(&mut self, id: &Text, (role, task): &(Role, Task), is_held: bool) {
        let entry = (task.clone(), *role, id.clone());
        if is_held {
            self.holders.insert(entry);
        } else {
            self.holders.remove(&entry);
        }
    }

    fn is_free(group: &StreamsGroup, id: &Text, (role, task): &(Role, Task)) -> bool {
        let process = |id: &Text| &group.members[id].about.process_id;
        let holders = group.kind.holders.range((task.clone(), Role::Active, Text::default())..);
        holders.take_while(|it| it.0 == *task).filter(|it| it.2 != *id).all(
            |(_, held_as, other)| {
                let are_both_active = *role == Role::Active && *held_as == Role::Active;
                !are_both_active && process(other) != process(id)
            },
        )
    }

    fn is_wanted(&self, _: &Member<Streams>, _: &(Role, Task), _: &MetadataImage) -> bool {
        true
    }

    fn settings(
        group: &StreamsGroup,
        image: &MetadataImage,
        config: &GroupConfig,
    ) -> GroupSettings {
        group.without_idle_wait(config.streams.membership.of_group(Self::NAME, &group.id, image))
    }

    fn inputs(
        group: &mut StreamsGroup,
        image: &MetadataImage,
        config: &GroupConfig,
    ) -> Self::Inputs {
        let streams = &mut group.kind;
        let metadata_hash = streams.topics.summary(image).hash as i64;
        if let Some(topology) = &streams.topology
            && streams.layout.as_ref().is_none_or(|(hash, _)| *hash != metadata_hash)
        {
            streams.layout = Some((metadata_hash, Arc::new(Layout::new(topology, image))));
            streams.creation.failure = None;
        }
        let standbys = LastAssignmentConfig {
            key: Text::from("num.standby.replicas"),
            value: Text::from(config.streams.standbys(&group.id, image).to_string()),
        };
        Self::Inputs {
            metadata_hash,
            validated_topology_epoch: streams
                .runnable()
                .map_or(NO_TOPOLOGY_EPOCH, |it| it.0.value.epoch),
            last_assignment_configs: Some(vec![standbys]),
            ..group.inputs
        }
    }

    /// By what is stored, so that a new coordinator knows it before the first heartbeat (KAFKA-19661).
    fn is_ready(&self, inputs: &Self::Inputs) -> bool {
        self.topology.is_some() && inputs.validated_topology_epoch == self.topology_epoch()
    }

    /// The layout is ahead of the epoch if the log has refused that.
    fn can_assign(&self, inputs: &Self::Inputs) -> bool {
        !self.initial_delay.is_set()
            && self.layout.as_ref().is_some_and(|(hash, _)| *hash == inputs.metadata_hash)
    }

    fn unit_count(&mut self, _: &MetadataImage) -> usize {
        self.layout().map_or(0, |layout| layout.task_count())
    }

    fn assignment(
        group: &StreamsGroup,
        image: Arc<MetadataImage>,
        config: &GroupConfig,
    ) -> Assignment<(Role, Task)> {
        let (runnable, standbys) =
            (group.kind.runnable(), config.streams.standbys(&group.id, &image));
        let members = group.members.iter().map(|(id, member)| {
            let target = group.targets.get(id);
            let candidate = Candidate {
                process: member.about.process_id.clone(),
                previous: target.cloned().unwrap_or_default(),
                offsets: group.kind.task_offsets.get(id).map_or(Vec::new(), |[own, _]| own.clone()),
            };
            ((id.clone(), member.about.instance_id.clone(), target.is_none()), candidate)
        });
        let (names, candidates): (Vec<_>, Vec<_>) = members.unzip();
        Box::new(move || {
            let tasks = runnable.map_or(Vec::new(), |(topology, layout)| tasks(&topology, &layout));
            let assigned = assignor::assign(&tasks, &candidates, standbys);
            let all = names.into_iter().zip(candidates).zip(assigned);
            let changed = all.filter_map(|(((member_id, instance, is_new), before), units)| {
                (is_new || units != before.previous).then_some(NewTarget {
                    member_id,
                    instance,
                    units,
                })
            });
            changed.collect()
        })
    }
}

impl Commits for Streams {
    fn unit_of(&self, topic: &OffsetCommitRequestTopic, partition: i32) -> Option<Self::Unit> {
        let reader = self.topology.as_ref()?.reader_of(&topic.name)?;
        Some((Role::Active, (reader.subtopology_id.clone(), partition)))
    }
}
