//! Members of one group: they join, share the first topic's partitions, commit, fall silent, leave
//! and come back, and compare what each of them is told.

use std::time::Duration;

use bytes::Bytes;
use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::{NodeId, TopicId};
use ottla_client::{CallError, Client};
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use ottla_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use ottla_protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ottla_protocol::messages::offset_fetch_request::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use ottla_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use ottla_protocol::wire::{Request, Text};
use ottla_sim_invariants::Violation;
use ottla_sim_invariants::causes::Standing;
use ottla_sim_invariants::fatal_errors::{self, Instance, MemberKind};
use ottla_sim_plan::clients::{Interruption, MemberPlan};

use super::calm::{News, PACE};
use super::group_member::GroupMember;
use super::{RETRY, Workload};

pub const GROUP: &str = "members";

pub async fn run<E: Env>(env: &E, workload: &Workload, name: &str, index: usize) {
    workload.wait_for_topics(env).await;
    let plan = &workload.plan.members[index];
    let mut member = Member {
        workload,
        name,
        plan,
        client: workload.client(env, name),
        coordinator: None,
        standing: Standing::Unknown,
        processes: Instance::default(),
        topic_id: TopicId::ZERO,
        id: Text::default(),
        generation: None,
        partitions: Vec::new(),
    };
    let mut interruptions = plan.interruptions.iter().peekable();
    while !workload.is_healed() {
        if let Err(error) = member.step().await {
            member.back_off(env, &error).await;
        }
        workload.pause(env, Duration::from_millis(plan.pause_ms)).await;
        while !workload.is_healed()
            && let Some((_, what)) =
                interruptions.next_if(|(at_ms, _)| at_ms * 1_000_000 <= workload.now())
        {
            workload.note(name, format!("{what:?}"));
            match what {
                Interruption::Silence { ms } => {
                    workload.pause(env, Duration::from_millis(*ms)).await
                }
                Interruption::Restart => {
                    member.client = workload.client(env, name);
                    member.forget();
                }
                Interruption::Leave => {
                    // If it is not heard, the session ends by itself.
                    let _ = member.leave_group().await;
                    member.forget();
                }
            }
        }
    }
    // In the end it is a member of a stable group, and all that was acknowledged is there.
    loop {
        let was_member = member.generation.is_some();
        match member.step().await {
            Ok(()) if was_member && workload.is_calm() => {
                workload.report(name, News::Advanced);
                env.clock().sleep(PACE).await;
            }
            Ok(()) if was_member => return,
            Ok(()) => {}
            Err(error) => member.back_off(env, &error).await,
        }
    }
}

/// Nothing was committed, nor will be.
fn is_refusal(code: ErrorCode) -> bool {
    let refusals = [
        ErrorCode::UnknownMemberId,
        ErrorCode::FencedInstanceId,
        ErrorCode::IllegalGeneration,
        ErrorCode::RebalanceInProgress,
    ];
    refusals.contains(&code)
}

struct Member<'a, E: Env> {
    workload: &'a Workload,
    name: &'a str,
    plan: &'a MemberPlan,
    client: Client<E>,
    /// Who keeps the group, as far as is known.
    coordinator: Option<NodeId>,
    /// Of the node that has responded last.
    standing: Standing,
    processes: Instance,
    topic_id: TopicId,
    id: Text,
    /// `None`: it has to join.
    generation: Option<i32>,
    partitions: Vec<u32>,
}

impl<E: Env> GroupMember for Member<'_, E> {
    const GROUP: &'static str = GROUP;

    fn session_ms(&self) -> u64 {
        self.workload.plan.session_ms()
    }

    fn member_id(&mut self) -> &mut Text {
        &mut self.id
    }

    fn processes(&mut self) -> &mut Instance {
        &mut self.processes
    }

    fn instance(&self) -> Option<Text> {
        self.plan.is_static.then(|| Text::new(self.name))
    }

    async fn call<R: Request>(&mut self, request: &R) -> Result<R::Response, CallError> {
        let coordinator = match self.coordinator {
            Some(known) => known,
            None => self.find_coordinator().await?,
        };
        let asked = self.workload.now();
        let answered = self.workload.call(&mut self.client, Some(coordinator), request).await;
        self.standing = self.workload.coordinator_standing(self.name, GROUP, asked);
        if answered.is_err() {
            self.coordinator = None;
        }
        answered
    }

    fn on_error(&mut self, api: ApiKey, code: i16) -> Result<(), CallError> {
        let instance = self.plan.is_static.then_some(&self.processes);
        if !self.workload.has_cause(code, self.standing, instance, self.may_have_expired()) {
            self.check(fatal_errors::check(api, code, MemberKind { is_classic: true }));
        }
        let code = ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError);
        match code {
            ErrorCode::None => return Ok(()),
            ErrorCode::UnknownMemberId | ErrorCode::FencedInstanceId => self.forget(),
            ErrorCode::IllegalGeneration | ErrorCode::RebalanceInProgress => self.generation = None,
            ErrorCode::NotCoordinator | ErrorCode::CoordinatorNotAvailable => {
                self.coordinator = None;
            }
            _ => {}
        }
        Err(CallError::ErrorResponse { code })
    }
}

impl<E: Env> Member<'_, E> {
    fn forget(&mut self) {
        if !self.plan.is_static && !self.id.is_empty() {
            self.workload.on_member_id_abandoned();
        }
        (self.id, self.generation) = (Text::default(), None);
        self.partitions.clear();
    }

    /// That a group changes, or is not loaded yet, is no trouble.
    async fn back_off(&self, env: &E, error: &CallError) {
        self.workload.report(self.name, News::SetBack(error.to_string()));
        match error {
            CallError::ErrorResponse { code } => {
                self.workload.note(self.name, format!("is told: {code}"));
                env.clock().sleep(RETRY).await;
            }
            error => self.workload.back_off(env, self.name, error).await,
        }
    }

    fn check(&self, verdict: Result<(), Violation>) {
        if let Err(Violation { invariant, evidence }) = verdict {
            self.workload.broken(invariant, format!("{}: {evidence}", self.name));
        }
    }

    /// Whether the group may have been deleted, and created again.
    fn may_have_expired(&self) -> bool {
        let has_offsets = self.workload.group().has_offsets();
        self.workload.may_have_lost_group(GROUP, has_offsets)
    }

    /// The first one who asks makes the topic that keeps groups.
    async fn find_coordinator(&mut self) -> Result<NodeId, CallError> {
        // So the addresses of the brokers are known.
        self.client.topic(&self.workload.plan.topics[0].name).await?;
        let request = FindCoordinatorRequest {
            coordinator_keys: vec![Text::from(GROUP)],
            ..FindCoordinatorRequest::default()
        };
        let found = self.client.call(None, &request).await?;
        let found = found.coordinators.first().ok_or(CallError::IncompleteResponse)?;
        let (error, node) = (found.error_code, NodeId(found.node_id));
        self.on_error(ApiKey::FindCoordinator, error)?;
        self.coordinator = Some(node);
        Ok(node)
    }

    async fn step(&mut self) -> Result<(), CallError> {
        let Some(generation) = self.generation else { return self.join().await };
        if !self.workload.skips(self.name, ApiKey::Heartbeat) {
            self.classic_heartbeat(generation).await?;
        }
        for partition in self.partitions.clone() {
            self.commit(generation, partition).await?;
        }
        self.check_offsets().await
    }

    async fn join(&mut self) -> Result<(), CallError> {
        let topic = self.client.topic(&self.workload.plan.topics[0].name).await?;
        self.topic_id = topic.id;
        if !self.plan.is_cooperative {
            self.partitions.clear();
        }
        let metadata = self.partitions.iter().map(|&partition| partition as u8).collect();
        let protocol = JoinGroupRequestProtocol { name: Text::from("share"), metadata };
        let began = self.workload.now();
        let Some(joined) = self.join_group(Text::from("simulation"), protocol).await? else {
            return Ok(());
        };

        if self.workload.skips(self.name, ApiKey::SyncGroup) {
            // Its heartbeats must not keep the others waiting for their assignments.
            self.partitions.clear();
            self.generation = Some(joined.generation_id);
            return Ok(());
        }

        let (members, partitions) = (joined.members.len() as u32, topic.leaders.len() as u32);
        let shares = joined.members.iter().zip(0..).map(|(member, at)| {
            let share = (0..partitions).filter(|partition| partition % members == at);
            let others = joined.members.iter().filter(|other| other.member_id != member.member_id);
            let share = share
                .filter(|&it| !others.clone().any(|other| other.metadata.contains(&(it as u8))));
            SyncGroupRequestAssignment {
                member_id: member.member_id.clone(),
                assignment: share.map(|partition| partition as u8).collect::<Bytes>(),
            }
        });
        let assignments = if joined.skip_assignment { vec![] } else { shares.collect() };
        let assignment = self.sync_group(&joined, assignments).await?;

        self.processes.on_assigned();
        let keeps_all = self.partitions.iter().all(|&it| assignment.contains(&(it as u8)));
        self.partitions = assignment.iter().map(|&partition| partition.into()).collect();
        self.generation = keeps_all.then_some(joined.generation_id);
        if !self.workload.knows_generations(began) {
            return Ok(());
        }
        // A static member that came back has another id, and is the same one.
        let who = if self.plan.is_static { self.name } else { &self.id };
        let assigned =
            self.workload.group().on_assigned(joined.generation_id, who, &self.partitions);
        self.check(assigned);
        Ok(())
    }

    async fn commit(&mut self, generation: i32, partition: u32) -> Result<(), CallError> {
        let (known, offset) = {
            let mut group = self.workload.group();
            (group.known(partition), group.next_offset(partition))
        };
        let committed = OffsetCommitRequestPartition {
            partition_index: partition as i32,
            committed_offset: offset,
            ..OffsetCommitRequestPartition::default()
        };
        let request = OffsetCommitRequest {
            group_id: Text::from(GROUP),
            generation_id_or_member_epoch: generation,
            member_id: self.id.clone(),
            group_instance_id: self.instance(),
            topics: vec![OffsetCommitRequestTopic {
                name: Text::default(),
                topic_id: self.topic_id,
                partitions: vec![committed],
            }],
            ..OffsetCommitRequest::default()
        };
        let sent_at = self.workload.now();
        let answered = self.call(&request).await;
        let code = answered.as_ref().ok().and_then(|it| it.topics.first()?.partitions.first());
        if code.is_some_and(|partition| partition.error_code == 0) {
            self.workload.group().on_commit_sent_at(partition, sent_at);
            let committed =
                self.workload.group().on_committed(known, generation, partition, offset);
            self.check(committed);
            return Ok(());
        }
        let code = code.map(|partition| partition.error_code);
        if !code.and_then(ErrorCode::from_code).is_some_and(is_refusal) {
            self.workload.group().on_commit_in_doubt(partition, offset);
        }
        answered?;
        self.on_error(ApiKey::OffsetCommit, code.ok_or(CallError::IncompleteResponse)?)
    }

    async fn check_offsets(&mut self) -> Result<(), CallError> {
        let clock = self.client.env().clock().clone();
        let until = clock.now().after(self.workload.former_coordinator_max());
        loop {
            let verdict = self.compare_offsets().await?;
            let asks_again = verdict.is_err() && clock.now() < until;
            self.check(self.workload.check_offsets(verdict, self.standing, asks_again));
            if !asks_again {
                return Ok(());
            }
            self.coordinator = None;
            clock.sleep(RETRY).await;
        }
    }

    async fn compare_offsets(&mut self) -> Result<Result<(), Violation>, CallError> {
        let topic = self.client.topic(&self.workload.plan.topics[0].name).await?;
        let partitions = 0..topic.leaders.len() as u32;
        let known: Vec<_> = partitions.clone().map(|at| self.workload.group().known(at)).collect();
        let request = OffsetFetchRequest {
            groups: vec![OffsetFetchRequestGroup {
                group_id: Text::from(GROUP),
                topics: Some(vec![OffsetFetchRequestTopics {
                    name: Text::default(),
                    topic_id: topic.id,
                    partition_indexes: partitions.map(|partition| partition as i32).collect(),
                }]),
                ..OffsetFetchRequestGroup::default()
            }],
            ..OffsetFetchRequest::default()
        };
        let answered = self.call(&request).await?;
        let group = answered.groups.into_iter().next().ok_or(CallError::IncompleteResponse)?;
        self.on_error(ApiKey::OffsetFetch, group.error_code)?;
        for (partition, known) in group.topics.iter().flat_map(|topic| &topic.partitions).zip(known)
        {
            let (index, offset) = (partition.partition_index as u32, partition.committed_offset);
            let fetched = self.workload.group().on_fetched(known, index, offset);
            if fetched.is_err() && !self.workload.has_expired(GROUP, index, offset, known) {
                return Ok(fetched);
            }
        }
        Ok(Ok(()))
    }
}
