//! Heartbeats of the members of a streams group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ottla_base::types::cold::ColdCollect;
use ottla_metadata::image::MetadataImage;
use ottla_protocol::messages::streams_group_heartbeat_request::StreamsGroupHeartbeatRequest as Request;
use ottla_protocol::messages::streams_group_heartbeat_response::{
    StreamsGroupHeartbeatResponse as Response, TaskIds,
};
use ottla_protocol::messages::streams_group_member_metadata_value::{
    Endpoint, KeyValue, StreamsGroupMemberMetadataValue as Metadata,
};
use ottla_protocol::wire::Text;

use crate::group::assigned::Protocol;
use crate::group::assigned::change::Change;
use crate::group::assigned::draft::Draft;
use crate::group::assigned::membership::{Accepted, HeartbeatClient, JOIN, LEAVE};
use crate::group::assigned::reconcile::LEFT_FOR_A_WHILE;
use crate::group::streams::layout::Layout;
use crate::group::streams::settings::required_tags;
use crate::group::streams::status::StatusCode;
use crate::group::streams::task::{TaskSet, by_role, task_set};
use crate::group::streams::topology::Topology;
use crate::group::streams::{Shutdown, Streams, StreamsGroup, member_bytes};
use crate::group::{GroupContext, GroupError, GroupTimer, Groups, size};
use crate::memory::Growth;
use crate::runtime::{Record, WriteError};

/// From this version on, a client can describe its topology, and knows the status for missing tags.
const DESCRIPTIONS_SINCE: i16 = 1;
/// Kafka's values. It has no public options for them.
const TASK_OFFSET_INTERVAL_MS: i32 = 60_000;
const ACCEPTABLE_RECOVERY_LAG: i64 = 10_000;

/// A request that makes sense by itself. It is prepared outside of the coordinator's lock.
pub struct Heartbeat<'a> {
    request: &'a Request,
    client: &'a HeartbeatClient,
    topology: Option<Arc<Topology>>,
    /// What the client says it has.
    owned: Option<TaskSet>,
    /// The broker's `group.streams.rack.aware.assignment.tags`.
    default_tags: &'a [String],
}

impl<'a> Heartbeat<'a> {
    /// `topology` is that of the request.
    pub fn new(
        request: &'a Request,
        topology: Option<Topology>,
        client: &'a HeartbeatClient,
        default_tags: &'a [String],
    ) -> Result<Heartbeat<'a>, GroupError> {
        let is_empty = |text: &Option<Text>| text.as_ref().is_some_and(|it| it.trim().is_empty());
        let (epoch, joins) = (request.member_epoch, request.member_epoch == JOIN);
        let lists = [&request.active_tasks, &request.standby_tasks, &request.warmup_tasks];
        let owned = match lists {
            [Some(a), Some(b), Some(c)] => {
                Some(task_set([a, b, c], |it| (&it.subtopology_id, &it.partitions)))
            }
            _ => None,
        };
        let has_nothing = lists.iter().all(|it| it.as_ref().is_some_and(Vec::is_empty));
        let is_partial = owned.is_none() && lists.iter().any(|it| it.is_some());
        let offsets = [&request.task_offsets, &request.task_end_offsets];
        let repeats_task = offsets.into_iter().flatten().any(|list| {
            let mut seen = BTreeSet::new();
            !list.iter().all(|it| seen.insert((&it.subtopology_id, it.partition)))
        });
        GroupError::first_of(&[
            (request.member_id.trim().is_empty(), "MemberId can't be empty."),
            (request.group_id.trim().is_empty(), "GroupId can't be empty."),
            (is_empty(&request.instance_id), "InstanceId can't be empty."),
            (is_empty(&request.rack_id), "RackId can't be empty."),
            (joins && request.rebalance_timeout_ms == -1, "A join needs RebalanceTimeoutMs."),
            (joins && !has_nothing, "A join needs three empty lists of tasks."),
            (joins != topology.is_some(), "A join, and no other heartbeat, has the topology."),
            (
                epoch == LEFT_FOR_A_WHILE && request.instance_id.is_none(),
                "InstanceId can't be null.",
            ),
            (epoch < LEFT_FOR_A_WHILE, "MemberEpoch is invalid."),
            (is_partial, "A heartbeat has all three lists of tasks, or none."),
            (repeats_task, "A list of offsets has a task twice."),
        ])?;
        topology.as_ref().map_or(Ok(()), Topology::check)?;
        Ok(Heartbeat { request, client, topology: topology.map(Arc::new), owned, default_tags })
    }

    /// The member's record, with memory of its own. What the request leaves out stays as it was.
    fn updated(&self, before: Metadata) -> Metadata {
        let Heartbeat { request, client, .. } = self;
        let text = |text: &Option<Text>| text.as_ref().map(Text::detach);
        let endpoint = request
            .user_endpoint
            .as_ref()
            .map(|it| Endpoint { host: it.host.detach(), port: it.port });
        let tags = request.client_tags.as_ref().map(|tags| {
            let sorted: BTreeMap<_, _> =
                tags.iter().map(|it| (it.key.detach(), it.value.detach())).cold_collect();
            sorted.into_iter().map(|(key, value)| KeyValue { key, value }).collect()
        });
        Metadata {
            instance_id: text(&request.instance_id).or(before.instance_id),
            rack_id: text(&request.rack_id).or(before.rack_id),
            client_id: client.client_id.detach(),
            client_host: client.client_host.clone(),
            rebalance_timeout_ms: match request.rebalance_timeout_ms {
                -1 => before.rebalance_timeout_ms,
                requested => requested,
            },
            topology_epoch: self
                .topology
                .as_ref()
                .map_or(before.topology_epoch, |it| it.value.epoch),
            process_id: text(&request.process_id).unwrap_or(before.process_id),
            user_endpoint: endpoint
                .or(before.user_endpoint.filter(|_| request.member_epoch != JOIN)),
            client_tags: tags.unwrap_or(before.client_tags),
        }
    }
}

impl Groups {
    pub fn on_streams_heartbeat(
        &mut self,
        heartbeat: &Heartbeat<'_>,
        image: &Arc<MetadataImage>,
        ctx: &mut GroupContext<'_>,
    ) -> Result<Response, GroupError> {
        let (request, image) = (heartbeat.request, &self.newest_image(image));
        let (id, known) = (&request.group_id, self.groups.get(&request.group_id));
        let is_vacant = known.is_none_or(|it| it.classic().is_some() && it.is_empty());
        let response = if request.member_epoch <= LEAVE {
            self.find::<Streams>(id)?.leave(request, image, ctx)?
        } else if request.member_epoch == JOIN && is_vacant {
            // An application that has stopped changes its protocol, and keeps its offsets.
            let first =
                known.map_or(Ok(Vec::new()), |it| it.deletion()).map_err(WriteError::from)?;
            self.reserve(id, heartbeat.topology.as_ref().map_or(0, |it| 2 * it.size_bytes), ctx)?;
            let mut group = StreamsGroup::new(id.detach());
            let response = group.on_heartbeat(heartbeat, image, first, ctx)?;
            self.install(group, image, ctx);
            response
        } else {
            self.find::<Streams>(id)?.on_heartbeat(heartbeat, image, Vec::new(), ctx)?
        };
        self.check_for_job(id, ctx);
        Ok(response)
    }

    /// A small group gets its targets with the next heartbeat.
    pub(in crate::group) fn on_initial_delay_end(&mut self, id: &Text, ctx: &mut GroupContext<'_>) {
        if let Some((group, _)) = self.assigned::<Streams>(id)
            && group.kind.initial_delay.is_due(GroupTimer::InitialDelay(id.clone()), ctx)
        {
            self.check_for_job(id, ctx);
        }
    }
}

impl StreamsGroup {
    fn leave(
        &mut self,
        request: &Request,
        image: &Arc<MetadataImage>,
        ctx: &mut GroupContext<'_>,
    ) -> Result<Response, GroupError> {
        let (member_id, member_epoch) = (request.member_id.clone(), request.member_epoch);
        // A member that has failed may have lost its session, too, and does not ask a second time.
        self.note_shutdown(request);
        self.on_leave((&member_id, request.instance_id.as_ref()), member_epoch, image, ctx)?;
        self.kind.on_stopped(&member_id);
        Ok(Response { member_id, member_epoch, status: Some(Vec::new()), ..Response::default() })
    }

    fn note_shutdown(&mut self, request: &Request) {
        if !request.shutdown_application || self.kind.shutdown.is_some() {
            return;
        }

        let running =
            self.members.iter().filter(|(_, member)| member.current.epoch != LEFT_FOR_A_WHILE);
        let running: BTreeSet<Text> = running.map(|(id, _)| id.clone()).cold_collect();
        if !running.is_empty() {
            self.kind.shutdown = Some(Shutdown { requester: request.member_id.detach(), running });
        }
    }

    fn on_heartbeat(
        &mut self,
        heartbeat: &Heartbeat<'_>,
        image: &Arc<MetadataImage>,
        first: Vec<Record>,
        ctx: &mut GroupContext<'_>,
    ) -> Result<Response, GroupError> {
        let request = heartbeat.request;
        let (id, instance) = (&self.shared_id(&request.member_id), request.instance_id.as_ref());
        let place = self.predecessor(id, instance).unwrap_or_else(|| id.clone());
        let before = self.members.get(&place).map(|member| &member.about);
        let about = heartbeat.updated(before.cloned().unwrap_or_else(Streams::empty_metadata));
        let has_moved =
            about.user_endpoint.as_ref() != before.and_then(|it| it.user_endpoint.as_ref());
        let bytes =
            member_bytes(id, &about).saturating_sub(before.map_or(0, |it| member_bytes(id, it)));
        let bytes = bytes + self.growth_of_tasks(heartbeat, image);
        ctx.reserve(Growth { bytes, is_new: false })?;
        if self.is_empty()
            && let delay_ms @ 1.. = ctx.config.streams.initial_delay_ms(&self.id, image)
        {
            self.kind.initial_delay.set(
                ctx.after_ms(delay_ms),
                GroupTimer::InitialDelay(self.id.clone()),
                ctx,
            );
        }
        let topics_before = self.inputs.metadata_hash;
        let accepted = self.accept_heartbeat((id, instance), image, first, ctx, |draft, now_ms| {
            draft.heartbeat(id, about, heartbeat, now_ms)
        });
        let accepted = accepted.inspect_err(|_| self.reset_if_empty(ctx))?;
        self.note_shutdown(request);
        self.note_task_offsets(id, request, ctx);

        // An endpoint lists only the partitions that exist, so it changes with the topics, too.
        let has_other_partitions = self.inputs.metadata_hash != topics_before
            && self.members.values().any(|member| member.about.user_endpoint.is_some());
        if has_moved
            || has_other_partitions
            || accepted.has_new_assignment && self.members[id].about.user_endpoint.is_some()
        {
            self.raise_endpoint_epoch();
        }
        Ok(self.response(id, heartbeat, &accepted, image, ctx))
    }

    /// A short topology can stand for many tasks, so the first member reserves the memory for them.
    fn growth_of_tasks(&self, heartbeat: &Heartbeat<'_>, image: &MetadataImage) -> usize {
        let topology = self.kind.topology.as_ref().or(heartbeat.topology.as_ref());
        let is_first = self.is_empty() && heartbeat.request.member_epoch == JOIN;
        topology
            .filter(|_| is_first)
            .map_or(0, |it| 2 * size::ENTRY_BYTES * Layout::new(it, image).task_count())
    }

    /// They only guide the assignor, so a member goes on without them if the memory is full.
    fn note_task_offsets(&mut self, id: &Text, request: &Request, ctx: &mut GroupContext<'_>) {
        for (at, reported) in
            [&request.task_offsets, &request.task_end_offsets].into_iter().enumerate()
        {
            let Some(reported) = reported else { continue };
            let known = &mut self.kind.task_offsets.entry(id.clone()).or_default()[at];
            let before = size::of_names(known.iter().map(|((id, _), _)| id));
            let bytes =
                size::of_names(reported.iter().map(|it| &it.subtopology_id)).saturating_sub(before);
            if ctx.reserve(Growth { bytes, is_new: true }).is_ok() {
                *known = reported
                    .iter()
                    .map(|it| ((it.subtopology_id.detach(), it.partition), it.offset))
                    .collect();
            }
        }
    }

    fn response(
        &mut self,
        id: &Text,
        heartbeat: &Heartbeat<'_>,
        accepted: &Accepted,
        image: &MetadataImage,
        ctx: &GroupContext<'_>,
    ) -> Response {
        let Heartbeat { request, client, owned, default_tags, .. } = heartbeat;
        let (member, is_recent) = (&self.members[id], client.version >= DESCRIPTIONS_SINCE);
        let assigned = || member.current.assigned.keys();
        // A client that has other tasks may have missed the response that changed them.
        let is_news = accepted.has_new_assignment
            || request.member_epoch == JOIN
            || owned.as_ref().is_some_and(|owned| !assigned().eq(owned));
        let [active_tasks, standby_tasks, warmup_tasks] = match is_news {
            true => by_role(assigned(), |subtopology_id, partitions| TaskIds {
                subtopology_id,
                partitions,
            })
            .map(Some),
            false => Default::default(),
        };
        let tags =
            if is_recent { required_tags(&self.id, image, default_tags) } else { Vec::new() };
        let status = self.statuses(id, &tags);
        // Kafka Streams gives a missing source topic two intervals to appear, so these are not shortened.
        let lacks_source =
            status.iter().any(|it| it.status_code == StatusCode::MissingSourceTopics as i8);
        let can_describe = is_recent && member.about.topology_epoch == self.kind.topology_epoch();
        let has_old_endpoints = request.endpoint_information_epoch != self.kind.endpoint_epoch;
        Response {
            member_id: id.clone(),
            member_epoch: member.current.epoch,
            heartbeat_interval_ms: match lacks_source {
                true => Streams::settings(self, image, &ctx.config).heartbeat_interval_ms,
                false => accepted.interval_ms,
            },
            task_offset_interval_ms: TASK_OFFSET_INTERVAL_MS,
            acceptable_recovery_lag: ACCEPTABLE_RECOVERY_LAG,
            status: Some(status),
            active_tasks,
            standby_tasks,
            warmup_tasks,
            topology_description_required: can_describe && self.kind.description.take_request(ctx),
            endpoint_information_epoch: self.kind.endpoint_epoch,
            partitions_by_user_endpoint: has_old_endpoints.then(|| self.endpoints(image)),
            ..Response::default()
        }
    }
}

impl Draft<'_, Streams> {
    fn heartbeat(
        &mut self,
        id: &Text,
        about: Metadata,
        heartbeat: &Heartbeat<'_>,
        now_ms: i64,
    ) -> Result<(), GroupError> {
        let (request, owned) = (heartbeat.request, heartbeat.owned.as_ref());
        self.admit(id, request.instance_id.as_ref(), request.member_epoch, owned)?;
        let before = self.members.get(id).map(|member| &member.about);
        let is_changed = before.is_none_or(|before| needs_new_epoch(before, &about));
        let is_other_process = before.is_some_and(|it| it.process_id != about.process_id);
        if before != Some(&about) {
            self.apply(Change::Member(id.clone(), Some(about)));
        }
        if is_other_process && request.member_epoch == JOIN {
            // A static member must not bring along a task of which its new process has a copy.
            let mut current = self.members[id].current.clone();
            current.assigned.retain(|task, _| Streams::is_free(self, id, task));
            self.apply(Change::Current(id.clone(), Some(current)));
        }
        match (&self.kind.topology, &heartbeat.topology) {
            (None, Some(new)) => self.apply(Change::Own((), Some(new.clone()))),
            (Some(known), Some(new)) if new.value.epoch >= known.value.epoch && new != known => {
                return Err(GroupError::invalid(
                    "The group has another topology. Use a new application id, or delete the group.",
                ));
            }
            _ => {}
        }
        self.update_epoch(is_changed);
        owned.map_or(Ok(()), |owned| self.check_tasks(id, owned))?;
        self.advance(id, owned, now_ms);
        Ok(())
    }

    /// A member may still hold a task that a smaller topic of the same name has done away with.
    fn check_tasks(&self, id: &Text, owned: &TaskSet) -> Result<(), GroupError> {
        let Some((topology, layout)) = self.kind.runnable() else { return Ok(()) };
        let current = &self.members[id].current;
        for (_, (name, index)) in owned.iter().filter(|it| current.held_since(it).is_none()) {
            if !topology.position(name).is_some_and(|at| (0..layout.tasks[at]).contains(index)) {
                return Err(GroupError::invalid(&format!(
                    "The topology has no task {:.255}_{index}.",
                    name.as_str()
                )));
            }
        }
        Ok(())
    }
}

/// A static member comes back from another host or with another client id, and nothing has to move for that.
fn needs_new_epoch(before: &Metadata, after: &Metadata) -> bool {
    if after.instance_id.is_none() {
        return before != after;
    }
    before.topology_epoch != after.topology_epoch
        || before.rack_id != after.rack_id
        || before.client_tags != after.client_tags
        || before.process_id != after.process_id
}
