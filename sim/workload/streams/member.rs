//! A member of the streams group: it gives tasks up before it says so, commits, falls silent, leaves and comes back.

use std::collections::BTreeMap;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::types::NodeId;
use ottla_client::{CallError, Client, ClientOptions, check_error_code};
use ottla_coordinator::group::streams::task::{Role, Task, TaskSet, by_role, task_set};
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ottla_protocol::messages::streams_group_describe_response as described;
use ottla_protocol::messages::streams_group_heartbeat_request::{
    Endpoint, KeyValue, StreamsGroupHeartbeatRequest as Heartbeat, TaskIds, TaskOffset, TopicInfo,
};
use ottla_protocol::messages::streams_group_heartbeat_response::{
    EndpointToPartitions, StreamsGroupHeartbeatResponse,
};
use ottla_protocol::messages::streams_group_topology_description_update_request::StreamsGroupTopologyDescriptionUpdateRequest;
use ottla_protocol::wire::{Request, Text};
use ottla_sim_invariants::Invariant;
use ottla_sim_invariants::cases::Rule;
use ottla_sim_invariants::causes::Standing;
use ottla_sim_invariants::fatal_errors::Instance;
use ottla_sim_invariants::streams::Exchange;
use ottla_sim_plan::streams::{HEARTBEAT_MS, StreamsMemberPlan, StreamsTurn};

use super::model::{Model, copartition_group};
use crate::Workload;
use crate::calm::News;

/// Longer than any run: a member is fenced for its silence alone.
const REBALANCE_MS: i32 = 3_600_000;
const JOIN: i32 = 0;
const SHUTDOWN: i8 = 4;
/// One of so many heartbeats says everything.
const FULL_EVERY: u32 = 3;

pub async fn run<E: Env>(
    env: &E,
    workload: &Workload,
    name: &str,
    model: &Model,
    plan: &StreamsMemberPlan,
) {
    let versions_max =
        [(ApiKey::StreamsGroupHeartbeat, plan.version), (ApiKey::OffsetCommit, 9)].into();
    let client =
        workload.client_with(env, name, ClientOptions { versions_max, ..Default::default() });
    let (process, life) = (plan.process, Life::default());
    let mut member = Member {
        workload,
        name,
        model,
        plan,
        client,
        coordinator: None,
        standing: Standing::Unknown,
        processes: Instance::default(),
        process,
        life,
    };
    let mut turns = plan.turns.iter().peekable();
    while !workload.application().is_done {
        let is_due = |it: &&(u64, _)| !workload.is_healed() && it.0 * 1_000_000 <= workload.now();
        let result = match turns.next_if(is_due) {
            Some((_, turn)) => member.take_turn(*turn).await,
            None => member.step().await,
        };
        workload.report(name, News::of(&result));
        if let Err(error) = result {
            workload.note(name, format!("is told: {error}"));
            (member.coordinator, member.life.beats) = (None, 0);
        }
        workload.pause(env, Duration::from_millis(plan.pause_ms)).await;
    }
}

struct Member<'a, E: Env> {
    workload: &'a Workload,
    name: &'a str,
    model: &'a Model,
    plan: &'a StreamsMemberPlan,
    client: Client<E>,
    coordinator: Option<NodeId>,
    /// Of the node that has responded last.
    standing: Standing,
    processes: Instance,
    process: u16,
    life: Life,
}

/// What ends with a member id.
#[derive(Default)]
struct Life {
    number: u32,
    epoch: i32,
    tasks: TaskSet,
    /// For each task, the last epoch in which it is known not to have had it active.
    lacked_in: BTreeMap<Task, i32>,
    /// Since the last change or error.
    beats: u32,
    endpoint_epoch: i32,
    endpoints: Vec<EndpointToPartitions>,
    has_asked_for_shutdown: bool,
    owes_description: bool,
}

impl<E: Env> Member<'_, E> {
    fn id(&self) -> Text {
        format!("{}-{}", self.name, self.life.number).into()
    }

    fn forget(&mut self) {
        self.life = Life { number: self.life.number + 1, ..Life::default() };
        self.workload.application().checker.on_owned(self.name, &TaskSet::new());
    }

    fn expect(&self, holds: bool, invariant: Invariant, evidence: impl FnOnce() -> String) {
        if !holds {
            self.workload.broken(invariant, format!("{}: {}", self.id(), evidence()));
        }
    }

    async fn call<R: Request>(&mut self, request: &R) -> Result<R::Response, CallError> {
        if self.coordinator.is_none() {
            self.coordinator = Some(self.client.coordinator(&self.model.group).await?);
        }
        let asked = self.workload.now();
        let response = self.workload.call(&mut self.client, self.coordinator, request).await;
        self.standing = self.workload.coordinator_standing(self.name, &self.model.group, asked);
        response
    }

    async fn step(&mut self) -> Result<(), CallError> {
        if self.life.epoch == JOIN || !self.workload.skips(self.name, ApiKey::StreamsGroupHeartbeat)
        {
            self.beat(false).await?;
        }
        if self.life.owes_description {
            let request = StreamsGroupTopologyDescriptionUpdateRequest {
                group_id: self.model.group.clone(),
                member_id: self.id(),
                topology_epoch: self.model.topology.epoch,
                topology_description: self.model.description(),
            };
            let code = self.call(&request).await?.error_code;
            self.on_error(code)?;
            self.life.owes_description = false;
        }
        let mut active = self.life.tasks.iter().filter(|it| it.0 == Role::Active);
        let Some((_, task)) = active.nth(self.life.beats as usize).cloned() else { return Ok(()) };
        self.commit(&task, self.life.epoch).await?;
        if let Some(epoch) = self.life.lacked_in.get(&task).map(|epoch| epoch - 1) {
            let is_taken = self.commit(&task, epoch).await?;
            self.expect(!is_taken, Invariant::TaskCommitsFenced, || {
                format!("committed {task:?} in epoch {epoch}")
            });
        }
        Ok(())
    }

    async fn commit(&mut self, (subtopology, index): &Task, epoch: i32) -> Result<bool, CallError> {
        let topics = self.model.inputs(subtopology).map(|name| OffsetCommitRequestTopic {
            name: name.clone(),
            partitions: vec![OffsetCommitRequestPartition {
                partition_index: *index,
                ..Default::default()
            }],
            ..Default::default()
        });
        let request = OffsetCommitRequest {
            group_id: self.model.group.clone(),
            member_id: self.id(),
            generation_id_or_member_epoch: epoch,
            topics: topics.collect(),
            ..Default::default()
        };
        Ok(self
            .call(&request)
            .await?
            .topics
            .iter()
            .flat_map(|it| &it.partitions)
            .any(|it| it.error_code == 0))
    }

    fn request(&self, member_epoch: i32, is_full: bool) -> Heartbeat {
        let short = Heartbeat {
            group_id: self.model.group.clone(),
            member_id: self.id(),
            member_epoch,
            instance_id: self.plan.is_static.then(|| Text::new(self.name)),
            endpoint_information_epoch: self.life.endpoint_epoch,
            ..Heartbeat::default()
        };
        if !is_full {
            return short;
        }
        let name = |kind: &str| Text::from(format!("{kind}-{}", self.process));
        let (tasks, has_endpoint) = (&self.life.tasks, self.plan.has_endpoint);
        let lists =
            by_role(tasks, |subtopology_id, partitions| TaskIds { subtopology_id, partitions });
        let [active_tasks, standby_tasks, warmup_tasks] = lists.map(Some);
        let offsets = |first: i64| {
            let offset = |((_, (subtopology_id, partition)), offset)| TaskOffset {
                subtopology_id,
                partition,
                offset,
            };
            Some(tasks.iter().cloned().zip(first..).map(offset).collect())
        };
        Heartbeat {
            rack_id: has_endpoint.then(|| name("rack")),
            rebalance_timeout_ms: REBALANCE_MS,
            topology: (member_epoch == JOIN).then(|| self.model.topology.clone()),
            active_tasks,
            standby_tasks,
            warmup_tasks,
            process_id: Some(name("process")),
            user_endpoint: has_endpoint
                .then(|| Endpoint { host: name("host"), port: 80 + self.process }),
            client_tags: has_endpoint
                .then(|| vec![KeyValue { key: name("key"), value: name("value") }]),
            task_offsets: offsets(self.process.into()),
            task_end_offsets: offsets(100),
            ..short
        }
    }

    fn on_error(&mut self, code: i16) -> Result<(), CallError> {
        let instance = self.plan.is_static.then_some(&self.processes);
        let may_expire = self.workload.may_have_lost_group(&self.model.group, false);
        let has_cause = self.workload.has_cause(code, self.standing, instance, may_expire);
        match ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError) {
            ErrorCode::None
            | ErrorCode::NotCoordinator
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::CoordinatorLoadInProgress => {}
            ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch => self.forget(),
            _ => {
                self.expect(has_cause, Invariant::FatalErrorsHaveCause, || format!("error {code}"));
                self.forget();
            }
        }
        check_error_code(code)
    }

    async fn beat(&mut self, shutdown_application: bool) -> Result<(), CallError> {
        let is_full = self.life.beats.is_multiple_of(FULL_EVERY);
        let request = Heartbeat { shutdown_application, ..self.request(self.life.epoch, is_full) };
        if is_full {
            self.workload.application().checker.on_owned(self.name, &self.life.tasks);
        }
        let sent = self.workload.elapsed();
        let response = self.call(&request).await;
        if request.member_epoch == JOIN {
            self.processes.on_join(&request.member_id, response.as_ref().err());
        }
        let response = response?;
        self.on_error(response.error_code)?;
        self.processes.on_assigned();
        self.expect(self.is_plausible(&response), Invariant::DescriptionsMatchCluster, || {
            format!("{response:?}")
        });
        let life = &mut self.life;
        (life.epoch, life.beats) = (response.member_epoch, life.beats + 1);
        if let (Some(a), Some(b), Some(c)) =
            (&response.active_tasks, &response.standby_tasks, &response.warmup_tasks)
        {
            (life.tasks, life.beats) =
                (task_set([a, b, c], |it| (&it.subtopology_id, &it.partitions)), 0);
            self.workload.note(self.name, format!("has {:?} in {}", life.tasks, life.epoch));
        }
        let lacked = self
            .model
            .tasks
            .keys()
            .filter(|&it| is_full && !life.tasks.contains(&(Role::Active, it.clone())));
        life.lacked_in.extend(lacked.map(|task| (task.clone(), life.epoch)));
        life.owes_description |= response.topology_description_required;
        life.endpoint_epoch = response.endpoint_information_epoch;
        if let Some(endpoints) = response.partitions_by_user_endpoint {
            life.endpoints = endpoints;
        }
        let shutdown = response.status.iter().flatten().find(|it| it.status_code == SHUTDOWN);
        self.expect(
            shutdown.is_some() || !shutdown_application,
            Invariant::ShutdownReachesAll,
            || "its own request is lost".into(),
        );
        let node = self.coordinator.expect("it has answered").0;
        let is_excused =
            !self.workload.judges(Rule::TaskOwner, self.standing == Standing::Outdated);
        let exchange = Exchange {
            node,
            is_excused,
            sent,
            answered: self.workload.elapsed(),
            session: Duration::from_millis(self.workload.plan.session_ms()),
        };
        let verdict = {
            let mut application = self.workload.application();
            application
                .views
                .insert(self.name.to_string(), (self.described(), self.life.endpoints.clone()));
            let checker = &mut application.checker;
            let owned = checker.on_assigned((self.name, self.process), &self.life.tasks, exchange);
            owned.and(checker.on_shutdown_status(
                self.name,
                shutdown.map(|it| &it.status_detail),
                exchange,
            ))
        };
        self.workload.check_streams(verdict);
        Ok(())
    }

    fn is_plausible(&self, it: &StreamsGroupHeartbeatResponse) -> bool {
        let lags = (0, if self.plan.version > 0 { 10_000 } else { -1 });
        let has_own_interval =
            self.workload.plan.options.contains_key("group.streams.heartbeat.interval.ms");
        let has_new_endpoints = it.endpoint_information_epoch != self.life.endpoint_epoch;
        it.member_id == self.id()
            && (!has_own_interval || [HEARTBEAT_MS / 2, HEARTBEAT_MS].contains(&(it.heartbeat_interval_ms as u64)))
            && (it.acceptable_recovery_lag_legacy, it.acceptable_recovery_lag) == lags
            && it.task_offset_interval_ms == 60_000
            && it.partitions_by_user_endpoint.is_some() == has_new_endpoints
            // Topics may be missing, and an assignment delayed.
            && it.status.iter().flatten().all(|it| [1, 3, SHUTDOWN, 5].contains(&it.status_code))
    }

    /// As it should be in a stable group, but without its host.
    fn described(&self) -> described::Member {
        let said = self.request(self.life.epoch, true);
        let [active_tasks, standby_tasks, warmup_tasks] =
            by_role(&self.life.tasks, |subtopology_id, partitions| described::TaskIds {
                subtopology_id,
                partitions,
            });
        let assignment = described::Assignment { active_tasks, standby_tasks, warmup_tasks };
        let offset = |TaskOffset { subtopology_id, partition, offset }| described::TaskOffset {
            subtopology_id,
            partition,
            offset,
        };
        let tag = |KeyValue { key, value }| described::KeyValue { key, value };
        described::Member {
            member_id: said.member_id,
            member_epoch: said.member_epoch,
            instance_id: said.instance_id,
            rack_id: said.rack_id,
            client_id: Text::new(self.name),
            topology_epoch: self.model.topology.epoch,
            process_id: said.process_id.unwrap_or_default(),
            user_endpoint: said
                .user_endpoint
                .map(|it| described::Endpoint { host: it.host, port: it.port }),
            client_tags: said.client_tags.into_iter().flatten().map(tag).collect(),
            task_offsets: said.task_offsets.into_iter().flatten().map(offset).collect(),
            task_end_offsets: said.task_end_offsets.into_iter().flatten().map(offset).collect(),
            target_assignment: assignment.clone(),
            assignment,
            ..Default::default()
        }
    }

    async fn take_turn(&mut self, turn: StreamsTurn) -> Result<(), CallError> {
        self.workload.note(self.name, format!("{turn:?}"));
        match turn {
            StreamsTurn::Silence { ms } => {
                self.workload.pause(self.client.env(), Duration::from_millis(ms)).await
            }
            StreamsTurn::Restart => self.forget(),
            StreamsTurn::Leave { process } => {
                let request = self.request(if self.plan.is_static { -2 } else { -1 }, false);
                self.forget();
                self.process = process;
                if self.call(&request).await?.error_code == 0 && self.standing != Standing::Outdated
                {
                    self.processes.on_left();
                }
            }
            StreamsTurn::Shutdown => {
                let has_asked = std::mem::replace(&mut self.life.has_asked_for_shutdown, true);
                self.beat(!has_asked).await?;
            }
            StreamsTurn::Invalid { variant } => {
                let (request, wanted) = self.invalid_join(variant);
                let code = self.call(&request).await?.error_code;
                self.expect(code == wanted.code(), Invariant::NoFailureWithoutCause, || {
                    format!("{code} for {request:?}")
                });
            }
        }
        Ok(())
    }

    fn invalid_join(&self, variant: i16) -> (Heartbeat, ErrorCode) {
        let mut request = self.request(JOIN, true);
        (request.active_tasks, request.standby_tasks) = (Some(vec![]), Some(vec![]));
        let first = &mut request.topology.as_mut().expect("a join has it").subtopologies[0];
        let (name, number) = (Text::from(format!("wrong-{variant}")), i32::from(variant));
        match variant % 4 {
            0 => first.source_topic_regex.push(name),
            1 => {
                request.warmup_tasks =
                    Some(vec![TaskIds { subtopology_id: name, partitions: vec![number] }])
            }
            2 => first.copartition_groups.push(copartition_group(variant)),
            _ => first.state_changelog_topics.push(TopicInfo {
                name,
                partitions: number,
                ..Default::default()
            }),
        }
        (
            request,
            if variant % 4 < 2 {
                ErrorCode::InvalidRequest
            } else {
                ErrorCode::StreamsInvalidTopology
            },
        )
    }
}
