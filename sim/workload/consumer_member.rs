//! Members of one group whose coordinator assigns the partitions: they say what they want and have, give up
//! before they say so, commit, fall silent, leave and come back. Some speak the older protocol
//! (`classic`), and change from one to the other.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_base::env::Env;
use ottla_base::env::clock::Clock;
use ottla_base::types::cold::ColdCollect;
use ottla_base::types::{NodeId, TopicIdPartition};
use ottla_client::{CallError, Client, Topic, check_error_code};
use ottla_protocol::api::ApiKey;
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::consumer_group_heartbeat_request::{
    ConsumerGroupHeartbeatRequest, TopicPartitions,
};
use ottla_protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ottla_protocol::wire::{Request, Text};
use ottla_sim_invariants::cases::Rule;
use ottla_sim_invariants::causes::Standing;
use ottla_sim_invariants::fatal_errors::{self, Instance, MemberKind};
use ottla_sim_invariants::{Invariant, Violation};
use ottla_sim_plan::consumer_members::{ConsumerMemberPlan, ConsumerMemberTurn};
use ottla_sim_world::history::HistoryEvent;

use super::calm::News;
use super::group_member::GroupMember;
use super::{RETRY, Workload};

mod classic;
mod described;

const GROUP: &str = "consumers";
/// Longer than any run: a member is fenced for its silence alone.
const REBALANCE_MS: i32 = 3_600_000;
/// All topics of the plan, and of other clients.
const REGEX: &str = "orders-.*|table-.*";
/// The names that it matches begin with these.
const PREFIXES: [&str; 2] = ["orders-", "table-"];

const JOIN: i32 = 0;
const LEAVE: i32 = -1;
const LEAVE_FOR_A_WHILE: i32 = -2;

pub async fn run<E: Env>(env: &E, workload: &Workload, name: &str, index: usize) {
    workload.wait_for_topics(env).await;
    let mut member = Member::new(env, workload, name, &workload.plan.consumer_members[index]);
    let mut turns = member.plan.turns.iter().peekable();
    while !(workload.is_load_over() && member.is_complete().await) {
        let epoch = member.epoch;
        match member.step().await {
            Ok(()) if workload.is_calm() => member.report_step(epoch).await,
            Ok(()) => {}
            Err(error) => member.back_off(&error).await,
        }
        workload.pause(env, Duration::from_millis(member.plan.pause_ms)).await;
        while !workload.is_healed()
            && let Some((_, turn)) = turns.next_if(|(at_ms, _)| at_ms * 1_000_000 <= workload.now())
        {
            workload.note(name, format!("{turn:?}"));
            if let Err(error) = member.take_turn(turn).await {
                member.back_off(&error).await;
            }
        }
    }
    workload.add(name, HistoryEvent::Compared { action: "assignments".to_string() });
    // All that was acknowledged is there in the end.
    while let Err(error) = member.check_offsets().await {
        member.back_off(&error).await;
    }
}

struct Member<'a, E: Env> {
    env: &'a E,
    workload: &'a Workload,
    name: &'a str,
    plan: &'a ConsumerMemberPlan,
    client: Client<E>,
    coordinator: Option<NodeId>,
    /// Of the node that has responded last.
    standing: Standing,
    processes: Instance,
    is_classic: bool,
    by_regex: bool,
    id: Text,
    /// How often it was somebody new.
    lives: u32,
    /// The epoch, or the generation of the older protocol. `None`: it has to join.
    epoch: Option<i32>,
    owned: BTreeSet<TopicIdPartition>,
    /// As the leader of the older protocol it shared out so many partitions.
    shared_out: Option<usize>,
    /// The coordinator may not know what it has and wants, or it may not know what it is to have.
    is_in_doubt: bool,
    /// What it has is news for the coordinator.
    has_news: bool,
    /// How often in a row its group was a consumer group of classic members.
    wrong_type_sightings: u32,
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
            None => self.client.coordinator(GROUP).await?,
        };
        self.coordinator = Some(coordinator);
        let asked = self.workload.now();
        let answered = self.workload.call(&mut self.client, Some(coordinator), request).await;
        self.standing = self.workload.coordinator_standing(self.name, GROUP, asked);
        match answered {
            Ok(_) if self.standing == Standing::Unknown => {
                self.workload.assignments().on_coordinator(coordinator.0);
            }
            Ok(_) => {}
            Err(_) => self.coordinator = None,
        }
        answered
    }

    fn on_error(&mut self, api: ApiKey, code: i16) -> Result<(), CallError> {
        let has_offsets = self.workload.consumer_group().has_offsets();
        let may_expire = self.workload.may_have_lost_group(GROUP, has_offsets);
        let instance = self.plan.is_static.then_some(&self.processes);
        if !self.workload.has_cause(code, self.standing, instance, may_expire) {
            self.check(fatal_errors::check(api, code, MemberKind { is_classic: self.is_classic }));
        }
        let answered = check_error_code(code);
        if let Err(CallError::ErrorResponse { code }) = &answered {
            match code {
                ErrorCode::UnknownMemberId | ErrorCode::FencedInstanceId if self.is_classic => {
                    self.forget();
                }
                ErrorCode::UnknownMemberId
                | ErrorCode::FencedMemberEpoch
                | ErrorCode::FencedInstanceId => self.lose_membership(),
                // Where that is excused, it goes on as a new process would.
                ErrorCode::GroupIdNotFound => self.lose_membership(),
                ErrorCode::IllegalGeneration | ErrorCode::RebalanceInProgress => self.epoch = None,
                ErrorCode::NotCoordinator | ErrorCode::CoordinatorNotAvailable => {
                    self.coordinator = None;
                }
                _ => {}
            }
        }
        answered
    }
}

impl<'a, E: Env> Member<'a, E> {
    fn new(
        env: &'a E,
        workload: &'a Workload,
        name: &'a str,
        plan: &'a ConsumerMemberPlan,
    ) -> Member<'a, E> {
        let mut member = Member {
            env,
            workload,
            name,
            plan,
            client: workload.client(env, name),
            coordinator: None,
            standing: Standing::Unknown,
            processes: Instance::default(),
            is_classic: plan.is_classic,
            by_regex: false,
            id: Text::default(),
            lives: 0,
            epoch: None,
            owned: BTreeSet::new(),
            shared_out: None,
            is_in_doubt: false,
            has_news: false,
            wrong_type_sightings: 0,
        };
        member.forget();
        member
    }

    /// It begins anew, as somebody that nobody knows.
    fn forget(&mut self) {
        if !self.plan.is_static && !self.id.is_empty() {
            self.workload.on_member_id_abandoned();
        }
        self.lose_membership();
        self.lives += 1;
        // In the older protocol the coordinator makes the id.
        let id = format!("{}-{}", self.name, self.lives);
        self.id = if self.is_classic { Text::default() } else { Text::from(id) };
    }

    /// It has nothing any more, and must join again.
    fn lose_membership(&mut self) {
        (self.epoch, self.shared_out) = (None, None);
        self.owned.clear();
        self.workload.assignments().on_gone(self.name);
    }

    /// A member advances in a group that has stopped rebalancing, and has an owner for each partition.
    async fn report_step(&mut self, before: Option<i32>) {
        if before != self.epoch {
            let why = format!("its epoch goes from {before:?} to {:?}", self.epoch);
            self.workload.report(self.name, News::SetBack(why));
        } else if self.epoch.is_some() && self.is_complete().await {
            self.workload.report(self.name, News::Advanced);
        }
    }

    async fn back_off(&self, error: &CallError) {
        self.workload.report(self.name, News::SetBack(error.to_string()));
        match error {
            CallError::ErrorResponse { code } => {
                self.workload.note(self.name, format!("is told: {code}"));
                self.env.clock().sleep(RETRY).await;
            }
            error => self.workload.back_off(self.env, self.name, error).await,
        }
    }

    fn check(&self, verdict: Result<(), Violation>) {
        if let Err(Violation { invariant, evidence }) = verdict {
            self.workload.broken(invariant, format!("{}: {evidence}", self.name));
        }
    }

    fn now(&self) -> Duration {
        self.workload.elapsed()
    }

    async fn topic(&mut self) -> Result<Topic, CallError> {
        self.client.topic(&self.workload.plan.topics[0].name).await
    }

    /// Whether each partition of the first topic has an owner, or had one since the faults are over. With a
    /// regular expression, all topics that match must have owners.
    async fn is_complete(&mut self) -> bool {
        let Ok(topic) = self.topic().await else { return false };
        let partitions = (0..topic.leaders.len() as i32).map(|index| (topic.id, index));
        let is_complete = self.workload.assignments().is_complete(partitions);
        let needs_all = self.by_regex && !self.is_classic;
        is_complete && (!needs_all || self.are_matching_topics_assigned().await.unwrap_or(false))
    }

    async fn step(&mut self) -> Result<(), CallError> {
        match (self.is_classic, self.epoch) {
            (true, None) => self.join_classic().await?,
            (_, Some(_)) if self.workload.skips(self.name, ApiKey::Heartbeat) => {}
            (true, Some(generation)) => self.classic_heartbeat(generation).await?,
            (false, _) => self.beat().await?,
        }
        let topic = self.topic().await?;
        if self.shared_out.take_if(|count| *count != topic.leaders.len()).is_some() {
            // No coordinator watches the topics of such a group.
            self.epoch = None;
            return Ok(());
        }
        let partitions = self.owned.iter().filter(|(id, _)| *id == topic.id);
        for (_, partition) in partitions.copied().collect::<Vec<_>>() {
            self.commit(&topic, partition as u32).await?;
        }
        if self.is_classic && self.epoch.is_some() && self.owned.iter().any(|it| it.0 == topic.id) {
            self.check_group_type().await?;
        }
        self.check_offsets().await
    }

    fn request(&self, epoch: i32, is_full: bool) -> ConsumerGroupHeartbeatRequest {
        let mut request = ConsumerGroupHeartbeatRequest {
            group_id: Text::from(GROUP),
            member_id: self.id.clone(),
            member_epoch: epoch,
            instance_id: self.instance(),
            ..ConsumerGroupHeartbeatRequest::default()
        };
        if is_full {
            let name = Text::new(&self.workload.plan.topics[0].name);
            request.rebalance_timeout_ms = REBALANCE_MS;
            request.rack_id = self.plan.rack.as_deref().map(Text::new);
            request.server_assignor = self.plan.assignor.as_deref().map(Text::new);
            // Empty ones take back what it said before.
            request.subscribed_topic_names = Some(if self.by_regex { vec![] } else { vec![name] });
            request.subscribed_topic_regex =
                Some(Text::from(if self.by_regex { REGEX } else { "" }));
        }
        if is_full || self.has_news {
            request.topic_partitions = Some(self.owned_topics());
        }
        request
    }

    fn owned_topics(&self) -> Vec<TopicPartitions> {
        let mut topics: Vec<TopicPartitions> = vec![];
        for &(topic_id, partition) in &self.owned {
            match topics.last_mut().filter(|last| last.topic_id == topic_id) {
                Some(last) => last.partitions.push(partition),
                None => topics.push(TopicPartitions { topic_id, partitions: vec![partition] }),
            }
        }
        topics
    }

    /// Joins, or says that it is there. The response may take partitions away or give new ones.
    async fn beat(&mut self) -> Result<(), CallError> {
        let epoch = self.epoch.unwrap_or(JOIN);
        let is_full = epoch == JOIN || self.is_in_doubt;
        let request = self.request(epoch, is_full);
        if request.topic_partitions.is_some() {
            self.workload.assignments().on_owned(self.name, &self.owned);
        }
        let sent = self.now();
        self.is_in_doubt = true;
        let response = self.call(&request).await;
        if epoch == JOIN {
            self.processes.on_join(&self.id, response.as_ref().err());
        }
        let response = response?;
        self.on_error(ApiKey::ConsumerGroupHeartbeat, response.error_code)?;
        (self.is_in_doubt, self.has_news) = (false, false);
        self.epoch = Some(response.member_epoch);
        let assigned = response.assignment.map(|assignment| {
            let topics = assignment.topic_partitions.into_iter();
            let each = topics.flat_map(|topic| {
                topic.partitions.into_iter().map(move |partition| (topic.topic_id, partition))
            });
            each.cold_collect::<BTreeSet<TopicIdPartition>>()
        });
        if let Some(assigned) = &assigned {
            self.workload.note(self.name, format!("has {assigned:?} in {}", response.member_epoch));
        }
        self.on_assigned(assigned, sent, self.session_ms());
        Ok(())
    }

    /// After `silence_ms` without a word it may be removed.
    fn on_assigned(
        &mut self,
        assigned: Option<BTreeSet<TopicIdPartition>>,
        sent: Duration,
        silence_ms: u64,
    ) {
        self.processes.on_assigned();
        let applies =
            self.workload.judges(Rule::PartitionOwner, self.standing == Standing::Outdated);
        let session = applies.then_some(Duration::from_millis(silence_ms));
        let times = (sent, self.now());
        let verdict =
            self.workload.assignments().on_response(self.name, assigned.as_ref(), times, session);
        self.check(verdict);
        if let Some(assigned) = assigned {
            self.has_news = true;
            self.owned = assigned;
        }
    }

    async fn take_turn(&mut self, turn: &ConsumerMemberTurn) -> Result<(), CallError> {
        match *turn {
            ConsumerMemberTurn::Silence { ms } => {
                self.workload.pause(self.env, Duration::from_millis(ms)).await;
            }
            ConsumerMemberTurn::Restart => {
                self.client = self.workload.client(self.env, self.name);
                self.coordinator = None;
                self.forget();
            }
            ConsumerMemberTurn::Leave => self.leave(LEAVE).await,
            ConsumerMemberTurn::LeaveForAWhile => self.leave(LEAVE_FOR_A_WHILE).await,
            ConsumerMemberTurn::ChangeProtocol => {
                self.leave(LEAVE).await;
                self.is_classic = !self.is_classic;
                self.forget();
            }
            ConsumerMemberTurn::RestartWithOtherProtocol => {
                if !self.is_classic && self.plan.is_static {
                    self.leave(LEAVE_FOR_A_WHILE).await;
                }
                self.is_classic = !self.is_classic;
                self.forget();
            }
            ConsumerMemberTurn::Subscribe { by_regex } => {
                self.is_in_doubt = true;
                self.by_regex = by_regex;
            }
            ConsumerMemberTurn::WrongEpoch { ahead } => self.send_wrong_epoch(ahead).await?,
        }
        Ok(())
    }

    /// If it is not heard, the session ends by itself.
    async fn leave(&mut self, epoch: i32) {
        if self.epoch.is_some() {
            self.workload.assignments().on_gone(self.name);
            if self.is_classic {
                let _ = self.leave_group().await;
            } else if self
                .call(&self.request(epoch, false))
                .await
                .is_ok_and(|left| left.error_code == 0)
                && self.standing != Standing::Outdated
            {
                self.processes.on_left();
            }
        }
        self.forget();
    }

    /// Whoever speaks of another epoch, and does not show that it missed a response alone, is fenced.
    async fn send_wrong_epoch(&mut self, ahead: bool) -> Result<(), CallError> {
        let Some(epoch) = self.epoch.filter(|epoch| !self.is_classic && (ahead || *epoch > 1))
        else {
            return Ok(());
        };
        let wrong = if ahead { epoch + 1000 } else { epoch - 1 };
        let mut request = self.request(wrong, false);
        request.topic_partitions = None;
        let response = self.call(&request).await?;
        let code = check_error_code(response.error_code);
        let is_refused = match &code {
            Ok(()) => false,
            Err(CallError::ErrorResponse { code }) => *code != ErrorCode::InvalidRequest,
            Err(_) => true,
        };
        // After a lost response it may be the coordinator that is ahead.
        if !is_refused && !self.is_in_doubt {
            let evidence = format!(
                "{} is in epoch {epoch}, and a heartbeat of epoch {wrong} got {code:?}",
                self.name
            );
            self.workload.broken(Invariant::OldGenerationFenced, evidence);
        }
        self.is_in_doubt = true;
        Ok(())
    }

    async fn commit(&mut self, topic: &Topic, partition: u32) -> Result<(), CallError> {
        let Some(epoch) = self.epoch else { return Ok(()) };
        let (known, offset) = {
            let mut group = self.workload.consumer_group();
            (group.known(partition), group.next_offset(partition))
        };
        let committed = OffsetCommitRequestPartition {
            partition_index: partition as i32,
            committed_offset: offset,
            ..OffsetCommitRequestPartition::default()
        };
        let request = OffsetCommitRequest {
            group_id: Text::from(GROUP),
            generation_id_or_member_epoch: epoch,
            member_id: self.id.clone(),
            group_instance_id: self.instance(),
            topics: vec![OffsetCommitRequestTopic {
                name: Text::default(),
                topic_id: topic.id,
                partitions: vec![committed],
            }],
            ..OffsetCommitRequest::default()
        };
        let sent_at = self.workload.now();
        let answered = self.call(&request).await;
        let code = answered.as_ref().ok().and_then(|it| it.topics.first()?.partitions.first());
        let code = code.map(|partition| partition.error_code);
        if code == Some(0) {
            // Any epoch of a member may commit, so only the offsets are compared.
            let mut group = self.workload.consumer_group();
            group.on_commit_sent_at(partition, sent_at);
            let verdict = group.on_committed(known, i32::MAX, partition, offset);
            drop(group);
            self.check(verdict);
            return Ok(());
        }
        if !code.and_then(ErrorCode::from_code).is_some_and(is_refusal) {
            self.workload.consumer_group().on_commit_in_doubt(partition, offset);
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
        let topic = self.topic().await?;
        let partitions = 0..topic.leaders.len() as u32;
        let known: Vec<_> = partitions.map(|at| self.workload.consumer_group().known(at)).collect();
        let asked = self.workload.now();
        let committed = self.client.committed_offsets(GROUP, Some(&topic)).await?;
        self.standing = self.workload.coordinator_standing(self.name, GROUP, asked);
        let committed =
            committed.into_iter().next().map(|(_, offsets)| offsets).unwrap_or_default();
        for (partition, known) in (0..).zip(known) {
            let offset = committed.get(&partition).map_or(-1, |offset| offset.0);
            let verdict = self.workload.consumer_group().on_fetched(known, partition, offset);
            if verdict.is_err() && !self.workload.has_expired(GROUP, partition, offset, known) {
                return Ok(verdict);
            }
        }
        Ok(Ok(()))
    }
}

/// Nothing was committed, nor will be.
fn is_refusal(code: ErrorCode) -> bool {
    let refusals = [
        ErrorCode::UnknownMemberId,
        ErrorCode::FencedInstanceId,
        ErrorCode::FencedMemberEpoch,
        ErrorCode::StaleMemberEpoch,
        ErrorCode::IllegalGeneration,
        ErrorCode::RebalanceInProgress,
        ErrorCode::GroupIdNotFound,
    ];
    refusals.contains(&code)
}
